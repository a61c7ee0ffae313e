//! A sink's recovery operations, for a store that rejects records and for damaged files. `scope/scrubber.rs` schedules
//! them.

use super::catch_up::catch_up;
use super::{Inner, Sink, SinkError, stored_proofs};
use crate::storage::fenced_log::start::LogStart;
use crate::storage::fenced_log::store::{ExaminedTo, StepResult, Store, StoreError, StoreFault};
use crate::storage::findings::{Findings, StoredPart};
use crate::supervisor::TaskHealth;
use bytes::Bytes;
use cryptorun_core::types::position::Position;
use cryptorun_platform::boxed;
use cryptorun_platform::disk::Disk;
use cryptorun_platform::lock;
use std::sync::{Arc, Mutex};

/// A new store that is being filled while the old one stays in use.
pub struct Replacement {
    sink: Sink,
    store: Arc<Mutex<dyn Store>>,
}

impl Sink {
    /// Returns the known damage to this region's copy of the scope, and the counts of repairs.
    pub fn findings(&self) -> &Findings {
        &self.0.findings
    }

    pub fn tasks(&self) -> &TaskHealth {
        &self.0.tasks
    }

    /// Returns the error that keeps the store from applying the log's newest records, if there is one.
    pub fn store_failure(&self) -> Option<String> {
        self.0.store_error()
    }

    /// Retries the records that the store has rejected.
    ///
    /// # Errors
    /// The store still lacks records, so nothing may be derived from its rows.
    #[boxed]
    pub async fn ensure_stored(&self) -> Result<(), SinkError> {
        if self.0.store_error().is_none() {
            return Ok(());
        }
        self.run_to_completion(|inner| async move {
            let _gate = inner.lock_gate().await?;
            inner.catch_up().await
        })
        .await
    }

    /// Checks the whole store for damage, without blocking writes.
    #[boxed]
    pub async fn examine_store(&self) -> Result<Option<StoreFault>, SinkError> {
        Ok(match self.examine(None).await? {
            StepResult::Damaged(fault) => Some(fault),
            StepResult::Intact | StepResult::Reached(_) => None,
        })
    }

    /// Checks a few megabytes of the store after `from`.
    #[boxed]
    pub async fn examine_range(&self, from: ExaminedTo) -> Result<StepResult, SinkError> {
        self.examine(Some(from)).await
    }

    async fn examine(&self, from: Option<ExaminedTo>) -> Result<StepResult, SinkError> {
        let examination = self.0.with_store(|store| store.examination(from)).await?;
        Ok(self.0.run_blocking(examination).await??)
    }

    /// Repairs the store from its own rows.
    #[boxed]
    pub async fn repair_store(&self, fault: StoreFault) -> Result<(), SinkError> {
        let how = match fault {
            StoreFault::Records { .. } => "discarded old records, whose rows are kept",
            _ => "computed the derived tables again",
        };
        // Record the repair while holding the store's lock, so that a concurrent read cannot report the same damage
        // again after the repair.
        let repair = move |store: &mut dyn Store| {
            store.repair(&fault).map(|()| store.findings().record_repair(StoredPart::Store, how))
        };
        Ok(self.0.with_store(repair).await??)
    }

    /// Creates an empty replacement for the store.
    #[boxed]
    pub async fn replace_store(&self) -> Result<Replacement, SinkError> {
        let store = self.0.with_store(|store| store.begin_replacement()).await??;
        Ok(Replacement { sink: self.clone(), store })
    }

    /// Deletes an unfinished replacement to free its space.
    #[boxed]
    pub async fn drop_replacement(&self) {
        drop(self.0.with_store(|store| store.drop_replacement()).await);
    }

    /// Verifies the log's segments, the file that records where the log starts, and the fork files. Rewrites damaged
    /// files from memory.
    #[boxed]
    pub async fn scrub_log(&self) -> Result<(), SinkError> {
        let log = Arc::clone(&self.0.log);
        let damage = self.0.run_blocking(move || log.scrub()).await?;
        let damage = damage.unwrap_or_else(|error| Some(error.to_string()));
        damage.inspect(|cause| self.0.findings.found(StoredPart::BatchLog, cause));
        self.run_to_completion(|inner| async move {
            let (gate, disk) = (inner.lock_gate().await?, inner.platform.disk.as_ref());
            let (forks, findings) = (Arc::clone(&gate.forks), inner.findings.clone());
            let scrub = move |disk: &dyn Disk| lock(&forks).scrub(disk, &findings);
            inner.with_disk(scrub).await?.map_err(SinkError::Fork)?;
            let path = inner.start_path.lock().await;
            let file = path.clone();
            let start = inner.with_disk(move |disk| LogStart::read(disk, &file)).await?;
            let start = start.map_err(|error| error.to_string());
            let is_missing = |start| start == LogStart::default() && inner.log.is_shortened();
            let missing = || format!("{} is missing", disk.display_path(&path).display());
            if let Some(cause) = start.map_or_else(Some, |it| is_missing(it).then(missing)) {
                inner.findings.found(StoredPart::BatchLog, cause);
            }
            if inner.findings.damage(StoredPart::BatchLog).is_none() {
                return Ok(());
            }
            // Rewriting the log drops its older records, so those must first be durable in the store. An open SQLite
            // reader can keep the store from syncing.
            let settle = |store: &mut dyn Store| {
                Ok::<_, StoreError>(store.ensure_readable().is_err() || store.try_sync()?)
            };
            if inner.with_store(settle).await?? {
                inner.ensure_writable()?;
                let start = inner.log.rewrite().await?;
                inner.save_start(&start, &path).await?;
                inner.log.finish_rewrite(&start);
                inner.delete_segments_before(start).await?;
                inner.findings.record_repair(StoredPart::BatchLog, "wrote its records again");
            }
            Ok(())
        })
        .await
    }
}

