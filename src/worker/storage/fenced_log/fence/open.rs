//! Opens a sink: its log, its forks and its store, in whatever state a crash or a damaged disk left them.

use super::catch_up::catch_up;
use super::{GateState, Inner, RecordValidator, Sink, SinkView, stored_proofs};
use crate::storage::fenced_log::fork::ForkStore;
use crate::storage::fenced_log::journal::{JournalEntry, Timestamp};
use crate::storage::fenced_log::log::{FILLER, LogError, RecordLog};
use crate::storage::fenced_log::start::LogStart;
use crate::storage::fenced_log::store::{Store, StoreError};
use crate::storage::findings::StoredPart;
use crate::supervisor::TaskHealth;
use cryptorun_core::model::report::Fork;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::Fate;
use cryptorun_platform::disk::Disk;
use cryptorun_platform::segments::{self, Owner, SegmentedLog, Settings, WriterMode};
use cryptorun_platform::{Platform, lock};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use tokio::sync::watch;

#[derive(Debug, thiserror::Error)]
pub enum SinkOpenError {
    #[error("cannot open the log of {scope}: {source}")]
    Log { scope: ScopeId, source: LogError },
    #[error("cannot open the store of {scope}: {source}")]
    Store { scope: ScopeId, source: StoreError },
    #[error("cannot open the forks of {scope}: {source}")]
    Forks { scope: ScopeId, source: io::Error },
}

/// The folder, store and settings of a sink.
pub struct SinkConfig<'a> {
    /// The sink's folder, relative to the platform's disk.
    pub dir: &'a Path,
    /// The tier's store, which applies every record in order.
    pub store: Arc<Mutex<dyn Store>>,
    pub validate_record: RecordValidator,
    pub owner: Owner,
    pub segment_bytes: u64,
}

/// Restores the journal entries of forks after a crash. A fork's file is written before its journal entry, so a crash
/// can lose only the entry.
fn restore_fork_journal_entries(log: &RecordLog, forks: &ForkStore, at: Timestamp) {
    for Fork { token, from_seq, to_seq, rows, .. } in forks.list() {
        if !log.with_journal(|journal| journal.has_forked(token, from_seq, to_seq)) {
            let fate = Fate::Forked;
            log.add_journal_entry(JournalEntry { token, fate, from_seq, to_seq, rows, at });
        }
    }
}

/// Opens the log, repairing damaged segments and restoring their records from the store.
fn open_log(
    disk: &Arc<dyn Disk>,
    config: &SinkConfig<'_>,
    start: &Path,
    driver: WriterMode,
) -> Result<RecordLog, LogError> {
    let settings = Settings { segment_bytes: config.segment_bytes, ..Settings::new(config.owner) };
    let (dir, store) = (config.dir.join("log"), lock(&config.store));
    let found = |cause: String| store.findings().found(StoredPart::BatchLog, cause);
    let start = match LogStart::read(disk.as_ref(), start) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            found(error.to_string());
            None
        }
        read => Some(read.map_err(LogError::Start)?),
    };
    let bytes_max = usize::try_from(2 * config.segment_bytes).unwrap_or(usize::MAX);
    let stored = |after| store.records(after, store.position().seq, 1).unwrap_or_default();
    let log = loop {
        let open = |visit: &mut dyn FnMut(_)| {
            SegmentedLog::open_with(Arc::clone(disk), &dir, settings.clone(), driver.clone(), visit)
        };
        match RecordLog::open(start.clone(), bytes_max, &stored, open) {
            Err(LogError::Open(error)) => {
                let repaired =
                    segments::repair_closed_log(disk.as_ref(), &dir, &settings, FILLER, error)?;
                repaired.iter().for_each(|repaired| found(repaired.to_string()));
            }
            opened => break opened?,
        }
    };
    if log.was_incomplete() {
        found(format!("{} lacks entries", disk.display_path(&dir).display()));
    }
    Ok(log)
}

impl Sink {
    /// Opens or creates a sink; replays what the store lacks. Damage is left to `scope/scrubber.rs` to repair.
    pub fn open(
        platform: &Platform,
        config: SinkConfig<'_>,
        scope: &ScopeId,
        region: &RegionName,
        driver: WriterMode,
    ) -> Result<Self, SinkOpenError> {
        let (start, findings) = (config.dir.join("log.start"), lock(&config.store).findings());
        let was_set_aside = findings.damage(StoredPart::Store).is_some();
        let log = open_log(&platform.disk, &config, &start, driver)
            .map_err(|source| SinkOpenError::Log { scope: scope.clone(), source })?;
        let forks =
            ForkStore::open(&*platform.disk, &config.dir.join("forks"), scope, region, &findings)
                .map_err(|source| SinkOpenError::Forks { scope: scope.clone(), source })?;
        let at = Timestamp { wall: platform.clock.wall(), boot_ns: platform.clock.boot().0 };
        restore_fork_journal_entries(&log, &forks, at);
        let SinkConfig { store, validate_record, .. } = config;
        let stored = {
            let mut store = lock(&store);
            // After catching up, discard any rows that remain from an interrupted copy of another region's rows,
            // because the log does not continue from them.
            catch_up(&mut *store, &log).and_then(|()| Ok(store.install_or_discard_staged(false)?))
        };
        if stored.is_ok() && was_set_aside {
            findings.record_repair(StoredPart::Store, "rebuilt from the log");
        }
        let rejected_writes = log.with_journal(|journal| {
            journal.ranges().iter().filter(|r| r.fate == Fate::Fenced).count() as u64
        });
        let view = SinkView {
            end: log.end(),
            last_header: log.last(),
            proofs: stored_proofs(&*lock(&store)),
            rows: log.rows(),
            highest_token: log.highest_token(),
            rejected_writes,
            forks: forks.list(),
            ..SinkView::default()
        };
        let inner = Inner {
            scope: scope.clone(),
            region: region.clone(),
            platform: platform.clone(),
            log: Arc::new(log),
            log_dir: config.dir.join("log"),
            store,
            validate_record,
            gate: tokio::sync::Mutex::new(GateState {
                forks: Arc::new(forks.into()),
                late_record: None,
            }),
            view: watch::Sender::new(view),
            store_error: Mutex::default(),
            start_path: tokio::sync::Mutex::new(start),
            findings,
            tasks: TaskHealth::new(platform.disk.display_path(config.dir).display()),
            count_fork_rows: OnceLock::new(),
        };
        drop(inner.record_store_result(stored));
        Ok(Self(Arc::new(inner)))
    }
}
