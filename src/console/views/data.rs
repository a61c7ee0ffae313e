//! The data page. It shows whether each region is missing trades, and a heat map of one region's copy.

use super::charts::TimeAxis;
use super::heat_map;
use super::incidents::outages;
use super::widgets::{
    Pager, badge, command, count_of, other_parameters, panel, render_reading, select,
};
use crate::monitor::NodeSnapshot;
use crate::page::PageAddress;
use crate::sources::market::{MarketSource, ScopeCopy, matches_search, warm_scopes};
use cryptorun_archive::interval::Interval;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{CoverageState, SourceCoverage};
use cryptorun_view::client::query;
use futures_util::future::join_all;
use maud::{Markup, html};
use std::collections::{BTreeMap, BTreeSet};

const SYMBOLS_PER_PAGE: usize = 15;
const HEAT_MAP_INTERVALS: u64 = 24;

pub async fn render(source: &MarketSource, snapshot: &NodeSnapshot, page: &PageAddress) -> Markup {
    let scopes = snapshot.status.scopes.iter().filter(|it| it.scope.tier != Tier::App);
    let regions: BTreeSet<&RegionName> = scopes.flat_map(|it| it.regions.keys()).collect();
    let copy = ScopeCopy::choose(snapshot, page);
    let summaries =
        Vec::from_iter(regions.iter().map(|region| summary(source, snapshot, page, region)));
    let map = async { Some(coverage(source, snapshot, page, copy.as_ref()?).await) };
    let (summaries, map) = tokio::join!(join_all(summaries), map);
    let body = html! {
        div.tiles #tiles { @for summary in summaries { (summary) } }
        p.muted { "A source is one pair at one venue in one tier." }
        (command("cryptorun data coverage"))
    };
    html! {
        @if let Some(copy) = &copy { (outages(snapshot, &copy.region)) }
        (panel("summary", "Is the data complete?", body))
        (map.unwrap_or_default())
    }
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
            ul.checks { @for (state, count) in counts { li { (badge(heat_map::coverage_severity(state), format_args!("{} {state}", count_of(count, "source")))) } } }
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

async fn coverage(
    source: &MarketSource,
    snapshot: &NodeSnapshot,
    page: &PageAddress,
    copy: &ScopeCopy,
) -> Markup {
    let coverage = source.coverage(snapshot, &copy.region).await;
    let mut symbols =
        heat_map::symbols(coverage.value.as_deref().map_or(&[], Vec::as_slice), &copy.scope.group);
    symbols.retain(|it| matches_search(it.name, page.get("filter").unwrap_or_default()));
    let interval = page.get("interval").and_then(|it| it.parse().ok()).unwrap_or(Interval::Hour);
    let axis = TimeAxis::ending_at(snapshot.status.at.wall, interval, HEAT_MAP_INTERVALS);
    let pager = Pager::new(page, symbols.len(), SYMBOLS_PER_PAGE);
    let shown = pager.part_of(&symbols);
    let map = match shown.is_empty() {
        true => html! { p.muted { "No symbol matches." } },
        false => {
            let names =
                Vec::from_iter(BTreeSet::from_iter(shown.iter().map(|it| it.name))).join(",");
            let minutes = interval.minutes() * axis.count;
            let parameters =
                format!("symbols={}&interval={interval}&since={minutes}m", query(&names));
            let candles = source.candles(copy, &parameters, &parameters).await;
            render_reading("heat-candles", &candles, |it| {
                heat_map::render(shown, &it.rows, axis, page)
            })
        }
    };
    let body = html! {
        form.controls #data-form action="./data#coverage" autocomplete="off" {
            (other_parameters(page, &["group", "interval", "filter", "page"]))
            (select("Group", "group", warm_scopes(snapshot).map(|it| &it.scope.group), &copy.scope.group))
            (select("Interval", "interval", Interval::ALL, interval.as_str()))
            label { span { "Symbol contains" } input type="search" name="filter" value=[page.get("filter")]; }
            button { "Show" }
        }
        (render_reading("heat-coverage", &coverage, |_| html! {
            p.muted #count { (count_of(symbols.len(), "symbol")) ", those with problems first" }
            (map)
            (pager.render("coverage"))
        }))
        (command(format_args!("cryptorun data coverage --all --region {}", copy.region)))
    };
    panel("coverage", &format!("Coverage in {}", copy.region), body)
}
