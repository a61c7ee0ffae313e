//! Starts scheduled switchovers when they are due.

use crate::machine::Machine;
use crate::machine::decide::{self, MoveRequest, Requester};
use crate::model::decision::Choice;
use crate::model::promotion::{Kind, Reason};
use crate::model::scope::Scope;
use crate::types::region::RegionName;

/// Returns the target and the reason of a scope's due switchover, or `None` while a predicate blocks it.
pub fn next_move(machine: &Machine, scope: &Scope) -> Option<(RegionName, Reason)> {
    let due = machine.schedule().get(&scope.id).filter(|it| it.is_due(machine.now()))?;
    let by = Requester::PreApproved(due.by.clone());
    let request = MoveRequest::new(Kind::Switchover, &scope.id, &due.to, by);
    let is_allowed = decide::decide(machine, &request).is_ok_and(|it| it.choice != Choice::Refuse);
    let reason = Reason::Scheduled { rule: due.rule, at: due.at, reason: due.reason.clone() };
    is_allowed.then(|| (due.to.clone(), reason))
}
