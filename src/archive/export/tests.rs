//! Tests that every format, kind of number and compression carries the same rows.

use super::*;
use crate::file::scan::{Scanner, Selection};
use crate::import::files::Body;
use crate::import::{ImportOptions, rows::ImportReader};
use crate::responses::FactorRow;
use crate::tables::trades::synthetic_ids::synthetic_id_at;
use crate::tables::trades::tests::trade;
use crate::tables::trades::{self, TableTrade};
use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_ipc::reader::StreamReader;
use bytes::Bytes;
use std::io::{Cursor, Read};

const HEADER: &str = r#"{"region":"r"}"#;
const FORMATS: [ExportFormat; 4] =
    [ExportFormat::Json, ExportFormat::Csv, ExportFormat::Parquet, ExportFormat::Arrow];

fn options(format: ExportFormat) -> ExportOptions {
    ExportOptions { format, ..ExportOptions::default() }
}

/// Returns the output of each call to the encoder, which gets two rows at a time.
fn parts(options: ExportOptions, rows: &[TableTrade]) -> Vec<Vec<u8>> {
    let mut encoder = Encoder::new::<TableTrade>(options, HEADER).unwrap();
    let mut parts: Vec<_> =
        rows.chunks(2).map(|rows| encoder.encode(&to_batch(rows).unwrap()).unwrap()).collect();
    parts.push(encoder.finish().unwrap());
    parts
}

fn encoded(format: ExportFormat, rows: &[TableTrade]) -> Vec<u8> {
    parts(options(format), rows).concat()
}

fn read_arrow(bytes: &[u8]) -> Result<Vec<RecordBatch>, arrow_schema::ArrowError> {
    StreamReader::try_new(bytes, None)?.collect()
}

#[test]
fn exported_trades_read_back_exactly() {
    let mut rows: Vec<TableTrade> = (1..6).map(trade).collect();
    rows[2].symbol = "ETH/USD".parse().unwrap();
    let read = |body| -> Vec<TableTrade> {
        let reader = ImportReader::open(body, "x", &ImportOptions::default()).unwrap();
        reader.map(|row| row.unwrap().trade).collect()
    };
    assert_eq!(read(Body::Text(Box::new(Cursor::new(encoded(ExportFormat::Csv, &rows))))), rows);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, encoded(ExportFormat::Parquet, &rows)).unwrap();
    assert_eq!(read(Body::Parquet(file.reopen().unwrap())), rows);

    let batches = read_arrow(&encoded(ExportFormat::Arrow, &rows)).unwrap();
    assert_eq!(batches[0].schema().metadata()["cryptorun"], HEADER);
    let runs = batches
        .into_iter()
        .flat_map(|it| trades::runs_of(&crate::file::row_batch::RowBatch(it)).unwrap());
    assert_eq!(runs.flat_map(|it| it.rows().collect::<Vec<_>>()).collect::<Vec<_>>(), rows);

    let json: serde_json::Value =
        serde_json::from_slice(&encoded(ExportFormat::Json, &rows)).unwrap();
    let expected = serde_json::json!({
        "venue": "kraken", "symbol": "BTC/USD", "id": 5, "time": "2025-12-17T19:33:20.000005Z",
        "price": "45281.100000000000000005", "quantity": "0.0000000000000051", "taker": "sell",
    });
    assert_eq!((&json["rows"][4], &json["region"]), (&expected, &"r".into()));
    serde_json::from_value::<crate::responses::DataTrade>(expected).unwrap();
}

#[test]
fn a_response_without_rows_has_its_columns() {
    assert_eq!(encoded(ExportFormat::Json, &[]), b"{\"region\":\"r\",\"rows\":[]}\n");
    assert_eq!(encoded(ExportFormat::Csv, &[]), b"venue,symbol,id,time,price,quantity,taker\n");
    let arrow = encoded(ExportFormat::Arrow, &[]);
    assert_eq!(StreamReader::try_new(&arrow[..], None).unwrap().schema().fields().len(), 7);
}

