//! Proposing commands to the Raft log.
//!
//! Invariants:
//!  1. Timestamps are assigned in append order: timestamping and submitting to openraft form one critical section.
//!  2. A command is appended under the same leadership that timestamped it, or not at all.
//!  3. Commands that keep sessions alive have their own in-flight limit, so other load delays them only by the entries
//!     that are already in flight.
//!  4. A leader with a full disk rejects all commands except session commands. Session commands still commit on the
//!     other nodes' disks until the leader has transferred its leadership.
//!  5. `OutcomeUnknown` is returned whenever a command may have been appended but no result arrived.

use crate::error::ProposeError;
use crate::leadership::{Leadership, LogTimeAnchor, commit_allowance};
use crate::node::{Inner, Node};
use crate::types::{Payload, TypeConfig};
use cryptorun_core::model::command::{Command, CommandResult, Entry};
use cryptorun_core::model::record::RequestKey;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::time::{LogTime, Stamp};
use cryptorun_platform::clock::Clock;
use cryptorun_platform::{boxed, lock};
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::impls::ProgressResponder;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, watch};

/// Maximum number of user and controller commands in flight. At 70 ms per commit, this allows 14 000 per second.
pub const ORDINARY_COMMANDS_IN_FLIGHT_MAX: usize = 1024;
/// Maximum number of renewals and other session commands in flight. Each session has one command in flight at a time,
/// and there are far fewer sessions than this limit.
pub const SESSION_COMMANDS_IN_FLIGHT_MAX: usize = 1024;

/// The state of pending proposals: separate concurrency limits for session commands and other commands, the lock that
/// orders appends, and the entries that await a result.
pub(crate) struct ProposalQueues {
    ordinary_command_permits: Semaphore,
    session_command_permits: Semaphore,
    append_lock: Mutex<()>,
    in_flight: std::sync::Mutex<InFlight>,
    /// Sequence number of the last appended proposal.
    appended: watch::Sender<u64>,
}

/// The entries that this node appended as leader and that are neither applied nor abandoned by their proposer. The keys
/// count the proposals that this process has appended.
pub type InFlight = BTreeMap<u64, Arc<Entry>>;

/// Removes a command from the in-flight set when dropped.
struct InFlightGuard<'a> {
    queues: &'a ProposalQueues,
    number: u64,
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        lock(&self.queues.in_flight).remove(&self.number);
    }
}

impl Default for ProposalQueues {
    fn default() -> Self {
        Self {
            ordinary_command_permits: Semaphore::new(ORDINARY_COMMANDS_IN_FLIGHT_MAX),
            session_command_permits: Semaphore::new(SESSION_COMMANDS_IN_FLIGHT_MAX),
            append_lock: Mutex::new(()),
            in_flight: std::sync::Mutex::default(),
            appended: watch::Sender::default(),
        }
    }
}

impl ProposalQueues {
    fn semaphore_for(&self, command: &Command) -> &Semaphore {
        if is_session_command(command) {
            &self.session_command_permits
        } else {
            &self.ordinary_command_permits
        }
    }

    /// Adds an entry to the in-flight set. Must be called in append order.
    fn appended(&self, entry: Arc<Entry>) -> InFlightGuard<'_> {
        let number = *self.appended.borrow() + 1;
        lock(&self.in_flight).insert(number, entry);
        self.appended.send_replace(number);
        InFlightGuard { queues: self, number }
    }
}

/// Returns whether a command maintains or ends sessions and leases. Such a command is accepted even when others are
/// limited or rejected.
fn is_session_command(command: &Command) -> bool {
    matches!(
        command,
        Command::OpenSession(_)
            | Command::Renew(_)
            | Command::RenewChanges(_)
            | Command::EndSession(_)
            | Command::Release(_)
            | Command::Handover(_)
            | Command::Tick
    )
}

/// A command to append to the log, and its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The sender, as authenticated by the node that received the request.
    pub actor: Actor,
    /// The node that received the request, if that was another node.
    pub via: Option<u64>,
    /// The idempotency key, if the sender chose one.
    pub request: Option<RequestKey>,
    pub command: Command,
}

impl Proposal {
    /// Creates a proposal that originates on this node. It has no idempotency key, so it must be safe to repeat.
    pub fn new(actor: Actor, command: Command) -> Self {
        Self { actor, via: None, request: None, command }
    }
}

/// A command that is committed, and applied on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub index: u64,
    pub stamp: Stamp,
    /// The state machine's result, which may be a refusal.
    pub answer: CommandResult,
}

impl Node {
    /// Timestamps and appends a command, and waits until it is committed and applied on this node.
    ///
    /// # Errors
    /// After [`ProposeError::OutcomeUnknown`], the command may have been appended. After any other error, it was not.
    #[boxed]
    pub async fn propose(&self, proposal: Proposal) -> Result<Committed, ProposeError> {
        self.0.propose(proposal).await
    }

    /// Returns the time that an entry would be stamped with now, or `None` unless this node is the leader.
    pub fn log_time(&self) -> Option<LogTime> {
        self.0.log_time()
    }

    /// Returns the entries that this leader has appended and that await a result. Call this before reading the state
    /// machine, so that every entry appears in at least one of the two. Some returned entries may already be applied.
    pub fn in_flight(&self) -> InFlight {
        lock(&self.0.proposals.in_flight).clone()
    }

