//! Lease commands: reserve, seal, grant, hand over, release and roll back.
//!
//! A reservation opens the next epoch and supersedes the old lease. Seals fix where each sink ends, and the grant fixes
//! where the new epoch starts. A new epoch becomes `Active` only through a grant, after the old lease has ended: either
//! it expired, or its holder gave it up after it had stopped writing for good.

mod applications;
mod duplicates;
mod jobs;
mod lapses;
pub mod lease_expiry;
pub(super) mod sessions;

use super::index::session_sort_key;
use super::{ApplyContext, Machine};
use crate::machine::diagnose;
use crate::model::command::{CommandResult, Grant, Handover, Outcome, Release, Reserve, Rollback};
use crate::model::job::JobRun;
use crate::model::plan::Step;
use crate::model::promotion::{
    self, Kind, Promotion, PromotionId, State, StepFailure, StepNote, StepState,
};
use crate::model::record::RecordKey;
use crate::model::refusal::{Needs, Refusal};
use crate::model::report::ScopeReport;
use crate::model::scope::{
    Epoch, HISTORY_MAX, KeptUntil, Lease, Phase, Reservation, Scope, ScopeId,
};
use crate::model::session::{Session, SessionKey};
use crate::model::statement::ProposalId;
use crate::types::position::Position;
use crate::types::region::RegionName;
use crate::types::time::{Millis, Stamp};
use crate::types::token::Token;
use std::collections::BTreeMap;

/// The time that a worker is allowed for connecting to its venues after its session was opened.
const VENUE_CONNECT_ALLOWANCE: Millis = Millis::secs(30);
/// The longest time for which a worker that releases its lease may keep the scope reserved for its own return.
const MAX_KEEP_AFTER_RELEASE: Millis = Millis::secs(60);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LeasesState {
    pub(super) sessions: BTreeMap<SessionKey, Session>,
    pub(super) scopes: BTreeMap<ScopeId, Scope>,
    pub(super) retired_scopes: BTreeMap<ScopeId, Scope>,
    pub(super) job_runs: BTreeMap<ScopeId, JobRun>,
}

impl Machine {
    /// Returns the sessions that are open or whose leases have not expired.
    pub fn sessions(&self) -> &BTreeMap<SessionKey, Session> {
        &self.leases.sessions
    }

    pub fn scopes(&self) -> &BTreeMap<ScopeId, Scope> {
        &self.leases.scopes
    }

    /// Returns the scope, or a refusal that lists the known scopes.
    pub(super) fn scope(&self, id: &ScopeId) -> Result<&Scope, Refusal> {
        let unknown = || Refusal::NoScope {
            scope: id.clone(),
            known: self.leases.scopes.keys().cloned().collect(),
        };
        self.leases.scopes.get(id).ok_or_else(unknown)
    }

    /// Modifies a scope, and marks the workers' directives as changed.
    pub(super) fn change_scope(
        &mut self,
        context: &mut ApplyContext,
        id: &ScopeId,
        change: impl FnOnce(&mut Scope),
    ) {
        let lease_duration = self.timing().map(|timing| timing.expiry()).unwrap_or_default();
        if let Some(scope) = self.leases.scopes.get_mut(id) {
            let phase = scope.phase.clone();
            let holder = scope.lease.as_ref().map(|lease| lease.holder.clone());
            change(scope);
            if scope.phase != phase {
                scope.phase_since = context.now();
            }
            // The log's indexes begin anew after an upgrade.
            scope.rev = if scope.rev > context.index { scope.rev + 1 } else { context.index };
            let now = scope.lease.as_ref().map(|lease| &lease.holder);
            self.index.update_holder(id, holder.as_ref(), now);
            if now != holder.as_ref() {
                let session = now.and_then(|key| self.leases.sessions.get(key));
                self.index.schedule_expiry_scan(
                    session.map(|s| s.renewed_at + lease_duration).unwrap_or_default(),
                );
            }
            context.mark_record_changed(RecordKey::Scope(id.clone()));
            context.mark_directives_changed();
        }
    }

