//! The reasons why a node that responds does not count as a voter.

use serde::{Deserialize, Serialize};

/// The reason why a node responds but does not count as a voter.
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
}

impl std::fmt::Display for NodeCondition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Restored => "was restored from an older disk and does not vote yet",
            Self::Behind => "does not keep up with the log",
            Self::Wiped => "has lost its disk",
        })
    }
}
