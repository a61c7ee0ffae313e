//! Approvals of promotions: permission checks, and checks that the approved plan, holder and possible loss are
//! unchanged.

use super::promotions::is_blank;
use super::{ApplyContext, Machine};
use crate::machine::decide::{self, MoveRequest};
use crate::model::audit::sentence;
use crate::model::command::{Approve, CommandResult, Outcome};
use crate::model::decision::{Decision, PredicateName};
use crate::model::promotion::{self, BoundFacts, Promotion, PromotionId, State};
use crate::model::refusal::Refusal;
use crate::model::scope::ScopeId;
use crate::model::statement::ProposalId;
use crate::model::users::{OperatorId, Role};
use crate::types::feature::{ALL_MEMBERS_ROLE_SINCE, SUPERSEDING_SINCE};
use crate::types::region::RegionName;

impl Machine {
    pub(super) fn approve(
        &mut self,
        context: &mut ApplyContext,
        approve: &Approve,
    ) -> CommandResult {
        let operator = context.require_user(Role::Approver)?;
        let promotion = self.promotion(approve.promotion)?.clone();
        self.require_waiting(&promotion)?;
        let request = ProposalId::Promotion(promotion.id);
        self.require_signature(context, request)?;
        self.require_role(&operator, Role::Approver, &promotion.scope, Some(&promotion.to))?;
        if promotion.approvals.contains_key(&operator) {
            return Err(Refusal::SamePerson { operator, promotion: promotion.id });
        }
        // With signed approvals, the requester signs after the request and need not give a reason either.
        if promotion.reason.is_none()
            && promotion.requester != *context.actor
            && promotion.approvals.values().all(|a| a.is_without_reason())
            && is_blank(&approve.reason)
        {
            return Err(Refusal::ReasonMissing { what: format!("approving {}", promotion.id) });
        }
        self.void_if_approvals_outdated(context, promotion.id)?;
        self.record_signature(context, request);
        let approval = promotion::Approval {
            at: context.at,
            reason: approve.reason.clone().map(Into::into),
            certificate: approve.certificate.clone(),
        };
        self.change_promotion(context, promotion.id, |p| {
            p.approvals.insert(operator, approval);
        });
        let agreed = self.promotion(promotion.id)?;
        let people_missing = agreed.approvals_missing();
        let detail = sentence::format_approval(agreed, approve.reason.as_deref());
        self.append_audit(context, "approve", &promotion.id.to_string(), &detail);
        if people_missing == 0 {
            // Audit the evidence at the time of approval, in addition to the evidence at the time of the request.
            let decision = decide::decide(self, &MoveRequest::of(&promotion))?;
            let evidence = sentence::evidence(&decision);
            self.append_audit(context, "evidence", &promotion.id.to_string(), &evidence);
            self.start_promotion(context, promotion.id);
        }
        Ok(Outcome::Promotion { id: promotion.id, people_missing })
    }

    /// Checks that a promotion's approvals are still valid. Ends the promotion as void if something that users
    /// approved, such as the plan or the maximum loss, has changed.
    pub(super) fn void_if_approvals_outdated(
        &mut self,
        context: &mut ApplyContext,
        id: PromotionId,
    ) -> Result<(), Refusal> {
        let refused = self.check_approvals_still_valid(self.promotion(id)?);
        if let Err(Refusal::Void { differences, .. }) = &refused {
            let differences = differences.clone();
            self.end_promotion(context, id, promotion::PromotionOutcome::Void { differences });
        }
        refused
    }

    pub(super) fn start_promotion(&mut self, context: &mut ApplyContext, id: PromotionId) {
        let at = context.at;
        self.change_promotion(context, id, |promotion| {
            promotion.state = State::Running;
            promotion.agreed = Some(at);
        });
        context.mark_directives_changed();
    }

