//! Exports and installs row snapshots, for a region that lags by more records than are retained.

use super::{Inner, Sink, SinkError};
use crate::storage::fenced_log::fork;
use crate::storage::fenced_log::log::ChainError;
use crate::storage::fenced_log::record::BatchHeader;
use crate::storage::fenced_log::store::{RowPage, RowSnapshot, StoreError};
use bytes::Bytes;
use cryptorun_core::model::scope::Epoch;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::token::Token;
use cryptorun_platform::boxed;
use cryptorun_platform::lock;
use std::sync::{Arc, Mutex};

/// A snapshot of a sink's rows at one position, for another region to copy.
#[derive(Clone)]
pub struct RowsCopy {
    pub at: Position,
    pub last_header: BatchHeader,
    /// The total number of rows in the chain up to `at`.
    pub row_count: u64,
    rows: Arc<Mutex<Box<dyn RowSnapshot>>>,
}

impl Sink {
    /// Takes a snapshot of the rows, which can be read while writes continue.
    #[boxed]
    pub async fn copy_rows(&self) -> Result<RowsCopy, SinkError> {
        self.run_to_completion(|inner| async move {
            let _gate = inner.lock_gate().await?;
            let rows = inner.with_store(|store| store.row_snapshot()).await??;
            let (at, end) = (rows.at(), inner.log.end());
            let last_header = inner.log.last().filter(|_| at == end);
            let last_header =
                last_header.ok_or(StoreError::Gap { at: at.seq, offered: end.seq })?;
            let rows = Arc::new(Mutex::new(rows));
            Ok(RowsCopy { at, last_header, row_count: inner.log.rows(), rows })
        })
        .await
    }

    /// Returns about `bytes_max` bytes of a snapshot's rows after a cursor.
    #[boxed]
    pub async fn read_page(
        &self,
        copy: &RowsCopy,
        after: Option<String>,
        bytes_max: usize,
    ) -> Result<RowPage, SinkError> {
        let rows = Arc::clone(&copy.rows);
        let read = move || lock(&rows).page(after.as_deref(), bytes_max);
        Ok(self.0.run_blocking(read).await??)
    }

    /// Stores a page of another region's row snapshot in staging tables, without touching the local rows. If
    /// `is_first_page` is set, any rows staged earlier are discarded first.
    #[boxed]
    pub async fn stage(&self, rows: Vec<Bytes>, is_first_page: bool) -> Result<(), SinkError> {
        Ok(self.0.with_store(move |store| store.stage(&rows, is_first_page)).await??)
    }

    /// Replaces the local rows with the staged ones, which must be the complete snapshot at `at`, and continues the
    /// chain from there.
    #[boxed]
    pub async fn install_staged(
        &self,
        at: Position,
        last: BatchHeader,
        count: u64,
        epochs: Vec<Epoch>,
    ) -> Result<(), SinkError> {
        self.run_to_completion(|inner| async move {
            let _gate = inner.lock_gate().await?;
            inner.install_staged(at, last, count, &epochs).await
        })
        .await
    }
}

impl Inner {
    /// Replaces the local rows with the staged snapshot. A crash leaves either the old log with the old rows, or a
    /// state from which `catch_up` finishes the replacement.
    async fn install_staged(
        &self,
        at: Position,
        last: BatchHeader,
        count: u64,
        epochs: &[Epoch],
    ) -> Result<(), SinkError> {
        let (newest, current) =
            (epochs.last().map_or(Token::NONE, |e| e.token), self.log.highest_token());
        if newest < current {
            return Err(SinkError::Sealed { token: current });
        }
        if fork::committed_end(epochs, last.token).is_some_and(|end| at.seq > end) {
            return Err(SinkError::Fenced { presented: last.token, current });
        }
        if last.token > newest {
            return Err(SinkError::NotGranted { presented: last.token, current: newest });
        }
        let end = self.log.end().seq;
        if at.seq <= end || last.seq() != at.seq {
            return Err(ChainError::Gap { end, offered: at.seq }.into());
        }
        self.ensure_writable()?;
        self.with_store(move |store| store.finish_staging(at)).await??;
        let start = self.log.start_after(at, last, count).await?;
        let path = self.start_path.lock().await;
        self.save_start(&start, &path).await?;
        self.log.resume_from(start);
        self.catch_up().await
    }
}
