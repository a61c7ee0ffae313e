//! Changes of the Raft voters. With signed approvals, each needs an approved rule change.

use crate::model::restore::NodeAddress;
use crate::types::region::RegionName;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A change of a region's node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum MemberChange {
    /// Adds a node, in place of the region's earlier one if that is still a member.
    Set(NodeAddress),
    /// Removes a node.
    Remove { region: RegionName, node: u64 },
}

impl MemberChange {
    pub fn region(&self) -> &RegionName {
        match self {
            Self::Set(NodeAddress { region, .. }) | Self::Remove { region, .. } => region,
        }
    }
}

/// The text is hashed into the audit chain.
impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Set(NodeAddress { region, node, raft, api }) => {
                write!(f, "make node {node} at {raft} and {api} the voter of {region}")
            }
            Self::Remove { region, node } => write!(f, "remove node {node} of {region}"),
        }
    }
}
