//! The replicated state machine: applies a log entry, and returns a response and the changed records.
//!
//! [`Machine::apply`] checks tokens, holders, expiry, approvals, pauses, residency and the age of status reports from
//! replicated state alone. [`crate::machine::decide`] may refuse additional commands before they are proposed, but
//! never allows a command that `apply` refuses.
//!
//! Invariants:
//!
//! 1. The same state and entry give the same state, response and changed records.
//! 2. A refused command changes only the time (which may expire leases), the audit log and the request table. There are
//!    two exceptions: a refused approval ends or restates its promotion or rule change if the state on which the request
//!    was based has changed, and a refused duplicate worker is recorded as a session that may not renew.
//! 3. `changed_records` names exactly the records that differ.
//!
//! The state machine uses no clock, randomness, I/O or Raft types. Each feature has a module with its part of the state,
//! its commands and its queries; `commands` and `records` connect them.

mod audit;
mod commands;
pub mod decide;
pub mod diagnose;
mod forks;
mod health;
mod index;
mod leases;
mod market;
pub mod notify;
mod planned;
mod promotions;
mod records;
mod recovery;
mod requests;
mod roster;
mod rules;
#[cfg(test)]
pub(crate) mod tests;
mod upkeep;

pub use leases::lease_expiry;
pub use leases::sessions::MAX_STALLED_RENEWALS;
pub(crate) use notify::receipts::{SHARED_PAGE_WITHIN, needs_own_page, shares_lost_region_page};
pub use planned::drain_plan;
pub use promotions::{silence, traffic};
pub use recovery::restore::backup;
pub use roster::changes::AUDIT_ROSTER;

use crate::model::audit::sentence::{self, Wording};
use crate::model::command::{Command, CommandResult, Entry};
use crate::model::config::Cluster;
use crate::model::record::{Clock, RecordKey, Request, RequestKey};
use crate::model::refusal::Refusal;
use crate::model::report::WorkerReport;
use crate::model::scope::Scope;
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::time::{LogTime, Millis, Stamp};
use roster::signatures::VerifiedSignature;
use std::collections::{BTreeMap, BTreeSet};

/// The replicated state of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    pub(crate) clock: Clock,
    pub(crate) cluster: Option<Cluster>,
    pub(crate) requests: BTreeMap<RequestKey, Request>,
    audit: audit::AuditState,
    leases: leases::LeasesState,
    promotions: promotions::PromotionsState,
    planned: planned::PlannedState,
    rules: rules::RulesState,
    roster: roster::RosterState,
    forks: forks::ForksState,
    health: health::HealthState,
    notify: notify::NotifyState,
    market: market::MarketState,
    recovery: recovery::RecoveryState,
    pub(crate) index: index::Index,
}

/// The result of applying one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyOutput {
    /// The response to the proposer.
    pub answer: CommandResult,
    /// Exactly the records that were written or removed, for the store to persist.
    pub changed_records: BTreeSet<RecordKey>,
}

/// The metadata and the accumulated effects of the entry that is being applied.
pub(crate) struct ApplyContext<'a> {
    index: u64,
    at: Stamp,
    actor: &'a Actor,
    forwarding_node: Option<u64>,
    /// Whether the entry may have changed a worker's directives.
    directives_changed: bool,
    changed_records: BTreeSet<RecordKey>,
    /// The actor's signature, from its verification until the approval is accepted.
    signature: Option<VerifiedSignature>,
    wording: Wording,
}

impl ApplyContext<'_> {
    fn now(&self) -> LogTime {
        self.at.log
    }

    fn mark_record_changed(&mut self, key: RecordKey) {
        self.changed_records.insert(key);
    }

    fn mark_directives_changed(&mut self) {
        self.directives_changed = true;
    }

    /// Returns the refusal of an actor that lacks a role.
    fn not_allowed(&self, role: Role) -> Refusal {
        Refusal::NotAllowed { who: self.actor.to_string(), role }
    }

    /// Returns the user who proposed the entry, and refuses any other actor. Does not check the role: `needs` only
    /// appears in the refusal.
    pub(crate) fn require_user(&self, needs: Role) -> Result<OperatorId, Refusal> {
        match self.actor {
            Actor::Person(id) => Ok(id.clone()),
            _ => Err(self.not_allowed(needs)),
        }
    }

    /// Refuses any actor other than the leader's controller.
    fn require_controller(&self) -> Result<(), Refusal> {
        match self.actor {
            Actor::Controller => Ok(()),
            _ => Err(self.not_allowed(Role::Admin)),
        }
    }
}

