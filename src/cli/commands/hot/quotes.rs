//! `hot quotes`: shows each symbol's current best bid and ask in each region.

use crate::commands::copies::connect_to_each_region;
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::HotQuote;
use cryptorun_view::client::query;
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::{NONE, format_time, or_none};
use std::str::FromStr;

#[derive(Clone, Debug, Args)]
pub struct Quotes {
    /// Only this symbol, such as BTC/USD
    #[arg(long, value_parser = Symbol::from_str)]
    symbol: Option<Symbol>,
    /// Only this region
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: Option<RegionName>,
}

pub async fn run(args: Quotes, context: &mut Context) -> CommandResult {
    let of = args.symbol.map(|symbol| format!("?symbol={}", query(symbol.as_str())));
    let path = format!("/v1/hot/quotes{}", of.unwrap_or_default());
    let mut quotes: Vec<HotQuote> = Vec::new();
    for workers in connect_to_each_region(args.region.as_ref(), context).await?.responding {
        quotes.extend(workers.get::<HotQuote>(&path).await?);
    }
    // Workers list a pair's preferred venue first, and the stable sort keeps that order.
    quotes.sort_by(|a, b| (&a.symbol, &a.region).cmp(&(&b.symbol, &b.region)));
    context.show(&quotes, |quotes, screen| {
        let mut table = Table::new(&[
            "SYMBOL", "VENUE", "REGION", "BID", "QUANTITY", "ASK", "QUANTITY", "CHANGED", "VIA",
            "DELAY", "DOUBTED", "STALE",
        ]);
        for quote in quotes {
            let best = quote.best.as_ref();
            table.row(&[
                &quote.symbol,
                &quote.venue,
                &quote.region,
                &or_none(best.map(|best| &best.bid)),
                &or_none(best.map(|best| &best.bid_quantity)),
                &or_none(best.map(|best| &best.ask)),
                &or_none(best.map(|best| &best.ask_quantity)),
                &best.and_then(|best| best.at).map_or(NONE.to_owned(), format_time),
                &or_none(best.map(|best| &best.via)),
                &or_none(quote.delay),
                &or_none(Some(quote.doubted).filter(|span| *span != Millis::ZERO)),
                &or_none(quote.why.as_ref()),
            ]);
        }
        table.draw(&screen.terminal)
    })?;
    Ok(Exit::Done)
}
