//! Injects dropped frames (also with all nodes frozen), a stalled feed and cut links in one region. Afterwards every
//! region must have each trade on the venue's list exactly once. Also measures latency and traffic.

mod many_pairs;

use crate::Arguments;
use crate::judge::run_case;
use crate::stored::fetch_trades;
use crate::venue::{RestTrade, parse_units};
use crate::verdict::{check, check_ok};
use crate::world::{LabConfig, World};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{HotComparison, HotQuote, HotReconciliation, HotStream, HotTrade};
use cryptorun_lab::demo::stages::{holder_of, summarize_status};
use cryptorun_lab::demo::{REGIONS, tiers};
use cryptorun_lab::probe::{OrFail, Result, ensure, now, since, sleep_until_elapsed, wait_for};
use cryptorun_lab::protocol::Direction;
use cryptorun_platform::clock::{Clock, SystemClock};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "feeds";
const SYMBOLS: [&str; 2] = ["BTC/USD", "ETH/USD"];
const FAULTY_REGION: &str = REGIONS[1];
const NEAREST_REGION: &str = REGIONS[0];
/// The latency allowed for a relayed trade, in addition to the link's one-way delay.
const RELAY_MARGIN: Duration = Duration::from_millis(100);
/// The time between dropped frames. It is short enough that more than 1 % of all frames are dropped.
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
/// The maximum staleness of a busy pair. It allows for the stream's progress being reported only twice a second, and
/// being held back while trades are missing.
const BUSY_PAIR_STALENESS_MAX: Millis = Millis::secs(5);
/// The maximum staleness of any pair. A pair without trades is confirmed to be up to date only after 10 s of silence.
const QUIET_PAIR_STALENESS_MAX: Millis = Millis::secs(15);
/// The age that a trade must reach before `hot reconcile` compares it.
const RECONCILE_MIN_AGE: Duration = Duration::from_secs(11);
/// The traffic limit between two regions in a quiet market, summed over both directions.
const MAX_BYTES_PER_HOUR: u64 = 5_000_000;

pub async fn run(arguments: &Arguments) -> Result {
    let config = LabConfig { feed_failover: true, ..LabConfig::default() };
    run_case(&config, NAME, arguments, async |world| run_in_lab(world, arguments).await).await?;
    many_pairs::run(arguments).await
}

async fn run_in_lab(world: &World, arguments: &Arguments) -> Result {
    let span = if arguments.quick { Millis::secs(6) } else { Millis::secs(60) };
    let begins = SystemClock.wall();
    check_peer_traffic(world, span).await;

    if !arguments.quick {
        check_trade_latency(world, span).await?;
    }
    drop_frames(world, span).await?;
    if !arguments.quick {
        // Skipped with `--quick`: in a short run, one stall of a busy host could fail this check.
        let lag = streams(world, FAULTY_REGION).await?.iter().map(|stream| stream.lag).max();
        let lag = lag.unwrap_or(Millis(u64::MAX));
        let name = "a dropped trade is repaired within the lag limit";
        check(name, lag <= LAG_MAX, format!("after {lag}"));
    }

    check_without_control_plane(world, span).await?;

    check_feed_failover(world, arguments, span).await?;

    match arguments.span {
        None => cut_links(world, Some(NEAREST_REGION), span).await?,
        Some(span) => {
            world.venue.stall(Some(FAULTY_REGION), span).await?;
            cut_links(world, None, span).await?;
        }
    }
    let ends = SystemClock.wall();
    wait_for_feed_holder(world, "handed back", |holder| holder == FAULTY_REGION).await;
    for symbol in SYMBOLS {
        let mut listed = world.venue.trades(symbol, begins.0).await?;
        // Compare only the whole seconds between the start and the end.
        listed.retain(|trade| (begins.0 / 1000 + 1..ends.0 / 1000).contains(&trade.second));
        for region in REGIONS {
            let name = format!("{symbol} has every trade exactly once in {region}");
            check_ok(&name, wait_for_listed_trades(world, region, symbol, &listed).await);
        }
    }
    check_stored_trades_match(world).await
}

