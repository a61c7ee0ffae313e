//! Momentum factors of one source, as a pure function of its candles.
//!
//! Only addition, subtraction, multiplication and division are used, so every region gets the same bits.

use crate::candles::TableCandle;
use crate::intervals::Interval;
use crate::responses::FactorRow;
use cryptorun_core::time::WallTime;

/// The look-back of each return, in hours.
pub const RETURN_HOURS: [u64; 5] = [1, 4, 12, 24, 168];
/// The closed hours that the other factors are computed from.
pub const WINDOW_HOURS: u64 = 200;
/// The period of RSI and ATR.
const PERIOD: usize = 14;
/// The hours of VWAP and of the average volume.
const DAY: usize = 24;

/// The candles of one source.
pub struct FactorInput<'a> {
    /// The end of the last closed minute.
    pub as_of_us: u64,
    /// The closed hours of the window, oldest first.
    pub hours: &'a [TableCandle],
    /// Sorted minutes, covering the start of the hour up to each of [`reference_times`].
    pub minutes: &'a [TableCandle],
    /// Whether the feed has confirmed every trade before `as_of_us`.
    pub is_confirmed: bool,
}

/// Returns `as_of_us` and the time at which each return begins.
pub fn reference_times(as_of_us: u64) -> impl Iterator<Item = u64> {
    [0].into_iter()
        .chain(RETURN_HOURS)
        .map(move |hours| as_of_us.saturating_sub(hours * Interval::Hour.micros()))
}

/// An hour in floating point. One without trades repeats the previous close.
#[derive(Clone, Copy)]
struct Bar {
    high: f64,
    low: f64,
    close: f64,
    volume: f64,
    quote_volume: f64,
}

/// Returns the factors, or `None` if the source has no trade in the window.
pub fn compute(input: &FactorInput<'_>) -> Option<FactorRow> {
    let references: Vec<Option<&TableCandle>> =
        reference_times(input.as_of_us).map(|at| input.last_before(at)).collect();
    let latest = references[0]?;
    let price = float(latest.close);
    let change = |n: usize| references[n].map(|earlier| price / float(earlier.close) - 1.0);
    let bars = bars(input.hours, Interval::Hour.floor(input.as_of_us));
    let day = bars.len().checked_sub(DAY).map(|from| &bars[from..]);
    let sum = |bars: &[Bar], of: fn(&Bar) -> f64| bars.iter().map(of).sum::<f64>();
    let baseline = bars
        .len()
        .checked_sub(DAY + 1)
        .map(|from| sum(&bars[from..from + DAY], |it| it.volume) / DAY as f64);
    let gain = wilder(&bars, |before, bar| (bar.close - before.close).max(0.0));
    let loss = wilder(&bars, |before, bar| (before.close - bar.close).max(0.0));
    Some(FactorRow {
        venue: latest.venue.to_string(),
        symbol: latest.symbol.to_string(),
        as_of: WallTime(input.as_of_us / 1000),
        price,
        return_1h: change(1),
        return_4h: change(2),
        return_12h: change(3),
        return_24h: change(4),
        return_7d: change(5),
        rsi: gain.zip(loss).and_then(|(gain, loss)| ratio(100.0 * gain, gain + loss)),
        atr: wilder(&bars, |before, bar| bar.high.max(before.close) - bar.low.min(before.close)),
        vwap: day.and_then(|day| ratio(sum(day, |it| it.quote_volume), sum(day, |it| it.volume))),
        relative_volume: baseline
            .zip(bars.last())
            .and_then(|(usual, last)| ratio(last.volume, usual)),
        complete: input.is_confirmed
            && input.hours.iter().chain(references.into_iter().flatten()).all(|it| it.complete),
    })
}

