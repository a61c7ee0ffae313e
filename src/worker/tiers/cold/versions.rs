//! The SQLite store of a cold scope: the table versions from its log, their files, and the ids of their trades.

mod files;
mod ids;
mod import_ledger;
mod imports;
mod recovery;
mod regions;
mod visible;

pub use files::{RetainedRange, TableFile};
pub(super) use ids::ranges;
pub use import_ledger::{BreakDecisions, ImportRecord, SourceChanges};
pub use imports::{IMPORTED_MINUTES, IdsBySource, MinutesBySource, STALE_MINUTES, cast_sets};

use crate::ingest::ids::IdSet;
use crate::ingest::model::IdRange;
use crate::ingest::range_set::{Span, Unit};
use crate::storage::fenced_log::record::{BatchHeader, FieldReader, RecordError, read_header};
use crate::storage::fenced_log::sqlite::{
    self, Checksummed, SharedStore, SqliteStore, TierTables, corrupt,
};
use crate::storage::fenced_log::store::{RowPage, StoreError};
use cryptorun_archive::delta::version::Version;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::WallTime;
use files::{create_files, create_until_index};
use regions::create_regions;
use rusqlite::{Connection, OptionalExtension, Row, Transaction, params};
use std::collections::BTreeMap;

/// Maximum length of a table name.
const TABLE_NAME_BYTES_MAX: usize = 64;
/// Prefix of a source name in the `ids` table, marking ids that the record removed. Sorts before all source names.
const REMOVED_IDS_PREFIX: char = '-';

/// A table version with the bytes of its Delta log entry, which are identical in every region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionEntry {
    pub table: String,
    pub version: Version,
    pub bytes: Vec<u8>,
}

impl VersionEntry {
    pub fn new(table: &str, version: Version) -> Self {
        let bytes = version.render(table);
        Self { table: table.to_owned(), version, bytes }
    }

    /// Creates an entry that declares `schema`, if the version includes table settings.
    pub fn with_schema(table: &str, version: Version, schema: &str) -> Self {
        let bytes = version.render_with_schema(table, schema);
        Self { table: table.to_owned(), version, bytes }
    }

    /// Returns the head hash of the table's log after this entry.
    pub fn head(&self) -> Hash {
        self.version.head_hash(&self.bytes)
    }

    /// Encodes the entry as one row of a log record.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes.len() + self.table.len() + 16);
        out.push(u8::try_from(self.table.len()).unwrap_or(0)); // The name is at most `TABLE_NAME_BYTES_MAX` bytes long, so its length fits in one byte.
        out.extend(self.table.as_bytes());
        out.extend(self.version.number.to_le_bytes());
        out.extend(u32::try_from(self.bytes.len()).unwrap_or(u32::MAX).to_le_bytes());
        out.extend(&self.bytes);
        out
    }

    fn decode(reader: &mut FieldReader<'_>) -> Result<Self, RecordError> {
        let len = usize::from(reader.u8("table")?);
        let name = std::str::from_utf8(reader.slice(len, "table")?).ok();
        let table = name.filter(|name| is_valid_table_name(name));
        let table = table.ok_or(RecordError::Malformed { field: "table" })?;
        let number = reader.u64("version")?;
        let len = reader.u32("entry")? as usize;
        let bytes = reader.slice(len, "entry")?.to_vec();
        let version = Version::parse(number, &bytes)
            .map_err(|_| RecordError::Malformed { field: "entry" })?;
        Ok(Self { table: table.to_owned(), version, bytes })
    }
}

/// Returns whether `name` is a valid table name. The name is used as a folder name.
pub fn is_valid_table_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte == b'_';
    !name.is_empty() && name.len() <= TABLE_NAME_BYTES_MAX && name.bytes().all(plain)
}

/// Decodes a log record into its header and table versions.
pub fn decode_record_entries(
    record: &[u8],
) -> Result<(BatchHeader, Vec<VersionEntry>), RecordError> {
    let mut reader = FieldReader { bytes: record, at: 0 };
    let header = read_header(&mut reader)?;
    let entries = (0..header.rows).map(|_| VersionEntry::decode(&mut reader));
    let entries = entries.collect::<Result<_, _>>()?;
    reader.expect_end()?;
    Ok((header, entries))
}

