//! Operations that show the status of notifications and send test notifications.

use super::{ReadQuery, Service};
use crate::authz::check_global_role;
use crate::caller::Caller;
use crate::drivers::redacted_destination;
use crate::problem::{ApiResult, RequestFailure};
use crate::service::every_node::{NodeResult, deliver_everywhere, deliver_here, describe_failures};
use crate::views;
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::notify::due::due_deliveries;
use cryptorun_core::model::command::{Command, NotificationResult};
use cryptorun_core::model::notify::{CallKey, Driver, Notice, Receipt};
use cryptorun_core::model::users::Role;
use cryptorun_core::types::name::Name;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{
    CallDue, DriverStatus, DriverTried, NoticeSent, NotifyStatus, NotifyTestRequest,
};
use futures_util::future::join_all;
use std::time::Duration;

/// Number of recent delivery receipts in a response.
const RECEIPTS_SHOWN: usize = 100;
/// How long a test's alert stays open, so that the pager has time to notify.
const TEST_ALERT_LIFETIME: Duration = Duration::from_secs(15);

impl Service {
    /// Handles `GET /v1/notify`.
    pub async fn notify(&self, query: ReadQuery) -> ApiResult<NotifyStatus> {
        let context = self.read_context(query).await?;
        self.read_machine(|machine, index| {
            let cluster = machine.cluster().ok_or_else(RequestFailure::no_local_state)?;
            let notify = &cluster.config.notify;
            let mut receipts: Vec<Receipt> = machine.receipts().values().cloned().collect();
            receipts.sort_by_key(|receipt| std::cmp::Reverse(receipt.at.log));
            let drivers =
                notify.drivers.iter().chain(&cluster.config.traffic).map(|(name, driver)| {
                    DriverStatus {
                        name: name.to_string(),
                        way: driver.way.as_str().to_owned(),
                        to: redacted_destination(&driver.way),
                        last: receipts.iter().find(|receipt| receipt.call.driver == *name).cloned(),
                    }
                });
            let drivers = drivers.collect();
            receipts.truncate(RECEIPTS_SHOWN);
            Ok(NotifyStatus {
                at: views::read_at(machine, index, &context),
                drivers,
                ladder: notify.ladder.clone(),
                due: pending_notifications(machine),
                receipts,
            })
        })
    }

    /// Handles `POST /v1/notify/test`: has every node deliver a test notification. Leader only.
    pub async fn notify_test(
        &self,
        caller: &Caller,
        request: NotifyTestRequest,
    ) -> ApiResult<Vec<DriverTried>> {
        self.require_leader()?;
        if request.driver.is_none() {
            // Testing all drivers notifies every recipient, so the role must cover all tiers and regions.
            self.read_machine(|it, _| check_global_role(it, &caller.actor, Role::Operator))?;
        }
        let who = caller.require_user(Role::Operator)?;
        let (drivers, notice, sent) = self.read_machine(|machine, _| {
            let cluster = machine.cluster().ok_or_else(RequestFailure::no_local_state)?;
            let drivers = select_drivers(machine, request.driver.as_deref())?;
            let notice = Notice::test(machine.now(), &who.to_string());
            let sent = NoticeSent::of(&notice, cluster);
            Ok::<_, RequestFailure>((drivers, notice, sent))
        })?;
        let clock = &self.deps().platform.clock;
        let tries = drivers.into_iter().map(|(name, driver)| {
            let (notice, sent) = (&notice, &sent);
            async move {
                let begun = clock.boot();
                let results = deliver_everywhere(self, &name, sent).await;
                let took = Millis::from(clock.boot() - begun);
                if driver.way.keeps_alerts() {
                    let resolve = resolve_test(self.clone(), name.clone(), sent.clone());
                    drop(self.deps().platform.spawn.spawn("test-alert", Box::pin(resolve)));
                }
                let call = CallKey { notice: notice.key.clone(), driver: name.clone() };
                let failed = describe_failures(&results, Some("the node does not respond"));
                let delivered =
                    results.into_iter().filter(|(_, it)| matches!(it, NodeResult::Delivered));
                let delivered_by = delivered.map(|(region, _)| region).collect();
                let result = NotificationResult::new(call, 1, failed.as_deref());
                self.submit(caller, None, Command::NotificationResult(result)).await?;
                let (driver, way) = (name.to_string(), driver.way.as_str().to_owned());
                Ok(DriverTried { driver, way, took, failed, delivered_by })
            }
        });
        join_all(tries).await.into_iter().collect()
    }
}

async fn resolve_test(service: Service, driver: Name, test: NoticeSent) {
    tokio::time::sleep(TEST_ALERT_LIFETIME).await;
    let resolution = NoticeSent { id: format!("{}/resolved", test.id), resolves: true, ..test };
    if let Err(why) = deliver_here(&service, &driver, &resolution).await {
        tracing::warn!(%driver, %why, "cannot resolve the test alert");
    }
}

fn select_drivers(machine: &Machine, named: Option<&str>) -> ApiResult<Vec<(Name, Driver)>> {
    let Some(cluster) = machine.cluster() else { return Err(RequestFailure::no_local_state()) };
    let all = &cluster.config.notify.drivers;
    if all.is_empty() {
        let why = "no driver is configured: `notify` in cluster.yaml names them".to_owned();
        return Err(RequestFailure::conflict(why));
    }
    let known = || all.keys().map(Name::as_str).collect::<Vec<_>>().join(", ");
    let found: Vec<(Name, Driver)> = all
        .iter()
        .filter(|(name, _)| named.is_none_or(|named| **name == *named))
        .map(|(name, driver)| (name.clone(), driver.clone()))
        .collect();
    if let Some(named) = named.filter(|_| found.is_empty()) {
        return Err(RequestFailure::bad_request(format!(
            "no driver '{named}'; known: {}",
            known()
        )));
    }
    Ok(found)
}

fn pending_notifications(machine: &Machine) -> Vec<CallDue> {
    let now = machine.now().log;
    let due = due_deliveries(machine).into_iter().map(|call| CallDue {
        lasting: now.since(call.notice.at.log),
        text: call.notice.summary,
        driver: call.driver.to_string(),
        notice: call.notice.key,
        failed: call.failed,
    });
    due.collect()
}
