//! Computes the proofs that a scope's holder writes into each record.

use super::Evidence;
use crate::coverage::Ledger;
use crate::events::LoggedEvent;
use crate::fenced_log::fence::Sink;
use crate::fenced_log::proofs::{Proof, Proofs};
use crate::ingest::feed::FeedEvent;
use crate::ingest::ids::IdSet;
use crate::ingest::model::Source;
use crate::ingest::sequence::TradeMark;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub struct Prover {
    ledger: Arc<Ledger>,
    session: Arc<SessionState>,
    sink: Sink,
    /// The latest result, or the chain's proofs at the start of an epoch.
    proofs: Arc<Proofs>,
    /// What the events that were read have shown of each source.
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

    /// Continues from the chain's last record.
    pub fn begin(&mut self) {
        self.proofs = self.sink.view().proofs;
        self.observed.clear();
    }

    /// Notes events that the writer is about to apply, and removes trades that were stored under a wrong series.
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
            let (evidence, held) = (self.evidence(source), held(source));
            let before = self.proofs.get(source).unwrap_or_default();
            // Nothing is claimed about the time before a scope begins to record a source, so its age counts from then.
            let is_new = before == Proof::default() && evidence.live(&held).is_empty();
            let before = if is_new { Proof { proven_to: now, ..before } } else { before };
            let observed = self.observed.get(source).copied().unwrap_or_default();
            let proof = evidence.extend(before, &held, observed.newest, now);
            (source.clone(), Proof { watermark: proof.watermark.max(observed.watermark), ..proof })
        };
        self.proofs = Arc::new(Proofs::new(sources.iter().map(prove).collect()));
        self.proofs()
    }

    pub fn proofs(&self) -> Arc<Proofs> {
        Arc::clone(&self.proofs)
    }

    pub fn evidence(&self, source: &Source) -> Evidence {
        self.ledger.evidence(source)
    }

    pub fn ledger(&self) -> &Arc<Ledger> {
        &self.ledger
    }
}
