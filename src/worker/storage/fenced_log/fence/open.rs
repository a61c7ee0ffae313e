//! Opens a sink: its log, its forks and its store, in whatever state a crash or a damaged disk left them.

use super::catch_up::catch_up;
use super::{Guarded, Inner, RecordValidator, Sink, SinkView, proofs_in};
use crate::lock;
use crate::storage::fenced_log::fork::Forks;
use crate::storage::fenced_log::journal::{JournalEntry, Timestamp};
use crate::storage::fenced_log::log::{FILLER, LogError, RecordLog};
use crate::storage::fenced_log::start::LogStart;
use crate::storage::fenced_log::store::{Store, StoreError};
use crate::storage::findings::StoredPart;
use cryptorun_core::model::report::Fork;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::Fate;
use cryptorun_platform::Platform;
use cryptorun_platform::disk::Disk;
use cryptorun_platform::segments::{self, Driver, Log, Owner, Settings};
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use tokio::sync::watch;

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot open the log of {scope}: {source}")]
    Log { scope: ScopeId, source: LogError },
    #[error("cannot open the store of {scope}: {source}")]
    Store { scope: ScopeId, source: StoreError },
    #[error("cannot open the forks of {scope}: {source}")]
    Forks { scope: ScopeId, source: io::Error },
}

/// The folder, store and settings of a sink.
pub struct SinkLocation<'a> {
    /// Relative to the platform's disk.
    pub dir: &'a Path,
    /// Receives every record, in order.
    pub store: Arc<Mutex<dyn Store>>,
    pub check: RecordValidator,
    pub owner: Owner,
    pub segment_bytes: u64,
}

/// Restores journal entries that a crash lost: a fork reaches the disk before its entry.
fn note_forks_again(log: &RecordLog, forks: &Forks, at: Timestamp) {
    for Fork { token, from_seq, to_seq, rows, .. } in forks.list() {
        if !log.with_journal(|journal| journal.has_forked(token, from_seq, to_seq)) {
            log.note(JournalEntry { token, fate: Fate::Forked, from_seq, to_seq, rows, at });
        }
    }
}

/// Opens the log, repairing damaged segments and restoring their records from the store.
fn open_log(
    disk: &Arc<dyn Disk>,
    place: &SinkLocation<'_>,
    start: &Path,
    driver: Driver,
) -> Result<RecordLog, LogError> {
    let settings = Settings { segment_bytes: place.segment_bytes, ..Settings::new(place.owner) };
    let (dir, store) = (place.dir.join("log"), lock(&place.store));
    let found = |cause: String| store.findings().found(StoredPart::BatchLog, cause);
    let start = match LogStart::read(disk.as_ref(), start) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            found(error.to_string());
            None
        }
        read => Some(read.map_err(LogError::Start)?),
    };
    let bytes_max = usize::try_from(2 * place.segment_bytes).unwrap_or(usize::MAX);
    let stored = |after| store.records(after, store.position().seq, 1).unwrap_or_default();
    let log = loop {
        let open = |visit: &mut dyn FnMut(_)| {
            Log::open_with(Arc::clone(disk), &dir, settings.clone(), driver.clone(), visit)
        };
        match RecordLog::open(start.clone(), bytes_max, &stored, open) {
            Err(LogError::Open(error)) => {
                let mended = segments::mend_closed(disk.as_ref(), &dir, &settings, FILLER, error)?;
                mended.iter().for_each(|mended| found(mended.to_string()));
            }
            opened => break opened?,
        }
    };
    if log.was_incomplete() {
        found(format!("{} lacks entries", disk.show(&dir).display()));
    }
    Ok(log)
}

impl Sink {
    /// Opens or creates a sink; replays what the store lacks. Damage is left to `scope/scrubber.rs` to repair.
    pub fn open(
        platform: &Platform,
        place: SinkLocation<'_>,
        scope: &ScopeId,
        region: &RegionName,
        driver: Driver,
    ) -> Result<Self, OpenError> {
        let (start, findings) = (place.dir.join("log.start"), lock(&place.store).findings());
        let was_set_aside = findings.damage(StoredPart::Store).is_some();
        let log = open_log(&platform.disk, &place, &start, driver)
            .map_err(|source| OpenError::Log { scope: scope.clone(), source })?;
        let forks =
            Forks::open(platform.disk.as_ref(), &place.dir.join("forks"), scope, region, &findings)
                .map_err(|source| OpenError::Forks { scope: scope.clone(), source })?;
        let at = Timestamp { wall: platform.clock.wall(), boot_ns: platform.clock.boot().0 };
        note_forks_again(&log, &forks, at);
        let SinkLocation { store, check, .. } = place;
        let stored = {
            let mut store = lock(&store);
            // Discard any rows that are still staged after catching up: the log does not continue from them.
            catch_up(&mut *store, &log).and_then(|()| Ok(store.take_staged(false)?))
        };
        if stored.is_ok() && was_set_aside {
            findings.repaired(StoredPart::Store, "rebuilt from the log");
        }
        let fenced = log.with_journal(|journal| {
            journal.ranges().iter().filter(|r| r.fate == Fate::Fenced).count() as u64
        });
        let view = SinkView {
            end: log.end(),
            last: log.last(),
            proofs: proofs_in(&*lock(&store)),
            rows: log.rows(),
            highest: log.fence(),
            fenced,
            forks: forks.list(),
            ..SinkView::default()
        };
        let inner = Inner {
            scope: scope.clone(),
            region: region.clone(),
            platform: platform.clone(),
            log: Arc::new(log),
            log_dir: place.dir.join("log"),
            store,
            check,
            gate: tokio::sync::Mutex::new(Guarded { forks, unseen: None }),
            view: watch::Sender::new(view),
            behind: Mutex::default(),
            start: tokio::sync::Mutex::new(start),
            may_shorten: AtomicBool::new(false),
            findings,
            count_fork_rows: OnceLock::new(),
        };
        drop(inner.note_stored(stored));
        Ok(Self(Arc::new(inner)))
    }
}
