//! Injects dropped frames (also with all nodes frozen), a stalled feed and cut links in one region. Afterwards every
//! region must have each trade on the venue's list exactly once. Also measures latency and traffic.

mod many_pairs;

use crate::Arguments;
use crate::judge;
use crate::venue::{RestTrade, Venue, parse_units};
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World, now, since, sleep_until_elapsed};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{HotComparison, HotQuote, HotReconciliation, HotStream, HotTrade};
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::demo::stages::scope_of;
use cryptorun_lab::demo::tiers;
use cryptorun_lab::protocol::{Direction, LinkCommand, VenueChannel, VenueFault};
use cryptorun_platform::clock::{Clock, SystemClock};
use std::collections::BTreeMap;
use std::time::Duration;

const NAME: &str = "feeds";
const SYMBOLS: [&str; 2] = ["BTC/USD", "ETH/USD"];
const FAULTY_REGION: &str = REGIONS[1];
const NEAREST_REGION: &str = REGIONS[0];
/// The latency allowed for a relayed trade, in addition to the link's one-way delay.
const RELAY_MARGIN: Duration = Duration::from_millis(100);
/// At this interval, more than 1 % of the frames are dropped.
const DROP_INTERVAL: Duration = Duration::from_secs(1);
const REPAIR_TIMEOUT: Millis = Millis::secs(60);
/// Extra stall time for a feed failover: silence is reported after 10 s, and another region's feed is served 10 s
/// later.
const FEED_FAILOVER_DELAY: Millis = Millis::secs(30);
const FEED_MOVE_TIMEOUT: Millis = Millis::secs(150);
const LAG_MAX: Millis = Millis(500);
const MAX_P99_LATENCY: Millis = Millis(250);
const TRADES_PER_POLL: usize = 50;
/// The pairs that trade at least once a second.
const BUSY_PAIRS: [&str; 2] = ["BTC/USD", "ETH/USD"];
/// Maximum staleness of a busy pair. Progress is reported twice a second, and waits for missing trades.
const AGE_MAX: Millis = Millis::secs(5);
/// Maximum staleness of any pair. A quiet pair is confirmed after 10 s of silence.
const QUIET_AGE_MAX: Millis = Millis::secs(15);
/// The age that a trade must reach before `hot reconcile` compares it.
const RECONCILE_MIN_AGE: Duration = Duration::from_secs(11);
/// The traffic limit between two regions in a quiet market, summed over both directions.
const MAX_BYTES_PER_HOUR: u64 = 5_000_000;

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let act =
        async |world: &World, verdicts: &mut Verdicts| case_body(world, arguments, verdicts).await;
    judge::run_case(
        &LabConfig { feeds: true, ..LabConfig::default() },
        NAME,
        arguments,
        verdicts,
        act,
    )
    .await?;
    many_pairs::run(arguments, verdicts).await
}

async fn case_body(
    world: &World,
    arguments: &Arguments,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let span = if arguments.quick { Millis::secs(6) } else { Millis::secs(60) };
    let (venue, begins) = (Venue::of(world)?, SystemClock.wall());
    check_peer_traffic(world, span, verdicts).await;

    if !arguments.quick {
        check_trade_latency(world, span, verdicts).await?;
    }
    drop_frames(&venue, span).await?;
    if !arguments.quick {
        // Skipped with `--quick`: in a short run, one stall of a busy host could fail this check.
        let lag = streams(world, FAULTY_REGION).await?.iter().map(|stream| stream.lag).max();
        let lag = lag.unwrap_or(Millis(u64::MAX));
        verdicts.check(
            "a dropped trade is repaired within the lag limit",
            lag <= LAG_MAX,
            format!("after {lag}"),
        );
    }

    check_without_control_plane(world, &venue, span, verdicts).await?;

    check_feed_failover(world, arguments, &venue, span, verdicts).await?;

    match arguments.span {
        None => cut_links(world, Some(NEAREST_REGION), span).await?,
        Some(span) => {
            let client = Some(FAULTY_REGION.to_owned());
            venue.inject_fault(&VenueFault::Stall { ms: span.0, client }).await?;
            cut_links(world, None, span).await?;
        }
    }
    let ends = SystemClock.wall();
    wait_for_feed_holder(world, "handed back", |holder| holder == FAULTY_REGION, verdicts).await;
    for symbol in SYMBOLS {
        let mut listed = venue.trades(symbol, begins.0).await?;
        // Compare only the whole seconds between the start and the end.
        listed.retain(|trade| (begins.0 / 1000 + 1..ends.0 / 1000).contains(&trade.second));
        for region in REGIONS {
            let text = wait_for_listed_trades(world, region, symbol, &listed).await;
            let name = format!("{symbol} has every trade exactly once in {region}");
            verdicts.check(&name, text.is_ok(), text.unwrap_or_else(|wrong| wrong));
        }
    }
    check_stored_trades_match(world, verdicts).await
}