/// Runs `hot reconcile` twice, and checks that the second run finds no difference between the regions' stored trades.
async fn check_stored_trades_match(world: &World) -> Result {
    sleep(RECONCILE_MIN_AGE).await;
    let reconcile = ["hot", "reconcile", "--region", FAULTY_REGION];
    world.cli_json::<HotReconciliation>(&reconcile).await?;
    let with = world.cli_json::<HotReconciliation>(&reconcile).await?.with;
    let is_same = |it: &HotComparison| {
        it.failed.is_none()
            && it.compared > 0
            && (it.received, it.sent, it.conflicts.len()) == (0, 0, 0)
    };
    let text: Vec<String> =
        with.iter().map(|it| format!("{} {}", it.compared, it.region)).collect();
    let holds = with.len() == REGIONS.len() - 1 && with.iter().all(is_same);
    let text = if holds { text.join(", ") } else { format!("{with:?}") };
    check("all regions store the same trades", holds, text);
    Ok(())
}

/// Cuts the faulty region off for `span`, either from the region `from` or, with `None`, from all others.
async fn cut_links(world: &World, from: Option<&str>, span: Millis) -> Result {
    world.cut(FAULTY_REGION, from, Direction::Both)?;
    sleep(span.to_duration()).await;
    world.heal()
}

/// Checks the p99 delay from a trade's venue timestamp until each region serves the trade.
async fn check_trade_latency(world: &World, span: Millis) -> Result {
    let (mut holds, mut text) = (true, Vec::new());
    for (region, seen) in REGIONS.iter().zip(record_trade_arrivals(world, REGIONS, span).await?) {
        let late =
            seen.values().skip(TRADES_PER_POLL).map(|(seen, happened)| seen.since(*happened));
        let latency = p99(late);
        holds &= latency <= MAX_P99_LATENCY;
        text.push(format!("{region} {latency}"));
    }
    let text = format!("p99 latency: {}", text.join(", "));
    check("trades reach every region within the latency limit", holds, text);
    Ok(())
}

