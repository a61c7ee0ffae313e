//! Finds the ids that the event log and the scopes lack, and has them repaired.
//!
//! Every region repairs its own event log. A warm or cold scope is repaired by its holder, and the result reaches the
//! replicas through the scope's chain.

use super::repair::{Destination, Repair};
use super::{CoverageTracker, CoveredScope, HOT_GRACE, IdCoverage};
use crate::ingest::feed::{Fact, Via};
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::{Source, Trade};
use crate::ingest::region_updates::Update;
use crate::ingest::repairer::Patience;
use crate::ingest::sequence::ABSENT_TRADES_REPAIRED_MAX;
use crate::scope::conflict::Conflict;
use crate::scope::refill::Refill;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::lock;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const LOG_SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// The time in which the gaps of many pairs are collected for one survey.
const LOG_SURVEY_INTERVAL_MIN: Duration = Duration::from_millis(50);
const SCOPE_SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// A new holder writes its event log backlog immediately, so only holes that remain after this time are repaired.
const NEW_HOLDER_GRACE: Duration = Duration::from_secs(10);
/// For this long after a source was added to a scope, a large hole in the scope is taken to be the source's absence.
const ABSENCE_FOUND_WITHIN: Millis = Millis::days(1);

impl CoverageTracker {
    pub(super) async fn repair_loop(&self) {
        // Each scope has its own loop, so that one long backfill does not delay the others.
        let scopes = self.config.scopes.iter().map(|(id, scope)| self.repair_scope(id, scope));
        tokio::join!(self.repair_log(), futures_util::future::join_all(scopes));
    }

    async fn repair_log(&self) {
        // Other regions push a trade that is missing here within the grace period.
        let patience = Patience { before_search: HOT_GRACE, for_storing: HOT_GRACE };
        let (scope, hot) = (self.hot_scope(), &self.config.hot);
        let repair = Repair::new(self, &scope, Destination::EventLog, patience);
        let survey = async {
            loop {
                sleep(LOG_SURVEY_INTERVAL_MIN).await;
                let rest = LOG_SURVEY_INTERVAL - LOG_SURVEY_INTERVAL_MIN;
                _ = timeout(rest, hot.gaps_changed.notified()).await;
                for (source, ids) in self.survey_log(&repair) {
                    hot.send_to_feed(source.venue, &Via::Log, Update::Settled { source, ids })
                        .await;
                }
            }
        };
        tokio::join!(survey, repair.run());
    }

    /// Reports the event log's holes and the feeds' gaps. Returns the ids that the feeds wait for in vain.
    fn survey_log(&self, repair: &Repair) -> SourceIds {
        let positions = self.config.hot.feed_positions();
        let (mut holes, mut settled) = (holes_by_source(self.log_coverage()), SourceIds::new());
        for (source, position) in positions.iter().filter(|(_, it)| !it.missing.is_empty()) {
            let awaited: IdSet = position.missing.iter().map(|it| it.ids).collect();
            let ledger = &self.ledger;
            let known = [ledger.received(source), ledger.not_issued(source), ledger.lost(source)];
            let missing = known.iter().fold(awaited.clone(), |ids, known| ids.without(known));
            let in_vain = awaited.without(&missing.without(&repair.unlisted(source)));
            settled.extend((!in_vain.is_empty()).then(|| (source.clone(), in_vain)));
            holes.entry(source.clone()).or_default().insert_all(&missing);
        }
        repair.set_holes(holes, positions);
        settled
    }

