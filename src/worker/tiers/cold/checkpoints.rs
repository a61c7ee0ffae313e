//! Delta checkpoints of this region's tables, which spare readers from replaying the log from the first version.
//!
//! Each region generates checkpoints from its own store and never copies them, so damage cannot spread. The checkpoint
//! file is written before `_last_checkpoint`, which points to it. Some older checkpoints are retained for time-travel
//! reads. All calls block.

use crate::tiers::cold::folder::{Folder, entry_name, log_name, parse_version_number};
use crate::tiers::cold::{CHECKPOINT_INTERVAL, RETAINED_CHECKPOINT_INTERVAL};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

const POINTER_FILE: &str = "_last_checkpoint";
const CHECKPOINT_SUFFIX: &str = ".checkpoint.parquet";

/// Returns the version of the latest checkpoint that a table with `count` versions should have.
pub fn latest_checkpoint_version(count: u64) -> Option<u64> {
    let last = count.checked_sub(1)?;
    Some(last - last % CHECKPOINT_INTERVAL).filter(|last| *last > 0)
}

/// Returns the checkpoint versions that a table should have if its log covers versions `first..count`.
pub fn required_checkpoint_versions(first: u64, count: u64) -> BTreeSet<u64> {
    let kept = first.next_multiple_of(RETAINED_CHECKPOINT_INTERVAL)..count;
    let kept = kept.step_by(usize::try_from(RETAINED_CHECKPOINT_INTERVAL).unwrap_or(usize::MAX));
    kept.filter(|number| *number > 0).chain(latest_checkpoint_version(count)).collect()
}

/// The files in a table's Delta log that readers interpret.
#[derive(Clone, Debug, Default)]
pub struct LogListing {
    table: String,
    /// Entry lengths in bytes, by version.
    pub entries: BTreeMap<u64, u64>,
    pub checkpoints: BTreeSet<u64>,
    has_pointer: bool,
    /// The names of the log entries and checkpoints that do not follow cryptorun's naming, and so were written by
    /// something else.
    foreign_names: Vec<String>,
}

impl LogListing {
    /// Returns the names that do not belong in the log of a table with `count` versions.
    pub fn unexpected_names(&self, count: u64) -> impl Iterator<Item = String> {
        let entries =
            self.entries.range(count..).map(|(number, _)| entry_name(&self.table, *number));
        let checkpoints =
            self.checkpoints.range(count..).map(|it| checkpoint_name(&self.table, *it));
        let pointer = (self.has_pointer && latest_checkpoint_version(count).is_none())
            .then(|| pointer_name(&self.table));
        pointer
            .into_iter()
            .chain(checkpoints)
            .chain(entries)
            .chain(self.foreign_names.iter().cloned())
    }
}

impl Folder {
    pub fn list_log(&self, table: &str) -> io::Result<LogListing> {
        let mut log = LogListing { table: table.to_owned(), ..LogListing::default() };
        for found in self.storage.list(&log_name(table))? {
            let file = found.name.rsplit('/').next().unwrap_or_default();
            let is_read = file.starts_with(|it: char| it.is_ascii_digit())
                && (file.ends_with(".json") || file.contains(".checkpoint."));
            let entry = parse_version_number(file, ".json");
            match (entry, parse_version_number(file, CHECKPOINT_SUFFIX)) {
                (Some(number), _) if found.name == entry_name(table, number) => {
                    log.entries.insert(number, found.bytes);
                }
                (_, Some(number))
                    if latest_checkpoint_version(number.saturating_add(1)) == Some(number)
                        && found.name == checkpoint_name(table, number) =>
                {
                    log.checkpoints.insert(number);
                }
                _ if is_read => log.foreign_names.push(found.name),
                _ => log.has_pointer |= file == POINTER_FILE,
            }
        }
        Ok(log)
    }

    pub fn checkpoint(&self, table: &str, number: u64) -> io::Result<Option<Vec<u8>>> {
        self.read_if_exists(&checkpoint_name(table, number))
    }

    pub fn read_checkpoint_pointer(&self, table: &str) -> io::Result<Option<Vec<u8>>> {
        self.read_if_exists(&pointer_name(table))
    }

    /// Returns whether `_last_checkpoint` points to this version's checkpoint, and the checkpoint's hash matches.
    #[cfg(test)]
    pub fn has_checkpoint(&self, table: &str, number: u64) -> bool {
        use cryptorun_archive::delta::checkpoint::parse_pointer;
        use cryptorun_core::types::position::Hash;
        let named = self.read_checkpoint_pointer(table).unwrap().and_then(|it| parse_pointer(&it));
        let found = self.checkpoint(table, number).unwrap();
        named.is_some() && named == found.map(|it| (number, Hash::of(&it)))
    }

    /// Writes the checkpoint of a version.
    pub fn put_checkpoint(&self, table: &str, number: u64, bytes: &[u8]) -> io::Result<()> {
        let name = checkpoint_name(table, number);
        let staged = self.staging_dir.join(format!("{table}.{number}{CHECKPOINT_SUFFIX}"));
        self.write_staged(&staged, bytes)?;
        self.storage.replace(&staged, &name)
    }

    /// Points `_last_checkpoint` to version `number`. Deletes the checkpoint two intervals earlier, unless it is
    /// retained long-term.
    pub fn put_checkpoint_pointer(
        &self,
        table: &str,
        number: u64,
        pointer: &[u8],
    ) -> io::Result<()> {
        let staged = self.staging_dir.join(format!("{table}{POINTER_FILE}"));
        self.write_staged(&staged, pointer)?;
        self.storage.replace(&staged, &pointer_name(table))?;
        let old = number.checked_sub(2 * CHECKPOINT_INTERVAL);
        let old = old.filter(|old| !old.is_multiple_of(RETAINED_CHECKPOINT_INTERVAL));
        old.map_or(Ok(()), |old| self.storage.remove(&checkpoint_name(table, old)))
    }

    /// Deletes a version's checkpoint, if there is one, together with `_last_checkpoint`.
    pub(super) fn drop_checkpoint(&self, table: &str, number: u64) -> io::Result<()> {
        let name = checkpoint_name(table, number);
        if self.storage.len(&name)?.is_none() {
            return Ok(());
        }
        self.storage.remove(&pointer_name(table))?;
        self.storage.remove(&name)
    }

    /// Deletes the log entries and checkpoints before version `first`, whose checkpoint must exist. Returns their
    /// count.
    pub fn prune_log(&self, table: &str, first: u64) -> io::Result<usize> {
        let mut removed = 0;
        for found in self.storage.list(&log_name(table))? {
            let number = parse_version_number(&found.name, ".json")
                .or_else(|| parse_version_number(&found.name, CHECKPOINT_SUFFIX));
            if number.is_some_and(|number| number < first) {
                self.storage.remove(&found.name)?;
                removed += 1;
            }
        }
        Ok(removed)
    }
}

pub(super) fn checkpoint_name(table: &str, number: u64) -> String {
    format!("{}/{number:020}{CHECKPOINT_SUFFIX}", log_name(table))
}

pub(super) fn pointer_name(table: &str) -> String {
    format!("{}/{POINTER_FILE}", log_name(table))
}
