//! Momentum factors of one source, as a pure function of its candles.
//!
//! Only addition, subtraction, multiplication and division are used, so every region gets bit-identical results. A span
//! without candles counts as a quiet market only if it is known to have had no trades.

use crate::interval::Interval;
use crate::responses::{FactorQualities, FactorRow};
use crate::series::IntervalCandle;
use crate::tables::candles::CandleOrigin;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::{DataVerdict, UnprovenReason};
use std::collections::BTreeMap;
use std::ops::Range;

/// The periods, in hours, over which price returns are computed.
pub const RETURN_HOURS: [u64; 5] = [1, 4, 12, 24, 168];
/// The number of closed hourly candles that RSI, ATR, VWAP and relative volume are computed from.
pub const WINDOW_HOURS: u64 = 200;
/// The number of hourly candles in the smoothing period of the RSI and ATR indicators.
const SMOOTHING_PERIOD: usize = 14;
/// A return may begin at the close of a candle that ends before its period does, if the period is at least this many
/// times as long as the candle.
const PERIOD_PER_CANDLE_MIN: u64 = 24;
/// The window of VWAP and of the average volume, in hours.
const DAY_HOURS: usize = 24;
/// Allows for rounded prices in an imported file.
const FILE_PRICE_MARGIN: f64 = 1e-4;

/// The candles of one source that its factors are computed from.
pub struct FactorInput<'a> {
    /// The end of the last closed minute.
    pub as_of_us: Micros,
    /// The closed hourly candles of the last [`WINDOW_HOURS`] hours, oldest first.
    pub hours: &'a [IntervalCandle],
    /// The last hourly candle before those in `hours`. It is given only if `hours` has no candle old enough to supply
    /// the starting price of some return.
    pub earlier_candle: Option<&'a IntervalCandle>,
    /// For each of the [`reference_times`], the finest candles around that time.
    pub nearby: [NearbyCandles<'a>; 6],
    /// Returns whether a time span without candles of an interval is known to have had no trades. The `bool` argument
    /// says whether trade ids link the span to a complete candle next to it.
    pub gap_verdict: &'a dyn Fn(Interval, Range<Micros>, bool) -> DataVerdict,
    pub breaks: LastBreaks,
}

/// The ends of the candles in which a source's last price breaks happened, or zero.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastBreaks {
    /// Earlier prices do not exist for the factors.
    pub confirmed_us: Micros,
    /// Factors that need earlier prices are null.
    pub undecided_us: Micros,
}

/// Sorted candles of one interval, in which the last price before some time is looked up.
#[derive(Clone, Copy)]
pub struct NearbyCandles<'a> {
    pub interval: Interval,
    /// For an interval below an hour: at least the last candle of that time's hour that ends by then, and the candle
    /// that the time falls into. For an interval above an hour: also the earlier ones. Unused for an hour.
    pub candles: &'a [IntervalCandle],
}

/// The last price before some time.
#[derive(Clone, Copy)]
struct Reference<'a> {
    candle: &'a IntervalCandle,
    verdict: DataVerdict,
}

/// Returns the times at which prices are compared: `as_of_us`, then the start of each period in [`RETURN_HOURS`].
pub fn reference_times(as_of_us: Micros) -> impl Iterator<Item = Micros> {
    [0].into_iter()
        .chain(RETURN_HOURS)
        .map(move |hours| as_of_us.saturating_sub(hours * Micros::HOUR))
}

/// An hourly candle in floating point. An hour without trades repeats the previous close.
#[derive(Clone, Copy)]
struct Bar {
    high: f64,
    low: f64,
    close: f64,
    volume: f64,
    quote_volume: f64,
    /// Whether the candle had no quote volume, so that its typical price was used.
    is_quote_volume_estimated: bool,
    verdict: DataVerdict,
}

/// Collects the verdict of each factor.
struct Verdicts {
    factors: BTreeMap<DataVerdict, Vec<&'static str>>,
    /// The verdict of a factor that needs earlier candles than there are.
    without_history: DataVerdict,
}

