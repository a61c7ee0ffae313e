//! The lease model: one scope, holders with slow clocks, and leaders with slow or fast clocks.
//!
//! The state machine, held leases, step runner and directives are production code. The environment advances true time
//! in ticks, and loses, delays, duplicates and reorders messages. A leader change may lose uncommitted entries and
//! re-anchors LogTime. A second process may start with the holder's identity, leases may be released, and a snapshot
//! older than the grant may be restored.
//!
//! There is one region, so the lease moves only by regrant. Approvals and sinks have their own models.

mod explore;
mod trace;

pub use trace::short;

use crate::clock::{self, Rate, boot_ns};
use crate::cluster::{Ahead, Applier, Cluster};
use crate::digest::Digested;
use crate::facts::{Fact, Facts};
use crate::mutants::Mutant;
use crate::setup;
use cryptorun_core::controller::directive::{self, Want};
use cryptorun_core::model::command::{
    Command, EndSession, OpenSession, Outcome, Release, Renew, Renewed,
};
use cryptorun_core::model::held_leases::HeldLeases;
use cryptorun_core::model::report::{ScopeReport, Sealed, WorkerReport};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::session::{SessionKey, WorkerAddresses};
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
    /// Whether the second process with the holder's identity may open a session.
    pub reopens: bool,
    pub leaders: u8,
    /// Maximum number of entries that are stamped but not yet committed.
    pub uncommitted: usize,
    /// Number of duplicated requests and retried renewals.
    pub repeats: u8,
    /// Number of lease releases and session ends.
    pub given: u8,
    /// Number of restores from the snapshot.
    pub restores: u8,
    /// Clock rates that a leader may have.
    pub leader_rates: Vec<Rate>,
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
    /// The LogTime offset that the first leader would have if it had kept its clock anchor. Used only by a mutant.
    pub old_anchor: Option<i64>,
    pub pending: Vec<Stamped>,
    pub requests: BTreeSet<Request>,
    pub answers: Vec<Reply>,
    pub processes: [Process; 3],
    /// Tokens granted so far, with the tick of the grant's stamp.
    pub grants: Vec<(Token, u8)>,
    /// How the previous lease ended.
    pub ended: Option<Ended>,
    /// Milliseconds of LogTime that must still pass after a restore before the controller may grant a lease.
    pub quarantine: u64,
    pub left: Left,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Leader {
    /// The leader's LogTime minus the state machine's, in milliseconds.
    pub ahead: i64,
    pub rate: Rate,
    /// Ticks since the leader first read its clock, capped at 1.
    pub since: u8,
}

/// An uncommitted entry in the leader's log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Stamped {
    pub ahead: i64,
    pub tick: u8,
    pub what: Proposal,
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
    pub rate: Rate,
    pub opening: bool,
    pub leases: Option<Digested<HeldLeases>>,
    /// The held leases as they were before the outstanding renewal was sent. Used only by a mutant.
    pub unsent: Option<Digested<HeldLeases>>,
    /// Sequence number of the renewal that awaits a response.
    pub outstanding: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Ended {
    RanOut,
    GivenBack,
}

/// How many more times each bounded action may occur.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Left {
    pub renewals: [u8; 3],
    pub leaders: u8,
    pub repeats: u8,
    pub given: u8,
    pub restores: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A tick of true time passes.
    Pass,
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
    /// A request reaches the leader, which stamps it. With `again`, a duplicate stays in flight.
    Receive { request: Request, again: bool },
    /// The leader proposes a tick.
    ProposeTick,
    /// The controller proposes a command.
    Propose(Digested<Command>),
    /// The oldest entry is committed and applied.
    Commit,
    /// A response reaches a process.
    Answer { reply: Reply, to: usize },
    /// The leader fails. Only its first `keep` uncommitted entries survive.
    LoseLeader { keep: usize },
    /// A node becomes leader. With `again`, it is the first leader being re-elected.
    Lead { rate: Rate, again: bool },
    /// The cluster is restored from the snapshot taken before the first grant.
    Restore,
}

pub struct Lease {
    pub bounds: Bounds,
    pub mutant: Option<Mutant>,
    pub facts: Arc<Facts>,
    pub applier: Arc<Applier>,
    scope: ScopeId,
    snapshot: Cluster,
}

