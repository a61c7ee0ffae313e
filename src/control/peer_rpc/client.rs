//! Sends requests to other nodes.

use super::messages::{PeerReply, PeerRequest, Propose, encode};
use crate::log::{CallError, Committed, Proposal, ReplicatedLog};
use crate::problem::{ApiResult, RequestFailure};
use cryptorun_core::types::codec::get_named;
use std::time::Duration;

/// The time limit for forwarding a proposal to the leader, committing it and receiving the response.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Forwards a proposal to the leader. The error tells whether the proposal may still have taken effect.
pub async fn propose(
    log: &dyn ReplicatedLog,
    leader: u64,
    proposal: Proposal,
) -> ApiResult<Committed> {
    let Proposal { actor, request, command, .. } = proposal;
    let request = PeerRequest::Propose(Box::new(Propose { actor, request, command }));
    ask(log, leader, &request, PROPOSE_TIMEOUT).await?.into_committed()
}

/// Sends a request to another node. The error tells whether the node may still have handled it.
pub async fn ask(
    log: &dyn ReplicatedLog,
    to: u64,
    message: &PeerRequest,
    ttl: Duration,
) -> ApiResult<PeerReply> {
    match log.forward(to, encode(message)?, ttl).await {
        Ok(reply) => get_named(&reply).map_err(|_| RequestFailure::OutcomeUnknown),
        Err(CallError::Unreachable) => Err(RequestFailure::NoLeader),
        Err(CallError::TimedOut) => Err(RequestFailure::OutcomeUnknown),
        // The peer refuses this node because one of the two was wiped or replaced, so the peer cannot be this node's
        // leader.
        Err(CallError::Refused(why)) => {
            tracing::warn!(to, why, "the leader rejected this node");
            Err(RequestFailure::NoLeader)
        }
    }
}

/// Like [`ask`], for a caller that must distinguish a rejection from an unreachable node.
pub(crate) async fn call(
    log: &dyn ReplicatedLog,
    to: u64,
    message: &PeerRequest,
    ttl: Duration,
) -> Result<PeerReply, CallError> {
    let body = encode(message).map_err(|_| CallError::Unreachable)?;
    get_named(&log.forward(to, body, ttl).await?).map_err(|_| CallError::TimedOut)
}
