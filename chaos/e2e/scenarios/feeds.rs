//! Injects dropped frames (also with all nodes frozen), a stalled feed and cut links in one region. Afterwards every
//! region must have each trade on the venue's list exactly once. Also measures latency and traffic.

mod many_pairs;

use crate::Arguments;
use crate::judge;
use crate::venue::{Listed, Venue, units};
use crate::verdict::Verdicts;
use crate::world::{Trouble, Wish, World, now, since, until_after};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{HotComparison, HotQuote, HotReconciliation, HotStream, HotTrade};
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::demo::stages::scope_of;
use cryptorun_lab::demo::tiers;
use cryptorun_lab::protocol::{Direction, LinkAct, VenueChannel, VenueFault};
use cryptorun_platform::clock::{Clock, SystemClock};
use std::collections::BTreeMap;
use std::time::Duration;

const NAME: &str = "feeds";
const SYMBOLS: [&str; 2] = ["BTC/USD", "ETH/USD"];
const HURT: &str = REGIONS[1];
const NEAREST: &str = REGIONS[0];
/// The latency allowed for a relayed trade, in addition to the link's one-way delay.
const SOON: Duration = Duration::from_millis(100);
/// At this interval, more than 1 % of the frames are dropped.
const DROP_EVERY: Duration = Duration::from_secs(1);
const WHOLE_WITHIN: Millis = Millis::secs(60);
/// Extra stall time for a feed failover: silence is reported after 10 s, and another region's feed is served 10 s
/// later.
const SILENCE: Millis = Millis::secs(30);
const MOVED_WITHIN: Millis = Millis::secs(150);
const LAG_MAX: Millis = Millis(500);
const EVERYWHERE_WITHIN: Millis = Millis(250);
const AT_ONCE: usize = 50;
/// The pairs that trade at least once a second.
const BUSY: [&str; 2] = ["BTC/USD", "ETH/USD"];
/// Maximum staleness of a busy pair. Progress is reported twice a second, and waits for missing trades.
const AGE_MAX: Millis = Millis::secs(5);
/// Maximum staleness of any pair. A quiet pair is confirmed after 10 s of silence.
const QUIET_AGE_MAX: Millis = Millis::secs(15);
/// The age that a trade must reach before `hot reconcile` compares it.
const SETTLED_AFTER: Duration = Duration::from_secs(11);
/// The traffic limit between two regions in a quiet market, summed over both directions.
const BYTES_AN_HOUR_MAX: u64 = 5_000_000;

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let act = async |world: &World, verdicts: &mut Verdicts| case(world, arguments, verdicts).await;
    judge::case(&Wish { feeds: true, ..Wish::default() }, NAME, arguments, verdicts, act).await?;
    many_pairs::run(arguments, verdicts).await
}

async fn case(
    world: &World,
    arguments: &Arguments,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let span = if arguments.quick { Millis::secs(6) } else { Millis::secs(60) };
    let (venue, begins) = (Venue::of(world)?, SystemClock.wall());
    traffic(world, span, verdicts).await;

    if !arguments.quick {
        everywhere(world, span, verdicts).await?;
    }
    lose_frames(&venue, span).await?;
    if !arguments.quick {
        // Skipped with `--quick`: in a short run, one stall of a busy host could fail this check.
        let lag = streams(world, HURT).await?.iter().map(|stream| stream.lag).max();
        let lag = lag.unwrap_or(Millis(u64::MAX));
        verdicts.check(
            "a dropped trade is repaired within the lag limit",
            lag <= LAG_MAX,
            format!("after {lag}"),
        );
    }

    without_control_plane(world, &venue, span, verdicts).await?;

    stood_in_for(world, arguments, &venue, span, verdicts).await?;

    match arguments.span {
        None => cut_off(world, Some(NEAREST), span).await?,
        Some(span) => {
            let client = Some(HURT.to_owned());
            venue.fault(&VenueFault::Stall { ms: span.0, client }).await?;
            cut_off(world, None, span).await?;
        }
    }
    let ends = SystemClock.wall();
    served_by(world, "handed back", |holder| holder == HURT, verdicts).await;
    for symbol in SYMBOLS {
        let mut there_were = venue.trades(symbol, begins.0).await?;
        // Compare only the whole seconds between the start and the end.
        there_were.retain(|trade| (begins.0 / 1000 + 1..ends.0 / 1000).contains(&trade.second));
        for region in REGIONS {
            let text = same(world, region, symbol, &there_were).await;
            let name = format!("{symbol} has every trade exactly once in {region}");
            verdicts.check(&name, text.is_ok(), text.unwrap_or_else(|wrong| wrong));
        }
    }
    disks_are_equal(world, verdicts).await
}

