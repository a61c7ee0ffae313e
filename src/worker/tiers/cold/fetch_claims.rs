//! Per-file locks that allow only one task at a time to fetch a file.
//!
//! A file is staged under its hash, so concurrent transfers would corrupt each other and both fail.

use cryptorun_core::types::position::Hash;
use cryptorun_platform::lock;
use std::collections::BTreeSet;
use std::sync::Mutex;
use tokio::sync::Notify;

/// The files that are being fetched.
#[derive(Default)]
pub struct FileClaims {
    files: Mutex<BTreeSet<Hash>>,
    released: Notify,
}

/// A lock on a set of files, released on drop.
pub struct FileClaim<'a> {
    claims: &'a FileClaims,
    files: BTreeSet<Hash>,
}

impl FileClaims {
    /// Waits until all `files` are unclaimed, then claims them atomically, which prevents deadlocks.
    pub async fn claim(&self, files: BTreeSet<Hash>) -> FileClaim<'_> {
        loop {
            let released = self.released.notified();
            {
                let mut claimed = lock(&self.files);
                if claimed.is_disjoint(&files) {
                    claimed.extend(&files);
                    return FileClaim { claims: self, files };
                }
            }
            released.await;
        }
    }
}

impl Drop for FileClaim<'_> {
    fn drop(&mut self) {
        lock(&self.claims.files).retain(|file| !self.files.contains(file));
        self.claims.released.notify_waiters();
    }
}
