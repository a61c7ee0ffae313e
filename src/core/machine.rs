//! The replicated state machine: applies a log entry, and returns a response and the changed records.
//!
//! [`Machine::apply`] checks tokens, holders, expiry, approvals, pauses, residency and the age of status reports from
//! replicated state alone. [`crate::machine::decide`] may refuse additional commands before they are proposed, but
//! never allows a command that `apply` refuses.
//!
//! Invariants:
//!
//! 1. The same state and entry give the same state, response and changed records.
//! 2. A refused command changes only the time (which may expire leases), the audit log and the request table. There are
//!    two exceptions: a refused approval ends or restates its promotion or rule change if the state on which the request
//!    was based has changed, and a refused duplicate worker is recorded as a session that may not renew.
//! 3. `changed_records` names exactly the records that differ.
//!
//! The state machine uses no clock, randomness, I/O or Raft types. Each file in `machine/` applies one group of
//! commands.

mod access;
mod actual_loss;
mod adopt;
mod applications;
mod approvals;
mod assignment;
mod audit_entries;
mod break_glass;
mod configure;
mod data_audit;
pub mod decide;
pub mod diagnose;
pub mod drain_plan;
mod drains;
mod drills;
mod duplicates;
mod enrollment;
mod incidents;
mod index;
mod jobs;
pub mod lease_expiry;
mod leases;
mod measures;
mod node_addresses;
mod notifications;
pub mod notify;
mod promotions;
mod reconcile;
mod restore;
mod roster_changes;
mod rules;
mod schedule;
mod sessions;
mod signatures;
pub mod silence;
mod statements;
#[cfg(test)]
pub(crate) mod tests;
mod topology;
mod trade_comparison;
pub mod traffic;
mod universe;
mod upgrade;
mod upkeep;
mod user_certificates;
mod worker_keys;

use crate::model::roster::change::validate_key;
pub(crate) use notifications::{SHARED_PAGE_WITHIN, needs_own_page, shares_lost_region_page};
pub use restore::backup;
pub use roster_changes::AUDIT_ROSTER;
pub use sessions::MAX_STALLED_RENEWALS;

use crate::model::audit::sentence::{self, Wording};
use crate::model::audit::{AuditEntry, AuditHead, Mark};
use crate::model::break_glass::BrokenGlass;
use crate::model::command::{Command, CommandResult, Entry, Initialize, Outcome};
use crate::model::config::{CLUSTER_VERSION, Cluster};
use crate::model::drain::Drain;
use crate::model::drill::Drill;
use crate::model::enrollment::Enrollment;
use crate::model::incident::IncidentRecord;
use crate::model::job::JobRun;
use crate::model::notify::{CallKey, Receipt};
use crate::model::promotion::{Promotion, PromotionId};
use crate::model::reconcile::Reconciliation;
use crate::model::record::{Clock, Record, RecordKey, RecordRef, Request, RequestKey, Review};
use crate::model::refusal::Refusal;
use crate::model::report::{RegionRecord, WorkerReport};
use crate::model::restore::Restored;
use crate::model::rules::{RuleChange, RuleId};
use crate::model::schedule::Scheduled;
use crate::model::scope::{Scope, ScopeId};
use crate::model::session::{Session, SessionKey};
use crate::model::statement::LostSignatures;
use crate::model::universe::Universe;
use crate::model::user_certificate::RecordedCertificate;
use crate::model::users::{Actor, OperatorId, Role};
use crate::model::worker_key::WorkerKey;
use crate::types::name::Name;
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::text::comma_list;
use crate::types::time::{LogTime, Millis, Stamp};
use signatures::{SigningState, VerifiedSignature};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The replicated state of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    pub(crate) clock: Clock,
    pub(crate) cluster: Option<Cluster>,
    pub(crate) regions: BTreeMap<RegionName, RegionRecord>,
    pub(crate) sessions: BTreeMap<SessionKey, Session>,
    pub(crate) scopes: BTreeMap<ScopeId, Scope>,
    pub(crate) promotions: BTreeMap<PromotionId, Promotion>,
    pub(crate) requests: BTreeMap<RequestKey, Request>,
    pub(crate) reviews: BTreeMap<u64, Review>,
    pub(crate) audit_head: AuditHead,
    pub(crate) audit: BTreeMap<u64, AuditEntry>,
    pub(crate) audit_retention_marks: Vec<Mark>,
    pub(crate) rules: BTreeMap<RuleId, RuleChange>,
    pub(crate) restored: Option<Restored>,
    pub(crate) preferred_leader_regions: Vec<RegionName>,
    pub(crate) receipts: BTreeMap<CallKey, Receipt>,
    pub(crate) drains: BTreeMap<RegionName, Drain>,
    pub(crate) unreviewed_break_glass: BTreeMap<PromotionId, BrokenGlass>,
    pub(crate) schedule: BTreeMap<ScopeId, Scheduled>,
    pub(crate) reconciliations: BTreeMap<ScopeId, Reconciliation>,
    pub(crate) retired_scopes: BTreeMap<ScopeId, Scope>,
    pub(crate) incidents: BTreeMap<Name, IncidentRecord>,
    pub(crate) signing: SigningState,
    pub(crate) universes: BTreeMap<(ScopeId, String), Universe>,
    pub(crate) job_runs: BTreeMap<ScopeId, JobRun>,
    pub(crate) drills: BTreeMap<ScopeId, Drill>,
    /// In the order of their last offers.
    pub(crate) worker_keys: Vec<WorkerKey>,
    pub(crate) lost_signatures: Vec<LostSignatures>,
    pub(crate) user_certificates: Vec<RecordedCertificate>,
    pub(crate) index: index::Index,
}