/// Checks that a record's rows are valid table versions.
pub fn validate_record(record: &[u8]) -> Result<(), RecordError> {
    decode_record_entries(record).map(drop)
}

pub struct VersionTable;

pub type VersionStore = SqliteStore<VersionTable>;
pub type SharedVersionStore = SharedStore<VersionTable>;

/// SQL that creates the `version` and `ids` tables. `ids` holds the trade ids of each log record. The ids of all
/// records that can no longer be rolled back are merged under `seq` 0.
macro_rules! create_tables {
    ($prefix:literal) => {
        concat!(
            "CREATE TABLE IF NOT EXISTS ",
            $prefix,
            "version (name TEXT NOT NULL, number INTEGER NOT NULL, seq INTEGER NOT NULL, entry BLOB NOT NULL,
               sum INTEGER, PRIMARY KEY (name, number)) WITHOUT ROWID;
             CREATE TABLE IF NOT EXISTS ",
            $prefix,
            "ids (seq INTEGER NOT NULL, name TEXT NOT NULL, source TEXT NOT NULL, ids BLOB NOT NULL,
               PRIMARY KEY (seq, name, source)) WITHOUT ROWID;"
        )
    };
}

/// The `SELECT` clause that [`read_entry_row`] expects. The checksum is null for versions that an older release copied
/// from another region's snapshot.
macro_rules! select_entry {
    () => {
        "SELECT name, number, entry, coalesce(sum = checksum(name, number, seq, entry), 1)"
    };
}
use select_entry;

const LAST_UP_TO_SEQ: &str = concat!(
    select_entry!(),
    " FROM version WHERE name = ?1 AND seq <= ?2 ORDER BY number DESC LIMIT 1"
);

impl TierTables for VersionTable {
    type Row = VersionEntry;
    type Observer = ids::TradeTotals;

