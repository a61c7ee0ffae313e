//! The warm tier's SQLite store: all candles as of one position in the scope's chain.
//!
//! An undo log keeps replaced rows, so that the store can roll back when records are moved into a fork. Each row has a
//! checksum, and reads omit rows that fail it.

pub mod changes;
mod expiry;
mod ids;
pub mod late_changes;
mod recovery;
pub mod scan;

use crate::ingest::ids::IdSet;
use crate::ingest::model::{Source, Symbol, VenueId};
use crate::scope::conflict::Conflict;
use crate::storage::fenced_log::proofs::Proofs;
use crate::storage::fenced_log::record::RecordError;
use crate::storage::fenced_log::sqlite::{
    self, Checksummed, RowObserver, Snapshot, SqliteStore, TierTables,
};
use crate::storage::fenced_log::store::{RowPage, StepResult, StoreError};
use crate::tiers::warm::batch::{self, CandleBatch};
use crate::tiers::warm::cache::CandleCache;
use crate::tiers::warm::candle::Candle;
use crate::tiers::warm::damage::{DamagedCandles, DamagedRow, Flaw};
use cryptorun_client::session::state::ClockState;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::token::Token;
use ids::ids_table;
use rusqlite::{Connection, OptionalExtension, Transaction, params};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Creates a candle table: either the served one, or the staged copy that may replace it.
macro_rules! table {
    ($name:literal) => {
        concat!(
            "CREATE TABLE IF NOT EXISTS ",
            $name,
            " (venue INTEGER NOT NULL, symbol TEXT NOT NULL, open_us INTEGER NOT NULL,
               revision INTEGER NOT NULL, state INTEGER NOT NULL, seq INTEGER NOT NULL,
               row BLOB NOT NULL, sum INTEGER, quarantined INTEGER,
               PRIMARY KEY (venue, symbol, open_us)) WITHOUT ROWID;"
        )
    };
}
macro_rules! put_into {
    ($name:literal) => {
        concat!(
            "INSERT OR REPLACE INTO ",
            $name,
            " (venue, symbol, open_us, revision, state, seq, row, sum, quarantined)
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)"
        )
    };
}
/// An index keeps its name when its table is renamed, so create this index after the rename.
macro_rules! quarantined_index {
    () => {
        "CREATE INDEX IF NOT EXISTS candle_quarantined ON candle (quarantined) WHERE quarantined = 1;"
    };
}
/// Selects the columns that [`verify_row`] reads.
macro_rules! select {
    ($rest:literal) => {
        concat!("SELECT venue, symbol, open_us, row, sum FROM candle ", $rest)
    };
}
use select;
const PUT: &str = put_into!("candle");
const PUT_STAGED: &str = put_into!("staged");
const DELETE: &str = "DELETE FROM candle WHERE venue = ?1 AND symbol = ?2 AND open_us = ?3";

/// The query for one page of candles. It filters on the whole primary key, so SQLite needs one seek and then a
/// sequential scan.
const SELECT_PAGE: &str =
    select!("WHERE (venue, symbol, open_us) > (?1, ?2, ?3) ORDER BY venue, symbol, open_us");

/// Finds the next source with one seek per query, regardless of the number of candles. A single query that compared
/// both columns would make SQLite scan all candles of the previous source.
const NEXT_SYMBOL: &str =
    "SELECT venue, symbol FROM candle WHERE venue = ?1 AND symbol > ?2 ORDER BY symbol LIMIT 1";
const NEXT_VENUE: &str =
    "SELECT venue, symbol FROM candle WHERE venue > ?1 ORDER BY venue, symbol LIMIT 1";
const SELECT_NEWEST_OF_SOURCE: &str =
    select!("WHERE venue = ?1 AND symbol = ?2 ORDER BY open_us DESC LIMIT ?3");