/// Polls the regions for `span`. Returns, by region and trade id, when the trade was first seen and its venue
/// timestamp. The first [`TRADES_PER_POLL`] trades predate the measurement.
async fn record_trade_arrivals<const N: usize>(
    world: &World,
    regions: [&str; N],
    span: Millis,
) -> Result<[BTreeMap<u64, (WallTime, WallTime)>; N]> {
    let (begun, mut all) = (now(), [const { BTreeMap::new() }; N]);
    let path = format!("/v1/hot/trades?symbol={}&limit={TRADES_PER_POLL}", SYMBOLS[0]);
    while since(begun) < span {
        for (region, seen) in regions.iter().zip(&mut all) {
            let stream: HotStream = world.get(world.site(region)?, &path).await?;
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

async fn drop_frames(world: &World, span: Millis) -> Result {
    let begun = now();
    while since(begun) < span {
        world.venue.drop_trades(Some(FAULTY_REGION), 1).await?;
        sleep(DROP_INTERVAL).await;
    }
    Ok(())
}

/// Stalls the faulty region's feed, and checks that the region serves prices from another region's feed.
async fn check_feed_failover(world: &World, arguments: &Arguments, span: Millis) -> Result {
    let (begun, span) = (now(), Millis(span.0 + FEED_FAILOVER_DELAY.0));
    world.venue.stall(Some(FAULTY_REGION), span).await?;
    let is_other = |holder: &str| holder != FAULTY_REGION;
    let other = wait_for_feed_holder(world, "replaced by another region's", is_other).await;
    let prices = wait_for("prices from the replacement feed", REPAIR_TIMEOUT, async || {
        let quotes: Vec<HotQuote> = world.get(world.site(FAULTY_REGION)?, "/v1/hot/quotes").await?;
        let vias: Vec<_> = quotes.into_iter().map(|it| it.best.map(|best| best.via)).collect();
        ensure(!vias.is_empty() && vias.iter().all(|via| *via == other), format!("{vias:?}"))?;
        Ok(format!("{} symbols", vias.len()))
    });
    check_ok("prices come from the replacement feed", prices.await);
    if !arguments.quick {
        check_relay_latency(world, Millis(span.0 / 3)).await?;
    }
    sleep_until_elapsed(begun, span).await;
    Ok(())
}

/// Checks how much later a trade appears in a region without a feed than in the nearest region with one.
async fn check_relay_latency(world: &World, span: Millis) -> Result {
    let [direct, relayed] =
        record_trade_arrivals(world, [NEAREST_REGION, FAULTY_REGION], span).await?;
    let both = direct.iter().skip(TRADES_PER_POLL);
    let late: Vec<Millis> =
        both.filter_map(|(id, (direct, _))| Some(relayed.get(id)?.0.since(*direct))).collect();
    let (count, latency) = (late.len(), p99(late.into_iter()));
    let one_way_delay = world.options.links().0[0] / 2;
    let text = format!("{count} trades, p99 {latency}, one-way delay {one_way_delay:.0?}");
    let is_prompt = latency.to_duration() <= one_way_delay + RELAY_MARGIN;
    check("a region without a feed receives trades promptly", is_prompt, text);
    Ok(())
}

async fn wait_for_feed_holder(
    world: &World,
    what: &str,
    wanted: impl Fn(&str) -> bool,
) -> Option<String> {
    let (begun, feed) = (now(), ScopeId::new(Tier::Hot, FAULTY_REGION));
    let served = wait_for(what, FEED_MOVE_TIMEOUT, async || {
        let status = world.status().await?;
        let holder = holder_of(&status, &feed).filter(|holder| wanted(holder));
        holder.map(str::to_owned).or_fail(summarize_status(&status))
    });
    let served = served.await;
    let text = match &served {
        Ok(region) => format!("by {region} after {}", since(begun)),
        Err(error) => error.to_string(),
    };
    check(&format!("{FAULTY_REGION}'s feed is {what}"), served.is_ok(), text);
    served.ok()
}

/// Drops frames while all nodes are frozen. Leases expire, but trades must still be ingested, replicated and served.
async fn check_without_control_plane(world: &World, span: Millis) -> Result {
    world.lab.sites.iter().try_for_each(|site| world.freeze(&site.node_process_name()))?;
    let lost = drop_frames(world, span).await;
    let mut ages = Vec::new();
    for region in REGIONS {
        for stream in streams(world, region).await? {
            let is_busy = BUSY_PAIRS.contains(&stream.symbol.as_str());
            ages.push((is_busy, stream.staleness, format!("{} in {region}", stream.symbol)));
        }
    }
    world.heal()?;
    lost?;
    for (busy, which, limit) in
        [(true, "busy", BUSY_PAIR_STALENESS_MAX), (false, "quiet", QUIET_PAIR_STALENESS_MAX)]
    {
        let oldest = ages.iter().filter(|(is_busy, ..)| *is_busy == busy).max();
        let (_, age, pair) = oldest.or_fail(format!("no {which} pair"))?;
        let name = format!("live reads of {which} pairs need no control plane");
        check(&name, *age <= limit, format!("the oldest after {span}: {age}, {pair}"));
    }
    world.status().await.map(drop)
}

/// Checks the traffic between regions while all feeds are healthy.
async fn check_peer_traffic(world: &World, span: Millis) {
    let (_, before) = tiers::stored_and_sent_bytes(&world.lab, world.ana()).await;
    let begun = now();
    sleep(span.to_duration()).await;
    let (_, after) = tiers::stored_and_sent_bytes(&world.lab, world.ana()).await;
    let pairs = REGIONS.len() as u64; // Three regions form three pairs.
    let bytes_per_hour = (after - before) * 3_600_000 / since(begun).0.max(1) / pairs;
    let text = format!("{} kB an hour between two regions", bytes_per_hour / 1000);
    let holds = bytes_per_hour <= MAX_BYTES_PER_HOUR;
    check("peer traffic stays within its limit while feeds are healthy", holds, text);
}

async fn streams(world: &World, region: &str) -> Result<Vec<HotStream>> {
    world.get(world.site(region)?, "/v1/hot/streams").await
}

/// Waits until a region has exactly the trades in `listed`, the venue's own list. On a timeout, the error describes the
/// first difference.
async fn wait_for_listed_trades(
    world: &World,
    region: &str,
    symbol: &str,
    listed: &[RestTrade],
) -> Result<String> {
    let (first, last) = listed.first().zip(listed.last()).or_fail("the venue lists no trades")?;
    let site = world.site(region)?;
    wait_for("all of the venue's trades", REPAIR_TIMEOUT, async || {
        let stored = fetch_trades(world, site, ("kraken", symbol), first.id..=last.id).await?;
        let is_same = |(stored, listed): (&HotTrade, &RestTrade)| {
            stored.id == listed.id
                && parse_units(&stored.price).ok() == Some(listed.price)
                && parse_units(&stored.quantity).ok() == Some(listed.quantity)
        };
        let same = stored.iter().zip(listed).take_while(|pair| is_same(*pair)).count();
        let (count, has, wanted) = (stored.len(), stored.get(same), listed.get(same));
        let difference = format!("{count} of {} trades, with {has:?} for {wanted:?}", listed.len());
        ensure(same == listed.len() && count == listed.len(), difference)?;
        let relayed = stored.iter().filter(|trade| REGIONS.contains(&trade.via.as_str())).count();
        Ok(format!("{count} trades, {relayed} from other regions"))
    })
    .await
}
