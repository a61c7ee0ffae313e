//! The sink: one scope's batch log and store in one region, protected by a fencing token.
//!
//! Every writer presents a token. The token check and the write form one critical section with respect to sealing: a
//! seal waits for the write in flight, durably raises the highest token, and only then returns the chain's end. That
//! end is therefore final.
//!
//! Invariants:
//! 1. A write with a token below the highest is rejected, counted and journaled. The highest token is durable before
//!    the first write under it, and only seals and committed grants raise it.
//! 2. A record becomes visible only after its sync, and a locally written one only if the lease was still valid then. A
//!    late record is removed from the chain immediately and kept as a fork.
//! 3. Records of an older token beyond the start of a later epoch are never served: they are cut before anything else
//!    is exchanged.
//! 4. Cancelling a call never leaves a write half done: each operation runs to completion in its own task.
//! 5. Once the sink is open, only other threads use the disk. A hung sync must not stop the worker's renewals or API.
//!
//! The sink has no knowledge of leases (the writer supplies a `LeaseCheck`), the network or the meaning of rows.

mod catch_up;
mod open;
mod recovery;
mod snapshots;

pub use open::{SinkConfig, SinkOpenError};
pub use recovery::Replacement;
pub use snapshots::RowsCopy;

use crate::storage::fenced_log::fork::{self, ForkStore, RowCounter};
use crate::storage::fenced_log::journal::{JournalEntry, Timestamp};
use crate::storage::fenced_log::log::{
    ChainEntry, ChainError, LogError, NewRecord, Origin, RecordLog,
};
use crate::storage::fenced_log::proofs::Proofs;
use crate::storage::fenced_log::record::{
    BatchHeader, BatchRecord, RecordError, decode_header, position_after,
};
use crate::storage::fenced_log::start::LogStart;
use crate::storage::fenced_log::store::{Store, StoreError};
use crate::storage::findings::Findings;
use crate::storage::watchdog;
use crate::supervisor::{BackgroundTask, TaskHealth};
use bytes::Bytes;
use cryptorun_core::model::report::{Fork, Sealed};
use cryptorun_core::model::scope::{Epoch, ScopeId};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{Fate, JournalRange};
use cryptorun_platform::disk::Disk;
use cryptorun_platform::segments::NoSpace;
use cryptorun_platform::{Platform, boxed, lock};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use tokio::sync::{oneshot, watch};

/// The size of a log segment: it holds a day of batches, and can be zeroed in milliseconds.
pub const SEGMENT_BYTES: u64 = 8 << 20;

/// A snapshot of a sink's state that can be read without waiting for its writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SinkView {
    pub end: Position,
    pub last_header: Option<BatchHeader>,
    /// How far each source's trades are complete, according to the last record that the store has applied.
    pub proofs: Arc<Proofs>,
    pub rows: u64,
    /// The sequence number of the last record that another region is known to have.
    pub replicated_seq: u64,
    /// The highest token that is durably stored.
    pub highest_token: Token,
    /// The token and final log position from the last time that the sink was sealed. Cleared once that token or a
    /// higher one is known to be granted.
    pub sealed: Option<Sealed>,
    /// The number of rejected writes since the log was created.
    pub rejected_writes: u64,
    pub forks: Vec<Fork>,
    /// The reason why the data cannot currently be trusted, if any.
    pub degraded: Option<String>,
    /// The store rejects records for lack of space.
    pub is_store_full: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum SinkError {
    #[error("token {presented} is below {current}, the highest this sink has seen")]
    Fenced { presented: Token, current: Token },
    #[error("token {presented} was not granted here yet; {current} is the highest known")]
    NotGranted { presented: Token, current: Token },
    #[error("the lease of token {token} expired {} the write, which is kept as a fork", if *.synced { "after" } else { "before" })]
    Late { token: Token, synced: bool },
    #[error("this sink is sealed under {token} and rejects writes until that token is granted")]
    Sealed { token: Token },
    #[error("this sink cannot write: {0}")]
    Full(NoSpace),
    #[error("the folder {0} is gone, so writes would be lost")]
    FolderMissing(PathBuf),
    #[error(transparent)]
    Chain(#[from] ChainError),
    #[error(transparent)]
    Log(LogError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("cannot save a fork: {0}")]
    Fork(io::Error),
    #[error("the chain cannot be cut at record {to}: it is not in memory any more")]
    CutTooDeep { to: u64 },
    #[error("records before {oldest} were deleted; copy the current rows instead")]
    TooOld { oldest: u64 },
    #[error("the sink is shutting down")]
    Stopped,
}

impl From<LogError> for SinkError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Chain(chain) => Self::Chain(chain),
            other => Self::Log(other),
        }
    }
}

