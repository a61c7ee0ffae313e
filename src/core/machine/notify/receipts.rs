//! Records notification receipts, and applies the `on_silence` policy when approvers do not respond.

use crate::machine::diagnose::region_lost;
use crate::machine::silence::Silence;
use crate::machine::{ApplyContext, Machine, traffic};
use crate::model::command::{CommandResult, NotificationResult, Outcome};
use crate::model::notify::{CallKey, NoticeEvent, RECEIPT_RETENTION, Receipt};
use crate::model::promotion::{Promotion, PromotionId, State};
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem};
use crate::model::scope::{Mode, Scope};
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::region::Link;
use crate::types::text::comma_list;
use crate::types::time::Millis;

impl Machine {
    /// Records whether a notification was delivered. The first failure, a refusal and the success are audited; for the
    /// attempts in between, only the count is kept.
    pub(in crate::machine) fn notification_result(
        &mut self,
        context: &mut ApplyContext,
        result: &NotificationResult,
    ) -> CommandResult {
        let call = &result.call;
        let is_test = call.notice.event == NoticeEvent::Test;
        match context.actor {
            Actor::Controller if !is_test => {}
            Actor::Person(id) if is_test && self.is_operator(id) => {}
            _ => return Err(context.not_allowed(Role::Operator)),
        }
        let Some(way) = self.driver(&call.driver).map(|driver| driver.way.as_str()) else {
            return Err(Operation::Record
                .refuse(Problem::UnknownDriver { driver: call.driver.to_string() }));
        };
        let is_short = result.failed.as_ref().is_none_or(|why| why.len() <= Receipt::WHY_MAX);
        Operation::Record.require(is_short, Problem::TooLong { max_bytes: Receipt::WHY_MAX })?;
        let earlier = self.notify.receipts.get(call);
        if earlier.is_some_and(Receipt::is_final) {
            return Ok(Outcome::Done); // Already delivered or refused.
        }
        let (event, driver) = (call.notice.event, &call.driver);
        let refused = result.refused && event == NoticeEvent::Moving; // Drivers can refuse only an upcoming move.
        let tries = if result.tries == 1 { "try" } else { "tries" };
        let detail = match &result.failed {
            None => {
                format!("{event}: {driver} ({way}) took it, {} {tries}", result.tries)
            }
            Some(why) if refused => format!("{event}: {driver} ({way}) refuses: {why}"),
            Some(why) => format!("{event}: {driver} ({way}) did not take it: {why}"),
        };
        if result.failed.is_none() || refused || earlier.is_none() {
            let action = match event {
                NoticeEvent::Leads => "redirect",
                NoticeEvent::Moving => "ask",
                _ => "ring",
            };
            self.append_audit(context, action, &call.notice.subject, &detail);
        }
        if is_test {
            return Ok(Outcome::Done);
        }
        if result.failed.is_none() {
            self.record_first_notification(context, event, &call.notice.subject);
        }
        let receipt = Receipt {
            call: call.clone(),
            at: context.at,
            tries: result.tries,
            failed: result.failed.clone(),
            refused,
        };
        context.mark_record_changed(RecordKey::Receipt(call.clone()));
        self.notify.receipts.insert(call.clone(), receipt);
        Ok(Outcome::Done)
    }

    /// Returns whether a user is an operator of any scope. Drivers are shared by all scopes.
    fn is_operator(&self, who: &OperatorId) -> bool {
        self.user(who).is_some_and(|person| person.has_role(Role::Operator, None, None))
    }

    /// Starts the `on_silence` timer of each promotion that a delivered notice asked to approve.
    fn record_first_notification(
        &mut self,
        context: &mut ApplyContext,
        event: NoticeEvent,
        subject: &str,
    ) {
        let is_named = |it: &&Promotion| match event {
            NoticeEvent::Asked => subject.parse() == Ok(it.id),
            NoticeEvent::Isolated => {
                it.from.as_str() == subject
                    && shares_lost_region_page(self, it)
                    && !needs_own_page(self, it)
            }
            _ => false,
        };
        let waiting =
            self.open_promotions().filter(|it| it.state == State::Waiting && it.rung.is_none());
        let (at, ids) = (context.at, waiting.filter(is_named).map(|it| it.id).collect::<Vec<_>>());
        for id in ids {
            self.change_promotion(context, id, |promotion| promotion.rung = Some(at));
        }
    }

