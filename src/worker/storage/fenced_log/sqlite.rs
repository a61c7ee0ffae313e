//! A SQLite store: holds the retained records, and the tables that a tier builds from their rows.
//!
//! A record, its rows and the new position commit in one transaction, so each record is applied exactly once.
//!
//! Invariants:
//! 1. The rows are exactly those of the chain up to [`Store::position`].
//! 2. A record is applied only at `position + 1`, and only if its predecessor hash matches. The same sequence number
//!    with a different hash is a divergence and changes nothing.
//!
//! Store calls block. Async code uses [`SharedStore`].

mod checksums;
mod examination;
mod packing;
mod recovery;
mod shrinking;

use shrinking::{enable_shrinking, shrink};

pub use checksums::Checksummed;

use crate::storage::fenced_log::record::{BatchHeader, RecordError, decode_header, position_after};
use crate::storage::fenced_log::store::{
    ApplyResult, Recovery, RowPage, RowSnapshot, StepResult, Store, StoreError,
};
use crate::storage::findings::{Findings, StoredPart};
use bytes::Bytes;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_platform::disk::private;
use cryptorun_platform::lock;
use cryptorun_platform::spawn::Spawn;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension, Transaction, params};
use std::io;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long to wait for another process, such as a backup or a `sqlite3` shell, to unlock the file.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of records whose undo data is kept.
pub const UNDO_RECORDS_MAX: u64 = 8_640;
/// The number of records that can be rolled back in a store whose tier [settles](TierTables::settle) them: three hours of
/// warm records. After a deeper cut, the store is copied from another region.
pub const UNSETTLED_RECORDS: u64 = 1_080;
/// How long records are retained for replication. A region that is new or was offline for longer copies a row snapshot
/// instead.
pub const RECORD_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// Old records are pruned once per this many new records, and at most twice this many are deleted at a time.
const PRUNE_EVERY_RECORDS: u64 = 64;

const IN_MEMORY: &str = ":memory:";

const SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS position (one INTEGER PRIMARY KEY CHECK (one = 1), seq INTEGER NOT NULL, hash BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS batch (seq INTEGER PRIMARY KEY, hash BLOB NOT NULL, bytes BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS staged_position (seq INTEGER NOT NULL, hash BLOB NOT NULL);
";

/// A tier's SQL schema, and the operations that fill it from records.
pub trait TierTables: Send + 'static {
    type Row;
    /// The observer that is notified of each change to the rows, while the store's lock is held.
    type Observer: RowObserver<Self::Row>;

    /// SQL that creates the tier's tables if they are missing.
    const SCHEMA: &'static str;
    /// SQL that creates empty staging tables for rows copied from another region. `DROP_STAGED` drops those tables, and
    /// `INSTALL_STAGED` replaces the live tables with them.
    const CREATE_STAGED: &'static str;
    const DROP_STAGED: &'static str;
    const INSTALL_STAGED: &'static str;
    /// The tables that need a running checksum, because their rows cannot be verified in any other way.
    const CHECKSUMMED: &'static [Checksummed] = &[];

    /// Migrates rows stored by an older release, where `SCHEMA` alone is not enough.
    fn migrate(_: &mut Connection) -> rusqlite::Result<()> {
        Ok(())
    }

    fn decode_rows(record: &[u8]) -> Result<Vec<Self::Row>, RecordError>;

    /// Decodes a row returned by another region's [`TierTables::page`].
    fn decode_row(bytes: &[u8]) -> Result<Self::Row, RecordError>;

    /// Stores a row of record `seq`, together with the data needed to undo it.
    fn put(tx: &Transaction<'_>, seq: u64, row: &Self::Row) -> rusqlite::Result<()>;

    fn put_staged(tx: &Transaction<'_>, row: &Self::Row) -> rusqlite::Result<()>;

    /// Removes the rows that record `seq` declares expired, keeping undo data like [`TierTables::put`]. Returns whether
    /// there were any.
    fn expire(_: &Transaction<'_>, _seq: u64, _record: &[u8]) -> rusqlite::Result<bool> {
        Ok(false)
    }

    /// Reverts the changes of all records after `to`.
    fn undo(tx: &Transaction<'_>, to: u64) -> rusqlite::Result<()>;

    /// Discards the undo data of record `seq`. If this returns `true`, the record is
    /// compressed, and is never rolled back.
    fn settle(_: &Transaction<'_>, _seq: u64) -> rusqlite::Result<bool> {
        Ok(false)
    }

    /// Discards the undo data of records up to `seq`, which will never be rolled back.
    fn discard_undo(tx: &Transaction<'_>, seq: u64) -> rusqlite::Result<()>;

    /// Returns about `bytes_max` bytes of rows after a cursor.
    fn page(db: &Connection, after: Option<&str>, bytes_max: usize) -> rusqlite::Result<RowPage>;

    /// Checks about `bytes_max` bytes of rows after a cursor for damage that no checksum reveals and that
    /// [`TierTables::reindex`] repairs.
    fn examine(
        _: &Connection,
        _after: Option<&str>,
        _bytes_max: usize,
    ) -> rusqlite::Result<StepResult> {
        Ok(StepResult::Intact)
    }

    /// Recomputes the derived tables from the rows, or fails with [`corrupt`] if the rows do not allow it. `damaged`
    /// lists the tables that do not match their checksums.
    fn reindex(_: &Transaction<'_>, _damaged: &[&str]) -> rusqlite::Result<()> {
        Ok(())
    }

    /// Fails with [`corrupt`] unless the staged rows are consistent with each other.
    fn verify_staged(_: &Connection) -> rusqlite::Result<()> {
        Ok(())
    }

    /// Passes each intact row of a damaged database to the callback. Returns the position after which the log's records
    /// must be applied to bring those rows up to date. The log has only the records after `base`.
    fn salvage(
        _: &Connection,
        base: Position,
        _keep: &mut dyn FnMut(&Self::Row) -> rusqlite::Result<()>,
    ) -> rusqlite::Result<Position> {
        Ok(base)
    }
}

/// Maintains state derived from the rows, outside the store. Clones share that state.
pub trait RowObserver<Row>: Clone + Default + Send + Sync + 'static {
    /// Called after a record's rows have been committed.
    fn on_applied(&self, rows: &[Row], at: Position, token: Token);

    /// Called when any row may have changed.
    fn on_replaced(&self);

    /// Called when a record has removed old rows.
    fn on_expired(&self) {
        self.on_replaced();
    }
}

/// The no-op observer.
impl<Row> RowObserver<Row> for () {
    fn on_applied(&self, _: &[Row], _: Position, _: Token) {}

    fn on_replaced(&self) {}
}

pub struct SqliteStore<T: TierTables> {
    db: Connection,
    path: PathBuf,
    position: Position,
    observer: T::Observer,
    findings: Findings,
    rejects_reads: bool,
    replacement: Option<Arc<Mutex<Self>>>,
}

impl<T: TierTables> SqliteStore<T> {
    /// Opens or creates a store. A damaged file is set aside, and the store is then empty.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        match Self::set_up(path) {
            Ok(store) => Ok(store),
            Err(error) if is_environmental(&error) => Err(at(path, error)),
            Err(error) => Self::set_aside_and_create(path, &error),
        }
    }

    /// Creates an in-memory store, for tests.
    pub fn in_memory() -> Result<Self, StoreError> {
        Self::open_intact(Path::new(IN_MEMORY))
    }

    fn open_intact(path: &Path) -> Result<Self, StoreError> {
        Self::set_up(path).map_err(|source| at(path, source))
    }

    fn set_up(path: &Path) -> rusqlite::Result<Self> {
        let mut db = connect(path, OpenFlags::default())?;
        // Without this option, SQLite plans a statement again for each new parameter value, which takes a third of a
        // write's time.
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
        enable_shrinking(&db)?;
        // With NORMAL, a power loss may lose the last transactions but never corrupts the file.
        db.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;")?;
        // On macOS, a plain fsync leaves the data in the drive's cache.
        db.execute_batch("PRAGMA fullfsync = ON")?;
        // Without recursive triggers, the checksum triggers would not fire for a row that `INSERT OR REPLACE` deletes.
        db.execute_batch("PRAGMA recursive_triggers = ON")?;
        [SCHEMA, checksums::SCHEMA, T::SCHEMA].iter().try_for_each(|sql| db.execute_batch(sql))?;
        packing::migrate(&db)?;
        T::migrate(&mut db)?;
        let (position, tx) = (position(&db)?, db.transaction()?);
        match checksums::are_current(&tx, position)? {
            true => T::CHECKSUMMED.iter().try_for_each(|table| table.install_triggers(&tx))?,
            false => recovery::reindex::<T>(&tx, &[])?,
        }
        tx.commit()?;
        let (observer, findings) = Default::default();
        let path = path.to_owned();
        Ok(Self { db, path, position, observer, findings, rejects_reads: false, replacement: None })
    }

    /// Returns the connection, for queries on the tier's own tables.
    pub fn connection(&self) -> &Connection {
        &self.db
    }

    pub(crate) fn observer(&self) -> &T::Observer {
        &self.observer
    }

    /// Returns the database path, for readers that must not wait for the writer. `None` for an in-memory store.
    pub fn file(&self) -> Option<&Path> {
        (self.path != Path::new(IN_MEMORY)).then_some(&self.path)
    }

    /// Converts a SQLite error to a [`StoreError`]. If the error indicates damage, also records the damage so that the
    /// store is repaired.
    pub(crate) fn classify_error(&self, source: rusqlite::Error) -> StoreError {
        let error = at(&self.path, source);
        if error.is_damage() {
            self.findings.found(StoredPart::Store, &error);
        }
        error
    }

    /// Runs a change in one transaction.
    fn transact<A>(
        &mut self,
        change: impl FnOnce(&Transaction<'_>) -> rusqlite::Result<A>,
    ) -> Result<A, StoreError> {
        let commit = |tx: Transaction<'_>| change(&tx).and_then(|done| tx.commit().map(|()| done));
        let result = self.db.transaction().and_then(commit);
        result.map_err(|source| self.classify_error(source))
    }

    pub(crate) fn decode_error(&self, source: RecordError) -> StoreError {
        StoreError::Damaged { path: self.path.clone(), source }
    }
}

impl<T: TierTables> Store for SqliteStore<T> {
    fn position(&self) -> Position {
        self.position
    }

    fn apply(&mut self, bytes: &[u8], hash: Hash) -> Result<ApplyResult, StoreError> {
        let header = decode_header(bytes).map_err(|source| self.decode_error(source))?;
        if header.seq() <= self.position.seq {
            let Some(stored) = self.hash_at(header.seq())? else {
                return Ok(ApplyResult::Duplicate);
            };
            return match stored == hash {
                true => Ok(ApplyResult::Duplicate),
                false => Err(diverged_error(header.seq(), stored, hash)),
            };
        }
        if header.seq() != self.position.seq + 1 {
            return Err(StoreError::Gap { at: self.position.seq, offered: header.seq() });
        }
        if header.prev.hash != self.position.hash {
            return Err(diverged_error(self.position.seq, self.position.hash, header.prev.hash));
        }
        let rows = T::decode_rows(bytes).map_err(|source| self.decode_error(source))?;
        let end = Position { seq: header.seq(), hash };
        let has_expired = self.transact(|tx| {
            for row in &rows {
                T::put(tx, end.seq, row)?;
            }
            let has_expired = T::expire(tx, end.seq, bytes)?;
            tx.prepare_cached("INSERT INTO batch (seq, hash, bytes) VALUES (?1, ?2, ?3)")?
                .execute(params![end.seq.cast_signed(), end.hash.0, bytes])?;
            if let Some(seq) = end.seq.checked_sub(UNSETTLED_RECORDS)
                && T::settle(tx, seq)?
            {
                packing::pack(tx, seq)?;
            }
            T::discard_undo(tx, end.seq.saturating_sub(UNDO_RECORDS_MAX))?;
            if end.seq.is_multiple_of(PRUNE_EVERY_RECORDS) {
                prune(tx, header.sealed_at)?;
            }
            set_position(tx, end)?;
            Ok(has_expired)
        })?;
        if has_expired {
            self.observer.on_expired();
        }
        self.position = end;
        self.observer.on_applied(&rows, end, header.token);
        Ok(ApplyResult::New)
    }

    fn roll_back(&mut self, to: u64) -> Result<(), StoreError> {
        if to >= self.position.seq {
            return Ok(());
        }
        let hash = match to {
            0 => Hash::ZERO,
            _ => self.hash_at(to)?.unwrap_or_default(),
        };
        let oldest =
            self.oldest_seq()?.max((self.position.seq + 1).saturating_sub(UNDO_RECORDS_MAX));
        if to + 1 < oldest
            || packing::has_packed_after(&self.db, to).map_err(|it| self.classify_error(it))?
        {
            return Err(StoreError::RollbackTooDeep { to, oldest });
        }
        let end = Position { seq: to, hash };
        self.transact(|tx| {
            T::undo(tx, to)?;
            tx.execute("DELETE FROM batch WHERE seq > ?1", [to.cast_signed()])?;
            set_position(tx, end)
        })?;
        self.position = end;
        self.observer.on_replaced();
        Ok(())
    }

    fn hash_at(&self, seq: u64) -> Result<Option<Hash>, StoreError> {
        if seq == self.position.seq {
            return Ok(Some(self.position.hash));
        }
        let query = self.db.prepare_cached("SELECT hash FROM batch WHERE seq = ?1");
        let own = query
            .and_then(|mut q| q.query_row([seq.cast_signed()], |r| r.get(0)).optional())
            .map_err(|source| self.classify_error(source))?;
        if own.is_some() {
            return Ok(own.map(Hash));
        }
        let next = self.records(seq, seq + 1, 1)?.pop();
        Ok(next.and_then(|next| decode_header(&next).ok()).map(|header| header.prev.hash))
    }

    fn oldest_seq(&self) -> Result<u64, StoreError> {
        let first: rusqlite::Result<Option<i64>> =
            self.db.query_row("SELECT min(seq) FROM batch", [], |row| row.get(0));
        let first = first.map_err(|source| self.classify_error(source))?;
        Ok(first.map_or(self.position.seq + 1, i64::cast_unsigned))
    }

    fn records(&self, after: u64, to: u64, bytes_max: usize) -> Result<Vec<Vec<u8>>, StoreError> {
        let read = || -> rusqlite::Result<Vec<Vec<u8>>> {
            let mut query = self.db.prepare_cached(
                "SELECT seq, hash, bytes, unpacked_len FROM batch WHERE seq > ?1 AND seq <= ?2 ORDER BY seq",
            )?;
            let mut rows = query.query([after.cast_signed(), to.cast_signed()])?;
            let (mut found, mut size) = (Vec::<Vec<u8>>::new(), 0);
            while let Some(row) = rows.next()? {
                let bytes = packing::unpack(row)?.into_owned();
                if verified_record(row, &bytes)?.is_none() {
                    let seq: i64 = row.get(0)?;
                    return Err(corrupt(format!("record {seq} does not match its hash")));
                }
                size += bytes.len();
                if size > bytes_max && !found.is_empty() {
                    break;
                }
                found.push(bytes);
            }
            Ok(found)
        };
        read().map_err(|source| self.classify_error(source))
    }

    fn try_sync(&self) -> Result<bool, StoreError> {
        let read = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?, row.get(2)?));
        shrink(&self.db).map_err(|source| self.classify_error(source))?;
        // A passive checkpoint does not wait for readers or writers, and syncs the file once it has copied every page.
        let done: rusqlite::Result<(i64, i64, i64)> =
            self.db.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], read);
        let (busy, pages, settled) = done.map_err(|source| self.classify_error(source))?;
        Ok(busy == 0 && pages >= 0 && pages == settled)
    }

    fn row_snapshot(&self) -> Result<Box<dyn RowSnapshot>, StoreError> {
        self.ensure_readable()?;
        let failed = |source| self.classify_error(source);
        let Some(path) = self.file() else {
            let rows = T::page(&self.db, None, usize::MAX).map_err(failed)?.rows;
            return Ok(Box::new(MemoryRowSnapshot(self.position, rows)));
        };
        let snapshot = Snapshot::of(path).map_err(failed)?;
        Ok(Box::new(FileRowSnapshot::<T> { snapshot, table: PhantomData }))
    }

    fn stage(&mut self, rows: &[Bytes], is_first_page: bool) -> Result<(), StoreError> {
        let rows: Result<Vec<T::Row>, RecordError> =
            rows.iter().map(|row| T::decode_row(row)).collect();
        let rows = rows.map_err(|source| self.decode_error(source))?;
        self.transact(|tx| {
            if is_first_page {
                drop_staged::<T>(tx)?;
                tx.execute_batch(T::CREATE_STAGED)?;
            }
            rows.iter().try_for_each(|row| T::put_staged(tx, row))
        })
    }

    fn finish_staging(&mut self, to: Position) -> Result<(), StoreError> {
        T::verify_staged(&self.db).map_err(|source| at(&self.path, source))?;
        let commit = |db: &Connection| -> rusqlite::Result<()> {
            // Make this position and all staged rows durable, because the log discards its own records next and the
            // staged rows are then the only local copy.
            db.execute_batch("PRAGMA synchronous = FULL")?;
            let insert = "INSERT INTO staged_position (seq, hash) VALUES (?1, ?2)";
            let done = db.execute(insert, params![to.seq.cast_signed(), to.hash.0]);
            db.execute_batch("PRAGMA synchronous = NORMAL")?;
            done.map(drop)
        };
        commit(&self.db).map_err(|source| self.classify_error(source))
    }

    fn staged_at(&self) -> Result<Option<Position>, StoreError> {
        query_position(&self.db, "SELECT seq, hash FROM staged_position")
            .map_err(|source| self.classify_error(source))
    }

    fn install_or_discard_staged(&mut self, install: bool) -> Result<(), StoreError> {
        let staged_at = self.staged_at()?.filter(|_| install);
        self.transact(|tx| match staged_at {
            Some(staged_at) => {
                T::CHECKSUMMED.iter().try_for_each(|table| table.remove_triggers(tx))?;
                tx.execute_batch(T::INSTALL_STAGED)?;
                tx.execute_batch("DELETE FROM batch; DELETE FROM staged_position;")?;
                set_position(tx, staged_at)?;
                recovery::reset_checksums::<T>(tx)
            }
            None => drop_staged::<T>(tx),
        })?;
        if let Some(staged_at) = staged_at {
            if std::mem::take(&mut self.rejects_reads) {
                self.findings.record_repair(StoredPart::Store, "copied from another region");
            }
            self.position = staged_at;
            self.observer.on_replaced();
        }
        Ok(())
    }
}

