//! Publishes the event log's trades to a message broker.
//!
//! Invariant: a trade is acknowledged in the event log only after the broker has stored it, or after a directive shows
//! that residency forbids the broker's region. Until then the log keeps the trade, without blocking other consumers.

#[cfg(test)]
mod tests;

use crate::ingest::feed::{FeedEvent, Via};
use crate::ingest::model::{Source, Symbol, Trade};
use crate::replication::access::Denied;
use crate::storage::event_log::{Consumer, EventLogError, LoggedEvent};
use crate::supervisor::BackgroundTask;
use crate::tiers::hot::{self, HotTier};
use async_trait::async_trait;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::HotTrade;
use cryptorun_fanout::{Broker, BrokerError, BrokerMessage, BrokerTarget};
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::metrics::Metrics;
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// Bytes per read from the event log: a few hundred trades.
const READ_BYTES: usize = 64 << 10;
/// A batch is extended by another read while it has fewer events than this.
const BATCH_EVENTS: usize = 500;

const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// Time between two log lines about the same outage.
const REMINDER_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fanout {
    /// The broker to publish to. Its name is also the consumer's name in the event log.
    pub broker: BrokerTarget,
    /// The broker's region. Trades that residency does not allow there are skipped.
    pub region: RegionName,
}

impl Fanout {
    /// Publishes trades until `stop` is cancelled.
    pub async fn run(
        self,
        log: Consumer,
        hot: Arc<HotTier>,
        metrics: Metrics,
        stop: CancellationToken,
    ) {
        stop.run_until_cancelled(publish(&self.broker, &self.region, log, &hot, &metrics)).await;
    }
}

/// Publishes to any broker that is declared to be in `region`.
pub async fn publish(
    broker: &dyn Connector,
    region: &RegionName,
    log: Consumer,
    hot: &HotTier,
    metrics: &Metrics,
) {
    Publisher::new(broker, region, hot, metrics).run(log).await;
}

/// Creates the clients of one broker.
#[async_trait]
pub trait Connector: Sync {
    fn name(&self) -> &'static str;
    async fn connect(&self) -> Result<Arc<dyn Broker>, BrokerError>;
}

#[async_trait]
impl Connector for BrokerTarget {
    fn name(&self) -> &'static str {
        BrokerTarget::name(self)
    }

    async fn connect(&self) -> Result<Arc<dyn Broker>, BrokerError> {
        BrokerTarget::connect(self).await
    }
}

/// The region that publishes the trades, with its fencing token and its data residency rules.
trait Origin: Sync {
    fn region(&self) -> &RegionName;
    fn token(&self) -> Option<Token>;
    fn check_residency(&self, source: &Source, to: &str) -> Result<(), Denied>;
}

impl Origin for HotTier {
    fn region(&self) -> &RegionName {
        HotTier::region(self)
    }

    fn token(&self) -> Option<Token> {
        HotTier::token(self)
    }

    fn check_residency(&self, source: &Source, to: &str) -> Result<(), Denied> {
        HotTier::check_residency(self, source, to)
    }
}

#[derive(Debug, thiserror::Error)]
enum PublishError {
    #[error(transparent)]
    ResidencyUnknown(#[from] Denied),
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

struct Publisher<'a> {
    connector: &'a dyn Connector,
    broker_region: &'a RegionName,
    origin: &'a dyn Origin,
    client: Option<Arc<dyn Broker>>,
    /// When the oldest unpublished trade was read; `None` while the broker is caught up.
    behind_since: watch::Sender<Option<Instant>>,
    /// The broker's most recently logged warnings, so that they are not logged again.
    warnings: Vec<String>,
}

impl<'a> Publisher<'a> {
    fn new(
        connector: &'a dyn Connector,
        broker_region: &'a RegionName,
        origin: &'a dyn Origin,
        metrics: &Metrics,
    ) -> Self {
        let (behind_since, since) = watch::channel(None::<Instant>);
        let (region, broker) = (origin.region().clone(), connector.name());
        // Computed at each scrape, so that the lag also grows while a request hangs.
        metrics.on_render(move |metrics| {
            let lag = since.borrow().map_or(0.0, |since| since.elapsed().as_secs_f64());
            metrics.fanout_lag_seconds.set([region.as_str(), broker], lag);
        });
        Self { connector, broker_region, origin, client: None, behind_since, warnings: Vec::new() }
    }

    async fn run(mut self, mut log: Consumer) {
        let tasks = log.tasks().clone();
        loop {
            if tasks.record(BackgroundTask::Fanout, self.catch_up(&mut log).await).is_none() {
                self.start_lag_timer();
                log.rewind();
                sleep(tasks.retry_delay(BackgroundTask::Fanout).unwrap_or_default()).await;
            }
        }
    }

