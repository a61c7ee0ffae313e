//! `hot feeds`: shows the state of each venue in each region, and the pairs that are set aside (not being streamed).

use crate::commands::copies::connect_to_each_region;
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{HotFeed, HotFeedState, RestLimit};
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
        for feed in feeds.iter().filter(|feed| feed.unreadable_frames > 0) {
            let HotFeed { venue, region, unreadable_frames, .. } = feed;
            text += &format!(
                "{region} could not read {unreadable_frames} frames of {venue}; its worker's data folder has the last \
                 ones in unreadable-{venue}.jsonl\n"
            );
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
        let tickers = match (&feed.ticker_problem, feed.proven_in_bulk) {
            (Some(problem), _) => Some(format!("the tickers prove no pair: {problem}")),
            (None, 0) => None,
            (None, pairs) => Some(format!("the tickers prove {pairs} pairs")),
        };
        let notes = [feed.why.clone(), paused, describe_limit(feed), tickers];
        let notes: Vec<String> = notes.into_iter().flatten().collect();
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

/// States a lowered pace with its effect.
fn describe_limit(feed: &HotFeed) -> Option<String> {
    let RestLimit { per_minute, built_in_per_minute } = feed.rest_limit?;
    let (slowdown, singly) = (
        f64::from(built_in_per_minute) / f64::from(per_minute),
        feed.pairs.saturating_sub(feed.proven_in_bulk),
    );
    let round = Millis::secs((singly * 60).div_ceil(u64::from(per_minute.max(1))));
    Some(format!(
        "REST is limited to {per_minute} of {built_in_per_minute} requests a minute, so history takes \
         {slowdown:.1} times as long, and confirming {singly} pairs singly takes {round}"
    ))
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
