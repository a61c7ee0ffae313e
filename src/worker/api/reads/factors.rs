//! `GET /v1/data/factors`: the latest factors, from memory.
//!
//! The first request starts a task that recomputes them after every change. The task ends when requests stop.

use super::{
    ApiCall, ApiResult, ErrorResponse, Params, ReadableScopes, WorkerApi, encoder, parameters,
    problem, with_origin,
};
use crate::query::QueryError;
use crate::query::candles::CandleReader;
use crate::query::factors::{self, Factors};
use crate::query::history::TableSnapshot;
use crate::query::timelines::QualitySummary;
use crate::tiers::cold::last_replicated_seq;
use axum::response::Response;
use cryptorun_archive::export::{ExportCell, ExportFormat, ExportRow};
use cryptorun_archive::factors::WINDOW_HOURS;
use cryptorun_archive::intervals::Interval;
use cryptorun_archive::responses::{DataOrigin, FactorRow};
use cryptorun_archive::scan::Selection;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::quality::Quality;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_platform::lock;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const TASK_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After computing the factors, the task pauses for this many times as long as the computation took.
const PAUSE_FACTOR: u32 = 4;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FactorsQuery {
    group: Option<String>,
    #[serde(alias = "symbol")]
    symbols: Option<String>,
    #[serde(alias = "venue")]
    venues: Option<String>,
    sort: Option<String>,
    #[serde(default)]
    order: Order,
    limit: Option<usize>,
    #[serde(default)]
    format: ExportFormat,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Order {
    #[default]
    Desc,
    Asc,
    /// Sorts by absolute value, largest first.
    Abs,
}

struct FactorSnapshot {
    /// The response metadata, including the log position and table versions that the rows were computed from.
    origin: DataOrigin,
    reader: CandleReader,
    history: Option<TableSnapshot>,
    rows: Vec<Factors>,
}

type SnapshotResult = Option<Result<Arc<FactorSnapshot>, Arc<QueryError>>>;
/// Identifies a task: its scope, and whether it also reads the cold tables.
type TaskKey = (ScopeId, bool);

/// The running factor tasks, each with the time of its last request.
#[derive(Default)]
pub(in crate::api) struct FactorTasks(
    Mutex<BTreeMap<TaskKey, (Instant, watch::Receiver<SnapshotResult>)>>,
);

pub(in crate::api) async fn factors(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<FactorsQuery>,
) -> ApiResult<Response> {
    api.scope_for_rows(&peer, None, q.group.as_deref())?;
    let scopes = api.readable_group_scopes(&peer, q.group.as_deref(), true)?;
    let selection = parameters::parse_sources(q.venues.as_deref(), q.symbols.as_deref())?;
    let sort = q.sort.as_deref().map(factor_named).transpose()?;
    let snapshot = api.latest_factors(scopes.clone()).await;
    let snapshot = snapshot.map_err(|error| problem(503, "unreadable", error))?;
    if selection != Selection::everything() {
        parameters::ensure_known(&selection, api.known_sources(&peer, snapshot.history.as_ref()))?;
        let live = snapshot.reader.live_sources.iter().map(|it| it.source.to_string());
        parameters::ensure_known(&selection, api.known_sources(&peer, None).chain(live))
            .map_err(|_| not_live_error(&selection))?;
    }
    let now = api.session.reader_time();
    let is_selected = |it: &&Factors| {
        Symbol::parse_exact(it.source().1)
            .is_ok_and(|symbol| selection.has_source(it.source().0, &symbol))
    };
    let mut rows: Vec<FactorRow> =
        snapshot.rows.iter().filter(is_selected).map(|it| it.row_at(now)).collect();
    if let Some(factor) = sort {
        let rank = |row: &FactorRow| match (factor(row), q.order) {
            (ExportCell::Float(Some(value)), Order::Asc) => value,
            (ExportCell::Float(Some(value)), Order::Desc) => -value,
            (ExportCell::Float(Some(value)), Order::Abs) => -value.abs(),
            _ => f64::INFINITY,
        };
        rows.sort_by(|a, b| rank(a).total_cmp(&rank(b)));
    }
    rows.truncate(q.limit.unwrap_or(usize::MAX));
    let window =
        now.0.saturating_mul(1000).saturating_sub(WINDOW_HOURS * Interval::Hour.micros())..u64::MAX;
    let trading = snapshot.rows.iter().filter(is_selected).filter(|it| it.is_trading());
    let oldest = trading.map(|it| it.proven_to).min();
    let mut summary = snapshot.reader.quality_summary(&selection.during(window));
    summary.proven_to = summary.proven_to.into_iter().chain(oldest).min();
    let worst = rows.iter().max_by_key(|it| it.quality);
    let unproven = worst.filter(|it| it.quality > Some(Quality::Proven));
    let origin = DataOrigin {
        quality: worst.map_or(Some(Quality::Unknown), |it| it.quality),
        reason: unproven.map(|it| it.reason.clone()).unwrap_or_default(),
        position: snapshot.origin.position,
        tables: snapshot.origin.tables.clone(),
        ..api.data_origin(&scopes, None, summary)
    };
    let mut encoder = encoder(q.format, &origin)?;
    let mut bytes = encoder.encode(&rows).map_err(QueryError::from)?;
    bytes.extend(encoder.finish().map_err(QueryError::from)?);
    Ok(with_origin(q.format, &origin, bytes.into()))
}

fn not_live_error(selection: &Selection) -> ErrorResponse {
    let venues = selection.venues.iter().map(String::as_str);
    let names: Vec<&str> = venues.chain(selection.symbols.iter().map(Symbol::as_str)).collect();
    let text = format!(
        "factors need live trades, and some of {} are only in the history tables; read their candles instead",
        names.join(", ")
    );
    problem(400, "unknown_symbol", text)
}

fn factor_named(name: &str) -> Result<fn(&FactorRow) -> ExportCell<'_>, ErrorResponse> {
    let example = FactorRow::default();
    let columns = || FactorRow::COLUMNS.iter();
    let factors = || columns().filter(|(_, cell)| matches!(cell(&example), ExportCell::Float(_)));
    factors().find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1).ok_or_else(|| {
        let known: Vec<&str> = factors().map(|it| it.0).collect();
        problem(400, "unknown_factor", format!("sort must be one of {}", known.join(", ")))
    })
}

