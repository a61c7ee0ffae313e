//! Proves to the cluster that this worker is the one that the roster lists, and keeps the other workers out.
//!
//! The worker's key is first derived from its TLS key, so that a worker with a new disk and its old certificate is
//! still known. It is then kept in the data folder, so that a worker with a new TLS key and its old disk is too. Such a
//! worker also offers the key that follows from its new TLS key, and takes it once the roster lists it.

use super::RosterGuard;
use cryptorun_client::session::client::SessionClient;
use cryptorun_client::session::control::Answer;
use cryptorun_client::session::state::{KnownPeople, SessionState};
use cryptorun_core::model::refusal::UNLISTED_WORKER;
use cryptorun_core::model::roster::pinned::PinnedRoster;
use cryptorun_core::model::worker_key::{TlsKeyProof, admitted_tls_keys};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::ssh::{PrivateKey, PublicKey};
use cryptorun_platform::disk::{self, Disk};
use cryptorun_platform::tls::TlsStore;
use futures_util::future::BoxFuture;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Backups and restores leave hidden files alone, so the key never leaves the host.
const KEY_FILE: &str = ".worker_key";
/// How soon an offer is repeated while the worker has no session, or a node does not respond.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The cluster forgets the key of an unlisted worker that has not offered it for a day.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3600);

/// The TLS key of a worker.
pub struct TlsIdentity {
    /// A secret that follows from the private key.
    pub secret: [u8; 32],
    /// Whether the private key was created on this host from an enrollment.
    pub is_enrolled: bool,
    /// The hash of the public key, which changes when a certificate with a new key is loaded.
    pub key: watch::Receiver<Hash>,
}

impl TlsIdentity {
    /// Returns the identity of a worker that runs without TLS, as in a simulation.
    pub fn without_tls(name: &str) -> Self {
        Self {
            secret: Hash::of(name.as_bytes()).0,
            is_enrolled: false,
            key: watch::channel(Hash::ZERO).1,
        }
    }
}

pub struct WorkerIdentity {
    /// The worker's region and id, such as `us-east-1/w1`.
    name: String,
    /// The saved key, if it is not the derived one.
    earlier: Option<PrivateKey>,
    derived: PrivateKey,
    tls: TlsIdentity,
    disk: Arc<dyn Disk>,
}

impl WorkerIdentity {
    /// Reads the worker's key, or derives and saves it. A worker that cannot save its key still starts.
    pub fn load(disk: Arc<dyn Disk>, name: String, tls: TlsIdentity) -> Self {
        let (path, derived) = (Path::new(KEY_FILE), PrivateKey::from_seed(tls.secret));
        let saved = disk.read(path).and_then(|bytes| {
            PrivateKey::from_openssh(&String::from_utf8_lossy(&bytes))
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
        });
        let (earlier, error) = match saved {
            Ok(key) => (Some(key).filter(|it| it.public_key() != derived.public_key()), None),
            Err(error) => (None, Some(error)),
        };
        let identity = Self { name, earlier, derived, tls, disk };
        // A file that cannot be read now may be the only copy of the listed key.
        let error = error.and_then(|it| {
            if it.kind() == io::ErrorKind::NotFound { identity.save().err() } else { Some(it) }
        });
        if let Some(error) = error {
            tracing::warn!(%error, file = KEY_FILE, "cannot use the worker's key file; deriving the key from the TLS key");
        }
        let successor =
            identity.earlier.is_some().then(|| identity.derived.public_key().fingerprint());
        tracing::info!(
            worker = identity.name,
            key = identity.key().fingerprint(),
            successor,
            "worker key loaded"
        );
        identity
    }

    fn key(&self) -> PublicKey {
        self.earlier.as_ref().unwrap_or(&self.derived).public_key()
    }

    fn save(&self) -> io::Result<()> {
        disk::replace(&*self.disk, Path::new(KEY_FILE), self.derived.to_openssh().as_bytes())
    }

    /// Gives up the earlier key if the roster lists the derived one.
    fn follow(&mut self, pinned: &PinnedRoster) {
        let listed = pinned.chain.current().and_then(|it| it.workers()?.get(&self.name));
        if self.earlier.is_some()
            && listed == Some(&self.derived.public_key())
            && self.save().is_ok()
        {
            self.earlier = None;
        }
    }

