//! Story: a sink is sealed while it is still receiving records.
//!
//! Workers only seal between two records, because they wait for their sink's gate before each directive and are its
//! only writer. The sink must not rely on that. This story therefore partitions a replica and, during a promotion,
//! feeds the missing records directly to its sink, like late replication responses. The seal must wait for the record
//! in flight, include it in the end position that it reports, and reject the next record.

use super::Run;
use super::tail::Tail;
use crate::cluster::{region, warm_scope};
use crate::directed::other_regions;
use crate::network::WORKER;
use crate::worker::WorkerHandle;
use bytes::Bytes;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::{Kind, Promotion, PromotionId, State};
use cryptorun_core::model::scope::Epoch;
use cryptorun_core::types::token::Token;
use cryptorun_platform::disk::CrashSurvival;
use std::time::Duration;

/// How long the replica is partitioned before the promotion. It misses one batch every 1.5 s.
const LAG_MS: (u64, u64) = (14_000, 20_000);
/// The extra sync latency at the replica, so that the seal arrives while a record is being written.
const SYNC_DELAY_MS: (u64, u64) = (600, 1200);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The time allowed for each phase of the promotion.
const PHASE_TIMEOUT: Duration = Duration::from_secs(120);
const CUT_LABEL: &str = "story_behind";

/// The promotion's kind and target, and the region whose sink lags.
struct RaceSetup {
    kind: Kind,
    target_region: u64,
    lagging_region: u64,
    third_region: u64,
    /// The number of records that the lagging sink accepted after the token was reserved.
    raced_records: u64,
}

pub(super) async fn run(run: &mut Run<'_>) {
    let world = run.world;
    let kind = *world.pick(&[Kind::Switchover, Kind::Failover]);
    let target_region = *world.pick(&other_regions(run.initial_holder));
    // A switchover waits until its target region has received all of the holder's records, so only the third region can
    // lag.
    let third_region = other_regions(run.initial_holder)
        .into_iter()
        .find(|region_id| *region_id != target_region)
        .unwrap_or(target_region);
    let lagging_region = if kind == Kind::Switchover {
        third_region
    } else {
        *world.pick(&[target_region, third_region])
    };
    world.trace(format_args!("{kind} to {target_region}, {lagging_region} falls behind"));
    let mut setup =
        RaceSetup { kind, target_region, lagging_region, third_region, raced_records: 0 };
    world.cut_data_path(lagging_region, CUT_LABEL);
    tokio::time::sleep(world.random_ms(LAG_MS.0, LAG_MS.1)).await;
    if kind == Kind::Failover {
        run.cluster.crash_worker(run.initial_holder, CrashSurvival::Everything);
    }
    let slow = (world.random_ms(SYNC_DELAY_MS.0, SYNC_DELAY_MS.1), Duration::MAX);
    world.state().slow_disks.insert(WORKER + lagging_region, slow);
    let Some(own) = request_and_approve(run, &mut setup).await else { return };
    race_with_seal(run, &mut setup, own).await;
    world.state().slow_disks.remove(&(WORKER + lagging_region));
    world.reconnect(CUT_LABEL);
    run.result.incident_occurred = setup.raced_records > 0;
    run.count("records that came in on the way to the seal", setup.raced_records);
    run.count(kind.as_str(), 1);
    run.check_ends_done(own, PHASE_TIMEOUT).await;
}

