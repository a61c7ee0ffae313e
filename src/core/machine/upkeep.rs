//! The periodic tick: ends what has expired, and prunes old records.

use super::{ApplyContext, Machine, REQUEST_RETENTION};
use crate::machine::{decide, lease_expiry};
use crate::model::decision::{Predicate, PredicateName, Verdict};
use crate::model::promotion::{self, Difference, Promotion, PromotionId, State, TermChange};
use crate::model::record::RecordKey;
use crate::model::scope::{Mode, Scope, ScopeId};
use crate::model::session::Session;
use crate::model::users::Actor;

/// Maximum number of promotions in the state machine. Older ended ones remain only in the audit log.
const MAX_PROMOTIONS_KEPT: usize = 1000;
/// Maximum number of reviews in the state machine. Only decided reviews are pruned.
pub(super) const MAX_REVIEWS_KEPT: usize = 1000;

impl Machine {
    /// Applies the changes that depend only on time, except lease expiry, which runs before every entry.
    pub(super) fn tick(&mut self, context: &mut ApplyContext) {
        let now = context.at;
        let expired: Vec<PromotionId> = self
            .open_promotions()
            .filter(|p| p.state == State::Waiting)
            .filter(|p| now.log >= p.expires_log || now.wall >= p.expires_wall)
            .map(|p| p.id)
            .collect();
        for id in expired {
            self.end_promotion(context, id, promotion::PromotionOutcome::Expired);
        }
        self.expire_rules(context);
        self.restate_rules(context);
        self.apply_due_recoveries(context);
        self.expire_scheduled(context);
        self.finish_retirements(context);
        self.void_obsolete_requests(context);
        self.apply_on_silence(context);
        self.schedule_backups(context);
        self.record_disk_space(context);
        let is_over = |scope: &&Scope| scope.pause.as_ref().is_some_and(|pause| pause.is_over(now));
        let unpaused: Vec<ScopeId> =
            self.leases.scopes.values().filter(is_over).map(|scope| scope.id.clone()).collect();
        for id in unpaused {
            self.change_scope(context, &id, |scope| scope.pause = None);
            self.append_timed_audit(context, "resume", &id.to_string(), "pause ran out");
        }
        self.prune(context);
    }

    /// Voids the controller's waiting requests that need no approval any more: the holder is back, another promotion
    /// has moved the scope, or the controller may act without approval again.
    fn void_obsolete_requests(&mut self, context: &mut ApplyContext) {
        let own = self
            .open_promotions()
            .filter(|p| p.state == State::Waiting && p.requester == Actor::Controller);
        let void: Vec<_> = own.filter_map(|p| Some((p.id, self.obsolete_cause(p)?))).collect();
        for (id, difference) in void {
            let differences = vec![difference];
            self.end_promotion(context, id, promotion::PromotionOutcome::Void { differences });
        }
    }

    fn obsolete_cause(&self, promotion: &Promotion) -> Option<Difference> {
        let scope = self.leases.scopes.get(&promotion.scope)?;
        let bound = promotion.bound.assignment_version;
        if scope.assignment_version != bound {
            return Some(Difference::moved(bound, scope.assignment_version));
        }
        if let Some(difference) = self.obsolete_approval_need(scope, promotion) {
            return Some(difference);
        }
        self.live_lease(&promotion.scope)?;
        let decision = decide::decide(self, &decide::MoveRequest::of(promotion)).ok()?;
        let is_holder_back =
            |p: &&Predicate| p.name == PredicateName::Primary && p.verdict == Verdict::No;
        let primary = decision.predicates.iter().find(is_holder_back)?;
        Some(TermChange::HolderBack { holder: primary.value.clone() }.into())
    }

    /// Returns the reason why a waiting request no longer needs approval: the scope's job has run since the request, or
    /// the controller's cooldown or daily budget no longer applies.
    fn obsolete_approval_need(&self, scope: &Scope, promotion: &Promotion) -> Option<Difference> {
        if scope.is_idle() && scope.epoch().is_some_and(|it| it.at.log > promotion.opened.log) {
            return Some(TermChange::JobRan.into());
        }
        if scope.mode != Mode::Auto {
            return None;
        }
        let decision = decide::decide(self, &decide::MoveRequest::of(promotion)).ok()?;
        let cooldown = decision.predicates.iter().find(|it| it.name == PredicateName::Cooldown)?;
        (cooldown.verdict == Verdict::Yes).then(|| TermChange::CooldownOver.into())
    }

    /// Removes expired sessions, and old requests, receipts, incidents, statements, invitations, promotions and reviews.
    fn prune(&mut self, context: &mut ApplyContext) {
        let Some(timing) = self.timing().copied() else { return };
        let now = context.now();
        let is_removable = |session: &&Session| {
            now >= lease_expiry::session_expires(session, &timing)
                && !self.index.holds_any_lease(&session.key)
                && self.session_blocking(session).is_none()
                && !self.is_recent_duplicate(session)
        };
        let removable = self.leases.sessions.values().filter(is_removable);
        for key in removable.map(|session| session.key.clone()).collect::<Vec<_>>() {
            self.remove_session(context, &key);
        }
        for key in self.index.expired_requests(now, REQUEST_RETENTION) {
            self.forget_request(&key);
            context.mark_record_changed(RecordKey::Request(key));
        }
        self.forget_receipts(context);
        self.forget_incidents(context);
        self.forget_job_runs(context);
        self.forget_drills(context);
        self.forget_statements(context);
        self.forget_invitations(context);
        self.forget_worker_keys(context);
        self.forget_certificates(context);
        while self.promotions.all.len() > MAX_PROMOTIONS_KEPT {
            let Some((&id, _)) = self.promotions.all.iter().find(|(_, p)| !p.is_open()) else {
                break;
            };
            self.promotions.all.remove(&id);
            context.mark_record_changed(RecordKey::Promotion(id));
        }
        while self.forks.reviews.len() > MAX_REVIEWS_KEPT {
            let decided = self.forks.reviews.iter().find(|(_, review)| review.decided.is_some());
            let Some((&id, _)) = decided else { break };
            self.forks.reviews.remove(&id);
            context.mark_record_changed(RecordKey::Review(id));
        }
    }
}
