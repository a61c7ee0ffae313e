//! Shared test helpers: a temporary CA and the credentials that it issues.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;

use crate::identity::{IdentityClass, SpiffeId};
use crate::listener::{ListenerLimits, MtlsListener};
use crate::pki::{Authority, Leaf, Validity};
use crate::tls::{Expect, Protocol, TlsFiles, TlsStore};

pub const CLUSTER: &str = "trial";
pub const DOMAIN: &str = "test.example";
pub const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Timeout that only detects hangs. Passing tests do not wait this long.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(20);

pub fn id(class: IdentityClass, id: &str) -> SpiffeId {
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
        load_store(&self.write(name, leaf))
    }

    pub fn store(&self, class: IdentityClass, name: &str) -> Arc<TlsStore> {
        self.store_with_leaf(name, &self.leaf(&id(class, name)))
    }

    /// Writes the credentials of a node, with a list that revokes `revoked`, and returns their folder.
    pub fn write_node(&self, name: &str, revoked: &[&Leaf]) -> PathBuf {
        let folder = self.write(name, &self.leaf(&id(IdentityClass::Node, name)));
        self.write_crl(&folder, revoked);
        folder
    }

    pub fn write_crl(&self, folder: &Path, revoked: &[&Leaf]) {
        let serials: Vec<_> = revoked.iter().map(|leaf| leaf.serial.clone()).collect();
        let list = self.authority.revoke(&serials, one_hour_validity()).unwrap();
        std::fs::write(folder.join("crl.pem"), list).unwrap();
    }
}

pub fn load_store(folder: &Path) -> Arc<TlsStore> {
    TlsStore::load(TlsFiles::in_folder(folder)).unwrap()
}

/// Listens on a free port for framed connections from nodes.
pub async fn listen_for_nodes(store: &Arc<TlsStore>, limits: ListenerLimits) -> MtlsListener {
    let tls = store.server(Expect::nodes(CLUSTER), Protocol::Framed);
    MtlsListener::bind(ANY_PORT, tls, limits).await.unwrap()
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
