//! The log's write queue, the writer loop that drains it, and the state that they share with readers.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};

use super::error::{FileFailure, IoContext};
use super::format::{MAX_KIND, Owner, file_name};
use super::recover::{Recovered, Segment};
use super::repair::{Layout, RepairedSegment, SegmentPosition, SegmentRepairer, damaged_file_name};
use super::space::{DISK_FULL_RETRY_INTERVAL, SpaceMonitor};
use super::spare::Spares;
use super::writer::{SegmentWriter, WrittenBatch, record_bytes};
use super::{
    LogOffset, MAX_QUEUED_BYTES, MAX_RECORD_BYTES, OnDurableAt, SegmentLogFailure,
    SegmentOpenError, Settings, SyncDelay, WriterMode,
};
use crate::disk::{BLOCK_BYTES, Disk};
use crate::lock;

/// Records without a durability callback normally wait for the next sync. Above this many queued bytes, they are
/// written without waiting.
const MAX_LAZY_BYTES: usize = 1 << 20;
/// Queued bytes at which [`SharedLogState::wait_for_capacity`] blocks. Two full batches keep the writer busy.
const BACKPRESSURE_BYTES: usize = 8 << 20;

/// State shared by the log's handles and its writer.
pub struct SharedLogState {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    pub owner: Owner,
    layout: Layout,
    queue: Mutex<Queue>,
    /// Wakes the writer when it runs on a thread.
    wake_writer_thread: Condvar,
    /// Wakes the writer when it runs as a task.
    wake_writer_task: Notify,
    queue_drained: Notify,
    view: Mutex<DurableView>,
    state: watch::Sender<State>,
    pub space: Arc<SpaceMonitor>,
    removal_lock: Mutex<()>,
}

/// The durable part of the log, which readers may access.
pub struct DurableView {
    pub segments: BTreeMap<u64, Segment>,
    /// End of the last durable batch.
    pub end: LogOffset,
    /// The number of the batch that follows `end`.
    pub(super) next_batch: u64,
}

impl DurableView {
    pub fn first_segment(&self) -> u64 {
        self.segments.keys().next().copied().unwrap_or(self.end.segment)
    }
}

#[derive(Clone, Default)]
struct State {
    failure: Option<SegmentLogFailure>,
    /// Whether the writer has exited and released the directory lock.
    writer_exited: bool,
}

#[derive(Default)]
struct Queue {
    items: VecDeque<Item>,
    bytes: usize,
    /// Whether the writer should write and sync the queued items.
    sync_requested: bool,
    closing: bool,
    /// Whether the queue rejects new items.
    stopped: bool,
}

struct Item {
    /// The record's kind and body, or `None` for a flush request.
    record: Option<(u8, Vec<u8>)>,
    /// Callback to run when the item becomes durable or fails.
    completion: Option<OnDurableAt>,
}

enum WriterAction {
    Write(Vec<Item>),
    Wait,
    End,
}

pub fn start(
    mut recovered: Recovered,
    mut settings: Settings,
    mode: WriterMode,
) -> Result<Arc<SharedLogState>, SegmentOpenError> {
    settings.segment_bytes = settings.segment_bytes.max(1).next_multiple_of(BLOCK_BYTES);
    let (disk, dir, owner) = (recovered.disk.clone(), recovered.dir.clone(), settings.owner);
    let segments = std::mem::take(&mut recovered.segments);
    let space = Arc::new(SpaceMonitor::new(disk.clone(), dir.clone(), settings.segment_bytes));
    let spares = match mode {
        WriterMode::Thread => {
            Spares::with_thread(space.clone()).file_context(&*disk, "start a thread for", &dir)?
        }
        WriterMode::Task { .. } => Spares::inline(space.clone()),
    };
    let layout = Layout::of(&settings);
    let (writer, first_segment) = SegmentWriter::new(recovered, settings, spares)?;
    let mut view =
        DurableView { segments, end: LogOffset::default(), next_batch: writer.next_batch() };
    view.segments.extend(first_segment.map(|segment| (0, segment)));
    let mut newest = view.segments.iter().rev();
    let last = newest.find(|(_, state)| state.has_records).or(view.segments.first_key_value());
    if let Some((&segment, state)) = last {
        view.end = LogOffset { segment, offset: state.end };
    }
    let shared = Arc::new(SharedLogState {
        disk,
        dir,
        owner,
        layout,
        queue: Mutex::default(),
        wake_writer_thread: Condvar::new(),
        wake_writer_task: Notify::new(),
        queue_drained: Notify::new(),
        view: Mutex::new(view),
        state: watch::Sender::new(State::default()),
        space,
        removal_lock: Mutex::new(()),
    });
    let running = RunningWriter { writer, exit_guard: WriterExitGuard(shared.clone()) };
    match mode {
        WriterMode::Thread => {
            let run = move || run_thread(running);
            let started = std::thread::Builder::new().name("segments".into()).spawn(run);
            started.file_context(shared.disk.as_ref(), "start a thread for", &shared.dir)?;
        }
        WriterMode::Task { spawn, sync_delay } => {
            spawn.spawn("segments", Box::pin(run_task(running, sync_delay)));
        }
    }
    Ok(shared)
}

