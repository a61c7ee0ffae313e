//! `warm get`: candles from a region's worker.

use crate::Ended;
use crate::client::query;
use crate::context::Context;
use crate::exit::Exit;
use crate::render::table::Table;
use crate::render::text::moment;
use crate::screen::TerminalInfo;
use clap::Args;
use cryptorun_core::region::RegionName;
use cryptorun_core::scope::{ScopeId, Tier};
use cryptorun_core::symbol::Symbol;
use cryptorun_core::time::WallTime;
use cryptorun_core::wire::Candles;
use std::str::FromStr;
use std::time::Duration;

/// How long a copy may take to reach `--min-position`: less than one attempt of the client.
const WAIT: Duration = Duration::from_secs(8);

#[derive(Clone, Debug, Args)]
pub struct Get {
    /// Symbol, such as BTC/USD
    #[arg(long, value_parser = Symbol::from_str)]
    symbol: Symbol,
    /// Venue
    #[arg(long)]
    venue: Option<String>,
    /// Group of the symbol's scope
    #[arg(long, default_value = "global", value_parser = crate::args::warm_group)]
    group: String,
    /// Read this region's copy instead of the primary's
    #[arg(long, value_name = "REGION", value_parser = crate::args::region)]
    region: Option<RegionName>,
    /// Query this worker directly, without the control plane
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "region")]
    worker: Option<String>,
    /// Start time
    #[arg(long, value_name = "TIME", value_parser = WallTime::parse)]
    since: Option<WallTime>,
    /// End time
    #[arg(long, value_name = "TIME", value_parser = WallTime::parse)]
    until: Option<WallTime>,
    /// Maximum number of rows; the latest are kept
    #[arg(long, default_value_t = 20)]
    limit: u32,
    /// Wait for this position from an earlier response
    #[arg(long, value_name = "N")]
    min_position: Option<u64>,
    /// Refuse data older than this
    #[arg(long, value_name = "SPAN", value_parser = crate::args::span)]
    max_staleness: Option<Duration>,
}

pub async fn run(args: Get, context: &mut Context) -> Ended {
    let asked = ScopeId::new(Tier::Warm, &args.group);
    let (worker, scope) = match args.worker {
        Some(worker) => (worker, asked),
        None => super::worker(&asked, args.region.as_ref(), context).await?,
    };
    let mut path = format!(
        "/v1/warm/candles?group={}&symbol={}&limit={}",
        query(&scope.group),
        query(args.symbol.as_str()),
        args.limit
    );
    if let Some(venue) = &args.venue {
        path.push_str(&format!("&venue={}", query(&venue.to_lowercase())));
    }
    for (name, at) in [("since", args.since), ("until", args.until)] {
        if let Some(at) = at {
            path.push_str(&format!("&{name}={at}"));
        }
    }
    if let Some(position) = args.min_position {
        path.push_str(&format!("&min_position={position}&wait_ms={}", WAIT.as_millis()));
    }
    if let Some(span) = args.max_staleness {
        path.push_str(&format!("&max_staleness_ms={}", span.as_millis()));
    }
    let candles: Candles = context.client.at(&worker).get(&path).await?;
    context.show(&candles, |candles, screen| table(candles, &screen.facts))?;
    Ok(Exit::Done)
}

fn table(candles: &Candles, facts: &TerminalInfo) -> String {
    let mut text = format!(
        "{} · token {} · position {} · {} old · complete to {}\n",
        candles.authority,
        candles.token,
        candles.position,
        candles.staleness,
        moment(candles.watermark)
    );
    if let Some((first, last)) = candles.withheld.first().zip(candles.withheld.last()) {
        let (count, first, last) = (candles.withheld.len(), moment(*first), moment(*last));
        text.push_str(&format!(
            "{count} damaged or quarantined candles are withheld, {first} to {last}\n"
        ));
    }
    if candles.rows.is_empty() {
        return text + "no rows\n";
    }
    let mut table = Table::default();
    for title in ["OPENED", "VENUE", "SYMBOL", "OPEN", "HIGH", "LOW", "CLOSE", "VOLUME", "TRADES"] {
        table = table.column(title);
    }
    table = table.column("STATE");
    for row in &candles.rows {
        let mut state = match row.revision {
            0 => row.state.clone(),
            n => format!("{} ({n})", row.state),
        };
        if row.state != "open" && !row.complete {
            state.push_str(", incomplete");
        }
        row.clock.iter().for_each(|clock| state.push_str(&format!(", clock {clock}")));
        table.row(vec![
            moment(row.open_time).into(),
            (&row.venue).into(),
            (&row.symbol).into(),
            (&row.open).into(),
            (&row.high).into(),
            (&row.low).into(),
            (&row.close).into(),
            (&row.volume).into(),
            row.trades.into(),
            state.into(),
        ]);
    }
    text.push_str(&table.draw(facts));
    text
}
