//! Isolates the holder's region under `partition_writes: fork`. Local readers must keep getting new data, and readers
//! from other regions must get none of it. After the links heal, the primary must have all rows of the fork.

use crate::Arguments;
use crate::judge::run_case;
use crate::reader::CandleClient;
use crate::verdict::{check, check_ok};
use crate::world::{LabConfig, World, replace_in_config};
use cryptorun_core::model::reconcile::{End, Reconciliation};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::Candles;
use cryptorun_lab::demo::stages::{scope_of, warm_scope};
use cryptorun_lab::demo::{Lab, REGIONS};
use cryptorun_lab::probe::{Result, ensure, wait_for};
use cryptorun_lab::protocol::Direction;
use std::time::Duration;
use tokio::time::sleep;

/// The region to isolate. It holds the scope initially, and the test users belong to this region.
const ISOLATED_REGION: &str = REGIONS[0];
const OTHER_REGION: &str = REGIONS[1];
/// The timeout for the isolated region to start serving a fork. It allows for the lease to expire, for the isolation to
/// be confirmed, and for one poll.
const FORK_TIMEOUT: Millis = Millis::secs(20);

pub async fn run(arguments: &Arguments) -> Result {
    let allow_forks = |lab: &Lab| {
        let scope = "  warm/global:\n";
        replace_in_config(lab, "cluster", scope, &format!("{scope}    partition_writes: fork\n"))
    };
    let config = LabConfig { setup: Some(&allow_forks), ..LabConfig::default() };
    let act = async |world: &World| run_in_lab(world, arguments).await;
    run_case(&config, "isolated-writes", arguments, act).await
}

async fn run_in_lab(world: &World, arguments: &Arguments) -> Result {
    let before = world.baseline().await?;
    let inside = CandleClient::new(world, ISOLATED_REGION)?;
    let foreign_identity = world.site(OTHER_REGION)?.worker_process_name();
    let outside = CandleClient::with_identity(world, ISOLATED_REGION, &foreign_identity)?;
    world.cut(ISOLATED_REGION, None, Direction::Both)?;
    let forked = wait_for("local readers are served a fork", FORK_TIMEOUT, async || {
        let candles = inside.candles().await?;
        ensure(candles.authority == "fork", &candles.authority).map(|()| candles)
    })
    .await?;
    let span = if arguments.quick { 6 } else { 90 };
    sleep(Duration::from_secs(span)).await;

    let here = inside.candles().await?;
    let there = outside.candles().await?;
    let describe = |candles: &Candles| {
        let Candles { authority, position, staleness, watermark, .. } = candles;
        format!("{authority}, {staleness} old, complete to {watermark}, position {}", position.seq)
    };
    let is_advancing = here.watermark > forked.watermark && here.staleness < Millis::secs(3);
    check("local readers keep getting new trades", is_advancing, describe(&here));
    for route in ["/v1/data/candles?symbols=BTC/USD&limit=1", "/v1/data/factors?symbols=BTC/USD"] {
        let read: serde_json::Value = world.get(world.site(ISOLATED_REGION)?, route).await?;
        let is_fresh = read["staleness"].as_u64().is_some_and(|ms| ms < here.staleness.0 + 5_000);
        let text = format!("{route}: {}, {} ms old", read["authority"], read["staleness"]);
        check("the scanner's routes serve the fork", read["authority"] == "fork" && is_fresh, text);
    }
    let is_withheld = there.authority == "degraded" && there.watermark < forked.watermark;
    check("readers from other regions get no forked data", is_withheld, describe(&there));
    let same = (here.position, here.token) == (forked.position, before.token(&warm_scope()));
    check("nothing is written without a lease", same, describe(&here));

    world.heal()?;
    check_ok("the cluster recovers within 60 s of healing", world.wait_for_recovery(before).await);
    check_fork_reconciled(world).await
}

/// Checks that `status` lists the fork, and that `reconcile` finds all of its rows in the primary's data.
async fn check_fork_reconciled(world: &World) -> Result {
    let status = world.status().await?;
    let forks = scope_of(&status, &warm_scope()).map(|scope| &scope.forks[..]).unwrap_or_default();
    let isolated_fork = forks.iter().find(|kept| kept.fork.is_isolated());
    let text = isolated_fork.map_or("no such fork".to_owned(), |kept| {
        format!("{} of {} rows in {}", kept.fork.name, kept.fork.rows, kept.region)
    });
    let has_rows = isolated_fork.is_some_and(|kept| kept.fork.rows > 0);
    check("the rows served during the isolation are kept as a fork", has_rows, text);
    let args =
        ["reconcile", "apply", "--tier", "warm", "--yes", "--reason", "scenario", "-o", "json"];
    let output = world.run_cli(&args, &[0]).await?;
    let known: Reconciliation = serde_json::from_str(&output.stdout)?;
    let holds = matches!(&known.ended, Some((End::Settled { fates, trades: 0, .. }, _))
        if fates.quarantined == 0 && fates.rows() > 0);
    let text = known
        .ended
        .map_or("the reconciliation has not ended".to_owned(), |(end, _)| end.to_string());
    check("the primary has every row of the fork", holds, text);
    Ok(())
}
