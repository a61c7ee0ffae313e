//! A sink: the batch log and store of one scope in one region, behind the fence.
//!
//! Whoever writes shows a token. Check and write are one critical section with respect to sealing:
//! a seal waits for the write in flight, raises the highest token on the disk, and only then says
//! where the chain ends. So what a seal answered is final.
//!
//! What always holds:
//!  1. a token below the highest is turned away, counted and noted; the highest is on the disk
//!     before the first write under it, and only seals and committed grants raise it;
//!  2. a record is visible only after its sync, and an own one only if the lease lived then too;
//!     one that came too late leaves the chain at once and is kept as a fork;
//!  3. records of an older token beyond the start of a later epoch are never served: they are cut
//!     before anything else is exchanged;
//!  4. no caller that gives up leaves a write half done: each act runs to its end by itself.
//!
//! Deliberately absent: leases (the writer brings the question), the network, what a row means.
//! Next: `log.rs` for what is on the disk, `fence/copies.rs` for whoever was away for long, `scope.rs` of the
//! worker for who calls.

mod catch_up;
mod copies;
mod open;
mod recovery;

pub use copies::RowsCopy;
pub use open::{OpenError, SinkLocation};
pub use recovery::Replacement;

use crate::lock;
use crate::storage::fenced_log::fork::{self, Forks, RowCounter};
use crate::storage::fenced_log::journal::{JournalEntry, Timestamp};
use crate::storage::fenced_log::log::{ChainError, Draft, Entry, LogError, Origin, RecordLog};
use crate::storage::fenced_log::proofs::Proofs;
use crate::storage::fenced_log::record::{
    Header, Record, RecordError, decode_header, position_after,
};
use crate::storage::fenced_log::store::{Store, StoreError};
use crate::storage::findings::Findings;
use crate::storage::watchdog;
use bytes::Bytes;
use cryptorun_core::model::report::{Fork, Sealed};
use cryptorun_core::model::scope::{Epoch, ScopeId};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{Fate, JournalRange};
use cryptorun_platform::Platform;
use cryptorun_platform::boxed;
use cryptorun_platform::segments::NoSpace;
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use tokio::sync::{oneshot, watch};

/// A day of batches; zeroing one takes milliseconds.
pub const SEGMENT_BYTES: u64 = 8 << 20;

/// What others may know of a sink without waiting for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SinkView {
    pub end: Position,
    pub last: Option<Header>,
    /// Those of the last record that the store has taken.
    pub proofs: Arc<Proofs>,
    pub rows: u64,
    /// The last record that another region is known to have.
    pub replicated: u64,
    /// The highest token stored.
    pub highest: Token,
    /// The last seal's answer, until a grant at or above it is known.
    pub sealed: Option<Sealed>,
    /// Writes turned away since the log began.
    pub fenced: u64,
    pub forks: Vec<Fork>,
    /// Why the data is not to be trusted, while it is not.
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
    Vanished(PathBuf),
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

/// A cheap handle; clones are the same sink.
#[derive(Clone)]
pub struct Sink(Arc<Inner>);

struct Inner {
    scope: ScopeId,
    region: RegionName,
    platform: Platform,
    log: Arc<RecordLog>,
    log_dir: PathBuf,
    store: Arc<Mutex<dyn Store>>,
    check: RecordValidator,
    /// The critical section of invariant 1.
    gate: tokio::sync::Mutex<Guarded>,
    view: watch::Sender<SinkView>,
    /// Why the store lacks the end of the chain, while it does.
    behind: Mutex<Option<String>>,
    /// Says where the log starts; held by whoever takes old segments away.
    start: tokio::sync::Mutex<PathBuf>,
    /// No older program will have to open it.
    may_shorten: AtomicBool,
    findings: Findings,
    count_fork_rows: OnceLock<RowCounter>,
}

/// What the gate guards beyond the log.
struct Guarded {
    forks: Forks,
    /// A record that was synced when its lease was over, until it is out of the chain: nothing may
    /// follow where it stands.
    unseen: Option<Entry>,
}

/// Says whether a record has rows that its tier can read: asked before one of another region is written.
pub type RecordValidator = fn(&[u8]) -> Result<(), RecordError>;

