//! The response to `GET /v1/roster` on a worker's data API.

use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Hash;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The roster that a worker has pinned, and what the worker refuses under it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerRoster {
    /// The hash of the first entry, which identifies the roster.
    pub first_hash: Option<Hash>,
    /// The number of the last entry, or 0 if no roster is pinned.
    pub entry: u64,
    /// The hash of the last entry.
    pub last_hash: Option<Hash>,
    /// The setting `roster` in `worker.yaml`.
    pub anchor: Option<Hash>,
    /// The reason why the cluster's roster is refused, and the remedy.
    pub roster_refused: Option<String>,
    /// The scopes whose holder the worker does not accept, each with the reason.
    pub refused_moves: BTreeMap<ScopeId, String>,
}
