//! Decides when this node may start an election. It always votes, and can always become leader when a cluster is
//! initialized or leadership is transferred to it.

use crate::node::Inner;
use std::sync::Arc;
use tokio::time::{Instant, sleep, timeout};

/// How many more writes an election takes after a node has saved its vote: the voter's, the winner's, and one that is
/// already under way.
const WRITES_PER_ELECTION: u32 = 3;

pub(crate) async fn run(node: Arc<Inner>) {
    // A node that has just started leaves an ongoing election to the last leader's followers. They wait for one maximum
    // election timeout and then campaign at a random time within the next. A competing candidate could produce two
    // winners in one term, which prolongs the election by half a second while leases keep running out.
    sleep(2 * node.timing.election_max.to_duration()).await;
    let mut is_saving = node.log.is_saving_vote.subscribe();
    let pause_max = node.timing.stall_limit().to_duration() * WRITES_PER_ELECTION;
    loop {
        node.raft.runtime_config().elect(true);
        // The sender is part of `node`, so the waits cannot fail.
        drop(is_saving.wait_for(|it| *it).await);
        // On slow disks an election outlasts the election timeout, and each new one would cancel the last.
        node.raft.runtime_config().elect(false);
        let begun = Instant::now();
        drop(is_saving.wait_for(|it| !*it).await);
        let pause = (begun.elapsed() * WRITES_PER_ELECTION).min(pause_max);
        drop(timeout(pause, is_saving.wait_for(|it| *it)).await);
    }
}
