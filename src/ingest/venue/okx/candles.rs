//! OKX's `history-candles`, which reach back some years.
//!
//! A row is `[time, open, high, low, close, volume, _, quote volume, is finished]`.

use super::parse_rest_response;
use crate::candles::{CandleApi, CandleRequest, Row, VenueCandle};
use crate::fields::format_dashed;
use crate::model::Symbol;
use crate::venue::{Channel, DecodeError};
use cryptorun_core::types::market_time::Micros;

pub(super) const API: CandleApi = CandleApi {
    path,
    rows: |body| parse_rest_response(Channel::Trade, body),
    time_unit_us: Micros(1_000),
    candle,
    finished_column: Some(8),
};

fn path(symbol: &Symbol, request: &CandleRequest) -> String {
    let bar = match request.minutes {
        // The days of `1D` begin at midnight in Hong Kong.
        1_440 => "1Dutc".to_owned(),
        minutes @ 60.. => format!("{}H", minutes / 60),
        minutes => format!("{minutes}m"),
    };
    // Despite its name, `after` selects the candles before a time.
    let (product, end_ms) = (format_dashed(symbol), request.times_us.end.wall().0);
    let limit = request.count();
    format!(
        "/api/v5/market/history-candles?instId={product}&bar={bar}&after={end_ms}&limit={limit}"
    )
}

fn candle(row: &Row<'_>) -> Result<VenueCandle, DecodeError> {
    Ok(VenueCandle { quote_volume: Some(row.decimal(7)?), ..row.candle([1, 2, 3, 4, 5])? })
}
