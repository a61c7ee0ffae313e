//! A venue's pairs with their status, their turnover over the last 24 hours and their counts of trades.

use crate::decimal::parse_wide;
use crate::history::HistoryError;
use crate::model::{Instrument, PairStatus, Symbol, VenueId};
use crate::rest::{RestClient, RestResponse};
use crate::venue::DecodeError;
use cryptorun_core::types::time::WallTime;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const DAY_MS: u64 = 24 * 3_600_000;

/// The turnover of each pair over the last 24 hours, in its quote currency.
pub type Turnovers = BTreeMap<Symbol, f64>;

/// The pairs of one venue.
#[derive(Debug)]
pub struct VenueMarket {
    pub pairs: BTreeMap<Symbol, PairStatus>,
    /// `None` if it was not requested. It comes from a second response, so it may have other pairs than `pairs`.
    pub turnovers: Option<Result<Turnovers, HistoryError>>,
}

impl VenueMarket {
    pub fn into_trading_pairs(self) -> BTreeSet<Symbol> {
        let pairs = self.pairs.into_iter();
        pairs.filter_map(|(pair, it)| (it == PairStatus::Trading).then_some(pair)).collect()
    }
}

/// Names the quote currencies of `pairs` with their counts, the most common first, as in `USDC (227), USDT (14)`.
pub fn describe_quotes<'a>(pairs: impl Iterator<Item = &'a Symbol>) -> String {
    const NAMED_MAX: usize = 5;
    let mut counts = BTreeMap::<&str, usize>::new();
    pairs.for_each(|it| *counts.entry(it.quote()).or_default() += 1);
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let named = counts.iter().take(NAMED_MAX).map(|(quote, count)| format!("{quote} ({count})"));
    named.collect::<Vec<_>>().join(", ")
}

/// The listed pairs by the names that the venue's tickers have.
pub(crate) type PairNames = BTreeMap<String, Symbol>;
/// Each ticker with its pair's name at the venue.
pub(crate) type TickerRows = Vec<(String, Value)>;
type Statuses = BTreeMap<Symbol, PairStatus>;

/// How to request and read the tickers of all pairs at a venue.
pub(crate) struct TickerApi {
    pub path: &'static str,
    /// Names the listed pairs. The second argument is the response that listed them.
    pub names: fn(&Statuses, &[u8]) -> PairNames,
    pub rows: fn(&[u8]) -> Result<TickerRows, DecodeError>,
    /// Reads a ticker's turnover, given the time of the response.
    pub turnover: fn(&Value, WallTime) -> Option<f64>,
    /// Corrects the statuses that the list of pairs leaves ambiguous.
    pub correct_statuses: Option<fn(&mut Statuses, &Turnovers)>,
    /// `None` if the tickers have neither a count of trades nor the last id.
    pub counts: Option<CountApi>,
}

/// How to read the counts of trades in a venue's tickers.
pub(crate) struct CountApi {
    /// Returns the names that a pair's ticker may have, the most likely first.
    pub names: fn(&Symbol) -> Vec<String>,
    pub read: fn(&Value) -> Option<TradeCount>,
    /// Whether the count starts from zero at midnight UTC.
    pub restarts_daily: bool,
    /// Whether it counts single fills, several of which may form one trade.
    pub counts_fills: bool,
}

/// A ticker's statement about the trades of its pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TradeCount {
    /// `count` grows by one with each fill. The price and the quantity are those of the last one, in units of 10^-18.
    Counted {
        count: u64,
        price: i128,
        qty: i128,
    },
    NoneForADay,
}

impl TradeCount {
    pub(crate) fn read(in_a_day: &Value, count: &Value, [price, qty]: [&Value; 2]) -> Option<Self> {
        if in_a_day.as_u64()? == 0 {
            return Some(Self::NoneForADay);
        }
        let (price, qty) = (parse_wide(price.as_str()?)?, parse_wide(qty.as_str()?)?);
        Some(Self::Counted { count: count.as_u64()?, price, qty })
    }
}

