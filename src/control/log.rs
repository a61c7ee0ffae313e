//! The replicated log as this crate needs it: propose, read, look at the machine, talk to peers.
//!
//! Production hands in the Raft node ([`crate::raft_log`]), the simulator its own; everything above
//! (API, detector, controller) cannot tell them apart.
//!
//! What always holds:
//!  1. `propose` returns `Ok` only for an entry that a quorum has on disk;
//!  2. [`ProposeError::OutcomeUnknown`] is never returned where it is known that nothing happened,
//!     nor the other way round;
//!  3. `propose` is refused with `NotLeader` on a node that does not lead: who forwards is
//!     [`crate::forward`], where the sender's right to speak for an actor is looked at.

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
pub use cryptorun_raft::state_machine::changes::Changes;
pub use cryptorun_raft::{
    ClusterClock, Committed, ForwardHandler, InFlight, Leadership, LocalSnapshot, Member,
    MemberError, Proposal, ProposeError, ReadError, ReadInfo,
};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How many decide, and how many of them are heard of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    /// That answer the leader, or, seen from elsewhere, that report through the log.
    pub up: u32,
    /// All.
    pub all: u32,
}

/// A member as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    /// Its number.
    pub node: u64,
    /// Whether it votes.
    pub voter: bool,
    /// Highest index known to be on its disk; only the leader knows.
    pub matched: Option<u64>,
    /// How long ago it last answered; only the leader knows.
    pub answered: Option<Millis>,
    /// Where it stands, and with which disk.
    pub at: Member,
}

/// How far one node's log and machine reach. Plain data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPositions {
    /// Raft term it knows.
    pub term: u64,
    /// Last entry it applied.
    pub applied: u64,
    /// Last entry it knows to be committed.
    pub committed: u64,
    /// Term and index of the last entry in its log, committed or not.
    pub last: (u64, u64),
}

/// See the module's header.
#[async_trait]
pub trait Log: Send + Sync + 'static {
    /// This node's number.
    fn node(&self) -> u64;
    /// Returns the clock on which the nodes agree.
    fn clock(&self) -> &ClusterClock;
    /// Puts a command into the log and waits for what applying it answered.
    async fn propose(&self, proposal: Proposal) -> Result<Committed, ProposeError>;
    /// Makes the local machine good for a read.
    async fn read(&self, consistency: Consistency) -> Result<ReadInfo, ReadError>;
    /// Looks at the machine. Short, and without asking the log anything meanwhile: applying waits.
    /// [`read_machine`] is the pleasant form.
    fn with_machine(&self, look: &mut dyn FnMut(&Machine, u64));
    /// The applied index as it grows.
    fn applied(&self) -> watch::Receiver<u64>;
    /// The applied index that last changed more than the time and what sessions report of themselves:
    /// for those who need not look after each renewal.
    fn last_change(&self) -> watch::Receiver<u64>;
    /// From now on, which records of those `of` chooses change: to be asked within a look.
    fn changes(&self, of: fn(&RecordKey) -> bool) -> Changes;
    /// What this node has appended as leader and neither seen applied nor given up, in the log's order,
    /// by numbers that grow. Asked before a look at the machine, the two leave nothing out between
    /// them; some of it may be applied by then.
    fn in_flight(&self) -> InFlight;
    /// The number of what was appended last, as it grows.
    fn appended(&self) -> watch::Receiver<u64>;
    /// Who leads, as it changes.
    fn leadership(&self) -> watch::Receiver<Leadership>;
    /// Returns the current LogTime, which only the leader knows.
    fn log_time(&self) -> Option<LogTime>;
    /// For how long this node has been without a quorum; none while it has one.
    fn quorum_lost_for(&self) -> Option<Millis>;
    /// Whether this node's disk holds no log at all.
    fn is_empty(&self) -> bool;
    /// Voters, and those who answer.
    fn voters(&self) -> Voters;
    /// Members as far as known here.
    fn members(&self) -> Vec<MemberView>;
    /// Returns the nodes, including this one, that respond but do not count as voters.
    fn conditions(&self) -> BTreeMap<u64, NodeCondition>;
    /// Whether a change of members is half done.
    fn members_joint(&self) -> bool;
    /// The id of this node's disk.
    fn disk(&self) -> Option<u64>;
    /// Why this node's disk takes nothing more, while it does not.
    fn no_space(&self) -> Option<String>;
    /// Chained hash of the machine at its index.
    fn state_hash(&self) -> (u64, Hash);
    /// The same as it was at an index, while that is remembered.
    fn state_hash_at(&self, index: u64) -> Option<Hash>;
    /// How far this node's log and machine reach.
    fn extent(&self) -> LogPositions;
    /// What this node has, whether or not anybody else has it.
    async fn local_snapshot(&self) -> io::Result<LocalSnapshot>;
    /// Audit entries from `from` on, or from the oldest there is, oldest first.
    async fn audit(&self, from: u64, max: usize) -> io::Result<Vec<AuditEntry>>;
    /// Hands leadership to another voter.
    async fn transfer_leader(&self, to: u64) -> Result<(), MemberError>;
    /// Starts the cluster with these voters; once, on empty disks.
    async fn initialize(&self, voters: BTreeMap<u64, Member>) -> Result<(), MemberError>;
    /// Adds a member that follows without a vote.
    async fn add_learner(&self, node: u64, at: Member) -> Result<(), MemberError>;
    /// Gives a member that has caught up a vote.
    async fn promote(&self, node: u64) -> Result<(), MemberError>;
    /// Gives one that has caught up the place of a voter, in one change.
    async fn replace(&self, old: u64, new: u64) -> Result<(), MemberError>;
    /// Takes a member out.
    async fn remove(&self, node: u64) -> Result<(), MemberError>;
    /// Ends a change of members that a leader did not live to finish. True when there was one.
    async fn settle_members(&self) -> Result<bool, MemberError>;
    /// Writes a snapshot now.
    async fn snapshot(&self) -> Result<(), MemberError>;
    /// Asks another node's [`ForwardHandler`].
    async fn forward(&self, to: u64, body: Bytes, ttl: Duration) -> Result<Bytes, CallError>;
    /// Who answers what others forward.
    fn set_forward_handler(&self, handler: Arc<dyn ForwardHandler>);
}

/// Looks at the machine and its index.
pub fn read_machine<R>(log: &dyn Log, look: impl FnOnce(&Machine, u64) -> R) -> R {
    let mut look = Some(look);
    let mut seen = None;
    log.with_machine(&mut |machine, index| {
        seen = look.take().map(|look| look(machine, index));
    });
    // `with_machine` calls exactly once; a `Log` that does not is broken beyond repair.
    seen.unwrap_or_else(|| panic!("the log did not show its machine"))
}

/// Waits until the local machine has applied `index`, at most so long.
pub async fn wait_applied(log: &dyn Log, index: u64, patience: Duration) -> bool {
    let mut applied = log.applied();
    let reached = tokio::time::timeout(patience, applied.wait_for(|at| *at >= index)).await;
    matches!(reached, Ok(Ok(_)))
}
