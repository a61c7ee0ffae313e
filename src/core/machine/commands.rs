//! Sends each command to its feature.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::{Command, CommandResult, Initialize, Outcome};
use crate::model::config::{CLUSTER_VERSION, Cluster};
use crate::model::record::RecordKey;
use crate::model::refusal::Refusal;
use crate::model::roster::change::validate_key;
use crate::model::users::Role;

impl Machine {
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
            awaits_new_keys: false,
        });
        self.clock.next_promotion = 1;
        self.clock.next_review = 1;
        context.mark_record_changed(RecordKey::Cluster);
        self.append_audit(context, "found", &init.id.to_string(), &detail);
        self.configure_universes(context, None);
        init.key.as_ref().map_or(Ok(Outcome::Done), |key| self.request_first_roster(context, key))
    }
}
