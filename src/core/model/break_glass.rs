//! Breaking the glass: one person alone moves a scope whose holder is gone, and answers for it afterwards.
//!
//! It stands in for the people who are missing and for nothing else: every condition of the promotion
//! holds as it always does, and so does the fence. Everybody is notified about it. Until somebody else has
//! looked at it, that person does not do it again; a promotion with enough people is never barred.
//!
//! Next: `machine/break_glass.rs`.

use crate::model::promotion::PromotionId;
use crate::model::users::OperatorId;
use crate::types::time::Stamp;
use serde::{Deserialize, Serialize};

/// A break-glass promotion that no second user has reviewed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BrokenGlass {
    /// The promotion.
    pub promotion: PromotionId,
    /// The user.
    pub by: OperatorId,
    /// The reason.
    pub reason: String,
    /// The time.
    pub at: Stamp,
}
