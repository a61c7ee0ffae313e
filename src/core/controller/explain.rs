//! Explains a move: which kind of promotion is allowed to a target, what blocks it, and when it becomes possible.

use crate::machine::decide::{self, MoveRequest};
use crate::machine::silence::Silence;
use crate::machine::{Machine, diagnose};
use crate::model::decision::{Choice, Decision, PredicateName};
use crate::model::promotion::{Kind, Promotion, PromotionId, State};
use crate::model::refusal::Refusal;
use crate::model::scope::ScopeId;
use crate::model::users::OperatorId;
use crate::types::region::RegionName;
use crate::types::time::Millis;

/// The explanation of whether and how a scope can move to a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveExplanation {
    /// The decision for the most suitable kind of promotion. An allowed kind is preferred.
    pub decision: Decision,
    /// The promotion for this move that waits for approval, if any.
    pub waiting_promotion: Option<PromotionId>,
    /// The CLI command that requests or approves the move.
    pub command: Option<String>,
    /// The time until a promotion is allowed. `None` if a promotion is allowed already, or if the time cannot be
    /// predicted.
    pub time_until_allowed: Option<Millis>,
    /// How the `on_silence` policy, which lowers the approvals needed when approvers do not respond, affects the
    /// waiting promotion.
    pub silence: Option<Silence>,
}

/// Explains a move of a scope to a region, for a user or, if `by` is `None`, for the controller.
///
/// # Errors
/// The request is invalid; see [`decide::decide`].
pub fn explain(
    machine: &Machine,
    scope: &ScopeId,
    to: &RegionName,
    by: Option<OperatorId>,
) -> Result<MoveExplanation, Refusal> {
    let request = |kind| MoveRequest::new(kind, scope, to, by.clone().into());
    let waiting_promotion = machine
        .open_promotions()
        .find(|p| p.state == State::Waiting && p.scope == *scope && p.to == *to);
    if let Some(promotion) = waiting_promotion {
        let decision = decide::decide(machine, &MoveRequest::of(promotion))?;
        let can_approve = by.as_ref().is_none_or(|who| !promotion.approvals.contains_key(who));
        let command = (decision.choice != Choice::Refuse && can_approve)
            .then(|| format!("cryptorun replication approve {}", promotion.id));
        let (waiting_promotion, silence) = (Some(promotion.id), Silence::of(machine, promotion));
        let time_until_allowed = None;
        return Ok(MoveExplanation {
            decision,
            waiting_promotion,
            command,
            time_until_allowed,
            silence,
        });
    }
    let first = decide::applicable_kind(machine, scope, to);
    let mut kinds = vec![first];
    kinds.extend(Kind::ALL.into_iter().filter(|kind| *kind != first));
    let mut decisions = Vec::new();
    for kind in kinds {
        decisions.push(decide::decide(machine, &request(kind))?);
    }
    let open = decisions.iter().position(|d| d.choice != Choice::Refuse);
    let decision = decisions.swap_remove(open.unwrap_or(0));
    let open = decision.choice != Choice::Refuse;
    let moves =
        |p: &Promotion| p.scope == *scope && p.state == State::Running && !p.is_past_grant();
    // The command would be refused while another promotion is moving the scope.
    let is_moving = machine.open_promotions().any(moves);
    let command = (open && !is_moving).then(|| command_line(&decision));
    let time_until_allowed =
        if open { None } else { time_until_allowed(machine, scope, &decision) };
    Ok(MoveExplanation {
        decision,
        waiting_promotion: None,
        command,
        time_until_allowed,
        silence: None,
    })
}

/// Returns the CLI command that requests the decided move.
fn command_line(decision: &Decision) -> String {
    let group = match decision.scope.group.as_str() {
        "global" => String::new(),
        group => format!(" --group {group}"),
    };
    let (Decision { kind, from, to, .. }, tier) = (decision, decision.scope.tier);
    let arguments = match kind {
        Kind::Failover if from != to => format!("--promote {to} --demote {from} --execute"),
        Kind::Switchover | Kind::Failover => format!("--to {to} --execute"),
        Kind::Emergency => format!("--to {to} --execute --reason \"…\""),
    };
    format!("cryptorun replication {kind} --tier {tier}{group} {arguments}")
}

/// Returns the time until a move is allowed, if the only obstacle is that the holder has not been gone for long enough
/// to count as lost.
fn time_until_allowed(machine: &Machine, scope: &ScopeId, decision: &Decision) -> Option<Millis> {
    let only_time = decision
        .blocking()
        .all(|p| matches!(p.name, PredicateName::Primary | PredicateName::Lease));
    let lasting = diagnose::region_or_holder_lost(machine, machine.scopes().get(scope)?)?.lasting;
    only_time.then(|| Millis((machine.limits().detection.0 + 1).saturating_sub(lasting.0)))
}
