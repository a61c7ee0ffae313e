//! Session commands (open, renew and end), and the expiry of sessions and leases.

use crate::machine::promotions::actual_loss::may_reveal_loss;
use crate::machine::{ApplyContext, Machine, lease_expiry};
use crate::model::command::renewal::RenewChanges;
use crate::model::command::{
    Command, CommandResult, EndSession, Extended, OpenSession, Outcome, Renew, Renewed,
};
use crate::model::reconcile::ReconcileResult;
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::report::{ScopeReport, WorkerReport};
use crate::model::scope::{KeptUntil, KnownEnd, Mode, Phase, Scope, ScopeId, Withheld};
use crate::model::session::{Rhythm, Session, SessionKey, Stall, split_worker_name, worker_name};
use crate::model::users::{Actor, Role};
use crate::types::region::RegionName;
use crate::types::time::{LogTime, Timing};

/// The number of consecutive renewals without progress after which a lease in mode `auto` is no longer extended.
pub const MAX_STALLED_RENEWALS: u32 = 3;

impl Machine {
    pub(in crate::machine) fn open_session(
        &mut self,
        context: &mut ApplyContext,
        open: &OpenSession,
    ) -> CommandResult {
        self.require_session_owner(context, &open.session, Some(&open.region))?;
        if let Some(session) = self.leases.sessions.get(&open.session) {
            // The session exists, so accept only a retry of the request that opened it. After a renewal or an expiry,
            // the worker would wrongly count the deadlines of an old response from the time of this request.
            return match session.renew_seq == 0 && self.live_session(&open.session).is_some() {
                true => Ok(Outcome::Renewed(self.renewal_response(&open.session))),
                false => Err(Refusal::Expired { session: open.session.clone() }),
            };
        }
        match open.session.application() {
            Some((scope, service)) => self.may_hold(service, &scope, &open.region)?,
            None => {
                self.require_listed_worker(worker_name(
                    open.region.as_str(),
                    &open.session.worker,
                ))?;
                self.replace_earlier_sessions(context, open)?;
            }
        }
        let session = Session::opened(open, context.at);
        context.mark_record_changed(RecordKey::Session(open.session.clone()));
        self.index.add_session(&session);
        self.index.schedule_expiry_scan(context.now() + self.session_expiry());
        self.leases.sessions.insert(open.session.clone(), session);
        context.mark_directives_changed();
        Ok(Outcome::Renewed(self.renewal_response(&open.session)))
    }

    /// Forbids a worker's earlier sessions to renew, unless another process still uses one of them.
    fn replace_earlier_sessions(
        &mut self,
        context: &mut ApplyContext,
        open: &OpenSession,
    ) -> Result<(), Refusal> {
        self.refuse_duplicate(context, open)?;
        let siblings: Vec<SessionKey> = self
            .sessions_of(&open.session)
            .filter(|session| session.region == open.region)
            .map(|session| session.key.clone())
            .collect();
        self.bar_sessions(context, siblings);
        Ok(())
    }

    /// Forbids sessions to renew. Their leases stay until they expire.
    pub(crate) fn bar_sessions(&mut self, context: &mut ApplyContext, keys: Vec<SessionKey>) {
        for key in keys {
            if let Some(session) = self.leases.sessions.get_mut(&key) {
                session.barred = true;
                self.index.remove_session(session);
                context.mark_record_changed(RecordKey::Session(key));
            }
        }
    }

    /// Checks that the configuration still allows an application to hold its scope, and that the application reports
    /// only on that scope.
    fn may_renew_application(&self, renew: &Renew) -> Result<(), Refusal> {
        let Some((scope, service)) = renew.session.application() else { return Ok(()) };
        if let Some(region) = self.region_of(&renew.session) {
            self.may_hold(service, &scope, region)?;
        }
        Operation::Renew
            .require(renew.report.is_of_application(&scope), Problem::ForeignReport { scope })
    }

