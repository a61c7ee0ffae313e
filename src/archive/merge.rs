//! Compaction: merges many files of a table into one, with the same rows in the table's sort order.
//!
//! The inputs are already sorted, so this is a k-way merge. Memory holds about a thousand rows of each input and one
//! row group of the output, regardless of the file sizes.

mod input;

pub use input::InputFile;

use crate::external;
use crate::file::{FileError, Layout, new_writer};
use parquet::basic::Type as PhysicalType;
use parquet::column::reader::ColumnReader;
use parquet::column::writer::ColumnWriter;
use parquet::data_type::{ByteArray, FixedLenByteArray};
use parquet::file::reader::{ChunkReader, FileReader, SerializedFileReader};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::{Type, TypePtr};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::io::Write;
use std::ops::Range;
use std::sync::Arc;

/// The number of rows of each input file that are in memory.
const READ_ROWS: usize = 1_024;
/// The number of rows per output row group, which is DuckDB's row group size.
const GROUP_ROWS: usize = 122_880;

/// Merges `files` into one file, and returns the number of rows. The output has the union of the inputs' columns,
/// including those that a newer release added.
///
/// Files must be verified first: the Parquet reader panics on damaged bytes.
///
/// # Errors
/// Fails if a file has another table's schema, if I/O fails, or if `is_cancelled` returns true.
pub fn merge<R: ChunkReader + 'static>(
    table: &str,
    files: Vec<R>,
    to: impl Write + Send,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<u64, FileError> {
    let (layout, files) = (crate::layout(table), open(files)?);
    let schema = without_unused_columns(&schema(layout, &files)?, &files)?;
    let group_rows = if table == external::TABLE { external::GROUP_ROWS } else { GROUP_ROWS };
    let mut to = new_writer(to, Arc::clone(&schema), layout.increasing_columns)?;
    let (mut group, mut rows) = (Vec::new(), 0);
    visit_sorted(layout, &schema, &files, |columns, range| {
        let taken = range.len().min(group_rows - row_count(&group));
        append_rows(&mut group, columns, range.start..range.start + taken);
        rows += taken as u64;
        if row_count(&group) == group_rows {
            write_row_group(&mut to, &mut group)?;
            if is_cancelled() {
                return Err(FileError::Cancelled);
            }
        }
        Ok(taken)
    })?;
    if !group.is_empty() {
        write_row_group(&mut to, &mut group)?;
    }
    to.close()?;
    Ok(rows)
}

pub(crate) fn open<R: ChunkReader + 'static>(
    files: Vec<R>,
) -> Result<Vec<SerializedFileReader<R>>, FileError> {
    files.into_iter().map(|file| Ok(SerializedFileReader::new(file)?)).collect()
}

/// Passes the rows of all files to `visit` in the table's sort order, as ranges of rows from one file. `visit` returns
/// how many rows it consumed; the rest are passed again. `schema` must come from [`schema`].
pub(crate) fn visit_sorted<R: ChunkReader + 'static>(
    layout: &Layout,
    schema: &TypePtr,
    files: &[SerializedFileReader<R>],
    mut visit: impl FnMut(&[Column], Range<usize>) -> Result<usize, FileError>,
) -> Result<(), FileError> {
    let mut runs = Vec::new();
    for file in files {
        runs.extend(InputCursor::open(schema, file)?);
    }
    while let Some((first, end)) = next_range(layout, &runs) {
        let run = &mut runs[first];
        run.next_row += visit(&run.rows, run.next_row..end)?;
        if run.next_row == row_count(&run.rows) && !run.read_batch()? {
            runs.swap_remove(first);
        }
    }
    Ok(())
}

