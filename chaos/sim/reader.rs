//! Reads one worker's data as its users do, and compares every row with the venue's own list of trades.
//!
//! The event log is read record by record, candles through the read path of the API, and tables from the disk by their
//! Delta log, as an external tool would. The worker's own record of which trades it has is never consulted here.

pub(crate) mod served;

use crate::cluster::cold_scope;
use crate::invariants::Violation;
use crate::market::{self, MINUTE_US, PRICE_SCALE, QTY_SCALE};
use crate::worker::WorkerHandle;
use crate::world::World;
use bytes::Bytes;
use cryptorun_archive::delta::version::{DataFile, Version};
use cryptorun_archive::tables::{candles, trades};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::disk::Disk;
use cryptorun_platform::segments::LogOffset;
use cryptorun_worker::ingest::feed::FeedEvent;
use cryptorun_worker::ingest::ids::IdSet;
use cryptorun_worker::ingest::model::{Source, Symbol, Trade, VenueId};
use cryptorun_worker::storage::removed_scopes;
use cryptorun_worker::tiers::handle::{ScopeData, ScopeHandle};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

/// The number of decimal places of the values in tables, which are integers in units of 10^-18.
const TABLE_SCALE: u32 = 18;
/// How far in the future a table version may be dated. Faults put a node's clock, and with it the cluster's time, at
/// most a few hours ahead, whereas a worker's clock can jump by days.
const VERSION_AHEAD_MAX_MS: u64 = 12 * 60 * 60 * 1000;

pub(crate) type TradeIdsBySource = BTreeMap<Source, IdSet>;

/// The content of a region's tables, as a reader sees it.
#[derive(Default)]
pub(crate) struct Tables {
    pub trades: TradeIdsBySource,
    /// The highest revision of each candle and that revision's number of trades, by source and minute.
    pub candles: BTreeMap<(Source, u64), (u32, u64)>,
    /// Files that the bit-flip fault damaged and that are not repaired yet. Their rows are left out.
    pub damaged_files: Vec<PathBuf>,
    /// Whether a table was skipped because its older versions are still being copied.
    pub has_gap: bool,
}

/// The verified content of one table file.
enum FileRows {
    Trades(Vec<(Source, TradeId)>),
    Candles(Vec<candles::TableCandle>),
}

/// Reads the data of one worker process. Each method fails with the first row that differs from the venue's.
pub(crate) struct Reader {
    world: Arc<World>,
    pub worker: WorkerHandle,
    log_position: LogOffset,
    event_log_ids: TradeIdsBySource,
    files: BTreeMap<Hash, FileRows>,
}

impl Reader {
    pub fn new(world: Arc<World>, worker: WorkerHandle) -> Self {
        let (log_position, event_log_ids, files) = Default::default();
        Self { world, worker, log_position, event_log_ids, files }
    }

    /// Returns the ids of the trades in the event log.
    pub fn event_log_trades(&mut self) -> Result<TradeIdsBySource, Violation> {
        loop {
            let read = self.worker.shared.log.read(self.log_position);
            let (events, next) =
                read.map_err(|error| format!("cannot read the event log: {error}"))?;
            for event in events {
                let FeedEvent::Trade(trade, _) = event else { continue };
                if trade != market::trade(&trade.source, trade.id.0) {
                    return Err(format!(
                        "the event log has {trade:?}, which the venue never issued"
                    ));
                }
                self.event_log_ids.entry(trade.source).or_default().insert(trade.id);
            }
            if std::mem::replace(&mut self.log_position, next) == next {
                return Ok(self.event_log_ids.clone());
            }
        }
    }

    /// Returns the ids of the trades that are counted in candles, including candles that are withheld from readers.
    pub async fn candle_trades(&self) -> Result<TradeIdsBySource, Violation> {
        let (mut counted, candles) = (TradeIdsBySource::new(), &self.worker.candles);
        for source in market::sources() {
            let latest =
                candles.latest(&source, Micros::ZERO..Micros::MAX, usize::from(u16::MAX)).await;
            let rows = latest.map_err(|error| format!("cannot read candles: {error}"))?.rows;
            for row in &rows {
                let holes: IdSet = row.holes.iter().copied().collect();
                let ids = IdSet::span(row.first_trade_id, row.last_trade_id).without(&holes);
                let stored = CandleAggregates {
                    prices: [row.open, row.high, row.low, row.close].map(i128::from),
                    volume: row.volume,
                    quote_volume: row.quote_volume,
                    trades: row.trades,
                };
                let in_minute = ids.within(&trade_ids_in_minute(&source, row.open_us.0));
                if in_minute != ids
                    || stored != CandleAggregates::of(&market::trades(&source, &ids))
                {
                    return Err(format!("{row:?} is not the sum of the trades that it names"));
                }
                counted.entry(source.clone()).or_default().insert_all(&ids);
            }
        }
        Ok(counted)
    }