pub use cryptorun_client::session::state::LeaseCheck;

/// A handle to one scope's fenced log and store. Clones are cheap and share the same sink.
#[derive(Clone)]
pub struct Sink(Arc<Inner>);

struct Inner {
    scope: ScopeId,
    region: RegionName,
    platform: Platform,
    log: Arc<RecordLog>,
    log_dir: PathBuf,
    store: Arc<Mutex<dyn Store>>,
    validate_record: RecordValidator,
    /// The lock that serializes writing, sealing and truncating the log, so that a token check and its write are
    /// atomic.
    gate: tokio::sync::Mutex<GateState>,
    view: watch::Sender<SinkView>,
    /// The error that keeps the store from applying the log's newest records, if any.
    store_error: Mutex<Option<String>>,
    /// The path of the `LogStart` file. Locked while old segments are deleted.
    start_path: tokio::sync::Mutex<PathBuf>,
    findings: Findings,
    tasks: TaskHealth,
    count_fork_rows: OnceLock<RowCounter>,
}

/// A sink's forks. Their mutex only lets the holder of the sink's write lock lend them to a blocking thread.
type Forks = Arc<Mutex<ForkStore>>;

/// The state that the sink's write lock (`Inner::gate`) protects in addition to the log.
struct GateState {
    forks: Forks,
    /// A record that was synced after its writer's lease ended and has not been removed from the log yet. Nothing may
    /// be appended until the record is removed.
    late_record: Option<ChainEntry>,
}

/// Checks that the tier can decode a record's rows. Called before a record from another region is written.
pub type RecordValidator = fn(&[u8]) -> Result<(), RecordError>;

/// Returns how far each source's trades are complete according to the store's last record, or an empty value if the
/// store is unreadable.
fn stored_proofs(store: &dyn Store) -> Arc<Proofs> {
    Arc::new(Proofs::read_from_store(store, store.position().seq).unwrap_or_default())
}

impl Sink {
    pub fn scope(&self) -> &ScopeId {
        &self.0.scope
    }

    pub fn region(&self) -> &RegionName {
        &self.0.region
    }

    pub fn view(&self) -> SinkView {
        self.0.view.borrow().clone()
    }

    /// Subscribes to changes of the view.
    pub fn watch(&self) -> watch::Receiver<SinkView> {
        self.0.view.subscribe()
    }

    pub fn journal(&self) -> Vec<JournalRange> {
        self.0.log.with_journal(|journal| journal.ranges().to_vec())
    }

    /// Returns the wall-clock times of the first and last visible write under `token`.
    pub fn visible_period(&self, token: Token) -> Option<(WallTime, WallTime)> {
        self.0.log.with_journal(|journal| journal.visible_period(token))
    }

    /// Returns the time of the last visible local write under any token.
    pub fn last_visible(&self) -> Option<WallTime> {
        self.0.log.with_journal(|journal| journal.last_visible())
    }

