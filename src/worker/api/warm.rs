//! Routes for this region's warm candles, their digest and their cache statistics.

use super::reads::warnings;
use super::{
    ApiCall, ApiResult, DEFAULT_ROW_LIMIT, ErrorResponse, POSITION_WAIT_MAX, Params, ROWS_MAX,
    ScopeData, ScopeQuery, parse_source, problem, with_headers,
};
use crate::ingest::decimal::render;
use crate::ingest::model::{Source, Symbol};
use crate::query::budget::ReadSize;
use crate::query::minutes::{self, ServedMinutes};
use crate::query::steps::{BreakMarks, LargeSteps};
use crate::storage::fenced_log::fence::Sink;
use crate::tiers::cold::closed::to_table_candle;
use crate::tiers::warm::batch::state_name;
use crate::tiers::warm::candle::Candle;
use crate::tiers::warm::store::CandleDigest;
use axum::Json;
use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_client::session::state::ClockState;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::DataVerdict;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{CandleRow, Candles as CandlesAnswer, WarmCache, WarmDigest};
use cryptorun_platform::settings::parse_past_time;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CandlesQuery {
    scope: Option<String>,
    group: Option<String>,
    venue: Option<String>,
    symbol: String,
    #[serde(alias = "since")]
    from: Option<String>,
    #[serde(alias = "until")]
    to: Option<String>,
    limit: Option<usize>,
    min_position: Option<u64>,
    wait_ms: Option<u64>,
    max_staleness_ms: Option<u64>,
}

pub(super) async fn candles(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<CandlesQuery>,
) -> ApiResult<Response> {
    let handle = api.scope_for_rows(&peer, q.scope.as_deref(), q.group.as_deref())?;
    let candles = handle.candles()?;
    let source = parse_source(&api.hot, q.venue.as_deref(), &q.symbol)?;
    let at = |text: &Option<String>, default: Micros| match text {
        None => Ok(default),
        Some(text) => text
            .parse::<u64>()
            .or_else(|_| parse_past_time(text, api.session.reader_time()).map(|at| at.0))
            .map(|ms| WallTime(ms).micros())
            .map_err(|reason| problem(400, "malformed_time", reason)),
    };
    let (from, to) = (at(&q.from, Micros::ZERO)?, at(&q.to, Micros(i64::MAX.cast_unsigned()))?);
    if let Some(min) = q.min_position {
        let wait = Duration::from_millis(q.wait_ms.unwrap_or(0)).min(POSITION_WAIT_MAX);
        wait_for_position(&handle.sink, min, wait).await?;
    }
    let limit = q.limit.unwrap_or(DEFAULT_ROW_LIMIT).min(ROWS_MAX);
    let is_local = api.access.region_of(&peer) == api.region.as_str();
    let ServedMinutes { rows, previous, withheld_us, position, proven_to, other_sources } = {
        let (worker, candles, source) = (api.worker.clone(), candles.clone(), source.clone());
        let read = async move {
            Ok(minutes::latest(&worker, &candles, &source, from..to, limit, is_local).await)
        };
        api.budget.in_turn(read).await??
    };
    if !other_sources.is_empty() {
        return Err(unknown_symbol_error(&source.symbol, &other_sources));
    }
    // Fewer candles than the limit would look like all that there are.
    if previous.is_some() && q.limit > Some(ROWS_MAX) {
        let text = format!(
            "more than {ROWS_MAX} candles match, which is the highest limit of this route; \
             read /v1/data/candles, or pass --interval 1m"
        );
        return Err(problem(400, "too_many_rows", text));
    }
    let provenance = if is_local { api.local_provenance(handle) } else { api.provenance(handle) };
    let provenance = api.with_staleness_since(provenance, proven_to);
    if q.max_staleness_ms.is_some() && api.is_quarantined(handle, &api.region) {
        let text = format!(
            "the clock of {} is quarantined, so the data's age is unknown: read from another region",
            api.region
        );
        return Err(problem(409, "clock_in_quarantine", text));
    }
    let age = provenance.staleness;
    if let Some(max) = q.max_staleness_ms.map(Millis).filter(|max| age > *max) {
        let text = format!("the data is {age} old, and the request allows at most {max}");
        return Err(problem(409, "too_stale", text));
    }
    // Most requests are for the latest candles, and are served from memory unless their prices have a large step.
    let mut steps = LargeSteps::default();
    let as_row = |it: &Candle| {
        IntervalCandle::new(Interval::Minute, to_table_candle(it), true, DataVerdict::default())
    };
    let mut marked: Vec<_> = rows.iter().map(|(it, _)| as_row(it)).collect();
    steps.add(&Vec::from_iter(previous.iter().map(as_row)));
    steps.add(&marked);
    let mut breaks = Vec::new();
    if let Some((first, last)) = marked.first().zip(marked.last())
        && (!steps.is_empty() || previous.is_none() && from > Micros::ZERO)
    {
        let scopes = api.readable_group_scopes(&peer, Some(&handle.sink.scope().group), true)?;
        let times = first.candle.open_us..last.times_us().end;
        let selection = Selection::of_sources([&source.to_string()]).during(times);
        breaks = api.price_breaks(&scopes, selection, None).await?;
    }
    BreakMarks::new(&breaks).apply(&mut marked);
    let row = |((candle, verdict), marked): (&(Candle, DataVerdict), &IntervalCandle)| CandleRow {
        price_break: marked.price_break,
        ..candle_row(candle, *verdict)
    };
    let answer = CandlesAnswer {
        warnings: warnings::of_breaks(&breaks).into_iter().collect(),
        withheld: withheld_us.into_iter().map(|open_us| open_us.wall()).collect(),
        authority: provenance.authority.to_owned(),
        token: provenance.token,
        position,
        staleness: provenance.staleness,
        proven_to,
        watermark: provenance.watermark,
        rows: rows.iter().zip(&marked).map(row).collect(),
    };
    let headers = [
        ("x-cryptorun-authority", provenance.authority.to_owned()),
        ("x-cryptorun-token", provenance.token.to_string()),
        ("x-cryptorun-position", position.to_string()),
        ("x-cryptorun-staleness-ms", provenance.staleness.0.to_string()),
        ("x-cryptorun-watermark", provenance.watermark.to_string()),
    ];
    Ok(with_headers(Json(answer).into_response(), headers))
}