    /// Renews a session and its leases. Each session and scope is looked up as rarely as possible, because lookups
    /// dominate the cost of a renewal in a large cluster.
    pub(in crate::machine) fn renew(
        &mut self,
        context: &mut ApplyContext,
        renew: &Renew,
    ) -> CommandResult {
        self.require_session_owner(context, &renew.session, None)?;
        self.may_renew_application(renew)?;
        let name = || renew.session.clone();
        let timing = self.timing().copied().ok_or(Refusal::NotFounded)?;
        let mut answer = self.empty_renewal_response(&renew.session);
        // Only in a region with several workers can one worker's report change another's directive.
        let is_shared =
            self.region_of(&renew.session).is_some_and(|it| self.has_several_workers(it));
        let had_successor = is_shared && self.has_successor(&renew.report);
        let Self { leases: super::LeasesState { sessions, scopes, .. }, index, .. } = self;
        let Some(session) = sessions.get_mut(&renew.session) else {
            return Err(Refusal::NoSession { session: name() });
        };
        if !is_actor_in_region(context, &session.region) {
            return Err(context.not_allowed(Role::Admin));
        }
        if session.barred {
            return Err(Refusal::Barred { session: name() });
        }
        if context.now() >= lease_expiry::session_expires(session, &timing) {
            return Err(Refusal::Expired { session: name() });
        }
        if renew.seq == session.renew_seq {
            return Ok(Outcome::Renewed(self.renewal_response(&renew.session)));
        }
        if renew.seq != session.renew_seq + 1 {
            return Err(Refusal::WrongSequence { got: renew.seq, want: session.renew_seq + 1 });
        }
        let held: Vec<&ScopeId> = index.scopes_held_by(&renew.session).collect();
        // Reset the stall count of each scope that the session has lost. The count of a removed scope is kept.
        session.stalled.retain(|id, _| held.contains(&id) || !scopes.contains_key(id));
        let since = session.on_time_since(context.at, &timing).unwrap_or(context.now());
        session.rhythm = Rhythm { since, renewed: context.at.wall };
        let last = std::mem::replace(&mut session.renewed_at, context.now());
        for id in held {
            let Some(scope) = scopes.get_mut(id) else { continue };
            track_stall(context, session, last, renew, scope);
            if extend_lease(context, session, last, renew, scope) {
                context.mark_record_changed(RecordKey::Scope(id.clone()));
            }
            add_lease_to_response(&mut answer, scope, session, &timing);
        }
        for (id, after) in &renew.report.scopes {
            if has_seal_or_role_changed(session.report.scopes.get(id), after)
                && scopes.get(id).is_some_and(|s| s.reservation.is_some() || s.moving.is_some())
            {
                context.mark_directives_changed();
            }
        }
        let may_have_loss = |(id, after): &(&ScopeId, &ScopeReport)| {
            may_reveal_loss(session.report.scopes.get(*id), after)
        };
        let may_have_loss: Vec<ScopeId> =
            renew.report.scopes.iter().filter(may_have_loss).map(|(id, _)| id.clone()).collect();
        let carried: Vec<(ScopeId, ReconcileResult)> = renew
            .report
            .scopes
            .iter()
            .filter_map(|(id, after)| Some((id, after.carried.as_ref()?)))
            .filter(|(id, now)| {
                session.report.scopes.get(*id).and_then(|b| b.carried.as_ref()) != Some(*now)
            })
            .map(|(id, now)| (id.clone(), now.clone()))
            .collect();
        let has_other_scopes = !session.report.scopes.keys().eq(renew.report.scopes.keys());
        if has_other_scopes {
            index.remove_session(session);
        }
        let kept = std::mem::replace(&mut session.report, renew.report.clone()).scopes;
        if has_other_scopes {
            index.add_session(session);
        }
        session.renew_seq = renew.seq;
        context.mark_record_changed(RecordKey::Session(renew.session.clone()));
        let region = session.region.clone();
        for (id, after) in &renew.report.scopes {
            self.audit_checks(context, (id, &region), kept.get(id), after);
            self.record_job_result(context, (id, &region), kept.get(id), after);
        }
        if is_shared && (had_successor || has_other_scopes || self.has_successor(&renew.report)) {
            context.mark_directives_changed();
        }
        for id in may_have_loss {
            self.record_known_losses(context, &id);
            self.record_isolated_writes(context, &id, &renew.session);
        }
        for (id, carried) in carried {
            self.record_reconcile_result(context, &id, &carried);
        }
        answer.seq = renew.seq;
        Ok(Outcome::Renewed(answer))
    }

    pub(in crate::machine) fn renew_with_changes(
        &mut self,
        context: &mut ApplyContext,
        renew: &RenewChanges,
    ) -> CommandResult {
        let full = renew.expand(self.leases.sessions.get(&renew.session));
        let malformed = || Operation::Renew.refuse(Problem::ChangesDoNotFit);
        self.renew(context, &full.ok_or_else(malformed)?)
    }

