//! API types for backups and restores.

use crate::model::audit::AuditEntry;
use crate::model::config::ClusterId;
use crate::model::restore::NodeAddress;
use crate::types::position::{Hash, Position};
use crate::types::time::Stamp;
use serde::{Deserialize, Serialize};

/// `GET /v1/cluster/backup`: a consistent snapshot. It includes only the newest audit entries; older ones are read from
/// `/v1/audit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Backup {
    /// The backup format version.
    pub format: u32,
    pub cluster: String,
    pub id: ClusterId,
    /// The cluster version.
    pub version: u32,
    /// The first part of the cluster's fencing tokens.
    pub incarnation: u32,
    /// The index of the last log entry in the backup.
    pub index: u64,
    /// The index of the last entry known to be committed. It is below `index` only in a backup of a single node.
    pub committed: u64,
    /// The timestamp of the last log entry in the backup.
    pub taken: Stamp,
    /// The backup's header in base64: the cluster record, the clock, and the audit log's head and truncation points.
    pub begin: Vec<String>,
    /// The records in base64.
    pub records: Vec<String>,
    /// The last audit entry removed by retention. The chain continues from it.
    pub start: Position,
    /// The newest audit entries, oldest first.
    pub audit: Vec<AuditEntry>,
}

/// `POST /v1/cluster/restore`. All nodes must have empty disks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestoreRequest {
    /// Hash of the backup.
    pub backup: Hash,
    /// The number of nodes that must respond with empty disks.
    pub expect: u32,
    /// The backup's header in base64: the cluster record, the clock, and the audit log's head and truncation points.
    pub begin: Vec<String>,
    /// Nodes whose addresses differ from those in the backup.
    #[serde(default)]
    pub seats: Vec<NodeAddress>,
}

/// `POST /v1/cluster/restore/parts`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestorePartRequest {
    /// Hash of the backup.
    pub backup: Hash,
    /// The part number, starting at 0.
    pub part: u32,
    /// Audit entries, in order.
    #[serde(default)]
    pub audit: Vec<AuditEntry>,
    /// Records in base64.
    #[serde(default)]
    pub records: Vec<String>,
}

/// `POST /v1/cluster/restore/finish`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestoreFinishRequest {
    /// Hash of the backup.
    pub backup: Hash,
    /// Parts that were sent.
    pub parts: u32,
    /// Nodes whose addresses differ from those in the backup.
    #[serde(default)]
    pub seats: Vec<NodeAddress>,
}