const SELECT_EARLIEST_IN_RANGE: &str = select!(
    "WHERE venue = ?1 AND symbol = ?2 AND open_us >= ?3 AND open_us < ?4 ORDER BY open_us LIMIT ?5"
);
const SELECT_LATEST_IN_RANGE: &str = select!(
    "WHERE venue = ?1 AND symbol = ?2 AND open_us >= ?3 AND open_us < ?4 ORDER BY open_us DESC LIMIT ?5"
);

/// A hash and a count of all candles in key order. Replicas at the same position have the same digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CandleDigest {
    pub position: Position,
    pub hash: Hash,
    pub rows: u64,
}

impl CandleDigest {
    /// Computes the digest of the store at `path` over a separate connection, so that writes are not blocked.
    pub fn read(path: &Path) -> Result<Self, StoreError> {
        let read = Snapshot::of(path).and_then(|snapshot| digest(&snapshot.db));
        read.map_err(|source| sqlite::at(path, source))
    }
}

fn digest(db: &Connection) -> rusqlite::Result<CandleDigest> {
    let position = sqlite::position(db)?;
    let mut query = db.prepare_cached("SELECT row FROM candle ORDER BY venue, symbol, open_us")?;
    let mut found = query.query([])?;
    let (mut hasher, mut rows) = (blake3::Hasher::new(), 0);
    while let Some(row) = found.next()? {
        hasher.update(&Hash::of(row.get_ref(0)?.as_blob()?).0);
        rows += 1;
    }
    Ok(CandleDigest { position, hash: Hash(*hasher.finalize().as_bytes()), rows })
}

/// The table of candles, keyed by source and open time.
pub struct CandleTable;

pub type CandleStore = SqliteStore<CandleTable>;

impl SqliteStore<CandleTable> {
    /// Returns a source's first `limit` candles that open in `from_us..to_us`, oldest first.
    pub fn candles(
        &self,
        source: &Source,
        from_us: Micros,
        to_us: Micros,
        limit: usize,
    ) -> Result<Vec<Candle>, StoreError> {
        Ok(self.intact_candles(self.range(
            SELECT_EARLIEST_IN_RANGE,
            source,
            from_us..to_us,
            limit,
        )?))
    }

    /// Like [`CandleStore::candles`], but returns the last `limit` candles.
    pub fn candles_latest(
        &self,
        source: &Source,
        from_us: Micros,
        to_us: Micros,
        limit: usize,
    ) -> Result<Vec<Candle>, StoreError> {
        let mut rows = self.intact_candles(self.range(
            SELECT_LATEST_IN_RANGE,
            source,
            from_us..to_us,
            limit,
        )?);
        rows.reverse();
        Ok(rows)
    }

    /// Returns the candle that holds a conflict's trade, looking at the times of both versions.
    pub fn candle_of_conflict(
        &self,
        Conflict { kept, other, .. }: &Conflict,
    ) -> Result<Option<Candle>, StoreError> {
        for at_us in [kept.at_us, other.at_us] {
            let found = self
                .candles_latest(&kept.source, Micros::ZERO, at_us.saturating_add(Micros(1)), 1)?
                .pop();
            if let Some(candle) = found.filter(|candle| candle.ids().contains(kept.id)) {
                return Ok(Some(candle));
            }
        }
        Ok(None)
    }

    /// Returns up to `limit` quarantined candles, which were written while the writer's clock was too far off to be
    /// trusted.
    pub fn quarantined(&self, limit: usize) -> Result<Vec<Candle>, StoreError> {
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        Ok(self.intact_candles(self.read(select!("WHERE quarantined = 1 LIMIT ?1"), [limit])?))
    }

    /// Returns the newest `keep` candles of each source.
    pub fn newest(&self, keep: usize) -> Result<Vec<Candle>, StoreError> {
        let keep = i64::try_from(keep).unwrap_or(i64::MAX);
        let mut found = Vec::new();
        for (venue, symbol) in self.source_keys()? {
            found.extend(
                self.intact_candles(
                    self.read(SELECT_NEWEST_OF_SOURCE, params![venue, symbol, keep])?,
                ),
            );
        }
        Ok(found)
    }

