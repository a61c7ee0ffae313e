//! Mutual TLS 1.3 between processes, authenticated by SPIFFE identity instead of host name.
//!
//! A [`TlsStore`] holds this process's certificate, key, roots and revocation lists, and reloads them without a
//! restart. It creates a [`ServerTls`] for each port and a [`ClientTls`] for each kind of peer, each with the
//! identities that it accepts ([`Expect`]).
//!
//! Invariants:
//! 1. A connection is used only after the peer's chain, validity period, revocation status, cluster and class, and any
//!    required region and id, have been verified.
//! 2. A failed reload is logged and keeps the previous credentials.
//! 3. A process keeps the identity that it started with.
//! 4. Each rejection is counted under exactly one [`Reason`].
//! 5. A certificate that was once revoked stays refused, whichever lists are loaded later.
//!
//! Deliberately unused: session resumption (it would skip the checks of invariant 1), DNS names (hosts move, but
//! identities do not), and the process-wide crypto provider.

use crate::{boxed, lock};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use cryptorun_core::model::revocation::RevokedCertificate;
use cryptorun_core::types::position::Hash;
use rustls::{ClientConfig, ServerConfig};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::identity::SpiffeId;

pub use checkpoint::{SignatureError, signer};
#[cfg(feature = "server")]
pub(crate) use credentials::host_names;
pub(crate) use dial::refused_by_peer;
pub use dial::{DialError, ServerStream, TlsIo};
pub use expect::{Expect, Mismatch};
pub use material::TlsError;
pub use refusals::{DeniedLogin, Reason, RefusedHandshakes};
pub use revoked::issuer_id;
pub use verify::{AdmittedWorkers, spiffe_of};

use material::{Fingerprint, LoadedCredentials};

mod checkpoint;
mod credentials;
mod dial;
mod expect;
mod explain;
mod material;
mod refusals;
mod revocation;
mod revoked;
#[cfg(test)]
mod tests;
mod verify;

/// Interval between checks for changed credential files. Certificates are renewed hours before they expire.
const FILE_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between repeated warnings about the same upcoming expiry.
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);

/// The name of the file with an enrollment's key, followed by its certificate.
pub const ENROLLMENT_FILE: &str = "enrollment.pem";

/// Paths of this process's credential files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// This process's certificate chain, leaf first.
    pub cert: PathBuf,
    /// The leaf's private key. It must be readable only by its owner.
    pub key: PathBuf,
    /// Trusted root CAs. Contains several during a CA rotation.
    pub ca: PathBuf,
    pub crl: Option<PathBuf>,
}

impl TlsFiles {
    /// Uses `cert.pem`, `key.pem` and `ca.pem` in `folder`, as `pki` writes them, and `crl.pem` if it exists.
    pub fn in_folder(folder: &Path) -> Self {
        let crl = folder.join("crl.pem");
        Self {
            cert: folder.join("cert.pem"),
            key: folder.join("key.pem"),
            ca: folder.join("ca.pem"),
            crl: crl.exists().then_some(crl),
        }
    }

    /// Returns the enrollment beside the certificate's path or, for a read-only mount, beside the CA's.
    pub fn enrollment(&self) -> Option<PathBuf> {
        [&self.cert, &self.ca]
            .map(|it| it.with_file_name(ENROLLMENT_FILE))
            .into_iter()
            .find(|it| it.exists())
    }
}

/// Returns the hash of the key with which a server has answered.
pub(crate) fn server_key(stream: &TlsIo) -> Option<Hash> {
    stream.get_ref().1.peer_certificates()?.first().map(verify::key_hash)
}

/// Application protocol of a connection. It is negotiated through ALPN, so a client that dials the wrong port fails
/// during the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1. A server with this protocol also accepts HTTP/2.
    Http,
    /// HTTP/2 only.
    Http2,
    Framed,
}

/// It ends with the cluster version, so that nodes and workers of different versions refuse each other.
pub const FRAMED_PROTOCOL: &str = "cryptorun-framed/7";

impl Protocol {
    fn alpn(self) -> Vec<u8> {
        match self {
            Protocol::Http => b"http/1.1".to_vec(),
            Protocol::Http2 => b"h2".to_vec(),
            Protocol::Framed => FRAMED_PROTOCOL.into(),
        }
    }

