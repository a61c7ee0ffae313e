//! Computes the completeness proofs that a scope's lease holder writes into each record. A source's proof is the id and
//! time up to which the scope is missing none of its trades.

use crate::ingest::feed::FeedEvent;
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::Source;
use crate::ingest::sequence::TradeIdAndTime;
use crate::storage::event_log::LoggedEvent;
use crate::storage::fenced_log::fence::Sink;
use crate::storage::fenced_log::proofs::{Closing, Proofs, SourceProof};
use crate::tiers::ledger::Ledger;
use crate::tiers::sources::ScopeSources;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::trade_id::TradeId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// An added source enters the proofs once it is proven to within this time of its addition. A source that returns is
/// at first proven only up to its absence, which would make every response for all symbols look stale.
const CAUGHT_UP_WITHIN: Millis = Millis::secs(60);

pub struct Prover {
    ledger: Arc<Ledger>,
    session: Arc<SessionState>,
    sink: Sink,
    /// How far each source is known to be complete. At the start of an epoch, this is taken from the scope's last
    /// record.
    proofs: Arc<Proofs>,
    /// The newest trade and watermark of each source in the events read so far.
    observed: BTreeMap<Source, ObservedProgress>,
}

#[derive(Clone, Copy, Default)]
struct ObservedProgress {
    newest: Option<TradeIdAndTime>,
    watermark: WallTime,
    /// The first trade after the end of a removed source, which the scope does not store.
    first_after_end: Option<TradeIdAndTime>,
}

impl Prover {
    pub fn new(ledger: Arc<Ledger>, session: Arc<SessionState>, sink: Sink) -> Self {
        Self { ledger, session, sink, proofs: Arc::default(), observed: BTreeMap::new() }
    }

    /// Resets how far each source is known to be complete to what the scope's last record states.
    pub fn begin(&mut self) {
        self.proofs = self.sink.view().proofs;
        self.observed.clear();
    }

    /// Takes note of the events that the writer is about to apply. Removes the trades that were numbered as if the
    /// venue had not restarted its trade ids.
    pub fn observe(&mut self, events: &mut Vec<LoggedEvent>, sources: &ScopeSources) {
        let set = sources.snapshot();
        self.ledger.remove_misnumbered(events);
        for LoggedEvent { event, .. } in events {
            match event {
                FeedEvent::Trade(trade, _) if !set.records(&trade.source, trade.at_us) => {
                    let end = set.changes.ends.get(&trade.source);
                    if let Some((observed, end)) = self.observed.get_mut(&trade.source).zip(end) {
                        let is_first =
                            |it: &TradeIdAndTime| it.id < trade.id && it.at_us.wall() >= *end;
                        let first = observed.first_after_end.filter(is_first);
                        observed.first_after_end = first.or(Some(trade.id_and_time()));
                    }
                }
                FeedEvent::Trade(trade, _) => {
                    let newest = &mut self.observed.entry(trade.source.clone()).or_default().newest;
                    *newest = newest.filter(|it| it.id > trade.id).or(Some(trade.id_and_time()));
                }
                FeedEvent::Watermark { source, at_us } => {
                    let watermark = &mut self.observed.entry(source.clone()).or_default().watermark;
                    *watermark = at_us.wall().max(*watermark);
                }
                _ => {}
            }
        }
    }

    /// Computes and returns how far each source is known to be complete. `held` gives the ids that the scope will have
    /// once its next record is written.
    pub fn prove(
        &mut self,
        sources: &ScopeSources,
        held: impl Fn(&Source) -> IdSet,
    ) -> Arc<Proofs> {
        let (set, now) = (sources.snapshot(), self.session.cluster_time());
        let prove = |source: &Source| {
            let (last, end) = (self.proofs.get(source), set.changes.ends.get(source).copied());
            if end.is_some_and(|end| last.is_none_or(|it| it.proven_to >= end)) {
                return None; // A record has proven the removed source to its end.
            }
            let (evidence, held) = (self.ledger.id_evidence(source), held(source));
            let before = last.unwrap_or_default();
            // Start a new source's `proven_to` at the current time, so that its age counts from now. This is safe,
            // because a proof says nothing about the time before the scope started recording the source.
            let is_new = before == SourceProof::default() && evidence.live_ids(&held).is_empty();
            let before = if is_new { SourceProof { proven_to: now, ..before } } else { before };
            let observed = self.observed.get(source).copied().unwrap_or_default();
            let mut proof = evidence.extend_proof(before, &held, observed.newest, now);
            proof.watermark = proof.watermark.max(observed.watermark);
            let follows = |next: &TradeIdAndTime| next.id.checked_sub(1) == proof.last_id;
            if let Some((next, end)) = observed.first_after_end.filter(follows).zip(end) {
                proof.proven_to = proof.proven_to.max(end.min(next.at_us.wall()));
            }
            let added = set.changes.added.get(source).filter(|_| last.is_none());
            let is_behind = added.is_some_and(|at| at.since(proof.proven_to) > CAUGHT_UP_WITHIN);
            (!is_behind).then(|| (source.clone(), proof))
        };
        let proofs = Proofs::new(set.streamed.iter().filter_map(prove).collect());
        self.proofs = Arc::new(proofs.with_expired_before(self.proofs.expired_before()));
        self.proofs()
    }

