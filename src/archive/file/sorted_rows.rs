//! Reads several sorted files as one sequence of rows, by a k-way merge.

use crate::file::row_batch::dictionary_of;
use crate::file::{self, FileError, Layout};
use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{ArrayRef, RecordBatch, StringArray, new_null_array};
use arrow_buffer::ScalarBuffer;
use arrow_schema::{FieldRef, SchemaRef};
use arrow_select::interleave::interleave_record_batch;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
};
use parquet::file::reader::ChunkReader;
use parquet::schema::types::{SchemaDescriptor, Type, TypePtr};
use std::cmp::Ordering;
use std::sync::Arc;

/// The number of rows of each input file that are in memory.
const READ_ROWS: usize = 1_024;
/// The number of rows from which on a batch of merged rows is complete.
const MERGED_ROWS: usize = 8_192;

/// The rows of several files, in the table's sort order.
pub(crate) struct SortedRows<R> {
    pub stored_schema: TypePtr,
    /// The inputs that have rows left.
    inputs: Vec<InputCursor<R>>,
}

impl<R: ChunkReader + Clone + 'static> SortedRows<R> {
    pub fn open(layout: &'static Layout, files: Vec<R>) -> Result<Self, FileError> {
        let footers: Vec<_> = files.iter().map(file::read_metadata).collect::<Result<_, _>>()?;
        let stored_schema = union_schema(layout, &footers)?;
        let schema = file::arrow_schema(&SchemaDescriptor::new(Arc::clone(&stored_schema)))?;
        let mut inputs = Vec::new();
        for (file, metadata) in files.into_iter().zip(footers) {
            inputs.extend(InputCursor::open(file, metadata, &schema, layout)?);
        }
        Ok(Self { stored_schema, inputs })
    }

    pub fn next_rows(&mut self) -> Result<Option<RecordBatch>, FileError> {
        let (mut batches, mut picked) = (Vec::new(), Vec::new());
        self.inputs.iter_mut().for_each(|input| input.picked_as = None);
        while picked.len() < MERGED_ROWS
            && let Some((first, end)) = self.next_range()
        {
            let input = &mut self.inputs[first];
            let batch = *input.picked_as.get_or_insert_with(|| {
                batches.push(input.rows.clone());
                batches.len() - 1
            });
            picked.extend((input.next_row..end).map(|row| (batch, row)));
            input.next_row = end;
            if end == input.rows.num_rows() && !input.read_batch()? {
                self.inputs.swap_remove(first);
            }
        }
        let batches: Vec<&RecordBatch> = batches.iter().collect();
        Ok((!picked.is_empty()).then(|| interleave_record_batch(&batches, &picked)).transpose()?)
    }

    /// Returns the input whose next row sorts first, and the end of its rows that precede those of all other inputs.
    fn next_range(&self) -> Option<(usize, usize)> {
        let inputs = &self.inputs;
        let by_next_row =
            |a: &usize, b: &usize| inputs[*a].compare(inputs[*a].next_row, &inputs[*b]);
        let first = (0..inputs.len()).min_by(by_next_row)?;
        let second = (0..inputs.len()).filter(|it| *it != first).min_by(by_next_row);
        let (input, mut end) = (&inputs[first], inputs[first].rows.num_rows());
        let is_later =
            |row: usize| second.is_some_and(|it| input.compare(row, &inputs[it]).is_gt());
        if is_later(end - 1) {
            end = (input.next_row + 1..end).find(|row| is_later(*row)).unwrap_or(end);
        }
        Some((first, end))
    }
}

/// Returns the table's columns, followed by the optional columns that only some files have.
///
/// Optional columns at the end that no file has are left out.
fn union_schema(layout: &Layout, files: &[ArrowReaderMetadata]) -> Result<TypePtr, FileError> {
    let own = layout.schema()?;
    let mut columns = own.get_fields().to_vec();
    let stored = || files.iter().map(|it| it.parquet_schema().root_schema().get_fields());
    for found in stored() {
        for column in found {
            match columns.iter().find(|known| known.name() == column.name()) {
                Some(known) if known == column => {}
                None if column.is_primitive() && column.is_optional() => {
                    columns.push(column.clone())
                }
                _ => return Err(FileError::SchemaMismatch),
            }
        }
        if !own.get_fields().iter().all(|column| column.is_optional() || found.contains(column)) {
            return Err(FileError::SchemaMismatch);
        }
    }
    while columns.pop_if(|it| it.is_optional() && !stored().any(|all| all.contains(it))).is_some() {
    }
    Ok(Arc::new(Type::group_type_builder(own.name()).with_fields(columns).build()?))
}