fn drop_staged<T: TierTables>(tx: &Transaction<'_>) -> rusqlite::Result<()> {
    tx.execute_batch(T::DROP_STAGED)?;
    tx.execute_batch("DELETE FROM staged_position;")
}

/// Deletes a bounded number of records older than `RECORD_RETENTION`. `now` is the time at which the newest record was
/// written.
fn prune(tx: &Transaction<'_>, now: WallTime) -> rusqlite::Result<()> {
    let before =
        now.0.saturating_sub(u64::try_from(RECORD_RETENTION.as_millis()).unwrap_or(u64::MAX));
    // Read only the header, because the rows may be megabytes.
    let mut query =
        tx.prepare_cached("SELECT seq, substr(bytes, 1, 128) FROM batch ORDER BY seq LIMIT ?1")?;
    let mut found = query.query([(2 * PRUNE_EVERY_RECORDS).cast_signed()])?;
    let mut last = None;
    while let Some(row) = found.next()? {
        let is_old =
            super::record::sealed_at(row.get_ref(1)?.as_blob()?).is_ok_and(|at| at.0 < before);
        if !is_old {
            break;
        }
        last = Some(row.get::<_, i64>(0)?);
    }
    let Some(last) = last else { return Ok(()) };
    tx.prepare_cached("DELETE FROM batch WHERE seq <= ?1")?.execute([last]).map(drop)
}

