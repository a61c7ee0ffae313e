//! The market data page. It shows whether each region is missing trades and, for one region's copy of the data, a heat
//! map, candles and a scan of the factors.

use super::charts::{self, TimeAxis};
use super::heat_map::{self, SymbolCoverage};
use super::scan::ScanChoices;
use super::widgets::{badge, choices, command, other_parameters, panel, render_reading, select};
use crate::cache::Reading;
use crate::monitor::NodeSnapshot;
use crate::page::PageAddress;
use crate::sources::market::{MarketSource, ScopeCopy};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::{DataFactors, FactorRow};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{CoverageState, SourceCoverage};
use cryptorun_view::args::shell_quote;
use futures_util::future::join_all;
use maud::{Markup, html};
use std::collections::{BTreeMap, BTreeSet};

const SYMBOLS_PER_PAGE: usize = 15;
const HEAT_MAP_INTERVALS: u64 = 24;
const CHART_INTERVALS: u64 = 60;
/// The open hour and the 24 before it.
const TREND_HOURS: u64 = 25;

type Coverage = Reading<Vec<SourceCoverage>>;

/// The copy of the data and the candle interval that the user has selected for the page's panels.
struct Selection<'a> {
    source: &'a MarketSource,
    snapshot: &'a NodeSnapshot,
    page: &'a PageAddress,
    copy: ScopeCopy,
    interval: Interval,
}

