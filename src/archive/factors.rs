//! Momentum factors of one source, as a pure function of its candles.
//!
//! Only addition, subtraction, multiplication and division are used, so every region gets bit-identical results. A span
//! without candles counts as a quiet market only if it is known to have had no trades.

use crate::export::IntervalCandle;
use crate::intervals::Interval;
use crate::responses::FactorRow;
use cryptorun_core::types::quality::{Quality, UnprovenReason};
use cryptorun_core::types::time::WallTime;
use std::collections::BTreeMap;
use std::ops::Range;

/// The periods, in hours, over which price returns are computed.
pub const RETURN_HOURS: [u64; 5] = [1, 4, 12, 24, 168];
/// The number of closed hourly candles that RSI, ATR, VWAP and relative volume are computed from.
pub const WINDOW_HOURS: u64 = 200;
/// The number of hourly candles in the smoothing period of the RSI and ATR indicators.
const SMOOTHING_PERIOD: usize = 14;
/// The window of VWAP and of the average volume, in hours.
const DAY_HOURS: usize = 24;

/// The candles of one source that its factors are computed from.
pub struct FactorInput<'a> {
    /// The end of the last closed minute.
    pub as_of_us: u64,
    /// The closed hourly candles of the last [`WINDOW_HOURS`] hours, oldest first.
    pub hours: &'a [IntervalCandle],
    /// The last hourly candle before those in `hours`. It is given only if `hours` has no candle old enough to supply
    /// the starting price of some return.
    pub earlier_candle: Option<&'a IntervalCandle>,
    /// Sorted one-minute candles. For each of the [`reference_times`], they cover the span from the start of that
    /// time's hour up to that time.
    pub minutes: &'a [IntervalCandle],
    /// Returns why a time span without candles may be missing trades, or `None` if the span is known to have had no
    /// trades. The `bool` argument says whether a candle next to the span is known to have all its trades.
    pub gap_unproven_reason: &'a dyn Fn(Range<u64>, bool) -> Option<UnprovenReason>,
}

/// Returns the times at which prices are compared: `as_of_us`, then the start of each period in [`RETURN_HOURS`].
pub fn reference_times(as_of_us: u64) -> impl Iterator<Item = u64> {
    [0].into_iter()
        .chain(RETURN_HOURS)
        .map(move |hours| as_of_us.saturating_sub(hours * Interval::Hour.micros()))
}

/// An hourly candle in floating point. An hour without trades repeats the previous close.
#[derive(Clone, Copy)]
struct Bar {
    high: f64,
    low: f64,
    close: f64,
    volume: f64,
    quote_volume: f64,
    unproven_reason: Option<UnprovenReason>,
}

/// Collects the reasons why factors are null or may be based on incomplete data.
#[derive(Default)]
struct Reasons {
    factors_by_unproven_reason: BTreeMap<UnprovenReason, Vec<&'static str>>,
    factors_with_short_history: Vec<&'static str>,
}

