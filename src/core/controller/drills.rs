//! Runs recurring drills: starts one if the cluster is healthy, waits for fresh data, and brings the scope home.

use crate::controller::steps::{apply_as_controller, promotion_request};
use crate::machine::Machine;
use crate::machine::decide::{self, MoveRequest, Requester};
use crate::machine::diagnose::{self, Class, Diagnosis};
use crate::model::command::Command;
use crate::model::drill::{Drill, DrillEvent, DrillFault, DrillMove, DrillResult, RecordDrill};
use crate::model::promotion::{Kind, Reason};
use crate::model::record::Record;
use crate::model::refusal::Problem;
use crate::model::schedule::ATTEMPT_WINDOW;
use crate::model::scope::Scope;
use crate::model::severity::Severity;
use crate::types::region::RegionName;
use crate::types::time::{Millis, WallTime};

/// The pause before a return that was rolled back is tried again, and the most moves in one run.
const RETRY_AFTER: Millis = Millis::secs(30);
const MOVES_MAX: usize = 6;

/// Returns the next command of a scope's drill.
pub fn next_command(machine: &Machine, scope: &Scope) -> Option<Command> {
    let drill = machine.drills().get(&scope.id)?;
    let run = DrillRun { machine, scope, drill, now: machine.now().wall };
    let Some(last) = drill.moves.last() else { return run.start() };
    if run.awaits_fresh_data(last) && run.has_fresh_data(last) {
        return Some(run.record(DrillEvent::Fresh(last.promotion)));
    }
    last.ended_at?;
    match &scope.assigned {
        region if *region == drill.plan.to => run.return_home(last),
        region if *region == drill.plan.home && last.to == *region => run.finish(last),
        region => {
            let moved = || DrillFault::MovedElsewhere { region: region.clone() };
            Some(run.end(DrillResult::Failed, run.first_failure().unwrap_or_else(moved)))
        }
    }
}

struct DrillRun<'a> {
    machine: &'a Machine,
    scope: &'a Scope,
    drill: &'a Drill,
    now: WallTime,
}

