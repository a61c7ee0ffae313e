//! Break-glass: one approver starts a promotion alone, and another approver reviews it afterwards.

use crate::machine::{ApplyContext, Machine};
use crate::model::break_glass::BrokenGlass;
use crate::model::command::{Approve, BreakGlass, CommandResult, Outcome, ReviewGlass};
use crate::model::promotion::{Kind, PromotionId, State};
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem};
use crate::model::statement::ProposalId;
use crate::model::users::{OperatorId, Role};
use std::collections::BTreeMap;

impl Machine {
    /// Returns the break-glass promotions that a second approver has not reviewed yet.
    pub fn unreviewed_break_glass(&self) -> &BTreeMap<PromotionId, BrokenGlass> {
        &self.promotions.unreviewed_break_glass
    }

    pub(in crate::machine) fn break_glass(
        &mut self,
        context: &mut ApplyContext,
        request: &BreakGlass,
    ) -> CommandResult {
        let by = context.require_user(Role::Approver)?;
        let id = request.promotion;
        let promotion = self.promotion(id)?;
        self.require_signature(context, ProposalId::Promotion(id))?;
        let operation = || Operation::BreakGlass { promotion: id };
        operation().require(promotion.kind != Kind::Switchover, Problem::NotAnOutage)?;
        operation().require_reason(&request.reason)?;
        if let Some(open) =
            self.promotions.unreviewed_break_glass.values().find(|glass| glass.by == by)
        {
            let (promotion, at) = (open.promotion, open.at.wall);
            return Err(operation().refuse(Problem::UnreviewedGlass { promotion, by, at }));
        }
        // Break-glass counts as this user's approval and passes the same checks. Other approvals are then waived.
        if !promotion.approvals.contains_key(&by) {
            let reason = Some(request.reason.clone());
            let approve =
                Approve { promotion: id, reason, certificate: request.certificate.clone() };
            self.approve(context, &approve)?;
        } else {
            self.require_waiting(promotion)?;
            self.void_if_approvals_outdated(context, id)?;
            self.record_signature(context, ProposalId::Promotion(id));
        }
        let promotion = self.promotion(id)?;
        if promotion.state == State::Waiting {
            self.waive_missing_approvals(context, id, by, &request.reason);
        }
        Ok(Outcome::Promotion { id, people_missing: 0 })
    }

    fn waive_missing_approvals(
        &mut self,
        context: &mut ApplyContext,
        id: PromotionId,
        by: OperatorId,
        reason: &str,
    ) {
        let mut missing = 0;
        self.change_promotion(context, id, |promotion| {
            missing = promotion.approvals_missing();
            promotion.people_needed -= missing;
            promotion.waived_approvals = missing;
        });
        let detail = format!("without {missing} more: {reason}");
        self.append_audit(context, "break_glass", &id.to_string(), &detail);
        let glass = BrokenGlass { promotion: id, by, reason: reason.into(), at: context.at };
        context.mark_record_changed(RecordKey::Glass(id));
        self.promotions.unreviewed_break_glass.insert(id, glass);
        self.start_promotion(context, id);
    }

    pub(in crate::machine) fn review_break_glass(
        &mut self,
        context: &mut ApplyContext,
        review: &ReviewGlass,
    ) -> CommandResult {
        let who = context.require_user(Role::Approver)?;
        let id = review.promotion;
        let operation = || Operation::ReviewGlass { promotion: id };
        let promotion = self.promotion(id)?;
        self.require_signature(context, ProposalId::Promotion(id))?;
        self.require_role(&who, Role::Approver, &promotion.scope, Some(&promotion.to))?;
        let glass = self.promotions.unreviewed_break_glass.get(&id);
        let glass = glass.ok_or_else(|| operation().refuse(self.why_no_review(id)))?;
        operation().require(glass.by != who, Problem::OwnBreakGlass)?;
        operation().require_reason(&review.reason)?;
        let detail = format!("moved alone by {}: {}", glass.by, review.reason);
        self.record_signature(context, ProposalId::Promotion(id));
        self.promotions.unreviewed_break_glass.remove(&id);
        context.mark_record_changed(RecordKey::Glass(id));
        self.append_audit(context, "review", &id.to_string(), &detail);
        Ok(Outcome::Done)
    }

    fn why_no_review(&self, promotion: PromotionId) -> Problem {
        let subject = promotion.to_string();
        let mut entries = self.audit().values().rev().filter(|it| it.subject == subject);
        let found = entries.find_map(|it| match it.action.as_str() {
            "review" => Some(Problem::Reviewed { by: it.actor.clone() }),
            "request" => Some(Problem::NoBreakGlass),
            _ => None,
        });
        found.unwrap_or(Problem::NoReviewDue)
    }
}
