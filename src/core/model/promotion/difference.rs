//! The changes that void a promotion's approvals.

use crate::model::config::ClusterId;
use crate::model::decision::Observed;
use crate::model::loss::Loss;
use crate::model::roster::moves::MoveError;
use crate::model::scope::ScopeId;
use crate::model::users::OperatorId;
use crate::types::fact::facts;
use crate::types::position::Hash;
use crate::types::region::RegionName;
use serde::{Deserialize, Serialize};

/// An approved term of a promotion, such as its plan or its maximum loss, that changed after the promotion was
/// requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Difference {
    pub field: String,
    /// The approved value.
    pub bound: String,
    /// The current value.
    pub now: String,
    /// The change in a sentence.
    pub change: TermChange,
}

facts! {
    /// The change of an approved term.
    TermChange {
        Moved => "the scope has moved since the request";
        Holder { was: RegionName, now: RegionName } => "the scope is now in {now}, not in {was}";
        Plan { was: Hash, now: Hash } =>
            "an approval covers a fixed list of steps, but the plan has changed from {} to {} (a dry run lists its steps)", was.short(), now.short();
        Loss { was: Loss, now: Loss } => "the possible loss was {was}, but has risen and is now {now}";
        HolderBack { holder: Observed } => "the holder is no longer lost ({holder})";
        JobRan => "the job has run since the request";
        CooldownOver => "the controller may fail over without approval again";
        ApproverLeft { user: OperatorId } => "it relied on the approval of {user}, who may no longer approve it";
        Signatures { error: MoveError } => "its signatures no longer suffice: {error}";
        Unsigned => "it was approved without signatures, which are now required";
        TargetRemoved { scope: ScopeId } => "its target is no longer a member of {scope}";
        ScopeRetired { scope: ScopeId } => "{scope} was retired";
        Restored { was: ClusterId, now: ClusterId } =>
            "it was made before the cluster was restored from a backup (cluster id {was}, now {now})";
    }
}

impl Difference {
    /// Returns the difference of the scope's `assignment_version`.
    pub(crate) fn moved(bound: u64, now: u64) -> Self {
        let (bound, now) = (bound.to_string(), now.to_string());
        Self { field: "assignment_version".to_owned(), bound, now, change: TermChange::Moved }
    }
}

/// Derives the columns of the API. A sentence has none.
impl From<TermChange> for Difference {
    fn from(change: TermChange) -> Self {
        let row = |field: &str, bound: &dyn ToString, now: &dyn ToString| {
            (field.to_owned(), bound.to_string(), now.to_string())
        };
        let removed = |field: &str| row(field, &"configured", &"removed");
        let (field, bound, now) = match &change {
            TermChange::Holder { was, now } => row("from", was, now),
            TermChange::Plan { was, now } => row("plan", &was.short(), &now.short()),
            TermChange::Loss { was, now } => row("loss", was, now),
            TermChange::HolderBack { holder } => row("primary", &"gone", holder),
            TermChange::JobRan => row("primary", &"gone", &"has run the job"),
            TermChange::CooldownOver => row("cooldown", &"in force", &"over"),
            TermChange::ApproverLeft { user } => {
                row(&format!("people.{user}"), &"allowed", &"not allowed")
            }
            TermChange::Signatures { error } => {
                row("signing", &"sufficient", &format!("not: {error}"))
            }
            TermChange::Unsigned => removed("unsigned approvals"),
            TermChange::TargetRemoved { scope } => removed(&format!("scopes.{scope}.members")),
            TermChange::ScopeRetired { scope } => removed(&format!("scopes.{scope}")),
            TermChange::Restored { was, now } => row("cluster", was, now),
            TermChange::Moved | TermChange::Text(_) => Default::default(),
        };
        Self { field, bound, now, change }
    }
}