    const SCHEMA: &'static str = concat!(create_tables!(""), create_regions!());
    const CREATE_STAGED: &'static str =
        concat!(create_tables!("staged_"), create_files!("staged_"));
    const DROP_STAGED: &'static str = "DROP TABLE IF EXISTS staged_version;
        DROP TABLE IF EXISTS staged_ids; DROP TABLE IF EXISTS staged_file;
        DROP TABLE IF EXISTS staged_settings;";
    const INSTALL_STAGED: &'static str = concat!(
        "DROP TABLE version; DROP TABLE ids; DROP TABLE file; DROP TABLE settings;
         ALTER TABLE staged_version RENAME TO version; ALTER TABLE staged_ids RENAME TO ids;
         ALTER TABLE staged_file RENAME TO file; ALTER TABLE staged_settings RENAME TO settings;",
        create_until_index!()
    );

    const CHECKSUMMED: &'static [Checksummed] = recovery::CHECKSUMMED_TABLES;

    fn migrate(db: &mut Connection) -> rusqlite::Result<()> {
        for table in ["version", "staged_version"] {
            if db.table_exists(None, table)? && !db.column_exists(None, table, "sum")? {
                db.execute_batch(&format!("ALTER TABLE {table} ADD COLUMN sum INTEGER"))?;
            }
        }
        files::set_up(db)
    }

    fn reindex(tx: &Transaction<'_>, damaged: &[&str]) -> rusqlite::Result<()> {
        recovery::reindex(tx, damaged)
    }

    fn verify_staged(db: &Connection) -> rusqlite::Result<()> {
        recovery::for_each_version(db, "staged_", |_, _| Ok(()))
    }

    /// Recovers the versions from a damaged database. Recovers all or none, because a missing version would lose track
    /// of files that readers need.
    fn salvage(
        db: &Connection,
        _: Position,
        keep: &mut dyn FnMut(&VersionEntry) -> rusqlite::Result<()>,
    ) -> rusqlite::Result<Position> {
        recovery::for_each_version(db, "", |_, entry| keep(entry))?;
        sqlite::position(db)
    }

    fn decode_rows(record: &[u8]) -> Result<Vec<VersionEntry>, RecordError> {
        Ok(decode_record_entries(record)?.1)
    }

    fn decode_row(bytes: &[u8]) -> Result<VersionEntry, RecordError> {
        let mut reader = FieldReader { bytes, at: 0 };
        let entry = VersionEntry::decode(&mut reader)?;
        reader.expect_end()?;
        Ok(entry)
    }

    fn put(tx: &Transaction<'_>, seq: u64, row: &VersionEntry) -> rusqlite::Result<()> {
        put(tx, "", seq, row)
    }

    fn put_staged(tx: &Transaction<'_>, row: &VersionEntry) -> rusqlite::Result<()> {
        put(tx, "staged_", 0, row)
    }

    fn undo(tx: &Transaction<'_>, to: u64) -> rusqlite::Result<()> {
        files::undo(tx, to)?;
        tx.execute("DELETE FROM version WHERE seq > ?1", [to.cast_signed()])?;
        tx.execute("DELETE FROM ids WHERE seq > ?1", [to.cast_signed()])?;
        Ok(())
    }

    fn discard_undo(tx: &Transaction<'_>, seq: u64) -> rusqlite::Result<()> {
        let old =
            "SELECT name, source, ids FROM ids WHERE seq > 0 AND seq <= ?1 ORDER BY seq, source";
        let mut old = tx.prepare_cached(old)?;
        let row = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?, row.get(2)?));
        let old: rusqlite::Result<Vec<(String, String, Vec<u8>)>> =
            old.query_map([seq.cast_signed()], row)?.collect();
        for (name, source, ids) in old? {
            add_ids(tx, "", 0, (&name, &source), decode_ids(&ids))?;
        }
        tx.prepare_cached("DELETE FROM ids WHERE seq > 0 AND seq <= ?1")?
            .execute([seq.cast_signed()])?;
        Ok(())
    }

    /// Returns a page of versions. The cursor is the last row's key, such as `trades 17`.
    fn page(db: &Connection, after: Option<&str>, bytes_max: usize) -> rusqlite::Result<RowPage> {
        let (name, number) = after.and_then(|key| key.split_once(' ')).unwrap_or_default();
        let number: i64 = number.parse().unwrap_or(-1);
        let mut query = db.prepare_cached(concat!(
            select_entry!(),
            " FROM version WHERE (name, number) > (?1, ?2) ORDER BY name, number"
        ))?;
        let mut found = query.query(params![name, number])?;
        let (mut rows, mut size, mut last) = (Vec::<Vec<u8>>::new(), 0, None);
        while let Some(row) = found.next()? {
            if size >= bytes_max {
                return Ok(RowPage { rows, next: last });
            }
            let entry = read_entry_row(row)?;
            last = Some(format!("{} {}", entry.table, entry.version.number));
            let bytes = entry.encode();
            size += bytes.len();
            rows.push(bytes);
        }
        Ok(RowPage { rows, next: None })
    }
}

/// Reads a row of [`select_entry`] and verifies its checksum.
fn read_entry_row(row: &Row<'_>) -> rusqlite::Result<VersionEntry> {
    let (table, number, bytes): (String, i64, Vec<u8>) = (row.get(0)?, row.get(1)?, row.get(2)?);
    match Version::parse(number.cast_unsigned(), &bytes) {
        Ok(version) if row.get(3)? => Ok(VersionEntry { table, version, bytes }),
        _ => Err(corrupt(format!("version {number} of {table} does not match its checksum"))),
    }
}

fn put(tx: &Transaction<'_>, prefix: &str, seq: u64, row: &VersionEntry) -> rusqlite::Result<()> {
    let VersionEntry { table, version, bytes } = row;
    tx.prepare_cached(&format!(
        "INSERT INTO {prefix}version (name, number, seq, entry, sum)
         VALUES (?1, ?2, ?3, ?4, checksum(?1, ?2, ?3, ?4))"
    ))?
    .execute(params![table, version.number.cast_signed(), seq.cast_signed(), bytes])?;
    update_derived_tables(tx, prefix, seq, row)
}

fn update_derived_tables(
    tx: &Transaction<'_>,
    prefix: &str,
    seq: u64,
    row: &VersionEntry,
) -> rusqlite::Result<()> {
    let VersionEntry { table, version, .. } = row;
    files::put(tx, prefix, row)?;
    imports::put(tx, prefix, seq, row)?;
    for (source, ids) in version.note.released() {
        add_ids(
            tx,
            prefix,
            seq,
            (table, &format!("{REMOVED_IDS_PREFIX}{source}")),
            ids::ranges(ids),
        )?;
    }
    for (source, ids) in &version.ids {
        add_ids(tx, prefix, seq, (table, source), ids::ranges(ids))?;
    }
    Ok(())
}