    /// Writes a record as the lease holder. `make` builds the record from the position of the record before it.
    ///
    /// # Errors
    ///
    /// If the log accepts the record and only the store rejects it, the record is still part of the chain.
    pub async fn write<R: Into<BatchRecord>>(
        &self,
        token: Token,
        make: impl FnOnce(Position) -> R + Send + 'static,
        is_lease_valid: LeaseCheck,
    ) -> Result<ChainEntry, SinkError> {
        let write =
            move |inner: Arc<Inner>| async move { inner.write(token, make, &is_lease_valid).await };
        self.run_to_completion(write).await
    }

    /// Saves a record that the holder could not write before its lease ended. It becomes a fork at the chain's end,
    /// without ever entering the chain.
    pub async fn fork_late_write<R: Into<BatchRecord>>(
        &self,
        token: Token,
        make: impl FnOnce(Position) -> R + Send + 'static,
    ) -> Result<(), SinkError> {
        self.run_to_completion(|inner| async move {
            let gate = inner.lock_gate().await?;
            inner.reject_late_write(&gate.forks, token, make(inner.log.end()).into()).await
        })
        .await
    }

    /// Durably saves a record that was written without a lease (`isolated_writer.rs`), outside the chain.
    pub async fn write_isolated<R: Into<BatchRecord>>(
        &self,
        make: impl FnOnce(Position) -> R + Send + 'static,
    ) -> Result<(), SinkError> {
        self.run_to_completion(|inner| async move {
            let gate = inner.lock_gate().await?;
            let record = make(lock(&gate.forks).isolated_chain().0);
            inner.save_as_fork(&gate.forks, Token::NONE, record.into()).await
        })
        .await
    }

    /// Returns whether the sink is in a period of writing without a lease. An earlier process may have started that
    /// period.
    pub async fn is_isolated(&self) -> bool {
        lock(&self.0.gate.lock().await.forks).isolated_chain().1
    }

    /// Appends records replicated from another region, as far as they extend the chain and are valid under the
    /// committed `epochs` (oldest first). Returns the number of new records.
    #[boxed]
    pub async fn append_from_peer(
        &self,
        records: Vec<Bytes>,
        epochs: Vec<Epoch>,
    ) -> Result<usize, SinkError> {
        self.run_to_completion(
            |inner| async move { inner.append_from_peer(records, &epochs).await },
        )
        .await
    }

    /// During a promotion, appends the records up to `to` that were fetched from another region's sealed sink. `token`
    /// is the token reserved for the new holder. Returns the number of new records.
    #[boxed]
    pub async fn adopt_tail(
        &self,
        token: Token,
        to: Position,
        records: Vec<Bytes>,
    ) -> Result<usize, SinkError> {
        self.run_to_completion(|inner| async move { inner.adopt_tail(token, to, records).await })
            .await
    }

    /// Rejects all tokens below `token` from now on, and returns the end of the chain.
    #[boxed]
    pub async fn seal(&self, token: Token) -> Result<Sealed, SinkError> {
        self.run_to_completion(|inner| async move {
            let _gate = inner.lock_gate().await?;
            inner.raise_fence(token).await?;
            let sealed = Sealed { token, end: inner.log.end() };
            inner.view.send_modify(|view| view.sealed = Some(sealed));
            Ok(sealed)
        })
        .await
    }

    /// Applies the epochs that the cluster committed. Raises the sink's highest token to that of the last epoch, and
    /// removes any records of an older token that lie beyond the start of a later epoch. Returns whether any record was
    /// removed.
    #[boxed]
    pub async fn apply_epochs(&self, epochs: Vec<Epoch>) -> Result<bool, SinkError> {
        let Some(last) = epochs.last().map(|epoch| epoch.token) else { return Ok(false) };
        self.run_to_completion(|inner| async move {
            let gate = inner.lock_gate().await?;
            if last > inner.log.highest_token() {
                inner.raise_fence(last).await?;
            }
            inner.view.send_modify(|view| {
                view.sealed = view.sealed.filter(|sealed| sealed.token > last);
            });
            let Some(to) = fork::cut_point(&epochs, inner.log.tokens().into_iter()) else {
                return Ok(false);
            };
            inner.truncate_into_fork(&gate.forks, to).await?;
            Ok(true)
        })
        .await
    }