    /// Returns the venue code and symbol of each source that has rows.
    fn source_keys(&self) -> Result<Vec<(i64, String)>, StoreError> {
        let key = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?));
        let mut keys = Vec::new();
        loop {
            let (venue, symbol) = keys.last().cloned().unwrap_or((-1, String::new()));
            let next = match self.select_first(NEXT_SYMBOL, (venue, symbol), key)? {
                None => self.select_first(NEXT_VENUE, [venue], key)?,
                found => found,
            };
            let Some(next) = next else { return Ok(keys) };
            keys.push(next);
        }
    }

    /// Like [`CandleDigest::read`], but over the store's own connection.
    pub fn digest(&self) -> Result<CandleDigest, StoreError> {
        self.run_sql(digest)
    }

    fn range(
        &self,
        sql: &str,
        source: &Source,
        times: Range<Micros>,
        limit: usize,
    ) -> Result<Vec<StoredRow>, StoreError> {
        let clamp = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let (venue, symbol) = (source.venue.code(), source.symbol.as_str());
        self.read(
            sql,
            (venue, symbol, clamp(times.start.0), clamp(times.end.0), clamp(limit as u64)),
        )
    }

    fn read(&self, sql: &str, with: impl rusqlite::Params) -> Result<Vec<StoredRow>, StoreError> {
        self.select_all(sql, with, verify_row)
    }

    /// Returns the intact rows, and records the damaged ones for repair.
    fn intact_candles(&self, rows: Vec<StoredRow>) -> Vec<Candle> {
        let sound =
            |row: StoredRow| row.map_err(|damaged| self.observer().damage.add(damaged)).ok();
        rows.into_iter().filter_map(sound).map(|(candle, _)| candle).collect()
    }
}

/// A candle with its checksum, or the damage that prevents serving it.
type StoredRow = Result<(Candle, i64), DamagedRow>;

/// Decodes and verifies a row of [`select`]. A row from an earlier release has no checksum, so its structure is
/// checked.
fn verify_row(row: &rusqlite::Row<'_>) -> rusqlite::Result<StoredRow> {
    let source = source_of(row.get(0)?, row.get_ref(1)?.as_str().unwrap_or_default());
    let open_us = Micros(row.get::<_, i64>(2)?.cast_unsigned());
    let bytes = row.get_ref(3)?.as_blob().unwrap_or_default();
    let stored = row.get_ref(4)?.as_i64_or_null().unwrap_or(Some(0));
    let sum = checksum(bytes);
    let flaw = match batch::decode_row(bytes) {
        Err(_) => Flaw::Undecodable,
        Ok(_) if stored.is_some_and(|stored| stored != sum) => Flaw::ChecksumMismatch,
        Ok(candle) if Some(&candle.source) != source.as_ref() || candle.open_us != open_us => {
            Flaw::Malformed
        }
        Ok(candle) if stored.is_none() && candle.check_structure().is_err() => Flaw::Malformed,
        Ok(candle) => return Ok(Ok((candle, sum))),
    };
    Ok(Err(DamagedRow { source, open_us, flaw }))
}

fn source_of(venue: i64, symbol: &str) -> Option<Source> {
    let venue = VenueId::from_code(venue.try_into().ok()?)?;
    Some(Source { venue, symbol: Symbol::parse_exact(symbol).ok()? })
}

fn checksum(bytes: &[u8]) -> i64 {
    blake3::hash(bytes).as_bytes().first_chunk().map_or(0, |bytes| i64::from_le_bytes(*bytes))
}

/// The in-memory state that is updated whenever rows change.
#[derive(Clone, Default)]
pub struct Observers {
    pub cache: CandleCache,
    pub damage: DamagedCandles,
    /// Counts the changes that the undo log does not list.
    replacements: Arc<AtomicU64>,
}

impl RowObserver<Candle> for Observers {
    fn on_applied(&self, rows: &[Candle], at: Position, token: Token) {
        self.cache.on_applied(rows, at, token);
        rows.iter().for_each(|row| self.damage.on_written(row));
    }

