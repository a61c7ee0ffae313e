//! A source's hours in floating point, prepared once for the factors of all times that they cover.

use super::{GapVerdict, WINDOW_HOURS, to_f64};
use crate::interval::Interval;
use crate::series::IntervalCandle;
use crate::tables::candles::CandleOrigin;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::DataVerdict;
use std::ops::Range;

/// The number of hours in the smoothing period of RSI and ATR.
const SMOOTHING_PERIOD: usize = 14;
/// The weight of each hour of a full window in Wilder's average, oldest first.
const WEIGHTS: [f64; WINDOW_HOURS as usize] = {
    let period = SMOOTHING_PERIOD as f64;
    let (mut weights, mut index) =
        ([1.0 / period; WINDOW_HOURS as usize], WINDOW_HOURS as usize - 1);
    while index > 0 {
        weights[index - 1] = weights[index] * (period - 1.0) / period;
        index -= 1;
    }
    weights
};

/// One bar for each hour from the first candle on. An hour without trades repeats the previous close.
///
/// Invariant: a result depends only on the hours that it is asked for, so it does not matter where the bars begin.
#[derive(Default)]
pub struct Bars {
    first_us: Micros,
    /// The gain, the loss and the true range since the previous close.
    moves: Vec<[f64; 3]>,
    /// The volume and the quote volume.
    volumes: Vec<[f64; 2]>,
    /// Whether a candle had no quote volume, so that its typical price was used.
    is_estimated: Runs<bool>,
    origins: Runs<CandleOrigin>,
    verdicts: Runs<DataVerdict>,
    /// The verdicts as they are until the next candle exists.
    early_verdicts: Runs<DataVerdict>,
}

/// The sums of some hours.
pub(super) struct Volumes {
    pub base: f64,
    pub quote: f64,
    pub is_quote_estimated: bool,
}

/// A sequence that stores equal neighbours once, each value with the index after its run.
struct Runs<T>(Vec<(usize, T)>);

impl Bars {
    /// Prepares the hours from the first of `candles` until `end_us`.
    pub fn new(candles: &[IntervalCandle], end_us: Micros, gap_verdict: GapVerdict<'_>) -> Self {
        let first_us = candles.first().map_or(end_us, |it| it.candle.open_us);
        let (mut bars, mut before) = (Self { first_us, ..Self::default() }, None);
        for (index, hour @ IntervalCandle { candle, verdict, .. }) in candles.iter().enumerate() {
            let [high, low, close, volume] =
                [candle.high, candle.low, candle.close, candle.volume].map(to_f64);
            let before: f64 = before.replace(close).unwrap_or(close);
            let range = high.max(before) - low.min(before);
            bars.moves.push([(close - before).max(0.0), (before - close).max(0.0), range]);
            let quote = candle.quote_volume.map_or((high + low + close) / 3.0 * volume, to_f64);
            bars.volumes.push([volume, quote]);
            bars.describe(candle.quote_volume.is_none(), candle.origin, [*verdict; 2]);

            let next = candles.get(index + 1);
            let quiet = hour.times_us().end..next.map_or(end_us, |it| it.candle.open_us);
            for start in Micros::steps(quiet, Micros::HOUR) {
                let judge =
                    |is_linked| gap_verdict(Interval::Hour, start..start + Micros::HOUR, is_linked);
                let early = judge(hour.links_gaps());
                let is_linked_later =
                    !hour.links_gaps() && next.is_some_and(IntervalCandle::links_gaps);
                bars.moves.push([0.0; 3]);
                bars.volumes.push([0.0; 2]);
                bars.describe(
                    false,
                    CandleOrigin::Trades,
                    [if is_linked_later { judge(true) } else { early }, early],
                );
            }
        }
        bars
    }

    /// Returns Wilder's moving averages of the gain, the loss and the true range, each seeded with the mean of its first
    /// period. Only the close of the first hour is used.
    pub(super) fn averages(&self, hours: &Range<Micros>) -> Option<[f64; 3]> {
        let moves = self.moves[self.indexes(hours)].get(1..)?;
        let (seed, later) = moves.split_at_checked(SMOOTHING_PERIOD)?;
        let (seed_weight, weights) = WEIGHTS[WEIGHTS.len() - later.len() - 1..].split_first()?;
        let weighted = seed.iter().map(|it| (it, seed_weight)).chain(later.iter().zip(weights));
        Some(weighted.fold([0.0; 3], |[gain, loss, range], (it, weight)| {
            [gain + it[0] * weight, loss + it[1] * weight, range + it[2] * weight]
        }))
    }

    pub(super) fn volumes(&self, hours: &Range<Micros>) -> Volumes {
        let add = |[base, quote]: [f64; 2], it: &[f64; 2]| [base + it[0], quote + it[1]];
        let [base, quote] = self.volumes[self.indexes(hours)].iter().fold([0.0; 2], add);
        let is_quote_estimated = self.is_estimated.max(self.indexes(hours)) == Some(true);
        Volumes { base, quote, is_quote_estimated }
    }

    pub(super) fn origin(&self, hours: &Range<Micros>) -> Option<CandleOrigin> {
        self.origins.max(self.indexes(hours))
    }

    /// Returns the worst verdict of some hours, as known while the last candle is the one that ends at `last_end_us`.
    pub(super) fn verdict(&self, hours: &Range<Micros>, last_end_us: Micros) -> DataVerdict {
        let cut = last_end_us.clamp(hours.start, hours.end);
        let linked = self.verdicts.max(self.indexes(&(hours.start..cut)));
        linked.max(self.early_verdicts.max(self.indexes(&(cut..hours.end)))).unwrap_or_default()
    }

    fn describe(
        &mut self,
        is_estimated: bool,
        origin: CandleOrigin,
        [verdict, early]: [DataVerdict; 2],
    ) {
        self.is_estimated.push(is_estimated);
        self.origins.push(origin);
        self.verdicts.push(verdict);
        self.early_verdicts.push(early);
    }

    fn indexes(&self, hours: &Range<Micros>) -> Range<usize> {
        let index = |at_us: Micros| {
            let index = usize::try_from(at_us.saturating_sub(self.first_us) / Micros::HOUR);
            index.unwrap_or(usize::MAX).min(self.moves.len())
        };
        index(hours.start)..index(hours.end)
    }
}

impl<T> Default for Runs<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Copy + Ord> Runs<T> {
    fn push(&mut self, value: T) {
        match self.0.last_mut() {
            Some((end, last)) if *last == value => *end += 1,
            last => {
                let start = last.map_or(0, |it| it.0);
                self.0.push((start + 1, value));
            }
        }
    }

    fn max(&self, indexes: Range<usize>) -> Option<T> {
        let run_of = |index: usize| self.0.partition_point(|(end, _)| *end <= index);
        let last = indexes.clone().next_back()?;
        self.0[run_of(indexes.start)..=run_of(last)].iter().map(|it| it.1).max()
    }
}
