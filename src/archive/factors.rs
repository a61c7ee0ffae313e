//! Momentum factors of one source, as a pure function of its candles.
//!
//! Only addition, subtraction, multiplication and division are used, so every region gets bit-identical results. A span
//! without candles counts as a quiet market only if it is known to have had no trades.

mod bars;
pub mod funding;

pub use bars::Bars;

use crate::file::decimals::divide_exactly;
use crate::interval::Interval;
use crate::responses::FactorRow;
use crate::series::IntervalCandle;
use crate::tables::candles::CandleOrigin;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::{DataVerdict, Quality, UnprovenReason};
use std::cmp::Reverse;
use std::ops::Range;

/// How many minutes before `as_of` prices are compared: at `as_of` itself, and at the start of each return.
const REFERENCE_MINUTES: [u64; REFERENCES] = [0, 5, 15, 60, 240, 720, 1_440, 10_080];
pub const REFERENCES: usize = 8;
/// The spans before `as_of` whose volume is compared with the usual one.
pub const VOLUME_SPANS_US: [Micros; 2] = [Micros::mins(15), Micros::HOUR];
/// The number of closed hourly candles that RSI, ATR, VWAP and relative volume are computed from.
pub const WINDOW_HOURS: u64 = 200;
/// A return may begin at the close of a candle that ends before its period does, if the period is at least this many
/// times as long as the candle.
const PERIOD_PER_CANDLE_MIN: u64 = 24;
/// Allows for rounded prices in an imported file.
const FILE_PRICE_MARGIN: f64 = 1e-4;

/// Returns whether a time span without candles of an interval is known to have had no trades. The `bool` argument says
/// whether trade ids link the span to a complete candle next to it.
pub type GapVerdict<'a> = &'a dyn Fn(Interval, Range<Micros>, bool) -> DataVerdict;

