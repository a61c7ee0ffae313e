//! The predicates of a move decision, each with its evidence and the changes that would make it hold.

use super::loss::{missing_data, newest_data_age};
use super::{MoveRequest, Requester, is_grant_in_assigned_region, is_holder_responsive};
use crate::machine::Machine;
use crate::machine::diagnose::{self, CLOCK_CRITICAL_MS, CLOCK_TARGET_MS, Class, Diagnosis};
use crate::model::change::{Change, ChangeAlternatives};
use crate::model::checks::{Check, CheckResult};
use crate::model::config::Limits;
use crate::model::decision::{Observed, Predicate, PredicateName, Required, Source, Verdict};
use crate::model::loss::Loss;
use crate::model::promotion::{Kind, Promotion};
use crate::model::refusal::Refusal;
use crate::model::report::ScopeReport;
use crate::model::scope::{Mode, Scope, Tier};
use crate::model::users::{Actor, OperatorId};
use crate::types::region::{Link, RegionName};
use crate::types::time::Millis;

/// The leader proposes a tick at least this often, so elapsed time is noticed within this interval.
const TICK_INTERVAL: Millis = Millis::secs(1);

/// The inputs from which the predicates are computed.
pub(super) struct DecisionInputs<'a> {
    machine: &'a Machine,
    scope: &'a Scope,
    request: &'a MoveRequest,
    /// The target's sink.
    target: Option<(&'a crate::model::session::Session, &'a ScopeReport)>,
    /// Set if the holder or its region is lost.
    holder_lost: Option<Diagnosis>,
    /// Set if the holder is alive but cannot write or, for an emergency, makes no progress.
    holder_unhealthy: Option<Diagnosis>,
    /// Whether a vacant scope is to be granted in the region that it is already assigned to.
    in_place: bool,
}

/// The controller's use of its daily budget and cooldown for one scope.
struct LimitUsage {
    promotions_in_last_day: u32,
    cooldown_left: Millis,
    /// The time left of the cooldown that began when a user denied or cancelled one of the controller's requests.
    refusal_cooldown_left: Millis,
}

impl LimitUsage {
    fn is_within(&self, limits: &Limits) -> bool {
        self.cooldown_left == Millis::ZERO && self.promotions_in_last_day < limits.daily_budget
    }
}

impl<'a> DecisionInputs<'a> {
    pub(super) fn new(machine: &'a Machine, scope: &'a Scope, request: &'a MoveRequest) -> Self {
        let holder_lost = diagnose::region_or_holder_lost(machine, scope);
        let holder_unhealthy = match (&holder_lost, request.kind) {
            (None, Kind::Emergency) => diagnose::degraded_holder(machine, scope)
                .or_else(|| diagnose::stalled_holder(machine, scope)),
            (None, Kind::Failover) => diagnose::degraded_holder(machine, scope),
            _ => None,
        };
        let (target, in_place) = (
            machine.sink_of(&request.to, &scope.id),
            is_grant_in_assigned_region(machine, scope, request),
        );
        Self { machine, scope, request, target, holder_lost, holder_unhealthy, in_place }
    }

    /// Returns whether a user made or pre-approved the request.
    fn is_user_request(&self) -> bool {
        self.request.by.person().is_some()
    }

    /// Returns whether the holder gave its lease back, so that a user need not wait for the detection time.
    fn is_released(&self) -> bool {
        self.is_user_request() && self.scope.kept_until.is_some() && self.scope.lease.is_none()
    }

    fn predicate(&self, name: PredicateName, holds: bool) -> Predicate {
        Predicate {
            name,
            value: Observed::Unknown,
            threshold: Required::None,
            source: Source::Log,
            unmet: None,
            age: None,
            verdict: if holds { Verdict::Yes } else { Verdict::No },
            hard: true,
            turned_by: Vec::new(),
        }
    }

    /// Returns the time until the lease expires unless it is renewed, or `None` if there is no live lease.
    fn lease_left(&self) -> Option<Millis> {
        self.machine.live_lease(&self.scope.id)?;
        Some(self.machine.lease_expires(self.scope)?.since(self.machine.now().log))
    }

