//! All nodes are lost without a backup, and a new cluster adopts the workers' data.

use super::restore_backup::tokens_are_higher;
use super::{Book, case};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{LEVEL_WITHIN, Trouble};

const NAME: &str = "adopt-data";
const TEXT: &str = include_str!("../../../../docs/runbooks/adopt-data.md");

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    case(&format!("day-two {NAME}"), arguments, verdicts, async |world, verdicts| {
        // Move the scope first, so that the new cluster's configuration file names an outdated primary.
        let id = world.ask_switchover("us-west-2").await?;
        world.approve(&world.people.ben, id).await?;
        world.ended(id, LEVEL_WITHIN).await?;
        let before = world.before().await?;
        let book = Book::new(NAME, TEXT).with_path("FILE", &world.lab.folder.join("cluster.yaml"));
        book.follow("Procedure", world, verdicts).await?;
        book.follow("Verification", world, verdicts).await?;
        tokens_are_higher(world, &before, verdicts).await
    })
    .await
}
