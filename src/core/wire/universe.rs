//! `GET /v1/universe`: the pairs that the scopes' rules select.

use crate::model::scope::ScopeId;
use crate::model::universe::{UniverseRule, UniverseSpan};
use crate::types::time::WallTime;
use serde::{Deserialize, Serialize};

/// `GET /v1/universe`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UniverseStatus {
    /// Each scope and venue that has or had a rule, as it is now.
    pub rules: Vec<UniverseRuleStatus>,
    /// The requested spans, by scope, venue, symbol and time.
    pub rows: Vec<UniverseRow>,
}

/// The state of a scope's rule at one venue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UniverseRuleStatus {
    pub scope: ScopeId,
    pub venue: String,
    /// The approved rule; absent if it was removed.
    pub rule: Option<UniverseRule>,
    /// The pairs that the scope names. They are followed whatever the rule selects.
    pub named: Vec<String>,
    /// The warm scope whose pairs this cold scope shares.
    pub shares: Option<ScopeId>,
    /// The number of pairs that the rule selects.
    pub pairs: u64,
    /// Whether the holder has evaluated the rule since its last change.
    pub evaluated: bool,
    /// Why the holder cannot evaluate the rule.
    pub problem: Option<String>,
    /// The time from which every span is kept.
    pub recorded_since: WallTime,
}

/// A period in which a scope's rule selected a pair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UniverseRow {
    pub scope: ScopeId,
    #[serde(flatten)]
    pub span: UniverseSpan,
}
