//! Destroys two of the three nodes, and builds a new cluster from the state of the third.

use super::restore_backup::tokens_are_higher;
use super::{Book, PACE, case};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{Trouble, now, until_after};
use crate::writes::write;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{ClusterStatus, Consistency};
use cryptorun_lab::demo::layout::REGIONS;
use std::cell::Cell;

const NAME: &str = "lost-quorum";
const TEXT: &str = include_str!("../../../../docs/runbooks/lost-quorum.md");
const LEFT: &str = REGIONS[2];
const WRITE_FOR: Millis = Millis::secs(3);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    case(&format!("day-two {NAME}"), arguments, verdicts, async |world, verdicts| {
        let over = Cell::new(false);
        let stop = async {
            until_after(now(), WRITE_FOR).await;
            over.set(true);
        };
        let (told, ()) = tokio::join!(write(world.ana(), NAME, PACE, &over), stop);
        let told = told?;
        let last = told.values().map(|told| told.index).max().unwrap_or(0);
        let left = world.site(LEFT)?.node_api.to_string();
        world
            .until("the last write on the surviving node", Millis::secs(10), async |world| {
                let seen: ClusterStatus = world.ana().cluster_at(&left, Consistency::Stale).await?;
                Ok((seen.at.index >= last).then_some(()))
            })
            .await?;
        let before = world.before().await?;
        for region in REGIONS.iter().filter(|region| **region != LEFT) {
            let node = world.site(region)?.node_process();
            world.lose_disk(&node).await?;
        }
        let book = Book::new(NAME, TEXT).with_path("BACKUP", &world.lab.folder.join("recovered"));
        book.follow("Procedure", world, verdicts).await?;
        book.follow("Verification", world, verdicts).await?;
        tokens_are_higher(world, &before, verdicts).await?;
        // Look for the writes in the audit log, which is restored. Idempotency keys are lost with the old Raft log.
        let audit = world.audited(0).await?;
        let there = |key: &str| audit.iter().any(|entry| entry.detail.contains(key));
        let lost: Vec<&str> = told.keys().map(String::as_str).filter(|key| !there(key)).collect();
        let text = match lost.first() {
            None => format!("{} writes in the new cluster's audit log", told.len()),
            Some(first) => {
                format!("{} of {} are missing, starting with {first}", lost.len(), told.len())
            }
        };
        let none = lost.is_empty() && !told.is_empty();
        verdicts.check("every acknowledged write of the surviving node is restored", none, text);
        Ok(())
    })
    .await
}
