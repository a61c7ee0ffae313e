//! Commands for reports, links, pauses, and reviews, and the periodic tick.

use super::{ApplyContext, Machine, REQUEST_RETENTION};
use crate::machine::{decide, diagnose, lease_expiry};
use crate::model::command::{
    ClaimReview, CommandResult, DecideReview, OpenReview, Outcome, PauseScope, Report, SetLink,
    Unpause,
};
use crate::model::config::CLUSTER_VERSION;
use crate::model::decision::{Predicate, PredicateName, Verdict};
use crate::model::promotion::TermChange;
use crate::model::promotion::{self, Difference, Promotion, PromotionId, State};
use crate::model::record::Conflict;
use crate::model::record::{RecordKey, Review};
use crate::model::refusal::Operation;
use crate::model::refusal::Problem;
use crate::model::refusal::Refusal;
use crate::model::refusal::unknown_region;
use crate::model::report::RegionRecord;
use crate::model::scope::{Mode, PAUSE_MAX, Pause, Scope, ScopeId};
use crate::model::session::Session;
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::region::{Link, RegionName};
use crate::types::time::{LogTime, Millis};

/// Maximum number of promotions in the state machine. Older ended ones remain only in the audit log.
const MAX_PROMOTIONS_KEPT: usize = 1000;
/// Maximum number of reviews in the state machine. Only decided reviews are pruned.
pub(super) const MAX_REVIEWS_KEPT: usize = 1000;

impl Machine {
    /// Returns the time of a region's last status report, unless that is too old to describe the present.
    pub fn fresh_report_time(&self, region: &RegionRecord) -> Option<LogTime> {
        region.reported_at.filter(|at| self.now().log.since(*at) < self.limits().report_fresh)
    }

    pub(super) fn record_region_report(
        &mut self,
        context: &mut ApplyContext,
        report: &Report,
    ) -> CommandResult {
        let sender = match (context.actor, &self.cluster) {
            (Actor::Node(id), Some(cluster)) => cluster.config.region_of(*id),
            _ => None,
        };
        if sender != Some(&report.region) {
            return Err(context.not_allowed(Role::Admin));
        }
        let now = context.now();
        let fresh = self.limits().report_fresh;
        let Some(record) = self.regions.get_mut(&report.region) else {
            return Err(unknown_region(&report.region));
        };
        if record.reported_at.is_none_or(|last| now.since(last) >= fresh) {
            record.troubles.clear(); // Faults may have ended during the gap between reports.
        }
        record.report = report.report.clone();
        record.reported_at = Some(now);
        self.update_quarantine(context, &report.region);
        let troubles = diagnose::current_faults(self, &report.region);
        if let Some(record) = self.regions.get_mut(&report.region) {
            record.troubles.retain(|fault, _| troubles.contains(fault));
            for fault in troubles {
                let reported_since = record.report.fault_start(&fault, now);
                let since = record.troubles.entry(fault).or_insert(reported_since);
                *since = reported_since.min(*since);
            }
        }
        context.mark_record_changed(RecordKey::Region(report.region.clone()));
        Ok(Outcome::Done)
    }

    /// Starts or ends a region's clock quarantine after a report, and updates the workers' directives.
    fn update_quarantine(&mut self, context: &mut ApplyContext, region: &RegionName) {
        let wrong_at = diagnose::last_clock_fault(self, region);
        let Some(record) = self.regions.get_mut(region) else { return };
        let before = std::mem::replace(&mut record.clock_wrong_at, wrong_at);
        let (action, detail) = match (before, wrong_at) {
            (None, Some(_)) => ("quarantine", "its clock is off: nothing it stamped tells an age"),
            (Some(_), None) => ("quarantine_over", "its clock has been right for a minute"),
            _ => return,
        };
        self.append_audit(context, action, region.as_str(), detail);
        context.mark_directives_changed();
    }

    /// Returns the regions whose clocks are too wrong for their timestamps to be used.
    pub fn quarantined(&self) -> impl Iterator<Item = &RegionName> {
        self.regions.values().filter(|r| r.clock_wrong_at.is_some()).map(|record| &record.name)
    }

    pub fn is_quarantined(&self, region: &RegionName) -> bool {
        self.regions.get(region).is_some_and(|record| record.clock_wrong_at.is_some())
    }

