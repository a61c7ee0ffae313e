//! Table versions: the entries of a table's Delta Lake log.
//!
//! An entry is a file of JSON lines that any Delta Lake reader understands. A `cryptorun` field, which other readers
//! ignore, holds the writer's fencing token, the hash of all earlier entries, and the ids of the rows added.
//!
//! Invariants:
//!  1. `parse(number, render()) == version`, and a data file's path never leaves the table's folder.
//!  2. Each entry contains the hash of the log before it, so equal head hashes mean equal histories.

use crate::delta::note::{Ids, VersionNote};
use crate::delta::schema::{description, schema};
use crate::file::scan::Selection;
use cryptorun_core::types::chain::Chain;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::IdSpan;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

const DAY_S: u64 = 24 * 60 * 60;

/// One commit to a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The version number, starting at zero.
    pub number: u64,
    /// The commit time, which is later than that of the previous version.
    pub at: WallTime,
    pub token: Token,
    /// The hash of all entries in the table's log before this version.
    pub previous_hash: Hash,
    /// The table's properties. They are present in the first version and in every version that changes the table's
    /// metadata.
    pub settings: Option<TableSettings>,
    /// The files that this version adds. They hold the rows of the `replaced` files if there are any, and new rows
    /// otherwise. A version that has `replaced` files but adds none records the loss of those files, unless its note
    /// corrects rows.
    pub files: Vec<DataFile>,
    pub replaced: Vec<DataFile>,
    /// The ids of the rows in the added files.
    pub ids: Ids,
    pub note: VersionNote,
    /// Trade ids that no longer belong to an import, keyed by `IMPORT_ID SOURCE`.
    pub disowned: Ids,
    /// The offset of the writer's wall clock, if it exceeded the warning threshold.
    pub clock_offset_ms: Option<i64>,
}

/// The table properties in the Delta Lake metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableSettings {
    /// The time of the table's first version.
    pub created: WallTime,
    /// The retention of replaced files and old log entries, in seconds. It limits how far readers can time travel.
    pub retention_s: u64,
}

impl TableSettings {
    fn from_metadata(metadata: &serde_json::Value) -> Option<Self> {
        let created = WallTime(metadata["createdTime"].as_u64()?);
        let keep = metadata["configuration"]["delta.deletedFileRetentionDuration"].as_str()?;
        let (count, unit) = keep.strip_prefix("interval ")?.split_once(' ')?;
        let unit_s = if unit == "days" { DAY_S } else { 1 };
        Some(Self { created, retention_s: count.parse::<u64>().ok()?.checked_mul(unit_s)? })
    }

    fn retention_interval(self) -> String {
        match self.retention_s % DAY_S {
            0 => format!("interval {} days", self.retention_s / DAY_S),
            _ => format!("interval {} seconds", self.retention_s),
        }
    }

    pub(crate) fn id(self, table: &str) -> String {
        uuid(&Hash::of(format!("{table} {}", self.created.0).as_bytes()))
    }

