//! Story: only the holder's region receives trades, it is partitioned, and two users move the scope. When it
//! reconnects, the trades that only it counted form a fork. The cluster or a user merges the fork: every region must
//! then count each trade once, and a second merge must change nothing.
//!
//! Repairs by id are blocked, since they would fetch the trades without the fork.
//!
//! In half of the runs, the partitioned region keeps writing for its local readers. If the venue's history is
//! unavailable, rows that cannot be verified are quarantined for review.

use super::link_cut::wait_for_catch_up;
use super::tail::{check_all_trades_counted, wait_for_minute_close};
use super::{Run, SETTLE_TIMEOUT};
use crate::cluster::{NODES, partition_writes, warm_scope};
use crate::directed::other_regions;
use cryptorun_control::caller::Caller;
use cryptorun_control::service::Service;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::{PromotionOutcome, State};
use cryptorun_core::model::reconcile::{End, Fates, digest};
use cryptorun_core::model::scope::{PartitionWrites, Tier};
use cryptorun_core::wire::ReconcileRequest;
use std::time::Duration;

const CUT_LABEL: &str = "story_taken_back";
/// For how long only the old holder receives trades, in runs in which it keeps writing while partitioned. This is long
/// enough for it to have a whole minute that no other region has.
const LONG_DIVERGENCE_MS: (u64, u64) = (75_000, 130_000);
/// For how long only the old holder receives trades, in runs in which it stops writing at its lease deadline. This is
/// less than the rest of its lease, because it would not write later trades.
const SHORT_DIVERGENCE_MS: (u64, u64) = (1500, 3000);
/// The maximum time from receiving a trade to writing it.
const MAX_WRITE_DELAY: Duration = Duration::from_secs(4);
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(90);
/// The time allowed for a merge, which waits for the current minute to end and then queries the venue.
const MERGE_TIMEOUT: Duration = Duration::from_secs(180);

pub(super) async fn run(run: &mut Run<'_>) {
    let (world, old) = (run.world, run.initial_holder);
    let keeps_writing = partition_writes(world) == PartitionWrites::Fork;
    let (from, to) = if keeps_writing { LONG_DIVERGENCE_MS } else { SHORT_DIVERGENCE_MS };
    let alone_until = world.now() + world.random_ms(from, to);
    world.state().venue.streams_only_to = Some(old);
    world.state().venue.are_repairs_blocked = true;
    world.cut_region(old, CUT_LABEL);
    world.trace(format_args!("{old} alone hears what is traded, and is cut off"));
    if !keeps_writing {
        restore_streams_at(run, alone_until).await;
    }
    let Some(asked) = run.wait_for_request(None).await else { return };
    run.approve_as_both(other_regions(old)[0], &asked).await;
    let moved = |machine: &Machine| {
        let state = machine.promotions().get(&asked.id).map(|p| &p.state);
        state == Some(&State::Ended(PromotionOutcome::Done))
    };
    if !run.wait_until("the scope is moved", PROMOTION_TIMEOUT, moved).await {
        return;
    }
    if keeps_writing {
        restore_streams_at(run, alone_until).await;
        tokio::time::sleep(MAX_WRITE_DELAY).await;
    }
    world.reconnect(CUT_LABEL);
    world.trace(format_args!("{old} is back"));
    if !run.wait_until_held().await || !wait_for_catch_up(run).await {
        return;
    }
    wait_for_minute_close().await;
    check_merge(run).await;
}

async fn restore_streams_at(run: &Run<'_>, at: Duration) {
    tokio::time::sleep(at.saturating_sub(run.world.now())).await;
    run.world.state().venue.streams_only_to = None;
}

/// Merges the forks twice, and checks that the second merge changes nothing and that every region counts all trades.
async fn check_merge(run: &mut Run<'_>) {
    let has_history = run.world.random_below(4) > 0;
    run.world.state().venue.is_history_down = !has_history;
    let awaits_review = run.query_leader(|m| m.open_reviews().count() > 0) == Some(true);
    let merged = match has_history && awaits_review && run.world.random_below(2) == 0 {
        true => wait_for_automatic_merge(run).await,
        false => merge_forks(run).await,
    };
    let Some((fates, trades)) = merged else { return };
    run.result.incident_occurred |= trades > 0;
    run.count("trades taken in", trades);
    run.count("rows left to people", fates.quarantined);
    if !has_history {
        let asked =
            run.query_leader(|m| m.reviews().values().any(|review| review.decided.is_none()));
        if fates.quarantined > 0 && asked != Some(true) {
            run.fail(format_args!("{fates}, but no review is open"));
        }
        return;
    }
    if fates.quarantined > 0 {
        return run.fail(format_args!("the venue knows, and yet {fates}"));
    }
    match merge_forks(run).await {
        Some((fates, trades)) if fates.merged + fates.quarantined + trades > 0 => {
            return run.fail(format_args!("a second time {fates}, {trades} trades"));
        }
        Some(_) => {}
        None => return,
    }
    if !wait_for_catch_up(run).await {
        return;
    }
    for region_id in NODES {
        let Some(worker) = run.worker(region_id) else { continue };
        if let Err(why) = check_all_trades_counted(run.world, &worker).await {
            run.fail(why);
        }
    }
}

/// Merges all forks as the test user ana. Returns what the merge did with the forks' rows, and the number of merged
/// trades. Records a violation and returns `None` on failure.
async fn merge_forks(run: &Run<'_>) -> Option<(Fates, u64)> {
    let kept: usize =
        NODES.iter().filter_map(|p| run.worker(*p)).map(|w| w.sink.view().forks.len()).sum();
    let all_reported = |machine: &Machine| {
        let reported = machine.forks(&machine.scopes()[&warm_scope()]);
        reported.values().flatten().count() == kept
    };
    if !run.wait_until("the nodes know of all forks", SETTLE_TIMEOUT, all_reported).await {
        return None;
    }
    let forks =
        run.query_leader(|machine| digest(&machine.forks(&machine.scopes()[&warm_scope()])))?;
    let order = move |api: Service, ana: Caller, key: String| async move {
        let (group, reason) = ("global".to_owned(), "looked at them".to_owned());
        let request = ReconcileRequest { tier: Tier::Warm, group, forks, reason };
        api.reconcile(&ana, Some(&key), request).await
    };
    run.call_as(other_regions(run.initial_holder)[0], "ana", order).await?;
    let over = |machine: &Machine| machine.pending_merge_order(&warm_scope()).is_none();
    if !run.wait_until("the forks are merged", MERGE_TIMEOUT, over).await {
        return None;
    }
    merge_result(run)
}

async fn wait_for_automatic_merge(run: &mut Run<'_>) -> Option<(Fates, u64)> {
    let is_decided = |machine: &Machine| machine.open_reviews().count() == 0;
    if !run.wait_until("the cluster merges the forks", 2 * MERGE_TIMEOUT, is_decided).await {
        return None;
    }
    run.count("merges without a user", 1);
    merge_result(run)
}

fn merge_result(run: &Run<'_>) -> Option<(Fates, u64)> {
    match run.query_leader(|m| m.reconciliations().get(&warm_scope())?.ended.clone())?? {
        (End::Settled { fates, trades, .. }, _) => Some((fates, trades)),
        (failed, _) => {
            run.fail(failed);
            None
        }
    }
}
