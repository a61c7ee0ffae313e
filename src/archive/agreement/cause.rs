//! Finds the likely reason why a file contradicts the venue's candles.

use super::{Agreement, ComparedValues, FIRST_ROW_NUMBER_MAX, FileSeries, KnownInterval};
use crate::interval::Interval;
use crate::tables::trades::synthetic_ids::is_synthetic_id;
use cryptorun_core::types::market_time::Micros;
use std::fmt;

/// The largest offset of a time zone.
pub const SHIFT_MAX_US: Micros = Micros::hours(14);
/// A quote volume divided by the base volume lies within this share of the candle's prices.
const MEAN_PRICE_TOLERANCE: f64 = 0.01;
/// In fewer intervals, missing rows may give that ratio by chance.
const QUOTE_INTERVALS_MIN: usize = 3;

/// A file's disagreement with the venue.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("the file contradicts the venue's stored candles: {evidence}. {cause}")]
pub struct Contradiction {
    evidence: String,
    pub cause: LikelyCause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LikelyCause {
    /// The file's times are later than the venue's by this many minutes.
    TimeShift(i64),
    CloseTimes,
    QuoteVolume,
    RowNumbers,
    OtherVolumes,
    OtherMarket,
    /// Most of the file agrees.
    SomeRows,
}

impl Contradiction {
    /// Removes the prices and volumes, for a caller outside the region in which they must stay.
    #[must_use]
    pub fn without_values(self) -> Self {
        Self { evidence: "their values are shown only in their own region".to_owned(), ..self }
    }
}

impl LikelyCause {
    /// Returns whether the fault also affects the rows that could not be compared.
    pub fn affects_all_rows(self) -> bool {
        self != Self::SomeRows
    }
}

impl FileSeries {
    /// Compares the file with `known`, which should reach [`SHIFT_MAX_US`] beyond it.
    pub fn find_contradiction(&self, known: &[KnownInterval]) -> Option<Contradiction> {
        let with = |agreement| known.iter().filter(move |it| self.compare(it) == agreement);
        let mut differing: Vec<_> = with(Agreement::Contradicts).collect();
        // At a price below 1, the quote volumes of a thin pair fit into the venue's candles, as if rows were missing.
        let counts_quote = |it: &&KnownInterval| {
            self.sum(&it.times)
                .zip(it.candle)
                .is_some_and(|(own, other)| self.counts_quote(own, other))
        };
        let in_quote: Vec<_> = with(Agreement::Partial).filter(counts_quote).collect();
        let with_rows = known.iter().filter(|it| self.sum(&it.times).is_some()).count();
        if in_quote.len() >= QUOTE_INTERVALS_MIN && 2 * in_quote.len() > with_rows {
            differing.extend(in_quote);
        }
        let Some(first) = differing.iter().min_by_key(|it| it.times.start) else {
            return self.find_earlier_trades(known);
        };
        let is_compared = |it: &&KnownInterval| {
            self.sum(&it.times).is_some() || it.candle.is_some() && self.claims_all(&it.times)
        };
        let compared = known.iter().filter(is_compared).count();
        let evidence = format!(
            "{} of {compared} intervals differ. From {} to {}, the file has {}, and the venue {}",
            differing.len(),
            first.times.start.wall(),
            first.times.end.wall(),
            describe(self.sum(&first.times)),
            describe(first.candle),
        );
        Some(Contradiction { evidence, cause: self.likely_cause(known, &differing, compared) })
    }

    /// Finds trades before the one that the file numbers as the first of all.
    fn find_earlier_trades(&self, known: &[KnownInterval]) -> Option<Contradiction> {
        let id = self.first_id.filter(|it| it.0 <= FIRST_ROW_NUMBER_MAX)?;
        let first_us = self.parts.first()?.open_us;
        known.iter().any(|it| it.candle.is_some() && it.times.end <= first_us).then(|| {
            Contradiction {
                evidence: format!(
                    "its ids begin with {id} at {}, and the venue has earlier trades",
                    first_us.wall()
                ),
                cause: LikelyCause::RowNumbers,
            }
        })
    }

