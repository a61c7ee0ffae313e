//! Invariant: data that a worker serves as complete equals the venue's own list of trades. If a worker reports that its
//! data is complete up to some time, no trade before that time is missing. After all faults have ended, every region
//! has every trade that any region or the venue still has, from the first trade that any region received, and serves
//! that data as complete.
//!
//! Unlike the other invariants, this one polls: [`watch`] samples each worker during the faults, and
//! [`wait_for_complete_data`] waits for all workers to catch up.

use crate::cluster::{cold_scope, warm_scope};
use crate::invariants::Violation;
use crate::market::{self, MINUTE_US};
use crate::reader::served::ServedCompleteness;
use crate::reader::{Reader, Tables, TradeIdsBySource, trade_ids_in_minute};
use crate::worker::WorkerHandle;
use crate::world::World;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::{CoverageState, IdSpan, SourceCoverage};
use cryptorun_worker::ingest::ids::IdSet;
use cryptorun_worker::ingest::model::{IdRange, Source};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// For how many samples in a row a worker may claim trades that are not in its table files yet. This lag arises because
/// a table version is committed before its log entry is written, and a failed write is repeated only at the next scan.
const TABLE_SAMPLES_BEHIND_MAX: u32 = 8;
/// The time allowed for repairing missing trades. It covers a repair's longest backoff, plus the responses that the
/// repair needs before it declares a trade lost.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(240);

/// Samples a worker until it dies, and records a violation if the worker claims to have trades that it does not have.
pub(crate) async fn watch(world: Arc<World>, worker: WorkerHandle) {
    let mut reader = Reader::new(world.clone(), worker);
    let mut samples_behind = 0;
    let reason = loop {
        sleep(SAMPLE_INTERVAL).await;
        let sample = match Sample::take(&mut reader).await {
            Ok(sample) => sample,
            Err(reason) => break reason,
        };
        match sample.find_overstated_coverage() {
            None => samples_behind = 0,
            Some((Tier::Cold, _)) if samples_behind < TABLE_SAMPLES_BEHIND_MAX => {
                samples_behind += 1
            }
            Some((_, reason)) => break reason,
        }
    };
    world.record_violation(format!("data_complete: {}: {reason}", reader.worker.address));
}

/// Waits until every region has all trades up to the present that are still available anywhere.
pub(crate) async fn wait_for_complete_data(world: &Arc<World>) {
    let (until_us, deadline) = (market::now_us(world), world.now() + REPAIR_TIMEOUT);
    let workers: Vec<WorkerHandle> = world.state().workers.values().cloned().collect();
    let mut readers: Vec<Reader> =
        workers.into_iter().map(|it| Reader::new(world.clone(), it)).collect();
    while !world.has_violation() {
        sleep(SAMPLE_INTERVAL).await;
        match find_missing_data(world, &mut readers, until_us).await {
            Ok(None) => return,
            Ok(Some(_)) if world.now() < deadline => {}
            Ok(Some(reason)) => world.record_violation(format!(
                "data_repaired: {REPAIR_TIMEOUT:?} after healing, {reason}"
            )),
            Err(reason) => world.record_violation(format!("data_complete: {reason}")),
        }
    }
}

async fn find_missing_data(
    world: &World,
    readers: &mut [Reader],
    until_us: u64,
) -> Result<Option<String>, Violation> {
    let mut samples = BTreeMap::new();
    for reader in readers {
        let sample = Sample::take(reader).await;
        let address = reader.worker.address;
        samples.insert(address, sample.map_err(|reason| format!("{address}: {reason}"))?);
    }
    for source in market::sources() {
        let mut available = IdSet::new();
        for ids in samples.values().filter_map(|it| it.event_log_trades.get(&source)) {
            available.insert_all(ids);
        }
        let Some(first) = available.first() else {
            return Ok(Some(format!("no region has a trade of {source}")));
        };
        available.insert_all(&world.state().venue.listed_ids(&source, until_us));
        let expected = available
            .within(&IdSet::span(first, TradeId(market::last_id(&source, until_us).max(first.0))));
        for (end, sample) in &samples {
            if let Some(lack) = sample.describe_missing(&source, &expected, until_us) {
                return Ok(Some(format!("{end}: {source}: {lack}")));
            }
        }
    }
    if samples.values().flat_map(|it| &it.coverage).any(|(_, row)| !row.lost.is_empty()) {
        world.tally("trades_lost");
    }
    Ok(None)
}

/// A snapshot of the trades that one worker stores, and of the trades that it claims to have.
struct Sample {
    coverage: Vec<(Source, SourceCoverage)>,
    event_log_trades: TradeIdsBySource,
    candle_trades: TradeIdsBySource,
    tables: Tables,
    unreplicated_trades: TradeIdsBySource,
    served_completeness: BTreeMap<Source, ServedCompleteness>,
}

