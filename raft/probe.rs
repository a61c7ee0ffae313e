//! A window for whoever checks this crate from outside: the simulator's invariants.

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

/// Told what happens inside, in the order it happens. It must not call back.
pub trait Probe: Send + Sync + 'static {
    /// One entry was applied; the machine is as after it.
    fn applied(&self, seen: AppliedEntry<'_>) {
        let _ = seen;
    }

    /// A whole snapshot took the machine's place.
    fn installed(&self, index: u64, hash: Hash) {
        let _ = (index, hash);
    }
}

/// What [`Probe::applied`] sees.
#[derive(Clone, Copy)]
pub struct AppliedEntry<'a> {
    /// Its place in the log.
    pub log_id: &'a LogId,
    /// The entry.
    pub entry: &'a LogEntry,
    /// State hash up to and with it.
    pub hash: Hash,
    /// The machine after it.
    pub machine: &'a Machine,
}

/// What a message on its way to a peer promises to be on the sender's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurabilityClaim {
    /// The log up to this entry.
    Entry(LogId),
    /// This vote.
    Vote(Vote),
}

/// The promise in an answer on the append stream, if it makes one.
pub fn promised_by_append(answer: &[u8]) -> Option<DurabilityClaim> {
    rpc::read_appended(answer).ok()?.ok().flatten().map(DurabilityClaim::Entry)
}

/// The promise in the answer to a vote, if it was granted.
pub fn promised_by_vote(answer: &[u8]) -> Option<DurabilityClaim> {
    let voted = rpc::read_voted(answer).ok()?;
    voted.vote_granted.then_some(DurabilityClaim::Vote(voted.vote))
}

/// Whether a node started from this disk would keep a promise.
///
/// # Errors
/// It would not start.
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
            // A snapshot may have come before an older append was answered, and taken its place.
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
/// It would not start.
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
