//! The routes that import trades, list imports and revert them.

use super::cold::{send_audit_entry, tables_of, writable_tables};
use super::{ErrorResponse, WorkerApi, parse_query, problem};
use crate::tiers::cold::import::{BatchImportError, ImportBatch, ImportJob};
use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{ConnectInfo, Query, State};
use bytes::Bytes;
use cryptorun_archive::import::batch::{self, FUTURE_TOLERANCE_US, Group};
use cryptorun_archive::responses::{ImportProgress, ImportStatus};
use cryptorun_archive::version::ImportNote;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::feature::CHECKS_SINCE;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::ImportedRows;
use cryptorun_platform::net::Peer;
use serde::Deserialize;

/// Maximum sources named in an audit entry.
const AUDITED_SOURCES_MAX: usize = 10;
const NAME_CHARS_MAX: usize = 200;
/// How long a source's first live trade may still be in flight.
const IN_FLIGHT_US: u64 = 60_000_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ImportQuery {
    scope: String,
    #[serde(default)]
    dry_run: bool,
    id: Option<String>,
    #[serde(default)]
    name: String,
    #[serde(default)]
    skip_conflicts: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StepQuery {
    scope: String,
    id: Option<String>,
}

impl From<BatchImportError> for ErrorResponse {
    fn from(error: BatchImportError) -> Self {
        let (status, kind) = match error {
            BatchImportError::Busy => (503, "busy"),
            BatchImportError::Unaudited(_) => (503, "not_audited"),
            BatchImportError::NotReplicated => (503, "one_copy"),
            BatchImportError::NotWriter => (409, "not_the_writer"),
            BatchImportError::ConflictingTrade { .. } => (409, "other_trade"),
            BatchImportError::Interleaved(_) => (409, "interleaved"),
            BatchImportError::NoImport(_) => (404, "no_such_import"),
            BatchImportError::Failed(_) => (500, "store"),
        };
        problem(status, kind, &error.to_string())
    }
}

/// Adds a batch to the trades table, and responds once a second region has the batch.
pub(super) async fn import(
    State(api): State<WorkerApi>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    query: Result<Query<ImportQuery>, QueryRejection>,
    body: Bytes,
) -> Result<Json<Vec<ImportedRows>>, ErrorResponse> {
    let q = parse_query(query)?;
    let (handle, replica) = writable_tables(&api, &q.scope)?;
    let scope = handle.sink.scope();
    let id = checked_id(q.id.unwrap_or_else(|| batch::import_id(api.platform.random.next_u64())))?;
    let (worker, admitted_to) = (api.clone(), scope.clone());
    let decode = move || {
        let malformed = |reason| {
            problem(400, "malformed", &format!("the body is not a batch of trades: {reason}"))
        };
        let groups = batch::decode(&body).map_err(malformed)?;
        groups
            .iter()
            .try_for_each(|group| validate_group(&worker, &admitted_to, group))
            .map(|()| groups)
    };
    let groups =
        replica.copier.versions.run_blocking(decode).await.ok_or(BatchImportError::NotWriter)??;
    let name: String = q.name.chars().filter(|it| !it.is_control()).take(NAME_CHARS_MAX).collect();
    let sources: Vec<String> = groups.iter().take(AUDITED_SOURCES_MAX).map(Group::source).collect();
    let content = format!("of {name:?}, beginning with trades of {}", sources.join(", "));
    let detail = audit_detail(&api, scope, &id, &content);
    let recent_us = (api.session.cluster_time().0 * 1000).saturating_sub(IN_FLIGHT_US);
    let live_from = |source| {
        (ToString::to_string(source), api.hot.ledger().first_time_us(source).unwrap_or(recent_us))
    };
    let note = ImportNote { id: id.clone(), by: peer.id.id.clone(), name, ..ImportNote::default() };
    let batch = ImportBatch {
        live_from_us: api.hot.sources().iter().map(live_from).collect(),
        groups,
        note: api.session.has_cluster_version(CHECKS_SINCE).then_some(note),
        is_dry: q.dry_run,
        skips_conflicts: q.skip_conflicts,
    };
    let audit = async || send_audit_entry(&api, &peer, scope, "import", detail).await;
    let rows = replica
        .copier
        .submit(&handle.sink, &api.session, ImportJob::Batch(batch), audit)
        .await?
        .rows;
    for ImportedRows { source, new, .. } in rows.iter().filter(|it| !q.dry_run && it.new > 0) {
        tracing::info!(%scope, id, source, new, by = %peer.id, "imported");
    }
    Ok(Json(rows))
}

/// Runs one step of rebuilding the candles that imports and reverts have made stale.
pub(super) async fn finish(
    State(api): State<WorkerApi>,
    query: Result<Query<StepQuery>, QueryRejection>,
) -> Result<Json<ImportProgress>, ErrorResponse> {
    let (handle, replica) = writable_tables(&api, &parse_query(query)?.scope)?;
    let reply = replica
        .copier
        .submit(&handle.sink, &api.session, ImportJob::Rebuild, async || Ok(()))
        .await?;
    Ok(Json(ImportProgress { done: !reply.has_more }))
}

/// Runs one step of removing an import's rows.
pub(super) async fn revert(
    State(api): State<WorkerApi>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    query: Result<Query<StepQuery>, QueryRejection>,
) -> Result<Json<ImportProgress>, ErrorResponse> {
    let q = parse_query(query)?;
    let ((handle, replica), id) =
        (writable_tables(&api, &q.scope)?, checked_id(q.id.unwrap_or_default())?);
    let imports = replica.copier.versions.run_query(|store| store.imports()).await;
    let import = imports
        .map_err(|error| problem(500, "store", &error.to_string()))?
        .into_iter()
        .find(|it| it.id == id);
    let import = import.ok_or_else(|| BatchImportError::NoImport(id.clone()))?;
    if import.state == "reverted" {
        return Ok(Json(ImportProgress { done: true }));
    }
    let trades: u64 = import.rows.values().sum();
    let content = format!("of {:?} by {}, {trades} trades", import.name, import.by);
    let detail = audit_detail(&api, handle.sink.scope(), &id, &content);
    let audit =
        async || send_audit_entry(&api, &peer, handle.sink.scope(), "revert_import", detail).await;
    let note = ImportNote { id, by: peer.id.id.clone(), reverts: true, ..ImportNote::default() };
    let reply =
        replica.copier.submit(&handle.sink, &api.session, ImportJob::Revert(note), audit).await?;
    Ok(Json(ImportProgress { done: !reply.has_more }))
}

pub(super) async fn list(
    State(api): State<WorkerApi>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    query: Result<Query<StepQuery>, QueryRejection>,
) -> Result<Json<Vec<ImportStatus>>, ErrorResponse> {
    let q = parse_query(query)?;
    api.scope_for_rows(&peer, Some(&q.scope), None)?;
    let imports =
        tables_of(&api, &q.scope)?.1.copier.versions.run_query(|store| store.imports()).await;
    let mut imports = imports.map_err(|error| problem(500, "store", &error.to_string()))?;
    imports.retain(|it| q.id.as_ref().is_none_or(|id| id.eq_ignore_ascii_case(&it.id)));
    Ok(Json(imports))
}

/// Formats an audit entry's detail. The audit log is in every region, so the detail omits the symbols and files of a
/// resident scope.
fn audit_detail(api: &WorkerApi, scope: &ScopeId, id: &str, content: &str) -> String {
    match api.access.residency(scope) {
        Some(home) => format!("{id}, which is listed only in {home}"),
        None => format!("{id} {content}"),
    }
}

fn checked_id(text: String) -> Result<String, ErrorResponse> {
    batch::parse_import_id(&text).map_err(|reason| problem(400, "malformed_query", &reason))
}

/// Rejects future times, ids that contradict the live trades, and a resident symbol in a scope that is replicated
/// outside the symbol's region.
pub(super) fn validate_group(
    api: &WorkerApi,
    scope: &ScopeId,
    group: &Group,
) -> Result<(), ErrorResponse> {
    let name = group.source();
    let live = api
        .hot
        .sources()
        .iter()
        .find(|it| it.symbol == group.symbol && it.venue.as_str() == group.venue.as_str());
    let home = match live {
        Some(source) => api.hot.home_of(source),
        None => api.hot.ledger().resident_elsewhere(&name),
    };
    if let Some(home) = home.filter(|home| api.access.residency(scope).as_ref() != Some(home)) {
        let text = format!(
            "{name} must stay in {home}, and {scope} does not: name its own scope with --group"
        );
        return Err(problem(403, "residency", &text));
    }
    let latest_us = api.session.cluster_time().0 * 1000 + FUTURE_TOLERANCE_US;
    if let Some(trade) = group.trades.iter().find(|it| it.at_us > latest_us) {
        let text = format!(
            "{name}: {} is in the future; check --unit and --zone",
            WallTime(trade.at_us / 1000)
        );
        return Err(problem(400, "future_time", &text));
    }
    let numbered =
        group.trades.iter().filter(|_| group.covers.is_empty()).map(|it| (it.id, it.at_us));
    match live.and_then(|source| api.hot.ledger().contradiction(source, numbered)) {
        Some(reason) => {
            let text = format!(
                "{name}: {reason}; name another market with --source, or pass --without-ids"
            );
            Err(problem(409, "other_trade", &text))
        }
        None => Ok(()),
    }
}
