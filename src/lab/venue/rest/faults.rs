//! Makes REST responses late, cached, empty or partly wrong.

use crate::protocol::{Exchange, RestFault, RestRoute};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// One row in this many is odd.
const ODD_EVERY: u64 = 7;

tokio::task_local! {
    /// The lag of the request that this task serves. The market reads it, so that no route needs to know of it.
    pub static LAG: Lag;
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Lag {
    pub all_us: u64,
    /// The lag of the tickers of every second pair.
    pub frozen_us: u64,
}

impl Lag {
    pub fn current() -> Self {
        LAG.try_with(|it| *it).unwrap_or_default()
    }
}

pub fn route_of(path: &str) -> Option<RestRoute> {
    Some(match path.rsplit('/').next()? {
        "Trades" | "aggTrades" | "trades" | "history-trades" => RestRoute::Trades,
        "OHLC" | "klines" | "candles" | "history-candles" => RestRoute::Candles,
        "Ticker" | "24hr" | "stats" | "tickers" => RestRoute::Tickers,
        _ => return None,
    })
}

/// Returns the body with its rows changed, and all others as they were written. `request` shifts which rows are odd.
pub fn change_rows(body: &str, kind: RestFault, route: RestRoute, request: u64) -> String {
    let change = |(place, row): (u64, &str)| match (kind, (place + request) % ODD_EVERY) {
        (RestFault::Empty, _) => None,
        (RestFault::Odd, 0) => odd_row(row, route, (place + request) / ODD_EVERY),
        (RestFault::FallingCounts, 0) => with_lower_count(row).or(Some(row.to_owned())),
        _ => Some(row.to_owned()),
    };
    if let Ok(rows) = serde_json::from_str::<Vec<&RawValue>>(body) {
        let rows: Vec<String> =
            (0..).zip(rows.iter().map(|it| it.get())).filter_map(change).collect();
        return format!("[{}]", rows.join(","));
    }
    let Ok(fields) = serde_json::from_str::<BTreeMap<String, &RawValue>>(body) else {
        return body.to_owned();
    };
    let is_envelope =
        route != RestRoute::Tickers || fields.contains_key("error") || fields.contains_key("code");
    let field = |(place, (name, value)): (u64, (&String, &&RawValue))| {
        let text = match name.as_str() {
            "error" => value.get().to_owned(),
            _ if is_envelope => change_rows(value.get(), kind, route, request),
            _ => change((place, value.get()))?,
        };
        Some(format!("{}:{text}", Value::from(name.as_str())))
    };
    format!("{{{}}}", (0..).zip(&fields).filter_map(field).collect::<Vec<_>>().join(","))
}

/// Returns the error that a fault makes a venue send with status 200.
pub fn error_body(kind: RestFault, exchange: Exchange) -> Option<Value> {
    Some(match (kind, exchange) {
        (RestFault::LimitInBody, Exchange::Kraken) => {
            json!({ "error": ["EService: Throttled: 1735689600"] })
        }
        (RestFault::LimitInBody, Exchange::Okx) => {
            json!({ "code": "50011", "msg": "Too Many Requests", "data": [] })
        }
        (RestFault::ErrorInBody, Exchange::Kraken) => json!({ "error": ["EGeneral:Slow down"] }),
        (RestFault::ErrorInBody, Exchange::Okx) => {
            json!({ "code": "59999", "msg": "Slow down", "data": [] })
        }
        _ => return None,
    })
}

fn with_lower_count(ticker: &str) -> Option<String> {
    let mut value: Value = serde_json::from_str(ticker).ok()?;
    let count = value.pointer_mut("/t/0")?;
    *count = count.as_u64()?.saturating_sub(2).into();
    Some(value.to_string())
}

fn odd_row(row: &str, route: RestRoute, turn: u64) -> Option<String> {
    let mut value: Value = serde_json::from_str(row).ok()?;
    let pointers: &[&str] = match (route, turn % 3) {
        (RestRoute::Trades, _) | (_, 0) => return Some(r#""?""#.to_owned()),
        (_, 1) => return None,
        (RestRoute::Candles, _) => &["/0"],
        (RestRoute::Tickers, _) => &["/t/0", "/lastId"],
    };
    for pointer in pointers {
        if let Some(field) = value.pointer_mut(pointer) {
            let number = field.as_i64().or_else(|| field.as_str()?.parse().ok())?;
            *field = (number + 3).into();
        }
    }
    Some(value.to_string())
}
