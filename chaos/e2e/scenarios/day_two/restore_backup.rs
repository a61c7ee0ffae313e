//! Destroys the whole cluster, and restores a new one from its last backup.

use super::{RunbookRunner, run_default_case};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{Baseline, RECOVERY_TIMEOUT, ScenarioError, World};
use cryptorun_lab::demo::stages::warm_scope;

const NAME: &str = "restore-backup";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/restore-backup.md");

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    run_default_case(&format!("day-two {NAME}"), arguments, verdicts, async |world, verdicts| {
        let book =
            RunbookRunner::new(NAME, RUNBOOK).with_path("BACKUP", &world.lab.folder.join("backup"));
        book.follow("Take a backup", world, verdicts).await?;
        // Issue a token after the backup. The restored cluster does not know this token, but must still outrank it.
        let id = world.request_switchover("us-west-2").await?;
        world.approve(&world.users.ben, id).await?;
        world.wait_for_promotion_end(id, RECOVERY_TIMEOUT).await?;
        let before = world.baseline().await?;
        book.follow("Procedure", world, verdicts).await?;
        book.follow("Verification", world, verdicts).await?;
        check_token_increased(world, &before, verdicts).await
    })
    .await
}

/// Waits for recovery, and checks that the new token exceeds the old cluster's last one, which the backup may lack.
pub async fn check_token_increased(
    world: &World,
    before: &Baseline,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    world.wait_until_healthy(before, RECOVERY_TIMEOUT).await?;
    let after = world.baseline().await?;
    let (old_token, new_token) = (before.token(&warm_scope()), after.token(&warm_scope()));
    verdicts.check(
        "the new token is higher than the old cluster's",
        new_token > old_token,
        format!("{old_token} -> {new_token}"),
    );
    Ok(())
}
