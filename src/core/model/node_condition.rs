//! The problems of a node that still responds.

use serde::{Deserialize, Serialize};

/// The problem of a node that still responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum NodeCondition {
    /// The node's disk was restored to an earlier state, and the node has not caught up yet.
    Restored,
    /// The node has not applied an entry that another node applied ten seconds ago.
    Behind,
    /// The node has lost the disk that it joined with, and must be replaced.
    Wiped,
    /// The node's committed entries or its state contradict those of other nodes.
    Diverged,
    /// A write to the node's log has not become durable for several seconds.
    DiskHung,
    /// Most writes to the node's log take longer than a heartbeat to become durable.
    DiskSlow,
}

impl NodeCondition {
    /// Returns whether the node still counts as a voter, and may answer for the cluster.
    pub fn counts_as_voter(self) -> bool {
        self == Self::DiskSlow
    }

    pub fn is_about_disk_speed(self) -> bool {
        matches!(self, Self::DiskHung | Self::DiskSlow)
    }
}

impl std::fmt::Display for NodeCondition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Restored => "was restored from an older disk and does not vote yet",
            Self::Behind => "does not keep up with the Raft leader",
            Self::Wiped => "has lost its disk",
            Self::Diverged => "has a history that other nodes contradict",
            Self::DiskHung => "has a disk that does not complete its writes",
            Self::DiskSlow => "has a slow disk",
        })
    }
}
