//! Builds the advice that `status` prints: the cause, and the command to run next, for each scope without a holder, each
//! diagnosis that needs an operator, and each risk to the roster.

use cryptorun_core::controller::explain::explain;
use cryptorun_core::controller::feed_stand_in::{HandBackBlocker, hand_back_blocker};
use cryptorun_core::controller::incident::{ActiveIncident, remedy, worker_advice};
use cryptorun_core::controller::steps::suggest_move;
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::diagnose::{Class, Diagnosis, region_or_holder_lost};
use cryptorun_core::model::promotion::State;
use cryptorun_core::model::scope::{Mode, Scope, ScopeId, Tier};
use cryptorun_core::model::severity::Severity;
use cryptorun_core::model::users::{OperatorId, Role};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::PendingRecovery;

/// A line of advice in `status`.
pub struct Action {
    pub about: About,
    pub line: String,
}

pub enum About {
    Cluster,
    Scope(ScopeId),
    Diagnosis(Class),
    /// An application scope has no candidate in a region.
    Standby(ScopeId, RegionName),
}

impl Action {
    pub fn general(line: String) -> Self {
        Self { about: About::Cluster, line }
    }

    pub fn concerns(&self, incident: &ActiveIncident) -> bool {
        use cryptorun_core::model::diagnosis::IncidentCause::{Drained, RegionLost, RegionSilent};
        match &self.about {
            About::Cluster => false,
            About::Scope(scope) => incident.scopes.contains(scope),
            About::Diagnosis(class) => incident.symptoms.contains(class),
            About::Standby(scope, region) => {
                incident.scopes.contains(scope)
                    || matches!(incident.cause, RegionLost | RegionSilent | Drained)
                        && incident.region.as_ref() == Some(region)
            }
        }
    }
}

/// Returns lines for `status`, the most urgent first.
pub fn next_steps(
    machine: &Machine,
    diagnoses: &[Diagnosis],
    caller: Option<&OperatorId>,
) -> Vec<Action> {
    let scopes = || machine.scopes().values().map(|scope| Advice { machine, scope, caller });
    let mut lines: Vec<Action> =
        scopes().filter_map(|it| it.action(it.no_holder_advice())).collect();
    lines.extend(machine.pending_recoveries().map(|(rule, due)| {
        let (id, by) = (rule.id, &rule.requester);
        let outlook = PendingRecovery::of(rule, due.wall).outlook(due.wall);
        Action::general(format!("{id}, a recovery that {by} requested, {outlook}; unless the keys are really lost, an approver must run: cryptorun replication deny {id}"))
    }));
    lines.extend(machine.lost_signatures().map(|it| {
        Action::general(format!("{it}; run: cryptorun replication approve {}", it.request))
    }));
    lines.extend(scopes().filter_map(|it| it.action(it.withheld_candles())));
    let needs_operator = |found: &&Diagnosis| {
        let is_shown = found.confirmed || matches!(found.class, Class::RegionLost { .. });
        is_shown && found.severity != Severity::Info
    };
    let with_remedy = |it: &Diagnosis| {
        let line = format!("{}: {}", it.class, remedy(machine, &it.class)?);
        Some(Action { about: About::Diagnosis(it.class.clone()), line })
    };
    lines.extend(diagnoses.iter().filter(needs_operator).filter_map(with_remedy));
    lines.extend(scopes().flat_map(|it| it.missing_copies()));
    lines.extend(scopes().filter_map(|it| it.action(it.failing_program())));
    lines.extend(scopes().filter_map(|it| it.action(it.hand_back_advice())));
    lines.extend(missing_approvers(machine).map(Action::general));
    lines
}

/// Returns the remedy if too few approvers can sign.
fn missing_approvers(machine: &Machine) -> Option<String> {
    let roster = machine.roster().filter(|it| it.approvers_missing() > 0)?;
    let (active, needs) = (roster.active_with_role(Role::Approver), roster.approvers_needed());
    let people = machine.cluster()?.config.people.iter();
    let unable = people.filter(|(id, it)| {
        !id.is_service() && it.has_global_role(Role::Approver) && !active.contains(id)
    });
    let remedies: Vec<String> = unable
        .map(|(id, _)| match roster.is_suspended(id) {
            true => format!("cryptorun user reinstate {id}, once their keys are safe"),
            false => format!("cryptorun user invite {id}"),
        })
        .collect();
    let remedy = match remedies.is_empty() {
        true => {
            "add an approver to the configuration, then run: cryptorun user invite NAME".to_owned()
        }
        false => format!("run: {}", remedies.join("; or: ")),
    };
    Some(format!(
        "only {} of the {needs} approvers that a request needs can sign; {remedy}",
        active.len()
    ))
}