    fn silence_change(&self, span: Millis) -> Change {
        Change::Silence { region: self.scope.assigned.clone(), span }
    }

    fn holder_back_change(&self) -> Change {
        Change::HolderBack { region: self.scope.assigned.clone() }
    }

    fn worker_up_change(&self, region: &RegionName) -> Change {
        match *region == self.scope.assigned {
            true => self.holder_back_change(),
            false => Change::WorkerUp { region: region.clone() },
        }
    }

    fn report_age(&self) -> Option<Millis> {
        self.target.map(|(session, _)| self.machine.now().log.since(session.renewed_at))
    }

    pub(super) fn holder_predicate(&self) -> Predicate {
        let ok = self.scope.assigned != self.request.to || self.in_place;
        Predicate {
            value: Observed::Region { region: self.scope.assigned.clone() },
            threshold: match self.in_place {
                true => Required::InPlace,
                false => Required::OtherRegion { than: self.request.to.clone() },
            },
            ..self.predicate(PredicateName::Holder, ok)
        }
    }

    pub(super) fn primary_predicate(&self) -> Predicate {
        let detection = self.machine.detection_time(&self.scope.id);
        if self.request.kind == Kind::Switchover {
            let is_responsive = is_holder_responsive(self.machine, self.scope);
            let value = match diagnose::degraded_holder(self.machine, self.scope) {
                Some(_) => Observed::CannotWrite,
                None if is_responsive => Observed::Responds,
                None => Observed::Silent,
            };
            return Predicate {
                value,
                threshold: Required::WorkingHolder,
                source: Source::RenewalsOf { region: self.scope.assigned.clone() },
                turned_by: changes_if(!is_responsive, [self.holder_back_change()]),
                ..self.predicate(PredicateName::Primary, is_responsive)
            };
        }
        if self.in_place {
            // The failure detection time only keeps a scope from leaving its region too early. This scope stays in its
            // region, so it need not wait.
            let is_vacant = self.machine.live_lease(&self.scope.id).is_none();
            return Predicate {
                value: if is_vacant { Observed::None } else { Observed::HoldsLease },
                ..self.predicate(PredicateName::Primary, is_vacant)
            };
        }
        if self.is_released() {
            return Predicate {
                value: Observed::Released,
                threshold: Required::ReleasedOrLost { over: detection },
                ..self.predicate(PredicateName::Primary, true)
            };
        }
        let cause = self.holder_lost.as_ref().or(self.holder_unhealthy.as_ref());
        let (value, source, ok) = match cause {
            Some(&Diagnosis { ref class, lasting, ref evidence, confirmed, .. }) => {
                let value = match class {
                    Class::HolderDegraded { .. } => Observed::ReadOnly { lasting },
                    Class::StalledWorker { .. } => Observed::Stalled { lasting },
                    _ => Observed::Lost { lasting },
                };
                (value, Source::Diagnosis { evidence: evidence.clone() }, confirmed)
            }
            None => (Observed::NotLost, Source::Regions, false),
        };
        let wait = match cause {
            Some(found) => (detection.0 + 1).saturating_sub(found.lasting.0),
            // If the holder's node stays up, the failure detection time starts only when a log entry finds that the
            // lease has expired.
            None => detection.0 + 1 + self.lease_left().unwrap_or_default().0 + TICK_INTERVAL.0,
        };
        let needed_change = match self.holder_unhealthy {
            Some(_) => Change::Wait { span: Millis(wait) },
            None => self.silence_change(Millis(wait)),
        };
        Predicate {
            value,
            source,
            threshold: match self.request.kind {
                Kind::Emergency => Required::LostOrStalled { over: detection },
                Kind::Failover | Kind::Switchover => Required::Lost { over: detection },
            },
            turned_by: changes_if(!ok, [needed_change]),
            ..self.predicate(PredicateName::Primary, ok)
        }
    }

