//! Encodes rows for readers as JSON, CSV or Parquet, one chunk at a time.

mod parquet;
mod rows;
pub mod text;

pub use rows::IntervalCandle;

use crate::file::FileError;
use serde::Deserialize;
use std::marker::PhantomData;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ExportFormat {
    #[default]
    Json,
    Csv,
    Parquet,
}

impl ExportFormat {
    pub fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Csv => "text/csv; charset=utf-8",
            Self::Parquet => "application/vnd.apache.parquet",
        }
    }
}

/// One value of an exported row. Times are in microseconds, and decimals in units of 10^-18.
#[derive(Clone, Copy, Debug)]
pub enum ExportCell<'a> {
    Text(&'a str),
    Time(u64),
    Decimal(i128),
    OptionalTime(Option<u64>),
    OptionalDecimal(Option<i128>),
    OptionalBoolean(Option<bool>),
    Integer(Option<u64>),
    Float(Option<f64>),
    Boolean(bool),
}

/// A column's name and how to get its value from a row.
pub type Column<R> = (&'static str, for<'a> fn(&'a R) -> ExportCell<'a>);

pub trait ExportRow: Sized + 'static {
    const COLUMNS: &'static [Column<Self>];

    /// Returns a placeholder row, from which the column types are derived even if the response has no rows.
    fn example() -> Self;
}

/// Encodes the rows of one API response. In JSON, the response is a header object with an added `rows` array.
pub struct Encoder<R> {
    target: Target,
    pending_bytes: Vec<u8>,
    has_rows: bool,
    time_writer: text::TimeWriter,
    row: PhantomData<fn(R)>,
}

enum Target {
    Json,
    Csv,
    Parquet(Box<parquet::Writer>),
}

impl<R: ExportRow> Encoder<R> {
    /// Creates an encoder. `header` is a JSON object with at least one member; Parquet stores it under the metadata key
    /// `cryptorun`.
    pub fn new(format: ExportFormat, header: &str) -> Result<Self, FileError> {
        let (target, pending_bytes) = match format {
            ExportFormat::Json => {
                (Target::Json, format!("{},\"rows\":[", header.strip_suffix('}').unwrap_or(header)))
            }
            ExportFormat::Csv => {
                (Target::Csv, R::COLUMNS.iter().map(|it| it.0).collect::<Vec<_>>().join(",") + "\n")
            }
            ExportFormat::Parquet => {
                (Target::Parquet(Box::new(parquet::Writer::new::<R>(header)?)), String::new())
            }
        };
        let (pending_bytes, time_writer) = (pending_bytes.into(), text::TimeWriter::default());
        Ok(Self { target, pending_bytes, has_rows: false, time_writer, row: PhantomData })
    }

    /// Encodes the next chunk of rows.
    pub fn encode(&mut self, rows: &[R]) -> Result<Vec<u8>, FileError> {
        let mut out = std::mem::take(&mut self.pending_bytes);
        match &mut self.target {
            Target::Parquet(writer) => return writer.write(rows),
            Target::Csv => {
                out.reserve(rows.len() * 12 * R::COLUMNS.len());
                for row in rows {
                    for (_, cell) in R::COLUMNS {
                        text::write_csv_cell(&mut out, cell(row), &mut self.time_writer);
                        out.push(b',');
                    }
                    out.pop();
                    out.push(b'\n');
                }
            }
            Target::Json => {
                out.reserve(
                    rows.len() * R::COLUMNS.iter().map(|it| it.0.len() + 16).sum::<usize>(),
                );
                for row in rows {
                    if std::mem::replace(&mut self.has_rows, true) {
                        out.extend(b",\n");
                    }
                    text::write_json_row(&mut out, row, &mut self.time_writer);
                }
            }
        }
        Ok(out)
    }

    /// Returns the bytes that end the response.
    pub fn finish(mut self) -> Result<Vec<u8>, FileError> {
        match self.target {
            Target::Parquet(writer) => return writer.finish(),
            Target::Json => self.pending_bytes.extend(b"]}\n"),
            Target::Csv => {}
        }
        Ok(self.pending_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::files::Body;
    use crate::import::{ImportOptions, rows::ImportReader};
    use crate::trades::{TableTrade, tests::trade};

    fn encoded(format: ExportFormat, rows: &[TableTrade]) -> Vec<u8> {
        let mut encoder = Encoder::new(format, r#"{"region":"r"}"#).unwrap();
        let mut bytes: Vec<u8> =
            rows.chunks(2).flat_map(|rows| encoder.encode(rows).unwrap()).collect();
        bytes.extend(encoder.finish().unwrap());
        bytes
    }

    #[test]
    fn exported_trades_read_back_exactly() {
        let rows: Vec<TableTrade> = (1..6).map(trade).collect();
        let read = |body| -> Vec<TableTrade> {
            ImportReader::open(body, "x", &ImportOptions::default())
                .unwrap()
                .map(|row| row.unwrap().trade)
                .collect()
        };
        let csv = encoded(ExportFormat::Csv, &rows);
        assert_eq!(read(Body::Text(Box::new(std::io::Cursor::new(csv)))), rows);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, encoded(ExportFormat::Parquet, &rows)).unwrap();
        assert_eq!(read(Body::Parquet(file.reopen().unwrap())), rows);
        let json: serde_json::Value =
            serde_json::from_slice(&encoded(ExportFormat::Json, &rows)).unwrap();
        let expected = serde_json::json!({
            "venue": "kraken", "symbol": "BTC/USD", "id": 5, "time": "2025-12-17T19:33:20.000005Z",
            "price": "45281.100000000000000005", "quantity": "0.0000000000000051", "taker": "sell",
        });
        assert_eq!((&json["rows"][4], &json["region"]), (&expected, &"r".into()));
        serde_json::from_value::<crate::responses::DataTrade>(expected).unwrap();
        assert_eq!(encoded(ExportFormat::Json, &[]), b"{\"region\":\"r\",\"rows\":[]}\n");
    }

    #[test]
    fn csv_text_is_escaped_against_formula_injection() {
        for (given, written) in [
            ("=1+1", "'=1+1"),
            ("-x", "'-x"),
            ("a,\"b\"", "\"a,\"\"b\"\"\""),
            ("@a\nb", "\"'@a\nb\""),
        ] {
            let mut out = Vec::new();
            text::write_csv_text(&mut out, given);
            assert_eq!(String::from_utf8(out).unwrap(), written);
        }
    }
}