impl Sample {
    /// Samples the worker atomically: the simulator runs blocking work in place, so no other task runs between these
    /// reads.
    async fn take(reader: &mut Reader) -> Result<Self, Violation> {
        let coverage = reader.worker.shared.coverage.report().await;
        let (event_log_trades, candle_trades) =
            (reader.event_log_trades()?, reader.candle_trades().await?);
        Ok(Self {
            served_completeness: reader
                .check_served_completeness(&candle_trades, &event_log_trades)
                .await?,
            coverage: coverage.map_err(|error| format!("cannot report coverage: {error}"))?,
            event_log_trades,
            candle_trades,
            tables: reader.tables()?,
            unreplicated_trades: reader.unreplicated_trades().await?,
        })
    }

    /// Returns those trade ids in `ids` that the worker does not store for `scope`.
    fn missing_ids(&self, scope: &ScopeId, source: &Source, ids: &IdSet) -> IdSet {
        let held = match scope.tier {
            Tier::Hot => &self.event_log_trades,
            Tier::Warm => &self.candle_trades,
            Tier::Cold => &self.tables.trades,
            Tier::App => return IdSet::new(),
        };
        held.get(source).map_or_else(|| ids.clone(), |held| ids.without(held))
    }

    /// Describes the first row of the worker's coverage report that claims trades which a reader cannot find.
    fn find_overstated_coverage(&self) -> Option<(Tier, String)> {
        let span = |ids: IdSpan| IdSet::span(TradeId(ids.first), TradeId(ids.last));
        let overstates = |(source, row): &(Source, SourceCoverage)| {
            let mut claimed = span(row.expected?);
            if !matches!(row.state, CoverageState::Complete | CoverageState::Quiet) {
                let declared = row.holes.iter().chain(&row.lost);
                declared.for_each(|missing| claimed = claimed.without(&span(missing.ids)));
            }
            if let (Tier::Cold, Some(stored)) =
                (row.scope.tier, self.unreplicated_trades.get(source))
            {
                claimed = claimed.without(stored);
            }
            let absent = self.missing_ids(&row.scope, source, &claimed);
            // Tolerate missing table rows while files are damaged: the worker does not know of a flipped bit until its
            // background scrub reads the file.
            let is_partial = self.tables.has_gap || !self.tables.damaged_files.is_empty();
            let is_excused = row.scope.tier == Tier::Cold && is_partial;
            (!absent.is_empty() && !is_excused)
                .then(|| (row.scope.tier, format!("a reader does not find {absent:?} of {row:?}")))
        };
        self.coverage.iter().filter_map(overstates).min()
    }

    /// Describes the first way in which the worker still lacks a source's `expected` trades.
    fn describe_missing(&self, source: &Source, expected: &IdSet, until_us: u64) -> Option<String> {
        if let Some(path) = self.tables.damaged_files.first() {
            return Some(format!("{} is not repaired", path.display()));
        }
        for scope in [ScopeId::new(Tier::Hot, "log"), warm_scope(), cold_scope()] {
            let absent = self.missing_ids(&scope, source, expected);
            if !absent.is_empty() {
                return Some(format!("the {} tier lacks {absent:?}", scope.tier));
            }
        }
        let first_us = market::trade(source, expected.first()?.0).at_us;
        for open_us in
            (first_us.0 / MINUTE_US..until_us / MINUTE_US).map(|minute| minute * MINUTE_US)
        {
            let wanted = expected.within(&trade_ids_in_minute(source, open_us)).count();
            let (_, stored) =
                self.tables.candles.get(&(source.clone(), open_us)).copied().unwrap_or_default();
            if stored < wanted {
                return Some(format!(
                    "the table's candle at {open_us} has {stored} of {wanted} trades"
                ));
            }
        }
        let ServedCompleteness { complete_up_to, incomplete_minutes_us } =
            self.served_completeness.get(source)?;
        if complete_up_to.is_none_or(|at| at.0 * 1000 < until_us) {
            return Some(format!("its candles are proven only to {complete_up_to:?}"));
        }
        let is_provable = |open_us: u64| {
            let ids = trade_ids_in_minute(source, open_us);
            let around = IdRange {
                first: ids.first().unwrap_or(TradeId::ZERO).saturating_sub(1),
                last: ids.last().unwrap_or(TradeId::ZERO) + 1,
            };
            expected.contains_all(around)
        };
        if let Some(open_us) = incomplete_minutes_us.iter().find(|open_us| is_provable(**open_us)) {
            return Some(format!("the candle at {open_us} has every trade and is not complete"));
        }
        let is_open = |row: &SourceCoverage| {
            matches!(row.state, CoverageState::Repairing | CoverageState::Unknown)
        };
        let open = self.coverage.iter().find(|(of, row)| of == source && is_open(row));
        open.map(|(_, row)| format!("coverage is {row:?}"))
    }
}
