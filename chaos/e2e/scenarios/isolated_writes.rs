//! Isolates the holder's region under `partition_writes: fork`. Local readers must keep getting new data, and readers
//! from other regions must get none of it. After the links heal, the primary must have all rows of the fork.

use crate::Arguments;
use crate::judge;
use crate::reader::Reader;
use crate::verdict::Verdicts;
use crate::world::{Baseline, LabConfig, RECOVERY_TIMEOUT, ScenarioError, World, now};
use cryptorun_core::model::reconcile::{End, Reconciliation};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::Candles;
use cryptorun_lab::demo::layout::{Lab, REGIONS};
use cryptorun_lab::demo::stages::{scope_of, warm_scope};
use cryptorun_lab::protocol::{Direction, LinkCommand};
use std::rc::Rc;
use std::time::Duration;

/// The region to isolate. It holds the scope initially, and the lab's users belong to it.
const ISOLATED_REGION: &str = REGIONS[0];
const OTHER_REGION: &str = REGIONS[1];
/// Covers the lease's expiry, the time to confirm the isolation, and one poll.
const FORK_TIMEOUT: Millis = Millis::secs(20);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let goes_on = |lab: &mut Lab| {
        let path = lab.folder.join("cluster.yaml");
        let text = std::fs::read_to_string(&path)?;
        let scope = "  warm/global:\n";
        let updated = text.replace(scope, &format!("{scope}    partition_writes: fork\n"));
        Ok(std::fs::write(path, updated)?)
    };
    let config = LabConfig { setup: Some(Rc::new(goes_on)), ..LabConfig::default() };
    let act =
        async |world: &World, verdicts: &mut Verdicts| case_body(world, arguments, verdicts).await;
    judge::run_case(&config, "isolated-writes", arguments, verdicts, act).await
}

async fn case_body(
    world: &World,
    arguments: &Arguments,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let before = world.baseline().await?;
    let inside = Reader::new(world, ISOLATED_REGION)?;
    let outside = Reader::with_identity(
        world,
        ISOLATED_REGION,
        &world.site(OTHER_REGION)?.worker_process_name(),
    )?;
    world.lab.links.apply(&LinkCommand::Cut {
        a: ISOLATED_REGION.into(),
        b: None,
        direction: Direction::Both,
    })?;
    let forked = world
        .wait_for("local readers are served a fork", FORK_TIMEOUT, async |_| {
            let candles = inside.candles().await?;
            match candles.authority.as_str() {
                "fork" => Ok(Some(candles)),
                other => Err(other.to_owned()),
            }
        })
        .await?;
    let span = if arguments.quick { 6 } else { 90 };
    tokio::time::sleep(Duration::from_secs(span)).await;

    let here = inside.candles().await.map_err(ScenarioError::new)?;
    let there = outside.candles().await.map_err(ScenarioError::new)?;
    let describe = |candles: &Candles| {
        let Candles { authority, position, staleness, watermark, .. } = candles;
        format!("{authority}, {staleness} old, complete to {watermark}, position {}", position.seq)
    };
    let goes_on = here.watermark > forked.watermark && here.staleness < Millis::secs(3);
    verdicts.check("local readers keep getting new trades", goes_on, describe(&here));
    let is_withheld = there.authority == "degraded" && there.watermark < forked.watermark;
    verdicts.check("readers from other regions get no forked data", is_withheld, describe(&there));
    let same = (here.position, here.token) == (forked.position, before.token(&warm_scope()));
    verdicts.check("nothing is written without a lease", same, describe(&here));

    world.lab.links.apply(&LinkCommand::Heal { a: None, b: None, direction: Direction::Both })?;
    let recovery_time =
        world.wait_until_healthy(&Baseline { at: now(), ..before }, RECOVERY_TIMEOUT).await;
    if let Some(recovery_time) =
        verdicts.ok_or_fail("the cluster recovers within 60 s of healing", recovery_time)
    {
        verdicts.check("the cluster recovers within 60 s of healing", true, recovery_time);
    }
    check_fork_reconciled(world, verdicts).await
}

/// Checks that `status` lists the fork, and that `reconcile` finds all of its rows in the primary's data.
async fn check_fork_reconciled(
    world: &World,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let status = world.status().await?;
    let forks = scope_of(&status, &warm_scope()).map(|scope| &scope.forks[..]).unwrap_or_default();
    let isolated_fork = forks.iter().find(|kept| kept.fork.is_isolated());
    let text = isolated_fork.map_or("no such fork".to_owned(), |kept| {
        format!("{} of {} rows in {}", kept.fork.name, kept.fork.rows, kept.region)
    });
    verdicts.check(
        "the rows served during the isolation are kept as a fork",
        isolated_fork.is_some_and(|kept| kept.fork.rows > 0),
        text,
    );
    let args =
        ["reconcile", "apply", "--tier", "warm", "--yes", "--reason", "scenario", "-o", "json"];
    let output = world.run_cli(world.ana(), &args, &[0]).await?;
    let known: Reconciliation = serde_json::from_str(&output.stdout)?;
    let holds = matches!(&known.ended, Some((End::Settled { fates, trades: 0, .. }, _))
        if fates.quarantined == 0 && fates.rows() > 0);
    let text = known
        .ended
        .map_or("the reconciliation has not ended".to_owned(), |(end, _)| end.to_string());
    verdicts.check("the primary has every row of the fork", holds, text);
    Ok(())
}
