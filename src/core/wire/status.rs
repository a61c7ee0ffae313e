//! API types for the status of scopes, sinks, regions, sessions and leases.

use super::ReadAt;
use crate::machine::diagnose::Diagnosis;
use crate::model::command::Extended;
use crate::model::loss::Loss;
use crate::model::promotion::PromotionId;
use crate::model::report::{Fork, RegionReport};
use crate::model::scope::{Mode, Pause, Phase, ScopeId, SinkRole};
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
    /// The causes of the current problems, the most urgent first.
    #[serde(default)]
    pub incidents: Vec<crate::controller::incident::ActiveIncident>,
    /// The current problems; empty if all is within target.
    pub diagnoses: Vec<Diagnosis>,
    /// The actions that the caller should take.
    pub todo: Vec<String>,
    pub scopes: Vec<ScopeStatus>,
    /// Promotions that are open.
    pub open: Vec<PromotionId>,
    /// Certificates, CAs and revocation lists that are due for renewal. They are also in `todo`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expiring: Vec<String>,
    /// A warning for each approver whose certificate is due for renewal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expiring_approvers: Vec<String>,
    /// The rules for pairs that cannot be evaluated or select nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub universe_problems: Vec<String>,
}

/// The status of one scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScopeStatus {
    pub scope: ScopeId,
    /// The actions that the controller may take without approval.
    pub mode: Mode,
    pub phase: Phase,
    /// The region that holds the lease, if one is live.
    pub holder: Option<RegionName>,
    /// The region that may be granted the lease without approval.
    pub assigned: RegionName,
    /// The token of the current or last epoch.
    pub token: Token,
    /// Time left on the lease, by LogTime.
    pub lease: Option<Millis>,
    pub pause: Option<Pause>,
    /// The status of each member region's copy.
    pub regions: BTreeMap<RegionName, SinkStatus>,
    /// The regions to which the scope could move.
    pub next: Vec<Candidate>,
    /// The promotion that is moving the scope, if any.
    pub moving: Option<PromotionId>,
    /// The regions whose sinks have not yet confirmed that they reject older tokens.
    pub unsealed: Vec<RegionName>,
    /// The scope's forks: records that a later epoch does not include.
    pub forks: Vec<ForkStatus>,
    /// The region that the scope's data may not leave.
    pub residency: Option<RegionName>,
    /// Whether the scope belongs to a scheduled job, so that it is vacant between runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub job: bool,
    /// The result of the job's last period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_run: Option<crate::model::job::JobRun>,
    /// The last complete backup of each region that takes backups.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub backups: BTreeMap<RegionName, crate::model::backup_state::BackupState>,
    /// The scope's recurring drill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<crate::model::drill::DrillStatus>,
}

/// One sink of a scope, as last reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SinkStatus {
    pub role: SinkRole,
    /// The position of the sink's last record.
    pub end: Position,
    /// The age of the sink's newest data.
    pub age: Option<Millis>,
    /// The part of the primary's known data that this sink lacks.
    pub behind: Option<Loss>,
    /// The sink's lag, rated against its service level objective.
    pub level: Level,
    /// The age of the worker's last report.
    pub reported: Option<Millis>,
    /// The number of writes that the sink rejected.
    pub fenced: u64,
    /// The scope's symbols for which no trades arrive in the sink's region.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uncovered: Vec<String>,
    /// The latest result of each validation check of this copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<crate::model::checks::CheckStatus>,
    /// The fresh pairs of each venue, for a warm scope.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pairs: Vec<crate::model::fresh_pairs::FreshPairs>,
}

/// A region the scope could move to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Candidate {
    pub region: RegionName,
    /// Whether a promotion would be allowed, given approvals.
    pub ready: bool,
    /// The reason why the region is not ready.
    pub why: Option<String>,
    /// The age of the oldest observation on which `ready` is based.
    pub proof_age: Option<Millis>,
}

/// A fork and where it is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ForkStatus {
    /// The region that stores the fork.
    pub region: RegionName,
    pub scope: ScopeId,
    pub fork: Fork,
}

/// `GET /v1/regions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RegionStatus {
    pub region: RegionName,
    /// Alternative names of the region.
    pub aliases: Vec<String>,
    pub link: Link,
    /// The region's health in permille, which is the minimum of the values in `inputs`.
    pub health: u32,
    /// The named inputs of `health`, each in permille.
    pub inputs: BTreeMap<String, u32>,
    /// The region's last committed report.
    pub report: Option<RegionReport>,
    /// The age of `report`.
    pub reported: Option<Millis>,
}

/// `GET /v1/sessions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SessionStatus {
    pub session: SessionKey,
    pub region: RegionName,
    pub addresses: WorkerAddresses,
    /// The sequence number of the last committed renewal.
    pub renew_seq: u64,
    /// The time since the last committed renewal.
    pub renewed: Millis,
    /// Whether the session may no longer renew, because its worker has restarted.
    pub barred: bool,
    /// The leases that the session holds.
    pub holds: Vec<Extended>,
    /// The scopes that the session stores.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<ScopeId>,
}

/// `GET /v1/leases`: one scope's lease, in `state` and `change` events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseState {
    pub scope: ScopeId,
    pub phase: Phase,
    /// The region that holds a live lease.
    pub holder: Option<RegionName>,
    /// The holder's session.
    pub session: Option<SessionKey>,
    /// The token of the current or last epoch.
    pub token: Token,
    /// The region that may be granted the lease without approval.
    pub assigned: RegionName,
}

/// `GET /v1/leases`: the data of every event, whose name is `state`, `change` or `progress`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseEvent {
    /// The log index. `?watch_from=` resumes after it.
    pub index: u64,
    /// The leases: all of them in a `state` event, the changed one in a `change` event, and none in a `progress` event.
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
    pub scope: ScopeId,
    /// The holder's region.
    pub holder: RegionName,
    pub token: Token,
    /// The token as one ordered integer.
    pub fencing_token: Option<i64>,
    /// The lease does not expire within this time from the event. Its holder may give it up earlier.
    pub valid_for_ms: u64,
}

/// The response of `GET /partition`, also included in `/health`: whether the region is cut off from a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartitionState {
    /// Whether this region has no quorum.
    pub partition_mode: bool,
    /// How long the region has had no quorum.
    pub since: Option<Millis>,
    pub region: RegionName,
}