    /// Returns the time up to which the events of all current sources have been read. An added source counts from its
    /// first watermark on, and a scope without sources is always up to date.
    pub fn watermark(&self, sources: &ScopeSources) -> WallTime {
        let set = sources.snapshot();
        if set.current.is_empty() {
            return self.session.cluster_time();
        }
        let of = |source: &Source| {
            let observed = self.observed.get(source).map(|it| it.watermark);
            let watermark = observed.max(self.proofs.get(source).map(|it| it.watermark));
            let watermark = watermark.unwrap_or_default();
            (watermark.0 > 0 || !set.changes.added.contains_key(source)).then_some(watermark)
        };
        set.current.iter().filter_map(of).min().unwrap_or_default()
    }

    /// Returns how far the events read so far close the minutes of the sources that have a proof.
    pub fn closing(&self) -> Closing {
        let advanced = |(source, proof): (&Source, &SourceProof)| {
            let observed = self.observed.get(source).map(|it| it.watermark).unwrap_or_default();
            SourceProof { watermark: proof.watermark.max(observed), ..*proof }
        };
        Closing::of(Vec::from_iter(self.proofs.sources().map(advanced)).into_iter())
    }

    /// Returns the current retention cutoff, if the scope has a retention.
    ///
    /// The cutoff counts back from the earlier of cluster time and venue time, so one wrong clock cannot expire data
    /// early.
    pub fn retention_cutoff(&self) -> Option<WallTime> {
        self.cutoff_after(self.session.directive(self.sink.scope())?.retention?)
    }

    /// Returns the cutoff of the retention `default`, if the scope is known to have none of its own.
    pub fn default_cutoff(&self, default: Millis) -> Option<WallTime> {
        self.session.directive(self.sink.scope()).filter(|it| it.retention.is_none())?;
        self.cutoff_after(default)
    }

    fn cutoff_after(&self, retention: Millis) -> Option<WallTime> {
        let traded = self.proofs.sources().filter(|(_, it)| it.last_id.is_some());
        let proven = traded.map(|(_, it)| it.proven_to).max()?;
        Some(proven.min(self.session.cluster_time()) - retention)
    }

    /// Sets the expiry time that the following records carry. The time never decreases.
    pub fn expire_before(&mut self, at: WallTime) {
        if at > self.proofs.expired_before() {
            self.proofs = Arc::new(Proofs::clone(&self.proofs).with_expired_before(at));
        }
    }

    /// Returns `stored`, the ids in this region's replica, together with the ids that it no longer waits for: those that
    /// the scope's retention has removed, and all of a source that was removed long enough ago.
    pub fn with_expired_ids(&self, mut stored: SourceIds, sources: &ScopeSources) -> SourceIds {
        let (set, before) = (sources.snapshot(), self.sink.view().proofs.expired_before());
        stored.extend(
            set.settled().map(|source| (source.clone(), IdSet::span(TradeId::ZERO, TradeId::MAX))),
        );
        for source in set.current.iter().filter(|_| before.0 > 0) {
            let ids = stored.entry(source.clone()).or_default();
            if let Some(last) = self.ledger.last_expired_id(source, ids, before) {
                ids.insert_all(&IdSet::span(TradeId::ZERO, last));
            }
        }
        stored
    }

    pub fn proofs(&self) -> Arc<Proofs> {
        Arc::clone(&self.proofs)
    }

    pub fn ledger(&self) -> &Arc<Ledger> {
        &self.ledger
    }
}