/// The candles of one source that its factors are computed from.
pub struct FactorInput<'a> {
    /// The end of the last closed minute.
    pub as_of_us: Micros,
    /// The closed hourly candles of the last [`WINDOW_HOURS`] hours, oldest first.
    pub hours: &'a [IntervalCandle],
    /// The bars of at least those hours.
    pub bars: &'a Bars,
    /// The last hourly candle before those in `hours`. It is given only if `hours` has no candle old enough to supply
    /// the starting price of some return.
    pub earlier_candle: Option<&'a IntervalCandle>,
    /// For each of the [`reference_times`], the finest candles around that time.
    pub nearby: [NearbyCandles<'a>; REFERENCES],
    /// For each of the [`VOLUME_SPANS_US`], at least the candles within it.
    pub recent: [NearbyCandles<'a>; VOLUME_SPANS_US.len()],
    pub gap_verdict: GapVerdict<'a>,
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

/// A factor's value and verdict, or `None` if the history is too short.
type Factor = Option<(Option<f64>, DataVerdict)>;

/// Collects the doubts about a row's factors.
struct Doubts {
    /// Each unproven factor's reason and name.
    reasons: Vec<(UnprovenReason, &'static str)>,
    /// The verdict of a factor that needs earlier candles than there are.
    without_history: DataVerdict,
}

/// Returns the times at which prices are compared, latest first.
pub fn reference_times(as_of_us: Micros) -> [Micros; REFERENCES] {
    REFERENCE_MINUTES.map(|minutes| as_of_us.saturating_sub(Micros::mins(minutes)))
}

/// Computes a source's factors and the verdict of its price, or returns `None` if the source has no known price. The
/// caller fills in the fields that depend on the current time.
pub fn compute(input: &FactorInput<'_>) -> Option<(FactorRow, DataVerdict)> {
    let times = reference_times(input.as_of_us);
    let references: [_; REFERENCES] = std::array::from_fn(|n| {
        input.last_price_before(times[n], input.as_of_us - times[n], input.nearby[n])
    });
    let Reference { candle: latest, verdict: price_verdict } = references[0]?;
    let price = to_f64(latest.candle.close);
    let [_, return_5m, return_15m, return_1h, return_4h, return_12h, return_24h, return_7d] =
        references.map(|earlier| {
            let Reference { candle, verdict } = earlier?;
            let change = ratio(price, to_f64(candle.candle.close)).map(|it| it - 1.0);
            let (end_us, breaks) = (candle.times_us().end, input.breaks);
            let across = (end_us < breaks.undecided_us).then_some(UnprovenReason::PriceBreak);
            (end_us >= breaks.confirmed_us)
                .then(|| (change, price_verdict.max(verdict).with_doubt(across)))
        });
    let lead = input.doubt_before_first_hour();
    let [rsi, atr] = input.indicators(lead);
    let [vwap, turnover_24h] = input.day_values();
    let end_us = Interval::Hour.floor(input.as_of_us);
    let last_hour = NearbyCandles { interval: Interval::Hour, candles: &[] };
    let relative_volume =
        input.relative_volume(end_us.saturating_sub(Micros::HOUR)..end_us, last_hour);
    let [relative_volume_15m, relative_volume_1h] = std::array::from_fn(|n| {
        let start = input.as_of_us.saturating_sub(VOLUME_SPANS_US[n]);
        input.relative_volume(start..input.as_of_us, input.recent[n])
    });

    let origins = references.iter().flatten().map(|it| it.candle.candle.origin);
    let window = input.hours.first().map_or(end_us, |it| it.candle.open_us)..end_us;
    let mut row = FactorRow {
        venue: latest.candle.venue.to_string(),
        symbol: latest.candle.symbol.as_str().to_owned(),
        as_of: input.as_of_us.wall(),
        price,
        last_trade: Some(latest.candle.open_us.wall()),
        origin: origins.chain(input.bars.origin(&window)).max().unwrap_or_default(),
        ..FactorRow::default()
    };
    let without_history =
        lead.filter(|it| it.voids_values()).unwrap_or(UnprovenReason::ShortHistory);
    let mut doubts = Doubts { reasons: Vec::new(), without_history: without_history.into() };
    macro_rules! record {
        ($how:ident: $($name:ident, $quality:ident;)*) => {
            $((row.$name, row.qualities.$quality) = doubts.$how(stringify!($name), $name);)*
        };
    }
    (_, row.qualities.price_quality) = doubts.record("price", Some((None, price_verdict)));
    record! { record:
        return_1h, return_1h_quality;
        return_4h, return_4h_quality;
        return_12h, return_12h_quality;
        return_24h, return_24h_quality;
        return_7d, return_7d_quality;
        rsi, rsi_quality;
        atr, atr_quality;
        vwap, vwap_quality;
        relative_volume, relative_volume_quality;
        turnover_24h, turnover_24h_quality;
    }
    record! { record_if_stored:
        return_5m, return_5m_quality;
        return_15m, return_15m_quality;
        relative_volume_15m, relative_volume_15m_quality;
        relative_volume_1h, relative_volume_1h_quality;
    }
    let worst = doubts.reasons.iter().map(|it| it.0).max();
    row.quality = Some(worst.map_or(Quality::Proven, |it| DataVerdict::from(it).quality()));
    (row.complete, row.reason) = (worst.is_none(), doubts.into_text());
    Some((row, price_verdict))
}

impl Doubts {
    /// Records the verdict of the factor `name`. Returns its quality, and its value unless that is meaningless.
    fn record(&mut self, name: &'static str, factor: Factor) -> (Option<f64>, Option<Quality>) {
        let (value, verdict) = factor.unwrap_or((None, self.without_history));
        self.reasons.extend(verdict.doubt().map(|reason| (reason, name)));
        (value.filter(|_| !verdict.voids_values()), Some(verdict.quality()))
    }

    /// Records a factor that needs minutes. Most history has none, which says nothing against the row's other factors.
    fn record_if_stored(
        &mut self,
        name: &'static str,
        factor: Factor,
    ) -> (Option<f64>, Option<Quality>) {
        match factor.and_then(|it| it.1.doubt()) {
            Some(UnprovenReason::NotRecorded | UnprovenReason::Expired) => {
                (None, Some(Quality::Unknown))
            }
            _ => self.record(name, factor),
        }
    }

    /// Returns each reason with the names of its factors, the worst first.
    fn into_text(mut self) -> String {
        self.reasons.sort_by_key(|it| Reverse(it.0));
        let (mut text, mut last) = (String::new(), None);
        for (reason, name) in self.reasons {
            match last.replace(reason) {
                Some(same) if same == reason => text.push_str(", "),
                other => text.extend([other.map_or("", |_| "; "), reason.as_str(), ": "]),
            }
            text.push_str(name);
        }
        text
    }
}

impl<'a> NearbyCandles<'a> {
    pub fn ended_by(self, at_us: Micros) -> &'a [IntervalCandle] {
        &self.candles[..self.candles.partition_point(|it| it.times_us().end <= at_us)]
    }
}

impl FactorInput<'_> {
    /// Returns the hours that count: from the first candle since the last confirmed break.
    fn window(&self) -> Range<Micros> {
        let end_us = Interval::Hour.floor(self.as_of_us);
        let first = self.hours.partition_point(|it| it.candle.open_us < self.breaks.confirmed_us);
        self.hours.get(first).map_or(end_us, |it| it.candle.open_us)..end_us
    }

    fn verdict_of(&self, hours: &Range<Micros>) -> DataVerdict {
        let last_end_us = self.hours.last().map_or(Micros::ZERO, |it| it.times_us().end);
        let across = (hours.start < self.breaks.undecided_us).then_some(UnprovenReason::PriceBreak);
        self.bars.verdict(hours, last_end_us).with_doubt(across)
    }

    /// Returns RSI and ATR. `lead` is the doubt about the hours before the first candle.
    fn indicators(&self, lead: Option<UnprovenReason>) -> [Factor; 2] {
        let window = self.window();
        let Some([gain, loss, range]) = self.bars.averages(&window) else { return [None; 2] };
        // Only the close of the first hour is used, so recording may have begun within that hour.
        let second_us = window.start + Micros::HOUR;
        let first = self.verdict_of(&(window.start..second_us));
        let across = first.doubt().filter(|it| *it == UnprovenReason::PriceBreak);
        let doubt = doubt_about_close(first).max(across).max(lead);
        let verdict = self.verdict_of(&(second_us..window.end)).with_doubt(doubt);
        [ratio(gain, gain + loss).map(|it| 100.0 * it), Some(range)].map(|it| Some((it, verdict)))
    }

    /// Returns the 24 hours that end at `end_us`, if the window has them.
    fn day_before(&self, end_us: Micros) -> Option<Range<Micros>> {
        end_us.checked_sub(Micros::DAY).filter(|it| *it >= self.window().start).map(|it| it..end_us)
    }

    /// Returns VWAP and turnover.
    fn day_values(&self) -> [Factor; 2] {
        let Some(day) = self.day_before(Interval::Hour.floor(self.as_of_us)) else {
            return [None; 2];
        };
        let sums = self.bars.volumes(&day);
        let estimated = sums.is_quote_estimated.then_some(UnprovenReason::Estimated);
        let verdict = self.verdict_of(&day).with_doubt(estimated);
        [ratio(sums.quote, sums.base), Some(sums.quote)].map(|it| Some((it, verdict)))
    }

    /// Returns the volume of `span`, divided by the mean of such spans in the 24 full hours before it.
    fn relative_volume(&self, span: Range<Micros>, recent: NearbyCandles<'_>) -> Factor {
        let day = self.day_before(Interval::Hour.floor(span.start))?;
        let usual = self.bars.volumes(&day).base / (Micros::DAY / (span.end - span.start)) as f64;
        let (volume, verdict) = match recent.interval {
            interval if [span.start, span.end].iter().any(|it| interval.floor(*it) != *it) => {
                (0.0, UnprovenReason::NotRecorded.into())
            }
            Interval::Hour => (self.bars.volumes(&span).base, self.verdict_of(&span)),
            _ => self.volume_within(span, recent),
        };
        Some((ratio(volume, usual), verdict.max(self.verdict_of(&day))))
    }

    fn volume_within(&self, span: Range<Micros>, recent: NearbyCandles<'_>) -> (f64, DataVerdict) {
        let (before, inside) =
            recent.ended_by(span.end).split_at(recent.ended_by(span.start).len());
        let gap = |times, is_linked| (self.gap_verdict)(recent.interval, times, is_linked);
        let mut verdict = gap(span.clone(), false);
        // Before live recording, only a complete neighbour shows that a span without candles was quiet.
        if !verdict.is_proven() {
            let around = self.hours.iter().rev().find(|it| it.candle.open_us < span.end);
            let before = before.last().or(around).filter(|_| inside.is_empty());
            let gap_before = |index: usize| {
                let (earlier, later) = (inside[..index].last(), inside.get(index));
                let start = earlier.map_or(span.start, |it| it.times_us().end);
                let times = start..later.map_or(span.end, |it| it.candle.open_us);
                let is_linked =
                    earlier.or(before).into_iter().chain(later).any(IntervalCandle::links_gaps);
                (!times.is_empty()).then(|| gap(times, is_linked))
            };
            verdict = (0..=inside.len())
                .filter_map(gap_before)
                .chain(inside.first().map(|it| it.verdict))
                .collect();
        }
        let volume = inside.iter().map(|it| to_f64(it.candle.volume)).sum();
        (volume, inside.iter().map(|it| it.verdict).fold(verdict, DataVerdict::max))
    }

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
}

/// Returns the doubt about a candle if it also applies to the closing price. That of a file does. So does withheld or
/// lost data: it may include an hour's last minutes, which checking the time after the candle would not detect.
fn doubt_about_close(candle: DataVerdict) -> Option<UnprovenReason> {
    use UnprovenReason::{Contradicted, Imported, Lost, Withheld};
    candle.doubt().filter(|it| matches!(it, Imported | Contradicted | Withheld | Lost))
}

fn ratio(part: f64, whole: f64) -> Option<f64> {
    (whole > 0.0).then(|| part / whole)
}

/// Converts a number in units of 10^-18.
pub fn to_f64(value: i128) -> f64 {
    // Dividing out trailing zeros as integers first avoids a rounding error in short decimals: 0.1 stays 0.1.
    match divide_exactly(value.cast_unsigned(), 9).and_then(|it| i64::try_from(it).ok()) {
        Some(short) => short as f64 / 1e9,
        None if value % 1_000_000_000 == 0 => (value / 1_000_000_000) as f64 / 1e9,
        None => value as f64 / 1e18,
    }
}

#[cfg(test)]
mod tests;
