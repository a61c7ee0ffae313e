//! `hot feeds`: shows the state of each venue in each region, and the pairs that are set aside (not being streamed).

use crate::commands::copies::connect_to_each_region;
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{HotFeed, HotFeedState};
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::render::text::{NONE, list};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Args)]
pub struct Feeds {
    /// Only this region
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: Option<RegionName>,
}

pub async fn run(args: Feeds, context: &mut Context) -> CommandResult {
    let mut feeds: Vec<HotFeed> = Vec::new();
    for workers in connect_to_each_region(args.region.as_ref(), context).await?.responding {
        feeds.extend(workers.get::<HotFeed>("/v1/hot/feeds").await?);
    }
    feeds.sort_by(|a, b| (&a.venue, &a.region).cmp(&(&b.venue, &b.region)));
    context.show(&feeds, |feeds, screen| {
        let mut text = build_venue_table(feeds).draw(&screen.terminal);
        if feeds.iter().any(|feed| !feed.set_aside.is_empty()) {
            text = format!("{text}\n{}", build_set_aside_table(feeds).draw(&screen.terminal));
        }
        text
    })?;
    Ok(Exit::Done)
}

fn build_venue_table(feeds: &[HotFeed]) -> Table {
    let mut table =
        Table::new(&["VENUE", "REGION", "STATE", "PAIRS", "SET ASIDE"]).text_column("NOTE");
    for feed in feeds {
        let tone = match feed.state {
            HotFeedState::Live | HotFeedState::NotConnected => Tone::Plain,
            HotFeedState::Maintenance | HotFeedState::Down => Tone::Bad,
        };
        let paused = (feed.rest_paused > Millis::ZERO)
            .then(|| format!("rate limited: REST requests resume in {}", feed.rest_paused));
        let notes: Vec<String> = feed.why.clone().into_iter().chain(paused).collect();
        table.row(&[
            &feed.venue,
            &feed.region,
            &Cell::toned(feed.state, tone),
            &feed.pairs,
            &feed.set_aside.len(),
            &if notes.is_empty() { NONE.to_owned() } else { notes.join("; ") },
        ]);
    }
    table
}

/// Builds the table of pairs that are not being streamed: one row per pair and cause, with the affected regions.
fn build_set_aside_table(feeds: &[HotFeed]) -> Table {
    let mut pairs: BTreeMap<_, Vec<&RegionName>> = BTreeMap::new();
    for feed in feeds {
        for pair in &feed.set_aside {
            let key = (&feed.venue, &pair.symbol, &pair.cause, &pair.reason);
            pairs.entry(key).or_default().push(&feed.region);
        }
    }
    let mut table = Table::new(&["VENUE", "SYMBOL", "CAUSE", "REGIONS"]).text_column("REASON");
    for ((venue, symbol, cause, reason), regions) in pairs {
        table.row(&[&venue, &symbol, &cause, &list(regions), &reason]);
    }
    table
}
