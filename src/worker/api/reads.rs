//! `GET /v1/data/candles`, `GET /v1/data/trades`, and the helpers that all read API routes share.

pub(super) mod breaks;
pub(super) mod factors;
pub(super) mod funding;
pub(super) mod live;
mod parameters;
pub(super) mod response;
pub(super) mod universe;
pub(super) mod warnings;

use super::{ApiCall, ApiResult, ErrorResponse, Params, WorkerApi, problem};
use crate::ingest::ids::IdSet;
use crate::ingest::model::{Source, VenueId};
use crate::query::QueryError;
use crate::query::candles::{LiveSource, is_source_selected};
use crate::query::factors::Memberships;
use crate::query::history::TableSnapshot;
use crate::query::limit::{CandleChoice, CandleChunks, RowLimit, estimate_rows};
use crate::query::reads::{LIVE_PAGE_TRADES, ReadableScopes};
use crate::tiers::cold::TRADES;
use axum::http::HeaderMap;
use axum::response::Response;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_archive::tables::trades::TableTrade;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::net::Peer;
use futures_util::stream::{self, StreamExt};
use parameters::{RowsQuery, time};
use response::export_options;

/// Number of intervals returned for a request without `since` or `limit`.
const DEFAULT_INTERVALS: u64 = 200;

/// A response of trades has smaller batches than one of candles, and holds as much memory as this many candles.
const TRADES_HELD_MAX: u64 = 50_000;

impl From<QueryError> for ErrorResponse {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Expired(_) => problem(400, "too_old", error),
            QueryError::Busy => problem(429, "too_many_requests", error),
            _ => problem(503, "unreadable", error),
        }
    }
}

pub(super) async fn candles(
    ApiCall { mut api, peer }: ApiCall,
    headers: HeaderMap,
    Params(q): Params<RowsQuery>,
) -> ApiResult<Response> {
    let now = api.session.reader_time();
    let (interval, at) =
        (parameters::interval(q.interval.as_deref())?, time(q.at.as_deref(), now)?);
    let scopes = api.readable_group_scopes(&peer, q.group.as_deref(), at.is_none())?;
    let mut selection = q.selection(&api.hot, now)?;
    let limit = match (q.limit, &q.since) {
        (Some(rows), Some(_)) => RowLimit::First(rows),
        (Some(rows), None) => RowLimit::Last(rows),
        (None, _) => RowLimit::All,
    };
    let latest = |intervals: u64| {
        let end = interval.ceil(selection.times.end.min(at.unwrap_or(now).micros() + Micros(1)));
        let intervals = intervals.saturating_add(q.closed.into());
        end.saturating_sub(interval.micros().saturating_mul(intervals))..selection.times.end
    };
    // Choose the time range whose quality the response header reports. Without `since`, that is the last `limit`
    // intervals. Older rows may also be returned, and each reports its own quality.
    let mut assessed = match (q.limit, &q.since) {
        (limit, None) => selection.during(latest(limit.unwrap_or(DEFAULT_INTERVALS))),
        (_, Some(_)) => selection.clone(),
    };
    if q.limit.is_none() {
        selection.clone_from(&assessed);
    }
    let (reader, history) = api.candle_reader(&scopes, &selection, at).await?;
    let summed = interval.minutes() / interval.base().minutes();
    api.worker.budget.admit(estimate_rows(&reader, interval, &selection, limit) * summed).await?;
    if q.closed
        && let Some(closed_us) = reader.closed_to_us(&selection)
    {
        assessed.times.end =
            assessed.times.end.min(interval.floor(closed_us)).max(assessed.times.start);
    }
    let summary = match (&scopes.warm, &history) {
        (None, Some(history)) => api.summary_of_trades(&scopes, history, &assessed, false),
        _ => reader.quality_summary(interval, &assessed),
    };
    let mut origin = api.data_origin(&scopes, history.as_ref(), summary);
    origin.finished_to = reader.finished_to();
    if q.since.is_some() {
        if selection.symbols.is_empty() {
            origin.warnings.extend(warnings::before_universe(
                &api.hot,
                &scopes,
                &reader,
                &selection,
                &[],
            ));
        }
        origin.warnings.extend(warnings::before_history(&reader, interval, &selection));
    }
    api.ensure_stored(&scopes, &selection, &reader.live_sources, history.as_ref())?;
    let sources = scopes.main.sources.snapshot();
    let open = move || {
        let members = Memberships::new(&sources);
        let choice = CandleChoice { interval, limit, is_closed_only: q.closed };
        Ok((CandleChunks::new(&reader, &members, &selection, choice)?, reader))
    };
    let (mut chunks, reader) = api.budget.run(open).await?;
    warnings::add_breaks(&mut origin, Ok(std::mem::take(&mut chunks.breaks)));
    let batches = api.batches_of_rows(move || chunks.next_chunk(&reader));
    api.respond::<IntervalCandle>(export_options(q.format, q.numbers, &headers), &origin, batches)
        .await
}

