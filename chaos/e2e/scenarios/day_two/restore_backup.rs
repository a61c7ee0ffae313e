//! Destroys the whole cluster, and restores a new one from its last backup.

use crate::runbook::Runbook;
use crate::verdict::check;
use crate::world::{Baseline, World};
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::probe::Result;

const NAME: &str = "restore-backup";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/restore-backup.md");

pub async fn run(world: &World) -> Result {
    let book = Runbook::new(world, NAME, RUNBOOK).with_path("BACKUP", "backup");
    book.follow(&["Take a backup"]).await?;
    // Switch over, so that a fencing token is issued after the backup. The restored cluster does not know this token,
    // but must still issue higher ones.
    world.switch_over("us-west-2").await?;
    let before = world.baseline().await?;
    book.follow(&["Procedure", "Verification"]).await?;
    check_token_increased(world, &before).await
}

/// Waits for recovery, and checks that the new token exceeds the old cluster's last one, which the backup may lack.
pub async fn check_token_increased(world: &World, before: &Baseline) -> Result {
    world.wait_until_healthy(before).await?;
    let after = world.baseline().await?;
    let (old, new) = (before.token(&warm_scope()), after.token(&warm_scope()));
    check("the new token is higher than the old cluster's", new > old, format!("{old} -> {new}"));
    Ok(())
}
