//! The routes that show a sink's forks and journal.

use super::{Api, Refusal, Rows, ScopeQuery, problem, warm};
use crate::replication::forks;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::{TRADES, writer};
use crate::tiers::warm::candle::{Candle, CandleState};
use crate::tiers::warm::reconcile::{self, Minute};
use axum::Json;
use axum::extract::{ConnectInfo, Query, State};
use axum::response::{IntoResponse, Response};
use cryptorun_core::model::reconcile::{Fates, Forks, digest as digest_of};
use cryptorun_core::model::report::Fork;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::quality::Doubt;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::CandleRow;
use cryptorun_core::wire::{ForkStatus, Journal, ReconciledRow, ReconciliationPlan};
use cryptorun_platform::net::Peer;

/// Maximum candles listed in a merge plan.
const ROWS_PLANNED: usize = 1000;

pub(super) async fn list(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Json<Vec<ForkStatus>> {
    let shown =
        api.handles.iter().filter(|(scope, _)| api.access.reads(&peer.id, Some(scope)).is_ok());
    let all = shown.flat_map(|(scope, handle)| {
        let region = api.region.clone();
        let scope = scope.clone();
        handle.sink.view().forks.into_iter().map(move |fork| ForkStatus {
            region: region.clone(),
            scope: scope.clone(),
            fork,
        })
    });
    Json(all.collect())
}

/// Returns the changes that merging the forks would make to this region's copy.
pub(super) async fn reconciliation(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(q): Query<ScopeQuery>,
) -> Response {
    let answer = async {
        let handle = api.handle(&peer, q.scope.as_deref(), q.group.as_deref())?;
        let scope = handle.sink.scope();
        let directive = api.session.directive(scope);
        let peers = directive.map(|directive| directive.peers).unwrap_or_default();
        let others: Vec<RegionName> = peers.into_iter().map(|peer| peer.region).collect();
        let found = forks::gather(&handle.sink, &api.regions, &others).await;
        let position = handle.sink.view().end;
        let failed = |error: StoreError| problem(500, "store", &error.to_string());
        let (mut fates, mut trades, mut minutes) = (Fates::default(), 0, Vec::new());
        match &handle.rows {
            Rows::Candles(candles) => {
                let cut_off = reconcile::rows(&found.records).into();
                let compared = reconcile::compare(candles, &cut_off, |_| None).await;
                minutes = compared.map_err(failed)?;
            }
            Rows::Tables(replica) => {
                let known = replica.copier.versions.ask(|store| store.ids(TRADES)).await;
                let taken = writer::compare(&known.map_err(failed)?, &found.records);
                (fates, trades) = (taken.fates, taken.gained);
            }
            Rows::None => {}
        }
        for minute in &minutes {
            fates += minute.settled.fates;
            trades += minute.settled.gained;
        }
        let telling = |minute: &&Minute| {
            minute.settled.becomes.is_some() || !minute.settled.quarantined.is_empty()
        };
        let rows = minutes.iter().filter(telling).take(ROWS_PLANNED).map(|minute| ReconciledRow {
            leads: minute.leads.as_ref().map(unserved),
            becomes: minute.settled.becomes.as_ref().map(unserved),
            quarantined: minute.settled.quarantined.iter().map(unserved).collect(),
        });
        Ok(Json(ReconciliationPlan {
            scope: scope.clone(),
            region: api.region.clone(),
            position,
            digest: digest_of(&found.forks),
            forks: listed(scope, found.forks),
            fates,
            trades,
            rows: rows.collect(),
            unheard: found.unheard.into_keys().collect(),
        })
        .into_response())
    };
    answer.await.unwrap_or_else(Refusal::into_response)
}

fn listed(scope: &ScopeId, forks: Forks) -> Vec<ForkStatus> {
    let of = |(region, forks): (RegionName, Vec<Fork>)| {
        let kept = move |fork| ForkStatus { region: region.clone(), scope: scope.clone(), fork };
        forks.into_iter().map(kept)
    };
    forks.into_iter().flat_map(of).collect()
}

pub(super) async fn journal(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(q): Query<ScopeQuery>,
) -> Response {
    let handle = match api.counted(&peer, q.scope.as_deref(), q.group.as_deref()) {
        Ok(handle) => handle,
        Err(refusal) => return refusal.into_response(),
    };
    Json(Journal {
        scope: handle.sink.scope().clone(),
        region: api.region.clone(),
        ranges: handle.sink.journal(),
        forks: handle.sink.view().forks,
    })
    .into_response()
}

/// Converts a fork's candle for display. No proof covers a fork, so only the candle's own `complete` flag counts.
fn unserved(candle: &Candle) -> CandleRow {
    let is_proven = candle.complete && candle.state != CandleState::Open;
    warm::shown(candle, (!is_proven).then_some(Doubt::Unconfirmed))
}
