//! Revoked certificates. The replicated set only grows, so an older revocation list on a host undoes nothing.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum size of the replicated set. Workers receive all of it with every change.
pub const REVOCATIONS_MAX: usize = 10_000;
/// The maximum number of hex digits in a field of [`RevokedCertificate`].
const DIGITS_MAX: usize = 64;

/// A certificate that a CA has revoked.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RevokedCertificate {
    /// Hex digits that identify the issuing CA.
    pub issuer: String,
    /// The certificate's serial number in hex.
    pub serial: String,
}

impl RevokedCertificate {
    pub fn is_well_formed(&self) -> bool {
        let is_hex = |text: &String| text.bytes().all(|b| b.is_ascii_hexdigit());
        [&self.issuer, &self.serial]
            .into_iter()
            .all(|it| (1..=DIGITS_MAX).contains(&it.len()) && is_hex(it))
    }
}

impl fmt::Display for RevokedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of CA {}", self.serial, self.issuer)
    }
}
