//! Computes the completeness proofs that a scope's lease holder writes into each record. A source's proof is the id and
//! time up to which the scope is missing none of its trades.

use crate::ingest::feed::FeedEvent;
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::Source;
use crate::ingest::sequence::TradeIdAndTime;
use crate::storage::event_log::LoggedEvent;
use crate::storage::fenced_log::fence::Sink;
use crate::storage::fenced_log::proofs::{Proofs, SourceProof};
use crate::tiers::coverage::Ledger;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::types::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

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
    pub fn observe(&mut self, events: &mut Vec<LoggedEvent>) {
        self.ledger.remove_misnumbered(events);
        for LoggedEvent { event, .. } in events {
            match event {
                FeedEvent::Trade(trade, _) => {
                    let newest = &mut self.observed.entry(trade.source.clone()).or_default().newest;
                    *newest = newest.filter(|it| it.id > trade.id).or(Some(trade.id_and_time()));
                }
                FeedEvent::Watermark { source, at_us } => {
                    let watermark = &mut self.observed.entry(source.clone()).or_default().watermark;
                    *watermark = WallTime(*at_us / 1000).max(*watermark);
                }
                _ => {}
            }
        }
    }

    /// Computes and returns how far each source is known to be complete. `held` gives the ids that the scope will have
    /// once its next record is written.
    pub fn prove(
        &mut self,
        sources: &BTreeSet<Source>,
        held: impl Fn(&Source) -> IdSet,
    ) -> Arc<Proofs> {
        let now = self.session.cluster_time();
        let prove = |source: &Source| {
            let (evidence, held) = (self.ledger.id_evidence(source), held(source));
            let before = self.proofs.get(source).unwrap_or_default();
            // Start a new source's `proven_to` at the current time, so that its age counts from now. This is safe,
            // because a proof says nothing about the time before the scope started recording the source.
            let is_new = before == SourceProof::default() && evidence.live_ids(&held).is_empty();
            let before = if is_new { SourceProof { proven_to: now, ..before } } else { before };
            let observed = self.observed.get(source).copied().unwrap_or_default();
            let proof = evidence.extend_proof(before, &held, observed.newest, now);
            (
                source.clone(),
                SourceProof { watermark: proof.watermark.max(observed.watermark), ..proof },
            )
        };
        let proofs = Proofs::new(sources.iter().map(prove).collect());
        self.proofs = Arc::new(proofs.with_expired_before(self.proofs.expired_before()));
        self.proofs()
    }

    /// Returns the current retention cutoff, if the scope has a retention.
    ///
    /// The cutoff counts back from the earlier of cluster time and venue time, so one wrong clock cannot expire data
    /// early.
    pub fn retention_cutoff(&self) -> Option<WallTime> {
        let retention = self.session.directive(self.sink.scope())?.retention?;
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

    /// Returns `stored`, the ids in this region's replica, together with the ids that the scope's retention has
    /// removed.
    pub fn with_expired_ids(&self, mut stored: SourceIds, sources: &BTreeSet<Source>) -> SourceIds {
        let before = self.sink.view().proofs.expired_before();
        for source in sources.iter().filter(|_| before.0 > 0) {
            let ids = stored.entry(source.clone()).or_default();
            if let Some(last) = self.ledger.last_expired_id(source, ids, before) {
                ids.insert_all(&IdSet::span(0, last));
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
