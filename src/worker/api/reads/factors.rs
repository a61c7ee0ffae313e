//! `GET /v1/data/factors`: the latest factors from memory, or those of past times.

mod filter;
mod latest;
pub(super) mod scans;

pub(in crate::api) use latest::FactorTasks;

use super::response::{export_options, respond_at_once};
use super::{
    ApiCall, ApiResult, Params, ReadableScopes, WorkerApi, parameters, problem, universe, warnings,
};
use crate::query::factors::past::PastFactors;
use crate::query::factors::{Factors, TRADING};
use crate::query::limit::{RowLimit, estimate_rows};
use crate::tiers::cold::LIQUIDITY;
use axum::http::HeaderMap;
use axum::response::Response;
use cryptorun_archive::export::{ExportFormat, ExportOptions, Numbers};
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::{DataOrigin, FactorRow};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::Quality;
use cryptorun_core::types::time::WallTime;
use filter::{Order, RowFilter};
use serde::Deserialize;
use std::sync::Arc;

/// The most rows that one request for past factors may compute: its sources times its times.
const PAST_ROWS_MAX: u64 = 20_000_000;
/// About how many candles are read for one row of past factors.
const CANDLES_PER_ROW: u64 = 200;
const BOOKS_NEEDED: &str = "past order books are not stored, so max_spread_bps and min_depth leave only recent rows; \
                            to store them, set `liquidity: true` on the cold scope";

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
    min_turnover: Option<String>,
    status: Option<String>,
    traded_within: Option<String>,
    max_spread_bps: Option<f64>,
    min_depth: Option<String>,
    as_of: Option<String>,
    since: Option<String>,
    until: Option<String>,
    every: Option<String>,
    #[serde(default)]
    format: ExportFormat,
    #[serde(default)]
    numbers: Numbers,
}

/// A validated request.
struct FactorsRead {
    scopes: ReadableScopes,
    selection: Selection,
    filter: RowFilter,
    options: ExportOptions,
}

pub(in crate::api) async fn factors(
    ApiCall { api, peer }: ApiCall,
    headers: HeaderMap,
    Params(q): Params<FactorsQuery>,
) -> ApiResult<Response> {
    api.scope_for_rows(&peer, None, q.group.as_deref())?;
    let scopes = api.readable_group_scopes(&peer, q.group.as_deref(), true)?;
    let selection = parameters::parse_sources(&api.hot, q.venues.as_deref(), q.symbols.as_deref())?;
    let options = export_options(q.format, q.numbers, &headers);
    let mut read = FactorsRead { scopes, selection, filter: RowFilter::new(&q)?, options };
    let now = api.session.reader_time();
    let micros = |text: &Option<String>| {
        parameters::time(text.as_deref(), now).map(|at| at.map(|it| it.micros()))
    };
    let every = q.every.as_deref().map(|it| parameters::interval(Some(it))).transpose()?;
    match (micros(&q.as_of)?, micros(&q.since)?, micros(&q.until)?, every) {
        (None, None, None, None) => api.serve_latest_factors(read).await,
        (Some(at_us), None, None, None) if at_us > now.micros() => {
            Err(problem(400, "malformed_time", format!("as_of is in the future; it is now {now}")))
        }
        (Some(at_us), None, None, None) => {
            read.selection.times = at_us..at_us + Micros(1);
            api.serve_past_factors(read, None).await
        }
        (None, Some(since), Some(until), _) if since > until => {
            Err(problem(400, "malformed_time", "since is later than until"))
        }
        (None, Some(since), until, every) => {
            read.selection.times =
                since..until.unwrap_or(Micros::MAX).min(now.micros() + Micros(1));
            api.serve_past_factors(read, every.or(Some(Interval::Hour))).await
        }
        _ => {
            let text =
                "give as_of for one time, or since, with until and every if needed, for a range";
            Err(problem(400, "malformed_query", text))
        }
    }
}

impl WorkerApi {
    async fn serve_latest_factors(&self, read: FactorsRead) -> ApiResult<Response> {
        let snapshot = self.latest_factors(read.scopes.clone()).await;
        let snapshot = snapshot.map_err(|error| problem(503, "unreadable", error))?;
        let api = self.clone();
        self.budget.run(move || Ok(api.respond_with_latest(read, &snapshot))).await?
    }

    fn respond_with_latest(
        &self,
        read: FactorsRead,
        snapshot: &latest::FactorSnapshot,
    ) -> ApiResult<Response> {
        let FactorsRead { scopes, selection, filter, options } = read;
        if selection != Selection::everything() {
            self.ensure_stored(
                &scopes,
                &selection,
                &snapshot.reader.live_sources,
                snapshot.history.as_ref(),
            )?;
        }
        let (origin, rows) = self.latest_rows(&scopes, &selection, &filter, snapshot);
        respond_with_rows(options, origin, &rows)
    }

