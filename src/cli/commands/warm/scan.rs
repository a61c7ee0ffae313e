//! `warm scan`: filters and ranks symbols by their factors, now or in the past.

mod table;

use super::{fetch_rows, find_worker, incomplete_response};
use crate::commands::selection::{
    CopyArgs, SourceArgs, download_rows, origin_line, print_warnings, time_params,
};
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_archive::fetch::FetchStatus;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::DataFactors;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::quality::UnprovenReason;
use cryptorun_core::types::time::WallTime;
use cryptorun_view::args::{Format, parse_time_or_age};
use cryptorun_view::client::query;
use cryptorun_view::scan::columns::{self, Column};
use cryptorun_view::scan::{
    self, MAX_SPREAD, MIN_DEPTH, MIN_TURNOVER, ORDERS, STATUSES, TRADED_WITHIN,
};
use futures_util::TryStreamExt;
use std::time::Duration;
use tokio::time::timeout;

const DEFAULT_LIMIT: u32 = 20;
/// How long a scan waits for the look-back's progress, which only explains missing factors.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Args)]
pub struct Scan {
    #[command(flatten)]
    sources: SourceArgs,
    /// Only pairs with this turnover in 24 hours, in the quote currency, such as 250k
    #[arg(long, value_name = "AMOUNT", value_parser = MIN_TURNOVER.parse)]
    min_turnover: Option<String>,
    /// Only pairs whose mean spread over 60 seconds is at most this, in basis points or such as 0.2%
    #[arg(long, value_name = "BPS", value_parser = MAX_SPREAD.parse)]
    max_spread: Option<String>,
    /// Only pairs with this depth on each side within 2 % of the price, in the quote currency
    #[arg(long, value_name = "AMOUNT", value_parser = MIN_DEPTH.parse)]
    min_depth: Option<String>,
    /// Only pairs with a trade within this span, such as 15m
    #[arg(long, value_name = "SPAN", value_parser = TRADED_WITHIN.parse)]
    traded_within: Option<String>,
    /// Only pairs with one of these statuses
    #[arg(long, value_delimiter = ',', ignore_case = true, value_parser = STATUSES)]
    status: Vec<String>,
    /// Also show the rows that are not current, below the ranked ones; JSON and CSV always have them
    #[arg(long)]
    all: bool,
    /// Factor to rank by: 5m, 15m, 1h, 4h, 12h, 24h, 7d, price, rsi, atr, vwap, rvol, rvol_15m, rvol_1h, turnover, spread, depth, depth_1, depth_0_5, funding, funding_z, oi_24h, last_trade, or a numeric field of -o json
    #[arg(long, value_name = "FACTOR", default_value = "24h", value_parser = columns::parse_sort)]
    sort: String,
    /// Highest first, lowest first, or largest absolute value first [default: asc for a spread, otherwise desc]
    #[arg(long, value_parser = ORDERS)]
    order: Option<String>,
    /// Maximum number of rows for each time [default: 20, or all with --since]
    #[arg(long)]
    limit: Option<u32>,
    /// Factors to show in the table, such as 24h,atr,depth_1, or all [default: as many as fit]
    #[arg(long, value_name = "FACTORS", value_parser = columns::parse_list)]
    columns: Option<columns::ColumnList>,
    /// Show the factors of a past time: a time, a date, or a span such as 3h
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age, conflicts_with = "since")]
    as_of: Option<WallTime>,
    /// Show the factors of a series of past times, from this one
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    since: Option<WallTime>,
    /// End of the series [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age, requires = "since")]
    until: Option<WallTime>,
    /// Step of the series, such as 1m, 15m, 2h or 1d [default: 1h]
    #[arg(long, value_name = "INTERVAL", requires = "since", value_parser = Interval::parse_any)]
    every: Option<Interval>,
    /// Scope group, such as global in warm/global
    #[arg(long, default_value = "global", value_parser = cryptorun_view::args::parse_warm_group)]
    group: String,
    #[command(flatten)]
    copy: CopyArgs,
}

