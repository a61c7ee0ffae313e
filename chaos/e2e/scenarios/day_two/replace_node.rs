//! Wipes a node's disk, checks that the node does not vote, and lets it rejoin.

use super::{check_no_lease_moved, check_no_write_lost};
use crate::runbook::Runbook;
use crate::verdict::{check_ok, ok_or_fail};
use crate::world::World;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::probe::{OrFail, Result, ensure, wait_for};

const NAME: &str = "replace-node";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/replace-node.md");
const WIPED_REGION: &str = REGIONS[1];
const REJECTION_TIMEOUT: Millis = Millis::secs(15);

pub async fn run(world: &World) -> Result {
    let before = world.baseline().await?;
    check_no_write_lost(world, NAME, &before, wipe_and_replace_node(world)).await?;
    check_no_lease_moved(world, &before).await
}

async fn wipe_and_replace_node(world: &World) -> Result {
    let node = world.site(WIPED_REGION)?.node_process_name();
    world.lose_disk(&node).await?;
    world.heal()?;
    check_wiped_node_rejected(world, &node).await;
    follow_runbook(world).await
}

/// Replaces the node of the region that the runbook names.
pub async fn follow_runbook(world: &World) -> Result {
    let book = Runbook::new(world, NAME, RUNBOOK);
    let replace = match world.options.signed_approvals {
        true => "Let it rejoin",
        false => "Without signed approvals",
    };
    book.follow(&["Empty a node's disk", replace, "Verification"]).await
}

/// Checks that a wiped node is rejected as a voter. Its vote could undo entries that it acknowledged before the wipe.
async fn check_wiped_node_rejected(world: &World, node: &str) {
    let logged = wait_for("the rejection of the wiped node", REJECTION_TIMEOUT, async || {
        let log = world.log_of(node);
        let line = log.lines().find(|line| line.contains("but this node has disk"));
        line.map(str::to_owned).or_fail("nothing in its log")
    });
    check_ok("a wiped node is rejected", logged.await);
    let is_excluded = wait_for("two voters", REJECTION_TIMEOUT, async || {
        let voters = world.ana().status().await?.at.voters_up;
        ensure(voters == 2, format!("{voters} voters up"))
    });
    ok_or_fail("a wiped node does not vote", is_excluded.await);
}
