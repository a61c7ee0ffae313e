//! All nodes are lost without a backup, and a new cluster adopts the workers' data.

use super::check_signed_switchover;
use super::restore_backup::{check_roster_continues, check_token_increased};
use crate::runbook::Runbook;
use crate::world::World;
use cryptorun_lab::probe::Result;

const NAME: &str = "adopt-data";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/adopt-data.md");

pub async fn run(world: &World) -> Result {
    if !world.options.signed_approvals {
        return adopt(world).await;
    }
    // The configuration file of the new cluster still lists eve.
    world.remove_eve().await?;
    let (first_hash, roster) = (world.first_roster_hash().await?, world.roster().await?);
    adopt(world).await?;
    check_roster_continues(world, &roster).await?;
    check_signed_switchover(world, first_hash).await
}

async fn adopt(world: &World) -> Result {
    // Move the scope first, so that the new cluster's configuration file names an outdated primary.
    world.switch_over("us-west-2").await?;
    let before = world.baseline().await?;
    let book = Runbook::new(world, NAME, RUNBOOK).with_path("FILE", "cluster.yaml");
    book.follow(&["Procedure"]).await?;
    if world.bucket.is_some() {
        world.run_job().await?;
    }
    book.follow(&["Verification"]).await?;
    check_token_increased(world, &before).await
}
