//! The invariants of the simulation, one per file, checked at every event of a run.
//!
//! Invariants observe the state machine, sinks and clients from outside, and compute their expectations independently.
//! An invariant that relied on the product's own logic would share its bugs.

mod accepted_in_range;
mod answers_kept;
mod audit_chain;
mod carried_out_once;
mod conservation;
pub(crate) mod data_complete;
mod deadlines_honest;
mod directives_newest;
pub(crate) mod durable_at_send;
mod fence_holds;
mod grants_sealed;
mod hashes_agree;
mod leases_stay;
mod linearizable;
mod no_false_failover;
mod one_holder;
mod one_leader;
mod one_program;
mod pauses_respected;
mod people_agree;
mod promotions_end;
mod reads_fresh;
mod steps_in_time;
mod tokens_grow;
mod vacancies_reported;
mod visible_once;

use crate::tally::Tally;
use crate::world::Theme;
use cryptorun_control::log::Committed;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{Command, Entry};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::token::Token;
use cryptorun_linearizability::history::Operation;
use cryptorun_raft::probe::AppliedEntry;
use cryptorun_worker::storage::fenced_log::fence::SinkView;
use openraft::EntryPayload;
use std::time::Duration;

/// An observation that is passed to the invariants. `worker` fields hold the network address of a worker or
/// application, and all times are true simulated time.
pub enum Event<'a> {
    /// A node applied a log entry.
    Applied { node: u64, seen: AppliedEntry<'a> },
    /// A node installed a snapshot from a peer.
    Installed {
        node: u64,
        /// The last index that the snapshot covers.
        index: u64,
        /// The state hash at that index.
        hash: Hash,
    },
    /// A node became leader and may propose entries.
    BecameLeader { node: u64, term: u64 },
    /// The log acknowledged a command as committed.
    Acknowledged {
        command: &'a Command,
        /// Whether the command had an idempotency key, in which case the response may be that of an earlier entry.
        keyed: bool,
        committed: &'a Committed,
    },
    /// A node served a linearizable read.
    Read {
        node: u64,
        /// When the read was requested.
        began: Duration,
        /// The node's applied index when it served the read.
        index: u64,
    },
    /// A client's register operation completed, or was abandoned with an unknown outcome.
    Operation { operation: &'a Operation },
    /// A client's register write failed definitely, so its value must never appear.
    Denied { value: &'a str },
    /// A worker sends or retries a renewal.
    RenewalSent {
        worker: u64,
        session: &'a str,
        /// The renewal's sequence number.
        seq: u64,
    },
    /// A worker believes that it may write under `token` up to `until`.
    Holds { worker: u64, token: Token, until: Duration },
    /// A worker stopped holding its lease.
    Stopped { worker: u64 },
    /// An application's program runs, and is killed at `until` unless its lease is renewed.
    ProgramRuns { worker: u64, token: Token, until: Duration },
    /// An application's program has exited.
    ProgramStopped { worker: u64 },
    /// A worker's process died, and so holds no lease.
    Died { worker: u64 },
    /// A node's or worker's disk is about to fail its writes.
    DiskFails { address: u64 },
    /// A disk that failed accepts writes again.
    DiskWorks { address: u64 },
    /// A dead worker's disk was replaced with an empty or an older one.
    Wiped { worker: u64 },
    /// A sink's state changed.
    Sink { worker: u64, lifetime_id: u64, view: &'a SinkView },
    /// A worker's own write became visible to readers.
    Visible { worker: u64, token: Token, at: Position },
    /// The run is over and the nodes have converged on this state.
    End { machine: &'a Machine },
}

/// A property that must hold throughout a run.
pub trait Invariant: Send {
    /// Returns the name that prefixes this invariant's violations, which is also its file name.
    fn name(&self) -> &'static str;

    /// Returns the scope whose lease, sink and write events this invariant observes, or `None` for all scopes.
    fn scope(&self) -> Option<&ScopeId> {
        None
    }

    /// Processes an event at true time `now`. Returns a description of the violation, if there is one.
    fn observe(&mut self, now: Duration, event: &Event<'_>) -> Result<(), String>;

    /// Adds the coverage counts that were collected since the last call to `tally`.
    fn flush_tally(&mut self, tally: &mut Tally) {
        let _ = tally;
    }
}

/// Creates the invariants that apply to a theme.
pub fn all(theme: Theme, scopes: &[ScopeId]) -> Vec<Box<dyn Invariant>> {
    let drift_bounded = theme != Theme::Wild;
    let mut all: Vec<Box<dyn Invariant>> = vec![
        Box::<one_leader::OneLeader>::default(),
        Box::<hashes_agree::HashesAgree>::default(),
        Box::<answers_kept::AnswersKept>::default(),
        Box::<carried_out_once::CarriedOutOnce>::default(),
        Box::<reads_fresh::ReadsFresh>::default(),
        Box::<linearizable::Linearizable>::default(),
        Box::new(tokens_grow::TokensGrow::new(drift_bounded)),
        Box::<people_agree::PeopleAgree>::default(),
        Box::<promotions_end::PromotionsEnd>::default(),
        Box::<audit_chain::AuditChain>::default(),
        Box::<conservation::Conservation>::default(),
        Box::<pauses_respected::PausesRespected>::default(),
        Box::<directives_newest::DirectivesNewest>::default(),
        Box::<crate::state_coverage::RareStates>::default(),
    ];
    if drift_bounded {
        all.push(Box::<deadlines_honest::DeadlinesHonest>::default());
        all.push(Box::<steps_in_time::StepsInTime>::default());
        all.push(Box::<vacancies_reported::VacanciesReported>::default());
    }
    let application = (!theme.is_directed()).then(crate::application::scope);
    for scope in scopes.iter().chain(&application) {
        all.push(Box::new(one_holder::OneHolder::new(scope.clone(), drift_bounded)));
        if scope.is_application() {
            all.push(Box::new(one_program::OneProgram::new(scope.clone(), drift_bounded)));
        } else {
            all.push(Box::new(visible_once::VisibleOnce::new(scope.clone(), drift_bounded)));
            all.push(Box::new(accepted_in_range::AcceptedInRange::new(scope.clone())));
            all.push(Box::new(fence_holds::FenceHolds::new(scope.clone())));
            all.push(Box::new(grants_sealed::GrantsSealed::new(scope.clone())));
        }
        // A hot scope moves away from a live holder whose feed is down.
        if drift_bounded && scope.tier != Tier::Hot {
            all.push(Box::new(no_false_failover::NoFalseFailover::new(scope.clone())));
        }
        if matches!(theme, Theme::OneLink | Theme::ControlOnly) {
            all.push(Box::new(leases_stay::LeasesStay::new(scope.clone())));
        }
    }
    all
}

/// Returns the payload of an applied entry, or `None` for a blank or membership entry.
pub(crate) fn entry_of<'a>(seen: &AppliedEntry<'a>) -> Option<&'a Entry> {
    match &seen.entry.payload {
        EntryPayload::Normal(payload) => Some(payload.entry()),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Deduplicates applied entries, so that each index is processed only for the first node that applies it.
#[derive(Debug, Default)]
pub(crate) struct FirstApply(u64);

impl FirstApply {
    /// Returns whether the entry's index is higher than any seen before, and records it.
    pub fn is_new(&mut self, seen: &AppliedEntry<'_>) -> bool {
        let new = seen.log_id.index > self.0;
        self.0 = self.0.max(seen.log_id.index);
        new
    }
}
