//! Periodically repeats alerts to receivers that do not persist them, and each scope's holder to traffic drivers.
//!
//! Active alerts follow from the state machine ([`cryptorun_core::machine::notify::firing`]), so a new leader keeps
//! repeating them. It does not know the alerts resolved just before it took over, but those expire once they are not
//! repeated. Reminders add nothing to the Raft log or the audit log.

use crate::drivers::DeliveryError;
use crate::log::read_machine;
use crate::service::Service;
use cryptorun_core::machine::notify::firing::firing_alerts;
use cryptorun_core::machine::{Machine, traffic};
use cryptorun_core::model::notify::{Driver, NoticeKey, PendingDelivery};
use cryptorun_core::types::name::Name;
use cryptorun_core::wire::NoticeSent;
use cryptorun_platform::clock::BootTime;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum delay before a new or resolved alert is sent.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often an alert is resent. Prometheus uses the same interval.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// How long a resolved alert is still resent, so that a restarting receiver gets it. Prometheus uses the same duration.
const RESOLVED_RETENTION: Duration = Duration::from_secs(15 * 60);

/// The alerts that are being repeated to one driver.
#[derive(Default)]
struct DriverAlerts {
    firing: BTreeMap<NoticeKey, NoticeSent>,
    resolved: BTreeMap<NoticeKey, (NoticeSent, BootTime)>,
    repeat_at: BootTime,
}

impl DriverAlerts {
    /// Replaces the active alerts. Returns whether any alert started or ended.
    fn update(&mut self, firing: BTreeMap<NoticeKey, NoticeSent>, now: BootTime) -> bool {
        let changed = !self.firing.keys().eq(firing.keys());
        for (key, notice) in std::mem::replace(&mut self.firing, firing) {
            if !self.firing.contains_key(&key) {
                self.resolved.insert(key, (notice, now));
            }
        }
        self.resolved.retain(|key, (_, since)| {
            now - *since < RESOLVED_RETENTION && !self.firing.contains_key(key)
        });
        changed
    }
}

/// Sends reminders forever. Run it only while this node is the leader.
pub(super) async fn remind(service: &Service) {
    tokio::join!(repeat_alerts(service), repeat_traffic_notices(service), send_heartbeats(service));
}

async fn send_heartbeats(service: &Service) {
    let (mut failing, about) = (FailingReminders::default(), Name::new("heartbeat"));
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let drivers = read_machine(service.log(), |machine, _| {
            let all = machine.cluster().into_iter().flat_map(|it| &it.config.notify.drivers);
            all.filter(|it| it.1.way.is_heartbeat())
                .map(|(name, it)| (name.clone(), it.clone()))
                .collect::<Vec<_>>()
        });
        for (name, driver) in &drivers {
            let outcome = service.deps().notification_sender.remind(driver, &[], &[]).await;
            failing.record_result(name, &about, outcome);
        }
        if !drivers.is_empty() {
            tokio::time::sleep(REPEAT_INTERVAL - POLL_INTERVAL).await;
        }
    }
}

/// The driver and subject of each failing reminder, so that a failure is logged only once.
#[derive(Default)]
struct FailingReminders(BTreeSet<(Name, Name)>);

impl FailingReminders {
    fn record_result(&mut self, driver: &Name, about: &Name, outcome: Result<(), DeliveryError>) {
        let key = (driver.clone(), about.clone());
        match outcome {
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

/// Tells the traffic drivers again which region holds each scope. This has no effect unless a load balancer was
/// reloaded and lost its routing.
async fn repeat_traffic_notices(service: &Service) {
    let mut failing = FailingReminders::default();
    loop {
        tokio::time::sleep(REPEAT_INTERVAL).await;
        let due = read_machine(service.log(), |machine, _| {
            let Some(cluster) = machine.cluster() else { return Vec::new() };
            let with_body = |call: PendingDelivery| (NoticeSent::of(&call.notice, cluster), call);
            traffic::completed_redirects(machine).into_iter().map(with_body).collect::<Vec<_>>()
        });
        let reminders = due.into_iter().map(async |(sent, call)| {
            let result = crate::service::every_node::deliver(service, &call.driver, &sent).await;
            (call, result)
        });
        for (call, outcome) in join_all(reminders).await {
            failing.record_result(&call.driver, &call.notice.key.subject, outcome);
        }
    }
}

async fn repeat_alerts(service: &Service) {
    let mut reminders: BTreeMap<Name, DriverAlerts> = BTreeMap::new();
    let mut failing = FailingReminders::default();
    let alerts = Name::new("alerts");
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let drivers = read_machine(service.log(), |machine, _| drivers_needing_reminders(machine));
        reminders.retain(|name, _| drivers.contains_key(name));
        for (name, (driver, firing)) in drivers {
            let now = service.boot_time();
            let reminders = reminders.entry(name.clone()).or_default();
            let changed = reminders.update(firing, now);
            if !changed && now < reminders.repeat_at {
                continue;
            }
            reminders.repeat_at = now + REPEAT_INTERVAL;
            let firing: Vec<NoticeSent> = reminders.firing.values().cloned().collect();
            let resolved: Vec<NoticeSent> =
                reminders.resolved.values().map(|(it, _)| it.clone()).collect();
            if firing.is_empty() && resolved.is_empty() {
                continue;
            }
            let outcome =
                service.deps().notification_sender.remind(&driver, &firing, &resolved).await;
            failing.record_result(&name, &alerts, outcome);
        }
    }
}

/// Returns the drivers that need reminders, each with its active alerts.
fn drivers_needing_reminders(
    machine: &Machine,
) -> BTreeMap<Name, (Driver, BTreeMap<NoticeKey, NoticeSent>)> {
    let Some(cluster) = machine.cluster() else { return BTreeMap::new() };
    let needing_resend =
        cluster.config.notify.drivers.iter().filter(|(_, driver)| driver.way.needs_resend());
    let mut found: BTreeMap<_, _> = needing_resend
        .map(|(name, driver)| (name.clone(), (driver.clone(), BTreeMap::new())))
        .collect();
    if found.is_empty() {
        return found;
    }
    for call in firing_alerts(machine) {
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
    fn resolved_alert_repeats_for_fifteen_minutes_unless_it_refires() {
        let at = |second| BootTime::default() + Duration::from_secs(second);
        let notice = Notice::test(Stamp { log: LogTime(7), wall: WallTime(7) }, "ana");
        let sent = crate::drivers::tests::notice("test");
        let firing = BTreeMap::from([(notice.key, sent)]);
        let mut reminders = DriverAlerts::default();
        assert!(reminders.update(firing.clone(), at(0)), "it began");
        assert!(!reminders.update(firing.clone(), at(5)));
        assert!(reminders.update(BTreeMap::new(), at(10)), "it ended");
        assert!(!reminders.update(BTreeMap::new(), at(909)));
        assert_eq!(reminders.resolved.len(), 1);
        reminders.update(BTreeMap::new(), at(910));
        assert_eq!(reminders.resolved.len(), 0);
        reminders.update(firing.clone(), at(920));
        reminders.update(BTreeMap::new(), at(930));
        assert!(reminders.update(firing, at(940)) && reminders.resolved.is_empty());
    }
}
