//! Reads an Arrow IPC stream or file. Feather is another name of the file format.

use super::arrow_cells::{formatter, is_flat};
use super::arrow_messages::{ArrowMessages, arrow_error, check_size, incomplete};
use super::{BLOCK_ROWS, Block, BlockReader, TextBudget};
use crate::import::ImportError;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_ipc::reader::{read_dictionary, read_record_batch};
use arrow_schema::SchemaRef;
use std::collections::HashMap;
use std::fs::File;
use std::sync::Arc;

pub struct ArrowBlocks {
    messages: ArrowMessages,
    schema: SchemaRef,
    /// The indexes of the fields that are decoded.
    flat_columns: Vec<usize>,
    dictionaries: HashMap<i64, ArrayRef>,
    /// The unpacked size of each dictionary.
    dictionary_bytes: HashMap<i64, u64>,
    /// The rows of the current batch that have not been returned.
    pending: Option<RecordBatch>,
}

impl ArrowBlocks {
    pub fn open(file: File) -> Result<Self, ImportError> {
        let (messages, schema) = ArrowMessages::open(file)?;
        let fields = 0..schema.fields().len();
        let flat_columns = fields.filter(|it| is_flat(schema.field(*it).data_type())).collect();
        let (dictionaries, dictionary_bytes, pending) = Default::default();
        Ok(Self {
            messages,
            schema: schema.into(),
            flat_columns,
            dictionaries,
            dictionary_bytes,
            pending,
        })
    }

    /// Returns the next batch that has rows.
    fn next_batch(&mut self) -> Result<Option<RecordBatch>, ImportError> {
        while let Some(message) = self.messages.next()? {
            let (metadata, body) = (message.metadata()?, &message.body);
            let (dictionary, version) = (metadata.header_as_dictionary_batch(), metadata.version());
            let batch = dictionary.map_or(metadata.header_as_record_batch(), |it| it.data());
            let batch = batch.ok_or_else(incomplete)?;
            let bytes = unpacked_bytes(batch, body).ok_or_else(incomplete)?;
            check_size(bytes.saturating_add(self.dictionary_bytes.values().sum()))?;
            if let Some(dictionary) = dictionary {
                let total = self.dictionary_bytes.entry(dictionary.id()).or_default();
                *total = if dictionary.isDelta() { *total + bytes } else { bytes };
                read_dictionary(body, dictionary, &self.schema, &mut self.dictionaries, &version)
                    .map_err(arrow_error)?;
                continue;
            }
            let (schema, columns) = (Arc::clone(&self.schema), Some(&self.flat_columns[..]));
            let rows =
                read_record_batch(body, batch, schema, &self.dictionaries, columns, &version)
                    .map_err(arrow_error)?;
            if rows.num_rows() > 0 {
                return Ok(Some(rows));
            }
        }
        Ok(None)
    }
}

impl BlockReader for ArrowBlocks {
    fn column_names(&self) -> Vec<String> {
        self.flat_columns.iter().map(|it| self.schema.field(*it).name().clone()).collect()
    }

    fn read_block(
        &mut self,
        columns: &[usize],
        budget: &mut TextBudget,
    ) -> Result<Block, ImportError> {
        if self.pending.is_none() {
            self.pending = self.next_batch()?;
        }
        let Some(batch) = self.pending.take() else { return Ok(Block::new()) };
        let rows = batch.num_rows().min(BLOCK_ROWS);
        self.pending =
            (rows < batch.num_rows()).then(|| batch.slice(rows, batch.num_rows() - rows));
        let read_column = |column: &usize| {
            let cells = batch.column(*column).slice(0, rows);
            let (name, format) = (batch.schema_ref().field(*column).name(), formatter(&cells));
            (0..rows).map(|row| budget.admit(name, format(row))).collect()
        };
        columns.iter().map(read_column).collect()
    }
}

/// Returns the size of a batch after decompression, or `None` if its metadata is invalid.
fn unpacked_bytes(batch: arrow_ipc::RecordBatch<'_>, body: &[u8]) -> Option<u64> {
    // Each row counts as a byte, because a column of nulls has no buffer that would limit its length.
    let rows = u64::try_from(batch.length()).ok()?;
    batch.buffers()?.iter().try_fold(rows, |sum, buffer| {
        let (start, length) = (usize::try_from(buffer.offset()), usize::try_from(buffer.length()));
        let stored = body.get(start.ok()?..)?.get(..length.ok()?)?;
        // A compressed buffer begins with its size, or with -1 if compression did not shrink it.
        let prefix = stored.first_chunk().filter(|_| batch.compression().is_some());
        let stated = prefix.and_then(|it| u64::try_from(i64::from_le_bytes(*it)).ok());
        sum.checked_add(stated.unwrap_or(stored.len() as u64))
    })
}
