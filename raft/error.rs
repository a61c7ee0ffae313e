//! Error types of the Raft node, with variants grouped by what the caller does next.

use crate::codec::RaftCodecError;
use crate::disk_id::DiskId;
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_platform::segments::{self, NoSpace};
use std::path::PathBuf;

/// The reason why a node cannot start. See [`Self::exit_code`].
#[derive(Debug, thiserror::Error)]
pub enum RaftStartError {
    /// The log belongs to another node or cluster, is locked, damaged or inaccessible, or the disk is full.
    #[error(transparent)]
    Log(#[from] segments::SegmentOpenError),
    /// A log record has a valid checksum but does not decode.
    #[error(
        "{path}: cannot decode segment {segment} at offset {offset}; start the program that wrote it, or \
         a newer one"
    )]
    Undecodable { path: PathBuf, segment: u64, offset: u64, source: RaftCodecError },
    /// The log has a gap in its entries.
    #[error("{path}: entry {index} is missing from the log; restore this disk from a peer")]
    MissingEntry { path: PathBuf, index: u64 },
    /// No readable snapshot reaches the start of the log.
    #[error(
        "{path}: no readable snapshot reaches entry {needed}, where the log starts; wipe this disk and \
         add the node under a new number"
    )]
    NoSnapshot { path: PathBuf, needed: u64 },
    /// The membership lists another disk for this node: the snapshot or the log came from a different disk.
    #[error(
        "node {node} joined with disk {joined}, but this log is from disk {own}; wipe the data folder and \
         add the node under a new number"
    )]
    OtherDisk { node: u64, own: DiskId, joined: DiskId },
    /// The log is from a release before cluster version 7. [`crate::Node::open`] upgrades it.
    #[error("the log is from an earlier release")]
    EarlierRelease,
    #[error(
        "{path} was written at cluster version {version}, and this program has {CLUSTER_VERSION}; install the newer program"
    )]
    LaterRelease { path: PathBuf, version: u32 },
    #[error("cannot upgrade {path}, which stays usable by its release")]
    Upgrade { path: PathBuf, source: crate::migrate::UpgradeError },
    #[error("cannot open the state store {path}")]
    Store { path: PathBuf, source: crate::state_store::StateStoreError },
    /// A file could not be read or written.
    #[error("cannot {action} {path}")]
    Disk { action: &'static str, path: PathBuf, source: std::io::Error },
    /// openraft rejected the timing configuration.
    #[error("invalid timing: {0}")]
    Timing(String),
    /// openraft failed to start.
    #[error("cannot start Raft: {0}")]
    Raft(String),
}

impl RaftStartError {
    /// Returns the process exit code.
    pub fn exit_code(&self) -> u8 {
        if matches!(self, Self::Timing(_)) { 2 } else { 8 }
    }
}

/// The reason why proposing a command to Raft failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Another node is the leader; retry there. Nothing was appended.
    #[error("node {leader} leads")]
    NotLeader { leader: u64 },
    /// There is no leader, or the leader has lost its quorum. Nothing was appended.
    #[error("no leader has a quorum now; try again")]
    NoLeader,
    /// Too many proposals are in flight. Nothing was appended.
    #[error("too many proposals in flight; try again")]
    Overloaded,
    #[error("the command is too large for a log entry: {0}")]
    TooLarge(String),
    /// This node is the leader, but its disk is full. Nothing was appended.
    #[error("this node cannot write: {0}")]
    NoSpace(NoSpace),
    /// The command may have been appended, and may or may not commit.
    #[error(
        "outcome unknown: the entry was appended but no commit was seen; look it up by its idempotency key"
    )]
    OutcomeUnknown,
    /// This node is shutting down or its disk failed.
    #[error("this node has stopped")]
    Stopped,
}

/// The reason why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftReadError {
    /// This node knows of no leader.
    #[error("no leader is known; a stale read is possible")]
    NoLeader,
    /// The leader could not confirm that it is still the leader.
    #[error("no quorum confirmed the leader; a stale read is possible")]
    NoQuorum,
    /// This node did not apply the required index in time.
    #[error("timed out waiting for index {index} (last applied: {applied})")]
    TooSlow { index: u64, applied: u64 },
    /// This node is shutting down or its disk failed.
    #[error("this node has stopped")]
    Stopped,
}

/// The reason why a membership change or leadership transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// This node is not the leader; retry on the leader.
    #[error("this node is not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<u64>,
    },
    #[error("this cluster already has members")]
    AlreadyInitialized,
    #[error("node {id} is not a member")]
    NoMember { id: u64 },
    /// Another change is in progress, or the new voters cannot form a quorum.
    #[error("membership change refused: {0}")]
    Refused(String),
    #[error("node {id} cannot lead: it {condition}")]
    CannotLead { id: u64, condition: cryptorun_core::model::node_condition::NodeCondition },
    /// The change timed out, but may still take effect.
    #[error(
        "the change of members or of the leader was not confirmed; check with: cryptorun cluster status"
    )]
    OutcomeUnknown,
    /// This node is shutting down or its disk failed.
    #[error("this node has stopped")]
    Stopped,
}
