//! Kraken WebSocket v2 messages as text, in the field order the venue uses.

use crate::venue::book::{BookLevels, push_levels};
use crate::venue::pair::{Pair, push_fixed};
use crate::venue::profile::PairListingStatus;
use crate::venue::schedule::SimulatedTrade;
use crate::venue::stamp::rfc3339;
use serde_json::{Map, Value, json};

pub const HEARTBEAT: &str = r#"{"channel":"heartbeat"}"#;

pub fn system_status(is_in_maintenance: bool) -> &'static str {
    if is_in_maintenance { "maintenance" } else { "online" }
}

pub fn pair_status(listing_status: PairListingStatus) -> &'static str {
    match listing_status {
        PairListingStatus::Trading => "online",
        PairListingStatus::Suspended => "maintenance",
        PairListingStatus::Delisted | PairListingStatus::Absent => "delisted",
    }
}

pub fn status(connection: u64, is_in_maintenance: bool) -> String {
    let system = system_status(is_in_maintenance);
    format!(
        r#"{{"channel":"status","type":"update","data":[{{"version":"2.0.10","system":"{system}","api_version":"v2","connection_id":{connection}}}]}}"#
    )
}

pub fn book(pair: &Pair, kind: &str, window: &BookLevels, checksum: u32, at_us: u64) -> String {
    let mut out = String::with_capacity(160 + 48 * (window.bids.len() + window.asks.len()));
    out.push_str(r#"{"channel":"book","type":""#);
    out.push_str(kind);
    out.push_str(r#"","data":[{"symbol":""#);
    out.push_str(pair.symbol);
    out.push_str(r#"","bids":"#);
    push_levels(&mut out, pair, &window.bids);
    out.push_str(r#","asks":"#);
    push_levels(&mut out, pair, &window.asks);
    out.push_str(&format!(r#","checksum":{checksum}"#));
    out.push_str(r#","timestamp":""#);
    out.push_str(&rfc3339(at_us));
    out.push_str("\"}]}");
    out
}

pub fn trades(pair: &Pair, kind: &str, trades: &[SimulatedTrade]) -> String {
    let mut out = String::with_capacity(64 + 160 * trades.len());
    out.push_str(r#"{"channel":"trade","type":""#);
    out.push_str(kind);
    out.push_str(r#"","data":["#);
    for (index, trade) in trades.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        out.push_str(r#"{"symbol":""#);
        out.push_str(pair.symbol);
        out.push_str(if trade.buy {
            r#"","side":"buy","price":"#
        } else {
            r#"","side":"sell","price":"#
        });
        push_fixed(&mut out, trade.price, trade.price_decimals);
        out.push_str(r#","qty":"#);
        push_fixed(&mut out, trade.qty, pair.qty_decimals);
        out.push_str(if trade.market {
            r#","ord_type":"market""#
        } else {
            r#","ord_type":"limit""#
        });
        out.push_str(r#","trade_id":"#);
        out.push_str(&trade.id.to_string());
        out.push_str(r#","timestamp":""#);
        out.push_str(&rfc3339(trade.at_us));
        out.push_str("\"}");
    }
    out.push_str("]}");
    out
}

pub fn instruments(kind: &str, listing: &[(Pair, PairListingStatus)]) -> String {
    let unit = |decimals: u8| {
        let mut text = String::new();
        push_fixed(&mut text, 1, decimals);
        text
    };
    let mut assets: Vec<String> = Vec::new();
    let mut pairs: Vec<String> = Vec::new();
    for (name, precision, display) in [("USD", 4, 2), ("BTC", 10, 5), ("ETH", 10, 5)] {
        assets.push(format!(
            r#"{{"id":"{name}","status":"enabled","precision":{precision},"precision_display":{display},"borrowable":true,"collateral_value":1.00,"margin_rate":0.020000}}"#
        ));
    }
    for (pair, listing_status) in listing {
        pairs.push(format!(
            r#"{{"symbol":"{}","base":"{}","quote":"{}","status":"{}","qty_precision":{},"qty_increment":{},"price_precision":{},"cost_precision":5,"marginable":false,"has_index":true,"cost_min":0.5,"tick_size":{},"price_increment":{},"qty_min":{}}}"#,
            pair.symbol,
            pair.base,
            pair.quote,
            pair_status(*listing_status),
            pair.qty_decimals,
            unit(pair.qty_decimals),
            pair.price_decimals,
            unit(pair.price_decimals),
            unit(pair.price_decimals),
            pair.qty_min,
        ));
    }
    format!(
        r#"{{"channel":"instrument","type":"{kind}","data":{{"assets":[{}],"pairs":[{}]}}}}"#,
        assets.join(","),
        pairs.join(",")
    )
}

/// The fields that every Kraken response has in addition to its content.
#[derive(Clone, Debug)]
pub struct Envelope {
    pub req_id: Option<u64>,
    pub in_us: u64,
    pub out_us: u64,
}

impl Envelope {
    pub fn accepted(&self, method: &str, result: Value) -> String {
        self.wrap(json!({ "method": method, "result": result, "success": true }))
    }

    pub fn refused(&self, method: &str, symbol: Option<&str>, error: &str) -> String {
        let mut response = json!({ "error": error, "method": method, "success": false });
        if let Some(symbol) = symbol {
            response["symbol"] = symbol.into();
        }
        self.wrap(response)
    }

    pub fn pong(&self) -> String {
        self.wrap(json!({ "method": "pong" }))
    }

    fn wrap(&self, response: Value) -> String {
        let mut response = match response {
            Value::Object(response) => response,
            other => Map::from_iter([("result".to_string(), other)]),
        };
        response.insert("time_in".into(), rfc3339(self.in_us).into());
        response.insert("time_out".into(), rfc3339(self.out_us).into());
        if let Some(req_id) = self.req_id {
            response.insert("req_id".into(), req_id.into());
        }
        Value::Object(response).to_string()
    }
}
