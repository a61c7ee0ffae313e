//! A heat map that shows, by symbol and time, whether all trades are stored.
//!
//! A worker's coverage data lists the missing trades, but does not say when ingestion of a symbol began. A cell is
//! therefore shown as complete only if its candles are also flagged as containing all of their trades. Other candles,
//! such as those from imports without trade ids, are shown as "not proven complete", which does not imply a fault.

use super::charts::TimeAxis;
use super::widgets::{DisplaySeverity, badge};
use crate::page::{PageAddress, ViewKind};
use cryptorun_archive::responses::DataCandle;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::wire::{CoverageState, MissingTrades, SourceCoverage};
use maud::{Markup, html};
use std::cmp::Reverse;
use std::collections::BTreeMap;

const COLUMNS_PER_LABEL: u64 = 6;
const SHADE_COUNT: u64 = 3;

/// The state of one symbol in one interval, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum CellState {
    #[default]
    Empty,
    Complete,
    Open,
    Unproven,
    Unknown,
    Repairing,
    Lost,
}

impl CellState {
    const ALL: [Self; 7] = [
        Self::Complete,
        Self::Open,
        Self::Empty,
        Self::Unproven,
        Self::Unknown,
        Self::Repairing,
        Self::Lost,
    ];

    /// Returns the CSS class, the icon and the description.
    fn appearance(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Empty => ("empty", "·", "no trades stored"),
            Self::Complete => ("complete", "", "complete"),
            Self::Open => ("open", "›", "still open"),
            Self::Unproven => ("unproven", "~", "not proven complete"),
            Self::Unknown => ("warn", "?", "unknown"),
            Self::Repairing => ("warn", "…", "repairing"),
            Self::Lost => ("bad", "✗", "lost"),
        }
    }
}

/// Describes which trades of one symbol a region has or lacks, across all venues and tiers.
pub struct SymbolCoverage<'a> {
    pub name: &'a str,
    pub state: CoverageState,
    sources: Vec<&'a SourceCoverage>,
}

impl SymbolCoverage<'_> {
    /// Returns the state and the number of trades of each interval.
    pub fn cells(&self, candles: &[DataCandle], axis: TimeAxis) -> Vec<(CellState, u64)> {
        let mut cells = vec![(CellState::Empty, 0); axis.count as usize];
        for candle in candles.iter().filter(|it| it.symbol == self.name) {
            let Some((state, trades)) =
                axis.index_of(candle.time).map(|index| &mut cells[index as usize])
            else {
                continue;
            };
            *trades += candle.trades.unwrap_or(0);
            *state = (*state).max(match (candle.closed, candle.complete) {
                (false, _) => CellState::Open,
                (true, true) => CellState::Complete,
                (true, false) => CellState::Unproven,
            });
        }
        for (index, (state, _)) in (0..).zip(&mut cells) {
            let (start, end) = (axis.start(index), axis.start(index + 1));
            let overlaps =
                |spans: &[MissingTrades]| spans.iter().any(|it| it.from < end && it.to >= start);
            for source in &self.sources {
                *state = (*state).max(match source.state {
                    _ if overlaps(&source.lost) => CellState::Lost,
                    _ if overlaps(&source.holes) => CellState::Repairing,
                    CoverageState::Unknown if source.confirmed_to < end => CellState::Unknown,
                    _ => CellState::Empty,
                });
            }
        }
        cells
    }
}

/// Returns the coverage of each symbol in a scope group. Symbols with problems come first.
pub fn symbols<'a>(coverage: &'a [SourceCoverage], group: &str) -> Vec<SymbolCoverage<'a>> {
    let mut by_name: BTreeMap<&str, Vec<&SourceCoverage>> = BTreeMap::new();
    for source in coverage.iter().filter(|it| it.scope.tier == Tier::Hot || it.scope.group == group)
    {
        by_name.entry(&source.symbol).or_default().push(source);
    }
    let is_in_group =
        |sources: &[&SourceCoverage]| sources.iter().any(|it| it.scope.tier != Tier::Hot);
    let mut symbols = Vec::new();
    for (name, sources) in by_name.into_iter().filter(|(_, sources)| is_in_group(sources)) {
        let states = || sources.iter().map(|it| it.state);
        // A symbol is shown in the `Quiet` state only if it has that state at every venue.
        let state = states().max().filter(|worst| *worst > CoverageState::Quiet).or(states().min());
        symbols.extend(state.map(|state| SymbolCoverage { name, state, sources }));
    }
    symbols.sort_by_key(|it| Reverse(it.state.max(CoverageState::Quiet)));
    symbols
}

pub fn coverage_severity(state: CoverageState) -> DisplaySeverity {
    match state {
        CoverageState::Complete | CoverageState::Quiet => DisplaySeverity::Good,
        CoverageState::Repairing | CoverageState::Unknown => DisplaySeverity::Warn,
        CoverageState::Lost => DisplaySeverity::Bad,
    }
}

pub fn render(
    symbols: &[SymbolCoverage<'_>],
    candles: &[DataCandle],
    axis: TimeAxis,
    page: &PageAddress,
) -> Markup {
    let labels: Vec<String> = (0..axis.count).map(|place| axis.label(place)).collect();
    let chart = PageAddress { view: ViewKind::Market, ..page.with("page", "").with("filter", "") };
    html! {
        table.heat #heat aria-label="Coverage by symbol and time" {
            thead { tr {
                th.symbol scope="col" { "Symbol" }
                @for (place, label) in (0..).zip(&labels) {
                    th.slot scope="col" { span.unseen[place % COLUMNS_PER_LABEL != 0] { (label) } }
                }
                th.now scope="col" { "Now" }
            } }
            tbody {
                @for symbol in symbols {
                    @let cells = symbol.cells(candles, axis);
                    @let most = cells.iter().map(|(_, trades)| *trades).fold(1, u64::max);
                    tr id={ "symbol-" (symbol.name) } {
                        th scope="row" { a href={ (chart.with("symbol", symbol.name).link()) "#chart" } { (symbol.name) } }
                        @for ((state, trades), label) in cells.iter().zip(&labels) {
                            @let (class, sign, text) = state.appearance();
                            td class={ "slot " (class) " shade-" ((trades * SHADE_COUNT).div_ceil(most)) } title={ (label) ": " (text) (trade_count(*state, *trades)) } { (sign) }
                        }
                        td.now { (badge(coverage_severity(symbol.state), symbol.state)) }
                    }
                }
            }
        }
        ul.legend {
            @for (class, sign, text) in CellState::ALL.map(CellState::appearance) {
                li { span class={ "slot " (class) " shade-2" } aria-hidden="true" { (sign) } (text) }
            }
            li { "A stronger shade has more trades. Times are UTC." }
        }
    }
}

/// Describes the number of trades in a cell. Fetched and imported candles may not count their trades.
fn trade_count(state: CellState, trades: u64) -> String {
    match (state, trades) {
        (CellState::Complete | CellState::Unproven, 0) => ", trades not counted".to_owned(),
        _ => format!(", {trades} trades"),
    }
}
