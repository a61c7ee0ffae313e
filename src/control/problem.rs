//! The admin API's error type, and its representation as an RFC 9457 problem document.
//!
//! `type` is stable, and ends in a code that programs may match on. A 4xx status is a definite rejection, 503 means
//! that nothing changed and a retry is safe, and 504 means that the outcome is unknown.

use crate::log::{MemberError, ProposeError, RaftReadError};
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::users::{Actor, OperatorId, Role};
use cryptorun_core::wire::Problem;
use std::fmt::Display;

/// The prefix of every problem's `type`.
pub const PROBLEM_BASE: &str = "https://cryptorun.dev/problems/";

pub type ApiResult<T> = Result<T, RequestFailure>;

pub(crate) const UPGRADING: &str =
    "upgraded, and waiting until a majority of the nodes runs this release";

/// The reason why an API request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestFailure {
    /// The state machine refused the command.
    #[error("{0}")]
    Refused(Refusal),
    /// The caller lacks a role, so the command was not proposed.
    #[error("{}", missing_role_refusal(who, *role))]
    NotAllowed { who: String, role: Role },
    /// Access is denied for a reason other than a missing role.
    #[error("{0}")]
    Forbidden(String),
    #[error("{0}")]
    BadRequest(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Conflict(String),
    /// Only the leader serves this request, and another node is the leader.
    #[error("node {node} is the leader; send the request there")]
    NotLeader {
        node: u64,
        /// The leader's API address as `host:port`, if known.
        api: Option<String>,
    },
    /// Another process serves the requested data.
    #[error("this is served by {at}")]
    Moved {
        /// The API address to redirect to, as `host:port`.
        at: String,
        /// The path and query to redirect to.
        path: String,
    },
    #[error("no leader is known to this node; nothing was changed")]
    NoLeader,
    /// The leader's disk is full. Nothing was changed.
    #[error("{0}; nothing was changed")]
    NoSpace(String),
    #[error("too many requests are waiting; nothing was changed")]
    Overloaded,
    /// The caller exceeded its rate limit. Nothing was changed.
    #[error("more than {per_second} requests a second; nothing was changed")]
    RateLimited { per_second: u32 },
    #[error("the body is larger than {max} bytes")]
    TooLarge { max: usize },
    /// The command may or may not have been committed.
    #[error("the outcome is unknown: the command was sent and no response arrived")]
    OutcomeUnknown,
    #[error("no quorum confirmed the read, or nothing commits")]
    NoQuorum,
    /// This node cannot serve the request yet, for example because it has not joined the cluster.
    #[error("{0}")]
    NotReady(String),
    #[error("this node is stopping; nothing was changed")]
    Stopping,
    #[error("{0}")]
    Internal(String),
}

impl From<Refusal> for RequestFailure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<ProposeError> for RequestFailure {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self::NotLeader { node: leader, api: None },
            ProposeError::NoLeader => Self::NoLeader,
            full @ ProposeError::NoSpace(_) => Self::NoSpace(full.to_string()),
            ProposeError::Overloaded => Self::Overloaded,
            ProposeError::TooLarge(reason) => Self::bad_request(reason),
            ProposeError::OutcomeUnknown => Self::OutcomeUnknown,
            ProposeError::Stopped => Self::Stopping,
        }
    }
}

impl From<MemberError> for RequestFailure {
    fn from(error: MemberError) -> Self {
        Self::conflict(error)
    }
}

impl From<RaftReadError> for RequestFailure {
    fn from(error: RaftReadError) -> Self {
        match error {
            RaftReadError::Stopped => Self::Stopping,
            RaftReadError::NoLeader | RaftReadError::NoQuorum | RaftReadError::TooSlow { .. } => {
                Self::NoQuorum
            }
        }
    }
}

impl RequestFailure {
    pub fn forbidden(reason: impl Display) -> Self {
        Self::Forbidden(reason.to_string())
    }

    pub fn not_allowed(actor: &Actor, role: Role) -> Self {
        Self::NotAllowed { who: actor.to_string(), role }
    }

    pub fn suspended(user: &OperatorId) -> Self {
        Self::forbidden(format!(
            "{user} is suspended and has no access; an admin can request the end of that: cryptorun user reinstate {user}"
        ))
    }

