//! Binance's `ticker/24hr`, which states the turnover.

use super::spec::binance_pair_name;
use crate::fields::parse_json;
use crate::model::{PairStatus, Symbol};
use crate::tickers::{
    CountApi, DAY_MS, TickerApi, TradeCount, Turnovers, number, regular_names, rows_by_field,
};
use crate::venue::Channel;
use cryptorun_core::types::time::WallTime;
use serde_json::Value;
use std::collections::BTreeMap;

pub(super) const API: TickerApi = TickerApi {
    path: "/api/v3/ticker/24hr",
    names: |pairs, _| regular_names(pairs, ""),
    rows: |body| Ok(rows_by_field(parse_json(Channel::Instrument, body)?, "symbol")),
    turnover,
    correct_statuses: Some(mark_lasting_breaks),
    counts: Some(CountApi {
        names: |symbol| vec![binance_pair_name(symbol)],
        read: |row| {
            TradeCount::read(&row["count"], &row["lastId"], [&row["lastPrice"], &row["lastQty"]])
        },
        restarts_daily: false,
        counts_fills: true,
    }),
};

fn turnover(row: &Value, now: WallTime) -> Option<f64> {
    // A pair that no longer trades may keep the figures of its last day.
    let is_old = row["closeTime"].as_u64().is_some_and(|it| it < now.0.saturating_sub(DAY_MS));
    if is_old { Some(0.0) } else { number(&row["quoteVolume"]) }
}

/// Binance gives a delisted pair the status of a paused one, so a pause counts as a delisting after a day without
/// turnover.
fn mark_lasting_breaks(pairs: &mut BTreeMap<Symbol, PairStatus>, turnovers: &Turnovers) {
    for (symbol, status) in pairs {
        if *status == PairStatus::Suspended && turnovers.get(symbol).is_some_and(|it| *it == 0.0) {
            *status = PairStatus::Delisted;
        }
    }
}
