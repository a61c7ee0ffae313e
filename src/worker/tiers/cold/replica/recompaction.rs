//! Rebuilds a compacted file that no region has from its inputs, which are kept for time travel.

use super::{ReplicaError, TableReplica};
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::versions::VersionStore;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_core::types::time::WallTime;

impl TableReplica {
    /// Rebuilds as many of the `missing` files as possible, and returns the others.
    pub(super) async fn compact_again(&self, table: &str, missing: Vec<DataFile>) -> Vec<DataFile> {
        let mut rebuilt = Vec::new();
        for (file, inputs) in self.compaction_inputs(table, &missing).await.unwrap_or_default() {
            // The same release writes the same bytes for the same inputs. Other bytes get another name, and are cleaned up.
            let merge = move |folder: &Folder, table: &str| {
                let are_here = folder.find_missing_files(table, inputs.clone())?.is_empty();
                Ok(are_here.then(|| folder.merge(table, &inputs, &|| false).ok()).flatten())
            };
            let merged = self.cold.run_on_table_files(table, merge).await.ok().flatten();
            rebuilt.extend(merged.map(|it| it.hash).filter(|hash| *hash == file.hash));
        }
        missing.into_iter().filter(|file| !rebuilt.contains(&file.hash)).collect()
    }

    /// Returns those of the `files` that a compaction wrote, oldest first, each with its inputs.
    async fn compaction_inputs(
        &self,
        table: &str,
        files: &[DataFile],
    ) -> Result<Vec<(DataFile, Vec<DataFile>)>, ReplicaError> {
        if files.is_empty() {
            return Ok(Vec::new());
        }
        let files = files.to_vec();
        let find = move |store: &VersionStore, table: &str| {
            let mut compacted = store.files(table, WallTime::default())?;
            compacted.retain(|it| it.is_compacted && files.contains(&it.file));
            compacted.sort_by_key(|it| it.since);
            let (count, mut found) = (store.version_count(table)?, Vec::new());
            for kept in compacted {
                let Some(entry) = store.last_at(table, count, kept.since)? else { continue };
                // A version lists the inputs of each of its files in turn.
                let mut inputs = entry.version.replaced.iter();
                for file in entry.version.files.iter().filter(|_| !entry.version.note.corrects()) {
                    let (mut own, mut rows) = (Vec::new(), 0);
                    while rows < file.rows
                        && let Some(input) = inputs.next()
                    {
                        rows += input.rows;
                        own.push(input.clone());
                    }
                    if *file == kept.file && rows == file.rows {
                        found.push((file.clone(), own));
                    }
                }
            }
            Ok(found)
        };
        Ok(self.cold.query_table(table, find).await?)
    }
}
