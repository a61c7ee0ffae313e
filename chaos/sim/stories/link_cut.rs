//! Story: a 43 s network partition, modelled on an incident of 2018-10-21. The holder's region is cut off while its
//! worker keeps ingesting, so the other regions lack the records that it wrote up to its lease deadline. Those records
//! are called the tail.
//!
//! There are two variants. Without approvals, the scope must stay in its region, and the tail must be replicated
//! everywhere. If two users move the scope, the tail must be removed from the chain: it is kept as a fork, counted as a
//! loss, and not served.

use super::tail::{Tail, check_all_trades_counted, is_on_chain, wait_for_minute_close};
use super::{Run, SETTLE_TIMEOUT, awaiting_approval};
use crate::cluster::{NODES, region, warm_scope};
use crate::directed::other_regions;
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::decide::applicable_kind;
use cryptorun_core::model::promotion::{Kind, Promotion, PromotionOutcome, State};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use std::time::Duration;

const PARTITION_DURATION: Duration = Duration::from_secs(43);
/// In half of the runs, replication is cut this long before the partition, so that the nodes know of records that the
/// other workers lack.
const EARLY_DATA_CUT_MS: (u64, u64) = (2000, 7000);
const CUT_LABEL: &str = "story_cut";

pub(super) async fn run_without_approval(run: &mut Run<'_>) {
    start_partition(run).await;
    run.check_unmoved_for(PARTITION_DURATION).await;
    let Some(tail) = end_partition(run, None).await else { return };
    if !run.wait_until_held().await {
        return;
    }
    run.check_unmoved();
    check_requests_voided_or_expired(run);
    if wait_for_catch_up(run).await {
        wait_for_minute_close().await;
        for region_id in NODES {
            check_tail_replicated(run, region_id, tail.end).await;
        }
    }
}

pub(super) async fn run_with_approval(run: &mut Run<'_>) {
    start_partition(run).await;
    let to = *run.world.pick(&other_regions(run.initial_holder));
    // In half of the runs, the users wait for the controller's request instead of making their own.
    let users_request = run.world.random_below(2) == 0;
    let until = run.world.now() + PARTITION_DURATION;
    let mut done = None;
    while run.world.now() < until && !run.world.has_violation() {
        tokio::time::sleep(run.world.random_ms(200, 600)).await;
        done = completed_promotion(run);
        if done.is_none() {
            request_or_approve(run, to, users_request).await;
        }
    }
    let Some(done) = done else {
        let all = run.promotions();
        return run.fail(format_args!("it was not done within {PARTITION_DURATION:?}: {all:?}"));
    };
    let start = done.start.unwrap_or_default();
    let Some(tail) = end_partition(run, Some(start)).await else { return };
    if run.wait_until_held().await && wait_for_catch_up(run).await {
        wait_for_minute_close().await;
        check_fork_and_loss(run, &done, &tail).await;
    }
}

/// Partitions the holder's region from the others.
async fn start_partition(run: &mut Run<'_>) {
    let (world, holder) = (run.world, run.initial_holder);
    if world.random_below(2) == 0 {
        world.cut_data_path(holder, CUT_LABEL);
        world.trace(format_args!("{holder} loses its data path"));
        tokio::time::sleep(world.random_ms(EARLY_DATA_CUT_MS.0, EARLY_DATA_CUT_MS.1)).await;
    }
    world.cut_region(holder, CUT_LABEL);
    world.trace(format_args!("{holder} is cut off"));
}

/// Ends the partition. Returns the old holder's records after position `start`. If `start` is `None`, returns the
/// records that no other region has.
async fn end_partition(run: &mut Run<'_>, start: Option<Position>) -> Option<Tail> {
    if run.world.has_violation() {
        return None;
    }
    let Some(old) = run.worker(run.initial_holder) else {
        run.fail("the old holder's worker is gone");
        return None;
    };
    let ends = other_regions(run.initial_holder)
        .map(|region_id| run.worker(region_id).map(|w| w.sink.view().end));
    let after = start.or_else(|| ends.into_iter().flatten().max_by_key(|end| end.seq))?;
    let tail = match Tail::of(&old, after).await {
        Ok(tail) => tail,
        Err(reason) => {
            run.fail(format_args!("the old holder's chain forked before it was cut: {reason}"));
            return None;
        }
    };
    run.result.incident_occurred = tail.count() > 0;
    run.count("records only the old holder has", tail.count());
    run.count("rows in them", tail.rows);
    run.world.reconnect(CUT_LABEL);
    run.world.trace(format_args!(
        "{} is back with {}..={}",
        run.initial_holder, tail.from_seq, tail.to_seq
    ));
    Some(tail)
}

/// Checks that every promotion that the controller requested became void or expired.
fn check_requests_voided_or_expired(run: &mut Run<'_>) {
    for promotion in run.promotions() {
        run.count("asked for by the controller", 1);
        match promotion.state {
            State::Ended(PromotionOutcome::Void { .. } | PromotionOutcome::Expired) => {}
            other => run.fail(format_args!("{} ended as {other:?}", promotion.id)),
        }
    }
}

