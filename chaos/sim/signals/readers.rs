//! Measures what the readers in each region get, against the simulator's true time.

use crate::cluster::{NODES, region};
use crate::market::{self, MINUTE_US};
use crate::reader::Reader;
use crate::worker::WorkerHandle;
use crate::world::World;
use cryptorun_core::types::market_time::Micros;
use cryptorun_worker::ingest::model::Source;
use cryptorun_worker::query::minutes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::Fault;

/// Tables change every three minutes, and are costly to read.
const TABLE_READ_INTERVAL: Duration = Duration::from_secs(30);
const READ_TIMEOUT: Duration = Duration::from_millis(100);

/// The age of the oldest data of one kind, and where it is read.
pub(super) type Oldest = (Duration, String);

pub(super) struct Readers {
    world: Arc<World>,
    started_us: u64,
    /// The time up to which each region has served each pair's candles as complete.
    candles_to_us: BTreeMap<(u64, Source), u64>,
    /// The time of the newest trade in each region's table.
    history_to_us: BTreeMap<u64, u64>,
    tables_read_at: Duration,
    /// The last time at which each region's worker ran.
    worker_seen_at: BTreeMap<u64, Duration>,
    /// The time of the newest trade that any region has received.
    trades_to_us: u64,
}

impl Readers {
    pub fn new(world: &Arc<World>) -> Self {
        let (candles_to_us, history_to_us, tables_read_at, trades_to_us) = Default::default();
        let started_us = market::now_us(world);
        Self {
            world: world.clone(),
            started_us,
            candles_to_us,
            history_to_us,
            tables_read_at,
            worker_seen_at: BTreeMap::new(),
            trades_to_us,
        }
    }

    /// Reads from each running worker. What a dead or hung worker has served keeps ageing.
    pub async fn read(&mut self, must_read_tables: bool) {
        let (world, busiest) = (self.world.clone(), market::busiest_source());
        let reads_tables =
            must_read_tables || world.now() > self.tables_read_at + TABLE_READ_INTERVAL;
        let time_of = |id: Option<u64>| id.map(|id| market::trade(&busiest, id).at_us);
        for (id, worker) in NODES.into_iter().filter_map(|id| Some((id, world.worker(id)?))) {
            let has = |fault| world.state().signal_faults.contains(&fault);
            if has(Fault::WorkerFrozen(id)) {
                continue;
            }
            // The simulator stands in for the HTTP layer, which counts the reads.
            let outcome = if has(Fault::ReadsFail(id)) { Err("bad sector") } else { Ok(()) };
            worker.shared.read_health.record(worker.shared.platform.clock.boot(), outcome);
            self.worker_seen_at.insert(id, world.now());
            for source in market::sources() {
                if let Ok(Some(to_us)) =
                    tokio::time::timeout(READ_TIMEOUT, candles_to_us(&worker, &source)).await
                {
                    self.candles_to_us.insert((id, source), to_us);
                }
            }
            let received = time_of(worker.acknowledged_trades()[&busiest].last().map(u64::from));
            self.trades_to_us = self.trades_to_us.max(received.unwrap_or(Micros::ZERO).0);
            if reads_tables && let Ok(tables) = Reader::new(world.clone(), worker).tables() {
                let newest =
                    time_of(tables.trades.get(&busiest).and_then(|ids| ids.last()).map(u64::from));
                self.history_to_us.extend(newest.map(|at_us| (id, at_us.0)));
                self.tables_read_at = world.now();
            }
        }
    }

    pub fn oldest_candles(&self) -> Oldest {
        self.candle_ages().map(|(_, age)| age).max().unwrap_or_default()
    }

    /// Returns the oldest candles that a running worker serves.
    pub fn oldest_served_candles(&self) -> Oldest {
        let served = self.candle_ages().filter(|(id, _)| self.world.worker(*id).is_some());
        served.map(|(_, age)| age).max().unwrap_or_default()
    }

    /// Returns the longest time for which a region's readers have had no worker.
    pub fn longest_without_worker(&self) -> Oldest {
        let absences = self.worker_seen_at.iter().map(|(id, at)| {
            (self.world.now() - *at, format!("{}, which has no worker", region(*id)))
        });
        absences.max().unwrap_or_default()
    }

    fn candle_ages(&self) -> impl Iterator<Item = (u64, Oldest)> {
        self.candles_to_us.iter().map(|((id, source), to_us)| {
            (*id, (self.age(*to_us), format!("{source} in {}", region(*id))))
        })
    }

    pub fn oldest_history(&self) -> Oldest {
        let to_us = |id| self.history_to_us.get(&id).copied().unwrap_or(self.started_us);
        NODES
            .into_iter()
            .map(|id| (self.age(to_us(id)), region(id).to_owned()))
            .max()
            .unwrap_or_default()
    }

    pub fn time_without_trades(&self) -> Duration {
        self.age(self.trades_to_us)
    }

    fn age(&self, at_us: u64) -> Duration {
        Duration::from_micros(market::now_us(&self.world).saturating_sub(at_us))
    }
}

/// Returns the time up to which a worker serves a pair's candles. A claim counts only as far as the rows bear it out:
/// every pair trades in every minute, and the newest minute may not be served yet.
async fn candles_to_us(worker: &WorkerHandle, source: &Source) -> Option<u64> {
    let found = minutes::latest(
        &worker.shared,
        &worker.candles,
        source,
        Micros::ZERO..Micros::MAX,
        1,
        false,
    )
    .await
    .ok()?;
    let (row, _) = found.rows.last()?;
    Some((found.proven_to?.0 * 1000).min((row.open_us + Micros(2 * MINUTE_US)).0))
}