fn add_ids(
    tx: &Transaction<'_>,
    prefix: &str,
    seq: u64,
    (name, source): (&str, &str),
    more: impl Iterator<Item = IdRange>,
) -> rusqlite::Result<()> {
    // `seq` 0 holds the ids of all records that can no longer be rolled back, so removed ids are subtracted from it.
    let released = source.strip_prefix(REMOVED_IDS_PREFIX).filter(|_| seq == 0);
    let source = released.unwrap_or(source);
    let get = format!("SELECT ids FROM {prefix}ids WHERE seq = ?1 AND name = ?2 AND source = ?3");
    let key = (seq.cast_signed(), name, source);
    let known: Option<Vec<u8>> =
        tx.prepare_cached(&get)?.query_row(key, |row| row.get(0)).optional()?;
    let mut ids: IdSet = decode_ids(&known.unwrap_or_default()).collect();
    more.for_each(|range| {
        if released.is_some() { ids.remove_range(range) } else { ids.insert_range(range) }
    });
    let bytes: Vec<u8> =
        ids.ranges().flat_map(|ids| [ids.first.0, ids.last.0]).flat_map(u64::to_le_bytes).collect();
    tx.prepare_cached(&format!(
        "INSERT OR REPLACE INTO {prefix}ids (seq, name, source, ids) VALUES (?1, ?2, ?3, ?4)"
    ))?
    .execute(params![seq.cast_signed(), name, source, bytes])?;
    Ok(())
}

/// Reads a column that stores a `u64` in SQLite's signed integer.
fn read_u64_column(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    row.get(column).map(i64::cast_unsigned)
}

fn decode_ids<T: Unit>(bytes: &[u8]) -> impl Iterator<Item = Span<T>> + '_ {
    let number = |bytes: &[u8]| bytes.try_into().map(u64::from_le_bytes).unwrap_or_default();
    bytes
        .chunks_exact(16)
        .map(move |pair| Span { first: number(&pair[..8]).into(), last: number(&pair[8..]).into() })
}

impl SqliteStore<VersionTable> {
    /// Returns up to `limit` versions of a table, starting at number `from`, from records up to `seq`.
    pub fn versions(
        &self,
        table: &str,
        from: u64,
        seq: u64,
        limit: usize,
    ) -> Result<Vec<VersionEntry>, StoreError> {
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        let sql = concat!(
            select_entry!(),
            " FROM version WHERE name = ?1 AND number >= ?2 AND seq <= ?3 ORDER BY number LIMIT ?4"
        );
        let seq = i64::try_from(seq).unwrap_or(i64::MAX);
        self.select_all(sql, params![table, from.cast_signed(), seq, limit], read_entry_row)
    }

    pub fn last(&self, table: &str) -> Result<Option<VersionEntry>, StoreError> {
        self.last_up_to_seq(table, u64::MAX)
    }

    pub fn version_count(&self, table: &str) -> Result<u64, StoreError> {
        Ok(self.last(table)?.map_or(0, |last| last.version.number + 1))
    }

    /// Returns a table's last version among the records up to `seq`.
    pub fn last_up_to_seq(
        &self,
        table: &str,
        seq: u64,
    ) -> Result<Option<VersionEntry>, StoreError> {
        let seq = i64::try_from(seq).unwrap_or(i64::MAX);
        self.select_first(LAST_UP_TO_SEQ, params![table, seq], read_entry_row)
    }

    /// Returns the record that added a version.
    pub fn seq_of(&self, table: &str, number: u64) -> Result<Option<u64>, StoreError> {
        let query = "SELECT seq FROM version WHERE name = ?1 AND number = ?2";
        self.select_first(query, params![table, number.cast_signed()], |row| {
            row.get(0).map(i64::cast_unsigned)
        })
    }

    /// Returns the last of the first `count` versions that existed at `at`. Relies on version times only increasing.
    pub fn last_at(
        &self,
        table: &str,
        count: u64,
        at: WallTime,
    ) -> Result<Option<VersionEntry>, StoreError> {
        let (mut found, mut from, mut to) = (None, 0, count);
        while from < to {
            let middle = from + (to - from) / 2;
            match self.versions(table, middle, u64::MAX, 1)?.pop() {
                Some(entry) if entry.version.at <= at => {
                    from = entry.version.number + 1;
                    found = Some(entry);
                }
                _ => to = middle,
            }
        }
        Ok(found)
    }