/// Computes a source's factors, or returns `None` if the source has no known price. The caller fills in the fields that
/// depend on the current time.
pub fn compute(input: &FactorInput<'_>) -> Option<FactorRow> {
    let references: Vec<_> =
        reference_times(input.as_of_us).map(|at| input.last_candle_before(at)).collect();
    let (latest, price_doubt) = references[0]?;
    let price = to_f64(latest.candle.close);
    let mut reasons = Reasons::default();
    reasons.record("price", Some((Some(price), price_doubt)));
    let mut change = |name, n: usize| {
        let change = |(earlier, doubt): (&IntervalCandle, _)| {
            (Some(price / to_f64(earlier.candle.close) - 1.0), price_doubt.max(doubt))
        };
        reasons.record(name, references[n].map(change))
    };
    let mut row = FactorRow {
        venue: latest.candle.venue.to_string(),
        symbol: latest.candle.symbol.to_string(),
        as_of: WallTime(input.as_of_us / 1000),
        price,
        return_1h: change("return_1h", 1),
        return_4h: change("return_4h", 2),
        return_12h: change("return_12h", 3),
        return_24h: change("return_24h", 4),
        return_7d: change("return_7d", 5),
        ..FactorRow::default()
    };
    let bars = input.bars();
    let last = |count: usize| bars.len().checked_sub(count).map(|from| &bars[from..]);
    let worst = |bars: &[Bar]| bars.iter().filter_map(|it| it.unproven_reason).max();
    let sum = |bars: &[Bar], of: fn(&Bar) -> f64| bars.iter().map(of).sum::<f64>();
    let gain = wilder_average(&bars, |before, bar| (bar.close - before.close).max(0.0));
    let loss = wilder_average(&bars, |before, bar| (before.close - bar.close).max(0.0));
    let rsi = gain.zip(loss).map(|(gain, loss)| ratio(100.0 * gain, gain + loss));
    let atr =
        wilder_average(&bars, |before, bar| bar.high.max(before.close) - bar.low.min(before.close));
    // Only the close of the first hour is used, so recording may have begun within that hour.
    let all = bars.split_first().and_then(|(first, rest)| {
        unproven_reason_for_close(first.unproven_reason).max(worst(rest))
    });
    let vwap =
        |day: &[Bar]| (ratio(sum(day, |it| it.quote_volume), sum(day, |it| it.volume)), worst(day));
    let relative_volume = |bars: &[Bar]| {
        let mean = sum(&bars[..DAY_HOURS], |it| it.volume) / DAY_HOURS as f64;
        (ratio(bars[DAY_HOURS].volume, mean), worst(bars))
    };
    row.rsi = reasons.record("rsi", rsi.map(|rsi| (rsi, all)));
    row.atr = reasons.record("atr", atr.map(|atr| (Some(atr), all)));
    row.vwap = reasons.record("vwap", last(DAY_HOURS).map(vwap));
    row.relative_volume =
        reasons.record("relative_volume", last(DAY_HOURS + 1).map(relative_volume));
    let doubt = reasons.factors_by_unproven_reason.last_key_value().map(|(doubt, _)| *doubt);
    let (complete, quality) = (doubt.is_none(), Some(Quality::of(doubt)));
    Some(FactorRow { complete, quality, reason: reasons.text(), ..row })
}

impl Reasons {
    /// Records why the factor `name` may be based on incomplete data, and returns the factor's value unless that reason
    /// makes the value meaningless. `factor` holds the value and the reason, or is `None` if the history is too short.
    fn record(
        &mut self,
        name: &'static str,
        factor: Option<(Option<f64>, Option<UnprovenReason>)>,
    ) -> Option<f64> {
        let Some((value, doubt)) = factor else {
            self.factors_with_short_history.push(name);
            return None;
        };
        doubt
            .inspect(|doubt| self.factors_by_unproven_reason.entry(*doubt).or_default().push(name));
        value.filter(|_| !doubt.is_some_and(UnprovenReason::voids_values))
    }

    fn text(&self) -> String {
        let doubts = self.factors_by_unproven_reason.iter().rev();
        let doubts = doubts.map(|(doubt, names)| (UnprovenReason::reason(Some(*doubt)), names));
        let parts = doubts
            .chain([("history too short", &self.factors_with_short_history)])
            .filter(|(_, names)| !names.is_empty())
            .map(|(reason, names)| format!("{reason}: {}", names.join(", ")));
        parts.collect::<Vec<_>>().join("; ")
    }
}

