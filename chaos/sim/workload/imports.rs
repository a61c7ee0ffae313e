//! A user who imports and reverts old trades of a pair that no worker follows, and the check of the result.

use crate::cluster::{Cluster, cold_scope};
use crate::market;
use crate::reader::{Reader, trade_ids_in_minute};
use crate::worker::WorkerHandle;
use crate::world::World;
use cryptorun_archive::delta::note::ImportNote;
use cryptorun_archive::import::batch::{Group, format_import_id};
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_worker::ingest::ids::IdSet;
use cryptorun_worker::tiers::cold::import::{ImportBatch, ImportJob};
use cryptorun_worker::tiers::cold::to_table_trade;
use cryptorun_worker::tiers::handle::ScopeData;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

const BATCH_TRADES: u64 = 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The time in which every region must have the last job's trades and their candles.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The ids of the imported trades whose fate the holder has acknowledged.
#[derive(Default)]
pub(crate) struct Acknowledged {
    stored: IdSet,
    reverted: IdSet,
}

/// Sends imports of two batches, and reverts half of them. Neighbouring imports share a minute.
pub(super) async fn run(world: Arc<World>) -> Option<()> {
    let source = market::imported_source();
    for number in 1.. {
        let note = ImportNote {
            id: format_import_id(number << 24),
            by: "ana".to_owned(),
            ..ImportNote::default()
        };
        let batches = [0, 1]
            .map(|batch| (2 * number + batch) * BATCH_TRADES)
            .map(|it| IdSet::span(TradeId(it), TradeId(it + BATCH_TRADES - 1)));
        for ids in &batches {
            let batch = || {
                let trades = market::trades(&source, ids).iter().map(to_table_trade).collect();
                let (venue, symbol) = (source.venue.as_str().parse().ok()?, source.symbol.clone());
                let groups = vec![Group { venue, symbol, synthetic_id_ranges: Vec::new(), trades }];
                Some(ImportJob::Batch(ImportBatch {
                    groups,
                    note: note.clone(),
                    ..ImportBatch::default()
                }))
            };
            submit_until_done(&world, batch).await?;
            world.state().imports.stored.insert_all(ids);
            world.tally("imported");
        }
        if world.random_below(2) == 0 {
            continue;
        }
        let kept = world.state().imports.stored.without(&batches[0]).without(&batches[1]);
        world.state().imports.stored = kept;
        submit_until_done(&world, || {
            Some(ImportJob::Revert(ImportNote { reverts: true, ..note.clone() }))
        })
        .await?;
        batches.iter().for_each(|ids| world.state().imports.reverted.insert_all(ids));
        world.tally("import_reverted");
    }
    None
}

/// Repeats a job until a holder reports it complete in two regions. Returns `None` once the run stops.
async fn submit_until_done(world: &World, job: impl Fn() -> Option<ImportJob>) -> Option<()> {
    while !world.state().stopping {
        sleep(world.random_ms(200, 3000)).await;
        let workers: Vec<WorkerHandle> = world.state().workers.values().cloned().collect();
        let Some(holder) = workers.iter().find(|it| it.state.holds(&cold_scope()).is_some()) else {
            continue;
        };
        let Some(handle) = holder.shared.handles.get(&cold_scope()).cloned() else { continue };
        let ScopeData::Tables(replica) = handle.rows else { continue };
        let (job, session, (reply, result)) =
            (job()?, Arc::clone(&holder.state), oneshot::channel());
        // The request runs in the worker's process, so it freezes and dies with it.
        let request = async move {
            drop(
                reply.send(replica.cold.submit(&handle.sink, &session, job, async || Ok(())).await),
            );
        };
        holder.shared.platform.spawn.spawn("import", Box::pin(request));
        if matches!(timeout(RESPONSE_TIMEOUT, result).await, Ok(Ok(Ok(done))) if !done.has_more) {
            return Some(());
        }
    }
    None
}

/// Checks that every region's tables have the stored imports with their candles, and none of the reverted trades. A
/// lost disk or an emergency promotion may lose an acknowledged job.
pub(crate) async fn check(world: &Arc<World>, cluster: &Cluster) {
    let had_emergency = cluster.query_leader(|machine| {
        machine
            .promotions()
            .values()
            .any(|it| it.scope == cold_scope() && it.kind == Kind::Emergency && it.token.is_some())
    });
    if cluster.has_lost_a_disk() || had_emergency != Some(false) {
        return;
    }
    let deadline = world.now() + SETTLE_TIMEOUT;
    let workers: Vec<WorkerHandle> = world.state().workers.values().cloned().collect();
    while let Some(reason) = workers.iter().find_map(|it| find_difference(world, it)) {
        if world.now() > deadline {
            return world.record_violation(format!("imports_kept: {reason}"));
        }
        sleep(Duration::from_secs(2)).await;
    }
}

fn find_difference(world: &Arc<World>, worker: &WorkerHandle) -> Option<String> {
    let (source, address) = (market::imported_source(), worker.address);
    let (stored, reverted) = {
        let Acknowledged { stored, reverted } = &world.state().imports;
        (stored.clone(), reverted.clone())
    };
    if stored.is_empty() && reverted.is_empty() {
        return None;
    }
    let tables = match Reader::new(world.clone(), worker.clone()).tables() {
        Ok(tables) => tables,
        Err(reason) => return Some(format!("{address}: {reason}")),
    };
    let held = tables.trades.get(&source).cloned().unwrap_or_default();
    let (absent, left) = (stored.without(&held), reverted.within(&held));
    if !absent.is_empty() || !left.is_empty() {
        return Some(format!(
            "{address} lacks the imported {absent:?}, and has the reverted {left:?}"
        ));
    }
    let trades = [stored, reverted].map(|ids| market::trades(&source, &ids));
    trades.iter().flatten().map(|it| it.at_us - it.at_us % Micros(market::MINUTE_US)).find_map(
        |open_us| {
            let wanted = held.within(&trade_ids_in_minute(&source, open_us.0)).count();
            let (_, counted) =
                tables.candles.get(&(source.clone(), open_us.0)).copied().unwrap_or_default();
            (counted != wanted).then(|| {
                format!(
                    "{address}: the candle at {open_us} has {counted} of {wanted} imported trades"
                )
            })
        },
    )
}
