//! Binance's `klines`, which reach back to a pair's listing.
//!
//! A row is `[time, open, high, low, close, volume, end, quote volume, trades, taker buy volume, ..]`.

use super::spec::binance_pair_name;
use crate::candles::{CandleApi, CandleList, CandleRequest, Row, VenueCandle, parse_rows};
use crate::model::Symbol;
use crate::venue::DecodeError;

pub(super) const API: CandleApi = CandleApi { path, decode };

/// Omits `startTime`, so that a short list means that the venue has no earlier candle.
fn path(symbol: &Symbol, request: &CandleRequest) -> String {
    let interval = match request.minutes {
        1_440 => "1d".to_owned(),
        minutes @ 60.. => format!("{}h", minutes / 60),
        minutes => format!("{minutes}m"),
    };
    let (pair, last_ms) =
        (binance_pair_name(symbol), request.times_us.end.saturating_sub(1) / 1_000);
    let limit = request.count();
    format!("/api/v3/klines?symbol={pair}&interval={interval}&endTime={last_ms}&limit={limit}")
}

fn decode(request: &CandleRequest, body: &[u8], _now_us: u64) -> Result<CandleList, DecodeError> {
    let candle = |row: &Row<'_>| {
        Ok(VenueCandle {
            quote_volume: Some(row.decimal(7)?),
            trades: Some(row.integer(8)?),
            taker_buy_volume: Some(row.decimal(9)?),
            ..row.candle(1_000, [1, 2, 3, 4, 5])?
        })
    };
    let rows = parse_rows(body)?.iter().map(candle).collect::<Result<_, DecodeError>>()?;
    Ok(CandleList::ending_at(request, rows))
}
