//! The universe of a scope: the pairs that its approved rule selects, now and in the past.

mod filter;

pub use filter::{UniverseFilter, residency_overlaps};

use crate::model::scope::ScopeId;
use crate::types::amount::Amount;
use crate::types::pattern::SymbolPattern;
use crate::types::symbol::Symbol;
use crate::types::text::comma_list;
use crate::types::time::WallTime;
use crate::types::token::Token;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The maximum number of pairs that a rule selects at one venue, which is more than any venue trades.
pub const MEMBERS_MAX: usize = 2_500;
/// The maximum number of spans that are kept for one scope and venue. The record must fit in one part of a restore.
pub const SPANS_MAX: usize = 9_000;
/// The maximum length of [`Universe::problem`].
pub const PROBLEM_BYTES_MAX: usize = 400;

/// Selects pairs from the lists of a scope's venues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UniverseRule {
    /// Patterns such as `*/USD`. A pair must match one of them.
    pub patterns: BTreeSet<SymbolPattern>,
    /// Pairs and patterns that are never selected.
    pub exclude: BTreeSet<SymbolPattern>,
    /// The turnover over 24 hours, in the quote currency, that a pair needs to enter.
    pub min_turnover: Option<Amount>,
    /// The number of most traded matches to select at each venue.
    pub top: Option<u32>,
}

impl UniverseRule {
    /// Returns the maximum number of pairs that the rule selects at one venue.
    pub fn members_max(&self) -> usize {
        self.top.map_or(MEMBERS_MAX, |top| MEMBERS_MAX.min(top as usize))
    }

    pub fn needs_turnover(&self) -> bool {
        self.top.is_some() || self.min_turnover.is_some()
    }
}

/// Formats the rule for users, as in `*/USD without USDT/USD, turnover from 100k, top 200`.
impl fmt::Display for UniverseRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&comma_list(&self.patterns))?;
        if !self.exclude.is_empty() {
            write!(f, " without {}", comma_list(&self.exclude))?;
        }
        if let Some(amount) = self.min_turnover {
            write!(f, ", turnover from {amount}")?;
        }
        self.top.map_or(Ok(()), |top| write!(f, ", top {top}"))
    }
}

/// A period in which a rule selected a pair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UniverseSpan {
    pub venue: String,
    /// The venue's own name of the pair.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub symbol: Symbol,
    pub since: WallTime,
    /// The end, which is not part of the span; absent while the pair is selected.
    pub until: Option<WallTime>,
    /// Why the span ended.
    pub ended_by: Option<UniverseExit>,
}

impl UniverseSpan {
    /// Returns whether the pair is selected now.
    pub fn is_open(&self) -> bool {
        self.until.is_none()
    }

    pub fn contains(&self, time: WallTime) -> bool {
        self.since <= time && self.until.is_none_or(|until| time < until)
    }
}

/// The reason why a pair left a universe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum UniverseExit {
    /// The venue no longer lists the pair.
    Delisted,
    /// The pair's turnover fell below `min_turnover` or out of `top`.
    BelowRule,
    /// The configuration no longer allows the pair.
    RuleChanged,
}

impl UniverseExit {
    /// Returns the serialized name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Delisted => "delisted",
            Self::BelowRule => "below_rule",
            Self::RuleChanged => "rule_changed",
        }
    }
}

/// The state machine's record of one scope's universe at one venue. It outlives the rule and the scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Universe {
    pub scope: ScopeId,
    pub venue: String,
    /// Grows with every change of this record or of its filter.
    pub revision: u64,
    /// The time of the last revision. It never decreases, so a pair's spans do not overlap if a leader's clock lags.
    pub changed_at: WallTime,
    /// Whether a holder has completed an evaluation since the filter last changed.
    pub is_evaluated: bool,
    /// Why the holder cannot evaluate the rule.
    pub problem: Option<String>,
    /// The time from which every span is kept.
    pub recorded_since: WallTime,
    /// At most [`SPANS_MAX`] spans, by their start.
    pub spans: Vec<UniverseSpan>,
}

impl Universe {
    pub fn new(scope: ScopeId, venue: String, now: WallTime) -> Self {
        Self {
            scope,
            venue,
            revision: 0,
            changed_at: now,
            is_evaluated: false,
            problem: None,
            recorded_since: now,
            spans: Vec::new(),
        }
    }

    /// Returns the pairs that are selected now.
    pub fn members(&self) -> BTreeSet<Symbol> {
        self.spans.iter().filter(|span| span.is_open()).map(|span| span.symbol.clone()).collect()
    }

    /// Begins the next revision: ends and opens spans, and drops those that ended first if there are too many.
    pub(crate) fn advance(
        &mut self,
        now: WallTime,
        entered: &BTreeSet<Symbol>,
        left: &BTreeMap<Symbol, UniverseExit>,
    ) {
        let now = now.max(self.changed_at);
        (self.revision, self.changed_at) = (self.revision + 1, now);
        for span in self.spans.iter_mut().filter(|span| span.is_open()) {
            if let Some(exit) = left.get(&span.symbol) {
                (span.until, span.ended_by) = (Some(now), Some(*exit));
            }
        }
        self.spans.extend(entered.iter().map(|symbol| UniverseSpan {
            venue: self.venue.clone(),
            symbol: symbol.clone(),
            since: now,
            until: None,
            ended_by: None,
        }));
        let Some(last_dropped) = self.spans.len().checked_sub(SPANS_MAX + 1) else { return };
        let mut ends: Vec<WallTime> = self.spans.iter().filter_map(|span| span.until).collect();
        ends.sort_unstable();
        if let Some(&limit) = ends.get(last_dropped) {
            self.spans.retain(|span| span.until.is_none_or(|until| until > limit));
            self.recorded_since = limit;
        }
    }
}

/// What the holder of a scope needs to evaluate its rule at one venue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UniverseTask {
    pub scope: ScopeId,
    pub venue: String,
    /// The revision that the next change must name.
    pub revision: u64,
    /// Whether a holder has completed an evaluation since `filter` last changed.
    pub is_evaluated: bool,
    /// The problem that a holder last recorded.
    pub problem: Option<String>,
    pub filter: UniverseFilter,
}

/// The result of evaluating a scope's rule at one venue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UniverseChange {
    pub scope: ScopeId,
    /// The token of the holder's lease.
    pub token: Token,
    pub venue: String,
    /// The revision that was evaluated. A change is refused at any other, so it applies at most once.
    pub revision: u64,
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub entered: BTreeSet<Symbol>,
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, UniverseExit>))]
    pub left: BTreeMap<Symbol, UniverseExit>,
    /// Why the evaluation is incomplete.
    pub problem: Option<String>,
}
