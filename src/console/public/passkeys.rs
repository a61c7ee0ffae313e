//! Turns a browser's WebAuthn assertion into the signature of a user in the roster.

use super::relay::RelayError;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::statement::Statement;
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::types::ssh::{Assertion, Signature, SshError, challenge};
use serde::Deserialize;

#[derive(Deserialize)]
struct ClientData {
    challenge: String,
}

/// Finds the passkey that made an assertion. The roster holds no credential ids, so each passkey is tried.
pub fn identify(
    roster: &Roster,
    statement: &Statement,
    assertion: &Assertion,
) -> Result<(OperatorId, Signature), RelayError> {
    let client_data: ClientData =
        serde_json::from_slice(&assertion.client_data_json).map_err(|_| RelayError::Malformed)?;
    if client_data.challenge != URL_SAFE_NO_PAD.encode(challenge(&statement.0)) {
        return Err(RelayError::StatementChanged);
    }
    let site = roster.settings.approval_site().ok_or(RelayError::NotEnrolled)?;
    for (user, entry) in &roster.users {
        for key in entry.keys.iter().filter(|key| key.passkey_site().as_deref() == Some(site)) {
            let signature = assertion.to_signature(key).map_err(|_| RelayError::Malformed)?;
            match signature.verify(&statement.0) {
                Ok(_) => return Ok((user.clone(), signature)),
                Err(SshError::Mismatch) => {}
                Err(error) => return Err(RelayError::Unusable(error)),
            }
        }
    }
    Err(RelayError::NotEnrolled)
}
