//! The event log: stores venue events durably before they are processed.
//!
//! The feed appends. Each scope fed from the log has a consumer, which reads at its own pace and acknowledges its
//! progress. A segment is deleted once all consumers have acknowledged it and it is a day old, or earlier if space is
//! short. Consumers always read from the log, so restarts, takeovers and normal operation share one code path.
//!
//! Invariants:
//! 1. A consumer can read an event only once it is durable, and then until it acknowledges the event, despite any
//!    crash.
//! 2. Once `append` has returned, an event is stored at least once. A crash or a full disk may duplicate it; consumers
//!    deduplicate trades by id.
//! 3. No event is dropped for a consumer that keeps up. At the size limit or on a full disk, `append` waits and the
//!    feed stops reading its socket; the missed trades form an id gap that is fetched later. A consumer that lags by
//!    more than half the limit does not block those that keep up: when the limit is reached, it skips ahead to the
//!    newest half, and `coverage` shows the skipped trades as a hole in its scope.
//!
//! Damage is the exception to 1 and 2: the lost trades are fetched and appended again (`event_log/damage.rs`). On a
//! full disk, the log reports the condition and waits. Any other I/O error is fatal.

mod codec;
mod consumer;
mod damage;
mod grouping;
mod retention;
mod segments;
mod status;
mod summary;
mod tail;
#[cfg(test)]
mod tests;
mod unconfirmed;

use crate::supervisor::TaskHealth;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::{boxed, lock};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cryptorun_core::model::report::DiskState;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::disk::{Disk, is_full};
use cryptorun_platform::segments::{
    LogOffset, Owner, Replay, SegmentOpenError, SegmentReadError, SegmentRecord, SegmentStartHook,
    SegmentedLog, Settings, WriterMode, repair_closed_log,
};
use tokio::sync::Notify;

pub use self::codec::EventCodecError;
pub use self::consumer::Consumer;
pub use self::grouping::{FeedObserver, GROUP_INTERVAL, PromptSyncs, append_feed};
use self::segments::SegmentStarts;
use self::status::Status;
pub use self::status::{EventLogStatus, FillLevel};
use self::summary::LogSummary;
pub use self::tail::{LoggedTrade, TradePage, TradeTail};
use crate::ingest::feed::FeedEvent;
use crate::ingest::model::{Source, Trade, VenueId};
use crate::ingest::sequence::{ResumePoint, ResumePoints};
use crate::storage::findings::{Findings, StoredPart};

/// Default size limit: holds hours of data for all supported markets, and fits on any realistic disk.
pub const BYTES_MAX: u64 = 8 << 30;

/// The size of a segment file. It is small relative to the size limit, so that acknowledged events can be deleted soon.
pub const SEGMENT_BYTES: u64 = 16 << 20;

/// How long fully acknowledged events are retained, for readers and for regions that were offline. They never occupy
/// more than half of the size limit.
pub const DEFAULT_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

/// Interval between attempts to reopen the log on a full disk.
const FULL_DISK_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Chunk size for sequential reads.
const READ_CHUNK_BYTES: usize = 1 << 20;

/// The maximum number of events per sync.
const BATCH_EVENTS_MAX: usize = 1_024;

#[derive(Clone)]
pub struct EventLogSettings {
    pub dir: PathBuf,
    pub owner: Owner,
    pub bytes_max: u64,
    pub segment_bytes: u64,
    pub retention: Duration,
}

impl EventLogSettings {
    pub fn new(dir: impl Into<PathBuf>, owner: Owner) -> Self {
        Self {
            dir: dir.into(),
            owner,
            bytes_max: BYTES_MAX,
            segment_bytes: SEGMENT_BYTES,
            retention: DEFAULT_RETENTION,
        }
    }
}