fn set_position(tx: &Transaction<'_>, end: Position) -> rusqlite::Result<()> {
    tx.prepare_cached("INSERT OR REPLACE INTO position (one, seq, hash) VALUES (1, ?1, ?2)")?
        .execute(params![end.seq.cast_signed(), end.hash.0])?;
    checksums::set_position(tx, end)
}

pub(crate) fn position(db: &Connection) -> rusqlite::Result<Position> {
    Ok(query_position(db, "SELECT seq, hash FROM position")?.unwrap_or_default())
}

fn query_position(db: &Connection, query: &str) -> rusqlite::Result<Option<Position>> {
    let read = |row: &rusqlite::Row<'_>| {
        Ok(Position { seq: row.get::<_, i64>(0)?.cast_unsigned(), hash: Hash(row.get(1)?) })
    };
    db.query_row(query, [], read).optional()
}

pub(crate) fn at(path: &Path, source: rusqlite::Error) -> StoreError {
    use rusqlite::Error::{
        FromSqlConversionFailure, IntegralValueOutOfRange, InvalidColumnType, Utf8Error,
    };
    let path = path.to_owned();
    match (source.sqlite_error_code(), &source) {
        (Some(ErrorCode::DiskFull), _) => StoreError::Full { path },
        (Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase), _)
        | (_, FromSqlConversionFailure(..) | InvalidColumnType(..))
        | (_, IntegralValueOutOfRange(..) | Utf8Error(..)) => {
            StoreError::Corrupt { path, cause: source.to_string() }
        }
        _ => StoreError::Unusable { path, source: Box::new(source) },
    }
}

