//! SVG charts. They take their colours from the style sheet, and stretch horizontally without scaling their text.

use super::widgets::time_of_day;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::{DataCandle, FactorRow};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_view::render::text::{format_price, format_time};
use maud::{Markup, html};
use std::time::Duration;

const SPARKLINE_PERIOD_MIN: Duration = Duration::from_secs(60);
const PRICE_TOP: f64 = 12.0;
const PRICE_HEIGHT: f64 = 230.0;
const VOLUME_BOTTOM: f64 = 306.0;
const VOLUME_HEIGHT: f64 = 40.0;
const CHART_HEIGHT: u32 = 330;
const TICKS_MAX: f64 = 6.0;

/// A range of consecutive candle intervals that ends with the currently open interval.
#[derive(Clone, Copy, Debug)]
pub struct TimeAxis {
    pub interval: Interval,
    pub count: u64,
    first: WallTime,
}

impl TimeAxis {
    pub fn ending_at(now: WallTime, interval: Interval, count: u64) -> Self {
        let first =
            interval.floor(Micros(now.0 * 1000)).saturating_sub((count - 1) * interval.micros());
        Self { interval, count, first: WallTime((first / 1000).0) }
    }

    pub fn start(&self, index: u64) -> WallTime {
        WallTime(self.first.0 + index * self.interval.micros().0 / 1000)
    }

    pub fn index_of(&self, at: WallTime) -> Option<u64> {
        let index = at.0.checked_sub(self.first.0)? / (self.interval.micros().0 / 1000);
        (index < self.count).then_some(index)
    }

    /// Returns an interval's label: the day, the time or both, as needed to distinguish the intervals.
    pub fn label(&self, index: u64) -> String {
        let at = self.start(index);
        let day = format_time(at).get(5..10).unwrap_or_default().to_owned();
        let minute = time_of_day(at).chars().take(5).collect();
        match self.interval.minutes() * self.count {
            _ if self.interval >= Interval::Day => day,
            ..=1_440 => minute,
            _ => format!("{day} {minute}"),
        }
    }
}

/// Draws a small line chart of values over time, with a dashed line at `target`. A missing value leaves a gap in the
/// line.
pub fn sparkline(name: &str, points: &[(Duration, Option<u64>)], target: u64) -> Markup {
    let newest = points.last().map(|(age, _)| *age).unwrap_or_default();
    let oldest = points.first().map(|(age, _)| *age).unwrap_or_default();
    let period = oldest.saturating_sub(newest).max(SPARKLINE_PERIOD_MIN);
    let top = points.iter().filter_map(|(_, value)| *value).fold(target.max(1), u64::max);
    let y = |value: u64| 29.0 - 26.0 * value as f64 / top as f64;
    let (mut path, mut is_broken) = (String::new(), true);
    for (age, value) in points {
        if let Some(value) = value {
            let x = 99.0 - 98.0 * age.saturating_sub(newest).div_duration_f64(period);
            path += &format!("{}{x:.1} {:.1}h0", if is_broken { 'M' } else { 'L' }, y(*value));
        }
        is_broken = value.is_none();
    }
    html! {
        svg.sparkline viewBox="0 0 100 32" preserveAspectRatio="none" role="img" aria-label={ "Trend of " (name) } {
            path.target d=(format!("M0 {:.1}H100", y(target))) {}
            path d=(path) {}
        }
    }
}

/// Draws the closes that `candles` have for the pair of a factor row.
pub fn price_trend(row: &FactorRow, candles: &[DataCandle], axis: TimeAxis) -> Markup {
    let own = candles.iter().filter(|it| it.symbol == row.symbol && it.venue == row.venue);
    let closes: Vec<(u64, f64)> =
        own.filter_map(|it| axis.index_of(it.time).zip(it.close.parse().ok())).collect();
    let [(_, first), .., (_, last)] = closes[..] else { return html! {} };
    let (low, high) =
        closes.iter().fold((first, first), |(low, high), it| (low.min(it.1), high.max(it.1)));
    let point = |(index, close): &(u64, f64)| {
        let height = if high > low { (close - low) / (high - low) } else { 0.5 };
        format!(
            "{:.1} {:.1}",
            1.0 + 98.0 * *index as f64 / (axis.count - 1) as f64,
            29.0 - 26.0 * height
        )
    };
    let label = format!("{} from {} to {}", row.symbol, format_price(first), format_price(last));
    html! {
        svg.sparkline viewBox="0 0 100 32" preserveAspectRatio="none" role="img" aria-label=(label) {
            path d={ "M" (closes.iter().map(point).collect::<Vec<_>>().join("L")) } {}
        }
    }
}

