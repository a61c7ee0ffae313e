//! Builds the text columns of a batch of rows.

use super::FileError;
use arrow_array::{ArrayRef, DictionaryArray, Int32Array, StringArray};
use std::collections::HashMap;
use std::sync::Arc;

/// Builds a dictionary column. Unlike Arrow's builder, it hashes a text only if it differs from the row before.
#[derive(Default)]
pub(crate) struct TextBuilder<'a> {
    keys: Vec<i32>,
    texts: Vec<&'a str>,
    keys_by_text: HashMap<&'a str, i32>,
}

impl<'a> TextBuilder<'a> {
    pub fn push(&mut self, text: &'a str, rows: usize) {
        let repeated = self.keys.last().copied().filter(|key| {
            let last = self.texts[*key as usize];
            last.len() == text.len()
                && (last.is_empty() || std::ptr::eq(last, text) || last == text)
        });
        let key = repeated.unwrap_or_else(|| {
            *self.keys_by_text.entry(text).or_insert_with(|| {
                self.texts.push(text);
                self.texts.len() as i32 - 1
            })
        });
        self.keys.extend(std::iter::repeat_n(key, rows));
    }

    pub fn finish(self) -> Result<ArrayRef, FileError> {
        let texts = Arc::new(StringArray::from(self.texts));
        Ok(Arc::new(DictionaryArray::try_new(Int32Array::from(self.keys), texts)?))
    }
}