/// Runs `hot reconcile` twice, and checks that the second run finds no difference between the regions' stored trades.
async fn check_stored_trades_match(
    world: &World,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    tokio::time::sleep(RECONCILE_MIN_AGE).await;
    let mut last = None;
    for _ in 0..2 {
        let output = world
            .ana()
            .run_cli(&["hot", "reconcile", "--region", FAULTY_REGION, "-o", "json"])
            .await?;
        let found: HotReconciliation = serde_json::from_str(&output.stdout).map_err(|error| {
            ScenarioError::new(format!("{error}: {}{}", output.stdout, output.stderr))
        })?;
        last = Some(found);
    }
    let with = last.map(|found| found.with).unwrap_or_default();
    let is_same = |it: &HotComparison| {
        it.failed.is_none()
            && it.compared > 0
            && (it.received, it.sent, it.conflicts.len()) == (0, 0, 0)
    };
    let text: Vec<String> =
        with.iter().map(|it| format!("{} {}", it.compared, it.region)).collect();
    let holds = with.len() == REGIONS.len() - 1 && with.iter().all(is_same);
    let text = if holds { text.join(", ") } else { format!("{with:?}") };
    verdicts.check("all regions store the same trades", holds, text);
    Ok(())
}

/// Cuts the faulty region off for `span`, either from the region `from` or, with `None`, from all others.
async fn cut_links(world: &World, from: Option<&str>, span: Millis) -> Result<(), ScenarioError> {
    let (a, b, direction) = (FAULTY_REGION.to_owned(), from.map(str::to_owned), Direction::Both);
    world.lab.links.apply(&LinkCommand::Cut { a: a.clone(), b: b.clone(), direction })?;
    tokio::time::sleep(span.to_duration()).await;
    world.lab.links.apply(&LinkCommand::Heal { a: Some(a), b, direction })?;
    Ok(())
}

/// Checks the p99 delay from a trade's venue timestamp until each region serves the trade.
async fn check_trade_latency(
    world: &World,
    span: Millis,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let (mut holds, mut text) = (true, Vec::new());
    for (region, seen) in REGIONS.iter().zip(first_seen(world, REGIONS, span).await?) {
        let late =
            seen.values().skip(TRADES_PER_POLL).map(|(seen, happened)| seen.since(*happened));
        let latency = p99(late);
        holds &= latency <= MAX_P99_LATENCY;
        text.push(format!("{region} {latency}"));
    }
    let text = format!("p99 latency: {}", text.join(", "));
    verdicts.check("trades reach every region within the latency limit", holds, text);
    Ok(())
}

/// Polls the regions for `span`. Returns, by region and trade id, when the trade was first seen and its venue
/// timestamp. The first [`TRADES_PER_POLL`] trades predate the measurement.
async fn first_seen<const N: usize>(
    world: &World,
    regions: [&str; N],
    span: Millis,
) -> Result<[BTreeMap<u64, (WallTime, WallTime)>; N], ScenarioError> {
    let (begun, mut all) = (now(), [const { BTreeMap::new() }; N]);
    let path = format!("/v1/hot/trades?symbol={}&limit={TRADES_PER_POLL}", SYMBOLS[0]);
    while since(begun) < span {
        for (region, seen) in regions.iter().zip(&mut all) {
            let worker = world.site(region)?.worker_api.to_string();
            let stream: HotStream =
                world.ana().get_from_worker(&worker, &path).await.map_err(ScenarioError::new)?;
            let now = SystemClock.wall();
            for trade in stream.rows {
                seen.entry(trade.id).or_insert((now, trade.at));
            }
        }
    }
    Ok(all)
}

fn p99(spans: impl Iterator<Item = Millis>) -> Millis {
    let mut spans: Vec<Millis> = spans.collect();
    spans.sort_unstable();
    spans.get(spans.len() * 99 / 100).copied().unwrap_or(Millis(u64::MAX))
}

