//! Runs as many connections to a venue as its pairs, limits and protocol require, and presents them as one feed.
//!
//! The pairs can change at any time. A pair stays on its connection until it is removed, so a change never interrupts
//! another pair. A connection is opened when the others are full, and closed with its last pair.

use super::feed::{FeedEvent, FeedReport};
use super::history::VenueHistory;
use super::intake::Intake;
use super::model::Symbol;
use super::overload::Overload;
use super::pace::MessageBudget;
use super::region_updates::{RegionUpdate, UPDATES_MAX};
use super::rest::RestClient;
use super::sequence::{FollowedPairs, ResumePoints};
use super::session::{Feed, VenueSession};
use super::settings::VenueSettings;
use super::socket::{Connector, VenueAddress};
use super::venue::{Channel, VenueAdapter};
use cryptorun_platform::dial::{Dial, UrlError};
use cryptorun_platform::random::Random;
use cryptorun_platform::spawn::Spawn;
use cryptorun_platform::web::Web;
use cryptorun_platform::{Platform, boxed};
use futures_util::future::{BoxFuture, select_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The minimum time between merges of the connections' status reports. Each connection publishes a few reports a
/// second.
const REPORT_MERGE_INTERVAL: Duration = Duration::from_millis(100);

pub struct Connections {
    opener: Opener,
    pairs: watch::Receiver<Arc<FollowedPairs>>,
    merged_report: watch::Sender<Arc<FeedReport>>,
    region_updates: mpsc::Receiver<RegionUpdate>,
}

/// The resources from which sessions are created.
struct Opener {
    connector: Connector,
    message_budget: MessageBudget,
    random: Arc<dyn Random>,
    spawn: Arc<dyn Spawn>,
    /// The address and adapter of each kind of connection that a pair needs. The kind that carries trades comes first.
    kinds: Vec<(Option<VenueAddress>, Box<dyn VenueAdapter>)>,
    depth: Option<usize>,
    samples_books: bool,
    events: mpsc::Sender<FeedEvent>,
}

#[derive(Clone, Default)]
struct OpenConnections {
    /// The connections, ordered by kind.
    all: Vec<Connection>,
    /// The counters of the connections that were closed.
    closed: FeedReport,
}

#[derive(Clone)]
struct Connection {
    /// An index into [`Opener::kinds`].
    kind: usize,
    carries_trades: bool,
    feed: Feed,
    stop: CancellationToken,
}

/// The running sessions. Each ends with whether it was told to stop.
type Sessions = FuturesUnordered<BoxFuture<'static, bool>>;

impl Connections {
    /// Creates the venue's feed, which follows `settings.symbols` until [`Feed::pairs`] changes. `resume` gives the end
    /// of each symbol's stored trades, so that later trades are fetched. Several venues may share the `events` channel.
    pub fn open(
        platform: Platform,
        dial: Arc<dyn Dial>,
        web: Arc<dyn Web>,
        settings: &VenueSettings,
        resume: &ResumePoints,
        events: mpsc::Sender<FeedEvent>,
    ) -> Result<(Self, Feed), UrlError> {
        let capabilities = settings.adapter().capabilities();
        let share = settings.processes_sharing_ip.max(1);
        let connector = Connector::new(platform.clock, dial, web, settings)?;
        let mut kinds = Vec::new();
        for (url, adapter) in settings.connection_kinds() {
            kinds.push((settings.connects.then_some(VenueAddress::of(&url)?), adapter));
        }
        let (random, depth) = (platform.random, settings.depth.map(usize::from));
        let message_budget = MessageBudget::new(capabilities.message_every, share);
        let opener = Opener {
            connector,
            message_budget,
            random,
            spawn: platform.spawn,
            kinds,
            depth,
            samples_books: settings.samples_books,
            events,
        };
        let pairs = watch::Sender::new(Arc::new(settings.followed_pairs(resume)));
        let (merged_report, report) = watch::channel(Arc::default());
        let (updates, region_updates) = mpsc::channel(UPDATES_MAX);
        let connections = Self { opener, pairs: pairs.subscribe(), merged_report, region_updates };
        Ok((connections, Feed { report, updates, pairs }))
    }

    /// Makes these connections give up their books whenever one that shares `overload` falls behind.
    #[must_use]
    pub fn sharing(mut self, overload: Overload) -> Self {
        self.opener.connector.overload = overload;
        self
    }

    pub fn rest(&self) -> Arc<RestClient> {
        Arc::clone(&self.opener.connector.rest)
    }

    /// Returns a client for the venue's trade history that shares this feed's REST rate limit.
    pub fn history(&self, settings: &VenueSettings) -> VenueHistory {
        VenueHistory::new(settings.adapter(), self.rest())
    }

    /// Runs until `stop` is cancelled or the event receiver is dropped.
    #[boxed]
    pub async fn run(self, stop: CancellationToken) {
        let Self { opener, pairs, merged_report, region_updates } = self;
        let open = watch::Sender::new(OpenConnections::default());
        tokio::select! {
            biased;
            () = opener.follow(pairs, &open, &stop) => {}
            () = route_updates(region_updates, open.subscribe()) => {}
            () = merge_reports(open.subscribe(), &merged_report) => {}
        }
    }
}

impl Opener {
    /// Runs the sessions that `pairs` need.
    async fn follow(
        &self,
        mut pairs: watch::Receiver<Arc<FollowedPairs>>,
        open: &watch::Sender<OpenConnections>,
        stop: &CancellationToken,
    ) {
        let mut sessions = Sessions::new();
        pairs.mark_changed();
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Ok(()) = pairs.changed() => {
                    let wanted = Arc::clone(&pairs.borrow_and_update());
                    open.send_modify(|open| self.distribute(&wanted, open, &sessions, stop));
                }
                Some(was_stopped) = sessions.next() => if !was_stopped {
                    return;
                },
            }
        }
        while sessions.next().await.is_some() {}
    }

    /// Gives each wanted pair to one connection of each kind, and takes all other pairs away.
    fn distribute(
        &self,
        wanted: &FollowedPairs,
        open: &mut OpenConnections,
        sessions: &Sessions,
        stop: &CancellationToken,
    ) {
        let before = std::mem::take(&mut open.all);
        for (kind, (_, adapter)) in self.kinds.iter().enumerate() {
            let running: Vec<&Connection> = before.iter().filter(|it| it.kind == kind).collect();
            let held = running.iter().map(|it| it.feed.pairs.borrow().keys().cloned().collect());
            let shares = share_out(held.collect(), wanted, adapter.capabilities().pairs_max);
            for (index, pairs) in shares.into_iter().enumerate() {
                match running.get(index) {
                    Some(connection) if pairs.is_empty() => open.close(connection),
                    Some(connection) => {
                        connection.feed.follow(pairs);
                        open.all.push(Connection::clone(connection));
                    }
                    None => open.all.push(self.start(kind, pairs, sessions, stop.child_token())),
                }
            }
        }
    }

    fn start(
        &self,
        kind: usize,
        pairs: FollowedPairs,
        sessions: &Sessions,
        stop: CancellationToken,
    ) -> Connection {
        let (address, adapter) = &self.kinds[kind];
        let intake = Intake::new(adapter.new_instance(), &[], self.depth, &ResumePoints::new())
            .with_message_budget(self.message_budget.clone())
            .with_sampled_books(self.samples_books);
        let (connector, random) = (self.connector.clone(), Arc::clone(&self.random));
        let (session, feed) =
            VenueSession::new(connector, random, address.clone(), intake, self.events.clone());
        feed.follow(pairs);
        let token = stop.clone();
        // As tasks of their own, connections take turns and can use several cores.
        let task = self.spawn.spawn("connection", session.run(token.clone()).boxed());
        let guard = token.drop_guard();
        sessions.push(task.join().map(move |_| guard.disarm().is_cancelled()).boxed());
        let carries_trades = adapter.capabilities().channels.contains(&Channel::Trade);
        Connection { kind, carries_trades, feed, stop }
    }
}