    fn likely_cause(
        &self,
        known: &[KnownInterval],
        differing: &[&KnownInterval],
        compared: usize,
    ) -> LikelyCause {
        let most = |test: &dyn Fn(ComparedValues, ComparedValues) -> bool| {
            let both = differing.iter().filter_map(|it| self.sum(&it.times).zip(it.candle));
            2 * both.filter(|(own, other)| test(*own, *other)).count() > differing.len()
        };
        let lacks_trades = |it: &&KnownInterval| {
            it.candle.is_some_and(|other| {
                self.sum(&it.times)
                    .is_none_or(|own| own.volume < other.volume && self.fits_into(own, other))
            })
        };
        let has_ids = self.first_id.is_some_and(|it| !is_synthetic_id(it));
        let is_widespread = 2 * differing.len() > compared;
        let length = self.interval.minutes().cast_signed();
        match self.best_shift(known, differing) {
            Some(minutes) if minutes == length && self.first_id.is_none() => {
                LikelyCause::CloseTimes
            }
            Some(minutes) => LikelyCause::TimeShift(minutes),
            None if is_widespread && most(&|own, other| self.counts_quote(own, other)) => {
                LikelyCause::QuoteVolume
            }
            None if has_ids && differing.iter().all(lacks_trades) => LikelyCause::RowNumbers,
            None if !is_widespread => LikelyCause::SomeRows,
            None if most(&|own, other| self.has_prices_of(own, other)) => LikelyCause::OtherVolumes,
            None => LikelyCause::OtherMarket,
        }
    }

    fn counts_quote(&self, own: ComparedValues, other: ComparedValues) -> bool {
        let prices =
            other.low * (1.0 - MEAN_PRICE_TOLERANCE)..=other.high * (1.0 + MEAN_PRICE_TOLERANCE);
        self.has_prices_of(own, other) && prices.contains(&(own.volume / other.volume))
    }

    /// Returns the shift, in minutes, under which most of the differing rows equal the venue's candles.
    fn best_shift(&self, known: &[KnownInterval], differing: &[&KnownInterval]) -> Option<i64> {
        let minute_us = Micros::MINUTE;
        let unequal: Vec<_> =
            known.iter().filter(|it| self.compare(it) != Agreement::Equal).collect();
        let matches = |minutes: i64| {
            let moved = |at_us: Micros| {
                Micros(at_us.0.saturating_add_signed(minutes * minute_us.cast_signed()))
            };
            let both = unequal.iter().filter_map(|it| {
                self.sum(&(moved(it.times.start)..moved(it.times.end))).zip(it.candle)
            });
            both.filter(|(own, other)| self.equals(*own, *other)).count()
        };
        let (length, step) =
            (self.interval.minutes(), self.interval.max(Interval::QuarterHour).minutes());
        let zones = (1..=SHIFT_MAX_US / minute_us / step).map(|n| n * step);
        let shifts = zones.chain([length]).map(u64::cast_signed).flat_map(|it| [it, -it]);
        let (count, minutes) =
            shifts.map(|it| (matches(it), it)).max_by_key(|(count, it)| (*count, -it.abs()))?;
        // Rows near the ends of the known times have no counterpart after a shift.
        (count >= 2 && 4 * count >= differing.len()).then_some(minutes)
    }
}

impl fmt::Display for LikelyCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TimeShift(minutes) => {
                let (sign, side) = if *minutes > 0 { ('+', "late") } else { ('-', "early") };
                let offset = format!("{:02}:{:02}", minutes.abs() / 60, minutes.abs() % 60);
                return write!(
                    f,
                    "The likely cause is a time shift: the rows agree if their times are {offset} hours {side}. For local \
                     times that were read as UTC, pass --zone {sign}{offset} or the zone's name; numeric times must be \
                     corrected in the file"
                );
            }
            Self::CloseTimes => {
                "The rows agree after a shift of one interval, so the file likely has close times: pass \
                 --columns close_time=NAME, or check --zone"
            }
            Self::QuoteVolume => "The prices agree, and the file likely has quote volumes: pass --volume quote",
            Self::RowNumbers => {
                "The ids are likely row numbers, which do not show missing trades: pass --without-ids"
            }
            Self::OtherVolumes => {
                "The prices agree, so the volumes likely have another unit or include other venues: check --columns, \
                 or name another venue with --source"
            }
            Self::OtherMarket => "The file is likely from another venue or pair: name it with --source",
            Self::SomeRows => "The other rows agree; --skip-conflicts leaves out these intervals",
        })
    }
}

fn describe(totals: Option<ComparedValues>) -> String {
    let Some(ComparedValues { high, low, close, volume, .. }) = totals else {
        return "no trades".to_owned();
    };
    // Single precision hides the rounding errors of the sum.
    format!("prices from {low} to {high} with close {close} and volume {}", volume as f32)
}
