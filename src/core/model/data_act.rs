//! A destructive change to a scope's data, which is audited before a worker makes it.

use crate::model::scope::ScopeId;
use serde::{Deserialize, Serialize};

/// `POST /v1/sessions/{id}/acts`: a destructive request that a worker is about to carry out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DataAct {
    pub scope: ScopeId,
    /// The audit action, such as `import` or `mark_lost`.
    pub action: String,
    /// The person or service that asked the worker.
    pub by: String,
    /// A description of the change.
    pub detail: String,
}
