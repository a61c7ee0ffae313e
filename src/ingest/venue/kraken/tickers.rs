//! Kraken's `Ticker`. The turnover is the volume times the volume-weighted average price.

use super::rest::parse_rest_result;
use crate::tickers::{PairNames, TickerApi, TickerRows, product};
use crate::venue::{Channel, DecodeError};
use serde::Deserialize;

pub(super) const API: TickerApi = TickerApi {
    path: "/0/public/Ticker",
    names: |_, list| names(list),
    rows,
    // The first element of each list counts from midnight, and the second over 24 hours.
    turnover: |row, _| product(&row["v"][1], &row["p"][1]),
    correct_statuses: None,
};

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