    /// Returns the ALPN protocols that a server accepts, in order of preference.
    fn accepted(self) -> Vec<Vec<u8>> {
        match self {
            Protocol::Http => vec![Protocol::Http2.alpn(), Protocol::Http.alpn()],
            Protocol::Http2 | Protocol::Framed => vec![self.alpn()],
        }
    }
}

/// This process's TLS credentials, which can be reloaded at runtime.
pub struct TlsStore {
    files: TlsFiles,
    /// Runs before each reload.
    prepare: fn(&TlsFiles) -> Result<(), TlsError>,
    current: ArcSwap<LoadedCredentials>,
    generation: watch::Sender<u64>,
    /// The hash of this process's public key.
    own_key: watch::Sender<Hash>,
    last_load_attempt: Mutex<LoadAttempt>,
    refusals: Arc<RefusedHandshakes>,
    peer_certificates: credentials::PeerCertificates,
}

/// Outcome of the last attempt to load the credential files.
struct LoadAttempt {
    fingerprint: Fingerprint,
    /// The attempt's error, kept so that the same error is logged only once.
    error: Option<String>,
}

impl TlsStore {
    pub fn load(files: TlsFiles) -> Result<Arc<TlsStore>, TlsError> {
        Self::prepare_and_load(files, |_| Ok(()))
    }

    /// Like [`Self::load`], but first creates the key and the certificate if the files have an enrollment.
    #[cfg(feature = "server")]
    pub fn enroll_and_load(files: TlsFiles) -> Result<Arc<TlsStore>, TlsError> {
        Self::prepare_and_load(files, |files| {
            let enrolled =
                files.enrollment().map(|it| crate::pki::enroll(&it, &files.cert, &files.key));
            enrolled.unwrap_or(Ok(())).map_err(|error| TlsError::Enrollment(error_chain(&error)))
        })
    }

    fn prepare_and_load(
        files: TlsFiles,
        prepare: fn(&TlsFiles) -> Result<(), TlsError>,
    ) -> Result<Arc<TlsStore>, TlsError> {
        prepare(&files)?;
        let fingerprint = Fingerprint::of(&files);
        let material = LoadedCredentials::load(&files)?;
        Ok(Arc::new(TlsStore {
            files,
            prepare,
            own_key: watch::Sender::new(material.leaf().map_or(Hash::ZERO, verify::key_hash)),
            current: ArcSwap::from_pointee(material),
            generation: watch::Sender::new(0),
            last_load_attempt: Mutex::new(LoadAttempt { fingerprint, error: None }),
            refusals: Arc::default(),
            peer_certificates: credentials::PeerCertificates::default(),
        }))
    }

    pub fn id(&self) -> SpiffeId {
        self.current.load().id.clone()
    }

    /// Returns the expiry time of this process's certificate, in Unix seconds.
    pub fn not_after(&self) -> u64 {
        self.current.load().not_after_unix_s
    }

    pub fn refusals(&self) -> &Arc<RefusedHandshakes> {
        &self.refusals
    }

    /// Returns a receiver of the number of credential reloads and new revocations. When the number changes, code that
    /// holds open connections verifies their peers again.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }

    /// Refuses certificates that the cluster has revoked, from now on and on open connections too.
    pub fn revoke(&self, certificates: impl IntoIterator<Item = RevokedCertificate>) {
        // The lock keeps a concurrent reload from losing these entries.
        let _attempt = lock(&self.last_load_attempt);
        let current = self.current.load();
        let is_new = |it: &RevokedCertificate| !current.revoked.replicated.contains(it);
        let new: Vec<_> = certificates.into_iter().filter(is_new).collect();
        if new.is_empty() {
            return;
        }
        let refuses_more = new.iter().any(|it| !current.revoked.contains(it));
        let mut next = LoadedCredentials::clone(&current);
        Arc::make_mut(&mut next.revoked).replicated.extend(new);
        self.current.store(Arc::new(next));
        if refuses_more {
            self.generation.send_modify(|generation| *generation += 1);
        }
    }

    /// Accepts only these workers, from now on and on open connections too. `None` accepts every worker.
    pub fn admit_workers(&self, workers: Option<AdmittedWorkers>) {
        let _attempt = lock(&self.last_load_attempt);
        let current = self.current.load();
        if current.workers.as_deref() == workers.as_ref() {
            return;
        }
        let refuses_more = workers
            .as_ref()
            .is_some_and(|new| current.workers.as_ref().is_none_or(|old| !old.is_subset(new)));
        let mut next = LoadedCredentials::clone(&current);
        next.workers = workers.map(Arc::new);
        self.current.store(Arc::new(next));
        if refuses_more {
            self.generation.send_modify(|generation| *generation += 1);
        }
    }

