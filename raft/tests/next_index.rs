use super::*;
use crate::log_store::APPEND_ENTRIES_MAX;
use crate::log_store::tests::{append_blank_entries, blank_entry, id, open};
use crate::types::Vote;
use cryptorun_platform::disk::SimDisk;

const FOLLOWER: u64 = 2;

/// Returns the `NextIndex` of a node with an empty log.
pub(crate) fn empty_next_index() -> NextIndex {
    NextIndex::new(open(&SimDisk::new()).expect("opens"))
}

/// Returns the `NextIndex` of a leader of term 9, whose own entries start at `own` and follow entries of term 1.
async fn next_index_of_leader(own: u64) -> NextIndex {
    let mut next = empty_next_index();
    append_blank_entries(&mut next.log, 1, 0..own).await;
    append_blank_entries(&mut next.log, 9, own..own + 2).await;
    next
}

/// Records a vote response, granted or not, in which the follower reports `end` as its last log id.
fn record_vote(next: &NextIndex, term: u64, granted: bool, end: LogId) {
    let request = RequestVote::new(Vote::new(term, 1), Some(id(1, 99)));
    let response = VoteReply::new(Vote::new(term, 1), Some(end), granted);
    next.record_vote(FOLLOWER, &request, &response);
}

/// Returns the append with which openraft's binary search would probe at index `middle`.
fn probe_at(middle: u64) -> AppendRequest {
    let entries = vec![blank_entry(1, middle + 1)];
    let prev_log_id = Some(id(1, middle));
    AppendRequest { vote: Vote::new_committed(9, 1), prev_log_id, entries, leader_commit: None }
}

/// Returns the previous log id and the entry ids of the append that replaces a probe at `middle`.
fn rewritten_probe(next: &NextIndex, middle: u64) -> Option<(Option<LogId>, Vec<LogId>)> {
    let append = next.skip_ahead(FOLLOWER, &probe_at(middle))?;
    Some((append.prev_log_id, append.entries.iter().map(|entry| entry.log_id).collect()))
}

#[tokio::test(start_paused = true)]
async fn first_append_starts_at_the_voters_reported_log_end() {
    let next = next_index_of_leader(100).await;
    record_vote(&next, 9, true, id(1, 97));
    let missing = vec![id(1, 98), id(1, 99), id(9, 100)];
    for _ in 0..2 {
        // A second call returns the same request, so that a lost append can be retried.
        assert_eq!(rewritten_probe(&next, 50), Some((Some(id(1, 97)), missing.clone())));
    }
    assert_eq!(rewritten_probe(&next, 98), None);
}

#[tokio::test(start_paused = true)]
async fn lagging_follower_is_probed_and_gets_a_bounded_batch() {
    let next = next_index_of_leader(1000).await;
    let end = id(1, 10);
    record_vote(&next, 9, true, end);
    // A probe beyond the follower's last entry is not replaced, because the response would then be below the index that
    // openraft probed.
    assert_eq!(rewritten_probe(&next, 500), None);
    next.record_conflict(FOLLOWER, id(1, 500));
    let (prev, entries) = rewritten_probe(&next, 8).expect("is below its end");
    assert_eq!((prev, entries.len() as u64), (Some(end), APPEND_ENTRIES_MAX));
}

#[tokio::test(start_paused = true)]
async fn uncertain_log_end_falls_back_to_binary_search() {
    let next = next_index_of_leader(100).await;
    assert_eq!(rewritten_probe(&next, 50), None, "the follower has not voted");
    for (why, term, granted, end) in [
        ("another leader's", 8, true, id(1, 97)),
        ("no vote", 9, false, id(1, 97)),
        ("an entry that the leader does not hold", 9, true, id(2, 97)),
        ("one beyond its log", 9, true, id(1, 200)),
    ] {
        record_vote(&next, term, granted, end);
        assert_eq!(rewritten_probe(&next, 50), None, "{why}");
    }
    record_vote(&next, 9, true, id(1, 97));
    next.record_conflict(FOLLOWER, id(1, 97));
    assert_eq!(rewritten_probe(&next, 50), None, "the follower reported a conflict");
}

impl NextIndex {
    pub(crate) fn log(&self) -> LogStore {
        self.log.clone()
    }
}