    /// Returns the entry lengths of versions `from..to`, by version.
    pub fn entry_lengths(
        &self,
        table: &str,
        from: u64,
        to: u64,
    ) -> Result<BTreeMap<u64, u64>, StoreError> {
        let sql = "SELECT number, length(entry) FROM version
                   WHERE name = ?1 AND number >= ?2 AND number < ?3";
        let read = |row: &Row<'_>| Ok((read_u64_column(row, 0)?, read_u64_column(row, 1)?));
        let lengths = self.select_all(sql, (table, from.cast_signed(), to.cast_signed()), read)?;
        Ok(lengths.into_iter().collect())
    }

    pub fn tables(&self) -> Result<Vec<String>, StoreError> {
        // Find each next table name with one index seek, so that the cost does not depend on the number of versions.
        let (next, mut names) = ("SELECT min(name) FROM version WHERE name > ?1", Vec::new());
        loop {
            let last = names.last().map_or("", String::as_str);
            let Some(name) = self.select_first(next, [last], |row| row.get(0))?.flatten() else {
                return Ok(names);
            };
            names.push(name);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::storage::fenced_log::record::{BatchKind, BatchRecord, position_after};
    use crate::storage::fenced_log::store::Store as _;
    use crate::tiers::cold::tests::{data_file, empty_version};
    use cryptorun_archive::delta::version::{DataFile, TableSettings};
    use cryptorun_core::types::market_time::Micros;
    use cryptorun_core::types::token::Token;
    use cryptorun_core::types::trade_id::TradeId;
    use cryptorun_core::wire::IdSpan;

    const TOKEN: Token = Token { incarnation: 0, epoch: 1 };

    fn version(number: u64, previous: Hash, first: u64, last: u64) -> VersionEntry {
        let ids = BTreeMap::from([("kraken:BTC/USD".to_owned(), vec![IdSpan { first, last }])]);
        let file = |n: u64| DataFile {
            rows: 10,
            first_us: Micros(n),
            last_us: Micros(n),
            ..data_file(&n.to_le_bytes())
        };
        let (at, files) = (WallTime(number + 1), vec![file(number)]);
        // Every tenth version is a compaction.
        let replaced = if number % 10 == 9 { number - 9..number } else { 0..0 };
        let replaced = replaced.map(file).collect();
        let settings = (number == 0).then_some(TableSettings { created: at, retention_s: 9 });
        let version =
            Version { settings, files, replaced, ids, ..empty_version(number, at, previous) };
        VersionEntry::new("trades", version)
    }

    /// Returns a log with one version per record, each with ten trades.
    fn chain(len: u64) -> Vec<(Vec<u8>, Position)> {
        let (mut end, mut head) = (Position::START, Hash::ZERO);
        (0..len)
            .map(|number| {
                let entry = version(number, head, number * 10, number * 10 + 9);
                head = entry.head();
                let header = BatchHeader {
                    token: TOKEN,
                    prev: end,
                    kind: BatchKind::Data,
                    opened_at: WallTime(1),
                    sealed_at: WallTime(2),
                    watermark: WallTime(1),
                    rows: 1,
                };
                let bytes =
                    BatchRecord { header, proofs: Vec::new(), rows: entry.encode() }.encode();
                end = position_after(end, &bytes);
                (bytes, end)
            })
            .collect()
    }

    /// Returns every file that `trades` ever had, with its lifetime.
    fn files(store: &VersionStore) -> Vec<TableFile> {
        store.files("trades", WallTime(0)).unwrap()
    }

    fn store_with(records: &[(Vec<u8>, Position)]) -> VersionStore {
        let mut store = VersionStore::in_memory().unwrap();
        for (bytes, end) in records {
            store.apply(bytes, end.hash).unwrap();
        }
        store
    }

    #[test]
    fn file_lifetimes_are_correct_after_rollback_and_upgrade() {
        let chain = chain(70);
        let mut store = store_with(&chain);
        let all = files(&store);
        assert_eq!((all.len(), store.live_files("trades").unwrap().len()), (70, 7));
        assert_eq!(all.iter().filter(|kept| kept.is_live_at(WallTime(68))).count(), 6 + 8);
        for to in [65, 60, 59] {
            store.roll_back(to).unwrap();
            assert_eq!(files(&store), files(&store_with(&chain[..to as usize])), "{to}");
        }

        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("versions.sqlite");
        let mut old = VersionStore::open(&file).unwrap();
        for (bytes, end) in &chain {
            old.apply(bytes, end.hash).unwrap();
        }
        old.connection().execute_batch("DROP TABLE file; DROP TABLE settings;").unwrap();
        drop(old);
        assert_eq!(files(&VersionStore::open(&file).unwrap()), all, "an earlier program's");
    }

    fn spans(store: &VersionStore) -> Vec<IdRange> {
        store.trade_ids().unwrap().remove("kraken:BTC/USD").unwrap_or_default().ranges().collect()
    }

    #[test]
    fn ids_match_versions_after_merging_old_rows_and_rollback() {
        let mut store = store_with(&chain(70));
        assert_eq!(spans(&store), [IdRange { first: TradeId::ZERO, last: TradeId(699) }]);
        // Ids that can no longer be rolled back are merged into one row.
        let tx = store.connection().unchecked_transaction().unwrap();
        VersionTable::discard_undo(&tx, 50).unwrap();
        let count = |seq: &str| -> i64 {
            tx.query_row(&format!("SELECT count(*) FROM ids WHERE seq {seq}"), [], |row| row.get(0))
                .unwrap()
        };
        assert_eq!((count("= 0"), count("> 0")), (1, 20));
        tx.commit().unwrap();
        store.roll_back(60).unwrap();
        assert_eq!(spans(&store), [IdRange { first: TradeId::ZERO, last: TradeId(599) }]);
        assert_eq!(store.last("trades").unwrap().unwrap().version.number, 59);
        assert_eq!(store.versions("trades", 10, 12, 9).unwrap().len(), 2, "10 and 11");
    }

    #[test]
    fn readers_share_their_sets_until_the_tables_change() {
        let (chain, source) = (chain(6), "kraken:BTC/USD");
        let mut store = store_with(&chain[..5]);
        let ids =
            |store: &VersionStore, first_hidden| store.visible_sets(first_hidden).unwrap().ids;
        assert!(std::sync::Arc::ptr_eq(&ids(&store, None), &ids(&store, None)));
        assert_eq!(ids(&store, Some([3, 0]))[source].last(), Some(TradeId(29)));
        assert_eq!(ids(&store, None)[source].last(), Some(TradeId(49)));
        store.apply(&chain[5].0, chain[5].1.hash).unwrap();
        assert_eq!(ids(&store, None)[source].last(), Some(TradeId(59)));
        store.roll_back(2).unwrap();
        assert_eq!(ids(&store, None)[source].last(), Some(TradeId(19)));
    }

    #[test]
    fn staged_snapshot_replaces_the_whole_store() {
        let (full, mut new) = (store_with(&chain(50)), store_with(&[]));
        let rows = full.row_snapshot().unwrap();
        let (mut after, mut anew) = (None, true);
        loop {
            let page = rows.page(after.as_deref(), 900).unwrap();
            let staged: Vec<_> = page.rows.into_iter().map(bytes::Bytes::from).collect();
            new.stage(&staged, std::mem::replace(&mut anew, false)).unwrap();
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        new.finish_staging(full.position()).unwrap();
        new.install_or_discard_staged(true).unwrap();
        assert_eq!((new.position(), spans(&new)), (full.position(), spans(&full)));
        assert_eq!(new.last("trades").unwrap(), full.last("trades").unwrap());
        assert_eq!(files(&new), files(&full));
    }

    #[test]
    fn invalid_table_names_are_rejected() {
        let entry = version(0, Hash::ZERO, 1, 1);
        for name in ["", "../x", "Trades", "a/b"] {
            let corrupted = VersionEntry { table: name.to_owned(), ..entry.clone() }.encode();
            assert!(VersionTable::decode_row(&corrupted).is_err(), "{name:?}");
        }
        assert_eq!(VersionTable::decode_row(&entry.encode()), Ok(entry));
    }
}
