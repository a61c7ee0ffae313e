//! Invariant: a fork merge accounts for every row of its forks, and merging the same forks again finds no missing
//! trade.

use super::{AppliedIndexTracker, Context, Event, Invariant, Violation, entry_of};
use cryptorun_core::model::command::Command;
use cryptorun_core::model::reconcile::{End, Reconciliation};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct ForkRowsConserved {
    first_entry: AppliedIndexTracker,
    /// The number of rows in the forks that each merge request covers, by the request's id.
    rows_by_order: BTreeMap<u64, u64>,
    /// The request id, fork digest and fencing token of each scope's last merge. The token matters because a later
    /// holder may lack the merged rows.
    last_merge: BTreeMap<ScopeId, (u64, Hash, Token)>,
}

impl Invariant for ForkRowsConserved {
    fn observe(&mut self, _: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Applied { seen, .. } = event else { return Ok(()) };
        let Some(entry) = entry_of(seen).filter(|_| self.first_entry.is_new(seen)) else {
            return Ok(());
        };
        let machine = seen.machine;
        for (id, known) in machine.reconciliations() {
            let Some(scope) = machine.scopes().get(id) else { continue };
            let Reconciliation { order, ended, .. } = known;
            if matches!(entry.command, Command::Reconcile(_)) && order.id == seen.log_id.index {
                let forks = machine.forks(scope);
                let rows = forks.values().flatten().map(|fork| fork.rows).sum();
                self.rows_by_order.insert(order.id, rows);
            }
            let Some((End::Settled { fates, trades, .. }, _)) = ended else { continue };
            let token = scope.epoch().map(|epoch| epoch.token).unwrap_or_default();
            let before = self.last_merge.insert(id.clone(), (order.id, order.forks, token));
            if before.is_some_and(|(settled, ..)| settled == order.id) {
                continue;
            }
            let rows = self.rows_by_order.get(&order.id).copied().unwrap_or_default();
            // A cold fork's rows are trades, and its merge reports the fate of each table version.
            let is_accounted_for = match id.tier {
                Tier::Cold => *trades <= rows && (rows == 0 || fates.rows() > 0),
                _ => fates.rows() == rows,
            };
            if !is_accounted_for {
                return Err(format!(
                    "{rows} rows were cut off from {id}, and {fates} came of them"
                ));
            }
            let again = before.is_some_and(|(_, forks, by)| (forks, by) == (order.forks, token));
            if again && *trades > 0 {
                return Err(format!(
                    "{id}: {trades} trades were missing again after they were merged"
                ));
            }
        }
        Ok(())
    }
}
