//! API types for sessions: opening, renewal, lease release and handover.

use crate::controller::directive::Directive;
use crate::model::command::Renewed;
use crate::model::config::market::{Assignment, AssignmentVersion};
use crate::model::config::{ClusterId, Limits};
use crate::model::promotion::PromotionId;
use crate::model::report::WorkerReport;
use crate::model::scope::ScopeId;
use crate::model::session::WorkerAddresses;
use crate::model::users::PeopleTable;
use crate::types::position::Position;
use crate::types::time::{Timing, WallTime};
use crate::types::token::Token;
use serde::{Deserialize, Serialize};

/// `POST /v1/sessions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OpenSessionRequest {
    /// A worker's cluster version, which must be the node's. An application sends none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_version: Option<u32>,
    /// A random id of this process start, 16 hex digits. The worker's id and region come from its certificate.
    pub boot: String,
    /// The worker's addresses. An application has none.
    #[serde(default)]
    pub addresses: WorkerAddresses,
    /// The application scope that a service is a candidate for. A worker names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<ScopeId>,
}

/// The response to `POST /v1/sessions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SessionOpened {
    /// The ids of the session and the cluster. A new session holds no lease.
    pub renewed: Renewed,
    /// The current timings of leases and renewals.
    pub timing: Timing,
    /// The current policy limits.
    pub limits: Limits,
    /// The desired state.
    pub directives: Vec<Directive>,
    /// Users and roles.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub people: Option<PeopleTable>,
    /// The scopes and symbols of the worker's region. Sent together with `people`, from cluster version 4 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assignment: Option<Assignment>,
    /// Replaces `assignment` once a scope of the region has a rule: the version that `GET /v1/assignment` returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assignment_version: Option<AssignmentVersion>,
}

/// `POST /v1/sessions/{id}/renew`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RenewRequest {
    /// The cluster the session was opened with.
    pub cluster: ClusterId,
    /// The last renewal's sequence number plus one. A retry repeats the same number.
    pub seq: u64,
    /// The worker's status.
    pub report: WorkerReport,
}

/// The response to a renewal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RenewAnswer {
    /// The log index at which the renewal was committed.
    pub index: u64,
    /// The wall time on which the nodes agree, for measuring the worker's offset.
    pub wall: WallTime,
    /// Which leases were extended.
    pub renewed: Renewed,
    /// The log index at which `directives` were computed.
    #[serde(default)]
    pub directed: Option<u64>,
    /// The desired states. Empty if unchanged since the index that the worker sent.
    pub directives: Vec<Directive>,
    /// Users and roles, if newer than the version that the worker sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub people: Option<PeopleTable>,
    /// The scopes and symbols of the worker's region. Sent together with `people`, from cluster version 4 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assignment: Option<Assignment>,
    /// Replaces `assignment` once a scope of the region has a rule: the version that `GET /v1/assignment` returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assignment_version: Option<AssignmentVersion>,
}

/// `POST /v1/sessions/{id}/release`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseRequest {
    pub scope: ScopeId,
    pub token: Token,
    /// The position of the holder's last record.
    pub end: Position,
    /// How long the scope stays reserved for this worker in case it returns, in milliseconds.
    pub keep_for_ms: Option<u64>,
}

/// `POST /v1/sessions/{id}/handover`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HandoverRequest {
    /// The switchover.
    pub promotion: PromotionId,
    /// The holder's token.
    pub token: Token,
    /// The barrier: the last record written under the holder's token.
    pub end: Position,
}
