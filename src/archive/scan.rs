//! Reads selected rows of a table's file, one row group at a time.
//!
//! Files must be verified first: the Parquet reader panics on damaged bytes.

use crate::candles::{CandleOrigin, TableCandle};
use crate::file::FileError;
use crate::intervals::Interval;
use crate::trades::{TableTrade, Taker, venue_name};
use crate::version::DataFile;
use cryptorun_core::types::symbol::Symbol;
use parquet::column::reader::get_typed_column_reader;
use parquet::data_type::{
    BoolType, ByteArrayType, DataType, FixedLenByteArray, FixedLenByteArrayType, Int32Type,
    Int64Type,
};
use parquet::file::metadata::RowGroupMetaData;
use parquet::file::reader::{ChunkReader, FileReader, RowGroupReader, SerializedFileReader};
use parquet::file::statistics::Statistics;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;

const VENUE: usize = 0;
const SYMBOL: usize = 1;

/// A filter on venue, symbol and time. An empty set selects all venues or all symbols.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    pub venues: BTreeSet<String>,
    pub symbols: BTreeSet<Symbol>,
    /// The selected time range, in microseconds since 1970.
    pub times: Range<u64>,
}

impl Selection {
    pub fn everything() -> Self {
        Self { venues: BTreeSet::new(), symbols: BTreeSet::new(), times: 0..u64::MAX }
    }

    pub fn has_source(&self, venue: &str, symbol: &Symbol) -> bool {
        (self.venues.is_empty() || self.venues.contains(venue))
            && (self.symbols.is_empty() || self.symbols.contains(symbol))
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

    /// Returns whether the file's symbol range may contain a selected symbol.
    pub fn may_be_in_file(&self, file: &DataFile) -> bool {
        let range = file.symbols.as_ref().filter(|_| !self.symbols.is_empty());
        range.is_none_or(|(least, most)| {
            self.symbols.iter().any(|it| (least.as_str()..=most.as_str()).contains(&it.as_str()))
        })
    }

    /// Returns a copy of this selection with its time range replaced by `times`.
    pub fn during(&self, times: Range<u64>) -> Self {
        Self { times, ..self.clone() }
    }

    fn may_be_in_group(&self, group: &RowGroupMetaData, time: usize) -> bool {
        let overlaps = match group.column(time).statistics() {
            Some(Statistics::Int64(times)) => {
                times.min_opt().is_none_or(|first| first.cast_unsigned() < self.times.end)
                    && times.max_opt().is_none_or(|last| last.cast_unsigned() >= self.times.start)
            }
            _ => true,
        };
        overlaps
            && (self.venues.is_empty()
                || self.venues.iter().any(|it| group_may_contain(group, VENUE, it)))
            && (self.symbols.is_empty()
                || self.symbols.iter().any(|it| group_may_contain(group, SYMBOL, it.as_str())))
    }
}

/// Splits a name such as `kraken:BTC/USD` into venue and symbol.
pub fn parse_source(source: &str) -> Option<(&str, Symbol)> {
    let (venue, symbol) = source.split_once(':')?;
    Some((venue, Symbol::parse_exact(symbol).ok()?))
}

fn group_may_contain(group: &RowGroupMetaData, column: usize, value: &str) -> bool {
    group.column(column).statistics().is_none_or(|it| {
        it.min_bytes_opt().is_none_or(|least| least <= value.as_bytes())
            && it.max_bytes_opt().is_none_or(|most| value.as_bytes() <= most)
    })
}

/// An open file of trades or candles.
pub struct Scanner<R: ChunkReader> {
    file: SerializedFileReader<R>,
    next_row_group: usize,
}

/// The selected rows of one row group.
pub(crate) struct SelectedRows<'a> {
    group: Box<dyn RowGroupReader + 'a>,
    /// The rows of the group from the first selected row to the last.
    span: Range<usize>,
    /// Each selected row's offset in `span`, its index in `sources` and its time.
    pub rows: Vec<(usize, usize, u64)>,
    pub sources: Vec<(Cow<'static, str>, Symbol)>,
}

impl<R: ChunkReader + 'static> Scanner<R> {
    pub fn open(file: R) -> Result<Self, FileError> {
        Ok(Self { file: SerializedFileReader::new(file)?, next_row_group: 0 })
    }

