//! Builds a scope's status: its holder, its sinks and the regions that it could move to.

use cryptorun_core::machine::Machine;
use cryptorun_core::machine::decide::{MoveRequest, applicable_kind, decide, missing_data};
use cryptorun_core::model::application::PROGRAM_CHECK;
use cryptorun_core::model::checks::CheckStatus;
use cryptorun_core::model::decision::{Predicate, Verdict};
use cryptorun_core::model::drill::Drill;
use cryptorun_core::model::loss::Loss;
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::report::ScopeReport;
use cryptorun_core::model::scope::{Phase, Scope, ScopeId, SinkRole, Tier};
use cryptorun_core::model::session::{Session, SessionKey};
use cryptorun_core::model::slo::{Level, Objective};
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{Candidate, ForkStatus, ScopeStatus, SinkStatus};
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// Each region's sink of a scope: the reporting session and its report.
pub type RegionSinks<'m> = BTreeMap<RegionName, (&'m Session, &'m ScopeReport)>;

/// Returns a scope's status, including the moves that the user `by` could request. The cooldown between moves applies
/// only to the controller, not to users.
pub fn scope_status(
    (machine, index): (&Machine, u64),
    scope: &Scope,
    wall: WallTime,
    by: Option<&OperatorId>,
    candidate_cache: &CandidateCache,
) -> ScopeStatus {
    let holder = live_holder(machine, scope);
    ScopeStatus {
        scope: scope.id.clone(),
        mode: scope.mode,
        phase: match holder.and_then(|it| it.report.scopes.get(&scope.id)?.read_only_cause()) {
            Some(why) if scope.phase == Phase::Active => Phase::Degraded { why: why.to_owned() },
            _ => scope.phase.clone(),
        },
        holder: holder.map(|session| session.region.clone()),
        assigned: scope.assigned.clone(),
        token: scope.epoch().map(|epoch| epoch.token).unwrap_or_default(),
        lease: lease_left(machine, scope),
        pause: scope.pause.clone().filter(|pause| !pause.is_over(machine.now())),
        regions: sinks(machine, scope, wall),
        next: candidate_cache.candidates((machine, index), scope, by),
        moving: scope.moving,
        unsealed: scope.reservation.as_ref().map(|r| r.unsealed.clone()).unwrap_or_default(),
        forks: forks(machine, scope),
        residency: scope.policy.residency.clone(),
        job: machine.is_job(scope),
        last_run: machine.last_job_run(scope).cloned(),
        backups: scope.backups.regions.clone(),
        drill: machine.drills().get(&scope.id).map(Drill::status),
    }
}

/// Returns the session named in the scope's lease, even an expired lease, if that session still exists.
pub fn holder_session<'m>(machine: &'m Machine, scope: &Scope) -> Option<&'m Session> {
    machine.sessions().get(&scope.lease.as_ref()?.holder)
}

/// Returns the session that holds an unexpired lease on the scope.
pub fn live_holder<'m>(machine: &'m Machine, scope: &Scope) -> Option<&'m Session> {
    lease_left(machine, scope).and_then(|_| holder_session(machine, scope))
}

/// Returns the time until the scope's lease expires, or `None` if the scope has no live lease.
pub fn lease_left(machine: &Machine, scope: &Scope) -> Option<Millis> {
    let left = machine.lease_expires(scope)?.since(machine.now().log);
    (left > Millis::ZERO).then_some(left)
}

/// Returns each region's newest session that reports a sink of this scope.
pub fn sinks_of<'m>(machine: &'m Machine, scope: &ScopeId) -> RegionSinks<'m> {
    let mut found: RegionSinks<'m> = BTreeMap::new();
    for session in machine.sessions().values().filter(|it| it.key.may_serve(scope)) {
        let Some(report) = session.report.scopes.get(scope) else { continue };
        // For an application scope, prefer the session that holds the lease over a newer standby session in the same
        // region.
        let holds =
            |s: &Session| scope.is_application() && machine.held_by(&s.key).next().is_some();
        let rank = |s: &Session| (holds(s), !s.barred, s.opened_at, s.renewed_at);
        match found.get(&session.region) {
            Some((known, _)) if rank(known) >= rank(session) => {}
            _ => drop(found.insert(session.region.clone(), (session, report))),
        }
    }
    found
}

/// Returns the status of every member's sink. A sink that has never reported is shown as catching up from the start.
pub fn sinks(machine: &Machine, scope: &Scope, wall: WallTime) -> BTreeMap<RegionName, SinkStatus> {
    let reported = sinks_of(machine, &scope.id);
    let holder = live_holder(machine, scope).map(|session| &session.key);
    let status = |region| match reported.get(region) {
        Some((session, report)) => sink(machine, scope, (session, report), holder, wall),
        None => SinkStatus {
            role: SinkRole::default(),
            end: Position::START,
            age: None,
            behind: None,
            level: match scope.id.is_application() {
                true if machine.is_job(scope) => Level::Ok,
                true => Level::Warn,
                false => Level::Crit,
            },
            reported: None,
            fenced: 0,
            uncovered: Vec::new(),
            checks: Vec::new(),
            pairs: Vec::new(),
        },
    };
    scope.policy.members.iter().map(|region| (region.clone(), status(region))).collect()
}

