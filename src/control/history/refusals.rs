//! Lists the reasons why a scope was not moved during a time window, from this node's recorded history.

use crate::history::ReportHistory;
use crate::history::replay::{ReplayEvent, replay};
use cryptorun_core::controller::refusal_ledger::RefusalLedger;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::Refusals;
use std::io;

/// Returns the reasons why `scope` did not move between `start` and `end`.
pub fn refusals(
    history: &ReportHistory,
    scope: &ScopeId,
    (start, end): (WallTime, WallTime),
) -> io::Result<Refusals> {
    let mut ledger = RefusalLedger::of(scope.clone());
    let mut covered: Option<(WallTime, WallTime)> = None;
    replay(history, (start, end), |seen| {
        let ReplayEvent::State { at, machine, .. } = seen else { return };
        covered = Some((covered.map_or(at, |(first, _)| first), at));
        ledger.observe(at, machine);
    })?;
    let (refusals, left_out) = ledger.finish();
    Ok(Refusals { scope: scope.clone(), covered, refusals, left_out })
}
