//! Membership changes and leadership transfers.

use crate::error::MemberError;
use crate::node::{Inner, Members, Node};
use crate::types::{Member, StoredMembership, TypeConfig};
use cryptorun_platform::boxed;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::{ChangeMembers, RaftMetrics};
use openraft_rt::{Instant, WatchReceiver};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a membership change may take to commit.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

impl Node {
    /// Sets the initial members of a new cluster. Call it once, on one node, while all disks are empty.
    ///
    /// Returns before the membership is durable. The first command that commits afterwards proves that it is.
    ///
    /// # Errors
    /// The cluster already has members.
    #[boxed]
    pub async fn initialize(&self, members: BTreeMap<u64, Member>) -> Result<(), MemberError> {
        match self.0.raft.initialize(members).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                Err(MemberError::AlreadyInitialized)
            }
            Err(RaftError::APIError(error)) => Err(MemberError::Refused(error.to_string())),
            Err(RaftError::Fatal(_)) => Err(MemberError::Stopped),
        }
    }

    /// Returns the current membership.
    pub fn members(&self) -> Members {
        members_of(&self.0.raft.metrics().borrow_watched().membership_config)
    }

    /// Adds a node that replicates the log but does not vote until it is promoted.
    #[boxed]
    pub async fn add_learner(&self, id: u64, member: Member) -> Result<(), MemberError> {
        self.change_membership(ChangeMembers::AddNodes(BTreeMap::from([(id, member)]))).await
    }

    /// Promotes a learner to a voter.
    #[boxed]
    pub async fn promote(&self, id: u64) -> Result<(), MemberError> {
        self.ensure_member(id)?;
        self.change_membership(ChangeMembers::AddVoterIds(BTreeSet::from([id]))).await
    }

    /// Replaces voter `old` with learner `new` in a single change, so that the number of voters never drops.
    #[boxed]
    pub async fn replace(&self, old: u64, new: u64) -> Result<(), MemberError> {
        self.ensure_member(new)?;
        self.ensure_member(old)?;
        let mut voters = self.members().voters;
        voters.remove(&old);
        voters.insert(new);
        self.change_membership(ChangeMembers::ReplaceAllVoters(voters)).await?;
        self.remove_learner(old).await
    }

    /// Completes a membership change that a previous leader left in joint consensus, which tolerates fewer failures
    /// than a single set of voters. Returns whether there was such a change.
    #[boxed]
    pub async fn finish_membership_change(&self) -> Result<bool, MemberError> {
        let members = self.members();
        if members.is_joint_consensus {
            self.change_membership(ChangeMembers::ReplaceAllVoters(members.next_voters)).await?;
        }
        Ok(members.is_joint_consensus)
    }

    /// Removes a voter or learner. A removed leader transfers its leadership before it steps down.
    #[boxed]
    pub async fn remove(&self, id: u64) -> Result<(), MemberError> {
        self.ensure_member(id)?;
        if self.members().voters.contains(&id) {
            self.change_membership(ChangeMembers::RemoveVoters(BTreeSet::from([id]))).await?;
        }
        self.remove_learner(id).await
    }

    /// Removes a non-voting node from the membership, if it is still listed.
    async fn remove_learner(&self, id: u64) -> Result<(), MemberError> {
        match self.members().nodes.contains_key(&id) {
            true => self.change_membership(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await,
            false => Ok(()),
        }
    }

    /// Transfers leadership to voter `to`, and waits until another node is the leader.
    ///
    /// # Errors
    /// This node is not the leader, `to` is not a voter, or no node took over in time.
    #[boxed]
    pub async fn transfer_leader(&self, to: u64) -> Result<(), MemberError> {
        let mut leadership = self.leadership();
        let now = *leadership.borrow_and_update();
        if !now.leading {
            return Err(MemberError::NotLeader { leader: now.leader });
        }
        if !self.members().voters.contains(&to) {
            return Err(MemberError::NoMember { id: to });
        }
        if to == self.0.id {
            return Ok(());
        }
        if let Some(condition) =
            self.node_conditions().remove(&to).filter(|it| !it.counts_as_voter())
        {
            return Err(MemberError::CannotLead { id: to, condition });
        }
        let triggered = self.0.raft.trigger().transfer_leader(to).await;
        triggered.map_err(|_| MemberError::Stopped)?;
        let taken = leadership.wait_for(|now| now.leader.is_some_and(|id| id != self.0.id));
        let time_limit = self.0.timing.election_max.to_duration() * 3;
        match tokio::time::timeout(time_limit, taken).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(MemberError::Stopped),
            Err(_) => Err(MemberError::OutcomeUnknown),
        }
    }

    /// Triggers a snapshot.
    ///
    /// # Errors
    /// The node has stopped.
    #[boxed]
    pub async fn snapshot(&self) -> Result<(), MemberError> {
        self.0.raft.trigger().snapshot().await.map_err(|_| MemberError::Stopped)
    }

    fn ensure_member(&self, id: u64) -> Result<(), MemberError> {
        self.members().nodes.contains_key(&id).then_some(()).ok_or(MemberError::NoMember { id })
    }

    async fn change_membership(
        &self,
        change: ChangeMembers<u64, Member>,
    ) -> Result<(), MemberError> {
        let changed = self.0.raft.change_membership(change, false);
        match tokio::time::timeout(CHANGE_TIMEOUT, changed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(to_member_error(error)),
            Err(_) => Err(MemberError::OutcomeUnknown),
        }
    }
}

