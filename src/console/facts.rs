//! The evidence for a promotion that a page displayed. The page's form sends this evidence back with an approval.
//!
//! The cluster voids approvals if the conditions recorded with the promotion request change. This module also detects
//! changes in what only this user saw: the warnings, the target region's validation results, and a possible data loss
//! that was displayed as smaller than the approved maximum.

use cryptorun_core::model::checks::{Check, CheckStatus};
use cryptorun_core::model::decision::{Decision, PredicateName, Verdict};
use cryptorun_core::model::loss::Loss;
use cryptorun_core::model::promotion::{Difference, Kind, TermChange};
use cryptorun_core::model::scope::Phase;
use cryptorun_core::types::position::Hash;
use cryptorun_core::wire::Status;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Facts {
    pub plan: Hash,
    loss: Loss,
    verdicts: BTreeMap<String, Verdict>,
}

impl Facts {
    pub fn of(decision: &Decision, status: &Status) -> Self {
        let conditions = decision.predicates.iter().filter(|it| it.name != PredicateName::People);
        let conditions = conditions.map(|it| (it.name.to_string(), it.verdict));
        let checks = target_checks(decision, status)
            .into_iter()
            .map(|it| (format!("check {}", it.check), it.verdict));
        let verdicts = conditions.chain(checks).collect();
        Self { plan: decision.plan.hash(), loss: decision.loss.clone(), verdicts }
    }

    /// Encodes the displayed evidence as JSON for a hidden form field.
    pub fn encode(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Returns how the current evidence differs from the evidence that was displayed. Improvements are ignored: a
    /// smaller data loss, or a check that now passes.
    pub fn differences(&self, decision: &Decision, status: &Status) -> Vec<Difference> {
        let (now, tier) = (Self::of(decision, status), decision.scope.tier);
        let mut found = Vec::new();
        if now.plan != self.plan {
            found.push(TermChange::Plan { was: self.plan, now: now.plan }.into());
        }
        let mut add = |field: &str, subject: &str, bound, now| {
            let change = format!("{subject} was {bound}, and is now {now}").into();
            found.push(Difference { field: field.to_owned(), bound, now, change })
        };
        if now.loss.exceeds(&self.loss) {
            add("loss", "the possible loss", self.loss.describe(tier), now.loss.describe(tier));
        }
        for (name, verdict) in now.verdicts.iter().filter(|(_, verdict)| **verdict != Verdict::Yes)
        {
            let shown = self.verdicts.get(name);
            if shown != Some(verdict) {
                let shown = shown.map_or("absent", |it| verdict_label(*it));
                add(name, name, shown.to_owned(), verdict_label(*verdict).to_owned());
            }
        }
        found
    }
}

/// Returns the validation results of the data in the promotion's target region, except for checks that fail only
/// because the scope has no writer.
pub fn target_checks<'a>(decision: &Decision, status: &'a Status) -> Vec<&'a CheckStatus> {
    split_checks(decision, status).1
}

/// Returns the checks of the target region's data that fail, as a phrase. One click must not accept these in passing.
pub fn failed_checks(decision: &Decision, status: &Status) -> Option<String> {
    let failed = target_checks(decision, status).into_iter().filter(|it| it.verdict == Verdict::No);
    let names: Vec<&str> = failed.map(|it| it.check.as_str()).collect();
    (!names.is_empty()).then(|| format!("the check {} fails", names.join(" and ")))
}

/// Returns whether a check of the promotion's target region fails only because the scope has no writer.
pub fn waits_for_writer(decision: &Decision, status: &Status) -> bool {
    !split_checks(decision, status).0.is_empty()
}

fn split_checks<'a>(
    decision: &Decision,
    status: &'a Status,
) -> (Vec<&'a CheckStatus>, Vec<&'a CheckStatus>) {
    let scope = status.scopes.iter().find(|it| it.scope == decision.scope);
    let has_writer =
        scope.is_some_and(|it| it.phase == Phase::Active) && decision.kind == Kind::Switchover;
    let is_lag = |it: &&CheckStatus| {
        let needs_writer =
            Check::ALL.iter().any(|check| check.needs_writer() && check.as_str() == it.check);
        needs_writer && !has_writer && it.verdict != Verdict::Yes
    };
    let copy = scope.and_then(|it| it.regions.get(&decision.to));
    copy.into_iter().flat_map(|copy| &copy.checks).partition(is_lag)
}

pub fn verdict_label(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Yes => "pass",
        Verdict::No => "fail",
        Verdict::Inconclusive => "inconclusive",
    }
}