    pub(super) fn reserve(
        &mut self,
        context: &mut ApplyContext,
        reserve: &Reserve,
    ) -> CommandResult {
        context.require_controller()?;
        let scope = self.scope(&reserve.scope)?;
        if scope.reservation.is_some() {
            return Err(wrong_phase(scope, Needs::NoReservation));
        }
        let Some(session) = self.live_session(&reserve.candidate) else {
            return Err(Refusal::NoSession { session: reserve.candidate.clone() });
        };
        let region = session.region.clone();
        self.may_grant()?;
        self.require_member(scope, &region)?;
        if let Some(seen) = self.foreign_token(scope) {
            return Err(wrong_token(scope, seen, scope.highest));
        }
        let (required, unsealed) = match reserve.promotion {
            Some(id) => self.may_reserve_for(scope, id, &region)?,
            None => self.may_regrant(scope, session)?,
        };
        let token = Token { incarnation: self.incarnation(), epoch: scope.highest.epoch + 1 };
        let reservation = Reservation {
            token,
            candidate: reserve.candidate.clone(),
            region: region.clone(),
            promotion: reserve.promotion,
            at: context.now(),
            sealed: Default::default(),
            required,
            unsealed: unsealed.clone(),
        };
        let lapses = self.recent_lapses(scope);
        self.change_scope(context, &reserve.scope, |scope| {
            scope.lapses = lapses;
            scope.highest = token;
            scope.phase = Phase::Sealing;
            scope.reservation = Some(reservation);
            scope.moving = reserve.promotion;
        });
        if let Some(id) = reserve.promotion {
            let (at, candidate) = (context.at, reserve.candidate.clone());
            self.supersede_granted_promotions(context, &reserve.scope, id);
            self.change_promotion(context, id, |promotion| {
                promotion.token = Some(token);
                promotion.candidate = Some(candidate);
                promotion.unsealed = unsealed;
                finish_step(
                    promotion,
                    Step::Reserve,
                    at,
                    StepNote::Reserved { epoch: token.epoch },
                );
            });
        }
        let detail = format!("token={token} for {region}");
        let subject = audit_subject(&reserve.scope, reserve.promotion);
        self.append_audit(context, "reserve", &subject, &detail);
        Ok(Outcome::Reserved { token })
    }

    /// Checks that a promotion may reserve a token. Returns the regions whose sinks must confirm that they reject older
    /// tokens (those with a fresh report), and the regions that are not waited for.
    fn may_reserve_for(
        &self,
        scope: &Scope,
        id: PromotionId,
        region: &RegionName,
    ) -> Result<(Vec<RegionName>, Vec<RegionName>), Refusal> {
        let promotion = self.promotion(id)?;
        if !promotion.is_at_step(Step::Reserve)
            || promotion.scope != scope.id
            || promotion.to != *region
        {
            return Err(not_at_step(id, Step::Reserve));
        }
        self.check_approvals_still_valid(promotion)?;
        if scope.id.is_application() {
            // An application's other standby processes store no data, so a slow standby must not delay the move.
            let holder = (promotion.kind == Kind::Switchover).then(|| promotion.from.clone());
            return Ok((holder.into_iter().chain([region.clone()]).collect(), Vec::new()));
        }
        // A stalled holder may never confirm that it has stopped writing, so the promotion waits for its lease to
        // expire instead.
        let stalled_region = diagnose::stalled_holder(self, scope).map(|_| &promotion.from);
        let (required, unsealed): (Vec<_>, Vec<_>) =
            scope.policy.members.iter().cloned().partition(|member| {
                Some(member) != stalled_region && self.usable_sink_of(member, &scope.id).is_some()
            });
        if required.len() < scope.sinks_needed() {
            return Err(not_sealed(scope, &unsealed));
        }
        Ok((required, unsealed))
    }

    /// Checks that a session may reserve a token for a regrant. A grant inside the assigned region needs no approval,
    /// only that region's own sink, intact and caught up.
    fn may_regrant(
        &self,
        scope: &Scope,
        session: &Session,
    ) -> Result<(Vec<RegionName>, Vec<RegionName>), Refusal> {
        if let Some(promotion) = scope.moving {
            return Err(Refusal::Moving { scope: scope.id.clone(), promotion });
        }
        if scope.lease.is_some() || scope.phase != Phase::Vacant {
            return Err(wrong_phase(scope, Needs::Vacant));
        }
        if session.region != scope.assigned {
            return Err(Refusal::NotAMember {
                region: session.region.clone(),
                scope: scope.id.clone(),
                members: vec![scope.assigned.clone()],
            });
        }
        self.require_longest_copy_after_restore(scope, session)?;
        let recent = self.recent_regrants(scope);
        if self.is_regrant_refused(scope, session) && !scope.history.is_empty() {
            let count = u32::try_from(recent).unwrap_or(u32::MAX);
            return Err(Refusal::RegrantLimit { scope: scope.id.clone(), count });
        }
        Ok((vec![session.region.clone()], Vec::new()))
    }

