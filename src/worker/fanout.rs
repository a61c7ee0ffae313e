//! Trades for a message broker as well: each as it came here, from the event log, where the broker took it last.
//!
//! It is one more reader of the log. While the broker is away the log keeps what it needs, as for everybody
//! (`events.rs`), and nothing else waits.

use crate::events::{Consumer, EventLogError};
use crate::hot::{self, Hot};
use crate::ingest::feed::{FeedEvent, Via};
use crate::ingest::model::{Source, Symbol, Trade};
use cryptorun_core::region::RegionName;
use cryptorun_core::token::Token;
use cryptorun_core::wire::HotTrade;
use cryptorun_fanout::{Broker, Message, Target};
use cryptorun_platform::metrics::Metrics;
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Some hundred trades at once.
const READ_BYTES: usize = 64 << 10;

/// Between two attempts at a broker that does not take them.
const AGAIN: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fanout {
    /// Its name is the reader's in the event log.
    pub to: Target,
    /// Where the broker stands: what may not be shown there is not sent.
    pub region: RegionName,
}

/// As it is sent.
#[derive(Serialize)]
struct Published<'a> {
    venue: &'a str,
    symbol: &'a Symbol,
    #[serde(flatten)]
    trade: HotTrade,
}

impl Fanout {
    /// Until told to stop, or until the log cannot be read.
    pub async fn run(
        self,
        mut log: Consumer,
        hot: Arc<Hot>,
        _metrics: Metrics,
        stop: CancellationToken,
    ) {
        let sending = async {
            let (broker, to) = (self.connect().await, self.to.name());
            tracing::info!(to, "trades are sent");
            if let Err(error) = self.send(&mut log, &hot, &*broker).await {
                let error = &error as &dyn std::error::Error;
                tracing::error!(to, error, "no more trades are sent");
            }
        };
        stop.run_until_cancelled(sending).await;
    }

    async fn connect(&self) -> Arc<dyn Broker> {
        loop {
            match self.to.connect().await {
                Ok(broker) => return broker,
                Err(error) => tracing::warn!(to = self.to.name(), error, "no broker for trades"),
            }
            sleep(AGAIN).await;
        }
    }

    async fn send(
        &self,
        log: &mut Consumer,
        hot: &Hot,
        broker: &dyn Broker,
    ) -> Result<(), EventLogError> {
        loop {
            let events = log.next(READ_BYTES).await?;
            let Some(next) = events.last().map(|last| last.next) else { continue };
            let token = hot.token();
            let messages = events.into_iter().filter_map(|queued| match queued.event {
                FeedEvent::Trade(trade, via) => {
                    hot.leaves(&trade.source, self.region.as_str()).ok()?;
                    Some(message(&trade, &via, hot.region(), token))
                }
                _ => None,
            });
            let messages: Vec<Message> = messages.collect();
            while let Err(error) = broker.publish(&messages).await {
                tracing::warn!(to = self.to.name(), error, "the broker takes no trades");
                sleep(AGAIN).await;
            }
            log.acknowledge(next);
        }
    }
}

fn message(trade: &Trade, via: &Via, region: &RegionName, token: Option<Token>) -> Message {
    let Source { venue, symbol } = &trade.source;
    let mut headers =
        vec![("Cryptorun-Region", region.to_string()), ("Cryptorun-Via", via.to_string())];
    headers.extend(token.map(|token| ("Cryptorun-Token", token.to_string())));
    let (id, subject) = (
        format!("{venue}:{symbol}:{}", trade.id),
        format!("{venue}.{}-{}", symbol.base(), symbol.quote()),
    );
    let trade = hot::shown(trade, via);
    // Nothing in it can fail to be written.
    let body = serde_json::to_vec(&Published { venue: venue.as_str(), symbol, trade });
    Message { id, subject, headers, body: body.unwrap_or_default().into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::test_util::trade;

    #[test]
    fn a_trade_is_sent_with_where_it_came_from() {
        let message = message(&trade(7), &Via::Feed, &"us-east-1".into(), "3.1".parse().ok());
        assert_eq!((&*message.id, &*message.subject), ("kraken:BTC/USD:7", "kraken.BTC-USD"));
        let headers = [("Region", "us-east-1"), ("Via", "feed"), ("Token", "3.1")];
        let headers = headers.map(|(name, value)| (format!("Cryptorun-{name}"), value.to_owned()));
        let sent = message.headers.into_iter().map(|(name, value)| (name.to_owned(), value));
        assert_eq!(sent.collect::<Vec<_>>(), headers);
        let body: serde_json::Value = serde_json::from_slice(&message.body).unwrap();
        assert_eq!(body["venue"], "kraken");
        assert_eq!(body["symbol"], "BTC/USD");
        assert_eq!(body["id"], 7);
    }
}
