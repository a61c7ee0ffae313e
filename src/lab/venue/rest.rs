//! The REST server for all simulated venues, which applies each venue's faults and rate limits.

use super::limits::{Limit, Throttled};
use super::market::SimulatedMarket;
use super::shared::SimulatorClient;
use super::stamp::http_date;
use super::{SimulatorState, binance, coinbase, kraken, okx};
use crate::protocol::Exchange;
use axum::Router;
use axum::extract::{Query, Request, State};
use axum::http::StatusCode;
use axum::http::header::{DATE, RETRY_AFTER};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use serde_json::json;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

pub type Params = BTreeMap<String, String>;

/// The rate limit cost of a request: the limit that applies, an extra key (such as a pair or route) under which the
/// client's usage is counted, and the request's weight.
pub type Cost<'a> = (Limit, &'a str, u32);

/// The unparsable quantity that a fault puts into a trade.
pub const BAD_QTY: &str = "0.-1";

pub fn router(shared: Arc<SimulatorState>) -> Router {
    let guarded = |exchange, routes: Router<Arc<SimulatorState>>| {
        routes.route_layer(from_fn_with_state((shared.clone(), exchange), apply_faults_and_limits))
    };
    guarded(Exchange::Kraken, kraken::rest::routes())
        .merge(guarded(Exchange::Binance, binance::routes()))
        .merge(guarded(Exchange::Coinbase, coinbase::routes()))
        .merge(guarded(Exchange::Okx, okx::routes()))
        .fallback(|| async { kraken::rest::error_response("EGeneral:Unknown method") })
        .with_state(shared.clone())
}

/// Builds a response on another thread, because summing trades can take seconds and must not delay the streams.
pub async fn compute(build: impl FnOnce() -> Response + Send + 'static) -> Response {
    let built = tokio::task::spawn_blocking(build).await;
    built.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

/// Removes the trailing zeros of a number's fraction, as Coinbase and OKX do.
pub fn trim_zeros(number: String) -> String {
    match number.contains('.') {
        true => number.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => number,
    }
}

pub fn number_param(params: &Params, key: &str) -> Option<u64> {
    params.get(key)?.parse().ok()
}

/// Returns the positions in the trade schedule of the trades whose ids are above the query parameter `before` and below
/// the query parameter `after`.
pub fn trade_range_from_params(
    market: &SimulatedMarket,
    index: usize,
    params: &Params,
) -> Range<u64> {
    let first = number_param(params, "before").map_or(0, |id| id.saturating_add(1));
    let end = number_param(params, "after").unwrap_or(u64::MAX);
    market.first_trade_from_id(index, first)..market.first_trade_from_id(index, end)
}

async fn apply_faults_and_limits(
    State((shared, exchange)): State<(Arc<SimulatorState>, Exchange)>,
    Query(params): Query<Params>,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    shared.count_request(exchange, path.rsplit('/').next().unwrap_or_default());
    let client = SimulatorClient { name: params.get("client").cloned(), exchange };
    if let Some(status) = shared.block_status(&client, true) {
        return status.into_response();
    }
    if shared.market(exchange).is_in_maintenance() {
        match exchange {
            Exchange::Kraken if path.ends_with("/SystemStatus") => {}
            Exchange::Kraken => return kraken::rest::error_response("EService:Unavailable"),
            _ => return StatusCode::SERVICE_UNAVAILABLE.into_response(),
        }
    }
    let cost = match exchange {
        Exchange::Kraken => kraken::rest::request_cost(path, &params),
        Exchange::Binance => binance::request_cost(path, &params),
        Exchange::Coinbase => coinbase::REQUEST_COST,
        Exchange::Okx => okx::request_cost(path),
    };
    let admit = |client: &String| shared.limits.admit_request(exchange, client, cost);
    match params.get("client").map_or(Ok(()), admit) {
        Ok(()) => {
            // Compute the `Date` header before reading the rows, so that it is never later than the data, even on a
            // slow machine.
            let date = http_date(shared.clock.wall().0 * 1_000);
            ([(DATE, date)], next.run(request).await).into_response()
        }
        Err(throttled) => rejection(exchange, throttled),
    }
}

fn rejection(exchange: Exchange, throttled: Throttled) -> Response {
    let body = match exchange {
        Exchange::Kraken => return kraken::rest::error_response("EGeneral:Too many requests"),
        Exchange::Binance => json!({ "code": -1003, "msg": "Too much request weight used." }),
        Exchange::Coinbase => json!({ "message": "Public rate limit exceeded" }),
        Exchange::Okx => json!({ "code": "50011", "msg": "Too Many Requests" }),
    };
    let status = match throttled.is_ban && exchange == Exchange::Binance {
        true => StatusCode::IM_A_TEAPOT,
        false => StatusCode::TOO_MANY_REQUESTS,
    };
    let seconds = throttled.retry_after.as_millis().div_ceil(1_000).to_string();
    (status, [(RETRY_AFTER, seconds)], axum::Json(body)).into_response()
}