/// Chooses how the log's writer runs (thread or task), each time the log is opened.
pub type MakeWriterMode = Arc<dyn Fn() -> WriterMode + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum EventLogError {
    #[error("cannot open the event log")]
    Open(#[from] SegmentOpenError),
    #[error("the event log has an undecodable record at segment {} offset {}", at.segment, at.offset)]
    Record { at: LogOffset, source: EventCodecError },
    #[error("cannot read the event log")]
    Read(#[from] SegmentReadError),
    #[error("the event log's disk failed; the process must stop")]
    Failed(#[source] io::Error),
    #[error("the event log has deleted the requested events")]
    SegmentDeleted,
    #[error("the event log is closed")]
    Closed,
    #[error("a consumer's name is 1 to 255 bytes long")]
    InvalidConsumerName,
}

/// A handle to the event log. Clones share the same log.
#[derive(Clone)]
pub struct EventLog {
    inner: Arc<Inner>,
}

struct Inner {
    clock: Arc<dyn Clock>,
    disk: Arc<dyn Disk>,
    settings: EventLogSettings,
    make_writer_mode: MakeWriterMode,
    log: Mutex<SegmentedLog>,
    summary: Arc<Mutex<LogSummary>>,
    segment_starts: Mutex<SegmentStarts>,
    status: Mutex<Status>,
    /// Notified when there are new events to read.
    events_appended: Notify,
    /// Notified when space may have been freed.
    space_freed: Notify,
    /// While segments are being deleted, the oldest one that will remain.
    deleting_below: Mutex<Option<u64>>,
    findings: Findings,
    tasks: TaskHealth,
    /// Set if damage to the log may have destroyed trades that `coverage.json` still lists as received.
    has_lost_events: AtomicBool,
    /// Each [`PromptSyncs`] holds a reference.
    live_readers: Arc<()>,
    /// Whether events were synced since the last call of [`EventLog::probe_disk`].
    has_synced_events: AtomicBool,
}

/// An event, with the position to acknowledge once it and all earlier events are processed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedEvent {
    pub event: FeedEvent,
    pub next_offset: LogOffset,
}

impl EventLog {
    /// Opens or creates the event log. Blocks.
    pub fn open(
        clock: Arc<dyn Clock>,
        disk: Arc<dyn Disk>,
        settings: EventLogSettings,
        make_writer_mode: MakeWriterMode,
    ) -> Result<Self, EventLogError> {
        let summary = Arc::new(Mutex::new(LogSummary::default()));
        let mut recovered = LogSummary::default();
        let (mut damage, mut starts, findings) =
            (None, SegmentStarts::default(), Findings::default());
        let visit = |record: SegmentRecord| match recovered.apply_record(&record) {
            Ok(()) if record.kind == codec::SUMMARY => {
                starts.record_start(record.at.segment, &recovered.resume_points);
            }
            Ok(()) => {}
            Err(source) => {
                damage.get_or_insert(EventLogError::Record { at: record.at, source });
            }
        };
        let log = open_log(&disk, &settings, &make_writer_mode, &summary, &findings, visit)?;
        // A leftover `.damaged` file also counts, because an earlier process may have stopped before it worked out
        // which trades were lost.
        let names = disk.list(&settings.dir).unwrap_or_default();
        let has_lost_events = names.iter().any(|name| name.ends_with(".damaged"))
            || findings.damage(StoredPart::EventLog).is_some();
        if let Some(error) = damage {
            return Err(error);
        }
        recovered.skip_deleted(log.first_segment());
        *lock(&summary) = recovered;
        let inner = Inner {
            tasks: TaskHealth::new(disk.display_path(&settings.dir).display()),
            clock,
            disk,
            settings,
            make_writer_mode,
            log: Mutex::new(log),
            summary,
            segment_starts: Mutex::new(starts),
            status: Mutex::default(),
            events_appended: Notify::new(),
            space_freed: Notify::new(),
            deleting_below: Mutex::default(),
            findings,
            has_lost_events: AtomicBool::new(has_lost_events),
            live_readers: Arc::default(),
            has_synced_events: AtomicBool::new(false),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Returns, for every source that the log has ever seen, the point at which its feed should resume.
    pub fn all_resume_points(&self) -> BTreeMap<Source, ResumePoint> {
        lock(&self.inner.summary).resume_points.clone()
    }

    /// Calls `on_event` for each event in the two newest segments. Two are read because the newest may be almost empty.
    /// Blocks.
    pub fn for_each_recent_event(
        &self,
        mut on_event: impl FnMut(FeedEvent),
    ) -> Result<(), EventLogError> {
        let log = self.inner.log();
        let segment = log.end().segment.saturating_sub(1).max(self.first_segment());
        let mut at = LogOffset { segment, offset: 0 };
        loop {
            let (events, next) = self.read(at)?;
            if next == at {
                return Ok(());
            }
            at = next;
            events.into_iter().for_each(&mut on_event);
        }
    }

    /// Returns the offset from which to read a source's trades from `id` onward, as far as they are retained.
    pub fn start_offset_for(&self, source: &Source, id: TradeId) -> LogOffset {
        let segment = lock(&self.inner.segment_starts).start_segment_for(source, id);
        LogOffset { segment: segment.max(self.first_segment()), offset: 0 }
    }

    /// Returns the number of the oldest segment that is kept.
    pub fn first_segment(&self) -> u64 {
        let deleting_below = lock(&self.inner.deleting_below).unwrap_or_default();
        self.inner.log().first_segment().max(deleting_below)
    }

    /// Returns, for each source, a trade id such that the log has not deleted any later trade. The map is empty if no
    /// segment was ever deleted. Blocks.
    pub fn retained_after_ids(&self) -> Result<BTreeMap<Source, TradeId>, EventLogError> {
        let (log, first) = (self.inner.log(), self.first_segment());
        if first == 0 {
            return Ok(BTreeMap::new()); // Nothing was ever deleted.
        }
        // The summary at the start of a segment may omit the last batch before it. Use the summary of the second-oldest
        // segment, because a batch omitted there is still stored in the oldest.
        let segment = (first + 1).min(log.current_segment());
        let at = LogOffset { segment, offset: 0 };
        let mut before = LogSummary::default();
        for record in self.inner.read(at, 1)? {
            before.apply_record(&record).map_err(|source| EventLogError::Record { at, source })?;
        }
        Ok(before
            .resume_points
            .into_iter()
            .map(|(source, resume)| (source, resume.last.id))
            .collect())
    }

    /// Reads a chunk of events from `from`, regardless of acknowledgements. Also returns the next offset, which equals
    /// `from` at the end of the log. Blocks.
    pub fn read(&self, from: LogOffset) -> Result<(Vec<FeedEvent>, LogOffset), EventLogError> {
        let records = self.inner.read(from, READ_CHUNK_BYTES)?;
        let next = records.last().map_or(from, |last| last.next);
        let mut events = Vec::with_capacity(records.len());
        for record in &records {
            events.extend(decode_event(record)?);
        }
        Ok((events, next))
    }

    /// Returns the highest id of a source's durable trades.
    pub fn last_durable_id(&self, source: &Source) -> Option<TradeId> {
        lock(&self.inner.summary).resume_points.get(source).map(|it| it.last.id)
    }

    /// Returns the resume point of each of a venue's symbols that the log has ever seen.
    pub fn resume_points(&self, venue: VenueId) -> ResumePoints {
        let summary = lock(&self.inner.summary);
        let of_venue = summary.resume_points.iter().filter(|(source, _)| source.venue == venue);
        of_venue.map(|(source, resume)| (source.symbol.clone(), resume.clone())).collect()
    }

    /// Appends events durably, waiting while there is no space. Returns their encoded size in bytes.
    #[boxed]
    pub async fn append(&self, events: &[FeedEvent]) -> Result<u64, EventLogError> {
        let mut stored = 0;
        for batch in events.chunks(BATCH_EVENTS_MAX) {
            self.wait_below_size_limit().await;
            loop {
                self.wait_for_disk_space().await;
                let begun = self.inner.record_sync_start();
                match self.append_reporting_full_disk(batch).await {
                    Ok(bytes) => {
                        self.inner.record_sync_success(begun);
                        self.inner.has_synced_events.store(bytes > 0, Ordering::Relaxed);
                        stored += bytes;
                        break;
                    }
                    Err(error) if is_full(&error) => {
                        self.inner.set_disk_state(DiskState::Full, Some(&error));
                        self.reopen().await?;
                    }
                    Err(error) => {
                        self.inner.set_disk_state(DiskState::Failed, Some(&error));
                        return Err(EventLogError::Failed(error));
                    }
                }
            }
            let segment = self.inner.log().current_segment();
            let mut summary = lock(&self.inner.summary);
            lock(&self.inner.segment_starts).record_start(segment, &summary.resume_points);
            batch.iter().for_each(|event| summary.apply_event(event));
            drop(summary);
            self.inner.events_appended.notify_waiters();
            self.inner.log_level_change();
        }
        Ok(stored)
    }

    /// Checks that the disk accepts writes by syncing a small record, unless events were synced since the last call.
    /// Called for each session renewal. On a full disk this fails without writing, because the rest of the segment is
    /// reserved for consumers' acknowledgements, which free space.
    #[boxed]
    pub async fn probe_disk(&self) -> Result<(), EventLogError> {
        let log = self.inner.log();
        if let Some(shortage) = log.no_space() {
            let error = shortage.to_io();
            self.inner.set_disk_state(DiskState::Full, Some(&error));
            return Err(EventLogError::Failed(error));
        }
        if self.inner.has_synced_events.swap(false, Ordering::Relaxed)
            && self.status().disk == DiskState::Ok
        {
            return Ok(());
        }
        let begun = self.inner.record_sync_start();
        let body = begun.0.to_le_bytes();
        if let Err(error) = log.append_durable(codec::DISK_PROBE, &body).await {
            let state = if is_full(&error) { DiskState::Full } else { DiskState::Failed };
            self.inner.set_disk_state(state, Some(&error));
            return Err(EventLogError::Failed(error));
        }
        self.inner.record_sync_success(begun);
        Ok(())
    }

    /// Returns the consumer with this name, at its stored position. A new consumer starts at the oldest event, and from
    /// then on its unacknowledged events are retained.
    pub fn consumer(&self, name: &str) -> Result<Consumer, EventLogError> {
        if name.is_empty() || name.len() > usize::from(u8::MAX) {
            return Err(EventLogError::InvalidConsumerName);
        }
        let segment = lock(&self.inner.deleting_below).unwrap_or_default();
        let oldest = LogOffset { segment, offset: 0 };
        let at = *lock(&self.inner.summary).acknowledged.entry(name.to_owned()).or_insert(oldest);
        Ok(Consumer::new(self.clone(), name, at))
    }

    /// Returns each consumer's unacknowledged bytes. The largest backlog determines how much space can be freed.
    pub fn backlog_bytes(&self) -> BTreeMap<String, u64> {
        let summary = lock(&self.inner.summary);
        let log = self.inner.log();
        let needs = summary.acknowledged.iter();
        needs.map(|(name, at)| (name.clone(), self.inner.bytes_from(*at, &log))).collect()
    }

    /// Removes a consumer permanently, so that it no longer prevents the deletion of events.
    pub fn remove_consumer(&self, name: &str) {
        lock(&self.inner.summary).acknowledged.remove(name);
        // The consumer's removal becomes durable when the next segment starts, because each segment begins with a list
        // of the consumers.
        self.inner.delete_acknowledged(self.inner.settings.retention);
    }

    /// Flushes pending writes and releases the directory.
    #[boxed]
    pub async fn close(&self) -> io::Result<()> {
        self.inner.log().close().await
    }

    async fn try_append(&self, batch: &[FeedEvent]) -> io::Result<u64> {
        let log = self.inner.log();
        log.wait_for_capacity().await;
        let mut bytes = 0;
        for event in batch {
            let Some(kind) = codec::kind_of(event) else { continue };
            let write = |to: &mut Vec<u8>| {
                codec::write_event(event, kind, to);
                bytes += to.len() as u64;
            };
            log.append(kind, write, None);
        }
        log.flush().await?;
        Ok(bytes)
    }

    async fn wait_below_size_limit(&self) {
        loop {
            let space_freed = self.inner.space_freed.notified();
            let (waiting, _) = self.inner.backlog();
            if FillLevel::of(waiting, self.inner.settings.bytes_max) < FillLevel::Full {
                return;
            }
            self.inner.log_level_change();
            if self.inner.skip_lagging_consumers() {
                continue;
            }
            space_freed.await;
        }
    }

    /// Reports a full disk, deletes acknowledged segments, and waits until there is space.
    async fn wait_for_disk_space(&self) {
        let log = self.inner.log();
        if let Some(shortage) = log.no_space() {
            self.inner.set_disk_state(DiskState::Full, Some(&shortage.to_io()));
            self.inner.delete_acknowledged(Duration::ZERO);
            drop(log.watch_no_space().wait_for(Option::is_none).await);
        }
    }

    /// Appends a batch. If the disk fills up meanwhile, the append waits inside the segment log, so the condition is
    /// reported here.
    async fn append_reporting_full_disk(&self, batch: &[FeedEvent]) -> io::Result<u64> {
        let mut space = self.inner.log().watch_no_space();
        let mut append = std::pin::pin!(self.try_append(batch));
        tokio::select! {
            biased;
            done = &mut append => return done,
            short = space.wait_for(Option::is_some) => {
                let short = short.ok().and_then(|short| short.clone());
                let error = short.map(|short| short.to_io());
                self.inner.set_disk_state(DiskState::Full, error.as_ref());
                self.inner.delete_acknowledged(Duration::ZERO);
            }
        }
        append.await
    }

    /// Reopens the segment log once the disk has space. A segment log fails permanently if a sync finds the disk full.
    async fn reopen(&self) -> Result<(), EventLogError> {
        let _ = self.inner.log().close().await; // Ignore the error: the log has already failed, which is why it is reopened.
        loop {
            tokio::time::sleep(FULL_DISK_RETRY_INTERVAL).await;
            let inner = &self.inner;
            let Inner { disk, settings, make_writer_mode, summary, findings, .. } = &**inner;
            match open_log(disk, settings, make_writer_mode, summary, findings, |_| {}) {
                Ok(log) => {
                    *lock(&inner.log) = log;
                    inner.events_appended.notify_waiters(); // Wake the readers, because the batch whose append failed may still have reached the disk.
                    return Ok(());
                }
                Err(SegmentOpenError::Full { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Returns the trades in `events`.
pub fn trades_of(events: &[LoggedEvent]) -> impl Iterator<Item = &Trade> {
    events.iter().filter_map(|logged| match &logged.event {
        FeedEvent::Trade(trade, _) => Some(trade),
        _ => None,
    })
}

impl Inner {
    fn log(&self) -> SegmentedLog {
        lock(&self.log).clone()
    }
}

/// Decodes a record's event. Returns `None` for the log's internal records.
fn decode_event(record: &SegmentRecord) -> Result<Option<FeedEvent>, EventLogError> {
    let event = codec::read_event(record.kind, record.version, &record.body);
    event.map_err(|source| EventLogError::Record { at: record.at, source })
}

/// Opens the segment log and repairs damaged segments. After a repair, `visit` receives the records again from the
/// start.
fn open_log(
    disk: &Arc<dyn Disk>,
    settings: &EventLogSettings,
    driver: &MakeWriterMode,
    summary: &Arc<Mutex<LogSummary>>,
    findings: &Findings,
    mut visit: impl FnMut(SegmentRecord),
) -> Result<SegmentedLog, SegmentOpenError> {
    let summary = Arc::clone(summary);
    let write_summary: SegmentStartHook = Arc::new(move |batch| {
        let mut body = Vec::new();
        codec::write_summary(&lock(&summary), &mut body);
        batch.push(codec::SUMMARY, &body);
    });
    let log_settings = Settings {
        segment_bytes: settings.segment_bytes,
        record_version: codec::VERSION,
        at_segment_start: Some(write_summary),
        // Each segment starts with a summary of the state before it, so only the newest part of the log needs to be
        // replayed.
        replay: Replay::Newest,
        ..Settings::new(settings.owner)
    };
    loop {
        let dir = &settings.dir;
        match SegmentedLog::open_with(disk.clone(), dir, log_settings.clone(), driver(), &mut visit)
        {
            Ok(log) => return Ok(log),
            Err(error) => {
                let repaired =
                    repair_closed_log(disk.as_ref(), dir, &log_settings, damage::FILLER, error)?;
                repaired.iter().for_each(|repaired| findings.found(StoredPart::EventLog, repaired));
            }
        }
    }
}

/// Fuzz target: decodes arbitrary bytes as a record whose kind is the first byte. See [`crate::app::decoders`].
pub(crate) fn decode_any(bytes: &[u8]) {
    let Some((kind, body)) = bytes.split_first() else { return };
    if let Ok(Some(event)) = codec::read_event(*kind, codec::VERSION, body) {
        let mut again = Vec::new();
        codec::write_event(&event, *kind, &mut again);
        let found = (codec::kind_of(&event), again.as_slice());
        assert_eq!(found, (Some(*kind), body), "{event:?}");
    }
    if let Ok((consumer, position)) = codec::read_acknowledged(body) {
        let mut again = Vec::new();
        codec::write_acknowledged(&consumer, position, &mut again);
        assert_eq!(again, body);
    }
    if let Ok(summary) = codec::read_summary(body) {
        let mut again = Vec::new();
        codec::write_summary(&summary, &mut again);
        assert_eq!(codec::read_summary(&again), Ok(summary));
    }
}
