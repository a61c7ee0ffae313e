//! `data coverage`: which trades each region and tier holds, by venue and symbol.

use super::RegionArgs;
use crate::commands::hot::gaps::format_missing_ids;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{CoverageState, IdSpan, SourceCoverage};
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::render::text::{format_time, or_none};
use cryptorun_view::terminal::TerminalInfo;
use cryptorun_view::workers::query_all_regions;
use std::collections::BTreeMap;
use std::time::Duration;

const COVERAGE_STATES: [CoverageState; 5] = [
    CoverageState::Complete,
    CoverageState::Quiet,
    CoverageState::Repairing,
    CoverageState::Lost,
    CoverageState::Unknown,
];

#[derive(Clone, Debug, Args)]
pub struct Coverage {
    #[command(flatten)]
    filter: RegionArgs,
    /// Only this symbol, such as BTC/USD
    #[arg(long)]
    symbol: Option<Symbol>,
    /// Only this venue
    #[arg(long)]
    venue: Option<String>,
    /// List complete and quiet symbols as well
    #[arg(long)]
    all: bool,
    /// Exit 1 for lost trades only if they are this recent; older ones are still listed
    #[arg(long, value_name = "SPAN", default_value = "24h", value_parser = cryptorun_view::args::parse_span)]
    since: Duration,
}

pub async fn run(args: Coverage, context: &mut Context) -> CommandResult {
    let region = args.filter.region.as_ref();
    let mut responses =
        query_all_regions::<SourceCoverage>("/v1/data/coverage", region, &context.client).await?;
    let now = responses.rows.iter().map(|row| row.confirmed_to).max().unwrap_or_default();
    responses.rows.retain(|row| {
        args.symbol.as_ref().is_none_or(|symbol| symbol.as_str() == row.symbol)
            && args.venue.as_ref().is_none_or(|venue| venue.eq_ignore_ascii_case(&row.venue))
    });
    if responses.rows.is_empty() {
        responses.require_all()?;
        let hint = "list what is followed: cryptorun data coverage --all";
        return Err(Failure::usage_hint("no worker follows such a symbol and venue", hint));
    }
    let lists_all = args.all || args.symbol.is_some();
    context.show(&responses.rows, |rows, screen| {
        summary(rows, &screen.terminal) + &details(rows, lists_all, &screen.terminal)
    })?;
    responses.require_all()?;
    let has_hole = responses.rows.iter().any(|row| has_coverage_hole(row, now, args.since.into()));
    Ok(if has_hole { Exit::CheckFailed } else { Exit::Done })
}

fn has_coverage_hole(row: &SourceCoverage, now: WallTime, since: Millis) -> bool {
    matches!(row.state, CoverageState::Repairing | CoverageState::Unknown)
        || row.lost.iter().any(|lost| now.since(lost.to) <= since)
}

fn tone_of_state(state: CoverageState) -> Tone {
    match state {
        CoverageState::Complete | CoverageState::Quiet => Tone::Plain,
        CoverageState::Repairing | CoverageState::Unknown => Tone::Warn,
        CoverageState::Lost => Tone::Bad,
    }
}

/// Renders how many sources (pairs at a venue) are in each coverage state, by region and scope.
fn summary(rows: &[SourceCoverage], terminal: &TerminalInfo) -> String {
    let mut scopes: BTreeMap<_, BTreeMap<CoverageState, u64>> = BTreeMap::new();
    for row in rows {
        *scopes.entry((&row.region, &row.scope)).or_default().entry(row.state).or_default() += 1;
    }
    let mut table =
        Table::new(&["REGION", "SCOPE", "COMPLETE", "QUIET", "REPAIRING", "LOST", "UNKNOWN"]);
    for ((region, scope), counts) in scopes {
        let count = |state| {
            counts
                .get(&state)
                .map_or(Cell::from(0_u64), |count| Cell::toned(count, tone_of_state(state)))
        };
        let mut row = vec![region.into(), scope.into()];
        row.extend(COVERAGE_STATES.map(count));
        table.push(row);
    }
    table.draw(terminal)
}

fn details(rows: &[SourceCoverage], lists_all: bool, terminal: &TerminalInfo) -> String {
    let listed: Vec<_> =
        rows.iter().filter(|row| lists_all || row.state > CoverageState::Quiet).collect();
    if listed.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&[
        "REGION",
        "SCOPE",
        "VENUE",
        "SYMBOL",
        "STATE",
        "MISSING",
        "LOST",
        "BETWEEN",
        "CONFIRMED TO",
    ]);
    for row in listed {
        let ids = |spans: &[cryptorun_core::wire::MissingTrades]| {
            format_missing_ids(&spans.iter().map(|it| it.ids).collect::<Vec<IdSpan>>())
        };
        let all = || row.holes.iter().chain(&row.lost);
        let between = all().map(|it| it.from).min().zip(all().map(|it| it.to).max());
        let between =
            between.map(|(from, to)| format!("{} and {}", format_time(from), format_time(to)));
        table.row(&[
            &row.region,
            &row.scope,
            &row.venue,
            &row.symbol,
            &Cell::toned(row.state, tone_of_state(row.state)),
            &ids(&row.holes),
            &ids(&row.lost),
            &or_none(between),
            &format_time(row.confirmed_to),
        ]);
    }
    format!("\n{}", table.draw(terminal))
}