    /// Checks that the regions that observed the holder's loss are themselves reliable. A failed check only keeps the
    /// controller from opening a new request: it blocks neither a user's request nor a request that is already open.
    pub(super) fn observers_predicate(&self) -> Option<Predicate> {
        let found = self.holder_lost.as_ref()?;
        let doubt = found.doubt.clone();
        Some(Predicate {
            value: doubt.clone().map_or(Observed::Reliable, |doubt| Observed::Doubted { doubt }),
            threshold: Required::ReliableObservers,
            source: Source::Observers,
            hard: !self.is_user_request() && self.request.promotion.is_none(),
            turned_by: changes_if(doubt.is_some(), [Change::PersonAsks]),
            ..self.predicate(PredicateName::Witnesses, doubt.is_none())
        })
        .filter(|_| self.request.kind != Kind::Switchover)
    }

    pub(super) fn token_predicate(&self) -> Predicate {
        let seen = self.machine.highest_stored_token(self.scope).unwrap_or_default();
        let ok = seen <= self.scope.highest;
        Predicate {
            value: Observed::Token { token: seen },
            threshold: Required::Token { at_most: self.scope.highest },
            source: Source::Sinks,
            turned_by: changes_if(!ok, [Change::HigherIncarnation]),
            ..self.predicate(PredicateName::Token, ok)
        }
    }

    pub(super) fn lease_predicate(&self) -> Predicate {
        let live = self.machine.live_lease(&self.scope.id);
        let left = self.lease_left();
        let ok = match self.request.kind {
            Kind::Switchover => live.is_some(),
            Kind::Failover | Kind::Emergency => live.is_none(),
        };
        Predicate {
            value: left.map_or(Observed::Expired, |left| Observed::Live { left }),
            threshold: match self.request.kind {
                Kind::Switchover => Required::LiveLease,
                Kind::Failover | Kind::Emergency => Required::ExpiredLease,
            },
            turned_by: changes_if(
                !ok,
                [left.map_or_else(|| self.holder_back_change(), |left| self.silence_change(left))],
            ),
            // A stalled or read-only holder keeps renewing. The grant itself waits for its lease to end.
            ..self.predicate(PredicateName::Lease, ok || self.holder_unhealthy.is_some())
        }
    }

    /// Checks that a job is not running. In the switchover of a job, this check replaces the checks of the holder and
    /// the target process.
    pub(super) fn job_idle_predicate(&self) -> Predicate {
        Predicate {
            value: if self.scope.is_idle() { Observed::None } else { Observed::JobRunning },
            threshold: Required::IdleJob,
            ..self.predicate(PredicateName::Lease, self.scope.is_idle())
        }
    }

    pub(super) fn candidate_predicate(&self) -> Predicate {
        let within = self.machine.limits().report_fresh;
        let (absent, threshold) = match self.scope.id.is_application() {
            true => (Observed::NoStandby, Required::Standby { within }),
            false => (Observed::NoWorker, Required::Worker { within }),
        };
        Predicate {
            value: self
                .target
                .map_or(absent, |(it, _)| Observed::Renews { worker: it.key.worker.clone() }),
            threshold,
            source: Source::RenewalsOf { region: self.request.to.clone() },
            age: self.report_age(),
            turned_by: changes_if(self.target.is_none(), [self.worker_up_change(&self.request.to)]),
            ..self.predicate(PredicateName::Candidate, self.target.is_some())
        }
    }

    /// Checks that a restored cluster may grant leases. Returns `None` if the cluster was not restored.
    pub(super) fn restore_predicate(&self) -> Option<Predicate> {
        self.machine.restored()?;
        let refused = self.machine.may_grant().err();
        let turned_by = match &refused {
            Some(Refusal::Restoring { rule, missing }) => {
                vec![vec![Change::RestoreAgreed { rule: *rule, missing: *missing }]]
            }
            Some(Refusal::Quiet { until }) => {
                vec![vec![Change::Wait { span: until.since(self.machine.now().log) }]]
            }
            _ => Vec::new(),
        };
        let waits = |refusal| Observed::RestoreWaits { refusal: Box::new(refusal) };
        Some(Predicate {
            value: refused.clone().map_or(Observed::RestoreApproved, waits),
            threshold: Required::RestoreApproved,
            turned_by,
            ..self.predicate(PredicateName::Restore, refused.is_none())
        })
    }

