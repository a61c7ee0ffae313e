//! The approvals of a promotion or a rule change, and of the moves that a rule change allows in advance.

use crate::model::refusal::{Operation, Refusal};
use crate::model::rules::RuleId;
use crate::model::statement::ProposalId;
use crate::model::users::OperatorId;
use crate::types::text::FreeText;
use crate::types::time::Stamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

/// One user's approval.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Approval {
    pub at: Stamp,
    /// The reason, if one was given.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub reason: Option<FreeText>,
    /// The serial number of the approver's certificate, in hex.
    pub certificate: Option<String>,
}

/// The approvals of one request, by user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Approvals(pub BTreeMap<OperatorId, Approval>);

impl Approvals {
    /// Returns the approvals with which a user's request begins. With signed approvals, only a signature counts.
    pub(crate) fn of_requester(
        user: &OperatorId,
        reason: Option<FreeText>,
        at: Stamp,
        is_signed: bool,
    ) -> Self {
        let own = (!is_signed).then(|| (user.clone(), Approval { at, reason, certificate: None }));
        Self(own.into_iter().collect())
    }

    pub fn count(&self) -> u32 {
        u32::try_from(self.len()).unwrap_or(u32::MAX)
    }

    /// Returns a rule change's approvals as they are recorded on a promotion that results from it.
    pub fn inherited(&self, rule: RuleId, at: Stamp) -> Self {
        let mut inherited = self.clone();
        for approval in inherited.values_mut() {
            (approval.at, approval.reason) = (at, Some(format!("agreed to {rule}").into()));
        }
        inherited
    }

    /// Checks that a user has not approved yet, and that the request will have a reason. `is_explained` says that no
    /// approval needs one.
    pub(crate) fn check_new(
        &self,
        request: ProposalId,
        user: &OperatorId,
        approval: &Approval,
        is_explained: bool,
    ) -> Result<(), Refusal> {
        if self.contains_key(user) {
            return Err(Refusal::SamePerson { operator: user.clone(), request });
        }
        let mut reasons = self.values().chain([approval]).filter_map(|it| it.reason.as_ref());
        match is_explained || reasons.any(|it| !it.raw().trim().is_empty()) {
            true => Ok(()),
            false => Err(Refusal::ReasonMissing { what: Operation::Approve { request } }),
        }
    }
}

impl From<BTreeMap<OperatorId, Approval>> for Approvals {
    fn from(by_user: BTreeMap<OperatorId, Approval>) -> Self {
        Self(by_user)
    }
}

impl Deref for Approvals {
    type Target = BTreeMap<OperatorId, Approval>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Approvals {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
