//! The routes that import trades, list imports and revert them.

use super::cold::{audit, tables_of, writable_tables};
use super::{ApiCall, ApiResult, ErrorResponse, Params, WorkerApi, problem};
use crate::tiers::cold::import::{BatchImportError, ImportBatch, ImportJob};
use axum::Json;
use axum::extract::State;
use bytes::Bytes;
use cryptorun_archive::import::batch::{self, FUTURE_TOLERANCE_US, Group};
use cryptorun_archive::responses::{ImportProgress, ImportStatus};
use cryptorun_archive::version::ImportNote;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::feature::CHECKS_SINCE;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::ImportedRows;
use serde::Deserialize;

/// Maximum sources named in an audit entry.
const AUDITED_SOURCES_MAX: usize = 10;
const NAME_CHARS_MAX: usize = 200;
/// If a source has no live trades yet, imports must not cover this most recent span of time, which is left to the live
/// feed.
const RESERVED_FOR_LIVE_FEED_US: u64 = 60_000_000;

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
            BatchImportError::AuditFailed(_) => (503, "not_audited"),
            BatchImportError::NotReplicated => (503, "one_copy"),
            BatchImportError::NotWriter => (409, "not_the_writer"),
            BatchImportError::ConflictingTrade { .. } => (409, "other_trade"),
            BatchImportError::Interleaved(_) => (409, "interleaved"),
            BatchImportError::UnknownImport(_) => (404, "no_such_import"),
            BatchImportError::Failed(_) => (500, "store"),
        };
        problem(status, kind, error)
    }
}

/// Adds a batch to the trades table, and responds once a second region has the batch.
pub(super) async fn import(
    ApiCall { api, peer }: ApiCall,
    query: ApiResult<Params<ImportQuery>>,
    body: Bytes,
) -> ApiResult<Json<Vec<ImportedRows>>> {
    let Params(q) = query?;
    let (handle, replica) = writable_tables(&api, &q.scope)?;
    let scope = handle.sink.scope();
    let id = checked_id(
        q.id.unwrap_or_else(|| batch::format_import_id(api.platform.random.next_u64())),
    )?;
    let (worker, admitted_to) = (api.clone(), scope.clone());
    let decode = move || {
        let malformed = |reason| {
            problem(400, "malformed", format!("the body is not a batch of trades: {reason}"))
        };
        let groups = batch::decode(&body).map_err(malformed)?;
        let checked = groups.iter().try_for_each(|it| validate_group(&worker, &admitted_to, it));
        checked.map(|()| groups)
    };
    let groups =
        replica.copier.versions.run_blocking(decode).await.ok_or(BatchImportError::NotWriter)??;
    let name: String = q.name.chars().filter(|it| !it.is_control()).take(NAME_CHARS_MAX).collect();
    let sources: Vec<String> = groups.iter().take(AUDITED_SOURCES_MAX).map(Group::source).collect();
    let content = format!("of {name:?}, beginning with trades of {}", sources.join(", "));
    let detail = audit_detail(&api, scope, &id, &content);
    let recent_us = (api.session.cluster_time().0 * 1000).saturating_sub(RESERVED_FOR_LIVE_FEED_US);
    let live_from = |source| {
        (ToString::to_string(source), api.hot.ledger().first_time_us(source).unwrap_or(recent_us))
    };
    let note = ImportNote { id: id.clone(), by: peer.id.id.clone(), name, ..ImportNote::default() };
    let batch = ImportBatch {
        live_from_us: api.hot.sources().iter().map(live_from).collect(),
        groups,
        note: api.session.has_cluster_version(CHECKS_SINCE).then_some(note),
        is_dry_run: q.dry_run,
        skips_conflicts: q.skip_conflicts,
    };
    let record = async || audit(&api, &peer, scope, "import", detail).await;
    let job = ImportJob::Batch(batch);
    let rows = replica.copier.submit(&handle.sink, &api.session, job, record).await?.rows;
    for ImportedRows { source, new, .. } in rows.iter().filter(|it| !q.dry_run && it.new > 0) {
        tracing::info!(%scope, id, source, new, by = %peer.id, "imported");
    }
    Ok(Json(rows))
}

