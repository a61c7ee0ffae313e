//! `POST /v1/cold/breaks`: records a user's decision about a price break.

use super::cold::audit;
use super::fetches::held_scope;
use super::imports::ensure_residency;
use super::{ApiCall, ApiResult, Params, problem};
use crate::ingest::model::Symbol;
use axum::Json;
use bytes::Bytes;
use cryptorun_archive::break_decisions::BreakDecision;
use cryptorun_archive::delta::note::{BreakNote, VersionNote};
use cryptorun_archive::import::batch::format_import_id;
use cryptorun_archive::import::source::VenueName;
use cryptorun_archive::interval::Interval;
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ScopeQuery {
    scope: String,
}

/// Audits the decision, and responds once a second region has it. It replaces an earlier one about the same hour.
pub(super) async fn decide(
    ApiCall { api, peer }: ApiCall,
    query: ApiResult<Params<ScopeQuery>>,
    body: Bytes,
) -> ApiResult<Json<BreakDecision>> {
    let Params(q) = query?;
    api.scope_for_rows(&peer, Some(&q.scope), None)?;
    let scope = held_scope(&api, &q.scope)?;
    let BreakDecision { venue, symbol, time, verdict } =
        serde_json::from_slice(&body).map_err(|error| {
            problem(400, "malformed", format!("the body is not a decision: {error}"))
        })?;
    let venue =
        VenueName::parse_in_query(&venue).map_err(|error| problem(400, "unknown_venue", error))?;
    let symbol: Symbol = symbol.parse().map_err(|error| problem(400, "malformed_symbol", error))?;
    if time > api.session.cluster_time() {
        return Err(problem(400, "malformed_time", format!("{time} is in the future")));
    }
    let (id, venue) = (scope.sink.scope(), venue.to_string());
    ensure_residency(&api, id, &venue, &symbol)?;
    let time = Interval::Minute.floor(time.micros()).wall();
    let decision = BreakDecision { venue, symbol: symbol.to_string(), time, verdict };
    // The audit log reaches regions that residency may exclude.
    let is_resident = api.session.directive(id).is_none_or(|it| it.residency.is_some());
    let source = if is_resident { "a resident pair".to_owned() } else { decision.source() };
    let name = format!("{} the price break of {source} at {time}", verdict.as_str());
    audit(&api, &peer, id, "decide_break", name.clone()).await?;
    let (id, by) = (format_import_id(api.platform.random.next_u64()), peer.id.id.clone());
    scope
        .write_note(VersionNote::PriceBreak(BreakNote {
            id,
            by,
            summary: name,
            decision: decision.clone(),
        }))
        .await?;
    Ok(Json(decision))
}
