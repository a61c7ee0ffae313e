//! Hooks through which the simulator checks this crate's invariants.

use crate::codec::rpc;
use crate::codec::snapshot::read_where;
use crate::disk_id::DiskId;
use crate::error::StartError;
use crate::log_store::{LogStore, NoGate};
use crate::snapshot::Snapshots;
use crate::types::{LogEntry, LogId, Vote};
use cryptorun_core::machine::Machine;
use cryptorun_core::types::position::Hash;
use cryptorun_platform::boxed;
use cryptorun_platform::disk::Disk;
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::segments::{Driver, Owner};
use openraft::RaftLogReader;
use std::path::Path;
use std::sync::Arc;

/// Observes state machine events in the order in which they happen. It must not call back into the node.
pub trait Probe: Send + Sync + 'static {
    /// Called after an entry was applied.
    fn applied(&self, seen: AppliedEntry<'_>) {
        let _ = seen;
    }

    /// Called after a snapshot replaced the state machine.
    fn installed(&self, index: u64, hash: Hash) {
        let _ = (index, hash);
    }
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

/// The state that an outgoing message claims to be durable on the sender's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurabilityClaim {
    /// The log is durable up to and including this entry.
    Entry(LogId),
    Vote(Vote),
}

/// Returns the durability claim that an append response makes, if any.
pub fn promised_by_append(answer: &[u8]) -> Option<DurabilityClaim> {
    rpc::read_appended(answer).ok()?.ok().flatten().map(DurabilityClaim::Entry)
}

/// Returns the durability claim that a vote response makes, if the vote was granted.
pub fn promised_by_vote(answer: &[u8]) -> Option<DurabilityClaim> {
    let voted = rpc::read_voted(answer).ok()?;
    voted.vote_granted.then_some(DurabilityClaim::Vote(voted.vote))
}

/// Returns whether a node started from this disk would satisfy the claim.
///
/// # Errors
/// The node would not start.
#[boxed]
pub async fn is_kept(
    promise: DurabilityClaim,
    disk: Arc<dyn Disk>,
    dir: &Path,
    owner: Owner,
    driver: Driver,
) -> Result<bool, StartError> {
    let snapshots = Snapshots::open(disk.clone(), &dir.join("snapshots"))?;
    let mut log = open_log(disk, dir, owner, driver)?;
    Ok(match promise {
        DurabilityClaim::Entry(id) => {
            let (_, purged) = log.ends();
            let in_log = log.log_id(id.index) == Some(id) || purged >= Some(id);
            // A snapshot may have replaced the entries before the response to an older append was sent.
            in_log
                || snapshots.newest(read_where)?.and_then(|found| found.content.meta.last_log_id)
                    >= Some(id)
        }
        DurabilityClaim::Vote(vote) => {
            matches!(log.read_vote().await, Ok(Some(kept)) if kept >= vote)
        }
    })
}

/// Returns the number of batches that a node started from this disk would remember of a peer's log.
///
/// # Errors
/// The node would not start.
pub fn remembered_batches(
    peer: u64,
    disk: Arc<dyn Disk>,
    dir: &Path,
    owner: Owner,
    driver: Driver,
) -> Result<u64, StartError> {
    Ok(open_log(disk, dir, owner, driver)?.peer_batches().remove(&peer).unwrap_or_default())
}

fn open_log(
    disk: Arc<dyn Disk>,
    dir: &Path,
    owner: Owner,
    driver: Driver,
) -> Result<LogStore, StartError> {
    // A copy of an initialized disk has an id already.
    let drawn = DiskId::draw(&SeededRandom::new(0));
    LogStore::open(disk, &dir.join("log"), owner, Some(256 << 10), driver, Arc::new(NoGate), drawn)
}
