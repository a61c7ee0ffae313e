//! Compares a file's rows with the proven candles of the same source and times.
//!
//! The rows are summed to each candle's interval. Where the file claims to have every trade, the sum must equal the
//! candle, apart from the file's rounding. Elsewhere it must fit into the candle.

mod cause;
#[cfg(test)]
mod tests;

pub use cause::{Contradiction, LikelyCause, SHIFT_MAX_US};

use crate::factors::to_f64;
use crate::interval::Interval;
use crate::tables::candles::TableCandle;
use crate::tables::trades::TradeValues;
use crate::tables::trades::synthetic_ids::is_synthetic_id;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use std::ops::Range;

/// The relative differences that programs cause by keeping numbers in single precision, or with few digits.
const PRICE_TOLERANCE: f64 = 1e-5;
const VOLUME_TOLERANCE: f64 = 1e-3;
/// Ids that begin at or below this one may be row numbers.
pub const FIRST_ROW_NUMBER_MAX: u64 = 1;

/// One source's rows of a file, as candles in time order.
pub struct FileSeries {
    interval: Interval,
    parts: Vec<Part>,
    /// The last decimal place that the prices and the volumes use. Smaller differences may be rounding.
    price_unit: f64,
    volume_unit: f64,
    /// The lowest trade id, or `None` for a file of candles.
    first_id: Option<TradeId>,
}

/// An interval whose trades are known. It has no candle if it had none.
pub struct KnownInterval {
    pub times: Range<Micros>,
    pub candle: Option<ComparedValues>,
}

/// The values that are compared. The open is not among them, because many programs copy it from the previous close.
#[derive(Clone, Copy, Debug)]
pub struct ComparedValues {
    high: f64,
    low: f64,
    close: f64,
    volume: f64,
    quote_volume: Option<f64>,
    rows: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Agreement {
    Equal,
    /// The file lacks trades, and does not claim otherwise.
    Partial,
    Contradicts,
}

struct Part {
    open_us: Micros,
    totals: ComparedValues,
    /// The number of gaps in the file up to the start of this part, and up to its end.
    gaps: (u64, u64),
}

impl FileSeries {
    pub fn of_candles(interval: Interval, rows: &[TableCandle]) -> Self {
        let part = |it: &TableCandle| Part { open_us: it.open_us, totals: it.into(), gaps: (0, 0) };
        let mut parts: Vec<_> = rows.iter().map(part).collect();
        parts.sort_by_key(|it| it.open_us);
        Self {
            interval,
            parts,
            price_unit: last_place(rows.iter().flat_map(|it| [it.high, it.low, it.close])),
            volume_unit: last_place(rows.iter().map(|it| it.volume)),
            first_id: None,
        }
    }

    /// Sums trades, which must be sorted by id, to minutes.
    pub fn of_trades(trades: impl Iterator<Item = TradeValues>) -> Self {
        let (mut previous, mut gaps) = (None, 0);
        let with_gaps = trades.map(|it| {
            gaps += u64::from(
                is_synthetic_id(it.id) || previous.replace(it.id) != it.id.checked_sub(1),
            );
            (it, gaps)
        });
        let mut trades: Vec<_> = with_gaps.collect();
        let first_id = trades.first().map(|it| it.0.id);
        let minute = |it: &(TradeValues, u64)| Interval::Minute.floor(it.0.at_us);
        trades.sort_by_key(minute);
        let parts = trades.chunk_by(|a, b| minute(a) == minute(b)).filter_map(|all| {
            let totals =
                all.iter().map(|it| ComparedValues::from(it.0)).reduce(ComparedValues::then)?;
            Some(Part {
                open_us: minute(all.first()?),
                totals,
                gaps: (all.first()?.1, all.last()?.1),
            })
        });
        Self {
            interval: Interval::Minute,
            parts: parts.collect(),
            price_unit: last_place(trades.iter().map(|it| it.0.price)),
            volume_unit: last_place(trades.iter().map(|it| it.0.quantity)),
            first_id,
        }
    }

    pub fn compare(&self, known: &KnownInterval) -> Agreement {
        match (self.sum(&known.times), known.candle) {
            (None, None) => Agreement::Equal,
            (Some(own), Some(other)) if self.equals(own, other) => Agreement::Equal,
            _ if self.claims_all(&known.times) => Agreement::Contradicts,
            (None, Some(_)) => Agreement::Partial,
            (Some(own), Some(other)) if self.fits_into(own, other) => Agreement::Partial,
            (Some(_), _) => Agreement::Contradicts,
        }
    }

    fn indexes(&self, times: &Range<Micros>) -> Range<usize> {
        let before = |at_us| self.parts.partition_point(|it| it.open_us < at_us);
        before(times.start)..before(times.end)
    }

    fn sum(&self, times: &Range<Micros>) -> Option<ComparedValues> {
        self.parts[self.indexes(times)].iter().map(|it| it.totals).reduce(ComparedValues::then)
    }