impl OpenConnections {
    fn close(&mut self, connection: &Connection) {
        connection.stop.cancel();
        let report = Arc::clone(&connection.feed.report.borrow());
        self.closed.add_counters(&report);
        report.symbols.values().for_each(|pair| self.closed.removed_pairs.add_counters(pair));
    }
}

/// Returns the pairs of each connection: first of those that hold `held` now, then of the new ones that are needed.
fn share_out(
    held: Vec<BTreeSet<Symbol>>,
    wanted: &FollowedPairs,
    pairs_max: usize,
) -> Vec<FollowedPairs> {
    let mut unplaced = wanted.clone();
    let keep = |symbols: &BTreeSet<Symbol>| -> FollowedPairs {
        symbols.iter().filter_map(|symbol| unplaced.remove_entry(symbol)).collect()
    };
    let mut shares: Vec<FollowedPairs> = held.iter().map(keep).collect();
    for (symbol, pair) in unplaced {
        match shares.iter_mut().find(|share| share.len() < pairs_max) {
            Some(share) => drop(share.insert(symbol, pair)),
            None => shares.push([(symbol, pair)].into()),
        }
    }
    shares
}

/// Forwards each update from another region to the connections that carry the trades of its pairs.
async fn route_updates(
    mut updates: mpsc::Receiver<RegionUpdate>,
    open: watch::Receiver<OpenConnections>,
) {
    while let Some(RegionUpdate { via, update }) = updates.recv().await {
        let part_for = |it: &Connection| {
            let update = update.filter_by_pairs(&it.feed.pairs.borrow())?;
            Some((it.feed.updates.clone(), RegionUpdate { via: via.clone(), update }))
        };
        let parts: Vec<_> =
            open.borrow().all.iter().filter(|it| it.carries_trades).filter_map(part_for).collect();
        for (connection, part) in parts {
            drop(connection.send(part).await); // Fails only if the connection's last pair was just removed.
        }
    }
    std::future::pending().await
}