    /// Returns the trades in the cold scope's intact files, provided that the scope has records that no second region
    /// holds yet. The table versions in such records are stored, but are not published until they are replicated.
    pub async fn unreplicated_trades(&self) -> Result<TradeIdsBySource, Violation> {
        let mut found = Tables::default();
        let Some(ScopeHandle { sink, rows: ScopeData::Tables(replica), .. }) =
            self.worker.shared.handles.get(&cold_scope())
        else {
            return Ok(found.trades);
        };
        if sink.view().replicated_seq >= sink.view().end.seq {
            return Ok(found.trades);
        }
        let files = replica.cold.versions.run_query(|store| store.live_files(trades::TABLE)).await;
        let root = removed_scopes::scope_folder(&cold_scope()).join(trades::TABLE);
        for file in files.map_err(|error| error.to_string())?.into_iter().map(|it| it.file) {
            let bytes = self.worker.disk.read(&root.join(file.path())).ok();
            if let Some(bytes) = bytes.filter(|bytes| Hash::of(bytes) == file.hash) {
                found.add(&verified_trades(bytes.into(), file.hash)?)?;
            }
        }
        Ok(found.trades)
    }

    pub fn tables(&mut self) -> Result<Tables, Violation> {
        let mut found = Tables::default();
        for table in [trades::TABLE, candles::TABLE] {
            let files = live_files(&self.world, &self.worker, table)?;
            found.has_gap |= files.is_none();
            for (path, file) in files.unwrap_or_default() {
                let bytes = self.worker.disk.read(&path).ok();
                let Some(bytes) = bytes.filter(|bytes| Hash::of(bytes) == file.hash) else {
                    let key = (self.worker.address, path.clone());
                    if !self.world.state().damaged_files.contains(&key) {
                        let path = path.display();
                        return Err(format!("{path} is in the table, but is missing or damaged"));
                    }
                    found.damaged_files.push(path);
                    continue;
                };
                if !self.files.contains_key(&file.hash) {
                    let rows = match table {
                        trades::TABLE => verified_trades(bytes.into(), file.hash)?,
                        _ => verified_candles(&self.world, bytes.into())?,
                    };
                    self.files.insert(file.hash, rows);
                }
                found.add(&self.files[&file.hash])?;
            }
        }
        Ok(found)
    }
}

/// Returns the files of a table's newest version, with their paths on the worker's disk. Returns `None` while the Delta
/// log has a gap and continues at a checkpoint. That happens in a region that is far behind, because it publishes the
/// new versions first.
pub(crate) fn live_files(
    world: &World,
    worker: &WorkerHandle,
    table: &str,
) -> Result<Option<BTreeMap<PathBuf, DataFile>>, Violation> {
    let root = removed_scopes::scope_folder(&cold_scope()).join(table);
    let (log, mut files) = (root.join("_delta_log"), BTreeMap::new());
    let names = worker.disk.list(&log).unwrap_or_default();
    for (number, name) in (0..).zip(names.iter().filter(|name| name.ends_with(".json"))) {
        if *name != format!("{number:020}.json") {
            if names.contains(&name.replace(".json", ".checkpoint.parquet")) {
                return Ok(None);
            }
            return Err(format!("the log of {table} has {name} but lacks version {number}"));
        }
        let entry = worker.disk.read(&log.join(name)).map_err(|error| error.to_string())?;
        let version =
            Version::parse(number, &entry).map_err(|error| format!("{table}/{name}: {error}"))?;
        let ahead_ms = version.at.0.saturating_sub(market::now_us(world) / 1000);
        if ahead_ms > VERSION_AHEAD_MAX_MS {
            return Err(format!(
                "version {number} of {table} is dated {ahead_ms} ms in the future"
            ));
        }
        for file in version.replaced {
            files.remove(&root.join(file.path()));
        }
        files.extend(version.files.into_iter().map(|file| (root.join(file.path()), file)));
    }
    Ok(Some(files))
}

