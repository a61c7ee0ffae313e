//! Wipes a node's disk, checks that the node cannot rejoin under its old id, and replaces it with a new node.

use super::{Book, case, no_lease_moved, nothing_is_lost, under_load};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{Trouble, World};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::{CLUSTER, REGIONS, TRUST_DOMAIN};

const NAME: &str = "replace-node";
const TEXT: &str = include_str!("../../../../docs/runbooks/replace-node.md");
const LOST: &str = REGIONS[1];
const REFUSED_WITHIN: Millis = Millis::secs(15);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    case(&format!("day-two {NAME}"), arguments, verdicts, async |world, verdicts| {
        let before = world.before().await?;
        let told = under_load(world, NAME, replace(world, verdicts)).await?;
        nothing_is_lost(world, &before, &told, verdicts).await?;
        no_lease_moved(world, &before, verdicts).await
    })
    .await
}

async fn replace(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let site = world.site(LOST)?;
    let node = site.node_process();
    world.lose_disk(&node).await?;
    world.lab.supervisor.start_again(&node)?;
    comes_back_wiped(world, &node, verdicts).await?;

    let book = Book::new(NAME, TEXT)
        .with_path("AUTHORITY", &world.lab.folder.join("pki/authority"))
        .with("OLD", site.node.to_string())
        .with("NEW", "4")
        .with("RAFT", site.node_raft.to_string())
        .with("API", site.node_api.to_string())
        .with("NEW_ID", format!("spiffe://{TRUST_DOMAIN}/cryptorun/{CLUSTER}/node/{LOST}/4"));
    book.follow("Procedure", world, verdicts).await?;
    book.follow("Verification", world, verdicts).await
}

/// Checks that a wiped node is rejected as a voter. Its vote could undo entries that it acknowledged before the wipe.
async fn comes_back_wiped(
    world: &World,
    node: &str,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let seen = world
        .until("the rejection of the wiped node", REFUSED_WITHIN, async |world| {
            let log = world.log_of(node);
            Ok(log.lines().find(|line| line.contains("but this node has disk")).map(str::to_owned))
        })
        .await;
    let voters = world
        .until("two voters", REFUSED_WITHIN, async |world| {
            let voters = world.ana().status().await?.at.voters_up;
            (voters == 2).then_some(Some(voters)).ok_or_else(|| format!("{voters} voters up"))
        })
        .await;
    if let (Some(line), Some(voters)) = (
        verdicts.result("a wiped node is rejected", seen),
        verdicts.result("a wiped node does not vote", voters),
    ) {
        let text = format!("{voters} of 3 voters up; {}", line.trim());
        verdicts.check("a wiped node is rejected", true, text);
    }
    Ok(())
}
