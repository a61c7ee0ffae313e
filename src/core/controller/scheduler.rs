//! Starts scheduled switchovers when they are due.

use crate::machine::Machine;
use crate::machine::decide::{self, MoveRequest, Requester};
use crate::model::decision::Choice;
use crate::model::promotion::Kind;
use crate::model::scope::Scope;
use crate::types::region::RegionName;

/// Returns the target and the reason of a scope's due switchover, or `None` while a predicate blocks it.
pub fn next(machine: &Machine, scope: &Scope) -> Option<(RegionName, String)> {
    let due = machine.schedule().get(&scope.id).filter(|it| it.is_due(machine.now()))?;
    let ask = MoveRequest {
        kind: Kind::Switchover,
        scope: scope.id.clone(),
        to: due.to.clone(),
        by: Requester::Before(due.by.clone()),
        promotion: None,
    };
    let goes = decide::decide(machine, &ask).is_ok_and(|it| it.choice != Choice::Refuse);
    let why = due.reason.as_deref().unwrap_or("none given");
    goes.then(|| (due.to.clone(), format!("for {} ({}): {why}", due.at, due.rule)))
}