pub async fn run(args: Scan, context: &mut Context) -> CommandResult {
    let (worker, group) = args.copy.connect(Tier::Warm, &args.group, context).await?;
    let path = format!("/v1/data/factors?{group}{}", args.query());
    // A series for a backtest need not fit in memory.
    if args.since.is_some() && context.format == Format::Csv {
        let mut parts = download_rows(&worker, &format!("{path}&format=csv"), context).await?;
        while let Some(part) = parts.try_next().await.map_err(incomplete_response)? {
            context.screen.write_bytes(&part)?;
        }
        return Ok(Exit::Done);
    }
    let mut factors: DataFactors =
        fetch_rows(&worker, &path, "use -o csv, which has no limit").await?;
    print_warnings(&factors.origin.warnings, context);
    let hides_rows = context.format == Format::Table && args.shows_only_current();
    let has_hidden = factors.rows.extract_if(.., |it| hides_rows && !it.is_current()).count() > 0;
    let lacks_history =
        factors.rows.is_empty() || factors.rows.iter().any(|it| it.return_7d.is_none());
    let progress = match lacks_history && context.format == Format::Table {
        true => {
            timeout(PROGRESS_TIMEOUT, lookback_progress(&args.group, context)).await.ok().flatten()
        }
        false => None,
    };
    context.show(&factors, |factors, screen| {
        let body = match factors.rows.is_empty() {
            true if has_hidden => {
                "no pair has current data; check the venues with: cryptorun hot feeds\n".to_owned()
            }
            true => args.explain_no_rows(progress.is_some()).to_owned(),
            false => table::draw(&factors.rows, &args.layout(), &screen.terminal),
        };
        let is_cut = args.limit.is_none()
            && args.since.is_none()
            && factors.rows.len() == DEFAULT_LIMIT as usize;
        let more = match (is_cut, has_hidden) {
            (true, _) => "these are the first 20 pairs; for more, raise --limit\n",
            (_, true) => "pairs without current data are hidden; to see them, add --all\n",
            _ => "",
        };
        let price_break = UnprovenReason::PriceBreak.as_str();
        let breaks = match factors.rows.iter().any(|it| it.reason.contains(price_break)) {
            true => {
                "factors across a price break are null; decide it with: cryptorun data breaks\n"
            }
            false => "",
        };
        origin_line(&factors.origin)
            + &body
            + more
            + breaks
            + progress.as_deref().unwrap_or_default()
    })?;
    Ok(Exit::Done)
}

impl Scan {
    /// Returns the query parameters, each with a leading `&`. Only given options are sent, because a worker rejects the
    /// parameters that it does not know.
    fn query(&self) -> String {
        let order = self.order.as_deref().unwrap_or(scan::default_order(&self.sort));
        let limit = self.limit.or(self.since.is_none().then_some(DEFAULT_LIMIT));
        let others = [
            ("sort", Some(self.sort.clone())),
            ("order", Some(order.to_owned())),
            ("limit", limit.map(|it| it.to_string())),
            ("every", self.every.map(|it| it.to_string())),
        ];
        let given = others.into_iter().chain(self.filters().map(|(name, value, _)| (name, value)));
        let given: String =
            given.filter_map(|(name, value)| Some(format!("&{name}={}", query(&value?)))).collect();
        let times =
            time_params([("as_of", self.as_of), ("since", self.since), ("until", self.until)]);
        self.sources.query() + &given + &times
    }

    /// Returns each filter's parameter, its value, and the field that it tests.
    fn filters(&self) -> [(&'static str, Option<String>, &'static str); 5] {
        let statuses = (!self.status.is_empty()).then(|| self.status.join(",").to_lowercase());
        let typed =
            |it: scan::Filter, value: &Option<String>| (it.parameter, value.clone(), it.field);
        [
            typed(MIN_TURNOVER, &self.min_turnover),
            typed(MAX_SPREAD, &self.max_spread),
            typed(MIN_DEPTH, &self.min_depth),
            typed(TRADED_WITHIN, &self.traded_within),
            ("status", statuses, "status"),
        ]
    }

    /// Returns whether this is a scan of the present market that asks for no particular pair or status.
    fn shows_only_current(&self) -> bool {
        !self.all
            && self.status.is_empty()
            && self.sources.symbols.is_empty()
            && self.since.or(self.as_of).is_none()
    }

    fn layout(&self) -> table::Layout {
        let filtered = self
            .filters()
            .into_iter()
            .filter_map(|(_, value, field)| value.and(Column::of_field(field)));
        table::Layout {
            required: Column::of_field(&self.sort).into_iter().chain(filtered).collect(),
            chosen: self.columns.clone().map(|it| it.0),
            shows_time: self.since.or(self.as_of).is_some(),
        }
    }

    fn explain_no_rows(&self, is_fetching: bool) -> &'static str {
        if self.filters().iter().any(|(_, value, _)| value.is_some()) {
            "no pair passes the filters; a pair also fails one while that factor is unknown\n"
        } else if self.since.or(self.as_of).is_some() {
            "no pair has candles before that time; get more history with: cryptorun cold fetch --since 1y\n"
        } else if is_fetching {
            "no pair has a closed candle yet\n"
        } else {
            "no pair has a closed candle yet; the first closes within a minute of a trade\n\
             if none appears, check the venues with: cryptorun hot feeds\n"
        }
    }
}

/// Returns a line about the look-back if the holder is fetching it.
async fn lookback_progress(group: &str, context: &Context) -> Option<String> {
    let (worker, scope) =
        find_worker(&ScopeId::new(Tier::Cold, group), None, context).await.ok()?;
    let path = format!("/v1/cold/fetches?scope={}", query(&scope.to_string()));
    let fetches: Vec<FetchStatus> = context.client.at(&worker).get(&path).await.ok()?;
    let (_, progress) = scan::lookback_progress(&fetches)?;
    Some(format!("{progress}; watch it with: cryptorun cold fetch --lookback\n"))
}
