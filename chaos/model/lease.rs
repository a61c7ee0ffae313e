//! The lease model: one scope, holders with slow clocks, and leaders with slow or fast clocks.
//!
//! The state machine, held leases, step runner and directives are production code. The environment advances true time
//! in ticks, and loses, delays, duplicates and reorders messages. A leader change may lose uncommitted entries and
//! re-anchors LogTime. A second process may start with the holder's identity, on its host or on another. Leases may
//! be released, and a snapshot older than the grant may be restored.
//!
//! There is one region, so the lease moves only by regrant. Approvals and sinks have their own models.

mod explore;
mod trace;

pub use trace::describe_command;

use crate::clock::{self, Rate, boot_ns};
use crate::cluster::{Applier, Cluster, RenewalNumbers, TimeOffset};
use crate::digest::Digested;
use crate::facts::{CoverageCounts, Fact};
use crate::mutants::Mutant;
use crate::setup;
use cryptorun_core::controller::directive::{self, Want};
use cryptorun_core::model::command::{Command, EndSession, Outcome, Release, Renew, Renewed};
use cryptorun_core::model::held_leases::HeldLeases;
use cryptorun_core::model::report::{ScopeReport, Sealed};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::token::Token;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Limits on the exploration. Within them, actions can occur in any order.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// Ticks of true time. A lease lasts four ticks.
    pub ticks: u8,
    /// Number of renewals that each process in [`PROCESSES`] may start.
    pub renewals: [u8; 3],
    /// Where the second process with the holder's identity runs, or `None` if that process never starts.
    pub duplicate_process: Option<Host>,
    pub leader_changes: u8,
    /// Maximum number of entries that are stamped but not yet committed.
    pub max_uncommitted: usize,
    /// Number of duplicated requests and retried renewals.
    pub repeated_requests: u8,
    /// Number of lease releases and session ends.
    pub releases: u8,
    /// Number of restores from the snapshot.
    pub restores: u8,
    /// Clock rates that a leader may have.
    pub leader_rates: Vec<Rate>,
}

/// The host of a second process with the holder's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Host {
    /// The holder's. The cluster takes the process for a restart, whose session replaces the holder's.
    Same,
    /// Another host. The cluster refuses the process while the holder's session is live.
    Other,
}

/// Worker name and boot id of each process: the holder, a second process with the holder's identity, and another
/// worker.
pub const PROCESSES: [(&str, u64); 3] = [("a", 1), ("a", 2), ("b", 1)];

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub tick: u8,
    pub cluster: Cluster,
    /// The leader's clock, or `None` while there is no leader.
    pub leader: Option<Leader>,
    /// How far the first leader's clock would be ahead of the state machine's time if that leader had not reset its
    /// clock on losing leadership. Used only to inject a deliberate bug.
    pub first_leader_offset_ms: Option<i64>,
    pub uncommitted_entries: Vec<PendingEntry>,
    pub requests: BTreeSet<Request>,
    pub responses: Vec<Reply>,
    pub processes: [Process; 3],
    /// The tokens granted so far, each with the tick at which the leader timestamped the grant.
    pub grants: Vec<(Token, u8)>,
    /// How the previous lease ended.
    pub previous_lease_end: Option<LeaseEnd>,
    /// Milliseconds of LogTime that must still pass after a restore before the controller may grant a lease.
    pub wait_after_restore_ms: u64,
    pub budget: ActionBudget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Leader {
    /// How far the leader's log clock (LogTime) is ahead of the state machine's time, in milliseconds.
    pub offset_ms: i64,
    pub rate: Rate,
    /// Ticks since the leader first read its clock, capped at 1.
    pub ticks_since_clock_start: u8,
}

impl Leader {
    /// Returns a new leader whose clock starts at the state machine's current time.
    fn new(rate: Rate) -> Self {
        Self { offset_ms: 0, rate, ticks_since_clock_start: 0 }
    }
}

/// An uncommitted entry in the leader's log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PendingEntry {
    pub offset_ms: i64,
    pub tick: u8,
    pub proposal: Proposal,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Proposal {
    Request(Request),
    Controller(Digested<Command>),
    Tick,
}

/// A request to the cluster. The sender is identified by its index in [`PROCESSES`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Request {
    Open(usize),
    Renew { from: usize, seq: u64, sealed: Option<Token> },
    Release { from: usize, token: Token },
    End(usize),
}