    /// Returns the selected rows of the next row group that has any.
    pub fn trades(&mut self, selection: &Selection) -> Result<Option<Vec<TableTrade>>, FileError> {
        let Some(picked) = self.next_selected_rows(selection, 3, None)? else { return Ok(None) };
        let (ids, takers) = (picked.column::<Int64Type>(2)?, picked.column::<ByteArrayType>(6)?);
        let (prices, quantities) = (picked.decimals(4)?, picked.decimals(5)?);
        let mut trades = Vec::with_capacity(picked.rows.len());
        for &(row, source, at_us) in &picked.rows {
            let (venue, symbol) = picked.sources[source].clone();
            let taker = Taker::from_name(takers[row].data())
                .ok_or(FileError::Malformed { row, column: "taker" })?;
            let (id, price, quantity) = (ids[row].cast_unsigned(), prices[row], quantities[row]);
            trades.push(TableTrade { venue, symbol, id, at_us, price, quantity, taker });
        }
        Ok(Some(trades))
    }

    /// Returns every revision of the selected candles, from a file of the table that holds this interval.
    pub fn candles(
        &mut self,
        interval: Interval,
        selection: &Selection,
    ) -> Result<Vec<TableCandle>, FileError> {
        let named = Some(interval).filter(|it| *it != Interval::Minute);
        let (time, mut candles) = (2 + usize::from(named.is_some()), Vec::new());
        while let Some(picked) = self.next_selected_rows(selection, time, named)? {
            let numbers: Vec<Vec<i128>> =
                (1..=6).map(|n| picked.decimals(time + n)).collect::<Result<_, _>>()?;
            let (trades, complete) =
                (picked.column::<Int64Type>(time + 7)?, picked.column::<BoolType>(time + 8)?);
            let revisions = picked.column::<Int32Type>(time + 9)?;
            let bought = picked.optional_decimals("taker_buy_volume")?;
            candles.extend(picked.rows.iter().map(|&(row, source, open_us)| TableCandle {
                venue: picked.sources[source].0.clone(),
                symbol: picked.sources[source].1.clone(),
                open_us,
                open: numbers[0][row],
                high: numbers[1][row],
                low: numbers[2][row],
                close: numbers[3][row],
                volume: numbers[4][row],
                quote_volume: Some(numbers[5][row]),
                trades: Some(trades[row].cast_unsigned()),
                taker_buy_volume: bought[row],
                origin: CandleOrigin::Trades,
                complete: complete[row],
                revision: revisions[row].cast_unsigned(),
            }));
        }
        Ok(candles)
    }

    /// Returns the least and the greatest symbol, from the file's statistics.
    pub fn symbol_range(&self) -> Option<(String, String)> {
        let text = |bytes: Option<&[u8]>| String::from_utf8(bytes?.to_vec()).ok();
        let groups = self.file.metadata().row_groups().iter().map(|group| {
            let statistics = group.column(SYMBOL).statistics()?;
            text(statistics.min_bytes_opt()).zip(text(statistics.max_bytes_opt()))
        });
        let ranges = groups.collect::<Option<Vec<_>>>()?;
        ranges.into_iter().reduce(|all, more| (all.0.min(more.0), all.1.max(more.1)))
    }

    /// Fails if the file has columns that a newer release added, because a rewrite would lose them.
    pub fn ensure_known_columns(&self, table: &str) -> Result<(), FileError> {
        let columns = self.file.metadata().file_metadata().schema_descr().num_columns();
        let known = crate::layout(table).columns.iter().map(|part| part.len()).sum::<usize>();
        if columns <= known { Ok(()) } else { Err(FileError::SchemaMismatch) }
    }

    /// Returns the selected rows of the next row group that has any. `time` is the index of the time column; the first
    /// columns must be venue and symbol, and then the interval if one is given.
    pub(crate) fn next_selected_rows(
        &mut self,
        selection: &Selection,
        time: usize,
        interval: Option<Interval>,
    ) -> Result<Option<SelectedRows<'_>>, FileError> {
        const INTERVAL: usize = 2;
        while self.next_row_group < self.file.num_row_groups() {
            let (group_metadata, index) =
                (self.file.metadata().row_group(self.next_row_group), self.next_row_group);
            self.next_row_group += 1;
            if group_metadata.num_columns() <= time + 3 {
                return Err(FileError::SchemaMismatch);
            }
            if !selection.may_be_in_group(group_metadata, time)
                || interval
                    .is_some_and(|it| !group_may_contain(group_metadata, INTERVAL, it.as_str()))
            {
                continue;
            }
            let span = 0..usize::try_from(group_metadata.num_rows()).unwrap_or_default();
            let group = self.file.get_row_group(index)?;
            let mut picked = SelectedRows { group, span, rows: Vec::new(), sources: Vec::new() };
            if let Some(interval) = interval {
                // Rows are sorted by interval first.
                let names = picked.column::<ByteArrayType>(INTERVAL)?;
                let wanted = interval.as_str().as_bytes();
                picked.span = names.partition_point(|it| it.data() < wanted)
                    ..names.partition_point(|it| it.data() <= wanted);
            }
            picked.select(selection, time)?;
            if !picked.rows.is_empty() {
                return Ok(Some(picked));
            }
        }
        Ok(None)
    }
}

