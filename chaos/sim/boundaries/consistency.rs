//! Checks that a finished promotion leaves no partial state in the scope or its sinks.

use crate::cluster::{Cluster, region, warm_scope};
use crate::invariants::Violation;
use crate::network::WORKER;
use crate::world::World;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::{Kind, PromotionOutcome, State};
use cryptorun_core::model::scope::{Phase, Scope, SinkRole};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::token::Token;
use std::time::Duration;

/// The time within which workers must learn of the last grant, once the nodes agree.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Checks that the warm scope is either held under the newest token, or vacant because its assigned region has no
/// worker.
pub(super) fn check_scope(machine: &Machine) -> Result<(), Violation> {
    let Some(scope) = machine.scopes().get(&warm_scope()) else {
        return Err("no scope".to_owned());
    };
    if let Some(reservation) = &scope.reservation {
        return Err(format!("{} is still reserved: {reservation:?}", reservation.token));
    }
    if let Some(id) = scope.moving {
        return Err(format!("{id} still moves it"));
    }
    let running = machine.promotions().values().find(|p| p.is_open() && p.agreed.is_some());
    if let Some(promotion) = running {
        return Err(format!("{} still runs", promotion.id));
    }
    check_lossless_switchovers(machine)?;
    match (&scope.phase, machine.live_lease(&warm_scope())) {
        (Phase::Active, Some(lease)) if lease.token == scope.highest => check_epoch(scope),
        (Phase::Vacant, None) if machine.sink_of(&scope.assigned, &warm_scope()).is_none() => {
            check_vacancy_reason(machine)
        }
        (phase, lease) => Err(format!("it is {phase} with {lease:?}, highest {}", scope.highest)),
    }
}

/// Checks that every completed switchover continues exactly at the record where the old holder stopped.
fn check_lossless_switchovers(machine: &Machine) -> Result<(), Violation> {
    let mut done = machine.promotions().values().filter(|promotion| {
        promotion.kind == Kind::Switchover
            && promotion.state == State::Ended(PromotionOutcome::Done)
    });
    match done.find(|promotion| promotion.start != promotion.barrier) {
        Some(p) => Err(format!("{} stopped at {:?}, goes on at {:?}", p.id, p.barrier, p.start)),
        None => Ok(()),
    }
}

/// Checks that the scope's current epoch has the highest token and belongs to the assigned region.
fn check_epoch(scope: &Scope) -> Result<(), Violation> {
    let epoch = scope.epoch().filter(|epoch| epoch.token == scope.highest);
    match epoch {
        Some(epoch) if epoch.region == scope.assigned => Ok(()),
        other => Err(format!("held under {} by {other:?}", scope.highest)),
    }
}

/// Checks that the audit log says why the scope has no holder: a `vacant` entry with a reason must follow the scope's
/// last `grant` entry.
fn check_vacancy_reason(machine: &Machine) -> Result<(), Violation> {
    let name = warm_scope().to_string();
    let about = machine.audit().values().rev();
    let last = about
        .filter(|entry| entry.has_subject(&name))
        .find(|entry| matches!(entry.action.as_str(), "vacant" | "grant"));
    match last {
        Some(entry) if entry.action == "vacant" && !entry.detail.is_empty() => Ok(()),
        other => Err(format!("it is vacant and the last audit entry is {other:?}")),
    }
}

/// Waits until one worker writes under the granted token, the others replicate it, and no sink is sealed or has another
/// highest token. Records a violation on timeout.
pub(super) async fn check_sinks(world: &World, cluster: &Cluster) {
    let deadline = world.now() + PROPAGATION_TIMEOUT;
    while let Err(reason) = verify_sinks(world, cluster) {
        tokio::time::sleep(POLL_INTERVAL).await;
        if world.now() >= deadline {
            return world.record_violation(format!("nothing_half: {reason}"));
        }
    }
}

fn verify_sinks(world: &World, cluster: &Cluster) -> Result<(), Violation> {
    let leader = cluster.leader().ok_or("there is no leader")?;
    let (assigned, token) = leader.node.with_machine(|machine| {
        check_scope(machine)?;
        let scope = machine.scopes().get(&warm_scope()).ok_or("no scope")?;
        Ok::<(RegionName, Token), Violation>((scope.assigned.clone(), scope.highest))
    })?;
    for worker in world.state().workers.values() {
        let (view, status) = (worker.sink.view(), worker.status.borrow().clone());
        let own = assigned.as_str() == region(worker.address - WORKER);
        let end = worker.address;
        if view.highest_token != token || view.sealed.is_some() {
            let (highest, sealed) = (view.highest_token, view.sealed);
            return Err(format!("{end}'s sink is at {highest}, {sealed:?}; {token} is granted"));
        }
        let wanted = if own { SinkRole::Primary } else { SinkRole::Replica };
        if status.role != wanted || status.barrier.is_some() {
            return Err(format!("{end} should be {wanted} and is {status:?}"));
        }
        if own != worker.state.holds(&warm_scope()).is_some() {
            return Err(format!(
                "{end} holds {:?}",
                worker.state.holds(&warm_scope()).map(|l| l.token)
            ));
        }
    }
    Ok(())
}
