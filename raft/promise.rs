//! What a node still owes a leader that it followed before it was started again.
//!
//! Whoever acknowledges a leader elects nobody else for one longest election time: on that the leader
//! relies when it answers reads by lease (`read.rs`). openraft keeps this promise in memory, and a node
//! that comes back has none: with its vote another could lead, and write, while the first still answers
//! as if nothing had been written. So the promise begins anew with the node.
//!
//! Nobody waits for it who need not: an empty disk has promised nothing, nor has one that led itself; a
//! leader that hands over has let everybody go; and where all were started again, nobody stands for
//! election before it is over ([`crate::tasks`]).

use crate::codec::rpc::AskVote;
use crate::types::Vote;
use cryptorun_core::types::time::Timing;
use tokio::time::Instant;

/// See the module.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VotePromise {
    until: Option<Instant>,
}

impl VotePromise {
    /// Of a node that starts now, by the vote on its disk.
    pub fn of(node: u64, vote: Option<Vote>, timing: &Timing) -> Self {
        let follows = vote.is_some_and(|vote| vote.committed && vote.leader_id.node_id != node);
        Self { until: follows.then(|| Instant::now() + timing.election_max.to_duration()) }
    }

    /// Whether it forbids this vote.
    pub fn forbids(&self, request: &AskVote) -> bool {
        !request.leadership_transfer && self.until.is_some_and(|until| Instant::now() < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::Profile;

    #[tokio::test(start_paused = true)]
    async fn only_whoever_followed_another_before_a_restart_holds_its_vote_back_and_not_for_long() {
        let timing = Timing::of(Profile::Wan);
        let followed = |node| Vote::new_committed(7, node);
        let other = AskVote::new(Vote::new(8, 3), None);
        let handed_over = AskVote { leadership_transfer: true, ..other.clone() };
        for vote in [None, Some(Vote::new(7, 2)), Some(followed(1))] {
            assert!(!VotePromise::of(1, vote, &timing).forbids(&other), "{vote:?}");
        }
        let promise = VotePromise::of(1, Some(followed(2)), &timing);
        assert!(promise.forbids(&other) && !promise.forbids(&handed_over));
        tokio::time::advance(timing.election_max.to_duration()).await;
        assert!(!promise.forbids(&other));
    }
}
