//! Simulates Kraken's public REST API.

use super::frames::pair_status;
use super::statistics;
use crate::protocol::Exchange::Kraken;
use crate::venue::book::PriceAndQuantity;
use crate::venue::limits::Limit;
use crate::venue::market::{SimulatedBookSnapshot, SimulatedMarket, TradeListRow};
use crate::venue::pair::{Pair, PairName, REST_PRICE_DECIMALS, format_fixed};
use crate::venue::rest::{BAD_QTY, Cost, Params};
use crate::venue::shared::{SharedState, SimulatorState};
use crate::venue::stamp::{rfc1123, rfc3339};
use axum::Router;
use axum::extract::{Query, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use std::sync::Arc;

const TRADES_MAX: u64 = 1_000;
const DEPTH_MAX: usize = 500;

/// An invalid request, displayed as Kraken's error code.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("EQuery:Unknown asset pair")]
    UnknownPair,
    #[error("EGeneral:Invalid arguments")]
    Arguments,
    #[error("EGeneral:Invalid arguments:{0}")]
    Invalid(&'static str),
}

impl IntoResponse for RequestError {
    fn into_response(self) -> Response {
        error_response(&self.to_string())
    }
}

pub(super) type Reply = Result<Response, RequestError>;

pub fn routes() -> Router<Arc<SimulatorState>> {
    Router::new()
        .route("/0/public/Time", get(time))
        .route("/0/public/SystemStatus", get(get_system_status))
        .route("/0/public/AssetPairs", get(asset_pairs))
        .route("/0/public/Depth", get(depth))
        .route("/0/public/Trades", get(trades))
        .route("/0/public/OHLC", get(statistics::candles))
        .route("/0/public/Ticker", get(statistics::tickers))
}

/// Returns a request's rate limit cost. Kraken documents one request a second as safe, and counts `Trades` and
/// `OHLC` per pair.
pub fn request_cost<'a>(path: &str, params: &'a Params) -> Cost<'a> {
    let pair = params.get("pair").filter(|_| path.ends_with("/Trades") || path.ends_with("/OHLC"));
    (Limit::new("kraken requests", 12, 10), pair.map_or("", String::as_str), 1)
}

