//! What forks hold is accounted for, row by row, whoever takes them back in; and taking the same forks in
//! a second time finds nothing that is missing.

use super::{Event, Invariant, Once, entry_of};
use cryptorun_core::model::command::Command;
use cryptorun_core::model::reconcile::{End, Reconciliation};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;
use std::time::Duration;

/// See the module.
#[derive(Default)]
pub struct Conservation {
    once: Once,
    /// Rows in the forks that an order is about.
    ordered: BTreeMap<u64, u64>,
    /// What was settled last, and under which token: a later holder may have lost it again.
    settled: BTreeMap<ScopeId, (u64, Hash, Token)>,
}

impl Invariant for Conservation {
    fn name(&self) -> &'static str {
        "conservation"
    }

    fn see(&mut self, _now: Duration, event: &Event<'_>) -> Result<(), String> {
        let Event::Applied { seen, .. } = event else { return Ok(()) };
        let Some(entry) = entry_of(seen).filter(|_| self.once.is_new(seen)) else { return Ok(()) };
        let machine = seen.machine;
        for (id, known) in machine.reconciliations() {
            let Some(scope) = machine.scopes().get(id) else { continue };
            let Reconciliation { order, ended, .. } = known;
            if matches!(entry.command, Command::Reconcile(_)) && order.id == seen.log_id.index {
                let forks = machine.forks(scope);
                let rows = forks.values().flatten().map(|fork| fork.rows).sum();
                self.ordered.insert(order.id, rows);
            }
            let Some((End::Settled { fates, trades, .. }, _)) = ended else { continue };
            let token = scope.epoch().map(|epoch| epoch.token).unwrap_or_default();
            let before = self.settled.insert(id.clone(), (order.id, order.forks, token));
            if before.is_some_and(|(settled, ..)| settled == order.id) {
                continue;
            }
            let rows = self.ordered.get(&order.id).copied().unwrap_or_default();
            if fates.rows() != rows {
                return Err(format!(
                    "{rows} rows were cut off from {id}, and {fates} came of them"
                ));
            }
            let again = before.is_some_and(|(_, forks, by)| (forks, by) == (order.forks, token));
            if again && *trades > 0 {
                return Err(format!(
                    "{id}: {trades} trades were missing again after they were taken in"
                ));
            }
        }
        Ok(())
    }
}
