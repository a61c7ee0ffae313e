//! The failover of every scope of a lost region, as one decision.
//!
//! Each scope still has its own promotion, with its own conditions, loss and audit entries. This module lists them
//! together, so that users are paged once and approve once.

use crate::machine::Machine;
use crate::machine::decide::{self, MoveRequest, Requester};
use crate::model::decision::{Choice, Decision, Predicate};
use crate::model::loss::Loss;
use crate::model::promotion::{Kind, Promotion, PromotionId, State};
use crate::model::scope::{Scope, ScopeId};
use crate::model::users::OperatorId;
use crate::types::position::Hash;
use crate::types::region::RegionName;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// The failover of one scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScopeFailover {
    pub scope: ScopeId,
    /// The planned move; absent if the scope may not leave the region.
    pub target: Option<FailoverTarget>,
    /// The conditions that prevent the move.
    pub blockers: Vec<String>,
}

/// A planned move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FailoverTarget {
    /// The new holder.
    pub to: RegionName,
    /// `failover` or `emergency`.
    pub kind: Kind,
    /// The hash of the plan.
    pub plan: Hash,
    /// The data that may be lost.
    pub loss: Loss,
    /// The open promotion, if the move has been requested.
    pub promotion: Option<PromotionId>,
    /// The users who have approved.
    pub approved_by: Vec<OperatorId>,
    /// The number of approvals still needed.
    pub approvals_missing: u32,
}

/// Returns the failover of each scope that is assigned to a region, as a user would request or approve it.
pub fn plan(machine: &Machine, region: &RegionName, by: &OperatorId) -> Vec<ScopeFailover> {
    let assigned = machine.scopes().values().filter(|scope| scope.assigned == *region);
    assigned.map(|scope| plan_scope(machine, scope, by)).collect()
}

fn plan_scope(machine: &Machine, scope: &Scope, by: &OperatorId) -> ScopeFailover {
    let mut open = machine.open_promotions().filter(|it| it.scope == scope.id);
    let open = open.find(|it| it.kind != Kind::Switchover && !it.is_past_grant());
    let decision = match open {
        Some(promotion) => decide::decide(machine, &MoveRequest::of(promotion)).ok(),
        None => best_decision(machine, scope, by),
    };
    let is_running = open.is_some_and(|it| it.state == State::Running);
    let blocking = decision.iter().filter(|_| !is_running).flat_map(|it| it.blocking());
    let blockers = blocking.map(Predicate::summary).collect();
    let target = decision.map(|decision| FailoverTarget {
        plan: decision.plan.hash(),
        to: decision.to,
        kind: decision.kind,
        loss: decision.loss,
        promotion: open.map(|it| it.id),
        approved_by: open.iter().flat_map(|it| it.approvals.keys().cloned()).collect(),
        approvals_missing: open.map_or(scope.policy.people, Promotion::approvals_missing),
    });
    ScopeFailover { scope: scope.id.clone(), target, blockers }
}

/// Returns the decision for the best move of a scope out of its region. An allowed move ranks first, then a failover
/// ranks above an emergency promotion, and then the target with the most records wins.
fn best_decision(machine: &Machine, scope: &Scope, by: &OperatorId) -> Option<Decision> {
    let targets = scope.policy.members.iter().filter(|to| **to != scope.assigned);
    let moves = targets.flat_map(|to| [Kind::Failover, Kind::Emergency].map(|kind| (kind, to)));
    let requests = moves
        .map(|(kind, to)| MoveRequest::new(kind, &scope.id, to, Requester::Person(by.clone())));
    let decisions = requests.filter_map(|request| decide::decide(machine, &request).ok());
    decisions.min_by_key(|it| {
        let end = machine.sink_of(&it.to, &scope.id).map_or(0, |(_, report)| report.end.seq);
        (it.choice == Choice::Refuse, it.kind, Reverse(end))
    })
}
