//! The replicated configuration. It is initialized from `cluster.yaml` and changed by approved edits ([`edit`]).

mod diff;
pub mod edit;
pub mod market;
pub mod redacted;
pub mod sources;
#[cfg(test)]
mod tests;
pub mod timeline;

use crate::model::application::ServiceGrants;
use crate::model::notify::{Driver, Notify};
use crate::model::scope::{ScopeId, ScopePolicy};
use crate::model::users::{OperatorId, Person};
use crate::types::name::Name;
use crate::types::parse::ParseError;
use crate::types::region::RegionName;
use crate::types::time::{Millis, Timing};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// A cluster's random id, generated at initialization or restore. Sessions of another cluster are rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        match u128::from_str_radix(text, 16) {
            Ok(id) if text.len() == 32 => Ok(Self(id)),
            _ => Err(ParseError::malformed(text, "a cluster id of 32 hex digits")),
        }
    }
}

crate::types::text::text_serde!(ClusterId);

/// A region as configured.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RegionConfig {
    /// Alternative names.
    pub aliases: Vec<String>,
    /// The id of the region's control node.
    pub node: u64,
    /// The node's Raft address, `host:port`.
    pub raft: String,
    /// The address of the node's admin API, `host:port`.
    pub api: String,
}

/// Policy limits. Each has a default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Limits {
    /// Reports older than this are ignored in decisions.
    pub report_fresh: Millis,
    /// How long a region or holder must be gone before it counts as lost.
    pub detection: Millis,
    /// How long a request waits for approvals.
    pub approval: Millis,
    /// The minimum time between two automatic promotions of one scope.
    pub cooldown: Millis,
    /// The maximum number of automatic promotions per day.
    pub daily_budget: u32,
    /// The longest span of data that the target of a failover may lack.
    pub behind_max: Millis,
    /// The data age from which an emergency promotion may be requested.
    pub emergency_age: Millis,
    /// The maximum number of times within `regrant_window` that a scope's own region gets the lease again without
    /// approval.
    pub regrant_max: u32,
    /// The period within which regrants count against `regrant_max`.
    pub regrant_window: Millis,
    /// The error rate of a region's responses, in permille, above which it counts as degraded.
    pub errors_max_permille: u32,
    /// How long audit entries are kept.
    pub audit_kept: Millis,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            report_fresh: Millis::secs(10),
            detection: Millis::secs(60),
            approval: Millis::mins(30),
            cooldown: Millis::mins(10),
            daily_budget: 3,
            behind_max: Millis::secs(90),
            emergency_age: Millis::secs(300),
            regrant_max: 3,
            regrant_window: Millis::mins(10),
            errors_max_permille: 50,
            audit_kept: Millis::days(730),
        }
    }
}

/// The validated contents of `cluster.yaml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterConfig {
    /// The configuration version, which every change raises.
    pub version: u64,
    /// The cluster's name, which is part of every certificate.
    pub name: String,
    /// Timings of leases and elections.
    pub timing: Timing,
    pub regions: BTreeMap<RegionName, RegionConfig>,
    /// Users and their roles.
    pub people: BTreeMap<OperatorId, Person>,
    pub scopes: BTreeMap<ScopeId, ScopePolicy>,
    pub limits: Limits,
    pub notify: Notify,
    /// Traffic drivers by name. A name cannot also appear in `notify`.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Driver>))]
    pub traffic: BTreeMap<Name, Driver>,
    /// Symbols and venues.
    #[serde(default, skip_serializing_if = "market::Market::is_empty")]
    pub market: market::Market,
    /// The services that may hold each application scope.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Vec<String>>))]
    pub services: ServiceGrants,
    /// The scopes whose detection time differs from `limits.detection`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, u64>))]
    pub detection: BTreeMap<ScopeId, Millis>,
    /// The age at which data is removed, for each warm or cold scope that has a retention period.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, u64>))]
    pub retention: BTreeMap<ScopeId, Millis>,
}

impl ClusterConfig {
    /// Looks up a notification or traffic driver by name.
    pub fn driver(&self, name: &Name) -> Option<&Driver> {
        self.notify.drivers.get(name).or_else(|| self.traffic.get(name))
    }

    /// Returns the aliases of each region, for [`crate::types::region::resolve`].
    pub fn region_aliases(&self) -> BTreeMap<RegionName, Vec<String>> {
        self.regions.iter().map(|(name, r)| (name.clone(), r.aliases.clone())).collect()
    }

    /// Returns the region of the node with this id.
    pub fn region_of(&self, node: u64) -> Option<&RegionName> {
        self.regions.iter().find(|(_, region)| region.node == node).map(|(name, _)| name)
    }
}

/// The state machine's record of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    pub id: ClusterId,
    /// The cluster version of the program that created or converted this state.
    pub version: u32,
    /// The first part of every fencing token. Every restore raises it.
    pub incarnation: u32,
    pub config: ClusterConfig,
    /// Whether the cluster was created before signed approvals existed, so that their absence is no one's choice.
    #[serde(default)]
    pub awaits_roster: bool,
    /// Whether the workers still have keys from an earlier release, of which the deployment's folder had copies.
    #[serde(default)]
    pub awaits_new_keys: bool,
}

/// The version of this program's rules and formats. Programs of different cluster versions refuse each other.
pub const CLUSTER_VERSION: u32 = 7;

/// The minimum retention of a scope. The event log, from which a tier is refilled, keeps one day of data.
pub const RETENTION_MIN: Millis = Millis::days(2);
