//! Repairs a damaged store from its own rows where possible, and swaps in a rebuilt file.

use super::examination::examine;
use super::{Snapshot, SqliteStore, TierTables, at, connect, corrupt, is_environmental, position};
use crate::storage::fenced_log::sqlite::RowObserver;
use crate::storage::fenced_log::store::{
    Examination, ExaminedTo, Recovery, StepResult, Store, StoreError, StoreFault,
};
use crate::storage::findings::{Findings, StoredPart};
use cryptorun_core::types::position::Position;
use cryptorun_platform::disk::private;
use cryptorun_platform::lock;
use rusqlite::Transaction;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fs, io};

const DAMAGED_SUFFIX: &str = ".damaged";
const REBUILT_SUFFIX: &str = ".rebuilt";

impl<T: TierTables> Recovery for SqliteStore<T> {
    fn findings(&self) -> Findings {
        self.findings.clone()
    }

    fn withhold(&mut self, cause: &str) {
        self.findings.found(StoredPart::Store, format!("{}: {cause}", self.path.display()));
        self.rejects_reads = true;
        self.observer.on_replaced();
    }

    fn ensure_readable(&self) -> Result<(), StoreError> {
        match self.rejects_reads {
            true => Err(StoreError::Withheld { path: self.path.clone() }),
            false => Ok(()),
        }
    }

    fn examination(&self, from: Option<ExaminedTo>) -> Examination {
        let path = self.path.clone();
        let judge = move |found: rusqlite::Result<StepResult>| match found {
            Err(error) if is_environmental(&error) => Err(at(&path, error)),
            Err(error) => {
                Ok(StepResult::Damaged(StoreFault::File(format!("{}: {error}", path.display()))))
            }
            Ok(found) => Ok(found),
        };
        let path = self.path.clone();
        if self.file().is_none() {
            let found = examine::<T>(&self.db, &path, from);
            return Box::new(move || judge(found));
        }
        Box::new(move || match path.try_exists() {
            Ok(false) => judge(Err(corrupt("the file is missing".to_owned()))),
            _ => judge(Snapshot::of(&path).and_then(|it| examine::<T>(&it.db, &path, from))),
        })
    }

    fn repair(&mut self, fault: &StoreFault) -> Result<(), StoreError> {
        self.ensure_readable()?;
        self.transact(|tx| match fault {
            StoreFault::File(cause) => Err(corrupt(cause.clone())),
            StoreFault::Records { to, .. } => {
                tx.execute("DELETE FROM batch WHERE seq <= ?1", [to]).map(drop)
            }
            StoreFault::Tables(_) => {
                let mut damaged = Vec::new();
                for table in T::CHECKSUMMED {
                    damaged.extend((!table.is_intact(tx, None)?).then_some(table.table));
                }
                reindex::<T>(tx, &damaged)
            }
        })?;
        self.observer.on_replaced();
        Ok(())
    }

    fn begin_replacement(&mut self) -> Result<Arc<Mutex<dyn Store>>, StoreError> {
        self.drop_replacement();
        let empty = match self.file() {
            Some(path) => Self::create(&with_suffix(path, REBUILT_SUFFIX))?,
            None => Self::in_memory()?,
        };
        Ok(self.replacement.insert(Arc::new(Mutex::new(empty))).clone())
    }

    fn salvage(&mut self, base: Position) -> Result<(), StoreError> {
        let mut new = lock(self.replacement.as_ref().ok_or(StoreError::Stopped)?);
        // If the database failed to open, it has already been renamed to `*.damaged`, so read the rows from that file.
        let aside = self.file().map(|path| with_suffix(path, DAMAGED_SUFFIX));
        let aside = aside.filter(|path| self.position == Position::START && path.exists());
        let aside = aside.and_then(|path| connect(&path, Default::default()).ok());
        new.stage(&[], true)?;
        let copy = || {
            let tx = new.db.unchecked_transaction()?;
            let old = aside.as_ref().unwrap_or(&self.db);
            let at = T::salvage(old, base, &mut |row| T::put_staged(&tx, row))?;
            tx.commit().map(|()| at)
        };
        let at = copy().map_err(|source| self.classify_error(source))?;
        new.finish_staging(at)?;
        new.install_or_discard_staged(true)
    }

