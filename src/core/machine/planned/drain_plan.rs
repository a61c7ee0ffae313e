//! Plans the moves of a region drain: the target of each scope, and its return afterwards.

use crate::machine::Machine;
use crate::machine::decide::{self, MoveRequest, Requester};
use crate::model::drain::{Move, Stage};
use crate::model::promotion::{Kind, Promotion, PromotionOutcome, Reason, State};
use crate::model::refusal::Problem;
use crate::model::scope::Scope;
use crate::model::users::OperatorId;
use crate::types::region::RegionName;
use crate::types::time::{Millis, Stamp};

/// Delay before a drain retries a failed switchover.
const RETRY_DELAY: Millis = Millis::secs(30);

/// Returns the move that each of a region's scopes would make if the given user drained the region now.
pub fn plan_moves(machine: &Machine, region: &RegionName, by: &OperatorId) -> Vec<Move> {
    let held = machine.scopes().values().filter(|scope| scope.assigned == *region);
    held.map(|scope| match best_target(machine, scope, by) {
        Ok(to) => Move { scope: scope.id.clone(), to: Some(to), why: None, stays: false },
        Err(why) => Move {
            scope: scope.id.clone(),
            to: None,
            stays: targets(scope).next().is_none(),
            why: Some(why),
        },
    })
    .collect()
}

/// Returns the regions other than the assigned one that may hold a scope.
fn targets(scope: &Scope) -> impl Iterator<Item = &RegionName> {
    let home = scope.policy.residency.as_ref();
    let members = scope.policy.members.iter();
    members
        .filter(move |region| **region != scope.assigned && home.is_none_or(|home| home == *region))
}

/// Returns the allowed switchover target with the most data, or the reason why there is none.
fn best_target(machine: &Machine, scope: &Scope, by: &OperatorId) -> Result<RegionName, Problem> {
    let mut best: Option<(u64, RegionName)> = None;
    let mut why = None;
    for to in targets(scope) {
        match refusal_reason(machine, scope, to, by) {
            None => {
                let end = machine.sink_of(to, &scope.id).map_or(0, |(_, report)| report.end.seq);
                if best.as_ref().is_none_or(|(most, _)| end > *most) {
                    best = Some((end, to.clone()));
                }
            }
            Some(reason) => {
                why = why.or(Some(Problem::TargetRefused { to: to.clone(), why: Box::new(reason) }))
            }
        }
    }
    best.map(|(_, to)| to).ok_or(why.unwrap_or(Problem::Resident))
}

/// Returns why a switchover to a region would be refused now, or `None` if it is allowed.
fn refusal_reason(
    machine: &Machine,
    scope: &Scope,
    to: &RegionName,
    by: &OperatorId,
) -> Option<Problem> {
    decide::obstacle(
        machine,
        &MoveRequest::new(Kind::Switchover, &scope.id, to, Requester::PreApproved(by.clone())),
    )
}

/// Returns the target and the reason of the switchover that a drain needs now for a scope.
pub fn next_move(machine: &Machine, scope: &Scope) -> Option<(RegionName, Reason)> {
    let now = machine.now();
    let drain = machine.drains().values().find(|drain| match drain.stage {
        Stage::Away => drain.region == scope.assigned && drain.is_cordoned(now),
        Stage::Back => drain.authorizes_move(scope, &drain.region, now),
    })?;
    if is_backing_off(machine, scope) {
        return None;
    }
    let to = match drain.stage {
        Stage::Away => best_target(machine, scope, &drain.by).ok()?,
        Stage::Back => refusal_reason(machine, scope, &drain.region, &drain.by)
            .is_none()
            .then(|| drain.region.clone())?,
    };
    let (region, rule, reason) = (drain.region.clone(), drain.rule, drain.reason.clone());
    Some(match drain.stage {
        Stage::Away => (to, Reason::Drained { region, rule, reason }),
        Stage::Back => (to, Reason::DrainEnded { region, rule, reason }),
    })
}

/// Returns whether the scope's last pre-approved switchover is still open, or failed within [`RETRY_DELAY`].
fn is_backing_off(machine: &Machine, scope: &Scope) -> bool {
    let own = |p: &&&Promotion| p.scope == scope.id && p.is_preapproved();
    let recent = machine.open_and_controller_promotions(RETRY_DELAY);
    recent.iter().rev().find(own).is_some_and(|last| {
        let failed = !matches!(
            last.state,
            State::Ended(PromotionOutcome::Done | PromotionOutcome::Superseded { .. })
        );
        let is_recent = |at: Stamp| machine.now().log.since(at.log) < RETRY_DELAY;
        failed && last.ended.is_none_or(is_recent)
    })
}
