//! The notices of incidents: one page when an incident is confirmed, and one resolve when it has ended.

use crate::machine::{Machine, SHARED_PAGE_WITHIN, needs_own_page};
use crate::model::incident::{IncidentRecord, OpenIncident, is_automatic_failover};
use crate::model::notify::{Audience, Notice, NoticeEvent, NoticeKey};
use crate::model::promotion::{Kind, Promotion, PromotionOutcome, State};
use crate::model::scope::ScopeId;
use crate::model::statement::ProposalId;
use crate::model::users::format_missing_approvers;
use crate::types::feature::INCIDENTS_SINCE;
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
    let text = format!("resolved after {}: {}", ended.wall.since(began.wall), opening.headline);
    let audience = Audience::Within(ended.log.since(opened.log));
    Notice { resolves: true, audience, ..Notice::new(key, ended, text) }
}

/// Returns the current notice of a recorded incident. Returns `None` for an ongoing lost region or overdue promotion
/// step, because those are announced by separate notices.
pub(super) fn incident_notice(machine: &Machine, record: &IncidentRecord) -> Option<Notice> {
    match record.ended {
        Some(ended) => Some(resolution_notice(record, ended)),
        None if matches!(record.opening.cause.as_str(), "region_lost" | "promotion_overdue") => {
            None
        }
        None => Some(current_page(machine, record)),
    }
}

/// Returns an incident's page with the action that is due now.
pub(super) fn current_page(machine: &Machine, record: &IncidentRecord) -> Notice {
    let mut incident = record.opening.clone();
    if let Some(action) = approval_action(machine, &incident.scopes) {
        (incident.action, incident.command) = action;
    }
    let link = failovers(machine, &incident.scopes)
        .find_map(|it| machine.approval_link(ProposalId::Promotion(it.id)));
    Notice { link, ..incident_page(&incident, record.opened) }
}

/// Makes a notice about a failover part of the incident that caused it, so that it does not page again.
pub(super) fn as_follow_up(machine: &Machine, promotion: &Promotion, notice: Notice) -> Notice {
    // When a failover request becomes void, its alert is resolved: either the fault has gone, or the controller opens a
    // new request.
    let is_void = notice.key.event == NoticeEvent::Ended
        && matches!(promotion.state, State::Ended(PromotionOutcome::Void { .. }))
        && is_automatic_failover(promotion)
        && machine.has_cluster_version(INCIDENTS_SINCE);
    let notice = if is_void { Notice { urgent: false, resolves: true, ..notice } } else { notice };
    let Some(record) = machine.incidents().values().find(|it| it.caused(promotion)) else {
        return notice;
    };
    if notice.resolves {
        return Notice { resolves: !record.covers(promotion), ..notice };
    }
    if record.ended.is_some() || !notice.urgent {
        return notice;
    }
    // A failover that was requested well after the incident's urgent notification must page again. It updates the
    // incident's alert.
    let is_in_page = notice.key.event == NoticeEvent::Asked
        && promotion.opened.log.since(record.opened.log) < SHARED_PAGE_WITHIN
        && !needs_own_page(machine, promotion);
    Notice { alert: record.opening.subject.clone(), urgent: !is_in_page, ..notice }
}

/// Returns the action that approves the waiting failovers of some scopes, if there are any.
pub(crate) fn approval_action(machine: &Machine, scopes: &[ScopeId]) -> Option<Action> {
    let waiting: Vec<&Promotion> =
        failovers(machine, scopes).filter(|it| it.state == State::Waiting).collect();
    let needs = format_missing_approvers(waiting.iter().map(|it| it.approvals_missing()).max()?);
    let command = match waiting.as_slice() {
        [only] => format!("cryptorun replication approve {}", only.id),
        all => format!("cryptorun region failover {}", all.first()?.from),
    };
    Some((format!("approve the failover, which waits for {needs}"), Some(command)))
}

pub(crate) fn failovers<'a>(
    machine: &'a Machine,
    scopes: &'a [ScopeId],
) -> impl Iterator<Item = &'a Promotion> {
    machine.open_promotions().filter(|it| it.kind != Kind::Switchover && scopes.contains(&it.scope))
}

/// An incident's next action, with its command.
pub(crate) type Action = (String, Option<String>);
