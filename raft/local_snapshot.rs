//! A copy of one node's complete state, for recovery when no other node is left.
//!
//! The copy includes the log entries that this node has not yet applied. Such an entry may be committed: if both this
//! node and a lost leader stored it, the client may have received an acknowledgement. Including an uncommitted entry
//! has the same effect as a request with an unknown outcome that succeeded.

use crate::node::Node;
use crate::types::EntryPayload;
use cryptorun_core::machine::Machine;
use cryptorun_platform::boxed;
use openraft::RaftLogReader;
use std::io;

/// One node's state machine with its whole log applied.
#[derive(Clone, Debug)]
pub struct LocalSnapshot {
    pub machine: Machine,
    /// Index of the last entry applied to `machine`.
    pub index: u64,
    /// Index of the last entry that is known to be committed.
    pub committed: u64,
}

impl Node {
    /// Returns a copy of the state machine with every entry of this node's log applied, committed or not.
    #[boxed]
    pub async fn local_snapshot(&self) -> io::Result<LocalSnapshot> {
        let (mut machine, committed) = self.with_machine_at(|machine, at| (machine.clone(), at));
        let mut log = self.0.log.clone();
        let mut index = committed;
        for entry in log.try_get_log_entries(committed + 1..).await? {
            index = entry.log_id.index;
            if let EntryPayload::Normal(payload) = &entry.payload {
                machine.apply(index, payload.entry());
            }
        }
        Ok(LocalSnapshot { machine, index, committed })
    }
}