    /// Returns the shortest command for a renewal.
    pub fn renewal_command(&self, renew: Renew) -> Command {
        let stored = self.leases.sessions.get(&renew.session);
        stored
            .and_then(|it| RenewChanges::of(&renew, it))
            .map_or(Command::Renew(renew), Command::RenewChanges)
    }

    /// Returns whether the holder of any scope in a report should yield to another worker of its region.
    fn has_successor(&self, report: &WorkerReport) -> bool {
        let mut scopes = report.scopes.keys().filter_map(|id| self.leases.scopes.get(id));
        scopes.any(|scope| self.successor(scope).is_some())
    }

    /// Checks that the actor owns a session. If `region` is `None`, the caller must check the actor's region itself.
    pub(super) fn require_session_owner(
        &self,
        context: &ApplyContext,
        session: &SessionKey,
        region: Option<&RegionName>,
    ) -> Result<(), Refusal> {
        let own = match context.actor {
            Actor::Worker(name) => {
                *split_worker_name(name).1 == *session.worker
                    && region.is_none_or(|region| is_actor_in_region(context, region))
            }
            Actor::Service(name) => {
                session
                    .application()
                    .is_some_and(|(_, service)| service == split_worker_name(name).1)
                    && region.is_none_or(|region| is_actor_in_region(context, region))
            }
            _ => false,
        };
        if own {
            return Ok(());
        }
        Err(context.not_allowed(Role::Admin))
    }

    pub(in crate::machine) fn region_of(&self, session: &SessionKey) -> Option<&RegionName> {
        self.leases.sessions.get(session).map(|session| &session.region)
    }

    /// Rebuilds the response to a session's last renewal.
    fn renewal_response(&self, key: &SessionKey) -> Renewed {
        let mut answer = self.empty_renewal_response(key);
        let (Some(session), Some(timing)) = (self.leases.sessions.get(key), self.timing()) else {
            return answer;
        };
        answer.seq = session.renew_seq;
        for scope in self.index.scopes_held_by(key).filter_map(|id| self.leases.scopes.get(id)) {
            add_lease_to_response(&mut answer, scope, session, timing);
        }
        answer
    }

    fn empty_renewal_response(&self, key: &SessionKey) -> Renewed {
        Renewed {
            cluster: self.cluster.as_ref().map(|cluster| cluster.id).unwrap_or_default(),
            session: key.clone(),
            seq: 0,
            now: self.clock.now.log,
            extended: Vec::new(),
            withheld: Vec::new(),
        }
    }

    /// Returns whether a lease is so new that its holder may not know about it yet.
    fn is_newly_granted(&self, id: &ScopeId, now: LogTime) -> bool {
        let lease = self.leases.scopes.get(id).and_then(|scope| scope.lease.as_ref());
        lease.zip(self.timing()).is_some_and(|(it, timing)| now.since(it.granted_at) < timing.ttl)
    }

    /// Ends the session and the leases of a worker that has stopped. A worker cannot release a lease that it does not
    /// know about, so a newly granted lease counts as released.
    pub(in crate::machine) fn end_session(
        &mut self,
        context: &mut ApplyContext,
        end: &EndSession,
    ) -> CommandResult {
        self.require_session_owner(context, &end.session, self.region_of(&end.session))?;
        if !self.leases.sessions.contains_key(&end.session) {
            return Err(Refusal::NoSession { session: end.session.clone() });
        }
        let held: Vec<ScopeId> = self.index.scopes_held_by(&end.session).cloned().collect();
        let now = context.now();
        for id in held {
            // An application whose session expired during a stall has not left, but a release would move its scope at once.
            if self.is_newly_granted(&id, now) && !id.is_application() {
                self.change_scope(context, &id, |scope| {
                    scope.kept_until = Some(KeptUntil::Time(now))
                });
            }
            let detail = self.release_lease(context, &id);
            let detail = format!("session ended by its worker: {detail}");
            self.append_audit(context, "vacant", &id.to_string(), &detail);
        }
        self.remove_session(context, &end.session);
        Ok(Outcome::Done)
    }

