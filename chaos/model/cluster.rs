//! The cluster's part of a model state: the production [`Machine`] in a canonical form.
//!
//! Each entry goes through [`Machine::apply`]. The result is canonicalized, so that histories with the same future
//! behaviour become one state:
//! 1. Times are shifted so that `now` is always [`NOW`]. This is sound because `apply`, `due_commands` and directives
//!    use only time differences.
//! 2. Every entry has log index 1, so `rev` is constant. Workers use `rev` only to choose between two directives, and
//!    the model's workers always read the current directive.
//! 3. Informational data is dropped: the audit log and its head, step notes, end reasons, evidence, measurements, times
//!    of past epochs, regrants outside their window, and other times that no longer affect a decision.
//!
//! `tests::canonical_machines_behave_alike` verifies this with random walks that compare the responses, proposals and
//! canonical forms of a full and a canonical state machine after each entry.
//!
//! The models without clocks also drop the count of a session's renewals ([`RenewalNumbers::Capped`]).
//!
//! Results of applying entries are cached, because the environment has far more states than the state machine.

use crate::digest::{Digested, digest_of_encoding};
use crate::facts::CoverageCounts;
use crate::mutants::Mutant;
use crate::transitions;
use cryptorun_core::controller::steps;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{Command, Entry, Outcome};
use cryptorun_core::model::promotion::{Promotion, PromotionOutcome as Ended, State, StepState};
use cryptorun_core::model::record::{Clock, Record};
use cryptorun_core::model::scope::{KeptUntil, Phase, Scope};
use cryptorun_core::model::session::Session;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Hash as Digest;
use cryptorun_core::types::region::Link;
use cryptorun_core::types::time::{LogTime, Millis, Stamp, WallTime};
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// The current time of every canonical state machine. It is large, so that shifting a state's times to match it never
/// clamps an earlier time to zero.
pub const NOW: Stamp = Stamp { log: LogTime(1 << 40), wall: WallTime(1 << 41) };

/// A state machine in canonical form (times normalized, informational data dropped), with the commands that its
/// controller would propose, computed on first use.
#[derive(Debug)]
pub struct CanonicalMachine {
    machine: Machine,
    proposals: OnceLock<Vec<Digested<Command>>>,
}

/// A shared state machine in canonical form.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster(Digested<CanonicalMachine>);

impl Cluster {
    pub fn new(machine: &Machine) -> Self {
        let node = CanonicalMachine { machine: canonical(machine), proposals: OnceLock::new() };
        // The digest omits the configuration, which is the same in every state of a model.
        let machine = &node.machine;
        let cluster = machine.cluster().map(|cluster| cluster.id);
        let (sessions, scopes) = (machine.sessions(), machine.scopes());
        let digest = digest_of_encoding(&(
            cluster,
            sessions,
            scopes,
            machine.promotions(),
            machine.regions(),
        ));
        Self(Digested::with_digest(digest, node))
    }

    pub fn machine(&self) -> &Machine {
        &self.0.machine
    }

    /// Returns the commands that [`steps::due_commands`] would propose.
    pub fn controller_proposals(&self) -> &[Digested<Command>] {
        self.0.proposals.get_or_init(|| {
            steps::due_commands(&self.0.machine).into_iter().map(Digested::new).collect()
        })
    }
}

/// The result of applying one entry.
#[derive(Clone, Debug)]
pub struct Step {
    pub cluster: Cluster,
    /// The entry's outcome. If the entry was rejected, only the kind of error is kept, since the rest is human-readable
    /// text.
    pub outcome: Arc<Result<Outcome, &'static str>>,
    /// How many milliseconds the entry advanced the log's clock (LogTime).
    pub advanced_ms: u64,
}

/// An entry's timestamp, as offsets in milliseconds from the state machine's current time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TimeOffset {
    pub log: i64,
    pub wall: i64,
}

impl TimeOffset {
    pub fn on_both_clocks(ms: i64) -> Self {
        Self { log: ms, wall: ms }
    }

    /// Returns the timestamp that lies at this offset from `now`.
    fn added_to(self, now: Stamp) -> Stamp {
        let log = LogTime(now.log.0.saturating_add_signed(self.log));
        Stamp { log, wall: WallTime(now.wall.0.saturating_add_signed(self.wall)) }
    }
}