    /// Returns a failing predicate if the target is drained, because a drained region accepts no scopes.
    pub(super) fn drain_predicate(&self) -> Option<Predicate> {
        let drain = self.machine.drains().get(&self.request.to)?;
        self.machine.is_cordoned(&self.request.to).then(|| Predicate {
            value: Observed::Drained { until: drain.until_wall, rule: drain.rule },
            threshold: Required::NotDrained,
            turned_by: vec![vec![Change::RegionRestored { region: self.request.to.clone() }]],
            ..self.predicate(PredicateName::Drain, false)
        })
    }

    /// Checks that enough sinks are reachable to fence off the old holder. A failover does not count the old holder's
    /// region.
    pub(super) fn sinks_predicate(&self) -> Predicate {
        let counts = |region: &&RegionName| !self.is_failed_region(region);
        let members = || self.scope.policy.members.iter().filter(counts);
        let (reachable, lacking): (Vec<&RegionName>, Vec<&RegionName>) = members()
            .partition(|region| self.machine.usable_sink_of(region, &self.scope.id).is_some());
        let needed = self.scope.sinks_needed();
        let ok = reachable.len() >= needed;
        Predicate {
            value: Observed::Copies { regions: reachable.iter().copied().cloned().collect() },
            threshold: Required::Copies { at_least: needed },
            source: Source::Renewals,
            turned_by: combinations(&lacking, needed.saturating_sub(reachable.len()))
                .into_iter()
                .filter(|_| !ok)
                .map(|regions| {
                    regions.into_iter().map(|region| self.worker_up_change(region)).collect()
                })
                .collect(),
            ..self.predicate(PredicateName::Sinks, ok)
        }
    }

    /// Returns whether the request is a failover or an emergency promotion away from `region`. That region may not
    /// respond, so no step waits for it.
    fn is_failed_region(&self, region: &RegionName) -> bool {
        self.request.kind != Kind::Switchover && *region == self.scope.assigned && !self.in_place
    }

    /// Returns an always-passing placeholder for a condition about data, because the cluster tracks no data for an
    /// application scope.
    fn untracked_data_predicate(&self, name: PredicateName) -> Predicate {
        Predicate {
            value: Observed::NotTracked,
            threshold: Required::Nothing,
            source: Source::Policy,
            hard: false,
            ..self.predicate(name, true)
        }
    }

    pub(super) fn behind_predicate(&self, loss: &Loss) -> Predicate {
        if self.scope.id.is_application() {
            return self.untracked_data_predicate(PredicateName::Behind);
        }
        let max = self.machine.limits().behind_max;
        let shown = missing_data(self.machine, self.scope, &self.request.to);
        let hard = self.request.kind == Kind::Failover;
        let verdict = match (hard, loss.known) {
            (true, false) => Verdict::Inconclusive,
            (true, true) if loss.span >= max => Verdict::No,
            _ => Verdict::Yes,
        };
        Predicate {
            value: match shown.known {
                true => {
                    Observed::Lag { span: shown.span, tier: self.scope.id.tier, rows: shown.rows }
                }
                false => Observed::Unknown,
            },
            threshold: if hard { Required::Lag { below: max } } else { Required::Nothing },
            source: Source::LastReports { holder: self.scope.assigned.clone() },
            age: self.scope.last_known.as_ref().map(|k| self.machine.now().log.since(k.at)),
            verdict,
            hard,
            turned_by: changes_if(
                verdict != Verdict::Yes,
                [match self.target {
                    Some(_) => {
                        Change::CatchUp { region: self.request.to.clone(), records: shown.records }
                    }
                    None => self.worker_up_change(&self.request.to),
                }],
            ),
            ..self.predicate(PredicateName::Behind, true)
        }
    }