impl Lease {
    pub fn new(bounds: Bounds, mutant: Option<Mutant>) -> Self {
        let config = setup::one_region(clock::timing(mutant));
        let founded = setup::founded(config);
        Self {
            bounds,
            mutant,
            facts: Arc::default(),
            applier: Applier::new(mutant),
            scope: setup::warm(),
            snapshot: founded,
        }
    }

    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn session(&self, process: usize) -> SessionKey {
        let (worker, boot) = PROCESSES[process];
        SessionKey { worker: worker.into(), boot }
    }

    fn actor(&self, process: usize) -> Actor {
        Actor::Worker(PROCESSES[process].0.to_owned())
    }

    fn apply(&self, state: &mut State, ahead: i64, actor: &Actor, command: &Command, tick: u8) {
        let before = state.cluster.clone();
        let step = self.applier.apply(&before, Ahead::both(ahead), actor, command);
        state.cluster = step.cluster;
        let moved = step.moved.cast_signed();
        state.leader.iter_mut().for_each(|leader| leader.ahead -= moved);
        state.old_anchor.iter_mut().for_each(|ahead| *ahead -= moved);
        state.pending.iter_mut().for_each(|entry| entry.ahead -= moved);
        state.quarantine = state.quarantine.saturating_sub(step.moved);
        self.watch(state, &before, command, tick);
        if let Ok(Outcome::Renewed(renewed)) = &*step.answer {
            let to = PROCESSES
                .iter()
                .position(|(worker, boot)| {
                    renewed.session.worker == *worker && renewed.session.boot == *boot
                })
                .unwrap_or_default();
            let mut renewed = renewed.clone();
            renewed.now = Default::default(); // Informational only; no worker reads it.
            let reply = Reply { to, renewed: Digested::new(renewed) };
            if !state.answers.contains(&reply) {
                state.answers.push(reply);
                state.answers.sort_by_key(|reply| (reply.to, reply.renewed.digest()));
            }
        }
    }

    /// Updates the ghost state that the properties read: when each token was granted, and how the previous lease ended.
    fn watch(&self, state: &mut State, before: &Cluster, command: &Command, tick: u8) {
        let lease = |cluster: &Cluster| {
            cluster.machine().scopes()[&self.scope].lease.as_ref().map(|lease| lease.token)
        };
        let (was, is) = (lease(before), lease(&state.cluster));
        if was.is_some() && is != was {
            let given = matches!(command, Command::Release(_) | Command::EndSession(_));
            state.ended = Some(if given { Ended::GivenBack } else { Ended::RanOut });
        }
        if let Some(token) = is.filter(|token| was != Some(*token)) {
            state.grants.push((token, tick));
            match state.ended {
                Some(Ended::RanOut) => self.facts.reached(Fact::GrantAfterRunOut),
                Some(Ended::GivenBack) => self.facts.reached(Fact::GrantAfterGivingBack),
                None => {}
            }
        }
    }

