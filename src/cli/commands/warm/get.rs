//! `warm get`: reads candles from a region's worker.

use crate::commands::selection::{CopyArgs, SourceArgs, origin_line, print_warnings, time_params};
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::{DataCandle, DataCandles};
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{CandleRow, Candles, Problem};
use cryptorun_view::client::query;
use cryptorun_view::render::table::{Cell, Table};
use cryptorun_view::render::text::{format_time, or_none};
use cryptorun_view::terminal::TerminalInfo;
use std::str::FromStr;
use std::time::Duration;

/// How long a copy may take to reach `--min-position`. Shorter than the client's request timeout.
const MIN_POSITION_TIMEOUT: Duration = Duration::from_secs(8);
const DEFAULT_LIMIT: u32 = 20;
const COLUMN_TITLES: [&str; 9] =
    ["OPENED", "VENUE", "SYMBOL", "OPEN", "HIGH", "LOW", "CLOSE", "VOLUME", "TRADES"];

#[derive(Clone, Debug, Args)]
pub struct Get {
    /// Symbols, such as BTC/USD,ETH/USD
    #[arg(long, alias = "symbols", required = true, value_delimiter = ',', value_parser = Symbol::from_str)]
    symbol: Vec<Symbol>,
    /// Venue [default: kraken, or the scope's venues if it has no such data]
    #[arg(long)]
    venue: Option<String>,
    /// Candle interval, such as 1m, 15m, 2h or 1d; includes fetched and imported history
    #[arg(long, conflicts_with = "min_position", value_parser = Interval::parse_any)]
    interval: Option<Interval>,
    /// Leave out the candles whose interval has not ended
    #[arg(long, conflicts_with = "min_position")]
    closed: bool,
    /// Group of the symbol's scope
    #[arg(long, default_value = "global", value_parser = cryptorun_view::args::parse_warm_group)]
    group: String,
    #[command(flatten)]
    copy: CopyArgs,
    /// Start: a time, a date, or a span such as 1h
    #[arg(long, value_name = "TIME", value_parser = cryptorun_view::args::parse_time_or_age)]
    since: Option<WallTime>,
    /// End time
    #[arg(long, value_name = "TIME", value_parser = cryptorun_view::args::parse_time_or_age)]
    until: Option<WallTime>,
    /// Maximum number of rows per symbol: the latest, or with --interval and --since the first [default: 20, or all with --interval and --since]
    #[arg(long)]
    limit: Option<u32>,
    /// Wait until the copy has reached this log position, taken from an earlier response
    #[arg(long, value_name = "N")]
    min_position: Option<u64>,
    /// Refuse data older than this
    #[arg(long, value_name = "SPAN", value_parser = cryptorun_view::args::parse_span)]
    max_staleness: Option<Duration>,
}

pub async fn run(args: Get, context: &mut Context) -> CommandResult {
    let (worker, group) = args.copy.connect(Tier::Warm, &args.group, context).await?;
    let times = time_params([("since", args.since), ("until", args.until)]);
    let limit = args.limit.unwrap_or(DEFAULT_LIMIT);
    let ([symbol], None, false) = (&args.symbol[..], args.interval, args.closed) else {
        if args.min_position.is_some() {
            return Err(Failure::usage("--min-position needs a single symbol"));
        }
        let is_unlimited = args.limit.is_none() && args.since.is_some();
        let limit = if is_unlimited { String::new() } else { format!("&limit={limit}") };
        let interval = args.interval.unwrap_or(Interval::Minute).as_str();
        let closed = if args.closed { "&closed=true" } else { "" };
        let read = async |venues: Vec<String>| {
            let sources = SourceArgs { symbols: args.symbol.clone(), venues }.query();
            let path = format!(
                "/v1/data/candles?{group}{sources}&interval={interval}{times}{limit}{closed}"
            );
            super::fetch_rows(&worker, &path, "use: cryptorun cold export --interval").await
        };
        let venue = args.venue.clone().unwrap_or("kraken".to_owned());
        let candles: DataCandles = match read(vec![venue]).await {
            Err(Failure::Refused(problem))
                if args.venue.is_none()
                    && matches!(problem.name(), "unknown_venue" | "unknown_symbol") =>
            {
                read(Vec::new()).await?
            }
            other => other?,
        };
        print_warnings(&candles.origin.warnings, context);
        let age = candles.origin.staleness;
        if let Some(max) = args.max_staleness.map(Millis::from).filter(|max| age > *max) {
            let detail = format!("the data is {age} old, and the request allows at most {max}");
            let problem = Problem { status: 409, detail, ..Problem::default() };
            return Err(Failure::Refused(Box::new(problem)));
        }
        context.show(&candles, |candles, screen| interval_table(candles, &screen.terminal))?;
        return Ok(Exit::Done);
    };
    let venue = args.venue.map(|it| format!("&venue={}", query(&it.to_lowercase())));
    let (symbol, venue) = (query(symbol.as_str()), venue.unwrap_or_default());
    let mut path = format!("/v1/warm/candles?{group}&symbol={symbol}&limit={limit}{venue}{times}");
    if let Some(position) = args.min_position {
        let wait_ms = MIN_POSITION_TIMEOUT.as_millis();
        path.push_str(&format!("&min_position={position}&wait_ms={wait_ms}"));
    }
    if let Some(span) = args.max_staleness {
        path.push_str(&format!("&max_staleness_ms={}", span.as_millis()));
    }
    let candles: Candles = worker.get(&path).await?;
    print_warnings(&candles.warnings, context);
    context.show(&candles, |candles, screen| table(candles, &screen.terminal))?;
    Ok(Exit::Done)
}