/// A store that cannot be read proves nothing.
fn proofs_in(store: &dyn Store) -> Arc<Proofs> {
    Arc::new(Proofs::stored(store, store.position().seq).unwrap_or_default())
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

    /// Told of every change of the view.
    pub fn watch(&self) -> watch::Receiver<SinkView> {
        self.0.view.subscribe()
    }

    pub fn journal(&self) -> Vec<JournalRange> {
        self.0.log.with_journal(|journal| journal.ranges().to_vec())
    }

    /// First and last visible write under a token, by the wall clock.
    pub fn visible(
        &self,
        token: Token,
    ) -> Option<(cryptorun_core::types::time::WallTime, cryptorun_core::types::time::WallTime)>
    {
        self.0.log.with_journal(|journal| journal.visible(token))
    }

    /// The last moment at which anything written here was visible, whatever its token.
    pub fn last_visible(&self) -> Option<cryptorun_core::types::time::WallTime> {
        self.0.log.with_journal(|journal| journal.last_visible())
    }

    /// Writes a record as holder. `make` gets the position it will follow.
    ///
    /// # Errors
    /// If the store rejects the record, it is part of the chain all the same.
    pub async fn write<R: Into<Record>>(
        &self,
        token: Token,
        make: impl FnOnce(Position) -> R + Send + 'static,
        lives: LeaseCheck,
    ) -> Result<Entry, SinkError> {
        self.run(|inner| async move { inner.write(token, make, &lives).await }).await
    }

    /// Keeps what a holder had admitted and could not write in time: a fork of the end of its
    /// chain that was never part of it.
    pub async fn fork_late_write<R: Into<Record>>(
        &self,
        token: Token,
        make: impl FnOnce(Position) -> R + Send + 'static,
    ) -> Result<(), SinkError> {
        self.run(|inner| async move {
            let mut gate = inner.enter().await?;
            inner.keep_late(&mut gate.forks, token, make(inner.log.end()).into())
        })
        .await
    }

    /// Keeps a record that was written without any lease (`warm/isolated_writer.rs`). On the disk on return,
    /// and no part of the chain.
    pub async fn write_isolated<R: Into<Record>>(
        &self,
        make: impl FnOnce(Position) -> R + Send + 'static,
    ) -> Result<(), SinkError> {
        self.run(|inner| async move {
            let mut gate = inner.enter().await?;
            let record = make(gate.forks.isolated().0);
            inner.keep(&mut gate.forks, Token::NONE, record.into())
        })
        .await
    }

    /// Whether an earlier life was writing without a lease, and nobody has ended it.
    pub async fn is_isolated(&self) -> bool {
        self.0.gate.lock().await.forks.isolated().1
    }

    /// Applies records of another sink that follow the chain, as far as the known epochs allow;
    /// the newest epoch is the last. Says how many were new.
    #[boxed]
    pub async fn follow(
        &self,
        records: Vec<Bytes>,
        epochs: Vec<Epoch>,
    ) -> Result<usize, SinkError> {
        self.run(|inner| async move { inner.follow(records, &epochs).await }).await
    }

    /// Takes records of a sealed sink under the token that was reserved, up to `to`.
    #[boxed]
    pub async fn adopt(
        &self,
        token: Token,
        to: Position,
        records: Vec<Bytes>,
    ) -> Result<usize, SinkError> {
        self.run(|inner| async move { inner.adopt(token, to, records).await }).await
    }

    /// Refuses everything below `token` from now on and says where the chain ends.
    #[boxed]
    pub async fn seal(&self, token: Token) -> Result<Sealed, SinkError> {
        self.run(|inner| async move {
            let _gate = inner.enter().await?;
            inner.raise(token).await?;
            let sealed = Sealed { token, end: inner.log.end() };
            inner.view.send_modify(|view| view.sealed = Some(sealed));
            Ok(sealed)
        })
        .await
    }

    /// Takes over the epochs as the cluster committed them: raises the highest token to the last
    /// one's and cuts what lies beyond a later epoch's start. Says whether anything was cut.
    #[boxed]
    pub async fn acknowledge(&self, epochs: Vec<Epoch>) -> Result<bool, SinkError> {
        let Some(last) = epochs.last().map(|epoch| epoch.token) else { return Ok(false) };
        self.run(|inner| async move {
            let mut gate = inner.enter().await?;
            if last > inner.log.fence() {
                inner.raise(last).await?;
            }
            inner.view.send_modify(|view| {
                view.sealed = view.sealed.filter(|sealed| sealed.token > last);
            });
            let Some(to) = fork::cut_behind(&epochs, inner.log.tokens().into_iter()) else {
                return Ok(false);
            };
            inner.cut(&mut gate.forks, to).await?;
            Ok(true)
        })
        .await
    }

    /// Records behind `after`, at most `bytes_max` of them in bytes but one if there is one. None
    /// when `after` is ahead of this chain; an error when it is not on it.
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
                let ask = move |store: &mut dyn Store| -> Result<_, StoreError> {
                    Ok((store.hash_at(after.seq)?, store.oldest()?))
                };
                let (hash, oldest) = self.0.with_store(ask).await??;
                match hash {
                    None if after.seq + 1 < oldest => return Err(SinkError::TooOld { oldest }),
                    hash => hash.unwrap_or_default(),
                }
            }
        };
        if known != after.hash {
            return Err(ChainError::Diverged { seq: after.seq }.into());
        }
        if let Some(entries) = self.0.log.since(after.seq) {
            let mut size = 0;
            let fits = |entry: &Entry| {
                size += entry.bytes.len();
                size <= bytes_max || size == entry.bytes.len()
            };
            return Ok(Some(
                entries
                    .into_iter()
                    .take_while({
                        let mut fits = fits;
                        move |entry| fits(entry)
                    })
                    .map(|entry| entry.bytes)
                    .collect(),
            ));
        }
        let read = move |store: &mut dyn Store| store.records(after.seq, end.seq, bytes_max);
        let old = self.0.with_store(read).await??;
        Ok(Some(old.into_iter().map(Bytes::from).collect()))
    }

    /// Another region says where its chain ends: what is before that is in both.
    pub fn is_elsewhere(&self, end: Position) {
        if self.0.log.position_at(end.seq) == Some(end) {
            self.0.replicated(end.seq);
        }
    }

    /// Every record that was cut off and is kept.
    #[boxed]
    pub async fn cut_off(&self) -> Vec<Bytes> {
        self.0.gate.lock().await.forks.records()
    }

    /// Has the rows of forks counted as the tier's users count them, in the view and in [`Sink::describe_fork`].
    #[boxed]
    pub async fn count_fork_rows_with(&self, count: RowCounter) {
        if self.0.count_fork_rows.get().is_none() {
            let gate = self.0.gate.lock().await;
            self.0.count_fork_rows.get_or_init(|| count);
            self.0.show(Some(&gate.forks));
        }
    }

    /// Returns what a region reports of the records that it cut off under one token.
    pub fn describe_fork(&self, region: &RegionName, token: Token, records: &[Bytes]) -> Fork {
        let fork = fork::summary(&self.0.scope, region, token, records);
        fork::recounted(fork, records, self.0.count_fork_rows.get())
    }

    /// From now on what the store has may leave the log.
    pub fn may_shorten(&self) {
        self.0.may_shorten.store(true, Ordering::Relaxed);
    }

    /// Marks the data as not to be trusted, or as good again. A store that rejects records stays marked.
    pub fn set_degraded(&self, why: Option<String>) {
        let why = why.or_else(|| self.0.behind());
        self.0.view.send_if_modified(|view| {
            let changed = view.degraded != why;
            view.degraded = why;
            changed
        });
    }

    /// Marks the data as good again where `why` is all that was said against it.
    pub fn clear_degraded(&self, why: &str) {
        self.0.view.send_if_modified(|view| view.degraded.take_if(|said| *said == why).is_some());
    }

    /// Returns when the disk has failed the log.
    #[boxed]
    pub async fn failed(&self) -> String {
        self.0.log.failed().await.to_string()
    }

    #[boxed]
    pub async fn close(&self) -> io::Result<()> {
        let _gate = self.0.gate.lock().await;
        self.0.log.close().await
    }

    /// Runs an act to its end even if the caller stops waiting.
    async fn run<T, F, A>(&self, act: A) -> Result<T, SinkError>
    where
        T: Send + 'static,
        A: FnOnce(Arc<Inner>) -> F,
        F: Future<Output = Result<T, SinkError>> + Send + 'static,
    {
        let (replay, told) = oneshot::channel();
        let (inner, act) = (Arc::clone(&self.0), act(Arc::clone(&self.0)));
        let task = Box::pin(async move {
            drop(replay.send(act.await));
            inner.shorten().await;
        });
        drop(self.0.platform.spawn.spawn("sink", task));
        told.await.unwrap_or(Err(SinkError::Stopped))
    }
}