    /// Returns the records that follow `after`, up to `bytes_max` bytes but at least one if any exists. Returns `None`
    /// if `after` is ahead of this chain, and an error if it is not on this chain.
    #[boxed]
    pub async fn read(
        &self,
        after: Position,
        bytes_max: usize,
    ) -> Result<Option<Vec<Bytes>>, SinkError> {
        let end = self.0.log.end();
        if after.seq > end.seq {
            return Ok(None);
        }
        let known = match self.0.log.position_at(after.seq) {
            Some(position) => position.hash,
            None => {
                let query = move |store: &mut dyn Store| -> Result<_, StoreError> {
                    Ok((store.hash_at(after.seq)?, store.oldest_seq()?))
                };
                let (hash, oldest) = self.0.with_store(query).await??;
                match hash {
                    None if after.seq + 1 < oldest => return Err(SinkError::TooOld { oldest }),
                    hash => hash.unwrap_or_default(),
                }
            }
        };
        if known != after.hash {
            return Err(ChainError::Diverged { seq: after.seq }.into());
        }
        if let Some(entries) = self.0.log.entries_after(after.seq) {
            let mut size = 0;
            let fits = |record: &Bytes| {
                size += record.len();
                size <= bytes_max || size == record.len()
            };
            return Ok(Some(
                entries.into_iter().map(|entry| entry.bytes).take_while(fits).collect(),
            ));
        }
        let read = move |store: &mut dyn Store| store.records(after.seq, end.seq, bytes_max);
        let old = self.0.with_store(read).await??;
        Ok(Some(old.into_iter().map(Bytes::from).collect()))
    }

    /// Records that an earlier process knew the records up to `seq` to be replicated.
    pub fn restore_replicated(&self, seq: u64) {
        self.0.advance_replicated(seq.min(self.0.log.end().seq));
    }

    /// Records another region's chain end. If it is on this chain, all records up to it count as replicated.
    pub fn record_peer_position(&self, end: Position) {
        if self.0.log.position_at(end.seq) == Some(end) {
            self.0.advance_replicated(end.seq);
        }
    }

    /// Returns the records of all forks.
    #[boxed]
    pub async fn fork_records(&self) -> Vec<Bytes> {
        lock(&self.0.gate.lock().await.forks).records()
    }

    /// Sets the tier's function that counts the rows in a fork record. The counts appear in [`SinkView`] and
    /// [`Sink::describe_fork`].
    #[boxed]
    pub async fn count_fork_rows_with(&self, count: RowCounter) {
        if self.0.count_fork_rows.get().is_none() {
            let gate = self.0.gate.lock().await;
            self.0.count_fork_rows.get_or_init(|| count);
            self.0.update_view(Some(&lock(&gate.forks)));
        }
    }

    /// Returns the summary that `region` reports for its fork records under `token`.
    pub fn describe_fork(&self, region: &RegionName, token: Token, records: &[Bytes]) -> Fork {
        let fork = fork::summary(&self.0.scope, region, token, records);
        fork::recount_rows(fork, records, self.0.count_fork_rows.get())
    }

    /// Marks the data as degraded for the reason `why`, or as healthy if `why` is `None`. The data stays degraded for
    /// as long as the store rejects records.
    pub fn set_degraded(&self, why: Option<String>) {
        let why = why.or_else(|| self.0.store_error());
        self.0
            .view
            .send_if_modified(|view| std::mem::replace(&mut view.degraded, why) != view.degraded);
    }

    /// Marks the data as no longer degraded, but only if `why` is the current reason.
    pub fn clear_degraded(&self, why: &str) {
        self.0.view.send_if_modified(|view| {
            view.degraded.take_if(|current_reason| *current_reason == why).is_some()
        });
    }