pub async fn render(source: &MarketSource, snapshot: &NodeSnapshot, page: &PageAddress) -> Markup {
    let scopes = snapshot.status.scopes.iter().filter(|it| it.scope.tier != Tier::App);
    let regions: BTreeSet<&RegionName> = scopes.clone().flat_map(|it| it.regions.keys()).collect();
    let warm: Vec<&ScopeId> =
        scopes.map(|it| &it.scope).filter(|it| it.tier == Tier::Warm).collect();
    let group = page.get("group").unwrap_or("global");
    let scope = warm.iter().find(|it| it.group == group).or(warm.first());
    let copy = scope.and_then(|scope| ScopeCopy::choose(snapshot, scope, page.get("region")));
    let interval = page.get("interval").and_then(|it| it.parse().ok()).unwrap_or(Interval::Hour);
    let selection = copy.map(|copy| Selection { source, snapshot, page, copy, interval });
    let summaries: Vec<_> =
        regions.iter().map(|region| summary(source, snapshot, page, region)).collect();
    let panels = async {
        match &selection {
            Some(selection) => selection.panels(&warm).await,
            None => {
                html! { p.alert.warn { "No worker with a session serves the candles of this group there. " a href="./data" { "Show the default copy" } } }
            }
        }
    };
    let (summaries, panels) = tokio::join!(join_all(summaries), panels);
    let body = html! { div.tiles #tiles { @for summary in summaries { (summary) } } (command("cryptorun data coverage")) };
    html! { (panel("summary", "Is the data complete?", body)) (panels) }
}

/// Counts a region's sources by state. A source is one symbol at one venue in one scope.
async fn summary(
    source: &MarketSource,
    snapshot: &NodeSnapshot,
    page: &PageAddress,
    region: &RegionName,
) -> Markup {
    let counts = |rows: &Vec<SourceCoverage>| {
        let mut counts: BTreeMap<CoverageState, usize> = BTreeMap::new();
        rows.iter().for_each(|it| *counts.entry(it.state).or_default() += 1);
        html! {
            @if counts.is_empty() { p.muted { "No symbol is followed." } }
            ul.checks { @for (state, count) in counts { li { (badge(heat_map::coverage_severity(state), format_args!("{count} {state}"))) } } }
        }
    };
    let coverage = source.coverage(snapshot, region).await;
    html! {
        div.tile id={ "tile-" (region) } {
            h3 { a href=(page.with("region", region).link()) { (region) } }
            (render_reading(&format!("coverage-{region}"), &coverage, counts))
        }
    }
}

impl Selection<'_> {
    async fn panels(&self, scopes: &[&ScopeId]) -> Markup {
        let choices = ScanChoices::of(self.page);
        let (coverage, factors) = tokio::join!(
            self.source.coverage(self.snapshot, &self.copy.region),
            self.source.factors(&self.copy, choices.parameters())
        );
        let rows = choices.shown(factors.value.as_deref().map_or(&[], |it| &it.rows));
        let sources = coverage.value.as_deref().map_or(&[][..], Vec::as_slice);
        let mut symbols = heat_map::symbols(sources, &self.copy.scope.group);
        let filter = self.page.get("filter").unwrap_or_default().to_uppercase().replace('-', "/");
        symbols.retain(|it| it.name.contains(&filter));
        let leader =
            rows.first().filter(|_| self.page.get("symbol").is_none() && filter.is_empty());
        let charted = self.page.get("symbol").or(leader.map(|it| it.symbol.as_str()));
        let charted = charted.or(symbols.iter().map(|it| it.name).min());
        let venue = self.page.get("venue").or(leader.map(|it| it.venue.as_str()));
        let (scan, heat_map, chart) = tokio::join!(
            self.scan(&choices, &factors, &rows),
            self.heat_map(scopes, &coverage, &symbols),
            self.chart(charted, venue)
        );
        html! { (scan) (chart) (heat_map) }
    }

    async fn heat_map(
        &self,
        scopes: &[&ScopeId],
        coverage: &Coverage,
        symbols: &[SymbolCoverage<'_>],
    ) -> Markup {
        let (page, axis) = (self.page, self.axis(HEAT_MAP_INTERVALS));
        let pages = symbols.len().div_ceil(SYMBOLS_PER_PAGE).max(1);
        let number = page.get("page").and_then(|it| it.parse().ok()).unwrap_or(1).clamp(1, pages);
        let shown = symbols.chunks(SYMBOLS_PER_PAGE).nth(number - 1).unwrap_or_default();
        let names: Vec<&str> = shown.iter().map(|it| it.name).collect();
        let map = match names.is_empty() {
            true => html! { p.muted { "No symbol matches." } },
            false => {
                let candles =
                    self.source.candles(&self.copy, &names, self.interval, axis.count).await;
                render_reading("heat-candles", &candles, |it| {
                    heat_map::render(shown, &it.rows, axis, page)
                })
            }
        };
        let intervals = Interval::ALL.map(Interval::as_str);
        let turn = |number: usize, label: &str| html! { a.button id={ "page-" (label) } href={ (page.with("page", number).link()) "#coverage" } { (label) } };
        let body = html! {
            form.controls #data-form action="./data#coverage" {
                (other_parameters(page, &["group", "interval", "filter", "page", "symbol", "venue"]))
                (select("Group", "group", scopes.iter().map(|it| &it.group), &self.copy.scope.group))
                (select("Interval", "interval", intervals, self.interval.as_str()))
                label { span { "Symbol contains" } input type="search" name="filter" value=[page.get("filter")]; }
                button { "Show" }
            }
            (render_reading("heat-coverage", coverage, |_| html! {
                (map)
                div.pager #pager {
                    span.muted { (symbols.len()) " symbols, those with problems first · page " (number) " of " (pages) }
                    @if number > 1 { (turn(number - 1, "Previous")) }
                    @if number < pages { (turn(number + 1, "Next")) }
                }
            }))
            (command(format_args!("cryptorun data coverage --all --region {}", self.copy.region)))
        };
        panel("coverage", &format!("Coverage in {}", self.copy.region), body)
    }

    async fn chart(&self, symbol: Option<&str>, venue: Option<&str>) -> Markup {
        let Some(symbol) = symbol else {
            return panel("chart", "Candles", html! { p.muted { "No symbol to show." } });
        };
        let (axis, interval) = (self.axis(CHART_INTERVALS), self.interval.as_str());
        let candles = self.source.candles(&self.copy, &[symbol], self.interval, axis.count).await;
        let body = render_reading("chart-candles", &candles, |candles| {
            let rows = candles.rows.iter().filter(|it| axis.index_of(it.time).is_some());
            let venues: BTreeSet<&str> = rows.clone().map(|it| it.venue.as_str()).collect();
            let venues = Vec::from_iter(venues);
            let Some(venue) = venue.filter(|it| venues.contains(it)).or(venues.first().copied())
            else {
                return html! { p.muted { "No trades are stored for the last " (axis.count) " intervals." } };
            };
            let minutes = self.interval.minutes() * axis.count;
            html! {
                (choices(self.page, "chart", "venue", &venues, venue))
                (charts::candles(&rows.filter(|it| it.venue == venue).collect::<Vec<_>>(), axis))
                p.muted { "Hollow candles rose, filled ones fell, and ~ marks those not proven complete. The copy is " (candles.origin.staleness) " old." }
                (self.command(&format!("get --symbol {} --venue {} --interval {interval} --since {minutes}m", shell_quote(symbol), shell_quote(venue))))
            }
        });
        panel("chart", &format!("{symbol} · {interval} candles"), body)
    }

    async fn scan(
        &self,
        choices: &ScanChoices<'_>,
        factors: &Reading<DataFactors>,
        shown: &[&FactorRow],
    ) -> Markup {
        let axis = TimeAxis::ending_at(self.snapshot.status.at.wall, Interval::Hour, TREND_HOURS);
        let symbols: Vec<&str> = shown.iter().map(|it| it.symbol.as_str()).collect();
        let candles = match symbols.is_empty() {
            true => None,
            false => {
                self.source.candles(&self.copy, &symbols, axis.interval, axis.count).await.value
            }
        };
        let candles = candles.as_deref().map_or(&[][..], |it| &it.rows);
        let body = html! {
            (choices.form())
            (render_reading("factors", factors, |factors| choices.table(&factors.rows, candles, axis)))
            (self.command(&choices.arguments()))
        };
        panel("scan", "Scan", body)
    }

    fn axis(&self, count: u64) -> TimeAxis {
        TimeAxis::ending_at(self.snapshot.status.at.wall, self.interval, count)
    }

    fn command(&self, arguments: &str) -> Markup {
        let ScopeCopy { region, scope, .. } = &self.copy;
        let group = if scope.group == "global" {
            String::new()
        } else {
            format!(" --group {}", scope.group)
        };
        command(format_args!("cryptorun warm {arguments}{group} --region {region}"))
    }
}