impl DrillRun<'_> {
    fn start(&self) -> Option<Command> {
        let Drill { plan, due, .. } = self.drill;
        if self.now < *due {
            return None;
        }
        let obstacle = self.ill_health().or_else(|| self.blocker(Kind::Switchover, &plan.to));
        let request = self.request(Kind::Switchover, &plan.to);
        if self.now < plan.after_thirds(*due, 1) {
            return obstacle.is_none().then_some(request);
        }
        let why = obstacle.or_else(|| self.refusal_when_due(request));
        Some(self.end(DrillResult::Skipped, why.unwrap_or(DrillFault::NotReady)))
    }

    /// Returns why the approvals did not suffice, such as an approver who has left.
    fn refusal_when_due(&self, request: Command) -> Option<DrillFault> {
        let mut copy = self.machine.clone_without_history();
        let drill = copy.drills().get(&self.scope.id)?.clone();
        copy.load(Record::Drill(Drill { due: self.now, ..drill }));
        apply_as_controller(&mut copy, 0, &request)
            .err()
            .map(|it| DrillFault::Blocked { why: Problem::Refused { refusal: Box::new(it) } })
    }

    /// Returns why the cluster is not healthy enough for a drill.
    fn ill_health(&self) -> Option<DrillFault> {
        let Self { machine, scope, drill, now } = *self;
        if scope.assigned != drill.plan.home {
            return Some(DrillFault::NotAtHome {
                region: scope.assigned.clone(),
                home: drill.plan.home.clone(),
            });
        }
        let matters = |it: &Diagnosis| {
            it.is_shown() && it.severity != Severity::Info
                || matches!(it.class, Class::Drained { .. })
        };
        let old_copy = |region: &RegionName| {
            let target = drill.plan.fresh_target()?;
            let age = machine
                .sink_of(region, &scope.id)
                .and_then(|it| machine.proven_age(scope, it.1, now));
            age.is_none_or(|age| age > target)
                .then(|| DrillFault::OldCopy { region: region.clone() })
        };
        let silent_node = |region: &RegionName| {
            diagnose::node_unreachable(machine, region)
                .map(|_| DrillFault::SilentNode { region: region.clone() })
        };
        let incident = machine.incidents().values().find(|it| it.ended.is_none());
        incident
            .map(|it| DrillFault::Incident { headline: it.opening.headline.clone() })
            .or_else(|| {
                diagnose::diagnose(machine)
                    .into_iter()
                    .find(matters)
                    .map(|it| DrillFault::Diagnosed { class: it.class })
            })
            .or_else(|| machine.regions().keys().find_map(silent_node))
            .or_else(|| scope.policy.members.iter().find_map(old_copy))
            .or_else(|| {
                let open = machine.open_promotions().find(|it| it.scope == scope.id)?;
                Some(DrillFault::OpenPromotion { promotion: open.id })
            })
    }

    fn return_home(&self, last: &DrillMove) -> Option<Command> {
        let Drill { plan, due, moves, .. } = self.drill;
        if self.now > plan.after_thirds(*due, 3) + ATTEMPT_WINDOW || moves.len() >= MOVES_MAX {
            let why = self.blocker(Kind::Switchover, &plan.home).or_else(|| last.failure.clone());
            let why = Box::new(why.unwrap_or(DrillFault::ReturnRefused));
            return Some(self.end(
                DrillResult::Failed,
                DrillFault::NotReturned { region: plan.to.clone(), why },
            ));
        }
        if self.blocker(Kind::Failover, &plan.home).is_none() {
            return Some(self.request(Kind::Failover, &plan.home));
        }
        let waits = match last.to == plan.to {
            true => self.may_become_fresh(last) && self.now < plan.after_thirds(*due, 2),
            false => last.ended_at.is_some_and(|at| self.now < at + RETRY_AFTER),
        };
        let is_ready = !waits && self.blocker(Kind::Switchover, &plan.home).is_none();
        is_ready.then(|| self.request(Kind::Switchover, &plan.home))
    }

    fn finish(&self, last: &DrillMove) -> Option<Command> {
        if self.may_become_fresh(last) {
            return None;
        }
        let Drill { plan, due, moves, .. } = self.drill;
        let stale = plan.fresh_target().and_then(|target| {
            let late = moves.iter().find(|it| it.fresh_ms.is_none_or(|ms| ms > target.0))?;
            Some(DrillFault::NoFreshData { promotion: late.promotion })
        });
        let is_late = last.ended_at > Some(plan.after_thirds(*due, 3));
        let late = is_late.then_some(DrillFault::LateReturn);
        Some(match self.first_failure().or(stale).or(late) {
            Some(why) => self.end(DrillResult::Failed, why),
            None => self.record(DrillEvent::Ended { result: DrillResult::Passed, why: None }),
        })
    }

    fn first_failure(&self) -> Option<DrillFault> {
        self.drill.moves.iter().find_map(|it| it.failure.clone())
    }

    /// Returns whether a move's holder still writes, and the time to fresh data has not been measured.
    fn awaits_fresh_data(&self, of: &DrillMove) -> bool {
        self.drill.plan.fresh_target().is_some()
            && of.fresh_ms.is_none()
            && self.scope.epoch().is_some_and(|it| it.promotion == Some(of.promotion))
    }

    fn may_become_fresh(&self, of: &DrillMove) -> bool {
        let target = self.drill.plan.fresh_target().unwrap_or_default();
        self.awaits_fresh_data(of) && self.now <= of.requested_at + target
    }

    fn has_fresh_data(&self, of: &DrillMove) -> bool {
        let start = self.scope.epoch().map_or(0, |it| it.start.seq);
        let copy = |region| self.machine.usable_sink_of(region, &self.scope.id).map(|it| it.1);
        let mut copies = self.scope.policy.members.iter().filter_map(copy);
        copy(&of.to).is_some()
            && copies.all(|it| it.end.seq > start && it.watermark >= of.requested_at)
    }

    /// Returns the first condition that keeps the scope from moving.
    fn blocker(&self, kind: Kind, to: &RegionName) -> Option<DrillFault> {
        let by = Requester::PreApproved(self.drill.by.clone());
        let why = decide::obstacle(self.machine, &MoveRequest::new(kind, &self.scope.id, to, by))?;
        Some(DrillFault::Blocked { why })
    }

    fn request(&self, kind: Kind, to: &RegionName) -> Command {
        let reason = Reason::Drill { rule: self.drill.rule, due: self.drill.due };
        promotion_request(self.scope, kind, to.clone(), reason)
    }

    fn end(&self, result: DrillResult, why: DrillFault) -> Command {
        self.record(DrillEvent::Ended { result, why: Some(why) })
    }

    fn record(&self, event: DrillEvent) -> Command {
        Command::RecordDrill(RecordDrill {
            scope: self.scope.id.clone(),
            due: self.drill.due,
            event,
        })
    }
}
