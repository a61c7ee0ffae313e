//! The parts of Kraken's REST API that ingestion needs: trades after a given time, and the pairs' precision.
//!
//! REST uses its own pair names: `BTC/USD` is requested as `XBTUSD` and returned as `XXBTZUSD`.

use super::spec::{PAGE_SIZE, SPEC, is_tokenized, rest_name};
use cryptorun_core::types::market_time::Micros;
use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::decimal::SCALE_MAX;
use crate::fields::{FieldParser, parse_json};
use crate::model::{Instrument, Side, Symbol, Trade, VenueId};
use crate::rest::BodyErrors;
use crate::venue::{Channel, DecodeError, LATEST_TRADES_COUNT, TradeCursor, TradePage};
use crate::venue_time::unix_seconds_us;

pub(super) fn trades_path(symbol: &Symbol, since_us: Micros) -> String {
    // The venue's cursor is exclusive and in nanoseconds, and our time may be rounded up, so start slightly earlier.
    // Trades that are listed again are deduplicated by id.
    let since_ns =
        since_us.saturating_sub(SPEC.time_tolerance_us + Micros(1)).0.saturating_mul(1_000);
    trades_query(symbol, &format!("since={since_ns}&count={PAGE_SIZE}"))
}

pub(super) fn latest_trades_path(symbol: &Symbol) -> String {
    trades_query(symbol, &format!("count={LATEST_TRADES_COUNT}"))
}

fn trades_query(symbol: &Symbol, range: &str) -> String {
    let class = if is_tokenized(symbol) { "&asset_class=tokenized_asset" } else { "" };
    format!("/0/public/Trades?pair={}&{range}{class}", rest_name(symbol))
}

pub(super) const BODY_ERRORS: BodyErrors = BodyErrors {
    read: |body| match parse_rest_result(Channel::Trade, body) {
        Err(DecodeError::ErrorResponse { reason }) => Some(reason),
        _ => None,
    },
    rate_limits: &["EGeneral:Too many requests", "EAPI:Rate limit exceeded", "EService:Throttled"],
    of_the_request: &["EQuery:Unknown asset", "EGeneral:Invalid arguments"],
};

pub(super) fn instrument_path(symbol: &Symbol) -> String {
    let class = if is_tokenized(symbol) { "&aclass_base=tokenized_asset" } else { "" };
    format!("/0/public/AssetPairs?pair={}{class}", rest_name(symbol))
}

#[derive(Deserialize)]
struct RestEnvelope<'a> {
    #[serde(default)]
    error: Vec<String>,
    #[serde(borrow)]
    result: Option<BTreeMap<String, &'a RawValue>>,
}

/// One trade as REST lists it: `[price, volume, time, side (b or s), order type (m or l), misc, trade_id]`.
#[derive(Deserialize)]
struct Row<'a>(
    #[serde(borrow)] Cow<'a, str>,
    #[serde(borrow)] Cow<'a, str>,
    #[serde(borrow)] &'a RawValue,
    #[serde(borrow)] Cow<'a, str>,
    IgnoredAny,
    IgnoredAny,
    u64,
);

#[derive(Deserialize)]
struct PairRow<'a> {
    pair_decimals: u8,
    lot_decimals: u8,
    #[serde(borrow)]
    status: Option<Cow<'a, str>>,
    /// The pair's name with a slash. Some assets have their legacy code, such as `XBT`.
    #[serde(borrow)]
    wsname: Option<Cow<'a, str>>,
}

impl PairRow<'_> {
    /// Returns the instrument, or `None` if its precision exceeds [`SCALE_MAX`].
    fn instrument(&self, symbol: Symbol) -> Option<Instrument> {
        let status = super::pair_status(self.status.as_deref());
        let (price_scale, qty_scale) = (self.pair_decimals, self.lot_decimals);
        let fits = price_scale <= SCALE_MAX && qty_scale <= SCALE_MAX;
        fits.then_some(Instrument { symbol, price_scale, qty_scale, status })
    }
}

