//! Kraken WebSocket v2 messages as text, in the field order the venue uses.

use crate::venue::book::{BookLevels, PriceAndQuantity};
use crate::venue::pair::{Pair, format_fixed};
use crate::venue::profile::PairListingStatus;
use crate::venue::schedule::SimulatedTrade;
use crate::venue::stamp::rfc3339;
use serde_json::{Value, json};

pub const HEARTBEAT: &str = r#"{"channel":"heartbeat"}"#;

pub fn pair_status(listing_status: PairListingStatus) -> &'static str {
    match listing_status {
        PairListingStatus::Trading => "online",
        PairListingStatus::Suspended => "maintenance",
        PairListingStatus::Delisted | PairListingStatus::Absent => "delisted",
    }
}

pub fn status(connection: u64, system: &str) -> String {
    format!(
        r#"{{"channel":"status","type":"update","data":[{{"version":"2.0.10","system":"{system}","api_version":"v2","connection_id":{connection}}}]}}"#
    )
}

pub fn book(pair: &Pair, kind: &str, window: &BookLevels, checksum: u32, at_us: u64) -> String {
    let (symbol, time) = (pair.symbol, rfc3339(at_us));
    let side = |levels: &[PriceAndQuantity]| {
        let level = |&(price, qty): &PriceAndQuantity| {
            let price = format_fixed(price, pair.price_decimals);
            format!(r#"{{"price":{price},"qty":{}}}"#, format_fixed(qty, pair.qty_decimals))
        };
        levels.iter().map(level).collect::<Vec<_>>().join(",")
    };
    let (bids, asks) = (side(&window.bids), side(&window.asks));
    format!(
        r#"{{"channel":"book","type":"{kind}","data":[{{"symbol":"{symbol}","bids":[{bids}],"asks":[{asks}],"checksum":{checksum},"timestamp":"{time}"}}]}}"#
    )
}

pub fn trades(pair: &Pair, kind: &str, trades: &[SimulatedTrade]) -> String {
    let row = |trade: &SimulatedTrade| {
        let (symbol, id, time) = (pair.symbol, trade.id, rfc3339(trade.at_us));
        let price = format_fixed(trade.price, trade.price_decimals);
        let qty = format_fixed(trade.qty, pair.qty_decimals);
        let side = if trade.buy { "buy" } else { "sell" };
        let order = if trade.is_market_order { "market" } else { "limit" };
        format!(
            r#"{{"symbol":"{symbol}","side":"{side}","price":{price},"qty":{qty},"ord_type":"{order}","trade_id":{id},"timestamp":"{time}"}}"#
        )
    };
    let rows = trades.iter().map(row).collect::<Vec<_>>().join(",");
    format!(r#"{{"channel":"trade","type":"{kind}","data":[{rows}]}}"#)
}

pub fn instruments(kind: &str, listing: &[(Pair, PairListingStatus)]) -> String {
    let unit = |decimals| format_fixed(1, decimals);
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
    pub received_at_us: u64,
    pub sent_at_us: u64,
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

    fn wrap(&self, mut response: Value) -> String {
        response["time_in"] = rfc3339(self.received_at_us).into();
        response["time_out"] = rfc3339(self.sent_at_us).into();
        if let Some(req_id) = self.req_id {
            response["req_id"] = req_id.into();
        }
        response.to_string()
    }
}
