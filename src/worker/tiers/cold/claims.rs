//! Per-file locks that allow only one task at a time to fetch a file.
//!
//! A file is staged under its hash, so concurrent transfers would corrupt each other and both fail.

use crate::lock;
use cryptorun_core::types::position::Hash;
use std::collections::BTreeSet;
use std::sync::Mutex;
use tokio::sync::Notify;

/// The files that are being fetched.
#[derive(Default)]
pub struct Claims {
    files: Mutex<BTreeSet<Hash>>,
    released: Notify,
}

/// A lock on a set of files, released on drop.
pub struct Claim<'a> {
    claims: &'a Claims,
    files: BTreeSet<Hash>,
}

impl Claims {
    /// Waits until all `files` are unclaimed, then claims them atomically, which prevents deadlocks.
    pub async fn claim(&self, files: BTreeSet<Hash>) -> Claim<'_> {
        loop {
            let released = self.released.notified();
            {
                let mut claimed = lock(&self.files);
                if claimed.is_disjoint(&files) {
                    claimed.extend(&files);
                    return Claim { claims: self, files };
                }
            }
            released.await;
        }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        lock(&self.claims.files).retain(|file| !self.files.contains(file));
        self.claims.released.notify_waiters();
    }
}
