//! Wraps the control plane's replicated log, to pass its responses to the invariants and to inject the deliberate bugs
//! (mutants) that affect the log.

use crate::invariants::Event;
use crate::world::World;
use crate::{boundaries, mutants};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_control::log::{
    CallError, ChangeFeed, ClusterClock, Committed, ForwardHandler, InFlight, Leadership,
    LocalSnapshot, LogPositions, Member, MemberError, MemberView, Proposal, ProposeError,
    RaftReadError, ReadInfo, ReplicatedLog, Voters,
};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::model::record::RecordKey;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::{LogTime, Millis};
use cryptorun_core::wire::Consistency;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The replicated log of one node, from one start of its process until that process ends.
pub(crate) struct SimLog {
    inner: Arc<dyn ReplicatedLog>,
    world: Arc<World>,
    lifetime_id: u64,
}

impl SimLog {
    pub fn wrap(inner: Arc<dyn ReplicatedLog>, world: Arc<World>, lifetime_id: u64) -> Arc<Self> {
        Arc::new(Self { inner, world, lifetime_id })
    }

    fn is_alive(&self) -> bool {
        self.world.is_alive(self.inner.node(), self.lifetime_id)
    }
}

#[async_trait]
impl ReplicatedLog for SimLog {
    fn node(&self) -> u64 {
        self.inner.node()
    }

    fn clock(&self) -> &ClusterClock {
        self.inner.clock()
    }

    async fn propose(&self, proposal: Proposal) -> Result<Committed, ProposeError> {
        let command = proposal.command.clone();
        let keyed = proposal.request.is_some();
        if mutants::is_active("vacancy_not_reported")
            && proposal.actor == Actor::Controller
            && matches!(command, Command::RequestPromotion(_) | Command::OpenIncident(_))
        {
            return Err(ProposeError::NoLeader);
        }
        if proposal.via.is_some() {
            self.world.tally("forwarded");
        }
        let request =
            boundaries::propose(&self.world, &*self.inner, self.lifetime_id, proposal.clone());
        let done = match request.await {
            // This deliberate bug reports an unknown outcome as a definite failure. Only the log itself can know that a
            // proposal has definitely failed.
            Err(ProposeError::OutcomeUnknown) if mutants::is_active("unknown_called_failed") => {
                return Err(ProposeError::NoLeader);
            }
            Err(ProposeError::OutcomeUnknown)
                if mutants::is_active("proposed_again_when_unknown") =>
            {
                let again = Proposal { request: None, ..proposal };
                self.inner.propose(again).await
            }
            other => other,
        };
        if let Ok(done) = &done
            && self.is_alive()
        {
            let ok = if done.answer.is_ok() { "ok" } else { "refused" };
            self.world.trace(format_args!("n{} acknowledges {} {ok}", self.node(), done.index));
            self.world.tally("acknowledged");
            self.world.emit(&Event::Acknowledged {
                command: &command,
                has_idempotency_key: keyed,
                committed: done,
            });
        }
        let mut done = done;
        if mutants::is_active("answer_of_another_index")
            && let Ok(done) = &mut done
        {
            done.index += 1;
        }
        done
    }

    async fn read(&self, consistency: Consistency) -> Result<ReadInfo, RaftReadError> {
        let began = self.world.now();
        let request = match consistency {
            Consistency::Linearizable if mutants::is_active("stale_read") => Consistency::Stale,
            _ if mutants::is_active("diverged_node_serves")
                && self.inner.condition() == Some(NodeCondition::Diverged) =>
            {
                Consistency::Stale
            }
            other => other,
        };
        let read = self.inner.read(request).await?;
        if consistency != Consistency::Stale && self.is_alive() {
            let (node, mut index) = (self.node(), 0);
            self.inner.with_machine(&mut |_, at| index = at);
            self.world.trace(format_args!("n{node} reads at {index}"));
            self.world.tally("reads");
            self.world.emit(&Event::Read { node, began, index });
        }
        Ok(read)
    }

