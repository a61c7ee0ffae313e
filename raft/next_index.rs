//! Chooses where a new leader's first append to each follower starts.
//!
//! openraft finds the end of a follower's log by binary search, with one round trip per step, and commits nothing
//! meanwhile. With 10 000 retained entries that takes nine round trips. But a follower that granted its vote also
//! reported its last log id. If the leader has that same entry, both logs are identical up to it (Raft's log matching
//! property). The follower's log cannot change before this leader changes it, because the follower now rejects lower
//! votes. So the first append starts there.
//!
//! Invariant: an append is moved only onto an entry that both nodes have. If the follower lacks that entry, it reports
//! a conflict, and openraft falls back to its search.

use crate::codec::rpc::{AppendRequest, RequestVote, VoteReply};
use crate::log_store::LogStore;
use crate::types::{LeaderId, LogId};
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The ends of the other nodes' logs, as reported in their vote responses.
#[derive(Clone)]
pub(crate) struct NextIndex {
    log: LogStore,
    /// For each voter: the candidate that it voted for, and its last log id at that time.
    voter_last_log_ids: Arc<Mutex<BTreeMap<u64, (LeaderId, LogId)>>>,
}

impl NextIndex {
    pub fn new(log: LogStore) -> Self {
        Self { log, voter_last_log_ids: Arc::default() }
    }

    /// Records the end of a voter's log if it granted the vote, and forgets it otherwise.
    pub fn record_vote(&self, by: u64, request: &RequestVote, response: &VoteReply) {
        match response.last_log_id.filter(|_| response.vote_granted) {
            Some(end) => lock(&self.voter_last_log_ids).insert(by, (request.vote.leader_id, end)),
            None => lock(&self.voter_last_log_ids).remove(&by),
        };
    }

    /// If `append` starts before the follower's known last entry, returns a request to send instead. That request
    /// starts after the follower's last entry and carries the missing entries, at most up to the leader's own first
    /// entry.
    pub fn skip_ahead(&self, to: u64, append: &AppendRequest) -> Option<AppendRequest> {
        let AppendRequest { vote, prev_log_id, leader_commit, .. } = *append;
        let leader = vote.leader_id;
        let known = lock(&self.voter_last_log_ids).get(&to).copied();
        let (_, end) = known.filter(|(voted_for, _)| *voted_for == leader)?;
        // Do not replace an append that has no previous entry. A follower with a restored disk may lack `end` and
        // report a conflict, and openraft panics on a conflict for such an append.
        prev_log_id?;
        if prev_log_id >= Some(end) || self.log.log_id(end.index) != Some(end) {
            return None;
        }
        let mut entries = self.log.entries_from(end.index + 1);
        let first_own = entries.iter().position(|entry| entry.log_id.leader_id == leader);
        entries.truncate(first_own.map_or(usize::MAX, |at| at + 1));
        Some(AppendRequest { vote, prev_log_id: Some(end), entries, leader_commit })
    }

    /// Forgets a follower's recorded last log id if the follower reported a conflict at that same entry.
    pub fn record_conflict(&self, follower: u64, at: LogId) {
        let mut ends = lock(&self.voter_last_log_ids);
        if ends.get(&follower).is_some_and(|(_, end)| *end == at) {
            ends.remove(&follower);
        }
    }
}

#[cfg(test)]
#[path = "tests/next_index.rs"]
pub(crate) mod tests;