    /// Returns how many recent grants inside the scope's own region count against the limit `regrant_max`. The count is
    /// zero after a clean release, because the limit only exists to stop a holder that keeps failing.
    pub fn recent_regrants(&self, scope: &Scope) -> usize {
        if scope.kept_until.is_some() {
            return 0;
        }
        let (now, window) = (self.clock.now.log, self.limits().regrant_window);
        scope.regrants.iter().filter(|at| now.since(**at) < window).count()
    }

    /// Returns whether the limit on regrants keeps a session from getting a scope back.
    pub fn is_regrant_refused(&self, scope: &Scope, session: &Session) -> bool {
        !self.has_not_crashed(session, &scope.id)
            && self.recent_regrants(scope) >= self.limits().regrant_max as usize
    }

    /// Returns whether a session's process is known not to have crashed: it only lost its connection, or it is a job,
    /// which is never restarted.
    fn has_not_crashed(&self, session: &Session, id: &ScopeId) -> bool {
        let report = session.report.scopes.get(id);
        report.is_some_and(|report| report.has_resumed || report.job.is_some())
    }

    /// Returns how long a scope's region or holder must be gone before it counts as lost.
    pub fn detection_time(&self, id: &ScopeId) -> Millis {
        let own = self.cluster.as_ref().and_then(|cluster| cluster.config.detection.get(id));
        own.copied().unwrap_or_else(|| self.limits().detection)
    }

    /// Returns whether a session of the assigned region may be granted a scope without approval: its sink is intact, it
    /// has every record that the last holder is known to have written, and the regrant limit is not reached.
    pub fn is_eligible_for_regrant(&self, scope: &Scope, session: &Session) -> bool {
        let known = scope.last_known.as_ref().filter(|known| known.region == scope.assigned);
        let is_intact = |report: &ScopeReport| {
            report.highest <= scope.highest
                && !report.is_excluded
                && known.is_none_or(|known| report.end.seq >= known.end.seq)
        };
        session.report.scopes.get(&scope.id).is_some_and(is_intact)
            && self.may_grant().is_ok()
            && self.require_longest_copy_after_restore(scope, session).is_ok()
            && !self.is_regrant_refused(scope, session)
    }

    /// Returns the newer worker in the holder's region that should take over the lease. It must keep the scope, have
    /// the holder's records, and have received the trades that follow them from the venues itself.
    pub fn successor(&self, scope: &Scope) -> Option<&Session> {
        if !self.has_several_workers(&scope.assigned)
            || scope.id.is_application()
            || scope.phase != Phase::Active
            || scope.moving.is_some()
        {
            return None;
        }
        let lease = self.live_lease(&scope.id)?;
        let mut workers = self.sink_sessions(&scope.assigned, scope);
        let holder = workers.next().filter(|session| session.key == lease.holder)?;
        let newer = workers
            .next()
            .filter(|session| session_sort_key(session) > session_sort_key(holder))?;
        let report = newer.report.scopes.get(&scope.id)?;
        let open_for = self.clock.now.log.since(newer.opened_at);
        let receiving_since =
            self.clock.now.wall.0.saturating_sub(open_for.0) + VENUE_CONNECT_ALLOWANCE.0;
        let has_full_feed =
            report.watermark.0 >= receiving_since && report.uncovered_symbols.is_empty();
        (has_full_feed && self.is_eligible_for_regrant(scope, newer)).then_some(newer)
    }

    pub(super) fn grant(&mut self, context: &mut ApplyContext, grant: &Grant) -> CommandResult {
        context.require_controller()?;
        let scope = self.scope(&grant.scope)?;
        let Some(reservation) = scope.reservation.clone() else {
            return Err(wrong_phase(scope, Needs::Reservation));
        };
        if reservation.token != grant.token {
            return Err(wrong_token(scope, grant.token, reservation.token));
        }
        if let (Some(lease), Some(until)) =
            (scope.lease_blocking_grant(), self.lease_expires(scope))
        {
            let holder = lease.holder.clone();
            return Err(Refusal::LeaseHeld { scope: scope.id.clone(), holder, until });
        }
        if let Some(id) = reservation.promotion {
            let promotion = self.promotion(id)?;
            if !promotion.is_at_step(Step::Grant) {
                return Err(not_at_step(id, Step::Grant));
            }
            self.check_approvals_still_valid(promotion)?;
        }
        let start = self.next_epoch_start(scope, &reservation)?;
        self.grant_lease(context, &grant.scope, reservation, start);
        Ok(Outcome::Granted { token: grant.token, start })
    }