    /// Returns the task that offers the key: while there is no session, after a change of the TLS key, and hourly.
    pub fn offer(
        mut self,
        guard: Arc<RosterGuard>,
        client: Arc<SessionClient>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let offers = async move {
            let (mut sessions, mut was_unlisted) = (client.watch_session(), false);
            let mut pinned = guard.pinned.subscribe();
            loop {
                self.follow(&pinned.borrow_and_update());
                let (has_session, tls_key) =
                    (sessions.borrow_and_update().is_some(), *self.tls.key.borrow_and_update());
                let proof = |key, is_enrolled| TlsKeyProof {
                    is_enrolled,
                    ..TlsKeyProof::new(key, &self.name, tls_key)
                };
                let earlier = match &self.earlier {
                    Some(key) => Some(client.offer_worker_key(&proof(key, false)).await),
                    None => None,
                };
                // Without the earlier key's offer, the cluster would take the derived key for a stranger's.
                let answer = match earlier {
                    Some(unanswered)
                        if !matches!(unanswered, Answer::Done(_) | Answer::Refused(_)) =>
                    {
                        unanswered
                    }
                    _ => client.offer_worker_key(&proof(&self.derived, self.tls.is_enrolled)).await,
                };
                let is_unlisted =
                    matches!(&answer, Answer::Refused(it) if it.name() == UNLISTED_WORKER);
                if is_unlisted && !was_unlisted {
                    let key = self.derived.public_key().fingerprint();
                    tracing::warn!(
                        worker = self.name,
                        key,
                        "the roster does not list this worker; waiting for its admission"
                    );
                    guard.offer_whole_chain();
                }
                was_unlisted = is_unlisted;
                let is_accepted = has_session && matches!(answer, Answer::Done(_));
                let wait =
                    tokio::time::sleep(if is_accepted { REPEAT_INTERVAL } else { RETRY_INTERVAL });
                tokio::select! {
                    biased;
                    Ok(()) = self.tls.key.changed() => {}
                    Ok(()) = pinned.changed(), if self.earlier.is_some() => {}
                    Ok(()) = sessions.changed() => {}
                    () = wait => {}
                }
            }
        };
        Box::pin(async move { _ = stop.run_until_cancelled(offers).await })
    }
}

/// Makes `tls` refuse the workers that the pinned roster does not list, and returns the task that keeps doing so.
pub fn refuse_unlisted_workers(
    guard: &RosterGuard,
    session: &SessionState,
    tls: Arc<TlsStore>,
) -> BoxFuture<'static, ()> {
    let (mut pinned, mut tables) = (guard.pinned.subscribe(), session.watch_people());
    let admit = move |pinned: &mut watch::Receiver<PinnedRoster>, tables: &mut KnownTables| {
        let proofs = tables.borrow_and_update().as_ref().map(|it| it.table.workers.clone());
        let chain = pinned.borrow_and_update().chain.clone();
        let proofs = proofs.unwrap_or_default();
        tls.admit_workers(chain.current().and_then(|roster| admitted_tls_keys(roster, &proofs)));
    };
    admit(&mut pinned, &mut tables);
    Box::pin(async move {
        loop {
            tokio::select! {
                Ok(()) = pinned.changed() => {}
                Ok(()) = tables.changed() => {}
                else => return,
            }
            admit(&mut pinned, &mut tables);
        }
    })
}

type KnownTables = watch::Receiver<Option<Arc<KnownPeople>>>;

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_platform::disk::RealDisk;

    #[test]
    fn key_outlives_a_new_disk_or_a_new_tls_key_but_not_both() {
        let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let key = |disk: usize, tls_key: &str| {
            let (disk, tls) =
                (RealDisk::new(folders[disk].path()), TlsIdentity::without_tls(tls_key));
            WorkerIdentity::load(Arc::new(disk), "east/w".to_owned(), tls).key()
        };
        let first = key(0, "first");
        assert_eq!([key(0, "second"), key(1, "first")], [first.clone(), first.clone()]);
        assert_ne!(key(2, "second"), first);
    }
}