impl FactorInput<'_> {
    /// Returns the candle whose close is the last price before a minute's start.
    fn last_before(&self, at_us: u64) -> Option<&TableCandle> {
        let hour = Interval::Hour.floor(at_us);
        let minute = self.minutes[..self.minutes.partition_point(|it| it.open_us < at_us)].last();
        minute
            .filter(|it| it.open_us >= hour)
            .or(self.hours[..self.hours.partition_point(|it| it.open_us < hour)].last())
    }
}

fn bars(hours: &[TableCandle], end_us: u64) -> Vec<Bar> {
    let mut bars = Vec::new();
    let ends = hours.iter().skip(1).map(|it| it.open_us).chain([end_us]);
    for (hour, next_us) in hours.iter().zip(ends) {
        let [high, low, close, volume, quote_volume] =
            [hour.high, hour.low, hour.close, hour.volume, hour.quote_volume].map(float);
        bars.push(Bar { high, low, close, volume, quote_volume });
        let quiet = Bar { high: close, low: close, close, volume: 0.0, quote_volume: 0.0 };
        bars.extend(
            (1..next_us.saturating_sub(hour.open_us) / Interval::Hour.micros()).map(|_| quiet),
        );
    }
    bars
}

/// Wilder's average of a measure of consecutive bars, seeded with the mean of the first period.
fn wilder(bars: &[Bar], measure: impl Fn(&Bar, &Bar) -> f64) -> Option<f64> {
    let (mut values, period) =
        (bars.windows(2).map(|two| measure(&two[0], &two[1])), PERIOD as f64);
    let seed = values.by_ref().take(PERIOD).sum::<f64>() / period;
    (bars.len() > PERIOD)
        .then(|| values.fold(seed, |mean, value| (mean * (period - 1.0) + value) / period))
}

fn ratio(part: f64, whole: f64) -> Option<f64> {
    (whole > 0.0).then(|| part / whole)
}

fn float(value: i128) -> f64 {
    // Removing zeros first keeps short decimals exact: 0.1 stays 0.1.
    match value % 1_000_000_000 {
        0 => (value / 1_000_000_000) as f64 / 1e9,
        _ => value as f64 / 1e18,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::series::MinuteSum;
    use crate::trades::{Trade, tests::trade};

    const ONE: i128 = 1_000_000_000_000_000_000;
    const HOUR: u64 = 3_600_000_000;

    fn candle(at_us: u64, price: i128, quantity: i128) -> TableCandle {
        MinuteSum::new(&Trade { at_us, price: price * ONE, quantity: quantity * ONE, ..trade(1) })
            .finish(|_| true)
    }

    #[test]
    fn factors_follow_their_definitions_and_short_history_gives_none() {
        // The price rises by 1 each hour, and hour 28 has no trade.
        let hours = (0..30)
            .filter(|n| *n != 28)
            .map(|n| candle(n * HOUR, 100 + i128::from(n), if n == 29 { 46 } else { 24 }));
        let mut hours: Vec<TableCandle> = hours.collect();
        let minutes = [
            candle(29 * HOUR, 129, 46),
            candle(30 * HOUR, 258, 1),
            candle(30 * HOUR + 600_000_000, 1, 1),
        ];
        let of = |hours: &[TableCandle]| {
            compute(&FactorInput {
                as_of_us: 30 * HOUR + 600_000_000,
                hours,
                minutes: &minutes,
                is_confirmed: true,
            })
            .unwrap()
        };
        let row = of(&hours);
        assert_eq!(
            (row.price, row.return_1h, row.return_4h, row.return_7d),
            (258.0, Some(1.0), Some(258.0 / 125.0 - 1.0), None)
        );
        assert_eq!((row.rsi, row.relative_volume, row.complete), (Some(100.0), Some(2.0), true));
        assert!((row.atr.unwrap() - (13.0 / 14.0 * 13.0 + 2.0) / 14.0).abs() < 1e-12);
        hours[3].complete = false;
        assert!(!of(&hours).complete);
        assert_eq!((of(&hours[20..]).rsi, of(&hours[20..]).vwap), (None, None));
    }
}
