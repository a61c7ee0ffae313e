//! Kills a follower, the leader, or all nodes with SIGKILL during writes. Every acknowledged write must then be on
//! every node exactly once, at the acknowledged index.
//!
//! Like the CLI, clients retry each request under one idempotency key until they get a response. The log records the
//! result for each key, so every acknowledgement can be verified.

use crate::Arguments;
use crate::judge::run_case;
use crate::verdict::note;
use crate::world::{LabConfig, World};
use crate::writes::{WritePace, check_writes_durable, under_load};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::probe::{Result, now, since, sleep_until_elapsed};
use cryptorun_lab::protocol::KillSignal;
use cryptorun_platform::random::{OsRandom, Random};

/// How long clients keep writing after the kill, unless they run out of keys first.
const WRITE_AFTER_KILL: Millis = Millis::secs(4);

#[derive(Clone, Copy, Debug)]
enum Victims {
    Follower,
    Leader,
    All,
}

pub async fn run(arguments: &Arguments) -> Result {
    let rounds = if arguments.quick { 2 } else { 6 };
    for victims in [Victims::Follower, Victims::Leader, Victims::All] {
        let name = format!("killed-nodes {victims:?}").to_lowercase();
        run_case(&LabConfig::default(), &name, arguments, async |world| {
            for round in 1..=rounds {
                run_round(world, victims, round).await?;
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn run_round(world: &World, victims: Victims, round: usize) -> Result {
    let before = world.baseline().await?;
    let leader = before.status.at.leader.as_ref().map(ToString::to_string).unwrap_or_default();
    let killed: Vec<&str> = match victims {
        Victims::Follower => REGIONS.iter().copied().filter(|r| *r != leader).take(1).collect(),
        Victims::Leader => vec![leader.as_str()],
        Victims::All => REGIONS.to_vec(),
    };

    let kill = async {
        // Kill at a random time, so that some writes are in flight.
        sleep_until_elapsed(before.at, Millis(500 + OsRandom.below(1500))).await;
        for region in &killed {
            world.kill(&format!("node-{region}"), KillSignal::Kill)?;
        }
        let at = now();
        sleep_until_elapsed(at, WRITE_AFTER_KILL).await;
        Ok(at)
    };
    let (killed_at, acknowledged) =
        under_load(world, &format!("r{round}"), WritePace::Flood, kill).await?;
    world.wait_until_healthy(&before).await?;
    note(format!(
        "round {round}: killed {}, {} writes acknowledged, {} of them retried, recovered {} after the kill",
        killed.join(", "),
        acknowledged.len(),
        acknowledged.values().filter(|ack| ack.retried).count(),
        since(killed_at),
    ));
    check_writes_durable(world, &acknowledged).await;
    Ok(())
}
