//! A destructive change to a scope's data, which is audited before a worker makes it.

use crate::model::scope::ScopeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// The requester of the changes that a holder makes by itself, such as a look-back.
pub const BY_HOLDER: &str = "the holder";

pub const IMPORT: &str = "import";
pub const REVERT_IMPORT: &str = "revert_import";
/// The revert of the requester's own recent import. It needs no permit, and is audited as [`REVERT_IMPORT`].
pub const REVERT_OWN_IMPORT: &str = "revert_own_import";
pub const MARK_LOST: &str = "mark_lost";
pub const ROLL_BACK: &str = "roll_back";
pub const DECIDE_BREAK: &str = "decide_break";
/// The actions that need a [`DataPermit`] under a complete roster.
pub const DESTRUCTIVE_ACTIONS: [&str; 3] = [REVERT_IMPORT, MARK_LOST, ROLL_BACK];

/// `POST /v1/sessions/{id}/acts`: a destructive request that a worker is about to carry out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DataAct {
    pub scope: ScopeId,
    /// The audit action, such as `import` or `mark_lost`.
    pub action: String,
    /// The person or service that asked the worker.
    pub by: String,
    /// A description of the change.
    pub detail: String,
}

/// The destructive changes that users allow a worker to make.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DataPermit {
    pub scope: ScopeId,
    /// `revert_import`, `mark_lost` or `roll_back`.
    pub action: String,
    /// The description of each change, exactly as the worker gives it.
    pub details: BTreeSet<String>,
}

impl DataAct {
    /// Returns the permit that covers only this act.
    pub fn permit(&self) -> DataPermit {
        let (scope, action) = (self.scope.clone(), self.action.clone());
        DataPermit { scope, action, details: [self.detail.clone()].into() }
    }
}

impl DataPermit {
    pub fn covers(&self, act: &DataAct) -> bool {
        (&self.scope, &self.action) == (&act.scope, &act.action)
            && self.details.contains(&act.detail)
    }
}

/// The text is hashed into the audit chain.
impl fmt::Display for DataPermit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let details: Vec<&str> = self.details.iter().map(String::as_str).collect();
        let what = noun(&self.action).unwrap_or_default();
        write!(f, "allow a {what} in {}: {}", self.scope, details.join("; "))
    }
}

/// Returns the words for an audit action that changes stored history, or `None` for any other action.
pub fn noun(action: &str) -> Option<&'static str> {
    Some(match action {
        IMPORT => "import",
        REVERT_IMPORT => "revert",
        MARK_LOST => "removal of lost history",
        ROLL_BACK => "rollback",
        DECIDE_BREAK => "decision about a price break",
        _ => return None,
    })
}
