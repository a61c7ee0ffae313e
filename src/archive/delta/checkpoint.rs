//! Delta Lake checkpoints: a table's state at one version in one file, so that readers can skip earlier log entries.
//!
//! Each region builds checkpoints from its own copy. Replaced files that are still within the retention period are
//! listed as tombstones, as the protocol requires.

use crate::delta::schema::description;
use crate::delta::version::{
    DataFile, PARTITIONED_BY, READER_VERSION, TableSettings, WRITER_FEATURES, WRITER_VERSION,
};
use crate::file::FileError;
use bytes::Bytes;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use parquet::basic::{Compression, ZstdLevel};
use parquet::column::reader::ColumnReader;
use parquet::data_type::{BoolType, ByteArray, ByteArrayType, DataType, Int32Type, Int64Type};
use parquet::file::properties::WriterProperties;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;
use serde_json::json;
use std::sync::Arc;

/// The Parquet schema of a checkpoint, with the action names of the Delta Lake protocol.
const SCHEMA: &str = "message checkpoint {
  OPTIONAL group protocol {
    OPTIONAL INT32 minReaderVersion;
    OPTIONAL INT32 minWriterVersion;
    OPTIONAL group writerFeatures (LIST) {
      REPEATED group list { OPTIONAL BYTE_ARRAY element (STRING); }
    }
  }
  OPTIONAL group metaData {
    OPTIONAL BYTE_ARRAY id (STRING);
    OPTIONAL BYTE_ARRAY name (STRING);
    OPTIONAL BYTE_ARRAY description (STRING);
    OPTIONAL group format {
      OPTIONAL BYTE_ARRAY provider (STRING);
      OPTIONAL group options (MAP) {
        REPEATED group key_value { REQUIRED BYTE_ARRAY key (STRING); OPTIONAL BYTE_ARRAY value (STRING); }
      }
    }
    OPTIONAL BYTE_ARRAY schemaString (STRING);
    OPTIONAL group partitionColumns (LIST) {
      REPEATED group list { OPTIONAL BYTE_ARRAY element (STRING); }
    }
    OPTIONAL group configuration (MAP) {
      REPEATED group key_value { REQUIRED BYTE_ARRAY key (STRING); OPTIONAL BYTE_ARRAY value (STRING); }
    }
    OPTIONAL INT64 createdTime;
  }
  OPTIONAL group add {
    OPTIONAL BYTE_ARRAY path (STRING);
    OPTIONAL group partitionValues (MAP) {
      REPEATED group key_value { REQUIRED BYTE_ARRAY key (STRING); OPTIONAL BYTE_ARRAY value (STRING); }
    }
    OPTIONAL INT64 size;
    OPTIONAL INT64 modificationTime;
    OPTIONAL BOOLEAN dataChange;
    OPTIONAL BYTE_ARRAY stats (STRING);
  }
  OPTIONAL group remove {
    OPTIONAL BYTE_ARRAY path (STRING);
    OPTIONAL INT64 deletionTimestamp;
    OPTIONAL BOOLEAN dataChange;
  }
}";

const CREATED_BY: &str = concat!("cryptorun ", env!("CARGO_PKG_VERSION"));

/// The number of rows before the file actions: `protocol` and `metaData`.
const HEADER_ROWS: usize = 2;