    fn install_replacement(&mut self) -> Result<(), StoreError> {
        let new = self.replacement.take().ok_or(StoreError::Stopped)?;
        let new = std::mem::replace(&mut *lock(&new), Self::in_memory()?);
        let new = match self.file().map(Path::to_owned) {
            Some(path) => {
                let rebuilt = new.path.clone();
                if !new.try_sync()? {
                    return Err(at(&rebuilt, corrupt("it cannot be synced".to_owned())));
                }
                drop(new);
                self.rejects_reads = true;
                self.db = Self::in_memory()?.db;
                // An empty store only stood in for a database that failed to open. Delete the empty file instead of
                // renaming it, so that it does not overwrite the earlier `*.damaged` file.
                let aside = match self.position == Position::START {
                    true => remove(&path),
                    false => set_aside(&path),
                };
                let renamed = aside.and_then(|()| fs::rename(&rebuilt, &path));
                let folder = path.parent().unwrap_or(Path::new("."));
                let synced = renamed.and_then(|()| fs::File::open(folder)?.sync_all());
                synced.map_err(|source| StoreError::of_file(&path, source))?;
                Self::open_intact(&path)?
            }
            None => new,
        };
        (self.db, self.position, self.rejects_reads) = (new.db, new.position, false);
        self.observer.on_replaced();
        Ok(())
    }

    fn drop_replacement(&mut self) {
        self.replacement = None;
        // A leftover file only wastes space, and the next replacement removes it.
        drop(self.file().map(|path| remove(&with_suffix(path, REBUILT_SUFFIX))));
    }
}

impl<T: TierTables> SqliteStore<T> {
    /// Renames a database that does not open to `*.damaged`, and returns an empty store in its place.
    pub(super) fn set_aside_and_create(
        path: &Path,
        cause: &rusqlite::Error,
    ) -> Result<Self, StoreError> {
        set_aside(path).map_err(|source| StoreError::of_file(path, source))?;
        let store = Self::create(path)?;
        store.findings.found(StoredPart::Store, format!("{}: {cause}", path.display()));
        Ok(store)
    }

    fn create(path: &Path) -> Result<Self, StoreError> {
        let made = remove(path).and_then(|()| private::ensure_file(path));
        made.map_err(|source| StoreError::of_file(path, source))?;
        Self::open_intact(path)
    }
}

/// Recomputes the derived tables and resets all checksums to the current rows.
pub(super) fn reindex<T: TierTables>(
    tx: &Transaction<'_>,
    damaged: &[&str],
) -> rusqlite::Result<()> {
    T::CHECKSUMMED.iter().try_for_each(|table| table.remove_triggers(tx))?;
    T::reindex(tx, damaged)?;
    reset_checksums::<T>(tx)
}

pub(super) fn reset_checksums<T: TierTables>(tx: &Transaction<'_>) -> rusqlite::Result<()> {
    T::CHECKSUMMED
        .iter()
        .try_for_each(|table| table.reset(tx).and_then(|()| table.install_triggers(tx)))?;
    super::checksums::set_position(tx, position(tx)?)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn ignore_not_found(done: io::Result<()>) -> io::Result<()> {
    done.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn remove(path: &Path) -> io::Result<()> {
    let remove = |suffix| ignore_not_found(fs::remove_file(with_suffix(path, suffix)));
    ["-wal", "-shm", ""].into_iter().try_for_each(remove)
}

/// Renames a database to `*.damaged`. The WAL moves first, because it would corrupt another database at the same path.
fn set_aside(path: &Path) -> io::Result<()> {
    let aside = with_suffix(path, DAMAGED_SUFFIX);
    remove(&aside)?;
    for suffix in ["-wal", ""] {
        ignore_not_found(fs::rename(with_suffix(path, suffix), with_suffix(&aside, suffix)))?;
    }
    remove(path)
}
