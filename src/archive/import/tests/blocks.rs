//! Tests with Feather, Parquet and JSON objects.

use super::{ONE, TRADE_TIME_US, options_for, trade};
use crate::import::ImportError;
use crate::import::files::list_import_files;
use crate::import::rows::ImportReader;
use crate::import::table::ImportTable;
use crate::tables::trades::{TableTrade, Taker};
use arrow_array::{
    ArrayRef, DictionaryArray, Float64Array, Int32Array, NullArray, RecordBatch, StringArray,
    StringViewArray, TimestampMicrosecondArray,
};
use arrow_ipc::CompressionType;
use arrow_ipc::writer::{FileWriter, IpcWriteOptions, StreamWriter};
use parquet::arrow::ArrowWriter;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// Enough rows for two blocks.
const ROWS: usize = 1_100;
const CODECS: [Option<CompressionType>; 3] =
    [None, Some(CompressionType::LZ4_FRAME), Some(CompressionType::ZSTD)];

fn read(bytes: impl AsRef<[u8]>) -> Result<Vec<TableTrade>, ImportError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    list_import_files(file.path())?[0].read(&AtomicU64::new(0), |body| {
        let table = ImportTable::open(body, "BTC_USD-trades", &options_for("kraken"))?;
        ImportReader::new(table)?.map(|row| Ok(row?.trade)).collect()
    })
}

fn trades(rows: usize, side: &str) -> RecordBatch {
    let times = TimestampMicrosecondArray::from_value(TRADE_TIME_US.cast_signed(), rows);
    let sides = Arc::new(StringArray::from(vec![side]));
    let columns: [(&str, ArrayRef); 7] = [
        ("timestamp", Arc::new(times.with_timezone("+09:00"))),
        ("id", Arc::new(StringViewArray::from_iter_values((0..rows).map(|it| it.to_string())))),
        ("type", Arc::new(NullArray::new(rows))),
        ("side", Arc::new(DictionaryArray::new(Int32Array::from_value(0, rows), sides))),
        ("price", Arc::new(Float64Array::from_value(15e6, rows))),
        ("amount", Arc::new(Float64Array::from_value(0.1, rows))),
        ("cost", Arc::new(Float64Array::new_null(rows))),
    ];
    RecordBatch::try_from_iter_with_nullable(columns.map(|(name, cells)| (name, cells, true)))
        .unwrap()
}

fn feather(rows: &RecordBatch, codec: Option<CompressionType>) -> Vec<u8> {
    let options = IpcWriteOptions::try_new(8, false, arrow_ipc::MetadataVersion::V5).unwrap();
    let options = options.try_with_compression(codec).unwrap();
    let mut writer = FileWriter::try_new_with_options(Vec::new(), &rows.schema(), options).unwrap();
    writer.write(rows).unwrap();
    writer.into_inner().unwrap()
}

fn stream(rows: &RecordBatch) -> Vec<u8> {
    let mut writer = StreamWriter::try_new(Vec::new(), &rows.schema()).unwrap();
    for (start, end) in [(0, 1), (1, 1), (1, rows.num_rows())] {
        writer.write(&rows.slice(start, end - start)).unwrap();
    }
    writer.into_inner().unwrap()
}

fn parquet(rows: &RecordBatch) -> Vec<u8> {
    let mut writer = ArrowWriter::try_new(Vec::new(), rows.schema(), None).unwrap();
    writer.write(rows).unwrap();
    writer.into_inner().unwrap()
}

fn objects(rows: usize, separator: &str) -> String {
    let values =
        r#""time":1767323045000,"symbol":"BTC\/USD","side":"sell","price":1.5E7,"amount":"0.1""#;
    let object = |id| match id % 2 {
        0 => format!(r#"{{"id":{id},{values},"info":{{"price":["}}"]}}}}"#),
        _ => format!(r#"{{{values}, "fee": null, "id": {id}}}"#),
    };
    Vec::from_iter((0..rows).map(object)).join(separator)
}

#[test]
fn all_formats_give_the_same_trades() {
    let sale = |id| trade(id, TRADE_TIME_US, 15_000_000 * ONE, ONE / 10, Taker::Sell);
    let (rows, expected) = (trades(ROWS, "sell"), Vec::from_iter((0..ROWS as u64).map(sale)));
    let array = format!("\u{feff} [\n {}\n]", objects(ROWS, ",\n"));
    let others = [stream(&rows), parquet(&rows), objects(ROWS, "\r\n").into(), array.into()];
    for (index, file) in CODECS.map(|it| feather(&rows, it)).iter().chain(&others).enumerate() {
        assert!(read(file).unwrap() == expected, "file {index}");
    }
}

#[test]
fn other_json_is_refused_with_the_cause() {
    for (json, cause) in [
        (r#"{"time":{"0":1},"price":{"0":1},"amount":{"0":1}}"#.to_owned(), "nested"),
        (r#"{"code":"0","msg":"","data":[[1,2,3]]}"#.to_owned(), "nested"),
        (format!("[{}", objects(2, ",")), "incomplete"),
        (objects(2, "\n") + r#"{"id":"#, "row 3 is not a valid JSON object"),
        (objects(ROWS, "\n") + r#"{"venue":"okx"}"#, "the first rows lack"),
    ] {
        let error = read(json).unwrap_err();
        assert!(error.line.is_none() && error.reason.contains(cause), "{error}");
    }
}

#[test]
fn oversized_cells_are_refused() {
    let long = "x".repeat(2 << 20);
    let (one, many) = (trades(1, &long), trades(100_000, &long[..1_000_000]));
    let json = objects(1, "").replace("sell", &long);
    for file in [parquet(&one), feather(&one, None), feather(&many, None), json.into()] {
        assert!(read(file).unwrap_err().reason.contains("too large"));
    }
}

#[test]
fn stated_sizes_are_checked_before_decompression() {
    let rows = trades(1, &"x".repeat(1_020));
    let sizes: [(_, &[u8], &[u8]); 2] = [
        (feather(&rows, CODECS[2]), b"\xFC\x03\0\0\0\0\0\0\x28", &(1_u64 << 40).to_le_bytes()),
        // The header of a dictionary page with 1,024 bytes, and of one with 1 GiB.
        (parquet(&rows), b"\x15\x04\x15\x80\x10", b"\x15\x04\x15\x80\x80\x80\x80\x08"),
    ];
    for (mut file, stated, huge) in sizes {
        let at = file.windows(stated.len()).position(|it| it == stated).unwrap();
        file[at..][..huge.len()].copy_from_slice(huge);
        assert!(read(file).unwrap_err().reason.contains("too large"));
    }
}

#[test]
fn damaged_feather_never_panics() {
    let rows = trades(2, "sell");
    for file in [feather(&rows, CODECS[1]), stream(&rows)] {
        for at in 0..file.len() {
            assert!(at % 8 != 0 || read(&file[..at]).is_err(), "truncated to {at} bytes");
            let mut damaged = file.clone();
            damaged[at] ^= 0x41;
            drop(read(damaged));
        }
    }
}
