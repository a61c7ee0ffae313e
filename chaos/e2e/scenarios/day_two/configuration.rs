//! Changes the user table of a running cluster, with the approval of two users.

use super::{Book, case};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::Trouble;

const NAME: &str = "configuration";
const TEXT: &str = include_str!("../../../../docs/runbooks/configuration.md");

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    case(&format!("day-two {NAME}"), arguments, verdicts, async |world, verdicts| {
        let file = world.lab.folder.join("edited.yaml");
        let book = Book::new(NAME, TEXT).with_path("FILE", &file).with("RULE", "R-1");
        for heading in ["Procedure", "Verification", "Rollback"] {
            book.follow(heading, world, verdicts).await?;
        }
        Ok(())
    })
    .await
}
