//! Derives the calls to traffic drivers, which redirect clients to the region that writes a scope.
//!
//! A call states the current primary, never a change, so it has the same effect if it is repeated, late or sent by two
//! leaders. The token tells the driver which of two calls is newer. As with notifications ([`crate::model::notify`]),
//! nothing is queued: the primary follows from the epochs, a receipt records that a driver has redirected, and the
//! difference is due. The call is then repeated every minute, because a load balancer forgets its target on a reload.
//!
//! A driver that may refuse is also asked beforehand, during a promotion's preflight. If it does not respond, it blocks
//! only a switchover, which can wait.
//!
//! Invariants:
//!  1. Clients are redirected to a region only once that region writes.
//!  2. A driver is sent only the latest change.
//!  3. A scope that stays in its region causes no redirect.

#[cfg(test)]
mod tests;

use crate::machine::Machine;
use crate::model::notify::{
    CallKey, Lead, Notice, NoticeEvent, NoticeKey, PendingDelivery, Receipt,
};
use crate::model::plan::Step;
use crate::model::promotion::{Promotion, StepFailure, StepState};
use crate::model::scope::{Epoch, Scope, ScopeId};
use crate::types::name::Name;
use crate::types::region::RegionName;

/// Returns the epoch in which a scope arrived in its current region, and the previous region.
fn arrival_epoch(scope: &Scope) -> Option<(&Epoch, Option<&RegionName>)> {
    let region = &scope.epoch()?.region;
    let stay = scope.history.iter().rev().take_while(|epoch| epoch.region == *region).count();
    let first = scope.history.len() - stay;
    let before = first.checked_sub(1).and_then(|before| scope.history.get(before));
    Some((scope.history.get(first)?, before.map(|epoch| &epoch.region)))
}

/// Returns the notice that names a scope's primary to drivers, or `None` until the new holder writes.
fn redirect_notice(machine: &Machine, scope: &Scope) -> Option<Notice> {
    let (epoch, from) = arrival_epoch(scope)?;
    let promotion = epoch.promotion.and_then(|id| machine.promotions().get(&id));
    let step = promotion.and_then(|p| p.step(Step::Redirect));
    if step.is_some_and(|record| record.state == StepState::Pending) {
        return None;
    }
    let key = NoticeKey::new(&scope.id, NoticeEvent::Leads, epoch.at.log);
    let text = format!("{} leads {}, under token {}", epoch.region, scope.id, epoch.token);
    let (region, token) = (epoch.region.clone(), epoch.token);
    let new_writer = Some(Lead { region, from: from.cloned(), token });
    Some(Notice {
        urgent: true,
        scope: Some(scope.id.clone()),
        new_writer,
        ..Notice::new(key, epoch.at, text)
    })
}

/// Returns the deliveries to traffic drivers that have not yet redirected clients to a scope's current primary, each
/// with its last error, if any.
pub fn pending_redirects(machine: &Machine, scope: &Scope) -> Vec<PendingDelivery> {
    let drivers = machine.cluster().map(|cluster| &cluster.config.traffic);
    let Some(drivers) = drivers.filter(|drivers| !drivers.is_empty()) else { return Vec::new() };
    let Some(notice) = redirect_notice(machine, scope) else { return Vec::new() };
    let call = |driver: &Name| {
        let key = CallKey { notice: notice.key.clone(), driver: driver.clone() };
        let receipt = machine.receipts().get(&key);
        let followed = receipt.is_some_and(|receipt| receipt.failed.is_none());
        let failed = receipt.and_then(|receipt| receipt.failed.clone());
        (!followed).then(|| PendingDelivery {
            notice: notice.clone(),
            driver: driver.clone(),
            failed,
        })
    };
    drivers.keys().filter_map(call).collect()
}

/// Returns the deliveries that repeat each scope's current primary to the traffic drivers that have already redirected
/// clients to it.
pub fn completed_redirects(machine: &Machine) -> Vec<PendingDelivery> {
    let drivers = machine.cluster().map(|cluster| &cluster.config.traffic);
    let scopes = machine.scopes().values().flat_map(|scope| {
        let behind = pending_redirects(machine, scope);
        let call = move |driver: &Name| {
            let notice = redirect_notice(machine, scope)?;
            let behind = behind.iter().any(|call| call.driver == *driver);
            (!behind).then(|| PendingDelivery { notice, driver: driver.clone(), failed: None })
        };
        drivers.into_iter().flat_map(|drivers| drivers.keys()).filter_map(call)
    });
    scopes.collect()
}

