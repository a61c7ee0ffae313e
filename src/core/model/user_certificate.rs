//! The expiry of approvers' certificates. It is replicated, because an approver may not connect for months.

use crate::model::users::OperatorId;
use crate::types::time::{Stamp, WallTime};
use serde::{Deserialize, Serialize};

/// The certificate with which an approver last connected to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserCertificate {
    pub user: OperatorId,
    /// The time of that connection.
    pub seen_at: WallTime,
    /// The time from which warnings are given.
    pub renew_from: WallTime,
    pub until: WallTime,
}

/// A certificate, with the time at which it entered the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedCertificate {
    pub certificate: UserCertificate,
    pub recorded: Stamp,
}

impl UserCertificate {
    /// Returns a warning with the remedy, if renewal is due.
    pub fn warning(&self, now: WallTime) -> Option<String> {
        let Self { user, until, .. } = self;
        let verb = if now < *until { "expires" } else { "expired" };
        (now >= self.renew_from).then(|| {
            format!(
                "the certificate of the approver {user} {verb} at {until}; run `cryptorun pki renew`, and send \
                 {user} their folder for: cryptorun user renew"
            )
        })
    }
}