fn sink(
    machine: &Machine,
    scope: &Scope,
    (session, report): (&Session, &ScopeReport),
    holder: Option<&SessionKey>,
    wall: WallTime,
) -> SinkStatus {
    let reported = machine.now().log.since(session.renewed_at);
    let age = machine.proven_age(scope, report, wall);
    let fresh = machine.cluster().map(|c| c.config.limits.report_fresh).unwrap_or_default();
    let level = match age {
        _ if reported > fresh => Level::Crit,
        Some(age) => severity_of_age(scope.id.tier, age),
        // The scope has no data yet, so an empty sink is healthy.
        None if scope.last_known.as_ref().is_none_or(|known| known.end.seq == 0) => Level::Ok,
        None => Level::Crit,
    };
    let uncovered = report.uncovered_symbols.clone();
    let (holds, program) = (holder == Some(&session.key), report.program_failure.clone());
    let level = level.max(severity_of_feeds(holds, &uncovered));
    let pairs = report.fresh_pairs.clone();
    // Once the whole copy is old, so is every pair, and the age says how bad that is.
    let level = pairs.iter().map(|it| it.level().min(Level::Warn)).fold(level, Level::max);
    let level = match report.failures().any(|(check, _)| check.is_about_integrity()) {
        _ if holds && report.read_only_cause().is_some() => Level::Crit,
        true => level.max(Level::Warn),
        false if program.is_some() => level.max(Level::Warn),
        false => level,
    };
    let checks = report.results.iter().map(|(check, result)| CheckStatus::new(*check, result));
    let program = program.map(|cause| CheckStatus {
        check: PROGRAM_CHECK.to_owned(),
        verdict: Verdict::No,
        cause,
    });
    SinkStatus {
        role: report.role,
        end: report.end,
        age,
        behind: match holds {
            _ if scope.id.is_application() => None,
            true => Some(Loss::none()),
            false => Some(missing_data(machine, scope, &session.region)).filter(|loss| loss.known),
        },
        level,
        reported: Some(reported),
        fenced: session.report.fenced.get(&scope.id).copied().unwrap_or(0),
        uncovered,
        checks: checks.chain(program).collect(),
        pairs,
    }
}

/// Classifies the age of a sink's data by its tier's warning and critical thresholds.
fn severity_of_age(tier: Tier, age: Millis) -> Level {
    // A hot scope's age is that of its last heartbeat, which is due as often as a warm batch.
    Objective::of_data_age(tier).unwrap_or(Objective::WarmLag).thresholds().level(age.0)
}

/// Returns the warning level if the holder receives no trades for some symbols. The age of its data would not show
/// this, because the other symbols keep its batches recent.
fn severity_of_feeds(holds: bool, uncovered: &[String]) -> Level {
    if holds && !uncovered.is_empty() { Level::Warn } else { Level::Ok }
}

/// Caches, for the last requested log index, the regions that each scope could move to. This helps because reads are
/// more frequent than log entries, and the result depends only on the state machine.
#[derive(Default)]
pub struct CandidateCache(Mutex<(u64, BTreeMap<CacheKey, Vec<Candidate>>)>);

type CacheKey = (ScopeId, Option<OperatorId>);

/// The size limit of the [`CandidateCache`]: enough for all scopes and a handful of users.
const CACHE_ENTRIES_MAX: usize = 256;

impl CandidateCache {
    fn candidates(
        &self,
        (machine, index): (&Machine, u64),
        scope: &Scope,
        by: Option<&OperatorId>,
    ) -> Vec<Candidate> {
        let mut kept = lock(&self.0);
        let (at, answers) = &mut *kept;
        if *at != index || answers.len() > CACHE_ENTRIES_MAX {
            answers.clear();
            *at = index;
        }
        let key = (scope.id.clone(), by.cloned());
        answers.entry(key).or_insert_with(|| candidates(machine, scope, by)).clone()
    }
}

/// Evaluates a move to each other member region, using the real decision logic.
fn candidates(machine: &Machine, scope: &Scope, by: Option<&OperatorId>) -> Vec<Candidate> {
    let targets = scope.policy.members.iter().filter(|member| **member != scope.assigned);
    targets
        .map(|region| {
            let ask = MoveRequest {
                // An idle job has no holder that could have failed.
                kind: if scope.is_idle() {
                    Kind::Switchover
                } else {
                    applicable_kind(machine, &scope.id, region)
                },
                scope: scope.id.clone(),
                to: region.clone(),
                by: by.cloned().into(),
                promotion: None,
            };
            let (why, proof_age) = match decide(machine, &ask) {
                Ok(decision) => {
                    let first = decision.blocking().next().map(Predicate::summary);
                    (first, decision.predicates.iter().filter_map(|p| p.age).max())
                }
                Err(refusal) => (Some(refusal.to_string()), None),
            };
            Candidate { region: region.clone(), ready: why.is_none(), why, proof_age }
        })
        .collect()
}

fn forks(machine: &Machine, scope: &Scope) -> Vec<ForkStatus> {
    let mut forks = Vec::new();
    for (region, (_, report)) in sinks_of(machine, &scope.id) {
        let status = |fork| ForkStatus { region: region.clone(), scope: scope.id.clone(), fork };
        forks.extend(report.forks.iter().cloned().map(status));
    }
    forks
}