/// Returns the table's columns, followed by the optional columns that only some files have.
pub(crate) fn schema<R: ChunkReader + 'static>(
    layout: &Layout,
    files: &[SerializedFileReader<R>],
) -> Result<TypePtr, FileError> {
    let own = layout.schema()?;
    let mut columns = own.get_fields().to_vec();
    for file in files {
        let found = file.metadata().file_metadata().schema().get_fields();
        for column in found {
            match columns.iter().find(|known| known.name() == column.name()) {
                Some(known) if known == column => {}
                None if column.is_primitive() && column.is_optional() => {
                    columns.push(column.clone());
                }
                _ => return Err(FileError::SchemaMismatch),
            }
        }
        let has = |column: &TypePtr| found.iter().any(|found| found.name() == column.name());
        if !own.get_fields().iter().all(|column| column.is_optional() || has(column)) {
            return Err(FileError::SchemaMismatch);
        }
    }
    Ok(Arc::new(Type::group_type_builder(own.name()).with_fields(columns).build()?))
}

/// Drops the optional columns at the end of `schema` that no file has. Older releases refuse to rewrite a file with a
/// column that they do not know, so compaction must not introduce one.
fn without_unused_columns<R: ChunkReader + 'static>(
    schema: &TypePtr,
    files: &[SerializedFileReader<R>],
) -> Result<TypePtr, FileError> {
    let is_used = |column: &TypePtr| {
        files.iter().any(|it| it.metadata().file_metadata().schema().get_fields().contains(column))
    };
    let mut columns = schema.get_fields().to_vec();
    while columns.pop_if(|it| it.is_optional() && !is_used(it)).is_some() {}
    Ok(Arc::new(Type::group_type_builder(schema.name()).with_fields(columns).build()?))
}

/// The read position in one input file.
struct InputCursor<'a, R: ChunkReader> {
    file: &'a SerializedFileReader<R>,
    schema: &'a TypePtr,
    next_row_group: usize,
    /// A reader for each column of `schema`; `None` if the file lacks the column.
    columns: Vec<Option<ColumnReader>>,
    /// The buffered rows, by column. `at` is the first row that has not been consumed.
    rows: Vec<Column>,
    next_row: usize,
}

impl<'a, R: ChunkReader + 'static> InputCursor<'a, R> {
    /// Reads the first rows of a file. Returns `None` if it is empty.
    fn open(
        schema: &'a TypePtr,
        file: &'a SerializedFileReader<R>,
    ) -> Result<Option<Self>, FileError> {
        let (columns, rows) = (Vec::new(), Vec::new());
        let mut run = Self { file, schema, next_row_group: 0, columns, rows, next_row: 0 };
        Ok(run.read_batch()?.then_some(run))
    }

    /// Reads the next batch of rows. Returns false at the end of the file.
    fn read_batch(&mut self) -> Result<bool, FileError> {
        self.next_row = 0;
        loop {
            let read = |column: &mut Option<ColumnReader>| column.as_mut().map(Column::read);
            let found: Vec<Option<Column>> =
                self.columns.iter_mut().map(|it| read(it).transpose()).collect::<Result<_, _>>()?;
            let count = found.iter().flatten().next().map_or(0, Column::len);
            if found.iter().flatten().any(|column| column.len() != count) {
                return Err(FileError::UnequalColumnLengths);
            }
            if count > 0 {
                let filled = found.into_iter().zip(self.schema.get_fields());
                let filled = filled.map(|(found, column)| match found {
                    Some(found) => Ok(found),
                    None => Column::all_null(column.get_physical_type(), count),
                });
                self.rows = filled.collect::<Result<_, _>>()?;
                return Ok(true);
            }
            if self.next_row_group == self.file.num_row_groups() {
                return Ok(false);
            }
            let group = self.file.get_row_group(self.next_row_group)?;
            let there = group.metadata().schema_descr();
            let reader = |column: &TypePtr| {
                let place = there.columns().iter().position(|it| it.name() == column.name());
                place.map(|place| group.get_column_reader(place)).transpose()
            };
            self.columns = self.schema.get_fields().iter().map(reader).collect::<Result<_, _>>()?;
            self.next_row_group += 1;
        }
    }
}

