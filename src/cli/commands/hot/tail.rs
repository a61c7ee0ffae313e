//! `hot tail`: prints a symbol's latest trades in one region, and optionally follows new ones.

use crate::commands::copies::{connect_to_one_region, is_responding};
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::wire::{HotStream, HotTrade, IdSpan};
use cryptorun_view::args::Format;
use cryptorun_view::client::{CliClient, query};
use cryptorun_view::render::text::format_time;
use futures_util::StreamExt;
use std::str::FromStr;
use std::time::Duration;

/// Delay before reopening a stream that ended.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// If the stream delivers nothing for this long, the command checks whether the worker still responds, because it may
/// be frozen.
const PROBE_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Args)]
pub struct Tail {
    /// Symbol, such as BTC/USD
    #[arg(long, value_parser = Symbol::from_str)]
    symbol: Symbol,
    /// Venue whose trades to print
    #[arg(long)]
    venue: Option<String>,
    /// Region to read from [default: the first that responds]
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: Option<RegionName>,
    /// Number of past trades to print
    #[arg(long, short = 'n', default_value_t = 20)]
    lines: u32,
    /// Start after this trade id, up to 24 hours back
    #[arg(long, value_name = "ID")]
    after: Option<u64>,
    /// Keep printing new trades
    #[arg(long, short)]
    follow: bool,
}

pub async fn run(args: Tail, context: &mut Context) -> CommandResult {
    let mut of = format!("symbol={}", query(args.symbol.as_str()));
    if let Some(venue) = &args.venue {
        of.push_str(&format!("&venue={}", query(&venue.to_lowercase())));
    }
    let behind = |id: Option<u64>| id.map(|id| format!("&after={id}")).unwrap_or_default();
    let page = |id| format!("/v1/hot/trades?{of}{}&limit={}", behind(id), args.lines);
    let (mut worker, first) = connect(&page(args.after), args.region.as_ref(), context).await?;
    print_first_page(&first, context)?;
    if !args.follow {
        return Ok(Exit::Done);
    }
    let (mut last, mut rows) = (first.rows.last().map(|row| row.id).or(args.after), first.rows);
    // With `--after`, the first page may end long before the newest trade, so fetch the remaining pages before
    // streaming.
    while args.after.is_some() && !rows.is_empty() {
        rows = worker.get::<HotStream>(&page(last)).await?.rows;
        rows.iter().try_for_each(|row| print_trade(row, context))?;
        last = rows.last().map(|row| row.id).or(last);
    }
    loop {
        let mut events = worker.events(&format!("/v1/hot/stream?{of}{}", behind(last))).await?;
        loop {
            let event = match tokio::time::timeout(PROBE_AFTER, events.next()).await {
                Ok(Some(Ok(event))) => event,
                Err(_) if is_responding(&worker).await => continue,
                _ => break,
            };
            if let Ok(IdSpan { first, last }) = serde_json::from_str(&event.data) {
                context.screen.print_stderr(format_args!(
                    "trades {first} to {last} are not in this region's event log"
                ));
            }
            let Ok(row) = serde_json::from_str::<HotTrade>(&event.data) else { continue };
            last = Some(row.id);
            print_trade(&row, context)?;
        }
        tokio::time::sleep(RECONNECT_DELAY).await; // The worker stopped or became unreachable.
        // Trade ids come from the venue and are the same in all regions, so any region can continue after the last id
        // shown.
        worker = connect(&page(last), args.region.as_ref(), context).await?.0;
    }
}

/// Returns the worker that serves the symbol, and its page of trades.
async fn connect(
    page: &str,
    region: Option<&RegionName>,
    context: &mut Context,
) -> Result<(CliClient, HotStream), Failure> {
    let read = async |worker: &CliClient| Ok(vec![(worker.clone(), worker.get(page).await?)]);
    let found = connect_to_one_region(region, context).await?.query_all(read).await?.pop();
    found.ok_or_else(|| Failure::check("no worker serves it"))
}

fn print_trade(row: &HotTrade, context: &mut Context) -> Result<(), Failure> {
    match context.format {
        Format::Table => context.screen.write_result(&format_trade(row)),
        _ => context.show(row, |_, _| String::new()),
    }
}

/// Prints the first page. Columns have fixed widths so that streamed rows line up with it.
fn print_first_page(stream: &HotStream, context: &mut Context) -> Result<(), Failure> {
    if context.format != Format::Table {
        return context.show(stream, |_, _| String::new());
    }
    let head = format!(
        "{} · {}:{} · complete to {}\n{:<24} {:>12} {:>14} {:>18} {:<5} VIA\n",
        stream.region,
        stream.venue,
        stream.symbol,
        format_time(stream.proven_to.unwrap_or(stream.watermark)),
        "AT",
        "ID",
        "PRICE",
        "QUANTITY",
        "TAKER"
    );
    context.screen.write_result(&(head + &stream.rows.iter().map(format_trade).collect::<String>()))
}

fn format_trade(row: &HotTrade) -> String {
    let HotTrade { id, price, quantity, taker, via, .. } = row;
    format!("{:<24} {id:>12} {price:>14} {quantity:>18} {taker:<5} {via}\n", format_time(row.at))
}
