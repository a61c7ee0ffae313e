//! `GET /v1/data/universe`, and the replays from which past factors get their membership.

use super::{ApiCall, ApiResult, Params, ReadableScopes, WorkerApi, problem};
use crate::query::CHUNK_ROWS;
use crate::query::budget::ReadSize;
use crate::query::factors::Memberships;
use crate::query::factors::replay::{Replay, ReplayInput};
use crate::query::shared_work::SharedWork;
use axum::Json;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::responses::ReconstructedUniverse;
use cryptorun_core::model::scope::ScopeId;
use serde::Deserialize;
use std::sync::Arc;

/// A replay reads every hourly candle before the record, so its result is kept.
pub(in crate::api) type Replays = SharedWork<(ScopeId, ReplayInput), Replay, 8>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UniverseQuery {
    group: Option<String>,
}

pub(in crate::api) async fn universe(
    ApiCall { mut api, peer }: ApiCall,
    Params(q): Params<UniverseQuery>,
) -> ApiResult<Json<ReconstructedUniverse>> {
    api.worker.budget.admit(CHUNK_ROWS).await?;
    let scopes = api.readable_group_scopes(&peer, q.group.as_deref(), true)?;
    let replays = api.replays(&scopes, &Selection::everything()).await?;
    let mut spans: Vec<_> =
        replays.iter().flat_map(|it| it.spans.values().flatten().cloned()).collect();
    spans.sort_by_key(|it| it.since);
    Ok(Json(ReconstructedUniverse {
        spans,
        warnings: replays.iter().map(|it| describe(it)).collect(),
    }))
}

impl WorkerApi {
    /// Returns the reconstructed universe of each selected venue whose record begins after the selection does.
    pub(super) async fn replays(
        &self,
        scopes: &ReadableScopes,
        selection: &Selection,
    ) -> ApiResult<Vec<Arc<Replay>>> {
        let (scope, sources) = (scopes.main.sink.scope(), scopes.main.sources.snapshot());
        let tasks =
            self.session.watch_assignment().borrow().as_ref().map(|it| it.universe_tasks.clone());
        let mut replays = Vec::new();
        for task in tasks.into_iter().flatten().filter(|it| it.scope == *scope) {
            let is_selected = selection.venues.is_empty() || selection.venues.contains(&task.venue);
            let until = Memberships::new(&sources).recorded_since(&task.venue);
            let Some(until) = until.filter(|it| is_selected && selection.times.start < it.micros())
            else {
                continue;
            };
            let at_venue =
                Selection { venues: [task.venue.clone()].into(), ..Selection::everything() };
            let (reader, _) = self.candle_reader(scopes, &at_venue, None).await?;
            let describe =
                move || Ok((ReplayInput::new(&reader, &task.venue, task.filter, until), reader));
            let ((input, reader), budget) =
                (self.budget.run(describe).await?, self.budget.for_size(ReadSize::Large));
            let key = (scope.clone(), input.clone());
            let replay = self.replays.get(key, || budget.run(move || input.replay(&reader))).await;
            replays.push(replay.map_err(|error| problem(503, "unreadable", error))?);
        }
        replays.retain(|it| !it.times.is_empty());
        Ok(replays)
    }
}

/// Says what a reconstructed universe rests on, and what it lacks.
pub(super) fn describe(Replay { venue, times, pairs, delisted, .. }: &Replay) -> String {
    let lacks = match delisted {
        0 => "the venue's delisted pairs are missing, so a backtest has survivorship bias; fetch or import them".to_owned(),
        count => format!("{count} of them were delisted; pairs that were neither fetched nor imported are missing"),
    };
    format!(
        "from {} to {}, the universe at {venue} is reconstructed from the stored turnover of {pairs} pairs; {lacks}",
        times.start, times.end
    )
}