impl Replacement {
    /// Adds a page of another region's rows to the replacement store's staging tables.
    #[boxed]
    pub async fn stage(&self, rows: Vec<Bytes>, is_first: bool) -> Result<(), SinkError> {
        let store = Arc::clone(&self.store);
        Ok(self.sink.0.run_blocking(move || lock(&store).stage(&rows, is_first)).await??)
    }

    /// Installs the staged rows, which must be the complete snapshot at `at`.
    #[boxed]
    pub async fn install_staged(&self, at: Position) -> Result<(), SinkError> {
        let store = Arc::clone(&self.store);
        let take = move || {
            let mut store = lock(&store);
            store.finish_staging(at).and_then(|()| store.install_or_discard_staged(true))
        };
        Ok(self.sink.0.run_blocking(take).await??)
    }

    /// Copies the rows that are still readable from the old store.
    #[boxed]
    pub async fn salvage(&self) -> Result<(), SinkError> {
        let base = self.sink.0.log.base();
        Ok(self.sink.0.with_store(move |store| store.salvage(base)).await??)
    }

    /// Applies the log records that the replacement lacks, then swaps it in for the old store.
    ///
    /// # Errors
    /// The log does not continue from the replacement's position.
    #[boxed]
    pub async fn finish(self, how: String) -> Result<(), SinkError> {
        let Self { sink, store: new } = self;
        sink.run_to_completion(|inner| async move {
            let (_gate, log) = (inner.lock_gate().await?, Arc::clone(&inner.log));
            inner.run_blocking(move || catch_up(&mut *lock(&new), &log)).await??;
            let take = move |store: &mut dyn Store| {
                store.install_replacement()?;
                store.findings().record_repair(StoredPart::Store, &how);
                Ok(())
            };
            inner.change_store(take).await
        })
        .await
    }
}

impl Inner {
    /// Applies the log records that the store lacks. The caller must hold the sink's write lock (`gate`).
    pub(super) async fn catch_up(&self) -> Result<(), SinkError> {
        let log = Arc::clone(&self.log);
        self.change_store(move |store| catch_up(store, &log)).await
    }

    /// Runs `change`, which should bring the store up to date with the log, and then updates the
    /// [`SinkView`](super::SinkView).
    pub(super) async fn change_store(
        &self,
        change: impl FnOnce(&mut dyn Store) -> Result<(), SinkError> + Send + 'static,
    ) -> Result<(), SinkError> {
        let (result, proofs) =
            self.with_store(|store| (change(store), stored_proofs(store))).await?;
        self.set_proofs(proofs);
        let result = self.record_store_result(result);
        self.update_view(None);
        result
    }

    /// Records whether the store has reached the end of the chain, and returns `result` unchanged.
    pub(super) fn record_store_result(
        &self,
        result: Result<(), SinkError>,
    ) -> Result<(), SinkError> {
        let now = result.as_ref().err().map(ToString::to_string);
        let is_full = matches!(result, Err(SinkError::Store(StoreError::Full { .. })));
        let before = std::mem::replace(&mut *lock(&self.store_error), now.clone());
        let scope = &self.scope;
        match (&before, &now) {
            (None, Some(error)) => tracing::warn!(%scope, error, "the store rejects records"),
            (Some(_), None) => tracing::info!(%scope, "the store has all records again"),
            _ => {}
        }
        self.view.send_if_modified(|view| {
            let is_other_cause = now.is_none() && view.degraded != before;
            let degraded = if is_other_cause { view.degraded.clone() } else { now };
            let is_changed = (&view.degraded, view.is_store_full) != (&degraded, is_full);
            (view.degraded, view.is_store_full) = (degraded, is_full);
            is_changed
        });
        result
    }
}
