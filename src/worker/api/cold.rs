//! Routes that list, verify and repair this region's cold tables.

use super::{ApiCall, ApiResult, ScopeData, ScopeHandle, WorkerApi, problem};
use crate::tiers::cold::import::BatchImportError;
use crate::tiers::cold::replica::{Inventory, ReplicaError, ScanOptions, TableReplica};
use axum::Json;
use axum::extract::{Query, State};
use cryptorun_archive::delta::version::DataFile;
use cryptorun_client::session::control::Answer;
use cryptorun_core::model::data_act::{DataAct, MARK_LOST, ROLL_BACK};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{ColdTable, LostFile};
use cryptorun_platform::net::Peer;
use futures_util::TryFutureExt;
use serde::Deserialize;
use std::collections::BTreeMap;

type ColdScope<'a> = (&'a ScopeHandle, &'a TableReplica);
type VersionCounts = ApiResult<Json<BTreeMap<&'static str, u64>>>;
type Tables = ApiResult<Json<Vec<ColdTable>>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TablesQuery {
    scope: Option<String>,
    /// For `verify`: checks the tables as of this time.
    at: Option<String>,
    /// For pagination, the day in `table` at which to continue; empty for the first page. The value for the next
    /// request is in the last table of the response.
    from: Option<String>,
    table: Option<String>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LostQuery {
    scope: String,
    /// The file's path as `cold ls` lists it, such as `date=2026-01-10/….parquet`.
    file: String,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RollBackQuery {
    scope: String,
    /// Reports the effect without changing anything.
    #[serde(default)]
    dry_run: bool,
}

/// Marks a file as permanently lost at an administrator's request. The next table version omits the file.
pub(super) async fn mark_lost(
    call: ApiCall,
    Query(q): Query<LostQuery>,
) -> ApiResult<Json<LostFile>> {
    let result = mark_file_lost(call.clone(), q.clone()).await;
    let (api, scope, what) =
        (call.api.clone(), q.scope.clone(), format!("mark {} as lost", q.file));
    let again = move || mark_file_lost(call.clone(), q.clone()).map_ok(drop);
    api.defer_until_permitted(&result, (&scope, what), again);
    result
}

async fn mark_file_lost(ApiCall { api, peer }: ApiCall, q: LostQuery) -> ApiResult<Json<LostFile>> {
    let (handle, replica) = writable_tables(&api, &q.scope)?;
    let scope = handle.sink.scope();
    let times = |file: &DataFile| (file.first_us.wall(), file.last_us.wall());
    let (table, file) = match replica.marked_lost(&q.file).await? {
        Some(marked) => marked,
        None => {
            let (table, file) = replica.confirm_lost(&q.file).await.map_err(|reason| {
                problem(409, "not_lost", format!("{} was not marked as lost: {reason}", q.file))
            })?;
            let (first, last) = times(&file);
            let detail =
                format!("{table}/{}, {} rows from {first} to {last}", file.path(), file.rows);
            audit(&api, &peer, scope, MARK_LOST, detail).await?;
            replica.cold.pending_losses.add(&table, file.clone());
            tracing::warn!(%scope, table, file = file.path(), rows = file.rows, by = %peer.id, "given up");
            (table, file)
        }
    };
    let (first, last) = times(&file);
    let (scope, rows) = (scope.clone(), file.rows);
    Ok(Json(LostFile { scope, table, file: file.path(), rows, first, last }))
}

/// Unpublishes the versions in the tables' Delta Lake logs that this worker's state lacks. They stay in a fork.
pub(super) async fn roll_back(call: ApiCall, Query(q): Query<RollBackQuery>) -> VersionCounts {
    let result = discard_versions(call.clone(), q.clone()).await;
    let (api, scope) = (call.api.clone(), q.scope.clone());
    let again = move || discard_versions(call.clone(), q.clone()).map_ok(drop);
    api.defer_until_permitted(&result, (&scope, "roll back".to_owned()), again);
    result
}

async fn discard_versions(ApiCall { api, peer }: ApiCall, q: RollBackQuery) -> VersionCounts {
    let (handle, replica) = tables_of(&api, &q.scope)?;
    let failed = |error: ReplicaError| problem(500, "store", error);
    let ahead = replica.versions_ahead().await.map_err(failed)?;
    if !q.dry_run && !ahead.is_empty() {
        let ranges =
            ahead.iter().map(|(table, it)| format!("{table} {} to {}", it.start, it.end - 1));
        let ranges = ranges.collect::<Vec<_>>().join(", ");
        let detail = format!("discards in {} the versions {ranges}", api.region);
        audit(&api, &peer, handle.sink.scope(), ROLL_BACK, detail).await?;
        replica.roll_back().await.map_err(failed)?;
    }
    Ok(Json(ahead.into_iter().map(|(table, it)| (table, it.end - it.start)).collect()))
}

/// Commits the audit entry that a change of stored history needs before it takes effect. The cluster refuses it if the
/// change needs a permit and has none.
pub(super) async fn audit(
    api: &WorkerApi,
    peer: &Peer,
    scope: &ScopeId,
    action: &str,
    detail: String,
) -> Result<(), BatchImportError> {
    let (scope, action, by) = (scope.clone(), action.to_owned(), peer.id.id.clone());
    match api.client.announce(&DataAct { scope, action, by, detail }).await {
        Answer::Done(_) => Ok(()),
        Answer::Refused(problem) if problem.permit.is_some() => {
            Err(BatchImportError::ApprovalRequired(Box::new(problem)))
        }
        Answer::Refused(problem) => Err(BatchImportError::AuditFailed(problem.detail)),
        Answer::NoAnswer(failed) => Err(BatchImportError::AuditFailed(failed.what)),
    }
}

/// Returns a scope's tables, or 409 if this worker does not hold the scope's lease.
pub(super) fn writable_tables<'a>(api: &'a WorkerApi, scope: &str) -> ApiResult<ColdScope<'a>> {
    let (handle, replica) = tables_of(api, scope)?;
    let scope = handle.sink.scope();
    if api.session.holds(scope).is_none() {
        let text = format!("{} does not write {scope}: ask the worker that does", api.region);
        return Err(problem(409, "not_the_writer", text));
    }
    Ok((handle, replica))
}

