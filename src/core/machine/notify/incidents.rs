//! The notices of incidents: one page when an incident is confirmed, and one resolve when it has ended.

use crate::machine::decide::{MoveRequest, decide};
use crate::machine::diagnose::failover_cause;
use crate::machine::{Machine, SHARED_PAGE_WITHIN, needs_own_page};
use crate::model::decision::Choice;
use crate::model::diagnosis::IncidentCause;
use crate::model::incident::{IncidentRecord, OpenIncident, is_automatic_failover, is_failover_of};
use crate::model::notify::{
    Audience, ISOLATION_CRITICAL_AFTER, NOTICE_AGE_MAX, Notice, NoticeEvent, NoticeKey, Receipt,
};
use crate::model::promotion::{Promotion, PromotionOutcome, State};
use crate::model::scope::ScopeId;
use crate::model::statement::ProposalId;
use crate::model::users::format_missing_approvers;
use crate::types::region::Link;
use crate::types::time::Stamp;

/// Returns the page for an incident, which escalates until the incident ends.
pub fn incident_page(incident: &OpenIncident, at: Stamp) -> Notice {
    let key =
        NoticeKey { subject: incident.subject.clone(), event: NoticeEvent::Incident, at: at.log };
    let OpenIncident { headline, effect, action, command, scopes, .. } = incident;
    let scope = scopes.first().filter(|_| scopes.len() == 1).cloned();
    let notice = Notice::new(key, at, format!("{headline}: {effect}. Next: {action}"));
    Notice { scope, command: command.clone(), ..notice }.urgent(Audience::Escalating)
}

/// Returns the notice that resolves an incident's page.
pub fn resolution_notice(record: &IncidentRecord, ended: Stamp) -> Notice {
    let IncidentRecord { opening, began, opened, .. } = record;
    let key = NoticeKey {
        subject: opening.subject.clone(),
        event: NoticeEvent::Resolved,
        at: opened.log,
    };
    let text = format!(
        "resolved after {}; the alert was: {}",
        ended.wall.since(began.wall),
        opening.headline
    );
    let audience = Audience::Within(ended.log.since(opened.log));
    Notice { resolves: true, audience, ..Notice::new(key, ended, text) }
}

/// Returns the current notices of a recorded incident. A lost region and an overdue promotion step are announced by
/// notices of their own.
pub(super) fn incident_notices(machine: &Machine, record: &IncidentRecord) -> Vec<Notice> {
    let OpenIncident { subject, cause, .. } = &record.opening;
    let Some(ended) = record.ended else {
        let has_own_notice =
            *cause == IncidentCause::PromotionOverdue || is_paged_as_isolated(machine, record);
        return (!has_own_notice).then(|| current_page(machine, record)).into_iter().collect();
    };
    let mut notice = resolution_notice(record, ended);
    if *cause == IncidentCause::PromotionOverdue {
        notice.pager_key = NoticeEvent::Overdue.pager_key(subject);
    }
    let may_have_escalated = machine.regions().contains_key(subject.as_str())
        && ended.log.since(record.began.log) >= ISOLATION_CRITICAL_AFTER;
    let escalation = may_have_escalated.then(|| {
        let key = NoticeEvent::StillIsolated.pager_key(subject);
        Notice::pager_resolution(key, ended, notice.summary.clone())
    });
    [notice].into_iter().chain(escalation).collect()
}

/// Returns whether an incident's page is the notice `isolated`. It is not if the region's node returned before that
/// notice was delivered.
pub(super) fn is_paged_as_isolated(machine: &Machine, record: &IncidentRecord) -> bool {
    let (subject, age) = (&record.opening.subject, machine.now().log.since(record.opened.log));
    let link = machine.regions().get(subject.as_str()).map(|it| it.link);
    let is_its_page = |it: &Receipt| {
        let NoticeKey { subject: of, event, at } = &it.call.notice;
        of == subject
            && *event == NoticeEvent::Isolated
            && *at >= record.began.log
            && it.failed.is_none()
    };
    record.opening.cause == IncidentCause::RegionLost
        && (!(SHARED_PAGE_WITHIN..NOTICE_AGE_MAX).contains(&age)
            || matches!(link, Some(Link::Isolated { .. }))
            || machine.receipts().values().any(is_its_page))
}