/// The writer and the guard that reports its exit. The field order ensures that the writer is dropped before its exit
/// is reported, even if its task is never polled.
struct RunningWriter {
    writer: SegmentWriter,
    exit_guard: WriterExitGuard,
}

/// Reports the writer's exit when dropped, and fails the log if the exit was unexpected.
struct WriterExitGuard(Arc<SharedLogState>);

impl Drop for WriterExitGuard {
    fn drop(&mut self) {
        if !lock(&self.0.queue).stopped {
            let source = io::Error::other("its writer was ended");
            let path = self.0.disk.display_path(&self.0.dir);
            self.0.fail(FileFailure { action: "go on with", path, source });
        }
        self.0.state.send_modify(|state| state.writer_exited = true);
    }
}

fn run_thread(mut running: RunningWriter) {
    let RunningWriter { writer, exit_guard: WriterExitGuard(shared) } = &mut running;
    while let Some(items) = shared.wait_for_items(writer.batch_bytes()) {
        let result = loop {
            match write(writer, &items) {
                Ok(Some(written)) => break writer.sync(&written).map(|()| Some(written)),
                Err(failed) if failed.is_retryable() => {
                    shared.space.mark_full(&failed);
                    if !shared.wait_for_space() {
                        break Err(failed);
                    }
                }
                other => break other,
            }
        };
        shared.complete_batch(items, result);
    }
    shared.finish(writer);
}

async fn run_task(mut running: RunningWriter, sync_delay: SyncDelay) {
    let RunningWriter { writer, exit_guard: WriterExitGuard(shared) } = &mut running;
    loop {
        let action = lock(&shared.queue).next(writer.batch_bytes());
        match action {
            WriterAction::Write(items) => {
                let result = loop {
                    match write(writer, &items) {
                        Ok(Some(written)) => {
                            pause_before_sync(sync_delay()).await;
                            break writer.sync(&written).map(|()| Some(written));
                        }
                        Err(failed) if failed.is_retryable() => {
                            shared.space.mark_full(&failed);
                            if !shared.wait_for_space_in_task().await {
                                break Err(failed);
                            }
                        }
                        other => break other,
                    }
                };
                shared.complete_batch(items, result);
            }
            WriterAction::Wait if writer.preallocate() => shared.wake_writer_task.notified().await,
            WriterAction::Wait => {
                let woken = shared.wake_writer_task.notified();
                drop(tokio::time::timeout(DISK_FULL_RETRY_INTERVAL, woken).await);
            }
            WriterAction::End => break,
        }
    }
    shared.finish(writer);
}

/// Yields between the write and the sync, so that a simulated crash can occur there.
async fn pause_before_sync(delay: Duration) {
    if delay.is_zero() {
        tokio::task::yield_now().await;
    } else {
        tokio::time::sleep(delay).await;
    }
}

fn write(writer: &mut SegmentWriter, items: &[Item]) -> Result<Option<WrittenBatch>, FileFailure> {
    let records = items.iter().filter_map(|item| item.record.as_ref());
    writer.write(records.map(|(kind, body)| (*kind, body.as_slice())))
}

impl SharedLogState {
    pub fn append(
        &self,
        kind: u8,
        fill: impl FnOnce(&mut Vec<u8>),
        completion: Option<OnDurableAt>,
    ) {
        assert!(kind <= MAX_KIND, "kind {kind} is reserved");
        let mut body = Vec::new();
        fill(&mut body);
        if body.len() > MAX_RECORD_BYTES {
            let Some(completion) = completion else {
                panic!("a lazy record of {} bytes", body.len())
            };
            let error =
                format!("record of {} bytes, at most {MAX_RECORD_BYTES} are kept", body.len());
            return completion(Err(io::Error::new(io::ErrorKind::InvalidInput, error)));
        }
        self.push(Item { record: Some((kind, body)), completion });
    }

    pub fn flush(&self, done: OnDurableAt) {
        self.push(Item { record: None, completion: Some(done) });
    }

