//! Measures how a worker's costs grow with a cold table's history: startup, and writing the next version after hundreds
//! of thousands of versions.
//!
//! As in `worker.rs`, the measurements run in a different process from the one that wrote the table.

use super::worker::{empty_folder, grant, measure_interleaved};
use super::{AllowedGrowth, Options, Row, RowSpec, median_rows};
use crate::events::{btc_usd, trade};
use crate::host::{elapsed_ms, own_pid, resident_mib};
use crate::{BenchError, BoxError, ResultExt};
use cryptorun_archive::delta::version::{DataFile, TableSettings, Version};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::IdSpan;
use cryptorun_platform::Platform;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::net::NoPeers;
use cryptorun_platform::segments::{Owner, WriterMode};
use cryptorun_worker::replication::peers::Regions;
use cryptorun_worker::scope::tier::{EventReader as _, PendingWrite, TierWriter as _};
use cryptorun_worker::storage::event_log::{EventLog, EventLogSettings};
use cryptorun_worker::storage::fenced_log::fence::Sink;
use cryptorun_worker::storage::fenced_log::record::{BatchHeader, BatchKind, BatchRecord};
use cryptorun_worker::tiers::cold::TRADES;
use cryptorun_worker::tiers::cold::copier::Copier;
use cryptorun_worker::tiers::cold::folder::Folder;
use cryptorun_worker::tiers::cold::scope::ColdScope;
use cryptorun_worker::tiers::cold::versions::{SharedVersionStore, VersionEntry};
use cryptorun_worker::tiers::cold::writer::TableWriter;
use cryptorun_worker::tiers::sources::ScopeSources;
use cryptorun_worker::tiers::store::{self, TierStore};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Directory name of the cold scope.
pub const SCOPE_DIR: &str = "cold-global";
/// The two history lengths in days: ten weeks and two years.
const HISTORY_DAYS: [u64; 2] = [73, 730];
const VERSIONS_PER_DAY: u64 = 480;
const UNBATCHED_VERSIONS: u64 = 3 * VERSIONS_PER_DAY;
const VERSION_INTERVAL_MS: u64 = 180_000;
const COMPACTION_GROUP_SIZE: u64 = 32;
const RETENTION: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The table metrics that one measuring subprocess reports.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct TableMetrics {
    start_ms: f64,
    memory_mib: f64,
    version_ms: f64,
}

type MetricGetter = fn(&TableMetrics) -> f64;

const ROWS: [RowSpec<MetricGetter>; 3] = [
    ("a worker opens a table's versions, ms", AllowedGrowth::Constant, |it| it.start_ms),
    ("memory of a worker that has opened them, MiB", AllowedGrowth::Constant, |it| it.memory_mib),
    ("a new holder's first version, ms", AllowedGrowth::Constant, |it| it.version_ms),
];

/// Measures each selected row at both history lengths in [`HISTORY_DAYS`].
pub async fn measure_rows(options: &Options) -> Result<Vec<Row>, BenchError> {
    let wanted = options.select(&ROWS);
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    let mut folders = Vec::new();
    for days in HISTORY_DAYS {
        let folder = empty_folder(options, &format!("history-{days}"))?;
        write_table_history(&folder, days).await.context("the history")?;
        folders.push(folder);
    }
    Ok(median_rows(wanted, &measure_interleaved(&folders, options.rounds)?))
}

/// Measures opening the table in `folder` and writing one version, in the current process.
pub async fn measure_folder(folder: &Path) -> Result<TableMetrics, BoxError> {
    let begun = SystemClock.boot();
    let (sink, versions, tables) = open(folder)?;
    let start_ms = elapsed_ms(begun);
    let memory_mib = resident_mib(own_pid()).unwrap_or(f64::NAN);

    let platform = Platform::real(folder.to_owned());
    let settings = EventLogSettings::new("queue", Owner::new(1, 1));
    let (clock, disk) = (Arc::clone(&platform.clock), Arc::clone(&platform.disk));
    let event_log = EventLog::open(clock, disk, settings, Arc::new(|| WriterMode::Thread))?;
    let at_us = platform.clock.wall().0 * 1_000;
    // The trade is newer than any in the table, so each measurement writes one more version.
    event_log.append(&[trade(at_us, at_us)]).await?;
    let consumer = event_log.consumer(SCOPE_DIR)?;
    let clock = Arc::clone(&platform.clock);
    let regions =
        Regions::new(Arc::new(NoPeers), Arc::clone(&clock), BTreeMap::new(), Box::new(|_, _| {}));
    let copier = Copier::new(Arc::new(ColdScope::new(scope(), tables, versions, regions)), None);
    let sources = ScopeSources::fixed([btc_usd()].into());
    let mut writer = TableWriter::new(consumer, sources, copier, clock, None, RETENTION);

    let begun = SystemClock.boot();
    let token = Token { incarnation: 0, epoch: sink.view().highest_token.epoch + 1 };
    grant(&sink, token).await?;
    writer.begin().await?;
    writer.drain_input().await?;
    let ready = writer.drain(WallTime(0), token).await?;
    if ready.row_count != 1 {
        return Err("no version was made".into());
    }
    write(&sink, token, BatchKind::EpochStart, SystemClock.wall(), ready).await?;
    let version_ms = elapsed_ms(begun);
    sink.close().await?;
    event_log.close().await?;
    Ok(TableMetrics { start_ms, memory_mib, version_ms })
}

