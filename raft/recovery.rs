//! Detects that this node's disk was restored to an earlier state, and lets the node rejoin safely.
//!
//! Such a node has forgotten votes and acknowledgements, and cannot detect that itself. Its peers can: every second,
//! nodes exchange the number of batches that their logs have synced, and each stores the others' batch counts in its
//! own log. A node that starts with fewer batches than a peer remembers has been restored. The same exchange carries
//! each node's condition, and the end of its history for [`crate::divergence`].
//!
//! After each restore, the node's count jumps to the next generation, so it exceeds the count of every earlier copy.
//!
//! Invariants:
//!  1. After a start, a node exchanges no vote or append with a peer before it has seen the count that peer remembers.
//!  2. A restored node neither votes nor campaigns until it has the log and the vote of a leader that a quorum
//!     confirmed without it. That log has every entry that the node once acknowledged and that was committed.
//!
//! A peer that was away during the restore cannot report it, so the node may vote before the restore is detected. If
//! that has lost committed entries, the returning peer differs from the new history, and is the one that stops.

use crate::codec::rpc::{self, Floor, HistoryReport, Progress};
use crate::divergence::Divergence;
use crate::log_store::LogStore;
use crate::network::lane;
use crate::node::Inner;
use crate::types::Vote;
use bytes::Bytes;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::types::time::Timing;
use cryptorun_platform::lock;
use cryptorun_platform::net::{CallError, Peers};
use futures_util::future::join_all;
use openraft_rt::WatchReceiver;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// A node counts as lagging if it has still not applied an entry that a peer had applied this long ago.
const LAG_THRESHOLD: Duration = Duration::from_secs(10);
/// A peer's report about itself is forgotten if it is not repeated within this time.
const PEER_REPORT_TTL: Duration = Duration::from_secs(10);
/// A sentinel that a node stores as its own synced-batch count while it recovers from a restored disk, so that a
/// restart does not end the recovery.
pub(crate) const RECOVERING_SENTINEL: u64 = u64::MAX;

/// The distance between two generations of a node's count. No log syncs as many batches.
const GENERATION: u64 = 1 << 40;

pub(crate) struct Recovery {
    id: u64,
    log: LogStore,
    peers: Arc<dyn Peers>,
    pub divergence: Arc<Divergence>,
    timing: Timing,
    started: Instant,
    synced_batches_at_start: u64,
    state: Mutex<State>,
}

struct State {
    phase: Phase,
    /// What this node adds to its count of synced batches. It is stored in the place of the node's own count.
    generation: u64,
    /// The last such value that has reached the disk.
    synced_generation: u64,
    /// The peers that have told this node, since it started, how many synced batches they remember for its log.
    checked_peers: BTreeSet<u64>,
    /// Each peer's number of synced batches.
    peer_synced_batches: BTreeMap<u64, u64>,
    /// Each peer's last report about itself, and when it arrived.
    reports: BTreeMap<u64, (PeerReport, Instant)>,
    has_quorum: bool,
    voters: BTreeSet<u64>,
    /// A log index that a peer had applied before this node, and when the peer reported it. Used to detect that this
    /// node lags.
    peer_applied_ahead: Option<(u64, Instant)>,
}

#[derive(Clone, Copy)]
struct PeerReport {
    condition: Option<NodeCondition>,
    history: Option<HistoryReport>,
}

impl State {
    fn recent_reports(&self) -> impl Iterator<Item = (u64, PeerReport)> {
        let recent = self.reports.iter().filter(|(_, (_, at))| at.elapsed() < PEER_REPORT_TTL);
        recent.map(|(peer, (report, _))| (*peer, *report))
    }

    fn last_history_report(&self, peer: u64) -> Option<HistoryReport> {
        self.reports.get(&peer)?.0.history
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    Normal,
    /// The disk was restored from a backup, and no quorum-confirmed leader is known yet. The node neither votes nor
    /// follows.
    Fenced,
    CatchingUp(Floor),
    /// The recovery is complete. Peers that were offline may still remember a batch count from before the restore.
    Recovered,
}

impl Recovery {
    pub fn new(
        id: u64,
        log: LogStore,
        peers: Arc<dyn Peers>,
        divergence: Arc<Divergence>,
        timing: Timing,
    ) -> Self {
        let mut peer_synced_batches = log.peer_batches();
        let (phase, generation) = match peer_synced_batches.remove(&id) {
            Some(RECOVERING_SENTINEL) => (Phase::Fenced, 0),
            generation => (Phase::Normal, generation.unwrap_or(0)),
        };
        let (checked_peers, reports, voters) = Default::default();
        Self {
            id,
            synced_batches_at_start: generation + log.segments().synced_batches(),
            log,
            peers,
            divergence,
            timing,
            started: Instant::now(),
            state: Mutex::new(State {
                phase,
                generation,
                synced_generation: generation,
                checked_peers,
                peer_synced_batches,
                reports,
                has_quorum: false,
                voters,
                peer_applied_ahead: None,
            }),
        }
    }

