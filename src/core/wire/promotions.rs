//! API types for requesting, inspecting and approving promotions, and for pauses.

use super::ReadAt;
use crate::machine::silence::Silence;
use crate::model::decision::Decision;
use crate::model::notify::Receipt;
use crate::model::plan::Plan;
use crate::model::promotion::{Difference, Kind, Promotion, PromotionId};
use crate::model::scope::Tier;
use crate::types::position::Hash;
use crate::types::time::{Millis, WallTime};
use serde::{Deserialize, Serialize};

/// `POST /v1/promotions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PromotionRequest {
    /// The kind of promotion. If absent, it is chosen from the scope's state.
    #[serde(default)]
    pub kind: Option<Kind>,
    pub tier: Tier,
    /// The scope's group; `global` if absent.
    #[serde(default = "super::default_group")]
    pub group: String,
    /// The expected current holder. The request is refused if it differs.
    #[serde(default)]
    pub from: Option<String>,
    /// The target, by name or alias.
    pub to: String,
    #[serde(default)]
    pub reason: Option<String>,
    /// Proceeds only if the plan has this hash or hash prefix.
    #[serde(default)]
    pub plan: Option<String>,
    /// The time of a scheduled switchover.
    #[serde(default)]
    pub at: Option<WallTime>,
    /// Makes the scheduled switchover a drill, which returns and recurs at this interval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<Millis>,
    /// The time within which each run of a drill starts and returns; 30 minutes, or the interval if that is shorter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<Millis>,
    /// Evaluates the request without changing anything. This is the default.
    #[serde(default = "default_dry_run")]
    pub dry_run: bool,
}

fn default_dry_run() -> bool {
    true
}

/// The response to a dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DryRun {
    /// Always false, because a dry run changes nothing.
    pub executed: bool,
    /// The kind of promotion that would be requested.
    pub kind: Kind,
    /// The decision that would be made, with every predicate.
    pub decision: Decision,
    pub plan: Plan,
    /// The plan's hash, for `--plan`.
    pub plan_hash: Hash,
    /// The reason why the request would be refused, if it would.
    pub refusal: Option<String>,
    /// The number of approvals needed. A user's own request counts as one.
    pub people_needed: u32,
    /// Expected length of the write pause.
    pub write_pause: Millis,
}

/// A promotion with its current evaluation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PromotionStatus {
    pub promotion: Promotion,
    /// The number of approvals still needed.
    pub people_missing: u32,
    /// The command line that approves the promotion.
    pub approve_with: Option<String>,
    /// The current evaluation of the promotion's conditions, while the promotion is open.
    pub decision: Option<Decision>,
    /// The approved values, such as the plan or the maximum loss, that have changed while the promotion waits.
    pub differences: Vec<Difference>,
    /// The effect of the `on_silence` policy on a waiting promotion.
    pub silence: Option<Silence>,
    /// The retained receipts of the promotion's notifications, oldest first.
    pub rung: Vec<Receipt>,
    /// Whether the promotion broke glass, and no second user has reviewed that yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_review: bool,
}

/// `POST /v1/promotions/{id}/approve|deny|cancel`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
// The API schema keeps the released name `WordRequest`.
#[cfg_attr(feature = "openapi", schema(as = WordRequest))]
pub struct ReasonRequest {
    #[serde(default)]
    pub reason: Option<String>,
}

/// `GET /v1/explain`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Explanation {
    /// Metadata of the read.
    pub at: ReadAt,
    /// The decision that would be made.
    pub decision: Decision,
    /// The promotion for this move that waits for approval, if any.
    pub waiting: Option<PromotionId>,
    /// The command to run, if a promotion is possible.
    pub command: Option<String>,
    /// The time until a promotion becomes possible.
    pub opens_in: Option<Millis>,
    /// The effect of the `on_silence` policy on a waiting promotion.
    pub silence: Option<Silence>,
}

/// `POST /v1/pauses`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PauseRequest {
    pub tier: Tier,
    #[serde(default = "super::default_group")]
    pub group: String,
    pub reason: String,
    pub for_ms: u64,
}
