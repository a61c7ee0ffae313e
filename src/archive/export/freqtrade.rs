//! Converts an Arrow stream of candles into freqtrade's data folder: `EXCHANGE/BASE_QUOTE-INTERVAL.feather`.
//!
//! The files cannot mark a price break, and freqtrade would book one as a return. So a file begins after the last break.
//!
//! Invariant: no file is replaced before the whole stream has been converted.

use crate::file::FileError;
use crate::file::row_batch::RowBatch;
use crate::interval::Interval;
use arrow_array::types::Float64Type;
use arrow_array::{ArrayRef, Float64Array, RecordBatch, TimestampMillisecondArray};
use arrow_buffer::Buffer;
use arrow_ipc::CompressionType;
use arrow_ipc::reader::StreamDecoder;
use arrow_ipc::writer::{FileWriter, IpcWriteOptions};
use arrow_schema::{DataType, Field, Schema, TimeUnit};
use bytes::Bytes;
use cryptorun_core::types::symbol::Symbol;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::{self, File};
use std::io::{self, Write};
use std::mem::{replace, take};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempPath;

/// The columns after `date`, in freqtrade's order.
const VALUE_COLUMNS: [&str; 5] = ["open", "high", "low", "close", "volume"];

/// An export in progress. Dropping it removes its temporary files.
pub struct FreqtradeExport {
    folder: PathBuf,
    interval: Interval,
    decoder: StreamDecoder,
    files: BTreeMap<PathBuf, StagedFeather>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FreqtradeCounts {
    pub files: usize,
    pub candles: u64,
    /// The written candles that may lack trades, for which the files have no column.
    pub incomplete: u64,
    /// The candles that were left out, because they are not after the last price break.
    pub before_breaks: u64,
}

impl FreqtradeExport {
    pub fn create(folder: &Path, interval: Interval) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        let (decoder, files) = Default::default();
        Ok(Self { folder: folder.to_owned(), interval, decoder, files })
    }

    /// Converts the next bytes of a response with floating-point numbers.
    pub fn write(&mut self, chunk: Bytes) -> Result<(), FileError> {
        let mut chunk = Buffer::from(chunk);
        while let Some(batch) = self.decoder.decode(&mut chunk)? {
            self.write_batch(&RowBatch(batch))?;
        }
        Ok(())
    }

    /// Completes all files, and then renames each to its final name.
    pub fn finish(mut self) -> Result<FreqtradeCounts, FileError> {
        self.decoder.finish()?;
        for file in self.files.values_mut() {
            file.writer.finish()?;
            file.flush()?.sync_all()?;
        }
        let mut sum = FreqtradeCounts { files: self.files.len(), ..FreqtradeCounts::default() };
        for (path, file) in self.files {
            sum.candles += file.counts.candles;
            sum.incomplete += file.counts.incomplete;
            sum.before_breaks += file.counts.before_breaks;
            file.path.persist(path).map_err(io::Error::from)?;
        }
        Ok(sum)
    }

    fn write_batch(&mut self, batch: &RowBatch) -> Result<(), FileError> {
        let venues = batch.labels("venue", |it| Some(it.to_owned()))?;
        let (symbols, breaks) = (batch.symbols()?, batch.flags("price_break")?);
        let mut rows_by_source = BTreeMap::<_, Vec<usize>>::new();
        // freqtrade would take an open candle for a final one.
        for row in batch.flags("closed")?.set_indices() {
            rows_by_source.entry((&venues[row], &symbols[row])).or_default().push(row);
        }
        for ((venue, symbol), rows) in rows_by_source {
            let file = self.file_of(venue, symbol)?;
            // The break may lie within its candle.
            let skipped = rows.iter().rposition(|row| breaks.value(*row)).map_or(0, |at| at + 1);
            if skipped > 0 {
                file.restart(skipped as u64)?;
            }
            file.append(batch, &rows[skipped..])?;
        }
        Ok(())
    }