async fn drop_frames(venue: &Venue, span: Millis) -> Result<(), ScenarioError> {
    let begun = now();
    while since(begun) < span {
        let client = Some(FAULTY_REGION.to_owned());
        venue
            .inject_fault(&VenueFault::Drop { channel: VenueChannel::Trade, frames: 1, client })
            .await?;
        tokio::time::sleep(DROP_INTERVAL).await;
    }
    Ok(())
}

/// Stalls the faulty region's feed, and checks that the region serves prices from another region's feed.
async fn check_feed_failover(
    world: &World,
    arguments: &Arguments,
    venue: &Venue,
    span: Millis,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let (begun, span) = (now(), Millis(span.0 + FEED_FAILOVER_DELAY.0));
    venue
        .inject_fault(&VenueFault::Stall { ms: span.0, client: Some(FAULTY_REGION.to_owned()) })
        .await?;
    let other = wait_for_feed_holder(
        world,
        "replaced by another region's",
        |holder| holder != FAULTY_REGION,
        verdicts,
    )
    .await;
    let worker = world.site(FAULTY_REGION)?.worker_api.to_string();
    let prices =
        world.wait_for("prices from the replacement feed", REPAIR_TIMEOUT, async |world| {
            let quotes: Vec<HotQuote> =
                world.ana().get_from_worker(&worker, "/v1/hot/quotes").await?;
            let vias: Vec<_> = quotes.into_iter().map(|it| it.best.map(|best| best.via)).collect();
            let served = !vias.is_empty() && vias.iter().all(|via| *via == other);
            if served { Ok(Some(vias.len())) } else { Err(format!("{vias:?}")) }
        });
    let prices = prices.await.map(|count| format!("{count} symbols"));
    let (holds, text) = (prices.is_ok(), prices.unwrap_or_else(|error| error.to_string()));
    verdicts.check("prices come from the replacement feed", holds, text);
    if !arguments.quick {
        check_relay_latency(world, Millis(span.0 / 3), verdicts).await?;
    }
    sleep_until_elapsed(begun, span).await;
    Ok(())
}

/// Checks how much later a trade appears in a region without a feed than in the nearest region with one.
async fn check_relay_latency(
    world: &World,
    span: Millis,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let [direct, relayed] = first_seen(world, [NEAREST_REGION, FAULTY_REGION], span).await?;
    let both = direct.iter().skip(TRADES_PER_POLL);
    let late: Vec<Millis> =
        both.filter_map(|(id, (direct, _))| Some(relayed.get(id)?.0.since(*direct))).collect();
    let (count, latency) = (late.len(), p99(late.into_iter()));
    let one_way_delay = world.options.links().0[0] / 2;
    let text = format!("{count} trades, p99 {latency}, one-way delay {one_way_delay:.0?}");
    verdicts.check(
        "a region without a feed receives trades promptly",
        latency.to_duration() <= one_way_delay + RELAY_MARGIN,
        text,
    );
    Ok(())
}

async fn wait_for_feed_holder(
    world: &World,
    what: &str,
    wanted: impl Fn(&str) -> bool,
    verdicts: &mut Verdicts,
) -> Option<String> {
    let (begun, feed) = (now(), ScopeId::new(Tier::Hot, FAULTY_REGION));
    let served = world.wait_for(what, FEED_MOVE_TIMEOUT, async |world| {
        let status = world.status().await.map_err(|error| error.to_string())?;
        let scope = scope_of(&status, &feed);
        let holder = scope.and_then(|scope| scope.holder.as_ref()).map(ToString::to_string);
        Ok(holder.filter(|holder| wanted(holder)))
    });
    let served = served.await;
    let text = match &served {
        Ok(region) => format!("by {region} after {}", since(begun)),
        Err(error) => error.to_string(),
    };
    verdicts.check(&format!("{FAULTY_REGION}'s feed is {what}"), served.is_ok(), text);
    served.ok()
}