    /// Checks the age of the target's data. This blocks only an emergency, which requires that the data is old or of
    /// unknown age, or that the loss is unknown or too large for a failover.
    pub(super) fn age_predicate(&self, loss: &Loss) -> Predicate {
        if self.scope.id.is_application() {
            return self.untracked_data_predicate(PredicateName::Age);
        }
        let limits = self.machine.limits();
        let age = self.target.and_then(|(_, report)| {
            newest_data_age(self.machine, self.scope, report, self.machine.now().wall)
        });
        let emergency = self.request.kind == Kind::Emergency;
        let is_emergency_justified = age.is_none_or(|age| age > limits.emergency_age)
            || !loss.known
            || loss.span >= limits.behind_max;
        let ok = !emergency || is_emergency_justified;
        let wanted = limits.emergency_age.0 + 1;
        let silence = Millis(wanted.saturating_sub(age.unwrap_or_default().0));
        Predicate {
            value: age.map_or(Observed::Unknown, |age| Observed::Age { age }),
            threshold: match emergency {
                true => Required::OldOrBehind { age: limits.emergency_age, lag: limits.behind_max },
                false => Required::Nothing,
            },
            source: Source::LastBatch { region: self.request.to.clone() },
            age: self.report_age(),
            hard: emergency,
            turned_by: changes_if(!ok, [self.silence_change(silence)]),
            ..self.predicate(PredicateName::Age, ok)
        }
    }

    pub(super) fn checks_predicate(&self) -> Predicate {
        let (kind, region) = (self.request.kind, self.request.to.clone());
        let mut results = self.target.map(|(_, report)| report.result_list()).unwrap_or_default();
        let failures =
            results.iter().filter(|(check, result)| result.is_failure() && check.blocks(kind));
        let checks: Vec<Check> = failures.map(|(check, _)| *check).collect();
        // A failover cures the checks that fail for lack of a writer.
        results.retain(|(check, result)| {
            kind == Kind::Switchover || !check.needs_writer() || *result == CheckResult::Pass
        });
        let no_feed = self.symbols_lost_by_move();
        // Missing symbols block only a switchover. If the holder is gone, most symbols are better than none.
        let symbols = if kind == Kind::Switchover { no_feed.clone() } else { Vec::new() };
        let ok = checks.is_empty() && symbols.is_empty();
        Predicate {
            value: Observed::Checks { results, no_feed },
            threshold: Required::NoBlockingFailure,
            source: Source::Checks { region: region.clone() },
            age: self.report_age(),
            turned_by: changes_if(!ok, [Change::ChecksPass { region, checks, symbols }]),
            ..self.predicate(PredicateName::Checks, ok)
        }
        .inconclusive_without_target(self)
    }

    /// Returns the symbols whose candles would stop after the move, because the target lacks the holder's feed of them.
    fn symbols_lost_by_move(&self) -> Vec<String> {
        let holder = self.machine.sink_of(&self.scope.assigned, &self.scope.id);
        let is_lacking_anyway =
            |symbol| holder.is_some_and(|(_, it)| it.uncovered_symbols.contains(symbol));
        let lacks = self.target.into_iter().flat_map(|(_, report)| &report.uncovered_symbols);
        lacks.filter(|symbol| !is_lacking_anyway(symbol)).cloned().collect()
    }

    pub(super) fn link_predicate(&self) -> Predicate {
        let link = self.machine.regions().get(&self.request.to).map(|r| r.link).unwrap_or_default();
        let (value, ok) = match link {
            Link::Connected => (Observed::Connected, true),
            Link::Isolated { .. } => (Observed::Isolated, false),
            Link::Reconciling { queued, .. } => (Observed::Reconciling { queued }, false),
        };
        Predicate {
            value,
            threshold: Required::Connected,
            turned_by: changes_if(!ok, [Change::Level { region: self.request.to.clone() }]),
            ..self.predicate(PredicateName::Link, ok)
        }
    }

