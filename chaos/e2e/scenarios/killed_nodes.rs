//! Kills a follower, the leader, or all nodes with SIGKILL during writes. Every acknowledged write must then be on
//! every node exactly once, at the acknowledged index.
//!
//! Like the CLI, clients retry each request under one idempotency key until they get a response. The log records the
//! result for each key, so every acknowledgement can be verified.

use crate::Arguments;
use crate::judge;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, RECOVERY_TIMEOUT, ScenarioError, World, now, sleep_until_elapsed};
use crate::writes::{Pace, check_writes_durable, run_writers};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::protocol::KillSignal;
use cryptorun_platform::random::{OsRandom, Random};
use std::cell::Cell;

/// How long clients keep writing after the kill, unless they run out of keys first.
const WRITE_AFTER_KILL: Millis = Millis::secs(4);

#[derive(Clone, Copy, Debug)]
enum Victims {
    Follower,
    Leader,
    All,
}

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let rounds = if arguments.quick { 2 } else { 6 };
    for victims in [Victims::Follower, Victims::Leader, Victims::All] {
        let name = format!("killed-nodes {victims:?}").to_lowercase();
        if !arguments.selects(&name) {
            continue;
        }
        verdicts.case(name.clone());
        let world = World::start(arguments, &name, &LabConfig::default()).await?;
        for round in 1..=rounds {
            let done = run_round(&world, victims, round, verdicts).await;
            if verdicts.ok_or_fail("the round completes", done).is_none() {
                break;
            }
        }
        let end = judge::check_invariants(&world, verdicts).await;
        verdicts.ok_or_fail("the final checks complete", end);
        world.stop(verdicts).await;
    }
    Ok(())
}

async fn run_round(
    world: &World,
    victims: Victims,
    round: usize,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let before = world.baseline().await?;
    let leader = before.status.at.leader.as_ref().map(ToString::to_string).unwrap_or_default();
    let killed: Vec<&str> = match victims {
        Victims::Follower => REGIONS.iter().copied().filter(|r| *r != leader).take(1).collect(),
        Victims::Leader => vec![leader.as_str()],
        Victims::All => REGIONS.to_vec(),
    };
    let finished = Cell::new(false);
    let name = format!("r{round}");
    let clients = run_writers(world.ana(), &name, Pace::Flood, &finished);
    let kill = async {
        // Kill at a random time, so that some writes are in flight.
        sleep_until_elapsed(before.at, Millis(500 + OsRandom.below(1500))).await;
        for region in &killed {
            world.lab.supervisor.kill(&format!("node-{region}"), KillSignal::Kill, false)?;
        }
        let at = now();
        sleep_until_elapsed(at, WRITE_AFTER_KILL).await;
        finished.set(true);
        Ok::<_, ScenarioError>(at)
    };
    let (acknowledged, killed_at) = tokio::join!(clients, kill);
    let (acknowledged, killed_at) = (acknowledged?, killed_at?);
    let recovery_time = world.wait_until_healthy(&before, RECOVERY_TIMEOUT).await?;
    verdicts.note(format!(
        "round {round}: killed {}, {} writes acknowledged, {} of them retried, recovered {} after the kill",
        killed.join(", "),
        acknowledged.len(),
        acknowledged.values().filter(|acknowledged| acknowledged.retried).count(),
        Millis(recovery_time.0.saturating_sub(u64::try_from((killed_at - before.at).as_millis()).unwrap_or(0))),
    ));
    check_writes_durable(world, &acknowledged, verdicts).await
}