impl FactorInput<'_> {
    /// Returns the last candle before the minute `at_us`, together with the reason, if any, why that candle's close may
    /// not be the last traded price before `at_us`.
    fn last_candle_before(&self, at_us: u64) -> Option<(&IntervalCandle, Option<UnprovenReason>)> {
        let hour = Interval::Hour.floor(at_us);
        let minute =
            self.minutes[..self.minutes.partition_point(|it| it.candle.open_us < at_us)].last();
        let (before, after) =
            self.hours.split_at(self.hours.partition_point(|it| it.candle.open_us < hour));
        let minute = minute.filter(|it| it.candle.open_us >= hour);
        let last = minute.or(before.last()).or(self.earlier_candle)?;
        let own =
            if minute.is_some() { None } else { unproven_reason_for_close(last.unproven_reason) };
        let next = after.first().filter(|next| minute.is_none() || next.candle.open_us == hour);
        let is_linked =
            last.unproven_reason.is_none() || next.is_some_and(|it| it.unproven_reason.is_none());
        let since_us = last.candle.open_us + last.interval.micros();
        Some((last, own.max((self.gap_unproven_reason)(since_us..at_us, is_linked))))
    }

    fn bars(&self) -> Vec<Bar> {
        let (mut bars, length) = (Vec::new(), Interval::Hour.micros());
        for (index, IntervalCandle { candle: hour, unproven_reason, .. }) in
            self.hours.iter().enumerate()
        {
            let [high, low, close, volume, quote_volume] =
                [hour.high, hour.low, hour.close, hour.volume, hour.quote_volume.unwrap_or(0)].map(to_f64);
            bars.push(Bar {
                high,
                low,
                close,
                volume,
                quote_volume,
                unproven_reason: *unproven_reason,
            });
            let next = self.hours.get(index + 1);
            let is_linked =
                unproven_reason.is_none() || next.is_some_and(|it| it.unproven_reason.is_none());
            let next_us = next.map_or(Interval::Hour.floor(self.as_of_us), |it| it.candle.open_us);
            bars.extend((hour.open_us / length + 1..next_us / length).map(|quiet| {
                let unproven_reason =
                    (self.gap_unproven_reason)(quiet * length..(quiet + 1) * length, is_linked);
                Bar {
                    high: close,
                    low: close,
                    close,
                    volume: 0.0,
                    quote_volume: 0.0,
                    unproven_reason,
                }
            }));
        }
        bars
    }
}

/// Takes the reason why an hourly candle may be missing trades, and returns that reason only if it also makes the
/// closing price unreliable. Withheld or lost data does: it may include the hour's last minutes, which checking the
/// time after the candle would not detect.
fn unproven_reason_for_close(hour: Option<UnprovenReason>) -> Option<UnprovenReason> {
    hour.filter(|doubt| *doubt >= UnprovenReason::Withheld)
}

/// Returns Wilder's moving average of a measure of consecutive bars, seeded with the mean of the first period.
fn wilder_average(bars: &[Bar], measure: impl Fn(&Bar, &Bar) -> f64) -> Option<f64> {
    let (mut values, period) =
        (bars.windows(2).map(|two| measure(&two[0], &two[1])), SMOOTHING_PERIOD as f64);
    let seed = values.by_ref().take(SMOOTHING_PERIOD).sum::<f64>() / period;
    (bars.len() > SMOOTHING_PERIOD)
        .then(|| values.fold(seed, |mean, value| (mean * (period - 1.0) + value) / period))
}

fn ratio(part: f64, whole: f64) -> Option<f64> {
    (whole > 0.0).then(|| part / whole)
}

