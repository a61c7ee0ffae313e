//! The payloads of the commands for signed approvals.

use crate::model::revocation::RevokedCertificate;
use crate::model::statement::{ProposalId, Purpose, SignedStatement};
use crate::model::worker_key::TlsKeyProof;
use crate::types::ssh::{PublicKey, Signature};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A user's signature of a request's statement. The key decides whose approval it is, so a service may relay it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sign {
    pub request: ProposalId,
    pub purpose: Purpose,
    pub signature: Signature,
    /// The reason, for the audit log. It is not signed.
    pub reason: Option<String>,
    /// The serial number of the sender's certificate, for the audit log.
    pub certificate: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferKey {
    pub key: PublicKey,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferRoster {
    /// Consecutive entries that begin a chain, or continue one that the cluster knows.
    pub entries: Vec<SignedStatement>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliverCertificate {
    /// The service name in the invitation's certificate.
    pub guest: String,
    /// The invited user's certificate in PEM.
    pub certificate: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoke {
    pub certificates: BTreeSet<RevokedCertificate>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferWorkerKey {
    /// The worker's signature of the TLS key with which it has connected.
    pub proof: TlsKeyProof,
    /// The IP address from which it has connected.
    pub address: String,
}
