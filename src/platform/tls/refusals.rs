//! Accounting of rejected connections. Every rejection is counted, logging is rate limited, and rejected certificates
//! are reported for the audit log.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::CertificateDer;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::warn;

use super::verify::{find_rustls, serial_of, spiffe_of};
use super::{Mismatch, error_chain};
use crate::identity::SpiffeId;
use crate::lock;

/// Minimum interval between log lines for each reason, because scanners and misconfigured clients retry constantly.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    NoCertificate,
    UnknownCa,
    OtherCluster,
    WrongClass,
    WrongId,
    Expired,
    Revoked,
    TlsVersion,
    Timeout,
    TooManyConnections,
    Other,
}

impl Reason {
    pub const ALL: [Reason; 11] = [
        Reason::NoCertificate,
        Reason::UnknownCa,
        Reason::OtherCluster,
        Reason::WrongClass,
        Reason::WrongId,
        Reason::Expired,
        Reason::Revoked,
        Reason::TlsVersion,
        Reason::Timeout,
        Reason::TooManyConnections,
        Reason::Other,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Reason::NoCertificate => "no_certificate",
            Reason::UnknownCa => "unknown_ca",
            Reason::OtherCluster => "other_cluster",
            Reason::WrongClass => "wrong_class",
            Reason::WrongId => "wrong_id",
            Reason::Expired => "expired",
            Reason::Revoked => "revoked",
            Reason::TlsVersion => "tls_version",
            Reason::Timeout => "timeout",
            Reason::TooManyConnections => "too_many",
            Reason::Other => "other",
        }
    }

    /// Classifies a handshake error.
    pub fn of(error: &(dyn std::error::Error + 'static)) -> Reason {
        let Some(error) = find_rustls(error) else { return Reason::Other };
        match error {
            rustls::Error::NoCertificatesPresented => Reason::NoCertificate,
            rustls::Error::PeerIncompatible(_) => Reason::TlsVersion,
            rustls::Error::AlertReceived(rustls::AlertDescription::ProtocolVersion) => {
                Reason::TlsVersion
            }
            rustls::Error::InvalidCertificate(error) => Self::of_certificate(error),
            _ => Reason::Other,
        }
    }

    fn of_certificate(error: &CertificateError) -> Reason {
        match error {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => Reason::UnknownCa,
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. } => Reason::Expired,
            CertificateError::Revoked => Reason::Revoked,
            other => mismatch(other).map_or(Reason::Other, |mismatch| mismatch.reason),
        }
    }
}

/// Extracts the error of our own identity check, if that check caused the failure.
fn mismatch(error: &CertificateError) -> Option<&Mismatch> {
    match error {
        CertificateError::Other(other) => other.0.downcast_ref(),
        _ => None,
    }
}

/// A client certificate that a listener rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeniedLogin {
    pub reason: Reason,
    /// The identity in the certificate. It is only an unverified claim if the CA is unknown.
    pub id: Option<SpiffeId>,
    /// The certificate's serial number in hex.
    pub serial: Option<String>,
    pub detail: String,
}

impl DeniedLogin {
    pub(super) fn refused(error: &rustls::Error, leaf: &CertificateDer<'_>) -> Self {
        let detail = match error {
            rustls::Error::InvalidCertificate(error) => {
                mismatch(error).map_or_else(|| error.to_string(), ToString::to_string)
            }
            other => error_chain(other),
        };
        let (id, serial) = (spiffe_of(leaf).ok(), serial_of(leaf));
        Self { reason: Reason::of(error), id, serial, detail }
    }
}

impl fmt::Display for DeniedLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let serial = self.serial.as_deref().unwrap_or("?");
        write!(f, "{}: certificate {serial}", self.reason.as_str())?;
        match &self.id {
            Some(id) => write!(f, " of {id}: {}", self.detail),
            None => write!(f, ": {}", self.detail),
        }
    }
}

/// Capacity of the queue of rejected client certificates that await the audit log. Further rejections are only counted
/// and logged.
const DENIED_LOGINS_QUEUE_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct RefusedHandshakes {
    counts: [AtomicU64; Reason::ALL.len()],
    log: Mutex<[LogState; Reason::ALL.len()]>,
    logins: Mutex<Option<mpsc::Sender<DeniedLogin>>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct LogState {
    last: Option<Instant>,
    suppressed: u64,
}

impl RefusedHandshakes {
    pub fn count(&self, reason: Reason) -> u64 {
        self.counts[reason as usize].load(Ordering::Relaxed)
    }

    /// Subscribes to denied logins, replacing any previous subscriber.
    pub fn logins(&self) -> mpsc::Receiver<DeniedLogin> {
        let (sender, receiver) = mpsc::channel(DENIED_LOGINS_QUEUE_MAX);
        *lock(&self.logins) = Some(sender);
        receiver
    }

    pub(super) fn record_denial(&self, login: DeniedLogin) {
        if let Some(logins) = &*lock(&self.logins) {
            let _ = logins.try_send(login); // If the queue is full, the denial is only counted and logged.
        }
    }

    /// Counts a rejection, and logs it with `detail` unless rate limited.
    pub fn record(&self, reason: Reason, peer: SocketAddr, detail: &str) {
        self.counts[reason as usize].fetch_add(1, Ordering::Relaxed);
        let mut log = lock(&self.log);
        let state = &mut log[reason as usize];
        let now = Instant::now();
        if state.last.is_some_and(|last| now.duration_since(last) < LOG_INTERVAL) {
            state.suppressed += 1;
            return;
        }
        let also = std::mem::take(&mut state.suppressed);
        state.last = Some(now);
        drop(log);
        warn!(reason = reason.as_str(), %peer, detail, also, "connection refused");
    }
}
