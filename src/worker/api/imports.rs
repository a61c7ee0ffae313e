//! The routes that import trades and candles, list imports and revert them.

use super::cold::{audit, tables_of, writable_tables};
use super::{ApiCall, ApiResult, ErrorResponse, Params, WorkerApi, problem};
use crate::ingest::model::Source;
use crate::query::import_check::FileRows;
use crate::query::reads::ReadableScopes;
use crate::tiers::cold::import::{
    BatchImportError, BatchOrder, CandleBatch, ImportBatch, ImportJob,
};
use crate::tiers::cold::versions::ImportRecord;
use crate::tiers::handle::ScopeHandle;
use axum::Json;
use bytes::Bytes;
use cryptorun_archive::delta::note::ImportNote;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::import::batch::{self, FUTURE_TOLERANCE_US, Group};
use cryptorun_archive::import::candle_batch;
use cryptorun_archive::import::candle_batch::CandleGroup;
use cryptorun_archive::imports::{
    ImportKind, ImportPhase, ImportStatus, REVERTED, RUNNING, UNFINISHED,
};
use cryptorun_archive::responses::ImportProgress;
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_core::model::data_act::{IMPORT, REVERT_IMPORT, REVERT_OWN_IMPORT};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{ImportedRows, Problem};
use cryptorun_platform::net::Peer;
use serde::Deserialize;
use std::collections::BTreeMap;

/// Maximum sources named in an audit entry.
const AUDITED_SOURCES_MAX: usize = 10;
const NAME_CHARS_MAX: usize = 200;
/// If a source has no live trades yet, imports must not cover this most recent span of time, which is left to the live
/// feed.
const RESERVED_FOR_LIVE_FEED_US: Micros = Micros::MINUTE;
/// An open import counts as unfinished after this long without a batch, which is longer than a request may take.
const CLIENT_SILENCE_MAX: Millis = Millis::mins(2);
/// For this long after its start, an import can be reverted by its user without approval.
const OWN_REVERT_WITHIN: Millis = Millis::days(1);

