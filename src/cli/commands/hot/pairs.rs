//! `hot pairs`: lists the pairs that each venue trades with their turnover, and marks the pairs that the cluster ingests.

use crate::commands::copies::connect_to_one_region;
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::HotPairs;
use cryptorun_view::client::query;
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::render::text::{NONE, format_amount, or_none};
use std::collections::BTreeSet;

#[derive(Clone, Debug, Args)]
pub struct Pairs {
    /// Only pairs with this quote currency; USDT is not USD
    #[arg(long, default_value = "USD", value_name = "ASSET")]
    quote: String,
    /// Region that queries the venues
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: Option<RegionName>,
}

pub async fn run(args: Pairs, context: &mut Context) -> CommandResult {
    let workers = connect_to_one_region(args.region.as_ref(), context).await?;
    let path = format!("/v1/hot/pairs?quote={}", query(&args.quote));
    let mut venues: Vec<HotPairs> = Vec::new();
    for response in workers.get::<HotPairs>(&path).await? {
        match venues.iter_mut().find(|it| it.venue == response.venue) {
            Some(known) => known.followed.extend(response.followed),
            None => venues.push(response),
        }
    }
    context.show(&venues, |venues, screen| {
        let mut table = Table::new(&["SYMBOL"]);
        for venue in venues {
            table = table.column(venue.venue.to_uppercase()).column("TURNOVER 24H");
        }
        let symbols: BTreeSet<&String> =
            venues.iter().flat_map(|it| it.pairs.iter().chain(&it.followed)).collect();
        let turnover =
            |venue: &HotPairs, symbol: &str| venue.turnover_24h.get(symbol)?.parse::<f64>().ok();
        let highest =
            |symbol: &str| venues.iter().filter_map(|it| turnover(it, symbol)).fold(0.0, f64::max);
        let mut symbols = Vec::from_iter(symbols);
        symbols.sort_by(|a, b| highest(b).total_cmp(&highest(a)));
        for symbol in &symbols {
            let mut row = vec![(*symbol).into()];
            row.extend(venues.iter().flat_map(|venue| {
                let listed = venue.pairs.contains(symbol) || venue.why.is_some();
                let state: Cell = match (listed, venue.followed.contains(symbol)) {
                    (true, true) => "followed".into(),
                    (false, true) => Cell::toned("followed, not listed".to_owned(), Tone::Bad),
                    (true, false) if venue.why.is_none() => "listed".into(),
                    _ => NONE.into(),
                };
                [state, or_none(turnover(venue, symbol).map(format_amount)).into()]
            }));
            table.push(row);
        }
        let mut text = table.draw(&screen.terminal);
        for venue in venues {
            let note = match &venue.why {
                Some(why) => format!("\n{} did not list its pairs: {why}", venue.venue),
                None if venue.pairs.is_empty() => {
                    format!("\n{} has no pairs quoted in {}", venue.venue, args.quote)
                }
                None => continue,
            };
            text.push_str(&note);
        }
        text
    })?;
    Ok(Exit::Done)
}