    fn on_replaced(&self) {
        self.replacements.fetch_add(1, Ordering::Relaxed);
        self.cache.on_replaced();
    }

    fn on_expired(&self) {
        self.cache.on_replaced();
    }
}

impl TierTables for CandleTable {
    type Row = Candle;
    type Observer = Observers;

    const SCHEMA: &'static str = concat!(
        table!("candle"),
        "CREATE TABLE IF NOT EXISTS undo (
           seq INTEGER NOT NULL, venue INTEGER NOT NULL, symbol TEXT NOT NULL, open_us INTEGER NOT NULL,
           old_seq INTEGER, old BLOB, PRIMARY KEY (seq, venue, symbol, open_us)) WITHOUT ROWID;"
    );
    const CREATE_STAGED: &'static str = concat!(table!("staged"), ids_table!("staged_ids"));
    const DROP_STAGED: &'static str =
        "DROP TABLE IF EXISTS staged; DROP TABLE IF EXISTS staged_ids;";
    const INSTALL_STAGED: &'static str = concat!(
        "DROP TABLE candle; ALTER TABLE staged RENAME TO candle; DELETE FROM undo;
         DROP TABLE ids; ALTER TABLE staged_ids RENAME TO ids;",
        quarantined_index!()
    );

    const CHECKSUMMED: &'static [Checksummed] = recovery::CHECKSUMMED_TABLES;

    /// Adds the checksum and quarantine columns and the id table.
    fn migrate(db: &mut Connection) -> rusqlite::Result<()> {
        let tx = db.transaction()?;
        for table in ["candle", "staged"] {
            if tx.table_exists(None, table)? && !tx.column_exists(None, table, "sum")? {
                tx.execute_batch(&format!(
                    "ALTER TABLE {table} ADD COLUMN sum INTEGER; ALTER TABLE {table} ADD COLUMN quarantined INTEGER;"
                ))?;
            }
        }
        tx.execute_batch(quarantined_index!())?;
        ids::set_up(&tx)?;
        tx.commit()
    }

    fn examine(
        db: &Connection,
        after: Option<&str>,
        bytes_max: usize,
    ) -> rusqlite::Result<StepResult> {
        recovery::examine_keys(db, after, bytes_max)
    }

    fn reindex(tx: &Transaction<'_>, damaged: &[&str]) -> rusqlite::Result<()> {
        recovery::reindex(tx, damaged)
    }

    /// Recovers the intact rows of a damaged database, as the store's content at position `base`. Some rows may be
    /// newer than `base`. Replaying records over them is safe, because records replace whole candles.
    fn salvage(
        db: &Connection,
        base: Position,
        keep: &mut dyn FnMut(&Candle) -> rusqlite::Result<()>,
    ) -> rusqlite::Result<Position> {
        recovery::salvage(db, keep).map(|()| base)
    }

    fn decode_rows(record: &[u8]) -> Result<Vec<Candle>, RecordError> {
        Ok(CandleBatch::decode(record)?.rows)
    }

    fn decode_row(bytes: &[u8]) -> Result<Candle, RecordError> {
        batch::decode_row(bytes)
    }

    fn put(tx: &Transaction<'_>, seq: u64, row: &Candle) -> rusqlite::Result<()> {
        let key = (row.source.venue.code(), row.source.symbol.as_str(), row.open_us.cast_signed());
        // If a batch has the same candle twice, the undo log keeps the value from before the batch.
        tx.prepare_cached(
            "INSERT OR IGNORE INTO undo (seq, venue, symbol, open_us, old_seq, old)
         SELECT ?4, ?1, ?2, ?3, c.seq, c.row FROM (SELECT 1) LEFT JOIN candle c
         ON c.venue = ?1 AND c.symbol = ?2 AND c.open_us = ?3",
        )?
        .execute(params![key.0, key.1, key.2, seq.cast_signed()])?;
        replace(tx, &row.source, row.open_us, Some((seq, row)))
    }

    fn put_staged(tx: &Transaction<'_>, row: &Candle) -> rusqlite::Result<()> {
        ids::update_ids(tx, ids::STAGED_IDS_TABLE_NAME, &row.source, &IdSet::new(), &row.ids())?;
        insert(tx, PUT_STAGED, 0, row)
    }

    fn expire(tx: &Transaction<'_>, seq: u64, record: &[u8]) -> rusqlite::Result<bool> {
        expiry::expire(tx, seq, &Proofs::of_record(record).unwrap_or_default())
    }

    /// Undoes the newest records first, so that each candle ends with its value from before the oldest undone batch.
    fn undo(tx: &Transaction<'_>, to: u64) -> rusqlite::Result<()> {
        let mut query = tx.prepare(
        "SELECT venue, symbol, open_us, old_seq, old FROM undo WHERE seq > ?1 ORDER BY seq DESC",
    )?;
        let mut rows = query.query([to.cast_signed()])?;
        while let Some(row) = rows.next()? {
            let Some(source) = source_of(row.get(0)?, &row.get::<_, String>(1)?) else { continue };
            let seq = row.get::<_, Option<i64>>(3)?.unwrap_or(0).cast_unsigned();
            let old =
                row.get::<_, Option<Vec<u8>>>(4)?.and_then(|old| batch::decode_row(&old).ok());
            let open_us = Micros(row.get::<_, i64>(2)?.cast_unsigned());
            replace(tx, &source, open_us, old.as_ref().map(|old| (seq, old)))?;
        }
        tx.execute("DELETE FROM undo WHERE seq > ?1", [to.cast_signed()])?;
        Ok(())
    }

    fn settle(tx: &Transaction<'_>, seq: u64) -> rusqlite::Result<bool> {
        tx.prepare_cached("DELETE FROM undo WHERE seq = ?1")?.execute([seq.cast_signed()])?;
        Ok(true)
    }

    fn discard_undo(tx: &Transaction<'_>, seq: u64) -> rusqlite::Result<()> {
        tx.prepare_cached("DELETE FROM undo WHERE seq <= ?1")?.execute([seq.cast_signed()])?;
        Ok(())
    }

    /// Returns a page of rows after the cursor `after`. A cursor is the last row's key, such as `1 BTC/USD
    /// 1735689600000000`.
    fn page(db: &Connection, after: Option<&str>, bytes_max: usize) -> rusqlite::Result<RowPage> {
        let mut query = db.prepare_cached(SELECT_PAGE)?;
        let mut found = query.query(parse_cursor(after))?;
        let (mut rows, mut size, mut last) = (Vec::<Vec<u8>>::new(), 0, None);
        while let Some(row) = found.next()? {
            if size >= bytes_max {
                return Ok(RowPage { rows, next: last });
            }
            // Skip a damaged row, because the receiving region would store it with a valid checksum. That region's
            // validator fetches the row later.
            if verify_row(row)?.is_ok() {
                let bytes: Vec<u8> = row.get(3)?;
                size += bytes.len();
                rows.push(bytes);
            }
            last = Some(cursor_of(row)?);
        }
        Ok(RowPage { rows, next: None })
    }
}

