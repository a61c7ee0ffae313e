//! The sink model: checks fencing and promotions across three regions with one sink each, without relying on clocks.
//!
//! The state machine, held leases, step runner and directives are production code. Workers and sinks are modelled: they
//! follow directives and implement the fencing contract in `docs/safety.md`. Worker clocks never advance, so a process
//! may consider its lease valid indefinitely. The properties therefore hold under any clock drift or process pause.
//!
//! Only LogTime advances, in turns of half the lease expiry time. Each worker that is not silent renews once per turn.

mod explore;
mod trace;
mod worker;

use crate::cluster::{Applier, Cluster, RenewalNumbers, Step, TimeOffset};
use crate::digest::Digested;
use crate::facts::{CoverageCounts, Fact};
use crate::mutants::Mutant;
use crate::setup;
use cryptorun_core::model::command::{
    Command, EndSession, Handover, Outcome, Release, Renewed, Report,
};
use cryptorun_core::model::config::Limits;
use cryptorun_core::model::held_leases::HeldLeases;
use cryptorun_core::model::promotion::{Kind, PromotionId};
use cryptorun_core::model::report::{RegionReport, ScopeReport, Sealed, WorkerReport};
use cryptorun_core::model::scope::{Epoch, Mode, Scope, ScopeId, SinkRole};
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::link_stats::Path;
use cryptorun_core::types::position::{Hash as RecordHash, Position};
use cryptorun_core::types::time::{Millis, Profile, Timing, WallTime};
use cryptorun_core::types::token::Token;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// Limits on the exploration. Within them, actions can occur in any order.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// Number of data records that primaries may write, not counting the record that opens each epoch.
    pub writes: u8,
    /// Number of turns, each of which advances the log's clock by about half the lease expiry time. A lease expires
    /// after two turns without renewal.
    pub turns: u8,
    /// Number of times a worker may go silent: its renewals are lost, but its replication streams keep working.
    pub silences: u8,
    /// Indexes of the workers that may go silent.
    pub may_be_silent: Vec<usize>,
    /// Number of times a silent worker may reconnect.
    pub reconnects: u8,
    /// Number of worker crashes. Data on disk survives a crash.
    pub crashes: u8,
    /// Indexes of the workers that may crash.
    pub may_crash: Vec<usize>,
    /// Number of times a holder may stop cleanly: it writes a barrier, releases its lease and ends its session.
    pub stops: u8,
    /// Number of times the first holder may restart from a disk that lacks its last record.
    pub lost_records: u8,
    /// Number of times a sink's disk may hang. Its worker then reports the copy as excluded, until the disk recovers.
    pub hangs: u8,
    /// Indexes of the sinks whose disks may hang.
    pub may_hang: Vec<usize>,
    /// Number of failovers that a user may request, to the first region (in place) or to the second.
    pub failovers: u8,
    /// Number of switchovers to the second region that a user may request.
    pub switchovers: u8,
    /// Number of times that a holder which has stopped writing for a switchover may time out and resume writing.
    pub resumes: u8,
    /// Number of renewal responses that may be delayed.
    pub delayed_responses: u8,
    /// Determines whether the controller may fail the scope over automatically.
    pub mode: Mode,
    /// Whether workers report changes and the controller acts immediately, as they do when no message is lost. If
    /// false, each report and proposal can be delayed arbitrarily.
    pub reacts_immediately: bool,
}

/// The maximum number of iterations of `run_until_stable`. It exceeds the number of steps in a promotion.
const MAX_SETTLE_ROUNDS: usize = 40;

/// How far one turn advances the log's clock: slightly more than half the lease expiry time, so that two turns without
/// a renewal end a session.
const TURN_MS: u64 = 20_300;

/// How long a holder that stops asks the cluster to keep the scope for its return.
const KEEP_AFTER_STOP: Millis = Millis::secs(60);

fn timing() -> Timing {
    Timing { ttl: Millis(40_000), ..Timing::of(Profile::Wan) }
}

