//! Formatting and parsing of the detail text in a promotion's audit entries.
//!
//! The state machine writes the text and reports parse it. An entry outlives the promotion's record by years, so its
//! text must be self-contained. Both directions are in this file so that they stay consistent.

use crate::model::command::Command;
use crate::model::decision::{Decision, Predicate};
use crate::model::promotion::{Kind, Promotion, PromotionOutcome, Reason};
use crate::model::refusal::Refusal;
use crate::model::rules::RuleOutcome;
use crate::model::scope::ScopeId;
use crate::types::parse::ParseError;
use crate::types::region::RegionName;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Separates the conditions in an `evidence` entry, and never occurs inside a condition.
const SEPARATOR: &str = " | ";

/// A fact that enters the text of an audit entry.
#[derive(Clone, Copy)]
pub enum AuditFact<'a> {
    Refusal(&'a Command, &'a Refusal),
    Condition(&'a Predicate),
    PromotionEnd(&'a PromotionOutcome),
    RuleEnd(&'a RuleOutcome),
}

/// Renders the facts of audit entries. Only the replay of an earlier release's log needs another wording than
/// [`describe`], because it must arrive at that release's hashes.
pub type Wording = fn(AuditFact<'_>) -> String;

pub fn describe(fact: AuditFact<'_>) -> String {
    match fact {
        AuditFact::Refusal(_, refusal) => refusal.to_string(),
        AuditFact::Condition(Predicate {
            verdict, name, value, threshold, source, hard, ..
        }) => {
            let soft = if *hard { "" } else { "; shown only" };
            format!("{verdict} {name}: {value}, needs {threshold} ({source}{soft})")
        }
        AuditFact::PromotionEnd(outcome) => outcome.cause(),
        AuditFact::RuleEnd(outcome) => outcome.to_string(),
    }
}

/// Formats the detail of an `evidence` entry: the evaluated move, then each condition with its verdict, value and
/// source. The promotion stores the hash of this text.
pub fn evidence(decision: &Decision, wording: Wording) -> String {
    let Decision { kind, scope, from, to, predicates, .. } = decision;
    let mut text = format!("{kind} {scope} {from} -> {to}");
    for predicate in predicates {
        let line = wording(AuditFact::Condition(predicate));
        text.push_str(SEPARATOR);
        text.push_str(&line.replace(SEPARATOR, " "));
    }
    text
}

/// Splits the detail of an `evidence` entry into its conditions.
pub fn parse_conditions(evidence: &str) -> impl Iterator<Item = &str> {
    evidence.split(SEPARATOR).skip(1)
}

/// The detail of a promotion's `request` audit entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestSummary {
    pub kind: Kind,
    pub scope: ScopeId,
    pub from: RegionName,
    pub to: RegionName,
    /// The requester's reason, or `none given`.
    pub reason: String,
    /// The first digits of the plan's hash.
    pub plan: String,
    /// The maximum data loss, as computed at the time of the request.
    pub loss: String,
    /// The first digits of the hash over all predicates and their values.
    pub evidence: String,
    /// The number of approvals still needed at the time of the request.
    pub missing: u32,
}

impl RequestSummary {
    /// Summarizes a newly opened promotion.
    pub fn of(p: &Promotion) -> Self {
        Self {
            kind: p.kind,
            scope: p.scope.clone(),
            from: p.from.clone(),
            to: p.to.clone(),
            reason: p.reason.as_ref().map_or("none given".to_owned(), Reason::raw),
            plan: p.bound.plan.short(),
            loss: p.loss.audit_text(&p.scope),
            evidence: p.evidence.short(),
            missing: p.approvals_missing(),
        }
    }
}

impl fmt::Display for RequestSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, scope, from, to, reason, plan, loss, evidence, missing } = self;
        write!(
            f,
            "{kind} {scope} {from} -> {to}: {reason}; plan {plan}, loss {loss}, evidence \
             {evidence}, needs {missing} more"
        )
    }
}

impl FromStr for RequestSummary {
    type Err = ParseError;

    /// Parses from both ends inwards, because the reason in the middle is arbitrary user text.
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let parts = || {
            let (what, rest) = text.split_once(": ")?;
            let mut words = what.split(' ');
            let (kind, scope) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
            let (from, arrow, to) = (words.next()?, words.next()?, words.next()?);
            if arrow != "->" || words.next().is_some() {
                return None;
            }
            let (rest, missing) = rest.strip_suffix(" more")?.rsplit_once(", needs ")?;
            let (rest, evidence) = rest.rsplit_once(", evidence ")?;
            let (reason, rest) = rest.rsplit_once("; plan ")?;
            let (plan, loss) = rest.split_once(", loss ")?;
            Some(Self {
                kind,
                scope,
                from: from.into(),
                to: to.into(),
                reason: reason.to_owned(),
                plan: plan.to_owned(),
                loss: loss.to_owned(),
                evidence: evidence.to_owned(),
                missing: missing.parse().ok()?,
            })
        };
        parts().ok_or_else(|| ParseError::malformed(text, "what the entry of a request says"))
    }
}

/// Formats the detail of a promotion's `approve` audit entry.
pub fn format_approval(p: &Promotion, reason: Option<&str>) -> String {
    let (reason, missing) = (reason.unwrap_or("none given"), p.approvals_missing());
    format!("{} {} -> {}: {reason}; {missing} more needed", p.scope, p.from, p.to)
}

/// Parses the number of approvals still needed from the detail of an `approve` entry.
pub fn parse_approvals_missing(detail: &str) -> Option<u32> {
    detail.rsplit_once("; ")?.1.strip_suffix(" more needed")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// The reason may be any text, even text that imitates an audit entry.
        #[test]
        fn request_summary_round_trips(
            reason in prop_oneof![
                ".*",
                Just("x; plan 00000000, loss 0, evidence 1, needs 0 more".to_owned()),
                Just("a: b -> c".to_owned()),
            ],
            loss in prop_oneof![Just("0"), Just("at most 14 rows, 9.0 s (records 813–814, 2)"), Just("0, and what was written in the 10 s after its last report")],
            missing in 0u32..4,
        ) {
            let asked = RequestSummary {
                kind: Kind::Failover,
                scope: "warm/global".parse().unwrap(),
                from: "us-east-1".into(),
                to: "us-west-2".into(),
                reason,
                plan: "b7993dee".to_owned(),
                loss: loss.to_owned(),
                evidence: "b26fcc30".to_owned(),
                missing,
            };
            prop_assert_eq!(asked.to_string().parse::<RequestSummary>(), Ok(asked));
        }
    }

    #[test]
    fn other_details_do_not_parse_as_a_request() {
        for text in ["", "R-1 something: x", "failover warm/global a -> b: why; plan 1"] {
            assert!(text.parse::<RequestSummary>().is_err(), "{text}");
        }
        assert_eq!(
            parse_approvals_missing("warm/global a -> b: 7 more needed; 1 more needed"),
            Some(1)
        );
        assert_eq!(parse_approvals_missing("by ana: no"), None);
    }
}
