//! OKX's `tickers`, which state the turnover.

use super::parse_rest_response;
use crate::tickers::{TickerApi, number, regular_names, rows_by_field};
use crate::venue::Channel;

pub(super) const API: TickerApi = TickerApi {
    path: "/api/v5/market/tickers?instType=SPOT",
    names: |pairs, _| regular_names(pairs, "-"),
    rows: |body| Ok(rows_by_field(parse_rest_response(Channel::Instrument, body)?, "instId")),
    turnover: |row, _| number(&row["volCcy24h"]),
    correct_statuses: None,
    counts: None,
};