    /// Watches the sequence number of the last appended proposal.
    pub fn appended(&self) -> watch::Receiver<u64> {
        self.0.proposals.appended.subscribe()
    }
}

impl Inner {
    pub fn log_time(&self) -> Option<LogTime> {
        let anchor =
            (*self.log_time_anchor.borrow()).filter(|_| self.leadership.borrow().may_propose)?;
        Some(self.stamp(&anchor).log)
    }

    pub async fn propose(&self, proposal: Proposal) -> Result<Committed, ProposeError> {
        let Proposal { actor, via, request, command } = proposal;
        let semaphore = self.proposals.semaphore_for(&command);
        let _permit = semaphore.try_acquire().map_err(|_| ProposeError::Overloaded)?;
        self.wait_for_anchor().await?;
        if let Some(shortage) = self.no_space().filter(|_| !is_session_command(&command)) {
            return Err(ProposeError::NoSpace(shortage));
        }
        let (responder, answer) = ProgressResponder::complete_only();
        let (stamp, _flight) = {
            let _order = self.proposals.append_lock.lock().await;
            let anchor = *self.log_time_anchor.borrow();
            let Some(anchor) = anchor.filter(|_| self.leadership.borrow().may_propose) else {
                return Err(not_leader_error(&self.leadership.borrow()));
            };
            let stamp = self.stamp(&anchor);
            let payload = Payload::new(Entry { stamp, actor, via, request, command })
                .map_err(|error| ProposeError::TooLarge(error.to_string()))?;
            let entry = payload.shared_entry();
            let write = self.raft.write(payload).with_leader(anchor.leader).responder(responder);
            write.await.map_err(|_| ProposeError::Stopped)?;
            (stamp, self.proposals.appended(entry))
        };
        let answered = tokio::time::timeout(self.commit_timeout(), answer).await;
        match answered {
            Ok(Ok(Ok(written))) => match written.data.0 {
                Some(answer) => Ok(Committed { index: written.log_id.index, stamp, answer }),
                // Not expected: applying a command always produces a result.
                None => Err(ProposeError::OutcomeUnknown),
            },
            // openraft returns this error only for an entry that it did not append.
            Ok(Ok(Err(ClientWriteError::ForwardToLeader(to)))) => Err(self.rejection_error(&to)),
            Ok(Ok(Err(_)) | Err(_)) | Err(_) => Err(ProposeError::OutcomeUnknown),
        }
    }

    /// Appends a `Tick` command, which advances `LogTime`, without waiting for its commit. Called once per `LogTime`
    /// anchor, before `may_propose` is published.
    pub async fn append_tick(&self) {
        let _order = self.proposals.append_lock.lock().await;
        let Some(anchor) = *self.log_time_anchor.borrow() else { return };
        let entry = Entry {
            stamp: self.stamp(&anchor),
            actor: Actor::Node(self.id),
            via: None,
            request: None,
            command: Command::Tick,
        };
        if let Ok(payload) = Payload::new(entry) {
            drop(self.raft.write(payload).with_leader(anchor.leader).await);
        }
    }

    /// Returns the current time, except that `LogTime` stops while the oldest pending entry is overdue.
    fn stamp(&self, anchor: &LogTimeAnchor) -> Stamp {
        let machine = self.machine.inner();
        let now = anchor.time_at(machine.clock.boot());
        let pending = self.log.first_stamp_after(*machine.applied.borrow());
        let limit = pending.map_or(now, |oldest| oldest + commit_allowance(&self.timing));
        Stamp { log: now.min(limit.max(anchor.base)), wall: self.clock.wall() }
    }

    /// Waits until this leader has the anchor from which it timestamps entries. The leader must first apply its own
    /// first entry, which takes a round trip and a disk sync.
    async fn wait_for_anchor(&self) -> Result<(), ProposeError> {
        let mut leadership = self.leadership.subscribe();
        let now = *leadership.borrow();
        if now.may_propose {
            return Ok(());
        }
        if !now.leading {
            return Err(not_leader_error(&now));
        }
        let settled = leadership.wait_for(|now| now.may_propose || !now.leading);
        let wait = self.timing.election_max.to_duration();
        match tokio::time::timeout(wait, settled).await {
            Ok(Ok(now)) if now.may_propose => Ok(()),
            Ok(Ok(now)) => Err(not_leader_error(&now)),
            Ok(Err(_)) => Err(ProposeError::Stopped),
            Err(_) => Err(ProposeError::NoLeader),
        }
    }

    fn rejection_error(&self, to: &ForwardToLeader<TypeConfig>) -> ProposeError {
        match (to.reason, to.leader_id) {
            (ForwardReason::LeaseExpired, _) | (_, None) => ProposeError::NoLeader,
            (_, Some(leader)) if leader == self.id => ProposeError::NoLeader,
            (_, Some(leader)) => ProposeError::NotLeader { leader },
        }
    }

    /// Returns how long to wait for a commit. This covers a leader losing its quorum, the election of its successor,
    /// and the truncation through which the old leader learns the outcome.
    fn commit_timeout(&self) -> Duration {
        self.timing.election_max.to_duration() * 3 + Duration::from_secs(1)
    }
}

fn not_leader_error(now: &Leadership) -> ProposeError {
    let other = now.leader.filter(|_| !now.leading);
    other.map_or(ProposeError::NoLeader, |leader| ProposeError::NotLeader { leader })
}
