//! The chart of one pair. The page has its controls and notes, and `chart.js` draws the [`points`].

use crate::cache::Reading;
use crate::monitor::NodeSnapshot;
use crate::page::PageAddress;
use crate::sources::market::{MarketSource, ScopeCopy};
use crate::views::incidents::format_as_sentence;
use crate::views::widgets::{
    DisplaySeverity, badge, choices, command, field, other_parameters, render_reading, time,
};
use cryptorun_archive::break_decisions::{BreakDecision, BreakVerdict};
use cryptorun_archive::breaks::PriceBreak;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::{DataCandle, DataCandles, FactorRow};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::users::Role;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::settings::parse_past_time;
use cryptorun_view::args::shell_quote;
use cryptorun_view::client::query;
use cryptorun_view::render::text::{format_price, or_none};
use maud::{Markup, html};
use serde_json::{Value, json};

const INTERVALS: [&str; 7] = ["1m", "5m", "15m", "1h", "4h", "1d", "1w"];
const RANGES: [&str; 5] = ["6h", "1d", "7d", "30d", "1y"];
const DEFAULT_CANDLES: u64 = 168;
const CANDLES_MAX: u64 = 12_000;

/// The pair, the interval and the range in a page's address.
pub struct ChartChoices<'a> {
    page: &'a PageAddress,
    interval: Interval,
    since: WallTime,
    /// `None` if the chart follows the present.
    until: Option<WallTime>,
    is_cut: bool,
    /// The error messages for the fields `since` and `until`.
    errors: [Option<String>; 2],
}

impl<'a> ChartChoices<'a> {
    pub fn of(page: &'a PageAddress, now: WallTime) -> Self {
        let interval = page.get("interval").and_then(|it| Interval::parse_any(it).ok());
        let interval = interval.unwrap_or(Interval::Hour);
        let read = |name| page.get(name).map(|it| parse_past_time(it, now)).transpose();
        let [since, until] = ["since", "until"].map(|it| read(it).map_err(|it| it.to_string()));
        let end = until.clone().ok().flatten().unwrap_or(now).min(now);
        let since = since.and_then(|it| match it {
            Some(since) if since >= end => Err("it is not before the end".to_owned()),
            valid => Ok(valid),
        });
        let before_end = |candles: u64| end - Millis::mins(candles * interval.minutes());
        let asked = since.clone().ok().flatten().unwrap_or(before_end(DEFAULT_CANDLES));
        Self {
            page,
            interval,
            since: interval.floor(asked.max(before_end(CANDLES_MAX)).micros()).wall(),
            until: (end < now).then_some(end),
            is_cut: asked < before_end(CANDLES_MAX),
            errors: [since.err(), until.err()].map(|it| Some(format!("Not applied: {}", it?))),
        }
    }

    /// Returns `None` while the page has no pair.
    pub async fn read(
        &self,
        source: &MarketSource,
        copy: &ScopeCopy,
    ) -> Option<Reading<DataCandles>> {
        let (symbol, venue) = self.pair()?;
        let until = self.until.map(|it| format!("&until={}", it.0)).unwrap_or_default();
        let pair = format!("symbols={}&venues={}", query(symbol), query(venue));
        let parameters = format!("{pair}&interval={}&since={}{until}", self.interval, self.since);
        Some(source.candles(copy, &self.points_link(), &parameters).await)
    }

