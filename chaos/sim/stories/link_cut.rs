//! Story: the partition of 2018-10-21. The holder's region is cut off for 43 s while its worker keeps ingesting, so the
//! other regions lack the records that it wrote up to its deadline.
//!
//! There are two variants. Without approvals, the scope must stay in its region, and this tail must be replicated
//! everywhere. If two users move the scope, the tail must leave the chain: it is kept as a fork, counted as a loss, and
//! not served.

use super::tail::{Tail, counts_all, is_on_chain, minute_ends};
use super::{Run, SETTLED_MAX, waiting};
use crate::cluster::{NODES, region, warm};
use crate::directed::others;
use crate::network::{WORKER, ends_of};
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::decide::fitting_kind;
use cryptorun_core::model::promotion::{Kind, Outcome, Promotion, State};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use std::time::Duration;

const LASTS: Duration = Duration::from_secs(43);
/// In half of the runs, replication is cut this much earlier, so that the nodes know of records that the other workers
/// lack.
const DATA_FIRST_MS: (u64, u64) = (2000, 7000);
const WHY: &str = "story_cut";

pub(super) async fn nobody_agrees(run: &mut Run<'_>) {
    begin(run).await;
    run.nothing_moves_for(LASTS).await;
    let Some(tail) = end(run, None).await else { return };
    if !run.held_again().await {
        return;
    }
    run.nothing_moved();
    asked_in_vain(run);
    if level(run).await {
        minute_ends().await;
        for place in NODES {
            keeps_all_on_chain(run, place, tail.end).await;
        }
    }
}

pub(super) async fn two_agree(run: &mut Run<'_>) {
    begin(run).await;
    let to = *run.world.pick(&others(run.holder));
    // In half of the runs, the users wait for the controller's request instead of making their own.
    let by_themselves = run.world.below(2) == 0;
    let until = run.world.now() + LASTS;
    let mut done = None;
    while run.world.now() < until && !run.world.is_bad() {
        tokio::time::sleep(run.world.span_ms(200, 600)).await;
        done = forced(run);
        if done.is_none() {
            push(run, to, by_themselves).await;
        }
    }
    let Some(done) = done else {
        return run
            .broken(format_args!("it was not done within {LASTS:?}: {:?}", run.promotions()));
    };
    let start = done.start.unwrap_or_default();
    let Some(tail) = end(run, Some(start)).await else { return };
    if run.held_again().await && level(run).await {
        minute_ends().await;
        judge_loss(run, &done, &tail).await;
    }
}

/// Partitions the holder's region from the others.
async fn begin(run: &mut Run<'_>) {
    let (world, holder) = (run.world, run.holder);
    if world.below(2) == 0 {
        let data = others(holder).map(|place| WORKER + place);
        world.state().network.cut_both(&[WORKER + holder], &data, WHY);
        world.event(format_args!("{holder} loses its data path"));
        tokio::time::sleep(world.span_ms(DATA_FIRST_MS.0, DATA_FIRST_MS.1)).await;
    }
    let far: Vec<u64> = others(holder).into_iter().flat_map(ends_of).collect();
    world.state().network.cut_both(&ends_of(holder), &far, WHY);
    world.event(format_args!("{holder} is cut off"));
}

/// Ends the partition. Returns the old holder's records after `start`, or by default those that no other region has.
async fn end(run: &mut Run<'_>, start: Option<Position>) -> Option<Tail> {
    if run.world.is_bad() {
        return None;
    }
    let Some(old) = run.worker(run.holder) else {
        run.broken("the old holder's worker is gone");
        return None;
    };
    let ends = others(run.holder).map(|place| run.worker(place).map(|w| w.sink.view().end));
    let after = start.or_else(|| ends.into_iter().flatten().max_by_key(|end| end.seq))?;
    let tail = match Tail::of(&old, after).await {
        Ok(tail) => tail,
        Err(why) => {
            run.broken(format_args!("the old holder's chain forked before it was cut: {why}"));
            return None;
        }
    };
    run.told.came_about = tail.count() > 0;
    run.count("records only the old holder has", tail.count());
    run.count("rows in them", tail.rows);
    run.world.state().network.mend(WHY);
    run.world
        .event(format_args!("{} is back with {}..={}", run.holder, tail.from_seq, tail.to_seq));
    Some(tail)
}

/// Checks that every promotion that the controller requested became void or expired.
fn asked_in_vain(run: &mut Run<'_>) {
    for promotion in run.promotions() {
        run.count("asked for by the controller", 1);
        match promotion.state {
            State::Ended(Outcome::Void { .. } | Outcome::Expired) => {}
            other => run.broken(format_args!("{} ended as {other:?}", promotion.id)),
        }
    }
}