/// Repeats the promotion request until it is accepted, then approves it as both users while one missing record is
/// delivered to the lagging sink.
async fn request_and_approve(run: &mut Run<'_>, setup: &mut RaceSetup) -> Option<PromotionId> {
    let (world, end) = (run.world, run.world.now() + PHASE_TIMEOUT);
    while world.now() < end && !world.has_violation() {
        let promotions = run.promotions();
        let is_own =
            |p: &&Promotion| p.kind == setup.kind && p.to.as_str() == region(setup.target_region);
        let Some(own) = promotions.iter().filter(is_own).rev().find(|p| p.is_open()) else {
            tokio::time::sleep(world.random_ms(100, 300)).await;
            run.request_promotion(setup.target_region, "ana", setup.kind, setup.target_region)
                .await;
            continue;
        };
        if own.state == State::Waiting {
            let ((), taken) = tokio::join!(
                run.approve_as_both(setup.target_region, own),
                deliver_late_record(run, setup)
            );
            setup.raced_records +=
                taken.filter(|_| reserved_token(run, own.id).is_some()).unwrap_or(0);
        }
        return Some(own.id);
    }
    run.fail("the promotion request was never accepted");
    None
}

/// Delivers missing records to the lagging sink until it is sealed, then delivers one more record, which the sink must
/// reject.
async fn race_with_seal(run: &mut Run<'_>, setup: &mut RaceSetup, own: PromotionId) {
    let (world, end) = (run.world, run.world.now() + PHASE_TIMEOUT);
    while world.now() < end && !world.has_violation() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let over = |m: &Machine| {
            m.promotions().get(&own).is_none_or(|p| !p.is_open() || p.is_past_grant())
        };
        let Some(late) =
            run.worker(setup.lagging_region).filter(|_| run.query_leader(over) != Some(true))
        else {
            return;
        };
        let was = reserved_token(run, own).filter(|token| is_sealed(&late, *token));
        let taken = deliver_late_record(run, setup).await;
        if let Some(reason) = find_write_past_seal(&late) {
            return run.fail(reason);
        }
        match (was, taken) {
            (None, taken) => {
                setup.raced_records +=
                    taken.filter(|_| reserved_token(run, own).is_some()).unwrap_or(0);
            }
            (Some(token), Some(taken @ 1..)) => {
                return run.fail(format_args!("{taken} taken after the seal under {token}"));
            }
            (Some(_), _) => return run.count("sinks that took nothing after their seal", 1),
        }
    }
}

/// Returns a violation message if a sink has grown past the end that it reported for its seal.
fn find_write_past_seal(worker: &WorkerHandle) -> Option<String> {
    let view = worker.sink.view();
    let sealed = view.sealed.filter(|sealed| view.end.seq > sealed.end.seq)?;
    Some(format!("{} ends at {} and was sealed at {}", worker.address, view.end, sealed.end))
}

/// Returns the token that is reserved for the promotion.
fn reserved_token(run: &Run<'_>, own: PromotionId) -> Option<Token> {
    run.query_leader(|machine| machine.promotions().get(&own).and_then(|p| p.token)).flatten()
}

/// Delivers the lagging sink's next missing record. Returns the number of records that it accepted.
async fn deliver_late_record(run: &Run<'_>, setup: &RaceSetup) -> Option<u64> {
    let late = run.worker(setup.lagging_region)?;
    let (record, epochs) = next_missing_record(run, setup, &late).await?;
    late.sink.append_from_peer(vec![record], epochs).await.ok().map(|taken| taken as u64)
}

/// Returns the lagging sink's next missing record, taken from the longest other chain, and the scope's epochs.
async fn next_missing_record(
    run: &Run<'_>,
    setup: &RaceSetup,
    late: &WorkerHandle,
) -> Option<(Bytes, Vec<Epoch>)> {
    let others = [run.initial_holder, setup.target_region, setup.third_region]
        .into_iter()
        .filter(|n| *n != setup.lagging_region);
    let has_most = others.filter_map(|n| run.worker(n)).max_by_key(|w| w.sink.view().end.seq)?;
    let tail = Tail::of(&has_most, late.sink.view().end).await.ok()?;
    let epochs =
        run.query_leader(|machine| machine.scopes().get(&warm_scope()).map(|s| s.history.clone()));
    Some((tail.records.into_iter().next()?, epochs.flatten()?))
}

fn is_sealed(worker: &WorkerHandle, token: Token) -> bool {
    worker.sink.view().sealed.is_some_and(|sealed| sealed.token == token)
}