    /// Waits for events, then publishes until it reaches the end of the log.
    async fn catch_up(&mut self, log: &mut Consumer) -> Result<(), EventLogError> {
        let mut events = log.next(READ_BYTES).await?;
        self.start_lag_timer();
        let mut is_at_end = false;
        while !is_at_end {
            // Check for the end before publishing: on a busy feed, new trades always arrive during the publish.
            while !is_at_end && events.len() < BATCH_EVENTS {
                let more = log.poll(READ_BYTES)?;
                is_at_end = more.is_empty();
                events.extend(more);
            }
            if let Some(end) = events.last().map(|last| last.next_offset) {
                self.deliver(&events).await;
                log.acknowledge(end);
                log.tasks().succeeded(BackgroundTask::Fanout);
                events.clear();
            }
        }
        self.behind_since.send_replace(None);
        Ok(())
    }

    fn start_lag_timer(&self) {
        self.behind_since.send_modify(|since| *since = since.or(Some(Instant::now())));
    }

    /// Retries until the broker has stored every trade that residency allows in its region.
    async fn deliver(&mut self, events: &[LoggedEvent]) {
        let broker = self.connector.name();
        let (mut failures, mut logged_at) = (0_u32, None::<Instant>);
        while let Err(error) = self.publish(events).await {
            if logged_at.is_none_or(|at| at.elapsed() >= REMINDER_INTERVAL) {
                tracing::warn!(
                    broker,
                    error = error.to_string(),
                    "cannot publish trades; retrying"
                );
                logged_at = Some(Instant::now());
            }
            sleep(exponential_delay(MIN_BACKOFF, failures, MAX_BACKOFF)).await;
            failures = failures.saturating_add(1);
        }
        if logged_at.is_some() {
            tracing::info!(broker, "publishing resumed");
        }
    }

    async fn publish(&mut self, events: &[LoggedEvent]) -> Result<(), PublishError> {
        let messages = self.messages(events)?;
        let client = match self.client.take() {
            Some(client) => client,
            None => self.connect().await?,
        };
        let published = client.publish(&messages).await;
        match published {
            Ok(()) => self.client = Some(client),
            // Only a new client recovers from a fatal producer error, a deleted stream or rotated credentials.
            // Closing a Kafka client blocks.
            Err(_) => drop(tokio::task::spawn_blocking(move || drop(client)).await),
        }
        Ok(published?)
    }

    async fn connect(&mut self) -> Result<Arc<dyn Broker>, BrokerError> {
        let client = self.connector.connect().await?;
        let (broker, warnings) = (self.connector.name(), client.warnings());
        for warning in warnings.iter().filter(|warning| !self.warnings.contains(warning)) {
            tracing::warn!(broker, warning, "broker settings weaken delivery guarantees");
        }
        self.warnings = warnings;
        Ok(client)
    }

    /// Builds messages for the trades that residency allows in the broker's region.
    ///
    /// # Errors
    /// Fails if a trade's residency is not known yet, because the trade can be neither sent nor skipped.
    fn messages(&self, events: &[LoggedEvent]) -> Result<Vec<BrokerMessage>, Denied> {
        let (region, token) = (self.origin.region(), self.origin.token());
        let mut messages = Vec::with_capacity(events.len());
        for logged in events {
            let FeedEvent::Trade(trade, via) = &logged.event else { continue };
            match self.origin.check_residency(&trade.source, self.broker_region.as_str()) {
                Ok(()) => messages.push(build_message(trade, via, region, token)),
                Err(Denied::Residency { .. }) => {}
                Err(unknown) => return Err(unknown),
            }
        }
        Ok(messages)
    }
}

#[derive(Serialize)]
struct MessageBody<'a> {
    venue: &'a str,
    symbol: &'a Symbol,
    #[serde(flatten)]
    trade: HotTrade,
}

fn build_message(
    trade: &Trade,
    via: &Via,
    region: &RegionName,
    token: Option<Token>,
) -> BrokerMessage {
    let Source { venue, symbol } = &trade.source;
    let mut headers =
        vec![("Cryptorun-Region", region.to_string()), ("Cryptorun-Via", via.to_string())];
    headers.extend(token.map(|token| ("Cryptorun-Token", token.to_string())));
    let id = format!("{venue}:{symbol}:{}", trade.id);
    let subject = format!("{venue}.{}-{}", symbol.base(), symbol.quote());
    let trade = hot::to_api(trade, via);
    // Serializing this type cannot fail.
    let body = serde_json::to_vec(&MessageBody { venue: venue.as_str(), symbol, trade });
    BrokerMessage { id, subject, headers, body: body.unwrap_or_default().into() }
}