    fn with_machine(&self, look: &mut dyn FnMut(&Machine, u64)) {
        self.inner.with_machine(look);
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.inner.applied()
    }

    fn last_change(&self) -> watch::Receiver<u64> {
        self.inner.last_change()
    }

    fn changes(&self, of: fn(&RecordKey) -> bool) -> ChangeFeed {
        self.inner.changes(of)
    }

    fn in_flight(&self) -> InFlight {
        self.inner.in_flight()
    }

    fn appended(&self) -> watch::Receiver<u64> {
        self.inner.appended()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership()
    }

    fn log_time(&self) -> Option<LogTime> {
        self.inner.log_time()
    }

    fn quorum_lost_for(&self) -> Option<Millis> {
        self.inner.quorum_lost_for()
    }

    fn is_empty(&self) -> bool {
        self.inner.is_empty()
    }

    fn members(&self) -> Vec<MemberView> {
        self.inner.members()
    }

    fn voters(&self) -> Voters {
        self.inner.voters()
    }

    fn is_joint_consensus(&self) -> bool {
        self.inner.is_joint_consensus()
    }

    fn disk_id(&self) -> Option<u64> {
        self.inner.disk_id()
    }

    fn state_hash(&self) -> (u64, Hash) {
        self.inner.state_hash()
    }

    fn condition(&self) -> Option<NodeCondition> {
        self.inner.condition().filter(|_| !mutants::is_active("diverged_node_serves"))
    }

    fn slow_write_time(&self) -> Option<Millis> {
        self.inner.slow_write_time()
    }

    fn does_a_peer_have_a_quorum(&self) -> bool {
        self.inner.does_a_peer_have_a_quorum()
    }

    fn node_conditions(&self) -> BTreeMap<u64, NodeCondition> {
        let mut conditions = self.inner.node_conditions();
        conditions.retain(|_, it| {
            !(*it == NodeCondition::Diverged && mutants::is_active("divergence_not_reported"))
        });
        conditions
    }

    fn disk_full_message(&self) -> Option<String> {
        self.inner.disk_full_message()
    }

    fn state_hash_at(&self, index: u64) -> Option<Hash> {
        self.inner.state_hash_at(index)
    }

    fn positions(&self) -> LogPositions {
        self.inner.positions()
    }

    async fn local_snapshot(&self) -> io::Result<LocalSnapshot> {
        self.inner.local_snapshot().await
    }

    async fn audit(&self, from: u64, max: usize) -> io::Result<Vec<AuditEntry>> {
        self.inner.audit(from, max).await
    }

    async fn transfer_leader(&self, to: u64) -> Result<(), MemberError> {
        self.inner.transfer_leader(to).await
    }

    async fn initialize(&self, voters: BTreeMap<u64, Member>) -> Result<(), MemberError> {
        self.inner.initialize(voters).await
    }

    async fn add_learner(&self, node: u64, at: Member) -> Result<(), MemberError> {
        self.inner.add_learner(node, at).await
    }

    async fn promote(&self, node: u64) -> Result<(), MemberError> {
        self.inner.promote(node).await
    }

    async fn replace(&self, old: u64, new: u64) -> Result<(), MemberError> {
        self.inner.replace(old, new).await
    }

    async fn remove(&self, node: u64) -> Result<(), MemberError> {
        self.inner.remove(node).await
    }

    async fn finish_membership_change(&self) -> Result<bool, MemberError> {
        self.inner.finish_membership_change().await
    }

    async fn snapshot(&self) -> Result<(), MemberError> {
        self.inner.snapshot().await
    }

    async fn forward(&self, to: u64, body: Bytes, ttl: Duration) -> Result<Bytes, CallError> {
        self.inner.forward(to, body, ttl).await
    }

    fn set_forward_handler(&self, handler: Arc<dyn ForwardHandler>) {
        self.inner.set_forward_handler(handler);
    }
}