    /// Returns the error for a node that is not initialized or has a new disk. Another node may serve the request.
    pub fn no_local_state() -> Self {
        let why = "the cluster is not initialized, or this node has not joined it yet; \
                   unless it is being restored from a backup, create one with: cryptorun cluster init";
        Self::not_ready(why)
    }

    /// The node has converted an earlier release's state, and the cluster has not taken one over yet.
    pub fn upgrading() -> Self {
        Self::not_ready(UPGRADING)
    }

    pub fn bad_request(reason: impl Display) -> Self {
        Self::BadRequest(reason.to_string())
    }

    pub fn not_found(reason: impl Display) -> Self {
        Self::NotFound(reason.to_string())
    }

    pub fn conflict(reason: impl Display) -> Self {
        Self::Conflict(reason.to_string())
    }

    pub fn not_ready(reason: impl Display) -> Self {
        Self::NotReady(reason.to_string())
    }

    pub fn internal(reason: impl Display) -> Self {
        Self::Internal(reason.to_string())
    }

    /// Returns the error code that ends the problem's `type`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Refused(refusal) => refusal.kind(),
            Self::NotAllowed { who, role } => missing_role_refusal(who, *role).kind(),
            Self::Forbidden { .. } => "forbidden",
            Self::BadRequest { .. } => "bad_request",
            Self::NotFound { .. } => "not_found",
            Self::Conflict { .. } => "conflict",
            Self::NotLeader { .. } => "not_leader",
            Self::Moved { .. } => "moved",
            Self::NoLeader => "no_leader",
            Self::NoQuorum => "no_quorum",
            Self::NoSpace { .. } => "no_space",
            Self::Overloaded => "overloaded",
            Self::RateLimited { .. } => "too_many_requests",
            Self::TooLarge { .. } => "too_large",
            Self::OutcomeUnknown => "outcome_unknown",
            Self::NotReady { .. } => "not_ready",
            Self::Stopping => "stopping",
            Self::Internal { .. } => "internal",
        }
    }

    pub fn status(&self) -> u16 {
        match self {
            Self::Refused(refusal) => refusal_status(refusal),
            Self::NotAllowed { .. } | Self::Forbidden { .. } => 403,
            Self::BadRequest { .. } => 400,
            Self::NotFound { .. } => 404,
            Self::Conflict { .. } => 409,
            Self::NotLeader { .. } | Self::Moved { .. } => 307,
            Self::NoLeader
            | Self::NoQuorum
            | Self::NoSpace { .. }
            | Self::Overloaded
            | Self::NotReady { .. }
            | Self::Stopping => 503,
            Self::RateLimited { .. } => 429,
            Self::TooLarge { .. } => 413,
            Self::OutcomeUnknown => 504,
            Self::Internal { .. } => 500,
        }
    }

    /// Returns whether the same request may succeed later.
    pub fn is_retryable(&self) -> bool {
        matches!(self.status(), 307 | 503 | 504)
    }

    /// Returns advice on what to do next, unless the message already has it.
    fn hint(&self) -> Option<String> {
        let text = match self {
            Self::NoLeader => "retry, or read this node's own state with ?consistency=stale",
            Self::Overloaded | Self::RateLimited { .. } => "wait a second and try again",
            Self::OutcomeUnknown => "check GET /v1/requests/{key} before retrying",
            Self::NoSpace { .. } => {
                "free disk space on that node, or retry: it is transferring leadership"
            }
            Self::NotLeader { .. } => "follow the Location header to the leader",
            Self::Stopping => "ask another node",
            Self::Refused(Refusal::Void { .. }) => {
                "the request has ended; review what changed and submit a new one if needed"
            }
            Self::Refused(Refusal::SignatureRequired { request }) => {
                return Some(format!(
                    "run `cryptorun replication approve {request}` with a release that signs, or sign the text of GET /v1/statements/{request}"
                ));
            }
            Self::Refused(Refusal::ApprovalRequired { .. } | Refusal::PermitRequired { .. }) => {
                "request the change with POST /v1/rules, and repeat this request once it is approved"
            }
            Self::Refused(Refusal::Predicates { scope, to, .. }) => {
                let ScopeId { tier, group } = scope;
                return Some(format!(
                    "to see what would allow it: cryptorun replication explain --tier {tier} --group \
                     {group} --target {to}"
                ));
            }
            _ => return None,
        };
        Some(text.to_owned())
    }

    /// Converts the error to an RFC 9457 problem document.
    pub fn problem(&self) -> Problem {
        let kind = self.kind();
        let mut title = kind.replace('_', " ");
        title[..1].make_ascii_uppercase();
        let (predicates, differences) = match self {
            Self::Refused(Refusal::Void { differences, .. }) => (vec![], differences.clone()),
            Self::Refused(refusal) => (refusal.predicates().to_vec(), vec![]),
            _ => (vec![], vec![]),
        };
        let leader = match self {
            Self::NotLeader { api, .. } => api.clone(),
            _ => None,
        };
        let permit = match self {
            Self::Refused(Refusal::PermitRequired { permit }) => Some(Box::new(permit.clone())),
            _ => None,
        };
        Problem {
            kind: format!("{PROBLEM_BASE}{kind}"),
            title,
            status: self.status(),
            detail: self.to_string(),
            hint: self.hint(),
            predicates,
            differences,
            leader,
            permit,
        }
    }
}

