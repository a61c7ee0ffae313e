//! This crate's interface to the replicated log: proposals, reads, state machine access and peer requests.
//!
//! Production uses the Raft node ([`crate::raft_log`]), and the simulator has its own implementation.
//!
//! Invariants:
//!  1. `propose` returns `Ok` only for an entry that a quorum has on disk.
//!  2. It returns [`ProposeError::OutcomeUnknown`] if and only if a failed proposal may still take effect.
//!  3. On a follower it fails with `NotLeader`. Forwarding is done by [`crate::peer_rpc`], which checks that the sender
//!     may act for the actor.

use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::model::record::RecordKey;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::{LogTime, Millis};
use cryptorun_core::wire::Consistency;
pub use cryptorun_platform::net::CallError;
pub use cryptorun_raft::state_machine::changes::ChangeFeed;
pub use cryptorun_raft::{
    ClusterClock, Committed, ForwardHandler, InFlight, Leadership, LocalSnapshot, Member,
    MemberError, Proposal, ProposeError, RaftReadError, ReadInfo,
};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The number of reachable voters, and the total number of voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    /// The number of reachable voters. The leader counts the voters that respond to it, and a follower counts those
    /// with a recent health report in the log.
    pub up: u32,
    pub total: u32,
}

/// A Raft member and its replication progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    pub node: u64,
    pub voter: bool,
    /// The highest index known to be on the member's disk. Only the leader knows it.
    pub matched_index: Option<u64>,
    /// Time since the member last responded. Only the leader knows it.
    pub since_last_response: Option<Millis>,
    /// The member's region, addresses and disk id.
    pub member: Member,
}

/// One node's Raft term and log indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPositions {
    pub term: u64,
    pub applied: u64,
    pub committed: u64,
    /// The term and index of the last entry in the node's log, committed or not.
    pub last: (u64, u64),
}

