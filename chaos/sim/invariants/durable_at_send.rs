//! Invariant: a node sends a vote or acknowledges an append only after the data is durable. The check simulates a power
//! cut on a copy of the node's disk at the moment the response is sent.

use crate::faults::after_power_cut;
use crate::spawn::task_writer;
use crate::world::World;
use cryptorun_raft::probe::{self, DurabilityClaim};
use std::path::Path;
use std::sync::Arc;

/// Records a violation if the node would not honour `promise` after a power cut at this moment.
pub(crate) async fn check(world: &World, node: u64, promise: DurabilityClaim) {
    // The long runs cut no power, and their logs are costly to scan.
    let Some(handle) = world.node(node).filter(|_| !world.theme.has_shipped_timers()) else {
        return;
    };
    let (image, owner) =
        (Arc::new(after_power_cut(&handle.disk)), crate::node::settings(node).owner());
    match probe::is_claim_durable(promise, image, Path::new("n"), owner, task_writer()).await {
        Ok(true) => world.tally("promises_checked"),
        Ok(false) => world.record_violation(format!(
            "durable_at_send: node {node} promised {promise:?} before its disk had it"
        )),
        Err(error) => {
            world
                .record_violation(format!("durable_at_send: node {node} could not start: {error}"));
        }
    }
}