/// Encodes a checkpoint. Each file comes with the time of the version that added or removed it.
///
/// `schema` is the schema in the table's log at that version, which may have columns that a newer release added.
pub fn write(
    table: &str,
    settings: TableSettings,
    schema: &str,
    files: &[(DataFile, WallTime)],
    removed: &[(DataFile, WallTime)],
) -> Result<Vec<u8>, FileError> {
    let properties = WriterProperties::builder()
        .set_created_by(CREATED_BY.to_owned())
        .set_compression(Compression::ZSTD(ZstdLevel::try_new(3)?));
    let (schema_of_file, properties) =
        (Arc::new(parse_message_type(SCHEMA)?), Arc::new(properties.build()));
    let mut file = SerializedFileWriter::new(Vec::new(), schema_of_file, properties)?;
    let mut group = file.next_row_group()?;
    let rows = HEADER_ROWS + files.len() + removed.len();

    put_column::<Int32Type>(&mut group, rows, |row| (row == 0).then(|| vec![READER_VERSION]))?;
    put_column::<Int32Type>(&mut group, rows, |row| (row == 0).then(|| vec![WRITER_VERSION]))?;
    put_column::<ByteArrayType>(&mut group, rows, |row| {
        (row == 0).then(|| to_byte_arrays(WRITER_FEATURES))
    })?;

    let configuration = settings.configuration();
    let keys = configuration.iter().map(|(key, _)| *key);
    let values = configuration.iter().map(|(_, value)| value.as_str());
    for one in [
        to_byte_arrays([settings.id(table).as_str()]),
        to_byte_arrays([table]),
        to_byte_arrays([description(table)]),
        to_byte_arrays([crate::delta::schema::format_provider(table)]),
        Vec::new(), // `format.options` is an empty map: no keys, no values.
        Vec::new(),
        to_byte_arrays([schema]),
        to_byte_arrays([PARTITIONED_BY]),
        to_byte_arrays(keys),
        to_byte_arrays(values),
    ] {
        put_column::<ByteArrayType>(&mut group, rows, |row| (row == 1).then(|| one.clone()))?;
    }
    let created = settings.created.0.cast_signed();
    put_column::<Int64Type>(&mut group, rows, |row| (row == 1).then(|| vec![created]))?;

    let add = |row: usize| row.checked_sub(HEADER_ROWS).and_then(|row| files.get(row));
    let of = |text: &str| to_byte_arrays([text]);
    let long = |value: u64| vec![value.cast_signed()];
    put_column::<ByteArrayType>(&mut group, rows, |row| add(row).map(|(it, _)| of(&it.path())))?;
    put_column::<ByteArrayType>(&mut group, rows, |row| add(row).map(|_| of(PARTITIONED_BY)))?;
    put_column::<ByteArrayType>(&mut group, rows, |row| add(row).map(|(it, _)| of(&it.date)))?;
    put_column::<Int64Type>(&mut group, rows, |row| add(row).map(|(it, _)| long(it.bytes)))?;
    put_column::<Int64Type>(&mut group, rows, |row| add(row).map(|(_, at)| long(at.0)))?;
    put_column::<BoolType>(&mut group, rows, |row| add(row).map(|_| vec![false]))?;
    put_column::<ByteArrayType>(&mut group, rows, |row| add(row).map(|(it, _)| of(&it.stats())))?;

    let remove =
        |row: usize| row.checked_sub(HEADER_ROWS + files.len()).and_then(|row| removed.get(row));
    put_column::<ByteArrayType>(&mut group, rows, |row| remove(row).map(|(it, _)| of(&it.path())))?;
    put_column::<Int64Type>(&mut group, rows, |row| remove(row).map(|(_, at)| long(at.0)))?;
    put_column::<BoolType>(&mut group, rows, |row| remove(row).map(|_| vec![false]))?;
    group.close()?;
    Ok(file.into_inner()?)
}

/// Returns whether another cryptorun release wrote the checkpoint. Such a checkpoint may differ from the one that this
/// release would write without being damaged.
pub fn is_from_other_release(checkpoint: Bytes) -> bool {
    SerializedFileReader::new(checkpoint).is_ok_and(|file| {
        let writer = file.metadata().file_metadata().created_by();
        writer.is_some_and(|it| it.starts_with("cryptorun ") && it != CREATED_BY)
    })
}

/// Returns the table's current data files, as listed in a checkpoint. In each [`DataFile`], only the fields that can be
/// read from the file's path are filled in.
///
/// Fails if the bytes are not a checkpoint written by cryptorun.
pub fn parse_data_files(checkpoint: Bytes) -> Result<Vec<DataFile>, FileError> {
    let file = SerializedFileReader::new(checkpoint)?;
    let columns = file.metadata().file_metadata().schema_descr().columns();
    let path = columns.iter().position(|column| column.path().string() == "add.path");
    let path = path.ok_or(FileError::SchemaMismatch)?;
    let mut paths = Vec::new();
    for group in 0..file.num_row_groups() {
        let column = file.get_row_group(group)?.get_column_reader(path)?;
        let ColumnReader::ByteArrayColumnReader(mut column) = column else {
            return Err(FileError::SchemaMismatch);
        };
        column.read_records(usize::MAX, Some(&mut Vec::new()), None, &mut paths)?;
    }
    let named = |path: &ByteArray| {
        let file = std::str::from_utf8(path.data()).ok().and_then(DataFile::from_path);
        file.ok_or(FileError::Malformed { column: "path" })
    };
    paths.iter().map(named).collect()
}

/// The version of the checkpoint format. A checkpoint with another version is rebuilt, because older versions stored
/// only the columns that the writing release knew, not the schema from the table's log.
const LAYOUT_VERSION: u64 = 2;

