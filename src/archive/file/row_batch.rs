//! Typed access to rows of a table that are held as Arrow columns.

use crate::file::FileError;
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Int32Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, RecordBatch, StringArray};
use arrow_buffer::BooleanBuffer;
use cryptorun_core::types::symbol::Symbol;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Index;
use std::sync::{Mutex, PoisonError};

/// Rows of one table. Text columns are dictionaries, and columns are found by name.
pub struct RowBatch(pub(crate) RecordBatch);

/// A text column whose distinct texts have been parsed. Indexing it with a row gives that row's value.
pub(crate) struct Labels<'a, T> {
    pub keys: &'a [i32],
    values: Vec<T>,
}

impl<T> Index<usize> for Labels<'_, T> {
    type Output = T;

    fn index(&self, row: usize) -> &T {
        &self.values[self.keys[row] as usize]
    }
}

impl RowBatch {
    pub(crate) fn len(&self) -> usize {
        self.0.num_rows()
    }

    pub(crate) fn venues(&self) -> Result<Labels<'_, Cow<'static, str>>, FileError> {
        self.labels("venue", |name| Some(venue_name(name)))
    }

    pub(crate) fn symbols(&self) -> Result<Labels<'_, Symbol>, FileError> {
        self.labels("symbol", |name| Symbol::parse_exact(name).ok())
    }

    /// Returns the column `time`, in microseconds since 1970.
    pub(crate) fn times(&self) -> Result<&[i64], FileError> {
        self.values::<TimestampMicrosecondType>("time")
    }

    pub(crate) fn longs(&self, name: &str) -> Result<&[i64], FileError> {
        self.values::<Int64Type>(name)
    }

    pub(crate) fn decimals(&self, name: &str) -> Result<&[i128], FileError> {
        self.values::<Decimal128Type>(name)
    }

    pub(crate) fn values<T: ArrowPrimitiveType>(
        &self,
        name: &str,
    ) -> Result<&[T::Native], FileError> {
        let column = self.required(name)?.as_primitive_opt::<T>();
        Ok(column.ok_or(FileError::SchemaMismatch)?.values())
    }

    /// Returns a column that may have nulls. All values are null if the file lacks the column.
    pub(crate) fn optional<T: ArrowPrimitiveType>(
        &self,
        name: &str,
    ) -> Result<Vec<Option<T::Native>>, FileError> {
        let Some(column) = self.0.column_by_name(name) else { return Ok(vec![None; self.len()]) };
        Ok(column.as_primitive_opt::<T>().ok_or(FileError::SchemaMismatch)?.iter().collect())
    }

    pub(crate) fn flags(&self, name: &str) -> Result<&BooleanBuffer, FileError> {
        Ok(self.required(name)?.as_boolean_opt().ok_or(FileError::SchemaMismatch)?.values())
    }

    /// Parses each distinct text of a column once.
    pub(crate) fn labels<T>(
        &self,
        column: &'static str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Labels<'_, T>, FileError> {
        let (keys, texts) =
            dictionary_of(self.required(column)?).ok_or(FileError::SchemaMismatch)?;
        let values = texts.iter().map(|text| parse(text?)).collect::<Option<_>>();
        Ok(Labels { keys, values: values.ok_or(FileError::Malformed { column })? })
    }

    pub(crate) fn required(&self, name: &str) -> Result<&ArrayRef, FileError> {
        self.0
            .column_by_name(name)
            .filter(|it| it.null_count() == 0)
            .ok_or(FileError::SchemaMismatch)
    }
}

/// Returns each row's key and the texts of a text column, or `None` for a column of another type.
pub(crate) fn dictionary_of(column: &ArrayRef) -> Option<(&[i32], &StringArray)> {
    let dictionary = column.as_dictionary_opt::<Int32Type>()?;
    Some((dictionary.keys().values(), dictionary.values().as_string_opt()?))
}

/// Interns a venue's name, so that it can be cloned without an allocation.
pub fn venue_name(name: &str) -> Cow<'static, str> {
    /// Limits the number of interned names, because they are never freed.
    const INTERNED_NAMES_MAX: usize = 1_024;
    static INTERNED_NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut shared = INTERNED_NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    if !shared.contains(name) && shared.len() < INTERNED_NAMES_MAX {
        shared.insert(name.to_owned().leak());
    }
    shared.get(name).map_or_else(|| name.to_owned().into(), |name| Cow::Borrowed(*name))
}
