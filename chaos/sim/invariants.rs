//! The invariants of the simulation, one per file, checked at every event of a run.
//!
//! Invariants observe the state machine, sinks and clients from outside, and compute their expectations independently.
//! An invariant that relied on the product's own logic would share its bugs.

mod accepted_in_range;
mod answers_kept;
mod audit_chain;
mod carried_out_once;
mod conservation;
mod controller_rests;
pub(crate) mod data_complete;
mod deadlines_honest;
mod directives_newest;
pub(crate) mod durable_at_send;
mod fence_holds;
mod grants_sealed;
mod hashes_agree;
mod histories_apart;
mod leases_stay;
mod linearizable;
mod losses_reported;
pub(crate) mod moves_accepted;
mod no_false_failover;
mod one_holder;
mod one_leader;
mod one_program;
mod pauses_respected;
mod people_agree;
mod promotions_end;
mod reads_fresh;
mod scopes_stay;
mod steps_in_time;
mod tokens_grow;
mod vacancies_reported;
mod visible_once;

use crate::cluster::warm_scope;
use crate::state_coverage::RareStateCounter;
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
    /// A node applied a log entry. `is_first` is set if no node has applied this or a later index before.
    Applied { node: u64, seen: AppliedEntry<'a>, is_first: bool },
    /// A node installed a snapshot from a peer.
    SnapshotInstalled {
        node: u64,
        /// The last index that the snapshot covers.
        index: u64,
        /// The state hash at that index.
        hash: Hash,
    },
    /// One node received the other's response to a comparison of their progress.
    NodesMet([u64; 2]),
    /// A node whose log ends at the index `last` won an election.
    Elected { term: u64, last: u64 },
    /// A node process started.
    NodeStarted { node: u64 },
    /// A node became leader and may propose entries.
    BecameLeader { node: u64, term: u64 },
    /// The fault injector is about to propose a command in the controller's name.
    CommandInjected { command: &'a Command },
    /// The log acknowledged a command as committed.
    Acknowledged {
        command: &'a Command,
        /// Whether the command had an idempotency key, in which case the response may be that of an earlier entry.
        has_idempotency_key: bool,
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
    /// A client's register write definitely failed, so its value must never appear in the register.
    WriteRejected { value: &'a str },
    /// A worker sends or retries a renewal.
    RenewalSent {
        worker: u64,
        session: &'a str,
        /// The renewal's sequence number.
        seq: u64,
    },
    /// A worker believes that it may write under `token` up to `until`.
    HoldsLease { worker: u64, token: Token, until: Duration },
    /// A worker stopped holding its lease.
    StoppedHolding { worker: u64 },
    /// An application's program runs, and is killed at `until` unless its lease is renewed.
    ProgramRuns { worker: u64, token: Token, until: Duration },
    /// An application's program has exited.
    ProgramStopped { worker: u64 },
    /// A worker's process died, and so holds no lease.
    Died { worker: u64 },
    /// A node's or worker's disk is about to fail its writes.
    DiskFails { address: u64 },
    /// A sync starts on a slow disk.
    SlowSync { address: u64, takes: Duration },
    /// A disk that failed accepts writes again.
    DiskWorks { address: u64 },
    /// A dead worker's disk was replaced with an empty or an older one.
    DiskWiped { worker: u64 },
    /// A sink's state changed.
    SinkChanged { worker: u64, lifetime_id: u64, view: &'a SinkView },
    /// A worker's own write became visible to readers.
    WriteVisible { worker: u64, token: Token, at: Position },
    /// A run without workers is over, and `leader` has this state.
    EndOfNodes { leader: u64, machine: &'a Machine },
    /// The run is over and the nodes have converged on this state.
    End { machine: &'a Machine },
}

/// The description of a failed check, which is only ever printed.
pub type Violation = String;

/// A property that must hold throughout a run.
pub(crate) trait Invariant: Send {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation>;
}

/// The information about a run that an invariant receives with each event.
pub(crate) struct Context<'a> {
    /// The time of the event in true simulated time, which no clock fault affects.
    now: Duration,
    /// The scope that the invariant watches. For an invariant that watches the whole cluster, this is the warm scope.
    scope: &'a ScopeId,
    /// Whether clock rates stay within the protocol's tolerance.
    drift_bounded: bool,
    pub tally: &'a mut Tally,
}

/// The invariants of one run.
#[derive(Default)]
pub(crate) struct Invariants {
    /// Each invariant with the name that prefixes its violations, and its scope unless it watches the whole cluster.
    all: Vec<(&'static str, Option<ScopeId>, Box<dyn Invariant>)>,
    drift_bounded: bool,
}

impl Invariants {
    /// Creates the invariants that apply to a run with this theme (choice of faults).
    pub fn new(theme: Theme, scopes: &[ScopeId]) -> Self {
        let mut all = Self { all: Vec::new(), drift_bounded: theme != Theme::Wild };
        if theme == Theme::LateRestore {
            // The other invariants presume a single history.
            all.add::<histories_apart::HistoriesApart>("histories_apart", None);
            all.add::<losses_reported::LossesReported>("losses_reported", None);
            return all;
        }
        all.add::<one_leader::OneLeader>("one_leader", None);
        all.add::<hashes_agree::HashesAgree>("hashes_agree", None);
        all.add::<answers_kept::AcknowledgedCommandsKept>("answers_kept", None);
        all.add::<carried_out_once::ExecutedOnce>("carried_out_once", None);
        all.add::<reads_fresh::ReadsFresh>("reads_fresh", None);
        all.add::<linearizable::Linearizable>("linearizable", None);
        all.add::<tokens_grow::TokensNeverDecrease>("tokens_grow", None);
        all.add::<people_agree::RequiredApprovals>("people_agree", None);
        all.add::<promotions_end::PromotionsEnd>("promotions_end", None);
        all.add::<controller_rests::ControllerRests>("controller_rests", None);
        all.add::<audit_chain::AuditChain>("audit_chain", None);
        all.add::<conservation::ForkRowsConserved>("conservation", None);
        all.add::<pauses_respected::PausesRespected>("pauses_respected", None);
        all.add::<directives_newest::DirectivesNeverRegress>("directives_newest", None);
        all.add::<RareStateCounter>("rare_states", Some(&warm_scope()));
        if all.drift_bounded {
            all.add::<deadlines_honest::DeadlinesCountFromSend>("deadlines_honest", None);
            all.add::<steps_in_time::OverdueStepsEnd>("steps_in_time", None);
            all.add::<vacancies_reported::VacanciesReported>("vacancies_reported", None);
        }
        let application = theme.has_application().then(crate::application::scope);
        for id in scopes.iter().chain(&application) {
            let scope = Some(id);
            all.add::<one_holder::OneHolder>("one_holder", scope);
            if id.is_application() {
                all.add::<one_program::OneProgram>("one_program", scope);
            } else {
                all.add::<visible_once::OneVisibleWriter>("visible_once", scope);
                all.add::<accepted_in_range::EpochsDoNotOverlap>("accepted_in_range", scope);
                all.add::<fence_holds::FenceHolds>("fence_holds", scope);
                all.add::<grants_sealed::GrantsSealed>("grants_sealed", scope);
            }
            // Hot scopes are exempt from this invariant, because a hot scope is moved away from a live holder whose
            // venue feed is down.
            if all.drift_bounded && id.tier != Tier::Hot {
                all.add::<no_false_failover::NoFalseFailover>("no_false_failover", scope);
            }
            if theme == Theme::SickNodes {
                all.add::<scopes_stay::ScopesStay>("scopes_stay", scope);
            } else if theme.is_quiet() {
                all.add::<leases_stay::HealthyHolderKeepsLease>("leases_stay", scope);
            }
        }
        all
    }

    /// Creates the invariants for the log of a restored cluster. Two of them expect to have seen the cause of every grant
    /// and audit entry, which is not so for those in the backup.
    pub fn after_restore(theme: Theme, scopes: &[ScopeId]) -> Self {
        let mut invariants = Self::new(theme, scopes);
        invariants.all.retain(|(name, ..)| !matches!(*name, "audit_chain" | "grants_sealed"));
        invariants
    }

    fn add<T: Invariant + Default + 'static>(
        &mut self,
        name: &'static str,
        scope: Option<&ScopeId>,
    ) {
        self.all.push((name, scope.cloned(), Box::<T>::default()));
    }

    /// Checks an event, and returns the violations. An event of one scope is hidden from other scopes' invariants.
    pub fn observe(
        &mut self,
        now: Duration,
        event_scope: Option<&ScopeId>,
        event: &Event<'_>,
        tally: &mut Tally,
    ) -> Vec<Violation> {
        let (drift_bounded, warm, mut violations) = (self.drift_bounded, warm_scope(), Vec::new());
        for (name, own, invariant) in &mut self.all {
            if own.as_ref().zip(event_scope).is_some_and(|(own, scope)| own != scope) {
                continue;
            }
            let scope = own.as_ref().unwrap_or(&warm);
            let mut context = Context { now, scope, drift_bounded, tally };
            if let Err(reason) = invariant.observe(&mut context, event) {
                let scope = own.as_ref().map(|scope| format!("{scope}: ")).unwrap_or_default();
                violations.push(format!("{name}: {scope}{reason}"));
            }
        }
        violations
    }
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
pub(crate) struct AppliedIndexTracker(u64);

impl AppliedIndexTracker {
    /// Returns whether the entry's index is higher than any seen before, and records it.
    pub fn is_new(&mut self, seen: &AppliedEntry<'_>) -> bool {
        let new = seen.log_id.index > self.0;
        self.0 = self.0.max(seen.log_id.index);
        new
    }
}