impl Request {
    fn from(&self) -> usize {
        match self {
            Self::Open(from) | Self::End(from) => *from,
            Self::Renew { from, .. } | Self::Release { from, .. } => *from,
        }
    }
}

/// A response in flight to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Reply {
    pub to: usize,
    pub renewed: Digested<Renewed>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Process {
    pub clock_rate: Rate,
    /// Whether the process has asked to open its session and awaits the response.
    pub is_opening_session: bool,
    pub leases: Option<Digested<HeldLeases>>,
    /// The held leases as they were before the outstanding renewal was sent. Used only to inject a deliberate bug.
    pub leases_before_renewal: Option<Digested<HeldLeases>>,
    /// Sequence number of the renewal that awaits a response.
    pub outstanding_renewal: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LeaseEnd {
    Expired,
    Released,
}

/// How many more times each bounded action may occur.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ActionBudget {
    pub renewals: [u8; 3],
    pub leader_changes: u8,
    pub repeated_requests: u8,
    pub releases: u8,
    pub restores: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A tick of true time passes.
    AdvanceTime,
    /// A process opens its session.
    Open(usize),
    /// A process starts a renewal.
    Renew(usize),
    /// A process retries its outstanding renewal.
    Retry(usize),
    /// The holder releases its lease.
    Release(usize),
    /// A process drops its leases and ends its session.
    End(usize),
    /// A request reaches the leader, which timestamps it and appends it to the log. If `again` is set, a duplicate of
    /// the request stays in flight.
    Receive { request: Request, again: bool },
    /// The leader proposes a `Tick` entry, which advances the state machine's time.
    ProposeTick,
    /// The controller proposes a command.
    Propose(Digested<Command>),
    /// The oldest entry is committed and applied.
    Commit,
    /// A response reaches a process.
    DeliverResponse { reply: Reply, to: usize },
    /// The leader fails. Only its first `keep` uncommitted entries survive.
    LoseLeader { keep: usize },
    /// A node becomes leader. If `again` is set, the node is the first leader, which is re-elected.
    ElectLeader { rate: Rate, again: bool },
    /// The cluster is restored from the snapshot taken before the first grant.
    Restore,
}

pub struct LeaseModel {
    pub bounds: Bounds,
    pub mutant: Option<Mutant>,
    pub coverage: Arc<CoverageCounts>,
    pub applier: Arc<Applier>,
    scope: ScopeId,
    snapshot: Cluster,
}

impl LeaseModel {
    pub fn new(bounds: Bounds, mutant: Option<Mutant>) -> Self {
        let snapshot = setup::init_cluster(setup::one_region_config(clock::timing(mutant)));
        let (applier, coverage) = Applier::new(mutant, RenewalNumbers::Exact);
        Self { bounds, mutant, coverage, applier, scope: setup::warm_scope(), snapshot }
    }

