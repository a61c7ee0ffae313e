//! Story: a sink is sealed while it is still receiving records.
//!
//! Workers only seal between two records, because they wait for their sink's gate before each directive and are its
//! only writer. The sink must not rely on that. This story therefore partitions a replica and, during a promotion,
//! feeds the missing records directly to its sink, like late replication responses. The seal must wait for the record
//! in flight, include it in the end position that it reports, and reject the next record.

use super::Run;
use super::tail::Tail;
use crate::cluster::{region, warm};
use crate::directed::others;
use crate::network::WORKER;
use crate::worker::WorkerHandle;
use bytes::Bytes;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::{Kind, Outcome, Promotion, PromotionId, State};
use cryptorun_core::model::scope::Epoch;
use cryptorun_core::types::token::Token;
use cryptorun_platform::disk::Keep;
use std::time::Duration;

/// How long the replica is partitioned before the promotion. It misses one batch every 1.5 s.
const BEHIND_MS: (u64, u64) = (14_000, 20_000);
/// The extra sync latency at the replica, so that the seal arrives while a record is being written.
const SYNC_MS: (u64, u64) = (600, 1200);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The time allowed for each phase of the promotion.
const ENDS_WITHIN: Duration = Duration::from_secs(120);
const WHY: &str = "story_behind";

/// The promotion's kind and target, and the region whose sink lags.
struct Cast {
    kind: Kind,
    to: u64,
    late: u64,
    third: u64,
    /// The number of records that the lagging sink accepted after the token was reserved.
    came_in: u64,
}

pub(super) async fn run(run: &mut Run<'_>) {
    let world = run.world;
    let kind = *world.pick(&[Kind::Switchover, Kind::Failover]);
    let to = *world.pick(&others(run.holder));
    // A switchover waits for its target to receive the barrier, so only the third region can lag.
    let third = others(run.holder).into_iter().find(|place| *place != to).unwrap_or(to);
    let late = if kind == Kind::Switchover { third } else { *world.pick(&[to, third]) };
    world.event(format_args!("{kind} to {to}, {late} falls behind"));
    let mut cast = Cast { kind, to, late, third, came_in: 0 };
    world.state().network.cut_both(&[WORKER + late], &others(late).map(|n| WORKER + n), WHY);
    tokio::time::sleep(world.span_ms(BEHIND_MS.0, BEHIND_MS.1)).await;
    if kind == Kind::Failover {
        run.cluster.crash_worker(run.holder, Keep::Everything);
    }
    let slow = (world.span_ms(SYNC_MS.0, SYNC_MS.1), Duration::MAX);
    world.state().slow_disks.insert(WORKER + late, slow);
    let Some(own) = agreed(run, &mut cast).await else { return };
    sealed(run, &mut cast, own).await;
    world.state().slow_disks.remove(&(WORKER + late));
    world.state().network.mend(WHY);
    run.told.came_about = cast.came_in > 0;
    run.count("records that came in on the way to the seal", cast.came_in);
    run.count(kind.as_str(), 1);
    let ended = run.until("it ended", ENDS_WITHIN, |machine| {
        machine.promotions().get(&own).is_some_and(|p| !p.is_open())
    });
    if ended.await {
        let end = run.promotions().into_iter().find(|p| p.id == own).map(|p| p.state);
        if end != Some(State::Ended(Outcome::Done)) {
            run.broken(format_args!("{own} ended as {end:?}"));
        }
    }
}

/// Repeats the request until it is accepted, then approves it as both users while one late record is delivered.
async fn agreed(run: &mut Run<'_>, cast: &mut Cast) -> Option<PromotionId> {
    let (world, end) = (run.world, run.world.now() + ENDS_WITHIN);
    while world.now() < end && !world.is_bad() {
        let promotions = run.promotions();
        let is_own = |p: &&Promotion| p.kind == cast.kind && p.to.as_str() == region(cast.to);
        let Some(own) = promotions.iter().filter(is_own).rev().find(|p| p.is_open()) else {
            tokio::time::sleep(world.span_ms(100, 300)).await;
            run.asks(cast.to, "ana", cast.kind, cast.to).await;
            continue;
        };
        if own.state == State::Waiting {
            let ((), taken) = tokio::join!(run.both_agree(cast.to, own), late_answer(run, cast));
            cast.came_in += taken.filter(|_| token(run, own.id).is_some()).unwrap_or(0);
        }
        return Some(own.id);
    }
    run.broken("the promotion request was never accepted");
    None
}

/// Delivers late records to the lagging sink until it is sealed, then one more, which it must reject.
async fn sealed(run: &mut Run<'_>, cast: &mut Cast, own: PromotionId) {
    let (world, end) = (run.world, run.world.now() + ENDS_WITHIN);
    while world.now() < end && !world.is_bad() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let over = |m: &Machine| {
            m.promotions().get(&own).is_none_or(|p| !p.is_open() || p.is_past_grant())
        };
        let Some(late) = run.worker(cast.late).filter(|_| run.ask(over) != Some(true)) else {
            return;
        };
        let was = token(run, own).filter(|token| is_sealed(&late, *token));
        let taken = late_answer(run, cast).await;
        if let Some(why) = beyond_its_seal(&late) {
            return run.broken(why);
        }
        match (was, taken) {
            (None, taken) => {
                cast.came_in += taken.filter(|_| token(run, own).is_some()).unwrap_or(0);
            }
            (Some(token), Some(taken @ 1..)) => {
                return run.broken(format_args!("{taken} taken after the seal under {token}"));
            }
            (Some(_), _) => return run.count("sinks that took nothing after their seal", 1),
        }
    }
}

/// Returns a violation message if a sink has grown past the end that it reported for its seal.
fn beyond_its_seal(worker: &WorkerHandle) -> Option<String> {
    let view = worker.sink.view();
    let sealed = view.sealed.filter(|sealed| view.end.seq > sealed.end.seq)?;
    Some(format!("{} ends at {} and was sealed at {}", worker.end, view.end, sealed.end))
}

/// Returns the token that is reserved for the promotion.
fn token(run: &Run<'_>, own: PromotionId) -> Option<Token> {
    run.ask(|machine| machine.promotions().get(&own).and_then(|p| p.token)).flatten()
}

/// Delivers the lagging sink's next missing record. Returns the number of records that it accepted.
async fn late_answer(run: &Run<'_>, cast: &Cast) -> Option<u64> {
    let late = run.worker(cast.late)?;
    let (record, epochs) = lacking(run, cast, &late).await?;
    late.sink.follow(vec![record], epochs).await.ok().map(|taken| taken as u64)
}

/// Returns the lagging sink's next missing record, taken from the longest other chain, and the scope's epochs.
async fn lacking(run: &Run<'_>, cast: &Cast, late: &WorkerHandle) -> Option<(Bytes, Vec<Epoch>)> {
    let others = [run.holder, cast.to, cast.third].into_iter().filter(|n| *n != cast.late);
    let has_most = others.filter_map(|n| run.worker(n)).max_by_key(|w| w.sink.view().end.seq)?;
    let tail = Tail::of(&has_most, late.sink.view().end).await.ok()?;
    let epochs = run.ask(|machine| machine.scopes().get(&warm()).map(|s| s.history.clone()));
    Some((tail.records.into_iter().next()?, epochs.flatten()?))
}

fn is_sealed(worker: &WorkerHandle, token: Token) -> bool {
    worker.sink.view().sealed.is_some_and(|sealed| sealed.token == token)
}