/// Returns the ids of the trades in the minute that starts at `open_us`.
pub(crate) fn trade_ids_in_minute(source: &Source, open_us: u64) -> IdSet {
    market::ids_within(source, open_us..open_us + MINUTE_US)
}

impl Tables {
    fn add(&mut self, rows: &FileRows) -> Result<(), Violation> {
        match rows {
            FileRows::Trades(rows) => {
                for (source, id) in rows {
                    if !self.trades.entry(source.clone()).or_default().insert(*id) {
                        return Err(format!("the table has trade {id} of {source} twice"));
                    }
                }
            }
            FileRows::Candles(rows) => {
                for row in rows {
                    let newest =
                        self.candles.entry((source_of(&row.symbol), row.open_us.0)).or_default();
                    *newest = (*newest).max((row.revision, row.trades.unwrap_or(0)));
                }
            }
        }
        Ok(())
    }
}

/// The aggregates of a candle.
#[derive(Debug, PartialEq, Eq)]
struct CandleAggregates {
    /// Open, high, low and close.
    prices: [i128; 4],
    volume: i128,
    quote_volume: i128,
    trades: u64,
}

impl CandleAggregates {
    fn of(trades: &[Trade]) -> Self {
        let prices = || trades.iter().map(|trade| i128::from(trade.price));
        let prices = [prices().next(), prices().max(), prices().min(), prices().next_back()];
        Self {
            prices: prices.map(Option::unwrap_or_default),
            volume: trades.iter().map(|trade| i128::from(trade.qty)).sum(),
            quote_volume: trades.iter().map(|trade| i128::from(trade.price * trade.qty)).sum(),
            trades: trades.len() as u64,
        }
    }

    fn in_table_units(self) -> Self {
        Self {
            prices: self.prices.map(|price| table_units(price, PRICE_SCALE)),
            volume: table_units(self.volume, QTY_SCALE),
            quote_volume: table_units(self.quote_volume, PRICE_SCALE + QTY_SCALE),
            trades: self.trades,
        }
    }
}

fn verified_trades(file: Bytes, hash: Hash) -> Result<FileRows, Violation> {
    let verify = |row: trades::TableTrade| {
        let issued = market::trade(&source_of(&row.symbol), row.id.0);
        let is_same = row.at_us == issued.at_us
            && row.price == table_units(issued.price.into(), PRICE_SCALE)
            && row.quantity == table_units(issued.qty.into(), QTY_SCALE)
            && row.taker.as_str() == issued.taker.as_str();
        match is_same {
            true => Ok((issued.source, row.id)),
            false => Err(format!("the table has {row:?}; the venue has {issued:?}")),
        }
    };
    let rows = trades::read(file, hash).map_err(|error| error.to_string())?;
    rows.into_iter().map(verify).collect::<Result<_, _>>().map(FileRows::Trades)
}

fn verified_candles(world: &World, file: Bytes) -> Result<FileRows, Violation> {
    let mut rows = Vec::new();
    candles::scan(vec![file], |row| rows.push(row)).map_err(|error| error.to_string())?;
    for row in rows.iter().filter(|row| row.complete) {
        world.tally("complete_table_candles");
        let source = source_of(&row.symbol);
        let issued = CandleAggregates::of(&market::trades(
            &source,
            &trade_ids_in_minute(&source, row.open_us.0),
        ));
        let stored = CandleAggregates {
            prices: [row.open, row.high, row.low, row.close],
            volume: row.volume,
            quote_volume: row.quote_volume.unwrap_or(0),
            trades: row.trades.unwrap_or(0),
        };
        let issued = issued.in_table_units();
        if stored != issued {
            return Err(format!("the table has {row:?} as complete; the venue has {issued:?}"));
        }
    }
    Ok(FileRows::Candles(rows))
}

fn table_units(value: i128, scale: u8) -> i128 {
    value * 10_i128.pow(TABLE_SCALE - u32::from(scale))
}

fn source_of(symbol: &Symbol) -> Source {
    Source { venue: VenueId::Kraken, symbol: symbol.clone() }
}