    /// Ends the holder's lease during a switchover, so that the grant need not wait for the lease to expire. Other
    /// sinks are usually still being sealed at this point. If the promotion is rolled back, the assigned region is
    /// granted the lease again under a new token.
    pub(super) fn handover(
        &mut self,
        context: &mut ApplyContext,
        handover: &Handover,
    ) -> CommandResult {
        self.require_own_session(context, &handover.session)?;
        let promotion = self.promotion(handover.promotion)?.clone();
        let scope = self.scope(&promotion.scope)?;
        let held = self.live_lease(&scope.id).filter(|lease| lease.holder == handover.session);
        let Some(lease) = held else {
            return Err(wrong_phase(scope, Needs::OwnLiveLease));
        };
        if lease.token != handover.token {
            return Err(wrong_token(scope, handover.token, lease.token));
        }
        let reserved =
            scope.reservation.as_ref().is_some_and(|r| r.promotion == Some(promotion.id));
        if promotion.kind != Kind::Switchover || !reserved {
            return Err(not_at_step(promotion.id, Step::Grant));
        }
        self.check_approvals_still_valid(&promotion)?;
        if promotion.barrier != Some(handover.end) {
            let has = promotion.barrier.unwrap_or_default();
            return Err(Refusal::TailMissing { has: has.seq, needs: handover.end.seq });
        }
        let now = context.now();
        self.change_scope(context, &promotion.scope, |scope| {
            scope.kept_until = Some(KeptUntil::Time(now))
        });
        let detail = format!("handed over: {}", self.release_lease(context, &promotion.scope));
        let subject = audit_subject(&promotion.scope, Some(promotion.id));
        self.append_audit(context, "vacant", &subject, &detail);
        Ok(Outcome::Done)
    }

    /// Returns the position at which the next epoch starts. Every required sink must reject lower tokens, and the
    /// candidate must have every record that any of those sinks holds.
    fn next_epoch_start(
        &self,
        scope: &Scope,
        reservation: &Reservation,
    ) -> Result<Position, Refusal> {
        let sealed = self.sealed_end_positions(scope, reservation);
        let is_missing =
            |it: &&RegionName| !sealed.contains_key(*it) && !reservation.sealed.contains_key(*it);
        let missing: Vec<_> = reservation.required.iter().filter(is_missing).cloned().collect();
        if !missing.is_empty() {
            return Err(not_sealed(scope, &missing));
        }
        let session = self
            .live_session(&reservation.candidate)
            .ok_or_else(|| Refusal::NoSession { session: reservation.candidate.clone() })?;
        let report = session.report.scopes.get(&scope.id);
        let has = report.map(|report| report.end).unwrap_or_default();
        let needs = match reservation.promotion {
            Some(_) => reservation.highest_sealed_end(),
            // A grant inside the same region starts where that region's own sink was sealed. Records that never became
            // visible are in a fork.
            None => sealed.get(&reservation.region).copied().unwrap_or_default(),
        };
        let known = scope
            .last_known
            .as_ref()
            .filter(|known| reservation.promotion.is_none() && known.region == reservation.region)
            .map(|known| known.end.seq)
            .unwrap_or_default();
        if has != needs || has.seq < known {
            return Err(Refusal::TailMissing { has: has.seq, needs: needs.seq.max(known) });
        }
        Ok(has)
    }

