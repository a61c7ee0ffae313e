//! What `warm scan` and the console's market page share: the filters, the order, the columns and their wording.

pub mod columns;

use crate::args::parse_span;
use crate::failure::Failure;
use crate::render::table::{Cell, Tone};
use crate::render::text::one_line;
use cryptorun_archive::fetch::{FetchKind, FetchState, FetchStatus};
use cryptorun_archive::responses::FactorRow;
use cryptorun_platform::settings::parse_amount;

pub const STATUSES: [&str; 5] = ["trading", "halted", "delisted", "unfollowed", "imported"];
pub const ORDERS: [&str; 3] = ["desc", "asc", "abs"];
pub const ESTIMATE_LEGEND: &str =
    "~: estimated from fetched or imported candles that lack minutes or the quote volume";
/// Begins the part of a row's reason that lists the factors that are estimated.
const ESTIMATED: &str = "estimated";

pub struct Filter {
    /// The name in the API.
    pub parameter: &'static str,
    /// The field of a row that it tests.
    pub field: &'static str,
    /// Converts what a user typed to the parameter's value.
    pub parse: fn(&str) -> Result<String, Failure>,
}

pub const MIN_TURNOVER: Filter =
    Filter { parameter: "min_turnover", field: "turnover_24h", parse: amount };
pub const MAX_SPREAD: Filter =
    Filter { parameter: "max_spread_bps", field: "spread_mean_bps", parse: basis_points };
pub const MIN_DEPTH: Filter = Filter { parameter: "min_depth", field: "depth_2", parse: amount };
pub const TRADED_WITHIN: Filter = Filter {
    parameter: "traded_within",
    field: "last_trade",
    parse: |text| Ok(format!("{}ms", parse_span(text)?.as_millis())),
};

pub fn default_order(field: &str) -> &'static str {
    if field.starts_with("spread") { "asc" } else { "desc" }
}

/// Returns "complete", or else the pair's status or the first reason why the row's input is incomplete.
pub fn input_cell(row: &FactorRow) -> Cell {
    let mut reasons = row.doubts().map(|(reason, _)| reason);
    let (state, tone) = match (row.status.as_str(), reasons.clone().find(|it| *it != ESTIMATED)) {
        (status, _) if row.in_universe == Some(false) && (row.complete || status == "trading") => {
            ("not in universe", Tone::Warn)
        }
        _ if row.complete => ("complete", Tone::Plain),
        ("" | "trading", Some(reason)) => (reason, Tone::Warn),
        // Estimates are normal in a cluster's first week.
        ("" | "trading", None) => {
            reasons.next().map_or(("incomplete", Tone::Warn), |it| (it, Tone::Plain))
        }
        (status, _) => (status, Tone::Warn),
    };
    Cell::toned(format_args!("{state}{}", if row.revised { "*" } else { "" }), tone)
}

/// Returns the look-back while some pair still lacks its history, with a sentence about its progress.
pub fn lookback_progress(fetches: &[FetchStatus]) -> Option<(&FetchStatus, String)> {
    let it = fetches.iter().find(|it| it.kind == FetchKind::Lookback)?;
    let problem = it.problem.as_ref().map(|it| format!(" ({})", one_line(it))).unwrap_or_default();
    let FetchStatus { sources, sources_ready: ready, .. } = it;
    (it.state == FetchState::Running && ready != sources).then(|| {
        (
            it,
            format!(
                "history is being fetched, and {ready} of {sources} pairs have theirs{problem}"
            ),
        )
    })
}

fn amount(text: &str) -> Result<String, Failure> {
    parse_amount(text).map(|it| it.to_string()).map_err(Failure::usage)
}

/// Parses a spread: `20`, `20bps` or `0.2%`.
fn basis_points(text: &str) -> Result<String, Failure> {
    let text = text.trim().to_lowercase();
    let (number, exponent) = match text.strip_suffix('%') {
        Some(percent) => (percent, "e2"),
        None => (text.trim_end_matches("bps").trim_end_matches("bp"), ""),
    };
    let value = format!("{}{exponent}", number.trim()).parse::<f64>().ok();
    value.filter(|it| it.is_finite() && *it >= 0.0).map(|it| it.to_string()).ok_or_else(|| {
        Failure::usage("write basis points, such as 20, or a percentage, such as 0.2%")
    })
}