async fn merge_reports(
    mut open: watch::Receiver<OpenConnections>,
    merged: &watch::Sender<Arc<FeedReport>>,
) {
    loop {
        let OpenConnections { mut all, closed } = open.borrow_and_update().clone();
        let reports = all.iter_mut().map(|it| Arc::clone(&it.feed.report.borrow_and_update()));
        let mut report = FeedReport::merged(reports);
        report.add_counters(&closed);
        merged.send_replace(Arc::new(report));
        let changes = all.iter_mut().map(|it| it.feed.report.changed().boxed());
        drop(select_all(changes.chain([open.changed().boxed()])).await);
        sleep(REPORT_MERGE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sequence::FollowedPair;
    use crate::test_util::symbol;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn pairs_never_move_and_a_connection_opens_only_when_the_others_are_full(
            steps in prop::collection::vec(prop::collection::btree_set(0u8..40, 0..40), 1..8),
        ) {
            let mut held: Vec<BTreeSet<Symbol>> = Vec::new();
            for numbers in steps {
                let pair = |n: &u8| (symbol(&format!("P{n}/USD")), FollowedPair::default());
                let wanted: FollowedPairs = numbers.iter().map(pair).collect();
                let shares = share_out(held.clone(), &wanted, 7);
                let mut placed: Vec<&Symbol> = shares.iter().flat_map(|it| it.keys()).collect();
                placed.sort();
                prop_assert_eq!(placed, Vec::from_iter(wanted.keys()));
                prop_assert!(shares.iter().all(|share| share.len() <= 7));
                prop_assert_eq!(shares.len(), held.len().max(wanted.len().div_ceil(7)));
                for (before, after) in held.iter().zip(&shares) {
                    let stays = |it: &Symbol| after.contains_key(it) == wanted.contains_key(it);
                    prop_assert!(before.iter().all(stays));
                }
                let open = shares.into_iter().filter(|share| !share.is_empty());
                held = open.map(|share| share.into_keys().collect()).collect();
            }
        }
    }
}
