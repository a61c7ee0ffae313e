//! Reads selected rows of a table's file, as Arrow columns, a batch at a time.
//!
//! Files must be verified first: the Parquet reader panics on damaged bytes.

use crate::file::row_batch::RowBatch;
use crate::file::{self, FileError};
use crate::interval::Interval;
use arrow_array::BooleanArray;
use arrow_buffer::BooleanBuffer;
use arrow_schema::ArrowError;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ArrowPredicateFn, ArrowReaderMetadata, ParquetRecordBatchReader,
    ParquetRecordBatchReaderBuilder, RowFilter,
};
use parquet::file::metadata::RowGroupMetaData;
use parquet::file::reader::ChunkReader;
use parquet::file::statistics::Statistics;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The most rows per batch. A batch of trades then fits a core's cache.
const BATCH_ROWS: usize = 32_768;

/// A filter on venue, symbol and time. An empty set selects all venues or all symbols.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    pub venues: BTreeSet<String>,
    pub symbols: BTreeSet<Symbol>,
    /// Those of `symbols` that are selected only at these venues, because they are the venues' names of other symbols.
    pub aliases: BTreeMap<Symbol, BTreeSet<String>>,
    /// The selected time range, in microseconds since 1970.
    pub times: Range<Micros>,
}

impl Selection {
    pub fn everything() -> Self {
        let (venues, symbols, aliases) = Default::default();
        Self { venues, symbols, aliases, times: Micros::ZERO..Micros::MAX }
    }

    pub fn has_source(&self, venue: &str, symbol: &Symbol) -> bool {
        (self.venues.is_empty() || self.venues.contains(venue))
            && (self.symbols.is_empty() || self.symbols.contains(symbol))
            && self.aliases.get(symbol).is_none_or(|venues| venues.contains(venue))
    }

    /// Returns whether a response depends on a selected source of `symbol` that is no longer recorded: the symbol is
    /// named, and so are the venues, or none of the `recorded` sources has that symbol.
    pub fn needs<'a>(
        &self,
        symbol: &Symbol,
        mut recorded: impl Iterator<Item = &'a Symbol>,
    ) -> bool {
        !self.symbols.is_empty() && (!self.venues.is_empty() || !recorded.any(|it| it == symbol))
    }

    /// Selects the sources with names such as `kraken:BTC/USD`, and all other combinations of their venues and symbols.
    pub fn of_sources<'a>(names: impl IntoIterator<Item = &'a String>) -> Self {
        let sources = names.into_iter().filter_map(|name| parse_source(name));
        let (venues, symbols) = sources.map(|(venue, symbol)| (venue.to_owned(), symbol)).unzip();
        Self { venues, symbols, ..Self::everything() }
    }

    pub fn has_named_source(&self, name: &str) -> bool {
        parse_source(name).is_some_and(|(venue, symbol)| self.has_source(venue, &symbol))
    }

    /// Returns a copy of this selection with its time range replaced by `times`.
    pub fn during(&self, times: Range<Micros>) -> Self {
        Self { times, ..self.clone() }
    }

    /// Returns which rows are selected. With `interval`, the rows must also have that interval.
    fn mask(&self, rows: &RowBatch, interval: Option<Interval>) -> Result<BooleanArray, FileError> {
        let venues =
            rows.labels("venue", |it| Some(self.venues.is_empty() || self.venues.contains(it)))?;
        let symbols = rows.labels("symbol", |it| {
            Some(self.symbols.is_empty() || self.symbols.contains(&Symbol::parse_exact(it).ok()?))
        })?;
        // For each row, the index of the alias that is its symbol, and which aliases apply at its venue.
        let aliases = || self.aliases.iter();
        let alias =
            rows.labels("symbol", |it| Some(aliases().position(|(of, _)| of.as_str() == it)))?;
        let at_venue = rows.labels("venue", |it| {
            Some(aliases().map(|(_, venues)| venues.contains(it)).collect::<Vec<_>>())
        })?;
        let intervals =
            interval.map(|wanted| rows.labels("interval", |it| Some(it == wanted.as_str())));
        let (intervals, times_us) = (intervals.transpose()?, rows.times()?);
        let is_selected = |row: usize| {
            symbols[row]
                && venues[row]
                && alias[row].is_none_or(|index| at_venue[row][index])
                && self.times.contains(&Micros(times_us[row].cast_unsigned()))
                && intervals.as_ref().is_none_or(|it| it[row])
        };
        Ok(BooleanBuffer::collect_bool(rows.len(), is_selected).into())
    }

    /// Judges by a row group's statistics how many of its rows are selected.
    fn overlap(&self, group: &RowGroupMetaData, interval: Option<Interval>) -> Overlap {
        let times = match statistics(group, "time") {
            Some(Statistics::Int64(it)) => it.min_opt().zip(it.max_opt()),
            _ => None,
        };
        let times = match times.map(|(first, last)| (first.cast_unsigned(), last.cast_unsigned())) {
            Some((first, last)) if first >= self.times.end.0 || last < self.times.start.0 => {
                return Overlap::None;
            }
            Some((first, last)) if first >= self.times.start.0 && last < self.times.end.0 => {
                Overlap::All
            }
            _ => Overlap::Some,
        };
        times
            .min(if self.aliases.is_empty() { Overlap::All } else { Overlap::Some })
            .min(text_overlap(group, "venue", self.venues.iter().map(String::as_str)))
            .min(text_overlap(group, "symbol", self.symbols.iter().map(Symbol::as_str)))
            .min(text_overlap(group, "interval", interval.map(Interval::as_str).into_iter()))
    }
}