/// Returns the key in a cursor, or without one a key before all rows.
fn parse_cursor(cursor: Option<&str>) -> (i64, &str, i64) {
    let mut key = cursor.unwrap_or_default().splitn(3, ' ');
    let number = |text: Option<&str>| text.and_then(|it| it.parse().ok()).unwrap_or(i64::MIN);
    (number(key.next()), key.next().unwrap_or_default(), number(key.next()))
}

fn cursor_of(row: &rusqlite::Row<'_>) -> rusqlite::Result<String> {
    let (venue, symbol, open_us): (i64, String, i64) = (row.get(0)?, row.get(1)?, row.get(2)?);
    Ok(format!("{venue} {symbol} {open_us}"))
}

/// Replaces a minute's candle with a row of record `seq`, or deletes it, and updates the id table.
fn replace(
    tx: &Transaction<'_>,
    source: &Source,
    open_us: Micros,
    new: Option<(u64, &Candle)>,
) -> rusqlite::Result<()> {
    let key = params![source.venue.code(), source.symbol.as_str(), open_us.cast_signed()];
    let mut old =
        tx.prepare_cached(select!("WHERE venue = ?1 AND symbol = ?2 AND open_us = ?3"))?;
    let old = old.query_row(key, verify_row).optional()?.and_then(Result::ok);
    let removed = old.map(|(old, _)| old.ids()).unwrap_or_default();
    let added = new.map(|(_, new)| new.ids()).unwrap_or_default();
    ids::update_ids(tx, ids::IDS_TABLE_NAME, source, &removed, &added)?;
    match new {
        Some((seq, row)) => insert(tx, PUT, seq, row),
        None => tx.prepare_cached(DELETE)?.execute(key).map(drop),
    }
}