    /// Gives the lease to the candidate. This cannot be rolled back.
    fn grant_lease(
        &mut self,
        context: &mut ApplyContext,
        id: &ScopeId,
        from: Reservation,
        start: Position,
    ) {
        let (at, token) = (context.at, from.token);
        let Reservation { candidate, region, promotion, .. } = from;
        let before = self.leases.scopes.get(id).map(|scope| scope.assigned.clone());
        let follows_crash = self
            .leases
            .scopes
            .get(id)
            .is_some_and(|scope| scope.kept_until.is_none())
            && self.leases.sessions.get(&candidate).is_none_or(|it| !self.has_not_crashed(it, id));
        self.change_scope(context, id, |scope| {
            if promotion.is_some() {
                scope.regrants.clear();
                scope.lapses.clear();
            } else if !scope.history.is_empty() && follows_crash {
                scope.regrants.push(at.log);
                let surplus = scope.regrants.len().saturating_sub(16);
                scope.regrants.drain(..surplus);
            }
            scope.lease = Some(Lease {
                holder: candidate,
                token,
                granted_at: at.log,
                withheld_from: None,
                withheld_why: None,
            });
            scope.history.push(Epoch { token, region: region.clone(), start, at, promotion });
            let surplus = scope.history.len().saturating_sub(HISTORY_MAX);
            scope.history.drain(..surplus);
            if scope.assigned != region {
                scope.assigned = region.clone();
                scope.assignment_version += 1;
            }
            scope.phase = Phase::Active;
            scope.reservation = None;
            scope.moving = None;
            scope.kept_until = None;
        });
        if let Some(promotion) = promotion {
            self.change_promotion(context, promotion, |promotion| {
                promotion.start = Some(start);
                finish_step(promotion, Step::Grant, at, StepNote::Granted { start });
            });
        }
        let before = before.filter(|before| *before != region);
        if let Some(promotion) = promotion.filter(|_| before.is_some()) {
            self.record_proof(context, ProposalId::Promotion(promotion), id);
        }
        let moved = match &before {
            Some(before) => format!("{before} -> {region}"),
            None => region.to_string(),
        };
        let detail = format!("{moved} token={token} start={start}");
        self.append_audit(context, "grant", &audit_subject(id, promotion), &detail);
        if let Some((before, promotion)) = before.zip(promotion) {
            self.update_drains_after_move(context, id, &before, promotion);
            self.supersede_waiting_promotions(context, id, promotion);
        }
    }

    /// Ends the scope's other waiting promotions as superseded. They are bound to the previous assignment and can no
    /// longer be approved, so they must neither notify approvers nor block new requests.
    pub(super) fn supersede_waiting_promotions(
        &mut self,
        context: &mut ApplyContext,
        id: &ScopeId,
        by: PromotionId,
    ) {
        let waits = |p: &&Promotion| p.state == State::Waiting && p.scope == *id && p.id != by;
        let rivals: Vec<PromotionId> = self.open_promotions().filter(waits).map(|p| p.id).collect();
        for rival in rivals {
            self.end_promotion(context, rival, promotion::PromotionOutcome::Superseded { by });
        }
    }

    pub(super) fn release(
        &mut self,
        context: &mut ApplyContext,
        release: &Release,
    ) -> CommandResult {
        self.require_own_session(context, &release.session)?;
        let scope = self.scope(&release.scope)?;
        let Some(lease) = scope.lease.as_ref().filter(|l| l.holder == release.session) else {
            return Err(wrong_phase(scope, Needs::OwnLease));
        };
        if lease.token != release.token {
            return Err(wrong_token(scope, release.token, lease.token));
        }
        let kept = release.keep_for.map(|span| context.now() + span.min(MAX_KEEP_AFTER_RELEASE));
        let records_end = kept.is_none();
        let kept = kept.unwrap_or(context.now());
        self.change_scope(context, &release.scope, |scope| {
            scope.kept_until = Some(KeptUntil::Time(kept));
            // Another worker of the region may take over, but only if it has every record that was written.
            if let Some(known) = scope.last_known.as_mut().filter(|_| records_end)
                && known.end.seq < release.end.seq
            {
                known.end = release.end;
            }
        });
        let detail = format!("released: {}", self.release_lease(context, &release.scope));
        self.append_audit(context, "vacant", &release.scope.to_string(), &detail);
        Ok(Outcome::Done)
    }