/// Returns the state machine's refusal for a missing role, so that both errors have the same text and code.
fn missing_role_refusal(who: &str, role: Role) -> Refusal {
    Refusal::NotAllowed { who: who.to_owned(), role }
}

fn refusal_status(refusal: &Refusal) -> u16 {
    match refusal {
        Refusal::NotAllowed { .. }
        | Refusal::NotGranted { .. }
        | Refusal::SignatureRequired { .. }
        | Refusal::BadSignature { .. }
        | Refusal::ApprovalRequired { .. } => 403,
        Refusal::NoSession { .. }
        | Refusal::NoScope { .. }
        | Refusal::NoPromotion { .. }
        | Refusal::NoRule { .. } => 404,
        Refusal::Invalid { .. } | Refusal::ReasonMissing { .. } => 400,
        Refusal::KeyReused { .. } => 422,
        Refusal::NotFounded
        | Refusal::AlreadyFounded { .. }
        | Refusal::Barred { .. }
        | Refusal::PermitRequired { .. }
        | Refusal::UnlistedWorker { .. }
        | Refusal::SessionOpen { .. }
        | Refusal::DuplicateWorker { .. }
        | Refusal::Expired { .. }
        | Refusal::WrongSequence { .. }
        | Refusal::NotAMember { .. }
        | Refusal::Residency { .. }
        | Refusal::NotTheHolder { .. }
        | Refusal::AlreadyThere { .. }
        | Refusal::LeaseHeld { .. }
        | Refusal::WrongToken { .. }
        | Refusal::Moving { .. }
        | Refusal::WrongPhase { .. }
        | Refusal::AlreadyAsked { .. }
        | Refusal::NotSealed { .. }
        | Refusal::TailMissing { .. }
        | Refusal::NoCandidate { .. }
        | Refusal::RegrantLimit { .. }
        | Refusal::Predicates { .. }
        | Refusal::Ended { .. }
        | Refusal::TooLate { .. }
        | Refusal::Void { .. }
        | Refusal::PlanChanged { .. }
        | Refusal::SamePerson { .. }
        | Refusal::NotAtStep { .. }
        | Refusal::RuleEnded { .. }
        | Refusal::RuleWaits { .. }
        | Refusal::Restoring { .. }
        | Refusal::Quiet { .. }
        | Refusal::NotFurthest { .. } => 409,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::model::promotion::{Difference, PromotionId};

    #[test]
    fn void_approval_lists_each_changed_field() {
        let difference = Difference {
            field: "plan".into(),
            bound: "4c1e".into(),
            now: "77aa".into(),
            change: "the plan has changed".into(),
        };
        let error = RequestFailure::Refused(Refusal::Void {
            promotion: PromotionId(3),
            differences: vec![difference.clone()],
        });
        let problem = error.problem();
        assert_eq!((problem.status, problem.differences), (409, vec![difference]));
        assert_eq!(problem.kind, "https://cryptorun.dev/problems/void");
        assert_eq!(problem.title, "Void");
    }

    #[test]
    fn definite_failure_and_unknown_outcome_have_different_statuses() {
        assert_eq!(RequestFailure::from(ProposeError::NoLeader).status(), 503);
        assert_eq!(RequestFailure::from(ProposeError::OutcomeUnknown).status(), 504);
        assert_eq!(RequestFailure::Refused(Refusal::KeyReused { key: "k".into() }).status(), 422);
    }
}
