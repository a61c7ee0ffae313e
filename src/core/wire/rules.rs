//! API types for proposing and inspecting rule changes (`R-n`).

use crate::model::config::edit::Edit;
use crate::model::data_act::DataPermit;
use crate::model::membership::MemberChange;
use crate::model::roster::change::RosterChange;
use crate::model::rules::RuleChange;
use crate::model::users::OperatorId;
use serde::{Deserialize, Serialize};

/// `POST /v1/rules`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleRequest {
    pub change: RuleAsked,
    pub reason: Option<String>,
}

/// A rule change as a client requests it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum RuleAsked {
    /// Requests approval of a restore again, after an earlier request was denied or cancelled.
    Restore,
    /// Take over the data that workers have from an earlier cluster.
    Adopt,
    /// Changes the configuration.
    Configuration {
        /// The edits to the configuration that `GET /v1/config` returns.
        edits: Vec<Edit>,
    },
    /// Changes the roster.
    Roster(RosterChange),
    /// Permits a change of the voters.
    Members(MemberChange),
    /// Permits a worker to destroy stored history. The worker's refusal holds the permit.
    Data(DataPermit),
}

/// A rule change with its current status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleStatus {
    /// The rule change's record.
    pub rule: RuleChange,
    /// A one-sentence summary.
    pub what: String,
    /// The number of approvals still needed.
    pub people_missing: u32,
    pub can_approve: bool,
    /// The users whose signatures no longer count, if the rule change must be signed again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_signatures: Vec<OperatorId>,
}