/// Computes a source's factors, or returns `None` if the source has no known price. The caller fills in the fields that
/// depend on the current time.
pub fn compute(input: &FactorInput<'_>) -> Option<FactorRow> {
    let references: Vec<_> = reference_times(input.as_of_us)
        .zip(input.nearby)
        .map(|(at_us, nearby)| input.last_price_before(at_us, input.as_of_us - at_us, nearby))
        .collect();
    let Reference { candle: latest, verdict: price_verdict } = references[0]?;
    let price = to_f64(latest.candle.close);
    let lead = input.doubt_before_first_hour();
    let without_history =
        lead.filter(|it| it.voids_values()).unwrap_or(UnprovenReason::ShortHistory);
    let mut verdicts =
        Verdicts { factors: BTreeMap::new(), without_history: without_history.into() };
    verdicts.record("price", Some((Some(price), price_verdict)));
    let LastBreaks { confirmed_us, undecided_us } = input.breaks;
    let mut change = |name, n: usize| {
        let end_us = |it: &Reference<'_>| it.candle.candle.open_us + it.candle.interval.micros();
        let change = |earlier: Reference<'_>| {
            let change = ratio(price, to_f64(earlier.candle.candle.close)).map(|it| it - 1.0);
            let across = (end_us(&earlier) < undecided_us).then_some(UnprovenReason::PriceBreak);
            (change, price_verdict.max(earlier.verdict).with_doubt(across))
        };
        verdicts.record(name, references[n].filter(|it| end_us(it) >= confirmed_us).map(change))
    };
    let inputs = references.iter().flatten().map(|it| it.candle).chain(input.hours);
    let mut row = FactorRow {
        venue: latest.candle.venue.to_string(),
        symbol: latest.candle.symbol.to_string(),
        as_of: input.as_of_us.wall(),
        price,
        return_1h: change("return_1h", 1),
        return_4h: change("return_4h", 2),
        return_12h: change("return_12h", 3),
        return_24h: change("return_24h", 4),
        return_7d: change("return_7d", 5),
        last_trade: Some(latest.candle.open_us.wall()),
        origin: inputs.map(|it| it.candle.origin).max().unwrap_or_default(),
        ..FactorRow::default()
    };
    let bars = input.bars();
    let last = |count: usize| bars.len().checked_sub(count).map(|from| &bars[from..]);
    let worst = |bars: &[Bar]| bars.iter().map(|it| it.verdict).collect::<DataVerdict>();
    let sum = |bars: &[Bar], of: fn(&Bar) -> f64| bars.iter().map(of).sum::<f64>();
    let gain = wilder_average(&bars, |before, bar| (bar.close - before.close).max(0.0));
    let loss = wilder_average(&bars, |before, bar| (before.close - bar.close).max(0.0));
    let rsi = gain.zip(loss).map(|(gain, loss)| ratio(100.0 * gain, gain + loss));
    let atr =
        wilder_average(&bars, |before, bar| bar.high.max(before.close) - bar.low.min(before.close));
    // Only the close of the first hour is used, so recording may have begun within that hour.
    let all = bars.split_first().map_or_else(DataVerdict::default, |(first, rest)| {
        let across = first.verdict.doubt().filter(|it| *it == UnprovenReason::PriceBreak);
        worst(rest).with_doubt(doubt_about_close(first.verdict).max(across).max(lead))
    });
    let turnover = |day: &[Bar]| {
        let is_estimated = day.iter().any(|it| it.is_quote_volume_estimated);
        let verdict = worst(day).with_doubt(is_estimated.then_some(UnprovenReason::Estimated));
        (sum(day, |it| it.quote_volume), verdict)
    };
    let vwap = |day: &[Bar]| {
        let (value, verdict) = turnover(day);
        (ratio(value, sum(day, |it| it.volume)), verdict)
    };
    let relative_volume = |bars: &[Bar]| {
        let mean = sum(&bars[..DAY_HOURS], |it| it.volume) / DAY_HOURS as f64;
        (ratio(bars[DAY_HOURS].volume, mean), worst(bars))
    };
    row.rsi = verdicts.record("rsi", rsi.map(|rsi| (rsi, all)));
    row.atr = verdicts.record("atr", atr.map(|atr| (Some(atr), all)));
    row.vwap = verdicts.record("vwap", last(DAY_HOURS).map(vwap));
    row.relative_volume =
        verdicts.record("relative_volume", last(DAY_HOURS + 1).map(relative_volume));
    let turnover = last(DAY_HOURS).map(turnover).map(|(value, verdict)| (Some(value), verdict));
    row.turnover_24h = verdicts.record("turnover_24h", turnover);
    let verdict: DataVerdict = verdicts.factors.keys().copied().collect();
    let (complete, quality) = (verdict.is_proven(), Some(verdict.quality()));
    Some(FactorRow {
        complete,
        quality,
        reason: verdicts.text(),
        qualities: verdicts.qualities(),
        ..row
    })
}

