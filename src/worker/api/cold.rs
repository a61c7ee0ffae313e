//! Routes that list, verify and repair this region's cold tables.

use super::{ErrorResponse, ScopeData, ScopeHandle, WorkerApi, problem};
use crate::tiers::cold::import::BatchImportError;
use crate::tiers::cold::replica::{Inventory, ReplicaError, ScanOptions, TableReplica};
use axum::Json;
use axum::extract::{ConnectInfo, Query, State};
use axum::response::{IntoResponse, Response};
use cryptorun_core::model::data_act::DataAct;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::feature::CHECKS_SINCE;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{ColdTable, LostFile};
use cryptorun_platform::net::Peer;
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TablesQuery {
    scope: Option<String>,
    /// For `verify`: checks the tables as of this time.
    at: Option<String>,
    /// Pagination: the day of `table` to continue at, empty for the first page. The last table in each response gives
    /// the next value.
    from: Option<String>,
    table: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LostQuery {
    scope: String,
    /// The file's path as `cold ls` lists it, such as `date=2026-01-10/….parquet`.
    file: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RollBackQuery {
    scope: String,
    /// Reports the effect without changing anything.
    #[serde(default)]
    dry_run: bool,
}

/// Marks a file as permanently lost at an administrator's request. The next table version omits the file.
pub(super) async fn mark_lost(
    State(api): State<WorkerApi>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(q): Query<LostQuery>,
) -> Response {
    let response = async {
        let (handle, replica) = writable_tables(&api, &q.scope)?;
        let scope = handle.sink.scope();
        let (table, file) = replica.confirm_lost(&q.file).await.map_err(|reason| {
            problem(409, "not_lost", &format!("{} was not marked as lost: {reason}", q.file))
        })?;
        let (first, last) = (WallTime(file.first_us / 1000), WallTime(file.last_us / 1000));
        let detail = format!("{table}/{}, {} rows from {first} to {last}", file.path(), file.rows);
        audit(&api, &peer, scope, "mark_lost", detail).await?;
        replica.copier.pending_losses.add(&table, file.clone());
        tracing::warn!(%scope, table, file = file.path(), rows = file.rows, by = %peer.id, "given up");
        Ok(Json(LostFile {
            scope: scope.clone(),
            table,
            file: file.path(),
            rows: file.rows,
            first,
            last,
        }))
    };
    response.await.map_or_else(ErrorResponse::into_response, Json::into_response)
}

/// Discards the table versions that are newer than this worker's state.
pub(super) async fn roll_back(
    State(api): State<WorkerApi>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(q): Query<RollBackQuery>,
) -> Result<Json<BTreeMap<&'static str, u64>>, ErrorResponse> {
    let (handle, replica) = tables_of(&api, &q.scope)?;
    let failed = |error: ReplicaError| problem(500, "store", &error.to_string());
    let ahead = replica.versions_ahead().await.map_err(failed)?;
    if !q.dry_run && !ahead.is_empty() {
        let named =
            ahead.iter().map(|(table, it)| format!("{table} {} to {}", it.start, it.end - 1));
        let detail = format!(
            "discards in {} the versions {}",
            api.region,
            named.collect::<Vec<_>>().join(", ")
        );
        audit(&api, &peer, handle.sink.scope(), "roll_back", detail).await?;
        replica.roll_back().await.map_err(failed)?;
    }
    Ok(Json(
        ahead.into_iter().map(|(table, versions)| (table, versions.end - versions.start)).collect(),
    ))
}

/// Commits the audit entry that a destructive request needs before it takes effect.
async fn audit(
    api: &WorkerApi,
    peer: &Peer,
    scope: &ScopeId,
    action: &str,
    detail: String,
) -> Result<(), ErrorResponse> {
    let recorded = send_audit_entry(api, peer, scope, action, detail).await;
    Ok(recorded.map_err(BatchImportError::Unaudited)?)
}

pub(super) async fn send_audit_entry(
    api: &WorkerApi,
    peer: &Peer,
    scope: &ScopeId,
    action: &str,
    detail: String,
) -> Result<(), String> {
    // Until the upgrade is finished the nodes cannot store this audit entry, so only the worker's log records it.
    if api
        .session
        .directive(scope)
        .is_some_and(|directive| directive.cluster_version < CHECKS_SINCE)
    {
        return Ok(());
    }
    let (scope, action, by) = (scope.clone(), action.to_owned(), peer.id.id.clone());
    api.client.audit(&DataAct { scope, action, by, detail }).await
}

/// Returns a scope's tables, or 409 if this worker does not hold the scope's lease.
pub(super) fn writable_tables<'a>(
    api: &'a WorkerApi,
    scope: &str,
) -> Result<(&'a ScopeHandle, &'a TableReplica), ErrorResponse> {
    let (handle, replica) = tables_of(api, scope)?;
    let scope = handle.sink.scope();
    if api.session.holds(scope).is_none() {
        let text = format!("{} does not write {scope}: ask the worker that does", api.region);
        return Err(problem(409, "not_the_writer", &text));
    }
    Ok((handle, replica))
}