    /// Waits until a disk error stops the log, and returns the error.
    #[boxed]
    pub async fn wait_for_failure(&self) -> String {
        self.0.log.wait_for_failure().await.to_string()
    }

    #[boxed]
    pub async fn close(&self) -> io::Result<()> {
        let _gate = self.0.gate.lock().await;
        self.0.log.close().await
    }

    /// Runs an operation in its own task, so that it completes even if the caller is cancelled.
    async fn run_to_completion<T, F, A>(&self, operation: A) -> Result<T, SinkError>
    where
        T: Send + 'static,
        A: FnOnce(Arc<Inner>) -> F,
        F: Future<Output = Result<T, SinkError>> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let (inner, operation) = (Arc::clone(&self.0), operation(Arc::clone(&self.0)));
        let task = Box::pin(async move {
            drop(sender.send(operation.await));
            inner.delete_old_segments().await;
        });
        drop(self.0.platform.spawn.spawn("sink", task));
        receiver.await.unwrap_or(Err(SinkError::Stopped))
    }
}

impl Inner {
    async fn write<R: Into<BatchRecord>>(
        &self,
        token: Token,
        make: impl FnOnce(Position) -> R,
        is_lease_valid: &LeaseCheck,
    ) -> Result<ChainEntry, SinkError> {
        let mut gate = self.lock_gate().await?;
        let current = self.log.highest_token();
        let record = make(self.log.end()).into();
        if token < current {
            self.reject_late_write(&gate.forks, token, record).await?;
            return Err(SinkError::Fenced { presented: token, current });
        }
        if token > current {
            return Err(SinkError::NotGranted { presented: token, current });
        }
        let sealed = self.view.borrow().sealed.map(|sealed| sealed.token);
        if let Some(sealed) = sealed.filter(|sealed| *sealed >= token) {
            return Err(SinkError::Sealed { token: sealed });
        }
        let at = self.now();
        if !is_lease_valid() {
            self.reject_late_write(&gate.forks, token, record).await?;
            return Err(SinkError::Late { token, synced: false });
        }
        self.ensure_writable()?;
        if self.store_error().is_some() {
            self.catch_up().await?;
        }
        let bytes = Bytes::from(record.encode());
        let draft = NewRecord { bytes, origin: Origin::Local, presented_token: token, at };
        let entries = self.log.append(vec![draft]).await?;
        if !is_lease_valid() {
            // The lease ended during the sync, so the record is on disk but was never visible. It must be removed
            // before anything else is appended.
            gate.late_record = entries.into_iter().next();
            self.withdraw_late_record(&mut gate).await?;
            return Err(SinkError::Late { token, synced: true });
        }
        self.publish(&entries).await?;
        entries.into_iter().next().ok_or(SinkError::Stopped)
    }