#[test]
fn stored_columns_and_rows_give_the_same_text() {
    let mut rows: Vec<TableTrade> = (1..40).map(trade).collect();
    rows[0].id = synthetic_id_at(rows[0].at_us);
    let mut scanner = Scanner::open(Bytes::from(trades::write(&rows).unwrap())).unwrap();
    let stored = scanner.next_rows(&Selection::everything(), None).unwrap().unwrap();
    for format in [ExportFormat::Json, ExportFormat::Csv] {
        let mut encoder = Encoder::new::<TableTrade>(options(format), HEADER).unwrap();
        let start = encoder.encode(&stored_trades(&stored).unwrap()).unwrap();
        assert_eq!([start, encoder.finish().unwrap()].concat(), encoded(format, &rows));
    }
    let mut event = Vec::new();
    text::write_json_row(&mut event, &rows[0], &mut text::TimeWriter::default());
    let event = String::from_utf8(event).unwrap();
    assert!(event.contains(r#""id":null"#), "{event}");
    assert!(String::from_utf8(encoded(ExportFormat::Json, &rows)).unwrap().contains(&event));
}

#[test]
fn constant_and_empty_columns_are_written_like_others() {
    let row = |n: usize| FactorRow {
        venue: "kraken".to_owned(),
        symbol: format!("S{}/USD", n % 7),
        rsi: (!n.is_multiple_of(3)).then_some(n as f64),
        ..FactorRow::default()
    };
    let (rows, mut text) = (Vec::from_iter((0..300).map(row)), Vec::new());
    for (index, rows) in [&rows[..1], &rows[1..]].into_iter().enumerate() {
        text::write_json_rows(&mut text, &to_batch(rows).unwrap(), index > 0).unwrap();
    }
    let alone = rows.iter().map(|row| {
        let mut text = Vec::new();
        text::write_json_row(&mut text, row, &mut text::TimeWriter::default());
        text
    });
    assert!(text == alone.collect::<Vec<_>>().join(&b",\n"[..]));
}

#[test]
fn floats_are_the_nearest_to_the_exact_decimals() {
    let floats = |format| {
        parts(ExportOptions { numbers: Numbers::Float, ..options(format) }, &[trade(5)]).concat()
    };
    let json: serde_json::Value = serde_json::from_slice(&floats(ExportFormat::Json)).unwrap();
    assert_eq!(json["rows"][0]["price"], 45281.1);
    let batch = read_arrow(&floats(ExportFormat::Arrow)).unwrap().remove(0);
    let value = |name: &str| batch[name].as_primitive::<Float64Type>().value(0);
    assert_eq!((value("price"), value("quantity")), (45281.1, 5.1e-15));
}

#[test]
fn an_arrow_stream_that_stops_after_any_batch_is_refused() {
    let parts = parts(options(ExportFormat::Arrow), &(1..9).map(trade).collect::<Vec<_>>());
    for sent in 1..parts.len() {
        assert!(read_arrow(&parts[..sent].concat()).is_err(), "after {sent} batches");
    }
    assert_eq!(read_arrow(&parts.concat()).unwrap().len(), 4);
}

#[test]
fn only_text_is_compressed() {
    let rows: Vec<TableTrade> = (1..99).map(trade).collect();
    for (format, compression) in
        FORMATS.into_iter().flat_map(|it| [(it, Compression::Gzip), (it, Compression::Zstd)])
    {
        let options = ExportOptions { compression: Some(compression), ..options(format) };
        let (sent, mut received) = (parts(options, &rows).concat(), Vec::new());
        let mut reader: Box<dyn Read> = match options.applied_compression() {
            Some(Compression::Gzip) => Box::new(flate2::read::GzDecoder::new(&sent[..])),
            Some(Compression::Zstd) => Box::new(zstd::Decoder::new(&sent[..]).unwrap()),
            None => Box::new(&sent[..]),
        };
        reader.read_to_end(&mut received).unwrap();
        assert!(received == encoded(format, &rows), "{format:?} {compression:?}");
        assert_eq!(sent.len() < received.len(), FORMATS[..2].contains(&format));
    }
}

#[test]
fn the_preferred_coding_is_chosen() {
    use Compression::{Gzip, Zstd};
    for (accepted, chosen) in [
        ("gzip, deflate", Some(Gzip)),
        ("gzip, deflate, br, zstd", Some(Zstd)),
        ("zstd;q=0.5, GZIP", Some(Gzip)),
        ("*, zstd; q=0", Some(Gzip)),
        ("gzip;q=0", None),
        ("gzip;q=0.5, identity", None),
        ("identity", None),
        ("br", None),
        ("", None),
    ] {
        assert_eq!(Compression::negotiate(accepted), chosen, "{accepted}");
    }
}

#[test]
fn csv_text_is_escaped_against_formula_injection() {
    for (given, written) in
        [("=1+1", "'=1+1"), ("-x", "'-x"), ("a,\"b\"", "\"a,\"\"b\"\"\""), ("@a\nb", "\"'@a\nb\"")]
    {
        let csv = encoded(ExportFormat::Csv, &[TableTrade { venue: given.into(), ..trade(1) }]);
        let csv = String::from_utf8(csv).unwrap();
        assert!(csv.contains(&format!("taker\n{written},BTC/USD,")), "{csv}");
    }
}