    /// Repairs a scope whenever this worker holds it.
    async fn repair_scope(&self, id: &ScopeId, scope: &CoveredScope) {
        let token = || self.config.session.holds(id).map(|lease| lease.token);
        let interval = scope.grace.min(SCOPE_SURVEY_INTERVAL);
        loop {
            sleep(interval).await;
            let Some(held) = token() else { continue };
            sleep(scope.grace.min(NEW_HOLDER_GRACE)).await;
            let patience = Patience { for_storing: scope.grace, ..Patience::default() };
            let repair = Repair::new(self, id, Destination::Scope(scope), patience);
            let survey = async {
                let mut sent_corrections = Vec::new();
                while token() == Some(held) {
                    if let Some(holes) = self.scope_holes(id, scope).await {
                        repair.set_holes(holes, Default::default());
                        self.send_corrections(id, scope, &mut sent_corrections).await;
                    }
                    sleep(interval).await;
                }
            };
            tokio::select! {
                biased;
                () = survey => {}
                () = repair.run() => {}
            }
        }
    }

    /// Returns the holes of a scope, or `None` if its store cannot be read.
    async fn scope_holes(&self, id: &ScopeId, scope: &CoveredScope) -> Option<SourceIds> {
        let set = scope.sources.snapshot();
        let sources = &*set.current | &set.unsettled;
        let mut holes = holes_by_source(self.tier_coverage(id, scope, &sources).await.ok()?);
        let now = self.config.session.cluster_time();
        for (source, ids) in &mut holes {
            // Ids that the event log also lacks reach the scope once the log is repaired.
            *ids = ids.without(&self.ledger.missing(source));
            if set.changes.added.get(source).is_some_and(|at| now < *at + ABSENCE_FOUND_WITHIN) {
                self.skip_absence(source, ids);
            }
        }
        Some(holes)
    }

    /// Marks as not recorded the large parts of `holes` that no event log holds any more. The feed does this for its own
    /// gaps, but it has no gap if another scope kept following the source.
    fn skip_absence(&self, source: &Source, holes: &mut IdSet) {
        for ids in holes.without(&self.ledger.available(source)).ranges() {
            if ids.count() > ABSENT_TRADES_REPAIRED_MAX {
                tracing::info!(%source, %ids, "the trades of the pair's absence are not fetched");
                self.ledger.record_venue_fact(source, Fact::NotRecorded(ids));
                holes.remove_range(ids);
            }
        }
    }

    /// Sends each resolved conflict between two versions of a trade to the scope's writer. Each is sent once, after the
    /// tier has stored the trade.
    async fn send_corrections(
        &self,
        scope_id: &ScopeId,
        scope: &CoveredScope,
        done: &mut Vec<Conflict>,
    ) {
        let mut conflicts = self.ledger.conflicts();
        done.retain(|conflict| conflicts.contains(conflict));
        conflicts.retain(|it| {
            it.is_decided()
                && scope.sources.snapshot().records(&it.kept.source, it.kept.at_us)
                && !done.contains(it)
        });
        for conflict in conflicts {
            let Trade { source, id, .. } = &conflict.kept;
            let stored = scope.store.stored_ids().await.unwrap_or_default();
            if !stored.get(source).is_some_and(|ids| ids.contains(*id)) {
                continue;
            }
            let Ok(Some(mut needed)) = scope.store.ids_needed_for_correction(&conflict).await
            else {
                continue;
            };
            needed.remove(*id);
            // No trade is wanted twice.
            let patience =
                Patience { for_storing: Duration::from_secs(3_600), ..Patience::default() };
            let found = Mutex::default();
            let repair = Repair::new(self, scope_id, Destination::Memory(&found), patience);
            repair.set_holes([(source.clone(), needed.clone())].into(), Default::default());
            repair.run_once().await;
            let mut neighbours = std::mem::take(&mut *lock(&found));
            if neighbours.len() as u64 == needed.count() {
                self.ledger.apply_corrections(&mut neighbours);
                let refill = Refill::Corrected { conflict: Box::new(conflict.clone()), neighbours };
                done.extend(scope.refill(refill).await.then_some(conflict));
            }
        }
    }
}

fn holes_by_source(coverages: Vec<IdCoverage>) -> SourceIds {
    let with_holes = coverages.into_iter().filter(|it| !it.holes.is_empty());
    with_holes.map(|it| (it.source, it.holes)).collect()
}
