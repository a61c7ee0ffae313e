//! All nodes are lost without a backup, and a new cluster adopts the workers' data.

use super::restore_backup::check_token_increased;
use super::{RunbookRunner, run_default_case};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{RECOVERY_TIMEOUT, ScenarioError};

const NAME: &str = "adopt-data";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/adopt-data.md");

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    run_default_case(&format!("day-two {NAME}"), arguments, verdicts, async |world, verdicts| {
        // Move the scope first, so that the new cluster's configuration file names an outdated primary.
        let id = world.request_switchover("us-west-2").await?;
        world.approve(&world.users.ben, id).await?;
        world.wait_for_promotion_end(id, RECOVERY_TIMEOUT).await?;
        let before = world.baseline().await?;
        let book = RunbookRunner::new(NAME, RUNBOOK)
            .with_path("FILE", &world.lab.folder.join("cluster.yaml"));
        book.follow("Procedure", world, verdicts).await?;
        book.follow("Verification", world, verdicts).await?;
        check_token_increased(world, &before, verdicts).await
    })
    .await
}
