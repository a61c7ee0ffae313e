//! Who may act: the roster, its signatures and keys, and certificates.

mod access;
pub(super) mod changes;
mod enrollment;
pub(super) mod signatures;
mod statements;
pub(super) mod tls_keys;
pub(super) mod worker_keys;

use crate::machine::roster::signatures::SigningState;
use crate::model::statement::LostSignatures;
use crate::model::tls_key::RecordedCertificate;
use crate::model::worker_key::WorkerKey;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RosterState {
    pub(super) signing: SigningState,
    /// In the order of their last offers.
    pub(super) worker_keys: Vec<WorkerKey>,
    pub(super) lost_signatures: Vec<LostSignatures>,
    pub(super) certificates: Vec<RecordedCertificate>,
}
