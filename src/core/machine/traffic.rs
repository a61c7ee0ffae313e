//! Traffic: whatever leads clients to a scope's writer follows it from region to region.
//!
//! A driver is told who leads now, never to change something: told twice, late or by two leaders it does
//! the same, and the token tells it which of two is later. As with notifying people ([`crate::model::notify`])
//! nothing is queued: who leads follows from the epochs, that a driver has followed stands in the machine
//! as a receipt, and what is due is the difference. Whoever has followed is told again each minute: a balancer
//! forgets where it led on a reload.
//!
//! One that may refuse is asked before, while a promotion looks whether it may go. Whoever does not answer
//! keeps a switchover from going, which can wait, and nothing else.
//!
//! What always holds:
//!  1. clients are led to a region only once it writes;
//!  2. a driver is told of the last change alone;
//!  3. a scope that stays in its region leads nobody anywhere.
//!
//! Next: `steps.rs` for the step that waits for it.

#[cfg(test)]
mod tests;

use crate::machine::Machine;
use crate::model::notify::Lead;
use crate::model::notify::{Call, CallKey, Event, Notice, NoticeKey, Receipt};
use crate::model::plan::Step;
use crate::model::promotion::{Promotion, StepState};
use crate::model::scope::{Epoch, Scope, ScopeId};
use crate::types::name::Name;
use crate::types::region::RegionName;

/// The epoch with which a scope came to the region that writes it, and the region before.
fn came(scope: &Scope) -> Option<(&Epoch, Option<&RegionName>)> {
    let region = &scope.epoch()?.region;
    let stay = scope.history.iter().rev().take_while(|epoch| epoch.region == *region).count();
    let first = scope.history.len() - stay;
    let before = first.checked_sub(1).and_then(|before| scope.history.get(before));
    Some((scope.history.get(first)?, before.map(|epoch| &epoch.region)))
}

/// What drivers are to be told of a scope; none before its writer writes.
fn notice(machine: &Machine, scope: &Scope) -> Option<Notice> {
    let (epoch, from) = came(scope)?;
    let promotion = epoch.promotion.and_then(|id| machine.promotions().get(&id));
    let step = promotion.and_then(|p| p.steps.iter().find(|record| record.step == Step::Redirect));
    if step.is_some_and(|record| record.state == StepState::Pending) {
        return None;
    }
    let subject = Name::new(scope.id.to_string());
    let key = NoticeKey { subject, event: Event::Leads, at: epoch.at.log };
    let text = format!("{} leads {}, under token {}", epoch.region, scope.id, epoch.token);
    let (region, token) = (epoch.region.clone(), epoch.token);
    let mut told = Notice::new(key, epoch.at, text);
    told.urgent = true;
    told.scope = Some(scope.id.clone());
    told.leads = Some(Lead { region, from: from.cloned(), token });
    Some(told)
}

/// Drivers that have not followed a scope yet, each with why where it was tried.
pub fn behind(machine: &Machine, scope: &Scope) -> Vec<Call> {
    let drivers = machine.cluster().map(|cluster| &cluster.config.traffic);
    let Some(drivers) = drivers.filter(|drivers| !drivers.is_empty()) else { return Vec::new() };
    let Some(notice) = notice(machine, scope) else { return Vec::new() };
    let call = |driver: &Name| {
        let key = CallKey { notice: notice.key.clone(), driver: driver.clone() };
        let receipt = machine.receipts().get(&key);
        let followed = receipt.is_some_and(|receipt| receipt.failed.is_none());
        let failed = receipt.and_then(|receipt| receipt.failed.clone());
        (!followed).then(|| Call { notice: notice.clone(), driver: driver.clone(), failed })
    };
    drivers.keys().filter_map(call).collect()
}

