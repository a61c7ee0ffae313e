//! With 600 pairs at each venue, requests about quiet pairs must not delay the repair of a gap.

use super::fetch_trades;
use crate::Arguments;
use crate::judge;
use crate::venue::Venue;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::protocol::{Exchange, PairFault, VenueFault};
use cryptorun_platform::clock::{Clock, SystemClock};
use futures_util::future::join_all;
use std::time::Duration;

const PAIRS: u16 = 600;
const SYMBOL: &str = "BTC/USD";
/// How long trades are withheld: long enough for the pair to trade at every venue, but too short to count as silence.
const WITHHOLD_DURATION: Millis = Millis::secs(3);
const REPAIRED_WITHIN: Millis = Millis::secs(5);
const WAIT_TIMEOUT: Millis = Millis::mins(3);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let config = LabConfig {
        all_venues: true,
        options: Some(|it| it.pairs = PAIRS),
        ..LabConfig::default()
    };
    judge::run_case(&config, "many pairs", arguments, verdicts, async |world, verdicts| {
        let venue = Venue::of(world)?;
        // A reconnect queues a request for every quiet pair.
        venue.inject_fault(&VenueFault::Disconnect { client: None }).await?;
        let took = join_all(Exchange::ALL.map(|it| repair_time(world, &venue, it))).await;
        for (exchange, took) in Exchange::ALL.into_iter().zip(took) {
            let name = format!("a gap at {} is repaired within {REPAIRED_WITHIN}", exchange.name());
            let took = took?;
            verdicts.check(
                &name,
                took <= REPAIRED_WITHIN,
                format!("after {took}, with {PAIRS} pairs"),
            );
        }
        let exceeded = venue.status().await?.limits_exceeded;
        verdicts.check(
            "no venue's rate limit is exceeded",
            exceeded.is_empty(),
            format!("{exceeded:?}"),
        );
        Ok(())
    })
    .await
}

/// Withholds trades from all regions. Returns the time from the next trade until a region has them.
async fn repair_time(
    world: &World,
    venue: &Venue,
    exchange: Exchange,
) -> Result<Millis, ScenarioError> {
    let source = (exchange.name(), SYMBOL);
    let listed_from = async |from: WallTime| {
        let listed = venue.listed_trades(source, &(from..WallTime(from.0 + WAIT_TIMEOUT.0))).await;
        listed.map_err(|error| error.to_string())
    };
    let disconnected = SystemClock.wall();
    let streamed = world.wait_for("the new connection's trades", WAIT_TIMEOUT, async |world| {
        let listed = listed_from(WallTime(disconnected.0 + 1_000)).await?;
        let Some(first) = listed.first() else { return Ok(None) };
        let stored = fetch_trades(world, REGIONS[0], source, first.id, u64::MAX).await?;
        Ok(stored.iter().any(|trade| trade.via == "feed").then_some(()))
    });
    streamed.await?;

    let (begun, kind, ms) = (SystemClock.wall(), PairFault::SilentTrades, WITHHOLD_DURATION.0);
    venue
        .inject_fault(&VenueFault::Pair { venue: exchange, symbol: SYMBOL.into(), kind, ms })
        .await?;
    tokio::time::sleep(Duration::from_millis(ms)).await;
    let ended = SystemClock.wall();
    let revealed = world.wait_for("the repair", WAIT_TIMEOUT, async |world| {
        let listed = listed_from(begun).await?;
        let Some(next) = listed.iter().find(|it| it.at_us >= ended.0 * 1_000) else {
            return Ok(None);
        };
        let stored = fetch_trades(world, REGIONS[0], source, listed[0].id, next.id).await?;
        let is_whole = stored.len() as u64 == next.id - listed[0].id + 1;
        Ok(is_whole.then_some(WallTime(next.at_us / 1_000)))
    });
    let revealed = revealed.await?;
    Ok(SystemClock.wall().since(revealed))
}