/// How a model numbers the renewals of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalNumbers {
    /// As in production.
    Exact,
    /// The stored number never exceeds 1, so that states do not differ by their count of renewals. This is sound only
    /// if no renewal is repeated or reordered: `apply` then needs to know only whether a session has ever renewed.
    Capped,
}

/// Results by the digests of the state and the entry that produced them.
type Shard = HashMap<(u64, u64), Step>;

/// Applies entries to canonical state machines and caches the results.
#[derive(Debug)]
pub struct Applier {
    mutant: Option<Mutant>,
    renewal_numbers: RenewalNumbers,
    coverage: Arc<CoverageCounts>,
    shards: Vec<Mutex<Shard>>,
    applied_count: AtomicUsize,
}

/// Number of separately locked cache shards that the checker's threads share.
const SHARDS: usize = 64;
/// Maximum cached results per shard. A result that includes promotions takes about 60 kB.
const SHARD_CAPACITY: usize = 128;

impl Applier {
    /// Returns an applier, and the counts in which it records the situations that its entries reach.
    pub fn new(
        mutant: Option<Mutant>,
        renewal_numbers: RenewalNumbers,
    ) -> (Arc<Self>, Arc<CoverageCounts>) {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        let (counts, applied_count) = (Arc::default(), AtomicUsize::new(0));
        let coverage = Arc::clone(&counts);
        (Arc::new(Self { mutant, renewal_numbers, coverage, shards, applied_count }), counts)
    }

    /// Returns the number of entries that were applied rather than found in the cache.
    pub fn applied_count(&self) -> usize {
        self.applied_count.load(Ordering::Relaxed)
    }

    pub fn apply(
        &self,
        before: &Cluster,
        time_offset: TimeOffset,
        actor: &Actor,
        command: &Command,
    ) -> Step {
        let TimeOffset { log, wall } = time_offset;
        let key = (before.0.digest(), digest_of_encoding(&(log, wall, actor, command)));
        let shard = &self.shards[(key.0 ^ key.1) as usize % SHARDS];
        if let Some(step) = shard.lock().unwrap_or_else(PoisonError::into_inner).get(&key) {
            return step.clone();
        }
        let step = self.apply_uncached(before.machine(), time_offset, actor, command);
        let mut shard = shard.lock().unwrap_or_else(PoisonError::into_inner);
        if shard.len() >= SHARD_CAPACITY {
            shard.clear(); // Evicted results are recomputed on demand.
        }
        shard.insert(key, step.clone());
        step
    }

    fn apply_uncached(
        &self,
        before: &Machine,
        time_offset: TimeOffset,
        actor: &Actor,
        command: &Command,
    ) -> Step {
        self.applied_count.fetch_add(1, Ordering::Relaxed);
        let mut entry = entry(time_offset.added_to(NOW), actor, command);
        if let Command::Renew(renew) = entry.command {
            entry.command = before.renewal_command(renew); // As the node does that receives the request.
        }
        let mut machine = before.clone();
        let outcome = machine.apply(1, &entry).answer;
        let advanced_ms = machine.now().log.since(NOW.log).0;
        for fact in transitions::reached(before, &entry.command, outcome.is_ok(), &machine) {
            self.coverage.record_reached(fact);
        }
        if let Some(mutant) = self.mutant {
            mutant.corrupt_state(before, command, &outcome, &mut machine);
        }
        if let (Command::Renew(renew), RenewalNumbers::Capped) = (command, self.renewal_numbers)
            && let Some(session) = machine.sessions().get(&renew.session)
            && session.renew_seq > 1
        {
            machine.load(Record::Session(Session { renew_seq: 1, ..session.clone() }));
        }
        let outcome = Arc::new(outcome.map_err(|refusal| refusal.kind()));
        Step { cluster: Cluster::new(&machine), outcome, advanced_ms }
    }
}

pub fn entry(stamp: Stamp, actor: &Actor, command: &Command) -> Entry {
    Entry { stamp, actor: actor.clone(), via: None, request: None, command: command.clone() }
}

/// Offsets that move a state machine's current time to [`NOW`].
struct Shift {
    shift_log_time: i64,
    shift_wall_time: i64,
}

impl Shift {
    fn shift_log_time(&self, at: &mut LogTime) {
        at.0 = at.0.saturating_add_signed(self.shift_log_time);
    }

    fn shift_wall_time(&self, at: &mut WallTime) {
        at.0 = at.0.saturating_add_signed(self.shift_wall_time);
    }

    fn shift_stamp(&self, at: &mut Stamp) {
        self.shift_log_time(&mut at.log);
        self.shift_wall_time(&mut at.wall);
    }
}