/// How many rows of a row group a selection has. `Some` includes the case that the statistics cannot tell.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Overlap {
    None,
    Some,
    All,
}

/// Splits a name such as `kraken:BTC/USD` into venue and symbol.
pub fn parse_source(source: &str) -> Option<(&str, Symbol)> {
    let (venue, symbol) = source.split_once(':')?;
    Some((venue, Symbol::parse_exact(symbol).ok()?))
}

fn statistics<'a>(group: &'a RowGroupMetaData, column: &str) -> Option<&'a Statistics> {
    group.columns().iter().find(|it| it.column_descr().name() == column)?.statistics()
}

/// Returns the least and the greatest text of a column.
fn text_range<'a>(group: &'a RowGroupMetaData, column: &str) -> Option<(&'a [u8], &'a [u8])> {
    statistics(group, column).and_then(|it| it.min_bytes_opt().zip(it.max_bytes_opt()))
}

/// Judges how many rows have one of the `wanted` texts. No wanted text means that all are selected.
fn text_overlap<'a>(
    group: &RowGroupMetaData,
    column: &str,
    mut wanted: impl ExactSizeIterator<Item = &'a str>,
) -> Overlap {
    match text_range(group, column) {
        _ if wanted.len() == 0 => Overlap::All,
        Some((least, most)) if !wanted.any(|it| (least..=most).contains(&it.as_bytes())) => {
            Overlap::None
        }
        Some((least, most)) if least == most => Overlap::All,
        _ => Overlap::Some,
    }
}

/// An open file of a table. Every call on one scanner must pass the same selection and interval.
pub struct Scanner<R> {
    file: R,
    metadata: ArrowReaderMetadata,
    columns: ProjectionMask,
    next_row_group: usize,
    row_group: Option<ParquetRecordBatchReader>,
}

