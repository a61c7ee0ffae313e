//! The venues' own candles: what each venue offers, and what one response lists.
//!
//! Invariants:
//!  1. A page has only final candles, and only candles with trades.
//!  2. A page covers a time without a candle only if there is evidence that it had no trades (`evidence.rs`).
//!  3. An unusable row costs only its own interval.

mod evidence;

pub(crate) use evidence::{OtherCandles, PageDraft, is_same_volume};

use crate::decimal::parse_wide;
use crate::ids::MinuteSet;
use crate::model::{Source, Symbol, VenueId};
use crate::rest::RestResponse;
use crate::venue::DecodeError;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::ops::Range;

/// The time after its end that a candle may take to include its last trades.
pub(crate) const SETTLE_US: Micros = Micros::secs(3);
/// A list may be this far behind the market. A newer candle is final only if the list continues after it.
const LATE_MAX_US: Micros = Micros::HOUR;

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
    pub settle_us: Micros,
    /// Whether an interval without trades has a row too.
    pub lists_quiet_intervals: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CandleRequest {
    /// One of [`CandleOffer::intervals`].
    pub minutes: u64,
    /// Whole intervals, at most [`CandleOffer::page_size`].
    pub times_us: Range<Micros>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CandlePage {
    /// The candles within `covered_minutes`, oldest first.
    pub candles: Vec<VenueCandle>,
    /// The requested minutes since 1970 that have no other candle.
    pub covered_minutes: MinuteSet,
    /// The time before which the venue lists no candle of this interval, if that is after the requested start. Trades
    /// may have happened earlier.
    pub offered_from_us: Option<Micros>,
    /// The first requested candle that was left out as unusable.
    pub unusable: Option<UnusableCandle>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the venue's candle at {at} is unusable: {fault}")]
pub struct UnusableCandle {
    pub at: WallTime,
    pub fault: &'static str,
}

/// A candle as the venue lists it. Prices and volumes are in units of 10^-18.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VenueCandle {
    pub open_us: Micros,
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

    /// Returns the longer interval whose volume shows whether a list of `minutes` lacks a candle.
    pub fn checking_interval(minutes: u64) -> Option<u64> {
        [60, 1_440].into_iter().find(|longer| *longer > minutes)
    }
}

/// How to request and read candles at a venue.
pub(crate) struct CandleApi {
    pub path: fn(&Symbol, &CandleRequest) -> String,
    /// Splits a response's body into its rows.
    pub rows: fn(&[u8]) -> Result<Vec<&RawValue>, DecodeError>,
    /// The unit of a row's first column, which is its time.
    pub time_unit_us: Micros,
    /// Reads a row's other columns.
    pub candle: fn(&Row<'_>) -> Result<VenueCandle, DecodeError>,
    /// The column that is 1 for a finished candle, if the venue has one.
    pub finished_column: Option<usize>,
}

impl CandleRequest {
    pub(crate) fn interval_us(&self) -> Micros {
        self.minutes * Micros::MINUTE
    }

    pub(crate) fn count(&self) -> u64 {
        self.times_us.end.saturating_sub(self.times_us.start) / self.interval_us()
    }

    pub(crate) fn floor(&self, at_us: Micros) -> Micros {
        at_us - at_us % self.interval_us()
    }

    /// Adds evidence to the request, as far as one page has room: whole checking intervals, and a later candle.
    pub(crate) fn widened(&self, offer: &CandleOffer, now_us: Micros) -> Self {
        let (Range { start, end }, one) = (self.times_us.clone(), self.interval_us());
        let step =
            CandleOffer::checking_interval(self.minutes).map_or(one, |it| it * Micros::MINUTE);
        let (whole_start, whole_end) = (start - start % step, end.next_multiple_of(step));
        let latest_end = end.max(self.floor(now_us)) + one;
        let wider = [(whole_start, whole_end + one), (whole_start, whole_end), (start, end + one)];
        let request = |(start, end): (Micros, Micros)| Self {
            minutes: self.minutes,
            times_us: start..end.min(latest_end),
        };
        let fitting = wider.into_iter().map(request).find(|it| it.count() <= offer.page_size);
        fitting.unwrap_or_else(|| self.clone())
    }
}

/// The rows of one response, by the start of their interval.
pub(crate) struct CandleList {
    pub request: CandleRequest,
    /// The candles that will not change, including those without trades.
    pub finished: BTreeMap<Micros, VenueCandle>,
    /// The candles that may still change: the unfinished one, or the last of a list that may be late.
    pub unfinished: BTreeMap<Micros, VenueCandle>,
    pub unusable: BTreeMap<Micros, &'static str>,
    /// The number of rows without a readable time.
    pub undated_rows: usize,
    /// The starts of the first and the last listed interval.
    pub listed_us: Option<(Micros, Micros)>,
    /// The end of the last interval that has settled by the venue's clock.
    pub settled_us: Micros,
    pub at_us: Micros,
}

pub(crate) fn path(source: &Source, request: &CandleRequest) -> String {
    (source.venue.spec().candle_api.path)(&source.symbol, request)
}

impl CandleList {
    /// Decodes a response whose time is the venue's.
    pub fn decode(
        venue: VenueId,
        request: &CandleRequest,
        response: &RestResponse,
    ) -> Result<Self, DecodeError> {
        let (api, at_us) = (&venue.spec().candle_api, response.at.micros());
        let texts = (api.rows)(&response.body)?;
        let dated = |text: &&'_ RawValue| {
            let row: Row<'_> = serde_json::from_str(text.get()).ok()?;
            let open_us = Micros(row.integer(0).ok()?.checked_mul(api.time_unit_us.0)?);
            let is_finished = api.finished_column.map(|it| row.integer(it).is_ok_and(|it| it == 1));
            let candle = (api.candle)(&row).ok().map(|it| VenueCandle { open_us, ..it });
            (open_us <= at_us.saturating_add(LATE_MAX_US)).then_some((open_us, candle, is_finished))
        };
        let rows: Vec<_> = texts.iter().filter_map(dated).collect();
        if rows.is_empty() && !texts.is_empty() {
            return Err(malformed());
        }
        let starts = || rows.iter().map(|(open_us, ..)| request.floor(*open_us));
        let mut list = Self {
            request: request.clone(),
            finished: BTreeMap::new(),
            unfinished: BTreeMap::new(),
            unusable: BTreeMap::new(),
            undated_rows: texts.len() - rows.len(),
            listed_us: starts().min().zip(starts().max()),
            settled_us: request.floor(at_us.saturating_sub(CandleOffer::of(venue).settle_us)),
            at_us,
        };
        for (open_us, candle, is_finished) in rows {
            list.add(request.floor(open_us), candle, is_finished);
        }
        for start_us in list.unusable.keys() {
            list.finished.remove(start_us);
            list.unfinished.remove(start_us);
        }
        Ok(list)
    }

    /// Returns the candle of an interval, finished or not.
    pub fn candle(&self, start_us: Micros) -> Option<&VenueCandle> {
        self.finished.get(&start_us).or(self.unfinished.get(&start_us))
    }

    fn add(&mut self, start_us: Micros, candle: Option<VenueCandle>, is_finished: Option<bool>) {
        let fault = match &candle {
            None => Some("its numbers are unreadable"),
            Some(it) if it.open_us != start_us => Some("it does not begin with an interval"),
            Some(it) if self.candle(start_us).is_some_and(|other| other != it) => {
                Some("it is listed twice")
            }
            Some(it) => it.contradiction(),
        };
        let Some(candle) = candle.filter(|_| fault.is_none()) else {
            return self.unusable.extend(fault.map(|fault| (start_us, fault)));
        };
        let end_us = start_us + self.request.interval_us();
        let is_continued = self.listed_us.is_some_and(|(_, last_us)| last_us > start_us);
        let is_finished = is_finished.unwrap_or(is_continued || end_us + LATE_MAX_US <= self.at_us);
        match is_finished && end_us <= self.settled_us {
            true => self.finished.insert(start_us, candle),
            false => self.unfinished.insert(start_us, candle),
        };
    }
}

impl VenueCandle {
    fn contradiction(&self) -> Option<&'static str> {
        match () {
            () if self.volume == 0 && self.trades > Some(0) => Some("it has trades but no volume"),
            () if self.volume == 0 => None,
            () if self.low == 0 || self.low > self.open.min(self.close) => {
                Some("its low is not the lowest price")
            }
            () if self.high < self.open.max(self.close) => {
                Some("its high is not the highest price")
            }
            () if self.taker_buy_volume > Some(self.volume) => {
                Some("takers bought more than its volume")
            }
            () => None,
        }
    }
}

/// One candle as a JSON array, whose numbers may be quoted.
#[derive(Deserialize)]
pub(crate) struct Row<'a>(#[serde(borrow)] Vec<&'a RawValue>);

impl Row<'_> {
    /// Reads open, high, low, close and volume from the given columns.
    pub fn candle(&self, columns: [usize; 5]) -> Result<VenueCandle, DecodeError> {
        let [open, high, low, close, volume] = columns.map(|column| self.decimal(column));
        Ok(VenueCandle {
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

pub(crate) fn parse_rows(json: &[u8]) -> Result<Vec<&RawValue>, DecodeError> {
    serde_json::from_slice(json).map_err(|source| match source.is_data() {
        true => malformed(),
        false => DecodeError::NotJson { source },
    })
}

pub(crate) fn malformed() -> DecodeError {
    DecodeError::ErrorResponse { reason: "a list of candles in an unknown format".to_owned() }
}