/// Returns whether an open incident's page is due. That of a lost region first waits for the notice `isolated`.
pub(crate) fn is_page_due(machine: &Machine, record: &IncidentRecord) -> bool {
    let link = machine.regions().get(record.opening.subject.as_str()).map(|it| it.link);
    record.opening.cause != IncidentCause::RegionLost
        || matches!(link, Some(Link::Isolated { .. }))
        || machine.now().log.since(record.opened.log) >= SHARED_PAGE_WITHIN
}

/// Returns an incident's page with the action that is due now.
pub(super) fn current_page(machine: &Machine, record: &IncidentRecord) -> Notice {
    let mut incident = record.opening.clone();
    if let Some(action) = approval_action(machine, &incident.subject, &incident.scopes) {
        (incident.action, incident.command) = action;
    }
    let link = failovers(machine, &incident.subject, &incident.scopes)
        .find_map(|it| machine.approval_link(ProposalId::Promotion(it.id)));
    Notice { link, ..incident_page(&incident, record.opened) }
}

/// Makes a notice about a failover part of the incident that caused it, so that it does not page again.
pub(super) fn as_follow_up(machine: &Machine, promotion: &Promotion, notice: Notice) -> Notice {
    // When a failover request becomes void, its alert is resolved: either the fault has gone, or the controller opens a
    // new request.
    let is_void = notice.key.event == NoticeEvent::Ended
        && matches!(promotion.state, State::Ended(PromotionOutcome::Void { .. }))
        && is_automatic_failover(promotion);
    let notice = match is_void {
        true => Notice { urgent: false, resolves: true, pager_key: notice.alert.clone(), ..notice },
        false => notice,
    };
    if notice.resolves && promotion.people_needed == 0 && promotion.rung.is_none() {
        return Notice { resolves: false, ..notice }; // No user was asked, so there is no alert.
    }
    let Some(record) = machine.incidents().values().find(|it| it.caused(promotion)) else {
        return notice;
    };
    // A failover that was requested well after the incident's page calls for a new action, so it pages by itself.
    let is_in_page = promotion.opened.log.since(record.opened.log) < SHARED_PAGE_WITHIN
        && !needs_own_page(machine, promotion);
    if notice.resolves {
        let scope = machine.scopes().get(&promotion.scope);
        let may_have_paged = !is_in_page || scope.is_some_and(|it| it.policy.on_silence.is_some());
        return Notice { resolves: may_have_paged || !record.covers(promotion), ..notice };
    }
    if record.ended.is_some() || !notice.urgent {
        return notice;
    }
    // The controller replaces an expired request with a new one, which pages.
    let is_replaced = promotion.state == State::Ended(PromotionOutcome::Expired);
    let urgent = !(is_replaced || is_in_page && notice.key.event == NoticeEvent::Asked);
    Notice { alert: record.opening.subject.clone(), urgent, ..notice }
}

/// Returns the action that approves an incident's waiting failovers, if any of them could proceed now.
pub(crate) fn approval_action(
    machine: &Machine,
    subject: &str,
    scopes: &[ScopeId],
) -> Option<Action> {
    let can_proceed = |it: &&Promotion| {
        it.state == State::Waiting
            && decide(machine, &MoveRequest::of(it)).is_ok_and(|it| it.choice != Choice::Refuse)
    };
    let waiting: Vec<&Promotion> =
        failovers(machine, subject, scopes).filter(can_proceed).collect();
    let needs = format_missing_approvers(waiting.iter().map(|it| it.approvals_missing()).max()?);
    // `region failover` is refused for each scope that still works.
    let from = &waiting.first()?.from;
    let mut held =
        machine.scopes().values().filter(|it| it.assigned == *from && it.policy.members.len() > 1);
    let command = match waiting.len() > 1 && held.all(|it| failover_cause(machine, it).is_some()) {
        true => format!("cryptorun region failover {from}"),
        false => {
            let each = waiting.iter().map(|it| format!("cryptorun replication approve {}", it.id));
            each.collect::<Vec<_>>().join("; ")
        }
    };
    let what = match waiting[..] {
        [only] => format!("{} to {}", only.scope, only.to),
        _ => format!("{} scopes away from {from}", waiting.len()),
    };
    Some((format!("approve the failover of {what}, which waits for {needs}"), Some(command)))
}

/// Returns the open failovers of an incident.
pub(crate) fn failovers<'a>(
    machine: &'a Machine,
    subject: &'a str,
    scopes: &'a [ScopeId],
) -> impl Iterator<Item = &'a Promotion> {
    machine.open_promotions().filter(|it| is_failover_of(it, subject, scopes))
}

/// An incident's next action, with its command.
pub(crate) type Action = (String, Option<String>);
