//! Hooks through which the simulator checks this crate's invariants.

use crate::codec::rpc;
use crate::codec::snapshot::decode_snapshot_header;
use crate::disk_id::DiskId;
use crate::error::RaftStartError;
use crate::log_store::{AllowAllPurges, LogStore};
use crate::snapshot::Snapshots;
use crate::types::{LogEntry, LogId, Vote};
use cryptorun_core::machine::Machine;
use cryptorun_core::types::position::Hash;
use cryptorun_platform::boxed;
use cryptorun_platform::disk::Disk;
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::segments::{Owner, WriterMode};
use openraft::RaftLogReader;
use std::path::Path;
use std::sync::Arc;

/// Observes state machine events in the order in which they happen. It must not call back into the node.
pub trait RaftProbe: Send + Sync + 'static {
    /// Called after an entry was applied.
    fn applied(&self, seen: AppliedEntry<'_>);

    /// Called after a snapshot replaced the state machine.
    fn installed(&self, index: u64, hash: Hash);
}

/// The argument of [`RaftProbe::applied`].
#[derive(Clone, Copy)]
pub struct AppliedEntry<'a> {
    pub log_id: &'a LogId,
    pub entry: &'a LogEntry,
    /// The state hash after the entry.
    pub hash: Hash,
    /// The state machine after the entry.
    pub machine: &'a Machine,
}

/// The log entry or vote that an outgoing message claims to be durable on the sender's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurabilityClaim {
    /// The log is durable up to and including this entry.
    Entry(LogId),
    Vote(Vote),
}

/// Returns the entry that an append response claims to be durable, if any.
pub fn claim_of_append_reply(response: &[u8]) -> Option<DurabilityClaim> {
    rpc::decode_append_reply(response).ok()?.ok().flatten().map(DurabilityClaim::Entry)
}

/// Returns the vote that a vote response claims to be durable, if the vote was granted.
pub fn claim_of_vote_reply(response: &[u8]) -> Option<DurabilityClaim> {
    let voted = rpc::decode_vote_reply(response).ok()?;
    voted.vote_granted.then_some(DurabilityClaim::Vote(voted.vote))
}

/// Returns whether a node started from this disk would have the claimed entry or vote.
///
/// # Errors
/// The node would not start.
#[boxed]
pub async fn is_claim_durable(
    claim: DurabilityClaim,
    disk: Arc<dyn Disk>,
    dir: &Path,
    owner: Owner,
    writer_mode: WriterMode,
) -> Result<bool, RaftStartError> {
    let snapshots = Snapshots::open(disk.clone(), &dir.join("snapshots"))?;
    let mut log = open_log(disk, dir, owner, writer_mode)?;
    Ok(match claim {
        DurabilityClaim::Entry(id) => {
            let (_, purged) = log.last_and_purged();
            let in_log = log.log_id(id.index) == Some(id) || purged >= Some(id);
            // A snapshot may have replaced the entries before the response to an older append was sent.
            in_log
                || snapshots
                    .newest(decode_snapshot_header)?
                    .and_then(|found| found.content.meta.last_log_id)
                    >= Some(id)
        }
        DurabilityClaim::Vote(vote) => {
            matches!(log.read_vote().await, Ok(Some(kept)) if kept >= vote)
        }
    })
}

/// Returns how many synced write batches this disk's Raft log has recorded for `peer`.
///
/// # Errors
/// A node would not start from this disk.
pub fn recorded_peer_batch_count(
    peer: u64,
    disk: Arc<dyn Disk>,
    dir: &Path,
    owner: Owner,
    writer_mode: WriterMode,
) -> Result<u64, RaftStartError> {
    Ok(open_log(disk, dir, owner, writer_mode)?.peer_batches().remove(&peer).unwrap_or_default())
}

fn open_log(
    disk: Arc<dyn Disk>,
    dir: &Path,
    owner: Owner,
    writer_mode: WriterMode,
) -> Result<LogStore, RaftStartError> {
    // `LogStore::open` needs an id for a new disk, but ignores it here because an initialized disk already has one.
    let new_disk_id = DiskId::generate(&SeededRandom::new(0));
    let (dir, gate) = (dir.join("log"), Arc::new(AllowAllPurges));
    LogStore::open(disk, &dir, owner, Some(256 << 10), writer_mode, gate, new_disk_id)
}
