//! The simulator's own control API, which reports counters, injects faults and lists all trades.

use super::SimulatorState;
use super::pair::{PAIRS, format_fixed, index_by_symbol};
use crate::protocol::{Exchange, ListedTrade, VenueFault, VenueFaultResponse, VenueStatus};
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use std::sync::Arc;

const TRADES_MAX: u64 = 50_000;

type Refusal = (StatusCode, String);

/// Returns the routes `GET /status`, `POST /fault` (with a [`VenueFault`]) and `GET /trades`.
pub fn router(shared: Arc<SimulatorState>) -> Router {
    Router::new()
        .route("/status", get(status))
        .route("/fault", post(fault))
        .route("/trades", get(trades))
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
struct TradeQuery {
    venue: Exchange,
    symbol: String,
    from_us: u64,
    to_us: u64,
}

/// Lists a pair's published trades in `from_us..to_us`, including those that faults hide from clients.
async fn trades(
    State(shared): State<Arc<SimulatorState>>,
    Query(query): Query<TradeQuery>,
) -> Result<Json<Vec<ListedTrade>>, Refusal> {
    let market = shared.market(query.venue);
    let Some(index) = market.listed(index_by_symbol(&query.symbol)) else {
        return Ok(Json(Vec::new()));
    };
    let numbers =
        market.first_trade_at(index, query.from_us)..market.first_trade_at(index, query.to_us);
    if numbers.end.saturating_sub(numbers.start) > TRADES_MAX {
        return Err((StatusCode::BAD_REQUEST, format!("more than {TRADES_MAX} trades")));
    }
    let rows = market.rows(index, numbers).into_iter().map(|row| ListedTrade {
        series: row.trade.series,
        id: row.trade.id,
        at_us: row.trade.at_us,
        buy: row.trade.buy,
        price: format_fixed(row.trade.price, row.trade.price_decimals),
        quantity: format_fixed(row.trade.qty, PAIRS[index].qty_decimals),
        unreadable: row.has_bad_quantity,
    });
    Ok(Json(rows.collect()))
}
