//! Derives the alerts that are still firing, for receivers that need them repeated.
//!
//! A call is delivered once. Alertmanager loses its alerts when it restarts, and resolves each alert that is not
//! repeated, so the firing alerts can be derived from the state machine at any time. Repetitions are not recorded: the
//! next leader derives the same alerts.

use super::due::{all_notices, escalated_drivers, is_call_delivered};
use super::incidents::{current_page, is_paged_as_isolated};
use crate::machine::Machine;
use crate::model::incident::IncidentRecord;
use crate::model::notify::{NOTICE_AGE_MAX, Notice, NoticeEvent, NoticeKey, PendingDelivery};
use crate::types::region::Link;

/// Returns a delivery for each alert that is still firing, however old, and each driver that has received or should
/// receive the alert.
pub fn firing_alerts(machine: &Machine) -> Vec<PendingDelivery> {
    let Some(cluster) = machine.cluster() else { return Vec::new() };
    let notify = &cluster.config.notify;
    let mut found = Vec::new();
    for notice in firing_notices(machine) {
        let escalated = escalated_drivers(machine, notify, &notice);
        for driver in notify.drivers.keys() {
            let call =
                PendingDelivery { notice: notice.clone(), driver: driver.clone(), failed: None };
            // A driver that was notified because delivery to the earlier escalation levels failed keeps getting the
            // alert after those levels recover.
            if escalated.contains(driver) || is_call_delivered(machine, &call.key()) {
                found.push(call);
            }
        }
    }
    found
}

/// Returns the notices whose alerts are still firing.
pub fn firing_notices(machine: &Machine) -> Vec<Notice> {
    let now = machine.now().log;
    let is_firing = |notice: &Notice| match notice.key.event {
        NoticeEvent::Asked
        | NoticeEvent::Expiring
        | NoticeEvent::Isolated
        | NoticeEvent::StillIsolated
        | NoticeEvent::LongPause
        | NoticeEvent::Overdue
        | NoticeEvent::Incident
        | NoticeEvent::Recovery
        | NoticeEvent::SignAgain
        | NoticeEvent::Alone => true,
        // No event resolves the alert about a failed promotion or a changed roster, so it fires for a fixed time.
        NoticeEvent::Ended | NoticeEvent::RosterChanged => {
            notice.urgent && now.since(notice.at.log) < NOTICE_AGE_MAX
        }
        NoticeEvent::Approved
        | NoticeEvent::Resolved
        | NoticeEvent::Test
        | NoticeEvent::DataChanged
        | NoticeEvent::UnlistedWorker
        | NoticeEvent::UnknownKey
        | NoticeEvent::RenewalDue
        | NoticeEvent::Removed
        | NoticeEvent::Leads
        | NoticeEvent::Moving => false,
    };
    // The page for a lost region keeps firing after the region's return, until its data has caught up.
    let has_returned = |it: &&IncidentRecord| {
        let link = machine.regions().get(it.opening.subject.as_str()).map(|it| it.link);
        it.ended.is_none()
            && !matches!(link, Some(Link::Isolated { .. }))
            && is_paged_as_isolated(machine, it)
    };
    let recovering = machine.incidents().values().filter(has_returned).map(|record| {
        let page = current_page(machine, record);
        Notice { key: NoticeKey { event: NoticeEvent::Isolated, ..page.key }, scope: None, ..page }
    });
    let notices = all_notices(machine, machine.recent_promotions(NOTICE_AGE_MAX));
    notices.into_iter().filter(is_firing).chain(recovering).collect()
}