fn limits() -> Limits {
    Limits {
        report_fresh: Millis(41_000),
        detection: Millis(20_000),
        cooldown: Millis::ZERO,
        daily_budget: 100,
        regrant_window: Millis::ZERO,
        ..Limits::default()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub cluster: Cluster,
    pub sites: [Site; 3],
    /// Id of the next data record.
    pub next_record_id: u8,
    /// Tokens whose handover the state machine has accepted.
    pub handed_over_tokens: Vec<Token>,
    /// Whether a promotion was granted while the new holder lacked records of a sealed sink.
    pub lost_sealed_records: bool,
    /// Whether a promotion was granted while fewer than two sinks rejected the old token.
    pub granted_without_fence: bool,
    /// The end of the log at which the last holder left the scope to any worker of its region, until the next grant.
    pub released_end: Option<u64>,
    /// Whether a grant without approval started before `released_end`.
    pub lost_released_records: bool,
    pub budget: ActionBudget,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ActionBudget {
    pub writes: u8,
    pub turns: u8,
    pub silences: u8,
    pub reconnects: u8,
    pub crashes: u8,
    pub stops: u8,
    pub lost_records: u8,
    pub hangs: u8,
    pub failovers: u8,
    pub switchovers: u8,
    pub resumes: u8,
    pub delayed_responses: u8,
}

/// A worker and its sink.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Site {
    pub boot_id: u8,
    pub silent: bool,
    /// Whether the disk hangs, so that the sink neither writes nor seals.
    pub is_hung: bool,
    pub leases: Option<Digested<HeldLeases>>,
    /// A delayed renewal response that is still in flight.
    pub delayed_response: Option<Digested<Renewed>>,
    /// The token under which the worker writes as primary.
    pub primary_token: Option<Token>,
    /// The promotion for which the worker has stopped writing, and the position of the barrier record that marks where
    /// it stopped.
    pub drained: Option<(PromotionId, Position)>,
    /// The promotion for which this worker stopped writing, timed out and resumed. The worker does not stop for that
    /// promotion again.
    pub abandoned_drain: Option<PromotionId>,
    /// The index of the upstream site and the token under which this site replicates.
    pub upstream: Option<(usize, Token)>,
    /// A handover request in flight to the cluster.
    pub handover: Option<(PromotionId, Token, Position)>,
    pub write_in_flight: Option<Write>,
    pub sink: Sink,
}

/// A write in flight to a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    /// The fencing token presented to the sink.
    pub presented_token: Token,
    pub record: Record,
    /// Whether the write has passed the sink's token check.
    pub checked: bool,
    /// Whether the record is replicated from another sink.
    pub replicated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    pub token: Token,
    pub kind: RecordKind,
    /// The token that the writer held when it started to write the record.
    pub writer_token: Token,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecordKind {
    Opening,
    Data(u8),
    Barrier,
    Reopen,
}

/// A sink's durable state, plus two bookkeeping fields that only the invariant checks use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Sink {
    pub chain: Vec<Record>,
    /// The highest token that the sink has been presented with or sealed at.
    pub highest_token: Token,
    /// The token and chain length reported by the last seal.
    pub last_seal: Option<(Token, usize)>,
    /// The highest token below which the sink has ever promised to reject writes. Only the invariant checks use this
    /// field.
    pub highest_token_ever: Token,
    /// Whether the sink accepted a write with a token below `highest_token_ever`. Only the invariant checks use this
    /// field.
    pub fence_violated: bool,
}

impl Sink {
    pub fn end(&self) -> Position {
        position(&self.chain)
    }

    fn raise_token(&mut self, token: Token) {
        self.highest_token = self.highest_token.max(token);
        self.highest_token_ever = self.highest_token_ever.max(self.highest_token);
    }

    fn ends_with_barrier(&self, token: Token) -> bool {
        let is_barrier = |last: &Record| last.kind == RecordKind::Barrier && last.token == token;
        self.chain.last().is_some_and(is_barrier)
    }
}

/// Returns the end position of a sink's chain of records: the chain's length and a hash of its records.
pub fn position(chain: &[Record]) -> Position {
    if chain.is_empty() {
        return Position::START;
    }
    let mut hasher = DefaultHasher::new();
    chain.hash(&mut hasher);
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&hasher.finish().to_le_bytes());
    Position { seq: chain.len() as u64, hash: RecordHash(bytes) }
}

pub struct SinkModel {
    pub bounds: Bounds,
    pub mutant: Option<Mutant>,
    pub coverage: Arc<CoverageCounts>,
    pub applier: Arc<Applier>,
    scope: ScopeId,
}

impl SinkModel {
    pub fn new(bounds: Bounds, mutant: Option<Mutant>) -> Self {
        let (applier, coverage) = Applier::new(mutant, RenewalNumbers::Capped);
        Self { bounds, mutant, coverage, applier, scope: setup::warm_scope() }
    }

