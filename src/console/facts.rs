//! The evidence that a page showed, which its form sends back with an approval.
//!
//! The cluster binds approvals to the facts of the request. This adds what only one user saw: the warnings, the target's
//! validation results, and a loss that was smaller than the approved maximum.

use cryptorun_core::checks::CheckStatus;
use cryptorun_core::decide::{Decision, Loss, PredicateName, Verdict};
use cryptorun_core::position::Hash;
use cryptorun_core::promotion::Difference;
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
            .iter()
            .map(|it| (format!("check {}", it.check), it.verdict));
        let verdicts = conditions.chain(checks).collect();
        Self { plan: decision.plan.hash(), loss: decision.loss.clone(), verdicts }
    }

    /// Returns the value of a form's field.
    pub fn encode(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Returns what has changed since these facts were shown. A smaller loss or a new pass is no change.
    pub fn differences(&self, decision: &Decision, status: &Status) -> Vec<Difference> {
        let (now, tier) = (Self::of(decision, status), decision.scope.tier);
        let mut found = Vec::new();
        let mut add = |field: &str, bound, now| {
            found.push(Difference { field: field.to_owned(), bound, now })
        };
        if now.plan != self.plan {
            add("plan", self.plan.short(), now.plan.short());
        }
        if now.loss.exceeds(&self.loss) {
            add("loss", self.loss.describe(tier), now.loss.describe(tier));
        }
        for (name, verdict) in now.verdicts.iter().filter(|(_, verdict)| **verdict != Verdict::Yes)
        {
            let shown = self.verdicts.get(name);
            if shown != Some(verdict) {
                add(
                    name,
                    shown.map_or("absent", |it| word(*it)).to_owned(),
                    word(*verdict).to_owned(),
                );
            }
        }
        found
    }
}

/// Returns the validation results of the copy that would become the primary.
pub fn target_checks<'a>(decision: &Decision, status: &'a Status) -> &'a [CheckStatus] {
    let scope = status.scopes.iter().find(|it| it.scope == decision.scope);
    scope.and_then(|it| it.regions.get(&decision.to)).map_or(&[], |copy| &copy.checks)
}

pub fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Yes => "pass",
        Verdict::No => "fail",
        Verdict::Inconclusive => "inconclusive",
    }
}