async fn wait_for_position(sink: &Sink, min: u64, wait: Duration) -> ApiResult<()> {
    let mut changes = sink.watch();
    let ready = changes.wait_for(|view| view.end.seq >= min);
    if tokio::time::timeout(wait, ready).await.is_ok() {
        return Ok(());
    }
    let text = format!("this sink is at record {}, and the request needs {min}", sink.view().end);
    Err(problem(409, "not_there_yet", text))
}

pub(super) async fn digest(
    ApiCall { api, peer }: ApiCall,
    Query(q): Query<ScopeQuery>,
) -> ApiResult<Json<WarmDigest>> {
    let handle = api.scope_for_metadata(&peer, &q)?;
    let candles = handle.candles()?.clone();
    let digest =
        api.budget.for_size(ReadSize::Large).in_turn(async move { Ok(candles.digest().await) });
    let CandleDigest { position, hash: digest, rows } = digest.await??;
    let (scope, region) = (handle.sink.scope().clone(), api.region.clone());
    Ok(Json(WarmDigest { scope, region, position, digest, rows }))
}

/// Returns each candle cache's recent reads and hits.
pub(super) async fn cache(ApiCall { api, peer }: ApiCall) -> Json<Vec<WarmCache>> {
    let kept = api.readable_scopes(&peer).filter_map(|(scope, handle)| {
        let ScopeData::Candles(candles) = &handle.rows else { return None };
        let (_, recent) = candles.cache().read_stats();
        let (scope, region) = (scope.clone(), api.region.clone());
        Some(WarmCache { scope, region, reads: recent.lookups, hits: recent.hits })
    });
    Json(kept.collect())
}

/// Returns a 400 error that lists the known symbols. An empty result would look like a quiet market.
pub(super) fn unknown_symbol_error(symbol: &Symbol, others: &[Source]) -> ErrorResponse {
    let known: BTreeSet<&str> = others.iter().map(|it| it.symbol.as_str()).collect();
    let known: Vec<&str> = known.into_iter().collect();
    let text = format!("there are no candles of {symbol} here; there are: {}", known.join(", "));
    problem(400, "unknown_symbol", text)
}

pub(super) fn candle_row(candle: &Candle, verdict: DataVerdict) -> CandleRow {
    let price = |mantissa: i64| render(i128::from(mantissa), candle.price_scale);
    CandleRow {
        venue: candle.source.venue.to_string(),
        symbol: candle.source.symbol.to_string(),
        open_time: candle.open_us.wall(),
        open: price(candle.open),
        high: price(candle.high),
        low: price(candle.low),
        close: price(candle.close),
        volume: render(candle.volume, candle.qty_scale),
        taker_buy_volume: candle.taker_buy_volume.map(|it| render(it, candle.qty_scale)),
        trades: candle.trades,
        state: state_name(candle.state).to_owned(),
        revision: candle.revision,
        complete: verdict.is_proven(),
        quality: Some(verdict.quality()),
        reason: verdict.reason().to_owned(),
        price_break: false,
        clock: match candle.clock {
            ClockState::Ok => None,
            ClockState::Drift => Some("drift".to_owned()),
            ClockState::Quarantined => Some("quarantined".to_owned()),
        },
    }
}
