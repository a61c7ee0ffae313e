//! API types for `/v1/regions/{region}/failover`, which fails over all scopes of a region.

use crate::controller::region_failover::ScopeFailover;
use crate::types::region::RegionName;
use serde::{Deserialize, Serialize};

/// The failover of all scopes that are assigned to a region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RegionFailover {
    /// The lost region.
    pub region: RegionName,
    /// The failover of each scope that is assigned to the region.
    pub scopes: Vec<ScopeFailover>,
}

/// Requests or approves a region's failover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RegionFailoverRequest {
    /// The moves that the user has seen, from the `GET` response. A move that has changed since is refused.
    pub scopes: Vec<ScopeFailover>,
    /// The justification, for the audit log.
    pub reason: String,
}
