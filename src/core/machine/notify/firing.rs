//! Derives the alerts that are still firing, for receivers that need them repeated.
//!
//! A call is delivered once. Alertmanager loses its alerts when it restarts, and resolves each alert that is not
//! repeated, so the firing alerts can be derived from the state machine at any time. Repetitions are not recorded: the
//! next leader derives the same alerts.

use super::due::{all, is_taken, reached};
use crate::machine::Machine;
use crate::model::notify::{Call, Event, Notice, RELEVANT};

/// Returns a call for each alert that is still firing, however old, and each driver that it went or should go to.
pub fn firing(machine: &Machine) -> Vec<Call> {
    let Some(cluster) = machine.cluster() else { return Vec::new() };
    let notify = &cluster.config.notify;
    let now = machine.now().log;
    let stands = |notice: &Notice| match notice.key.event {
        Event::Asked
        | Event::Expiring
        | Event::Isolated
        | Event::StillIsolated
        | Event::LongPause
        | Event::Overdue
        | Event::Incident
        | Event::Alone => true,
        // No event resolves a failed request, so its alert fires for a fixed time.
        Event::Ended => notice.urgent && now.since(notice.at.log) < RELEVANT,
        Event::Approved | Event::Resolved | Event::Test | Event::Leads | Event::Moving => false,
    };
    let mut found = Vec::new();
    for notice in all(machine, machine.recent_promotions(RELEVANT)).into_iter().filter(stands) {
        let by_now = reached(machine, notify, &notice);
        for driver in notify.drivers.keys() {
            let call = Call { notice: notice.clone(), driver: driver.clone(), failed: None };
            // A driver that was called because the earlier levels failed keeps the alert when those levels recover.
            if by_now.contains(driver) || is_taken(machine, &call.key()) {
                found.push(call);
            }
        }
    }
    found
}