/// Returns the error for damage that SQLite itself does not notice.
pub(crate) fn corrupt(cause: String) -> rusqlite::Error {
    let code = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_CORRUPT);
    rusqlite::Error::SqliteFailure(code, Some(cause))
}

/// Returns whether an error comes from the host environment, and so does not indicate a damaged file.
fn is_environmental(error: &rusqlite::Error) -> bool {
    use ErrorCode::{
        CannotOpen, DatabaseBusy, DatabaseLocked, DiskFull, FileLockingProtocolFailed, OutOfMemory,
        PermissionDenied, ReadOnly, SystemIoFailure,
    };
    let Some(code) = error.sqlite_error_code() else { return false };
    matches!(code, DatabaseBusy | DatabaseLocked | FileLockingProtocolFailed)
        || matches!(code, CannotOpen | PermissionDenied | ReadOnly)
        || matches!(code, DiskFull | OutOfMemory | SystemIoFailure)
}

fn connect(path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
    let db = Connection::open_with_flags(path, flags)?;
    db.busy_timeout(BUSY_TIMEOUT)?;
    checksums::define_checksum_function(&db)?;
    Ok(db)
}

/// Takes a row (`seq, hash`) of the `batch` table and its bytes, and returns the record's header and position, or `None` if the
/// bytes do not match the sequence number and hash.
fn verified_record(
    row: &rusqlite::Row<'_>,
    bytes: &[u8],
) -> rusqlite::Result<Option<(BatchHeader, Position)>> {
    let (seq, hash) = (row.get::<_, i64>(0)?.cast_unsigned(), row.get_ref(1)?.as_blob().ok());
    let found = decode_header(bytes).ok().map(|it| (it, position_after(it.prev, bytes)));
    Ok(found.filter(|(_, at)| at.seq == seq && Some(&at.hash.0[..]) == hash))
}

