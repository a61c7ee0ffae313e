//! Lists and delists pairs during a soak whose scopes follow the rule `*/USD`. Every region must follow each change
//! in time, without an alarm and without disturbing the other pairs.

mod observer;

use super::prometheus::Prometheus;
use super::timeliness::Timeliness;
use super::watch::SoakMonitor;
use super::{PAIRS, run_soak_with, use_production_options};
use crate::verdict::{begin_part, check, check_empty, note};
use crate::world::{World, cold_scope, is_done, replace_in_config};
use crate::{Arguments, stored};
use cryptorun_core::model::universe::UniverseExit;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{UniverseRow, UniverseStatus};
use cryptorun_lab::demo::DemoOptions;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::probe::{OrFail, Result, now, since};
use cryptorun_lab::protocol::{Exchange, VenueFault};
use cryptorun_platform::clock::{Clock, SystemClock};
use observer::{Change, ExpectedChange, FOLLOWED_WITHIN, Observer};

const QUICK_PAIRS: u16 = 12;
/// The numbers of pairs that each wave lists and delists.
const WAVE: (usize, usize) = (10, 4);
const QUICK_WAVE: (usize, usize) = (2, 1);
const WAVES: usize = 5;
const QUICK_WAVES: usize = 2;
/// The time between waves. It does not divide the interval at which rules are evaluated.
const WAVE_EVERY: Millis = Millis::secs(23);
/// How long alarms are awaited after the last wave. It exceeds `FOLLOWED_WITHIN` plus an alert's usual delay.
const WATCHED_AFTER: Millis = Millis::mins(7);
const QUICK_WATCHED_AFTER: Millis = Millis::secs(150);
/// A pair that the rule does not select.
const NAMED_PAIR: &str = "BTC/EUR";
/// Only `warm/eu` has this pair until the rule is first evaluated, so its live data in eu-west-1 stays in that region.
const RESIDENT_PAIR: &str = "ETH/USD";
const NEW_HOLDER: &str = "us-west-2";

pub async fn run(arguments: &Arguments) -> Result {
    let options: fn(&mut DemoOptions) = match arguments.quick {
        true => |options| use_whole_market(options, QUICK_PAIRS),
        false => |options| use_whole_market(options, PAIRS),
    };
    run_soak_with("universe", arguments, options, async |world, prometheus| {
        let mut observer = Observer::begin(world).await?;
        let begun = SystemClock.wall();
        list_and_delist(world, prometheus, &mut observer, arguments.quick).await?;
        check_spans(&observer.changes, &read_spans(world).await?, begun);

        begin_part("universe, a named pair is added");
        let mut watch = SoakMonitor::begin(world, prometheus).await?;
        name_pair(world).await?;
        observer.expect(Change::Named, NAMED_PAIR);
        observer.watch_until_followed(&mut watch).await?;
        watch.check_no_alarms();

        begin_part("universe, after a switchover");
        switch_over(world, prometheus, &mut observer, begun).await?;

        begin_part("universe, stored trades");
        let end = SystemClock.wall();
        let is_delisted = |symbol: &str| {
            observer.changes.iter().any(|it| it.kind == Change::Delisted && it.symbol == symbol)
        };
        let steady = readable_symbols(world).into_iter().filter(|it| !is_delisted(it));
        let mut spans = Vec::from_iter(steady.map(|it| (it, begun..end)));
        spans
            .extend(observer.added_pairs().map(|(symbol, followed_at)| (symbol, followed_at..end)));
        stored::check_event_logs_of(world, &spans).await?;
        // The hot routes no longer serve the delisted pairs, but the tables must have their last trades.
        stored::check_tables(world, &(begun..end)).await
    })
    .await
}

/// Returns the first pairs whose live data the user may read in every region.
fn readable_symbols(world: &World) -> Vec<&'static str> {
    world.options.symbols().into_iter().filter(|it| *it != RESIDENT_PAIR).collect()
}

fn use_whole_market(options: &mut DemoOptions, pairs: u16) {
    use_production_options(options);
    (options.whole_market, options.pairs) = (true, pairs);
}

async fn list_and_delist(
    world: &World,
    prometheus: Option<&Prometheus>,
    observer: &mut Observer<'_>,
    is_quick: bool,
) -> Result {
    let (waves, (listed, delisted), watched_after) = match is_quick {
        true => (QUICK_WAVES, QUICK_WAVE, QUICK_WATCHED_AFTER),
        false => (WAVES, WAVE, WATCHED_AFTER),
    };
    let span = Millis(WAVE_EVERY.0 * waves as u64 + watched_after.0);
    let mut watch = SoakMonitor::begin(world, prometheus).await?;
    let change = async {
        let begun = now();
        for wave in 0..waves {
            let new = (0..listed).map(|number| format!("NEW{}/USD", wave * listed + number));
            change_listings(world, observer, new.collect(), delisted).await?;
            observer.sample_for(WAVE_EVERY).await?;
        }
        observer.sample_for(Millis(span.0.saturating_sub(since(begun).0))).await
    };
    let (changed, (), timeliness) =
        tokio::join!(change, watch.sample_for(span), Timeliness::measure(world, span));
    changed?;
    observer.check();
    watch.check_no_alarms();
    timeliness?.check();
    Ok(())
}

