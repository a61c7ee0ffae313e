//! Makes a node that is unfit to lead give up its leadership.

use crate::node::Inner;
use cryptorun_core::model::node_condition::NodeCondition;
use openraft_rt::WatchReceiver;
use std::sync::Arc;

/// Transfers leadership while this node's disk hangs or is full, or its wall clock is wrong.
///
/// A hung disk also blocks openraft at its next vote, after which its metrics keep showing this node as the leader. So
/// [`Inner::is_unfit`] withdraws the leadership from all of this node's own users.
pub(crate) async fn run(node: Arc<Inner>) {
    let mut was = None;
    loop {
        tokio::time::sleep(node.timing.heartbeat.to_duration()).await;
        let disk = node.log.disk_problem(&node.timing);
        let condition = disk.map(|(condition, _)| condition);
        match disk {
            _ if std::mem::replace(&mut was, condition) == condition => {}
            Some((condition, took)) => tracing::warn!(%condition, ?took, "log writes are slow"),
            None => tracing::info!("log writes are fast again"),
        }
        let is_hung = condition == Some(NodeCondition::DiskHung);
        let is_leader = node.raft.server_metrics().borrow_watched().current_leader == Some(node.id);
        // Like a new leader, one that resumes must first apply what it has proposed.
        let is_resuming = is_leader && *node.is_unfit.borrow() && has_unapplied_entries(&node);
        let is_unfit = is_hung || is_resuming || node.divergence.is_outvoted();
        node.is_unfit.send_if_modified(|known| std::mem::replace(known, is_unfit) != is_unfit);
        if !is_leader {
            continue;
        }
        let cause = if is_hung {
            "its disk hangs"
        } else if node.no_space().is_some() {
            "its disk is full"
        } else if node.clock.is_host_wrong() && condition.is_none() {
            // Entries carry the agreed time, so this can wait. An election on slow disks could outlast the leases.
            "its wall clock is wrong"
        } else {
            continue;
        };
        let can_write = !is_hung && node.no_space().is_none();
        let is_better = |to: &u64| !can_write || node.clock.is_peer_clock_accurate(*to);
        if let Some(to) = node.best_successor().filter(is_better) {
            tracing::error!(cause, to, "this node gives up its leadership");
            drop(node.raft.trigger().transfer_leader(to).await);
            tokio::time::sleep(node.timing.election_min.to_duration()).await;
        }
    }
}

fn has_unapplied_entries(node: &Inner) -> bool {
    node.log
        .last_and_purged()
        .0
        .is_some_and(|last| last.index > *node.machine.inner().applied.borrow())
}