    fn has_mutant(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn session(&self, process: usize) -> SessionKey {
        let (worker, boot) = PROCESSES[process];
        let is_elsewhere = process == 1 && self.bounds.duplicate_process == Some(Host::Other);
        SessionKey { worker: worker.into(), boot: SessionKey::boot_id(is_elsewhere.into(), boot) }
    }

    fn actor(&self, process: usize) -> Actor {
        Actor::Worker(PROCESSES[process].0.to_owned())
    }

    fn apply(&self, state: &mut State, ahead: i64, actor: &Actor, command: &Command, tick: u8) {
        let before = state.cluster.clone();
        let step = self.applier.apply(&before, TimeOffset::on_both_clocks(ahead), actor, command);
        state.cluster = step.cluster;
        let moved = step.advanced_ms.cast_signed();
        state.leader.iter_mut().for_each(|leader| leader.offset_ms -= moved);
        state.first_leader_offset_ms.iter_mut().for_each(|ahead| *ahead -= moved);
        state.uncommitted_entries.iter_mut().for_each(|entry| entry.offset_ms -= moved);
        state.wait_after_restore_ms = state.wait_after_restore_ms.saturating_sub(step.advanced_ms);
        self.update_ghost_state(state, &before, command, tick);
        if let Ok(Outcome::Renewed(renewed)) = &*step.outcome {
            let to = (0..PROCESSES.len()).find(|at| self.session(*at) == renewed.session);
            let to = to.unwrap_or_default();
            let mut renewed = renewed.clone();
            renewed.now = Default::default(); // Clear the response's timestamp, which no worker reads.
            let reply = Reply { to, renewed: Digested::new(renewed) };
            if !state.responses.contains(&reply) {
                state.responses.push(reply);
                state.responses.sort_by_key(|reply| (reply.to, reply.renewed.digest()));
            }
        }
    }

    /// Updates the ghost state (bookkeeping that only the checked properties read): when each token was granted, and
    /// how the previous lease ended.
    fn update_ghost_state(&self, state: &mut State, before: &Cluster, command: &Command, tick: u8) {
        let lease = |cluster: &Cluster| {
            cluster.machine().scopes()[&self.scope].lease.as_ref().map(|lease| lease.token)
        };
        let (old_token, new_token) = (lease(before), lease(&state.cluster));
        if old_token.is_some() && new_token != old_token {
            let released = matches!(command, Command::Release(_) | Command::EndSession(_));
            state.previous_lease_end =
                Some(if released { LeaseEnd::Released } else { LeaseEnd::Expired });
        }
        if let Some(token) = new_token.filter(|token| old_token != Some(*token)) {
            state.grants.push((token, tick));
            match state.previous_lease_end {
                Some(LeaseEnd::Expired) => self.coverage.record_reached(Fact::GrantAfterExpiry),
                Some(LeaseEnd::Released) => self.coverage.record_reached(Fact::GrantAfterRelease),
                None => {}
            }
        }
    }

    fn command(&self, request: &Request) -> Command {
        let session = self.session(request.from());
        match request {
            Request::Open(_) => setup::open_session(session, setup::regions()[0].clone()),
            Request::Renew { seq, sealed, .. } => {
                let report = ScopeReport {
                    highest: sealed.unwrap_or_default(),
                    sealed: sealed.map(|token| Sealed { token, end: Position::START }),
                    ..ScopeReport::default()
                };
                Command::Renew(Renew { session, seq: *seq, report: setup::worker_report(report) })
            }
            Request::Release { token, .. } => Command::Release(Release {
                session,
                scope: self.scope.clone(),
                token: *token,
                end: Position::START,
                keep_for: None,
            }),
            Request::End(_) => Command::EndSession(EndSession { session }),
        }
    }

    /// Returns the token at which the process's directive tells it to seal its sink, if any.
    fn token_to_seal(&self, cluster: &Cluster, process: usize) -> Option<Token> {
        let directives =
            directive::directives_for_session(cluster.machine(), &self.session(process));
        directives.into_iter().find_map(|directive| match directive.want {
            Want::Seal { token } => Some(token),
            _ => None,
        })
    }

    fn renew(&self, state: &mut State, from: usize) {
        let sealed = self.token_to_seal(&state.cluster, from);
        let process = &mut state.processes[from];
        let Some(leases) = &process.leases else { return };
        let now = boot_ns(process.clock_rate, state.tick);
        let mut next = HeldLeases::clone(leases);
        let seq = next.begin_attempt(now);
        if self.has_mutant(Mutant::RetryResetsTime) {
            match &process.leases_before_renewal {
                Some(unsent) if process.outstanding_renewal.is_some() => {
                    next = HeldLeases::clone(unsent);
                    next.begin_attempt(now);
                }
                _ => process.leases_before_renewal = Some(leases.clone()),
            }
        }
        if !self.has_mutant(Mutant::DeadlineFromResponse) {
            process.leases = Some(Digested::new(next));
        }
        process.outstanding_renewal = Some(seq);
        state.requests.insert(Request::Renew { from, seq, sealed });
    }

    fn handle_response(&self, state: &mut State, reply: &Reply, to: usize) {
        let process = &mut state.processes[to];
        let Some(leases) = &process.leases else {
            if process.is_opening_session && reply.to == to && reply.renewed.seq == 0 {
                process.is_opening_session = false;
                let leases = HeldLeases::new(clock::timing(self.mutant), &reply.renewed);
                process.leases = Some(Digested::new(leases));
            }
            return;
        };
        let mut leases = HeldLeases::clone(leases);
        let mut renewed = Renewed::clone(&reply.renewed);
        if self.has_mutant(Mutant::ResponseMatchedBySeq) {
            renewed.cluster = leases.cluster();
            renewed.session = leases.session().clone();
        }
        if self.has_mutant(Mutant::DeadlineFromResponse) {
            leases.begin_attempt(boot_ns(process.clock_rate, state.tick));
        }
        if self.has_mutant(Mutant::LateResponseRevivesLease) {
            for lease in &renewed.extended {
                leases.undo_relinquish(&lease.scope, lease.token);
            }
        }
        if leases.apply_response(&renewed) {
            process.outstanding_renewal = None;
            process.leases_before_renewal = None;
            process.leases = Some(Digested::new(leases));
        }
    }

    /// Returns the token under which the process would act now, if any.
    fn acting_token(&self, state: &State, process: usize) -> Option<Token> {
        let process = &state.processes[process];
        let leases = process.leases.as_ref()?;
        if self.has_mutant(Mutant::ActWithoutDeadline) {
            return leases.held(&self.scope).map(|held| held.token);
        }
        leases.may_act(&self.scope, boot_ns(process.clock_rate, state.tick))
    }

    fn timestamp_offset_ms(&self, leader: &Leader, proposal: &Proposal) -> i64 {
        let renewal = matches!(proposal, Proposal::Request(Request::Renew { .. }));
        let early = self.has_mutant(Mutant::StampBeforeReceipt)
            && renewal
            && leader.ticks_since_clock_start > 0;
        leader.offset_ms - if early { leader.rate.ms_per_tick().cast_signed() } else { 0 }
    }

    fn append(&self, state: &mut State, proposal: Proposal) {
        let Some(leader) = &state.leader else { return };
        let stamped = PendingEntry {
            offset_ms: self.timestamp_offset_ms(leader, &proposal),
            tick: state.tick,
            proposal,
        };
        state.uncommitted_entries.push(stamped);
    }

    fn commit(&self, state: &mut State) {
        if state.uncommitted_entries.is_empty() {
            return;
        }
        let entry = state.uncommitted_entries.remove(0);
        let (actor, command) = match &entry.proposal {
            Proposal::Request(request) => (self.actor(request.from()), self.command(request)),
            Proposal::Controller(command) => (Actor::Controller, Command::clone(command)),
            Proposal::Tick => (Actor::Node(1), Command::Tick),
        };
        self.apply(state, entry.offset_ms, &actor, &command, entry.tick);
    }

    /// Installs a new leader, which commits all surviving entries and then starts its clock at the state machine's
    /// time.
    fn elect_leader(&self, state: &mut State, rate: Rate, again: bool) {
        while !state.uncommitted_entries.is_empty() {
            self.commit(state);
        }
        let mut offset_ms = 0;
        if self.has_mutant(Mutant::ClockBeforeBase) {
            offset_ms = i64::from(state.tick) * rate.ms_per_tick().cast_signed();
        }
        if let Some(old) = state.first_leader_offset_ms.filter(|_| again) {
            offset_ms = old;
        }
        state.leader = Some(Leader { offset_ms, rate, ticks_since_clock_start: 0 });
    }

    fn restore(&self, state: &mut State) {
        self.coverage.record_reached(Fact::Restore);
        state.cluster = setup::restored(&self.snapshot);
        state.uncommitted_entries.clear();
        state.grants.clear(); // The processes keep their old leases, so those are still checked against new grants.
        state.previous_lease_end = None;
        state.wait_after_restore_ms = match self.has_mutant(Mutant::RestoreGrantsAtOnce) {
            true => 0,
            false => clock::timing(self.mutant).expiry().0,
        };
        let rate = state.leader.map_or(Rate::Fast, |leader| leader.rate);
        state.leader = Some(Leader::new(rate));
    }

    /// Drops responses that no worker can accept any more, which is equivalent to losing them.
    fn drop_stale_responses(&self, state: &mut State) {
        if self.has_mutant(Mutant::ResponseMatchedBySeq) {
            return;
        }
        let processes = &state.processes;
        state.responses.retain(|reply| {
            let process = &processes[reply.to];
            process.outstanding_renewal == Some(reply.renewed.seq)
                || (process.is_opening_session && reply.renewed.seq == 0)
        });
    }
}