/// Runs `hot reconcile` twice, and checks that the second run finds no difference between the regions' stored trades.
async fn disks_are_equal(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    tokio::time::sleep(SETTLED_AFTER).await;
    let mut last = None;
    for _ in 0..2 {
        let said = world.ana().types(&["hot", "reconcile", "--region", HURT, "-o", "json"]).await?;
        let found: HotReconciliation = serde_json::from_str(&said.out)
            .map_err(|error| Trouble::new(format!("{error}: {}{}", said.out, said.err)))?;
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
async fn cut_off(world: &World, from: Option<&str>, span: Millis) -> Result<(), Trouble> {
    let (a, b, direction) = (HURT.to_owned(), from.map(str::to_owned), Direction::Both);
    world.lab.links.act(&LinkAct::Cut { a: a.clone(), b: b.clone(), direction })?;
    tokio::time::sleep(span.to_duration()).await;
    world.lab.links.act(&LinkAct::Heal { a: Some(a), b, direction })?;
    Ok(())
}

/// Checks the p99 delay from a trade's venue timestamp until each region serves the trade.
async fn everywhere(world: &World, span: Millis, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let (mut holds, mut text) = (true, Vec::new());
    for (region, seen) in REGIONS.iter().zip(first_seen(world, REGIONS, span).await?) {
        let late = seen.values().skip(AT_ONCE).map(|(seen, happened)| seen.since(*happened));
        let most = most_of(late);
        holds &= most <= EVERYWHERE_WITHIN;
        text.push(format!("{region} {most}"));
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
) -> Result<[BTreeMap<u64, (WallTime, WallTime)>; N], Trouble> {
    let (begun, mut all) = (now(), [const { BTreeMap::new() }; N]);
    let path = format!("/v1/hot/trades?symbol={}&limit={AT_ONCE}", SYMBOLS[0]);
    while since(begun) < span {
        for (region, seen) in regions.iter().zip(&mut all) {
            let worker = world.site(region)?.worker_api.to_string();
            let stream: HotStream =
                world.ana().of_worker(&worker, &path).await.map_err(Trouble::new)?;
            let now = SystemClock.wall();
            for trade in stream.rows {
                seen.entry(trade.id).or_insert((now, trade.at));
            }
        }
    }
    Ok(all)
}

fn most_of(spans: impl Iterator<Item = Millis>) -> Millis {
    let mut spans: Vec<Millis> = spans.collect();
    spans.sort_unstable();
    spans.get(spans.len() * 99 / 100).copied().unwrap_or(Millis(u64::MAX))
}

async fn lose_frames(venue: &Venue, span: Millis) -> Result<(), Trouble> {
    let begun = now();
    while since(begun) < span {
        let client = Some(HURT.to_owned());
        venue.fault(&VenueFault::Drop { channel: VenueChannel::Trade, frames: 1, client }).await?;
        tokio::time::sleep(DROP_EVERY).await;
    }
    Ok(())
}

/// Stalls the faulty region's feed, and checks that the region serves prices from another region's feed.
async fn stood_in_for(
    world: &World,
    arguments: &Arguments,
    venue: &Venue,
    span: Millis,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let (begun, span) = (now(), Millis(span.0 + SILENCE.0));
    venue.fault(&VenueFault::Stall { ms: span.0, client: Some(HURT.to_owned()) }).await?;
    let other =
        served_by(world, "replaced by another region's", |holder| holder != HURT, verdicts).await;
    let worker = world.site(HURT)?.worker_api.to_string();
    let prices = world.until("prices from the replacement feed", WHOLE_WITHIN, async |world| {
        let quotes: Vec<HotQuote> = world.ana().of_worker(&worker, "/v1/hot/quotes").await?;
        let vias: Vec<_> = quotes.into_iter().map(|it| it.best.map(|best| best.via)).collect();
        let served = !vias.is_empty() && vias.iter().all(|via| *via == other);
        if served { Ok(Some(vias.len())) } else { Err(format!("{vias:?}")) }
    });
    let prices = prices.await.map(|count| format!("{count} symbols"));
    let (holds, text) = (prices.is_ok(), prices.unwrap_or_else(|trouble| trouble.to_string()));
    verdicts.check("prices come from the replacement feed", holds, text);
    if !arguments.quick {
        behind(world, Millis(span.0 / 3), verdicts).await?;
    }
    until_after(begun, span).await;
    Ok(())
}

/// Checks how much later a trade appears in a region without a feed than in the nearest region with one.
async fn behind(world: &World, span: Millis, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let [heard, told] = first_seen(world, [NEAREST, HURT], span).await?;
    let both = heard.iter().skip(AT_ONCE);
    let late: Vec<Millis> =
        both.filter_map(|(id, (heard, _))| Some(told.get(id)?.0.since(*heard))).collect();
    let (count, most) = (late.len(), most_of(late.into_iter()));
    let way = world.options.links().0[0] / 2;
    let text = format!("{count} trades, p99 {most}, one-way delay {way:.0?}");
    verdicts.check(
        "a region without a feed receives trades promptly",
        most.to_duration() <= way + SOON,
        text,
    );
    Ok(())
}

async fn served_by(
    world: &World,
    what: &str,
    wanted: impl Fn(&str) -> bool,
    verdicts: &mut Verdicts,
) -> Option<String> {
    let (begun, feed) = (now(), ScopeId::new(Tier::Hot, HURT));
    let served = world.until(what, MOVED_WITHIN, async |world| {
        let status = world.status().await.map_err(|trouble| trouble.to_string())?;
        let scope = scope_of(&status, &feed);
        let holder = scope.and_then(|scope| scope.holder.as_ref()).map(ToString::to_string);
        Ok(holder.filter(|holder| wanted(holder)))
    });
    let served = served.await;
    let text = match &served {
        Ok(region) => format!("by {region} after {}", since(begun)),
        Err(trouble) => trouble.to_string(),
    };
    verdicts.check(&format!("{HURT}'s feed is {what}"), served.is_ok(), text);
    served.ok()
}

/// Drops frames while all nodes are frozen. Leases expire, but trades must still be ingested, replicated and served.
async fn without_control_plane(
    world: &World,
    venue: &Venue,
    span: Millis,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let supervisor = &world.lab.supervisor;
    for site in &world.lab.sites {
        supervisor.freeze(&site.node_process())?;
    }
    let lost = lose_frames(venue, span).await;
    let mut ages = Vec::new();
    for region in REGIONS {
        for stream in streams(world, region).await? {
            let is_busy = BUSY.contains(&stream.symbol.as_str());
            ages.push((is_busy, stream.staleness, format!("{} in {region}", stream.symbol)));
        }
    }
    for site in &world.lab.sites {
        supervisor.thaw(&site.node_process())?;
    }
    lost?;
    for (busy, which, limit) in [(true, "busy", AGE_MAX), (false, "quiet", QUIET_AGE_MAX)] {
        let oldest = ages.iter().filter(|(is_busy, ..)| *is_busy == busy).max();
        let (_, age, pair) = oldest.ok_or_else(|| Trouble::new(format!("no {which} pair")))?;
        let name = format!("live reads of {which} pairs need no control plane");
        verdicts.check(&name, *age <= limit, format!("the oldest after {span}: {age}, {pair}"));
    }
    world.status().await.map(drop)
}

/// Checks the traffic between regions while all feeds are healthy.
async fn traffic(world: &World, span: Millis, verdicts: &mut Verdicts) {
    let (_, before) = tiers::traffic(&world.lab, world.ana()).await;
    let begun = now();
    tokio::time::sleep(span.to_duration()).await;
    let (_, after) = tiers::traffic(&world.lab, world.ana()).await;
    let pairs = REGIONS.len() as u64; // Three regions form three pairs.
    let an_hour = (after - before) * 3_600_000 / since(begun).0.max(1) / pairs;
    let text = format!("{} kB an hour between two regions", an_hour / 1000);
    verdicts.check(
        "peer traffic stays within its limit while feeds are healthy",
        an_hour <= BYTES_AN_HOUR_MAX,
        text,
    );
}

async fn streams(world: &World, region: &str) -> Result<Vec<HotStream>, Trouble> {
    let worker = world.site(region)?.worker_api.to_string();
    world.ana().of_worker(&worker, "/v1/hot/streams").await.map_err(Trouble::new)
}

/// Waits until a region has exactly the `listed` trades. On a timeout, the error describes the first difference.
async fn same(
    world: &World,
    region: &str,
    symbol: &str,
    listed: &[Listed],
) -> Result<String, String> {
    let (Some(first), Some(last)) = (listed.first(), listed.last()) else {
        return Err("the venue lists no trades".to_owned());
    };
    let whole = world.until("all of the venue's trades", WHOLE_WITHIN, async |world| {
        let kept = trades(world, region, ("kraken", symbol), first.id, last.id).await?;
        let is_same = |(kept, listed): (&HotTrade, &Listed)| {
            kept.id == listed.id
                && units(&kept.price) == Ok(listed.price)
                && units(&kept.quantity) == Ok(listed.quantity)
        };
        let same = kept.iter().zip(listed).take_while(|pair| is_same(*pair)).count();
        match same == listed.len() && kept.len() == listed.len() {
            true => {
                let others = kept.iter().filter(|trade| REGIONS.contains(&trade.via.as_str()));
                Ok(Some(format!("{} trades, {} from other regions", kept.len(), others.count())))
            }
            false => Err(format!(
                "{} of {} trades; the first that differs is {:?}, not {:?}",
                kept.len(),
                listed.len(),
                kept.get(same),
                listed.get(same)
            )),
        }
    });
    whole.await.map_err(|trouble| trouble.to_string())
}

async fn trades(
    world: &World,
    region: &str,
    (venue, symbol): (&str, &str),
    first: u64,
    last: u64,
) -> Result<Vec<HotTrade>, String> {
    let worker = world.site(region).map_err(|trouble| trouble.to_string())?.worker_api.to_string();
    let mut all: Vec<HotTrade> = Vec::new();
    loop {
        let after = all.last().map_or(first - 1, |trade| trade.id);
        let path = format!("/v1/hot/trades?venue={venue}&symbol={symbol}&after={after}&limit=1000");
        let page: HotStream = world.ana().of_worker(&worker, &path).await?;
        let end = page.rows.last().is_none_or(|trade| trade.id >= last);
        all.extend(page.rows.into_iter().filter(|trade| trade.id <= last));
        if end {
            return Ok(all);
        }
    }
}