    fn command(&self, request: &Request) -> Command {
        let session = self.session(request.from());
        match request {
            Request::Open(_) => Command::OpenSession(OpenSession {
                session,
                region: setup::regions()[0].clone(),
                addresses: WorkerAddresses::default(),
            }),
            Request::Renew { seq, sealed, .. } => {
                let report = ScopeReport {
                    highest: sealed.unwrap_or_default(),
                    sealed: sealed.map(|token| Sealed { token, end: Position::START }),
                    ..ScopeReport::default()
                };
                let scopes = [(self.scope.clone(), report)].into();
                let report = WorkerReport { scopes, ..WorkerReport::default() };
                Command::Renew(Renew { session, seq: *seq, report })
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

    /// Returns the token at which the process's directive tells it to seal, if any.
    fn to_seal(&self, cluster: &Cluster, process: usize) -> Option<Token> {
        directive::for_session(cluster.machine(), &self.session(process)).into_iter().find_map(
            |directive| match directive.want {
                Want::Seal { token } => Some(token),
                _ => None,
            },
        )
    }

    fn renew(&self, state: &mut State, from: usize) {
        let sealed = self.to_seal(&state.cluster, from);
        let process = &mut state.processes[from];
        let Some(leases) = &process.leases else { return };
        let now = boot_ns(process.rate, state.tick);
        let mut next = HeldLeases::clone(leases);
        let seq = next.attempt(now);
        if self.is(Mutant::RetryResetsTime) {
            match &process.unsent {
                Some(unsent) if process.outstanding.is_some() => {
                    next = HeldLeases::clone(unsent);
                    next.attempt(now);
                }
                _ => process.unsent = Some(leases.clone()),
            }
        }
        if !self.is(Mutant::DeadlineFromAnswer) {
            process.leases = Some(Digested::new(next));
        }
        process.outstanding = Some(seq);
        state.requests.insert(Request::Renew { from, seq, sealed });
    }

    fn answered(&self, state: &mut State, reply: &Reply, to: usize) {
        let process = &mut state.processes[to];
        let Some(leases) = &process.leases else {
            if process.opening && reply.to == to && reply.renewed.seq == 0 {
                process.opening = false;
                let leases = HeldLeases::new(clock::timing(self.mutant), &reply.renewed);
                process.leases = Some(Digested::new(leases));
            }
            return;
        };
        let mut leases = HeldLeases::clone(leases);
        let mut renewed = Renewed::clone(&reply.renewed);
        if self.is(Mutant::AnswerBySeqAlone) {
            renewed.cluster = leases.cluster();
            renewed.session = leases.session().clone();
        }
        if self.is(Mutant::DeadlineFromAnswer) {
            leases.attempt(boot_ns(process.rate, state.tick));
        }
        if self.is(Mutant::LateAnswerRevives) {
            for lease in &renewed.extended {
                leases.refused(&lease.scope, lease.token);
            }
        }
        if leases.answered(&renewed) {
            process.outstanding = None;
            process.unsent = None;
            process.leases = Some(Digested::new(leases));
        }
    }

    /// Returns the token under which the process would act now, if any.
    fn acts(&self, state: &State, process: usize) -> Option<Token> {
        let process = &state.processes[process];
        let leases = process.leases.as_ref()?;
        if self.is(Mutant::ActWithoutDeadline) {
            return leases.held(&self.scope).map(|held| held.token);
        }
        leases.may_act(&self.scope, boot_ns(process.rate, state.tick))
    }

    fn stamp(&self, leader: &Leader, what: &Proposal) -> i64 {
        let renewal = matches!(what, Proposal::Request(Request::Renew { .. }));
        let early = self.is(Mutant::StampBeforeReceipt) && renewal && leader.since > 0;
        leader.ahead - if early { leader.rate.ms().cast_signed() } else { 0 }
    }

    fn append(&self, state: &mut State, what: Proposal) {
        let Some(leader) = &state.leader else { return };
        let stamped = Stamped { ahead: self.stamp(leader, &what), tick: state.tick, what };
        state.pending.push(stamped);
    }

    fn commit(&self, state: &mut State) {
        if state.pending.is_empty() {
            return;
        }
        let entry = state.pending.remove(0);
        let (actor, command) = match &entry.what {
            Proposal::Request(request) => (self.actor(request.from()), self.command(request)),
            Proposal::Controller(command) => (Actor::Controller, Command::clone(command)),
            Proposal::Tick => (Actor::Node(1), Command::Tick),
        };
        self.apply(state, entry.ahead, &actor, &command, entry.tick);
    }

    /// Installs a new leader, which commits all surviving entries before it anchors its clock.
    fn lead(&self, state: &mut State, rate: Rate, again: bool) {
        while !state.pending.is_empty() {
            self.commit(state);
        }
        let mut ahead = 0;
        if self.is(Mutant::ClockBeforeBase) {
            ahead = i64::from(state.tick) * rate.ms().cast_signed();
        }
        if let Some(old) = state.old_anchor.filter(|_| again) {
            ahead = old;
        }
        state.leader = Some(Leader { ahead, rate, since: 0 });
    }

    fn restore(&self, state: &mut State) {
        self.facts.reached(Fact::Restore);
        state.cluster = setup::restored(&self.snapshot);
        state.pending.clear();
        state.grants.clear(); // Leases from before the restore are still checked against new grants.
        state.ended = None;
        state.quarantine = match self.is(Mutant::RestoreGrantsAtOnce) {
            true => 0,
            false => clock::timing(self.mutant).expiry().0,
        };
        let rate = state.leader.map_or(Rate::Fast, |leader| leader.rate);
        state.leader = Some(Leader { ahead: 0, rate, since: 0 });
    }

    /// Drops responses that no worker can accept any more, which is equivalent to losing them.
    fn forget_stale(&self, state: &mut State) {
        if self.is(Mutant::AnswerBySeqAlone) {
            return;
        }
        let processes = &state.processes;
        state.answers.retain(|reply| {
            let process = &processes[reply.to];
            process.outstanding == Some(reply.renewed.seq)
                || (process.opening && reply.renewed.seq == 0)
        });
    }
}
