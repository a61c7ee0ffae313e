//! The sources of one scope, which change while the worker runs (`docs/adr/0015-pairs-change-in-place.md`).
//!
//! ```text
//! current ──removed──► leaving ──end + 30 s──► left ──10 min──► settled ──a week──► forgotten
//!                      still streamed          replicas wait for its last trades
//! ```
//!
//! A removed source has an end: the next full minute. The scope records exactly its trades before that end, however
//! late a writer reads them from the event log.

use super::residents::Residents;
use super::symbol_map::SymbolMap;
use crate::ingest::feed::FeedEvent;
use crate::ingest::model::Source;
use crate::storage::event_log::LoggedEvent;
use cryptorun_core::model::config::market::Listing;
use cryptorun_core::model::universe::UniverseSpan;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::{Millis, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;

const MINUTE_MS: u64 = 60_000;
/// How long a removed source stays subscribed after its end, so that its last minute is proven and closes.
const STREAMED_AFTER_END: Millis = Millis::secs(30);
/// How long a replica waits for the holder to store a removed source's last trades. The holder may have learned of the
/// removal in an earlier minute, and then never stores them. This is longer than two commits of a cold scope.
const SETTLED_AFTER_END: Millis = Millis::mins(10);
/// How long a removal is remembered: as long as the sources that a silent worker last reported.
const FORGOTTEN_AFTER_END: Millis = Millis::days(7);

/// A handle to a scope's sources. Clones share them.
#[derive(Clone)]
pub struct ScopeSources {
    sender: watch::Sender<Arc<SourceSet>>,
    receiver: watch::Receiver<Arc<SourceSet>>,
}

/// The sources of a scope at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceSet {
    pub current: Arc<BTreeSet<Source>>,
    /// The current sources, and the removed ones that are still subscribed.
    pub streamed: BTreeSet<Source>,
    /// The removed sources whose last trades may not have reached every replica yet.
    pub unsettled: BTreeSet<Source>,
    pub changes: SourceChanges,
    pub listing: Option<Listing>,
    /// Whether the listing comes from the cluster, and so is the same in every region.
    pub is_from_cluster: bool,
    pub spans: Arc<Vec<UniverseSpan>>,
    pub symbol_map: Arc<SymbolMap>,
    /// The worker's resident sources, also those of other scopes and of scopes that it has lost.
    pub residents: Arc<Residents>,
}

/// When this worker learned of each addition and removal of a scope's sources.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceChanges {
    /// When each current source was added. Sources that the scope had from the worker's first start have no entry.
    #[serde(with = "super::source_map")]
    pub added: BTreeMap<Source, WallTime>,
    /// The end of each removed source's recording.
    #[serde(with = "super::source_map")]
    pub ends: BTreeMap<Source, WallTime>,
}

impl ScopeSources {
    pub fn new(set: SourceSet) -> Self {
        let (sender, receiver) = watch::channel(Arc::new(set));
        Self { sender, receiver }
    }

    /// Returns a handle with these sources and no listing.
    pub fn fixed(sources: BTreeSet<Source>) -> Self {
        Self::new(SourceSet::new(sources, SourceChanges::default(), WallTime(0)))
    }

    pub fn snapshot(&self) -> Arc<SourceSet> {
        Arc::clone(&self.receiver.borrow())
    }

    /// Returns the sources that the scope follows now.
    pub fn current(&self) -> Arc<BTreeSet<Source>> {
        Arc::clone(&self.receiver.borrow().current)
    }

    pub fn listing(&self) -> Option<Listing> {
        self.receiver.borrow().listing.clone()
    }

    /// Waits for a change that this handle has not waited for yet. This is cancel safe.
    pub async fn changed(&mut self) {
        drop(self.receiver.changed().await); // Cannot fail, because this handle also owns a sender.
    }

    /// Replaces the sources of every clone.
    pub fn set(&self, set: SourceSet) {
        if *self.snapshot() != set {
            self.sender.send_replace(Arc::new(set));
        }
    }

    /// Keeps only the trades and watermarks that the scope records.
    pub fn retain_events(&self, events: &mut Vec<LoggedEvent>) {
        let set = self.snapshot();
        events.retain(|logged| match &logged.event {
            FeedEvent::Trade(trade, _) => set.records(&trade.source, trade.at_us),
            FeedEvent::Watermark { source, .. } => set.streamed.contains(source),
            _ => false,
        });
    }
}

impl SourceSet {
    /// Returns a set without a listing, in which each removed source has the stage that it has reached at `now`.
    pub fn new(current: BTreeSet<Source>, changes: SourceChanges, now: WallTime) -> Self {
        let ended_within = |span: Millis| {
            let ends = changes.ends.iter().filter(move |(_, end)| now < **end + span);
            ends.map(|(source, _)| source.clone())
        };
        Self {
            streamed: current.iter().cloned().chain(ended_within(STREAMED_AFTER_END)).collect(),
            unsettled: ended_within(SETTLED_AFTER_END).collect(),
            current: Arc::new(current),
            changes,
            ..Self::default()
        }
    }

    /// Returns whether the scope records the source's data of the time `at_us`.
    pub fn records(&self, source: &Source, at_us: Micros) -> bool {
        self.current.contains(source)
            || self.changes.ends.get(source).is_some_and(|end| at_us.wall() < *end)
    }

    /// Returns whether the source is current or was removed within the last week.
    pub fn knows(&self, source: &Source) -> bool {
        self.current.contains(source) || self.changes.ends.contains_key(source)
    }

    /// Returns the removed sources for whose trades no replica waits any more.
    pub fn settled(&self) -> impl Iterator<Item = &Source> {
        self.changes.ends.keys().filter(|source| !self.unsettled.contains(source))
    }

    /// Returns whether the listing names the source, as opposed to its rule selecting it.
    pub fn is_named(&self, source: &Source) -> bool {
        let symbol = self.symbol_map.configured(source);
        self.current.contains(source)
            && self.listing.as_ref().is_none_or(|it| it.symbols.contains(symbol))
    }
}

impl SourceChanges {
    /// Records that the scope's sources changed from `before` to `after`.
    pub fn record(&mut self, before: &BTreeSet<Source>, after: &BTreeSet<Source>, now: WallTime) {
        let end = WallTime((now.0 / MINUTE_MS + 1) * MINUTE_MS);
        self.ends.extend(before.difference(after).map(|source| (source.clone(), end)));
        self.added.extend(after.difference(before).map(|source| (source.clone(), now)));
        self.ends.retain(|source, end| !after.contains(source) && now < *end + FORGOTTEN_AFTER_END);
        self.added.retain(|source, _| after.contains(source));
    }

    /// Returns the next time after `now` at which a removed source reaches another stage.
    pub fn next_stage_at(&self, now: WallTime) -> Option<WallTime> {
        let stages = |end: &WallTime| [*end + STREAMED_AFTER_END, *end + SETTLED_AFTER_END];
        self.ends.values().flat_map(stages).filter(|at| *at > now).min()
    }
}