/// The replicated log and its state machine, as seen from one node.
#[async_trait]
pub trait ReplicatedLog: Send + Sync + 'static {
    /// Returns this node's id.
    fn node(&self) -> u64;
    /// Returns the clock on which the nodes agree.
    fn clock(&self) -> &ClusterClock;
    /// Appends a command to the log and waits for the result of applying it.
    async fn propose(&self, proposal: Proposal) -> Result<Committed, ProposeError>;
    /// Waits until the local state machine is current enough for a read with this consistency.
    async fn read(&self, consistency: Consistency) -> Result<ReadInfo, RaftReadError>;
    /// Calls `read` with the state machine and its applied index. No entry can be applied during the call, so `read`
    /// must be quick and must not call the log. [`read_machine`] is more convenient.
    fn with_machine(&self, read: &mut dyn FnMut(&Machine, u64));
    /// Watches the applied index.
    fn applied(&self) -> watch::Receiver<u64>;
    /// Watches the index of the last entry that changed the state, not counting changes to the time or to the workers'
    /// status reports. A watcher is therefore not woken by every session renewal.
    fn last_change(&self) -> watch::Receiver<u64>;
    /// Subscribes to future changes of the state machine records for which `of` returns true. Poll the returned feed
    /// inside `with_machine`.
    fn changes(&self, of: fn(&RecordKey) -> bool) -> ChangeFeed;
    /// Returns the entries that this node appended as leader and has neither applied nor abandoned, in log order. Call
    /// this before reading the state machine, so that no entry is missed. An entry may then be both in the result and
    /// already applied.
    fn in_flight(&self) -> InFlight;
    /// Watches the sequence number of the last entry added to [`Self::in_flight`].
    fn appended(&self) -> watch::Receiver<u64>;
    /// Watches the current leader and term.
    fn leadership(&self) -> watch::Receiver<Leadership>;
    /// Returns the current [`LogTime`], the cluster's elapsed time. Returns `None` unless this node is the leader.
    fn log_time(&self) -> Option<LogTime>;
    /// Returns how long this node has been without a quorum, or `None` if it has one.
    fn quorum_lost_for(&self) -> Option<Millis>;
    /// Returns whether this node's disk holds no log at all.
    fn is_empty(&self) -> bool;
    /// Returns whether this node has an earlier release's state that the cluster has not taken over yet.
    fn is_upgrading(&self) -> bool {
        false
    }

    fn voters(&self) -> Voters;
    /// Returns the Raft members known to this node.
    fn members(&self) -> Vec<MemberView>;
    /// Returns each node that responds but has a problem. This node may be among them.
    fn node_conditions(&self) -> BTreeMap<u64, NodeCondition>;
    /// Returns this node's own problem, if it has one.
    fn condition(&self) -> Option<NodeCondition>;
    /// Returns how long this node's log writes take to become durable, if its disk is slow or hung.
    fn slow_write_time(&self) -> Option<Millis>;
    /// Returns whether another node has recently reported that it has a quorum.
    fn does_a_peer_have_a_quorum(&self) -> bool;
    /// Returns whether a membership change is in its joint consensus phase.
    fn is_joint_consensus(&self) -> bool;
    /// Returns the id of this node's disk.
    fn disk_id(&self) -> Option<u64>;
    /// Describes the lack of disk space while this node cannot write, and returns `None` otherwise.
    fn disk_full_message(&self) -> Option<String>;
    /// Returns the applied index and the state machine's chained hash at that index.
    fn state_hash(&self) -> (u64, Hash);
    /// Returns the state hash at an earlier index, if it is still retained.
    fn state_hash_at(&self, index: u64) -> Option<Hash>;
    fn positions(&self) -> LogPositions;
    /// Returns this node's state, including uncommitted entries.
    async fn local_snapshot(&self) -> io::Result<LocalSnapshot>;
    /// Returns up to `max` audit entries, starting at `from` or at the oldest retained entry.
    async fn audit(&self, from: u64, max: usize) -> io::Result<Vec<AuditEntry>>;
    /// Hands leadership to another voter.
    async fn transfer_leader(&self, to: u64) -> Result<(), MemberError>;
    /// Starts the Raft cluster with these voters. Call this only once, while the voters' disks are empty.
    async fn initialize(&self, voters: BTreeMap<u64, Member>) -> Result<(), MemberError>;
    /// Adds a non-voting member.
    async fn add_learner(&self, node: u64, at: Member) -> Result<(), MemberError>;
    /// Makes a caught-up learner a voter.
    async fn promote(&self, node: u64) -> Result<(), MemberError>;
    /// Replaces voter `old` with the caught-up learner `new` in one membership change.
    async fn replace(&self, old: u64, new: u64) -> Result<(), MemberError>;
    async fn remove(&self, node: u64) -> Result<(), MemberError>;
    /// Completes a membership change that an earlier leader left unfinished. Returns whether there was one.
    async fn finish_membership_change(&self) -> Result<bool, MemberError>;
    async fn snapshot(&self) -> Result<(), MemberError>;
    /// Sends a request to another node's [`ForwardHandler`].
    async fn forward(&self, to: u64, body: Bytes, ttl: Duration) -> Result<Bytes, CallError>;
    /// Sets the handler for requests from other nodes.
    fn set_forward_handler(&self, handler: Arc<dyn ForwardHandler>);
}

/// Calls `read` with the state machine and its applied index, and returns the result.
pub fn read_machine<R>(log: &dyn ReplicatedLog, read: impl FnOnce(&Machine, u64) -> R) -> R {
    let mut read = Some(read);
    let mut seen = None;
    log.with_machine(&mut |machine, index| {
        seen = read.take().map(|read| read(machine, index));
    });
    // `with_machine` must call its closure exactly once. Anything else is a bug in the implementation.
    seen.unwrap_or_else(|| panic!("the log did not show its machine"))
}

/// Waits until this node has applied `index`. Returns false on timeout or if the log stops.
pub async fn wait_applied(log: &dyn ReplicatedLog, index: u64, timeout: Duration) -> bool {
    let mut applied = log.applied();
    let reached = tokio::time::timeout(timeout, applied.wait_for(|at| *at >= index)).await;
    matches!(reached, Ok(Ok(_)))
}