    /// Returns a receiver of the hash of this process's public key.
    pub fn own_key(&self) -> watch::Receiver<Hash> {
        self.own_key.subscribe()
    }

    /// Returns whether this process's key was created from an enrollment, and so has never left its host.
    pub fn is_enrolled(&self) -> bool {
        self.current.load().certified_key.cert.get(1).is_some_and(|it| spiffe_of(it).is_ok())
    }

    /// Returns a secret that follows from this process's private key, and does not reveal it.
    pub fn key_secret(&self) -> [u8; 32] {
        self.current.load().key_secret
    }

    /// Returns every certificate that a loaded list has ever named, or that was given to [`Self::revoke`].
    pub fn revoked(&self) -> BTreeSet<RevokedCertificate> {
        self.current.load().revoked.all()
    }

    /// Returns the certificates of trusted CAs that an earlier list named and the current lists do not.
    pub fn dropped_revocations(&self) -> BTreeSet<RevokedCertificate> {
        self.current.load().revoked.dropped()
    }

    /// Exports credential expiry times and rejection counts as metrics.
    #[cfg(feature = "server")]
    pub fn export(self: &Arc<Self>, metrics: &crate::metrics::Metrics) {
        use crate::clock::{Clock as _, SystemClock};
        let store = Arc::clone(self);
        metrics.on_render(move |m| {
            let class = store.id().class.as_str();
            m.certificate_expiry_seconds.set([class], store.not_after() as f64);
            for expiry in store.expiries() {
                let (kind, is_due) =
                    (expiry.kind.as_str(), SystemClock.wall() >= expiry.renew_from);
                m.credential_expiry_seconds.set([kind], (expiry.until.0 / 1000) as f64);
                m.credential_renewal_due.set([kind], f64::from(u8::from(is_due)));
            }
            for reason in Reason::ALL {
                m.tls_refused_total.record([reason.as_str()], store.refusals.count(reason));
            }
        });
    }

    /// Reloads the credential files. On error, the previous credentials stay in use.
    pub fn reload(&self) -> Result<(), TlsError> {
        let mut attempt = lock(&self.last_load_attempt);
        // Record the files' sizes and times before reading them, so that a write during the read is detected next time.
        attempt.fingerprint = Fingerprint::of(&self.files);
        self.load_and_swap(&mut attempt)
    }

    /// Reloads if a file has changed or the last attempt failed. Returns whether it reloaded.
    pub fn reload_if_changed(&self) -> Result<bool, TlsError> {
        let mut attempt = lock(&self.last_load_attempt);
        let now = Fingerprint::of(&self.files);
        // Always retry after a failed load: a key is often written just after its certificate, and the files' sizes and
        // times may not show the change.
        if now == attempt.fingerprint && attempt.error.is_none() {
            return Ok(false);
        }
        attempt.fingerprint = now;
        self.load_and_swap(&mut attempt).map(|()| true)
    }

    fn load_and_swap(&self, attempt: &mut LoadAttempt) -> Result<(), TlsError> {
        let current = self.current.load();
        let loaded = (self.prepare)(&self.files)
            .and_then(|()| LoadedCredentials::load(&self.files))
            .and_then(|new| new.ensure_same_identity(&current))
            .and_then(|new| new.keep_revocations(&current));
        match loaded {
            Ok(mut new) => {
                let (cert, not_after) = (&self.files.cert, new.not_after_unix_s);
                info!(cert = %cert.display(), not_after, "tls material reloaded");
                attempt.error = None;
                let own_key = new.leaf().map_or(Hash::ZERO, verify::key_hash);
                new.workers.clone_from(&current.workers);
                self.current.store(Arc::new(new));
                self.generation.send_modify(|generation| *generation += 1);
                self.own_key.send_if_modified(|it| std::mem::replace(it, own_key) != own_key);
                Ok(())
            }
            Err(error) => {
                let text = error_chain(&error);
                if attempt.error.as_ref() != Some(&text) {
                    warn!(error = %text, "cannot reload the TLS files; keeping the old ones");
                    attempt.error = Some(text);
                }
                Err(error)
            }
        }
    }

