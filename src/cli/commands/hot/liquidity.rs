//! `hot liquidity`: shows each symbol's current spread and order book depth in each region.

use crate::commands::copies::connect_to_each_region;
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_archive::tables::liquidity::HotLiquidity;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_view::client::query;
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::{format_price, or_none};
use cryptorun_view::terminal::TerminalInfo;
use std::str::FromStr;

#[derive(Clone, Debug, Args)]
pub struct Liquidity {
    /// Only this symbol, such as BTC/USD
    #[arg(long, value_parser = Symbol::from_str)]
    symbol: Option<Symbol>,
    /// Only this venue
    #[arg(long)]
    venue: Option<String>,
    /// Only this region
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: Option<RegionName>,
}

pub async fn run(args: Liquidity, context: &mut Context) -> CommandResult {
    let symbol = args.symbol.map(|symbol| format!("symbol={}", query(symbol.as_str())));
    let venue = args.venue.map(|venue| format!("venue={}", query(&venue)));
    let filters: Vec<String> = symbol.into_iter().chain(venue).collect();
    let path = format!("/v1/hot/liquidity?{}", filters.join("&"));
    let mut rows: Vec<HotLiquidity> = Vec::new();
    for workers in connect_to_each_region(args.region.as_ref(), context).await?.responding {
        rows.extend(workers.get::<HotLiquidity>(&path).await?);
    }
    // Workers list a pair's preferred venue first, and the stable sort keeps that order.
    rows.sort_by(|a, b| (&a.symbol, &a.region).cmp(&(&b.symbol, &b.region)));
    context.show(&rows, |rows, screen| table(rows, &screen.terminal))?;
    Ok(Exit::Done)
}

fn table(rows: &[HotLiquidity], terminal: &TerminalInfo) -> String {
    if rows.is_empty() {
        return "no such order book is followed; see: cryptorun hot feeds\n".to_owned();
    }
    let mut table = Table::new(&[
        "SYMBOL", "VENUE", "REGION", "SPREAD", "MEAN", "BID 0.5%", "ASK 0.5%", "BID 1%", "ASK 1%",
        "BID 2%", "ASK 2%", "NOTE",
    ]);
    for row in rows {
        table.row(&[
            &row.symbol,
            &row.venue,
            &row.region,
            &or_none(row.spread_bps.map(format_spread)),
            &or_none(row.spread_mean_bps.map(format_spread)),
            &format_depth(row.bid_depth_0_5, row.bid_complete_0_5),
            &format_depth(row.ask_depth_0_5, row.ask_complete_0_5),
            &format_depth(row.bid_depth_1, row.bid_complete_1),
            &format_depth(row.ask_depth_1, row.ask_complete_1),
            &format_depth(row.bid_depth_2, row.bid_complete_2),
            &format_depth(row.ask_depth_2, row.ask_complete_2),
            &or_none(row.why.as_ref()),
        ]);
    }
    table.draw(terminal)
        + "\nSpreads are in basis points, depths in the quote currency. >: the known levels end inside the band.\n"
}

fn format_spread(bps: f64) -> String {
    if bps < 0.1 { format!("{bps:.3}") } else { format!("{bps:.2}") }
}

/// Formats a depth in at most four digits, with `>` before a lower bound.
fn format_depth(depth: Option<f64>, is_complete: Option<bool>) -> String {
    let bound = if is_complete == Some(false) { ">" } else { "" };
    or_none(depth.map(|depth| match depth {
        999_950.0.. => format!("{bound}{:.2}m", depth / 1e6),
        999.5.. => format!("{bound}{:.1}k", depth / 1e3),
        0.0 | 100.0.. => format!("{bound}{depth:.0}"),
        _ => format!("{bound}{}", format_price(depth)),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_bound_is_marked_and_a_missing_depth_is_not_zero() {
        assert_eq!(format_depth(Some(445_120.0), Some(true)), "445.1k");
        assert_eq!(format_depth(Some(999_990.0), Some(false)), ">1.00m");
        assert_eq!(format_depth(Some(0.0), Some(true)), "0");
        assert_eq!(format_depth(None, None), cryptorun_view::render::text::NONE);
    }
}
