//! The routes that show a sink's forks and journal.

use super::{ApiCall, ApiResult, ScopeData, ScopeHandle, ScopeQuery, warm};
use crate::replication::forks;
use crate::tiers::cold::{EXTERNAL, writer};
use crate::tiers::warm::candle::{Candle, CandleState};
use crate::tiers::warm::reconcile::{self, MinuteMerge};
use axum::Json;
use axum::extract::Query;
use cryptorun_core::model::reconcile::{Fates, ForksByRegion, digest as digest_of};
use cryptorun_core::model::report::Fork;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::quality::{DataEvidence, DataVerdict, UnprovenReason};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{CandleRow, ForkStatus, Journal, ReconciledRow, ReconciliationPlan};

/// Maximum candles listed in a merge plan.
const PLAN_ROWS_MAX: usize = 1000;

pub(super) async fn list(ApiCall { api, peer }: ApiCall) -> Json<Vec<ForkStatus>> {
    let local = |handle: &ScopeHandle| [(api.region.clone(), handle.sink.view().forks)].into();
    let scopes = api.readable_scopes(&peer);
    Json(scopes.flat_map(|(scope, handle)| fork_statuses(scope, local(handle))).collect())
}

/// Returns the changes that merging the forks would make to this region's copy.
pub(super) async fn reconciliation(
    ApiCall { api, peer }: ApiCall,
    Query(q): Query<ScopeQuery>,
) -> ApiResult<Json<ReconciliationPlan>> {
    let handle = api.scope_for_rows(&peer, q.scope.as_deref(), q.group.as_deref())?;
    let scope = handle.sink.scope();
    let directive = api.session.directive(scope);
    let peers = directive.map(|directive| directive.peers).unwrap_or_default();
    let others: Vec<RegionName> = peers.into_iter().map(|peer| peer.region).collect();
    let found = forks::gather(&handle.sink, &api.regions, &others).await;
    let position = handle.sink.view().end;
    let (mut fates, mut trades, mut minutes) = (Fates::default(), 0, Vec::new());
    match &handle.rows {
        ScopeData::Candles(candles) => {
            let cut_off = reconcile::decode_fork_candles(&found.records).into();
            minutes = reconcile::plan_minute_merges(candles, &cut_off, |_| None).await?;
        }
        ScopeData::Tables(replica) => {
            let known = replica.cold.versions.run_query(|store| {
                Ok(store.trade_ids()?.into_iter().chain(store.sets(EXTERNAL)?).collect())
            });
            let taken = writer::preview_fork_merge(&known.await?, &found.records);
            (fates, trades) = (taken.row_counts, taken.recovered_events);
        }
        ScopeData::None => {}
    }
    for minute in &minutes {
        fates += minute.outcome.outcome_counts;
        trades += minute.outcome.gained_trades;
    }
    let is_affected = |minute: &&MinuteMerge| {
        minute.outcome.merged.is_some() || !minute.outcome.quarantined.is_empty()
    };
    let rows = minutes.iter().filter(is_affected).take(PLAN_ROWS_MAX).map(|minute| ReconciledRow {
        leads: minute.current.as_ref().map(fork_candle_row),
        becomes: minute.outcome.merged.as_ref().map(fork_candle_row),
        quarantined: minute.outcome.quarantined.iter().map(fork_candle_row).collect(),
    });
    Ok(Json(ReconciliationPlan {
        scope: scope.clone(),
        region: api.region.clone(),
        position,
        digest: digest_of(&found.forks),
        forks: fork_statuses(scope, found.forks),
        fates,
        trades,
        rows: rows.collect(),
        unheard: found.failed_regions.into_keys().collect(),
    }))
}

fn fork_statuses(scope: &ScopeId, forks: ForksByRegion) -> Vec<ForkStatus> {
    let of = |(region, forks): (RegionName, Vec<Fork>)| {
        let kept = move |fork| ForkStatus { region: region.clone(), scope: scope.clone(), fork };
        forks.into_iter().map(kept)
    };
    forks.into_iter().flat_map(of).collect()
}

pub(super) async fn journal(
    ApiCall { api, peer }: ApiCall,
    Query(q): Query<ScopeQuery>,
) -> ApiResult<Json<Journal>> {
    let handle = api.scope_for_metadata(&peer, &q)?;
    Ok(Json(Journal {
        scope: handle.sink.scope().clone(),
        region: api.region.clone(),
        ranges: handle.sink.journal(),
        forks: handle.sink.view().forks,
    }))
}

/// Converts a fork's candle for display. Forks have no per-source record of how far their trades are complete, so the
/// candle's quality comes from its own `complete` flag and state.
fn fork_candle_row(candle: &Candle) -> CandleRow {
    let verdict = match candle.complete && candle.state != CandleState::Open {
        true => DataVerdict::Proven(DataEvidence::TradeIds),
        false => UnprovenReason::Unconfirmed.into(),
    };
    warm::candle_row(candle, verdict)
}