/// The read position in one input file.
struct InputCursor<R> {
    file: R,
    metadata: ArrowReaderMetadata,
    sorted_by: &'static [usize],
    /// Opened when the first batch has been consumed. A reader holds a page of every column, and most large inputs wait
    /// long for their turn.
    reader: Option<ParquetRecordBatchReader>,
    /// The buffered rows, with the columns of the output.
    rows: RecordBatch,
    sort_keys: Vec<SortKey>,
    next_row: usize,
    /// The index of `rows` among the batches from which the next merged rows are picked.
    picked_as: Option<usize>,
}

impl<R: ChunkReader + Clone + 'static> InputCursor<R> {
    /// Reads the first rows of a file. Returns `None` if it is empty.
    fn open(
        file: R,
        metadata: ArrowReaderMetadata,
        schema: &SchemaRef,
        &Layout { sorted_by, .. }: &Layout,
    ) -> Result<Option<Self>, FileError> {
        let rows = RecordBatch::new_empty(Arc::clone(schema));
        let (reader, sort_keys, next_row, picked_as) = Default::default();
        let mut input =
            Self { file, metadata, sorted_by, reader, rows, sort_keys, next_row, picked_as };
        let first = input.open_reader(0)?.next().transpose()?;
        Ok(input.buffer(first)?.then_some(input))
    }

    /// Reads the next batch of rows. Returns false at the end of the file.
    fn read_batch(&mut self) -> Result<bool, FileError> {
        let row_count = self.metadata.metadata().file_metadata().num_rows();
        if self.reader.is_none() && row_count > self.rows.num_rows() as i64 {
            self.reader = Some(self.open_reader(self.rows.num_rows())?);
        }
        let next = self.reader.as_mut().and_then(Iterator::next).transpose()?;
        self.buffer(next)
    }

    fn open_reader(&self, offset: usize) -> Result<ParquetRecordBatchReader, FileError> {
        let (file, metadata) = (self.file.clone(), self.metadata.clone());
        let reader = ParquetRecordBatchReaderBuilder::new_with_metadata(file, metadata);
        Ok(reader.with_batch_size(READ_ROWS).with_offset(offset).build()?)
    }

    fn buffer(&mut self, rows: Option<RecordBatch>) -> Result<bool, FileError> {
        let Some(rows) = rows else { return Ok(false) };
        let column = |field: &FieldRef| match rows.column_by_name(field.name()) {
            Some(stored) => Arc::clone(stored),
            None => new_null_array(field.data_type(), rows.num_rows()),
        };
        let schema = self.rows.schema();
        self.rows = RecordBatch::try_new(
            Arc::clone(&schema),
            schema.fields().iter().map(column).collect(),
        )?;
        let sort_keys = self.sorted_by.iter().map(|index| SortKey::of(self.rows.column(*index)));
        self.sort_keys = sort_keys.collect::<Option<_>>().ok_or(FileError::SchemaMismatch)?;
        (self.next_row, self.picked_as) = (0, None);
        Ok(true)
    }

    /// Compares one of the buffered rows with the next row of `other`.
    fn compare(&self, row: usize, other: &Self) -> Ordering {
        let keys = self.sort_keys.iter().zip(&other.sort_keys);
        let mut orders = keys.map(|(own, of_other)| own.compare(row, of_other, other.next_row));
        orders.find(|it| it.is_ne()).unwrap_or(Ordering::Equal)
    }
}

/// A column that rows are sorted by.
enum SortKey {
    Text { keys: Vec<i32>, texts: StringArray },
    Number(ScalarBuffer<i64>),
}

impl SortKey {
    fn of(column: &ArrayRef) -> Option<Self> {
        if let Some((keys, texts)) = dictionary_of(column) {
            return Some(Self::Text { keys: keys.to_vec(), texts: texts.clone() });
        }
        let longs = column.as_primitive_opt::<Int64Type>().map(|it| it.values().clone());
        let times =
            || Some(column.as_primitive_opt::<TimestampMicrosecondType>()?.values().clone());
        let ints = || {
            Some(
                column
                    .as_primitive_opt::<Int32Type>()?
                    .values()
                    .iter()
                    .map(|it| i64::from(*it))
                    .collect(),
            )
        };
        longs.or_else(times).or_else(ints).map(Self::Number)
    }

    fn compare(&self, row: usize, other: &Self, other_row: usize) -> Ordering {
        match (self, other) {
            (Self::Number(own), Self::Number(other)) => own[row].cmp(&other[other_row]),
            (Self::Text { keys, texts }, Self::Text { keys: other_keys, texts: other_texts }) => {
                texts
                    .value(keys[row] as usize)
                    .cmp(other_texts.value(other_keys[other_row] as usize))
            }
            _ => Ordering::Equal, // All inputs have the same schema.
        }
    }
}