impl SelectedRows<'_> {
    fn select(&mut self, selection: &Selection, time: usize) -> Result<(), FileError> {
        let (venues, symbols) =
            (self.column::<ByteArrayType>(VENUE)?, self.column::<ByteArrayType>(SYMBOL)?);
        let mut is_wanted = false;
        for (row, at_us) in
            self.column::<Int64Type>(time)?.into_iter().map(i64::cast_unsigned).enumerate()
        {
            if row == 0
                || symbols[row].data() != symbols[row - 1].data()
                || venues[row].data() != venues[row - 1].data()
            {
                let malformed = |column| FileError::Malformed { row, column };
                let venue = venues[row].as_utf8().map_err(|_| malformed("venue"))?;
                let symbol = symbols[row].as_utf8().map_err(|_| malformed("symbol"))?;
                let symbol = Symbol::parse_exact(symbol).map_err(|_| malformed("symbol"))?;
                is_wanted = selection.has_source(venue, &symbol);
                self.sources.push((venue_name(venue), symbol));
            }
            if is_wanted && selection.times.contains(&at_us) {
                self.rows.push((row, self.sources.len() - 1, at_us));
            }
        }
        if let (Some(&(first, ..)), Some(&(last, ..))) = (self.rows.first(), self.rows.last()) {
            self.span = self.span.start + first..self.span.start + last + 1;
            self.rows.iter_mut().for_each(|(row, ..)| *row -= first);
        }
        Ok(())
    }

    pub fn column<T: DataType>(&self, column: usize) -> Result<Vec<T::T>, FileError> {
        let mut reader = get_typed_column_reader::<T>(self.group.get_column_reader(column)?);
        let mut values = Vec::with_capacity(self.span.len());
        reader.skip_records(self.span.start)?;
        reader.read_records(self.span.len(), None, None, &mut values)?;
        (values.len() == self.span.len()).then_some(values).ok_or(FileError::UnequalColumnLengths)
    }

    /// Reads an optional column by its name. All values are null if the file lacks the column.
    pub fn optional_column<T: DataType>(&self, name: &str) -> Result<Vec<Option<T::T>>, FileError> {
        let columns = self.group.metadata().columns();
        let Some(column) = columns.iter().position(|it| it.column_descr().name() == name) else {
            return Ok(vec![None; self.span.len()]);
        };
        let reader = T::get_column_reader(self.group.get_column_reader(column)?);
        let mut reader = reader.ok_or(FileError::SchemaMismatch)?;
        let (mut values, mut levels) = (Vec::new(), Vec::new());
        reader.skip_records(self.span.start)?;
        reader.read_records(self.span.len(), Some(&mut levels), None, &mut values)?;
        if levels.len() != self.span.len() {
            return Err(FileError::UnequalColumnLengths);
        }
        let mut values = values.into_iter();
        Ok(levels.into_iter().map(|level| if level > 0 { values.next() } else { None }).collect())
    }

    pub fn decimals(&self, column: usize) -> Result<Vec<i128>, FileError> {
        let values = self.column::<FixedLenByteArrayType>(column)?;
        values.iter().enumerate().map(|(row, it)| decode_decimal(row, it)).collect()
    }

    pub fn optional_decimals(&self, name: &str) -> Result<Vec<Option<i128>>, FileError> {
        let values = self.optional_column::<FixedLenByteArrayType>(name)?.into_iter().enumerate();
        values.map(|(row, it)| it.map(|it| decode_decimal(row, &it)).transpose()).collect()
    }
}

fn decode_decimal(row: usize, bytes: &FixedLenByteArray) -> Result<i128, FileError> {
    let number = bytes.data().try_into().map(i128::from_be_bytes);
    number.map_err(|_| FileError::Malformed { row, column: "number" })
}
