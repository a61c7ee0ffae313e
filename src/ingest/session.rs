//! The session loop, which keeps one connection to a venue open for as long as it has pairs.
//!
//! The session owns the socket, the clock and all waiting, so that the intake has no I/O. It connects within the
//! venue's rate limit, passes frames to the intake, executes the resulting actions, and reconnects indefinitely. If a
//! disconnect is known in advance, it prepares a replacement (`next_connection.rs`). Events go to a bounded channel: a
//! slow consumer slows down reading, and no event is dropped.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use cryptorun_platform::random::Random;
use cryptorun_platform::tls::error_chain;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::feed::{Fact, FeedEvent, FeedReport};
use super::intake::{EndReason, Intake, IntakeAction};
use super::next_connection::NextConnection;
use super::pace::backoff;
use super::region_updates::{RegionUpdate, UPDATES_MAX};
use super::sequence::FollowedPairs;
use super::socket::{CloseReason, Connector, Socket, SocketEvent, VenueAddress};

/// The capacity of the event channel: about one second of the busiest market.
pub const EVENTS_MAX: usize = 8_192;

/// How often the socket is read. Frames that arrive in between are read together.
pub const READ_EVERY: Duration = Duration::from_millis(50);

/// After a connection that lasted this long, the session reconnects without backoff.
const STABLE_CONNECTION_AGE: Duration = Duration::from_secs(60);

/// A handle to a running feed: its pairs, its latest status report, and the channel for updates from other regions.
#[derive(Clone)]
pub struct Feed {
    /// The feed's current state and counters, updated a few times a second.
    pub report: watch::Receiver<Arc<FeedReport>>,
    pub updates: mpsc::Sender<RegionUpdate>,
    /// The pairs that the feed should follow.
    pub pairs: watch::Sender<Arc<FollowedPairs>>,
}

impl Feed {
    /// Makes the feed follow exactly these pairs.
    pub fn follow(&self, pairs: FollowedPairs) {
        if **self.pairs.borrow() != pairs {
            self.pairs.send_replace(Arc::new(pairs));
        }
    }

    /// Returns whether the feed has no pair, and therefore no connection.
    pub fn is_idle(&self) -> bool {
        self.pairs.borrow().is_empty()
    }
}

pub struct VenueSession {
    connector: Connector,
    random: Arc<dyn Random>,
    /// The venue's address; `None` if this region does not connect to the venue.
    address: Option<VenueAddress>,
    intake: Intake,
    events: mpsc::Sender<FeedEvent>,
    report: watch::Sender<Arc<FeedReport>>,
    region_updates: mpsc::Receiver<RegionUpdate>,
    pairs: watch::Receiver<Arc<FollowedPairs>>,
}

impl VenueSession {
    pub fn new(
        connector: Connector,
        random: Arc<dyn Random>,
        address: Option<VenueAddress>,
        intake: Intake,
        events: mpsc::Sender<FeedEvent>,
    ) -> (Self, Feed) {
        let (followed, pairs) = watch::channel(Arc::default());
        let (report, report_out) = watch::channel(Arc::default());
        let (updates, region_updates) = mpsc::channel(UPDATES_MAX);
        let session =
            Self { connector, random, address, intake, events, report, region_updates, pairs };
        (session, Feed { report: report_out, updates, pairs: followed })
    }

