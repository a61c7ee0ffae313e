//! Shared test helpers: a temporary CA and the credentials that it issues.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;

use crate::identity::{Class, SpiffeId};
use crate::pki::{Authority, Leaf, Validity};
use crate::tls::{TlsFiles, TlsStore};

pub const CLUSTER: &str = "trial";
pub const DOMAIN: &str = "test.example";

/// Timeout that only detects hangs. Passing tests do not wait this long.
pub const PATIENCE: Duration = Duration::from_secs(20);

pub fn id(class: Class, id: &str) -> SpiffeId {
    SpiffeId::new(DOMAIN, CLUSTER, class, "us-east-1", id).unwrap()
}

pub fn an_hour() -> Validity {
    Validity::lasting(Duration::from_secs(3600))
}

pub struct World {
    pub dir: TempDir,
    pub authority: Authority,
}

impl World {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { dir, authority: Authority::new(DOMAIN, CLUSTER).unwrap() }
    }

    pub fn leaf(&self, id: &SpiffeId) -> Leaf {
        self.authority.issue_for(id, &["localhost"], an_hour()).unwrap()
    }

    /// Writes the leaf's credential files to the folder `name`, and returns its path.
    pub fn write(&self, name: &str, leaf: &Leaf) -> PathBuf {
        self.write_of(&self.authority, name, leaf)
    }

    /// Like `write`, for a leaf issued by `authority`. Replaces existing files.
    pub fn write_of(&self, authority: &Authority, name: &str, leaf: &Leaf) -> PathBuf {
        let folder = self.dir.path().join(name);
        for file in ["cert.pem", "key.pem", "ca.pem"] {
            let _ = std::fs::remove_file(folder.join(file));
        }
        leaf.write(authority, &folder).unwrap();
        folder
    }

    pub fn store_of(&self, name: &str, leaf: &Leaf) -> Arc<TlsStore> {
        TlsStore::load(TlsFiles::in_folder(&self.write(name, leaf))).unwrap()
    }

    pub fn store(&self, class: Class, name: &str) -> Arc<TlsStore> {
        self.store_of(name, &self.leaf(&id(class, name)))
    }
}

/// Yields until `condition` is true, and panics after `HANG_TIMEOUT`.
pub async fn until(what: &str, holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, wait).await.unwrap_or_else(|_| panic!("never: {what}"));
}