struct Advice<'a> {
    machine: &'a Machine,
    scope: &'a Scope,
    caller: Option<&'a OperatorId>,
}

impl Advice<'_> {
    fn action(&self, line: Option<String>) -> Option<Action> {
        Some(Action { about: About::Scope(self.scope.id.clone()), line: line? })
    }

    fn no_holder_advice(&self) -> Option<String> {
        let Self { machine, scope, .. } = *self;
        let mut open = machine.open_promotions().filter(|it| it.scope == scope.id);
        // Say nothing if the scope has a holder, or if a promotion is waiting for approval, because `status` already
        // has a line for that promotion.
        if machine.live_lease(&scope.id).is_some() || open.any(|it| it.state == State::Waiting) {
            return None;
        }
        if machine.is_job(scope)
            && region_or_holder_lost(machine, scope).is_none_or(|found| !found.confirmed)
        {
            return None;
        }
        let (cause, next) = self.cause_and_next_step();
        Some(format!("{} has no holder: {cause}; {next}", scope.id))
    }

    /// Returns a warning if readers get no new candles because the holder's clock is quarantined (too wrong to trust).
    /// This checks the quarantine itself, which lasts a minute longer than the diagnosis of the wrong clock.
    fn withheld_candles(&self) -> Option<String> {
        let Self { machine, scope: Scope { id, assigned, policy, .. }, .. } = *self;
        machine
            .live_lease(id)
            .filter(|_| id.tier == Tier::Warm && machine.is_quarantined(assigned))?;
        let next = match policy.members.len() {
            1 => "candles resume once the clock has been accurate for a minute".to_owned(),
            _ => format!("to move the scope, {}", self.move_elsewhere_advice()),
        };
        Some(format!(
            "readers of {id} get no new candles, because the clock in {assigned} is in quarantine; {next}"
        ))
    }

    fn cause_and_next_step(&self) -> (String, String) {
        let Self { machine, scope, .. } = *self;
        let (region, watch) =
            (&scope.assigned, "follow it: cryptorun replication watch".to_owned());
        let mut open = machine.open_promotions().filter(|it| it.scope == scope.id);
        if let Some(moving) = open.find(|it| !it.is_past_grant()) {
            return (format!("{} is moving it", moving.id), watch);
        }
        if let Err(refusal) = machine.may_grant() {
            return (refusal.to_string(), "check with: cryptorun cluster status".to_owned());
        }
        if let Some(seen) = machine.foreign_token(scope) {
            let cause = format!(
                "its data was written under fencing token {seen}, which this cluster never granted"
            );
            let next = "the copies are from an earlier cluster; to take them over, run: cryptorun cluster adopt";
            return (cause, next.to_owned());
        }
        let Some((session, report)) = machine.sink_of(region, &scope.id) else {
            return self.missing_worker_advice();
        };
        if scope.reservation.is_some() || machine.is_eligible_for_regrant(scope, session) {
            return (format!("it is being granted in {region}"), watch);
        }
        let (regrants, limits) = (machine.recent_regrants(scope), machine.limits());
        if machine.is_regrant_refused(scope, session) {
            let cause = format!(
                "its worker in {region} failed again after {regrants} regrants within {} \
                 (limits.regrant_max)",
                limits.regrant_window
            );
            return (cause, self.move_command(region));
        }
        let cause = format!("the copy in {region} ends at record {} and is behind", report.end.seq);
        (cause, self.move_elsewhere_advice())
    }

    fn missing_worker_advice(&self) -> (String, String) {
        let Self { machine, scope, .. } = *self;
        let region = &scope.assigned;
        let is_application = scope.id.is_application();
        if !is_application && self.is_unconfigured(region) {
            return (format!("the worker in {region} does not serve it"), self.how_to_configure());
        }
        let is_restarting = scope.kept_until.is_some_and(|until| until.is_after(machine.now().log));
        let cause = match is_restarting {
            _ if is_application => format!("no program in {region} is a candidate for it"),
            true => format!("its worker in {region} has stopped cleanly"),
            false => format!("no worker in {region} renews a session"),
        };
        let start = match is_application {
            true => self.how_to_start(),
            false if is_restarting => {
                "start the worker: systemctl start cryptorun-worker".to_owned()
            }
            false => worker_advice(machine, region),
        };
        let detection = machine.detection_time(&scope.id);
        let next = match region_or_holder_lost(machine, scope)
            .filter(|_| scope.policy.members.len() > 1)
        {
            None => start,
            Some(found) if !found.confirmed => {
                let left = Millis(detection.0.saturating_sub(found.lasting.0));
                let what = match scope.mode {
                    Mode::Auto => "the controller fails over",
                    Mode::Approve | Mode::Observe => "a failover is possible",
                };
                format!("{what} in {left}; meanwhile, {start}")
            }
            Some(_) if suggest_move(machine, scope).is_some() => {
                "the controller is requesting a failover: cryptorun replication watch".to_owned()
            }
            Some(_) => self.move_elsewhere_advice(),
        };
        (cause, next)
    }

    /// Returns whether a region has workers that renew their sessions, but none of them is configured for the scope.
    fn is_unconfigured(&self, region: &RegionName) -> bool {
        let sessions = self.machine.live_workers();
        let mut own = sessions.filter(|it| it.region == *region && it.renew_seq > 0).peekable();
        own.peek().is_some() && own.all(|it| !it.report.scopes.contains_key(&self.scope.id))
    }

    fn missing_copies(&self) -> Vec<Action> {
        let (id, members) = (&self.scope.id, self.scope.policy.members.iter());
        let others = members.filter(|it| **it != self.scope.assigned);
        if id.is_application() {
            let line = |region: &RegionName| Action {
                about: About::Standby(id.clone(), region.clone()),
                line: format!("{id} has no standby in {region}: {}", self.how_to_start()),
            };
            let others = others.filter(|_| !self.machine.is_job(self.scope));
            return others.filter(|it| self.machine.sink_of(it, id).is_none()).map(line).collect();
        }
        let line = |region| format!("{id} has no copy in {region}: {}", self.how_to_configure());
        others
            .filter(|it| self.is_unconfigured(it))
            .filter_map(|it| self.action(Some(line(it))))
            .collect()
    }

    fn how_to_start(&self) -> String {
        format!("start one there: cryptorun lease run {} -- PROGRAM", self.scope.id)
    }

    fn failing_program(&self) -> Option<String> {
        let Scope { id, assigned, .. } = self.scope;
        let cause = self.machine.sink_of(assigned, id)?.1.program_failure.as_ref()?;
        Some(format!("{id} in {assigned}: {cause}; read the program's log there"))
    }

    fn how_to_configure(&self) -> String {
        let listings = self.machine.cluster().map(|cluster| &cluster.config.market.scopes);
        let is_listed = listings.is_some_and(|all| all.contains_key(&self.scope.id));
        match is_listed || self.scope.id.tier == Tier::Hot {
            true => "if that region's worker.yaml has `scopes`, add the scope there, run `cryptorun config check` and restart the worker",
            false => {
                "give the scope `symbols` in cluster.yaml, or add the scope to `scopes` in that region's worker.yaml"
            }
        }
        .to_owned()
    }

    fn hand_back_advice(&self) -> Option<String> {
        let (home, reason) = hand_back_blocker(self.machine, self.scope)?;
        let held = format!("{} is served by {}", self.scope.id, self.scope.assigned);
        Some(match reason {
            HandBackBlocker::NotAutomatic => {
                format!("{held}; to hand it back, {}", self.move_command(home))
            }
            HandBackBlocker::WaitsFor(why) => {
                format!("{held} and returns to {home} by itself; for now, {why}")
            }
        })
    }

    /// Returns the command that moves the scope to another region. If no region can take the scope, returns the command
    /// that explains why.
    fn move_elsewhere_advice(&self) -> String {
        let (members, assigned) = (&self.scope.policy.members, &self.scope.assigned);
        let others = || members.iter().filter(|region| *region != assigned);
        let open = others().chain([assigned]).find(|to| self.allowed_move_command(to).is_some());
        self.move_command(open.or_else(|| others().next()).unwrap_or(assigned))
    }

    fn move_command(&self, to: &RegionName) -> String {
        let id = &self.scope.id;
        match self.allowed_move_command(to) {
            Some(command) => format!("run: {command}"),
            None => format!("run: cryptorun replication explain --tier {id} --target {to}"),
        }
    }

    fn allowed_move_command(&self, to: &RegionName) -> Option<String> {
        explain(self.machine, &self.scope.id, to, self.caller.cloned()).ok()?.command
    }
}
