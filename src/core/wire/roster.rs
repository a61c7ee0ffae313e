//! API types for signed approvals: the roster, statements, signatures and invitations.

use crate::model::enrollment::Invitation;
use crate::model::roster::Roster;
use crate::model::rules::{RuleChange, RuleId};
use crate::model::statement::{ProposalId, Purpose, SignedStatement, Statement};
use crate::model::tls_key::RecordedCertificate;
use crate::model::users::OperatorId;
use crate::model::worker_key::WorkerKey;
use crate::types::position::Hash;
use crate::types::ssh::{PublicKey, Signature};
use crate::types::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;

/// `GET /v1/roster`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RosterStatus {
    /// The roster in force; absent while signed approvals are off.
    pub current: Option<Roster>,
    /// The hash of the first entry, which identifies the roster.
    pub first_hash: Option<Hash>,
    /// All entries with their signatures, oldest first.
    pub entries: Vec<SignedStatement>,
    /// The keys that users have offered for the first roster.
    pub offered_keys: BTreeMap<OperatorId, PublicKey>,
    /// The invitations that have not expired.
    pub invitations: Vec<Invitation>,
    /// The recoveries from lost keys that wait.
    pub recoveries: Vec<PendingRecovery>,
    /// The keys that workers have offered, listed or not, in the order of their last offers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub worker_keys: Vec<WorkerKey>,
    /// The certificates with which users, services, nodes and workers have connected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<RecordedCertificate>,
}

/// A recovery from lost keys that any approver can still deny.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PendingRecovery {
    pub rule: RuleId,
    /// A one-sentence summary.
    pub what: String,
    /// The earliest time at which it takes effect without a quorum.
    pub due: WallTime,
    /// Whether it cannot take effect until an approver signs it.
    #[serde(default)]
    pub needs_signature: bool,
}

impl PendingRecovery {
    pub fn of(rule: &RuleChange, due: WallTime) -> Self {
        let needs_signature = !rule.is_signed_for_recovery();
        Self { rule: rule.id, what: rule.change.to_string(), due, needs_signature }
    }

    /// Says when the recovery takes effect. `due` is its due time as the reader's screen shows times.
    pub fn outlook(&self, due: impl Display) -> String {
        match self.needs_signature {
            true => format!(
                "has no signature that counts; once an approver signs it, it can take effect from {due}"
            ),
            false => format!("takes effect at {due}"),
        }
    }
}

/// `GET /v1/statements/{id}`, and one line of `GET /v1/statements`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StatementStatus {
    pub request: ProposalId,
    /// The text to sign.
    pub statement: Statement,
    /// The users who have signed.
    pub signed_by: Vec<OperatorId>,
    /// The number of signatures still needed.
    pub people_missing: u32,
    /// The caller's keys whose signature would count. Empty if the caller may not sign, or has signed.
    pub your_keys: Vec<PublicKey>,
    /// The address at which a passkey can sign; absent if the roster names no approval page.
    pub link: Option<String>,
    /// The users whose signatures no longer count, if the request must be signed again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_signatures: Vec<OperatorId>,
}

/// `POST /v1/statements/{id}/signatures`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SignRequest {
    #[serde(default)]
    pub purpose: Purpose,
    pub signature: Signature,
    /// The reason, for the audit log.
    #[serde(default)]
    pub reason: Option<String>,
}

/// `POST /v1/roster/keys`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OfferKeyRequest {
    pub key: PublicKey,
}

/// `POST /v1/roster/entries`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OfferRosterRequest {
    /// Consecutive entries that begin a chain, or continue one that the cluster knows.
    pub entries: Vec<SignedStatement>,
}

/// `POST /v1/invitations/{guest}/certificate`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CertificateDelivery {
    /// The invited user's certificate in PEM.
    pub certificate: String,
}
