//! Sends requests to other nodes.

use super::messages::{PeerReply, PeerRequest, Propose, decode, encode};
use crate::log::{CallError, Committed, Proposal, ReplicatedLog};
use crate::problem::{ApiResult, RequestFailure};
use bytes::Bytes;
use std::time::Duration;

/// The time limit for forwarding a proposal to the leader, committing it and receiving the response.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Forwards a proposal to the leader. The error tells whether the proposal may still have taken effect.
pub async fn propose(
    log: &dyn ReplicatedLog,
    leader: u64,
    proposal: Proposal,
    use_log_encoding: bool,
) -> ApiResult<Committed> {
    let Proposal { actor, request, command, .. } = proposal;
    let propose = Propose { actor, request, command };
    let body = match use_log_encoding {
        true => propose.encode()?,
        false => encode(&PeerRequest::Propose(Box::new(propose)))?,
    };
    send(log, leader, body, PROPOSE_TIMEOUT).await?.into_committed()
}

/// Sends a request to another node. The error tells whether the node may still have handled it.
pub async fn ask(
    log: &dyn ReplicatedLog,
    to: u64,
    message: &PeerRequest,
    ttl: Duration,
) -> ApiResult<PeerReply> {
    send(log, to, encode(message)?, ttl).await
}

/// Like [`ask`], for a caller that must distinguish a rejection from an unreachable node.
pub(crate) async fn call(
    log: &dyn ReplicatedLog,
    to: u64,
    message: &PeerRequest,
    ttl: Duration,
) -> Result<PeerReply, CallError> {
    let body = encode(message).map_err(|_| CallError::Unreachable)?;
    decode(&log.forward(to, body, ttl).await?).map_err(|_| CallError::TimedOut)
}

async fn send(
    log: &dyn ReplicatedLog,
    to: u64,
    body: Bytes,
    ttl: Duration,
) -> ApiResult<PeerReply> {
    match log.forward(to, body, ttl).await {
        Ok(reply) => decode(&reply).map_err(|_| RequestFailure::OutcomeUnknown),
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