/// The result of applying one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyOutput {
    /// The response to the proposer.
    pub answer: CommandResult,
    /// Exactly the records that were written or removed, for the store to persist.
    pub changed_records: BTreeSet<RecordKey>,
}

/// The metadata and the accumulated effects of the entry that is being applied.
pub(crate) struct ApplyContext<'a> {
    index: u64,
    at: Stamp,
    actor: &'a Actor,
    forwarding_node: Option<u64>,
    /// Whether the entry may have changed a worker's directives.
    directives_changed: bool,
    changed_records: BTreeSet<RecordKey>,
    /// The actor's signature, from its verification until the approval is accepted.
    signature: Option<VerifiedSignature>,
    wording: Wording,
}

impl ApplyContext<'_> {
    fn now(&self) -> LogTime {
        self.at.log
    }

    fn mark_record_changed(&mut self, key: RecordKey) {
        self.changed_records.insert(key);
    }

    fn mark_directives_changed(&mut self) {
        self.directives_changed = true;
    }

    /// Returns the refusal of an actor that lacks a role.
    fn not_allowed(&self, role: Role) -> Refusal {
        Refusal::NotAllowed { who: self.actor.to_string(), role }
    }

    /// Returns the user who proposed the entry, and refuses any other actor. Does not check the role: `needs` only
    /// appears in the refusal.
    pub(crate) fn require_user(&self, needs: Role) -> Result<OperatorId, Refusal> {
        match self.actor {
            Actor::Person(id) => Ok(id.clone()),
            _ => Err(self.not_allowed(needs)),
        }
    }

    /// Refuses any actor other than the leader's controller.
    fn require_controller(&self) -> Result<(), Refusal> {
        match self.actor {
            Actor::Controller => Ok(()),
            _ => Err(self.not_allowed(Role::Admin)),
        }
    }
}

/// How long the response to an idempotent request is kept.
pub const REQUEST_RETENTION: Millis = Millis::mins(24 * 60);
/// Maximum number of idempotent requests kept per identity. The oldest is evicted first.
pub const MAX_REQUESTS_PER_IDENTITY: usize = 1024;

impl Machine {
    /// Returns the time of the last applied entry.
    pub fn now(&self) -> Stamp {
        self.clock.now
    }

    /// Returns the time of the last applied entry, and the id counters.
    pub fn clock(&self) -> Clock {
        self.clock
    }

