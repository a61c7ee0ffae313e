//! The venues' own candles: what each venue offers, and what one response proves.
//!
//! Invariants:
//!  1. A page has only finished candles, by the venue's clock, and only candles with trades.
//!  2. A page covers a time only if the response shows that the time has no other candle.

use crate::decimal::parse_wide;
use crate::history::HistoryError;
use crate::model::{Source, Symbol, VenueId};
use crate::rest::RestResponse;
use crate::venue::DecodeError;
use cryptorun_core::types::time::WallTime;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::ops::Range;

pub(crate) const MINUTE_US: u64 = 60_000_000;
/// The time after its end that a candle may take to include its last trades.
pub(crate) const SETTLE_US: u64 = 3_000_000;

/// The candles that a venue's REST API has.
#[derive(Clone, Copy, Debug)]
pub struct CandleOffer {
    /// The intervals in minutes, as far as the tables store them.
    pub intervals: &'static [u64],
    /// The number of finished candles that one request can return.
    pub page_size: u64,
    /// Whether only the newest page of each interval is available.
    pub is_newest_only: bool,
    /// The time after its end from which a candle is final.
    pub settle_us: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CandleRequest {
    /// One of [`CandleOffer::intervals`].
    pub minutes: u64,
    /// Whole intervals, at most [`CandleOffer::page_size`].
    pub times_us: Range<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CandlePage {
    /// The candles within `covers_us`, oldest first.
    pub candles: Vec<VenueCandle>,
    /// The part of the requested times that has no other candle. It may be empty.
    pub covers_us: Range<u64>,
    /// The time before which the venue lists no candle of this interval, if that is after the requested start. Trades
    /// may have happened earlier.
    pub offered_from_us: Option<u64>,
}

/// A candle as the venue lists it. Prices and volumes are in units of 10^-18.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VenueCandle {
    pub open_us: u64,
    pub open: i128,
    pub high: i128,
    pub low: i128,
    pub close: i128,
    pub volume: i128,
    pub quote_volume: Option<i128>,
    pub trades: Option<u64>,
    pub taker_buy_volume: Option<i128>,
}

impl CandleOffer {
    pub fn of(venue: VenueId) -> Self {
        venue.spec().candle_offer
    }
}

/// How to request and read candles at a venue.
pub(crate) struct CandleApi {
    pub path: fn(&Symbol, &CandleRequest) -> String,
    /// Decodes a response's body, given the venue's time in microseconds.
    pub decode: fn(&CandleRequest, &[u8], u64) -> Result<CandleList, DecodeError>,
}

impl CandleRequest {
    pub(crate) fn interval_us(&self) -> u64 {
        self.minutes * MINUTE_US
    }

    pub(crate) fn count(&self) -> u64 {
        self.times_us.end.saturating_sub(self.times_us.start) / self.interval_us()
    }

    pub(crate) fn floor(&self, at_us: u64) -> u64 {
        at_us - at_us % self.interval_us()
    }
}

/// All rows of a response, including fillers and unfinished candles.
pub(crate) struct CandleList {
    pub rows: Vec<VenueCandle>,
    /// The times for which the list is complete and final, before the venue's clock is considered.
    pub complete_us: Range<u64>,
}

impl CandleList {
    /// Returns the list of a venue that responds with the newest candles before the requested end. Such a list says
    /// nothing about the time before its first row: the pair may be older than the venue's archive, or renamed.
    pub fn ending_at(request: &CandleRequest, rows: Vec<VenueCandle>) -> Self {
        let first_us = rows.iter().map(|it| it.open_us).min().unwrap_or(u64::MAX);
        Self { rows, complete_us: first_us..request.times_us.end }
    }
}

pub(crate) fn path(source: &Source, request: &CandleRequest) -> String {
    (source.venue.spec().candle_api.path)(&source.symbol, request)
}

/// Decodes a response whose time is the venue's. One unusable candle fails the page, which could not cover its time.
pub(crate) fn decode(
    venue: VenueId,
    request: &CandleRequest,
    response: &RestResponse,
) -> Result<CandlePage, HistoryError> {
    let now_us = response.at.0.saturating_mul(1_000);
    let CandleList { rows: mut candles, complete_us } =
        (venue.spec().candle_api.decode)(request, &response.body, now_us)?;
    let settled_us = request.floor(now_us.saturating_sub(CandleOffer::of(venue).settle_us));
    let end_us = request.times_us.end.min(request.floor(complete_us.end)).min(settled_us);
    let listed_from_us = request.floor(complete_us.start).min(end_us);
    let covers_us = listed_from_us.max(request.times_us.start).min(end_us)..end_us;
    candles.retain(|it| it.volume > 0 && covers_us.contains(&it.open_us));
    candles.sort_by_key(|it| it.open_us);
    candles.dedup();
    let mut previous_us = None;
    for it in &candles {
        let fault = match () {
            () if it.open_us != request.floor(it.open_us) => "it does not begin with an interval",
            () if previous_us.replace(it.open_us) == Some(it.open_us) => "it is listed twice",
            () if it.low == 0 || it.low > it.open.min(it.close) => {
                "its low is not the lowest price"
            }
            () if it.high < it.open.max(it.close) => "its high is not the highest price",
            () if it.taker_buy_volume > Some(it.volume) => "takers bought more than its volume",
            () => continue,
        };
        return Err(HistoryError::InvalidCandle { at: WallTime(it.open_us / 1_000), fault });
    }
    let offered_from_us = Some(listed_from_us).filter(|from| *from > request.times_us.start);
    Ok(CandlePage { candles, covers_us, offered_from_us })
}

/// One candle as a JSON array, whose numbers may be quoted.
#[derive(Deserialize)]
pub(crate) struct Row<'a>(#[serde(borrow)] Vec<&'a RawValue>);

impl Row<'_> {
    /// Reads the time from the first column, and open, high, low, close and volume from the given ones.
    pub fn candle(
        &self,
        time_unit_us: u64,
        columns: [usize; 5],
    ) -> Result<VenueCandle, DecodeError> {
        let [open, high, low, close, volume] = columns.map(|column| self.decimal(column));
        Ok(VenueCandle {
            open_us: self.integer(0)?.checked_mul(time_unit_us).ok_or_else(malformed)?,
            open: open?,
            high: high?,
            low: low?,
            close: close?,
            volume: volume?,
            ..VenueCandle::default()
        })
    }

    pub fn decimal(&self, column: usize) -> Result<i128, DecodeError> {
        parse_wide(self.text(column)?).ok_or_else(malformed)
    }

    pub fn integer(&self, column: usize) -> Result<u64, DecodeError> {
        self.text(column)?.parse().map_err(|_| malformed())
    }

    fn text(&self, column: usize) -> Result<&str, DecodeError> {
        Ok(self.0.get(column).ok_or_else(malformed)?.get().trim_matches('"'))
    }
}

pub(crate) fn parse_rows(json: &[u8]) -> Result<Vec<Row<'_>>, DecodeError> {
    serde_json::from_slice(json).map_err(|source| match source.is_data() {
        true => malformed(),
        false => DecodeError::NotJson { source },
    })
}

pub(crate) fn malformed() -> DecodeError {
    DecodeError::ErrorResponse { reason: "a list of candles in an unknown format".to_owned() }
}
