//! The event log's fill level and disk health, for reports, metrics and log messages.

use super::{EventLog, Inner, lock};
use cryptorun_core::model::report::DiskState;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::segments::LogOffset;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tracing::{error, info, warn};

/// A sync that takes longer than this marks the disk as slow.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// A disk that has not completed a sync for this long hangs. Network volumes pause for several seconds when healthy.
const HUNG_SYNC: std::time::Duration = std::time::Duration::from_secs(15);

/// How full the event log is, measured by the slowest consumer's unacknowledged bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FillLevel {
    #[default]
    Ok,
    Above70,
    Above90,
    /// The size limit is reached, so appends wait.
    Full,
}

impl FillLevel {
    pub(super) fn of(waiting: u64, bytes_max: u64) -> Self {
        let percent = u128::from(waiting) * 100 / u128::from(bytes_max.max(1));
        match percent {
            0..70 => Self::Ok,
            70..90 => Self::Above70,
            90..100 => Self::Above90,
            _ => Self::Full,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventLogStatus {
    pub waiting_bytes: u64,
    pub bytes_max: u64,
    pub level: FillLevel,
    pub disk: DiskState,
    /// Whether a sync has been pending for [`HUNG_SYNC`].
    pub is_disk_hung: bool,
    /// The number of successful disk syncs since the process started.
    pub syncs: u64,
    pub end: LogOffset,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Status {
    pub disk: DiskState,
    pub syncs: u64,
    /// When the oldest pending sync was requested.
    pub sync_pending_since: Option<BootTime>,
    /// The fill level that was last written to the diagnostic log.
    pub level: FillLevel,
    /// For each consumer, the bytes that it skipped without processing them.
    pub skipped_bytes: BTreeMap<String, u64>,
}

impl EventLog {
    pub fn status(&self) -> EventLogStatus {
        let (waiting_bytes, end) = self.inner.backlog();
        let status = lock(&self.inner.status).clone();
        // A hung sync never completes, so measure how long it has been pending.
        let pending = status.sync_pending_since.map(|since| self.inner.clock.boot() - since);
        let disk = match status.disk {
            DiskState::Ok if pending > Some(SLOW_SYNC) => DiskState::Slow,
            known => known,
        };
        let bytes_max = self.inner.settings.bytes_max;
        let level = FillLevel::of(waiting_bytes, bytes_max);
        let is_disk_hung = disk == DiskState::Slow && pending > Some(HUNG_SYNC);
        EventLogStatus {
            waiting_bytes,
            bytes_max,
            level,
            disk,
            is_disk_hung,
            syncs: status.syncs,
            end,
        }
    }

    /// Returns, for each consumer, how many bytes it has skipped since the process started because it lagged too far.
    pub fn skipped_bytes(&self) -> BTreeMap<String, u64> {
        lock(&self.inner.status).skipped_bytes.clone()
    }
}

impl Inner {
    /// Records that a sync was requested, and returns the current time.
    pub(super) fn record_sync_start(&self) -> BootTime {
        let now = self.clock.boot();
        lock(&self.status).sync_pending_since.get_or_insert(now);
        now
    }

    pub(super) fn record_sync_success(&self, begun: BootTime) {
        let now = self.clock.boot();
        let state = if now - begun > SLOW_SYNC { DiskState::Slow } else { DiskState::Ok };
        let mut status = lock(&self.status);
        (status.syncs, status.sync_pending_since) = (status.syncs + 1, None);
        drop(status);
        self.set_disk_state(state, None);
    }

    pub(super) fn set_disk_state(&self, state: DiskState, error: Option<&io::Error>) {
        let before = std::mem::replace(&mut lock(&self.status).disk, state);
        if before == state {
            return;
        }
        let error = error.map(|error| error as &dyn std::error::Error);
        match state {
            DiskState::Ok => info!("the event log's disk accepts writes again"),
            DiskState::Slow => warn!("the event log's disk is slow"),
            DiskState::Full => error!(error, "no space for the event log; ingestion waits"),
            DiskState::Failed => error!(error, "the event log's disk failed"),
        }
    }

    pub(super) fn log_level_change(&self) {
        let (waiting_bytes, _) = self.backlog();
        let level = FillLevel::of(waiting_bytes, self.settings.bytes_max);
        let before = std::mem::replace(&mut lock(&self.status).level, level);
        if before == level {
            return;
        }
        let bytes_max = self.settings.bytes_max;
        // Name the slowest consumer, because it blocks deletion.
        let summary = lock(&self.summary);
        let last = summary.acknowledged.iter().min_by_key(|(_, at)| **at);
        let held_by = last.map(|(name, _)| name.as_str());
        match level {
            FillLevel::Ok => info!(waiting_bytes, bytes_max, "the event log is below 70 % again"),
            FillLevel::Above70 => {
                warn!(waiting_bytes, bytes_max, held_by, "the event log is above 70 %")
            }
            FillLevel::Above90 => {
                error!(waiting_bytes, bytes_max, held_by, "the event log is above 90 %")
            }
            FillLevel::Full => {
                error!(waiting_bytes, bytes_max, held_by, "the event log is full; ingestion waits")
            }
        }
    }
}