/// How long the response to an idempotent request is kept.
pub const REQUEST_RETENTION: Millis = Millis::mins(24 * 60);
/// Maximum number of idempotent requests kept per identity. The oldest is evicted first.
pub const MAX_REQUESTS_PER_IDENTITY: usize = 1024;

impl Machine {
    /// Returns the time of the last applied entry.
    pub fn now(&self) -> Stamp {
        self.clock.now
    }

    /// Returns the time of the last applied entry, and the id counters.
    pub fn clock(&self) -> Clock {
        self.clock
    }

    /// Returns the cluster record, or `None` before initialization.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    /// Applies one committed entry. The same machine and entry give the same result on every node.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> ApplyOutput {
        self.apply_with(index, entry, sentence::describe, &mut Self::dispatch)
    }

    /// Applies an entry with another wording of the audit log, and another handler of its command.
    pub(crate) fn apply_with(
        &mut self,
        index: u64,
        entry: &Entry,
        wording: Wording,
        handle: &mut dyn FnMut(&mut Self, &mut ApplyContext, &Command) -> CommandResult,
    ) -> ApplyOutput {
        let log = self.clock.now.log.max(entry.stamp.log); // A new leader's clock may lag.
        self.clock.now = Stamp { log, wall: entry.stamp.wall };
        let mut context = ApplyContext {
            index,
            at: self.clock.now,
            actor: &entry.actor,
            forwarding_node: entry.via,
            directives_changed: false,
            changed_records: BTreeSet::from([RecordKey::Clock]),
            signature: None,
            wording,
        };
        self.expire_leases(&mut context);
        let answer = match self.stored_response(entry) {
            Some(earlier) => earlier,
            None => {
                let answer = handle(self, &mut context, &entry.command);
                if let Err(refusal) = &answer {
                    self.audit_refusal(&mut context, &entry.command, refusal);
                }
                self.store_response(&mut context, entry, &answer);
                answer
            }
        };
        context.changed_records.iter().for_each(|key| self.index_record(key));
        if context.changed_records.contains(&RecordKey::Cluster) {
            self.index.invalidate_expiry(); // Lease times may have changed.
        }
        if self.changes_state(&entry.command, &context) || self.index.is_last_change_unknown() {
            self.index.set_last_change(index);
        }
        ApplyOutput { answer, changed_records: context.changed_records }
    }

    /// Returns whether an entry changed more than the time and the status that a worker reports about itself. A
    /// worker's status does count as a change while its scope has no lease, has a reserved token or is moving.
    fn changes_state(&self, command: &Command, context: &ApplyContext) -> bool {
        let is_routine = match command {
            Command::Tick => context.changed_records.len() == 1, // The one changed record is the clock.
            other => !self.may_change_state(other),
        };
        !is_routine || context.directives_changed
    }

    /// Returns whether a command may do more than advance the time, record an access denial or a notification result,
    /// or renew scopes that are leased and neither reserved nor moving.
    pub fn may_change_state(&self, command: &Command) -> bool {
        let is_stable = |scope: &Scope| {
            scope.lease.is_some() && scope.reservation.is_none() && scope.moving.is_none()
        };
        let has_unstable_scope = |report: &WorkerReport| {
            !report.scopes.keys().filter_map(|id| self.leases.scopes.get(id)).all(is_stable)
        };
        match command {
            Command::Renew(renew) => has_unstable_scope(&renew.report),
            Command::RenewChanges(renew) => self
                .leases
                .sessions
                .get(&renew.session)
                .is_some_and(|it| has_unstable_scope(&it.report)),
            Command::Tick | Command::TurnedAway(_) | Command::NotificationResult(_) => false,
            _ => true,
        }
    }
}