    /// Removes the leases that have expired. Runs before every command, so that no command can revive an expired lease.
    pub(in crate::machine) fn expire_leases(&mut self, context: &mut ApplyContext) {
        let Some(timing) = self.timing().copied() else { return };
        let now = context.now();
        if self.index.can_skip_expiry_scan(now) {
            return;
        }
        let since = self.index.last_expiry_scan();
        let ended =
            self.leases.sessions.values().filter(|session| !session.barred).any(|session| {
                let end = lease_expiry::session_expires(session, &timing);
                since < end && end <= now
            });
        if ended {
            self.index.set_last_change(context.index);
        }
        let over: Vec<ScopeId> = self
            .leases
            .scopes
            .values()
            .filter(|scope| {
                scope.lease.as_ref().is_some_and(|l| {
                    self.leases.sessions.get(&l.holder).is_none_or(|session| {
                        now >= lease_expiry::lease_expiry_time(l, session, &timing)
                    })
                })
            })
            .map(|scope| scope.id.clone())
            .collect();
        let next = self.next_expiry();
        self.index.record_expiry_scan(now, next);
        for id in over {
            let detail = format!("lease ran out: {}", self.end_lease(context, &id));
            self.append_timed_audit(context, "vacant", &id.to_string(), &detail);
        }
    }

    pub(in crate::machine) fn remove_session(
        &mut self,
        context: &mut ApplyContext,
        key: &SessionKey,
    ) {
        if let Some(session) = self.leases.sessions.remove(key) {
            self.index.remove_session(&session);
            context.mark_record_changed(RecordKey::Session(key.clone()));
        }
    }

    /// Ends a lease that its holder gives back, and returns the holder. A job's scope is then idle until the next run.
    pub(in crate::machine) fn release_lease(
        &mut self,
        context: &mut ApplyContext,
        id: &ScopeId,
    ) -> String {
        if self.leases.scopes.get(id).is_some_and(|scope| self.is_job(scope)) {
            self.change_scope(context, id, |scope| scope.kept_until = Some(KeptUntil::NextRun));
        }
        self.end_lease(context, id)
    }

    /// Ends a scope's lease, and returns a description of its holder. A scope in phase `Sealing` stays in that phase,
    /// because its next holder is already reserved.
    pub(super) fn end_lease(&mut self, context: &mut ApplyContext, id: &ScopeId) -> String {
        let mut held = String::new();
        self.change_scope(context, id, |scope| {
            if let Some(lease) = scope.lease.take() {
                held = format!("{} token={}", lease.holder, lease.token);
            }
            if scope.phase != Phase::Sealing {
                scope.phase = Phase::Vacant;
            }
        });
        held
    }
}

/// Adds a lease to a renewal response, as extended or as withheld with the reason.
fn add_lease_to_response(answer: &mut Renewed, scope: &Scope, session: &Session, timing: &Timing) {
    let Some(lease) = &scope.lease else { return };
    if let Some(why) = lease.withheld_why {
        answer.withheld.push((scope.id.clone(), why));
    }
    if lease.withheld_from.is_none()
        && answer.now < lease_expiry::lease_expiry_time(lease, session, timing)
    {
        answer.extended.push(Extended {
            scope: scope.id.clone(),
            token: lease.token,
            start: scope.epoch().map(|epoch| epoch.start).unwrap_or_default(),
        });
    }
}

/// Extends a lease with this renewal, unless a higher token is reserved or the holder has stalled. A lease that is not
/// extended expires counting from `last`, the time of the previous renewal. Returns whether the scope's record changed.
fn extend_lease(
    context: &ApplyContext,
    session: &Session,
    last: LogTime,
    renew: &Renew,
    scope: &mut Scope,
) -> bool {
    let stalled = session.stalled.get(&scope.id).map_or(0, |stall| stall.renewals);
    let why = if scope.is_superseded() {
        Some(Withheld::Reserved)
    } else if stalled >= MAX_STALLED_RENEWALS && scope.mode == Mode::Auto {
        Some(Withheld::NoProgress)
    } else {
        None
    };
    let Some(lease) = &mut scope.lease else { return false };
    let before = (lease.withheld_from, lease.withheld_why);
    lease.withheld_from = why.map(|_| lease.withheld_from.unwrap_or(last));
    lease.withheld_why = why;
    let mut changed = before != (lease.withheld_from, lease.withheld_why);
    let report = renew.report.scopes.get(&scope.id).filter(|r| r.token == lease.token);
    if let Some(report) = report {
        let known = KnownEnd {
            region: session.region.clone(),
            token: lease.token,
            end: report.end,
            rows: report.rows,
            sealed_at: report.sealed_at,
            at: context.now(),
        };
        changed |= scope.last_known.as_ref() != Some(&known);
        scope.last_known = Some(known);
    }
    changed
}