    fn push(&self, item: Item) {
        let mut queue = lock(&self.queue);
        if queue.stopped || queue.closing {
            drop(queue);
            if let Some(completion) = item.completion {
                completion(Err(self.stopped_error()));
            }
            return;
        }
        queue.bytes += item.bytes();
        let too_much = queue.bytes > MAX_QUEUED_BYTES;
        if item.completion.is_some() || queue.bytes > MAX_LAZY_BYTES {
            queue.sync_requested = true;
        }
        let wanted = queue.sync_requested;
        queue.items.push_back(item);
        drop(queue);
        if too_much {
            let source = io::Error::new(io::ErrorKind::TimedOut, "the queue is full");
            let path = self.disk.display_path(&self.dir);
            self.fail(FileFailure { action: "keep up in", path, source });
        } else if wanted {
            self.wake();
        }
    }

    pub async fn wait_for_capacity(&self) {
        loop {
            let drained = self.queue_drained.notified();
            if lock(&self.queue).has_room() {
                return;
            }
            drained.await;
        }
    }

    pub fn start_closing(&self) {
        lock(&self.queue).closing = true;
        self.wake();
    }

    pub async fn closed(&self) -> io::Result<()> {
        let state = self.wait_for_state(|state| state.writer_exited).await;
        state.failure.map_or(Ok(()), |failure| Err(failure.to_io()))
    }

    pub async fn failed(&self) -> SegmentLogFailure {
        match self.wait_for_state(|state| state.failure.is_some()).await.failure {
            Some(failure) => failure,
            None => std::future::pending().await,
        }
    }

    /// Returns the error for operations on a log that has failed or closed.
    pub fn stopped_error(&self) -> io::Error {
        match &self.state.borrow().failure {
            Some(failure) => failure.to_io(),
            None => io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed"),
        }
    }