async fn time(State(shared): State<Arc<SimulatorState>>) -> Response {
    let now = shared.market(Kraken).now_us();
    success_response(format!(r#"{{"unixtime":{},"rfc1123":"{}"}}"#, now / 1_000_000, rfc1123(now)))
}

async fn get_system_status(State(shared): State<Arc<SimulatorState>>) -> Response {
    let now = rfc3339(shared.market(Kraken).now_us());
    let status = shared.kraken_status();
    success_response(format!(r#"{{"status":"{status}","timestamp":"{now}"}}"#))
}

async fn asset_pairs(State(shared): SharedState, Query(params): Query<Params>) -> Reply {
    let mut wanted = shared.market(Kraken).listing();
    if let Some(names) = params.get("pair") {
        let listed = |name| {
            wanted.iter().find(|(pair, _)| pair.is_named(PairName::KrakenRest(name))).copied()
        };
        let named: Option<_> = names.split(',').map(listed).collect();
        wanted = named.ok_or(RequestError::UnknownPair)?;
    }
    let entries: Vec<String> = wanted
        .into_iter()
        .map(|(pair, listing_status)| {
            format!(
                r#""{}":{{"altname":"{}","wsname":"{}","aclass_base":"currency","base":"{}","aclass_quote":"currency","quote":"{}","lot":"unit","cost_decimals":5,"pair_decimals":{},"lot_decimals":{},"lot_multiplier":1,"ordermin":"{}","costmin":"0.5","tick_size":"{}","status":"{}"}}"#,
                pair.rest_key,
                pair.altname,
                pair.wsname,
                pair.rest_base,
                pair.rest_quote,
                pair.price_decimals,
                pair.qty_decimals,
                pair.qty_min,
                format_fixed(1, pair.price_decimals),
                pair_status(listing_status),
            )
        })
        .collect();
    Ok(success_response(format!("{{{}}}", entries.join(","))))
}

async fn depth(State(shared): SharedState, Query(params): Query<Params>) -> Reply {
    let index = pair_of(&params, shared.market(Kraken))?;
    let count = (count_of(&params, 100)? as usize).clamp(1, DEPTH_MAX);
    let SimulatedBookSnapshot { pair, top_levels, at_us, .. } =
        shared.market(Kraken).snapshot(index, count);
    let side = |levels: &[PriceAndQuantity]| {
        let level = |&(price, qty): &PriceAndQuantity| {
            let (price, qty) =
                (rest_price(price, pair.price_decimals), format_fixed(qty, pair.qty_decimals));
            format!(r#"["{price}","{qty}",{}]"#, at_us / 1_000_000)
        };
        levels.iter().map(level).collect::<Vec<_>>().join(",")
    };
    let (key, asks, bids) = (pair.rest_key, side(&top_levels.asks), side(&top_levels.bids));
    Ok(success_response(format!(r#"{{"{key}":{{"asks":[{asks}],"bids":[{bids}]}}}}"#)))
}

async fn trades(State(shared): SharedState, Query(params): Query<Params>) -> Reply {
    let market = shared.market(Kraken);
    let index = pair_of(&params, market)?;
    let count = count_of(&params, TRADES_MAX)?.clamp(1, TRADES_MAX);
    let rows = match params.get("since").map(|since| since_ns(since)) {
        Some(None) => return Err(RequestError::Invalid("since")),
        Some(Some(since)) => {
            // Fetch one extra row, because the first row may be in the same microsecond as `since` and be filtered out.
            // At most one trade can be in that microsecond.
            let first = market.first_trade_at(index, since / 1_000);
            let rows = market.oldest_rows(index, first..u64::MAX, count + 1).into_iter();
            rows.filter(|row| row.trade.at_ns() > since).take(count as usize).collect()
        }
        None => market.newest_rows(index, 1..u64::MAX, count),
    };
    Ok(success_response(trade_page(&market.pair(index), &rows, params.get("since"))))
}

/// Formats a page of trades. Its cursor is the last trade's time in nanoseconds, and the next page has only later
/// trades, so pages never overlap.
fn trade_page(pair: &Pair, listed: &[TradeListRow], since: Option<&String>) -> String {
    let row = |TradeListRow { trade, has_bad_quantity }: &TradeListRow| {
        let price = rest_price(trade.price, trade.price_decimals);
        let qty = if *has_bad_quantity {
            BAD_QTY.into()
        } else {
            format_fixed(trade.qty, pair.qty_decimals)
        };
        let side = if trade.buy { 'b' } else { 's' };
        let kind = if trade.is_market_order { 'm' } else { 'l' };
        let (id, time) = (trade.id, format_seconds_f64(trade.at_ns()));
        format!(r#"["{price}","{qty}",{time},"{side}","{kind}","",{id}]"#)
    };
    let rows = listed.iter().map(row).collect::<Vec<_>>().join(",");
    let last = listed.last().map(|row| row.trade.at_ns().to_string());
    let cursor = last.as_ref().or(since).map_or("0", String::as_str);
    format!(r#"{{"{}":[{rows}],"last":"{cursor}"}}"#, pair.rest_key)
}

/// Formats a time as the nearest `f64` of seconds, which may round up to the next microsecond.
fn format_seconds_f64(ns: u64) -> String {
    format!("{:?}", (ns / 1_000_000_000) as f64 + (ns % 1_000_000_000) as f64 / 1e9)
}

/// Parses `since` into nanoseconds. Kraken accepts nanoseconds, or seconds with an optional fraction.
pub(super) fn since_ns(text: &str) -> Option<u64> {
    const LONGEST_SECONDS: usize = 11;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let number: u64 = whole.parse().ok()?;
    if whole.len() > LONGEST_SECONDS {
        return Some(number);
    }
    let digits: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    number.checked_mul(1_000_000_000)?.checked_add(digits.parse().ok()?)
}

pub(super) fn rest_price(price: i64, decimals: u8) -> String {
    let more = u32::from(REST_PRICE_DECIMALS.saturating_sub(decimals));
    format_fixed(price * 10i64.pow(more), REST_PRICE_DECIMALS.max(decimals))
}

pub(super) fn pair_of(params: &Params, market: &SimulatedMarket) -> Result<usize, RequestError> {
    let name = params.get("pair").ok_or(RequestError::Arguments)?;
    market.listed(PairName::KrakenRest(name)).ok_or(RequestError::UnknownPair)
}

fn count_of(params: &Params, default: u64) -> Result<u64, RequestError> {
    let count = params.get("count").map_or(Ok(default), |text| text.parse());
    count.map_err(|_| RequestError::Invalid("count"))
}

/// Returns an error response. Kraken always responds with 200 and reports failures in `error`.
pub fn error_response(error: &str) -> Response {
    json(format!(r#"{{"error":["{error}"]}}"#))
}

pub(super) fn success_response(result: String) -> Response {
    json(format!(r#"{{"error":[],"result":{result}}}"#))
}

fn json(body: String) -> Response {
    ([(CONTENT_TYPE, "application/json; charset=utf-8")], body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rounded_as_in_krakens_own_pages() {
        assert_eq!(format_seconds_f64(1_688_671_969_993_150_842), "1688671969.993151");
        assert_eq!(format_seconds_f64(1_761_000_035_982_277_754), "1761000035.9822779");
    }

    #[test]
    fn since_is_nanoseconds_or_seconds() {
        assert_eq!(since_ns("1688671969993150842"), Some(1_688_671_969_993_150_842));
        assert_eq!(since_ns("1688671969"), Some(1_688_671_969_000_000_000));
        assert_eq!(since_ns("1688671969.9931"), Some(1_688_671_969_993_100_000));
        assert_eq!(since_ns("0"), Some(0));
        assert_eq!(since_ns("soon"), None);
    }
}
