//! Destroys the whole cluster, and restores a new one from its last backup.

use super::check_signed_switchover;
use crate::runbook::Runbook;
use crate::verdict::check;
use crate::world::{Baseline, World};
use cryptorun_core::model::roster::Roster;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::probe::Result;

const NAME: &str = "restore-backup";
pub const RUNBOOK: &str = include_str!("../../../../docs/runbooks/restore-backup.md");

pub async fn run(world: &World) -> Result {
    let book = Runbook::new(world, NAME, RUNBOOK).with_path("BACKUP", "backup");
    book.follow(&["Take a backup"]).await?;
    // The backup lacks this roster entry, so the workers must return it.
    world.remove_eve().await?;
    let (first_hash, roster) = (world.first_roster_hash().await?, world.roster().await?);
    // Switch over, so that a fencing token is issued after the backup. The restored cluster does not know this token,
    // but must still issue higher ones.
    world.switch_over("us-west-2").await?;
    let before = world.baseline().await?;
    book.follow(&["Procedure", "Verification"]).await?;
    check_token_increased(world, &before).await?;
    check_roster_continues(world, &roster).await?;
    check_signed_switchover(world, first_hash).await
}

/// Checks that the new cluster has the old cluster's last roster, from which eve was removed, and refuses eve.
pub async fn check_roster_continues(world: &World, old: &Roster) -> Result {
    let new = world.roster().await?;
    let evidence = format!("entry {}, before the loss {}", new.number, old.number);
    check("the roster continues", new == *old, evidence);
    let output = world.users.eve.run_cli(&["replication", "status"]).await?;
    check("a removed user stays removed", output.code == 3, output.to_string().trim());
    Ok(())
}

/// Waits for recovery, and checks that the new token exceeds the old cluster's last one, which the backup may lack.
pub async fn check_token_increased(world: &World, before: &Baseline) -> Result {
    world.wait_until_healthy(before).await?;
    let after = world.baseline().await?;
    let (old, new) = (before.token(&warm_scope()), after.token(&warm_scope()));
    check("the new token is higher than the old cluster's", new > old, format!("{old} -> {new}"));
    Ok(())
}