    /// Reloads changed files every ten seconds and reloads on SIGHUP, until `stop` is cancelled. Also warns about
    /// upcoming expiries.
    #[boxed]
    pub async fn watch(self: Arc<Self>, stop: CancellationToken) {
        let mut hangup = signal(SignalKind::hangup())
            .inspect_err(
                |error| warn!(%error, "cannot listen for SIGHUP: tls files are only polled"),
            )
            .ok();
        let (mut warned, mut warned_at) = (Vec::new(), tokio::time::Instant::now());
        loop {
            let due = self.expiry_warnings();
            if due != warned || warned_at.elapsed() >= EXPIRY_WARNING_INTERVAL {
                for credential in &due {
                    warn!(credential, "renewal is due; run `cryptorun pki renew` or ask your CA");
                }
                (warned, warned_at) = (due, tokio::time::Instant::now());
            }
            let hangup_received = async {
                match &mut hangup {
                    Some(signal) => signal.recv().await,
                    None => std::future::pending().await,
                }
            };
            // Reload errors have already been logged.
            tokio::select! {
                () = stop.cancelled() => return,
                _ = hangup_received => drop(self.reload()),
                () = tokio::time::sleep(FILE_POLL_INTERVAL) => drop(self.reload_if_changed()),
            }
        }
    }

    /// Returns the server-side TLS configuration for a port that accepts peers matching `expect`.
    pub fn server(self: &Arc<Self>, expect: Expect, protocol: Protocol) -> ServerTls {
        ServerTls { store: Arc::clone(self), expect, protocol, cached: ArcSwapOption::empty() }
    }

    /// Returns the client-side TLS configuration for connecting to servers matching `expect`.
    pub fn client(self: &Arc<Self>, expect: Expect, protocol: Protocol) -> ClientTls {
        ClientTls { store: Arc::clone(self), expect, protocol, cached: ArcSwapOption::empty() }
    }

    /// Returns whether the credentials with which a peer was verified are still the current ones.
    fn are_credentials_current(&self, verified_with: &Arc<LoadedCredentials>) -> bool {
        Arc::ptr_eq(verified_with, &self.current.load())
    }
}

/// Server-side TLS for one port. Always uses the store's latest credentials.
pub struct ServerTls {
    store: Arc<TlsStore>,
    expect: Expect,
    protocol: Protocol,
    cached: ArcSwapOption<CachedConfig<ServerConfig>>,
}

/// Client-side TLS for one kind of server. Always uses the store's latest credentials.
pub struct ClientTls {
    store: Arc<TlsStore>,
    expect: Expect,
    protocol: Protocol,
    cached: ArcSwapOption<CachedConfig<ClientConfig>>,
}

/// A cached rustls configuration and the credentials from which it was built.
struct CachedConfig<C> {
    built_from: Arc<LoadedCredentials>,
    config: Arc<C>,
}

impl ServerTls {
    pub fn store(&self) -> &Arc<TlsStore> {
        &self.store
    }

    fn config(&self) -> Result<Arc<CachedConfig<ServerConfig>>, TlsError> {
        get_or_build_config(&self.store, &self.cached, |material| {
            material.server_config(&self.expect, self.protocol, &self.store.refusals)
        })
    }
}

impl ClientTls {
    pub fn store(&self) -> &Arc<TlsStore> {
        &self.store
    }

    pub fn expect(&self) -> &Expect {
        &self.expect
    }

    fn config(&self) -> Result<Arc<CachedConfig<ClientConfig>>, TlsError> {
        get_or_build_config(&self.store, &self.cached, |material| {
            material.client_config(&self.expect, self.protocol)
        })
    }
}

fn get_or_build_config<C>(
    store: &TlsStore,
    cached: &ArcSwapOption<CachedConfig<C>>,
    build: impl FnOnce(&LoadedCredentials) -> Result<C, TlsError>,
) -> Result<Arc<CachedConfig<C>>, TlsError> {
    let material = store.current.load_full();
    if let Some(built) = cached.load_full()
        && Arc::ptr_eq(&built.built_from, &material)
    {
        return Ok(built);
    }
    let config = Arc::new(build(&material)?);
    let built = Arc::new(CachedConfig { built_from: material, config });
    cached.store(Some(Arc::clone(&built)));
    Ok(built)
}

/// Formats an error and its chain of sources on one line.
pub fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let next = inner.to_string();
        // Some libraries repeat the cause in their own text.
        if !text.ends_with(&next) {
            text.push_str(": ");
            text.push_str(&next);
        }
        cause = inner.source();
    }
    text
}
