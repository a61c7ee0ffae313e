//! An in-memory, single-node log for tests, which applies proposals to the real state machine.
//!
//! The test controls the time, leadership, quorum and peers. Two logs can be connected so that one forwards to the
//! other.

use crate::log::{
    CallError, ChangeFeed, ClusterClock, Committed, ForwardHandler, InFlight, Leadership,
    LocalSnapshot, LogPositions, Member, MemberError, MemberView, Proposal, ProposeError,
    RaftReadError, ReadInfo, ReplicatedLog, Voters,
};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::command::Entry;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::model::record::RecordKey;
use cryptorun_core::model::restore::NodeAddress;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{LogTime, Millis, Stamp};
use cryptorun_core::wire::Consistency;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::lock;
use cryptorun_raft::state_machine::changes::Subscribers;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

pub struct SoloLog {
    node: u64,
    clock: ClusterClock,
    state: Mutex<State>,
    applied: watch::Sender<u64>,
    last_change: watch::Sender<u64>,
    change_subscribers: Subscribers,
    appended: watch::Sender<u64>,
    leadership: watch::Sender<Leadership>,
}

#[derive(Default)]
struct State {
    machine: Machine,
    index: u64,
    started: bool,
    quorum_lost: Option<Millis>,
    does_a_peer_have_a_quorum: bool,
    commit_delay: Duration,
    in_flight: InFlight,
    handler: Option<Arc<dyn ForwardHandler>>,
    peers: BTreeMap<u64, Arc<SoloLog>>,
}

impl SoloLog {
    /// Creates an empty log whose node becomes the leader once it is initialized.
    pub fn new(node: u64, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            node,
            clock: ClusterClock::new(clock),
            state: Mutex::default(),
            applied: watch::Sender::new(0),
            last_change: watch::Sender::new(0),
            change_subscribers: Subscribers::default(),
            appended: watch::Sender::new(0),
            leadership: watch::Sender::new(Leadership::default()),
        })
    }

    /// Connects this node to `other`, and treats `other` as the leader if `leads` is true.
    pub fn connect(&self, other: &Arc<SoloLog>, leads: bool) {
        self.state().peers.insert(other.node, Arc::clone(other));
        if leads {
            self.set_leader(Some(other.node));
        }
    }

    pub fn set_leader(&self, leader: Option<u64>) {
        self.leadership.send_replace(Leadership { term: 2, leader, ..Leadership::default() });
    }

    /// Ends this node's leadership, and starts another once its tasks have noticed.
    pub async fn reelect(&self) {
        let leading = self.leadership.send_replace(Leadership::default());
        tokio::time::sleep(Duration::from_millis(100)).await;
        self.leadership.send_replace(Leadership { term: leading.term + 1, ..leading });
    }

    pub fn set_quorum_of_peers(&self, exists: bool) {
        self.state().does_a_peer_have_a_quorum = exists;
    }

    /// Sets how long the quorum has been lost. `None` restores it.
    pub fn lose_quorum(&self, since: Option<Millis>) {
        self.state().quorum_lost = since;
    }

    /// Sets the delay between appending a command and applying it.
    pub fn set_commit_delay(&self, span: Duration) {
        self.state().commit_delay = span;
    }

    /// Replaces the state machine, as replication would.
    pub fn install_state(&self, machine: Machine, index: u64) {
        let mut state = self.state();
        state.machine = machine;
        state.index = index;
        state.started = true;
        self.change_subscribers.record_full_replacement();
        drop(state);
        self.applied.send_replace(index);
        self.last_change.send_replace(index);
    }

    /// Returns a copy of the state machine and its applied index.
    pub fn machine(&self) -> (Machine, u64) {
        let state = self.state();
        (state.machine.clone(), state.index)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn stamp(&self) -> Stamp {
        let since_boot = Duration::from_nanos(self.clock.boot().0);
        let log = LogTime(u64::try_from(since_boot.as_millis()).unwrap_or(u64::MAX));
        Stamp { log, wall: self.clock.wall() }
    }
}

#[async_trait]
impl ReplicatedLog for SoloLog {
    fn node(&self) -> u64 {
        self.node
    }

    fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    async fn propose(&self, proposal: Proposal) -> Result<Committed, ProposeError> {
        let leadership = *self.leadership.borrow();
        if !leadership.may_propose {
            return Err(match leadership.leader {
                Some(leader) => ProposeError::NotLeader { leader },
                None => ProposeError::NoLeader,
            });
        }
        let Proposal { actor, via, request, command } = proposal;
        let stamp = self.stamp();
        let entry = Arc::new(Entry { stamp, actor, via, request, command });
        let (number, commit_delay) = {
            let mut state = self.state();
            let number = *self.appended.borrow() + 1;
            state.in_flight.insert(number, entry.clone());
            self.appended.send_replace(number);
            (number, state.commit_delay)
        };
        if !commit_delay.is_zero() {
            tokio::time::sleep(commit_delay).await;
        }
        let (index, answer, changed) = {
            let mut state = self.state();
            state.in_flight.remove(&number);
            if state.quorum_lost.is_some() {
                return Err(ProposeError::OutcomeUnknown);
            }
            state.index += 1;
            let index = state.index;
            let applied = state.machine.apply(index, &entry);
            self.change_subscribers.record(&applied.changed_records);
            (index, applied.answer, state.machine.last_change() == index)
        };
        self.applied.send_replace(index);
        if changed {
            self.last_change.send_replace(index);
        }
        Ok(Committed { index, stamp, answer })
    }