    pub(super) fn set_link(&mut self, context: &mut ApplyContext, set: &SetLink) -> CommandResult {
        context.require_controller()?;
        let Some(record) = self.regions.get_mut(&set.region) else {
            return Err(unknown_region(&set.region));
        };
        let before = record.link;
        record.link = set.link;
        context.mark_record_changed(RecordKey::Region(set.region.clone()));
        if std::mem::discriminant(&before) != std::mem::discriminant(&set.link) {
            let link_state = match set.link {
                Link::Connected => "connected",
                Link::Isolated { .. } => "isolated",
                Link::Reconciling { .. } => "reconciling",
            };
            self.append_audit(context, "link", set.region.as_str(), link_state);
            self.end_drains(context);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn pause(
        &mut self,
        context: &mut ApplyContext,
        pause: &PauseScope,
    ) -> CommandResult {
        let owner = context.require_user(Role::Operator)?;
        self.scope(&pause.scope)?;
        self.require_scope_role(&owner, Role::Operator, &pause.scope)?;
        let operation = || Operation::Pause { scope: pause.scope.clone() };
        operation().require_reason(&pause.reason)?;
        let is_bounded = pause.span > Millis::ZERO && pause.span <= PAUSE_MAX;
        operation().require(is_bounded, Problem::Duration { span: pause.span, max: PAUSE_MAX })?;
        let record = Pause {
            owner: owner.to_string(),
            reason: pause.reason.as_str().into(),
            at: context.at,
            until_log: context.now() + pause.span,
            until_wall: context.at.wall + pause.span,
        };
        let detail = format!("for {}: {}", pause.span, pause.reason);
        self.change_scope(context, &pause.scope, |scope| scope.pause = Some(record));
        self.append_audit(context, "pause", &pause.scope.to_string(), &detail);
        Ok(Outcome::Done)
    }

    pub(super) fn unpause(
        &mut self,
        context: &mut ApplyContext,
        unpause: &Unpause,
    ) -> CommandResult {
        let who = context.require_user(Role::Operator)?;
        let scope = self.scope(&unpause.scope)?;
        self.require_scope_role(&who, Role::Operator, &unpause.scope)?;
        Operation::Resume { scope: unpause.scope.clone() }
            .require(scope.pause.is_some(), Problem::NotPaused)?;
        self.change_scope(context, &unpause.scope, |scope| scope.pause = None);
        self.append_audit(context, "resume", &unpause.scope.to_string(), "pause ended by hand");
        Ok(Outcome::Done)
    }

    pub(super) fn open_review(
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
    pub(super) fn create_review(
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
        self.reviews.insert(id, review);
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
        let review = self.reviews.get(&id).ok_or_else(|| refusal(Problem::NoReview))?;
        self.require_scope_role(&who, Role::Approver, &review.scope)?;
        match review.decided {
            Some(_) => Err(refusal(Problem::Decided)),
            None => Ok((who, review)),
        }
    }

    /// Claims a review, so that two users do not duplicate the work. Any approver may still decide it.
    pub(super) fn claim_review(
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

    pub(super) fn decide_review(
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
        if let Some(review) = self.reviews.get_mut(&id) {
            change(review);
            context.mark_record_changed(RecordKey::Review(id));
        }
    }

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
        let is_over = |scope: &&Scope| scope.pause.as_ref().is_some_and(|pause| pause.is_over(now));
        let unpaused: Vec<ScopeId> =
            self.scopes.values().filter(is_over).map(|scope| scope.id.clone()).collect();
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
        let scope = self.scopes.get(&promotion.scope)?;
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
        };
        let removable = self.sessions.values().filter(is_removable);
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
        while self.promotions.len() > MAX_PROMOTIONS_KEPT {
            let Some((&id, _)) = self.promotions.iter().find(|(_, p)| !p.is_open()) else { break };
            self.promotions.remove(&id);
            context.mark_record_changed(RecordKey::Promotion(id));
        }
        while self.reviews.len() > MAX_REVIEWS_KEPT {
            let decided = self.reviews.iter().find(|(_, review)| review.decided.is_some());
            let Some((&id, _)) = decided else { break };
            self.reviews.remove(&id);
            context.mark_record_changed(RecordKey::Review(id));
        }
    }
}
