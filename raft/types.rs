//! The type configuration for openraft, and short aliases for its types.
//!
//! openraft's types do not use serde. Everything written to disk or sent to a peer is encoded by [`crate::codec`], so
//! upgrading openraft changes neither format.

use crate::codec::RaftCodecError;
use crate::disk_id::DiskId;
use crate::runtime::Runtime;
use bytes::Bytes;
use cryptorun_core::model::command::{CommandResult, Entry};
use cryptorun_core::model::restore::NodeAddress;
use cryptorun_core::types::region::RegionName;
use std::fmt;
use std::sync::Arc;

openraft::declare_raft_types!(
    /// The openraft type configuration.
    pub TypeConfig:
        D = Payload,
        R = ApplyResponse,
        NodeId = u64,
        Node = Member,
        AsyncRuntime = Runtime,
);

pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(crate) type LeaderId = openraft::alias::CommittedLeaderIdOf<TypeConfig>;
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type LogEntry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type EntryPayload = openraft::EntryPayload<Payload, Membership>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type SnapshotOf = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;
/// A complete snapshot in its file format. It is validated before it is passed to openraft.
pub(crate) type SnapshotData = Bytes;

/// A node's entry in the Raft membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node's region, which must match its certificate.
    pub region: RegionName,
    /// The id in the node's certificate.
    pub name: String,
    /// The address for Raft peers, as `host:port`.
    pub raft: String,
    /// The address of the admin API, as `host:port`.
    pub api: String,
    /// The id of the disk that the node joined with, if it reported one.
    pub disk: Option<DiskId>,
}

/// An empty placeholder, which openraft requires.
impl Default for Member {
    fn default() -> Self {
        let (region, text) = (RegionName::from(""), String::new);
        Self { region, name: text(), raft: text(), api: text(), disk: None }
    }
}

/// Creates a member from a declared address. Its certificate name and disk id are not known yet.
impl From<&NodeAddress> for Member {
    fn from(address: &NodeAddress) -> Self {
        let NodeAddress { region, node: _, raft, api } = address.clone();
        Self { region, raft, api, ..Self::default() }
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {} at {}", self.name, self.region, self.raft)
    }
}

/// The payload of a Raft log entry: the decoded [`Entry`] and its bytes, which are encoded once for the disk and all
/// peers.
#[derive(Clone)]
pub struct Payload {
    entry: Arc<Entry>,
    bytes: Bytes,
}

impl Payload {
    /// # Errors
    /// The encoded entry exceeds [`crate::codec::ENTRY_MAX`].
    pub fn new(entry: Entry) -> Result<Self, RaftCodecError> {
        let bytes = crate::codec::command::encode(&entry)?;
        Ok(Self { entry: Arc::new(entry), bytes: bytes.into() })
    }

    /// # Errors
    /// The bytes are not an entry that this version can decode.
    pub fn decode(bytes: &[u8]) -> Result<Self, RaftCodecError> {
        let entry = crate::codec::command::decode(bytes)?;
        // Copy the bytes: a slice would pin the whole receive buffer for as long as the log keeps the entry.
        Ok(Self { entry: Arc::new(entry), bytes: Bytes::copy_from_slice(bytes) })
    }

    pub fn entry(&self) -> &Entry {
        &self.entry
    }

    pub fn shared_entry(&self) -> Arc<Entry> {
        self.entry.clone()
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Payload {}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entry.fmt(f)
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes by {}", self.bytes.len(), self.entry.actor)
    }
}

/// The result of applying an entry, for its proposer. `None` if the entry carried no command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyResponse(pub Option<CommandResult>);

impl fmt::Display for ApplyResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            None => "nothing to say",
            Some(Ok(_)) => "done",
            Some(Err(_)) => "refused",
        })
    }
}