/// Lists the pairs `new` at all venues, and delists `delisted` others.
async fn change_listings(
    world: &World,
    observer: &mut Observer<'_>,
    new: Vec<String>,
    delisted: usize,
) -> Result {
    let old = observer.take_steady_pairs(delisted)?;
    new.iter().for_each(|symbol| observer.expect(Change::Listed, symbol));
    old.iter().for_each(|symbol| observer.expect(Change::Delisted, symbol));
    world.venue.inject_fault(&VenueFault::List { symbols: new, venue: None }).await?;
    world.venue.inject_fault(&VenueFault::Delist { symbols: old, venue: None }).await
}

/// Adds a pair to the names in the cluster's configuration, with the approval of two users.
async fn name_pair(world: &World) -> Result {
    let named = format!("[BTC/USD, {NAMED_PAIR},");
    for _scope in [warm_scope(), cold_scope()] {
        replace_in_config(&world.lab, "cluster", "[BTC/USD, \"", &format!("{named} \""))?;
    }
    let file = world.lab.config_file("cluster").display().to_string();
    let apply = ["config", "apply", &file, "--execute", "--reason", "scenario"];
    let output = world.run_cli(&apply, &[6]).await?;
    let id = output.stdout.split_whitespace().find(|word| word.starts_with("R-"));
    let id = id.or_fail(format!("no request is named: {output}"))?;
    let approved = world.users.ben.run_cli(&["replication", "approve", id, "--yes"]).await?;
    check("two users approve the change", approved.code == 0, id);
    Ok(())
}

/// Moves the warm scope, whose new holder must keep the spans and go on evaluating the rule.
async fn switch_over(
    world: &World,
    prometheus: Option<&Prometheus>,
    observer: &mut Observer<'_>,
    begun: WallTime,
) -> Result {
    let before = read_spans(world).await?;
    let moved = world.switch_over(NEW_HOLDER).await?;
    let is_lossless = is_done(&moved) && moved.measured.lost_rows == Some(0);
    check(
        "the warm scope moves without loss",
        is_lossless,
        format!("{} {:?}", moved.id, moved.state),
    );
    let mut watch = SoakMonitor::begin(world, prometheus).await?;
    let count = observer.changes.len();
    change_listings(world, observer, vec!["LATER/USD".to_owned()], 1).await?;
    observer.watch_until_followed(&mut watch).await?;
    watch.check_no_alarms();

    let after = read_spans(world).await?;
    check_spans(&observer.changes, &after, begun);
    let is_changed = |row: &UniverseRow| {
        observer.changes[count..].iter().any(|it| it.symbol == row.span.symbol.as_str())
    };
    let lost = before.iter().filter(|row| !is_changed(row) && !after.contains(row));
    let lost = lost.map(|row| format!("{row:?}"));
    check_empty("the earlier spans are unchanged", lost, format!("{} spans", before.len()));
    Ok(())
}

async fn read_spans(world: &World) -> Result<Vec<UniverseRow>> {
    let mut rows = Vec::new();
    for tier in ["warm", "cold"] {
        let command = ["universe", "--history", "--tier", tier];
        rows.extend(world.cli_json::<UniverseStatus>(&command).await?.rows);
    }
    Ok(rows)
}

/// Checks that each listed or delisted pair has one span for each scope and venue, which begins or ends in time.
fn check_spans(changes: &[ExpectedChange], rows: &[UniverseRow], begun: WallTime) {
    let (mut problems, mut checked) = (Vec::new(), 0);
    for change in changes.iter().filter(|it| it.kind != Change::Named) {
        let in_time = |at: WallTime| at >= change.at && at.since(change.at) <= FOLLOWED_WITHIN;
        for (scope, venue) in [warm_scope(), cold_scope()]
            .iter()
            .flat_map(|it| Exchange::OF_DEMO.map(|venue| (it, venue)))
        {
            let key = (scope, venue.name(), change.symbol.as_str());
            let is_of_pair = |row: &&UniverseRow| {
                (&row.scope, row.span.venue.as_str(), row.span.symbol.as_str()) == key
            };
            let spans = Vec::from_iter(rows.iter().filter(is_of_pair).map(|row| &row.span));
            let is_right = match (change.kind, &spans[..]) {
                (Change::Listed, [span]) => span.is_open() && in_time(span.since),
                (_, [span]) if span.is_open() => venue == Exchange::Binance,
                (_, [span]) => {
                    let is_delisted = span.ended_by == Some(UniverseExit::Delisted);
                    is_delisted && span.since <= begun && span.until.is_some_and(in_time)
                }
                _ => false,
            };
            problems.extend((!is_right).then(|| format!("{key:?} at {}: {spans:?}", change.at)));
            checked += 1;
        }
    }
    check_empty("the universe keeps a span for each change", problems, format!("{checked} spans"));
    note("Binance shows a delisting as a suspension for a day, so its spans may stay open");
}
