//! Day-two scenarios: maintenance and recovery of a running cluster, each performed by following its runbook.

mod adopt;
mod clock_drift;
mod configuration;
mod diverged_nodes;
mod incidents;
mod lost_hosts;
mod lost_quorum;
mod playbooks;
mod replace_node;
mod restore_backup;
mod rolling_upgrade;
mod rotate_certificates;
mod slow_disks;

use crate::Arguments;
use crate::judge::run_case;
use crate::verdict::{check, check_invariant, note};
use crate::world::{Baseline, LabConfig, World};
use crate::writes::{WritePace, check_writes_durable, under_load};
use cryptorun_core::types::position::Hash;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::demo::signing::signatures_verify;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::probe::Result;
use std::time::Duration;

/// Pause between background writes. At this rate a user's idempotency keys are retained for several minutes.
const WRITE_PACE: WritePace = WritePace::Every(Duration::from_millis(300));

pub async fn run(arguments: &Arguments) -> Result {
    let default = LabConfig::default();
    let feeds = LabConfig { feed_failover: true, ..LabConfig::default() };
    let tables = LabConfig { cold_tables: true, ..LabConfig::default() };
    let unsigned = LabConfig { unsigned_approvals: true, ..LabConfig::default() };
    run_case(&default, "day-two configuration", arguments, configuration::run).await?;
    run_case(&unsigned, "day-two unsigned configuration", arguments, configuration::run).await?;
    run_case(&default, "day-two incidents", arguments, incidents::run).await?;
    run_case(&feeds, "day-two playbooks", arguments, playbooks::run).await?;
    clock_drift::run(arguments).await?;
    slow_disks::run(arguments).await?;
    run_case(&default, "day-two diverged-nodes majority", arguments, diverged_nodes::keep_majority)
        .await?;
    run_case(&default, "day-two diverged-nodes minority", arguments, diverged_nodes::keep_minority)
        .await?;
    run_case(&default, "day-two replace-node", arguments, replace_node::run).await?;
    run_case(&unsigned, "day-two unsigned replace-node", arguments, replace_node::run).await?;
    run_case(&default, "day-two rotate-certificates", arguments, rotate_certificates::run).await?;
    run_case(&default, "day-two restore-backup", arguments, restore_backup::run).await?;
    run_case(&tables, "day-two lost-hosts", arguments, lost_hosts::run).await?;
    run_case(&tables, "day-two lost-resident-copy", arguments, lost_hosts::restore_resident_copy)
        .await?;
    run_case(&default, "day-two lost-quorum", arguments, lost_quorum::run).await?;
    run_case(&default, "day-two adopt-data", arguments, adopt::run).await?;
    run_case(&unsigned, "day-two unsigned adopt-data", arguments, adopt::run).await?;
    rolling_upgrade::run(arguments).await
}

/// Runs `act` while a client writes. Then waits for recovery, and checks that all nodes have every acknowledged write.
async fn check_no_write_lost(
    world: &World,
    name: &str,
    before: &Baseline,
    act: impl Future<Output = Result>,
) -> Result {
    let ((), acknowledged) = under_load(world, name, WRITE_PACE, act).await?;
    note(format!("recovered after {}", world.wait_until_healthy(before).await?));
    check_writes_durable(world, &acknowledged).await;
    Ok(())
}

/// Checks that the workers accept a signed switchover, and that all signatures verify from the roster's `first_hash`.
async fn check_signed_switchover(world: &World, first_hash: Hash) -> Result {
    world.check_switchover("the workers accept a signed switchover", REGIONS[2]).await?;
    check_invariant(signatures_verify(&world.lab, world.ana(), first_hash).await);
    Ok(())
}

/// Checks that no lease has ended and no promotion was created since the snapshot `before` was taken.
async fn check_no_lease_moved(world: &World, before: &Baseline) -> Result {
    let (ended, after) = (world.leases_ended_since(before).await?, world.baseline().await?);
    let token = after.token(&warm_scope());
    let promotions = after.promotions.len() - before.promotions.len();
    let text =
        format!("warm/global at {token} as before, {ended} leases ended, {promotions} promotions");
    let same = token == before.token(&warm_scope()) && ended == 0 && promotions == 0;
    check("no lease moved", same, text);
    Ok(())
}
