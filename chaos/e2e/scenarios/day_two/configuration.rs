//! Changes the user table of a running cluster, with the approval of two users.

use crate::runbook::Runbook;
use crate::world::World;
use cryptorun_lab::probe::Result;

const NAME: &str = "configuration";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/configuration.md");

pub async fn run(world: &World) -> Result {
    let book = Runbook::new(world, NAME, RUNBOOK).with_path("FILE", "edited.yaml");
    book.follow(&["Procedure", "Verification", "Rollback"]).await
}