/// Returns all due calls to traffic drivers. Old moves are included, because a driver may be newly configured.
pub(crate) fn due_traffic_deliveries(machine: &Machine) -> impl Iterator<Item = PendingDelivery> {
    let asked = machine.open_promotions().flat_map(|promotion| pending_drivers(machine, promotion));
    machine.scopes().values().flat_map(|scope| pending_redirects(machine, scope)).chain(asked)
}

/// Returns the notice that asks drivers whether a promotion may proceed, or `None` outside its preflight step.
fn preflight_notice(machine: &Machine, promotion: &Promotion) -> Option<Notice> {
    if !promotion.is_at_step(Step::Preflight) {
        return None;
    }
    let (at, scope) = (promotion.agreed?, machine.scopes().get(&promotion.scope)?);
    let Promotion { id, kind, from, to, .. } = promotion;
    let key = NoticeKey::new(id, NoticeEvent::Moving, at.log);
    let text = format!("{id} {kind} {} {from} → {to}: may it go?", scope.id);
    let new_writer =
        Some(Lead { region: to.clone(), from: Some(from.clone()), token: scope.highest });
    Some(Notice {
        urgent: true,
        scope: Some(scope.id.clone()),
        new_writer,
        ..Notice::new(key, at, text)
    })
}

/// Returns the request for consent to each traffic driver that may refuse a promotion, with the driver's recorded
/// response, if any.
fn preflight_responses<'m>(
    machine: &'m Machine,
    promotion: &Promotion,
) -> impl Iterator<Item = (PendingDelivery, Option<&'m Receipt>)> {
    let drivers = machine.cluster().map(|cluster| &cluster.config.traffic);
    let asked = drivers.into_iter().flatten().filter(|(_, driver)| driver.may_refuse);
    let names: Vec<Name> = asked.map(|(name, _)| name.clone()).collect();
    let notice = if names.is_empty() { None } else { preflight_notice(machine, promotion) };
    notice.into_iter().flat_map(move |notice| {
        let call = |driver: &Name| {
            let driver = driver.clone();
            let call = PendingDelivery { notice: notice.clone(), driver, failed: None };
            let receipt = machine.receipts().get(&call.key());
            let failed = receipt.and_then(|receipt| receipt.failed.clone());
            (PendingDelivery { failed, ..call }, receipt)
        };
        names.iter().map(call).collect::<Vec<_>>()
    })
}

/// Returns the requests for consent that traffic drivers have not answered yet, and that a promotion still waits for.
pub fn pending_drivers(machine: &Machine, promotion: &Promotion) -> Vec<PendingDelivery> {
    let over = |receipt: Option<&Receipt>| receipt.is_some_and(Receipt::is_final);
    preflight_responses(machine, promotion)
        .filter(|(_, response)| !over(*response))
        .map(|(call, _)| call)
        .collect()
}

/// Returns the name and the reason of a driver that refuses a promotion.
pub fn driver_refusal(machine: &Machine, promotion: &Promotion) -> Option<StepFailure> {
    let describe_refusal = |(call, response): (PendingDelivery, Option<&Receipt>)| {
        let why = response.filter(|receipt| receipt.refused)?.failed.clone();
        Some(StepFailure::DriverRefuses { driver: call.driver, why })
    };
    preflight_responses(machine, promotion).find_map(describe_refusal)
}

/// Returns whether a notice still names a scope's current primary, so that its receipts must be kept.
pub(crate) fn names_current_primary(machine: &Machine, notice: &NoticeKey) -> bool {
    let scope = notice.subject.parse().ok().and_then(|id: ScopeId| machine.scopes().get(&id));
    let arrived_at = scope.and_then(arrival_epoch).map(|(epoch, _)| epoch.at.log);
    notice.event == NoticeEvent::Leads && arrived_at == Some(notice.at)
}