    pub(super) fn rollback(
        &mut self,
        context: &mut ApplyContext,
        rollback: &Rollback,
    ) -> CommandResult {
        context.require_controller()?;
        let scope = self.scope(&rollback.scope)?;
        match rollback.promotion {
            Some(id) => {
                let promotion = self.promotion(id)?;
                if let State::Ended(outcome) = &promotion.state {
                    return Err(Refusal::Ended { promotion: id, outcome: outcome.clone() });
                }
                if promotion.scope != rollback.scope {
                    return Err(Refusal::NoPromotion { promotion: id });
                }
                if promotion.is_past_grant() {
                    return Err(Refusal::TooLate { promotion: id, step: Some(Step::Grant) });
                }
                self.roll_back_promotion(context, id, rollback.why.clone());
            }
            None => {
                if scope.reservation.as_ref().is_none_or(|r| r.promotion.is_some()) {
                    return Err(wrong_phase(scope, Needs::Regrant));
                }
                self.unreserve(context, &rollback.scope);
                let subject = rollback.scope.to_string();
                self.append_audit(context, "regrant_undone", &subject, &rollback.why.raw());
            }
        }
        Ok(Outcome::Done)
    }

    /// Rolls back a promotion before its grant. A reserved token is never reused, so the old holder resumes under a new
    /// token. If no token was reserved, it continues under its current one.
    pub(super) fn roll_back_promotion(
        &mut self,
        context: &mut ApplyContext,
        id: PromotionId,
        why: StepFailure,
    ) {
        let Some(scope) = self.promotions.all.get(&id).map(|p| p.scope.clone()) else { return };
        self.unreserve(context, &scope);
        self.end_promotion(context, id, promotion::PromotionOutcome::RolledBack { why });
    }

    fn unreserve(&mut self, context: &mut ApplyContext, id: &ScopeId) {
        self.change_scope(context, id, |scope| {
            scope.reservation = None;
            scope.moving = None;
            scope.phase = match (&scope.lease, scope.is_superseded()) {
                (Some(_), false) => Phase::Active,
                // A higher token was reserved, so this lease must be released or expire. The assigned region then gets
                // a new lease.
                (Some(_), true) => Phase::Draining,
                (None, _) => Phase::Vacant,
            };
        });
    }

    /// Ends the scope's other open promotions that are past their grant, as superseded.
    fn supersede_granted_promotions(
        &mut self,
        context: &mut ApplyContext,
        scope: &ScopeId,
        by: PromotionId,
    ) {
        let is_granted =
            |p: &&Promotion| p.is_open() && p.scope == *scope && p.id != by && p.is_past_grant();
        for id in self.open_promotions().filter(is_granted).map(|p| p.id).collect::<Vec<_>>() {
            self.end_promotion(context, id, promotion::PromotionOutcome::Superseded { by });
        }
    }

    /// Returns the end position of each sink that is sealed with the reserved token, according to its committed report.
    pub fn sealed_end_positions(
        &self,
        scope: &Scope,
        reservation: &Reservation,
    ) -> BTreeMap<RegionName, Position> {
        let seals =
            self.reporting_sinks(scope).filter_map(|(region, it)| Some((region, it.sealed?)));
        let current = seals.filter(|(_, seal)| seal.token == reservation.token);
        current.map(|(region, seal)| (region.clone(), seal.end)).collect()
    }