    /// Runs until `stop` is cancelled or the event receiver is dropped.
    pub async fn run(mut self, stop: CancellationToken) {
        let venue = self.intake.capabilities().venue;
        let Some(address) = self.address.clone() else {
            self.wait_disconnected(pending::<()>(), &stop).await;
            return;
        };
        let (mut failures, mut at_least) = (0, Duration::ZERO);
        loop {
            let connector = self.connector.clone();
            let wait = backoff(failures, &*self.random).max(at_least);
            let admitted = async {
                sleep(wait).await;
                connector.admit_attempt().await;
            };
            if self.wait_disconnected(admitted, &stop).await.is_none() {
                return;
            }
            let begun = connector.clock.boot();
            let end = self.connect_and_run(&address, &stop).await;
            let cause = match (&end, self.connector.rest.last_error()) {
                (CloseReason::Broken(EndReason::NoInstruments), Some(rest)) => {
                    format!("{end}: {rest}")
                }
                _ => error_chain(&end),
            };
            self.intake.disconnected(self.connector.now(), cause);
            self.publish_report();
            at_least = match &end {
                CloseReason::Stopped => return,
                CloseReason::Refused { retry_after, .. } => retry_after.unwrap_or_default(),
                _ => Duration::ZERO,
            };
            let lived = connector.clock.boot() - begun;
            failures = if lived >= STABLE_CONNECTION_AGE { 0 } else { failures + 1 };
            tracing::warn!(
                venue = venue.as_str(),
                lived_ms = lived.as_millis() as u64,
                failures,
                error = &end as &dyn std::error::Error,
                "venue connection ended"
            );
        }
    }

    async fn connect_and_run(
        &mut self,
        address: &VenueAddress,
        stop: &CancellationToken,
    ) -> CloseReason {
        let connector = self.connector.clone();
        let socket = match self.wait_disconnected(Socket::connect(&connector, address), stop).await
        {
            Some(Ok(socket)) => socket,
            Some(Err(end)) => return end,
            None => return CloseReason::Stopped,
        };
        match self.run_connected(socket, address, stop).await {
            Ok(never) => match never {},
            Err(end) => end,
        }
    }