    pub(crate) fn configuration(self) -> [(&'static str, String); 4] {
        [
            (STATS_COLUMNS, "symbol,time".to_owned()),
            ("delta.deletedFileRetentionDuration", self.retention_interval()),
            ("delta.enableInCommitTimestamps", "true".to_owned()),
            ("delta.logRetentionDuration", self.retention_interval()),
        ]
    }

    fn metadata(self, table: &str, schema: &str) -> serde_json::Value {
        json!({
            "id": self.id(table),
            "name": table,
            "description": description(table),
            "format": { "provider": crate::delta::schema::format_provider(table), "options": {} },
            "schemaString": schema,
            "partitionColumns": [PARTITIONED_BY],
            "configuration": BTreeMap::from(self.configuration()),
            "createdTime": self.created.0,
        })
    }
}

/// The table property that names the columns with statistics. Without this property, the `deltalake` library finds no
/// rows when it filters by any other column.
const STATS_COLUMNS: &str = "delta.dataSkippingStatsColumns";

/// Returns whether a log entry has table metadata with all the properties that this release writes.
pub fn has_current_settings(entry: &[u8]) -> bool {
    entry.split(|byte| *byte == b'\n').any(|line| match serde_json::from_slice(line) {
        Ok(Action::MetaData(metadata)) => metadata["configuration"][STATS_COLUMNS].is_string(),
        _ => false,
    })
}

pub(crate) const PARTITIONED_BY: &str = "date";
/// The Delta Lake features that a writer must support. No other client supports the custom feature `cryptorun`, so
/// other clients can read the tables but not write to them.
pub(crate) const WRITER_FEATURES: [&str; 2] = ["inCommitTimestamp", "cryptorun"];
pub(crate) const READER_VERSION: i32 = 1;
pub(crate) const WRITER_VERSION: i32 = 7;

/// An immutable file that a version adds. Its name is its hash.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DataFile {
    /// The file's partition, such as `2026-01-10`: the day of its rows or, for external candles, the first day of their
    /// month.
    pub date: String,
    pub hash: Hash,
    pub bytes: u64,
    pub rows: u64,
    /// The times of the file's earliest and latest row, in microseconds.
    pub first_us: Micros,
    pub last_us: Micros,
    /// The lowest and highest symbol in the file. `None` in entries of older releases.
    pub symbols: Option<(String, String)>,
    /// For a CSV copy, the hash of the original Parquet file.
    pub csv_of: Option<Hash>,
}

impl DataFile {
    /// Returns the path relative to the table's folder.
    pub fn path(&self) -> String {
        let extension = if self.csv_of.is_some() { "csv" } else { "parquet" };
        format!("date={}/{}.{extension}", self.date, self.hash)
    }

    /// Parses a path in the format of [`Self::path`]. Fields that the path does not encode get placeholder values.
    pub fn from_path(path: &str) -> Option<Self> {
        let (date, name) =
            path.strip_prefix("date=")?.split_once('/').filter(|(date, _)| is_day(date))?;
        let (hash, csv_of) = match name.split_once('.')? {
            (hash, "parquet") => (hash, None),
            (hash, "csv") => (hash, Some(Hash::ZERO)),
            _ => return None,
        };
        Some(Self { date: date.to_owned(), hash: hash.parse().ok()?, csv_of, ..Self::default() })
    }

    /// Returns the file's Delta Lake statistics as a JSON string.
    pub(crate) fn stats(&self) -> String {
        let (least, most) = self.symbols.clone().unzip();
        let bounded = ["symbol", "time"].into_iter().filter(|_| self.symbols.is_some());
        let stats = Stats {
            num_records: self.rows,
            null_count: bounded.map(|column| (column.to_owned(), 0)).collect(),
            min_values: Bounds { symbol: least, time: self.first_us.wall().to_string() },
            // Round up, because readers skip files whose maximum is below the time that they search for.
            max_values: Bounds {
                symbol: most,
                time: WallTime(self.last_us.div_ceil(Micros(1000))).to_string(),
            },
        };
        serde_json::to_string(&stats).unwrap_or_default()
    }

    fn info(&self) -> FileInfo {
        let span = format!("{} {}", self.first_us, self.last_us);
        FileInfo {
            path: self.path(),
            partition_values: BTreeMap::from([(PARTITIONED_BY.to_owned(), self.date.clone())]),
            size: self.bytes,
            stats: self.stats(),
            tags: [("blake3", self.hash.to_string()), ("span_us", span)]
                .into_iter()
                .chain(self.csv_of.map(|original| ("csv_of", original.to_string())))
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
        }
    }
}

