//! Kraken's `Ticker`. The turnover is the volume times the volume-weighted average price.

use super::rest::parse_rest_result;
use super::spec::rest_asset;
use crate::model::Symbol;
use crate::tickers::{CountApi, PairNames, TickerApi, TickerRows, TradeCount, product};
use crate::venue::{Channel, DecodeError};
use serde::Deserialize;

pub(super) const API: TickerApi = TickerApi {
    path: "/0/public/Ticker",
    names: |_, list| names(list),
    rows,
    // The first element of each list counts from midnight, and the second over 24 hours.
    turnover: |row, _| product(&row["v"][1], &row["p"][1]),
    correct_statuses: None,
    counts: Some(CountApi {
        names: possible_names,
        read: |row| TradeCount::read(&row["t"][1], &row["t"][0], [&row["c"][0], &row["c"][1]]),
        restarts_daily: true,
        counts_fills: false,
    }),
};

/// The oldest pairs have a prefix before each asset: `X` for a coin, and `Z` for a national currency.
fn possible_names(symbol: &Symbol) -> Vec<String> {
    let (base, quote) = (rest_asset(symbol.base()), rest_asset(symbol.quote()));
    let prefixes = [("", ""), ("X", "Z"), ("X", "X"), ("Z", "Z"), ("", "Z")];
    prefixes.map(|(first, second)| format!("{first}{base}{second}{quote}")).into()
}

/// Reads the names from the list of pairs, because they are irregular, such as `XXBTZUSD` and `USDTZUSD`.
fn names(list: &[u8]) -> PairNames {
    #[derive(Deserialize)]
    struct ListedPair {
        wsname: String,
    }
    let rows = parse_rest_result(Channel::Instrument, list).into_iter().flatten();
    let named = rows.filter_map(|(name, row)| {
        Some((name, serde_json::from_str::<ListedPair>(row.get()).ok()?.wsname.parse().ok()?))
    });
    named.collect()
}

fn rows(body: &[u8]) -> Result<TickerRows, DecodeError> {
    let rows = parse_rest_result(Channel::Instrument, body)?.into_iter();
    Ok(rows.filter_map(|(name, row)| Some((name, serde_json::from_str(row.get()).ok()?))).collect())
}
