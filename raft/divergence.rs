//! Detects committed histories that contradict each other, and keeps their nodes apart.
//!
//! Raft assumes that this cannot happen, and would overwrite one history with the other. It does happen if a restored
//! node forms a quorum while the only node that could detect the restore is away, or if a node's state is corrupt.
//!
//! Invariants:
//!  1. No append or snapshot that contradicts a committed entry reaches openraft.
//!  2. Two nodes that are known to differ exchange no vote, entry or read index. So at most one of them has a quorum.
//!  3. A node that differs from most voters takes part in no quorum, also after a restart, until its marker is
//!     deleted.

use crate::codec::rpc::{AppendRequest, ReadFrom};
use crate::codec::snapshot::AppliedState;
use crate::error::RaftStartError;
use crate::lineage::HistoryEnd;
use crate::log_store::LogStore;
use crate::state_machine::StateMachine;
use crate::types::{LeaderId, LogId};
use cryptorun_platform::disk::{self, Disk};
use cryptorun_platform::lock;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

pub(crate) const MARKER_FILE: &str = "DIVERGED";
const MARKER_TEXT: &str = "The other nodes contradict this node's committed history, so it does not \
    vote.\nKeep this folder, and follow docs/runbooks/diverged-nodes.md.\n";

pub(crate) struct Divergence {
    log: LogStore,
    machine: StateMachine,
    disk: Arc<dyn Disk>,
    marker: PathBuf,
    state: Mutex<State>,
}

struct State {
    /// The peers whose history contradicts this node's.
    differing: BTreeSet<u64>,
    /// Whether most voters have contradicted this node.
    is_outvoted: bool,
    has_marker: bool,
}

impl Divergence {
    pub fn open(
        log: LogStore,
        machine: StateMachine,
        disk: Arc<dyn Disk>,
        dir: &Path,
    ) -> Result<Self, RaftStartError> {
        let marker = dir.join(MARKER_FILE);
        let has_marker = disk.exists(&marker).map_err(|source| RaftStartError::Disk {
            action: "look for",
            path: disk.display_path(&marker),
            source,
        })?;
        let state = State { differing: BTreeSet::new(), is_outvoted: has_marker, has_marker };
        Ok(Self { log, machine, disk, marker, state: Mutex::new(state) })
    }

    pub fn is_outvoted(&self) -> bool {
        lock(&self.state).is_outvoted
    }

    pub fn differing_peers(&self) -> BTreeSet<u64> {
        lock(&self.state).differing.clone()
    }

    /// Returns whether this node may take part in a quorum with `peer`.
    pub fn allows(&self, peer: u64) -> bool {
        let state = lock(&self.state);
        !state.is_outvoted && !state.differing.contains(&peer)
    }

    pub fn history_end(&self) -> Option<HistoryEnd> {
        self.machine.inner().with_applied_state(AppliedState::end)
    }

    /// Compares the end of a peer's history with this node's history. Of two nodes, the one that is ahead can tell.
    pub fn compare(&self, peer: u64, theirs: &HistoryEnd) {
        let machine = self.machine.inner();
        if machine.with_applied_state(|own| own.contradicts(theirs))
            || machine.hash_at(theirs.id.index).is_some_and(|own| own != theirs.hash)
        {
            self.record_difference(peer, theirs.id.index);
        }
    }

    /// Returns whether an append may be passed to openraft, which does not compare entries that are committed.
    pub fn admits_append(&self, peer: u64, request: &AppendRequest) -> bool {
        // A deposed leader may have entries that were never committed, and must learn of the higher vote.
        let is_current = self.log.vote().is_none_or(|own| request.vote >= own);
        let committed = self.log.committed().max(self.history_end().map(|end| end.id));
        if let Some(committed) = committed.filter(|_| is_current) {
            let entries = request.entries.iter().map(|entry| entry.log_id);
            for id in request.prev_log_id.into_iter().chain(entries) {
                let is_contradicted = match id.index > committed.index {
                    true => id.leader_id < committed.leader_id,
                    false => self.log.log_id(id.index).map_or(id > committed, |own| own != id),
                };
                if is_contradicted {
                    self.record_difference(peer, id.index);
                }
                if is_contradicted || id.index >= committed.index {
                    break;
                }
            }
        }
        self.allows(peer)
    }

    /// Returns whether a snapshot may be passed to openraft, which would replace this node's log and state with it.
    pub fn admits_snapshot(&self, peer: u64, snapshot: &AppliedState) -> bool {
        snapshot.end().inspect(|theirs| self.compare(peer, theirs));
        if let Some(own) = self.history_end().filter(|own| snapshot.contradicts(own)) {
            self.record_difference(peer, own.id.index);
        }
        self.allows(peer)
    }

    /// Returns whether a read may be served after applying up to the index that `leader` has just confirmed. A longer
    /// history that contradicts the leader's reaches that index without receiving any entry.
    pub fn admits_read(&self, leader: u64, from: ReadFrom) -> bool {
        let ReadFrom { index, term, leadership } = from;
        let id = LogId { leader_id: LeaderId { term, node_id: leader }, index };
        if self.machine.inner().with_applied_state(|own| own.lineage.contradicts(id, leadership)) {
            self.record_difference(leader, id.index);
        }
        self.allows(leader)
    }

    /// Records that the histories of this node and `peer` differ at or before `index`.
    pub fn record_difference(&self, peer: u64, index: u64) {
        if lock(&self.state).differing.insert(peer) {
            tracing::error!(
                peer,
                index,
                "a peer's committed history differs from this node's; follow docs/runbooks/diverged-nodes.md"
            );
        }
    }

    /// Forgets a peer that has restarted, perhaps with another disk. It is compared again before it gets a vote.
    pub fn forget(&self, peer: u64) {
        lock(&self.state).differing.remove(&peer);
    }

    /// Forgets the peers that have left the cluster, and bars this node if most of the `voters` contradict it.
    pub async fn update(&self, peers: &BTreeSet<u64>, voters: &BTreeSet<u64>) {
        let needs_marker = {
            let mut state = lock(&self.state);
            state.differing.retain(|peer| peers.contains(peer));
            state.is_outvoted |= state.differing.intersection(voters).count() * 2 > voters.len();
            state.is_outvoted && !state.has_marker
        };
        if !needs_marker {
            return;
        }
        let (disk, path) = (self.disk.clone(), self.marker.clone());
        let write = move || disk::replace(&*disk, &path, MARKER_TEXT.as_bytes());
        match self.machine.inner().blocking.run(write).await {
            Ok(()) => {
                lock(&self.state).has_marker = true;
                tracing::error!(
                    "most voters contradict this node; it keeps its log and no longer votes"
                );
            }
            Err(error) => tracing::warn!(%error, "cannot record that this node has diverged"),
        }
    }
}
