//! The predicates of a move decision, each with its evidence and the changes that would make it hold.

use super::loss::{missing_data, newest_data_age};
use super::{MoveRequest, Requester, is_grant_in_assigned_region, is_holder_responsive};
use crate::machine::Machine;
use crate::machine::diagnose::{self, CLOCK_CRITICAL_MS, CLOCK_TARGET_MS, Class, Diagnosis};
use crate::model::application::NOT_TRACKED;
use crate::model::change::{Change, ChangeAlternatives};
use crate::model::config::Limits;
use crate::model::decision::{Predicate, PredicateName, Verdict};
use crate::model::loss::{Loss, format_row_count};
use crate::model::promotion::{Kind, Promotion};
use crate::model::refusal::Refusal;
use crate::model::report::{COVERS_PREFIX, ScopeReport};
use crate::model::scope::{Mode, Scope, Tier};
use crate::model::users::Actor;
use crate::model::users::OperatorId;
use crate::types::feature::{
    CHECKS_SINCE, LIVENESS_SINCE, LOSS_UNITS_SINCE, SYMBOL_CHECKS_SINCE, UNLIMITED_HOT_MOVES_SINCE,
};
use crate::types::region::{Link, RegionName};
use crate::types::text::comma_list;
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
        self.machine.has_cluster_version(LIVENESS_SINCE)
            && self.is_user_request()
            && self.scope.kept_until.is_some()
            && self.scope.lease.is_none()
    }

    fn predicate(&self, name: PredicateName, holds: bool) -> Predicate {
        Predicate {
            name,
            value: String::new(),
            threshold: String::new(),
            source: "the log".to_owned(),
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
            value: self.scope.assigned.to_string(),
            threshold: match self.in_place {
                true => "any: granted in place".to_owned(),
                false => format!("not {}", self.request.to),
            },
            ..self.predicate(PredicateName::Holder, ok)
        }
    }

    pub(super) fn primary_predicate(&self) -> Predicate {
        let detection = self.machine.detection_time(&self.scope.id);
        if self.request.kind == Kind::Switchover {
            let is_responsive = is_holder_responsive(self.machine, self.scope);
            let value = match diagnose::degraded_holder(self.machine, self.scope) {
                Some(_) => "cannot write",
                None if is_responsive => "answers",
                None => "does not answer",
            };
            return Predicate {
                value: value.to_owned(),
                threshold: "answers".to_owned(),
                source: format!("renewals of {}", self.scope.assigned),
                turned_by: changes_if(!is_responsive, [self.holder_back_change()]),
                ..self.predicate(PredicateName::Primary, is_responsive)
            };
        }
        if self.in_place {
            // The failure detection time only keeps a scope from leaving its region too early. This scope stays in its
            // region, so it need not wait.
            let is_vacant = self.machine.live_lease(&self.scope.id).is_none();
            return Predicate {
                value: if is_vacant { "none" } else { "holds a lease" }.to_owned(),
                threshold: "none".to_owned(),
                ..self.predicate(PredicateName::Primary, is_vacant)
            };
        }
        if self.is_released() {
            return Predicate {
                value: "released its lease".to_owned(),
                threshold: format!("released, or gone > {detection}"),
                ..self.predicate(PredicateName::Primary, true)
            };
        }
        let holder_state = match self.holder_unhealthy.as_ref().map(|found| &found.class) {
            Some(Class::HolderDegraded { .. }) => "read-only",
            _ if self.holder_lost.is_some() => "gone",
            _ => "idle",
        };
        let cause = self.holder_lost.as_ref().or(self.holder_unhealthy.as_ref());
        let (value, source, ok) = match cause {
            Some(found) => (
                format!("{holder_state} {}", found.lasting),
                found.evidence.join("; "),
                found.confirmed,
            ),
            None => ("not lost".to_owned(), "the regions' reports".to_owned(), false),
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
                Kind::Emergency => format!("gone or idle > {}", detection),
                Kind::Failover | Kind::Switchover => format!("gone > {}", detection),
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
            value: doubt.clone().unwrap_or_else(|| "all count".to_owned()),
            threshold: "clocks right, nobody stood still".to_owned(),
            source: "their own reports and each other's".to_owned(),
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
            value: seen.to_string(),
            threshold: format!("at most {}", self.scope.highest),
            source: "the sinks' reports".to_owned(),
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
            value: left.map_or("over".to_owned(), |left| format!("live, {left} left")),
            threshold: match self.request.kind {
                Kind::Switchover => "live",
                Kind::Failover | Kind::Emergency => "over",
            }
            .to_owned(),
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
            value: if self.scope.is_idle() { "none" } else { "the job is running" }.to_owned(),
            threshold: "none: a job moves between two runs".to_owned(),
            ..self.predicate(PredicateName::Lease, self.scope.is_idle())
        }
    }

    pub(super) fn candidate_predicate(&self) -> Predicate {
        let fresh = self.machine.limits().report_fresh;
        let process = if self.scope.id.is_application() { "standby" } else { "worker" };
        Predicate {
            value: self.target.map_or(format!("no live {process}"), |(session, _)| {
                format!("{} renews", session.key.worker)
            }),
            threshold: format!("a {process} renewed within {fresh}"),
            source: format!("renewals of {}", self.request.to),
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
        let value = refused.as_ref().map_or("agreed to".to_owned(), ToString::to_string);
        Some(Predicate {
            value,
            threshold: "agreed to, and old leases over".to_owned(),
            turned_by,
            ..self.predicate(PredicateName::Restore, refused.is_none())
        })
    }

    /// Returns a failing predicate if the target is drained, because a drained region accepts no scopes.
    pub(super) fn drain_predicate(&self) -> Option<Predicate> {
        let drain = self.machine.drains().get(&self.request.to)?;
        self.machine.is_cordoned(&self.request.to).then(|| Predicate {
            value: format!("drained until {} ({})", drain.until_wall, drain.rule),
            threshold: "in use".to_owned(),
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
            value: format!("{} ({})", reachable.len(), comma_list(&reachable)),
            threshold: format!("at least {needed}"),
            source: "renewals".to_owned(),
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
            value: NOT_TRACKED.to_owned(),
            threshold: "nothing: shown only".to_owned(),
            source: "policy".to_owned(),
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
                true if self.machine.has_cluster_version(LOSS_UNITS_SINCE) => {
                    format!("{}, {}", shown.span, format_row_count(self.scope.id.tier, shown.rows))
                }
                true => format!("{}, {} rows", shown.span, shown.rows),
                false => "unknown".to_owned(),
            },
            threshold: match hard {
                true => format!("< {max} and known"),
                false => "nothing: shown only".to_owned(),
            },
            source: format!("last reports of {} and its peers", self.scope.assigned),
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
            value: age.map_or("unknown".to_owned(), |age| age.to_string()),
            threshold: match emergency {
                true => format!(
                    "> {}, or behind ≥ {} or unknown",
                    limits.emergency_age, limits.behind_max
                ),
                false => "nothing: shown only".to_owned(),
            },
            source: format!("seal time of the last batch in {}", self.request.to),
            age: self.report_age(),
            hard: emergency,
            turned_by: changes_if(!ok, [self.silence_change(silence)]),
            ..self.predicate(PredicateName::Age, ok)
        }
    }

    pub(super) fn checks_predicate(&self) -> Predicate {
        let (mut value, mut failing) = match self.target {
            Some((_, report)) if self.machine.has_cluster_version(CHECKS_SINCE) => {
                let blocking =
                    report.failures().filter(|(check, _)| check.blocks(self.request.kind));
                let cures_lag = self.request.kind != Kind::Switchover
                    && self.machine.has_cluster_version(LIVENESS_SINCE);
                (
                    report.summary_without(|check| cures_lag && check.needs_writer()),
                    blocking.map(|(check, _)| check.to_string()).collect(),
                )
            }
            _ => self.legacy_checks(),
        };
        let stopping = if self.machine.has_cluster_version(SYMBOL_CHECKS_SINCE) {
            self.symbols_lost_by_move()
        } else {
            Vec::new()
        };
        if !stopping.is_empty() {
            value.push_str(&format!(", no feed of {}", stopping.join(", ")));
        }
        // Missing symbols block only a switchover. If the holder is gone, most symbols are better than none.
        if self.request.kind == Kind::Switchover {
            failing.extend(stopping.iter().map(|symbol| format!("{COVERS_PREFIX}{symbol}")));
        }
        Predicate {
            value,
            threshold: "none fails".to_owned(),
            source: format!("checks in {}", self.request.to),
            age: self.report_age(),
            turned_by: changes_if(
                !failing.is_empty(),
                [Change::ChecksPass { region: self.request.to.clone(), checks: failing.clone() }],
            ),
            ..self.predicate(PredicateName::Checks, failing.is_empty())
        }
        .inconclusive_without_target(self)
    }

    /// Returns the summary of the target's data checks and the list of blocking checks, in the wording that older nodes
    /// hash into the audit chain.
    fn legacy_checks(&self) -> (String, Vec<String>) {
        let checks = self.target.map(|(_, report)| &report.checks);
        let by_symbol = self.machine.has_cluster_version(SYMBOL_CHECKS_SINCE);
        let with = |wanted: Verdict| -> Vec<String> {
            let all = checks.into_iter().flatten();
            all.filter(|(name, _)| !by_symbol || !name.starts_with(COVERS_PREFIX))
                .filter(|(_, verdict)| **verdict == wanted)
                .map(|(name, _)| name.clone())
                .collect()
        };
        let (failing, unsure) = (with(Verdict::No), with(Verdict::Inconclusive));
        let passing = with(Verdict::Yes).len();
        let mut value = match failing.is_empty() {
            true => format!("{passing} pass"),
            false => format!("{} fail", failing.join(", ")),
        };
        if !unsure.is_empty() {
            value.push_str(&format!(" ({} inconclusive)", unsure.join(", ")));
        }
        (value, failing)
    }

    /// Returns the symbols whose candles would stop after the move, because the target lacks the holder's feed of them.
    fn symbols_lost_by_move(&self) -> Vec<&'a str> {
        let holder = self.machine.sink_of(&self.scope.assigned, &self.scope.id);
        let lacking_anyway: Vec<&str> =
            holder.iter().flat_map(|(_, report)| report.uncovered_symbols()).collect();
        let lacks = self.target.into_iter().flat_map(|(_, report)| report.uncovered_symbols());
        lacks.filter(|symbol| !lacking_anyway.contains(symbol)).collect()
    }

    pub(super) fn link_predicate(&self) -> Predicate {
        let link = self.machine.regions().get(&self.request.to).map(|r| r.link).unwrap_or_default();
        let (value, ok) = match link {
            Link::Connected => ("connected".to_owned(), true),
            Link::Isolated { .. } => ("isolated".to_owned(), false),
            Link::Reconciling { queued, .. } => (format!("reconciling, {queued} queued"), false),
        };
        Predicate {
            value,
            threshold: "connected".to_owned(),
            turned_by: changes_if(!ok, [Change::Level { region: self.request.to.clone() }]),
            ..self.predicate(PredicateName::Link, ok)
        }
    }

    pub(super) fn clock_predicate(&self) -> Predicate {
        let offset = self.target.map_or(0, |(session, _)| session.report.clock_offset_ms);
        let off = offset.unsigned_abs();
        let quarantined = self.machine.is_quarantined(&self.request.to);
        let ok = off <= CLOCK_CRITICAL_MS && !quarantined;
        let warn = match quarantined {
            true => ", in quarantine until it has been right for a minute",
            false if off > CLOCK_TARGET_MS => " (past its target of 100 ms)",
            false => "",
        };
        Predicate {
            value: format!("{offset} ms{warn}"),
            threshold: format!("within {CLOCK_CRITICAL_MS} ms"),
            source: format!("renewals of {}", self.request.to),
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
            value: pause.map_or("none".to_owned(), |p| {
                format!("by {} until {}: {}", p.owner, p.until_wall, p.reason.raw())
            }),
            threshold: "none".to_owned(),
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
            value: self.scope.mode.to_string(),
            threshold: match by_controller {
                true => "approve or auto",
                false => "any: a person asks",
            }
            .to_owned(),
            source: "policy".to_owned(),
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
            value: format!(
                "{} acts in 24 h, {} of rest left",
                usage.promotions_in_last_day, usage.cooldown_left
            ),
            threshold: format!(
                "fewer than {} acts, rested {}",
                limits.daily_budget, limits.cooldown
            ),
            hard,
            turned_by: changes_if(!ok, [Change::PersonAsks]),
            ..self.predicate(PredicateName::Cooldown, ok)
        }
    }

    /// Returns whether the controller's cooldown and daily budget do not apply to this move. Moving a hot scope risks
    /// no data, and the module `feed_stand_in` has its own backoff.
    fn is_exempt_from_limits(&self) -> bool {
        self.scope.id.tier == Tier::Hot
            && self.scope.mode == Mode::Auto
            && self.machine.has_cluster_version(UNLIMITED_HOT_MOVES_SINCE)
    }

    /// Returns whether the controller asks for approval, instead of doing nothing, once it is in its cooldown or has
    /// used its daily budget.
    fn needs_approval_when_limited(&self) -> bool {
        self.machine.has_cluster_version(LIVENESS_SINCE)
            && !self.is_user_request()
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
        let names: Vec<String> =
            match self.request.promotion.and_then(|id| self.machine.promotions().get(&id)) {
                Some(promotion) => promotion.approvals.keys().map(ToString::to_string).collect(),
                None => self.approving_requester().iter().map(ToString::to_string).collect(),
            };
        let who = match names.is_empty() {
            true => "nobody yet".to_owned(),
            false => names.join(", "),
        };
        Predicate {
            value: format!("{} of {needed} ({who})", needed - missing),
            threshold: needed.to_string(),
            source: "approvals".to_owned(),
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
            value: "unknown".to_owned(),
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