pub(super) fn tables_of<'a>(
    api: &'a WorkerApi,
    scope: &str,
) -> Result<(&'a ScopeHandle, &'a TableReplica), ErrorResponse> {
    let handle = api.find_scope(Some(scope), None)?;
    match &handle.rows {
        ScopeData::Tables(replica) => Ok((handle, replica)),
        _ => {
            let text = format!("{} has no tables", handle.sink.scope());
            Err(problem(400, "no_tables", &text))
        }
    }
}

/// Returns each table's inventory as of its last scan.
pub(super) async fn tables(
    State(api): State<WorkerApi>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Json<Vec<ColdTable>> {
    let kept = api.handles.iter().filter_map(|(scope, handle)| {
        let ScopeData::Tables(replica) = &handle.rows else { return None };
        api.access.check_read(&peer.id, Some(scope)).ok()?;
        Some(describe_tables(&api, scope, replica, replica.inventory()))
    });
    Json(kept.flatten().collect())
}

/// Checks that every table file exists, and fetches the missing ones.
pub(super) async fn backfill(state: State<WorkerApi>, query: Query<TablesQuery>) -> Response {
    scan_tables(state, query, false).await.unwrap_or_else(ErrorResponse::into_response)
}

/// Like [`backfill`], but also reads and verifies every file.
pub(super) async fn verify(state: State<WorkerApi>, query: Query<TablesQuery>) -> Response {
    scan_tables(state, query, true).await.unwrap_or_else(ErrorResponse::into_response)
}

async fn scan_tables(
    State(api): State<WorkerApi>,
    Query(q): Query<TablesQuery>,
    verify_contents: bool,
) -> Result<Response, ErrorResponse> {
    let named = q.scope.unwrap_or_else(|| ScopeId::new(Tier::Cold, "global").to_string());
    let (handle, replica) = tables_of(&api, &named)?;
    let scope = handle.sink.scope();
    let at = q.at.as_deref().map(WallTime::parse).transpose();
    let at = at.map_err(|reason| problem(400, "malformed_time", &reason))?;
    let from = q.from.map(|day| (q.table.unwrap_or_default(), day));
    let found = replica.scan(ScanOptions { verify_contents, until: at, from }).await;
    let found = found.map_err(|error| problem(500, "store", &error.to_string()))?;
    Ok(Json(describe_tables(&api, scope, replica, found)).into_response())
}

fn describe_tables(
    api: &WorkerApi,
    scope: &ScopeId,
    replica: &TableReplica,
    found: BTreeMap<String, Inventory>,
) -> Vec<ColdTable> {
    let shown = |(table, seen): (String, Inventory)| ColdTable {
        scope: scope.clone(),
        region: api.region.clone(),
        folder: replica.copier.folder.table_address(&table),
        copying: replica.copier.progress.of(&table).files,
        copying_bytes: replica.copier.progress.of(&table).bytes,
        table,
        versions: seen.versions,
        head: seen.head,
        at: seen.at,
        files: seen.files,
        rows: seen.rows,
        bytes: seen.bytes,
        cleaned: seen.cleaned,
        next: seen.next,
        fetched: seen.fetched,
        missing: seen.missing,
        damaged: seen.damaged,
        named: seen.missing_paths,
        breaks_at: seen.breaks_at,
    };
    found.into_iter().map(shown).collect()
}
