//! What still stands of all that people were told, for receivers that forget it.
//!
//! A call is made once. An Alertmanager keeps no alert over a restart of its own, and ends each that is not
//! repeated; so what stands is read off the machine as often as somebody wants to repeat it. Nothing is
//! written down about that: whoever leads next reads the same.

use super::due::{all, is_taken, reached};
use crate::machine::Machine;
use crate::model::notify::{Call, Event, Notice, RELEVANT};

/// What is so at this moment, however long ago it began, and whom people were told of it through.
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
        // Nobody ends what went wrong; it is news for so long.
        Event::Ended => notice.urgent && now.since(notice.at.log) < RELEVANT,
        Event::Approved | Event::Resolved | Event::Test | Event::Leads | Event::Moving => false,
    };
    let mut found = Vec::new();
    for notice in all(machine, machine.recent_promotions(RELEVANT)).into_iter().filter(stands) {
        let by_now = reached(machine, notify, &notice);
        for driver in notify.drivers.keys() {
            let call = Call { notice: notice.clone(), driver: driver.clone(), failed: None };
            // Taken because nobody before them could be reached: still told when somebody can again.
            if by_now.contains(driver) || is_taken(machine, &call.key()) {
                found.push(call);
            }
        }
    }
    found
}
