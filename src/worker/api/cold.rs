//! Tables of history as this region has them; looking for their files, and taking in what people have.

use super::{Api, Refusal, Rows, ScopeHandle, problem};
use crate::cold::import::BatchImportError;
use crate::cold::replica::{Inventory, ScanOptions, TableReplica};
use axum::Json;
use axum::extract::{ConnectInfo, Query, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use cryptorun_archive::import::batch;
use cryptorun_core::people::Role;
use cryptorun_core::scope::{ScopeId, Tier};
use cryptorun_core::time::WallTime;
use cryptorun_core::wire::{ColdTable, ImportedRows, LostFile};
use cryptorun_platform::net::Peer;
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TablesQuery {
    scope: Option<String>,
    /// For `verify`: as it stood then.
    at: Option<String>,
    /// In parts: from this day of a table on, empty at first. The last table of the answer says where to go on.
    from: Option<String>,
    table: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LostQuery {
    scope: String,
    /// As `named` has it: `date=2026-01-10/….parquet`.
    file: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ImportQuery {
    scope: String,
    /// Says what would come of it.
    #[serde(default)]
    dry_run: bool,
}

/// Takes a person's word that a file is gone for good: the next version leaves it out.
pub(super) async fn lost(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(q): Query<LostQuery>,
) -> Response {
    let answer = async {
        let (handle, replica) = written_here(&api, &peer, &q.scope)?;
        let scope = handle.sink.scope();
        let (table, file) = replica.mark_lost(&q.file).await.map_err(|why| {
            problem(409, "not_lost", &format!("{} is not given up: {why}", q.file))
        })?;
        tracing::warn!(%scope, table, file = file.path(), rows = file.rows, by = %peer.id, "given up");
        Ok(Json(LostFile {
            scope: scope.clone(),
            table,
            file: file.path(),
            rows: file.rows,
            first: WallTime(file.first_us / 1000),
            last: WallTime(file.last_us / 1000),
        }))
    };
    answer.await.map_or_else(Refusal::into_response, Json::into_response)
}

/// Takes rows that somebody brings into the table of trades, and answers once a second region has them.
pub(super) async fn import(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(q): Query<ImportQuery>,
    body: Bytes,
) -> Response {
    let answer = async {
        let (handle, replica) = written_here(&api, &peer, &q.scope)?;
        let groups = batch::decode(&body).map_err(|why| {
            problem(400, "malformed", &format!("the body is no batch of trades: {why}"))
        })?;
        let told = replica.copier.import(&handle.sink, &api.session, groups, q.dry_run).await;
        let told = told.map_err(|why| match why {
            BatchImportError::Busy => problem(503, "busy", &why.to_string()),
            BatchImportError::NotWriter => problem(409, "not_the_writer", &why.to_string()),
            BatchImportError::OtherTrade { .. } => problem(409, "other_trade", &why.to_string()),
            BatchImportError::Store(_) | BatchImportError::File(_) => {
                problem(500, "store", &why.to_string())
            }
        })?;
        for ImportedRows { source, new, .. } in told.iter().filter(|it| !q.dry_run && it.new > 0) {
            tracing::info!(scope = %handle.sink.scope(), source, new, by = %peer.id, "imported");
        }
        Ok(Json(told))
    };
    answer.await.map_or_else(Refusal::into_response, Json::into_response)
}

/// A scope's tables, for an admin and where they are written.
fn written_here<'a>(
    api: &'a Api,
    peer: &Peer,
    scope: &str,
) -> Result<(&'a ScopeHandle, &'a TableReplica), Refusal> {
    let (handle, replica) = tables_of(api, scope)?;
    let scope = handle.sink.scope();
    api.access.may(&peer.id, Role::Admin, Some(scope))?;
    if api.session.holds(scope).is_none() {
        let text = format!("{} does not write {scope}: ask the worker that does", api.region);
        return Err(problem(409, "not_the_writer", &text));
    }
    Ok((handle, replica))
}

/// A scope's tables.
fn tables_of<'a>(
    api: &'a Api,
    scope: &str,
) -> Result<(&'a ScopeHandle, &'a TableReplica), Refusal> {
    let handle = api.kept(Some(scope), None)?;
    match &handle.rows {
        Rows::Tables(replica) => Ok((handle, replica)),
        _ => {
            let text = format!("{} has no tables", handle.sink.scope());
            Err(problem(400, "no_tables", &text))
        }
    }
}

/// What there was when it was last looked at.
pub(super) async fn tables(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Json<Vec<ColdTable>> {
    let kept = api.handles.iter().filter_map(|(scope, handle)| {
        let Rows::Tables(replica) = &handle.rows else { return None };
        api.access.reads(&peer.id, Some(scope)).ok()?;
        Some(shown(&api, scope, replica, replica.inventory()))
    });
    Json(kept.flatten().collect())
}

/// Looks for every file, and brings what is missing.
pub(super) async fn backfill(
    state: State<Api>,
    peer: ConnectInfo<Peer>,
    query: Query<TablesQuery>,
) -> Response {
    look(state, peer, query, false).await.unwrap_or_else(Refusal::into_response)
}

/// The same, and reads each to its end.
pub(super) async fn verify(
    state: State<Api>,
    peer: ConnectInfo<Peer>,
    query: Query<TablesQuery>,
) -> Response {
    look(state, peer, query, true).await.unwrap_or_else(Refusal::into_response)
}

async fn look(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(q): Query<TablesQuery>,
    read: bool,
) -> Result<Response, Refusal> {
    let named = q.scope.unwrap_or_else(|| ScopeId::new(Tier::Cold, "global").to_string());
    let (handle, replica) = tables_of(&api, &named)?;
    let scope = handle.sink.scope();
    api.access.may(&peer.id, Role::Operator, Some(scope))?;
    let at = q.at.as_deref().map(WallTime::parse).transpose();
    let at = at.map_err(|why| problem(400, "malformed_time", &why))?;
    let from = q.from.map(|day| (q.table.unwrap_or_default(), day));
    let found = replica.scan(ScanOptions { read, until: at, from }).await;
    let found = found.map_err(|error| problem(500, "store", &error.to_string()))?;
    Ok(Json(shown(&api, scope, replica, found)).into_response())
}

fn shown(
    api: &Api,
    scope: &ScopeId,
    replica: &TableReplica,
    found: BTreeMap<String, Inventory>,
) -> Vec<ColdTable> {
    let shown = |(table, seen): (String, Inventory)| ColdTable {
        scope: scope.clone(),
        region: api.region.clone(),
        folder: replica.copier.folder.table(&table),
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
        named: seen.named,
        breaks_at: seen.breaks_at,
    };
    found.into_iter().map(shown).collect()
}