/// Returns the content of `_last_checkpoint`, which lets readers find the checkpoint without listing the log.
pub fn encode_pointer(version: u64, checkpoint: &[u8], files: usize, removed: usize) -> Vec<u8> {
    let pointer = json!({
        "version": version,
        "size": HEADER_ROWS + files + removed,
        "sizeInBytes": checkpoint.len(),
        "numOfAddFiles": files,
        "tags": { "blake3": Hash::of(checkpoint).to_string(), "layout": LAYOUT_VERSION.to_string() },
    });
    pointer.to_string().into_bytes()
}

/// Returns the checkpoint's table version and hash from the content of `_last_checkpoint`, or `None` if the content is
/// invalid or names another `LAYOUT_VERSION`.
pub fn parse_pointer(pointer: &[u8]) -> Option<(u64, Hash)> {
    let pointer: serde_json::Value = serde_json::from_slice(pointer).ok()?;
    let tags = &pointer["tags"];
    if tags["layout"].as_str()? != LAYOUT_VERSION.to_string() {
        return None;
    }
    Some((pointer["version"].as_u64()?, tags["blake3"].as_str()?.parse().ok()?))
}

fn to_byte_arrays<'a>(texts: impl IntoIterator<Item = &'a str>) -> Vec<ByteArray> {
    texts.into_iter().map(|text| ByteArray::from(text.as_bytes().to_vec())).collect()
}

/// Writes the next column. `of` returns a row's values, or `None` if the row holds another kind of action.
fn put_column<T: DataType>(
    group: &mut SerializedRowGroupWriter<'_, Vec<u8>>,
    rows: usize,
    of: impl Fn(usize) -> Option<Vec<T::T>>,
) -> Result<(), FileError> {
    let mut column = group.next_column()?.ok_or(FileError::SchemaMismatch)?;
    let to = column.typed::<T>();
    let (max_def_level, repeats) =
        (to.get_descriptor().max_def_level(), to.get_descriptor().max_rep_level());
    // In Parquet, an empty list has the definition level of the repeated group's parent.
    let elements = to.get_descriptor().self_type().is_optional();
    let empty = max_def_level - 1 - i16::from(elements);
    let (mut values, mut defined, mut repeated) = (Vec::new(), Vec::new(), Vec::new());
    for row in 0..rows {
        let found = of(row);
        if found.as_ref().is_none_or(Vec::is_empty) {
            defined.push(if found.is_some() { empty } else { 0 });
            repeated.push(0);
        }
        for (at, value) in found.into_iter().flatten().enumerate() {
            values.push(value);
            defined.push(max_def_level);
            repeated.push(i16::from(at > 0));
        }
    }
    let repeated = (repeats > 0).then_some(repeated.as_slice());
    to.write_batch(&values, Some(&defined), repeated)?;
    column.close()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::market_time::Micros;

    #[test]
    fn checkpoint_has_one_action_per_row_and_a_valid_pointer() {
        let file = |day: u64| DataFile {
            date: format!("2026-01-{day:02}"),
            hash: Hash::of(&[day as u8]),
            bytes: 900,
            rows: 7,
            first_us: Micros(5),
            last_us: Micros(9),
            ..DataFile::default()
        };
        let files: Vec<_> = (1..=28).map(|day| (file(day), WallTime(day))).collect();
        let settings = TableSettings { created: WallTime(4), retention_s: 60 };
        let bytes =
            write("trades", settings, "a schema", &files, &[(file(29), WallTime(30))]).unwrap();
        let found = parse_pointer(&encode_pointer(32, &bytes, files.len(), 1));
        assert_eq!(found, Some((32, Hash::of(&bytes))));
        assert_eq!(parse_pointer(b"{\"version\":32}"), None);

        let bytes = Bytes::from(bytes);
        let paths =
            super::parse_data_files(bytes.clone()).unwrap().into_iter().map(|file| file.path());
        assert!(paths.eq(files.iter().map(|(file, _)| file.path())));
        let read = SerializedFileReader::new(bytes).unwrap();
        let rows: Vec<_> = read.get_row_iter(None).unwrap().map(|row| row.unwrap()).collect();
        assert_eq!(rows.len(), HEADER_ROWS + files.len() + 1, "one row is the removed file");
        let text = |row: usize| rows[row].to_string();
        assert!(text(0).contains("\"cryptorun\"") && text(0).contains("add: null"), "{}", text(0));
        assert!(
            text(1).contains("interval 60 seconds") && text(1).contains("a schema"),
            "{}",
            text(1)
        );
    }
}
