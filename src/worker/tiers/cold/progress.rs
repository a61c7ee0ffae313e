//! Tracks the files and bytes still to be copied for each table, so that users can see a long copy's progress.

use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// The number of requested files that have not arrived yet, and their remaining bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PendingFiles {
    pub files: u64,
    pub bytes: u64,
}

#[derive(Default)]
pub struct CopyProgress(Mutex<BTreeMap<String, PendingFiles>>);

impl CopyProgress {
    pub fn pending(&self, table: &str) -> PendingFiles {
        lock(&self.0).get(table).copied().unwrap_or_default()
    }

    /// Starts tracking a transfer. Its files count as pending until the returned guard is dropped.
    pub fn begin(&self) -> CopyGuard<'_> {
        CopyGuard { progress: self, remaining_by_table: BTreeMap::new() }
    }
}

/// One transfer's share of [`CopyProgress`], which is subtracted on drop.
pub struct CopyGuard<'a> {
    progress: &'a CopyProgress,
    remaining_by_table: BTreeMap<String, PendingFiles>,
}

impl CopyGuard<'_> {
    pub fn add_file(&mut self, table: &str, bytes: u64) {
        self.update(table, |it| {
            it.files += 1;
            it.bytes += bytes;
        });
    }

    pub fn record_bytes(&mut self, table: &str, bytes: u64) {
        self.update(table, |it| it.bytes = it.bytes.saturating_sub(bytes));
    }

    /// Marks one file as finished, whether or not its transfer succeeded.
    pub fn finish_file(&mut self, table: &str) {
        self.update(table, |it| it.files = it.files.saturating_sub(1));
    }

    fn update(&mut self, table: &str, change: impl Fn(&mut PendingFiles)) {
        change(self.remaining_by_table.entry(table.to_owned()).or_default());
        change(lock(&self.progress.0).entry(table.to_owned()).or_default());
    }
}

impl Drop for CopyGuard<'_> {
    fn drop(&mut self) {
        let mut all = lock(&self.progress.0);
        for (table, left) in &self.remaining_by_table {
            if let Some(of) = all.get_mut(table) {
                of.files = of.files.saturating_sub(left.files);
                of.bytes = of.bytes.saturating_sub(left.bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_transfer_leaves_no_pending_files() {
        let progress = CopyProgress::default();
        let mut first = progress.begin();
        let mut second = progress.begin();
        for copying in [&mut first, &mut second] {
            copying.add_file("trades", 100);
            copying.add_file("trades", 50);
        }
        first.record_bytes("trades", 100);
        first.finish_file("trades");
        assert_eq!(progress.pending("trades"), PendingFiles { files: 3, bytes: 200 });
        drop(second);
        assert_eq!(progress.pending("trades"), PendingFiles { files: 1, bytes: 50 });
        drop(first);
        assert_eq!(progress.pending("trades"), PendingFiles::default());
    }
}
