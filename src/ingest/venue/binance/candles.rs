//! Binance's `klines`, which reach back to a pair's listing.
//!
//! A row is `[time, open, high, low, close, volume, end, quote volume, trades, taker buy volume, ..]`.

use crate::candles::{
    CandleList, CandleOffer, CandleRequest, Row, SETTLE_US, VenueCandle, parse_rows,
};
use crate::model::Symbol;
use crate::venue::DecodeError;
use crate::venue::binance::binance_pair_name;

pub(super) const OFFER: CandleOffer = CandleOffer {
    intervals: &[1, 5, 15, 60, 240, 1_440],
    page_size: 1_000,
    is_newest_only: false,
    settle_us: SETTLE_US,
};

/// Omits `startTime`, so that a short list means that the venue has no earlier candle.
pub(super) fn path(symbol: &Symbol, request: &CandleRequest) -> String {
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

pub(super) fn decode(request: &CandleRequest, body: &[u8]) -> Result<CandleList, DecodeError> {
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