    /// Starts the waiting promotions whose `on_silence` delay has passed and that have the reduced number of approvals.
    pub(in crate::machine) fn apply_on_silence(&mut self, context: &mut ApplyContext) {
        let now = context.at;
        let enough: Vec<(PromotionId, Silence)> = self
            .open_promotions()
            .filter_map(|p| Some((p, Silence::of(self, p)?)))
            .filter(|(p, silence)| {
                silence.is_in_effect(now) && p.approvals.count() >= silence.people
            })
            .map(|(p, silence)| (p.id, silence))
            .collect();
        for (id, silence) in enough {
            self.start_with_fewer_approvals(context, id, &silence);
        }
    }

    fn start_with_fewer_approvals(
        &mut self,
        context: &mut ApplyContext,
        id: PromotionId,
        silence: &Silence,
    ) {
        if self.void_if_approvals_outdated(context, id).is_err() {
            return; // The promotion is void, or is blocked until a later tick retries it.
        }
        let Some(promotion) = self.promotions.all.get(&id) else { return };
        let Promotion { scope, from, to, people_needed, approvals, loss, .. } = promotion;
        let (count, names) = (approvals.len(), comma_list(approvals.keys()));
        let (after, loss) = (silence.after, loss.audit_text(scope));
        let detail = format!(
            "{scope} {from} -> {to}: {count} of {people_needed} people, {names}, {after} after somebody was rung; loss {loss}"
        );
        let people = silence.people;
        self.change_promotion(context, id, |promotion| promotion.people_needed = people);
        self.append_timed_audit(context, "on_silence", &id.to_string(), &detail);
        self.start_promotion(context, id);
    }

    /// Drops the delivery records of notifications that are no longer sent.
    pub(in crate::machine) fn forget_receipts(&mut self, context: &mut ApplyContext) {
        let now = context.now();
        let stale: Vec<CallKey> = self
            .notify
            .receipts
            .values()
            .filter(|receipt| now.since(receipt.at.log) >= RECEIPT_RETENTION)
            .filter(|receipt| !traffic::names_current_primary(self, &receipt.call.notice))
            .map(|receipt| receipt.call.clone())
            .collect();
        for call in stale {
            self.notify.receipts.remove(&call);
            context.mark_record_changed(RecordKey::Receipt(call));
        }
    }
}

/// Returns whether a request pages by itself, even if an incident's page covers it.
///
/// The `on_silence` policy lowers the number of approvals because users were asked and did not respond. An incident's
/// page is no evidence of that: it may have been sent before the request existed. For the same reason, a request
/// pages if its region's alert has been open for a while.
pub fn needs_own_page(machine: &Machine, promotion: &Promotion) -> bool {
    let incident = machine.open_incident(promotion.from.as_str());
    let is_late =
        incident.is_some_and(|it| promotion.opened.log.since(it.opened.log) >= SHARED_PAGE_WITHIN);
    is_late || Silence::of(machine, promotion).is_some()
}

/// Returns whether the urgent notification about a lost region also asks for this promotion's approval.
pub fn shares_lost_region_page(machine: &Machine, promotion: &Promotion) -> bool {
    let region = &promotion.from;
    let needs_approval = |scope: &&Scope| {
        scope.assigned == *region && scope.mode == Mode::Approve && scope.policy.members.len() > 1
    };
    let is_with_isolation = || match machine.regions().get(region).map(|record| record.link) {
        Some(Link::Isolated { since }) => promotion.opened.log.since(since) < SHARED_PAGE_WITHIN,
        // The controller marks the region as isolated right after it has opened the requests.
        _ => region_lost(machine, region).is_some_and(|found| found.confirmed),
    };
    promotion.state == State::Waiting
        && promotion.requester == Actor::Controller
        && machine.silencing_drain(region).is_none()
        && machine.scopes().values().filter(needs_approval).count() > 1
        && is_with_isolation()
}

/// Promotions that the controller requests within this time of a region's isolation are announced in the same urgent
/// notification as the isolation.
pub(crate) const SHARED_PAGE_WITHIN: Millis = Millis::secs(30);