pub(super) fn tables_of<'a>(api: &'a WorkerApi, scope: &str) -> ApiResult<ColdScope<'a>> {
    let handle = api.find_scope(Some(scope), None)?;
    match &handle.rows {
        ScopeData::Tables(replica) => Ok((handle, replica)),
        _ => Err(problem(400, "no_tables", format!("{} has no tables", handle.sink.scope()))),
    }
}

/// Returns a description of each table and its files, as of the last scan of the files.
pub(super) async fn tables(ApiCall { api, peer }: ApiCall) -> Json<Vec<ColdTable>> {
    let kept = api.readable_scopes(&peer).filter_map(|(scope, handle)| {
        let ScopeData::Tables(replica) = &handle.rows else { return None };
        Some(describe_tables(&api, scope, replica, replica.inventory()))
    });
    Json(kept.flatten().collect())
}

/// Checks that every table file exists, and fetches the missing ones.
pub(super) async fn backfill(state: State<WorkerApi>, query: Query<TablesQuery>) -> Tables {
    scan_tables(state, query, false).await
}

/// Like [`backfill`], but also reads and verifies every file.
pub(super) async fn verify(state: State<WorkerApi>, query: Query<TablesQuery>) -> Tables {
    scan_tables(state, query, true).await
}

async fn scan_tables(
    State(api): State<WorkerApi>,
    Query(q): Query<TablesQuery>,
    verify_contents: bool,
) -> Tables {
    let named = q.scope.unwrap_or_else(|| ScopeId::new(Tier::Cold, "global").to_string());
    let (handle, replica) = tables_of(&api, &named)?;
    let scope = handle.sink.scope();
    let at = q.at.as_deref().map(WallTime::parse).transpose();
    let at = at.map_err(|reason| problem(400, "malformed_time", reason))?;
    let from = q.from.map(|day| (q.table.unwrap_or_default(), day));
    let found = replica.scan(ScanOptions { verify_contents, until: at, from }).await;
    let found = found.map_err(|error| problem(500, "store", error))?;
    Ok(Json(describe_tables(&api, scope, replica, found)))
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
        folder: replica.cold.folder.table_address(&table),
        copying: replica.copier.progress.pending(&table).files,
        copying_bytes: replica.copier.progress.pending(&table).bytes,
        table,
        versions: seen.versions,
        head: seen.head,
        at: seen.at,
        files: seen.files,
        rows: seen.rows,
        bytes: seen.bytes,
        cleaned: seen.cleaned_up_files,
        next: seen.resume_day,
        fetched: seen.fetched_files,
        missing: seen.missing,
        damaged: seen.damaged_files,
        named: seen.missing_paths,
        breaks_at: seen.chain_breaks_at,
    };
    found.into_iter().map(shown).collect()
}
