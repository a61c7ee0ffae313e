//! API types for the certificates that each process presents and trusts.

use crate::model::revocation::RevokedCertificate;
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::time::{Millis, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// `GET /v1/certs`: the certificates that one process uses, trusts and has seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Credentials {
    /// The SPIFFE id of the process.
    pub process: String,
    /// The process's wall-clock time, against which it checks the validity of certificates.
    pub wall: WallTime,
    /// The certificate that the process presents.
    pub presents: CertificateSeen,
    /// The CAs that the process trusts.
    pub trusts: Vec<TrustedAuthority>,
    pub revocations: Vec<RevocationList>,
    /// The reason why the current certificate files were not loaded, if they were not.
    pub not_taken: Option<String>,
    /// The peers seen since start, each with its latest certificate.
    pub peers: Vec<Presented>,
    /// The expiry of the process's certificate, CAs and revocation lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expiries: Vec<Expiry>,
    /// The certificates that the process refuses, because a list has named them or the cluster has replicated them; at
    /// most 10,000.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub revoked: BTreeSet<RevokedCertificate>,
    /// The number of revoked certificates that the process has received from the cluster.
    pub replicated_revocations: u64,
    /// The number of refused certificates of trusted CAs that the process's current lists lack.
    pub unlisted: u64,
}

/// The validity of one certificate, CA or revocation list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Expiry {
    /// `certificate`, `ca` or `crl`.
    pub kind: String,
    /// The time from which warnings are given.
    pub renew_from: WallTime,
    /// The time at which the certificate, CA or revocation list expires.
    pub until: WallTime,
}

impl Expiry {
    /// Creates an expiry whose warnings begin 30 days before `until`, or when a third of the lifetime is left if that
    /// is later.
    pub fn new(kind: &str, from: WallTime, until: WallTime) -> Self {
        let notice = Millis(until.since(from).0 / 3).min(Millis::days(30));
        Self { kind: kind.to_owned(), renew_from: until - notice, until }
    }

    /// Returns a phrase such as `CA expires at …`, if renewal is due.
    pub fn warning(&self, now: WallTime) -> Option<String> {
        let name = match self.kind.as_str() {
            "ca" => "CA",
            "crl" => "revocation list",
            other => other,
        };
        let verb = if now < self.until { "expires" } else { "expired" };
        (now >= self.renew_from).then(|| format!("{name} {verb} at {}", self.until))
    }
}

/// A summary of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CertificateSeen {
    /// The certificate's serial number in hex.
    pub serial: String,
    /// The BLAKE3 hash of the certificate's SubjectPublicKeyInfo.
    #[serde(default)]
    pub key: Hash,
    /// The first digits of the key identifier of the CA at the end of the certificate's chain.
    pub authority: String,
    /// The same for the CA that signed the certificate itself.
    #[serde(default)]
    pub issuer: String,
    /// The first expiry in the certificate's chain.
    pub until: WallTime,
    /// The time from which warnings are given.
    pub renew_from: WallTime,
}

/// A trusted CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TrustedAuthority {
    /// The first digits of the identifier of the CA's key.
    pub authority: String,
    /// The CA's common name.
    pub name: String,
    /// The end of the certificate's validity.
    pub until: WallTime,
}

/// A certificate revocation list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RevocationList {
    /// The issuing CA.
    pub authority: String,
    pub issued: WallTime,
    /// The time at which the next list is due.
    pub next: Option<WallTime>,
    /// The number of revoked certificates.
    pub revoked: u64,
}

/// The certificate that a peer presented.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Presented {
    /// The peer's SPIFFE id.
    pub id: String,
    pub certificate: CertificateSeen,
    /// The time of the peer's last connection, by the receiver's clock.
    pub at: WallTime,
}

/// One line of `GET /v1/cluster/certs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeCredentials {
    pub node: u64,
    pub region: RegionName,
    /// The node's response; absent if it was unreachable.
    pub credentials: Option<Credentials>,
    /// The error, if the node was unreachable.
    pub cause: Option<String>,
}