/// Draws a horizontal bar that covers `start..start + length` out of `total`.
pub fn bar(start: u64, length: u64, total: u64) -> Markup {
    let share = |part: u64| 99.0 * part as f64 / total.max(1) as f64;
    html! { svg.bar aria-hidden="true" { rect x=(percent(share(start))) width=(percent(share(length) + 1.0)) height="100%" rx="2" {} } }
}

/// Draws the candles of one symbol at one venue. A rising candle is hollow and a falling candle is filled. A closed
/// candle that is not known to contain all of its trades is marked with `~`.
pub fn candles(rows: &[&DataCandle], axis: TimeAxis) -> Markup {
    let number = |text: &str| text.parse::<f64>().unwrap_or_default();
    let low = rows.iter().map(|it| number(&it.low)).fold(f64::MAX, f64::min);
    let high = rows.iter().map(|it| number(&it.high)).fold(0.0, f64::max);
    let volume_max = rows.iter().map(|it| number(&it.volume)).fold(f64::MIN_POSITIVE, f64::max);
    let (low, high) =
        if high > low { (low, high) } else { (low * 0.999, high * 1.001 + f64::EPSILON) };
    let y = |value: f64| (PRICE_TOP + PRICE_HEIGHT * (high - value) / (high - low)).round();
    let width = 100.0 / axis.count as f64;
    let x = |place: u64, offset: f64| percent((place as f64 + offset) * width);
    let ticks = axis_ticks(low, high);
    let summary = format!(
        "{} candles, with prices from {} to {}",
        rows.len(),
        format_price(low),
        format_price(high)
    );
    html! {
        div.candles role="img" aria-label=(summary) {
            svg height=(CHART_HEIGHT) {
                @for &tick in &ticks { line.grid x2="100%" y1=(y(tick)) y2=(y(tick)) {} }
                @for place in [1, 3, 5].map(|sixths| axis.count * sixths / 6) {
                    text x=(x(place, 0.5)) y=(CHART_HEIGHT - 5) text-anchor="middle" { (axis.label(place)) }
                }
                @for (it, place) in rows.iter().filter_map(|it| Some((it, axis.index_of(it.time)?))) {
                    @let (open, close) = (number(&it.open), number(&it.close));
                    @let volume = (VOLUME_HEIGHT * number(&it.volume) / volume_max).ceil();
                    g class=(if close >= open { "up" } else { "down" }) {
                        title { (format_time(it.time)) ": open " (it.open) ", high " (it.high) ", low " (it.low) ", close " (it.close) @if let Some(trades) = it.trades { ", " (trades) " trades" } }
                        line x1=(x(place, 0.5)) x2=(x(place, 0.5)) y1=(y(number(&it.high))) y2=(y(number(&it.low))) {}
                        rect x=(x(place, 0.18)) width=(percent(width * 0.64)) y=(y(open.max(close))) height=((y(open) - y(close)).abs().max(1.0)) {}
                        rect.volume x=(x(place, 0.18)) width=(percent(width * 0.64)) y=(VOLUME_BOTTOM - volume) height=(volume) {}
                        @if it.closed && !it.complete { text.unproven x=(x(place, 0.5)) y=(PRICE_TOP + PRICE_HEIGHT + 17.0) { "~" } }
                    }
                }
            }
            svg.prices height=(CHART_HEIGHT) {
                @for &tick in &ticks { text x="6" y=(y(tick) + 4.0) { (format_price(tick)) } }
                text x="6" y=(VOLUME_BOTTOM) { "volume" }
            }
        }
    }
}

/// Returns the axis ticks between `low` and `high`, spaced by 1, 2 or 5 times a power of ten.
fn axis_ticks(low: f64, high: f64) -> Vec<f64> {
    let least = (high - low) / TICKS_MAX;
    let power = 10_f64.powf(least.log10().floor());
    let step = [1.0, 2.0, 5.0].into_iter().find(|it| it * power >= least).unwrap_or(10.0) * power;
    let values = (0..=TICKS_MAX as u32).map(|tick| ((low / step).ceil() + f64::from(tick)) * step);
    values.filter(|value| *value <= high).collect()
}

fn percent(value: f64) -> String {
    format!("{value:.2}%")
}