pub(super) fn decode_trades(
    instrument: &Instrument,
    body: &[u8],
) -> Result<TradePage, DecodeError> {
    let channel = Channel::Trade;
    let shape = |source| DecodeError::UnexpectedShape { channel, source };
    let malformed = |field| DecodeError::InvalidField {
        channel,
        symbol: Some(instrument.symbol.clone()),
        field,
    };

    let result = parse_rest_result(channel, body)?;
    let rows = result.iter().find(|(key, _)| *key != "last").ok_or_else(|| malformed("trades"))?.1;
    let rows: Vec<&RawValue> = serde_json::from_str(rows.get()).map_err(shape)?;
    let page = TradePage::read(&rows, PAGE_SIZE, |row| {
        parse_trade(instrument, &parse_json(channel, row)?)
    });

    let cursor = match result.get("last") {
        // `last` is usually a JSON string, but a number in some responses.
        Some(raw) => {
            raw.get().trim_matches('"').parse::<u64>().map_err(|_| malformed("last"))? / 1_000
        }
        None => 0,
    };
    // A full page may be followed by another; a short page is the current end of the list.
    let next = (rows.len() >= PAGE_SIZE).then_some(TradeCursor { at_us: Micros(cursor), id: None });
    Ok(TradePage { next, ..page })
}

fn parse_trade(instrument: &Instrument, row: &Row<'_>) -> Result<Trade, DecodeError> {
    let Row(price, qty, time, side, _, _, id) = row;
    let taker = match side.as_ref() {
        "b" => Some(Side::Buy),
        "s" => Some(Side::Sell),
        _ => None,
    };
    let fields = FieldParser { channel: Channel::Trade, instrument };
    fields.trade(VenueId::Kraken, *id, (price, qty), taker, unix_seconds_us(time.get()))
}

pub(super) fn decode_instrument(symbol: &Symbol, body: &[u8]) -> Result<Instrument, DecodeError> {
    let channel = Channel::Instrument;
    let malformed =
        |field| DecodeError::InvalidField { channel, symbol: Some(symbol.clone()), field };
    let result = parse_rest_result(channel, body)?;
    let raw = result.values().next().ok_or_else(|| malformed("pair"))?;
    let row: PairRow<'_> = serde_json::from_str(raw.get())
        .map_err(|source| DecodeError::UnexpectedShape { channel, source })?;
    row.instrument(symbol.clone()).ok_or_else(|| malformed("decimals"))
}

/// Decodes the list of pairs, skipping those without a valid `wsname` or precision.
pub(super) fn decode_pairs(body: &[u8]) -> Result<Vec<Instrument>, DecodeError> {
    let result = parse_rest_result(Channel::Instrument, body)?;
    let pair = |raw: &&RawValue| {
        let row: PairRow<'_> = serde_json::from_str(raw.get()).ok()?;
        row.instrument(row.wsname.as_deref()?.parse().ok()?)
    };
    Ok(result.values().filter_map(pair).collect())
}

