//! Reads CSV records, with a limit on their length and a check for unclosed quotes.

use super::ImportError;
use csv::ByteRecord;
use std::cell::Cell;
use std::io::{self, Read};
use std::rc::Rc;

pub(super) const LINE_BYTES_MAX: usize = 1 << 20;

pub(super) struct Records<'a> {
    reader: csv::Reader<LimitedReader<'a>>,
    bytes_since_record: Rc<Cell<usize>>,
    separator: u8,
    pub record: ByteRecord,
}

struct LimitedReader<'a> {
    from: Box<dyn Read + 'a>,
    bytes_since_record: Rc<Cell<usize>>,
}

impl<'a> Records<'a> {
    pub fn new(builder: &csv::ReaderBuilder, separator: u8, from: Box<dyn Read + 'a>) -> Self {
        let bytes_since_record = Rc::new(Cell::new(0));
        let reader = builder.from_reader(LimitedReader {
            from,
            bytes_since_record: Rc::clone(&bytes_since_record),
        });
        Self { reader, bytes_since_record, separator, record: ByteRecord::new() }
    }

    /// Reads the next record and returns its line number, or `None` at the end of the file. An error means that the
    /// whole file must be rejected.
    pub fn advance(&mut self) -> Result<Option<u64>, ImportError> {
        let first_line = self.reader.position().line();
        self.bytes_since_record.set(0);
        match self.reader.read_byte_record(&mut self.record) {
            Ok(false) => return Ok(None),
            Ok(true) => {}
            Err(_) if self.bytes_since_record.get() > LINE_BYTES_MAX => {
                let reason = format!(
                    "line {first_line} is longer than 1 MiB; is the file incomplete, or a quote unclosed?"
                );
                return Err(ImportError::for_whole_file(reason));
            }
            Err(error) => {
                return Err(ImportError::for_whole_file(format!("reading failed: {error}")));
            }
        }
        let line = self.record.position().map_or(0, csv::Position::line);
        let bytes = self.record.as_slice().trim_ascii_end();
        // Without an early exit, the compiler checks many bytes at once.
        let spans_lines = bytes.iter().fold(false, |found, it| found | matches!(it, b'\n' | b'\r'));
        if spans_lines && self.has_rows_inside_quotes() {
            return Err(ImportError::for_whole_file(format!(
                "line {line} opens a quote that swallows the rows below it"
            )));
        }
        Ok(Some(line))
    }

    /// Returns whether a quoted cell contains lines with as many cells as a row, which indicates an unclosed quote.
    fn has_rows_inside_quotes(&self) -> bool {
        let is_row = |line: &[u8]| {
            line.iter().filter(|it| **it == self.separator).count() + 1 >= self.record.len().max(3)
        };
        self.record
            .iter()
            .any(|cell| cell.split(|it| matches!(it, b'\n' | b'\r')).skip(1).any(is_row))
    }
}

impl Read for LimitedReader<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.bytes_since_record.get() > LINE_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let count = self.from.read(to)?;
        self.bytes_since_record.set(self.bytes_since_record.get() + count);
        Ok(count)
    }
}