fn to_f64(value: i128) -> f64 {
    // Dividing out trailing zeros as integers first avoids a rounding error in short decimals: 0.1 stays 0.1.
    match value % 1_000_000_000 {
        0 => (value / 1_000_000_000) as f64 / 1e9,
        _ => value as f64 / 1e18,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::series::MinuteSum;
    use crate::trades::{TableTrade, tests::trade};

    const ONE: i128 = 1_000_000_000_000_000_000;
    const HOUR: u64 = 3_600_000_000;

    fn candle(at_us: u64, price: i128, quantity: i128) -> IntervalCandle {
        let trade = TableTrade { at_us, price: price * ONE, quantity: quantity * ONE, ..trade(1) };
        let candle = MinuteSum::new(&trade).finish(|_| true);
        IntervalCandle { interval: Interval::Minute, candle, closed: true, unproven_reason: None }
    }

    fn hour(n: u64, price: i128, quantity: i128) -> IntervalCandle {
        IntervalCandle { interval: Interval::Hour, ..candle(n * HOUR, price, quantity) }
    }

    #[test]
    fn span_without_candles_is_quiet_only_if_proven_empty() {
        let hours: Vec<_> = (0..200)
            .filter(|n| !(150..190).contains(n))
            .map(|n| hour(n, 100 + i128::from(n), 1))
            .collect();
        let with = |unproven_reason: Option<UnprovenReason>| {
            let gap_unproven_reason = |times: Range<u64>, _| {
                unproven_reason.filter(|_| times.start < 190 * HOUR && times.end > 150 * HOUR)
            };
            let (as_of_us, hours, gap_unproven_reason) = (200 * HOUR, &hours, &gap_unproven_reason);
            compute(&FactorInput {
                as_of_us,
                hours,
                earlier_candle: None,
                minutes: &[],
                gap_unproven_reason,
            })
            .unwrap()
        };
        let (quiet, imported) = (with(None), with(Some(UnprovenReason::Imported)));
        let unknown = with(Some(UnprovenReason::NotRecorded));
        assert!(quiet.complete && quiet.reason.is_empty());
        assert_eq!(quiet.return_24h, Some(299.0 / 249.0 - 1.0));
        assert_eq!((imported.rsi, imported.complete), (quiet.rsi, false));
        assert_eq!(imported.quality, Some(Quality::Provisional));
        assert_eq!(
            [unknown.return_12h, unknown.return_24h, unknown.rsi, unknown.atr, unknown.vwap],
            [None; 5]
        );
        assert_eq!((unknown.return_4h, unknown.return_7d), (quiet.return_4h, quiet.return_7d));
        assert_eq!(
            unknown.reason,
            "not recorded: return_12h, return_24h, rsi, atr, vwap, relative_volume"
        );
        assert_eq!((unknown.complete, unknown.quality), (false, Some(Quality::Unknown)));
    }

    #[test]
    fn factors_follow_their_definitions_and_short_history_gives_none() {
        // The price rises by 1 each hour, and hour 28 has no trade.
        let hours = (0..30)
            .filter(|n| *n != 28)
            .map(|n| hour(n, 100 + i128::from(n), if n == 29 { 46 } else { 24 }));
        let mut hours: Vec<IntervalCandle> = hours.collect();
        let minutes = [
            candle(29 * HOUR, 129, 46),
            candle(30 * HOUR, 258, 1),
            candle(30 * HOUR + 600_000_000, 1, 1),
        ];
        let of = |hours: &[IntervalCandle]| {
            compute(&FactorInput {
                as_of_us: 30 * HOUR + 600_000_000,
                hours,
                minutes: &minutes,
                earlier_candle: None,
                gap_unproven_reason: &|_, _| None,
            })
            .unwrap()
        };
        let row = of(&hours);
        assert_eq!((row.price, row.return_1h), (258.0, Some(1.0)));
        assert_eq!((row.return_4h, row.return_7d), (Some(258.0 / 125.0 - 1.0), None));
        assert_eq!((row.rsi, row.relative_volume, row.complete), (Some(100.0), Some(2.0), true));
        assert!((row.atr.unwrap() - (13.0 / 14.0 * 13.0 + 2.0) / 14.0).abs() < 1e-12);
        assert_eq!(row.reason, "history too short: return_7d");
        hours[3].unproven_reason = Some(UnprovenReason::Unconfirmed);
        assert!(!of(&hours).complete);
        assert_eq!((of(&hours[20..]).rsi, of(&hours[20..]).vwap), (None, None));
    }
}
