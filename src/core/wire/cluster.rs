//! API types for cluster membership, leadership, versions and node status.

use super::ReadAt;
use crate::model::config::{CLUSTER_VERSION, ClusterConfig, ClusterId};
use crate::model::node_condition::NodeCondition;
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::ssh::PublicKey;
use crate::types::time::{Millis, Timing, WallTime};
use serde::{Deserialize, Serialize};

/// `GET /v1/cluster`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterStatus {
    /// Metadata of the read.
    pub at: ReadAt,
    /// The cluster id, once initialized.
    pub id: Option<ClusterId>,
    /// The cluster version.
    pub version: u32,
    /// The first part of every fencing token. Each restore raises it.
    pub incarnation: u32,
    pub members: Vec<Member>,
    /// The current timings of leases and elections.
    pub timing: Option<Timing>,
    pub config_version: u64,
    /// Chained hash of the state at `at.index`, to compare between nodes.
    pub state_hash: Hash,
}

/// A member of the Raft cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Member {
    pub node: u64,
    pub region: RegionName,
    pub voter: bool,
    pub leader: bool,
    /// The highest log index that the leader knows to be on the member's disk.
    pub matched: Option<u64>,
    /// The time since the member's last response to the leader.
    pub answered: Option<Millis>,
}

/// `POST /v1/cluster/init`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct InitRequest {
    /// The number of nodes that must respond with empty disks.
    pub expect: u32,
    pub config: ClusterConfig,
    /// The caller's signing key, to begin with signed approvals. The caller must then sign the returned rule change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signing_key: Option<PublicKey>,
}

/// `POST /v1/cluster/transfer-leader`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransferRequest {
    /// The name or alias of the region whose node should become the leader.
    pub to: String,
}

/// `POST /v1/cluster/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AddMemberRequest {
    /// The node's id; a wiped node returns under a new one.
    pub node: u64,
    pub region: String,
    /// The node's Raft address, `host:port`.
    pub raft: String,
    /// The address of the node's admin API, `host:port`.
    pub api: String,
    /// The id of the member that the new node replaces in the same membership change.
    #[serde(default)]
    pub replaces: Option<u64>,
}

/// `POST /v1/cluster/preference`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PreferenceRequest {
    /// Regions in order of preference, by name or alias. The first healthy one leads. Empty for no preference.
    pub regions: Vec<String>,
}

/// The cluster versions that a program supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Versions {
    pub min: u32,
    pub max: u32,
}

impl Versions {
    /// The cluster versions that this program supports.
    pub const OWN: Self = Self { min: CLUSTER_VERSION, max: CLUSTER_VERSION };
}

/// `GET /v1/cluster/node`: one node's own status, with or without a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeStatus {
    pub node: u64,
    pub region: RegionName,
    /// The version of the program that the node runs.
    pub program: String,
    /// The cluster versions that the node supports.
    pub versions: Versions,
    /// The id of the node's disk, in hex.
    pub disk: Option<String>,
    /// The cluster id, once initialized.
    pub cluster: Option<ClusterId>,
    /// Whether the node's disk holds no log.
    pub empty: bool,
    pub leads: bool,
    /// The node's current Raft term.
    pub term: u64,
    /// The index of the node's last applied entry.
    pub applied: u64,
    /// The index of the last entry that the node knows to be committed.
    pub committed: u64,
    /// The index of the last entry in the node's log, committed or not.
    pub last: u64,
    /// The term of the last entry in the node's log.
    pub last_term: u64,
    /// How long the node has had no quorum.
    pub quorum_lost: Option<Millis>,
    /// The error, while the node's disk refuses writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_space: Option<String>,
    /// The reason why the node does not count as a voter, if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<NodeCondition>,
    /// The node's problem in words, also if it still counts as a voter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The notification and traffic drivers that this node could not use if it were the leader, each with the cause.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unusable_drivers: Vec<String>,
    /// The node's wall-clock time.
    pub wall: WallTime,
}

/// One line of `GET /v1/cluster/nodes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeSeen {
    /// Whether the node has lost its disk, and asks to rejoin.
    #[serde(default)]
    pub is_wiped: bool,
    pub node: u64,
    pub region: RegionName,
    /// The node's response; absent if it was unreachable.
    pub standing: Option<NodeStatus>,
    /// The error, if the node was unreachable.
    pub cause: Option<String>,
    /// Whether this node's state at the log index `compared` equals the state of the responding node; absent if
    /// unknown.
    pub agrees: Option<bool>,
    /// The index at which states were compared.
    pub compared: Option<u64>,
}
