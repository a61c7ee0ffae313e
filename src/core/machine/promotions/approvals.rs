//! Approvals of promotions: permission checks, and checks that the approved plan, holder and possible loss are
//! unchanged.

use crate::machine::decide::{self, MoveRequest};
use crate::machine::{ApplyContext, Machine};
use crate::model::approvals::Approval;
use crate::model::audit::sentence;
use crate::model::command::{Approve, CommandResult, Outcome};
use crate::model::decision::{Decision, PredicateName};
use crate::model::promotion::{self, BoundFacts, Promotion, PromotionId, State};
use crate::model::refusal::Refusal;
use crate::model::scope::ScopeId;
use crate::model::statement::ProposalId;
use crate::model::users::{OperatorId, Role};
use crate::types::region::RegionName;

impl Machine {
    pub(in crate::machine) fn approve(
        &mut self,
        context: &mut ApplyContext,
        approve: &Approve,
    ) -> CommandResult {
        let (request, promotion) = (ProposalId::Promotion(approve.promotion), approve.promotion);
        let (operator, approval) =
            self.check_approval(context, request, &approve.reason, &approve.certificate)?;
        self.void_if_approvals_outdated(context, promotion)?;
        self.record_signature(context, request);
        let promotion = self.promotion(promotion)?.clone();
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
            let evidence = sentence::evidence(&decision, context.wording);
            self.append_audit(context, "evidence", &promotion.id.to_string(), &evidence);
            self.start_promotion(context, promotion.id);
        }
        Ok(Outcome::Promotion { id: promotion.id, people_missing })
    }

    /// Checks that the acting user may approve a waiting promotion or rule change, and returns the user's approval.
    pub(in crate::machine) fn check_approval(
        &self,
        context: &ApplyContext,
        request: ProposalId,
        reason: &Option<String>,
        certificate: &Option<String>,
    ) -> Result<(OperatorId, Approval), Refusal> {
        let user = context.require_user(Role::Approver)?;
        let (approvals, requester, has_reason) = match request {
            ProposalId::Promotion(id) => {
                let promotion = self.promotion(id)?;
                self.require_waiting(promotion)?;
                (&promotion.approvals, &promotion.requester, promotion.reason.is_some())
            }
            ProposalId::Rule(id) => {
                let rule = self.waiting_rule(id)?;
                (&rule.approvals, &rule.requester, rule.reason.is_some())
            }
        };
        self.require_approver(&user, request)?;
        self.require_signature(context, request)?;
        let approval = Approval {
            at: context.at,
            reason: reason.clone().map(Into::into),
            certificate: certificate.clone(),
        };
        // With signed approvals, the requester signs after the request and need not give a reason either.
        approvals.check_new(request, &user, &approval, has_reason || requester == context.actor)?;
        Ok((user, approval))
    }

    /// Checks that a user has the role to approve a request.
    pub(in crate::machine) fn require_approver(
        &self,
        user: &OperatorId,
        request: ProposalId,
    ) -> Result<(), Refusal> {
        match request {
            ProposalId::Promotion(id) => {
                let Promotion { scope, to, .. } = self.promotion(id)?;
                self.require_role(user, Role::Approver, scope, Some(to))
            }
            ProposalId::Rule(id) => self.require_rule_approver(user, id),
        }
    }

    /// Checks that a promotion's approvals are still valid. Ends the promotion as void if something that users
    /// approved, such as the plan or the maximum loss, has changed.
    pub(in crate::machine) fn void_if_approvals_outdated(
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

    pub(in crate::machine) fn start_promotion(
        &mut self,
        context: &mut ApplyContext,
        id: PromotionId,
    ) {
        let at = context.at;
        self.change_promotion(context, id, |promotion| {
            promotion.state = State::Running;
            promotion.agreed = Some(at);
        });
        context.mark_directives_changed();
    }

    pub(in crate::machine) fn require_waiting(&self, promotion: &Promotion) -> Result<(), Refusal> {
        let over = |outcome| Refusal::Ended { promotion: promotion.id, outcome };
        match &promotion.state {
            State::Waiting => {}
            State::Running => return Err(Refusal::TooLate { promotion: promotion.id, step: None }),
            State::Ended(outcome) => return Err(over(outcome.clone())),
        }
        // The request expires as soon as either clock reaches its deadline.
        let now = self.clock.now;
        if now.log >= promotion.expires_log || now.wall >= promotion.expires_wall {
            return Err(over(promotion::PromotionOutcome::Expired));
        }
        Ok(())
    }

    pub(in crate::machine) fn require_role(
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
    pub(in crate::machine) fn require_scope_role(
        &self,
        operator: &OperatorId,
        role: Role,
        scope: &ScopeId,
    ) -> Result<(), Refusal> {
        self.require_role(operator, role, scope, None)?;
        let members = self.leases.scopes.get(scope);
        let mut regions = members.iter().flat_map(|scope| &scope.policy.members);
        regions.try_for_each(|region| self.require_role(operator, role, scope, Some(region)))
    }

    pub fn approval_terms(&self, decision: &Decision) -> BoundFacts {
        let version = self.leases.scopes.get(&decision.scope).map_or(0, |s| s.assignment_version);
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
    pub(in crate::machine) fn check_approvals_still_valid(
        &self,
        promotion: &Promotion,
    ) -> Result<(), Refusal> {
        let decision = decide::decide(self, &MoveRequest::of(promotion))?;
        let mut differences = promotion.bound.differences(&self.approval_terms(&decision));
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
