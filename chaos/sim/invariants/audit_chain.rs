//! Invariant: every reservation, grant, request, approval and promotion outcome has an audit entry, and the audit hash
//! chain is valid after every log entry.

use super::{Context, Event, Invariant, Violation};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::audit::verify;
use cryptorun_core::model::promotion::State;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Position;
use std::collections::BTreeMap;

/// The number of occurrences of each audit action.
type Counts = BTreeMap<&'static str, u64>;

#[derive(Default)]
pub struct AuditChain {
    end: Position,
    previous_counts: Counts,
}

fn expected_counts(machine: &Machine) -> Counts {
    let mut counts = Counts::new();
    for scope in machine.scopes().values() {
        *counts.entry("grant").or_default() +=
            scope.highest.epoch.min(scope.epoch().map_or(0, |epoch| epoch.token.epoch));
        *counts.entry("reserve").or_default() += scope.highest.epoch;
    }
    // Without a roster, a requester's own approval is audited as `request`, not as `approve`.
    let agreed = |requester: &Actor, names: usize| {
        let is_implied = machine.roster().is_none() && matches!(requester, Actor::Person(_));
        u64::try_from(names).unwrap_or(0).saturating_sub(u64::from(is_implied))
    };
    for rule in machine.rules().values() {
        *counts.entry("request").or_default() += 1;
        *counts.entry("approve").or_default() += agreed(&rule.requester, rule.approvals.len());
    }
    for promotion in machine.promotions().values() {
        *counts.entry("request").or_default() += 1;
        *counts.entry("approve").or_default() +=
            agreed(&promotion.requester, promotion.approvals.len());
        if let State::Ended(outcome) = &promotion.state {
            *counts.entry(outcome.as_str()).or_default() += 1;
        }
    }
    counts
}

impl Invariant for AuditChain {
    fn observe(&mut self, _: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Applied { seen, is_first: true, .. } = event else { return Ok(()) };
        let machine = seen.machine;
        let new: Vec<_> =
            machine.audit().range(self.end.seq + 1..).map(|(_, e)| e.clone()).collect();
        let reached = verify(self.end, &new).map_err(|seq| format!("broken at {seq}"))?;
        self.end = reached;
        if reached != machine.audit_head().end {
            return Err(format!("entries end at {reached}, the head says otherwise"));
        }
        let now = expected_counts(machine);
        if now == self.previous_counts {
            return Ok(());
        }
        for (action, count) in &now {
            let before = self.previous_counts.get(action).copied().unwrap_or(0);
            if *count > before && !new.iter().any(|entry| entry.action == *action) {
                return Err(format!("{action}: {before} became {count} without an entry"));
            }
        }
        self.previous_counts = now;
        Ok(())
    }
}