    /// Checks whether this node's disk was restored, by comparing its count of synced log batches with the count that
    /// `peer` remembers. Runs once per peer after each start. Returns whether the check is done.
    pub async fn check_for_restore_with(&self, peer: u64) -> bool {
        if !self.is_peer_checked(peer) {
            self.exchange(peer, false).await;
        }
        self.is_peer_checked(peer)
    }

    /// Returns whether this node may give `peer` its vote, ask for the peer's, or take over its leadership.
    pub async fn may_vote_with(&self, peer: u64) -> bool {
        self.check_for_restore_with(peer).await && self.may_vote() && self.divergence.allows(peer)
    }

    pub fn set_has_quorum(&self, has_quorum: bool) {
        lock(&self.state).has_quorum = has_quorum;
    }

    /// Returns whether a peer has recently reported that it has a quorum.
    pub fn does_a_peer_have_a_quorum(&self) -> bool {
        lock(&self.state).recent_reports().any(|(_, it)| it.history.is_some_and(|it| it.has_quorum))
    }

    fn may_vote(&self) -> bool {
        matches!(lock(&self.state).phase, Phase::Normal | Phase::Recovered)
    }

    /// Returns whether this node may accept entries or a snapshot under a leader's vote.
    pub fn may_follow(&self, vote: &Vote) -> bool {
        match lock(&self.state).phase {
            Phase::Normal | Phase::Recovered => true,
            Phase::Fenced => false,
            Phase::CatchingUp(floor) => vote.leader_id >= floor.vote.leader_id,
        }
    }

    /// Returns the nodes, possibly including this one, that are reachable but have a problem.
    pub fn conditions(&self) -> BTreeMap<u64, NodeCondition> {
        let state = lock(&self.state);
        let reported = state.recent_reports().filter_map(|(peer, it)| Some((peer, it.condition?)));
        // A peer that differs from a quorum has diverged, whether or not it knows that.
        let differing = self.divergence.differing_peers().into_iter().filter(|_| state.has_quorum);
        let diverged = differing.map(|peer| (peer, NodeCondition::Diverged));
        let own = self.own_condition(&state).map(|condition| (self.id, condition));
        reported.chain(diverged).chain(own).collect()
    }

    /// Returns this node's own problem, if it has one.
    pub fn condition(&self) -> Option<NodeCondition> {
        self.own_condition(&lock(&self.state))
    }

    /// Records that a member's disk was wiped: its message carried a different disk id than the one it joined with.
    pub fn mark_wiped(&self, peer: u64) {
        let report = PeerReport { condition: Some(NodeCondition::Wiped), history: None };
        lock(&self.state).reports.insert(peer, (report, Instant::now()));
        self.divergence.forget(peer);
    }

    /// Processes a peer's [`Progress`] message, and returns this node's own.
    pub async fn respond(&self, node: &Inner, peer: u64, request: &Progress) -> Progress {
        if request.history.is_first {
            self.divergence.forget(peer);
        }
        self.receive(peer, request);
        let floor = if request.wants_floor { confirm_catch_up_target(node).await } else { None };
        Progress { floor, ..self.progress_message_for(peer) }
    }

    /// Exchanges [`Progress`] messages with a peer. Returns the peer's vote and last log id if they were requested and
    /// the peer is the leader.
    async fn exchange(&self, peer: u64, wants_floor: bool) -> Option<Floor> {
        let request = Progress { wants_floor, ..self.progress_message_for(peer) };
        match self.call(peer, &request).await {
            Ok(response) => {
                let response = rpc::decode_progress(&response).ok()?;
                if response.history.differs {
                    self.divergence.record_difference(peer, request.applied.min(response.applied));
                }
                self.receive(peer, &response);
                self.check_batch_count(peer, response.peer_batches);
                response.floor
            }
            // A peer that does not know this node remembers no batch count for it.
            Err(CallError::Refused(_)) => {
                self.check_batch_count(peer, 0);
                None
            }
            Err(CallError::Unreachable | CallError::TimedOut) => None,
        }
    }