    fn file_of(&mut self, venue: &str, symbol: &Symbol) -> Result<&mut StagedFeather, FileError> {
        let source = format!("{venue}:{symbol}");
        let folder = self.folder.join(path_component(ccxt_name(venue)));
        let name = format!("{}-{}.feather", path_component(symbol.as_str()), self.interval);
        match self.files.entry(folder.join(&name)) {
            Entry::Vacant(entry) => Ok(entry.insert(StagedFeather::create(&folder, source)?)),
            Entry::Occupied(entry) if entry.get().source == source => Ok(entry.into_mut()),
            Entry::Occupied(entry) => {
                let other = &entry.get().source;
                let cause = format!("{other} and {source} would share the file {name}; select one");
                Err(io::Error::other(cause).into())
            }
        }
    }
}

/// One source's temporary file. It is open only during a write, because an export may have thousands of sources.
struct StagedFeather {
    source: String,
    path: TempPath,
    writer: FileWriter<Vec<u8>>,
    last_time_us: i64,
    counts: FreqtradeCounts,
}

impl StagedFeather {
    fn create(folder: &Path, source: String) -> Result<Self, FileError> {
        fs::create_dir_all(folder)?;
        // A default temporary file is private, and freqtrade often runs as another user, in a container.
        let file = tempfile::Builder::new().make_in(folder, |path| File::create_new(path))?;
        let (path, writer, counts) = (file.into_temp_path(), feather_writer()?, Default::default());
        Ok(Self { source, path, writer, last_time_us: i64::MIN, counts })
    }

    /// Discards the candles so far, and counts them with `skipped` others.
    fn restart(&mut self, skipped: u64) -> Result<(), FileError> {
        File::create(&self.path)?;
        let before_breaks = self.counts.before_breaks + self.counts.candles + skipped;
        self.counts = FreqtradeCounts { before_breaks, ..FreqtradeCounts::default() };
        self.writer = feather_writer()?;
        Ok(())
    }

