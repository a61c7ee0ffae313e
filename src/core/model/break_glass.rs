//! Break-glass promotions: one approver alone moves a scope whose holder is gone, and is reviewed afterwards.
//!
//! Break-glass waives only the missing approvals: every other condition of the promotion still applies, and so does
//! fencing. All escalation levels are notified. The same user cannot break glass again until another approver has
//! reviewed the promotion. A pending review never blocks a promotion that has enough approvals.

use crate::model::promotion::PromotionId;
use crate::model::users::OperatorId;
use crate::types::text::FreeText;
use crate::types::time::Stamp;
use serde::{Deserialize, Serialize};

/// A break-glass promotion that no second user has reviewed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BrokenGlass {
    pub promotion: PromotionId,
    pub by: OperatorId,
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub reason: FreeText,
    pub at: Stamp,
}