impl<R: ChunkReader + Clone + 'static> Scanner<R> {
    pub fn open(file: R) -> Result<Self, FileError> {
        let (metadata, columns) = (file::read_metadata(&file)?, ProjectionMask::all());
        Ok(Self { metadata, columns, file, next_row_group: 0, row_group: None })
    }

    /// Makes the batches have only these columns, so that no other is decoded.
    pub(crate) fn with_columns<'a>(self, names: impl IntoIterator<Item = &'a str>) -> Self {
        Self { columns: ProjectionMask::columns(self.metadata.parquet_schema(), names), ..self }
    }

    /// Returns the next selected rows. `interval` selects by the column of that name, which the table must have.
    pub fn next_rows(
        &mut self,
        selection: &Selection,
        interval: Option<Interval>,
    ) -> Result<Option<RowBatch>, FileError> {
        loop {
            if let Some(rows) = self.row_group.as_mut().and_then(Iterator::next) {
                return Ok(Some(RowBatch(rows?)));
            }
            if self.next_row_group == self.metadata.metadata().num_row_groups() {
                return Ok(None);
            }
            self.row_group = self.open_row_group(self.next_row_group, selection, interval)?;
            self.next_row_group += 1;
        }
    }

    /// Returns the least and the greatest symbol, from the file's statistics.
    pub fn symbol_range(&self) -> Option<(String, String)> {
        let groups = self.metadata.metadata().row_groups().iter();
        let ranges = groups.map(|it| text_range(it, "symbol")).collect::<Option<Vec<_>>>()?;
        let (least, most) =
            ranges.into_iter().reduce(|all, more| (all.0.min(more.0), all.1.max(more.1)))?;
        String::from_utf8(least.to_vec()).ok().zip(String::from_utf8(most.to_vec()).ok())
    }

    /// Returns the number of the file's columns.
    pub(crate) fn column_count(&self) -> usize {
        self.metadata.parquet_schema().num_columns()
    }

    fn open_row_group(
        &self,
        index: usize,
        selection: &Selection,
        interval: Option<Interval>,
    ) -> Result<Option<ParquetRecordBatchReader>, FileError> {
        let overlap = selection.overlap(self.metadata.metadata().row_group(index), interval);
        if overlap == Overlap::None {
            return Ok(None);
        }
        let (file, metadata) = (self.file.clone(), self.metadata.clone());
        let mut reader = ParquetRecordBatchReaderBuilder::new_with_metadata(file, metadata)
            .with_row_groups(vec![index])
            .with_projection(self.columns.clone())
            .with_batch_size(BATCH_ROWS);
        if overlap == Overlap::Some {
            let keys = ["venue", "symbol", "interval", "time"];
            let (keys, selection) =
                (ProjectionMask::columns(self.metadata.parquet_schema(), keys), selection.clone());
            let predicate = ArrowPredicateFn::new(keys, move |rows| {
                let mask = selection.mask(&RowBatch(rows), interval);
                mask.map_err(|error| ArrowError::ExternalError(error.into()))
            });
            reader = reader.with_row_filter(RowFilter::new(vec![Box::new(predicate)]));
        }
        Ok(Some(reader.build()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::trades::tests::trade;
    use crate::tables::trades::{self, TableTrade, TradeRun};
    use bytes::Bytes;
    use cryptorun_core::types::trade_id::TradeId;

    #[test]
    fn exactly_the_selected_rows_are_read_from_any_row_group() {
        // The first row group has one source, and the second has three.
        let rows = file::GROUP_ROWS as u64 + 100;
        let of = |venue: &'static str, symbol: &str, ids: Range<u64>| {
            let first =
                TableTrade { venue: venue.into(), symbol: symbol.parse().unwrap(), ..trade(0) };
            ids.map(move |id| TableTrade { id: TradeId(id), at_us: Micros(id), ..first.clone() })
        };
        let all = of("kraken", "BTC/USD", 0..rows).chain(of("kraken", "ETH/USD", 0..100));
        let all: Vec<TableTrade> = all.chain(of("okx", "BTC/USD", 0..100)).collect();
        let file = Bytes::from(trades::write(&all).unwrap());
        let named = |name: &str| Selection::of_sources([&name.to_owned()]);
        for selection in [
            named("kraken:BTC/USD"),
            named("kraken:BTC/USD").during(Micros(rows - 150)..Micros(rows - 1)),
            named("kraken:DOGE/USD"),
            named("okx:BTC/USD"),
            Selection::everything().during(Micros(99)..Micros(101)),
        ] {
            let (mut scanner, mut found) = (Scanner::open(file.clone()).unwrap(), Vec::new());
            while let Some(runs) = scanner.trades(&selection).unwrap() {
                found.extend(runs.iter().flat_map(TradeRun::rows));
            }
            let is_selected = |it: &&TableTrade| {
                selection.has_source(&it.venue, &it.symbol) && selection.times.contains(&it.at_us)
            };
            assert!(found.iter().eq(all.iter().filter(is_selected)), "{selection:?}");
        }
    }
}
