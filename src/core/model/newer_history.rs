//! Table versions that survived in a region's bucket or on its disk, and that the scope's restored state lacks.

use crate::types::time::WallTime;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NewerHistory {
    pub versions: u64,
    pub trades: u64,
    /// The time of the last of these versions.
    pub newest: WallTime,
    /// Whether the scope has continued without them, so that they are kept as a fork. Until then, another region's log
    /// may still supply them.
    pub is_fork: bool,
}
