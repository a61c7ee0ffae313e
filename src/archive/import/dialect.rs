//! Detects a text file's CSV dialect: its separator, its header and where its rows begin.

use super::columns::count_known_names;
use super::yahoo::TickerHeader;
use super::{ImportError, quoted};
use csv::{ByteRecord, ReaderBuilder, Terminator};
use std::collections::BTreeMap;

/// Candidate separators, in order of preference. The comma is last because it also occurs in numbers.
const SEPARATORS: [u8; 4] = *b"\t;|,";
/// The number of records that are examined at the start of a file.
const SAMPLE_RECORDS: usize = 1_000;
/// The fewest columns that a file can have, because a trade needs a time, a price and a quantity.
const COLUMNS_MIN: usize = 3;

pub(super) struct Dialect {
    pub separator: u8,
    /// The number of records before the first data row, including the header.
    pub skipped_records: usize,
    pub column_names: Option<Vec<String>>,
    /// The pair that a line of the header names.
    pub ticker: Option<String>,
    pub sample_rows: Vec<Vec<String>>,
}

impl Dialect {
    /// Detects the dialect from the start of a file. `is_whole` is true if `text` is the entire file.
    pub fn detect(
        text: &[u8],
        is_whole: bool,
        given_separator: Option<u8>,
    ) -> Result<Self, ImportError> {
        let given_separator = given_separator.as_ref().map(std::slice::from_ref);
        for &separator in given_separator.unwrap_or(&SEPARATORS) {
            let records = parse_sample_records(text, is_whole, separator);
            let width = most_common_width(&records);
            if width < COLUMNS_MIN {
                continue;
            }
            let full = |cells: &Vec<String>| cells.iter().filter(|it| !it.is_empty()).count() > 1;
            let first = |fits: &dyn Fn(&Vec<String>) -> bool| records.iter().position(fits);
            // A title such as `Start,2026-01-01,End,2026-02-01` has known names too.
            let begins = first(&|cells| {
                count_known_names(cells) > 1 && !cells.iter().any(|it| is_value(it))
            })
            .or_else(|| first(&|cells| count_known_names(cells) > COLUMNS_MIN))
            .or_else(|| first(&|cells| full(cells) && cells.len() == width));
            let Some(begins) = begins else { continue };
            // A chart's export also has columns such as `50 EMA`.
            let is_named = !records[begins].iter().any(|cell| is_value(cell))
                || count_known_names(&records[begins]) > COLUMNS_MIN;
            let (column_names, ticker, first_row) = match TickerHeader::find(&records, begins)? {
                _ if !is_named => (None, None, begins),
                Some(header) => (Some(header.names), Some(header.ticker), header.end),
                None => (Some(records[begins].clone()), None, begins + 1),
            };
            // In concatenated files, data rows may precede the header. Such rows must be imported or rejected, never
            // skipped.
            let is_row = |cells: &Vec<String>| {
                cells.iter().filter(|cell| is_value(cell)).count() >= COLUMNS_MIN
            };
            let skipped_records = records[..begins].iter().position(is_row).unwrap_or(first_row);
            let sample_rows = records.into_iter().skip(first_row).filter(full).collect();
            return Ok(Self { separator, skipped_records, column_names, ticker, sample_rows });
        }
        if !is_whole && !text.iter().any(|it| matches!(it, b'\n' | b'\r')) {
            return Err(ImportError::for_whole_file(
                "line 1 is longer than 256 KiB; is it a table?",
            ));
        }
        let first = String::from_utf8_lossy(text);
        if is_whole && first.trim().is_empty() {
            return Err(ImportError::empty_file());
        }
        let first = first.trim_start().lines().next().unwrap_or_default().trim();
        let reason = format!("no table of trades or candles: {}", quoted(first));
        Err(ImportError::for_whole_file(reason)
            .hint("if it is a table, name its separator: --separator ';'"))
    }
}

/// Configures a CSV reader for a file that starts with `text`. Records may differ in length.
pub(super) fn build_csv_reader(separator: u8, text: &[u8]) -> ReaderBuilder {
    let mut builder = ReaderBuilder::new();
    builder.buffer_capacity(64 << 10).has_headers(false).flexible(true).delimiter(separator);
    if text.contains(&b'\n') {
        // With the default terminator, the reader reports line numbers that are too low in CRLF files. The leftover
        // `\r` is trimmed from the last cell as white space.
        builder.terminator(Terminator::Any(b'\n'));
    }
    builder
}

fn parse_sample_records(text: &[u8], is_whole: bool, separator: u8) -> Vec<Vec<String>> {
    let (mut reader, mut record) =
        (build_csv_reader(separator, text).from_reader(text), ByteRecord::new());
    let mut records = Vec::new();
    while records.len() <= SAMPLE_RECORDS && reader.read_byte_record(&mut record).unwrap_or(false) {
        let cell = |cell: &[u8]| String::from_utf8_lossy(cell).trim().to_owned();
        records.push(record.iter().map(cell).collect());
    }
    if !is_whole {
        records.pop(); // The last record may be truncated.
    }
    records
}

/// Returns the most common number of cells per record.
fn most_common_width(records: &[Vec<String>]) -> usize {
    let mut counts = BTreeMap::<usize, usize>::new();
    records.iter().for_each(|cells| *counts.entry(cells.len()).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map_or(0, |(width, _)| width)
}

/// Returns whether a cell looks like a number or a time rather than a column name.
fn is_value(cell: &str) -> bool {
    cell.trim_start_matches(['-', '+', '.']).starts_with(|c: char| c.is_ascii_digit())
}