    pub fn render(
        &self,
        snapshot: &NodeSnapshot,
        copy: &ScopeCopy,
        candles: Option<&Reading<DataCandles>>,
        factors: &[FactorRow],
    ) -> Markup {
        let (page, interval) = (self.page, self.interval.to_string());
        let title = match self.pair() {
            Some((symbol, venue)) => format!("{symbol} · {venue} · {interval}"),
            None => page.get("symbol").unwrap_or("No pair yet").to_owned(),
        };
        let row = factors.iter().find(|it| self.pair() == Some((&it.symbol, &it.venue)));
        let origin = candles.and_then(|it| Some(&it.value.as_ref()?.origin));
        let version = origin.map(|it| format!("{} {:?}", it.position, it.tables.values()));
        let cold = ScopeId::new(Tier::Cold, &copy.scope.group);
        let is_admin = snapshot.user().has_role(Role::Admin, Some(&cold), None);
        html! {
            section.panel #chart {
                h2 #chart-title { (title) }
                div.request #chart-choices {
                    (choices(page, "Interval", "interval", &INTERVALS, &interval))
                    (choices(&page.with("until", ""), "Range", "since", &RANGES, page.get("since").filter(|_| self.until.is_none()).unwrap_or_default()))
                }
                div #plot .faded[candles.is_some_and(Reading::is_stale)] data-source=(self.points_link()) data-version=[version] {
                    output #readout data-keep {}
                    div #canvas data-keep tabindex="0" role="application" aria-label="Candles. The arrow keys select one, and plus and minus zoom." {}
                }
                form.controls #range-form action="./market" autocomplete="off" {
                    (other_parameters(page, &["since", "until"]))
                    (field(page, "From (UTC)", "since", "3d or 2026-01-31", self.errors[0].clone()))
                    (field(page, "To", "until", "now", self.errors[1].clone()))
                    button.unseen tabindex="-1" { "Show" }
                }
                @if let Some(candles) = candles { (render_reading("candles", candles, |it| self.notes(it, is_admin))) }
                @if let Some(row) = row.filter(|it| !it.reason.is_empty()) { p.muted #doubts { "Factors: " (row.reason) "." } }
                p.muted #credit {
                    "Shaded candles are not proven complete. Drawn with "
                    a href="https://www.tradingview.com/" rel="noreferrer" { "TradingView Lightweight Charts™" }
                    ", © 2026 TradingView, Inc. (" a href="chart-licence.txt" { "licence" } ")."
                }
                @if let Some((symbol, venue)) = self.pair() {
                    @let until = self.until.map(|it| format!(" --until {it}")).unwrap_or_default();
                    (command(format_args!("cryptorun warm get --symbol {} --venue {} --interval {interval} --since {}{until} {}", shell_quote(symbol), shell_quote(venue), self.since, copy.options())))
                }
            }
        }
    }

    /// Returns what `chart.js` draws.
    pub fn points(&self, candles: &DataCandles) -> Value {
        let point = |it: &DataCandle| {
            let DataCandle { open, high, low, close, volume, price_break, .. } = it;
            let doubt = (it.closed && !it.complete).then_some(&it.reason);
            json!({ "time": it.time.0 / 1_000, "open": open, "high": high, "low": low, "close": close,
                "volume": volume, "closed": it.closed, "doubt": doubt, "isBreak": price_break })
        };
        let points: Value = candles.rows.iter().map(point).collect();
        json!({ "seconds": self.interval.minutes() * 60, "points": points })
    }

    fn notes(&self, candles: &DataCandles, is_admin: bool) -> Markup {
        let second = self.since + Millis::mins(self.interval.minutes());
        html! {
            @match candles.rows.first() {
                None => p { "No candle is stored in this range." },
                Some(first) if first.time > second => p.muted { "The range's first stored candle is of " (time(first.time)) "." },
                Some(_) => {},
            }
            @if self.is_cut { p.muted { "These are the range's last " (CANDLES_MAX) " intervals. Choose a longer interval to see all of it." } }
            @for it in &candles.origin.price_breaks { (self.price_break(it, is_admin)) }
            @if candles.origin.price_breaks.is_empty() {
                @for it in &candles.origin.warnings { p.muted { (format_as_sentence(it)) } }
            }
        }
    }

    fn price_break(&self, it: &PriceBreak, is_admin: bool) -> Markup {
        let [before, after] =
            [it.price_before, it.price_after].map(|it| or_none(it.map(format_price)));
        let button = |verdict, label: &str| {
            let (venue, symbol) = (it.venue.clone(), it.symbol.clone());
            let decision = json!(BreakDecision { venue, symbol, time: it.time, verdict });
            html! { button name="decision" value=(decision) { (label) } }
        };
        html! {
            div.request.break id={ "break-" (it.time.0) } {
                p {
                    (badge(DisplaySeverity::Warn, "price break")) " " (time(it.time)) ", from " (before) " to " (after) ". "
                    @match it.verdict.zip(it.decided_by.as_ref()) {
                        Some((verdict, by)) => (format_as_sentence(&format!("{} by {by}", verdict.as_str()))),
                        None => "Factors across it are empty until an admin decides.",
                    }
                }
                @if is_admin && it.verdict.is_none() {
                    form.controls method="post" action=(self.page.link()) {
                        (button(BreakVerdict::Confirmed, "Another asset or unit"))
                        (button(BreakVerdict::Dismissed, "A real move"))
                    }
                }
            }
        }
    }

    fn pair(&self) -> Option<(&str, &str)> {
        self.page.get("symbol").zip(self.page.get("venue"))
    }

    fn points_link(&self) -> String {
        let own = ["group", "region", "symbol", "venue", "interval", "since", "until"];
        let mut page = self.page.clone();
        page.query.retain(|name, _| own.contains(&name.as_str()));
        page.link_at("candles")
    }
}
