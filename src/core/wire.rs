//! The JSON types that nodes, workers and the CLI exchange. They are the stable contract of API version 1.
//!
//! The API exposes only the types listed here, so that internal types do not leak by accident. A record that is exposed
//! whole, such as `Promotion` or [`AuditEntry`], is part of the contract too.

mod backup;
mod cluster;
mod credentials;
mod data;
mod drains;
mod feeds;
mod notify;
mod promotions;
mod region_failover;
mod reviews;
mod roster;
mod rules;
mod sessions;
mod simulation;
mod status;
mod universe;
mod worker;

use crate::model::audit::AuditEntry;
use crate::model::command::Outcome;
use crate::model::decision::Predicate;
use crate::model::promotion::{Difference, PromotionId};
use crate::model::rules::RuleId;
use crate::model::users::Grant;
use crate::types::position::Position;
use crate::types::region::RegionName;
use crate::types::time::{LogTime, Millis, WallTime};
use serde::{Deserialize, Serialize};

pub use backup::*;
pub use cluster::*;
pub use credentials::*;
pub use data::*;
pub use drains::*;
pub use feeds::*;
pub use notify::*;
pub use promotions::*;
pub use region_failover::{RegionFailover, RegionFailoverRequest};
pub use reviews::*;
pub use roster::*;
pub use rules::*;
pub use sessions::*;
pub use simulation::*;
pub use status::*;
pub use universe::*;
pub use worker::*;

/// The response to a write: its log index and result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Accepted {
    /// Log index, for `?wait_index=`.
    pub index: u64,
    pub outcome: Outcome,
}

/// The consistency of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Consistency {
    /// A quorum confirmed that the data is current.
    Linearizable,
    /// The leader responded within its lease. This is linearizable while the nodes' clock rates differ by less than
    /// 20%.
    Lease,
    /// The data is one node's own view, which may be out of date.
    Stale,
}

/// Metadata of every read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReadAt {
    pub cluster: String,
    /// The region of the node that leads, if one is known.
    pub leader: Option<RegionName>,
    /// Raft term.
    pub term: u64,
    /// Applied log index.
    pub index: u64,
    /// The number of reachable voters.
    pub voters_up: u32,
    pub voters: u32,
    /// Wall clock of the answering node.
    pub wall: WallTime,
    /// The log time of the last applied entry.
    pub now: LogTime,
    /// The maximum age of the data.
    pub age: Millis,
    /// The region of the node that answered.
    pub via: RegionName,
    pub consistency: Consistency,
}

/// `GET /v1/audit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditPage {
    /// Entries, oldest first.
    pub entries: Vec<AuditEntry>,
    /// The last entry removed by retention. The chain continues from it.
    #[serde(default)]
    pub start: Position,
    /// The chain's end.
    pub end: Position,
    /// For a filtered request, the last sequence number that was examined. The next request should continue after this
    /// number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub through: Option<u64>,
}

/// `GET /v1/audit/verify`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditVerdict {
    /// Entries checked.
    pub checked: u64,
    /// The entry at which verification began; see `AuditPage`.
    #[serde(default)]
    pub start: Position,
    /// The chain's end.
    pub end: Position,
    /// The first entry that does not verify.
    pub broken_at: Option<u64>,
}

/// `GET /v1/whoami`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WhoAmI {
    /// The certificate's SPIFFE id.
    pub spiffe: String,
    /// The caller's roles.
    pub grants: Vec<Grant>,
    /// The promotions that wait for the caller's approval.
    pub waiting: Vec<PromotionId>,
    /// The rule changes that wait for the caller's approval.
    #[serde(default)]
    pub rules: Vec<RuleId>,
    /// The caller's own rule changes that still wait.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requested: Vec<RuleId>,
    /// The node's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wall: Option<WallTime>,
    /// The age of the node's own state, if no quorum has confirmed this response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_age: Option<Millis>,
}

/// An error in RFC 9457 format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Problem {
    /// The stable identifier of the problem type: `https://cryptorun.dev/problems/<kind>`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The name of the problem type.
    pub title: String,
    /// HTTP status.
    pub status: u16,
    /// A one-sentence description.
    pub detail: String,
    /// The suggested action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The predicates of a refusal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predicates: Vec<Predicate>,
    /// The approved values of a promotion, such as its plan or maximum loss, that have changed since the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<Difference>,
    /// The address of the leader's API, if another node is the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The rule change that would allow a refused change of stored history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permit: Option<Box<crate::model::data_act::DataPermit>>,
}

impl Problem {
    /// Returns the last part of the problem's type, such as `not_the_holder`.
    pub fn name(&self) -> &str {
        self.kind.rsplit('/').next().unwrap_or_default()
    }
}

/// Returns the group of a scope that a request does not name.
pub fn default_group() -> String {
    "global".to_owned()
}
