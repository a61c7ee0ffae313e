//! Simulates Kraken Futures, Hyperliquid and OKX's swaps, with a contract for most dollar pairs of the simulated Kraken.
//!
//! Every figure follows from the seed, the contract and the time, so a restart changes no history. Like the real venues,
//! Hyperliquid is late and omits hours, and sells cheap assets by the thousand; OKX changes intervals, and has a contract
//! with the name of a pair and the price of something else.

use super::limits::Limit;
use super::pair::PairName;
use super::profile::PairListingStatus;
use super::rest::{Params, number_param};
use super::schedule::seeded_hash;
use super::shared::{SharedState, SimulatorState};
use super::stamp::rfc3339;
use super::whole::name_hash;
use crate::protocol::Exchange;
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::{Value, json};
use std::sync::Arc;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const HISTORY_MS: u64 = 80 * DAY_MS;
const HYPERLIQUID_WEIGHT: Limit = Limit::new("hyperliquid request weight", 1_200, 60);
const OKX_REQUESTS: Limit = Limit::new("okx-swap requests", 10, 2);
/// The position among the dollar pairs of the one whose name OKX uses for another asset.
const NAMESAKE: usize = 2;

#[derive(Clone, Copy, PartialEq)]
enum Venue {
    Kraken,
    Hyperliquid,
    Okx,
}

struct Contract {
    name: String,
    /// The name of the asset in Kraken's `pair`.
    asset: &'static str,
    price: f64,
    /// The usual open interest, in the contract's units.
    size: f64,
    seed: u64,
}

pub fn routes(shared: &Arc<SimulatorState>) -> Router<Arc<SimulatorState>> {
    let of = |name: &'static str, routes: Router<Arc<SimulatorState>>| {
        routes.route_layer(from_fn_with_state((shared.clone(), name), guard))
    };
    let kraken = Router::new()
        .route("/derivatives/api/v3/tickers", get(kraken_tickers))
        .route("/derivatives/api/v3/historical-funding-rates", get(kraken_rates))
        .route("/api/charts/v1/analytics/{symbol}/open-interest", get(kraken_open_interest));
    let okx = Router::new()
        .route("/api/v5/public/funding-rate", get(okx_contracts))
        .route("/api/v5/public/open-interest", get(okx_contracts))
        .route("/api/v5/public/mark-price", get(okx_contracts))
        .route("/api/v5/public/funding-rate-history", get(okx_rates))
        .route("/api/v5/rubik/stat/contracts/open-interest-history", get(okx_open_interest));
    of("kraken-futures", kraken)
        .merge(of("hyperliquid", Router::new().route("/info", post(hyperliquid))))
        .merge(of("okx-swap", okx))
}

