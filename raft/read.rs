//! Linearizable, lease and stale reads, each of which reports its freshness.
//!
//! - Linearizable: the leader confirms its leadership with a round of heartbeats, and returns the index that a reader
//!   must have applied. A follower requests that index, waits for it, and checks that it has the same entry there.
//! - Lease: the leader relies on acknowledgements younger than four fifths of its lease. The rest is a margin for clock
//!   drift, and covers two hosts that slew their clocks by 11 % in opposite directions.
//! - Stale: the local state, with its age.

use crate::codec::rpc::{self, ReadFrom};
use crate::error::RaftReadError;
use crate::network::lane;
use crate::node::{Inner, Node};
use crate::types::TypeConfig;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::Consistency;
use cryptorun_platform::boxed;
use cryptorun_platform::net::CallError;
use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The freshness of a read. The state machine is at least this recent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadInfo {
    /// The state machine has applied at least this index.
    pub index: u64,
    pub term: u64,
    /// The current leader, if known.
    pub leader: Option<u64>,
    /// How stale the state may be: zero for a linearizable or lease read, and the maximum value if unknown.
    pub age: Millis,
}

impl Node {
    /// Waits until this node's state machine satisfies `consistency`, and returns its freshness.
    ///
    /// # Errors
    /// The freshness could not be confirmed in time. A stale read never fails.
    #[boxed]
    pub async fn read(&self, consistency: Consistency) -> Result<ReadInfo, RaftReadError> {
        match consistency {
            Consistency::Linearizable => self.read_confirmed(false).await,
            Consistency::Lease => self.read_confirmed(true).await,
            Consistency::Stale => Ok(self.read_stale()),
        }
    }

    /// Waits up to `timeout` until this node has applied the entry at `index`.
    #[boxed]
    pub async fn wait_applied(&self, index: u64, timeout: Duration) -> Result<(), RaftReadError> {
        if self.applied_index() >= index {
            return Ok(());
        }
        let mut applied = self.applied();
        let reached = applied.wait_for(|at| *at >= index);
        match tokio::time::timeout(timeout, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(RaftReadError::Stopped),
            Err(_) => Err(RaftReadError::TooSlow { index, applied: self.applied_index() }),
        }
    }

    /// Answers a follower's request for a read index.
    pub(crate) async fn read_index_for(&self, lease: bool) -> Result<ReadFrom, RaftReadError> {
        let (index, term) = self.read_as_leader(lease).await?;
        let leadership =
            self.0.machine.inner().with_applied_state(|it| it.lineage.leadership_at(index));
        Ok(ReadFrom { index, term, leadership })
    }

    async fn read_confirmed(&self, lease: bool) -> Result<ReadInfo, RaftReadError> {
        let now = *self.0.leadership.borrow();
        let (index, term) = match now.leader {
            Some(leader) if !self.0.divergence.allows(leader) => {
                return Err(RaftReadError::NoLeader);
            }
            Some(leader) if leader != self.0.id => self.read_as_follower(leader, lease).await?,
            _ => self.read_as_leader(lease).await?,
        };
        let leader = self.0.leadership.borrow().leader;
        Ok(ReadInfo { index, term, leader, age: Millis::ZERO })
    }

    async fn read_as_leader(&self, lease: bool) -> Result<(u64, u64), RaftReadError> {
        let (index, term) = self.0.confirm_leadership(lease).await?;
        self.wait_applied(index, self.0.read_timeout()).await?;
        Ok((index, term))
    }

    async fn read_as_follower(
        &self,
        leader: u64,
        lease: bool,
    ) -> Result<(u64, u64), RaftReadError> {
        // A node that has just started knows its leader from its stored vote, before they have compared histories.
        if !self.0.recovery.check_for_restore_with(leader).await {
            return Err(RaftReadError::NoLeader);
        }
        let refused = |_| RaftReadError::NoQuorum;
        let body = rpc::encode_read_index(lease).map_err(refused)?;
        let ttl = self.0.read_timeout();
        let response = self.0.peers.call(leader, lane::READ_INDEX, body.into(), ttl).await;
        let response = response.map_err(|error| match error {
            CallError::Unreachable => RaftReadError::NoLeader,
            CallError::TimedOut | CallError::Refused(_) => RaftReadError::NoQuorum,
        })?;
        let from = rpc::decode_read_index_reply(&response).map_err(refused)?;
        self.wait_applied(from.index, ttl).await?;
        if !self.0.divergence.admits_read(leader, from) {
            return Err(RaftReadError::NoLeader);
        }
        Ok((from.index, from.term))
    }

    fn read_stale(&self) -> ReadInfo {
        let now = *self.0.leadership.borrow();
        let since_contact = self.0.time_since_quorum_contact().map(Millis::from);
        let index = self.applied_index();
        let age = since_contact.or_else(|| self.quorum_lost_for()).unwrap_or(Millis(u64::MAX));
        ReadInfo { index, term: now.term, leader: now.leader, age }
    }
}

impl Inner {
    /// Confirms this node's leadership. Returns the index that a reader must have applied, and the confirmed term.
    pub async fn confirm_leadership(&self, lease: bool) -> Result<(u64, u64), RaftReadError> {
        // Refuse reads while no entries commit. Heartbeats could still confirm the leadership, but the state would show
        // leases that have really expired.
        if self.is_stalled.load(Ordering::Relaxed) {
            return Err(RaftReadError::NoQuorum);
        }
        let max_ack_age = self.timing.election_max.to_duration() * 4 / 5;
        // openraft's own measure of the age leaves out the time that the host has slept.
        let option = if lease && self.time_since_quorum_ack().is_some_and(|age| age < max_ack_age) {
            LinearizerOption::new(Some(max_ack_age), true)
        } else {
            ReadPolicy::ReadIndex.into()
        };
        let confirmed = self.raft.get_read_linearizer(option);
        match tokio::time::timeout(self.read_timeout(), confirmed).await {
            Ok(Ok(linearizer)) => {
                let id = linearizer.read_log_id();
                Ok((id.index(), id.committed_leader_id().term))
            }
            Ok(Err(error)) => Err(to_read_error(&error)),
            Err(_) => Err(RaftReadError::NoQuorum),
        }
    }

    fn read_timeout(&self) -> Duration {
        self.timing.election_max.to_duration() * 2
    }
}

fn to_read_error(
    error: &RaftError<TypeConfig, LinearizableReadError<TypeConfig>>,
) -> RaftReadError {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(_)) => RaftReadError::NoLeader,
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => RaftReadError::NoQuorum,
        RaftError::Fatal(_) => RaftReadError::Stopped,
    }
}