    pub(super) fn require_waiting(&self, promotion: &Promotion) -> Result<(), Refusal> {
        let over = |outcome: String| Refusal::Ended { promotion: promotion.id, outcome };
        match &promotion.state {
            State::Waiting => {}
            State::Running => {
                return Err(Refusal::TooLate {
                    promotion: promotion.id,
                    step: "its people".to_owned(),
                    hint: "it runs already".to_owned(),
                });
            }
            State::Ended(promotion::PromotionOutcome::Superseded { by })
                if self.has_cluster_version(SUPERSEDING_SINCE) =>
            {
                return Err(over(format!("superseded by {by}")));
            }
            State::Ended(outcome) => return Err(over(outcome.as_str().to_owned())),
        }
        // The request expires as soon as either clock reaches its deadline.
        let now = self.clock.now;
        if now.log >= promotion.expires_log || now.wall >= promotion.expires_wall {
            return Err(over("expired".to_owned()));
        }
        Ok(())
    }

    pub(super) fn require_role(
        &self,
        operator: &OperatorId,
        role: Role,
        scope: &ScopeId,
        region: Option<&RegionName>,
    ) -> Result<(), Refusal> {
        if self.user(operator).is_some_and(|person| person.has_role(role, Some(scope), region)) {
            return Ok(());
        }
        Err(Refusal::NotAllowed { who: operator.to_string(), role })
    }

    /// Checks a role for an action on a whole scope, such as a pause or a review. A role that covers only some of the
    /// scope's member regions is not enough.
    pub(super) fn require_scope_role(
        &self,
        operator: &OperatorId,
        role: Role,
        scope: &ScopeId,
    ) -> Result<(), Refusal> {
        self.require_role(operator, role, scope, None)?;
        // Before cluster version 3, a role for one target region is enough.
        let members =
            self.scopes.get(scope).filter(|_| self.has_cluster_version(ALL_MEMBERS_ROLE_SINCE));
        let mut regions = members.iter().flat_map(|scope| &scope.policy.members);
        regions.try_for_each(|region| self.require_role(operator, role, scope, Some(region)))
    }

    pub(super) fn approval_terms(&self, decision: &Decision) -> BoundFacts {
        let version = self.scopes.get(&decision.scope).map_or(0, |s| s.assignment_version);
        BoundFacts {
            assignment_version: version,
            from: decision.from.clone(),
            to: decision.to.clone(),
            kind: decision.kind,
            plan: decision.plan.hash(),
            verdicts: decision
                .predicates
                .iter()
                .filter(|p| p.hard)
                // Approvals are counted separately, and the reliability of the regions that observed the fault matters
                // only when the request is opened.
                .filter(|p| !matches!(p.name, PredicateName::People | PredicateName::Witnesses))
                .map(|p| (p.name, p.verdict))
                .collect(),
            loss_ceiling: decision.loss.clone(),
        }
    }

    /// Checks that a promotion's approvals are still valid. Returns [`Refusal::Void`] if something that users approved,
    /// such as the plan or the maximum loss, has changed. Returns [`Refusal::Predicates`] if a mandatory condition
    /// currently fails; the promotion then keeps waiting.
    pub(super) fn check_approvals_still_valid(&self, promotion: &Promotion) -> Result<(), Refusal> {
        let decision = decide::decide(self, &MoveRequest::of(promotion))?;
        let now = self.approval_terms(&decision);
        let mut facts = promotion.bound.clone();
        facts.verdicts.clear();
        let mut differences = facts.differences(&now);
        differences.extend(self.revoked_approver(promotion));
        differences.extend(self.insufficient_signatures(promotion));
        if !differences.is_empty() {
            return Err(Refusal::Void { promotion: promotion.id, differences });
        }
        // Once a token is reserved, the promotion's own steps deal with the lease and the old primary, so these
        // predicates no longer block.
        let is_exempt = |name: PredicateName| {
            use PredicateName::{Age, Behind, Lease, Primary, Token};
            promotion.token.is_some() && matches!(name, Lease | Primary | Age | Behind | Token)
        };
        if decision.blocking().any(|p| !is_exempt(p.name)) {
            return Err(Refusal::Predicates {
                kind: promotion.kind,
                scope: promotion.scope.clone(),
                to: promotion.to.clone(),
                predicates: decision.predicates,
            });
        }
        Ok(())
    }
}
