//! The event log: what came from venues, and is on the disk before anybody makes something of it.
//!
//! The feed appends; consumers (one for each scope fed from here) read at their own pace and
//! acknowledge how far they are done; what all have acknowledged and is a day old is deleted, segment by
//! segment, or earlier where room is short. Consumers read from the log itself, so a restart, a takeover and
//! an ordinary second take the same path.
//!
//! What always holds:
//!  1. an event is read by a consumer only after it is on the medium, and then until the consumer
//!     acknowledged it, whatever crashes;
//!  2. an event may be stored twice (after a crash or a full disk), never not at all once `append`
//!     returned; trades carry ids, so consumers count them once;
//!  3. nothing that the region's consumers keep up with is shed: at the bound, or on a full disk,
//!     `append` waits, the feed stops reading its socket, and what is missed then is a gap with ids,
//!     fetched afterwards. A consumer that alone is more than half the bound behind does not stop the
//!     others: it goes on where half of the bound begins. What its scope lacks then is a hole in
//!     `coverage`.
//!
//! Damage is the exception to 1 and 2: its trades are fetched again and appended (`events/damage.rs`).
//! A full disk is waited out, and said. Any other I/O error is final, as it is for every log here.
//! Next: `events/consumer.rs` for readers, `codec.rs` for the records, `retention.rs` for how long they stay,
//! `platform/segments` for the log beneath.

mod codec;
mod consumer;
mod damage;
mod retention;
mod segments;
mod state;
mod status;
mod tail;
#[cfg(test)]
mod tests;
mod unconfirmed;

use cryptorun_platform::boxed;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cryptorun_core::model::report::DiskState;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::disk::{Disk, SyncMode, is_full};
use cryptorun_platform::segments::{
    Driver, Log, LogOffset, OpenError, Owner, ReadError, Record, Replay, Restate, Settings,
    mend_closed,
};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

pub use self::codec::CodecError;
pub use self::consumer::Consumer;
use self::segments::SegmentStarts;
use self::state::LogSummary;
use self::status::Status;
pub use self::status::{FillLevel, QueueStatus};
pub use self::tail::{LoggedTrade, Tail};
use crate::ingest::feed::FeedEvent;
use crate::ingest::model::{Source, Trade, VenueId};
use crate::ingest::sequence::{ResumePoint, ResumePoints};
use crate::lock;
use crate::storage::findings::{Findings, StoredPart};

/// Hours of every market this is meant for, and no disk worth the name is smaller.
pub const BYTES_MAX: u64 = 8 << 30;

/// Small against the bound, so that what is acknowledged is soon deleted.
pub const SEGMENT_BYTES: u64 = 16 << 20;

/// How long events stay that every consumer has acknowledged: another region may have been away, and readers
/// ask for them. Never more than half of the bound.
pub const KEEP: Duration = Duration::from_secs(24 * 60 * 60);

/// From this cluster version on, no older program has to open the log: trades are kept with how they came.
pub const VIA_SINCE: u32 = 3;

/// Between two looks at a full disk.
const FULL_RETRY: Duration = Duration::from_secs(1);

/// Read at once where all is read.
const READ_BYTES: usize = 1 << 20;

/// What is appended under one sync, at most.
const BATCH_EVENTS: usize = 1_024;

/// Between two appends while little comes: a sync for each event, and everybody who wakes by it, would take ten times
/// the CPU of all else. One that comes after a pause does not wait. Shorter than the pause between two reads of a
/// venue's socket, so that what came with one read is stored at once.
const APPEND_EVERY: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub struct EventLogSettings {
    pub dir: PathBuf,
    pub owner: Owner,
    pub bytes_max: u64,
    pub segment_bytes: u64,
    pub keep: Duration,
    pub sync: SyncMode,
}

impl EventLogSettings {
    pub fn new(dir: impl Into<PathBuf>, owner: Owner) -> Self {
        Self {
            dir: dir.into(),
            owner,
            bytes_max: BYTES_MAX,
            segment_bytes: SEGMENT_BYTES,
            keep: KEEP,
            sync: SyncMode::default(),
        }
    }
}