impl Inner {
    /// Returns the healthy voters that responded within an election timeout, including this node if it leads.
    pub fn voters_up(&self, now: &RaftMetrics<TypeConfig>) -> BTreeSet<u64> {
        let time_limit = self.timing.election_max.to_duration();
        let responded = (now.heartbeat.iter().flatten())
            .filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() < time_limit))
            .map(|(id, _)| *id);
        let up: BTreeSet<u64> =
            responded.chain(now.current_leader.filter(|id| *id == self.id)).collect();
        let conditions = self.recovery.conditions();
        let voters = now.membership_config.voter_ids();
        let counts = |id: &u64| conditions.get(id).is_none_or(|it| it.counts_as_voter());
        voters.filter(|id| up.contains(id) && counts(id)).collect()
    }

    /// Returns the best voter to transfer leadership to, among the healthy ones that responded within an election
    /// timeout. Prefers a correct clock, then a fast disk, then the longest log.
    pub fn best_successor(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        let voters_up = self.voters_up(&now);
        let (conditions, peers) = (self.recovery.conditions(), now.replication.iter().flatten());
        peers
            .filter(|(id, _)| **id != self.id && voters_up.contains(id))
            .max_by_key(|(id, matched)| {
                let (has_fast_disk, matched) =
                    (!conditions.contains_key(id), matched.map(|id| id.index));
                (self.clock.is_peer_clock_accurate(**id), has_fast_disk, matched)
            })
            .map(|(id, _)| *id)
    }
}

/// Publishes each membership change to watchers, until openraft stops.
pub(crate) async fn publish_members(node: Arc<Inner>) {
    let mut metrics = node.raft.server_metrics();
    loop {
        let now = members_of(&metrics.borrow_watched().membership_config);
        node.members.send_if_modified(|known| std::mem::replace(known, now) != *known);
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

fn members_of(stored: &StoredMembership) -> Members {
    let configs = stored.get_joint_config();
    Members {
        nodes: stored.nodes().map(|(id, member)| (*id, member.clone())).collect(),
        voters: stored.voter_ids().collect(),
        next_voters: configs.last().cloned().unwrap_or_default(),
        is_joint_consensus: configs.len() > 1,
    }
}

fn to_member_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> MemberError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => {
            MemberError::NotLeader { leader: to.leader_id }
        }
        RaftError::APIError(error) => MemberError::Refused(error.to_string()),
        RaftError::Fatal(_) => MemberError::Stopped,
    }
}