/// Writes `days` of table versions as a lease holder would. Each version adds one file. The files are compacted in
/// small groups, and compacted again a day later.
///
/// Each recent version, which a worker may keep in memory, gets its own log record. Older versions share one record per
/// day, so that writing the table takes only minutes.
async fn write_table_history(folder: &Path, days: u64) -> Result<(), BoxError> {
    let (sink, _, _) = open(folder)?;
    let token = Token { incarnation: 0, epoch: 1 };
    grant(&sink, token).await?;
    let begins = SystemClock.wall().0 - (days + 1) * VERSIONS_PER_DAY * VERSION_INTERVAL_MS;
    let (mut previous_hash, mut small, mut merged) = (Hash::ZERO, Vec::new(), Vec::new());
    let (mut next, all) = (0, days * VERSIONS_PER_DAY);
    while next < all {
        let (first, row_count) =
            (next, if next < all - UNBATCHED_VERSIONS { VERSIONS_PER_DAY } else { 1 });
        next += row_count;
        let mut rows = Vec::new();
        for number in first..next {
            let at = WallTime(begins + number * VERSION_INTERVAL_MS);
            let file = DataFile {
                date: at.to_string()[..10].to_owned(),
                hash: Hash::of(&number.to_le_bytes()),
                bytes: 30_000,
                rows: 1_000,
                first_us: Micros(at.0 * 1_000),
                last_us: Micros(at.0 * 1_000 + 1),
                ..DataFile::default()
            };
            let replaced = match number % VERSIONS_PER_DAY {
                0 => std::mem::take(&mut merged),
                at if at % COMPACTION_GROUP_SIZE == COMPACTION_GROUP_SIZE - 1 => {
                    merged.push(file.clone());
                    std::mem::take(&mut small)
                }
                _ => Vec::new(),
            };
            let mut ids = BTreeMap::new();
            if replaced.is_empty() {
                small.push(file.clone());
                let span = IdSpan { first: number * 1_000, last: number * 1_000 + 999 };
                ids.insert(btc_usd().to_string(), vec![span]);
            }
            let settings = TableSettings { created: at, retention_s: RETENTION.as_secs() };
            let settings = Some(settings).filter(|_| number == 0);
            let files = vec![file];
            let version = Version {
                note: Default::default(),
                disowned: Default::default(),
                clock_offset_ms: None,
                number,
                at,
                token,
                previous_hash,
                settings,
                files,
                replaced,
                ids,
            };
            let entry = VersionEntry::new(TRADES, version);
            previous_hash = entry.head();
            rows.extend(entry.encode());
        }
        let row_count = u32::try_from(row_count).unwrap_or(u32::MAX);
        let kind = if first == 0 { BatchKind::EpochStart } else { BatchKind::Data };
        // Log retention depends on each record's timestamp.
        let at = WallTime(begins + next * VERSION_INTERVAL_MS);
        write(&sink, token, kind, at, PendingWrite { rows, row_count, ..PendingWrite::default() })
            .await?;
    }
    Ok(sink.close().await?)
}

fn open(folder: &Path) -> Result<(Sink, SharedVersionStore, Arc<Folder>), BoxError> {
    let platform = Platform::real(folder.to_owned());
    let region = RegionName::from("us-east-1");
    match store::open(&platform, folder, None, &scope(), &region, Owner::new(1, 1))? {
        (sink, TierStore::Tables(versions, tables)) => Ok((sink, versions, tables)),
        _ => Err("the scope has no tables".into()),
    }
}

fn scope() -> ScopeId {
    ScopeId::new(Tier::Cold, "global")
}

async fn write(
    sink: &Sink,
    token: Token,
    kind: BatchKind,
    at: WallTime,
    ready: PendingWrite,
) -> Result<(), BoxError> {
    let make = move |prev: Position| {
        let (opened_at, sealed_at, watermark, rows) = (at, at, ready.watermark, ready.row_count);
        let header = BatchHeader { token, prev, kind, opened_at, sealed_at, watermark, rows };
        BatchRecord { header, proofs: Vec::new(), rows: ready.rows }
    };
    sink.write(token, make, Arc::new(|| true)).await?;
    Ok(())
}
