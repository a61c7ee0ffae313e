//! API types for requesting and monitoring a region drain.

use crate::model::drain::{Drain, Move};
use crate::types::region::RegionName;
use serde::{Deserialize, Serialize};

/// `POST /v1/regions/{region}/drain`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DrainRequest {
    /// The maximum duration.
    pub for_ms: u64,
    #[serde(default)]
    pub reason: Option<String>,
}

/// `GET /v1/regions/{region}/drain`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DrainStatus {
    pub region: RegionName,
    /// The active drain, or one whose scopes have not returned yet.
    pub drain: Option<Drain>,
    /// The scopes that the region holds now, and the target of each.
    pub moves: Vec<Move>,
    /// The reason why a new drain of `for_ms` would be refused, if it would.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}