    /// Takes the sink's write lock. Before returning, removes from the log any record that was synced after its
    /// writer's lease ended.
    async fn lock_gate(&self) -> Result<tokio::sync::MutexGuard<'_, GateState>, SinkError> {
        let mut gate = self.gate.lock().await;
        self.withdraw_late_record(&mut gate).await?;
        Ok(gate)
    }

    /// Moves a record that was synced after its writer's lease ended from the log into a fork. On a full disk the
    /// record stays in the log, and [`Inner::lock_gate`] fails until there is space.
    async fn withdraw_late_record(&self, gate: &mut GateState) -> Result<(), SinkError> {
        let GateState { forks, late_record } = gate;
        let Some(entry) = late_record else { return Ok(()) };
        let (header, token, seq) = (entry.header, entry.header.token, entry.position.seq);
        self.save_fork(forks, token, vec![entry.bytes.clone()]).await?;
        self.log.cut(seq - 1).await?;
        *late_record = None;
        self.journal_rejection(token, seq, header.rows.into(), Fate::Fenced);
        self.journal_rejection(token, seq, header.rows.into(), Fate::Forked);
        self.update_view(Some(&lock(forks)));
        Ok(())
    }

    async fn append_from_peer(
        &self,
        records: Vec<Bytes>,
        epochs: &[Epoch],
    ) -> Result<usize, SinkError> {
        let _gate = self.lock_gate().await?;
        let newest = epochs.last().map_or(Token::NONE, |epoch| epoch.token);
        let current = self.log.highest_token();
        if newest < current {
            return Err(SinkError::Sealed { token: current });
        }
        let mut stopped = None;
        let mut taken = Vec::new();
        for bytes in records {
            let header = match decode_header(&bytes) {
                Ok(header) => header,
                Err(error) => {
                    stopped = Some(ChainError::Unreadable(error).into());
                    break;
                }
            };
            let (seq, token) = (header.seq(), header.token);
            let beyond = fork::committed_end(epochs, token).is_some_and(|end| seq > end);
            if beyond {
                self.journal_rejection(token, seq, u64::from(header.rows), Fate::Fenced);
                stopped = Some(SinkError::Fenced { presented: token, current });
                break;
            }
            if token > newest {
                stopped = Some(SinkError::NotGranted { presented: token, current: newest });
                break;
            }
            taken.push((bytes, token));
        }
        let done = self.append_replicated(taken, Origin::Replicated, None).await;
        self.update_view(None);
        match (done, stopped) {
            (Err(error), _) | (Ok(0), Some(error)) => Err(error),
            (Ok(count), _) => Ok(count),
        }
    }

    async fn adopt_tail(
        &self,
        token: Token,
        to: Position,
        records: Vec<Bytes>,
    ) -> Result<usize, SinkError> {
        let _gate = self.lock_gate().await?;
        let current = self.log.highest_token();
        if token < current {
            return Err(SinkError::Fenced { presented: token, current });
        }
        if token > current {
            return Err(SinkError::NotGranted { presented: token, current });
        }
        let fits = |bytes: &Bytes| decode_header(bytes).is_ok_and(|h| h.seq() <= to.seq);
        let taken: Vec<_> =
            records.into_iter().take_while(fits).map(|bytes| (bytes, token)).collect();
        let done = self.append_replicated(taken, Origin::Adopted, Some(to)).await?;
        self.update_view(None);
        Ok(done)
    }

    /// Skips the records that are already in the chain, then appends and publishes the rest together.
    async fn append_replicated(
        &self,
        records: Vec<(Bytes, Token)>,
        origin: Origin,
        to: Option<Position>,
    ) -> Result<usize, SinkError> {
        self.ensure_writable()?;
        let (at, end) = (self.now(), self.log.end());
        let mut drafts = Vec::new();
        let mut last = end;
        for (bytes, presented_token) in records {
            let Ok(header) = decode_header(&bytes) else { break };
            if header.seq() <= end.seq {
                continue;
            }
            (self.validate_record)(&bytes).map_err(ChainError::Unreadable)?;
            last = position_after(last, &bytes);
            drafts.push(NewRecord { bytes, origin, presented_token, at });
        }
        if drafts.is_empty() {
            return Ok(0);
        }
        if let Some(to) = to
            && last.seq == to.seq
            && last.hash != to.hash
        {
            return Err(ChainError::Diverged { seq: to.seq }.into());
        }
        let entries = self.log.append(drafts).await?;
        // Other regions rely only on the log, so a store error is ignored here. The store is retried later.
        drop(self.publish(&entries).await);
        self.advance_replicated(self.log.end().seq);
        Ok(entries.len())
    }

    fn advance_replicated(&self, seq: u64) {
        self.view.send_if_modified(|view| {
            let grows = seq > view.replicated_seq;
            view.replicated_seq = view.replicated_seq.max(seq);
            grows
        });
    }

    /// Fails if the log's folder is gone or the disk is full. On a full disk, the rest of the segment is reserved for
    /// the small entries that raise the token, truncate the chain or journal a write. Sealing therefore never waits
    /// behind a record that does not fit.
    fn ensure_writable(&self) -> Result<(), SinkError> {
        // Check the folder explicitly, because writes to an open file still succeed after the file was deleted.
        if watchdog::is_gone(self.platform.disk.as_ref(), &self.log_dir) {
            return Err(SinkError::FolderMissing(self.platform.disk.display_path(&self.log_dir)));
        }
        self.log.no_space().map_or(Ok(()), |shortage| Err(SinkError::Full(shortage)))
    }

    async fn publish(&self, entries: &[ChainEntry]) -> Result<(), SinkError> {
        self.log.publish(entries, self.now());
        let records: Vec<_> = entries.iter().map(|e| (e.bytes.clone(), e.position.hash)).collect();
        if self.store_error().is_some() {
            return self.catch_up().await;
        }
        let apply = move |store: &mut dyn Store| {
            Ok(records.iter().try_for_each(|(bytes, hash)| store.apply(bytes, *hash).map(drop))?)
        };
        self.change_store(apply).await
    }

    /// Deletes old log segments whose records are durable in the store.
    async fn delete_old_segments(&self) {
        if !self.log.has_obsolete_segments() {
            return self.tasks.succeeded(BackgroundTask::LogTrim);
        }
        // If the lock is taken, another task is already deleting the old segments.
        let Ok(path) = self.start_path.try_lock() else { return };
        let done = async {
            let settle = |store: &mut dyn Store| -> Result<_, StoreError> {
                Ok(store.try_sync()?.then(|| store.position().seq))
            };
            // An open SQLite reader can keep the store from syncing. In that case give up; the next write tries again.
            let Some(settled) = self.with_store(settle).await?? else { return Ok(()) };
            let start = self.log.next_start().await?;
            if settled >= start.base.seq {
                self.save_start(&start, &path).await?;
                self.delete_segments_before(start).await?;
            }
            Ok::<_, SinkError>(())
        };
        self.tasks.record(BackgroundTask::LogTrim, done.await);
    }

    fn store_error(&self) -> Option<String> {
        lock(&self.store_error).clone()
    }

    async fn truncate_into_fork(&self, forks: &Forks, to: u64) -> Result<(), SinkError> {
        self.log.position_at(to).ok_or(SinkError::CutTooDeep { to })?;
        let gone = self.log.load_entries_after(to);
        if to + gone.len() as u64 != self.log.end().seq {
            return Err(SinkError::CutTooDeep { to });
        }
        let mut by_token: BTreeMap<Token, Vec<&ChainEntry>> = BTreeMap::new();
        gone.iter().for_each(|entry| by_token.entry(entry.header.token).or_default().push(entry));
        let at = self.now();
        for (token, entries) in by_token {
            let records: Vec<Bytes> = entries.iter().map(|entry| entry.bytes.clone()).collect();
            let fork = self.save_fork(forks, token, records).await?;
            tracing::warn!(scope = %self.scope, fork = %fork.name, rows = fork.rows, "fork cut");
            self.log.add_journal_entry(JournalEntry {
                token,
                fate: Fate::Forked,
                from_seq: entries.first().map_or(0, |entry| entry.position.seq),
                to_seq: entries.last().map_or(0, |entry| entry.position.seq),
                rows: entries.iter().map(|entry| u64::from(entry.header.rows)).sum(),
                at,
            });
        }
        self.log.cut(to).await?;
        self.view.send_modify(|view| view.replicated_seq = view.replicated_seq.min(to));
        // The log stays truncated even if the store cannot roll back yet, so the error is ignored here.
        drop(self.catch_up().await);
        self.update_view(Some(&lock(forks)));
        Ok(())
    }

    /// Records in the journal that a write was rejected because its lease had ended, and saves the write's rows as a
    /// fork.
    async fn reject_late_write(
        &self,
        forks: &Forks,
        token: Token,
        late: BatchRecord,
    ) -> Result<(), SinkError> {
        let (seq, rows) = (late.header.seq(), u64::from(late.header.rows));
        self.journal_rejection(token, seq, rows, Fate::Fenced);
        if rows > 0 {
            self.save_as_fork(forks, token, late).await?;
        }
        Ok(())
    }

    /// Saves a record that is not part of the chain as a fork.
    async fn save_as_fork(
        &self,
        forks: &Forks,
        token: Token,
        record: BatchRecord,
    ) -> Result<(), SinkError> {
        let (seq, rows) = (record.header.seq(), u64::from(record.header.rows));
        self.save_fork(forks, token, vec![record.encode().into()]).await?;
        self.journal_rejection(token, seq, rows, Fate::Forked);
        self.update_view(Some(&lock(forks)));
        Ok(())
    }

    async fn save_fork(
        &self,
        forks: &Forks,
        token: Token,
        records: Vec<Bytes>,
    ) -> Result<Fork, SinkError> {
        let forks = Arc::clone(forks);
        let save = move |disk: &dyn Disk| lock(&forks).save(disk, token, &records);
        self.with_disk(save).await?.map_err(SinkError::Fork)
    }

    async fn save_start(&self, start: &LogStart, path: &Path) -> Result<(), SinkError> {
        let (start, path) = (start.clone(), path.to_owned());
        Ok(self.with_disk(move |disk| start.write(disk, &path)).await?.map_err(LogError::from)?)
    }

    async fn delete_segments_before(&self, start: LogStart) -> Result<(), SinkError> {
        let log = Arc::clone(&self.log);
        self.run_blocking(move || log.delete_segments_before(&start))
            .await?
            .map_err(LogError::from)?;
        Ok(())
    }

    async fn raise_fence(&self, token: Token) -> Result<(), SinkError> {
        let current = self.log.highest_token();
        if token < current {
            return Err(SinkError::Fenced { presented: token, current });
        }
        self.log.raise_fence(token).await?;
        self.view.send_modify(|view| view.highest_token = self.log.highest_token());
        Ok(())
    }

    fn journal_rejection(&self, token: Token, seq: u64, rows: u64, fate: Fate) {
        let (from_seq, to_seq, at) = (seq, seq, self.now());
        self.log.add_journal_entry(JournalEntry { token, fate, from_seq, to_seq, rows, at });
        if fate == Fate::Fenced {
            self.view.send_modify(|view| view.rejected_writes += 1);
            tracing::warn!(scope = %self.scope, %token, seq, rows, "write rejected");
        }
    }

    /// Updates the view's per-source completeness information without notifying watchers, which see it after the next
    /// [`Inner::update_view`].
    fn set_proofs(&self, proofs: Arc<Proofs>) {
        self.view.send_if_modified(|view| {
            view.proofs = proofs;
            false
        });
    }

    fn update_view(&self, forks: Option<&ForkStore>) {
        self.view.send_modify(|view| {
            view.end = self.log.end();
            view.last_header = self.log.last();
            view.rows = self.log.rows();
            view.highest_token = self.log.highest_token();
            if let Some(forks) = forks {
                view.forks = forks.list_recounted(self.count_fork_rows.get());
            }
        });
    }

    fn now(&self) -> Timestamp {
        Timestamp { wall: self.platform.clock.wall(), boot_ns: self.platform.clock.boot().0 }
    }

    async fn with_store<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut dyn Store) -> T + Send + 'static,
    ) -> Result<T, SinkError> {
        let store = Arc::clone(&self.store);
        self.run_blocking(move || query(&mut *lock(&store))).await
    }

    async fn with_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk) -> T + Send + 'static,
    ) -> Result<T, SinkError> {
        let disk = Arc::clone(&self.platform.disk);
        self.run_blocking(move || work(&*disk)).await
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, SinkError> {
        crate::run_blocking(&*self.platform.spawn, work).await.ok_or(SinkError::Stopped)
    }
}

#[cfg(test)]
pub(crate) mod tests;