/// Reads the counts of `symbols` from the tickers of all pairs. A pair without a readable row is omitted.
pub(crate) fn decode_counts<'a>(
    venue: VenueId,
    body: &[u8],
    symbols: impl Iterator<Item = &'a Symbol>,
) -> Result<BTreeMap<Symbol, TradeCount>, DecodeError> {
    let api = &venue.spec().ticker_api;
    let Some(counts) = &api.counts else { return Ok(BTreeMap::new()) };
    let rows = BTreeMap::from_iter((api.rows)(body)?);
    let count = |symbol: &Symbol| {
        let row = (counts.names)(symbol).iter().find_map(|name| rows.get(name))?;
        Some((symbol.clone(), (counts.read)(row)?))
    };
    Ok(symbols.filter_map(count).collect())
}

/// Builds a venue's market from its list of pairs, and requests the turnovers if `with_turnover` is set.
pub(crate) async fn read_market(
    rest: &RestClient,
    venue: VenueId,
    (instruments, list): (Vec<Instrument>, &[u8]),
    with_turnover: bool,
) -> VenueMarket {
    let mut pairs: BTreeMap<_, _> =
        instruments.into_iter().map(|it| (it.symbol, it.status)).collect();
    if !with_turnover {
        return VenueMarket { pairs, turnovers: None };
    }
    let api = &venue.spec().ticker_api;
    let response = rest.cached_listing(api.path).await.map_err(HistoryError::from);
    let turnovers = response.and_then(|it| Ok(decode(api, &it, &(api.names)(&pairs, list))?));
    if let (Some(correct), Ok(turnovers)) = (api.correct_statuses, &turnovers) {
        correct(&mut pairs, turnovers);
    }
    VenueMarket { pairs, turnovers: Some(turnovers) }
}

/// Decodes the tickers of all pairs. A pair whose row is unreadable is omitted, so its turnover is unknown, not zero.
pub(crate) fn decode(
    api: &TickerApi,
    RestResponse { body, at }: &RestResponse,
    names: &PairNames,
) -> Result<Turnovers, DecodeError> {
    let mut turnovers = Turnovers::new();
    for (name, row) in (api.rows)(body)? {
        let Some(turnover) = (api.turnover)(&row, *at).filter(|it| it.is_finite()) else {
            continue;
        };
        match (names.get(&name), name.parse()) {
            (Some(listed), _) => drop(turnovers.insert(listed.clone(), turnover)),
            // A ticker of a pair that the list lacks shows that the list is incomplete.
            (None, Ok(unlisted)) => drop(turnovers.entry(unlisted).or_insert(turnover)),
            (None, Err(_)) => {}
        }
    }
    Ok(turnovers)
}

/// Names each pair by its two assets with `separator` between them.
pub(crate) fn regular_names(pairs: &Statuses, separator: &str) -> PairNames {
    pairs.keys().map(|it| (it.as_str().replace('/', separator), it.clone())).collect()
}

pub(crate) fn rows_by_field(rows: Vec<Value>, field: &str) -> TickerRows {
    rows.into_iter().filter_map(|row| Some((row[field].as_str()?.to_owned(), row))).collect()
}

pub(crate) fn product(volume: &Value, price: &Value) -> Option<f64> {
    match number(volume)? {
        0.0 => Some(0.0), // A pair without trades may have no price.
        volume => Some(volume * number(price)?),
    }
}