/// Returns the canonical form of `machine`.
pub fn canonical(machine: &Machine) -> Machine {
    let now = machine.now();
    let distance = |to: u64, from: u64| to.wrapping_sub(from).cast_signed();
    let shift = Shift {
        shift_log_time: distance(NOW.log.0, now.log.0),
        shift_wall_time: distance(NOW.wall.0, now.wall.0),
    };
    let mut form = Machine::default();
    form.load(Record::Clock(Clock { now: NOW, ..machine.clock() }));
    if let Some(cluster) = machine.cluster() {
        form.load(Record::Cluster(cluster.clone()));
    }
    for region in machine.regions().values() {
        let mut region = region.clone();
        region.report.wall = WallTime::default();
        region.reported_at.iter_mut().for_each(|at| shift.shift_log_time(at));
        match &mut region.link {
            Link::Connected => {}
            Link::Isolated { since: at } | Link::Reconciling { progress: at, .. } => {
                shift.shift_log_time(at)
            }
        }
        form.load(Record::Region(region));
    }
    for session in machine.sessions().values() {
        form.load(Record::Session(canonical_session(session.clone(), machine, &shift)));
    }
    let window = machine.limits().regrant_window;
    for scope in machine.scopes().values() {
        let mut scope = scope.clone();
        scope.regrants.retain(|at| now.log.since(*at) < window);
        forget_spent_times(&mut scope, machine);
        form.load(Record::Scope(canonical_scope(scope, &shift)));
    }
    for promotion in machine.promotions().values() {
        form.load(Record::Promotion(canonical_promotion(promotion.clone(), &shift)));
    }
    form
}

/// Replaces a scope's times that no longer affect any decision with fixed ones.
fn forget_spent_times(scope: &mut Scope, machine: &Machine) {
    let now = machine.now().log;
    let ago = |span: Millis| LogTime(now.0.saturating_sub(span.0));
    let ttl = machine.timing().map(|timing| timing.ttl).unwrap_or_default();
    // A release affects only failovers, the limit on regrants, and a promotion's steps after its grant. The end of a
    // session counts as a release for one TTL after the grant.
    let can_move = scope.policy.members.len() > 1;
    let release_matters = can_move
        || machine.limits().regrant_window > Millis::ZERO
        || machine.open_promotions().any(Promotion::is_past_grant);
    if let Some(lease) = &mut scope.lease {
        lease.granted_at = if release_matters { lease.granted_at.max(ago(ttl)) } else { now };
    }
    scope.kept_until.take_if(|_| !release_matters);
    if let Some(KeptUntil::Time(until)) = &mut scope.kept_until {
        *until = ago(Millis(1)).max(*until);
    }
    if !can_move || scope.phase != Phase::Vacant {
        scope.phase_since = now; // Only the detection of a lost holder reads this time.
    }
}

/// Canonicalizes a session. Wall times inside reports are not shifted, because the model's workers report no real ones.
///
/// Of the times at which sessions were opened, only the order is kept. The exact time matters only to a worker that
/// reports a watermark, and for the wording of a duplicate's repeated refusal.
fn canonical_session(mut session: Session, machine: &Machine, shift: &Shift) -> Session {
    let earlier = machine.sessions().values().filter(|it| it.opened_at < session.opened_at);
    let is_new = session.opened_at == machine.now().log;
    session.opened_at = if is_new { NOW.log } else { LogTime(earlier.count() as u64) };
    shift.shift_log_time(&mut session.renewed_at);
    session
}

fn canonical_scope(mut scope: Scope, shift: &Shift) -> Scope {
    scope.rev = 1;
    shift.shift_log_time(&mut scope.phase_since);
    if let Some(lease) = &mut scope.lease {
        shift.shift_log_time(&mut lease.granted_at);
        lease.withheld_from.iter_mut().for_each(|at| shift.shift_log_time(at));
    }
    scope.history.iter_mut().for_each(|epoch| epoch.at = Stamp::default());
    scope.reservation.iter_mut().for_each(|reservation| shift.shift_log_time(&mut reservation.at));
    if let Some(pause) = &mut scope.pause {
        shift.shift_stamp(&mut pause.at);
        shift.shift_log_time(&mut pause.until_log);
        shift.shift_wall_time(&mut pause.until_wall);
    }
    scope.regrants.iter_mut().for_each(|at| shift.shift_log_time(at));
    if let Some(KeptUntil::Time(at)) = &mut scope.kept_until {
        shift.shift_log_time(at);
    }
    scope.last_known.iter_mut().for_each(|known| known.at = LogTime::default());
    scope
}