/// Returns the label for a candle that may lack trades.
fn incomplete_label(reason: &str) -> String {
    if reason.is_empty() { "incomplete".to_owned() } else { format!("incomplete: {reason}") }
}

fn interval_table(candles: &DataCandles, terminal: &TerminalInfo) -> String {
    if candles.rows.is_empty() {
        return origin_line(&candles.origin) + "no rows\n";
    }
    let has_takers = candles.rows.iter().any(|it| it.taker_buy_volume.is_some());
    let titles = COLUMN_TITLES.into_iter().chain(has_takers.then_some("BOUGHT")).chain(["STATE"]);
    let mut table = Table::new(&Vec::from_iter(titles));
    for it in &candles.rows {
        let mut state = match (it.closed, it.origin) {
            (false, _) => "open",
            (true, CandleOrigin::Trades) => "closed",
            (true, CandleOrigin::Venue) => "fetched",
            (true, CandleOrigin::File) => "imported",
        }
        .to_owned();
        if it.closed && !it.complete {
            state.push_str(&format!(", {}", incomplete_label(&it.reason)));
        }
        state.extend(it.price_break.then_some(", price break"));
        let DataCandle { venue, symbol, open, high, low, close, volume, .. } = it;
        let (opened, trades) = (format_time(it.time), or_none(it.trades));
        let mut cells = Vec::from(
            [&opened, venue, symbol, open, high, low, close, volume, &trades].map(Cell::from),
        );
        cells.extend(has_takers.then(|| or_none(bought_share(it)).into()));
        cells.push(state.into());
        table.push(cells);
    }
    origin_line(&candles.origin) + &table.draw(terminal)
}

/// Returns the share of a candle's volume that takers bought, such as `54%`.
fn bought_share(candle: &DataCandle) -> Option<String> {
    let (bought, volume) = (
        candle.taker_buy_volume.as_ref()?.parse::<f64>().ok()?,
        candle.volume.parse::<f64>().ok()?,
    );
    (volume > 0.0).then(|| format!("{:.0}%", 100.0 * bought / volume))
}

fn table(candles: &Candles, terminal: &TerminalInfo) -> String {
    let mut text = format!(
        "{} · token {} · position {} · {} old · complete to {}\n",
        candles.authority,
        candles.token,
        candles.position,
        candles.staleness,
        format_time(candles.proven_to.unwrap_or(candles.watermark))
    );
    if let Some((first, last)) = candles.withheld.first().zip(candles.withheld.last()) {
        let (count, first, last) =
            (candles.withheld.len(), format_time(*first), format_time(*last));
        text.push_str(&format!(
            "{count} damaged or quarantined candles are withheld, {first} to {last}\n"
        ));
    }
    if candles.rows.is_empty() {
        return text + "no rows\n";
    }
    let mut table = Table::new(&COLUMN_TITLES).column("STATE");
    for row in &candles.rows {
        let mut state = match row.revision {
            0 => row.state.clone(),
            n => format!("{} ({n})", row.state),
        };
        if row.state != "open" && !row.complete {
            state.push_str(&format!(", {}", incomplete_label(&row.reason)));
        }
        state.extend(row.price_break.then_some(", price break"));
        row.clock.iter().for_each(|clock| state.push_str(&format!(", clock {clock}")));
        let CandleRow { venue, symbol, open, high, low, close, volume, trades, .. } = row;
        let opened = format_time(row.open_time);
        table.row(&[&opened, venue, symbol, open, high, low, close, volume, trades, &state]);
    }
    text.push_str(&table.draw(terminal));
    text
}
