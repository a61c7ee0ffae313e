//! With 600 pairs at each venue, requests about quiet pairs must not delay the repair of a gap.

use crate::Arguments;
use crate::judge::run_case;
use crate::stored::fetch_trades;
use crate::verdict::check;
use crate::world::{LabConfig, World};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_lab::probe::{OrFail, Result, ensure, wait_for};
use cryptorun_lab::protocol::{Exchange, PairFault, VenueFault};
use cryptorun_platform::clock::{Clock, SystemClock};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::sleep;

const PAIRS: u16 = 600;
const SYMBOL: &str = "BTC/USD";
/// How long trades are withheld: long enough for the pair to trade at every venue, but too short to count as silence.
const WITHHOLD_DURATION: Millis = Millis::secs(3);
const REPAIRED_WITHIN: Millis = Millis::secs(5);
const WAIT_TIMEOUT: Millis = Millis::mins(3);

pub async fn run(arguments: &Arguments) -> Result {
    let config = LabConfig {
        all_venues: true,
        adjust_options: Some(|it| it.pairs = PAIRS),
        ..LabConfig::default()
    };
    run_case(&config, "many pairs", arguments, async |world| {
        // Force a reconnect, which makes each worker queue a request to the venue for every pair without recent trades.
        world.venue.inject_fault(&VenueFault::Disconnect { client: None }).await?;
        let took = join_all(Exchange::OF_DEMO.map(|it| repair_time(world, it))).await;
        for (exchange, took) in Exchange::OF_DEMO.into_iter().zip(took) {
            let name = format!("a gap at {} is repaired within {REPAIRED_WITHIN}", exchange.name());
            let took = took?;
            check(&name, took <= REPAIRED_WITHIN, format!("after {took}, with {PAIRS} pairs"));
        }
        world.venue.check_rate_limits_kept().await
    })
    .await
}

/// Withholds trades from all regions. Returns how long a region needs to repair the gap, measured from the first trade
/// after the gap.
async fn repair_time(world: &World, exchange: Exchange) -> Result<Millis> {
    let (venue, site, source) = (&world.venue, &world.lab.sites[0], (exchange.name(), SYMBOL));
    let listed_from = async |from: WallTime| {
        venue.listed_trades(source, &(from..WallTime(from.0 + WAIT_TIMEOUT.0))).await
    };
    let disconnected = SystemClock.wall();
    let streamed = wait_for("the new connection's trades", WAIT_TIMEOUT, async || {
        let listed = listed_from(WallTime(disconnected.0 + 1_000)).await?;
        let first = listed.first().or_fail("no trade yet")?;
        let stored = fetch_trades(world, site, source, first.id..=u64::MAX).await?;
        ensure(stored.iter().any(|trade| trade.via == "feed"), "none from the feed")
    });
    streamed.await?;

    let (begun, kind, ms) = (SystemClock.wall(), PairFault::SilentTrades, WITHHOLD_DURATION.0);
    venue
        .inject_fault(&VenueFault::Pair { venue: exchange, symbol: SYMBOL.into(), kind, ms })
        .await?;
    sleep(Duration::from_millis(ms)).await;
    let ended = SystemClock.wall();
    let revealed = wait_for("the repair", WAIT_TIMEOUT, async || {
        let listed = listed_from(begun).await?;
        let next = listed.iter().find(|it| it.at_us >= ended.0 * 1_000).or_fail("no trade yet")?;
        let stored = fetch_trades(world, site, source, listed[0].id..=next.id).await?;
        ensure(stored.len() as u64 == next.id - listed[0].id + 1, "trades are missing")?;
        Ok(WallTime(next.at_us / 1_000))
    });
    let revealed = revealed.await?;
    Ok(SystemClock.wall().since(revealed))
}