    async fn call(&self, peer: u64, request: &Progress) -> Result<Bytes, CallError> {
        let request = rpc::encode_progress(request).map_err(|_| CallError::Unreachable)?;
        let timeout = self.timing.stall_limit().to_duration();
        self.peers.call(peer, lane::PROGRESS, request.into(), timeout).await
    }

    fn progress_message_for(&self, peer: u64) -> Progress {
        let (state, end) = (lock(&self.state), self.divergence.history_end());
        let is_checked = state.checked_peers.contains(&peer);
        let is_valid = is_checked
            && matches!(state.phase, Phase::Normal | Phase::Recovered)
            && state.generation == state.synced_generation;
        Progress {
            own_batches: is_valid.then(|| state.generation + self.log.segments().synced_batches()),
            peer_batches: state.peer_synced_batches.get(&peer).copied().unwrap_or_default(),
            applied: end.map_or(0, |end| end.id.index),
            condition: self.own_condition(&state),
            wants_floor: false,
            floor: None,
            history: HistoryReport {
                end,
                differs: self.divergence.differing_peers().contains(&peer),
                is_first: !is_checked,
                is_outvoted: self.divergence.is_outvoted(),
                has_quorum: state.has_quorum,
            },
        }
    }

    /// Compares, once for each peer, the batch count that the peer remembers with the count at this node's start.
    fn check_batch_count(&self, peer: u64, remembered: u64) {
        let mut state = lock(&self.state);
        if !state.checked_peers.insert(peer) || remembered <= self.synced_batches_at_start {
            return;
        }
        state.generation =
            state.generation.max((remembered / GENERATION + 1).saturating_mul(GENERATION));
        if state.phase == Phase::Normal && !self.is_needed_for_a_quorum(&state) {
            tracing::warn!(
                peer,
                batches = self.synced_batches_at_start,
                remembered,
                "the disk was restored to an earlier state; not voting until this node has caught up"
            );
            state.phase = Phase::Fenced;
        }
    }

    /// Returns whether so many voters differ, from this node or from each other, that the rest cannot confirm a leader.
    /// A restored node would then wait forever. If its vote loses committed entries, the differing voters report that.
    fn is_needed_for_a_quorum(&self, state: &State) -> bool {
        let mut differing = self.divergence.differing_peers();
        let reports = state.recent_reports();
        let diverged = reports.filter(|(_, it)| it.condition == Some(NodeCondition::Diverged));
        differing.extend(diverged.map(|(peer, _)| peer));
        let others = state.voters.difference(&differing).filter(|id| **id != self.id);
        !state.voters.is_disjoint(&differing) && others.count() * 2 <= state.voters.len()
    }

    fn receive(&self, peer: u64, message: &Progress) {
        let Progress { condition, history, .. } = *message;
        history.end.inspect(|end| self.divergence.compare(peer, end));
        let (mut state, now) = (lock(&self.state), Instant::now());
        state.peer_synced_batches.extend(message.own_batches.map(|batches| (peer, batches)));
        state.reports.insert(peer, (PeerReport { condition, history: Some(history) }, now));
        let applied = self.applied();
        let is_ahead = message.applied > applied && self.divergence.allows(peer);
        let ahead = is_ahead.then_some((message.applied, now));
        state.peer_applied_ahead =
            state.peer_applied_ahead.filter(|(index, _)| *index > applied).or(ahead);
    }

    fn own_condition(&self, state: &State) -> Option<NodeCondition> {
        let is_outvoted =
            |peer: &u64| state.last_history_report(*peer).is_some_and(|it| it.is_outvoted);
        let is_disputed = !self.divergence.differing_peers().iter().all(is_outvoted);
        if self.divergence.is_outvoted() || is_disputed && !state.has_quorum {
            return Some(NodeCondition::Diverged);
        }
        if matches!(state.phase, Phase::Fenced | Phase::CatchingUp(_)) {
            return Some(NodeCondition::Restored);
        }
        let lags = |(index, since): (u64, Instant)| {
            self.applied() < index && since.elapsed() > LAG_THRESHOLD
        };
        match self.log.disk_problem(&self.timing).map(|(condition, _)| condition) {
            Some(NodeCondition::DiskHung) => Some(NodeCondition::DiskHung),
            _ if state.peer_applied_ahead.is_some_and(lags) => Some(NodeCondition::Behind),
            disk => disk,
        }
    }