/// Counts the consecutive renewals in which a holder had pending input and made no progress.
fn track_stall(
    context: &ApplyContext,
    session: &mut Session,
    last: LogTime,
    renew: &Renew,
    scope: &Scope,
) {
    let exempt = matches!(scope.phase, Phase::Draining | Phase::Sealing)
        || scope.pause.as_ref().is_some_and(|pause| !pause.is_over(context.at));
    let reports = (session.report.scopes.get(&scope.id), renew.report.scopes.get(&scope.id));
    match reports {
        (Some(before), Some(after)) if !exempt && is_stalled(before, after) => {
            let begun = Stall { renewals: 0, since: last };
            session.stalled.entry(scope.id.clone()).or_insert(begun).renewals += 1;
        }
        _ => drop(session.stalled.remove(&scope.id)),
    }
}

/// Returns whether a worker's role or sealed state has changed between two reports, so that the later report may answer
/// a promotion's directive.
fn has_seal_or_role_changed(before: Option<&ScopeReport>, after: &ScopeReport) -> bool {
    before.is_none_or(|old| old.sealed != after.sealed || old.role != after.role)
}

/// Returns whether a holder has unprocessed input, and has processed none since its previous report.
fn is_stalled(before: &ScopeReport, after: &ScopeReport) -> bool {
    after.token == before.token
        && after.input > after.watermark
        && after.watermark <= before.watermark
        && after.end == before.end
}

/// Returns whether the actor is a worker or a service of the given region. A name without a region matches any region.
fn is_actor_in_region(context: &ApplyContext, region: &RegionName) -> bool {
    match context.actor {
        Actor::Worker(name) | Actor::Service(name) => {
            split_worker_name(name).0.is_none_or(|of| of == region.as_str())
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::world::{EAST, WEST, World, warm};
    use crate::model::command::{Command, Release};
    use crate::model::session::WorkerAddresses;
    use crate::types::position::Position;

    /// Opens a session in the west with the east worker's id. Returns the east's session, and whether it is barred.
    fn open_session_with_same_id(world: &mut World, west: &str) -> (SessionKey, bool) {
        let east = world.machine.sink_of(&EAST.into(), &warm()).unwrap().0.key.clone();
        let session = SessionKey { worker: east.worker.clone(), boot: 7 };
        let addresses = WorkerAddresses::default();
        let open = OpenSession { session, region: WEST.into(), addresses };
        world.propose(Actor::Worker(west.to_owned()), Command::OpenSession(open)).answer.unwrap();
        let barred = world.machine.leases.sessions[&east].barred;
        (east, barred)
    }

    #[test]
    fn same_id_in_another_region_cannot_use_the_session() {
        let mut world = World::running(Mode::Approve);
        let id = world.machine.sink_of(&EAST.into(), &warm()).unwrap().0.key.worker.to_string();
        let west = worker_name(WEST, &id);
        let (session, barred) = open_session_with_same_id(&mut world, &west);
        assert!(!barred, "the east's worker lost its session to another");
        let (seq, report) =
            (world.machine.leases.sessions[&session].renew_seq + 1, Default::default());
        let renew = Command::Renew(Renew { session: session.clone(), seq, report });
        let end = Command::EndSession(EndSession { session: session.clone() });
        let scope = &world.machine.scopes()[&warm()];
        let (token, end_at) = (scope.lease.as_ref().unwrap().token, Position::START);
        let release = Command::Release(Release {
            session: session.clone(),
            scope: warm(),
            token,
            end: end_at,
            keep_for: None,
        });
        for command in [&renew, &end, &release] {
            let response = world.propose(Actor::Worker(west.clone()), command.clone()).answer;
            assert!(matches!(response, Err(Refusal::NotAllowed { .. })), "{response:?}");
        }
        for east in [worker_name(EAST, &id), id] {
            let response = world.propose(Actor::Worker(east), renew.clone()).answer;
            assert!(response.is_ok(), "{response:?}");
        }
        let response =
            world.propose(Actor::Worker(worker_name(EAST, &session.worker)), release).answer;
        assert!(!matches!(response, Err(Refusal::NotAllowed { .. })), "{response:?}");
    }
}
