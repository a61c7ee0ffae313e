//! Invariant: a node sends a vote or acknowledges an append only after the data is durable. The check simulates a power
//! cut on a copy of the node's disk at the moment the response is sent.

use crate::world::World;
use cryptorun_platform::disk::{Disk, Keep};
use cryptorun_platform::segments::WriterMode;
use cryptorun_platform::spawn::TokioSpawn;
use cryptorun_raft::probe::{self, DurabilityClaim};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Records a violation if the node would not honour `promise` after a power cut at this moment.
pub(crate) async fn check(world: &Arc<World>, node: u64, promise: DurabilityClaim) {
    match kept(world, node, promise).await {
        Some(Ok(true)) => world.tally("promises_checked"),
        Some(Ok(false)) => world.violation(format!(
            "durable_at_send: node {node} promised {promise:?} before its disk had it"
        )),
        Some(Err(error)) => {
            world.violation(format!("durable_at_send: node {node} could not start: {error}"));
        }
        None => {}
    }
}

/// Returns whether `promise` survives a power cut of the node's disk, or `None` if the node is not running.
pub(crate) async fn kept(
    world: &Arc<World>,
    node: u64,
    promise: DurabilityClaim,
) -> Option<Result<bool, String>> {
    let image = world.state().nodes.get(&node).map(|node| node.disk.copy())?;
    image.crash(Keep::Nothing);
    let image: Arc<dyn Disk> = Arc::new(image.restarted());
    let driver = WriterMode::Task {
        spawn: Arc::new(TokioSpawn),
        sync_delay: Arc::new(|| Duration::from_millis(1)),
    };
    let owner = crate::node::settings(node).owner();
    let kept = probe::is_claim_durable(promise, image, Path::new("n"), owner, driver).await;
    Some(kept.map_err(|error| error.to_string()))
}