    pub(super) fn clock_predicate(&self) -> Predicate {
        let offset = self.target.map_or(0, |(session, _)| session.report.clock_offset_ms);
        let off = offset.unsigned_abs();
        let quarantined = self.machine.is_quarantined(&self.request.to);
        let ok = off <= CLOCK_CRITICAL_MS && !quarantined;
        Predicate {
            value: match quarantined {
                true => Observed::ClockInQuarantine { offset_ms: offset },
                false if off > CLOCK_TARGET_MS => Observed::ClockPastTarget { offset_ms: offset },
                false => Observed::Clock { offset_ms: offset },
            },
            threshold: Required::Clock { within_ms: CLOCK_CRITICAL_MS },
            source: Source::RenewalsOf { region: self.request.to.clone() },
            age: self.report_age(),
            turned_by: changes_if(!ok, [Change::ClockRight { region: self.request.to.clone() }]),
            ..self.predicate(PredicateName::Clock, ok)
        }
        .inconclusive_without_target(self)
    }

    /// Checks that the scope is not paused. A pause blocks the controller; a user only gets a warning.
    pub(super) fn pause_predicate(&self) -> Predicate {
        let pause = self.scope.pause.as_ref().filter(|p| !p.is_over(self.machine.now()));
        Predicate {
            value: pause.map_or(Observed::None, |p| Observed::Paused {
                by: p.owner.clone(),
                until: p.until_wall,
                reason: p.reason.clone(),
            }),
            hard: !matches!(self.request.by, Requester::Person(_)),
            turned_by: pause.map_or_else(Vec::new, |p| {
                vec![vec![Change::PersonAsks], vec![Change::PauseEnds { owner: p.owner.clone() }]]
            }),
            ..self.predicate(PredicateName::Pause, pause.is_none())
        }
    }

    pub(super) fn mode_predicate(&self) -> Predicate {
        let by_controller = !self.is_user_request();
        let ok = !by_controller || self.scope.mode != Mode::Observe;
        Predicate {
            value: Observed::Mode { mode: self.scope.mode },
            threshold: if by_controller { Required::ActiveMode } else { Required::AnyMode },
            source: Source::Policy,
            turned_by: changes_if(!ok, [Change::PersonAsks]),
            ..self.predicate(PredicateName::Mode, ok)
        }
    }

    /// Checks the limits on the controller's own promotions: the cooldown after the last one, and the daily budget.
    pub(super) fn cooldown_predicate(&self) -> Predicate {
        let (limits, usage) = (self.machine.limits(), self.limit_usage());
        let (ok, hard) = match self.needs_approval_when_limited() {
            // Only a user's denial or cancellation keeps the controller from requesting approval.
            true => {
                let is_refused = usage.refusal_cooldown_left > Millis::ZERO;
                (!is_refused && !self.is_limited(), is_refused)
            }
            false => {
                (usage.is_within(&limits), !self.is_user_request() && !self.is_exempt_from_limits())
            }
        };
        Predicate {
            value: Observed::Moves {
                in_last_day: usage.promotions_in_last_day,
                cooldown_left: usage.cooldown_left,
            },
            threshold: Required::Moves { below: limits.daily_budget, cooldown: limits.cooldown },
            hard,
            turned_by: changes_if(!ok, [Change::PersonAsks]),
            ..self.predicate(PredicateName::Cooldown, ok)
        }
    }

    /// Returns whether the controller's cooldown and daily budget do not apply to this move. Moving a hot scope risks
    /// no data, and the module `feed_stand_in` has its own backoff.
    fn is_exempt_from_limits(&self) -> bool {
        self.scope.id.tier == Tier::Hot && self.scope.mode == Mode::Auto
    }

    /// Returns whether the controller asks for approval, instead of doing nothing, once it is in its cooldown or has
    /// used its daily budget.
    fn needs_approval_when_limited(&self) -> bool {
        !self.is_user_request()
            && !self.is_exempt_from_limits()
            && self.request.kind != Kind::Switchover
    }

    /// Returns whether a failover in mode `auto` needs approval because the controller is in its cooldown or has used
    /// its daily budget.
    fn is_limited(&self) -> bool {
        self.scope.mode == Mode::Auto
            && self.needs_approval_when_limited()
            && !self.limit_usage().is_within(&self.machine.limits())
    }