    fn has_mutant(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn scope<'a>(&self, cluster: &'a Cluster) -> &'a Scope {
        &cluster.machine().scopes()[&self.scope]
    }

    fn session(&self, at: usize, boot: u8) -> SessionKey {
        SessionKey { worker: setup::regions()[at].0.clone(), boot: u64::from(boot) }
    }

    fn worker(at: usize) -> Actor {
        Actor::Worker(setup::regions()[at].to_string())
    }

    fn apply(&self, state: &mut State, ms: u64, actor: &Actor, command: &Command) -> Step {
        let before = state.cluster.clone();
        let ahead = TimeOffset::on_both_clocks(ms.cast_signed());
        let step = self.applier.apply(&before, ahead, actor, command);
        state.cluster = step.cluster.clone();
        self.update_ghost_state(state, &before, command, step.outcome.is_ok());
        step
    }

    /// Updates the coverage counters and the bookkeeping for the invariant checks after an entry is applied, including
    /// whether a grant lost records of a sealed sink.
    fn update_ghost_state(
        &self,
        state: &mut State,
        before: &Cluster,
        command: &Command,
        accepted: bool,
    ) {
        let (old_scope, new_scope) = (self.scope(before), self.scope(&state.cluster));
        if let (Command::Handover(handover), true) = (command, accepted) {
            state.handed_over_tokens.push(handover.token);
        }
        if let (Command::Release(release), true) = (command, accepted) {
            state.released_end = release.keep_for.is_none().then_some(release.end.seq);
        }
        let granted = new_scope.history.len() > old_scope.history.len();
        if let (true, Some(reservation), Some(epoch)) =
            (granted, &old_scope.reservation, new_scope.epoch())
        {
            let winner = setup::regions().iter().position(|r| *r == epoch.region).unwrap_or(0);
            let chain = &state.sites[winner].sink.chain;
            let behind = setup::regions()
                .iter()
                .zip(&state.sites)
                .filter(|(region, _)| reservation.sealed.contains_key(*region))
                .any(|(_, site)| !chain.starts_with(&site.sink.chain));
            state.lost_sealed_records |= behind && reservation.promotion.is_some();
            let fenced = state.sites.iter().filter(|it| it.sink.highest_token_ever >= epoch.token);
            state.granted_without_fence |= fenced.count() < 2 && reservation.promotion.is_some();
            let is_short = state.released_end.take().is_some_and(|end| epoch.start.seq < end);
            state.lost_released_records |= is_short && reservation.promotion.is_none();
            self.record_grant_coverage(epoch, old_scope, state);
        }
        let lease = new_scope.lease.as_ref();
        if lease.is_some_and(|lease| lease.withheld_why.is_some()) {
            self.coverage.record_reached(Fact::RenewalWithheld);
        }
    }

    fn record_grant_coverage(&self, epoch: &Epoch, old_scope: &Scope, state: &State) {
        let promotion =
            epoch.promotion.and_then(|id| state.cluster.machine().promotions().get(&id));
        match promotion.map(|promotion| promotion.kind) {
            None if !old_scope.history.is_empty() => self.coverage.record_reached(Fact::Regrant),
            None => {}
            Some(Kind::Switchover) => self.coverage.record_reached(Fact::SwitchoverGranted),
            Some(Kind::Failover | Kind::Emergency) => {
                self.coverage.record_reached(Fact::FailoverGranted);
                if old_scope.reservation.as_ref().is_some_and(|r| !r.unsealed.is_empty()) {
                    self.coverage.record_reached(Fact::GrantWithUnsealedSink);
                }
            }
        }
    }

    /// Returns the report that the site's worker sends with a renewal.
    fn worker_report(&self, site: &Site) -> WorkerReport {
        let sink = &site.sink;
        let opened = sink.chain.iter().any(|record| Some(record.token) == site.primary_token);
        let mut report = ScopeReport {
            role: if site.primary_token.is_some() { SinkRole::Primary } else { SinkRole::Replica },
            token: site.primary_token.or(site.upstream.map(|(_, token)| token)).unwrap_or_default(),
            highest: sink.highest_token,
            end: sink.end(),
            rows: sink.chain.len() as u64,
            sealed_at: setup::last_record_time(sink.chain.len() as u64),
            sealed: sink.last_seal.map(|(token, len)| Sealed {
                token,
                end: position(&sink.chain[..len.min(sink.chain.len())]),
            }),
            barrier: site.drained.map(|(_, barrier)| barrier),
            first_visible: (site.primary_token.is_some() && opened).then_some(WallTime(0)),
            ..ScopeReport::default()
        };
        if site.is_hung {
            setup::set_read_only(&mut report);
            report.is_excluded = true;
        }
        setup::worker_report(report)
    }

    /// Applies a renewal `ms` after the state machine's current time. Delivers the response immediately unless `late`
    /// is set.
    fn renew(&self, state: &mut State, at: usize, ms: u64, late: bool) {
        let site = &state.sites[at];
        let Some(leases) = &site.leases else { return };
        let renew = setup::next_renewal(&state.cluster, leases.session(), self.worker_report(site));
        let step = self.apply(state, ms, &Self::worker(at), &renew);
        let site = &mut state.sites[at];
        match &*step.outcome {
            Ok(Outcome::Renewed(renewed)) if late => {
                let renewed = Renewed { now: Default::default(), ..renewed.clone() };
                site.delayed_response = Some(Digested::new(renewed));
            }
            Ok(Outcome::Renewed(renewed)) => self.handle_response(site, renewed),
            // The rejection is permanent: the session is over, and the worker must open a new one.
            _ => Self::close_session(site),
        }
    }

    fn handle_response(&self, site: &mut Site, renewed: &Renewed) {
        site.delayed_response = None; // A worker accepts only the first response.
        if let Some(leases) = &mut site.leases {
            setup::apply_response(leases, renewed);
        }
    }

    /// Drops the worker's session state and leases. A write already in flight to the sink continues.
    fn close_session(site: &mut Site) {
        site.leases = None;
        site.delayed_response = None;
        site.primary_token = None;
        site.drained = None;
        site.abandoned_drain = None;
        site.handover = None;
    }

    fn open_session(&self, state: &mut State, at: usize) {
        let boot = state.sites[at].boot_id + 1;
        state.sites[at].boot_id = boot;
        let open = setup::open_session(self.session(at, boot), setup::regions()[at].clone());
        let step = self.apply(state, 0, &Self::worker(at), &open);
        if let Ok(Outcome::Renewed(renewed)) = &*step.outcome {
            state.sites[at].leases = Some(Digested::new(HeldLeases::new(timing(), renewed)));
        }
    }

    /// Returns the token under which the worker believes that it may write. The worker's clock never advances.
    fn believed_token(&self, site: &Site) -> Option<Token> {
        site.leases.as_ref()?.may_act(&self.scope, 0)
    }

    /// Advances the log's clock by one turn (half the lease expiry time). Workers that are not silent renew, nodes send
    /// their reports, and the leader proposes a `Tick`.
    fn advance_one_turn(&self, state: &mut State) {
        let mut ms = TURN_MS;
        for at in 0..state.sites.len() {
            if !state.sites[at].silent && state.sites[at].leases.is_some() {
                self.renew(state, at, ms, false);
                ms = 0;
            }
        }
        for (at, region) in setup::regions().iter().enumerate() {
            let mut report = RegionReport::default();
            for other in setup::regions().iter().filter(|other| *other != region) {
                report.control.insert(other.clone(), Path::up(1));
                report.data.insert(other.clone(), Path::up(1));
            }
            let command = Command::Report(Report { region: region.clone(), report });
            self.apply(state, ms, &Actor::Node(at as u64 + 1), &command);
            ms = 0;
        }
        self.apply(state, 0, &Actor::Node(1), &Command::Tick);
    }

    /// Releases the lease. The release is applied immediately, or lost if the worker is silent.
    fn release(&self, state: &mut State, at: usize, token: Token, keep_for: Option<Millis>) {
        let site = &state.sites[at];
        let Some(leases) = &site.leases else { return };
        let release = Command::Release(Release {
            session: leases.session().clone(),
            scope: self.scope.clone(),
            token,
            end: site.sink.end(),
            keep_for,
        });
        if !site.silent {
            self.apply(state, 0, &Self::worker(at), &release);
        }
    }

    /// Applies pending worker reports and controller proposals until the cluster stops changing.
    fn run_until_stable(&self, state: &mut State) {
        for _ in 0..MAX_SETTLE_ROUNDS {
            let before = state.cluster.clone();
            for at in 0..state.sites.len() {
                let site = &state.sites[at];
                if !site.silent && site.delayed_response.is_none() && site.leases.is_some() {
                    let session = before.machine().sessions().get(&self.session(at, site.boot_id));
                    if session.is_none_or(|session| session.report != self.worker_report(site)) {
                        self.renew(state, at, 0, false);
                    }
                }
            }
            for command in state.cluster.clone().controller_proposals() {
                self.apply(state, 0, &Actor::Controller, command);
            }
            if state.cluster == before {
                return;
            }
        }
    }

    /// Applies the worker's pending handover to the state machine.
    fn hand_over(&self, state: &mut State, at: usize) {
        let site = &mut state.sites[at];
        let (Some(leases), Some((promotion, token, end))) = (&site.leases, site.handover.take())
        else {
            return;
        };
        let session = leases.session().clone();
        let handover = Command::Handover(Handover { session, promotion, token, end });
        let step = self.apply(state, 0, &Self::worker(at), &handover);
        if let (Err(_), Some(leases)) = (&*step.outcome, &mut state.sites[at].leases) {
            leases.update(|it| it.undo_relinquish(&self.scope, token));
        }
    }
}

/// Returns the last sequence number that is valid under `token`: the start of the first later epoch.
pub fn last_valid_seq(history: &[Epoch], token: Token) -> u64 {
    history.iter().find(|epoch| epoch.token > token).map_or(u64::MAX, |epoch| epoch.start.seq)
}
