//! Break-glass: one approver starts a promotion alone, and another approver reviews it afterwards.

use super::{ApplyContext, Machine};
use crate::model::break_glass::BrokenGlass;
use crate::model::command::{Approve, BreakGlass, CommandResult, Outcome, ReviewGlass};
use crate::model::promotion::{Kind, PromotionId, State};
use crate::model::record::RecordKey;
use crate::model::refusal::{Refusal, invalid};
use crate::model::statement::ProposalId;
use crate::model::users::{OperatorId, Role};
use std::collections::BTreeMap;

pub(super) const NO_REVIEW_DUE: &str = "nobody moved it alone, or it was reviewed";

impl Machine {
    /// Returns the break-glass promotions that a second approver has not reviewed yet.
    pub fn unreviewed_break_glass(&self) -> &BTreeMap<PromotionId, BrokenGlass> {
        &self.unreviewed_break_glass
    }

    pub(super) fn break_glass(
        &mut self,
        context: &mut ApplyContext,
        request: &BreakGlass,
    ) -> CommandResult {
        let by = context.require_user(Role::Approver)?;
        let id = request.promotion;
        let promotion = self.promotion(id)?;
        self.require_signature(context, ProposalId::Promotion(id))?;
        let refuse = |why: String| Err(invalid(format!("breaking the glass for {id}"), why));
        if promotion.kind == Kind::Switchover {
            return refuse("a switchover can wait: its holder answers".to_owned());
        }
        if request.reason.trim().is_empty() {
            return Err(Refusal::ReasonMissing { what: format!("breaking the glass for {id}") });
        }
        if let Some(open) = self.unreviewed_break_glass.values().find(|glass| glass.by == by) {
            let (open, at) = (open.promotion, open.at.wall);
            return refuse(format!(
                "nobody has looked at {open} yet, which {by} moved alone at {at}: cryptorun replication review {open}"
            ));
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
        });
        let detail = format!("without {missing} more: {reason}");
        self.append_audit(context, "break_glass", &id.to_string(), &detail);
        let glass = BrokenGlass { promotion: id, by, reason: reason.into(), at: context.at };
        context.mark_record_changed(RecordKey::Glass(id));
        self.unreviewed_break_glass.insert(id, glass);
        self.start_promotion(context, id);
    }

    pub(super) fn review_break_glass(
        &mut self,
        context: &mut ApplyContext,
        review: &ReviewGlass,
    ) -> CommandResult {
        let who = context.require_user(Role::Approver)?;
        let id = review.promotion;
        let refusal = |why: &str| invalid(format!("reviewing {id}"), why);
        let promotion = self.promotion(id)?;
        self.require_signature(context, ProposalId::Promotion(id))?;
        self.require_role(&who, Role::Approver, &promotion.scope, Some(&promotion.to))?;
        let glass = self.unreviewed_break_glass.get(&id);
        let glass = glass.ok_or_else(|| refusal(NO_REVIEW_DUE))?;
        if glass.by == who {
            return Err(refusal("whoever moved it alone does not review it"));
        }
        if review.reason.trim().is_empty() {
            return Err(Refusal::ReasonMissing { what: format!("reviewing {id}") });
        }
        let detail = format!("moved alone by {}: {}", glass.by, review.reason);
        self.record_signature(context, ProposalId::Promotion(id));
        self.unreviewed_break_glass.remove(&id);
        context.mark_record_changed(RecordKey::Glass(id));
        self.append_audit(context, "review", &id.to_string(), &detail);
        Ok(Outcome::Done)
    }
}