    fn limit_usage(&self) -> LimitUsage {
        const A_DAY: Millis = Millis::mins(24 * 60);
        let (cooldown, now) = (self.machine.limits().cooldown, self.machine.now().log);
        let recent = self.machine.open_and_controller_promotions(A_DAY.max(cooldown));
        let own = recent.iter().filter(|p| {
            p.scope == self.scope.id
                && p.requester == Actor::Controller
                && !p.is_preapproved()
                && Some(p.id) != self.request.promotion
        });
        let acts = own.clone().filter(|p| p.is_past_grant() && now.since(p.opened.log) < A_DAY);
        let cooldown_after = |counts: fn(&Promotion) -> bool| {
            let ends = own.clone().filter(|p| counts(p)).filter_map(|p| p.ended);
            Millis(
                ends.map(|end| cooldown.0.saturating_sub(now.since(end.log).0)).max().unwrap_or(0),
            )
        };
        LimitUsage {
            promotions_in_last_day: u32::try_from(acts.count()).unwrap_or(u32::MAX),
            cooldown_left: cooldown_after(|p| p.is_past_grant() || p.was_denied_or_cancelled()),
            refusal_cooldown_left: cooldown_after(Promotion::was_denied_or_cancelled),
        }
    }

    /// Returns the number of approvals that are needed, and the number still missing.
    pub(super) fn approval_counts(&self) -> (u32, u32) {
        if let Some(promotion) =
            self.request.promotion.and_then(|id| self.machine.promotions().get(&id))
        {
            return (promotion.people_needed, promotion.approvals_missing());
        }
        let is_automatic =
            !self.is_user_request() && self.scope.mode == Mode::Auto && !self.is_limited();
        let needed = if is_automatic { 0 } else { self.scope.policy.people };
        (needed, needed.saturating_sub(u32::from(self.approving_requester().is_some())))
    }

    /// Returns the requesting user, if the request brings that user's approval with it.
    fn approving_requester(&self) -> Option<&OperatorId> {
        let user = self.request.by.person();
        user.filter(|user| self.machine.counts_as_approver(user, &self.scope.id, &self.request.to))
    }

    pub(super) fn approvals_predicate(&self) -> Predicate {
        let (needed, missing) = self.approval_counts();
        let users = match self.request.promotion.and_then(|id| self.machine.promotions().get(&id)) {
            Some(promotion) => promotion.approvals.keys().cloned().collect(),
            None => self.approving_requester().into_iter().cloned().collect(),
        };
        Predicate {
            value: Observed::Approvals { has: needed - missing, needs: needed, users },
            threshold: Required::Approvals { count: needed },
            source: Source::Approvals,
            turned_by: changes_if(missing > 0, [Change::MorePeople { missing }]),
            ..self.predicate(PredicateName::People, missing == 0)
        }
    }
}

impl Predicate {
    /// Makes the predicate inconclusive if the target has no worker, which is the only source of its value.
    fn inconclusive_without_target(self, view: &DecisionInputs<'_>) -> Self {
        if view.target.is_some() {
            return self;
        }
        Self {
            value: Observed::Unknown,
            verdict: Verdict::Inconclusive,
            turned_by: vec![vec![view.worker_up_change(&view.request.to)]],
            ..self
        }
    }
}

/// Returns a list with `changes` as the only way to satisfy a predicate if `wanted` is set, and otherwise an empty
/// list.
fn changes_if<const N: usize>(wanted: bool, changes: [Change; N]) -> ChangeAlternatives {
    if wanted { vec![changes.into()] } else { Vec::new() }
}

/// Returns every combination of `count` regions.
fn combinations<'a>(from: &[&'a RegionName], count: usize) -> Vec<Vec<&'a RegionName>> {
    if count == 0 {
        return vec![Vec::new()];
    }
    let Some((first, rest)) = from.split_first() else { return Vec::new() };
    let with = combinations(rest, count - 1).into_iter().map(|mut more| {
        more.insert(0, first);
        more
    });
    with.chain(combinations(rest, count)).collect()
}