    /// Awaits `future` while disconnected, and applies updates from other regions meanwhile. Returns `None` on
    /// shutdown.
    async fn wait_disconnected<T>(
        &mut self,
        future: impl Future<Output = T>,
        stop: &CancellationToken,
    ) -> Option<T> {
        let (mut future, mut actions) = (std::pin::pin!(future), Vec::new());
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return None,
                Ok(()) = self.pairs.changed() => {
                    self.follow_pairs();
                }
                done = &mut future => return Some(done),
                Some(update) = self.region_updates.recv() => {
                    self.intake.on_region_update(self.connector.now(), update, &mut actions);
                }
            }
            for action in actions.drain(..) {
                // While disconnected, only emit events and drop other actions.
                if let IntakeAction::Emit(event) = action
                    && self.emit(event, stop).await.is_err()
                {
                    return None;
                }
            }
        }
    }

    async fn run_connected(
        &mut self,
        mut socket: Socket,
        address: &VenueAddress,
        stop: &CancellationToken,
    ) -> Result<Infallible, CloseReason> {
        let mut successor: Option<BoxFuture<'static, Result<NextConnection, CloseReason>>> = None;
        let mut actions = Vec::new();
        self.intake.connected(self.connector.now(), &mut actions);
        loop {
            // Emit all events even if the connection ends: their trades are already recorded as seen, and would not be
            // fetched again.
            let mut ended = None;
            for action in actions.drain(..) {
                match action {
                    IntakeAction::Emit(event) => self.emit(event, stop).await?,
                    _ if ended.is_some() => {}
                    IntakeAction::Send(text) => ended = socket.send(text).await.err(),
                    IntakeAction::Fetch(fetch) => socket.start_fetch(fetch),
                    IntakeAction::Reconnect(reason) => ended = Some(reason.into()),
                    IntakeAction::PrepareReplacement => {
                        let (connector, intake) = (
                            self.connector.clone(),
                            self.intake.for_replacement_connection(self.connector.now()),
                        );
                        let prepare =
                            || NextConnection::prepare(connector, address.clone(), intake).boxed();
                        successor.get_or_insert_with(prepare);
                    }
                }
            }
            if let Some(end) = ended {
                return Err(end);
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => {
                    socket.close().await;
                    return Err(CloseReason::Stopped);
                }
                Ok(()) = self.pairs.changed() => {
                    if self.follow_pairs() {
                        successor = None; // It has the old pairs. The intake asks for another.
                    }
                }
                Some(update) = self.region_updates.recv() => {
                    self.intake.on_region_update(self.connector.now(), update, &mut actions);
                }
                Some(prepared) = OptionFuture::from(successor.as_mut()) => {
                    successor = None;
                    if let Some(next) = self.switch_to_replacement(prepared, &mut actions) {
                        std::mem::replace(&mut socket, next).close().await;
                    }
                }
                input = socket.next() => {
                    let input = input?;
                    let is_tick = matches!(input, SocketEvent::Tick);
                    if is_tick && socket.overload.on_tick() {
                        self.intake.shed_books(self.connector.now());
                    }
                    input.dispatch(&mut self.intake, self.connector.now(), &mut actions);
                    if is_tick {
                        self.publish_report();
                    }
                }
            }
        }
    }

    /// Passes the wanted pairs to the intake, and returns whether any was added or removed.
    fn follow_pairs(&mut self) -> bool {
        let pairs = Arc::clone(&self.pairs.borrow_and_update());
        let has_changed = self.intake.follow(self.connector.now(), &pairs, &*self.random);
        if self.address.is_some() {
            self.publish_report();
        }
        has_changed
    }

    /// Switches to the replacement connection's intake and returns its socket, or `None` if preparing it failed.
    fn switch_to_replacement(
        &mut self,
        prepared: Result<NextConnection, CloseReason>,
        actions: &mut Vec<IntakeAction>,
    ) -> Option<Socket> {
        let venue = self.intake.capabilities().venue;
        match prepared {
            Ok(NextConnection { socket, intake, trades }) => {
                let before = std::mem::replace(&mut self.intake, intake);
                self.intake.take_over(self.connector.now(), before, trades, actions);
                self.publish_report();
                tracing::info!(%venue, "switched to a new connection");
                Some(socket)
            }
            Err(end) => {
                let error = &end as &dyn std::error::Error;
                tracing::warn!(%venue, error, "the next connection is not ready");
                None
            }
        }
    }

    async fn emit(&self, event: FeedEvent, stop: &CancellationToken) -> Result<(), CloseReason> {
        match &event {
            FeedEvent::GapOpened { source, gap } => {
                tracing::warn!(%source, ?gap, "gap opened");
            }
            FeedEvent::GapClosed { source, gap } => tracing::info!(%source, ?gap, "gap closed"),
            FeedEvent::Evidence { source, fact: Fact::NotRecorded(ids) } => {
                tracing::info!(%source, %ids, "the trades of the pair's absence are not fetched");
            }
            FeedEvent::Evidence { source, fact: Fact::NotIssued(ids) } => {
                tracing::info!(%source, %ids, "the venue did not issue these ids");
            }
            FeedEvent::Evidence { source, fact: Fact::SeriesBegan(first) } => {
                tracing::warn!(%source, first = first.id.0, "the venue restarted its ids; a new series begins");
            }
            FeedEvent::Trade(..)
            | FeedEvent::GapLost { .. }
            | FeedEvent::Watermark { .. }
            | FeedEvent::Evidence { .. } => {}
        }
        let event = match self.events.try_send(event) {
            Ok(()) => return Ok(()),
            Err(TrySendError::Closed(_)) => return Err(CloseReason::Stopped),
            Err(TrySendError::Full(event)) => event,
        };
        tokio::select! {
            sent = self.events.send(event) => sent.map_err(|_| CloseReason::Stopped),
            () = stop.cancelled() => Err(CloseReason::Stopped),
        }
    }

    fn publish_report(&self) {
        let mut report = self.intake.report(self.connector.now());
        report.rest_paused_until = self.connector.rest.paused_until();
        report.rest_limit = self.connector.rest.rest_limit();
        let (path, unchanged_since) = self.intake.listing_unchanged_since();
        self.connector.rest.set_listing_unchanged(path, unchanged_since);
        report.rest_error = self.connector.rest.last_error();
        self.report.send_replace(Arc::new(report));
    }
}