fn insert(tx: &Transaction<'_>, put: &str, seq: u64, row: &Candle) -> rusqlite::Result<()> {
    let bytes = batch::encode_row(row);
    tx.prepare_cached(put)?.execute(params![
        row.source.venue.code(),
        row.source.symbol.as_str(),
        row.open_us.cast_signed(),
        row.revision,
        batch::state_code(row.state),
        seq.cast_signed(),
        bytes,
        checksum(&bytes),
        (row.clock == ClockState::Quarantined).then_some(1)
    ])?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::fenced_log::record::{BatchKind, position_after};
    use crate::storage::fenced_log::store::{ApplyResult, Store as _};
    use crate::tiers::warm::batch::tests::{batch, row};

    fn token() -> Token {
        Token { incarnation: 0, epoch: 1 }
    }

    /// Builds a chain of one-row batches from `(minute, close)` pairs.
    fn chain(minutes: &[(u64, i64)]) -> Vec<(Vec<u8>, Position)> {
        let mut end = Position::START;
        let record = |(minute, close): &(u64, i64)| {
            let rows = vec![row("BTC/USD", *minute, *close)];
            let bytes = batch(token(), end, BatchKind::Data, rows).encode();
            end = position_after(end, &bytes);
            (bytes, end)
        };
        minutes.iter().map(record).collect()
    }

    fn apply(store: &mut CandleStore, records: &[(Vec<u8>, Position)]) {
        for (bytes, end) in records {
            assert_eq!(store.apply(bytes, end.hash).unwrap(), ApplyResult::New);
        }
    }

    #[test]
    fn records_are_kept_for_seven_days_however_many_pairs_they_prove() {
        use crate::storage::fenced_log::proofs::{Proofs, SourceProof};
        let proof = |n| (row(&format!("P{n}/USD"), 0, 1).source, SourceProof::default());
        let proofs = Proofs::new((0..50).map(proof).collect()).encode();
        let (mut store, mut end) = (CandleStore::in_memory().unwrap(), Position::START);
        for hour in 1..=256 {
            let mut record = batch(token(), end, BatchKind::Data, Vec::new());
            (record.header.sealed_at.0, record.proofs) = (hour * 3_600_000, proofs.clone());
            end = position_after(end, &record.encode());
            store.apply(&record.encode(), end.hash).unwrap();
        }
        assert_eq!(store.oldest_seq().unwrap(), 256 - 7 * 24);
    }

    #[test]
    fn records_apply_once_and_only_in_chain_order() {
        let records = chain(&[(1, 5), (1, 6), (2, 7)]);
        let mut store = CandleStore::in_memory().unwrap();
        let gap = store.apply(&records[1].0, records[1].1.hash);
        assert!(matches!(gap, Err(StoreError::Gap { at: 0, offered: 2 })));
        apply(&mut store, &records);
        assert_eq!(store.position(), records[2].1);
        assert_eq!(store.apply(&records[1].0, records[1].1.hash).unwrap(), ApplyResult::Duplicate);
        let other = chain(&[(1, 5), (1, 9)]);
        let verdict = store.apply(&other[1].0, other[1].1.hash);
        assert!(matches!(verdict, Err(StoreError::Diverged { seq: 2, .. })));
        assert_eq!(store.digest().unwrap().rows, 2);
    }

    #[test]
    fn rollback_restores_the_state_before_the_fork() {
        let records = chain(&[(1, 5), (2, 6), (1, 7), (1, 8), (3, 1)]);
        for to in 0..records.len() {
            let (mut store, mut never) =
                (CandleStore::in_memory().unwrap(), CandleStore::in_memory().unwrap());
            apply(&mut store, &records);
            store.roll_back(to as u64).unwrap();
            apply(&mut never, &records[..to]);
            assert_eq!(store.position(), never.position());
            assert_eq!(store.digest().unwrap(), never.digest().unwrap(), "back to {to}");
            apply(&mut store, &records[to..]);
            assert_eq!(store.position(), records[4].1);
        }
    }

    #[test]
    fn settled_records_are_served_unchanged_and_never_rolled_back() {
        let count = sqlite::UNSETTLED_RECORDS + 100;
        let records = chain(&Vec::from_iter((0..count).map(|it| (it / 3, 5 + it as i64))));
        let (mut store, mut shorter) =
            (CandleStore::in_memory().unwrap(), CandleStore::in_memory().unwrap());
        apply(&mut store, &records);
        let packed = "SELECT count(unpacked_len) FROM batch";
        assert_eq!(store.connection().query_row(packed, [], |it| it.get(0)), Ok(100));
        assert!(
            store.records(0, count, usize::MAX).unwrap().iter().eq(records.iter().map(|it| &it.0))
        );
        store.roll_back(100).unwrap();
        apply(&mut shorter, &records[..100]);
        assert_eq!(store.digest().unwrap(), shorter.digest().unwrap());
        assert!(matches!(store.roll_back(99), Err(StoreError::RollbackTooDeep { .. })));
    }

    #[test]
    fn expiry_keeps_the_newest_candle_and_can_be_rolled_back() {
        let records = chain(&[(1, 5), (2, 6), (3, 7)]);
        let mut store = CandleStore::in_memory().unwrap();
        apply(&mut store, &records);
        let (before, ids) = (store.digest().unwrap(), store.ids().unwrap());
        let proofs = Proofs::new([].into())
            .with_expired_before(cryptorun_core::types::time::WallTime(600_000));
        let heartbeat = batch(token(), records[2].1, BatchKind::Heartbeat, vec![]);
        let bytes = CandleBatch { proofs: proofs.encode(), ..heartbeat }.encode();
        apply(&mut store, &[(bytes.clone(), position_after(records[2].1, &bytes))]);
        assert_eq!(store.newest(10).unwrap().iter().map(|it| it.close).collect::<Vec<_>>(), [7]);
        store.roll_back(3).unwrap();
        assert_eq!((store.digest().unwrap(), store.ids().unwrap()), (before, ids));
    }

    #[test]
    fn reading_newest_candles_is_independent_of_store_size() {
        let steps = |minutes: u64| {
            let mut store = CandleStore::in_memory().unwrap();
            let mut end = Position::START;
            for minute in 1..=minutes {
                let rows = ["BTC/USD", "ETH/USD", "SOL/USD"].map(|symbol| row(symbol, minute, 1));
                let bytes = batch(token(), end, BatchKind::Data, rows.to_vec()).encode();
                end = position_after(end, &bytes);
                store.apply(&bytes, end.hash).unwrap();
            }
            let newest = store.newest(10).unwrap();
            assert_eq!(newest.len(), 30);
            assert!(
                newest.iter().all(|candle| candle.open_us > Micros((minutes - 10) * 60_000_000))
            );
            // Count the virtual machine steps that SQLite ran for each query.
            [NEXT_SYMBOL, NEXT_VENUE, SELECT_NEWEST_OF_SOURCE]
                .map(|sql| store.connection().prepare_cached(sql).unwrap())
                .map(|query| query.get_status(rusqlite::StatementStatus::VmStep))
        };
        assert_eq!(steps(50), steps(500));
    }

    #[test]
    fn digest_can_be_read_during_a_write() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("candles.sqlite");
        let mut store = CandleStore::open(&path).unwrap();
        apply(&mut store, &chain(&[(1, 5), (2, 6)]));
        let before = store.digest().unwrap();
        let writing = store.connection().unchecked_transaction().unwrap();
        writing.execute("DELETE FROM candle", []).unwrap();
        assert_eq!(CandleDigest::read(store.file().unwrap()).unwrap(), before);
        drop(writing);
        assert_eq!((before.position, before.rows), (store.position(), 2));
        assert_eq!(CandleStore::in_memory().unwrap().file(), None);
    }

    /// A row of BTC/USD in minute 1 as releases before cluster version 5 wrote it, field by field.
    fn released_row() -> Vec<u8> {
        let mut bytes = b"\x01\x07BTC/USD".to_vec();
        bytes.extend([60_000_000_u64; 2].map(u64::to_le_bytes).as_flattened());
        bytes.extend([1, 8]);
        bytes.extend([10_i64; 4].map(i64::to_le_bytes).as_flattened());
        bytes.extend([1_000_i128, 10_000].map(i128::to_le_bytes).as_flattened());
        bytes.extend([1_u64, 9, 9].map(u64::to_le_bytes).as_flattened());
        bytes.extend([0, 0, 1, 1, 0, 0, 0, 0]);
        bytes
    }

    #[test]
    fn a_released_store_keeps_its_rows_and_digest_beside_rows_with_taker_buy_volume() {
        let dir = tempfile::tempdir().unwrap();
        let (path, bytes) = (dir.path().join("candles.sqlite"), released_row());
        let released = Connection::open(&path).unwrap();
        released.execute_batch(table!("candle")).unwrap();
        let stored =
            params![1, "BTC/USD", 60_000_000, 0, 1, 0, bytes, checksum(&bytes), None::<i64>];
        released.execute(PUT, stored).unwrap();
        drop(released);

        let mut store = CandleStore::open(&path).unwrap();
        let before = store.digest().unwrap();
        assert_eq!(before.hash, Hash::of(&Hash::of(&bytes).0));
        let old = store.newest(1).unwrap().remove(0);
        assert_eq!((old.taker_buy_volume, batch::encode_row(&old)), (None, bytes));

        let revised = Candle { taker_buy_volume: Some(0), revision: 1, ..old };
        let rows = vec![revised, Candle { taker_buy_volume: Some(400), ..row("BTC/USD", 2, 6) }];
        let record = batch(token(), Position::START, BatchKind::Data, rows.clone()).encode();
        store.apply(&record, position_after(Position::START, &record).hash).unwrap();
        drop(store);
        let mut store = CandleStore::open(&path).unwrap();
        assert_eq!(store.newest(2).unwrap(), [rows[1].clone(), rows[0].clone()]);
        assert!(store.scan(Micros::ZERO..Micros::MAX).unwrap().faults.is_empty());
        store.roll_back(0).unwrap();
        assert_eq!(store.digest().unwrap(), before);
    }

    #[test]
    fn candles_are_found_by_source_and_time() {
        let mut store = CandleStore::in_memory().unwrap();
        apply(&mut store, &chain(&[(1, 5), (2, 6), (3, 7)]));
        let source = row("BTC/USD", 0, 0).source;
        let minute = 60_000_000;
        let found = store.candles(&source, Micros(minute), Micros(3 * minute), 10).unwrap();
        assert_eq!(found.iter().map(|c| c.close).collect::<Vec<_>>(), [5, 6]);
        assert_eq!(store.newest(1).unwrap()[0].close, 7);
        assert_eq!(store.records(1, 3, 1).unwrap().len(), 1, "at least one record is returned");
        assert_eq!(store.records(0, 2, usize::MAX).unwrap().len(), 2);
    }
}
