//! SVG charts. They take their colours from the style sheet, and stretch horizontally without scaling their text.

use super::widgets::time_of_day;
use cryptorun_archive::interval::Interval;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_view::render::text::format_time;
use maud::{Markup, html};
use std::time::Duration;

const SPARKLINE_PERIOD_MIN: Duration = Duration::from_secs(60);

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

/// Draws a horizontal bar that covers `start..start + length` out of `total`.
pub fn bar(start: u64, length: u64, total: u64) -> Markup {
    let share = |part: u64| 99.0 * part as f64 / total.max(1) as f64;
    html! { svg.bar aria-hidden="true" { rect x=(percent(share(start))) width=(percent(share(length) + 1.0)) height="100%" rx="2" {} } }
}

fn percent(value: f64) -> String {
    format!("{value:.2}%")
}
