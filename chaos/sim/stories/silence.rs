//! Story: the holder's region is lost permanently, one of the two required approvers is absent, and the `on_silence`
//! policy accepts a single approval after ten minutes.
//!
//! The ten minutes start at the first delivered notification. In half of the runs all drivers fail at first, and that
//! time must not count. Zero approvals are never enough, and neither is one if the known loss exceeds the policy's
//! limit. Leadership may move during the wait.

use super::Run;
use crate::directed::{other_regions, transfer_leadership};
use crate::pager::{MAX_LOSS_ROWS, PAGER, PHONE};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::notify::NoticeEvent;
use cryptorun_core::model::promotion::{Promotion, PromotionOutcome, State};
use std::time::Duration;

const CUT_LABEL: &str = "story_silence";
/// A multiplier that scrambles the seed before a variant of the story is derived from it. This is needed because a
/// batch gives each story evenly spaced seeds.
const SEED_MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;
/// How long replication is cut before the holder is lost: long enough for the holder to write several batches.
const LAG_MS: (u64, u64) = (4000, 9000);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the `on_silence` policy waits for the absent approver before it accepts a single approval.
const SILENCE_PERIOD: Duration = Duration::from_secs(600);
/// A tolerance for the log's clock (LogTime) lagging true time through clock error, and for the wait until the leader's
/// next `Tick` entry.
const SLACK: Duration = Duration::from_secs(10);
/// How long all notification drivers fail.
const DRIVER_OUTAGE: Duration = Duration::from_secs(180);
/// The time allowed for a delivery once the drivers work. Retries back off to one minute.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(70);
/// The time allowed from the end of `SILENCE_PERIOD` to the end of the promotion.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn run(run: &mut Run<'_>) {
    // Derive the variant from the seed itself, not from a random draw, so that a known seed selects each variant.
    let (holder, mixed) =
        (run.initial_holder, run.world.seed().wrapping_mul(SEED_MULTIPLIER) >> 56);
    let (drivers_fail, ana_approves, lag) = (mixed % 2 == 1, mixed & 6 != 0, (mixed >> 3) % 3 == 0);
    if drivers_fail {
        let both = [PAGER, PHONE].map(str::to_owned);
        run.world.state().failing_drivers.extend(both);
    }
    if lag {
        cut_replication(run).await;
    }
    run.cluster.kill_region(holder);
    run.world.reconnect(CUT_LABEL);
    let Some(request) = run.wait_for_request(None).await else { return };
    if ana_approves {
        run.approve_as(other_regions(holder)[0], "ana", &request).await;
    }
    if drivers_fail {
        run.check_unmoved_for(DRIVER_OUTAGE).await;
        run.world.state().failing_drivers.clear();
    }
    let Some(notified) = wait_for_notification(run, &request).await else { return };
    let moves = run.world.random_ms(0, 500_000);
    run.check_unmoved_for(moves).await;
    move_leadership(run).await;
    let left = (notified + SILENCE_PERIOD).saturating_sub(run.world.now() + SLACK);
    run.check_unmoved_for(left).await;
    let fits = request.loss.known && request.loss.rows <= MAX_LOSS_ROWS;
    if ana_approves && fits {
        check_completed(run, &request).await;
        run.result.incident_occurred = true;
    } else {
        run.check_unmoved_for(PROMOTION_TIMEOUT).await;
        run.count(if fits { "no approval" } else { "too much to lose" }, 1);
        run.approve_as_both(other_regions(holder)[0], &request).await;
        check_completed(run, &request).await;
    }
}

/// Cuts replication, so that the holder writes records that the nodes know of but no other region has.
async fn cut_replication(run: &Run<'_>) {
    let (world, holder) = (run.world, run.initial_holder);
    world.cut_data_path(holder, CUT_LABEL);
    world.trace(format_args!("{holder} loses its data path"));
    tokio::time::sleep(world.random_ms(LAG_MS.0, LAG_MS.1)).await;
}

/// Waits for the first delivered notification of the request, and returns its time.
async fn wait_for_notification(run: &mut Run<'_>, request: &Promotion) -> Option<Duration> {
    let end = run.world.now() + DELIVERY_TIMEOUT;
    while run.world.now() < end && !run.world.has_violation() {
        let taken =
            [PAGER, PHONE].map(|driver| run.notified_at(driver, request, NoticeEvent::Asked));
        if let Some(first) = taken.into_iter().flatten().min() {
            return Some(first);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let id = request.id;
    run.fail(format_args!("no notification is delivered for {id} within {DELIVERY_TIMEOUT:?}"));
    None
}

/// Transfers leadership to another running node, if there is one.
async fn move_leadership(run: &Run<'_>) {
    let Some(leader) = run.cluster.leader() else { return };
    let to = run.world.state().nodes.keys().copied().find(|id| *id != leader.id);
    if let Some(to) = to {
        transfer_leadership(run.world, &leader, to).await;
    }
}

/// Checks that the promotion completes, and that it has an `on_silence` audit entry if and only if it had a single
/// approval, from the test user ana.
async fn check_completed(run: &mut Run<'_>, request: &Promotion) {
    let id = request.id;
    let is_done = |machine: &Machine| {
        machine
            .promotions()
            .get(&id)
            .is_some_and(|p| p.state == State::Ended(PromotionOutcome::Done))
    };
    let done = run.wait_until("it is done", PROMOTION_TIMEOUT, is_done).await;
    let alone = run.promotions().iter().any(|p| p.id == id && p.approvals.len() == 1);
    let named = run.query_leader(|machine| {
        let mut entries = machine.audit().values();
        entries.any(|e| {
            e.action == "on_silence" && e.subject == id.to_string() && e.detail.contains("ana")
        })
    });
    if done && alone != (named == Some(true)) {
        run.fail(format_args!("{id} went with one person: {alone}; the audit says so: {named:?}"));
    }
    run.count(if alone { "went after silence" } else { "went with two people" }, 1);
}