/// By source, the number of rows that were left out because the venue's candles contradict them.
type LeftOut = BTreeMap<String, u64>;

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
    /// Whether the client will announce the import's end with [`finish`].
    #[serde(default)]
    will_finish: bool,
    batch: Option<u64>,
    after: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FinishQuery {
    scope: String,
    /// The import that has sent its last batch.
    id: Option<String>,
    /// Whether that import ended before all of its rows were sent.
    #[serde(default)]
    stopped: bool,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StepQuery {
    scope: String,
    id: Option<String>,
}

impl From<BatchImportError> for ErrorResponse {
    fn from(error: BatchImportError) -> Self {
        let (status, kind) = match error {
            BatchImportError::ApprovalRequired(refusal) => {
                return Problem { status: 403, ..*refusal }.into();
            }
            BatchImportError::Busy => (503, "busy"),
            BatchImportError::AuditFailed(_) => (503, "not_audited"),
            BatchImportError::NotReplicated => (503, "one_copy"),
            BatchImportError::OutOfOrder(_) => (409, "out_of_order"),
            BatchImportError::NotWriter => (409, "not_the_writer"),
            BatchImportError::ConflictingTrade { .. } => (409, "other_trade"),
            BatchImportError::ConflictingCandle { .. } => (409, "other_candle"),
            BatchImportError::InvalidCandles(_) => (400, "invalid_candle"),
            BatchImportError::Reverted(_) => (409, "reverted"),
            BatchImportError::Interleaved(_) => (409, "interleaved"),
            BatchImportError::UnknownImport(_) => (404, "no_such_import"),
            BatchImportError::Failed(_) => (500, "store"),
        };
        problem(status, kind, error)
    }
}

/// Adds a batch to the trades table, and responds once a second region has the batch.
pub(super) async fn import(
    call: ApiCall,
    query: ApiResult<Params<ImportQuery>>,
    body: Bytes,
) -> ApiResult<Json<Vec<ImportedRows>>> {
    let (Params(q), api) = (query?, &call.api);
    let (handle, replica) = writable_tables(api, &q.scope)?;
    let scope = handle.sink.scope();
    let note = batch_note(api, &call.peer, &q, ImportKind::Trades)?;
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
        replica.cold.versions.run_blocking(decode).await.ok_or(BatchImportError::NotWriter)??;
    let sources = groups.iter().map(Group::source).collect();
    let (groups, left_out) = compare_with_stored(&call, handle, groups, q.skip_conflicts).await?;
    let recent_us = api.session.cluster_time().micros().saturating_sub(RESERVED_FOR_LIVE_FEED_US);
    let live_from = |source| {
        (ToString::to_string(source), api.hot.ledger().first_time_us(source).unwrap_or(recent_us))
    };
    let live = api.hot.sources();
    let batch = ImportBatch {
        live_from_us: live.iter().map(live_from).collect(),
        groups,
        note: note.clone(),
        is_dry_run: q.dry_run,
        skips_conflicts: q.skip_conflicts,
    };
    submit_batch(&call, &q, &note, sources, left_out, ImportJob::Batch(batch)).await
}

/// Adds a batch of a file's candles to `external_candles`, and responds once a second region has the batch.
pub(super) async fn import_candles(
    call: ApiCall,
    query: ApiResult<Params<ImportQuery>>,
    body: Bytes,
) -> ApiResult<Json<Vec<ImportedRows>>> {
    let (Params(q), api) = (query?, &call.api);
    let (handle, replica) = writable_tables(api, &q.scope)?;
    let note = batch_note(api, &call.peer, &q, ImportKind::Candles)?;
    let decoded = replica.cold.versions.run_blocking(move || candle_batch::decode(&body)).await;
    let groups = decoded.ok_or(BatchImportError::NotWriter)?.map_err(|reason| {
        problem(400, "malformed", format!("the body is not a batch of candles: {reason}"))
    })?;
    for CandleGroup { venue, symbol, .. } in &groups {
        ensure_residency(api, handle.sink.scope(), venue, symbol)?;
    }
    let sources = groups.iter().map(CandleGroup::source).collect();
    let now_us = api.session.cluster_time().micros();
    groups.iter().try_for_each(|it| it.validate(now_us)).map_err(BatchImportError::from)?;
    let (groups, left_out) = compare_with_stored(&call, handle, groups, q.skip_conflicts).await?;
    let batch = CandleBatch {
        groups,
        origin: CandleOrigin::File,
        note: note.clone(),
        is_dry_run: q.dry_run,
        skips_conflicts: q.skip_conflicts,
    };
    submit_batch(&call, &q, &note, sources, left_out, ImportJob::Candles(batch)).await
}

/// Records the end of the import `id`, and rebuilds some of the candles that are out of date because trades were imported
/// or an import was reverted. The client repeats the request until all are rebuilt.
pub(super) async fn finish(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<FinishQuery>,
) -> ApiResult<Json<ImportProgress>> {
    let (handle, replica) = writable_tables(&api, &q.scope)?;
    let record = match q.id.map(checked_id).transpose()? {
        Some(id) => replica.cold.versions.run_query(move |store| store.import_record(&id)).await?,
        None => None,
    };
    if let Some(ImportRecord { status, phase: Some(ImportPhase::Open), .. }) = record
        && status.reverted_by.is_none()
        && !status.kind.is_run_by_holder()
    {
        let phase = Some(if q.stopped { ImportPhase::Stopped } else { ImportPhase::Finished });
        let (id, by, kind) = (status.id, peer.id.id.clone(), Some(status.kind));
        let end =
            ImportJob::Note(ImportNote { id, by, kind, phase, ..ImportNote::default() }.into());
        replica.cold.submit(&handle.sink, &api.session, end, async || Ok(())).await?;
    }
    let (job, no_audit) = (ImportJob::Rebuild, async || Ok(()));
    let reply = replica.cold.submit(&handle.sink, &api.session, job, no_audit).await?;
    Ok(Json(ImportProgress { done: !reply.has_more }))
}

/// Runs one step of removing an import's rows.
pub(super) async fn revert(
    call: ApiCall,
    Params(q): Params<StepQuery>,
) -> ApiResult<Json<ImportProgress>> {
    let result = revert_step(call.clone(), q.clone()).await;
    let (api, scope) = (call.api.clone(), q.scope.clone());
    let what = format!("revert {}", q.id.as_deref().unwrap_or_default());
    api.defer_until_permitted(&result, (&scope, what), move || revert_all(call.clone(), q.clone()));
    result
}

async fn revert_all(call: ApiCall, q: StepQuery) -> ApiResult<()> {
    while !revert_step(call.clone(), q.clone()).await?.done {}
    let rebuild = || Params(FinishQuery { scope: q.scope.clone(), id: None, stopped: false });
    while !finish(call.clone(), rebuild()).await?.done {}
    Ok(())
}

async fn revert_step(
    ApiCall { api, peer }: ApiCall,
    q: StepQuery,
) -> ApiResult<Json<ImportProgress>> {
    let ((handle, replica), id) =
        (writable_tables(&api, &q.scope)?, checked_id(q.id.unwrap_or_default())?);
    let imports = replica.cold.versions.run_query(|store| store.imports()).await?;
    let import = imports.into_iter().find(|it| it.id == id);
    let import = import.ok_or_else(|| BatchImportError::UnknownImport(id.clone()))?;
    if import.state == REVERTED {
        return Ok(Json(ImportProgress { done: true }));
    }
    let rows: u64 = import.rows.values().sum();
    let has_trades = import.kind == ImportKind::Trades || rows > import.candles;
    let unit = if has_trades { "trades" } else { "candles" };
    let content = format!("of {:?} by {}, {rows} {unit}", import.name, import.by);
    let detail = audit_detail(&api, handle.sink.scope(), &id, &content);
    let is_own =
        import.by == peer.id.id && api.session.cluster_time().since(import.at) < OWN_REVERT_WITHIN;
    let action = if is_own { REVERT_OWN_IMPORT } else { REVERT_IMPORT };
    let record = async || audit(&api, &peer, handle.sink.scope(), action, detail).await;
    let note = ImportNote { id, by: peer.id.id.clone(), reverts: true, ..ImportNote::default() };
    let reply =
        replica.cold.submit(&handle.sink, &api.session, ImportJob::Revert(note), record).await?;
    Ok(Json(ImportProgress { done: !reply.has_more }))
}

pub(super) async fn list(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<StepQuery>,
) -> ApiResult<Json<Vec<ImportStatus>>> {
    api.scope_for_rows(&peer, Some(&q.scope), None)?;
    let (_, replica) = tables_of(&api, &q.scope)?;
    let mut imports = replica.cold.versions.run_query(|store| store.imports()).await?;
    imports.retain(|it| q.id.as_ref().is_none_or(|id| id.eq_ignore_ascii_case(&it.id)));
    let now = api.session.cluster_time();
    for import in imports.iter_mut().filter(|it| it.state == RUNNING && !it.kind.is_run_by_holder())
    {
        let last = import.updated.max(replica.cold.imports.last_job_at(&import.id));
        if last.is_none_or(|at| at + CLIENT_SILENCE_MAX < now) {
            import.state = UNFINISHED.to_owned();
        }
    }
    Ok(Json(imports))
}

/// Refuses a batch that contradicts the stored candles of its venue, and otherwise returns the rows to store.
async fn compare_with_stored<R: FileRows>(
    ApiCall { api, peer }: &ApiCall,
    cold: &ScopeHandle,
    mut groups: Vec<R>,
    skips_conflicts: bool,
) -> ApiResult<(Vec<R>, LeftOut)> {
    // A refusal quotes a candle, so a warm scope with another residency is not used.
    let warm = ScopeId::new(Tier::Warm, cold.sink.scope().group.as_str());
    let is_usable =
        R::USES_RECORDED && api.access.residency(&warm) == api.access.residency(cold.sink.scope());
    let warm = api.handles.get(&warm).filter(|_| is_usable).cloned();
    let main = warm.as_ref().unwrap_or(cold).clone();
    let scopes = ReadableScopes { warm, cold: Some(cold.clone()), main, with_fork: false };
    let names: Vec<_> = groups
        .iter()
        .map(R::venue_and_symbol)
        .map(|(venue, symbol)| format!("{venue}:{symbol}"))
        .collect();
    let (reader, _) = api.candle_reader(&scopes, &Selection::of_sources(&names), None).await?;
    let compare = move || {
        let mut left_out = LeftOut::new();
        for (group, name) in groups.iter_mut().zip(names) {
            match reader.check_import(group, skips_conflicts)? {
                Ok(0) => {}
                Ok(rows) => *left_out.entry(name).or_default() += rows,
                Err(found) => return Ok(Err((name, found))),
            }
        }
        Ok(Ok((groups, left_out)))
    };
    api.budget.run(compare).await?.map_err(|(name, found)| {
        let is_readable =
            api.access.check_residency(cold.sink.scope(), api.access.region_of(peer)).is_ok();
        let text = if is_readable { found.to_string() } else { found.without_values().to_string() };
        problem(409, "contradicts_venue", format!("{name}: {text}"))
    })
}

/// Returns the note of a batch's version.
fn batch_note(
    api: &WorkerApi,
    peer: &Peer,
    q: &ImportQuery,
    kind: ImportKind,
) -> ApiResult<ImportNote> {
    let id =
        q.id.clone().unwrap_or_else(|| batch::format_import_id(api.platform.random.next_u64()));
    Ok(ImportNote {
        id: checked_id(id)?,
        by: peer.id.id.clone(),
        name: q.name.chars().filter(|it| !it.is_control()).take(NAME_CHARS_MAX).collect(),
        kind: Some(kind),
        phase: q.will_finish.then_some(ImportPhase::Open),
        ..ImportNote::default()
    })
}

/// Submits a batch to the writer. The import's first batch is audited, with the names of its first `sources`.
async fn submit_batch(
    ApiCall { api, peer }: &ApiCall,
    q: &ImportQuery,
    note: &ImportNote,
    mut sources: Vec<String>,
    left_out: LeftOut,
    job: ImportJob,
) -> ApiResult<Json<Vec<ImportedRows>>> {
    let (handle, replica) = writable_tables(api, &q.scope)?;
    let (scope, ImportNote { id, name, kind, .. }) = (handle.sink.scope(), note);
    sources.truncate(AUDITED_SOURCES_MAX);
    let content = format!(
        "of {name:?}, beginning with {} of {}",
        kind.unwrap_or_default(),
        sources.join(", ")
    );
    let detail = audit_detail(api, scope, id, &content);
    let record = async || audit(api, peer, scope, IMPORT, detail).await;
    let order = BatchOrder { import: id, number: q.batch, after: q.after };
    let submitted = replica.cold.submit_in_order(&handle.sink, &api.session, job, order, record);
    let mut rows = submitted.await?.rows;
    for (source, conflicting) in left_out {
        match rows.iter_mut().find(|it| it.source == source) {
            Some(counts) => counts.conflicting += conflicting,
            None => rows.push(ImportedRows { source, conflicting, ..ImportedRows::default() }),
        }
    }
    let new: u64 = rows.iter().map(|it| it.new).sum();
    if !q.dry_run && new > 0 {
        tracing::info!(%scope, id, sources = rows.len(), new, by = %peer.id, "imported");
    }
    Ok(Json(rows))
}

/// Formats the detail text of an audit entry. The audit log is replicated to every region, so the text omits symbols
/// and file names if the scope's data must stay in one region.
pub(super) fn audit_detail(api: &WorkerApi, scope: &ScopeId, id: &str, content: &str) -> String {
    match api.access.residency(scope) {
        Some(home) => format!("{id}, which is listed only in {home}"),
        None => format!("{id} {content}"),
    }
}

pub(super) fn checked_id(text: String) -> ApiResult<String> {
    batch::parse_import_id(&text).map_err(|reason| problem(400, "malformed_query", reason))
}

/// Validates one source's imported rows. Rejects times in the future, ids that contradict the live trades, and a symbol
/// that must stay in one region if the scope is not restricted to that region.
pub(super) fn validate_group(api: &WorkerApi, scope: &ScopeId, group: &Group) -> ApiResult<()> {
    let (name, venue) = (group.source(), group.venue.as_str());
    ensure_residency(api, scope, venue, &group.symbol)?;
    let live = live_source(api, venue, &group.symbol);
    let latest_us = api.session.cluster_time().micros() + FUTURE_TOLERANCE_US;
    if let Some(at_us) = group.trades.times_us().iter().find(|it| **it > latest_us) {
        let at = at_us.wall();
        let text = format!("{name}: {at} is in the future; check --unit and --zone");
        return Err(problem(400, "future_time", text));
    }
    let numbered = group
        .trades
        .iter()
        .filter(|_| group.synthetic_id_ranges.is_empty())
        .map(|it| (it.id, it.at_us));
    let contradiction =
        live.and_then(|source| api.hot.ledger().find_order_contradiction(&source, numbered));
    let Some(reason) = contradiction else { return Ok(()) };
    let text =
        format!("{name}: {reason}; name another market with --source, or pass --without-ids");
    Err(problem(409, "other_trade", text))
}

/// Rejects a source that must stay in one region if the scope is not restricted to that region.
pub(super) fn ensure_residency(
    api: &WorkerApi,
    scope: &ScopeId,
    venue: &str,
    symbol: &Symbol,
) -> ApiResult<()> {
    let name = format!("{venue}:{symbol}");
    let home = match live_source(api, venue, symbol) {
        Some(source) => api.hot.home_region_of(&source),
        None => api.hot.ledger().reported_home_region(&name),
    };
    let Some(home) = home.filter(|home| api.access.residency(scope).as_ref() != Some(home)) else {
        return Ok(());
    };
    let text = format!(
        "{name} must stay in {home}, and {scope} does not: name its own scope with --group"
    );
    Err(problem(403, "residency", text))
}

fn live_source(api: &WorkerApi, venue: &str, symbol: &Symbol) -> Option<Source> {
    api.hot.sources().iter().find(|it| it.symbol == *symbol && it.venue.as_str() == venue).cloned()
}
