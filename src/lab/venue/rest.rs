//! The REST server for all simulated venues, which applies each venue's faults and rate limits.

pub mod faults;

use super::limits::{Limit, Throttled};
use super::market::SimulatedMarket;
use super::shared::SimulatorClient;
use super::stamp::http_date;
use super::{SimulatorState, binance, coinbase, funding, kraken, okx};
use crate::protocol::{Exchange, RestFault};
use axum::Router;
use axum::extract::{Query, Request, State};
use axum::http::header::{
    ACCEPT_ENCODING, AGE, CONTENT_ENCODING, CONTENT_LENGTH, DATE, RETRY_AFTER,
};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use faults::{LAG, Lag};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;
use std::sync::Arc;

pub type Params = BTreeMap<String, String>;

/// The rate limit cost of a request: the limit that applies, an extra key (such as a pair or route) under which the
/// client's usage is counted, and the request's weight.
pub type Cost<'a> = (Limit, &'a str, u32);

/// The unparsable quantity that a fault puts into a trade.
pub const BAD_QTY: &str = "0.-1";

/// Smaller responses are sent as they are.
const COMPRESSED_BYTES_MIN: usize = 4_096;

pub fn router(shared: Arc<SimulatorState>) -> Router {
    let guarded = |exchange, routes: Router<Arc<SimulatorState>>| {
        routes.route_layer(from_fn_with_state((shared.clone(), exchange), apply_faults_and_limits))
    };
    guarded(Exchange::Kraken, kraken::rest::routes())
        .merge(guarded(Exchange::Binance, binance::routes()))
        .merge(guarded(Exchange::Coinbase, coinbase::routes()))
        .merge(guarded(Exchange::Okx, okx::routes()))
        .merge(funding::routes(&shared))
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
    let exchange =
        if exchange == Exchange::Binance { binance::exchange_of(&params) } else { exchange };
    let path = request.uri().path();
    let number = shared.count_request(exchange, path.rsplit('/').next().unwrap_or_default());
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
        Exchange::Binance | Exchange::BinanceCom => binance::request_cost(path, &params),
        Exchange::Coinbase => coinbase::REQUEST_COST,
        Exchange::Okx => okx::request_cost(path),
    };
    let admit = |client: &String| shared.limits.admit_request(exchange, client, cost);
    let admitted = shared.limits.admit_by_address(exchange);
    match admitted.and_then(|()| params.get("client").map_or(Ok(()), admit)) {
        Ok(()) => respond(&shared, exchange, number, request, next).await,
        Err(throttled) => rejection(exchange, throttled),
    }
}

/// Runs the route, which is the `number`th request for it, and applies the faults of its responses.
async fn respond(
    shared: &SimulatorState,
    exchange: Exchange,
    number: u64,
    request: Request,
    next: Next,
) -> Response {
    let route = faults::route_of(request.uri().path());
    let active = route.map(|route| shared.rest_faults(exchange, route)).unwrap_or_default();
    if let Some(body) = active.iter().find_map(|(kind, _)| faults::error_body(*kind, exchange)) {
        return axum::Json(body).into_response();
    }
    let lag_of = |kind| active.iter().filter(|it| it.0 == kind).map(|it| it.1).max().unwrap_or(0);
    let age_s = lag_of(RestFault::Cached).div_ceil(1_000_000);
    let all_us = lag_of(RestFault::Late) + lag_of(RestFault::Cached);
    let accepted = request.headers().get(ACCEPT_ENCODING).and_then(|it| it.to_str().ok());
    let accepts_gzip = accepted.is_some_and(|it| it.contains("gzip"));
    // Compute the `Date` header before reading the rows, so that it is never later than the data, even on a slow
    // machine.
    let date = http_date(shared.clock.wall().0 * 1_000);
    let lag = Lag { all_us, frozen_us: lag_of(RestFault::Frozen) };
    let (mut head, body) = LAG.scope(lag, next.run(request)).await.into_parts();
    let mut body = axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default();
    let changing = active
        .iter()
        .filter(|it| matches!(it.0, RestFault::Empty | RestFault::Odd | RestFault::FallingCounts));
    for ((kind, _), route) in changing.zip(route.into_iter().cycle()) {
        body = faults::change_rows(&String::from_utf8_lossy(&body), *kind, route, number).into();
    }
    if accepts_gzip && body.len() >= COMPRESSED_BYTES_MIN {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        if let Ok(compressed) = encoder.write_all(&body).and_then(|()| encoder.finish()) {
            body = compressed.into();
            head.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
    }
    head.headers.remove(CONTENT_LENGTH);
    head.headers.extend((age_s > 0).then(|| (AGE, HeaderValue::from(age_s))));
    (head, [(DATE, date)], body).into_response()
}

fn rejection(exchange: Exchange, throttled: Throttled) -> Response {
    let body = match exchange {
        Exchange::Kraken => return kraken::rest::error_response("EGeneral:Too many requests"),
        Exchange::Binance | Exchange::BinanceCom => {
            json!({ "code": -1003, "msg": "Too much request weight used." })
        }
        Exchange::Coinbase => json!({ "message": "Public rate limit exceeded" }),
        Exchange::Okx => json!({ "code": "50011", "msg": "Too Many Requests" }),
    };
    let status =
        match throttled.is_ban && matches!(exchange, Exchange::Binance | Exchange::BinanceCom) {
            true => StatusCode::IM_A_TEAPOT,
            false => StatusCode::TOO_MANY_REQUESTS,
        };
    let seconds = throttled.retry_after.as_millis().div_ceil(1_000).to_string();
    (status, [(RETRY_AFTER, seconds)], axum::Json(body)).into_response()
}