fn canonical_promotion(mut promotion: Promotion, shift: &Shift) -> Promotion {
    shift.shift_log_time(&mut promotion.opened.log);
    promotion.opened.wall = WallTime::default();
    if promotion.state == State::Waiting {
        shift.shift_log_time(&mut promotion.expires_log);
        shift.shift_wall_time(&mut promotion.expires_wall);
    } else {
        (promotion.expires_log, promotion.expires_wall) = Default::default();
    }
    promotion.evidence = Digest::ZERO;
    promotion.measured = Default::default();
    promotion.agreed.iter_mut().for_each(|at| *at = Stamp::default());
    promotion.approvals.values_mut().for_each(|approval| approval.at = Stamp::default());
    if let Some(at) = &mut promotion.ended {
        shift.shift_log_time(&mut at.log);
        at.wall = WallTime::default();
    }
    let running = promotion.state == State::Running;
    for record in &mut promotion.steps {
        // Only the running step needs its start time.
        record.started = record.started.filter(|_| running && record.state == StepState::Started);
        if let Some(at) = &mut record.started {
            shift.shift_log_time(&mut at.log);
            at.wall = WallTime::default();
        }
        record.ended = None;
        match &mut record.state {
            StepState::Pending | StepState::Started => {}
            StepState::Done { note } | StepState::Skipped { why: note } => *note = "".into(),
            StepState::Failed { why } => *why = "".into(),
        }
    }
    if let State::Ended(ended) = &mut promotion.state {
        match ended {
            Ended::RolledBack { why } => *why = "".into(),
            Ended::Denied { why, .. } => why.clear(),
            Ended::Void { differences } => differences.clear(),
            Ended::Done | Ended::Superseded { .. } | Ended::Cancelled { .. } | Ended::Expired => {}
        }
    }
    promotion
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup;
    use cryptorun_core::controller::directive::{self, Want};
    use cryptorun_core::model::command::{
        Approve, Cancel, CommandResult, Deny, EndSession, Release, Renew, Report,
    };
    use cryptorun_core::model::config::Limits;
    use cryptorun_core::model::promotion::Kind;
    use cryptorun_core::model::report::{RegionReport, ScopeReport, Sealed, WorkerReport};
    use cryptorun_core::model::scope::Mode;
    use cryptorun_core::model::session::SessionKey;
    use cryptorun_core::types::link_stats::Path;
    use cryptorun_core::types::position::Position;
    use cryptorun_core::types::time::{Profile, Timing};

    /// A SplitMix64 random number generator.
    struct SplitMix64(u64);

    impl SplitMix64 {
        fn below(&mut self, bound: u64) -> u64 {
            self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut z = self.0;
            z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            (z ^ (z >> 31)) % bound
        }
    }

    /// Returns a random actor and command, usually valid in the cluster's current state.
    fn random_command(rng: &mut SplitMix64, cluster: &Cluster) -> (Actor, Command) {
        let machine = cluster.machine();
        let at = rng.below(3) as usize;
        let region = setup::regions()[at].clone();
        let worker = Actor::Worker(region.to_string());
        let newest = machine.sessions().values().filter(|s| s.region == region);
        let newest = newest.max_by_key(|s| s.key.boot);
        let boot = newest.map_or(0, |s| s.key.boot) + u64::from(rng.below(8) == 0);
        let session = SessionKey { worker: region.0.clone(), boot };
        let id = machine.promotions().keys().last().copied();
        let person = Actor::Person(["ana", "ben"][rng.below(2) as usize].into());
        match rng.below(16) {
            0..4 => {
                let commands = cluster.controller_proposals();
                let at = rng.below(commands.len().max(1) as u64) as usize;
                let command = commands.get(at).map_or(Command::Tick, |c| Command::clone(c));
                (Actor::Controller, command)
            }
            4..11 if newest.is_some() && rng.below(8) > 0 => {
                let wants = directive::directives_for_session(machine, &session);
                let sealed = wants.iter().find_map(|directive| match directive.want {
                    Want::Seal { token } => Some(Sealed { token, end: Position::START }),
                    _ => None,
                });
                let token = machine.scopes()[&setup::warm_scope()].highest;
                let drains = wants.iter().any(|d| matches!(d.want, Want::Drain { .. }));
                let barrier = drains.then_some(Position::START);
                let report = ScopeReport { sealed, token, barrier, ..ScopeReport::default() };
                let scopes = [(setup::warm_scope(), report)].into();
                let report = WorkerReport { scopes, ..WorkerReport::default() };
                let seq = newest.map_or(0, |s| s.renew_seq) + rng.below(4).min(1);
                (worker, Command::Renew(Renew { session, seq, report }))
            }
            4..11 => (worker, setup::open_session(session, region)),
            11 => {
                let kind = [Kind::Switchover, Kind::Failover, Kind::Emergency];
                (person, setup::request_promotion(kind[rng.below(3) as usize], region))
            }
            12 => match (id, rng.below(8)) {
                (None, _) => (Actor::Node(1), Command::Tick),
                (Some(promotion), 0) => {
                    (person, Command::Deny(Deny { promotion, reason: "no".to_owned() }))
                }
                (Some(promotion), 1) => {
                    (person, Command::Cancel(Cancel { promotion, reason: None }))
                }
                (Some(promotion), _) => {
                    let approve = Approve { promotion, reason: None, certificate: None };
                    (person, Command::Approve(approve))
                }
            },
            13 => {
                let down = Path::down(Millis(rng.below(50_000)));
                let mut report = RegionReport::default();
                for other in setup::regions().into_iter().filter(|other| *other != region) {
                    report.control.insert(other.clone(), down);
                    report.data.insert(other, down);
                }
                let node = Actor::Node(at as u64 + 1);
                (node, Command::Report(Report { region, report }))
            }
            14 if rng.below(6) == 0 => {
                let token = machine.scopes()[&setup::warm_scope()].highest;
                let end = Position::START;
                let scope = setup::warm_scope();
                let keep_for = (rng.below(2) == 0).then_some(Millis::secs(5));
                (worker, Command::Release(Release { session, scope, token, end, keep_for }))
            }
            15 if rng.below(6) == 0 => (worker, Command::EndSession(EndSession { session })),
            _ => (Actor::Node(1), Command::Tick),
        }
    }

    /// Returns whether two responses are of the same kind. Their contents may differ, because they mention times.
    fn is_same_kind(a: &CommandResult, b: &Result<Outcome, &'static str>) -> bool {
        match (a, b) {
            (Ok(a), Ok(b)) => std::mem::discriminant(a) == std::mem::discriminant(b),
            (Err(a), Err(b)) => a.kind() == *b,
            _ => false,
        }
    }

    #[test]
    fn canonical_machines_behave_alike() {
        let timing = Timing::of(Profile::Wan);
        // Every fourth walk has the lease model's configuration, whose canonical form drops more.
        let config = |seed: u64| match seed % 4 {
            0 => setup::one_region_config(timing),
            _ => setup::config(timing, Limits::default(), 3, Mode::Approve),
        };
        let (mut accepted, mut grants) = (0, 0);
        for seed in 0..40 {
            let mut rng = SplitMix64(seed);
            let mut canon = setup::init_cluster(config(seed));
            let mut full = canon.machine().clone();
            let (applier, _) = Applier::new(None, RenewalNumbers::Exact);
            for index in 2..400 {
                let (actor, command) = random_command(&mut rng, &canon);
                let spread = [1_500, 1_500, 1_500, 20_000][rng.below(4) as usize];
                let ahead = TimeOffset::on_both_clocks(rng.below(spread) as i64 - 200);
                let stamp = ahead.added_to(full.now());
                let answer = full.apply(index, &entry(stamp, &actor, &command)).answer;
                let step = applier.apply(&canon, ahead, &actor, &command);
                let cached = &step.outcome;
                assert!(is_same_kind(&answer, cached), "{command:?}: {answer:?}, {cached:?}");
                assert_eq!(canonical(&full), *step.cluster.machine(), "after {command:?}");
                let commands: Vec<Command> = steps::due_commands(&full);
                let same = step
                    .cluster
                    .controller_proposals()
                    .iter()
                    .map(|command| &**command)
                    .eq(&commands);
                assert!(same, "{commands:?} and {:?}", step.cluster.controller_proposals());
                accepted += u32::from(answer.is_ok());
                canon = step.cluster;
            }
            grants += full.scopes()[&setup::warm_scope()].history.len();
        }
        assert!(accepted > 5000 && grants > 20, "{accepted} accepted, {grants} grants");
    }
}