    /// Returns each member region that has a usable copy of a scope, with its report.
    pub(super) fn reporting_sinks<'a>(
        &'a self,
        scope: &'a Scope,
    ) -> impl Iterator<Item = (&'a RegionName, &'a ScopeReport)> {
        let members = scope.policy.members.iter();
        members.filter_map(move |region| Some((region, self.usable_sink_of(region, &scope.id)?.1)))
    }

    /// Works like [`Self::sink_of`], but treats a copy that can take no part in a move as unreachable.
    pub fn usable_sink_of(
        &self,
        region: &RegionName,
        id: &ScopeId,
    ) -> Option<(&Session, &ScopeReport)> {
        self.sink_of(region, id).filter(|(_, report)| !report.is_excluded)
    }

    /// Returns the live session with a fresh report that keeps a scope in a region, and its report on the scope.
    pub fn sink_of(&self, region: &RegionName, id: &ScopeId) -> Option<(&Session, &ScopeReport)> {
        let fresh = self.limits().report_fresh;
        let (now, scope) = (self.clock.now.log, self.leases.scopes.get(id)?);
        let mut workers = self.sink_sessions(region, scope);
        let session = workers.find(|session| now.since(session.renewed_at) < fresh)?;
        Some((session, session.report.scopes.get(id)?))
    }

    pub(super) fn require_member(&self, scope: &Scope, region: &RegionName) -> Result<(), Refusal> {
        if scope.policy.members.contains(region) {
            return Ok(());
        }
        Err(Refusal::NotAMember {
            region: region.clone(),
            scope: scope.id.clone(),
            members: scope.policy.members.clone(),
        })
    }

    pub(super) fn require_own_session(
        &self,
        context: &ApplyContext,
        session: &SessionKey,
    ) -> Result<(), Refusal> {
        self.require_session_owner(context, session, self.region_of(session))?;
        if self.leases.sessions.contains_key(session) {
            return Ok(());
        }
        Err(Refusal::NoSession { session: session.clone() })
    }

    pub(super) fn incarnation(&self) -> u32 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.incarnation)
    }

    /// Returns the configured limits, or the defaults before initialization.
    pub fn limits(&self) -> crate::model::config::Limits {
        self.cluster.as_ref().map(|cluster| cluster.config.limits).unwrap_or_default()
    }

    /// Records the end position of each sink that now rejects older tokens and the sinks that were not reached. Returns
    /// the step's note for the promotion's history.
    pub(super) fn record_seals(
        &mut self,
        context: &mut ApplyContext,
        id: PromotionId,
        unsealed: &[RegionName],
    ) -> Result<StepNote, Refusal> {
        let promotion = self.promotion(id)?;
        let scope = self.scope(&promotion.scope)?;
        let Some(reservation) = scope.reservation.as_ref().filter(|r| r.promotion == Some(id))
        else {
            return Err(wrong_phase(scope, Needs::Reservation));
        };
        let ends = self.sealed_end_positions(scope, reservation);
        // An unreachable holder may resume writing after its barrier until its lease ends. Only its own sealed sink
        // proves that nothing more was written there.
        let unsealed_holder = Some(&promotion.from)
            .filter(|from| promotion.kind == Kind::Switchover && !ends.contains_key(*from));
        let is_unreachable = |region: &RegionName| {
            unsealed.contains(region)
                && *region != reservation.region
                && self.usable_sink_of(region, &scope.id).is_none()
        };
        let missing: Vec<RegionName> = reservation
            .required
            .iter()
            .filter(|region| !ends.contains_key(*region) && !is_unreachable(region))
            .filter(|region| unsealed_holder != Some(*region))
            .chain(unsealed_holder)
            .cloned()
            .collect();
        if !missing.is_empty() || ends.len() < scope.sinks_needed() {
            return Err(not_sealed(scope, &missing));
        }
        let sinks = scope.policy.members.iter().filter(|_| !scope.id.is_application());
        let all_unsealed: Vec<RegionName> =
            sinks.filter(|r| !ends.contains_key(*r)).cloned().collect();
        let end = ends.values().max().copied().unwrap_or_default();
        let note = StepNote::Sealed { sinks: ends.len(), end, unreached: all_unsealed.clone() };
        let scope = scope.id.clone();
        let unreached = all_unsealed.clone();
        self.change_scope(context, &scope, |scope| {
            if let Some(reservation) = &mut scope.reservation {
                reservation.required = ends.keys().cloned().collect();
                reservation.sealed = ends;
                reservation.unsealed = unreached;
            }
        });
        self.change_promotion(context, id, |promotion| promotion.unsealed = all_unsealed);
        Ok(note)
    }
}

/// Marks a step as done.
pub(super) fn finish_step(promotion: &mut Promotion, step: Step, at: Stamp, note: StepNote) {
    if let Some(record) = promotion.steps.iter_mut().find(|record| record.step == step) {
        record.state = StepState::Done { note };
        record.started.get_or_insert(at);
        record.ended = Some(at);
    }
}

fn audit_subject(scope: &ScopeId, promotion: Option<PromotionId>) -> String {
    promotion.map_or_else(|| scope.to_string(), |id| format!("{scope} {id}"))
}

pub(super) fn not_at_step(promotion: PromotionId, step: Step) -> Refusal {
    Refusal::NotAtStep { promotion, step }
}

pub(super) fn wrong_phase(scope: &Scope, needs: Needs) -> Refusal {
    Refusal::WrongPhase { scope: scope.id.clone(), phase: scope.phase.clone(), needs }
}

pub(super) fn wrong_token(scope: &Scope, shown: Token, current: Token) -> Refusal {
    Refusal::WrongToken { scope: scope.id.clone(), shown, current }
}

fn not_sealed(scope: &Scope, missing: &[RegionName]) -> Refusal {
    Refusal::NotSealed { scope: scope.id.clone(), missing: missing.to_vec() }
}
