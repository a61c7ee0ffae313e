//! The replicated record of an incident that pages. It keeps the incident's start and end the same across leader
//! changes.

use crate::model::diagnosis::IncidentCause;
use crate::model::promotion::{Kind, Promotion};
use crate::model::scope::ScopeId;
use crate::model::users::Actor;
use crate::types::name::Name;
use crate::types::time::{Millis, Stamp};
use serde::{Deserialize, Serialize};

/// The longest time by which the controller's failover request may precede the recording of the incident that caused
/// it. No notice is sent in between.
const RECORDED_WITHIN: Millis = Millis::secs(2);

/// An incident that has paged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentRecord {
    /// The incident as it was opened, plus the scopes that it has affected since.
    pub opening: OpenIncident,
    pub began: Stamp,
    /// The time at which the incident was confirmed.
    pub opened: Stamp,
    pub ended: Option<Stamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenIncident {
    /// The affected region, venue or scope.
    pub subject: Name,
    pub cause: IncidentCause,
    /// The cause in a few words.
    pub headline: String,
    /// The effect on users.
    pub effect: String,
    /// The action that an operator should take next.
    pub action: String,
    /// The command line that performs `action`.
    pub command: Option<String>,
    pub scopes: Vec<ScopeId>,
    /// The time since the incident began.
    pub lasting: Millis,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseIncident {
    pub subject: Name,
    /// The time since the incident was last observed.
    pub ago: Millis,
}

impl IncidentRecord {
    /// Returns whether `promotion` is a failover that the controller requested because of this incident.
    pub fn caused(&self, promotion: &Promotion) -> bool {
        is_automatic_failover(promotion)
            && is_failover_of(promotion, &self.opening.subject, &self.opening.scopes)
            && self.ended.is_none_or(|end| promotion.opened.log <= end.log)
            && promotion.ended.is_none_or(|end| end.log >= self.opened.log)
    }

    /// Returns whether the incident was open for the promotion's whole duration. Such a promotion has no alert of its
    /// own.
    pub fn covers(&self, promotion: &Promotion) -> bool {
        self.opened.log.since(promotion.opened.log) <= RECORDED_WITHIN
            && self.ended.is_none_or(|end| promotion.ended.is_some_and(|it| it.log <= end.log))
    }
}

/// Returns whether the controller requested a promotion because of a fault.
pub fn is_automatic_failover(promotion: &Promotion) -> bool {
    promotion.requester == Actor::Controller && promotion.kind != Kind::Switchover
}

/// Returns whether a promotion takes one of an incident's scopes away from the incident's subject. A scope may also have
/// incidents that no failover ends, such as a venue's outage.
pub fn is_failover_of(promotion: &Promotion, subject: &str, scopes: &[ScopeId]) -> bool {
    promotion.kind != Kind::Switchover
        && scopes.contains(&promotion.scope)
        && (promotion.from.as_str() == subject || promotion.scope.to_string() == subject)
}