    pub fn view(&self) -> MutexGuard<'_, DurableView> {
        lock(&self.view)
    }

    pub fn remove_segments_below(&self, below: u64) -> io::Result<u64> {
        let _removing = lock(&self.removal_lock);
        let mut removed = 0;
        loop {
            let (first, last) = {
                let view = self.view();
                (view.first_segment(), below.min(view.end.segment))
            };
            if first >= last {
                return Ok(removed);
            }
            // Unlist the segment first. Otherwise a reader would take the missing file for damage, and its repair would
            // wait for the sync.
            let listed = self.view().segments.remove_entry(&first);
            self.remove_files(first).inspect_err(|_| self.view().segments.extend(listed))?;
            removed += 1;
        }
    }

    fn remove_files(&self, segment: u64) -> io::Result<()> {
        match self.disk.remove(&self.dir.join(file_name(segment))) {
            // An earlier call removed the file but failed to sync the directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => other?,
        }
        let kept = self.dir.join(damaged_file_name(segment));
        if self.disk.exists(&kept)? {
            self.disk.remove(&kept)?;
        }
        self.disk.sync_dir(&self.dir)
    }

    pub fn repair(&self, number: u64, filler_kind: u8) -> io::Result<Option<RepairedSegment>> {
        let _removing = lock(&self.removal_lock);
        let (first, LogOffset { segment: last, offset: end }, size, next_batch) = {
            let view = self.view();
            let size = view.segments.get(&view.end.segment).map_or(0, |last| last.size);
            (view.first_segment(), view.end, size, view.next_batch)
        };
        if !(first..=last).contains(&number) {
            return Ok(None);
        }
        let repairer =
            SegmentRepairer { disk: &*self.disk, dir: &self.dir, layout: self.layout, filler_kind };
        if repairer.is_file_deleted_or_replaced(last, end, size)? {
            // The active segment's file was deleted or replaced, so further appends would be acknowledged and then
            // lost. Stop the log; the next start repairs it.
            let gone = || io::Error::other("the file was deleted or replaced");
            if self.disk.exists(&self.dir.join("LOCK"))? {
                let path = self.disk.display_path(&self.dir.join(file_name(last)));
                self.fail(FileFailure { action: "append to", path, source: gone() });
            }
            return Err(gone());
        }
        let tail = if number == last {
            SegmentPosition::Active { end, size, next_batch }
        } else {
            SegmentPosition::Followed
        };
        let Some((repaired, state)) = repairer.repair(number, tail)? else { return Ok(None) };
        if number < last {
            self.view().segments.insert(number, state);
        }
        Ok(Some(repaired))
    }

    async fn wait_for_state(&self, predicate: impl Fn(&State) -> bool) -> State {
        let mut states = self.state.subscribe();
        // `wait_for` cannot fail, because `self` owns the sender and outlives the future.
        states.wait_for(predicate).await.map(|state| state.clone()).unwrap_or_default()
    }

    fn wake(&self) {
        self.wake_writer_thread.notify_one();
        self.wake_writer_task.notify_one();
    }

    fn wait_for_items(&self, limit: usize) -> Option<Vec<Item>> {
        let mut queue = lock(&self.queue);
        loop {
            match queue.next(limit) {
                WriterAction::Write(items) => return Some(items),
                WriterAction::End => return None,
                WriterAction::Wait => {
                    queue =
                        self.wake_writer_thread.wait(queue).unwrap_or_else(PoisonError::into_inner);
                }
            }
        }
    }

    /// Waits one retry interval for disk space. Returns `false` if the log is closing or stopped.
    fn wait_for_space(&self) -> bool {
        let (queue, is_running) = (lock(&self.queue), |queue: &mut Queue| !queue.is_ending());
        let waited =
            self.wake_writer_thread.wait_timeout_while(queue, DISK_FULL_RETRY_INTERVAL, is_running);
        let (queue, _) = waited.unwrap_or_else(PoisonError::into_inner);
        !queue.is_ending()
    }

    async fn wait_for_space_in_task(&self) -> bool {
        let ended = async {
            loop {
                let woken = self.wake_writer_task.notified();
                if lock(&self.queue).is_ending() {
                    return;
                }
                woken.await;
            }
        };
        tokio::time::timeout(DISK_FULL_RETRY_INTERVAL, ended).await.is_err()
    }

    /// Publishes the result of a batch and runs its callbacks in order.
    fn complete_batch(&self, items: Vec<Item>, result: Result<Option<WrittenBatch>, FileFailure>) {
        let offsets = match result {
            Ok(Some(written)) => {
                let mut view = self.view();
                view.segments.insert(written.segment, written.segment_metadata);
                view.end =
                    LogOffset { segment: written.segment, offset: written.segment_metadata.end };
                view.next_batch = written.number + 1;
                written.offsets
            }
            Ok(None) => Vec::new(),
            Err(failed) => return self.fail_with(failed, items),
        };
        self.queue_drained.notify_waiters();
        let mut offsets = offsets.into_iter();
        for item in items {
            let offset = if item.record.is_some() { offsets.next() } else { None };
            if let Some(completion) = item.completion {
                completion(Ok(offset.unwrap_or_default()));
            }
        }
    }

    fn fail(&self, failed: FileFailure) {
        self.fail_with(failed, Vec::new());
    }

    /// Stops the log permanently, failing the in-flight `items` and all queued items.
    fn fail_with(&self, failed: FileFailure, items: Vec<Item>) {
        let failure = SegmentLogFailure::from(failed);
        let first = self.state.send_if_modified(|state| {
            let first = state.failure.is_none();
            state.failure.get_or_insert_with(|| failure.clone());
            first
        });
        if first {
            let (cause, path) = (&failure.source, failure.path.display());
            tracing::error!(%path, action = failure.action, %cause, "log stopped");
        }
        let waiting = lock(&self.queue).stop();
        self.queue_drained.notify_waiters();
        self.wake();
        for completion in items.into_iter().chain(waiting).filter_map(|item| item.completion) {
            completion(Err(self.stopped_error()));
        }
    }

    /// Writes the final empty batch unless the log has failed, and stops the queue.
    fn finish(&self, writer: &mut SegmentWriter) {
        let failed = self.state.borrow().failure.is_some();
        if !failed && let Err(failed) = writer.seal() {
            self.fail(failed);
        }
        lock(&self.queue).stop();
    }
}

impl Item {
    fn bytes(&self) -> usize {
        self.record.as_ref().map_or(0, |(_, body)| record_bytes(body.len()))
    }
}

impl Queue {
    fn next(&mut self, limit: usize) -> WriterAction {
        if self.stopped {
            return WriterAction::End;
        }
        if !self.sync_requested && !self.closing {
            return WriterAction::Wait;
        }
        let (mut items, mut bytes) = (Vec::new(), 0);
        while let Some(item) = self.items.front()
            && (items.is_empty() || bytes + item.bytes() <= limit)
        {
            bytes += item.bytes();
            items.extend(self.items.pop_front());
        }
        self.bytes -= bytes;
        self.sync_requested = !self.items.is_empty();
        match items.is_empty() {
            false => WriterAction::Write(items),
            true if self.closing => WriterAction::End,
            true => WriterAction::Wait,
        }
    }

    fn is_ending(&self) -> bool {
        self.closing || self.stopped
    }

    fn has_room(&self) -> bool {
        self.bytes < BACKPRESSURE_BYTES || self.stopped
    }

    fn stop(&mut self) -> VecDeque<Item> {
        self.stopped = true;
        self.bytes = 0;
        std::mem::take(&mut self.items)
    }
}