impl WorkerApi {
    async fn latest_factors(
        &self,
        scopes: ReadableScopes,
    ) -> Result<Arc<FactorSnapshot>, Arc<QueryError>> {
        let key = (scopes.main.sink.scope().clone(), scopes.cold.is_some());
        let mut computed = {
            let mut tasks = lock(&self.factor_tasks.0);
            let (requested_at, computed) = tasks.entry(key.clone()).or_insert_with(|| {
                let (sender, computed) = watch::channel(None);
                let task = self.clone().run_factor_task(key, scopes, sender);
                drop(self.platform.spawn.spawn("factors", Box::pin(task)));
                (Instant::now(), computed)
            });
            *requested_at = Instant::now();
            computed.clone()
        };
        let computed = computed.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        computed.unwrap_or_else(|| Err(Arc::new(QueryError::Stopped)))
    }

    async fn run_factor_task(
        self,
        key: TaskKey,
        scopes: ReadableScopes,
        computed: watch::Sender<SnapshotResult>,
    ) {
        let (mut changes, mut done) = (scopes.main.sink.watch(), None);
        let inputs = || {
            let tables =
                scopes.cold.as_ref().map(|it| last_replicated_seq(&it.sink, &self.session));
            (scopes.main.sink.view().end, self.provenance(&scopes.main).authority, tables)
        };
        loop {
            let (before, begun) = (inputs(), Instant::now());
            if done != Some(before) {
                let snapshot = self.compute_factors(&scopes).await;
                done = snapshot.is_ok().then_some(before);
                computed.send_replace(Some(snapshot.map(Arc::new).map_err(Arc::new)));
                sleep(begun.elapsed() * PAUSE_FACTOR).await;
            }
            if !matches!(timeout(POLL_INTERVAL, changes.changed()).await, Ok(Ok(())) | Err(_)) {
                return;
            }
            let mut tasks = lock(&self.factor_tasks.0);
            if tasks.get(&key).is_none_or(|(used_at, _)| used_at.elapsed() > TASK_IDLE_TIMEOUT) {
                tasks.remove(&key);
                return;
            }
        }
    }

    async fn compute_factors(&self, scopes: &ReadableScopes) -> Result<FactorSnapshot, QueryError> {
        let (reader, history) = self.candle_reader(scopes, &Selection::everything(), None).await?;
        let origin = DataOrigin {
            position: reader.position,
            ..self.data_origin(scopes, history.as_ref(), QualitySummary::default())
        };
        let (rows, reader) =
            self.run_on_read_pool(move || Ok((factors::compute_latest(&reader)?, reader))).await?;
        Ok(FactorSnapshot { origin, reader, history, rows })
    }
}
