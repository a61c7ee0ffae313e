//! Destroys two of the three nodes, and builds a new cluster from the state of the third.

use super::restore_backup::check_token_increased;
use super::{RunbookRunner, WRITE_PACE, run_default_case};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{ScenarioError, now, sleep_until_elapsed};
use crate::writes::run_writers;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{ClusterStatus, Consistency};
use cryptorun_lab::demo::layout::REGIONS;
use std::cell::Cell;

const NAME: &str = "lost-quorum";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/lost-quorum.md");
const SURVIVING_REGION: &str = REGIONS[2];
const WRITE_FOR: Millis = Millis::secs(3);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    run_default_case(&format!("day-two {NAME}"), arguments, verdicts, async |world, verdicts| {
        let finished = Cell::new(false);
        let stop = async {
            sleep_until_elapsed(now(), WRITE_FOR).await;
            finished.set(true);
        };
        let (acknowledged, ()) =
            tokio::join!(run_writers(world.ana(), NAME, WRITE_PACE, &finished), stop);
        let acknowledged = acknowledged?;
        let last = acknowledged.values().map(|acknowledged| acknowledged.index).max().unwrap_or(0);
        let survivor = world.site(SURVIVING_REGION)?.node_api.to_string();
        world
            .wait_for("the last write on the surviving node", Millis::secs(10), async |world| {
                let seen: ClusterStatus =
                    world.ana().cluster_at(&survivor, Consistency::Stale).await?;
                Ok((seen.at.index >= last).then_some(()))
            })
            .await?;
        let before = world.baseline().await?;
        for region in REGIONS.iter().filter(|region| **region != SURVIVING_REGION) {
            let node = world.site(region)?.node_process_name();
            world.lose_disk(&node).await?;
        }
        let book = RunbookRunner::new(NAME, RUNBOOK)
            .with_path("BACKUP", &world.lab.folder.join("recovered"));
        book.follow("Procedure", world, verdicts).await?;
        book.follow("Verification", world, verdicts).await?;
        check_token_increased(world, &before, verdicts).await?;
        // Look for the writes in the audit log, which is restored. Idempotency keys are lost with the old Raft log.
        let audit = world.audit_entries_after(0).await?;
        let is_audited = |key: &str| audit.iter().any(|entry| entry.detail.contains(key));
        let lost: Vec<&str> =
            acknowledged.keys().map(String::as_str).filter(|key| !is_audited(key)).collect();
        let text = match lost.first() {
            None => format!("{} writes in the new cluster's audit log", acknowledged.len()),
            Some(first) => {
                format!(
                    "{} of {} are missing, starting with {first}",
                    lost.len(),
                    acknowledged.len()
                )
            }
        };
        let all_restored = lost.is_empty() && !acknowledged.is_empty();
        verdicts.check(
            "every acknowledged write of the surviving node is restored",
            all_restored,
            text,
        );
        Ok(())
    })
    .await
}