pub(crate) fn number(value: &Value) -> Option<f64> {
    let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
    number.filter(|it| *it >= 0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: WallTime = WallTime(10 * DAY_MS);

    fn pairs(names: &[&str], status: PairStatus) -> BTreeMap<Symbol, PairStatus> {
        names.iter().map(|it| (it.parse().unwrap(), status)).collect()
    }

    fn turnovers(
        venue: VenueId,
        listed: &[&str],
        list: &str,
        body: &str,
    ) -> Result<String, DecodeError> {
        let api = &venue.spec().ticker_api;
        let names = (api.names)(&pairs(listed, PairStatus::Trading), list.as_bytes());
        let all = decode(api, &RestResponse { body: body.to_owned().into(), at: NOW }, &names)?;
        Ok(all.iter().map(|(symbol, it)| format!("{symbol}={it}")).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn kraken_turnover_covers_24_hours_under_the_canonical_name() {
        let list = r#"{"error":[],"result":{"XXBTZUSD":{"wsname":"XBT/USD"},"USDTZUSD":{"wsname":"USDT/USD"},
            "XDGUSD":{"wsname":"XDG/USD"}}}"#;
        let body = r#"{"error":[],"result":{"XXBTZUSD":{"v":["1","20.5"],"p":["9","30000.0"]},
            "USDTZUSD":{"v":["1","400"],"p":["1","1.0"]},"XDGUSD":{"v":["0"],"p":[]},
            "SOLUSD":{"v":["0","0.0"],"p":["0","0"]}}}"#;
        let found = turnovers(VenueId::Kraken, &[], list, body).unwrap();
        assert_eq!(found, "BTC/USD=615000 SOL/USD=0 USDT/USD=400");
    }

    #[test]
    fn binance_names_come_from_the_list_and_old_figures_count_as_zero() {
        let body = r#"[{"symbol":"BTCTUSD","quoteVolume":"12.5","closeTime":864000000},
            {"symbol":"OLDUSDT","quoteVolume":"99","closeTime":1000},{"symbol":"ETHUSDT","quoteVolume":"NaN"}]"#;
        let found = turnovers(VenueId::Binance, &["BTC/TUSD", "OLD/USDT", "ETH/USDT"], "", body);
        assert_eq!(found.unwrap(), "BTC/TUSD=12.5 OLD/USDT=0");
    }

    #[test]
    fn pause_at_binance_is_a_delisting_only_after_a_day_without_turnover() {
        let mut listed = pairs(&["NEW/USDT", "OLD/USDT", "UNKNOWN/USDT"], PairStatus::Suspended);
        let known = listed.keys().cloned().zip([5.0, 0.0]).collect();
        VenueId::Binance.spec().ticker_api.correct_statuses.unwrap()(&mut listed, &known);
        let expected = [PairStatus::Suspended, PairStatus::Delisted, PairStatus::Suspended];
        assert!(listed.into_values().eq(expected));
    }

    #[test]
    fn coinbase_and_okx_turnovers_are_in_the_quote_currency() {
        let body = r#"{"ETH-BTC":{"stats_30day":{"volume":"900"},"stats_24hour":{"volume":"64","last":"0.0625"}},
            "NEW-USD":{"stats_24hour":{"volume":"0","last":null}},"ODD-USD":{"stats_24hour":null}}"#;
        let found = turnovers(VenueId::Coinbase, &["ETH/BTC", "NEW/USD"], "", body);
        assert_eq!(found.unwrap(), "ETH/BTC=4 NEW/USD=0");
        let body = r#"{"code":"0","data":[{"instId":"BTC-USDT","vol24h":"2","volCcy24h":"60000.5"},
            {"instId":"NEW-USDT","volCcy24h":""}]}"#;
        assert_eq!(turnovers(VenueId::Okx, &["BTC/USDT"], "", body).unwrap(), "BTC/USDT=60000.5");
    }

    #[test]
    fn errors_and_cut_responses_are_not_empty_markets() {
        for (venue, body) in [
            (VenueId::Kraken, r#"{"error":["EService:Unavailable"]}"#),
            (VenueId::Binance, r#"[{"symbol":"BTCUSDT","quoteVol"#),
            (VenueId::Coinbase, "<html>"),
            (VenueId::Okx, r#"{"code":"50001","msg":"unavailable","data":[]}"#),
        ] {
            assert!(turnovers(venue, &[], "", body).is_err(), "{venue}");
        }
    }
}
