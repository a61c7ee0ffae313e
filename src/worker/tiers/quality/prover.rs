//! Computes the proofs that a scope's holder writes into each record.

use crate::ingest::feed::FeedEvent;
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::Source;
use crate::ingest::sequence::TradeMark;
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
    /// The latest computed proofs, or those of the scope's last record at the start of an epoch.
    proofs: Arc<Proofs>,
    /// The newest trade and watermark of each source in the events read so far.
    observed: BTreeMap<Source, Observed>,
}

#[derive(Clone, Copy, Default)]
struct Observed {
    newest: Option<TradeMark>,
    watermark: WallTime,
}

impl Prover {
    pub fn new(ledger: Arc<Ledger>, session: Arc<SessionState>, sink: Sink) -> Self {
        Self { ledger, session, sink, proofs: Arc::default(), observed: BTreeMap::new() }
    }

    /// Resets the prover to the proofs in the scope's last record.
    pub fn begin(&mut self) {
        self.proofs = self.sink.view().proofs;
        self.observed.clear();
    }

    /// Records events that the writer is about to apply, and removes trades with ids of an ended series.
    pub fn observe(&mut self, events: &mut Vec<LoggedEvent>) {
        self.ledger.remove_misnumbered(events);
        for LoggedEvent { event, .. } in events {
            match event {
                FeedEvent::Trade(trade, _) => {
                    let newest = &mut self.observed.entry(trade.source.clone()).or_default().newest;
                    *newest = newest.filter(|it| it.id > trade.id).or(Some(trade.mark()));
                }
                FeedEvent::Watermark { source, at_us } => {
                    let watermark = &mut self.observed.entry(source.clone()).or_default().watermark;
                    *watermark = WallTime(*at_us / 1000).max(*watermark);
                }
                _ => {}
            }
        }
    }

    /// Extends each source's proof over the ids that the scope will hold with its next record.
    pub fn prove(
        &mut self,
        sources: &BTreeSet<Source>,
        held: impl Fn(&Source) -> IdSet,
    ) -> Arc<Proofs> {
        let now = self.session.cluster_time();
        let prove = |source: &Source| {
            let (evidence, held) = (self.ledger.evidence(source), held(source));
            let before = self.proofs.get(source).unwrap_or_default();
            // A proof claims nothing before the scope starts recording a source, so a new source's age counts from now.
            let is_new = before == SourceProof::default() && evidence.live(&held).is_empty();
            let before = if is_new { SourceProof { proven_to: now, ..before } } else { before };
            let observed = self.observed.get(source).copied().unwrap_or_default();
            let proof = evidence.extend(before, &held, observed.newest, now);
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
    pub fn retained_from(&self) -> Option<WallTime> {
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

    /// Adds the expired ids to the ids that this region's replica stores.
    pub fn with_expired(&self, mut stored: SourceIds, sources: &BTreeSet<Source>) -> SourceIds {
        let before = self.sink.view().proofs.expired_before();
        for source in sources.iter().filter(|_| before.0 > 0) {
            let ids = stored.entry(source.clone()).or_default();
            if let Some(last) = self.ledger.last_expired(source, ids, before) {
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