impl Inner {
    async fn write<R: Into<Record>>(
        &self,
        token: Token,
        make: impl FnOnce(Position) -> R,
        lives: &LeaseCheck,
    ) -> Result<Entry, SinkError> {
        let mut gate = self.enter().await?;
        let current = self.log.fence();
        let record = make(self.log.end()).into();
        if token < current {
            self.keep_late(&mut gate.forks, token, record)?;
            return Err(SinkError::Fenced { presented: token, current });
        }
        if token > current {
            return Err(SinkError::NotGranted { presented: token, current });
        }
        let sealed = self.view.borrow().sealed.map(|sealed| sealed.token);
        if let Some(sealed) = sealed.filter(|sealed| *sealed >= token) {
            return Err(SinkError::Sealed { token: sealed });
        }
        let at = self.moment();
        if !lives() {
            self.keep_late(&mut gate.forks, token, record)?;
            return Err(SinkError::Late { token, synced: false });
        }
        self.has_space()?;
        if self.behind().is_some() {
            self.catch_up().await?;
        }
        let bytes = Bytes::from(record.encode());
        let draft = Draft { bytes, origin: Origin::Own, shown: token, at };
        let entries = self.log.append(vec![draft]).await?;
        if !lives() {
            // Synced and seen by nobody: it leaves the chain before anything else gets in.
            gate.unseen = entries.into_iter().next();
            self.withdraw(&mut gate).await?;
            return Err(SinkError::Late { token, synced: true });
        }
        self.publish(&entries).await?;
        entries.into_iter().next().ok_or(SinkError::Stopped)
    }