    fn applied(&self) -> u64 {
        self.divergence.history_end().map_or(0, |end| end.id.index)
    }

    /// Ends the recovery once this node's disk has caught up with the leader's vote and last log id, given in `floor`.
    async fn finish_if_caught_up(&self, floor: Floor) {
        let has_vote = self.log.vote().is_some_and(|vote| vote.leader_id >= floor.vote.leader_id);
        // Wait one election timeout: before the restore, this node may have promised a leader not to vote for that
        // long.
        let is_free = self.started.elapsed() >= self.timing.election_max.to_duration();
        if has_vote
            && is_free
            && self.log.last_and_purged().0 >= floor.last
            && self.log.segments().flush().await.is_ok()
        {
            tracing::info!("caught up after a restored disk; voting again");
            lock(&self.state).phase = Phase::Recovered;
        }
    }

    async fn persist_batch_counts(&self) {
        let (may_vote, batches) = (self.may_vote(), lock(&self.state).peer_synced_batches.clone());
        let (generation, synced) = {
            let state = lock(&self.state);
            (state.generation, state.synced_generation)
        };
        let own = if may_vote { generation } else { RECOVERING_SENTINEL };
        for (node, batches) in batches.into_iter().chain([(self.id, own)]) {
            self.log.set_peer_batches(node, batches);
        }
        if may_vote && generation != synced && self.log.segments().flush().await.is_ok() {
            lock(&self.state).synced_generation = generation;
        }
    }

    fn is_peer_checked(&self, peer: u64) -> bool {
        lock(&self.state).checked_peers.contains(&peer)
    }
}

/// Periodically exchanges synced-batch counts with all peers, and advances this node's recovery if its disk was
/// restored.
pub(crate) async fn run(node: Arc<Inner>) {
    let recovery = &node.recovery;
    while node.raft.metrics().borrow_watched().running_state.is_ok() {
        let phase = lock(&recovery.state).phase;
        recovery.persist_batch_counts().await;
        let wants_floor = phase == Phase::Fenced;
        let (peers, voters) = (peers_of(&node), node.members.borrow().voters.clone());
        lock(&recovery.state).voters.clone_from(&voters);
        let floors = join_all(peers.iter().map(|peer| recovery.exchange(*peer, wants_floor))).await;
        recovery.divergence.update(&peers, &voters).await;
        let is_needed = recovery.is_needed_for_a_quorum(&lock(&recovery.state));
        match phase {
            Phase::Fenced | Phase::CatchingUp(_) if is_needed => {
                lock(&recovery.state).phase = Phase::Recovered;
            }
            Phase::Fenced => {
                // If no peer is the leader, this node may be. That happens only if the peer that could reveal the
                // restored disk was offline during the election.
                let floor = match floors.into_iter().flatten().next() {
                    None => confirm_catch_up_target(&node).await,
                    found => found,
                };
                lock(&recovery.state).phase = floor.map_or(Phase::Fenced, Phase::CatchingUp);
            }
            Phase::CatchingUp(floor) => recovery.finish_if_caught_up(floor).await,
            Phase::Normal | Phase::Recovered => {}
        }
        let heartbeat = node.timing.heartbeat.to_duration();
        tokio::time::sleep(if recovery.may_vote() { EXCHANGE_INTERVAL } else { heartbeat }).await;
    }
}

/// Returns the ids of the other members. Without a quorum, the result also includes the configured nodes: this node's
/// membership may be outdated, and contacting them lets them detect that its disk was wiped.
fn peers_of(node: &Inner) -> BTreeSet<u64> {
    let metrics = node.raft.metrics();
    let members = metrics.borrow_watched().membership_config.clone();
    let configured = node.configured_nodes.keys().filter(|_| node.has_lost_quorum());
    let all = members.nodes().map(|(id, _)| id).chain(configured);
    all.copied().filter(|id| *id != node.id).collect()
}

/// Returns this node's vote and last log id, if a quorum confirms now that it is the leader.
async fn confirm_catch_up_target(node: &Inner) -> Option<Floor> {
    let vote =
        node.log.vote().filter(|vote| vote.committed && vote.leader_id.node_id == node.id)?;
    node.confirm_leadership(false).await.ok()?;
    let last = node.log.last_and_purged().0;
    (node.log.vote() == Some(vote)).then_some(Floor { vote, last })
}
