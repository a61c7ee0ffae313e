//! The memory and the threads that all reads share.
//!
//! Small and large reads have separate pools, so that the small ones never wait for the large ones. Each pool is divided
//! fairly among the callers' identities. An identity's streams have an account of their own, so that they do not delay
//! its other reads.

mod fair_pool;

use super::{CHUNK_ROWS, QueryError};
use cryptorun_platform::spawn::Spawn;
pub use fair_pool::Grant;
use fair_pool::{FairPool, Share};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The limits on the threads of each size of read.
const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 8;
const SMALL_BYTES_PER_THREAD: u64 = 32 << 20;
const LARGE_BYTES_PER_THREAD: u64 = 128 << 20;
/// A stream whose client has stalled holds about 200 KiB.
const STREAMS_MAX: u64 = 2_048;
const SMALL_ROWS_MAX: u64 = 10_000;
/// The memory that a response holds for each row of its batch, including the next batch and the encoded bytes.
const ROW_BYTES: u64 = 500;
/// The longest wait for memory. Our clients take a worker for lost after twice this time.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The most requests of one identity that wait for memory, because each has opened its tables.
const WAITING_MAX: usize = 16;

/// One caller's access to the budget. The memory that it has reserved stays so until all of its clones are dropped.
#[derive(Clone)]
pub struct ReadBudget {
    pools: Arc<Pools>,
    account: Arc<str>,
    size: ReadSize,
    _reserved: Option<Arc<Grant>>,
}

#[derive(Clone, Copy)]
pub enum ReadSize {
    Small,
    Large,
}

struct Pools {
    spawn: Arc<dyn Spawn>,
    /// Indexed by [`ReadSize`].
    threads: [FairPool; 2],
    memory: [FairPool; 2],
    streams: FairPool,
}

impl ReadBudget {
    /// Creates the budget of a host with this many cores, and returns the access of the worker's own tasks.
    pub fn new(cores: usize, spawn: Arc<dyn Spawn>) -> Self {
        let threads = (cores / 2).clamp(THREADS_MIN, THREADS_MAX) as u64;
        let pools = Pools {
            spawn,
            threads: [(); 2].map(|()| FairPool::new(threads, Share::All)),
            memory: [SMALL_BYTES_PER_THREAD, LARGE_BYTES_PER_THREAD]
                .map(|bytes| FairPool::new(bytes * threads, Share::TwoThirds)),
            streams: FairPool::new(STREAMS_MAX, Share::TwoThirds),
        };
        Self { pools: Arc::new(pools), account: "".into(), size: ReadSize::Large, _reserved: None }
    }

    /// Returns the access of another identity, which has reserved nothing.
    pub fn of(&self, identity: &str, size: ReadSize) -> Self {
        Self { pools: Arc::clone(&self.pools), account: identity.into(), size, _reserved: None }
    }

    #[must_use]
    pub fn for_size(&self, size: ReadSize) -> Self {
        Self { size, ..self.clone() }
    }

    /// Reserves the memory for a response of about this many rows, and chooses the threads that read them.
    pub async fn admit(&mut self, rows: u64) -> Result<(), QueryError> {
        self.size = ReadSize::of(rows);
        if self.memory().waiting_requests(&self.account) >= WAITING_MAX {
            return Err(QueryError::Busy);
        }
        let grant = tokio::time::timeout(WAIT_MAX, self.wait_for_memory(rows)).await;
        self._reserved = Some(Arc::new(grant.map_err(|_| QueryError::Busy)??));
        Ok(())
    }

    pub fn admit_stream(&mut self) -> Result<(), QueryError> {
        let grant = self.pools.streams.request(&self.account, 1).try_recv();
        self._reserved = Some(Arc::new(grant.map_err(|_| QueryError::Busy)?));
        self.account = format!("{} streams", self.account).into();
        Ok(())
    }

    /// Reserves the memory for this many rows, however long that takes.
    pub async fn wait_for_memory(&self, rows: u64) -> Result<Grant, QueryError> {
        let grant = self.memory().request(&self.account, rows.min(CHUNK_ROWS) * ROW_BYTES);
        grant.await.map_err(|_| QueryError::Stopped)
    }

    /// Accounts for a response that is already in memory.
    pub fn charge(&self, bytes: u64) -> Result<Grant, QueryError> {
        self.memory().request(&self.account, bytes).try_recv().map_err(|_| QueryError::Busy)
    }

    /// Runs blocking work in this caller's turn.
    pub fn run<T, F>(&self, work: F) -> impl Future<Output = Result<T, QueryError>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> Result<T, QueryError> + Send + 'static,
    {
        let spawn = Arc::clone(&self.pools.spawn);
        self.in_turn(async move {
            crate::run_blocking(&*spawn, work).await.unwrap_or(Err(QueryError::Stopped))
        })
    }

    /// Runs work that uses one blocking thread at a time, in this caller's turn. It must not wait for another turn.
    ///
    /// The work is a task, so a caller that is not polled while its client stalls holds no thread. Dropping the result
    /// cancels only work that has not begun.
    pub fn in_turn<T, F>(&self, work: F) -> impl Future<Output = Result<T, QueryError>> + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, QueryError>> + Send + 'static,
    {
        let (mut reply, result) = oneshot::channel();
        let turn = self.pools.threads[self.size as usize].request(&self.account, 1);
        let task = async move {
            tokio::select! {
                biased;
                () = reply.closed() => {}
                _turn = turn => drop(reply.send(work.await)),
            }
        };
        drop(self.pools.spawn.spawn("read", Box::pin(task)));
        async { result.await.unwrap_or(Err(QueryError::Stopped)) }
    }

    /// Delays all large reads until the grant is dropped.
    #[cfg(feature = "test-util")]
    pub async fn occupy(&self) -> Grant {
        self.pools.threads[ReadSize::Large as usize].request(&self.account, u64::MAX).await.unwrap()
    }

    fn memory(&self) -> &FairPool {
        &self.pools.memory[self.size as usize]
    }
}

impl ReadSize {
    fn of(rows: u64) -> Self {
        if rows <= SMALL_ROWS_MAX { Self::Small } else { Self::Large }
    }
}
