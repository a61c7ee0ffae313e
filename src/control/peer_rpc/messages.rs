//! The messages between nodes. They are encoded as commands are in the log: as CBOR with named fields.

use crate::history::OwnReport;
use crate::log::{Committed, ProposeError};
use crate::problem::{ApiResult, RequestFailure};
use bytes::Bytes;
use cryptorun_core::model::command::{Command, CommandResult};
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::model::record::RequestKey;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::codec::put_named;
use cryptorun_core::types::name::Name;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{LogTime, Millis, Stamp, WallTime};
use cryptorun_core::wire::{Credentials, NodeStatus, NoticeSent};
use serde::{Deserialize, Serialize};

/// A message to another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerRequest {
    /// Proposes a command to the leader.
    Propose(Box<Propose>),
    /// Probes the node and reads its clock.
    Ping,
    /// Requests the node's identity and whether its disk is empty.
    Hello,
    /// Requests the node's status and its state hash at an index.
    Standing {
        /// The log index at which to return the state hash, if any.
        hash_at: Option<u64>,
    },
    /// Requests the node's certificates.
    Credentials,
    /// Requests the members' replication progress from the leader.
    Members,
    /// Delivers the health reports that the sender could not commit while it had no quorum.
    Late(Vec<OwnReport>),
    /// Asks the leader for the current [`LogTime`], the cluster's elapsed time.
    LogTime,
    /// Asks the node to deliver a test notice or a traffic-routing notice on the leader's behalf.
    Deliver { driver: Name, notice: Box<NoticeSent> },
}

/// A proposal that is forwarded to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Propose {
    /// The actor, as authenticated by the forwarding node.
    pub actor: Actor,
    /// The idempotency key.
    pub request: Option<RequestKey>,
    pub command: Command,
}

/// The response to a [`PeerRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerReply {
    /// The proposal was committed.
    Committed {
        index: u64,
        stamp: Stamp,
        /// The result of applying the command.
        answer: CommandResult,
    },
    /// The proposal failed, or its outcome is unknown.
    Failed(ForwardError),
    /// The response to a probe.
    Pong {
        /// The responding node's wall clock.
        wall: WallTime,
        /// The nodes that have recently probed the responding node.
        hears: Vec<u64>,
        /// The venues' time, according to the workers that renew with the responding node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        venues: Option<WallTime>,
    },
    /// The response to [`PeerRequest::Late`]: the receiver has stored the reports in its on-disk history.
    Kept,
    Hello(Hello),
    /// The response to a status request.
    Standing {
        standing: Box<NodeStatus>,
        /// The requested state hash, if it is still retained.
        hash: Option<Hash>,
    },
    /// The node's certificates; `None` without TLS.
    Credentials(Option<Box<Credentials>>),
    /// The members' progress, which only the leader knows.
    Members(Vec<MemberProgress>),
    /// The cluster's current elapsed time, or `None` if the responding node is not the leader.
    LogTime(Option<LogTime>),
    /// The result of a delivery.
    Delivered {
        /// The cause of a failure.
        failed: Option<String>,
    },
}

/// A member's replication progress, as seen by the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProgress {
    pub node: u64,
    /// The highest index known to be on the member's disk.
    pub matched: Option<u64>,
    /// Time since the member last responded.
    pub answered: Option<Millis>,
}

/// The reason why a forwarded request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ForwardError {
    /// Another node leads now.
    NotLeader {
        leader: u64,
    },
    NoLeader,
    /// Too many proposals are pending.
    Overloaded,
    /// The proposal does not fit in a log entry.
    TooLarge {
        why: String,
    },
    /// The proposal may or may not have been committed.
    OutcomeUnknown,
    /// The leader is shutting down.
    Stopped,
    /// The receiving node's disk is full.
    NoSpace {
        why: String,
    },
    /// The request is malformed, cannot be forwarded, or is not authorized.
    Refused {
        why: String,
    },
}

/// A node's identity, available before initialization.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub node: u64,
    pub region: RegionName,
    /// The id in the node's certificate.
    pub name: String,
    /// Whether the node's disk holds no log.
    pub empty: bool,
    /// The node's cluster, or `None` before initialization.
    pub cluster: Option<ClusterId>,
    /// The id of the node's disk.
    pub disk: Option<u64>,
    /// Whether the node has an earlier release's state that the cluster has not taken over yet.
    pub is_upgrading: bool,
}

impl PeerReply {
    /// Converts the reply to a forwarded proposal into its result.
    pub fn into_committed(self) -> ApiResult<Committed> {
        match self {
            Self::Committed { index, stamp, answer } => Ok(Committed { index, stamp, answer }),
            Self::Failed(failed) => Err(match failed {
                ForwardError::NotLeader { leader } => {
                    RequestFailure::NotLeader { node: leader, api: None }
                }
                ForwardError::NoLeader => RequestFailure::NoLeader,
                ForwardError::NoSpace { why } => RequestFailure::NoSpace(why),
                ForwardError::Overloaded => RequestFailure::Overloaded,
                ForwardError::TooLarge { why } => RequestFailure::bad_request(why),
                ForwardError::OutcomeUnknown => RequestFailure::OutcomeUnknown,
                // The leader is shutting down. Report "no leader", so that the client retries and finds the new leader.
                ForwardError::Stopped => RequestFailure::NoLeader,
                ForwardError::Refused { why } => RequestFailure::forbidden(why),
            }),
            _ => Err(RequestFailure::OutcomeUnknown),
        }
    }
}

impl From<ProposeError> for ForwardError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self::NotLeader { leader },
            ProposeError::NoLeader => Self::NoLeader,
            full @ ProposeError::NoSpace(_) => Self::NoSpace { why: full.to_string() },
            ProposeError::Overloaded => Self::Overloaded,
            ProposeError::TooLarge(why) => Self::TooLarge { why },
            ProposeError::OutcomeUnknown => Self::OutcomeUnknown,
            ProposeError::Stopped => Self::Stopped,
        }
    }
}

pub(crate) fn encode<T: Serialize>(message: &T) -> ApiResult<Bytes> {
    let mut bytes = Vec::new();
    put_named(&mut bytes, message)
        .map_err(|error| RequestFailure::internal(format!("cannot encode a message: {error}")))?;
    Ok(bytes.into())
}