    /// Returns the cluster record, or `None` before initialization.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    pub fn regions(&self) -> &BTreeMap<RegionName, RegionRecord> {
        &self.regions
    }

    /// Returns the sessions that are open or whose leases have not expired.
    pub fn sessions(&self) -> &BTreeMap<SessionKey, Session> {
        &self.sessions
    }

    pub fn scopes(&self) -> &BTreeMap<ScopeId, Scope> {
        &self.scopes
    }

    pub fn promotions(&self) -> &BTreeMap<PromotionId, Promotion> {
        &self.promotions
    }

    /// Returns the stored result of an idempotent request.
    pub fn request(&self, key: &RequestKey) -> Option<&Request> {
        self.requests.get(key)
    }

    pub fn reviews(&self) -> &BTreeMap<u64, Review> {
        &self.reviews
    }

    /// Returns the receipts of delivered and failed notifications.
    pub fn receipts(&self) -> &BTreeMap<CallKey, Receipt> {
        &self.receipts
    }

    pub fn audit_head(&self) -> &AuditHead {
        &self.audit_head
    }

    /// Returns the head of the audit chain just before the oldest entry that is still retained anywhere.
    pub fn audit_start(&self) -> AuditHead {
        self.audit_retention_marks.first().map(|mark| mark.head.clone()).unwrap_or_default()
    }

    pub(crate) fn audit_marks(&self) -> &[Mark] {
        &self.audit_retention_marks
    }

    /// Returns the last [`crate::model::audit::IN_MEMORY_ENTRIES_MAX`] audit entries by sequence number.
    pub fn audit(&self) -> &BTreeMap<u64, AuditEntry> {
        &self.audit
    }

    /// Applies one committed entry. The same machine and entry give the same result on every node.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> ApplyOutput {
        self.apply_with(index, entry, sentence::describe, &mut Self::dispatch)
    }

    /// Applies an entry with another wording of the audit log, and another handler of its command.
    pub(crate) fn apply_with(
        &mut self,
        index: u64,
        entry: &Entry,
        wording: Wording,
        handle: &mut dyn FnMut(&mut Self, &mut ApplyContext, &Command) -> CommandResult,
    ) -> ApplyOutput {
        let log = self.clock.now.log.max(entry.stamp.log); // A new leader's clock may lag.
        self.clock.now = Stamp { log, wall: entry.stamp.wall };
        let mut context = ApplyContext {
            index,
            at: self.clock.now,
            actor: &entry.actor,
            forwarding_node: entry.via,
            directives_changed: false,
            changed_records: BTreeSet::from([RecordKey::Clock]),
            signature: None,
            wording,
        };
        self.expire_leases(&mut context);
        let answer = match self.stored_response(entry) {
            Some(earlier) => earlier,
            None => {
                let answer = handle(self, &mut context, &entry.command);
                if let Err(refusal) = &answer {
                    self.audit_refusal(&mut context, &entry.command, refusal);
                }
                self.store_response(&mut context, entry, &answer);
                answer
            }
        };
        context.changed_records.iter().for_each(|key| self.index_record(key));
        if context.changed_records.contains(&RecordKey::Cluster) {
            self.index.invalidate_expiry(); // Lease times may have changed.
        }
        if self.changes_state(&entry.command, &context) || self.index.is_last_change_unknown() {
            self.index.set_last_change(index);
        }
        ApplyOutput { answer, changed_records: context.changed_records }
    }

    /// Returns whether an entry changed more than the time and the status that a worker reports about itself. A
    /// worker's status does count as a change while its scope has no lease, has a reserved token or is moving.
    fn changes_state(&self, command: &Command, context: &ApplyContext) -> bool {
        let is_routine = match command {
            Command::Tick => context.changed_records.len() == 1, // The one changed record is the clock.
            other => !self.may_change_state(other),
        };
        !is_routine || context.directives_changed
    }

    /// Returns whether a command may do more than advance the time, record an access denial or a notification result,
    /// or renew scopes that are leased and neither reserved nor moving.
    pub fn may_change_state(&self, command: &Command) -> bool {
        let is_stable = |scope: &Scope| {
            scope.lease.is_some() && scope.reservation.is_none() && scope.moving.is_none()
        };
        let has_unstable_scope = |report: &WorkerReport| {
            !report.scopes.keys().filter_map(|id| self.scopes.get(id)).all(is_stable)
        };
        match command {
            Command::Renew(renew) => has_unstable_scope(&renew.report),
            Command::RenewChanges(renew) => {
                self.sessions.get(&renew.session).is_some_and(|it| has_unstable_scope(&it.report))
            }
            Command::Tick | Command::TurnedAway(_) | Command::NotificationResult(_) => false,
            _ => true,
        }
    }

    pub(crate) fn dispatch(
        &mut self,
        context: &mut ApplyContext,
        command: &Command,
    ) -> CommandResult {
        match command {
            Command::Initialize(init) => self.initialize(context, init),
            Command::Restore(restore) => self.restore(context, restore),
            _ if self.cluster.is_none() => Err(Refusal::NotFounded),
            Command::OpenSession(open) => self.open_session(context, open),
            Command::Renew(renew) => self.renew(context, renew),
            Command::RenewChanges(renew) => self.renew_with_changes(context, renew),
            Command::EndSession(end) => self.end_session(context, end),
            Command::Reserve(reserve) => self.reserve(context, reserve),
            Command::Grant(grant) => self.grant(context, grant),
            Command::Release(release) => self.release(context, release),
            Command::Handover(handover) => self.handover(context, handover),
            Command::RequestPromotion(request) => self.request_promotion(context, request),
            Command::Approve(approve) => self.approve(context, approve),
            Command::Deny(deny) => self.deny(context, deny),
            Command::Cancel(cancel) => self.cancel(context, cancel),
            Command::StepStarted(step) => self.step_started(context, step),
            Command::StepDone(step) => self.step_done(context, step),
            Command::StepFailed(step) => self.step_failed(context, step),
            Command::Rollback(rollback) => self.rollback(context, rollback),
            Command::Report(report) => self.record_region_report(context, report),
            Command::SetLink(link) => self.set_link(context, link),
            Command::Pause(pause) => self.pause(context, pause),
            Command::Unpause(unpause) => self.unpause(context, unpause),
            Command::OpenReview(review) => self.open_review(context, review),
            Command::DecideReview(review) => self.decide_review(context, review),
            Command::Tick => {
                self.tick(context);
                Ok(Outcome::Done)
            }
            Command::ProposeRules(proposal) => self.propose_rules(context, proposal),
            Command::ApproveRules(approve) => self.approve_rules(context, approve),
            Command::DenyRules(deny) => self.deny_rules(context, deny),
            Command::CancelRules(cancel) => self.cancel_rules(context, cancel),
            Command::SetNodeAddress(address) => self.set_node_address(context, address),
            Command::PreferLeader(prefer) => self.prefer_leader(context, prefer),
            Command::RemoveNode(leave) => self.remove_node(context, leave),
            Command::TurnedAway(denial) => self.audit_access_denial(context, denial),
            Command::NotificationResult(result) => self.notification_result(context, result),
            Command::RestoreRegion(restore) => self.restore_region(context, restore),
            Command::BreakGlass(glass_request) => self.break_glass(context, glass_request),
            Command::ReviewGlass(review) => self.review_break_glass(context, review),
            Command::Reconcile(proposal) => self.reconcile(context, proposal),
            Command::ClaimReview(claim) => self.claim_review(context, claim),
            Command::AuditDataAct(act) => self.audit_destructive_request(context, act),
            Command::CompareTrades(compared) => self.compare_trades(context, compared),
            Command::OpenIncident(open) => self.record_incident(context, open),
            Command::CloseIncident(close) => self.close_incident(context, close),
            Command::Sign(sign) => self.sign(context, sign),
            Command::OfferKey(offer) => self.offer_key(context, offer),
            Command::OfferRoster(offer) => self.offer_roster(context, offer),
            Command::Invite(invite) => self.invite(context, invite),
            Command::Join(join) => self.join(context, join),
            Command::DeliverCertificate(delivery) => self.deliver_certificate(context, delivery),
            Command::Revoke(revoke) => self.revoke(context, revoke),
            Command::OfferWorkerKey(offer) => self.offer_worker_key(context, offer),
            Command::RecordCertificate(seen) => self.record_certificate(context, seen),
            Command::RecordDrill(record) => self.record_drill(context, record),
            Command::RecordUniverse(record) => self.record_universe(context, record),
        }
    }

    fn initialize(&mut self, context: &mut ApplyContext, init: &Initialize) -> CommandResult {
        if let Some(cluster) = &self.cluster {
            return Err(Refusal::AlreadyFounded { id: cluster.id });
        }
        if let Some(key) = &init.key {
            context.require_user(Role::Admin)?;
            validate_key(key)?;
        }
        let config = init.config.clone();
        for (id, policy) in &config.scopes {
            self.add_scope(context, id, policy);
        }
        for name in config.regions.keys() {
            self.add_region(context, name);
        }
        let detail = format!("{} with {} regions", config.name, config.regions.len());
        self.cluster = Some(Cluster {
            id: init.id,
            version: CLUSTER_VERSION,
            incarnation: 0,
            config,
            awaits_roster: false,
        });
        self.clock.next_promotion = 1;
        self.clock.next_review = 1;
        context.mark_record_changed(RecordKey::Cluster);
        self.append_audit(context, "found", &init.id.to_string(), &detail);
        self.configure_universes(context, None);
        init.key.as_ref().map_or(Ok(Outcome::Done), |key| self.request_first_roster(context, key))
    }

    /// Returns the stored response to a repeated request. Refuses a different command under the same idempotency key.
    fn stored_response(&self, entry: &Entry) -> Option<CommandResult> {
        let key = entry.request.as_ref()?;
        let earlier = self.requests.get(key)?;
        Some(match earlier.command == entry.command.hash() {
            true => earlier.answer.clone(),
            false => Err(Refusal::KeyReused { key: key.key.clone() }),
        })
    }

    fn store_response(
        &mut self,
        context: &mut ApplyContext,
        entry: &Entry,
        answer: &CommandResult,
    ) {
        let Some(key) = &entry.request else { return };
        if let Some(oldest) = self.index.request_to_evict(&key.identity, MAX_REQUESTS_PER_IDENTITY)
        {
            self.forget_request(&oldest);
            context.mark_record_changed(RecordKey::Request(oldest));
        }
        context.mark_record_changed(RecordKey::Request(key.clone()));
        let request = Request {
            key: key.clone(),
            command: entry.command.hash(),
            index: context.index,
            at: context.at,
            answer: answer.clone(),
        };
        self.index.add_request(&request);
        self.requests.insert(key.clone(), request);
    }

    /// Returns the scope, or a refusal that lists the known scopes.
    fn scope(&self, id: &ScopeId) -> Result<&Scope, Refusal> {
        let unknown =
            || Refusal::NoScope { scope: id.clone(), known: self.scopes.keys().cloned().collect() };
        self.scopes.get(id).ok_or_else(unknown)
    }

    /// Modifies a scope, and marks the workers' directives as changed.
    fn change_scope(
        &mut self,
        context: &mut ApplyContext,
        id: &ScopeId,
        change: impl FnOnce(&mut Scope),
    ) {
        let lease_duration = self.timing().map(|timing| timing.expiry()).unwrap_or_default();
        if let Some(scope) = self.scopes.get_mut(id) {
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
                let session = now.and_then(|key| self.sessions.get(key));
                self.index.schedule_expiry_scan(
                    session.map(|s| s.renewed_at + lease_duration).unwrap_or_default(),
                );
            }
            context.mark_record_changed(RecordKey::Scope(id.clone()));
            context.mark_directives_changed();
        }
    }

    fn change_promotion(
        &mut self,
        context: &mut ApplyContext,
        id: PromotionId,
        change: impl FnOnce(&mut Promotion),
    ) {
        if let Some(promotion) = self.promotions.get_mut(&id) {
            change(promotion);
            context.mark_record_changed(RecordKey::Promotion(id));
        }
    }

    pub fn record(&self, key: &RecordKey) -> Option<RecordRef<'_>> {
        match key {
            RecordKey::Clock => Some(RecordRef::Clock(&self.clock)),
            RecordKey::Cluster => self.cluster.as_ref().map(RecordRef::Cluster),
            RecordKey::Region(name) => self.regions.get(name).map(RecordRef::Region),
            RecordKey::Session(key) => self.sessions.get(key).map(RecordRef::Session),
            RecordKey::Scope(id) => self.scopes.get(id).map(RecordRef::Scope),
            RecordKey::Promotion(id) => self.promotions.get(id).map(RecordRef::Promotion),
            RecordKey::Request(key) => self.requests.get(key).map(RecordRef::Request),
            RecordKey::Review(id) => self.reviews.get(id).map(RecordRef::Review),
            RecordKey::AuditHead => Some(RecordRef::AuditHead(&self.audit_head)),
            RecordKey::Audit(seq) => self.audit.get(seq).map(RecordRef::Audit),
            RecordKey::Rule(id) => self.rules.get(id).map(RecordRef::Rule),
            RecordKey::Restored => self.restored.as_ref().map(RecordRef::Restored),
            RecordKey::Preference => {
                non_empty(&self.preferred_leader_regions).map(RecordRef::Preference)
            }
            RecordKey::Receipt(key) => self.receipts.get(key).map(RecordRef::Receipt),
            RecordKey::Drain(region) => self.drains.get(region).map(RecordRef::Drain),
            RecordKey::Glass(id) => self.unreviewed_break_glass.get(id).map(RecordRef::Glass),
            RecordKey::Scheduled(id) => self.schedule.get(id).map(RecordRef::Scheduled),
            RecordKey::Reconciliation(id) => {
                self.reconciliations.get(id).map(RecordRef::Reconciliation)
            }
            RecordKey::Retired(id) => self.retired_scopes.get(id).map(RecordRef::Retired),
            RecordKey::Incident(subject) => self.incidents.get(subject).map(RecordRef::Incident),
            RecordKey::AuditMarks => {
                non_empty(&self.audit_retention_marks).map(RecordRef::AuditMarks)
            }
            RecordKey::Roster(number) => {
                self.signing.chain.entry(*number).map(|it| RecordRef::Roster(&it.record))
            }
            RecordKey::Statement(id) => self.signing.statements.get(id).map(RecordRef::Statement),
            RecordKey::Proof(id) => self.signing.proofs.get(id).map(RecordRef::Proof),
            RecordKey::Enrollment => Some(&self.signing.enrollment)
                .filter(|it| **it != Enrollment::default())
                .map(RecordRef::Enrollment),
            RecordKey::Revocations => {
                Some(&self.signing.revoked).filter(|it| !it.is_empty()).map(RecordRef::Revocations)
            }
            RecordKey::Drill(scope) => self.drills.get(scope).map(RecordRef::Drill),
            RecordKey::WorkerKeys => non_empty(&self.worker_keys).map(RecordRef::WorkerKeys),
            RecordKey::LostSignatures => {
                non_empty(&self.lost_signatures).map(RecordRef::LostSignatures)
            }
            RecordKey::UserCertificates => {
                non_empty(&self.user_certificates).map(RecordRef::UserCertificates)
            }
            RecordKey::Job(scope) => self.job_runs.get(scope).map(RecordRef::Job),
            RecordKey::Universe(scope, venue) => {
                self.universes.get(&(scope.clone(), venue.clone())).map(RecordRef::Universe)
            }
        }
    }

    /// Returns the keys of all records, in order.
    pub fn keys(&self) -> Vec<RecordKey> {
        let mut keys = vec![RecordKey::Clock];
        keys.extend(self.cluster.iter().map(|_| RecordKey::Cluster));
        keys.extend(self.regions.keys().cloned().map(RecordKey::Region));
        keys.extend(self.sessions.keys().cloned().map(RecordKey::Session));
        keys.extend(self.scopes.keys().cloned().map(RecordKey::Scope));
        keys.extend(self.promotions.keys().copied().map(RecordKey::Promotion));
        keys.extend(self.requests.keys().cloned().map(RecordKey::Request));
        keys.extend(self.reviews.keys().copied().map(RecordKey::Review));
        keys.push(RecordKey::AuditHead);
        keys.extend(self.audit.keys().copied().map(RecordKey::Audit));
        keys.extend(self.rules.keys().copied().map(RecordKey::Rule));
        keys.extend(self.restored.iter().map(|_| RecordKey::Restored));
        if !self.preferred_leader_regions.is_empty() {
            keys.push(RecordKey::Preference);
        }
        keys.extend(self.receipts.keys().cloned().map(RecordKey::Receipt));
        keys.extend(self.drains.keys().cloned().map(RecordKey::Drain));
        keys.extend(self.unreviewed_break_glass.keys().copied().map(RecordKey::Glass));
        keys.extend(self.schedule.keys().cloned().map(RecordKey::Scheduled));
        keys.extend(self.reconciliations.keys().cloned().map(RecordKey::Reconciliation));
        if !self.audit_retention_marks.is_empty() {
            keys.push(RecordKey::AuditMarks);
        }
        keys.extend(self.retired_scopes.keys().cloned().map(RecordKey::Retired));
        keys.extend(self.incidents.keys().cloned().map(RecordKey::Incident));
        keys.extend((1..=self.signing.chain.last_number()).map(RecordKey::Roster));
        keys.extend(self.signing.statements.keys().copied().map(RecordKey::Statement));
        keys.extend(self.signing.proofs.keys().cloned().map(RecordKey::Proof));
        let single = [RecordKey::Enrollment, RecordKey::Revocations].into_iter();
        keys.extend(single.filter(|key| self.record(key).is_some()));
        keys.extend(
            self.universes.keys().cloned().map(|(id, venue)| RecordKey::Universe(id, venue)),
        );
        keys.extend(self.job_runs.keys().cloned().map(RecordKey::Job));
        keys.extend(self.drills.keys().cloned().map(RecordKey::Drill));
        let lists = [RecordKey::WorkerKeys, RecordKey::LostSignatures, RecordKey::UserCertificates];
        keys.extend(lists.into_iter().filter(|key| self.record(key).is_some()));
        keys
    }

    /// Inserts a stored record. Loading every record of [`Machine::keys`] in order rebuilds the state machine.
    pub fn load(&mut self, record: Record) {
        self.index.mark_loaded();
        match record {
            Record::Clock(clock) => self.clock = clock,
            Record::Cluster(cluster) => {
                self.cluster = Some(cluster);
                self.index_record(&RecordKey::Cluster);
            }
            Record::Region(region) => drop(self.regions.insert(region.name.clone(), region)),
            Record::Session(session) => {
                let before = self.sessions.insert(session.key.clone(), session.clone());
                self.index_session(before.as_ref(), &session);
            }
            Record::Scope(scope) => {
                let before = self.scopes.insert(scope.id.clone(), scope.clone());
                self.index_scope(before.as_ref(), &scope);
            }
            Record::Promotion(promotion) => {
                let key = RecordKey::Promotion(promotion.id);
                self.promotions.insert(promotion.id, promotion);
                self.index_record(&key);
            }
            Record::Request(request) => {
                self.forget_request(&request.key);
                self.index.add_request(&request);
                self.requests.insert(request.key.clone(), request);
            }
            Record::Review(review) => {
                let key = RecordKey::Review(review.id);
                self.reviews.insert(review.id, review);
                self.index_record(&key);
            }
            Record::AuditHead(head) => self.audit_head = head,
            Record::Audit(entry) => drop(self.audit.insert(entry.seq, entry)),
            Record::Rule(rule) => drop(self.rules.insert(rule.id, rule)),
            Record::Restored(restored) => self.restored = Some(restored),
            Record::Preference(regions) => self.preferred_leader_regions = regions,
            Record::Receipt(receipt) => {
                let key = RecordKey::Receipt(receipt.call.clone());
                self.receipts.insert(receipt.call.clone(), receipt);
                self.index_record(&key);
            }
            Record::Drain(drain) => drop(self.drains.insert(drain.region.clone(), drain)),
            Record::Glass(glass) => {
                drop(self.unreviewed_break_glass.insert(glass.promotion, glass))
            }
            Record::Scheduled(it) => drop(self.schedule.insert(it.scope.clone(), it)),
            Record::Reconciliation(it) => {
                drop(self.reconciliations.insert(it.scope.clone(), it));
            }
            Record::AuditMarks(marks) => self.audit_retention_marks = marks,
            Record::Retired(scope) => drop(self.retired_scopes.insert(scope.id.clone(), scope)),
            Record::Incident(it) => drop(self.incidents.insert(it.opening.subject.clone(), it)),
            Record::Roster(entry) => self.signing.chain.load(entry),
            Record::Statement(it) => drop(self.signing.statements.insert(it.request, it)),
            Record::Proof(it) => drop(self.signing.proofs.insert(it.scope.clone(), it)),
            Record::Enrollment(enrollment) => self.signing.enrollment = enrollment,
            Record::Revocations(revoked) => self.signing.revoked = revoked,
            Record::Drill(it) => drop(self.drills.insert(it.plan.scope.clone(), it)),
            Record::WorkerKeys(keys) => self.worker_keys = keys,
            Record::LostSignatures(lost) => self.lost_signatures = lost,
            Record::UserCertificates(certificates) => self.user_certificates = certificates,
            Record::Job(it) => drop(self.job_runs.insert(it.scope.clone(), it)),
            Record::Universe(it) => {
                drop(self.universes.insert((it.scope.clone(), it.venue.clone()), it));
            }
        }
    }
}

fn non_empty<T>(items: &[T]) -> Option<&[T]> {
    Some(items).filter(|it| !it.is_empty())
}
