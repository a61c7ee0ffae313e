//! Isolates the holder's region under `partition_writes: fork`. Local readers must keep getting new data, and readers
//! from other regions must get none of it. After the links heal, the primary must have all rows of the fork.

use crate::Arguments;
use crate::judge;
use crate::reader::Reader;
use crate::verdict::Verdicts;
use crate::world::{Before, LEVEL_WITHIN, Trouble, Wish, World, now};
use cryptorun_core::model::reconcile::{End, Reconciliation};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::Candles;
use cryptorun_lab::demo::layout::{Lab, REGIONS};
use cryptorun_lab::demo::stages::{scope_of, warm};
use cryptorun_lab::protocol::{Direction, LinkAct};
use std::rc::Rc;
use std::time::Duration;

/// The region to isolate. It holds the scope initially, and the lab's users belong to it.
const CUT: &str = REGIONS[0];
const ELSEWHERE: &str = REGIONS[1];
/// Covers the lease's expiry, the time to confirm the isolation, and one poll.
const FORK_WITHIN: Millis = Millis::secs(20);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let goes_on = |lab: &mut Lab| {
        let path = lab.folder.join("cluster.yaml");
        let text = std::fs::read_to_string(&path)?;
        let scope = "  warm/global:\n";
        let ruled = text.replace(scope, &format!("{scope}    partition_writes: fork\n"));
        Ok(std::fs::write(path, ruled)?)
    };
    let wish = Wish { equip: Some(Rc::new(goes_on)), ..Wish::default() };
    let act = async |world: &World, verdicts: &mut Verdicts| case(world, arguments, verdicts).await;
    judge::case(&wish, "apart", arguments, verdicts, act).await
}

async fn case(
    world: &World,
    arguments: &Arguments,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let before = world.before().await?;
    let inside = Reader::new(world, CUT)?;
    let outside = Reader::of(world, CUT, &world.site(ELSEWHERE)?.worker_process())?;
    world.lab.links.act(&LinkAct::Cut { a: CUT.into(), b: None, direction: Direction::Both })?;
    let forked = world
        .until("local readers are served a fork", FORK_WITHIN, async |_| {
            let candles = inside.candles().await?;
            match candles.authority.as_str() {
                "fork" => Ok(Some(candles)),
                other => Err(other.to_owned()),
            }
        })
        .await?;
    let span = if arguments.quick { 6 } else { 90 };
    tokio::time::sleep(Duration::from_secs(span)).await;

    let here = inside.candles().await.map_err(Trouble::new)?;
    let there = outside.candles().await.map_err(Trouble::new)?;
    let told = |candles: &Candles| {
        let Candles { authority, position, staleness, watermark, .. } = candles;
        format!("{authority}, {staleness} old, complete to {watermark}, position {}", position.seq)
    };
    let goes_on = here.watermark > forked.watermark && here.staleness < Millis::secs(3);
    verdicts.check("local readers keep getting new trades", goes_on, told(&here));
    let nothing = there.authority == "degraded" && there.watermark < forked.watermark;
    verdicts.check("readers from other regions get no forked data", nothing, told(&there));
    let same = (here.position, here.token) == (forked.position, before.token(&warm()));
    verdicts.check("nothing is written without a lease", same, told(&here));

    world.lab.links.act(&LinkAct::Heal { a: None, b: None, direction: Direction::Both })?;
    let level = world.level_again(&Before { at: now(), ..before }, LEVEL_WITHIN).await;
    if let Some(level) = verdicts.result("the cluster recovers within 60 s of healing", level) {
        verdicts.check("the cluster recovers within 60 s of healing", true, level);
    }
    settled(world, verdicts).await
}

/// Checks that `status` lists the fork, and that `reconcile` finds all of its rows in the primary's data.
async fn settled(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let status = world.status().await?;
    let forks = scope_of(&status, &warm()).map(|scope| &scope.forks[..]).unwrap_or_default();
    let apart = forks.iter().find(|kept| kept.fork.is_isolated());
    let text = apart.map_or("no such fork".to_owned(), |kept| {
        format!("{} of {} rows in {}", kept.fork.name, kept.fork.rows, kept.region)
    });
    verdicts.check(
        "the rows served during the isolation are kept as a fork",
        apart.is_some_and(|kept| kept.fork.rows > 0),
        text,
    );
    let words =
        ["reconcile", "apply", "--tier", "warm", "--yes", "--reason", "scenario", "-o", "json"];
    let said = world.types(world.ana(), &words, &[0]).await?;
    let known: Reconciliation = serde_json::from_str(&said.out)?;
    let holds = matches!(&known.ended, Some((End::Settled { fates, trades: 0, .. }, _))
        if fates.quarantined == 0 && fates.rows() > 0);
    let text = known
        .ended
        .map_or("the reconciliation has not ended".to_owned(), |(end, _)| end.to_string());
    verdicts.check("the primary has every row of the fork", holds, text);
    Ok(())
}
