//! The TLS keys of users and services, and the expiry of every identity's certificate
//! (`docs/adr/0031-keys-give-authority-and-certificates-do-not.md`).

use crate::model::users::OperatorId;
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::time::{Millis, Stamp, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The region in the identity of a user or service that has none. It gives no access to resident data.
pub const NO_REGION: &str = "any";
/// Long enough to get a certificate from a company's CA, with a week to spare.
const PAGE_BEFORE_EXPIRY: Millis = Millis::days(10);
const NODE_PREFIX: &str = "node:";
const WORKER_PREFIX: &str = "worker:";

/// The key of a certificate, with the region in its identity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TlsKey {
    pub region: RegionName,
    /// The BLAKE3 hash of the certificate's SubjectPublicKeyInfo.
    pub key: Hash,
}

pub type TlsKeys = BTreeMap<OperatorId, BTreeSet<TlsKey>>;

/// The keys with which users and services may connect. A name that neither map has is open to its first key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BoundKeys {
    /// The keys in the signed roster. Only they give access to a region's resident data.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Vec<TlsKey>>))]
    pub signed: TlsKeys,
    /// The keys that are in use. The set is empty if a name's keys were all removed.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Vec<TlsKey>>))]
    pub used: TlsKeys,
}

/// A certificate that a node has seen in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SeenCertificate {
    /// Its owner: `ana`, `service:scanner`, `node:1` or `worker:w1`.
    pub user: OperatorId,
    /// Absent in a record of an earlier release.
    #[serde(default)]
    pub tls: Option<TlsKey>,
    /// The time of the connection.
    pub seen_at: WallTime,
    /// The time from which warnings are given.
    pub renew_from: WallTime,
    /// The first expiry in the certificate's chain.
    pub until: WallTime,
}

/// A certificate, with the time at which it entered the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RecordedCertificate {
    pub certificate: SeenCertificate,
    pub recorded: Stamp,
    #[serde(default)]
    pub standing: KeyStanding,
}

/// Whether a key that was seen gives its owner's access.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum KeyStanding {
    #[default]
    InUse,
    /// Its owner already had another key.
    Unlisted,
    Removed,
}

impl TlsKey {
    /// Returns whether this bound key lets a certificate act as `user`. A service's region decides which leases it
    /// gets, so it must match too.
    pub fn admits(&self, user: &OperatorId, presented: &Self) -> bool {
        self.key == presented.key && (!user.is_service() || self.region == presented.region)
    }

    /// Explains why a certificate with this key gives no access, and how it can.
    pub fn refusal(&self, user: &OperatorId) -> String {
        format!(
            "the roster binds {user} to another TLS key; to admit this one, an admin runs: cryptorun roster set --add-certificate {user} --fingerprint {}",
            self.key
        )
    }
}

/// The text is hashed into the audit chain.
impl fmt::Display for TlsKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TLS key {} in region {}", self.key, self.region)
    }
}

impl BoundKeys {
    pub fn admits(&self, user: &OperatorId, presented: &TlsKey) -> bool {
        let bound = [self.signed.get(user), self.used.get(user)];
        bound == [None, None]
            || bound.into_iter().flatten().flatten().any(|it| it.admits(user, presented))
    }

    /// Returns whether users have signed that this key is used in its region.
    pub fn is_signed(&self, user: &OperatorId, presented: &TlsKey) -> bool {
        self.signed.get(user).is_some_and(|keys| keys.contains(presented))
    }
}

impl OperatorId {
    pub fn of_node(node: u64) -> Self {
        Self(format!("{NODE_PREFIX}{node}"))
    }

    pub fn of_worker(id: &str) -> Self {
        Self(format!("{WORKER_PREFIX}{id}"))
    }

    pub(crate) fn node(&self) -> Option<u64> {
        self.0.strip_prefix(NODE_PREFIX)?.parse().ok()
    }

    pub(crate) fn worker(&self) -> Option<&str> {
        self.0.strip_prefix(WORKER_PREFIX)
    }

    pub fn is_process(&self) -> bool {
        self.node().is_some() || self.worker().is_some()
    }
}

impl SeenCertificate {
    pub fn region(&self) -> Option<&RegionName> {
        self.tls.as_ref().map(|it| &it.region).filter(|it| it.as_str() != NO_REGION)
    }

    /// Returns the owner's name. A service has a certificate for each region, so the name includes the region.
    pub fn owner(&self) -> String {
        match self.region().filter(|_| self.user.is_service()) {
            Some(region) => format!("{}@{region}", self.user),
            None => self.user.to_string(),
        }
    }

    /// Returns whether the expiry is near enough to page. A user or service that never returns must not keep the page
    /// open, because that would hide the next one.
    pub fn is_urgent(&self, now: WallTime) -> bool {
        let notice = Millis(self.until.since(self.renew_from).0 / 5 * 4).min(PAGE_BEFORE_EXPIRY);
        now + notice >= self.until && (now < self.until || self.user.is_process())
    }
}

/// Names the owners of some certificates, and the first expiry among them.
pub fn describe_expiry(certificates: &[&SeenCertificate], now: WallTime) -> String {
    let owners = crate::types::text::and_list(certificates.iter().map(|it| it.owner()));
    let first = certificates.iter().map(|it| it.until).min().unwrap_or(now);
    match (certificates.len(), now < first) {
        (1, true) => format!("the certificate of {owners} expires at {first}"),
        (1, false) => format!("the certificate of {owners} expired at {first}"),
        (_, true) => format!("certificates expire from {first}: {owners}"),
        (_, false) => format!("certificates have been expiring since {first}: {owners}"),
    }
}