    /// Returns whether the file has a candle for every part of `times`, or consecutive ids across them.
    fn claims_all(&self, times: &Range<Micros>) -> bool {
        let within = self.indexes(times);
        if self.first_id.is_none() {
            return within.len() as u64 * self.interval.micros() == times.end - times.start;
        }
        let around = self.parts[..within.start].last().zip(self.parts.get(within.end));
        around.is_some_and(|(before, after)| before.gaps.1 == after.gaps.0)
    }

    fn equals(&self, own: ComparedValues, other: ComparedValues) -> bool {
        self.has_prices_of(own, other)
            && (own.volume - other.volume).abs() <= self.volume_margin(own, other)
    }

    fn has_prices_of(&self, own: ComparedValues, other: ComparedValues) -> bool {
        let differences = [own.high - other.high, own.low - other.low, own.close - other.close];
        differences.iter().all(|it| it.abs() <= self.price_margin(other))
    }

    fn fits_into(&self, own: ComparedValues, other: ComparedValues) -> bool {
        self.is_within_prices_of(own, other)
            && own.volume <= other.volume + self.volume_margin(own, other)
    }

    fn is_within_prices_of(&self, own: ComparedValues, other: ComparedValues) -> bool {
        (own.high - other.high).max(other.low - own.low) <= self.price_margin(other)
    }

    fn price_margin(&self, other: ComparedValues) -> f64 {
        self.price_unit / 2.0 + other.high * PRICE_TOLERANCE
    }

    fn volume_margin(&self, own: ComparedValues, other: ComparedValues) -> f64 {
        // A volume that was converted from a quote volume is only as exact as the price is constant.
        let conversion = own.quote_volume.map_or(0.0, |_| other.high / other.low - 1.0);
        self.volume_unit / 2.0 * own.rows as f64 + other.volume * (VOLUME_TOLERANCE + conversion)
    }
}

impl ComparedValues {
    fn then(self, next: Self) -> Self {
        Self {
            high: self.high.max(next.high),
            low: self.low.min(next.low),
            close: next.close,
            volume: self.volume + next.volume,
            quote_volume: self.quote_volume.zip(next.quote_volume).map(|(a, b)| a + b),
            rows: self.rows + next.rows,
        }
    }
}

impl From<&TableCandle> for ComparedValues {
    fn from(it: &TableCandle) -> Self {
        let [high, low, close, volume] = [it.high, it.low, it.close, it.volume].map(to_f64);
        Self { high, low, close, volume, quote_volume: it.quote_volume.map(to_f64), rows: 1 }
    }
}

impl From<TradeValues> for ComparedValues {
    fn from(trade: TradeValues) -> Self {
        let (price, volume) = (to_f64(trade.price), to_f64(trade.quantity));
        Self { high: price, low: price, close: price, volume, quote_volume: None, rows: 1 }
    }
}

/// Compares the stored candle of imported trades with the venue's candle. Only exact values are equal, because they may
/// then be served as proven.
pub fn compare_stored(own: Option<&TableCandle>, venue: Option<&TableCandle>) -> Agreement {
    let values = |it: &TableCandle| [it.open, it.high, it.low, it.close, it.volume];
    match (own, venue) {
        _ if own.map(values) == venue.map(values) => Agreement::Equal,
        (None, _) => Agreement::Partial,
        (Some(_), None) => Agreement::Contradicts,
        (Some(own), Some(venue)) => {
            let series = FileSeries::of_candles(Interval::Minute, std::slice::from_ref(own));
            let fits = if own.complete { FileSeries::equals } else { FileSeries::fits_into };
            let own = ComparedValues { quote_volume: None, ..own.into() };
            if fits(&series, own, venue.into()) {
                Agreement::Partial
            } else {
                Agreement::Contradicts
            }
        }
    }
}

/// Returns whether two candles of one time differ only as much as rounding explains.
pub fn are_equal_but_for_rounding(a: &TableCandle, b: &TableCandle) -> bool {
    let is_near = |a: i128, b: i128, tolerance: f64| {
        (to_f64(a) - to_f64(b)).abs() <= tolerance * to_f64(a.max(b))
    };
    let prices = [(a.open, b.open), (a.high, b.high), (a.low, b.low), (a.close, b.close)];
    let optional = [a.quote_volume.zip(b.quote_volume), a.taker_buy_volume.zip(b.taker_buy_volume)];
    let mut volumes = optional.into_iter().flatten().chain([(a.volume, b.volume)]);
    prices.into_iter().all(|(a, b)| is_near(a, b, PRICE_TOLERANCE))
        && volumes.all(|(a, b)| is_near(a, b, VOLUME_TOLERANCE))
        && a.trades == b.trades
}

/// Returns the value of the last decimal place that any of the numbers uses, and at most 1.
fn last_place(numbers: impl Iterator<Item = i128>) -> f64 {
    let mut unit = 10_i128.pow(18);
    for number in numbers {
        while number % unit != 0 {
            unit /= 10;
        }
    }
    to_f64(unit)
}