/// Waits until every sink has passed the highest end position at the time of the call. Records a violation and returns
/// `false` on timeout.
pub(super) async fn level(run: &Run<'_>) -> bool {
    let ends = || NODES.map(|place| run.worker(place).map_or(0, |w| w.sink.view().end.seq));
    let goal = ends().into_iter().max().unwrap_or(0);
    let until = run.world.now() + SETTLED_MAX;
    while !run.world.is_bad() {
        if ends().into_iter().all(|end| end > goal) {
            return true;
        }
        if run.world.now() >= until {
            run.broken(format_args!(
                "sinks have not caught up after {SETTLED_MAX:?}: {:?}",
                ends()
            ));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    false
}

/// Checks that a region's chain contains `end`, and that the region counts every trade.
async fn keeps_all_on_chain(run: &Run<'_>, place: u64, end: Position) {
    let Some(worker) = run.worker(place) else { return };
    if !is_on_chain(&worker, end).await {
        run.broken(format_args!("{place} lacks {end}, which the holder had accepted"));
    }
    if let Err(why) = counts_all(run.world, &worker).await {
        run.broken(why);
    }
}

/// Returns the completed promotion, if there is one.
fn forced(run: &Run<'_>) -> Option<Promotion> {
    run.promotions().into_iter().find(|p| p.state == State::Ended(Outcome::Done))
}

/// Approves the waiting promotion as both users. If none is waiting and `users_request` is set, requests one as ana.
async fn push(run: &mut Run<'_>, to: u64, by_themselves: bool) {
    let promotions = run.promotions();
    if promotions.iter().any(|p| p.state == State::Running) {
        return;
    }
    let place = others(run.holder)[0];
    let Some(waiting) = waiting(&promotions).next() else {
        let target = RegionName::from(region(to));
        let kind = run.ask(|machine| fitting_kind(machine, &warm(), &target));
        if let Some(kind) = kind.filter(|kind| by_themselves && *kind != Kind::Switchover) {
            run.asks(place, "ana", kind, to).await;
        }
        return;
    };
    run.both_agree(place, waiting).await;
}

/// Checks that the old holder's tail is kept in its fork, is reported to the nodes and is on no region's chain, then
/// checks the recorded loss.
async fn judge_loss(run: &mut Run<'_>, done: &Promotion, tail: &Tail) {
    run.count(done.kind.as_str(), 1);
    let Some(old) = run.worker(run.holder) else { return };
    if let Err(why) = tail.is_kept_by(&old) {
        run.broken(why);
    }
    for place in NODES {
        let Some(worker) = run.worker(place) else { continue };
        if tail.count() > 0 && is_on_chain(&worker, tail.end).await {
            run.broken(format_args!("{place} serves {}, which is in a fork", tail.end));
        }
        if let Err(why) = counts_all(run.world, &worker).await {
            run.broken(why);
        }
    }
    let region = RegionName::from(region(run.holder));
    let forks = old.sink.view().forks;
    let told = |machine: &Machine| {
        machine.sink_of(&region, &warm()).is_some_and(|(_, report)| report.forks == forks)
    };
    run.until("the nodes know of the fork", SETTLED_MAX, told).await;
    settled(run, done, tail).await;
}

/// Checks that the promotion records the actual loss, with one audit entry. The estimate that the approvers saw must
/// cover that loss: reported records by sequence number, and later ones by time.
async fn settled(run: &mut Run<'_>, done: &Promotion, tail: &Tail) {
    let id = done.id;
    let measured = |machine: &Machine| machine.promotions().get(&id).map(|p| p.measured.clone());
    let is_settled = |machine: &Machine| measured(machine).is_some_and(|m| m.lost_rows.is_some());
    if !run.until("the loss is settled", SETTLED_MAX, is_settled).await {
        return;
    }
    let Some(Some(measured)) = run.ask(measured) else { return };
    let told = (measured.lost_records.unwrap_or(0), measured.lost_rows.unwrap_or(0));
    // One more record may have been in flight when the lease ended. It is kept too, but was never visible.
    let (records, rows) = (tail.count(), tail.rows);
    let in_flight = told.0.saturating_sub(records);
    if told.0 < records || in_flight > 1 || told.1 < rows || (in_flight == 0 && told.1 != rows) {
        run.broken(format_args!(
            "{records} records, {rows} rows were lost, and {told:?} are recorded"
        ));
    }
    run.count("records in flight that were kept", in_flight);
    let entries = run.ask(|machine| {
        let entries = machine.audit().values();
        entries.filter(|e| e.is_about(&id.to_string()) && e.action == "settled").count()
    });
    if entries != Some(1) {
        run.broken(format_args!("the audit log records the loss {entries:?} times"));
    }
    let named = |seq: u64| (done.loss.from_seq..=done.loss.to_seq).contains(&seq);
    let unnamed = (tail.from_seq..=tail.to_seq).filter(|seq| !named(*seq)).count();
    run.count("records lost", tail.count());
    run.count("of them written after the last report", unnamed as u64);
    if unnamed > 0 && done.loss.known && done.loss.unreported == Millis::ZERO {
        run.broken(format_args!("{unnamed} lost records were not in the loss estimate"));
    }
}