pub(super) fn parse_rest_result(
    channel: Channel,
    body: &[u8],
) -> Result<BTreeMap<String, &RawValue>, DecodeError> {
    let envelope: RestEnvelope<'_> =
        serde_json::from_slice(body).map_err(|source| DecodeError::NotJson { source })?;
    // Each message begins with its severity: `E` for an error, `W` for a warning that accompanies a result.
    let (warnings, errors): (Vec<_>, Vec<_>) =
        envelope.error.into_iter().partition(|reason| reason.starts_with('W'));
    let short = |reason: &String| reason.chars().take(200).collect::<String>();
    if let Some(reason) = errors.first() {
        return Err(DecodeError::ErrorResponse { reason: short(reason) });
    }
    match (envelope.result, warnings.first()) {
        (Some(result), None) => Ok(result),
        (Some(result), Some(warning)) => {
            tracing::warn!(venue = VenueId::Kraken.as_str(), warning = short(warning), "warned");
            Ok(result)
        }
        (None, Some(warning)) => Err(DecodeError::ErrorResponse { reason: short(warning) }),
        (None, None) => Err(DecodeError::InvalidField { channel, symbol: None, field: "result" }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn btc() -> Instrument {
        crate::test_util::instrument("BTC/USD", 1)
    }

    #[test]
    fn a_page_of_trades_is_read_exactly() {
        let body = br#"{"error":[],"result":{"XXBTZUSD":[
            ["30243.40000","0.34507674",1688669597.8277369,"b","m","",61044952],
            ["30243.30000","0.00376960",1688669598.2804112,"s","l","",61044953]],
            "last":"1688669598280411233"}}"#;
        let page = decode_trades(&btc(), body).expect("a page");
        let [first, second] = page.trades.as_slice() else { panic!("two trades") };
        assert_eq!((first.id.0, first.price, first.qty), (61_044_952, 302_434, 34_507_674));
        assert_eq!((first.taker, first.at_us.0), (Side::Buy, 1_688_669_597_827_736));
        assert_eq!((second.id.0, second.taker), (61_044_953, Side::Sell));
        assert_eq!(page.next, None, "a short page is the last one so far");
    }

    #[test]
    fn pair_is_requested_by_its_legacy_name() {
        let path = trades_path(&btc().symbol, Micros(1_688_669_597_827_736));
        assert_eq!(path, "/0/public/Trades?pair=XBTUSD&since=1688669597827734000&count=1000");
    }

    #[test]
    fn tokenized_share_is_requested_with_its_asset_class() {
        let share: Symbol = "AAPLx/USD".parse().expect("a pair");
        assert_eq!(
            trades_path(&share, Micros(1)),
            "/0/public/Trades?pair=AAPLxUSD&since=0&count=1000&asset_class=tokenized_asset"
        );
        assert_eq!(
            instrument_path(&share),
            "/0/public/AssetPairs?pair=AAPLxUSD&aclass_base=tokenized_asset"
        );
        assert_eq!(instrument_path(&btc().symbol), "/0/public/AssetPairs?pair=XBTUSD");
    }

    #[test]
    fn warning_with_a_result_is_not_an_error() {
        let body = br#"{"error":["WGeneral:Deprecated"],"result":{"XXBTZUSD":
            {"pair_decimals":1,"lot_decimals":8,"status":"online"}}}"#;
        assert_eq!(decode_instrument(&btc().symbol, body).expect("a pair"), btc());
        for body in [
            br#"{"error":["WGeneral:Danger","EQuery:Unknown asset pair"],"result":{}}"#.as_slice(),
            br#"{"error":["WGeneral:Danger"]}"#,
        ] {
            let refused = decode_instrument(&btc().symbol, body);
            assert!(matches!(refused, Err(DecodeError::ErrorResponse { .. })), "{refused:?}");
        }
    }

    #[test]
    fn listed_pairs_get_their_canonical_names() {
        let body = br#"{"error":[],"result":{
            "XXBTZUSD":{"wsname":"XBT/USD","pair_decimals":1,"lot_decimals":8,"status":"online"},
            "XDGEUR":{"wsname":"XDG/EUR","pair_decimals":7,"lot_decimals":8,"status":"online"},
            "odd":{"pair_decimals":1,"lot_decimals":8}}}"#;
        let pairs = decode_pairs(body).expect("pairs");
        let names: Vec<&str> = pairs.iter().map(|pair| pair.symbol.as_str()).collect();
        assert_eq!(names, ["DOGE/EUR", "BTC/USD"]);
        assert_eq!(pairs[1], btc());
    }

    #[test]
    fn precision_and_errors_are_read() {
        let body = br#"{"error":[],"result":{"XXBTZUSD":
            {"altname":"XBTUSD","pair_decimals":1,"lot_decimals":8,"status":"online"}}}"#;
        assert_eq!(decode_instrument(&btc().symbol, body).expect("a pair"), btc());
        let refused = decode_trades(&btc(), br#"{"error":["EGeneral:Too many requests"]}"#);
        assert!(
            matches!(refused, Err(DecodeError::ErrorResponse { reason }) if reason.contains("many"))
        );
        assert!(decode_trades(&btc(), br#"{"error":[],"result":{"last":"1"}}"#).is_err());
        assert!(decode_trades(&btc(), b"<html>").is_err());
    }
}
