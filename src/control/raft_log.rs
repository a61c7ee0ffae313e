//! The production log implementation, backed by this process's Raft node.

use crate::log::{
    CallError, ChangeFeed, ClusterClock, Committed, ForwardHandler, InFlight, Leadership,
    LocalSnapshot, LogPositions, Member, MemberError, MemberView, Proposal, ProposeError,
    RaftReadError, ReadInfo, ReplicatedLog, Voters,
};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::model::record::RecordKey;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::{LogTime, Millis};
use cryptorun_core::wire::Consistency;
use cryptorun_raft::Node;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Calls such as `self.clock()` resolve to the inherent methods of [`Node`], so they do not recurse.
#[async_trait]
impl ReplicatedLog for Node {
    fn node(&self) -> u64 {
        self.id()
    }

    fn clock(&self) -> &ClusterClock {
        self.clock()
    }

    async fn propose(&self, proposal: Proposal) -> Result<Committed, ProposeError> {
        self.propose(proposal).await
    }

    async fn read(&self, consistency: Consistency) -> Result<ReadInfo, RaftReadError> {
        self.read(consistency).await
    }

    fn voters(&self) -> Voters {
        let metrics = self.metrics();
        let all = self.members().voters.len();
        let up = match metrics.leader == Some(self.id()) {
            true => metrics.voters_up.len(),
            // Only the leader is in contact with all voters. A follower instead counts the voters that have a recent
            // health report in the log.
            false => {
                let conditions = self.node_conditions();
                self.with_machine(|machine| count_reporting_regions(machine, &conditions)).min(all)
            }
        };
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        Voters { up: count(up), total: count(all) }
    }

    fn with_machine(&self, read: &mut dyn FnMut(&Machine, u64)) {
        self.with_machine_at(read);
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.applied()
    }

    fn last_change(&self) -> watch::Receiver<u64> {
        self.last_change()
    }

    fn changes(&self, of: fn(&RecordKey) -> bool) -> ChangeFeed {
        self.changes(of)
    }

    fn in_flight(&self) -> InFlight {
        self.in_flight()
    }

    fn appended(&self) -> watch::Receiver<u64> {
        self.appended()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership()
    }

    fn log_time(&self) -> Option<LogTime> {
        self.log_time()
    }

    fn quorum_lost_for(&self) -> Option<Millis> {
        self.quorum_lost_for()
    }

    fn is_empty(&self) -> bool {
        self.metrics().last.is_none() && self.members().nodes.is_empty() && !self.is_upgrading()
    }

    fn is_upgrading(&self) -> bool {
        self.is_upgrading()
    }

    fn members(&self) -> Vec<MemberView> {
        let (members, metrics) = (self.members(), self.metrics());
        let leads = metrics.leader == Some(self.id());
        let nodes = members.nodes.into_iter();
        nodes
            .map(|(id, member)| MemberView {
                node: id,
                voter: members.voters.contains(&id),
                matched_index: metrics.replicated.get(&id).copied().flatten().filter(|_| leads),
                since_last_response: (leads && metrics.voters_up.contains(&id))
                    .then_some(Millis::ZERO),
                member,
            })
            .collect()
    }

    fn condition(&self) -> Option<NodeCondition> {
        self.condition()
    }

    fn slow_write_time(&self) -> Option<Millis> {
        self.slow_write_time()
    }

    fn does_a_peer_have_a_quorum(&self) -> bool {
        self.does_a_peer_have_a_quorum()
    }

    fn node_conditions(&self) -> BTreeMap<u64, NodeCondition> {
        self.node_conditions()
    }

    fn is_joint_consensus(&self) -> bool {
        self.members().is_joint_consensus
    }

    fn disk_id(&self) -> Option<u64> {
        Some(self.disk_id().number())
    }

    fn disk_full_message(&self) -> Option<String> {
        self.no_space().map(|short| short.to_string())
    }

    fn state_hash_at(&self, index: u64) -> Option<Hash> {
        self.hash_at(index)
    }

    fn positions(&self) -> LogPositions {
        let metrics = self.metrics();
        LogPositions {
            term: metrics.term,
            applied: metrics.applied.unwrap_or(0),
            committed: metrics.committed.unwrap_or(0),
            last: self.last_entry().unwrap_or_default(),
        }
    }

    async fn local_snapshot(&self) -> io::Result<LocalSnapshot> {
        self.local_snapshot().await
    }

    fn state_hash(&self) -> (u64, Hash) {
        let (index, hash) = self.state_hash();
        (index.unwrap_or(0), hash)
    }

    async fn audit(&self, from: u64, max: usize) -> io::Result<Vec<AuditEntry>> {
        self.audit(from, max).await
    }

    async fn transfer_leader(&self, to: u64) -> Result<(), MemberError> {
        self.transfer_leader(to).await
    }

    async fn initialize(&self, voters: BTreeMap<u64, Member>) -> Result<(), MemberError> {
        self.initialize(voters).await
    }

    async fn add_learner(&self, node: u64, at: Member) -> Result<(), MemberError> {
        self.add_learner(node, at).await
    }

    async fn promote(&self, node: u64) -> Result<(), MemberError> {
        self.promote(node).await
    }

    async fn replace(&self, old: u64, new: u64) -> Result<(), MemberError> {
        self.replace(old, new).await
    }

    async fn remove(&self, node: u64) -> Result<(), MemberError> {
        self.remove(node).await
    }

    async fn finish_membership_change(&self) -> Result<bool, MemberError> {
        self.finish_membership_change().await
    }

    async fn snapshot(&self) -> Result<(), MemberError> {
        self.snapshot().await
    }

    async fn forward(&self, to: u64, body: Bytes, ttl: Duration) -> Result<Bytes, CallError> {
        self.forward(to, body, ttl).await
    }

    fn set_forward_handler(&self, handler: Arc<dyn ForwardHandler>) {
        self.set_forward_handler(handler);
    }
}

/// Counts the regions whose node has a recent health report in the log and currently counts as a voter.
fn count_reporting_regions(machine: &Machine, conditions: &BTreeMap<u64, NodeCondition>) -> usize {
    let (now, fresh) = (machine.now().log, machine.limits().report_fresh);
    let regions = machine.cluster().into_iter().flat_map(|cluster| &cluster.config.regions);
    let counted =
        regions.filter(|(_, it)| conditions.get(&it.node).is_none_or(|it| it.counts_as_voter()));
    let reported = counted.filter_map(|(name, _)| machine.regions().get(name)?.reported_at);
    reported.filter(|at| now.since(*at) < fresh).count()
}