fn diverged_error(seq: u64, stored: Hash, offered: Hash) -> StoreError {
    StoreError::Diverged { seq, stored: stored.short(), offered: offered.short() }
}

/// A consistent snapshot of a store: a read-only transaction on a separate connection.
pub(crate) struct Snapshot {
    pub db: Connection,
    path: PathBuf,
    at: Position,
}

impl Snapshot {
    pub fn of(path: &Path) -> rusqlite::Result<Self> {
        let db = connect(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        db.execute_batch("BEGIN")?;
        let at = position(&db)?; // SQLite takes the transaction's snapshot at its first read, so read now.
        Ok(Self { db, path: path.to_owned(), at })
    }
}

struct FileRowSnapshot<T> {
    snapshot: Snapshot,
    table: PhantomData<T>,
}

impl<T: TierTables> RowSnapshot for FileRowSnapshot<T> {
    fn at(&self) -> Position {
        self.snapshot.at
    }

    fn page(&self, after: Option<&str>, bytes_max: usize) -> Result<RowPage, StoreError> {
        let Snapshot { db, path, .. } = &self.snapshot;
        T::page(db, after, bytes_max).map_err(|source| at(path, source))
    }
}

/// A copy of an in-memory store's rows. A copy is needed because a second connection cannot open an in-memory database.
struct MemoryRowSnapshot(Position, Vec<Vec<u8>>);

impl RowSnapshot for MemoryRowSnapshot {
    fn at(&self) -> Position {
        self.0
    }

