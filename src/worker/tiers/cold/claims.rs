//! Lets one task at a time fetch a file.
//!
//! A file is staged under its hash, so two transfers of it would write into each other and both fail.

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

/// Releases its files when it is dropped.
pub struct Claim<'a> {
    claims: &'a Claims,
    files: BTreeSet<Hash>,
}

impl Claims {
    /// Waits until all of these files are free and then takes them together, so two tasks cannot block each other.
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
