//! The keys by which the roster names workers (`docs/adr/0027-the-roster-names-workers.md`).
//!
//! A worker has a key of its own, which outlives its certificates. With that key it signs the hash of each TLS key that
//! it uses. The holder of the CA can issue a certificate in a worker's name, but cannot make that signature.

use crate::model::roster::Roster;
use crate::model::statement::{Statement, action};
use crate::types::position::Hash;
use crate::types::ssh::{PrivateKey, PublicKey, Signature, SshError};
use crate::types::time::{Millis, Stamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A repeated offer is recorded at most this often.
pub const OFFER_RECORD_INTERVAL: Millis = Millis::secs(10);

/// A worker's signature of one of its TLS keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TlsKeyProof {
    /// The BLAKE3 hash of the certificate's SubjectPublicKeyInfo.
    pub tls_key: Hash,
    pub signature: Signature,
    /// Whether the signing key follows from a TLS key that the worker's host has created. It is not signed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_enrolled: bool,
}

/// The proofs of each worker, by its name, such as `us-east-1/w1`.
pub type TlsKeyProofs = BTreeMap<String, Vec<TlsKeyProof>>;

/// A key that a worker has offered, whether or not the roster lists it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkerKey {
    /// The worker's region and id, such as `us-east-1/w1`.
    pub worker: String,
    pub key: PublicKey,
    /// The worker's latest TLS keys, oldest first.
    pub proofs: Vec<TlsKeyProof>,
    /// The IP address from which the last offer came.
    pub address: String,
    /// The time since which the worker has kept repeating the offer.
    pub since: Stamp,
    /// The time of the last offer.
    pub seen: Stamp,
    /// Whether the key is known not to be one that an earlier release kept in the deployment's folder.
    #[serde(default)]
    pub is_new: bool,
}

impl WorkerKey {
    /// Returns whether both keys were last offered by one process. A worker with a new TLS key also offers the key that
    /// follows from it, as the successor of its own.
    pub fn shares_process_with(&self, other: &Self) -> bool {
        let tls_key = |it: &Self| it.proofs.last().map(|proof| proof.tls_key);
        self.worker == other.worker && tls_key(self) == tls_key(other)
    }
}

impl TlsKeyProof {
    pub fn new(key: &PrivateKey, worker: &str, tls_key: Hash) -> Self {
        Self { tls_key, signature: key.sign(&statement(worker, tls_key).0), is_enrolled: false }
    }

    /// Returns the key that has signed this proof for a worker.
    ///
    /// # Errors
    /// The signature is malformed, or is for another worker or TLS key.
    pub fn signer(&self, worker: &str) -> Result<PublicKey, SshError> {
        self.signature.verify(&statement(worker, self.tls_key).0)
    }
}

/// Returns the names and TLS keys of the workers that a roster admits, or `None` if it admits every worker.
pub fn admitted_tls_keys(
    roster: &Roster,
    proofs: &TlsKeyProofs,
) -> Option<BTreeSet<(String, Hash)>> {
    let mut admitted = BTreeSet::new();
    for (worker, key) in roster.workers()? {
        let own = proofs.get(worker).into_iter().flatten();
        let valid = own.filter(|proof| proof.signer(worker).as_ref() == Ok(key));
        admitted.extend(valid.map(|proof| (worker.clone(), proof.tls_key)));
    }
    Some(admitted)
}

/// Returns the text that a worker signs. It is frozen (`docs/formats.md`).
fn statement(worker: &str, tls_key: Hash) -> Statement {
    let mut statement = Statement::new(action::IDENTIFY_WORKER);
    statement.push("worker", worker);
    statement.push("tls key", tls_key);
    statement
}