    fn latest_rows(
        &self,
        scopes: &ReadableScopes,
        selection: &Selection,
        filter: &RowFilter,
        snapshot: &latest::FactorSnapshot,
    ) -> (DataOrigin, Vec<FactorRow>) {
        let now = self.session.reader_time();
        let selected =
            || snapshot.rows.iter().filter(|it| selection.has_source(&it.row.venue, &it.symbol));
        let with_last_trade = |it: &Factors| {
            let (row, live) = (it.row_at(now), it.live.as_ref().filter(|_| it.is_recorded()));
            let received = live.and_then(|it| self.hot.last_trade_us(it)).map(Micros::wall);
            FactorRow { last_trade: row.last_trade.max(received), ..row }
        };
        let rows = filter.apply(selected().map(with_last_trade), now);
        let mut summary = snapshot.quality_summary(selection);
        let oldest = selected().filter(|it| it.is_trading()).map(|it| it.proven_to).min();
        // Without a current row, the others lead the response, so its age must cover them.
        let leading = if rows.iter().any(FactorRow::is_current) { &[] } else { &rows[..] };
        let leading = leading.iter().map(|it| now - it.staleness);
        summary.proven_to = summary.proven_to.into_iter().chain(oldest).chain(leading).min();
        let origin = DataOrigin {
            position: snapshot.origin.position,
            tables: snapshot.origin.tables.clone(),
            finished_to: snapshot.origin.finished_to,
            warnings: snapshot.origin.warnings.clone(),
            ..self.data_origin(scopes, None, summary)
        };
        (origin, rows)
    }

    async fn serve_past_factors(
        mut self,
        read: FactorsRead,
        every: Option<Interval>,
    ) -> ApiResult<Response> {
        let FactorsRead { scopes, selection, filter, options } = read;
        let (reader, history) = self.candle_reader(&scopes, &selection, None).await?;
        self.ensure_stored(&scopes, &selection, &reader.live_sources, history.as_ref())?;
        let rows =
            estimate_rows(&reader, every.unwrap_or(Interval::Minute), &selection, RowLimit::All);
        if rows > PAST_ROWS_MAX {
            let text = format!(
                "this range has about {rows} rows, and at most {PAST_ROWS_MAX} are computed at once; choose fewer \
                 symbols, a shorter range or a longer `every`"
            );
            return Err(problem(400, "too_many_rows", text));
        }
        self.worker.budget.admit(rows * CANDLES_PER_ROW).await?;
        let summary = reader.quality_summary(
            every.map_or(Interval::Day, Interval::base).max(Interval::Hour),
            &selection,
        );
        let replays = self.replays(&scopes, &selection).await?;
        let survivors =
            warnings::before_universe(&self.hot, &scopes, &reader, &selection, &replays);
        let short = every.and_then(|it| {
            warnings::before_history(&reader, it.base().max(Interval::Hour), &selection)
        });
        let mut origin = DataOrigin {
            position: reader.position,
            warnings: replays
                .iter()
                .map(|it| universe::describe(it))
                .chain(survivors)
                .chain(short)
                .collect(),
            ..self.data_origin(&scopes, history.as_ref(), summary)
        };
        if every.is_some() {
            warnings::add_breaks(
                &mut origin,
                self.price_breaks(&scopes, selection.clone(), None).await,
            );
        }
        origin.warnings.extend(
            filter
                .needs_books()
                .then(|| BOOKS_NEEDED.to_owned())
                .filter(|_| history.as_ref().is_none_or(|it| !it.versions.contains_key(LIQUIDITY))),
        );
        let (hot, sources) = (Arc::clone(&self.hot), scopes.main.sources.snapshot());
        let mut past = self
            .budget
            .run(move || PastFactors::new(reader, hot, sources, &selection, every))
            .await?
            .with_replays(replays);
        let mut next = move || {
            let rows_at =
                |(time, rows): (WallTime, Vec<FactorRow>)| filter.apply(rows.into_iter(), time);
            Ok(past
                .next_chunk()?
                .map(|chunk| chunk.into_iter().flat_map(rows_at).collect::<Vec<_>>()))
        };
        if every.is_none() {
            let respond =
                move || Ok(respond_with_rows(options, origin, &next()?.unwrap_or_default()));
            return self.budget.run(respond).await?;
        }
        // The rows are computed after the header is sent, so each has its own quality.
        let origin = match origin.quality {
            Some(Quality::Proven) => DataOrigin {
                quality: Some(Quality::Provisional),
                reason: "proven per row".to_owned(),
                ..origin
            },
            _ => origin,
        };
        self.respond::<FactorRow>(options, &origin, self.batches_of_rows(next)).await
    }
}

fn respond_with_rows(
    options: ExportOptions,
    origin: DataOrigin,
    rows: &[FactorRow],
) -> ApiResult<Response> {
    respond_at_once(options, &with_worst_quality(origin, rows), rows)
}

/// Gives a response the quality of its worst row. Pairs that are neither ranked nor trading count only if there are no
/// others.
fn with_worst_quality(origin: DataOrigin, rows: &[FactorRow]) -> DataOrigin {
    let worst = rows.iter().max_by_key(|it| (it.is_current() || it.status == TRADING, it.quality));
    let unproven = worst.filter(|it| it.quality > Some(Quality::Proven));
    DataOrigin {
        quality: worst.map_or(Some(Quality::Unknown), |it| it.quality),
        reason: unproven.map(|it| it.reason.clone()).unwrap_or_default(),
        ..origin
    }
}