pub(super) async fn trades(
    ApiCall { mut api, peer }: ApiCall,
    headers: HeaderMap,
    Params(q): Params<RowsQuery>,
) -> ApiResult<Response> {
    let now = api.session.reader_time();
    if q.interval.is_some() || q.limit.is_some() || q.closed {
        let text = "trades are selected by since and until, not by interval, limit or closed";
        return Err(problem(400, "malformed_query", text));
    }
    let (scopes, at) =
        (api.readable_group_scopes(&peer, q.group.as_deref(), false)?, time(q.at.as_deref(), now)?);
    let mut selection = q.selection(&api.hot, now)?;
    if q.since.is_none() {
        let end_us = selection.times.end.min(at.unwrap_or(now).micros());
        selection.times.start = end_us.saturating_sub(Micros::HOUR);
    }
    let history = api.history(&scopes, at).await?.ok_or(QueryError::Stopped)?;
    api.ensure_stored(&scopes, &selection, &[], Some(&history))?;
    let watermark = api.provenance(&scopes.main).watermark;
    // Only trades from around the time of the table's last version or later can be missing from the table, so the event
    // log is read only for such times.
    let written_us =
        history.versions.get(TRADES).map_or(Micros::ZERO, |(_, at)| watermark.min(*at).micros());
    let reads_live = at.is_none()
        && api.check_tier(&peer, Tier::Hot).is_ok()
        && selection.times.end.saturating_add(Micros::HOUR) > written_us;
    let (tables, selected) = (history.clone(), selection.clone());
    let mut stored = api.budget.run(move || tables.trades(selected)).await?;
    let live_rows = if reads_live { LIVE_PAGE_TRADES as u64 } else { 0 };
    api.worker.budget.admit(stored.estimate_rows().clamp(live_rows, TRADES_HELD_MAX)).await?;
    let summary = api.summary_of_trades(&scopes, &history, &selection, reads_live);
    let mut origin = api.data_origin(&scopes, Some(&history), summary);
    let with_candles = api.readable_group_scopes(&peer, q.group.as_deref(), at.is_none())?;
    warnings::add_breaks(&mut origin, api.price_breaks(&with_candles, selection.clone(), at).await);
    // The ids of Binance's single fills, which users import, are higher than those of its live trades.
    let newest = |source: &Source| {
        let up_to = Some(api.hot.last_durable_id(source))
            .filter(|it| *it > TradeId::ZERO && source.venue == VenueId::BinanceCom);
        history
            .ids
            .get(&source.to_string())?
            .within(&IdSet::span(TradeId::ZERO, up_to.unwrap_or(TradeId::VENUE_MAX)))
            .last()
    };
    let followed = scopes.main.sources.current();
    let live = followed.iter().filter(|it| reads_live && is_source_selected(&selection, it));
    let live: Vec<_> = live
        .map(|it| api.live_trades(it.clone(), newest(it).unwrap_or(TradeId::ZERO), &selection))
        .collect();
    let batches =
        api.batches(move || stored.next_batch()).chain(stream::iter(live).flatten()).boxed();
    api.respond::<TableTrade>(export_options(q.format, q.numbers, &headers), &origin, batches).await
}

impl WorkerApi {
    /// Returns the warm and cold scopes of `group` that the caller may read. The warm scope is included only if
    /// `wants_warm` is set.
    pub(super) fn readable_group_scopes(
        &self,
        peer: &Peer,
        group: Option<&str>,
        wants_warm: bool,
    ) -> ApiResult<ReadableScopes> {
        let of = |tier| {
            let scope = ScopeId::new(tier, group.unwrap_or("global")).to_string();
            self.scope_for_rows(peer, Some(&scope), None).cloned()
        };
        match (wants_warm.then(|| of(Tier::Warm)), of(Tier::Cold)) {
            (Some(Ok(warm)), cold) => Ok(ReadableScopes {
                main: warm.clone(),
                warm: Some(warm),
                cold: cold.ok(),
                with_fork: false,
            }
            .for_reader(self.access.region_of(peer) == self.region.as_str())),
            (_, Ok(cold)) => Ok(ReadableScopes {
                main: cold.clone(),
                warm: None,
                cold: Some(cold),
                with_fork: false,
            }),
            (Some(Err(refusal)), _) | (None, Err(refusal)) => Err(refusal),
        }
    }

    /// Refuses a source that the group neither follows nor stores.
    fn ensure_stored(
        &self,
        scopes: &ReadableScopes,
        selection: &Selection,
        live: &[LiveSource],
        history: Option<&TableSnapshot>,
    ) -> ApiResult<()> {
        let followed = scopes.main.sources.current();
        let live = followed.iter().chain(live.iter().map(|it| &it.source)).map(ToString::to_string);
        let stored = history.into_iter().flat_map(|it| it.source_names().cloned());
        match parameters::ensure_known(&self.hot, selection, live.chain(stored)) {
            Err(_) if history.is_some_and(|it| it.is_hidden) => {
                let text =
                    "the history tables are not loaded yet; retry, or read from another region";
                Err(problem(503, "not_ready", text))
            }
            result => result,
        }
    }
}