/// Drops frames while all nodes are frozen. Leases expire, but trades must still be ingested, replicated and served.
async fn check_without_control_plane(
    world: &World,
    venue: &Venue,
    span: Millis,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let supervisor = &world.lab.supervisor;
    for site in &world.lab.sites {
        supervisor.freeze(&site.node_process_name())?;
    }
    let lost = drop_frames(venue, span).await;
    let mut ages = Vec::new();
    for region in REGIONS {
        for stream in streams(world, region).await? {
            let is_busy = BUSY_PAIRS.contains(&stream.symbol.as_str());
            ages.push((is_busy, stream.staleness, format!("{} in {region}", stream.symbol)));
        }
    }
    for site in &world.lab.sites {
        supervisor.thaw(&site.node_process_name())?;
    }
    lost?;
    for (busy, which, limit) in [(true, "busy", AGE_MAX), (false, "quiet", QUIET_AGE_MAX)] {
        let oldest = ages.iter().filter(|(is_busy, ..)| *is_busy == busy).max();
        let (_, age, pair) =
            oldest.ok_or_else(|| ScenarioError::new(format!("no {which} pair")))?;
        let name = format!("live reads of {which} pairs need no control plane");
        verdicts.check(&name, *age <= limit, format!("the oldest after {span}: {age}, {pair}"));
    }
    world.status().await.map(drop)
}

/// Checks the traffic between regions while all feeds are healthy.
async fn check_peer_traffic(world: &World, span: Millis, verdicts: &mut Verdicts) {
    let (_, before) = tiers::traffic(&world.lab, world.ana()).await;
    let begun = now();
    tokio::time::sleep(span.to_duration()).await;
    let (_, after) = tiers::traffic(&world.lab, world.ana()).await;
    let pairs = REGIONS.len() as u64; // Three regions form three pairs.
    let bytes_per_hour = (after - before) * 3_600_000 / since(begun).0.max(1) / pairs;
    let text = format!("{} kB an hour between two regions", bytes_per_hour / 1000);
    verdicts.check(
        "peer traffic stays within its limit while feeds are healthy",
        bytes_per_hour <= MAX_BYTES_PER_HOUR,
        text,
    );
}

async fn streams(world: &World, region: &str) -> Result<Vec<HotStream>, ScenarioError> {
    let worker = world.site(region)?.worker_api.to_string();
    world.ana().get_from_worker(&worker, "/v1/hot/streams").await.map_err(ScenarioError::new)
}

/// Waits until a region has exactly the `listed` trades. On a timeout, the error describes the first difference.
async fn wait_for_listed_trades(
    world: &World,
    region: &str,
    symbol: &str,
    listed: &[RestTrade],
) -> Result<String, String> {
    let (Some(first), Some(last)) = (listed.first(), listed.last()) else {
        return Err("the venue lists no trades".to_owned());
    };
    let whole = world.wait_for("all of the venue's trades", REPAIR_TIMEOUT, async |world| {
        let stored = fetch_trades(world, region, ("kraken", symbol), first.id, last.id).await?;
        let is_same = |(stored, listed): (&HotTrade, &RestTrade)| {
            stored.id == listed.id
                && parse_units(&stored.price) == Ok(listed.price)
                && parse_units(&stored.quantity) == Ok(listed.quantity)
        };
        let same = stored.iter().zip(listed).take_while(|pair| is_same(*pair)).count();
        match same == listed.len() && stored.len() == listed.len() {
            true => {
                let others = stored.iter().filter(|trade| REGIONS.contains(&trade.via.as_str()));
                Ok(Some(format!("{} trades, {} from other regions", stored.len(), others.count())))
            }
            false => Err(format!(
                "{} of {} trades; the first that differs is {:?}, not {:?}",
                stored.len(),
                listed.len(),
                stored.get(same),
                listed.get(same)
            )),
        }
    });
    whole.await.map_err(|error| error.to_string())
}

async fn fetch_trades(
    world: &World,
    region: &str,
    (venue, symbol): (&str, &str),
    first: u64,
    last: u64,
) -> Result<Vec<HotTrade>, String> {
    let worker = world.site(region).map_err(|error| error.to_string())?.worker_api.to_string();
    let mut all: Vec<HotTrade> = Vec::new();
    loop {
        let after = all.last().map_or(first - 1, |trade| trade.id);
        let path = format!("/v1/hot/trades?venue={venue}&symbol={symbol}&after={after}&limit=1000");
        let page: HotStream = world.ana().get_from_worker(&worker, &path).await?;
        let end = page.rows.last().is_none_or(|trade| trade.id >= last);
        all.extend(page.rows.into_iter().filter(|trade| trade.id <= last));
        if end {
            return Ok(all);
        }
    }
}