    async fn read(&self, consistency: Consistency) -> Result<ReadInfo, RaftReadError> {
        let state = self.state();
        if state.quorum_lost.is_some() && consistency != Consistency::Stale {
            return Err(RaftReadError::NoQuorum);
        }
        let leadership = *self.leadership.borrow();
        Ok(ReadInfo {
            index: state.index,
            term: leadership.term,
            leader: leadership.leader,
            age: state.quorum_lost.unwrap_or_default(),
        })
    }

    fn voters(&self) -> Voters {
        Voters { up: 3, total: 3 }
    }

    fn with_machine(&self, read: &mut dyn FnMut(&Machine, u64)) {
        let state = self.state();
        read(&state.machine, state.index);
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn last_change(&self) -> watch::Receiver<u64> {
        self.last_change.subscribe()
    }

    fn changes(&self, of: fn(&RecordKey) -> bool) -> ChangeFeed {
        self.change_subscribers.add(of)
    }

    fn in_flight(&self) -> InFlight {
        self.state().in_flight.clone()
    }

    fn appended(&self) -> watch::Receiver<u64> {
        self.appended.subscribe()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    fn log_time(&self) -> Option<LogTime> {
        self.leadership.borrow().may_propose.then(|| self.stamp().log)
    }

    fn quorum_lost_for(&self) -> Option<Millis> {
        self.state().quorum_lost
    }

    fn is_empty(&self) -> bool {
        !self.state().started
    }

    fn members(&self) -> Vec<MemberView> {
        let state = self.state();
        let leads = self.leadership.borrow().may_propose;
        let seen = |node: u64| {
            let region = RegionName::from("nowhere");
            let here = NodeAddress { region, node, raft: String::new(), api: String::new() };
            MemberView {
                node,
                voter: true,
                matched_index: leads.then_some(state.index),
                since_last_response: leads.then_some(Millis::ZERO),
                member: Member::from(&here),
            }
        };
        state.peers.keys().copied().chain([self.node]).map(seen).collect()
    }

    fn is_joint_consensus(&self) -> bool {
        false
    }

    fn disk_id(&self) -> Option<u64> {
        None
    }

    fn condition(&self) -> Option<NodeCondition> {
        self.node_conditions().remove(&self.node())
    }

    fn slow_write_time(&self) -> Option<Millis> {
        None
    }

    fn does_a_peer_have_a_quorum(&self) -> bool {
        self.state().does_a_peer_have_a_quorum
    }

    fn node_conditions(&self) -> BTreeMap<u64, NodeCondition> {
        BTreeMap::new()
    }

    fn disk_full_message(&self) -> Option<String> {
        None
    }

    fn state_hash_at(&self, _: u64) -> Option<Hash> {
        None
    }

    fn positions(&self) -> LogPositions {
        let index = self.state().index;
        LogPositions { term: 1, applied: index, committed: index, last: (1, index) }
    }

    async fn local_snapshot(&self) -> io::Result<LocalSnapshot> {
        let (machine, index) = self.machine();
        Ok(LocalSnapshot { machine, index, committed: index })
    }

    fn state_hash(&self) -> (u64, Hash) {
        let state = self.state();
        (state.index, Hash::of(format!("{:?}", state.machine).as_bytes()))
    }

    async fn audit(&self, from: u64, max: usize) -> io::Result<Vec<AuditEntry>> {
        let state = self.state();
        let entries = state.machine.audit().range(from..).take(max);
        Ok(entries.map(|(_, entry)| entry.clone()).collect())
    }

    async fn transfer_leader(&self, to: u64) -> Result<(), MemberError> {
        self.set_leader(Some(to));
        Ok(())
    }

    async fn initialize(&self, _: BTreeMap<u64, Member>) -> Result<(), MemberError> {
        self.state().started = true;
        let here =
            Leadership { term: 1, leader: Some(self.node), leading: true, may_propose: true };
        self.leadership.send_replace(here);
        Ok(())
    }

    async fn add_learner(&self, node: u64, _: Member) -> Result<(), MemberError> {
        Err(MemberError::Refused(format!("a log of one node has no room for node {node}")))
    }

    async fn promote(&self, node: u64) -> Result<(), MemberError> {
        Err(MemberError::Refused(format!("node {node} is no member")))
    }

    async fn replace(&self, _: u64, new: u64) -> Result<(), MemberError> {
        self.promote(new).await
    }

    async fn remove(&self, node: u64) -> Result<(), MemberError> {
        Err(MemberError::Refused(format!("node {node} is no member")))
    }

    async fn finish_membership_change(&self) -> Result<bool, MemberError> {
        Ok(false)
    }

    async fn snapshot(&self) -> Result<(), MemberError> {
        Ok(())
    }

    async fn forward(&self, to: u64, body: Bytes, ttl: Duration) -> Result<Bytes, CallError> {
        let handler = {
            let state = self.state();
            let peer = state.peers.get(&to).ok_or(CallError::Unreachable)?;
            peer.state().handler.clone().ok_or(CallError::Unreachable)?
        };
        let answered = tokio::time::timeout(ttl, handler.handle(self.node, body)).await;
        answered.map_err(|_| CallError::TimedOut)
    }

    fn set_forward_handler(&self, handler: Arc<dyn ForwardHandler>) {
        self.state().handler = Some(handler);
    }
}