/// Rebuilds some of the candles that are out of date because trades were imported or an import was reverted. The client
/// repeats the request until all are rebuilt.
pub(super) async fn finish(
    State(api): State<WorkerApi>,
    Params(q): Params<StepQuery>,
) -> ApiResult<Json<ImportProgress>> {
    let (handle, replica) = writable_tables(&api, &q.scope)?;
    let (job, no_audit) = (ImportJob::Rebuild, async || Ok(()));
    let reply = replica.copier.submit(&handle.sink, &api.session, job, no_audit).await?;
    Ok(Json(ImportProgress { done: !reply.has_more }))
}

/// Runs one step of removing an import's rows.
pub(super) async fn revert(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<StepQuery>,
) -> ApiResult<Json<ImportProgress>> {
    let ((handle, replica), id) =
        (writable_tables(&api, &q.scope)?, checked_id(q.id.unwrap_or_default())?);
    let imports = replica.copier.versions.run_query(|store| store.imports()).await?;
    let import = imports.into_iter().find(|it| it.id == id);
    let import = import.ok_or_else(|| BatchImportError::UnknownImport(id.clone()))?;
    if import.state == "reverted" {
        return Ok(Json(ImportProgress { done: true }));
    }
    let trades: u64 = import.rows.values().sum();
    let content = format!("of {:?} by {}, {trades} trades", import.name, import.by);
    let detail = audit_detail(&api, handle.sink.scope(), &id, &content);
    let record = async || audit(&api, &peer, handle.sink.scope(), "revert_import", detail).await;
    let note = ImportNote { id, by: peer.id.id.clone(), reverts: true, ..ImportNote::default() };
    let reply =
        replica.copier.submit(&handle.sink, &api.session, ImportJob::Revert(note), record).await?;
    Ok(Json(ImportProgress { done: !reply.has_more }))
}

pub(super) async fn list(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<StepQuery>,
) -> ApiResult<Json<Vec<ImportStatus>>> {
    api.scope_for_rows(&peer, Some(&q.scope), None)?;
    let (_, replica) = tables_of(&api, &q.scope)?;
    let mut imports = replica.copier.versions.run_query(|store| store.imports()).await?;
    imports.retain(|it| q.id.as_ref().is_none_or(|id| id.eq_ignore_ascii_case(&it.id)));
    Ok(Json(imports))
}

/// Formats the detail text of an audit entry. The audit log is replicated to every region, so the text omits symbols
/// and file names if the scope's data must stay in one region.
fn audit_detail(api: &WorkerApi, scope: &ScopeId, id: &str, content: &str) -> String {
    match api.access.residency(scope) {
        Some(home) => format!("{id}, which is listed only in {home}"),
        None => format!("{id} {content}"),
    }
}

fn checked_id(text: String) -> ApiResult<String> {
    batch::parse_import_id(&text).map_err(|reason| problem(400, "malformed_query", reason))
}

/// Validates one source's imported rows. Rejects times in the future, ids that contradict the live trades, and a symbol
/// that must stay in one region if the scope is not restricted to that region.
pub(super) fn validate_group(api: &WorkerApi, scope: &ScopeId, group: &Group) -> ApiResult<()> {
    let name = group.source();
    let mut sources = api.hot.sources().iter();
    let live =
        sources.find(|it| it.symbol == group.symbol && it.venue.as_str() == group.venue.as_str());
    let home = match live {
        Some(source) => api.hot.home_region_of(source),
        None => api.hot.ledger().reported_home_region(&name),
    };
    if let Some(home) = home.filter(|home| api.access.residency(scope).as_ref() != Some(home)) {
        let text = format!(
            "{name} must stay in {home}, and {scope} does not: name its own scope with --group"
        );
        return Err(problem(403, "residency", text));
    }
    let latest_us = api.session.cluster_time().0 * 1000 + FUTURE_TOLERANCE_US;
    if let Some(trade) = group.trades.iter().find(|it| it.at_us > latest_us) {
        let at = WallTime(trade.at_us / 1000);
        let text = format!("{name}: {at} is in the future; check --unit and --zone");
        return Err(problem(400, "future_time", text));
    }
    let numbered = group
        .trades
        .iter()
        .filter(|_| group.synthetic_id_ranges.is_empty())
        .map(|it| (it.id, it.at_us));
    let contradiction =
        live.and_then(|source| api.hot.ledger().find_order_contradiction(source, numbered));
    let Some(reason) = contradiction else { return Ok(()) };
    let text =
        format!("{name}: {reason}; name another market with --source, or pass --without-ids");
    Err(problem(409, "other_trade", text))
}