    /// Through the gate, once what must not be followed is out of the way.
    async fn enter(&self) -> Result<tokio::sync::MutexGuard<'_, Guarded>, SinkError> {
        let mut gate = self.gate.lock().await;
        self.withdraw(&mut gate).await?;
        Ok(gate)
    }

    /// Keeps a record that came too late as a fork and cuts it off. Where the disk is full it stays
    /// where it is, and the gate shut, until it is not.
    async fn withdraw(&self, gate: &mut Guarded) -> Result<(), SinkError> {
        let Guarded { forks, unseen } = gate;
        let Some(entry) = unseen else { return Ok(()) };
        let (token, seq) = (entry.header.token, entry.position.seq);
        let rows = u64::from(entry.header.rows);
        let disk = self.platform.disk.as_ref();
        forks.keep(disk, token, std::slice::from_ref(&entry.bytes)).map_err(SinkError::Fork)?;
        self.log.cut(seq - 1).await?;
        *unseen = None;
        self.turned_away(token, seq, rows, Fate::Fenced);
        self.turned_away(token, seq, rows, Fate::Forked);
        self.show(Some(forks));
        Ok(())
    }

    async fn follow(&self, records: Vec<Bytes>, epochs: &[Epoch]) -> Result<usize, SinkError> {
        let _gate = self.enter().await?;
        let newest = epochs.last().map_or(Token::NONE, |epoch| epoch.token);
        let current = self.log.fence();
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
                self.turned_away(token, seq, u64::from(header.rows), Fate::Fenced);
                stopped = Some(SinkError::Fenced { presented: token, current });
                break;
            }
            if token > newest {
                stopped = Some(SinkError::NotGranted { presented: token, current: newest });
                break;
            }
            taken.push((bytes, token));
        }
        let done = self.append_foreign(taken, Origin::Followed, None).await;
        self.show(None);
        match (done, stopped) {
            (Err(error), _) | (Ok(0), Some(error)) => Err(error),
            (Ok(count), _) => Ok(count),
        }
    }

    async fn adopt(
        &self,
        token: Token,
        to: Position,
        records: Vec<Bytes>,
    ) -> Result<usize, SinkError> {
        let _gate = self.enter().await?;
        let current = self.log.fence();
        match token.cmp(&current) {
            std::cmp::Ordering::Less => {
                return Err(SinkError::Fenced { presented: token, current });
            }
            std::cmp::Ordering::Greater => {
                return Err(SinkError::NotGranted { presented: token, current });
            }
            std::cmp::Ordering::Equal => {}
        }
        let fits = |bytes: &Bytes| decode_header(bytes).is_ok_and(|h| h.seq() <= to.seq);
        let taken: Vec<_> =
            records.into_iter().take_while(fits).map(|bytes| (bytes, token)).collect();
        let done = self.append_foreign(taken, Origin::Adopted, Some(to)).await?;
        self.show(None);
        Ok(done)
    }

    /// Skips what is there already; appends and publishes the rest as one run.
    async fn append_foreign(
        &self,
        records: Vec<(Bytes, Token)>,
        origin: Origin,
        to: Option<Position>,
    ) -> Result<usize, SinkError> {
        self.has_space()?;
        let (at, end) = (self.moment(), self.log.end());
        let mut drafts = Vec::new();
        let mut last = end;
        for (bytes, shown) in records {
            let Ok(header) = decode_header(&bytes) else { break };
            if header.seq() <= end.seq {
                continue;
            }
            (self.check)(&bytes).map_err(ChainError::Unreadable)?;
            last = position_after(last, &bytes);
            drafts.push(Draft { bytes, origin, shown, at });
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
        // The log has them, which is all that another region relies on. The store is offered them again.
        drop(self.publish(&entries).await);
        self.replicated(self.log.end().seq);
        Ok(entries.len())
    }

    fn replicated(&self, seq: u64) {
        self.view.send_if_modified(|view| {
            let grows = seq > view.replicated;
            view.replicated = view.replicated.max(seq);
            grows
        });
    }

    /// A full disk takes fences, cuts and notes in what is left of the segment, and no records: a
    /// seal must not wait behind one that finds no room.
    fn has_space(&self) -> Result<(), SinkError> {
        // Writes to an open file succeed after the file was deleted.
        if watchdog::is_gone(self.platform.disk.as_ref(), &self.log_dir) {
            return Err(SinkError::Vanished(self.platform.disk.show(&self.log_dir)));
        }
        self.log.no_space().map_or(Ok(()), |short| Err(SinkError::Full(short)))
    }

    async fn publish(&self, entries: &[Entry]) -> Result<(), SinkError> {
        self.log.publish(entries, self.moment());
        let records: Vec<_> = entries.iter().map(|e| (e.bytes.clone(), e.position.hash)).collect();
        match self.behind() {
            Some(_) => self.catch_up().await,
            None => {
                self.change_store(move |store| {
                    Ok(records
                        .iter()
                        .try_for_each(|(bytes, hash)| store.apply(bytes, *hash).map(drop))?)
                })
                .await
            }
        }
    }

    /// Takes away segments of the log that only repeat what the store has.
    async fn shorten(&self) {
        if !self.may_shorten.load(Ordering::Relaxed) || !self.log.is_longer_than_needed() {
            return;
        }
        // Whoever is at it has seen as much.
        let Ok(path) = self.start.try_lock() else { return };
        let done = async {
            let settle = |store: &mut dyn Store| -> Result<_, StoreError> {
                Ok(store.settle()?.then(|| store.position().seq))
            };
            // A reader may hold it up: the next write tries again.
            let Some(settled) = self.with_store(settle).await?? else { return Ok(()) };
            let start = self.log.next_start().await?;
            if settled >= start.base.seq {
                start.write(self.platform.disk.as_ref(), &path).map_err(LogError::from)?;
                self.log.shorten(&start).map_err(LogError::from)?;
            }
            Ok::<_, SinkError>(())
        };
        if let Err(error) = done.await {
            tracing::warn!(scope = %self.scope, %error, "cannot trim the batch log");
        }
    }

    fn behind(&self) -> Option<String> {
        self.behind.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    async fn cut(&self, forks: &mut Forks, to: u64) -> Result<(), SinkError> {
        self.log.position_at(to).ok_or(SinkError::CutTooDeep { to })?;
        let gone = self.log.since(to).ok_or(SinkError::CutTooDeep { to })?;
        let mut by_token: std::collections::BTreeMap<Token, Vec<&Entry>> = Default::default();
        gone.iter().for_each(|entry| by_token.entry(entry.header.token).or_default().push(entry));
        let at = self.moment();
        for (token, entries) in by_token {
            let records: Vec<Bytes> = entries.iter().map(|entry| entry.bytes.clone()).collect();
            let disk = self.platform.disk.as_ref();
            let fork = forks.keep(disk, token, &records).map_err(SinkError::Fork)?;
            tracing::warn!(scope = %self.scope, fork = %fork.name, rows = fork.rows, "fork cut");
            self.log.note(JournalEntry {
                token,
                fate: Fate::Forked,
                from_seq: entries.first().map_or(0, |entry| entry.position.seq),
                to_seq: entries.last().map_or(0, |entry| entry.position.seq),
                rows: entries.iter().map(|entry| u64::from(entry.header.rows)).sum(),
                at,
            });
        }
        self.log.cut(to).await?;
        self.view.send_modify(|view| view.replicated = view.replicated.min(to));
        // The chain is cut whether or not the store follows at once.
        drop(self.catch_up().await);
        self.show(Some(forks));
        Ok(())
    }

    /// Counts a write that came too late, and keeps its rows as a fork.
    fn keep_late(&self, forks: &mut Forks, token: Token, late: Record) -> Result<(), SinkError> {
        let (seq, rows) = (late.header.seq(), u64::from(late.header.rows));
        self.turned_away(token, seq, rows, Fate::Fenced);
        if rows > 0 {
            self.keep(forks, token, late)?;
        }
        Ok(())
    }

    /// Keeps a record that is no part of the chain.
    fn keep(&self, forks: &mut Forks, token: Token, record: Record) -> Result<(), SinkError> {
        let (seq, rows) = (record.header.seq(), u64::from(record.header.rows));
        let bytes = Bytes::from(record.encode());
        forks.keep(self.platform.disk.as_ref(), token, &[bytes]).map_err(SinkError::Fork)?;
        self.turned_away(token, seq, rows, Fate::Forked);
        self.show(Some(forks));
        Ok(())
    }

    async fn raise(&self, token: Token) -> Result<(), SinkError> {
        let current = self.log.fence();
        if token < current {
            return Err(SinkError::Fenced { presented: token, current });
        }
        self.log.raise_fence(token).await?;
        self.view.send_modify(|view| view.highest = self.log.fence());
        Ok(())
    }

    fn turned_away(&self, token: Token, seq: u64, rows: u64, fate: Fate) {
        self.log.note(JournalEntry {
            token,
            fate,
            from_seq: seq,
            to_seq: seq,
            rows,
            at: self.moment(),
        });
        if fate == Fate::Fenced {
            self.view.send_modify(|view| view.fenced += 1);
            tracing::warn!(scope = %self.scope, %token, seq, rows, "write rejected");
        }
    }

    /// Watchers learn of them with the position that [`Inner::show`] publishes next.
    fn set_proofs(&self, proofs: Arc<Proofs>) {
        self.view.send_if_modified(|view| {
            view.proofs = proofs;
            false
        });
    }

    fn show(&self, forks: Option<&Forks>) {
        self.view.send_modify(|view| {
            view.end = self.log.end();
            view.last = self.log.last();
            view.rows = self.log.rows();
            view.highest = self.log.fence();
            if let Some(forks) = forks {
                view.forks = forks.counted(self.count_fork_rows.get());
            }
        });
    }

    fn moment(&self) -> Timestamp {
        Timestamp { wall: self.platform.clock.wall(), boot_ns: self.platform.clock.boot().0 }
    }

    async fn with_store<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&mut dyn Store) -> T + Send + 'static,
    ) -> Result<T, SinkError> {
        let store = Arc::clone(&self.store);
        self.blocking(move || ask(&mut *lock(&store))).await
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, SinkError> {
        let (reply, answer) = oneshot::channel();
        self.platform.spawn.blocking(Box::new(move || drop(reply.send(work())))).await;
        answer.await.map_err(|_| SinkError::Stopped)
    }
}

#[cfg(test)]
pub(crate) mod tests;
