//! Reads JSON with one object per row: an array of objects, or JSON Lines.

use super::{BLOCK_ROWS, Block, BlockReader, TextBudget};
use crate::import::columns::count_known_names;
use crate::import::files::read_error;
use crate::import::records::LINE_BYTES_MAX;
use crate::import::{ImportError, quoted};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{BufRead, BufReader, Read};

const LAYOUT_HINT: &str = "save one object per row; in pandas: reset_index().to_json(FILE, orient='records', double_precision=15)";

/// The members of an object that are not nested.
type JsonRow = BTreeMap<String, String>;

pub struct JsonBlocks<'a> {
    from: BufReader<Box<dyn Read + 'a>>,
    is_in_array: bool,
    rows_read: u64,
    /// The keys of the first rows, sorted.
    names: Vec<String>,
    /// The first rows, until they are returned.
    pending: VecDeque<JsonRow>,
}

impl<'a> JsonBlocks<'a> {
    pub fn open(from: Box<dyn Read + 'a>) -> Result<Self, ImportError> {
        let (is_in_array, rows_read, names, pending) = Default::default();
        let mut json = Self { from: BufReader::new(from), is_in_array, rows_read, names, pending };
        let mut budget = TextBudget::default();
        while json.pending.len() < BLOCK_ROWS
            && let Some(row) = json.read_row(&mut budget)?
        {
            json.pending.push_back(row);
        }
        let names: BTreeSet<&String> = json.pending.iter().flat_map(JsonRow::keys).collect();
        json.names = names.into_iter().cloned().collect();
        Ok(json)
    }

    fn read_row(&mut self, budget: &mut TextBudget) -> Result<Option<JsonRow>, ImportError> {
        if !self.skip_to_row()? {
            return Ok(None);
        }
        self.rows_read += 1;
        let number = self.rows_read;
        let invalid = |error: serde_json::Error| {
            ImportError::for_whole_file(format!(
                "row {number} is not a valid JSON object: {:.200}",
                error.to_string()
            ))
        };
        // The parser consumes nothing after an object's closing brace.
        let mut limited = self.from.by_ref().take(LINE_BYTES_MAX as u64);
        let parsed =
            Deserialize::deserialize(&mut serde_json::Deserializer::from_reader(&mut limited));
        let members: BTreeMap<String, Box<RawValue>> = match parsed {
            Err(_) if limited.limit() == 0 => {
                let reason =
                    format!("JSON object {number} is too large for one row: more than 1 MiB");
                return Err(ImportError::for_whole_file(reason).hint(LAYOUT_HINT));
            }
            parsed => parsed.map_err(invalid)?,
        };
        let (member_count, mut row) = (members.len(), JsonRow::new());
        for (key, value) in members {
            let cell = match value.get().as_bytes() {
                [b'{' | b'[', ..] => continue,
                [b'"', ..] => serde_json::from_str(value.get()).map_err(invalid)?,
                b"null" => String::new(),
                // A capital E would mark a number as rounded by a spreadsheet.
                _ => value.get().to_ascii_lowercase(),
            };
            row.insert(budget.admit(&key, key.clone())?, budget.admit(&key, cell)?);
        }
        if number == 1 && row.len() < member_count && !self.skip_to_row()? && !is_complete(&row) {
            let reason = "its rows are nested in one JSON object, as in pandas' orients columns, index, split and table";
            return Err(ImportError::for_whole_file(reason).hint(LAYOUT_HINT));
        }
        Ok(Some(row))
    }

    /// Skips the punctuation between rows. Returns false at the end of the file.
    fn skip_to_row(&mut self) -> Result<bool, ImportError> {
        loop {
            match (self.from.fill_buf().map_err(read_error)?.first(), self.is_in_array) {
                (None, false) => return Ok(false),
                (None, true) => return Err(ImportError::for_whole_file("the JSON is incomplete")),
                (Some(b'['), false) | (Some(b']'), true) => self.is_in_array = !self.is_in_array,
                (Some(b',' | b' ' | b'\t' | b'\r' | b'\n'), _) => {}
                (Some(_), _) => return Ok(true),
            }
            self.from.consume(1);
        }
    }

    /// Refuses a key such as `symbol` that the first rows lack, because ignoring it could change the row's meaning.
    fn check_new_keys(&self, row: &JsonRow) -> Result<(), ImportError> {
        let mut new_keys = row.keys().filter(|key| self.names.binary_search(key).is_err());
        let Some(key) = new_keys.find(|key| count_known_names(std::slice::from_ref(key)) > 0)
        else {
            return Ok(());
        };
        let reason = format!(
            "row {} has the key {}, which the first rows lack",
            self.rows_read,
            quoted(key)
        );
        Err(ImportError::for_whole_file(reason).hint("split the file before that row"))
    }
}

impl BlockReader for JsonBlocks<'_> {
    fn column_names(&self) -> Vec<String> {
        self.names.clone()
    }

    fn read_block(
        &mut self,
        columns: &[usize],
        budget: &mut TextBudget,
    ) -> Result<Block, ImportError> {
        let mut block = vec![Vec::new(); columns.len()];
        for _ in 0..BLOCK_ROWS {
            let row = match self.pending.pop_front() {
                None => self.read_row(&mut TextBudget::default())?,
                first => first,
            };
            let Some(row) = row else { break };
            self.check_new_keys(&row)?;
            for (cells, name) in block.iter_mut().zip(columns.iter().map(|it| &self.names[*it])) {
                cells.push(budget.admit(name, row.get(name).cloned().unwrap_or_default())?);
            }
        }
        Ok(block)
    }
}

/// Returns whether an object has enough known keys for a time, a price and a quantity.
fn is_complete(row: &JsonRow) -> bool {
    count_known_names(&Vec::from_iter(row.keys().cloned())) >= 3
}
