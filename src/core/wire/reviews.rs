//! API types for conflicts that only users can resolve, such as merging forks.

use crate::model::scope::Tier;
use crate::types::position::Hash;
use serde::{Deserialize, Serialize};

/// `POST /v1/reconciliations`: merges a scope's forks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReconcileRequest {
    pub tier: Tier,
    #[serde(default = "super::default_group")]
    pub group: String,
    /// The `digest` of the worker's merge plan.
    pub forks: Hash,
    pub reason: String,
}
