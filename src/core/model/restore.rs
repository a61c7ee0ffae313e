//! Restoring a backup into a new cluster.
//!
//! A backup is a snapshot of the state machine's records, plus the audit log up to that point. It enters the Raft log
//! of an uninitialized cluster in parts, so that every node has it and a lost part can be resent. The final step
//! creates the cluster with a new id, an incarnation above every one seen, and no session, lease or open promotion. The
//! cluster then waits for users to approve the backup as a rule change, and for any lease that may still be held from
//! the old cluster to expire.
//!
//! Invariants (see `docs/safety.md`):
//!  1. No lease is granted until the restore is approved and the old cluster's leases have expired.
//!  2. Every token of the restored cluster is above every token of the old cluster that could be observed.

use crate::model::audit::{AuditEntry, AuditHead, Mark};
use crate::model::config::{Cluster, ClusterId};
use crate::model::record::{Clock, Record};
use crate::model::rules::RuleId;
use crate::model::users::OperatorId;
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::time::{LogTime, Stamp};
use serde::{Deserialize, Serialize};

/// One step of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The hash of the backup, which keeps parts of different backups from mixing.
    pub backup: Hash,
    pub act: Act,
}

/// The action of a [`Restore`] step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Act {
    /// Starts a restore, discarding any unfinished one.
    Begin(Box<Begin>),
    /// Adds the next records of the backup.
    Part {
        /// The part number, starting at 0.
        part: u32,
        /// The records, in the backup's order.
        records: Vec<Record>,
    },
    /// Creates the cluster after all parts have arrived.
    Finish(Finish),
    /// Continues an upgraded cluster after all parts of its converted state have arrived. Only a node sends this.
    Resume {
        /// The last audit entries, which no node had recorded. They are in this step so that an interrupted attempt leaves
        /// none of them in an audit log.
        audit: Vec<AuditEntry>,
        /// The number of parts that were sent.
        parts: u32,
        /// The converted record of an earlier restore, whose place the upload has taken.
        restored: Option<Box<Restored>>,
    },
}

/// The header of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begin {
    /// The cluster's record at the time of the backup.
    pub cluster: Cluster,
    /// The state machine's time and id counters at the time of the backup.
    pub clock: Clock,
    /// The head of the audit chain at the time of the backup.
    pub audit: AuditHead,
    /// The saved heads of the audit chain, at which the audit log may be truncated. The first is the start of the
    /// retained log.
    pub marks: Vec<Mark>,
}

/// The parameters that complete a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finish {
    /// The number of parts that were sent.
    pub parts: u32,
    /// The newly generated id of the restored cluster.
    pub id: ClusterId,
    /// The minimum incarnation of the restored cluster: the current Unix time in seconds.
    pub incarnation: u32,
    /// The ids and addresses of the nodes, which may differ from those in the backup.
    pub seats: Vec<NodeAddress>,
}

/// A region's control node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeAddress {
    pub region: RegionName,
    /// The node's number.
    pub node: u64,
    /// The node's Raft address, `host:port`.
    pub raft: String,
    /// The address of the node's admin API, `host:port`.
    pub api: String,
}

/// The record of a restore and its progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// The hash of the backup.
    pub backup: Hash,
    /// The user who runs the restore, or the node that uploads an upgraded cluster's state.
    pub by: OperatorId,
    /// The cluster from which the backup was taken.
    pub from: ClusterId,
    pub progress: Progress,
}

/// The stage of a restore. The `Arriving` variant is much larger than the others, but exists only briefly.
#[allow(clippy::large_enum_variant)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    /// Parts of the backup are arriving, and the cluster does not exist yet.
    Arriving {
        /// The backup's header.
        begin: Begin,
        /// The number of the next expected part.
        next: u32,
    },
    /// The cluster exists, but grants no lease until users approve the restore.
    Waiting {
        /// The rule change that users must approve.
        rule: RuleId,
        /// No lease is granted before this time, even if the restore is approved.
        quiet_until: LogTime,
    },
    /// Users have approved the restore.
    Agreed {
        at: Stamp,
        /// No lease is granted before this time.
        quiet_until: LogTime,
    },
}

impl Restored {
    /// Returns the rule change whose approval the restore is waiting for, if any.
    pub fn pending_rule(&self) -> Option<RuleId> {
        match self.progress {
            Progress::Waiting { rule, .. } => Some(rule),
            Progress::Arriving { .. } | Progress::Agreed { .. } => None,
        }
    }

    /// Returns the time before which no lease may be granted, regardless of approvals.
    pub fn quiet_until(&self) -> LogTime {
        match self.progress {
            Progress::Waiting { quiet_until, .. } | Progress::Agreed { quiet_until, .. } => {
                quiet_until
            }
            Progress::Arriving { .. } => LogTime::default(),
        }
    }
}
