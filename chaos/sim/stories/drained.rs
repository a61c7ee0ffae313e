//! Story: a region is repeatedly drained, shut down and restored.
//!
//! Two users approve each drain. Leadership must move away, no incident may be paged, and the drain's switchovers must
//! be the only promotions.

use super::{Run, SETTLE_TIMEOUT, is_held_and_idle};
use crate::cluster::{region, warm_scope};
use crate::directed::other_regions;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::{self, Promotion, State};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::DrainRequest;
use std::time::Duration;

const ROUNDS: u64 = 3;
/// The requested duration of a drain, which is longer than any round.
const DRAIN_DURATION_MS: u64 = 3_600_000;
/// The time allowed for the scope, and then for leadership, to leave the drained region. Both normally move within
/// seconds.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(run: &mut Run<'_>) {
    let home = region(run.initial_holder);
    for round in 0..ROUNDS {
        // Sometimes drain a region that holds no scope, which must cause no pages either.
        let region_id = if run.world.random_below(4) == 0 {
            other_regions(run.initial_holder)[0]
        } else {
            run.initial_holder
        };
        drain_and_restore(run, region_id).await;
        if run.world.has_violation() {
            return;
        }
        let back =
            run.query_leader(|machine| machine.scopes()[&warm_scope()].assigned.as_str() == home);
        if back != Some(true) {
            return run.fail(format_args!("round {round}: the scope is not back in {home}"));
        }
        run.count("regions switched off", 1);
    }
    run.result.incident_occurred = true;
    let own = |p: &Promotion| {
        p.is_preapproved() && p.state == State::Ended(promotion::PromotionOutcome::Done)
    };
    if let Some(other) = run.promotions().iter().find(|p| !own(p)) {
        run.fail(format_args!("{} of {}: {:?}", other.id, other.requester, other.state));
    }
    let moved = run.promotions().len() as u64;
    run.count("switchovers", moved);
    // A drain is requested as a rule change. The notifications about those rule changes must be the only ones.
    let calls: Vec<String> =
        run.world.state().delivered_notices.iter().map(|call| call.id.clone()).collect();
    if let Some(call) = calls.iter().find(|id| !id.starts_with("R-")) {
        run.fail(format_args!("unexpected notification: {call}"));
    }
}

async fn drain_and_restore(run: &mut Run<'_>, region_id: u64) {
    let (name, user_region) = (RegionName::from(region(region_id)), other_regions(region_id)[0]);
    let rule = run.change_rule(user_region, "ana", move |api, ana, key| async move {
        let request = DrainRequest { for_ms: DRAIN_DURATION_MS, reason: Some("kernel".to_owned()) };
        api.drain(&ana, Some(&key), region(region_id), request).await
    });
    if rule.await.is_none() {
        return;
    }
    let empty = |machine: &Machine| {
        machine.scopes()[&warm_scope()].assigned != name && is_held_and_idle(machine)
    };
    if !run.wait_until("the region is empty", DRAIN_TIMEOUT, empty).await {
        return;
    }
    let led_from = async {
        while run.cluster.leader().is_none_or(|leader| leader.id == region_id) {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    if tokio::time::timeout(DRAIN_TIMEOUT, led_from).await.is_err() {
        return run.fail(format_args!("{name} still leads"));
    }
    run.cluster.kill_region(region_id);
    tokio::time::sleep(run.world.random_ms(5_000, 90_000)).await;
    run.cluster.start_node(region_id).await;
    run.cluster.start_worker(region_id);
    tokio::time::sleep(run.world.random_ms(0, 20_000)).await;
    let restored = run.call_as(user_region, "ana", move |api, ana, key| async move {
        api.restore_region(&ana, Some(&key), region(region_id)).await
    });
    if restored.await.is_none() {
        return;
    }
    let in_use = |machine: &Machine| machine.drains().is_empty() && is_held_and_idle(machine);
    run.wait_until("the region is restored", SETTLE_TIMEOUT, in_use).await;
}