/// Returns the index of the input whose next row sorts first, and the end index of that input's run of rows that can be
/// output before any row of another input.
fn next_range<R: ChunkReader>(
    layout: &Layout,
    runs: &[InputCursor<'_, R>],
) -> Option<(usize, usize)> {
    let compare = |(a, at): (&InputCursor<'_, R>, usize), b: &InputCursor<'_, R>| {
        let mut columns = layout.sorted_by.iter();
        let differs = |column: &usize| {
            Some(a.rows[*column].values.compare(at, &b.rows[*column].values, b.next_row))
                .filter(|it| it.is_ne())
        };
        columns.find_map(differs).unwrap_or(Ordering::Equal)
    };
    let by_next_row = |a: &usize, b: &usize| compare((&runs[*a], runs[*a].next_row), &runs[*b]);
    let first = (0..runs.len()).min_by(by_next_row)?;
    let second = (0..runs.len()).filter(|run| *run != first).min_by(by_next_row);
    let (run, mut end) = (&runs[first], runs[first].next_row + 1);
    while end < row_count(&run.rows)
        && second.is_none_or(|second| compare((run, end), &runs[second]).is_le())
    {
        end += 1;
    }
    Some((first, end))
}

fn row_count(columns: &[Column]) -> usize {
    columns.first().map_or(0, Column::len)
}

fn append_rows(group: &mut Vec<Column>, columns: &[Column], rows: Range<usize>) {
    if group.is_empty() {
        group.extend(columns.iter().map(Column::empty));
    }
    for (to, of) in group.iter_mut().zip(columns) {
        to.values.extend(&of.values, rows.clone());
        to.def_levels.extend(of.def_levels.get(rows.clone()).unwrap_or_default());
    }
}

fn write_row_group<W: Write + Send>(
    to: &mut SerializedFileWriter<W>,
    columns: &mut Vec<Column>,
) -> Result<(), FileError> {
    let mut group = to.next_row_group()?;
    for values in columns.drain(..) {
        let mut column = group.next_column()?.ok_or(FileError::SchemaMismatch)?;
        values.write(column.untyped())?;
        column.close()?;
    }
    group.close()?;
    Ok(())
}

/// The buffered values of one column.
pub(crate) struct Column {
    values: Values,
    /// Parquet definition levels: 1 for a row with a value, 0 for a null. Empty for a required column.
    def_levels: Vec<i16>,
}

/// One value per row, with a placeholder for each null.
enum Values {
    Bool(Vec<bool>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Double(Vec<f64>),
    Text(Vec<ByteArray>),
    Decimal(Vec<FixedLenByteArray>),
}

/// Evaluates an expression on the vector inside any variant of `Values`.
macro_rules! each {
    ($values:expr, $of:ident => $do:expr) => {
        match $values {
            Values::Bool($of) => $do,
            Values::Int32($of) => $do,
            Values::Int64($of) => $do,
            Values::Double($of) => $do,
            Values::Text($of) => $do,
            Values::Decimal($of) => $do,
        }
    };
}

impl Column {
    fn len(&self) -> usize {
        each!(&self.values, values => values.len())
    }

    fn empty(&self) -> Self {
        let values = match &self.values {
            Values::Bool(_) => Values::Bool(Vec::new()),
            Values::Int32(_) => Values::Int32(Vec::new()),
            Values::Int64(_) => Values::Int64(Vec::new()),
            Values::Double(_) => Values::Double(Vec::new()),
            Values::Text(_) => Values::Text(Vec::new()),
            Values::Decimal(_) => Values::Decimal(Vec::new()),
        };
        Self { values, def_levels: Vec::new() }
    }

    /// Returns a column of nulls, for a file that lacks the column.
    fn all_null(kind: PhysicalType, rows: usize) -> Result<Self, FileError> {
        let values = match kind {
            PhysicalType::BOOLEAN => Values::Bool(vec![false; rows]),
            PhysicalType::INT32 => Values::Int32(vec![0; rows]),
            PhysicalType::INT64 => Values::Int64(vec![0; rows]),
            PhysicalType::DOUBLE => Values::Double(vec![0.0; rows]),
            PhysicalType::BYTE_ARRAY => Values::Text(vec![ByteArray::default(); rows]),
            PhysicalType::FIXED_LEN_BYTE_ARRAY => {
                Values::Decimal(vec![FixedLenByteArray::default(); rows])
            }
            _ => return Err(FileError::SchemaMismatch),
        };
        Ok(Self { values, def_levels: vec![0; rows] })
    }

    fn read(column: &mut ColumnReader) -> Result<Self, FileError> {
        let mut def_levels = Vec::new();
        macro_rules! read {
            ($reader:expr, $kind:ident) => {{
                let mut values = Vec::new();
                $reader.read_records(READ_ROWS, Some(&mut def_levels), None, &mut values)?;
                Values::$kind(pad_nulls(values, &def_levels))
            }};
        }
        let values = match column {
            ColumnReader::BoolColumnReader(reader) => read!(reader, Bool),
            ColumnReader::Int32ColumnReader(reader) => read!(reader, Int32),
            ColumnReader::Int64ColumnReader(reader) => read!(reader, Int64),
            ColumnReader::DoubleColumnReader(reader) => read!(reader, Double),
            ColumnReader::ByteArrayColumnReader(reader) => read!(reader, Text),
            ColumnReader::FixedLenByteArrayColumnReader(reader) => read!(reader, Decimal),
            _ => return Err(FileError::SchemaMismatch),
        };
        Ok(Self { values, def_levels })
    }

    fn write(&self, column: &mut ColumnWriter<'_>) -> Result<(), FileError> {
        let filled = (!self.def_levels.is_empty()).then_some(self.def_levels.as_slice());
        macro_rules! write {
            ($values:expr, $to:expr) => {
                $to.write_batch(&strip_nulls($values, filled), filled, None)
            };
        }
        match (&self.values, column) {
            (Values::Bool(of), ColumnWriter::BoolColumnWriter(to)) => write!(of, to),
            (Values::Int32(of), ColumnWriter::Int32ColumnWriter(to)) => write!(of, to),
            (Values::Int64(of), ColumnWriter::Int64ColumnWriter(to)) => write!(of, to),
            (Values::Double(of), ColumnWriter::DoubleColumnWriter(to)) => write!(of, to),
            (Values::Text(of), ColumnWriter::ByteArrayColumnWriter(to)) => write!(of, to),
            (Values::Decimal(of), ColumnWriter::FixedLenByteArrayColumnWriter(to)) => {
                write!(of, to)
            }
            _ => return Err(FileError::SchemaMismatch),
        }?;
        Ok(())
    }

    /// Returns a row's value as a string. The column must have no nulls.
    pub fn text(&self, row: usize) -> Option<&str> {
        let Values::Text(values) = &self.values else { return None };
        std::str::from_utf8(values[row].data()).ok()
    }

    /// Returns a row's value as a decimal, or `None` for a null.
    pub fn decimal(&self, row: usize) -> Option<i128> {
        let Values::Decimal(values) = &self.values else { return None };
        if self.def_levels.get(row) == Some(&0) {
            return None;
        }
        values[row].data().try_into().ok().map(i128::from_be_bytes)
    }

    pub fn long(&self, row: usize) -> Option<i64> {
        let Values::Int64(values) = &self.values else { return None };
        Some(values[row])
    }

    pub fn int(&self, row: usize) -> Option<i32> {
        let Values::Int32(values) = &self.values else { return None };
        Some(values[row])
    }

    pub fn boolean(&self, row: usize) -> Option<bool> {
        let Values::Bool(values) = &self.values else { return None };
        Some(values[row])
    }
}

/// Expands Parquet's non-null values to one value per row, with a placeholder for each null.
fn pad_nulls<T: Clone + Default>(values: Vec<T>, filled: &[i16]) -> Vec<T> {
    if values.len() == filled.len() || filled.is_empty() {
        return values;
    }
    let mut values = values.into_iter();
    let value = |filled: &i16| (*filled > 0).then(|| values.next()).flatten().unwrap_or_default();
    filled.iter().map(value).collect()
}

/// Removes the placeholders that [`pad_nulls`] inserted.
fn strip_nulls<'a, T: Clone>(values: &'a [T], filled: Option<&[i16]>) -> Cow<'a, [T]> {
    let Some(filled) = filled else { return values.into() };
    let there = values.iter().zip(filled).filter(|(_, filled)| **filled > 0);
    there.map(|(value, _)| value.clone()).collect()
}

impl Values {
    fn compare(&self, at: usize, other: &Self, row: usize) -> Ordering {
        match (self, other) {
            (Self::Int32(a), Self::Int32(b)) => a[at].cmp(&b[row]),
            (Self::Int64(a), Self::Int64(b)) => a[at].cmp(&b[row]),
            (Self::Text(a), Self::Text(b)) => a[at].data().cmp(b[row].data()),
            _ => Ordering::Equal, // No table is sorted by a column of another type.
        }
    }

    fn extend(&mut self, other: &Self, rows: Range<usize>) {
        match (self, other) {
            (Self::Bool(to), Self::Bool(of)) => to.extend_from_slice(&of[rows]),
            (Self::Int32(to), Self::Int32(of)) => to.extend_from_slice(&of[rows]),
            (Self::Int64(to), Self::Int64(of)) => to.extend_from_slice(&of[rows]),
            (Self::Double(to), Self::Double(of)) => to.extend_from_slice(&of[rows]),
            // Byte arrays share the buffer of the page that they were read from, and keep it in memory.
            (Self::Text(to), Self::Text(of)) => to.extend_from_slice(&of[rows]),
            (Self::Decimal(to), Self::Decimal(of)) => to.extend_from_slice(&of[rows]),
            _ => {} // The two columns always have the same type, because all files of a table share a schema.
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::candles;
    use crate::series::MinuteSum;
    use crate::trades::tests::trade;
    use crate::trades::{self, TABLE, TableTrade};
    use bytes::Bytes;
    use cryptorun_core::types::position::Hash;
    use parquet::record::RowAccessor as _;
    use parquet::schema::parser::parse_message_type;
    use std::collections::BTreeMap;

    fn merged(files: &[Vec<TableTrade>]) -> (u64, Vec<TableTrade>) {
        let files = files.iter().map(|trades| Bytes::from(trades::write(trades).unwrap()));
        let mut to = Vec::new();
        let rows = merge(TABLE, files.collect(), &mut to, &|| false).unwrap();
        let hash = Hash::of(&to);
        (rows, trades::read(to.into(), hash).unwrap())
    }

    #[test]
    fn merge_keeps_every_row_in_order_across_row_groups() {
        let of =
            |symbol: &str, id: u64| TableTrade { symbol: symbol.parse().unwrap(), ..trade(id) };
        let mut files = vec![Vec::new(); 5];
        // Distribute the ids over the files both in long consecutive runs and one at a time.
        for id in 0..GROUP_ROWS as u64 + 9_000 {
            let file = if id % 7 == 0 { id / 7 % 4 } else { id / 10_000 % 4 };
            files[file as usize].push(of("BTC/USD", id));
        }
        (0..50).for_each(|id| files[id as usize % 3].push(of("ETH/USD", id)));
        let mut all: Vec<TableTrade> = files.iter().flatten().cloned().collect();
        all.sort_by(|a, b| (&a.symbol, a.id).cmp(&(&b.symbol, b.id)));
        let (rows, found) = merged(&files);
        assert_eq!((rows, found.len()), (all.len() as u64, all.len()));
        assert!(found == all, "rows differ or are out of order");
    }

    #[test]
    fn merge_fails_on_wrong_schema_or_cancellation() {
        let file = || Bytes::from(trades::write(&[trade(1)]).unwrap());
        let of_others = merge(candles::TABLE, vec![file()], Vec::new(), &|| false);
        assert!(matches!(of_others, Err(FileError::SchemaMismatch)));
        let long: Vec<TableTrade> = (0..GROUP_ROWS as u64).map(trade).collect();
        let long = Bytes::from(trades::write(&long).unwrap());
        let cancelled = merge(TABLE, vec![long], Vec::new(), &|| true);
        assert!(matches!(cancelled, Err(FileError::Cancelled)));
    }

    #[test]
    fn taker_buy_volume_is_kept_but_never_introduced() {
        let file = |id: u64, taker_buy_volume| {
            let mut candle = MinuteSum::new(&trade(id)).finish(|_| false);
            (candle.open_us, candle.taker_buy_volume) = (id * 60_000_000, taker_buy_volume);
            Bytes::from(candles::write(&[candle]).unwrap())
        };
        for (last, columns) in [(None, 12), (Some(7), 13)] {
            let (files, mut to) = (vec![file(2, last), file(1, None)], Vec::new());
            merge(candles::TABLE, files, &mut to, &|| false).unwrap();
            let (merged, mut found) = (Bytes::from(to), Vec::new());
            let reader = SerializedFileReader::new(merged.clone()).unwrap();
            assert_eq!(reader.metadata().file_metadata().schema_descr().num_columns(), columns);
            candles::scan(vec![merged], |it| found.push(it.taker_buy_volume)).unwrap();
            assert_eq!(found, [None, last]);
        }
    }

    /// Encodes a file as a newer release might: with a `fee` column that older files lack.
    fn with_fees(trades: &[TableTrade], fees: &[Option<i128>]) -> Bytes {
        let own = trades::LAYOUT.parquet_fields();
        let fee = "OPTIONAL FIXED_LEN_BYTE_ARRAY(16) fee (DECIMAL(38,18));";
        let schema = parse_message_type(&format!("message trade {{ {own} {fee} }}"));
        let schema = Arc::new(schema.unwrap());
        let old = SerializedFileReader::new(Bytes::from(trades::write(trades).unwrap())).unwrap();
        let mut run = InputCursor::open(&schema, &old).unwrap().unwrap();
        let def_levels: Vec<i16> = fees.iter().map(|fee| fee.is_some().into()).collect();
        let fees = fees.iter().map(|fee| fee.unwrap_or(0).to_be_bytes().to_vec().into()).collect();
        *run.rows.last_mut().unwrap() = Column { values: Values::Decimal(fees), def_levels };
        let mut to =
            new_writer(Vec::new(), schema.clone(), trades::LAYOUT.increasing_columns).unwrap();
        write_row_group(&mut to, &mut run.rows).unwrap();
        to.into_inner().unwrap().into()
    }

    #[test]
    fn merge_preserves_columns_added_by_newer_releases() {
        let of = |ids: Range<u64>| ids.map(trade).collect::<Vec<_>>();
        let fees: Vec<_> = (10..20).map(|id| (id % 3 > 0).then_some(i128::from(id))).collect();
        let old = || Bytes::from(trades::write(&[of(0..10), of(20..30)].concat()).unwrap());
        for files in
            [vec![old(), with_fees(&of(10..20), &fees)], vec![with_fees(&of(10..20), &fees), old()]]
        {
            let mut to = Vec::new();
            assert_eq!(merge(TABLE, files, &mut to, &|| false).unwrap(), 30);
            let merged = Bytes::from(to);
            // A reader that does not know the new column still reads the others.
            let hash = Hash::of(&merged);
            assert_eq!(trades::read(merged.clone(), hash).unwrap(), of(0..30));
            // The new column survives a second merge.
            let mut to = Vec::new();
            merge(TABLE, vec![merged, old()], &mut to, &|| false).unwrap();
            let file = SerializedFileReader::new(Bytes::from(to)).unwrap();
            let mut found = BTreeMap::new();
            for row in file.get_row_iter(None).unwrap().map(Result::unwrap) {
                let (id, fee) = (row.get_long(2).unwrap(), row.get_decimal(7).ok());
                found.insert(id, fee.map(|fee| fee.data().to_vec()));
            }
            let fee = |id: i64| *fees.get(usize::try_from(id - 10).ok()?)?;
            assert!((0..30).all(|id| found[&id] == fee(id).map(|fee| fee.to_be_bytes().to_vec())));
        }
    }
}