    fn append(&mut self, batch: &RowBatch, rows: &[usize]) -> Result<(), FileError> {
        if rows.is_empty() {
            return Ok(());
        }
        let all_times_us = batch.times()?;
        let times_us = || rows.iter().map(|row| all_times_us[*row]);
        if times_us().any(|at_us| at_us <= replace(&mut self.last_time_us, at_us)) {
            return Err(FileError::Malformed { column: "time" });
        }
        let complete = batch.flags("complete")?;
        self.counts.candles += rows.len() as u64;
        self.counts.incomplete += rows.iter().filter(|row| !complete.value(**row)).count() as u64;
        let dates = TimestampMillisecondArray::from_iter_values(times_us().map(|it| it / 1000));
        let mut columns: Vec<ArrayRef> = vec![Arc::new(dates.with_timezone("UTC"))];
        for name in VALUE_COLUMNS {
            let values = batch.values::<Float64Type>(name)?;
            columns
                .push(Arc::new(Float64Array::from_iter_values(rows.iter().map(|it| values[*it]))));
        }
        self.writer.write(&RecordBatch::try_new(Arc::clone(self.writer.schema()), columns)?)?;
        self.flush()?;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<File> {
        let mut file = File::options().append(true).open(&self.path)?;
        file.write_all(&take(self.writer.get_mut()))?;
        Ok(file)
    }
}

fn feather_writer() -> Result<FileWriter<Vec<u8>>, FileError> {
    let date = ("date", DataType::Timestamp(TimeUnit::Millisecond, Some("UTC".into())));
    let columns = [date].into_iter().chain(VALUE_COLUMNS.map(|it| (it, DataType::Float64)));
    let fields: Vec<_> = columns.map(|(name, of)| Field::new(name, of, true)).collect();
    let lz4 = IpcWriteOptions::default().try_with_compression(Some(CompressionType::LZ4_FRAME))?;
    Ok(FileWriter::try_new_with_options(Vec::new(), &Schema::new(fields), lz4)?)
}

fn ccxt_name(venue: &str) -> &str {
    match venue {
        "binance" => "binanceus",
        "binance.com" => "binance",
        other => other,
    }
}

/// Replaces punctuation as freqtrade does in a pair. Without dots and slashes, a name cannot leave its folder.
fn path_component(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::export::{Encoder, ExportFormat, ExportOptions, ExportRow, Numbers, to_batch};
    use crate::series::IntervalCandle;
    use arrow_array::types::TimestampMillisecondType;
    use arrow_ipc::reader::FileReader;
    use cryptorun_core::types::market_time::Micros;

    /// Encodes the candles of these sources and hours. Hour 2 is incomplete, and hour 3 is open. `NEW/USD` has a price
    /// break in hour 1.
    fn response(rows: &[(&'static str, &str, u64)]) -> Vec<u8> {
        let (format, numbers) = (ExportFormat::Arrow, Numbers::Float);
        let options = ExportOptions { format, numbers, compression: None };
        let mut encoder = Encoder::new::<IntervalCandle>(options, "{}").unwrap();
        let mut bytes = Vec::new();
        for &(venue, symbol, hour) in rows {
            let mut row = IntervalCandle { closed: hour < 3, ..IntervalCandle::example() };
            row.price_break = (symbol, hour) == ("NEW/USD", 1);
            let it = &mut row.candle;
            (it.venue, it.symbol) = (venue.into(), Symbol::parse_exact(symbol).unwrap());
            (it.open_us, it.complete) = (Micros::hours(hour), hour < 2);
            [it.open, it.high, it.low, it.close, it.volume] =
                [2, 4, 1, 3, 5].map(|it| it * 10_i128.pow(17));
            bytes.extend(encoder.encode(&to_batch(&[row]).unwrap()).unwrap());
        }
        [bytes, encoder.finish().unwrap()].concat()
    }

    fn export(folder: &Path, response: &[u8]) -> Result<FreqtradeCounts, FileError> {
        let mut export = FreqtradeExport::create(folder, Interval::Hour)?;
        response.chunks(37).try_for_each(|it| export.write(Bytes::copy_from_slice(it)))?;
        export.finish()
    }

    #[test]
    fn each_source_gets_a_file_of_closed_candles_inside_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        let us = |hour| ("binance", "BTC/USD", hour);
        let rows = [us(1), ("binance.com", "BTC/USD", 1), us(2), ("..", "../..", 1), us(3)];
        let rows = [&rows[..], &[0, 1, 2].map(|hour| ("okx", "NEW/USD", hour))].concat();
        let counts = export(folder.path(), &response(&rows)).unwrap();
        assert_eq!(
            counts,
            FreqtradeCounts { files: 4, candles: 5, incomplete: 2, before_breaks: 2 }
        );
        for (name, expected_ms) in [
            ("binanceus/BTC_USD-1h.feather", &[3_600_000, 7_200_000][..]),
            ("binance/BTC_USD-1h.feather", &[3_600_000]),
            ("__/_____-1h.feather", &[3_600_000]),
            ("okx/NEW_USD-1h.feather", &[7_200_000]),
        ] {
            let (file, mut times_ms) = (File::open(folder.path().join(name)).unwrap(), Vec::new());
            for batch in FileReader::try_new(file, None).unwrap() {
                let batch = RowBatch(batch.unwrap());
                times_ms
                    .extend_from_slice(batch.values::<TimestampMillisecondType>("date").unwrap());
                let values = VALUE_COLUMNS.map(|it| batch.values::<Float64Type>(it).unwrap()[0]);
                assert_eq!(values, [0.2, 0.4, 0.1, 0.3, 0.5]);
            }
            assert_eq!(times_ms, expected_ms);
        }
    }

    #[test]
    fn failed_export_keeps_the_previous_files() {
        let folder = tempfile::tempdir().unwrap();
        let (first, path) = (("okx", "A.B/C", 1), folder.path().join("okx/A_B_C-1h.feather"));
        let whole = response(&[first, ("okx", "A.B/C", 2)]);
        export(folder.path(), &whole).unwrap();
        let before = fs::read(&path).unwrap();
        let truncated = whole[..whole.len() - 9].to_vec();
        for bytes in [truncated, response(&[first, first]), response(&[first, ("okx", "A/B.C", 2)])]
        {
            assert!(export(folder.path(), &bytes).is_err());
            assert_eq!(fs::read(&path).unwrap(), before);
            assert_eq!(fs::read_dir(folder.path().join("okx")).unwrap().count(), 1);
        }
    }
}
