//! Changes the user table of a running cluster, with the approval of two users.

use super::{RunbookRunner, run_default_case};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::ScenarioError;

const NAME: &str = "configuration";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/configuration.md");

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    run_default_case(&format!("day-two {NAME}"), arguments, verdicts, async |world, verdicts| {
        let file = world.lab.folder.join("edited.yaml");
        let book = RunbookRunner::new(NAME, RUNBOOK).with_path("FILE", &file).with("RULE", "R-1");
        for heading in ["Procedure", "Verification", "Rollback"] {
            book.follow(heading, world, verdicts).await?;
        }
        Ok(())
    })
    .await
}
