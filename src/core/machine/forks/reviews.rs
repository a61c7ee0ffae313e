//! Reviews of diverged writes.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::{ClaimReview, CommandResult, DecideReview, OpenReview, Outcome};
use crate::model::record::{Conflict, RecordKey, Review};
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::scope::ScopeId;
use crate::model::users::{Actor, OperatorId, Role};

impl Machine {
    pub(in crate::machine) fn open_review(
        &mut self,
        context: &mut ApplyContext,
        open: &OpenReview,
    ) -> CommandResult {
        if !matches!(context.actor, Actor::Worker(_) | Actor::Controller) {
            return Err(context.not_allowed(Role::Admin));
        }
        self.scope(&open.scope)?;
        let id = self.create_review(context, &open.scope, open.what.clone().into());
        self.append_audit(context, "review", &open.scope.to_string(), &open.what);
        Ok(Outcome::Review { id })
    }

    /// Creates a review, which only a user can decide. The caller writes the audit entry.
    pub(in crate::machine) fn create_review(
        &mut self,
        context: &mut ApplyContext,
        scope: &ScopeId,
        what: Conflict,
    ) -> u64 {
        let id = self.clock.next_review;
        self.clock.next_review += 1;
        let review =
            Review { id, scope: scope.clone(), what, at: context.at, claimed: None, decided: None };
        context.mark_record_changed(RecordKey::Review(id));
        self.forks.reviews.insert(id, review);
        self.index_record(&RecordKey::Review(id));
        id
    }

    /// Returns the acting user and an open review, after checking that the user may decide it.
    fn authorize_review(
        &self,
        context: &ApplyContext,
        id: u64,
    ) -> Result<(OperatorId, &Review), Refusal> {
        let who = context.require_user(Role::Approver)?;
        let refusal = |why| Operation::Review { review: id }.refuse(why);
        let review = self.forks.reviews.get(&id).ok_or_else(|| refusal(Problem::NoReview))?;
        self.require_scope_role(&who, Role::Approver, &review.scope)?;
        match review.decided {
            Some(_) => Err(refusal(Problem::Decided)),
            None => Ok((who, review)),
        }
    }

    /// Claims a review, so that two users do not duplicate the work. Any approver may still decide it.
    pub(in crate::machine) fn claim_review(
        &mut self,
        context: &mut ApplyContext,
        claim: &ClaimReview,
    ) -> CommandResult {
        let (who, review) = self.authorize_review(context, claim.review)?;
        if let Some((other, since)) = review.claimed.as_ref().filter(|(other, _)| *other != who) {
            let claimed = Problem::Claimed { by: other.clone(), since: since.wall };
            return Err(Operation::Review { review: claim.review }.refuse(claimed));
        }
        let at = context.at;
        let detail = "somebody looks at it";
        self.append_audit(context, "review_claimed", &claim.review.to_string(), detail);
        self.change_review(context, claim.review, |review| review.claimed = Some((who, at)));
        Ok(Outcome::Done)
    }

    pub(in crate::machine) fn decide_review(
        &mut self,
        context: &mut ApplyContext,
        decide: &DecideReview,
    ) -> CommandResult {
        let (who, _) = self.authorize_review(context, decide.review)?;
        Operation::Review { review: decide.review }.require_reason(&decide.decision)?;
        let decided = Some((who, decide.decision.clone(), context.at));
        self.change_review(context, decide.review, |review| review.decided = decided);
        self.append_audit(context, "review_decided", &decide.review.to_string(), &decide.decision);
        Ok(Outcome::Done)
    }

    pub(super) fn change_review(
        &mut self,
        context: &mut ApplyContext,
        id: u64,
        change: impl FnOnce(&mut Review),
    ) {
        if let Some(review) = self.forks.reviews.get_mut(&id) {
            change(review);
            context.mark_record_changed(RecordKey::Review(id));
        }
    }
}