/// Who leads, for each driver that has followed already.
pub fn followed(machine: &Machine) -> Vec<Call> {
    let drivers = machine.cluster().map(|cluster| &cluster.config.traffic);
    let scopes = machine.scopes().values().flat_map(|scope| {
        let behind = behind(machine, scope);
        let call = move |driver: &Name| {
            let notice = notice(machine, scope)?;
            let behind = behind.iter().any(|call| call.driver == *driver);
            (!behind).then(|| Call { notice, driver: driver.clone(), failed: None })
        };
        drivers.into_iter().flat_map(|drivers| drivers.keys()).filter_map(call)
    });
    scopes.collect()
}

/// What is due for all scopes, however long ago it moved: a driver may have been configured just now.
pub(crate) fn calls(machine: &Machine) -> impl Iterator<Item = Call> {
    let asked = machine.open_promotions().flat_map(|promotion| pending_drivers(machine, promotion));
    machine.scopes().values().flat_map(|scope| behind(machine, scope)).chain(asked)
}

/// Whether a promotion may go, as drivers that may refuse are asked; none where it is not the time.
fn question(machine: &Machine, promotion: &Promotion) -> Option<Notice> {
    if !promotion.is_at(Step::Preflight) {
        return None;
    }
    let (at, scope) = (promotion.agreed?, machine.scopes().get(&promotion.scope)?);
    let Promotion { id, kind, from, to, .. } = promotion;
    let key = NoticeKey { subject: Name::new(id.to_string()), event: Event::Moving, at: at.log };
    let text = format!("{id} {kind} {} {from} → {to}: may it go?", scope.id);
    let mut told = Notice::new(key, at, text);
    told.urgent = true;
    told.scope = Some(scope.id.clone());
    told.leads = Some(Lead { region: to.clone(), from: Some(from.clone()), token: scope.highest });
    Some(told)
}

/// What each driver that may refuse has said of a promotion so far.
fn answers<'m>(
    machine: &'m Machine,
    promotion: &Promotion,
) -> impl Iterator<Item = (Call, Option<&'m Receipt>)> {
    let drivers = machine.cluster().map(|cluster| &cluster.config.traffic);
    let asked = drivers.into_iter().flatten().filter(|(_, driver)| driver.may_refuse);
    let names: Vec<Name> = asked.map(|(name, _)| name.clone()).collect();
    let notice = if names.is_empty() { None } else { question(machine, promotion) };
    notice.into_iter().flat_map(move |notice| {
        let call = |driver: &Name| {
            let driver = driver.clone();
            let call = Call { notice: notice.clone(), driver, failed: None };
            let receipt = machine.receipts().get(&call.key());
            let failed = receipt.and_then(|receipt| receipt.failed.clone());
            (Call { failed, ..call }, receipt)
        };
        names.iter().map(call).collect::<Vec<_>>()
    })
}

/// Drivers whose answer a promotion waits for.
pub fn pending_drivers(machine: &Machine, promotion: &Promotion) -> Vec<Call> {
    let over = |receipt: Option<&Receipt>| receipt.is_some_and(Receipt::is_over);
    answers(machine, promotion).filter(|(_, said)| !over(*said)).map(|(call, _)| call).collect()
}

/// Who says no to a promotion, and why.
pub fn refused(machine: &Machine, promotion: &Promotion) -> Option<String> {
    let no = |(call, said): (Call, Option<&Receipt>)| {
        let why = said.filter(|receipt| receipt.refused)?.failed.as_deref().unwrap_or("no reason");
        Some(format!("{} refuses: {why}", call.driver))
    };
    answers(machine, promotion).find_map(no)
}

/// Whether a notice tells of a scope as it still is: who has followed need not be told again.
pub(crate) fn is_current(machine: &Machine, notice: &NoticeKey) -> bool {
    let scope = notice.subject.parse().ok().and_then(|id: ScopeId| machine.scopes().get(&id));
    let came = scope.and_then(came).map(|(epoch, _)| epoch.at.log);
    notice.event == Event::Leads && came == Some(notice.at)
}