/// Makes a driver for each time the log is opened.
pub type MakeDriver = Arc<dyn Fn() -> Driver + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum EventLogError {
    #[error("cannot open the event log")]
    Open(#[from] OpenError),
    #[error("the event log has an undecodable record at segment {} offset {}", at.segment, at.offset)]
    Record { at: LogOffset, source: CodecError },
    #[error("cannot read the event log")]
    Read(#[from] ReadError),
    #[error("the event log's disk failed; the process must stop")]
    Failed(#[source] io::Error),
    #[error("the event log has deleted the requested events")]
    Deleted,
    #[error("a consumer's name is 1 to 255 bytes long")]
    Name,
}

/// A handle; clones share the queue.
#[derive(Clone)]
pub struct EventLog {
    inner: Arc<Inner>,
}

struct Inner {
    clock: Arc<dyn Clock>,
    disk: Arc<dyn Disk>,
    settings: EventLogSettings,
    driver: MakeDriver,
    log: Mutex<Log>,
    summary: Arc<Mutex<LogSummary>>,
    starts: Mutex<SegmentStarts>,
    /// No older program will have to open it.
    keeps_via: AtomicBool,
    status: Mutex<Status>,
    /// There is more to read.
    grown: Notify,
    /// There may be room again.
    shrunk: Notify,
    findings: Findings,
    /// Damage may have taken trades that the coverage record still claims.
    has_lost_events: AtomicBool,
}

/// An event with the position to acknowledge once it and all before it are done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedEvent {
    pub event: FeedEvent,
    pub next: LogOffset,
}

impl EventLog {
    /// Opens or founds the queue. Blocks.
    pub fn open(
        clock: Arc<dyn Clock>,
        disk: Arc<dyn Disk>,
        settings: EventLogSettings,
        driver: MakeDriver,
    ) -> Result<Self, EventLogError> {
        let summary = Arc::new(Mutex::new(LogSummary::default()));
        let mut recovered = LogSummary::default();
        let (mut damage, mut starts, findings) =
            (None, SegmentStarts::default(), Findings::default());
        let visit = |record: Record| match recovered.take(&record) {
            Ok(()) if record.kind == codec::SMALL => {
                starts.begin(record.at.segment, &recovered.resume);
            }
            Ok(()) => {}
            Err(source) => {
                damage.get_or_insert(EventLogError::Record { at: record.at, source });
            }
        };
        let log = open_log(&disk, &settings, &driver, &summary, &findings, visit)?;
        // An earlier process may have stopped before it had looked for the lost trades.
        let names = disk.list(&settings.dir).unwrap_or_default();
        let has_lost_events = names.iter().any(|name| name.ends_with(".damaged"))
            || findings.damage(StoredPart::EventLog).is_some();
        if let Some(error) = damage {
            return Err(error);
        }
        recovered.skip_deleted(log.first_segment());
        *lock(&summary) = recovered;
        let status = Status {
            disk: DiskState::Ok,
            syncs: 0,
            synced_at: None,
            syncing: None,
            level: FillLevel::Ok,
            skipped_bytes: BTreeMap::new(),
        };
        let inner = Inner {
            clock,
            disk,
            settings,
            driver,
            log: Mutex::new(log),
            summary,
            starts: Mutex::new(starts),
            keeps_via: AtomicBool::new(false),
            status: Mutex::new(status),
            grown: Notify::new(),
            shrunk: Notify::new(),
            findings,
            has_lost_events: AtomicBool::new(has_lost_events),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// What it ever knew of each source.
    pub fn resume_all(&self) -> BTreeMap<Source, ResumePoint> {
        lock(&self.inner.summary).resume.clone()
    }

    /// Shows the events of the newest segments, of which there is always one that is full or the first.
    /// Blocks.
    pub fn newest(&self, mut see: impl FnMut(FeedEvent)) -> Result<(), EventLogError> {
        let log = self.inner.log();
        let segment = log.end().segment.saturating_sub(1).max(log.first_segment());
        let mut at = LogOffset { segment, offset: 0 };
        loop {
            let (events, next) = self.read(at)?;
            if next == at {
                return Ok(());
            }
            at = next;
            events.into_iter().for_each(&mut see);
        }
    }

    /// Where to begin reading for trades of a source from an id on, as far back as they are kept.
    pub fn holding(&self, source: &Source, id: u64) -> LogOffset {
        let segment = lock(&self.inner.starts).holding(source, id);
        LogOffset { segment: segment.max(self.inner.log().first_segment()), offset: 0 }
    }

    /// Returns the number of the oldest segment that is kept.
    pub fn first_segment(&self) -> u64 {
        self.inner.log().first_segment()
    }

    /// By source, the last trade before the oldest that are all there. Blocks.
    pub fn complete_after(&self) -> Result<BTreeMap<Source, u64>, EventLogError> {
        let log = self.inner.log();
        if log.first_segment() == 0 {
            return Ok(BTreeMap::new()); // Nothing was ever deleted.
        }
        // What a segment says of those before it can be a batch behind: the first one has that batch.
        let segment = (log.first_segment() + 1).min(log.current_segment());
        let at = LogOffset { segment, offset: 0 };
        let mut before = LogSummary::default();
        for record in self.inner.read(at, 1)? {
            before.take(&record).map_err(|source| EventLogError::Record { at, source })?;
        }
        Ok(before.resume.into_iter().map(|(source, resume)| (source, resume.last.id)).collect())
    }

    /// Some events from there on, whoever still needs them, and where to go on; the same place at the end.
    /// Blocks.
    pub fn read(&self, from: LogOffset) -> Result<(Vec<FeedEvent>, LogOffset), EventLogError> {
        let records = self.inner.read(from, READ_BYTES)?;
        let next = records.last().map_or(from, |last| last.next);
        let mut events = Vec::with_capacity(records.len());
        for record in &records {
            events.extend(event_in(record)?);
        }
        Ok((events, next))
    }

    /// No older program will have to open it: from now on trades are kept with how they came.
    pub fn enable_provenance(&self) {
        self.inner.keeps_via.store(true, Ordering::Relaxed);
    }

    /// Where each symbol's feed has to go on, as far as this queue ever knew.
    pub fn resume(&self, venue: VenueId) -> ResumePoints {
        let summary = lock(&self.inner.summary);
        let of_venue = summary.resume.iter().filter(|(source, _)| source.venue == venue);
        of_venue.map(|(source, resume)| (source.symbol.clone(), resume.clone())).collect()
    }

    /// Stores events; on return they are on the medium. Waits while there is no room. How many bytes they are.
    #[boxed]
    pub async fn append(&self, events: &[FeedEvent]) -> Result<u64, EventLogError> {
        let mut stored = 0;
        for batch in events.chunks(BATCH_EVENTS) {
            self.room().await;
            loop {
                self.space().await;
                let begun = self.inner.syncing();
                match self.append_and_say(batch).await {
                    Ok(bytes) => {
                        self.inner.synced(begun);
                        stored += bytes;
                        break;
                    }
                    Err(error) if is_full(&error) => {
                        self.inner.disk_is(DiskState::Full, Some(&error));
                        self.reopen().await?;
                    }
                    Err(error) => {
                        self.inner.disk_is(DiskState::Failed, Some(&error));
                        return Err(EventLogError::Failed(error));
                    }
                }
            }
            let segment = self.inner.log().current_segment();
            let mut summary = lock(&self.inner.summary);
            lock(&self.inner.starts).begin(segment, &summary.resume);
            batch.iter().for_each(|event| summary.note(event));
            drop(summary);
            self.inner.grown.notify_waiters();
            self.inner.say_level();
        }
        Ok(stored)
    }

    /// Proves that the disk takes a write: a small record, synced. For each renewal. A full disk
    /// takes none: what is left of the segment is for acknowledgements, which make room.
    #[boxed]
    pub async fn prove(&self) -> Result<(), EventLogError> {
        let log = self.inner.log();
        if let Some(short) = log.no_space() {
            let error = short.to_io();
            self.inner.disk_is(DiskState::Full, Some(&error));
            return Err(EventLogError::Failed(error));
        }
        let begun = self.inner.syncing();
        let body = begun.0.to_le_bytes();
        match log.append_durable(codec::PROOF, &body).await {
            Ok(_) => {
                self.inner.synced(begun);
                Ok(())
            }
            Err(error) => {
                let full = is_full(&error);
                let state = if full { DiskState::Full } else { DiskState::Failed };
                self.inner.disk_is(state, Some(&error));
                Err(EventLogError::Failed(error))
            }
        }
    }

    /// A reader with a place of its own, kept under its name. A new one begins at the oldest event
    /// there is; from now on nothing it has not acknowledged is deleted.
    pub fn consumer(&self, name: &str) -> Result<Consumer, EventLogError> {
        if name.is_empty() || name.len() > usize::from(u8::MAX) {
            return Err(EventLogError::Name);
        }
        let at = *lock(&self.inner.summary).acknowledged.entry(name.to_owned()).or_default();
        Ok(Consumer::new(self.clone(), name, at))
    }

    /// How many bytes each consumer still needs. Whoever needs the most holds back the others' room.
    pub fn needs(&self) -> BTreeMap<String, u64> {
        let summary = lock(&self.inner.summary);
        let log = self.inner.log();
        let needs = summary.acknowledged.iter();
        needs.map(|(name, at)| (name.clone(), self.inner.bytes_from(*at, &log))).collect()
    }

    /// A consumer that will not come back no longer holds anything.
    pub fn dismiss(&self, name: &str) {
        lock(&self.inner.summary).acknowledged.remove(name);
        // The others' acknowledgements carry the news to the disk, at the next segment.
        self.inner.delete_acknowledged(self.inner.settings.keep);
    }

    /// Writes what is under way and lets go of the directory.
    #[boxed]
    pub async fn close(&self) -> io::Result<()> {
        self.inner.log().close().await
    }

    async fn try_append(&self, batch: &[FeedEvent]) -> io::Result<u64> {
        let log = self.inner.log();
        log.wait_for_capacity().await;
        let mut bytes = 0;
        let via = self.inner.keeps_via.load(Ordering::Relaxed);
        for event in batch {
            let Some(kind) = codec::kind_of(event, via) else { continue };
            let write = |to: &mut Vec<u8>| {
                codec::write_event(event, kind, to);
                bytes += to.len() as u64;
            };
            log.append(kind, write, None);
        }
        log.flush().await?;
        Ok(bytes)
    }

    async fn room(&self) {
        loop {
            let shrunk = self.inner.shrunk.notified();
            let (waiting, _) = self.inner.waiting();
            if FillLevel::of(waiting, self.inner.settings.bytes_max) < FillLevel::Full {
                return;
            }
            self.inner.say_level();
            if self.inner.pass_over() {
                continue;
            }
            shrunk.await;
        }
    }

    /// Waits while the disk is full, and says so.
    async fn space(&self) {
        let log = self.inner.log();
        if let Some(short) = log.no_space() {
            self.inner.disk_is(DiskState::Full, Some(&short.to_io()));
            self.inner.delete_acknowledged(Duration::ZERO);
            drop(log.space().wait_for(Option::is_none).await);
        }
    }

    /// An append that meets a full disk under way waits inside the log: it is said here.
    async fn append_and_say(&self, batch: &[FeedEvent]) -> io::Result<u64> {
        let mut space = self.inner.log().space();
        let mut append = std::pin::pin!(self.try_append(batch));
        tokio::select! {
            biased;
            done = &mut append => return done,
            short = space.wait_for(Option::is_some) => {
                let short = short.ok().and_then(|short| short.clone());
                let error = short.map(|short| short.to_io());
                self.inner.disk_is(DiskState::Full, error.as_ref());
                self.inner.delete_acknowledged(Duration::ZERO);
            }
        }
        append.await
    }

    /// The log beneath stops for good when a sync finds no room; a new one takes its place once the
    /// disk has some.
    async fn reopen(&self) -> Result<(), EventLogError> {
        let _ = self.inner.log().close().await; // Its error is why we are here.
        loop {
            tokio::time::sleep(FULL_RETRY).await;
            let inner = &self.inner;
            let Inner { disk, settings, driver, summary, findings, .. } = &**inner;
            match open_log(disk, settings, driver, summary, findings, |_| {}) {
                Ok(log) => {
                    *lock(&inner.log) = log;
                    inner.grown.notify_waiters(); // What was under way may have arrived.
                    return Ok(());
                }
                Err(OpenError::Full { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Returns the trades of these sources among some events.
pub fn trades_of<'a>(
    events: &'a [LoggedEvent],
    sources: &'a BTreeSet<Source>,
) -> impl Iterator<Item = &'a Trade> {
    events.iter().filter_map(|logged| match &logged.event {
        FeedEvent::Trade(trade, _) if sources.contains(&trade.source) => Some(trade),
        _ => None,
    })
}

/// Moves a feed into the queue for as long as the feed lives; `stored` is shown what is on the disk then.
pub async fn fill(
    queue: &EventLog,
    events: &mut mpsc::Receiver<FeedEvent>,
    stored: impl Fn(&[FeedEvent], u64),
) -> Result<(), EventLogError> {
    let mut batch = Vec::with_capacity(BATCH_EVENTS);
    while events.recv_many(&mut batch, BATCH_EVENTS).await > 0 {
        let next = Instant::now() + APPEND_EVERY;
        let bytes = queue.append(&batch).await?;
        stored(&batch, bytes);
        if batch.len() < BATCH_EVENTS {
            tokio::time::sleep_until(next).await;
        }
        batch.clear();
    }
    Ok(())
}

impl Inner {
    fn log(&self) -> Log {
        lock(&self.log).clone()
    }
}

/// None in the log's own records.
fn event_in(record: &Record) -> Result<Option<FeedEvent>, EventLogError> {
    let event = codec::read_event(record.kind, record.version, &record.body);
    event.map_err(|source| EventLogError::Record { at: record.at, source })
}

/// Opens the log and mends its damaged segments. `visit` then sees the records again from the first on.
fn open_log(
    disk: &Arc<dyn Disk>,
    settings: &EventLogSettings,
    driver: &MakeDriver,
    summary: &Arc<Mutex<LogSummary>>,
    findings: &Findings,
    mut visit: impl FnMut(Record),
) -> Result<Log, OpenError> {
    let summary = Arc::clone(summary);
    let restate: Restate = Arc::new(move |batch| {
        let mut body = Vec::new();
        codec::write_summary(&lock(&summary), &mut body);
        batch.push(codec::SMALL, &body);
    });
    let log_settings = Settings {
        segment_bytes: settings.segment_bytes,
        sync: settings.sync,
        record_version: codec::VERSION,
        at_segment_start: Some(restate),
        // Each begins with the summary; events are read by their consumers.
        replay: Replay::Newest,
        ..Settings::new(settings.owner)
    };
    loop {
        let dir = &settings.dir;
        match Log::open_with(disk.clone(), dir, log_settings.clone(), driver(), &mut visit) {
            Ok(log) => return Ok(log),
            Err(error) => {
                let mended = mend_closed(disk.as_ref(), dir, &log_settings, damage::FILLER, error)?;
                mended.iter().for_each(|mended| findings.found(StoredPart::EventLog, mended));
            }
        }
    }
}

/// Records that nobody wrote; the first byte is the kind. See [`crate::app::decoders`].
pub(crate) fn decode_any(bytes: &[u8]) {
    let Some((kind, body)) = bytes.split_first() else { return };
    if let Ok(Some(event)) = codec::read_event(*kind, codec::VERSION, body) {
        let mut again = Vec::new();
        codec::write_event(&event, *kind, &mut again);
        assert_eq!(
            (codec::kind_of(&event, true), again.as_slice()),
            (Some(*kind), body),
            "{event:?}"
        );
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
