//! Coinbase's `stats`. The turnover is the volume times the last price.

use crate::fields::parse_json;
use crate::tickers::{TickerApi, product, regular_names};
use crate::venue::Channel;
use std::collections::BTreeMap;

pub(super) const API: TickerApi = TickerApi {
    path: "/products/stats",
    names: |pairs, _| regular_names(pairs, "-"),
    rows: |body| Ok(parse_json::<BTreeMap<_, _>>(Channel::Instrument, body)?.into_iter().collect()),
    turnover: |row, _| product(&row["stats_24hour"]["volume"], &row["stats_24hour"]["last"]),
    correct_statuses: None,
    counts: None,
};