impl Verdicts {
    /// Records the verdict of the factor `name`, and returns its value unless the verdict makes it meaningless. `factor`
    /// is `None` if the history is too short.
    fn record(
        &mut self,
        name: &'static str,
        factor: Option<(Option<f64>, DataVerdict)>,
    ) -> Option<f64> {
        let (value, verdict) = factor.unwrap_or((None, self.without_history));
        self.factors.entry(verdict).or_default().push(name);
        value.filter(|_| !verdict.voids_values())
    }

    fn qualities(&self) -> FactorQualities {
        let mut qualities = FactorQualities::default();
        for (name, quality) in qualities.by_factor() {
            *quality = self.factors.iter().find(|it| it.1.contains(&name)).map(|it| it.0.quality());
        }
        qualities
    }

    fn text(&self) -> String {
        let doubts = self.factors.iter().rev().filter(|(verdict, _)| !verdict.is_proven());
        let parts =
            doubts.map(|(verdict, names)| format!("{}: {}", verdict.reason(), names.join(", ")));
        parts.collect::<Vec<_>>().join("; ")
    }
}

impl FactorInput<'_> {
    /// Returns why the window may have had trades before its first candle, which would change RSI and ATR.
    fn doubt_before_first_hour(&self) -> Option<UnprovenReason> {
        let end_us = Interval::Hour.floor(self.as_of_us);
        let start_us = end_us.saturating_sub(WINDOW_HOURS * Micros::HOUR);
        let first_us = self.hours.first().map_or(end_us, |it| it.candle.open_us);
        let lead =
            Some(start_us.max(self.breaks.confirmed_us)..first_us).filter(|it| !it.is_empty())?;
        let is_linked = self.hours.first().is_some_and(IntervalCandle::links_gaps);
        Some(match (self.gap_verdict)(Interval::Hour, lead, is_linked).doubt()? {
            UnprovenReason::NotRecorded | UnprovenReason::Expired => UnprovenReason::Estimated,
            other => other,
        })
    }

    /// Returns whether a file's candle closes outside the prices that the venue reports for its hour.
    fn is_contradicted(&self, IntervalCandle { candle, .. }: &IntervalCandle) -> bool {
        let hour_us = Interval::Hour.floor(candle.open_us);
        let excludes = |hour: &IntervalCandle| {
            let [low, high] = [hour.candle.low, hour.candle.high].map(to_f64);
            let prices = low * (1.0 - FILE_PRICE_MARGIN)..=high * (1.0 + FILE_PRICE_MARGIN);
            hour.candle.open_us == hour_us
                && hour.verdict.is_proven()
                && !prices.contains(&to_f64(candle.close))
        };
        candle.origin == CandleOrigin::File && self.hours.iter().any(excludes)
    }

    /// Returns the last price before the minute `at_us`, which begins a period of `period_us`.
    fn last_price_before<'a>(
        &'a self,
        at_us: Micros,
        period_us: Micros,
        NearbyCandles { interval, candles }: NearbyCandles<'a>,
    ) -> Option<Reference<'a>> {
        let split = |all: &'a [IntervalCandle], at_us| {
            all.split_at(all.partition_point(|it| it.candle.open_us < at_us))
        };
        let (cut, hour) = (interval.floor(at_us), Interval::Hour.floor(at_us));
        let (hours_before, hours_after) = split(self.hours, hour);
        let (before, after) =
            split(if interval == Interval::Hour { self.hours } else { candles }, cut);
        let by_hours = hours_before.last().or(self.earlier_candle);
        let in_hour = before.last().filter(|it| it.candle.open_us >= hour);
        let last = if interval > Interval::Hour { before.last() } else { in_hour.or(by_hours) }?;
        let next = hours_after.first().filter(|it| in_hour.is_none() || it.candle.open_us == hour);
        let is_linked = last.links_gaps() || next.is_some_and(IntervalCandle::links_gaps);
        let gap = |interval, times| (self.gap_verdict)(interval, times, is_linked);

        let since_us = last.candle.open_us + last.interval.micros();
        let mut verdict = gap(interval.max(last.interval), since_us..cut.min(hour).max(since_us));
        if since_us.max(hour) < cut {
            verdict = verdict.max(gap(interval, since_us.max(hour)..cut));
        }
        verdict = verdict.with_doubt(doubt_about_close(last.verdict));
        if last.interval < Interval::Hour && self.is_contradicted(last) {
            verdict = verdict.max(UnprovenReason::Contradicted.into());
        }
        let is_quiet = || {
            after.first().is_none_or(|it| it.candle.open_us > cut)
                && !gap(interval, cut..cut + interval.micros()).voids_values()
        };
        if cut < at_us && !is_quiet() {
            let is_close_enough = interval.micros() * PERIOD_PER_CANDLE_MIN <= period_us;
            let reason = if is_close_enough {
                UnprovenReason::Estimated
            } else {
                UnprovenReason::NotRecorded
            };
            verdict = verdict.max(reason.into());
        }
        Some(Reference { candle: last, verdict })
    }

    fn bars(&self) -> Vec<Bar> {
        let (mut bars, length) = (Vec::new(), Micros::HOUR);
        let LastBreaks { confirmed_us, undecided_us } = self.breaks;
        let hours =
            &self.hours[self.hours.partition_point(|it| it.candle.open_us < confirmed_us)..];
        for (index, hour) in hours.iter().enumerate() {
            let across = (hour.candle.open_us < undecided_us).then_some(UnprovenReason::PriceBreak);
            let bar = Bar { verdict: hour.verdict.with_doubt(across), ..Bar::of(hour) };
            bars.push(bar);
            let next = hours.get(index + 1);
            let is_linked = hour.links_gaps() || next.is_some_and(IntervalCandle::links_gaps);
            let next_us = next.map_or(Interval::Hour.floor(self.as_of_us), |it| it.candle.open_us);
            bars.extend((hour.candle.open_us / length + 1..next_us / length).map(|quiet| {
                let times = quiet * length..(quiet + 1) * length;
                let verdict = (self.gap_verdict)(Interval::Hour, times, is_linked);
                Bar::flat(
                    bar.close,
                    verdict.with_doubt(across.filter(|_| quiet * length < undecided_us)),
                )
            }));
        }
        bars
    }
}

