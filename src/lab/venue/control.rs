//! The simulator's own control API, which reports counters, injects faults and lists all trades and candles.

use super::SimulatorState;
use super::candles::{CandleGrid, CandlePage, SimulatedCandle};
use super::pair::{PairName, format_fixed};
use super::rest::compute;
use crate::protocol::{
    Exchange, ListedCandle, ListedTrade, VenueFault, VenueFaultResponse, VenueStatus,
};
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use std::num::NonZeroU32;
use std::sync::Arc;

const TRADES_MAX: u64 = 50_000;
const CANDLES_MAX: u64 = 50_000;

type Refusal = (StatusCode, String);

/// Returns the routes `GET /status`, `POST /fault` (with a [`VenueFault`]), `GET /trades` and `GET /candles`.
pub fn router(shared: Arc<SimulatorState>) -> Router {
    Router::new()
        .route("/status", get(status))
        .route("/fault", post(fault))
        .route("/trades", get(trades))
        .route("/candles", get(candles))
        .with_state(shared)
}

async fn status(State(shared): State<Arc<SimulatorState>>) -> Json<VenueStatus> {
    Json(shared.status())
}

async fn fault(
    State(shared): State<Arc<SimulatorState>>,
    Json(fault): Json<VenueFault>,
) -> Result<Json<VenueFaultResponse>, Refusal> {
    shared
        .inject_fault(fault)
        .map(Json)
        .map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))
}

#[derive(Deserialize)]
struct HistoryQuery {
    venue: Exchange,
    symbol: String,
    from_us: u64,
    to_us: u64,
    /// The length of a candle, by default a minute.
    seconds: Option<NonZeroU32>,
}

/// Lists a pair's published trades in `from_us..to_us`, including those that faults hide from clients.
async fn trades(
    State(shared): State<Arc<SimulatorState>>,
    Query(query): Query<HistoryQuery>,
) -> Result<Json<Vec<ListedTrade>>, Refusal> {
    let market = shared.market(query.venue);
    let Some(index) = market.listed(PairName::Symbol(&query.symbol)) else {
        return Ok(Json(Vec::new()));
    };
    let numbers =
        market.first_trade_at(index, query.from_us)..market.first_trade_at(index, query.to_us);
    if numbers.end.saturating_sub(numbers.start) > TRADES_MAX {
        return Err((StatusCode::BAD_REQUEST, format!("more than {TRADES_MAX} trades")));
    }
    let qty_decimals = market.pair(index).qty_decimals;
    let rows = market.rows(index, numbers).into_iter().map(|row| ListedTrade {
        series: row.trade.series,
        id: row.trade.id,
        at_us: row.trade.at_us,
        buy: row.trade.buy,
        price: format_fixed(row.trade.price, row.trade.price_decimals),
        quantity: format_fixed(row.trade.qty, qty_decimals),
        unreadable: row.has_bad_quantity,
    });
    Ok(Json(rows.collect()))
}

/// Lists a pair's candles that start in `from_us..to_us` and have trades, including the unfinished one.
async fn candles(
    State(shared): State<Arc<SimulatorState>>,
    Query(query): Query<HistoryQuery>,
) -> Result<Response, Refusal> {
    let market = shared.market(query.venue);
    let Some(index) = market.listed(PairName::Symbol(&query.symbol)) else {
        return Ok(Json([(); 0]).into_response());
    };
    let length_us = u64::from(query.seconds.map_or(60, NonZeroU32::get)) * 1_000_000;
    let (grid, history) = (CandleGrid { length_us, offset_us: 0 }, market.history(index));
    let starts = query.from_us.max(history.schedule.at_us(1).saturating_sub(length_us))
        ..query.to_us.min(history.now_us + 1);
    if starts.end.saturating_sub(starts.start).div_ceil(length_us) > CANDLES_MAX {
        return Err((StatusCode::BAD_REQUEST, format!("more than {CANDLES_MAX} candles")));
    }
    Ok(compute(move || {
        let row = |SimulatedCandle { start_us, sum }| ListedCandle {
            start_us,
            open: history.price_text(sum.open),
            high: history.price_text(sum.high),
            low: history.price_text(sum.low),
            close: history.price_text(sum.close),
            volume: history.volume_text(sum.volume),
            quote_volume: history.quote_volume_text(sum.quote_volume),
            taker_buy_volume: history.volume_text(sum.buy_volume),
            trades: sum.trades,
        };
        let candles = history.candles(grid, starts, CandlePage::Oldest(CANDLES_MAX)).into_iter();
        Json(Vec::from_iter(candles.filter(|it| it.sum.trades > 0).map(row))).into_response()
    })
    .await)
}
