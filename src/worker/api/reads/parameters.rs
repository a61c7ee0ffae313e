//! Parsing and validation of the read API's query parameters.

use super::{ApiResult, ErrorResponse, problem};
use crate::ingest::model::Source;
use crate::tiers::hot::HotTier;
use cryptorun_archive::export::{ExportFormat, Numbers};
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::import::source::VenueName;
use cryptorun_archive::interval::Interval;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::settings::parse_past_time;
use serde::Deserialize;
use std::collections::BTreeSet;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RowsQuery {
    pub group: Option<String>,
    #[serde(alias = "symbol")]
    symbols: Option<String>,
    #[serde(alias = "venue")]
    venues: Option<String>,
    pub interval: Option<String>,
    pub since: Option<String>,
    until: Option<String>,
    pub limit: Option<u64>,
    /// Whether to leave out the candles whose interval has not ended.
    #[serde(default)]
    pub closed: bool,
    pub at: Option<String>,
    #[serde(default)]
    pub format: ExportFormat,
    #[serde(default)]
    pub numbers: Numbers,
}

impl RowsQuery {
    pub(super) fn selection(&self, hot: &HotTier, now: WallTime) -> ApiResult<Selection> {
        let micros = |text: &Option<String>| {
            Ok::<_, ErrorResponse>(time(text.as_deref(), now)?.map(|at| at.micros()))
        };
        let times = micros(&self.since)?.unwrap_or(Micros::ZERO)
            ..micros(&self.until)?.unwrap_or(Micros::MAX);
        if times.start > times.end {
            return Err(problem(400, "malformed_time", "since is later than until"));
        }
        Ok(parse_sources(hot, self.venues.as_deref(), self.symbols.as_deref())?.during(times))
    }
}

/// Parses comma-separated lists of venues and symbols. An absent list selects all. A symbol also selects the pair
/// that a venue's symbol map gives it.
pub(super) fn parse_sources(
    hot: &HotTier,
    venues: Option<&str>,
    symbols: Option<&str>,
) -> ApiResult<Selection> {
    let venue = |name| match VenueName::parse_in_query(name) {
        Ok(venue) => Ok(venue.to_string()),
        Err(error) => Err(problem(400, "unknown_venue", error)),
    };
    let symbol = |name: &str| {
        name.parse::<Symbol>().map_err(|error| problem(400, "malformed_symbol", error))
    };
    let mut selection = Selection {
        venues: split_list(venues).map(venue).collect::<Result<_, _>>()?,
        symbols: split_list(symbols).map(symbol).collect::<Result<_, _>>()?,
        ..Selection::everything()
    };
    let named = selection.symbols.clone();
    for source in named.iter().flat_map(|symbol| hot.sources_called(symbol)) {
        if !named.contains(&source.symbol) {
            selection.symbols.insert(source.symbol.clone());
            selection.aliases.entry(source.symbol).or_default().insert(source.venue.to_string());
        }
    }
    Ok(selection)
}

pub(super) fn split_list(text: Option<&str>) -> impl Iterator<Item = &str> {
    text.unwrap_or_default().split(',').map(str::trim).filter(|it| !it.is_empty())
}

pub(super) fn interval(text: Option<&str>) -> ApiResult<Interval> {
    text.map_or(Ok(Interval::Minute), Interval::parse_any)
        .map_err(|reason| problem(400, "unknown_interval", reason))
}

pub(super) fn time(text: Option<&str>, now: WallTime) -> ApiResult<Option<WallTime>> {
    let time = text.map(|text| parse_past_time(text, now)).transpose();
    time.map_err(|reason| problem(400, "malformed_time", reason))
}

/// Rejects an unknown venue, and a symbol that none of the selected venues has, because an empty response would look like
/// a quiet market.
pub(super) fn ensure_known(
    hot: &HotTier,
    selection: &Selection,
    sources: impl Iterator<Item = String>,
) -> ApiResult<()> {
    const LISTED_NAMES_MAX: usize = 20;
    let sources: Vec<String> = sources.collect();
    let sources = sources.iter().filter_map(|it| it.split_once(':'));
    let venues: BTreeSet<&str> = sources.clone().map(|it| it.0).collect();
    let selected =
        sources.filter(|it| selection.venues.is_empty() || selection.venues.contains(it.0));
    let symbols: BTreeSet<&str> = selected.clone().map(|it| it.1).collect();
    let venue = selection.venues.iter().map(String::as_str).find(|it| !venues.contains(it));
    let is_known = |symbol: &Symbol| {
        let has =
            |it: Source| selected.clone().any(|of| of == (it.venue.as_str(), it.symbol.as_str()));
        symbols.contains(symbol.as_str()) || hot.sources_called(symbol).any(has)
    };
    let mut named = selection.symbols.iter().filter(|it| !selection.aliases.contains_key(*it));
    let symbol = named.find(|it| !is_known(it)).map(Symbol::as_str);
    let (kind, name, known) = match (venue, symbol) {
        (Some(venue), _) => ("unknown_venue", venue.to_owned(), venues),
        (None, Some(symbol)) if !selection.venues.is_empty() => (
            "unknown_symbol",
            format!(
                "{symbol} at {}",
                Vec::from_iter(selection.venues.iter().cloned()).join(" or ")
            ),
            symbols,
        ),
        (None, Some(symbol)) => ("unknown_symbol", symbol.to_owned(), symbols),
        (None, None) => return Ok(()),
    };
    let more = (known.len() > LISTED_NAMES_MAX).then_some("…");
    let named = known.into_iter().take(LISTED_NAMES_MAX).chain(more).collect::<Vec<_>>().join(", ");
    Err(problem(400, kind, format!("there is no data of {name} here; there is: {named}")))
}
