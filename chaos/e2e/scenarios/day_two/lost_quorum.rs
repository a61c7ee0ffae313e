//! Destroys two of the three nodes, and builds a new cluster from the state of the third.

use super::WRITE_PACE;
use super::restore_backup::check_token_increased;
use crate::runbook::Runbook;
use crate::verdict::check_empty;
use crate::world::World;
use crate::writes::under_load;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::Consistency;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::probe::{Result, ensure, wait_for};
use futures_util::FutureExt as _;
use tokio::time::sleep;

const NAME: &str = "lost-quorum";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/lost-quorum.md");
const SURVIVING_REGION: &str = REGIONS[2];
const WRITE_DURATION: Millis = Millis::secs(3);

pub async fn run(world: &World) -> Result {
    let pause = sleep(WRITE_DURATION.to_duration()).map(Ok);
    let ((), acknowledged) = under_load(world, NAME, WRITE_PACE, pause).await?;
    let last = acknowledged.values().map(|ack| ack.index).max().unwrap_or(0);
    let survivor = world.site(SURVIVING_REGION)?.node_api.to_string();
    let has_last = async || {
        let index = world.ana().cluster_at(&survivor, Consistency::Stale).await?.at.index;
        ensure(index >= last, format!("index {index} of {last}"))
    };
    wait_for("the last write on the surviving node", Millis::secs(10), has_last).await?;
    let before = world.baseline().await?;
    for site in world.lab.other_sites(SURVIVING_REGION) {
        world.lose_disk(&site.node_process_name()).await?;
    }
    let book = Runbook::new(world, NAME, RUNBOOK).with_path("BACKUP", "recovered");
    book.follow(&["Procedure", "Verification"]).await?;
    check_token_increased(world, &before).await?;
    // Look for the writes in the restored audit log. They cannot be looked up by idempotency key, because the keys are
    // lost with the old Raft log.
    let audit = world.audit().await?.entries;
    let keys = acknowledged.keys().map(String::as_str);
    let lost = keys.filter(|key| !audit.iter().any(|entry| entry.detail.contains(key)));
    let lost = lost.chain(acknowledged.is_empty().then_some("no write was acknowledged"));
    let text = format!("{} writes in the new cluster's audit log", acknowledged.len());
    check_empty("every acknowledged write of the surviving node is restored", lost, text);
    Ok(())
}
