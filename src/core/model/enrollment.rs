//! The steps by which a user's key reaches the roster. None of them gives any authority: only signatures do.

use crate::model::rules::RuleId;
use crate::model::statement::SignedStatement;
use crate::model::tls_key::TlsKey;
use crate::model::users::OperatorId;
use crate::types::ssh::PublicKey;
use crate::types::time::{Millis, Stamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const INVITATION_LIFETIME: Millis = Millis::days(1);
pub const INVITATIONS_MAX: usize = 64;
/// The maximum length of a certificate chain or of a signing request in PEM.
pub const PEM_BYTES_MAX: usize = 16 * 1024;
/// The beginning of the service name in an invitation's certificate.
pub const GUEST_PREFIX: &str = "invitation-";

/// The keys and invitations that wait for a decision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrollment {
    /// The keys that users have offered for the first roster.
    pub offered_keys: BTreeMap<OperatorId, PublicKey>,
    /// The invitations by the service name in their certificates.
    pub invitations: BTreeMap<String, Invitation>,
    /// The roster of an earlier cluster that the workers have pinned. It takes effect when an admin requests adoption.
    pub offered_roster: Vec<SignedStatement>,
}

/// The terms of an invitation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Invite {
    /// The service name in the invitation's certificate, which has no role. It begins with `invitation-`.
    pub guest: String,
    /// The invited user.
    pub user: OperatorId,
    /// For a recovery, the user whose keys are lost.
    pub recovers: Option<OperatorId>,
    /// Whether the recovery proceeds without any signature.
    pub unsigned: bool,
}

/// The request with which a user accepts an invitation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Join {
    /// The user's signing key.
    pub key: PublicKey,
    /// The signing request for the user's TLS certificate, in PEM.
    pub certificate_request: String,
    /// The key of that request, and the region in the invitation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsKey>,
}

/// An invitation and its progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Invitation {
    pub invite: Invite,
    /// The user who made the invitation.
    pub by: OperatorId,
    /// The invitation expires as soon as either clock reaches this time.
    pub expires: Stamp,
    /// The invited user's request, once it has arrived.
    pub joined: Option<Join>,
    /// The rule change that adds the key to the roster, if the user needs one.
    pub rule: Option<RuleId>,
    /// The user's TLS certificate in PEM, once the holder of the CA has issued it.
    pub certificate: Option<String>,
}

impl Invitation {
    pub fn has_expired(&self, now: Stamp) -> bool {
        now.log >= self.expires.log || now.wall >= self.expires.wall
    }
}