async fn guard(
    State((shared, name)): State<(Arc<SimulatorState>, &'static str)>,
    Query(params): Query<Params>,
    request: Request,
    next: Next,
) -> Response {
    let key = params.get("client").map(|client| format!("{client} {}", request.uri().path()));
    match shared.funding_block_status(name) {
        Some(status) => status.into_response(),
        None if name == "okx-swap"
            && key.is_some_and(|it| shared.limits.spend(OKX_REQUESTS, &it, 1).is_err()) =>
        {
            Json(json!({ "code": "50011", "msg": "Too Many Requests", "data": [] })).into_response()
        }
        None => next.run(request).await,
    }
}

/// Returns a venue's contracts, or only that with the name `only`.
fn contracts(
    shared: &SimulatorState,
    venue: Venue,
    only: Option<&String>,
) -> impl Iterator<Item = Contract> {
    let market = shared.market(Exchange::Kraken);
    let pairs = market
        .listing()
        .into_iter()
        .filter(|(it, status)| it.quote == "USD" && *status == PairListingStatus::Trading);
    pairs.enumerate().filter_map(move |(place, (pair, _))| {
        let seed = seeded_hash(shared.seed, 20 + venue as u64, name_hash(pair.base));
        let dollars = |ticks: i64, decimals: u8| ticks as f64 / 10_f64.powi(decimals.into());
        let usual = dollars(pair.central_price, pair.price_decimals);
        let asset = if pair.base == "BTC" { "XBT" } else { pair.base };
        let (name, unit) = match venue {
            Venue::Kraken => (format!("PF_{asset}USD"), 1.0),
            Venue::Hyperliquid if usual < 0.2 => (format!("k{}", pair.base), 1_000.0),
            Venue::Hyperliquid => (pair.base.to_owned(), 1.0),
            Venue::Okx => {
                (format!("{}-USDT-SWAP", pair.base), if place == NAMESAKE { 7.0 } else { 1.0 })
            }
        };
        let is_listed =
            (place < 10 || !seed.is_multiple_of(4)) && only.is_none_or(|it| *it == name);
        let trade = market
            .history(is_listed.then(|| market.listed(PairName::Symbol(pair.symbol)))??)
            .last_trade()?;
        Some(Contract {
            name,
            asset,
            price: dollars(trade.price, trade.price_decimals) * unit,
            size: 1e7 / usual / unit,
            seed,
        })
    })
}

fn named(
    shared: &SimulatorState,
    venue: Venue,
    name: Option<&String>,
) -> Result<Contract, StatusCode> {
    name.and_then(|_| contracts(shared, venue, name).next()).ok_or(StatusCode::BAD_REQUEST)
}

impl Contract {
    /// Returns the rate that is fixed at a time, for an interval. One hour in fifty is extreme.
    fn rate(&self, at_ms: u64, interval_ms: u64) -> f64 {
        let draw = seeded_hash(self.seed, 1, at_ms / 1_000);
        let per_hour = ((draw % 2_001) as f64 - 600.0)
            * if (draw >> 32).is_multiple_of(50) { 8e-8 } else { 1e-8 };
        (per_hour * interval_ms as f64 / HOUR_MS as f64 * 1e14).round() / 1e14
    }

    fn open_interest(&self, at_ms: u64) -> f64 {
        let days = at_ms as f64 / DAY_MS as f64 + (self.seed % 100) as f64;
        self.size * (1.0 + 0.2 * days.sin())
    }

    /// Returns OKX's settlements from the newest at or before `at_ms` backwards. Every third contract has shorter
    /// intervals on every second day.
    fn okx_times(&self, shared: &SimulatorState, at_ms: u64) -> impl Iterator<Item = u64> {
        let (change, is_changing) =
            (shared.funding_interval.get().copied(), self.seed.is_multiple_of(3));
        let newest = move |at_ms: u64| match change {
            Some((since_ms, every_ms)) if at_ms - at_ms % every_ms > since_ms => {
                at_ms - at_ms % every_ms
            }
            _ => {
                let at_ms = change.map_or(at_ms, |(since_ms, _)| at_ms.min(since_ms));
                at_ms
                    - at_ms % (HOUR_MS * if is_changing && at_ms / DAY_MS % 2 == 1 { 4 } else { 8 })
            }
        };
        std::iter::successors(Some(newest(at_ms)), move |it| Some(newest(it.checked_sub(1)?)))
    }
}

/// Returns the full hours of the history that lie in `from_ms..=to_ms`.
fn hours(now_ms: u64, from_ms: u64, to_ms: u64) -> impl DoubleEndedIterator<Item = u64> {
    (from_ms.max(now_ms - HISTORY_MS).div_ceil(HOUR_MS)..=to_ms.min(now_ms) / HOUR_MS)
        .map(|it| it * HOUR_MS)
}

/// Only every second ticker has the relative rates, because older recordings have none.
async fn kraken_tickers(State(shared): SharedState) -> Json<Value> {
    let now_ms = shared.clock.wall().0;
    let ticker = |it: Contract| {
        let [rate, next] =
            [0, HOUR_MS].map(|ahead| it.rate(now_ms - now_ms % HOUR_MS + ahead, HOUR_MS));
        let mut row = json!({ "symbol": it.name, "pair": format!("{}:USD", it.asset), "tag": "perpetual", "suspended": false,
            "indexPrice": it.price, "markPrice": it.price, "openInterest": it.open_interest(now_ms),
            "fundingRate": rate * it.price, "fundingRatePrediction": next * it.price });
        if it.seed.is_multiple_of(2) {
            (row["relativeFundingRate"], row["relativeFundingRatePrediction"]) =
                (rate.into(), next.into());
        }
        row
    };
    Json(
        json!({ "result": "success", "tickers": Vec::from_iter(contracts(&shared, Venue::Kraken, None).map(ticker)) }),
    )
}

async fn kraken_rates(
    State(shared): SharedState,
    Query(params): Query<Params>,
) -> Result<String, StatusCode> {
    let (it, now_ms) =
        (named(&shared, Venue::Kraken, params.get("symbol"))?, shared.clock.wall().0);
    let row = |at_ms| {
        let (time, rate) = (rfc3339(at_ms * 1_000), it.rate(at_ms, HOUR_MS));
        format!(
            r#"{{"timestamp":"{time}","fundingRate":{},"relativeFundingRate":{rate}}}"#,
            rate * it.price
        )
    };
    Ok(format!(
        r#"{{"result":"success","rates":[{}]}}"#,
        Vec::from_iter(hours(now_ms, 0, now_ms).map(row)).join(",")
    ))
}

async fn kraken_open_interest(
    State(shared): SharedState,
    Path(name): Path<String>,
    Query(params): Query<Params>,
) -> Result<Json<Value>, StatusCode> {
    let (it, now_ms) = (named(&shared, Venue::Kraken, Some(&name))?, shared.clock.wall().0);
    let time_ms = |key| number_param(&params, key).map(|it| it.saturating_mul(1_000));
    let starts = hours(now_ms, time_ms("since").unwrap_or(0), time_ms("to").unwrap_or(now_ms));
    let row = |start: u64| {
        let [open, close] =
            [start, now_ms.min(start + HOUR_MS)].map(|at_ms| it.open_interest(at_ms));
        (start / 1_000, [open, open.max(close), open.min(close), close].map(|it| it.to_string()))
    };
    let (starts, values): (Vec<_>, Vec<_>) = starts.map(row).unzip();
    Ok(Json(
        json!({ "result": { "timestamp": starts, "data": values, "more": false }, "errors": [] }),
    ))
}

async fn hyperliquid(
    State(shared): SharedState,
    Query(params): Query<Params>,
    Json(request): Json<Value>,
) -> Result<Json<Value>, StatusCode> {
    let now_ms = shared.clock.wall().0;
    let (body, rows) = match request["type"].as_str() {
        Some("metaAndAssetCtxs") => {
            let row = |it: Contract| {
                let [funding, interest, price] =
                    [it.rate(now_ms, HOUR_MS), it.open_interest(now_ms), it.price]
                        .map(|it| it.to_string());
                (
                    json!({ "name": it.name }),
                    json!({ "funding": funding, "openInterest": interest, "oraclePx": price }),
                )
            };
            let (assets, states): (Vec<_>, Vec<_>) =
                contracts(&shared, Venue::Hyperliquid, None).map(row).unzip();
            (json!([{ "universe": assets }, states]), 0)
        }
        Some("fundingHistory") => {
            let it = named(
                &shared,
                Venue::Hyperliquid,
                request["coin"].as_str().map(str::to_owned).as_ref(),
            )?;
            let span = request["startTime"].as_u64().unwrap_or(0)
                ..=request["endTime"].as_u64().unwrap_or(now_ms).min(now_ms);
            let row = |hour_ms: u64| {
                let draw = seeded_hash(it.seed, 2, hour_ms);
                let late_ms = match draw % 10 {
                    0 if hour_ms % DAY_MS == 5 * HOUR_MS => return None,
                    1 if hour_ms % DAY_MS == 5 * HOUR_MS => 24 * 60_000,
                    _ => (draw >> 8) % 900,
                };
                let (time, rate) = (hour_ms + late_ms, it.rate(hour_ms, HOUR_MS).to_string());
                span.contains(&time).then(|| json!({ "coin": it.name, "fundingRate": rate, "premium": "0.0", "time": time }))
            };
            let rows: Vec<_> = hours(now_ms, span.start().saturating_sub(HOUR_MS), *span.end())
                .filter_map(row)
                .take(500)
                .collect();
            let count = rows.len() as u32;
            (rows.into(), count)
        }
        _ => return Err(StatusCode::UNPROCESSABLE_ENTITY),
    };
    let spent = params
        .get("client")
        .map_or(Ok(()), |client| shared.limits.spend(HYPERLIQUID_WEIGHT, client, 20 + rows / 20));
    spent.map(|()| Json(body)).map_err(|_| StatusCode::TOO_MANY_REQUESTS)
}

/// Serves three routes, with the fields of all of them.
async fn okx_contracts(State(shared): SharedState) -> Json<Value> {
    let now_ms = shared.clock.wall().0;
    let row = |it: Contract| {
        let previous = it.okx_times(&shared, now_ms).next().unwrap_or(0);
        let ahead_ms = shared.funding_interval.get().map_or(8 * HOUR_MS, |(_, every_ms)| *every_ms);
        let next = it
            .okx_times(&shared, now_ms + ahead_ms)
            .take_while(|it| *it > now_ms)
            .last()
            .unwrap_or(0);
        json!({ "instId": it.name, "instType": "SWAP", "fundingRate": it.rate(now_ms, next.saturating_sub(previous)).to_string(),
            "fundingTime": next.to_string(), "prevFundingTime": previous.to_string(), "nextFundingRate": "",
            "oi": (100.0 * it.open_interest(now_ms)).to_string(), "oiCcy": it.open_interest(now_ms).to_string(),
            "markPx": it.price.to_string() })
    };
    okx_response(contracts(&shared, Venue::Okx, None).map(row))
}

async fn okx_rates(
    State(shared): SharedState,
    Query(params): Query<Params>,
) -> Result<Json<Value>, StatusCode> {
    let (it, now_ms) = (named(&shared, Venue::Okx, params.get("instId"))?, shared.clock.wall().0);
    let to_ms =
        number_param(&params, "after").map_or(now_ms, |after| after.saturating_sub(1).min(now_ms));
    let times: Vec<u64> = it.okx_times(&shared, to_ms).take(101).collect();
    let row = |two: &[u64]| {
        let rate = it.rate(two[0], two[0] - two[1]);
        json!({ "instId": it.name, "fundingTime": two[0].to_string(), "fundingRate": (rate * 1.01).to_string(), "realizedRate": rate.to_string() })
    };
    Ok(okx_response(times.windows(2).filter(|two| two[0] >= now_ms - HISTORY_MS).map(row)))
}

async fn okx_open_interest(
    State(shared): SharedState,
    Query(params): Query<Params>,
) -> Result<Json<Value>, StatusCode> {
    let (it, now_ms) = (named(&shared, Venue::Okx, params.get("instId"))?, shared.clock.wall().0);
    let to_ms = number_param(&params, "end").map_or(now_ms, |end| end.saturating_sub(1));
    let row = |start: u64| {
        let interest = it.open_interest(now_ms.min(start + HOUR_MS));
        Value::from(
            [start as f64, 100.0 * interest, interest, interest * it.price]
                .map(|it| it.to_string()),
        )
    };
    Ok(okx_response(hours(now_ms, 0, to_ms).rev().take(100).map(row)))
}

fn okx_response(rows: impl Iterator<Item = Value>) -> Json<Value> {
    Json(json!({ "code": "0", "msg": "", "data": Vec::from_iter(rows) }))
}
