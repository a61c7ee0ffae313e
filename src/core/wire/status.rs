//! API types for the status of scopes, sinks, regions, sessions and leases.

use super::ReadAt;
use crate::machine::diagnose::Diagnosis;
use crate::model::command::Extended;
use crate::model::loss::Loss;
use crate::model::promotion::PromotionId;
use crate::model::report::{Fork, RegionReport};
use crate::model::scope::{Mode, Pause, Phase, Role, ScopeId};
use crate::model::session::{SessionKey, WorkerAddresses};
use crate::model::slo::Level;
use crate::types::position::Position;
use crate::types::region::{Link, RegionName};
use crate::types::time::Millis;
use crate::types::token::Token;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// `GET /v1/status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Status {
    /// Metadata of the read.
    pub at: ReadAt,
    /// The causes of the current problems, the most urgent first. An older node sends none.
    #[serde(default)]
    pub incidents: Vec<crate::controller::incident::ActiveIncident>,
    /// The current problems; empty if all is within target.
    pub diagnoses: Vec<Diagnosis>,
    /// The actions that the caller should take.
    pub todo: Vec<String>,
    /// The scopes.
    pub scopes: Vec<ScopeStatus>,
    /// Promotions that are open.
    pub open: Vec<PromotionId>,
    /// Certificates, CAs and revocation lists that are due for renewal. They are also in `todo`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expiring: Vec<String>,
}

/// The status of one scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScopeStatus {
    /// Its name.
    pub scope: ScopeId,
    /// The actions that the controller may take without approval.
    pub mode: Mode,
    /// The phase of a scope.
    pub phase: Phase,
    /// The region that holds the lease, if one is live.
    pub holder: Option<RegionName>,
    /// The region assigned.
    pub assigned: RegionName,
    /// The token of the current or last epoch.
    pub token: Token,
    /// Time left on the lease, by LogTime.
    pub lease: Option<Millis>,
    /// The maintenance pause, if any.
    pub pause: Option<Pause>,
    /// Each sink.
    pub regions: BTreeMap<RegionName, SinkStatus>,
    /// The regions that it could move to.
    pub next: Vec<Candidate>,
    /// The promotion that is moving it.
    pub moving: Option<PromotionId>,
    /// Sinks that are not sealed yet.
    pub unsealed: Vec<RegionName>,
    /// Forks that are kept.
    pub forks: Vec<ForkStatus>,
    /// The region its data may not leave.
    pub residency: Option<RegionName>,
    /// Whether the scope belongs to a scheduled job, so that it is vacant between runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub job: bool,
}

/// One sink of a scope, as last reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SinkStatus {
    /// The worker's role in the scope.
    pub role: Role,
    /// The end of its chain.
    pub end: Position,
    /// How old the newest applied data is.
    pub age: Option<Millis>,
    /// How much of what the primary had is missing.
    pub behind: Option<Loss>,
    /// The state against the target.
    pub level: Level,
    /// How old the report is.
    pub reported: Option<Millis>,
    /// The number of writes that its sink rejected.
    pub fenced: u64,
    /// Symbols of the scope for which no trades arrive there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uncovered: Vec<String>,
    /// The latest result of each validation check of this copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<crate::model::checks::CheckStatus>,
}

/// A region the scope could move to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Candidate {
    /// The region.
    pub region: RegionName,
    /// Whether a promotion would be allowed, given approvals.
    pub ready: bool,
    /// The reason if it is not ready.
    pub why: Option<String>,
    /// The age of the oldest evidence.
    pub proof_age: Option<Millis>,
}

/// A fork and where it is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ForkStatus {
    /// Region that keeps it.
    pub region: RegionName,
    /// The scope.
    pub scope: ScopeId,
    /// The fork.
    pub fork: Fork,
}

/// `GET /v1/regions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RegionStatus {
    /// Its name.
    pub region: RegionName,
    /// Other names for it.
    pub aliases: Vec<String>,
    /// A region's connectivity.
    pub link: Link,
    /// Health in permille, the least of its inputs.
    pub health: u32,
    /// The inputs.
    pub inputs: BTreeMap<String, u32>,
    /// Its last committed report.
    pub report: Option<RegionReport>,
    /// How old that is.
    pub reported: Option<Millis>,
}

/// `GET /v1/sessions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SessionStatus {
    /// The session.
    pub session: SessionKey,
    /// Its region.
    pub region: RegionName,
    /// The worker's addresses.
    pub addresses: WorkerAddresses,
    /// Its last committed renewal.
    pub renew_seq: u64,
    /// How long ago that was.
    pub renewed: Millis,
    /// Whether a newer start has barred it.
    pub barred: bool,
    /// The leases it holds.
    pub holds: Vec<Extended>,
    /// The scopes that it keeps; an older node does not say.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<ScopeId>,
}

/// `GET /v1/leases`: one scope's lease, in `state` and `change` events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseState {
    /// The scope.
    pub scope: ScopeId,
    /// The phase of a scope.
    pub phase: Phase,
    /// The region that holds a live lease.
    pub holder: Option<RegionName>,
    /// The holder's session.
    pub session: Option<SessionKey>,
    /// The token of the current or last epoch.
    pub token: Token,
    /// The region assigned.
    pub assigned: RegionName,
}

/// `GET /v1/leases`: the data of every event, whose name is `state`, `change` or `progress`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseEvent {
    /// The log index. `?watch_from=` resumes after it.
    pub index: u64,
    /// All leases in `state`, one in `change`, none in `progress`.
    pub leases: Vec<LeaseState>,
    /// Every lease that is live when the event is sent. A lease that is not listed may have expired.
    #[serde(default)]
    pub valid: Vec<ValidLease>,
    /// The time from the request to this event, in milliseconds. It lets a client tell how late it reads the event.
    #[serde(default)]
    pub elapsed_ms: u64,
}

/// A live lease in a [`LeaseEvent`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ValidLease {
    /// The scope.
    pub scope: ScopeId,
    /// The holder's region.
    pub holder: RegionName,
    /// The lease's token.
    pub token: Token,
    /// The token as one ordered integer.
    pub fencing_token: Option<i64>,
    /// The lease does not expire within this time from the event. Its holder may give it up earlier.
    pub valid_for_ms: u64,
}

/// `GET /partition` and the partition half of `/health`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartitionState {
    /// Whether this region has no quorum.
    pub partition_mode: bool,
    /// The duration.
    pub since: Option<Millis>,
    /// The region.
    pub region: RegionName,
}