impl Bar {
    fn of(IntervalCandle { candle, verdict, .. }: &IntervalCandle) -> Self {
        let [high, low, close, volume] =
            [candle.high, candle.low, candle.close, candle.volume].map(to_f64);
        Self {
            high,
            low,
            close,
            volume,
            quote_volume: candle.quote_volume.map_or((high + low + close) / 3.0 * volume, to_f64),
            is_quote_volume_estimated: candle.quote_volume.is_none(),
            verdict: *verdict,
        }
    }

    fn flat(close: f64, verdict: DataVerdict) -> Self {
        let (volume, quote_volume, is_quote_volume_estimated) = Default::default();
        Self {
            high: close,
            low: close,
            close,
            volume,
            quote_volume,
            is_quote_volume_estimated,
            verdict,
        }
    }
}

/// Returns the doubt about a candle if it also applies to the closing price. That of a file does. So does withheld or
/// lost data: it may include an hour's last minutes, which checking the time after the candle would not detect.
fn doubt_about_close(candle: DataVerdict) -> Option<UnprovenReason> {
    use UnprovenReason::{Contradicted, Imported, Lost, Withheld};
    candle.doubt().filter(|it| matches!(it, Imported | Contradicted | Withheld | Lost))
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

/// Converts a number in units of 10^-18.
pub fn to_f64(value: i128) -> f64 {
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
    use crate::tables::trades::TableTrade;
    use crate::tables::trades::tests::trade;
    use cryptorun_core::types::quality::{DataEvidence, Quality};

    const ONE: i128 = 1_000_000_000_000_000_000;
    const HOUR: u64 = 3_600_000_000;
    const PROVEN: DataVerdict = DataVerdict::Proven(DataEvidence::TradeIds);

    fn candle(at_us: Micros, price: i128, quantity: i128) -> IntervalCandle {
        let trade = TableTrade { at_us, price: price * ONE, quantity: quantity * ONE, ..trade(1) };
        let candle = MinuteSum::of(&trade).finish(|_| true);
        IntervalCandle::new(Interval::Minute, candle, true, PROVEN)
    }

    fn hour(n: u64, price: i128, quantity: i128) -> IntervalCandle {
        IntervalCandle { interval: Interval::Hour, ..candle(Micros(n * HOUR), price, quantity) }
    }

    fn nearby(interval: Interval, candles: &[IntervalCandle]) -> [NearbyCandles<'_>; 6] {
        [NearbyCandles { interval, candles }; 6]
    }

    /// Computes the factors of a source whose spans without candles are proven empty.
    fn with_proven_gaps<'a>(
        as_of_us: Micros,
        hours: &'a [IntervalCandle],
        nearby: [NearbyCandles<'a>; 6],
    ) -> FactorRow {
        let gap_verdict = &|_, _, _| PROVEN;
        let (earlier_candle, breaks) = Default::default();
        compute(&FactorInput { as_of_us, hours, earlier_candle, nearby, gap_verdict, breaks })
            .unwrap()
    }

    #[test]
    fn returns_from_longer_candles_are_estimated_or_null() {
        let hours: Vec<_> =
            (0..200).filter(|n| *n != 188).map(|n| hour(n, 100 + i128::from(n), 2)).collect();
        let latest = [candle(Micros(200 * HOUR), 400, 1)];
        let at = |minutes: u64| {
            let mut nearby = nearby(Interval::Hour, &[]);
            nearby[0] = NearbyCandles { interval: Interval::Minute, candles: &latest };
            with_proven_gaps(Micros(200 * HOUR + minutes * 60_000_000), &hours, nearby)
        };
        let row = at(10);
        assert_eq!((row.return_1h, row.return_4h), (None, None));
        // The hour in which the period begins has no trade, so the previous close is exact.
        assert_eq!(row.return_12h, Some(400.0 / 287.0 - 1.0));
        assert_eq!(row.return_24h, Some(400.0 / 275.0 - 1.0));
        assert_eq!(
            row.reason,
            "not recorded: return_1h, return_4h; estimated: return_24h, return_7d"
        );
        assert!(at(0).complete && at(0).return_1h == Some(299.0 / 298.0 - 1.0));
    }

    #[test]
    fn turnover_is_estimated_from_the_typical_price_without_a_quote_volume() {
        let mut hours: Vec<_> = (0..25).map(|n| hour(n, 10, 2)).collect();
        let of = |hours: &[IntervalCandle]| {
            with_proven_gaps(Micros(25 * HOUR), hours, nearby(Interval::Minute, &[]))
        };
        assert_eq!(
            (of(&hours).turnover_24h, &*of(&hours).reason),
            (Some(480.0), "history too short: return_7d")
        );
        (hours[7].candle.quote_volume, hours[7].candle.high) = (None, 13 * ONE);
        let row = of(&hours);
        assert_eq!((row.turnover_24h, row.quality), (Some(482.0), Some(Quality::Provisional)));
        assert!(row.reason.starts_with("estimated: vwap, turnover_24h"), "{}", row.reason);
    }

    #[test]
    fn span_without_candles_is_quiet_only_if_proven_empty() {
        let hours: Vec<_> = (0..200)
            .filter(|n| !(150..190).contains(n))
            .map(|n| hour(n, 100 + i128::from(n), 1))
            .collect();
        let with = |doubt: Option<UnprovenReason>| {
            let gap_verdict =
                |_, times: Range<Micros>, _| {
                    PROVEN.with_doubt(doubt.filter(|_| {
                        times.start < Micros(190 * HOUR) && times.end > Micros(150 * HOUR)
                    }))
                };
            let (as_of_us, hours, gap_verdict) = (200 * HOUR, &hours, &gap_verdict);
            compute(&FactorInput {
                as_of_us: Micros(as_of_us),
                hours,
                earlier_candle: None,
                nearby: nearby(Interval::Minute, &[]),
                gap_verdict,
                breaks: LastBreaks::default(),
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
            "not recorded: return_12h, return_24h, rsi, atr, vwap, relative_volume, turnover_24h"
        );
        assert_eq!((unknown.complete, unknown.quality), (false, Some(Quality::Unknown)));
    }

    #[test]
    fn indicators_are_proven_only_if_their_whole_window_is() {
        let hours: Vec<_> = (20..200).map(|n| hour(n, 100 + i128::from(n % 7), 1)).collect();
        let with = |doubt: Option<UnprovenReason>| {
            let row = compute(&FactorInput {
                as_of_us: Micros(200 * HOUR),
                hours: &hours,
                earlier_candle: None,
                nearby: nearby(Interval::Hour, &[]),
                gap_verdict: &|_, times, _| {
                    PROVEN.with_doubt(doubt.filter(|_| times.start < Micros(20 * HOUR)))
                },
                breaks: LastBreaks::default(),
            });
            row.map(|it| (it.rsi.is_some(), it.quality.unwrap())).unwrap()
        };
        assert_eq!(with(None), (true, Quality::Proven));
        assert_eq!(with(Some(UnprovenReason::NotRecorded)), (true, Quality::Provisional));
        assert_eq!(with(Some(UnprovenReason::Unavailable)), (false, Quality::Unknown));
        assert_eq!(with(Some(UnprovenReason::Repairing)), (false, Quality::Unknown));
    }

    #[test]
    fn price_from_a_file_is_provisional_and_void_outside_the_venues_hour() {
        let hours: Vec<_> = (0..200).map(|n| hour(n, 100, 1)).collect();
        let reason = |price| {
            let mut minute = [candle(Micros(199 * HOUR), price, 1)];
            (minute[0].candle.origin, minute[0].verdict) =
                (CandleOrigin::File, UnprovenReason::Imported.into());
            with_proven_gaps(
                Micros(200 * HOUR + HOUR / 2),
                &hours,
                nearby(Interval::Minute, &minute),
            )
            .reason
        };
        assert_eq!(reason(100), "imported without proof: return_1h");
        assert_eq!(reason(103), "contradicted by the venue: return_1h");
    }

    #[test]
    fn factors_follow_their_definitions_and_short_history_gives_none() {
        // The price rises by 1 each hour, and hour 28 has no trade.
        let hours = (0..30)
            .filter(|n| *n != 28)
            .map(|n| hour(n, 100 + i128::from(n), if n == 29 { 46 } else { 24 }));
        let mut hours: Vec<IntervalCandle> = hours.collect();
        let minutes = [
            candle(Micros(29 * HOUR), 129, 46),
            candle(Micros(30 * HOUR), 258, 1),
            candle(Micros(30 * HOUR + 600_000_000), 1, 1),
        ];
        let of = |hours: &[IntervalCandle]| {
            with_proven_gaps(
                Micros(30 * HOUR + 600_000_000),
                hours,
                nearby(Interval::Minute, &minutes),
            )
        };
        let row = of(&hours);
        assert_eq!((row.price, row.return_1h), (258.0, Some(1.0)));
        assert_eq!((row.return_4h, row.return_7d), (Some(258.0 / 125.0 - 1.0), None));
        assert_eq!((row.rsi, row.relative_volume, row.complete), (Some(100.0), Some(2.0), false));
        assert!((row.atr.unwrap() - (13.0 / 14.0 * 13.0 + 2.0) / 14.0).abs() < 1e-12);
        assert_eq!(row.reason, "history too short: return_7d");
        hours[3].verdict = UnprovenReason::Unconfirmed.into();
        assert!(of(&hours).reason.starts_with("not confirmed yet: rsi, atr;"));
        assert_eq!((of(&hours[20..]).rsi, of(&hours[20..]).vwap), (None, None));
    }
}
