//! Linearizable, lease and stale reads, each of which reports its freshness.
//!
//! - Linearizable: the leader confirms its leadership with a round of heartbeats, and returns the index that a reader
//!   must have applied. A follower requests that index and waits for it.
//! - Lease: the leader relies on acknowledgements younger than four fifths of its lease. The rest is a margin for clock
//!   drift.
//! - Stale: the local state, with its age.

use crate::codec::rpc;
use crate::error::ReadError;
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
    pub async fn read(&self, consistency: Consistency) -> Result<ReadInfo, ReadError> {
        match consistency {
            Consistency::Linearizable => self.fresh(false).await,
            Consistency::Lease => self.fresh(true).await,
            Consistency::Stale => Ok(self.as_it_is()),
        }
    }

    /// Waits up to `timeout` until this node has applied the entry at `index`.
    #[boxed]
    pub async fn wait_applied(&self, index: u64, timeout: Duration) -> Result<(), ReadError> {
        if self.applied_index() >= index {
            return Ok(());
        }
        let mut applied = self.applied();
        let reached = applied.wait_for(|at| *at >= index);
        match tokio::time::timeout(timeout, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ReadError::Stopped),
            Err(_) => Err(ReadError::TooSlow { index, applied: self.applied_index() }),
        }
    }

    async fn fresh(&self, lease: bool) -> Result<ReadInfo, ReadError> {
        let now = *self.0.leadership.borrow();
        let (index, term) = match now.leader {
            Some(leader) if leader != self.0.id => self.ask(leader, lease).await?,
            _ => self.0.confirm(lease).await?,
        };
        self.wait_applied(index, self.0.read_patience()).await?;
        let leader = self.0.leadership.borrow().leader;
        Ok(ReadInfo { index, term, leader, age: Millis::ZERO })
    }

    async fn ask(&self, leader: u64, lease: bool) -> Result<(u64, u64), ReadError> {
        let refused = |_| ReadError::NoQuorum;
        let body = rpc::read_index(lease).map_err(refused)?;
        let ttl = self.0.read_patience();
        let answer = self.0.peers.call(leader, lane::READ_INDEX, body.into(), ttl).await;
        let answer = answer.map_err(|error| match error {
            CallError::Unreachable => ReadError::NoLeader,
            CallError::TimedOut | CallError::Refused(_) => ReadError::NoQuorum,
        })?;
        let from = rpc::read_read_from(&answer).map_err(refused)?;
        Ok((from.index, from.term))
    }

    fn as_it_is(&self) -> ReadInfo {
        let now = *self.0.leadership.borrow();
        let boot = self.0.platform.clock.boot();
        let heard = match now.leader {
            Some(leader) if leader == self.0.id => self.0.quorum_age().map(Millis::from),
            Some(leader) => self.0.last_heard(leader).map(|at| Millis::from(boot - at)),
            None => self.quorum_lost_for(),
        };
        let index = self.applied_index();
        let age = heard.unwrap_or(Millis(u64::MAX));
        ReadInfo { index, term: now.term, leader: now.leader, age }
    }
}

impl Inner {
    /// Confirms this node's leadership. Returns the index that a reader must have applied, and the confirmed term.
    pub async fn confirm(&self, lease: bool) -> Result<(u64, u64), ReadError> {
        // If nothing commits, heartbeats alone would confirm a state whose leases have expired.
        if self.is_stalled.load(Ordering::Relaxed) {
            return Err(ReadError::NoQuorum);
        }
        let option = if lease {
            let young = self.timing.election_max.to_duration() * 4 / 5;
            LinearizerOption::new(Some(young), true)
        } else {
            ReadPolicy::ReadIndex.into()
        };
        let confirmed = self.raft.get_read_linearizer(option);
        match tokio::time::timeout(self.read_patience(), confirmed).await {
            Ok(Ok(linearizer)) => {
                let id = linearizer.read_log_id();
                Ok((id.index(), id.committed_leader_id().term))
            }
            Ok(Err(error)) => Err(not_confirmed(&error)),
            Err(_) => Err(ReadError::NoQuorum),
        }
    }

    fn read_patience(&self) -> Duration {
        self.timing.election_max.to_duration() * 2
    }
}

fn not_confirmed(error: &RaftError<TypeConfig, LinearizableReadError<TypeConfig>>) -> ReadError {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(_)) => ReadError::NoLeader,
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => ReadError::NoQuorum,
        RaftError::Fatal(_) => ReadError::Stopped,
    }
}