/// Waits until every sink has passed the end position that the most advanced sink had when this function was called.
/// Records a violation and returns `false` on timeout.
pub(super) async fn wait_for_catch_up(run: &Run<'_>) -> bool {
    let ends = || NODES.map(|region_id| run.worker(region_id).map_or(0, |w| w.sink.view().end.seq));
    let goal = ends().into_iter().max().unwrap_or(0);
    let until = run.world.now() + SETTLE_TIMEOUT;
    while !run.world.has_violation() {
        if ends().into_iter().all(|end| end > goal) {
            return true;
        }
        if run.world.now() >= until {
            let ends = ends();
            run.fail(format_args!("sinks have not caught up after {SETTLE_TIMEOUT:?}: {ends:?}"));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    false
}

/// Checks that a region's chain contains `end`, and that the region counts every trade.
async fn check_tail_replicated(run: &Run<'_>, region_id: u64, end: Position) {
    let Some(worker) = run.worker(region_id) else { return };
    if !is_on_chain(&worker, end).await {
        run.fail(format_args!("{region_id} lacks {end}, which the holder had accepted"));
    }
    if let Err(reason) = check_all_trades_counted(run.world, &worker).await {
        run.fail(reason);
    }
}

/// Returns the completed promotion, if there is one.
fn completed_promotion(run: &Run<'_>) -> Option<Promotion> {
    run.promotions().into_iter().find(|p| p.state == State::Ended(PromotionOutcome::Done))
}

/// Approves the waiting promotion as both users. If none is waiting and `users_request` is set, requests one as ana.
async fn request_or_approve(run: &mut Run<'_>, to: u64, users_request: bool) {
    let promotions = run.promotions();
    if promotions.iter().any(|p| p.state == State::Running) {
        return;
    }
    let region_id = other_regions(run.initial_holder)[0];
    let Some(waiting) = awaiting_approval(&promotions).next() else {
        let target = RegionName::from(region(to));
        let kind = run.query_leader(|machine| applicable_kind(machine, &warm_scope(), &target));
        if let Some(kind) = kind.filter(|kind| users_request && *kind != Kind::Switchover) {
            run.request_promotion(region_id, "ana", kind, to).await;
        }
        return;
    };
    run.approve_as_both(region_id, waiting).await;
}

/// Checks that the records which only the old holder had (`tail`) are kept in its fork, are reported to the nodes and
/// are on no region's chain. Then checks the loss that the promotion recorded.
async fn check_fork_and_loss(run: &mut Run<'_>, done: &Promotion, tail: &Tail) {
    run.count(done.kind.as_str(), 1);
    let Some(old) = run.worker(run.initial_holder) else { return };
    if let Err(reason) = tail.check_kept_in_fork(&old) {
        run.fail(reason);
    }
    for region_id in NODES {
        let Some(worker) = run.worker(region_id) else { continue };
        if tail.count() > 0 && is_on_chain(&worker, tail.end).await {
            run.fail(format_args!("{region_id} serves {}, which is in a fork", tail.end));
        }
        if let Err(reason) = check_all_trades_counted(run.world, &worker).await {
            run.fail(reason);
        }
    }
    let region = RegionName::from(region(run.initial_holder));
    let forks = old.sink.view().forks;
    let reported = |machine: &Machine| {
        machine.sink_of(&region, &warm_scope()).is_some_and(|(_, report)| report.forks == forks)
    };
    run.wait_until("the nodes know of the fork", SETTLE_TIMEOUT, reported).await;
    check_recorded_loss(run, done, tail).await;
}

/// Checks that the promotion records the actual data loss, with one audit entry. The loss estimate that the approvers
/// saw must cover the actual loss: by sequence number for records that the holder had reported, and by time for later
/// records.
async fn check_recorded_loss(run: &mut Run<'_>, done: &Promotion, tail: &Tail) {
    let id = done.id;
    let measured = |machine: &Machine| machine.promotions().get(&id).map(|p| p.measured.clone());
    let is_settled = |machine: &Machine| measured(machine).is_some_and(|m| m.lost_rows.is_some());
    if !run.wait_until("the loss is settled", SETTLE_TIMEOUT, is_settled).await {
        return;
    }
    let Some(Some(measured)) = run.query_leader(measured) else { return };
    let reported = (measured.lost_records.unwrap_or(0), measured.lost_rows.unwrap_or(0));
    // One more record may have been in flight when the lease ended. That record is kept in the fork too, but was never
    // visible to readers.
    let (records, rows) = (tail.count(), tail.rows);
    let in_flight = reported.0.saturating_sub(records);
    if reported.0 < records
        || in_flight > 1
        || reported.1 < rows
        || (in_flight == 0 && reported.1 != rows)
    {
        run.fail(format_args!(
            "{records} records, {rows} rows were lost, and {reported:?} are recorded"
        ));
    }
    run.count("records in flight that were kept", in_flight);
    let entries = run.query_leader(|machine| {
        let entries = machine.audit().values();
        entries.filter(|e| e.has_subject(&id.to_string()) && e.action == "settled").count()
    });
    if entries != Some(1) {
        run.fail(format_args!("the audit log records the loss {entries:?} times"));
    }
    let named = |seq: u64| (done.loss.from_seq..=done.loss.to_seq).contains(&seq);
    let unnamed = (tail.from_seq..=tail.to_seq).filter(|seq| !named(*seq)).count();
    run.count("records lost", tail.count());
    run.count("of them written after the last report", unnamed as u64);
    if unnamed > 0 && done.loss.known && done.loss.unreported == Millis::ZERO {
        run.fail(format_args!("{unnamed} lost records were not in the loss estimate"));
    }
}
