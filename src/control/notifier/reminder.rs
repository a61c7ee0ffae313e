//! Periodically repeats alerts to receivers that do not persist them, and each scope's holder to traffic drivers.
//!
//! Active alerts follow from the state machine ([`cryptorun_core::controller::notify::firing`]), so a new leader keeps
//! repeating them. It does not know the alerts resolved just before it took over, but those expire once they are not
//! repeated. Reminders add nothing to the Raft log or the audit log.

use crate::api::Api;
use crate::drivers::DeliveryError;
use crate::log::read_machine;
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::notify::firing::firing;
use cryptorun_core::machine::traffic;
use cryptorun_core::model::notify::{Call, Driver, NoticeKey};
use cryptorun_core::types::name::Name;
use cryptorun_core::wire::NoticeSent;
use cryptorun_platform::clock::BootTime;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum delay before a new or resolved alert is sent.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Matches the interval at which Prometheus repeats an alert.
const REPEAT_EVERY: Duration = Duration::from_secs(60);
/// Matches how long Prometheus repeats a resolved alert, so that a restarting receiver still gets it.
const ENDS_TOLD_FOR: Duration = Duration::from_secs(15 * 60);

/// The alerts that are being repeated to one driver.
#[derive(Default)]
struct Told {
    firing: BTreeMap<NoticeKey, NoticeSent>,
    over: BTreeMap<NoticeKey, (NoticeSent, BootTime)>,
    repeat_at: BootTime,
}

impl Told {
    /// Replaces the active alerts. Returns whether any alert started or ended.
    fn renew(&mut self, firing: BTreeMap<NoticeKey, NoticeSent>, now: BootTime) -> bool {
        let news = !self.firing.keys().eq(firing.keys());
        for (key, notice) in std::mem::replace(&mut self.firing, firing) {
            if !self.firing.contains_key(&key) {
                self.over.insert(key, (notice, now));
            }
        }
        self.over.retain(|key, (_, since)| {
            now - *since < ENDS_TOLD_FOR && !self.firing.contains_key(key)
        });
        news
    }
}

/// Sends reminders forever. Run it only while this node is the leader.
pub(super) async fn remind(api: &Api) {
    tokio::join!(what_stands(api), who_leads(api));
}

/// The driver and subject of each failing reminder, so that a failure is logged only once.
#[derive(Default)]
struct Failing(BTreeSet<(Name, Name)>);

impl Failing {
    fn heard(&mut self, driver: &Name, about: &Name, taken: Result<(), DeliveryError>) {
        let key = (driver.clone(), about.clone());
        match taken {
            Err(why) => {
                if self.0.insert(key) {
                    tracing::warn!(%driver, %about, %why, "reminder failed");
                }
            }
            Ok(()) => {
                if self.0.remove(&key) {
                    tracing::info!(%driver, %about, "reminder sent");
                }
            }
        }
    }
}

/// Repeats each scope's holder to the traffic drivers. This is a no-op unless a load balancer was reloaded and lost its
/// routing.
async fn who_leads(api: &Api) {
    let mut failing = Failing::default();
    loop {
        tokio::time::sleep(REPEAT_EVERY).await;
        let due = read_machine(api.log(), |machine, _| {
            let Some(cluster) = machine.cluster() else { return Vec::new() };
            let with_body = |call: Call| (NoticeSent::of(&call.notice, cluster), call);
            traffic::followed(machine).into_iter().map(with_body).collect::<Vec<_>>()
        });
        let told = due.into_iter().map(async |(sent, call)| {
            let result = super::every_node::deliver(api, &call.driver, &sent).await;
            (call, result)
        });
        for (call, taken) in join_all(told).await {
            failing.heard(&call.driver, &call.notice.key.subject, taken);
        }
    }
}

async fn what_stands(api: &Api) {
    let mut told: BTreeMap<Name, Told> = BTreeMap::new();
    let mut failing = Failing::default();
    let alerts = Name::new("alerts");
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let drivers = read_machine(api.log(), |machine, _| forgetful(machine));
        told.retain(|name, _| drivers.contains_key(name));
        for (name, (driver, firing)) in drivers {
            let now = api.parts().platform.clock.boot();
            let told = told.entry(name.clone()).or_default();
            let news = told.renew(firing, now);
            if !news && now < told.repeat_at {
                continue;
            }
            told.repeat_at = now + REPEAT_EVERY;
            let firing: Vec<NoticeSent> = told.firing.values().cloned().collect();
            let over: Vec<NoticeSent> = told.over.values().map(|(it, _)| it.clone()).collect();
            if firing.is_empty() && over.is_empty() {
                continue;
            }
            let taken = api.parts().notification_sender.remind(&driver, &firing, &over).await;
            failing.heard(&name, &alerts, taken);
        }
    }
}

/// Returns the drivers that need reminders, each with its active alerts.
fn forgetful(machine: &Machine) -> BTreeMap<Name, (Driver, BTreeMap<NoticeKey, NoticeSent>)> {
    let Some(cluster) = machine.cluster() else { return BTreeMap::new() };
    let forget = cluster.config.notify.drivers.iter().filter(|(_, driver)| driver.way.forgets());
    let mut found: BTreeMap<_, _> =
        forget.map(|(name, driver)| (name.clone(), (driver.clone(), BTreeMap::new()))).collect();
    if found.is_empty() {
        return found;
    }
    for call in firing(machine) {
        if let Some((_, firing)) = found.get_mut(&call.driver) {
            let sent = NoticeSent::of(&call.notice, cluster);
            firing.insert(call.notice.key, sent);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::model::notify::Notice;
    use cryptorun_core::types::time::{LogTime, Stamp, WallTime};

    #[test]
    fn an_end_is_told_for_a_quarter_of_an_hour_unless_it_began_again() {
        let at = |second| BootTime::default() + Duration::from_secs(second);
        let notice = Notice::test(Stamp { log: LogTime(7), wall: WallTime(7) }, "ana");
        let sent = crate::drivers::tests::notice("test");
        let firing = BTreeMap::from([(notice.key, sent)]);
        let mut told = Told::default();
        assert!(told.renew(firing.clone(), at(0)), "it began");
        assert!(!told.renew(firing.clone(), at(5)));
        assert!(told.renew(BTreeMap::new(), at(10)), "it ended");
        assert!(!told.renew(BTreeMap::new(), at(909)));
        assert_eq!(told.over.len(), 1);
        told.renew(BTreeMap::new(), at(910));
        assert_eq!(told.over.len(), 0);
        told.renew(firing.clone(), at(920));
        told.renew(BTreeMap::new(), at(930));
        assert!(told.renew(firing, at(940)) && told.over.is_empty());
    }
}
