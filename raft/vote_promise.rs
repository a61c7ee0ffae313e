//! Keeps a follower's promise not to vote against its leader across a restart.
//!
//! A node that acknowledges a leader votes for no other node for one maximum election timeout. The leader relies on
//! this for lease reads ([`crate::read`]). openraft keeps the promise only in memory. With a restarted node's vote,
//! another node could become leader and write while the old leader still serves reads that miss those writes. So the
//! promise starts again when the node starts.
//!
//! The promise delays no election needlessly. A node with an empty disk, or that was itself the leader, has promised
//! nothing. A leadership transfer releases the promise. If all nodes restart, none campaigns before the promise expires
//! ([`crate::tasks`]).

use crate::codec::rpc::RequestVote;
use crate::types::Vote;
use cryptorun_core::types::time::Timing;
use tokio::time::Instant;

/// The period after startup during which a former follower refuses to vote.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VotePromise {
    until: Option<Instant>,
}

impl VotePromise {
    /// Returns the period during which a node that starts now must not vote, given the last `vote` saved on its disk.
    pub fn at_start(node: u64, vote: Option<Vote>, timing: &Timing) -> Self {
        let follows = vote.is_some_and(|vote| vote.committed && vote.leader_id.node_id != node);
        Self { until: follows.then(|| Instant::now() + timing.election_max.to_duration()) }
    }

    /// Returns whether this node must refuse the vote request.
    pub fn forbids(&self, request: &RequestVote) -> bool {
        !request.leadership_transfer && self.until.is_some_and(|until| Instant::now() < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::Profile;

    #[tokio::test(start_paused = true)]
    async fn only_a_restarted_follower_withholds_its_vote_for_one_timeout() {
        let timing = Timing::of(Profile::Wan);
        let followed = |node| Vote::new_committed(7, node);
        let other = RequestVote::new(Vote::new(8, 3), None);
        let handed_over = RequestVote { leadership_transfer: true, ..other.clone() };
        for vote in [None, Some(Vote::new(7, 2)), Some(followed(1))] {
            assert!(!VotePromise::at_start(1, vote, &timing).forbids(&other), "{vote:?}");
        }
        let promise = VotePromise::at_start(1, Some(followed(2)), &timing);
        assert!(promise.forbids(&other) && !promise.forbids(&handed_over));
        tokio::time::advance(timing.election_max.to_duration()).await;
        assert!(!promise.forbids(&other));
    }
}
