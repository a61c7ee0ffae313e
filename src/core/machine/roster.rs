//! Who may act: the roster, its signatures and keys, and certificates.

mod access;
pub(super) mod changes;
mod enrollment;
pub(super) mod signatures;
mod statements;
mod user_certificates;
pub(super) mod worker_keys;

use crate::machine::roster::signatures::SigningState;
use crate::model::statement::LostSignatures;
use crate::model::user_certificate::RecordedCertificate;
use crate::model::worker_key::WorkerKey;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RosterState {
    pub(super) signing: SigningState,
    /// In the order of their last offers.
    pub(super) worker_keys: Vec<WorkerKey>,
    pub(super) lost_signatures: Vec<LostSignatures>,
    pub(super) user_certificates: Vec<RecordedCertificate>,
}