/// An error in parsing a log entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    #[error("line {line} of a table's log cannot be read: {cause}")]
    Line { line: usize, cause: String },
    #[error("a table's log names the file {path}, which cryptorun did not write")]
    Path { path: String },
    #[error("an entry of a table's log has no writer")]
    MissingCommitInfo,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Action {
    CommitInfo(Box<CommitInfo>),
    Protocol(serde_json::Value),
    MetaData(serde_json::Value),
    Add(Add),
    Remove(Remove),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CommitInfo {
    in_commit_timestamp: u64,
    timestamp: u64,
    operation: String,
    operation_parameters: serde_json::Value,
    engine_info: String,
    cryptorun: CryptorunCommitInfo,
}

#[derive(Serialize, Deserialize)]
struct CryptorunCommitInfo {
    token: Token,
    previous: Hash,
    ids: BTreeMap<String, Vec<(u64, u64)>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    clock_offset_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    disowned: Ids,
    #[serde(flatten)]
    note: VersionNote,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Add {
    modification_time: u64,
    data_change: bool,
    #[serde(flatten)]
    file: FileInfo,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Remove {
    deletion_timestamp: u64,
    data_change: bool,
    extended_file_metadata: bool,
    #[serde(flatten)]
    file: FileInfo,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct FileInfo {
    path: String,
    partition_values: BTreeMap<String, String>,
    size: u64,
    /// The file's statistics, as JSON encoded in a string, which the Delta Lake protocol requires.
    stats: String,
    tags: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stats {
    num_records: u64,
    min_values: Bounds,
    max_values: Bounds,
    /// The number of nulls in each column. Without it, the Trino query engine ignores the column's minimum and maximum.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    null_count: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
struct Bounds {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    symbol: Option<String>,
    /// An RFC 3339 time, such as `2026-01-10T03:00:00.000Z`.
    time: String,
}

impl Version {
    /// Returns the hash of the table's log up to and including this version. `entry` is this version's encoded log
    /// entry.
    pub fn head_hash(&self, entry: &[u8]) -> Hash {
        Chain::Manifest.append(Position { seq: self.number, hash: self.previous_hash }, entry).hash
    }

    /// Returns whether the version rewrites existing rows into new files, as a compaction or a correction does.
    pub fn rewrites_files(&self) -> bool {
        !self.replaced.is_empty() && !self.files.is_empty()
    }

    /// Returns whether the version removes files of which no copy is left.
    pub fn drops_lost_files(&self) -> bool {
        !self.replaced.is_empty() && self.files.is_empty() && !self.note.corrects()
    }

    /// Encodes the version as a log entry. The bytes are the same in every region.
    pub fn render(&self, table: &str) -> Vec<u8> {
        self.render_with_schema(table, &schema(table))
    }

    /// Works like [`Self::render`], but writes `schema` in the metadata, which may have columns unknown to this
    /// release.
    pub fn render_with_schema(&self, table: &str, schema: &str) -> Vec<u8> {
        let (operation, parameters) = match (self.rewrites_files(), self.drops_lost_files()) {
            _ if self.note.corrects() => ("UPDATE", json!({})),
            (true, _) => ("OPTIMIZE", json!({})),
            (_, true) => ("DELETE", json!({})),
            _ => ("WRITE", json!({ "mode": "Append" })),
        };
        let pairs = |ids: &[IdSpan]| ids.iter().map(|ids| (ids.first, ids.last)).collect();
        let mut actions = vec![Action::CommitInfo(Box::new(CommitInfo {
            in_commit_timestamp: self.at.0,
            timestamp: self.at.0,
            operation: operation.to_owned(),
            operation_parameters: parameters,
            engine_info: concat!("cryptorun/", env!("CARGO_PKG_VERSION")).to_owned(),
            cryptorun: CryptorunCommitInfo {
                token: self.token,
                previous: self.previous_hash,
                clock_offset_ms: self.clock_offset_ms,
                disowned: self.disowned.clone(),
                note: self.note.clone(),
                ids: self.ids.iter().map(|(source, ids)| (source.clone(), pairs(ids))).collect(),
            },
        }))];
        if self.number == 0 {
            actions.push(Action::Protocol(json!({
                "minReaderVersion": READER_VERSION,
                "minWriterVersion": WRITER_VERSION,
                "writerFeatures": WRITER_FEATURES,
            })));
        }
        actions.extend(self.settings.map(|it| Action::MetaData(it.metadata(table, schema))));
        let data_change = !self.rewrites_files() || self.note.corrects();
        actions.extend(self.replaced.iter().map(|file| {
            let (deletion_timestamp, extended_file_metadata) = (self.at.0, true);
            let file = file.info();
            Action::Remove(Remove { deletion_timestamp, data_change, extended_file_metadata, file })
        }));
        actions.extend(self.files.iter().map(|file| {
            Action::Add(Add { modification_time: self.at.0, data_change, file: file.info() })
        }));
        let lines = actions.iter().map(|action| serde_json::to_vec(action).unwrap_or_default());
        lines.flat_map(|line| line.into_iter().chain([b'\n'])).collect()
    }

    /// Parses a log entry. Fails if it is damaged or was not written by cryptorun.
    pub fn parse(number: u64, entry: &[u8]) -> Result<Self, VersionError> {
        let (mut info, mut settings) = (None, None);
        let (mut files, mut replaced) = (Vec::new(), Vec::new());
        for (at, line) in entry.split(|byte| *byte == b'\n').enumerate() {
            if line.is_empty() {
                continue;
            }
            let invalid = |cause: String| VersionError::Line { line: at + 1, cause };
            match serde_json::from_slice(line).map_err(|error| invalid(error.to_string()))? {
                Action::CommitInfo(found) => info = Some(*found),
                Action::Protocol(_) => {}
                Action::MetaData(found) => {
                    let found = TableSettings::from_metadata(&found);
                    settings = Some(found.ok_or_else(|| invalid("no retention".to_owned()))?);
                }
                Action::Add(add) => files.push(add.file.into_data_file(at + 1)?),
                Action::Remove(remove) => replaced.push(remove.file.into_data_file(at + 1)?),
            }
        }
        let info: CommitInfo = info.ok_or(VersionError::MissingCommitInfo)?;
        let spans = |ids: Vec<(u64, u64)>| {
            ids.into_iter().map(|(first, last)| IdSpan { first, last }).collect()
        };
        let CryptorunCommitInfo {
            token,
            previous: previous_hash,
            ids,
            note,
            disowned,
            clock_offset_ms,
        } = info.cryptorun;
        let ids = ids.into_iter().map(|(source, ids)| (source, spans(ids))).collect();
        let at = WallTime(info.in_commit_timestamp);
        Ok(Self {
            number,
            at,
            token,
            previous_hash,
            settings,
            files,
            replaced,
            ids,
            note,
            disowned,
            clock_offset_ms,
        })
    }
}

impl FileInfo {
    /// Converts the action on the given line of a log entry into a [`DataFile`].
    fn into_data_file(self, line: usize) -> Result<DataFile, VersionError> {
        let invalid = |cause: String| VersionError::Line { line, cause };
        let Some(named) = DataFile::from_path(&self.path) else {
            return Err(VersionError::Path { path: self.path });
        };
        let stats: Stats =
            serde_json::from_str(&self.stats).map_err(|error| invalid(error.to_string()))?;
        let span = self.tags.get("span_us").and_then(|span| span.split_once(' '));
        let span = span.and_then(|(a, b)| Some((Micros(a.parse().ok()?), Micros(b.parse().ok()?))));
        let (first_us, last_us) = span.ok_or_else(|| invalid("no span".to_owned()))?;
        let (bytes, rows) = (self.size, stats.num_records);
        let symbols = stats.min_values.symbol.zip(stats.max_values.symbol);
        let csv_of = named.csv_of.map(|unknown| {
            self.tags.get("csv_of").and_then(|it| it.parse().ok()).unwrap_or(unknown)
        });
        Ok(DataFile { bytes, rows, first_us, last_us, symbols, csv_of, ..named })
    }
}

fn is_day(text: &str) -> bool {
    let digits = |part: &str, len| part.len() == len && part.bytes().all(|b| b.is_ascii_digit());
    let mut parts = text.split('-');
    [4, 2, 2].iter().all(|len| parts.next().is_some_and(|part| digits(part, *len)))
        && parts.next().is_none()
}

fn uuid(hash: &Hash) -> String {
    let hex = hash.to_string();
    // UUID version 8 (RFC 9562), whose bits are application-defined.
    format!("{}-{}-8{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..32])
}

impl Selection {
    /// Returns whether the file's symbol range may contain a selected symbol.
    pub fn may_be_in_file(&self, file: &DataFile) -> bool {
        let range = file.symbols.as_ref().filter(|_| !self.symbols.is_empty());
        range.is_none_or(|(least, most)| {
            self.symbols.iter().any(|it| (least.as_str()..=most.as_str()).contains(&it.as_str()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(number: u64) -> Version {
        let file = |date: &str| DataFile {
            date: date.to_owned(),
            hash: Hash::of(date.as_bytes()),
            bytes: 9_000,
            rows: 70,
            first_us: Micros(1_766_000_000_000_001),
            last_us: Micros(1_766_000_060_000_001),
            symbols: Some(("BTC/USD".to_owned(), "ETH/USD".to_owned())),
            csv_of: None,
        };
        Version {
            note: Default::default(),
            disowned: Default::default(),
            clock_offset_ms: None,
            number,
            at: WallTime(1_766_000_100_000),
            token: Token { incarnation: 0, epoch: 3 },
            previous_hash: Hash::of(b"before"),
            settings: (number == 0)
                .then_some(TableSettings { created: WallTime(5), retention_s: 90 }),
            files: vec![file("2026-01-10"), file("2026-01-11")],
            replaced: Vec::new(),
            ids: Ids::from([("kraken:BTC/USD".to_owned(), vec![IdSpan { first: 1, last: 70 }])]),
        }
    }

    #[test]
    fn entry_round_trips_and_path_traversal_is_rejected() {
        let mut merged = version(8);
        merged.replaced = merged.files.split_off(1);
        merged.settings = Some(TableSettings { created: WallTime(5), retention_s: 30 * DAY_S });
        let lost = Version { files: Vec::new(), number: 9, ..merged.clone() };
        assert!(merged.rewrites_files() && !merged.drops_lost_files());
        assert!(lost.drops_lost_files() && !lost.rewrites_files());
        let entry = lost.render("trades");
        assert_eq!(Version::parse(9, &entry), Ok(lost));
        for version in [version(0), version(7), merged] {
            let entry = version.render("trades");
            assert_eq!(Version::parse(version.number, &entry), Ok(version.clone()));
            assert_ne!(version.head_hash(&entry), version.head_hash(&entry[1..]));
            let text = String::from_utf8(entry).unwrap();
            assert_eq!(text.contains("\"dataChange\":true"), version.number != 8);
            for path in ["date=../../x", "/etc/passwd", "date=2026-01-10/../x.parquet"] {
                let file = version.files[0].path();
                let corrupted = text.replace(&file, path);
                let found = Version::parse(1, corrupted.as_bytes());
                assert_eq!(found, Err(VersionError::Path { path: path.to_owned() }));
            }
        }
        assert_eq!(Version::parse(0, b""), Err(VersionError::MissingCommitInfo));
    }

    #[test]
    fn time_statistics_enclose_all_rows() {
        let version = version(3);
        let stats: Stats = serde_json::from_str(&version.files[0].stats()).unwrap();
        let us = |times: &Bounds| WallTime::parse(&times.time).unwrap().micros();
        assert!(us(&stats.max_values) >= version.files[0].last_us);
        assert!(us(&stats.min_values) <= version.files[0].first_us);
    }
}
