//! Story: a region is repeatedly drained, shut down and restored.
//!
//! Two users approve each drain. Leadership must move away, no incident may be paged, and the drain's switchovers must
//! be the only promotions.

use super::{Run, SETTLED_MAX};
use crate::cluster::{region, warm};
use crate::directed::others;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::{self, Promotion, State};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::DrainRequest;
use cryptorun_platform::disk::Keep;
use std::time::Duration;

const ROUNDS: u64 = 3;
/// The requested duration of a drain, which is longer than any round.
const HOUR_MS: u64 = 3_600_000;
/// The time allowed for the scope, and then for leadership, to leave the region. Both normally move within seconds.
const EMPTY_WITHIN: Duration = Duration::from_secs(30);

pub(super) async fn run(run: &mut Run<'_>) {
    let home = region(run.holder);
    for round in 0..ROUNDS {
        // Sometimes drain a region that holds no scope, which must cause no pages either.
        let place = if run.world.below(4) == 0 { others(run.holder)[0] } else { run.holder };
        one_round(run, place).await;
        if run.world.is_bad() {
            return;
        }
        let back = run.ask(|machine| machine.scopes()[&warm()].assigned.as_str() == home);
        if back != Some(true) {
            return run.broken(format_args!("round {round}: the scope is not back in {home}"));
        }
        run.count("regions switched off", 1);
    }
    run.told.came_about = true;
    let own =
        |p: &Promotion| p.was_agreed_before() && p.state == State::Ended(promotion::Outcome::Done);
    if let Some(other) = run.promotions().iter().find(|p| !own(p)) {
        run.broken(format_args!("{} of {}: {:?}", other.id, other.requester, other.state));
    }
    let moved = run.promotions().len() as u64;
    run.count("switchovers", moved);
    // The only notifications must be those about the drains' rule changes.
    let calls: Vec<String> = run.world.state().taken.iter().map(|call| call.id.clone()).collect();
    if let Some(call) = calls.iter().find(|id| !id.starts_with("R-")) {
        run.broken(format_args!("unexpected notification: {call}"));
    }
}

async fn one_round(run: &mut Run<'_>, place: u64) {
    let (name, desk) = (RegionName::from(region(place)), others(place)[0]);
    let asked = run.ruled(desk, "ana", move |api, ana, key| async move {
        let request = DrainRequest { for_ms: HOUR_MS, reason: Some("kernel".to_owned()) };
        api.drain(&ana, Some(&key), region(place), request).await
    });
    if asked.await.is_none() {
        return;
    }
    let of = name.clone();
    let empty = move |machine: &Machine| {
        let scope = &machine.scopes()[&warm()];
        scope.assigned != of
            && machine.live_lease(&warm()).is_some()
            && machine.promotions().values().all(|p| !p.is_open())
    };
    if !run.until("the region is empty", EMPTY_WITHIN, empty).await {
        return;
    }
    let led_from = async {
        while run.cluster.leader().is_none_or(|leader| leader.id == place) {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    if tokio::time::timeout(EMPTY_WITHIN, led_from).await.is_err() {
        return run.broken(format_args!("{name} still leads"));
    }
    run.cluster.crash_node(place, Keep::Everything);
    run.cluster.crash_worker(place, Keep::Everything);
    tokio::time::sleep(run.world.span_ms(5_000, 90_000)).await;
    run.cluster.start_node(place).await;
    run.cluster.start_worker(place);
    tokio::time::sleep(run.world.span_ms(0, 20_000)).await;
    let restored = run.said(desk, "ana", move |api, ana, key| async move {
        api.restore_region(&ana, Some(&key), region(place)).await
    });
    if restored.await.is_none() {
        return;
    }
    let in_use = |machine: &Machine| {
        machine.drains().is_empty()
            && machine.live_lease(&warm()).is_some()
            && machine.promotions().values().all(|p| !p.is_open())
    };
    run.until("the region is restored", SETTLED_MAX, in_use).await;
}
