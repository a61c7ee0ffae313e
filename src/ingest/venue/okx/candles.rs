//! OKX's `history-candles`, which reach back some years.
//!
//! A row is `[time, open, high, low, close, volume, _, quote volume, is finished]`.

use super::parse_rest_response;
use super::spec::LIST_LAG_MAX_US;
use crate::candles::{CandleApi, CandleList, CandleRequest, Row, VenueCandle};
use crate::fields::format_dashed;
use crate::model::Symbol;
use crate::venue::{Channel, DecodeError};

pub(super) const API: CandleApi = CandleApi { path, decode };

fn path(symbol: &Symbol, request: &CandleRequest) -> String {
    let bar = match request.minutes {
        // The days of `1D` begin at midnight in Hong Kong.
        1_440 => "1Dutc".to_owned(),
        minutes @ 60.. => format!("{}H", minutes / 60),
        minutes => format!("{minutes}m"),
    };
    // Despite its name, `after` selects the candles before a time.
    let (product, end_ms) = (format_dashed(symbol), request.times_us.end / 1_000);
    let limit = request.count();
    format!(
        "/api/v5/market/history-candles?instId={product}&bar={bar}&after={end_ms}&limit={limit}"
    )
}

fn decode(request: &CandleRequest, body: &[u8], now_us: u64) -> Result<CandleList, DecodeError> {
    let (mut rows, mut finished_to_us) = (Vec::new(), 0);
    for row in parse_rest_response::<Row<'_>>(Channel::Trade, body)? {
        let candle = row.candle(1_000, [1, 2, 3, 4, 5])?;
        if row.integer(8)? == 1 {
            finished_to_us =
                finished_to_us.max(candle.open_us.saturating_add(request.interval_us()));
        }
        rows.push(VenueCandle { quote_volume: Some(row.decimal(7)?), ..candle });
    }
    let mut list = CandleList::ending_at(request, rows);
    let unfinished_us = list.rows.iter().map(|it| it.open_us).filter(|at| *at >= finished_to_us);
    let listed_to_us = finished_to_us.max(now_us.saturating_sub(LIST_LAG_MAX_US));
    list.complete_us.end = unfinished_us.min().unwrap_or(listed_to_us);
    Ok(list)
}
