//! Wipes a node's disk, checks that the node cannot rejoin under its old id, and replaces it with a new node.

use super::{
    RunbookRunner, check_no_lease_moved, check_no_write_lost, run_default_case, under_load,
};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{ScenarioError, World};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::{CLUSTER, REGIONS, TRUST_DOMAIN};

const NAME: &str = "replace-node";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/replace-node.md");
const WIPED_REGION: &str = REGIONS[1];
const REJECTION_TIMEOUT: Millis = Millis::secs(15);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    run_default_case(&format!("day-two {NAME}"), arguments, verdicts, async |world, verdicts| {
        let before = world.baseline().await?;
        let acknowledged = under_load(world, NAME, wipe_and_replace_node(world, verdicts)).await?;
        check_no_write_lost(world, &before, &acknowledged, verdicts).await?;
        check_no_lease_moved(world, &before, verdicts).await
    })
    .await
}

async fn wipe_and_replace_node(
    world: &World,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let site = world.site(WIPED_REGION)?;
    let node = site.node_process_name();
    world.lose_disk(&node).await?;
    world.lab.supervisor.start_again(&node)?;
    check_wiped_node_rejected(world, &node, verdicts).await?;

    let book = RunbookRunner::new(NAME, RUNBOOK)
        .with_path("AUTHORITY", &world.lab.folder.join("pki/authority"))
        .with("OLD", site.node.to_string())
        .with("NEW", "4")
        .with("RAFT", site.node_raft.to_string())
        .with("API", site.node_api.to_string())
        .with(
            "NEW_ID",
            format!("spiffe://{TRUST_DOMAIN}/cryptorun/{CLUSTER}/node/{WIPED_REGION}/4"),
        );
    book.follow("Procedure", world, verdicts).await?;
    book.follow("Verification", world, verdicts).await
}

/// Checks that a wiped node is rejected as a voter. Its vote could undo entries that it acknowledged before the wipe.
async fn check_wiped_node_rejected(
    world: &World,
    node: &str,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let seen = world
        .wait_for("the rejection of the wiped node", REJECTION_TIMEOUT, async |world| {
            let log = world.log_of(node);
            Ok(log.lines().find(|line| line.contains("but this node has disk")).map(str::to_owned))
        })
        .await;
    let voters = world
        .wait_for("two voters", REJECTION_TIMEOUT, async |world| {
            let voters = world.ana().status().await?.at.voters_up;
            (voters == 2).then_some(Some(voters)).ok_or_else(|| format!("{voters} voters up"))
        })
        .await;
    if let (Some(line), Some(voters)) = (
        verdicts.ok_or_fail("a wiped node is rejected", seen),
        verdicts.ok_or_fail("a wiped node does not vote", voters),
    ) {
        let text = format!("{voters} of 3 voters up; {}", line.trim());
        verdicts.check("a wiped node is rejected", true, text);
    }
    Ok(())
}