    fn page(&self, after: Option<&str>, bytes_max: usize) -> Result<RowPage, StoreError> {
        let from: usize = after.and_then(|after| after.parse().ok()).unwrap_or(0);
        let (mut rows, mut size) = (Vec::new(), 0);
        for row in self.1.iter().skip(from) {
            if size >= bytes_max {
                break;
            }
            size += row.len();
            rows.push(row.clone());
        }
        let to = from + rows.len();
        Ok(RowPage { rows, next: (to < self.1.len()).then(|| to.to_string()) })
    }
}

/// Creates a database file in `folder` that only its owner can access, and returns its path. This must happen before
/// SQLite opens the file, because SQLite gives its `-wal` and `-shm` files the same permissions.
pub fn prepare_database_file(folder: &Path, name: &str) -> io::Result<PathBuf> {
    let database = folder.join(name);
    private::ensure_file(&database)?;
    for beside in ["-wal", "-shm"] {
        private::restrict_to_owner(&folder.join(format!("{name}{beside}")));
    }
    Ok(database)
}

/// A shared store handle for async readers. Only the store's sink writes to it.
pub struct SharedStore<T: TierTables> {
    store: Arc<Mutex<SqliteStore<T>>>,
    observer: T::Observer,
    spawn: Arc<dyn Spawn>,
}

impl<T: TierTables> Clone for SharedStore<T> {
    fn clone(&self) -> Self {
        let (store, spawn) = (Arc::clone(&self.store), Arc::clone(&self.spawn));
        Self { store, observer: self.observer.clone(), spawn }
    }
}

impl<T: TierTables> SharedStore<T> {
    /// Opens the store in `file`, or in memory if `file` is `None`.
    pub fn open(spawn: &Arc<dyn Spawn>, file: Option<&Path>) -> Result<Self, StoreError> {
        let store: SqliteStore<T> = file.map_or_else(SqliteStore::in_memory, SqliteStore::open)?;
        let observer = store.observer.clone();
        Ok(Self { store: Arc::new(Mutex::new(store)), observer, spawn: Arc::clone(spawn) })
    }

    /// Returns the row observer, which can be read without waiting for the writer.
    pub fn observer(&self) -> &T::Observer {
        &self.observer
    }

    /// Returns the handle through which the sink writes.
    pub fn store(&self) -> Arc<Mutex<dyn Store>> {
        Arc::clone(&self.store) as Arc<Mutex<dyn Store>>
    }

    /// Runs a query on a blocking thread. Fails while the store rejects reads because it is waiting to be rebuilt.
    pub async fn run_query<A: Send + 'static>(
        &self,
        query: impl FnOnce(&mut SqliteStore<T>) -> Result<A, StoreError> + Send + 'static,
    ) -> Result<A, StoreError> {
        let store = Arc::clone(&self.store);
        let query = move || {
            let mut store = lock(&store);
            store.ensure_readable()?;
            query(&mut store)
        };
        self.run_blocking(query).await.unwrap_or(Err(StoreError::Stopped))
    }

    /// Runs a query on the current thread, which must be allowed to block.
    pub fn run_query_blocking<A>(&self, query: impl FnOnce(&mut SqliteStore<T>) -> A) -> A {
        query(&mut lock(&self.store))
    }

    /// Starts `work` on a blocking thread, and returns a receiver for its result.
    pub fn spawn_blocking<A: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> A + Send + 'static,
    ) -> oneshot::Receiver<A> {
        let (reply, answer) = oneshot::channel();
        let done = self.spawn.blocking(Box::new(move || drop(reply.send(work()))));
        drop(self.spawn.spawn(name, Box::pin(async move { _ = done.await })));
        answer
    }

    /// Runs `work` on a blocking thread. Returns `None` if the worker stops before it finishes.
    pub async fn run_blocking<A: Send + 'static>(
        &self,
        work: impl FnOnce() -> A + Send + 'static,
    ) -> Option<A> {
        crate::run_blocking(&*self.spawn, work).await
    }
}
