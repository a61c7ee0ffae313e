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
pub const HANG_TIMEOUT: Duration = Duration::from_secs(20);

pub fn id(class: Class, id: &str) -> SpiffeId {
    SpiffeId::new(DOMAIN, CLUSTER, class, "us-east-1", id).unwrap()
}

pub fn one_hour_validity() -> Validity {
    Validity::from_now(Duration::from_secs(3600))
}

pub struct TestPki {
    pub dir: TempDir,
    pub authority: Authority,
}

impl TestPki {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { dir, authority: Authority::new(DOMAIN, CLUSTER).unwrap() }
    }

    pub fn leaf(&self, id: &SpiffeId) -> Leaf {
        self.authority.issue_with_hosts(id, &["localhost"], one_hour_validity()).unwrap()
    }

    /// Writes the leaf's credential files to the folder `name`, and returns its path.
    pub fn write(&self, name: &str, leaf: &Leaf) -> PathBuf {
        self.write_with_ca(&self.authority, name, leaf)
    }

    /// Like `write`, for a leaf issued by `authority`. Replaces existing files.
    pub fn write_with_ca(&self, authority: &Authority, name: &str, leaf: &Leaf) -> PathBuf {
        let folder = self.dir.path().join(name);
        for file in ["cert.pem", "key.pem", "ca.pem"] {
            let _ = std::fs::remove_file(folder.join(file));
        }
        leaf.write(authority, &folder).unwrap();
        folder
    }

    pub fn store_with_leaf(&self, name: &str, leaf: &Leaf) -> Arc<TlsStore> {
        TlsStore::load(TlsFiles::in_folder(&self.write(name, leaf))).unwrap()
    }

    pub fn store(&self, class: Class, name: &str) -> Arc<TlsStore> {
        self.store_with_leaf(name, &self.leaf(&id(class, name)))
    }
}

/// Yields until `condition` is true, and panics after `HANG_TIMEOUT`.
pub async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(HANG_TIMEOUT, wait).await.unwrap_or_else(|_| panic!("never: {what}"));
}
