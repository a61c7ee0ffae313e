//! How a text separates its columns, and where its table begins.

use super::columns::are_names;
use super::{ImportError, quoted};
use csv::{ByteRecord, ReaderBuilder, Terminator};
use std::collections::BTreeMap;

/// A comma comes last: it may stand in numbers.
const SEPARATORS: [u8; 4] = *b"\t;|,";
/// Looked at of a file's beginning.
const RECORDS: usize = 1_000;
/// A trade has a time, a price and a quantity.
const COLUMNS_MIN: usize = 3;

pub(super) struct Dialect {
    pub separator: u8,
    /// Records above the first row, the names among them.
    pub above: usize,
    pub names: Option<Vec<String>>,
    pub sample: Vec<Vec<String>>,
}

impl Dialect {
    /// Of a text that begins like this, and ends there where it `is_whole`.
    pub fn of(text: &[u8], is_whole: bool, said: Option<u8>) -> Result<Self, ImportError> {
        let said = said.as_ref().map(std::slice::from_ref);
        for &separator in said.unwrap_or(&SEPARATORS) {
            let records = records(text, is_whole, separator);
            let width = usual_width(&records);
            if width < COLUMNS_MIN {
                continue;
            }
            let full = |cells: &Vec<String>| cells.iter().filter(|it| !it.is_empty()).count() > 1;
            let begins = records.iter().position(|cells| full(cells) && are_names(cells));
            let begins = begins
                .or_else(|| records.iter().position(|cells| full(cells) && cells.len() == width));
            let Some(begins) = begins else { continue };
            let is_named = !records[begins].iter().any(|cell| is_value(cell));
            let names = is_named.then(|| records[begins].clone());
            // Rows may precede the names where files were joined; they are read or refused, never dropped.
            let is_row = |cells: &Vec<String>| {
                cells.iter().filter(|cell| is_value(cell)).count() >= COLUMNS_MIN
            };
            let above =
                records[..begins].iter().position(is_row).unwrap_or(begins + usize::from(is_named));
            let sample =
                records.into_iter().skip(begins + usize::from(is_named)).filter(full).collect();
            return Ok(Self { separator, above, names, sample });
        }
        if !is_whole && !text.iter().any(|it| matches!(it, b'\n' | b'\r')) {
            return Err(ImportError::file("line 1 is longer than 256 KiB; is it a table?"));
        }
        let first = String::from_utf8_lossy(text);
        if is_whole && first.trim().is_empty() {
            return Err(ImportError::empty_file());
        }
        let first = first.trim_start().lines().next().unwrap_or_default().trim();
        let why = format!("no table with a time, a price and a quantity: {}", quoted(first));
        Err(ImportError::file(why).hint("if it is a table, name its separator: --separator ';'"))
    }
}

/// Reads records of a text that begins like this; lengths may differ.
pub(super) fn reader(separator: u8, text: &[u8]) -> ReaderBuilder {
    let mut builder = ReaderBuilder::new();
    builder.buffer_capacity(64 << 10).has_headers(false).flexible(true).delimiter(separator);
    if text.contains(&b'\n') {
        // Else lines that end with two signs are counted late. The other one is white space at the end of a cell.
        builder.terminator(Terminator::Any(b'\n'));
    }
    builder
}

fn records(text: &[u8], is_whole: bool, separator: u8) -> Vec<Vec<String>> {
    let (mut reader, mut record) = (reader(separator, text).from_reader(text), ByteRecord::new());
    let mut records = Vec::new();
    while records.len() <= RECORDS && reader.read_byte_record(&mut record).unwrap_or(false) {
        let cell = |cell: &[u8]| String::from_utf8_lossy(cell).trim().to_owned();
        records.push(record.iter().map(cell).collect());
    }
    if !is_whole {
        records.pop(); // It may be cut.
    }
    records
}

/// The width that most records have.
fn usual_width(records: &[Vec<String>]) -> usize {
    let mut counts = BTreeMap::<usize, usize>::new();
    records.iter().for_each(|cells| *counts.entry(cells.len()).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map_or(0, |(width, _)| width)
}

/// Whether a cell is a number or a time and no name.
fn is_value(cell: &str) -> bool {
    cell.trim_start_matches(['-', '+', '.']).starts_with(|c: char| c.is_ascii_digit())
}
