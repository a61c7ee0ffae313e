//! Liveness invariant: users are notified of every scope that stays without a holder, and no promotion stays open after
//! the lease that it granted has ended.
//!
//! Only time in which a leader could act counts. Between two entries, that is the smaller of the elapsed LogTime and
//! the elapsed true time, because a leader without a quorum timestamps entries that are committed later, all at once.

use super::{Context, Event, Invariant, Violation};
use crate::tally::Tally;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::scope::{Scope, ScopeId};
use cryptorun_core::types::region::Link;
use cryptorun_core::types::time::{LogTime, Millis};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time that leaders get to act, including elections and repeated proposals.
const REACTION_TIME: Millis = Millis::secs(10);

#[derive(Default)]
pub struct VacanciesReported {
    /// The LogTime of the latest entry, and the true time at which it was first applied.
    latest_entry_times: Option<(LogTime, Duration)>,
    /// For each scope without a holder, how long a promotion request or a notification has been overdue.
    unreported: BTreeMap<ScopeId, Millis>,
    /// For each scope without a holder, how long the promotion that granted its last lease has stayed open.
    unfinished: BTreeMap<ScopeId, Millis>,
    /// The nodes that have started during an unreported vacancy. They cannot know how long its holder has had to return.
    restarted: BTreeSet<u64>,
}

impl VacanciesReported {
    fn check_scope(
        &mut self,
        machine: &Machine,
        tally: &mut Tally,
        scope: &Scope,
        passed: Millis,
    ) -> Result<(), Violation> {
        let now = machine.now().log;
        let is_vacant =
            scope.lease.is_none() && scope.reservation.is_none() && !scope.history.is_empty();
        let vacant_for = if is_vacant { now.since(scope.phase_since) } else { Millis::ZERO };
        let mut open = machine.open_promotions().filter(|it| it.scope == scope.id).peekable();
        let has_request = open.peek().is_some();
        let granted = open.find(|it| it.is_past_grant() && is_vacant);
        let is_stuck =
            is_overdue_for_leader(&mut self.unfinished, &scope.id, granted.is_some(), passed);
        if let Some(stuck) = granted.filter(|_| is_stuck) {
            return Err(format!("{} is open {vacant_for} after its grant ended", stuck.id));
        }
        let is_planned = scope.kept_until.is_some_and(|until| until.is_after(now))
            || machine.silencing_drain(&scope.assigned).is_some();
        let is_overdue = vacant_for > machine.detection_time(&scope.id) && !is_planned;
        let is_reported = has_request || is_vacancy_notified(machine, scope);
        let is_unreported = is_overdue && !is_reported;
        if !is_unreported {
            tally.add("vacancy_reported", u64::from(is_overdue));
        }
        match is_overdue_for_leader(&mut self.unreported, &scope.id, is_unreported, passed) {
            true => Err(format!(
                "{} has been vacant for {vacant_for} without a request or a notice",
                scope.id
            )),
            false => Ok(()),
        }
    }
}

/// Adds `passed` to the time for which a scope has been in a state that a leader must end, and returns whether that
/// exceeds [`REACTION_TIME`].
fn is_overdue_for_leader(
    waited: &mut BTreeMap<ScopeId, Millis>,
    scope: &ScopeId,
    is_in_state: bool,
    passed: Millis,
) -> bool {
    if !is_in_state {
        waited.remove(scope);
        return false;
    }
    *waited.entry(scope.clone()).and_modify(|it| it.0 += passed.0).or_insert(Millis::ZERO)
        > REACTION_TIME
}

fn is_vacancy_notified(machine: &Machine, scope: &Scope) -> bool {
    let region = machine.regions().get(&scope.assigned);
    region.is_some_and(|it| matches!(it.link, Link::Isolated { .. }))
        || machine
            .incidents()
            .values()
            .any(|it| it.ended.is_none() && it.opening.scopes.contains(&scope.id))
}

impl Invariant for VacanciesReported {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            _ if self.unreported.is_empty() => self.restarted.clear(),
            Event::NodeStarted { node } => _ = self.restarted.insert(*node),
            Event::BecameLeader { node, .. } if self.restarted.contains(node) => {
                self.unreported.clear()
            }
            _ => {}
        }
        let Event::Applied { seen, is_first: true, .. } = event else { return Ok(()) };
        let (machine, now, at) = (seen.machine, seen.machine.now().log, context.now);
        let (log_before, at_before) =
            self.latest_entry_times.replace((now, at)).unwrap_or((now, at));
        let passed = now.since(log_before).min(Millis::from(at - at_before));
        let mut scopes = machine.scopes().values();
        scopes.try_for_each(|scope| self.check_scope(machine, context.tally, scope, passed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::warm_scope;

    #[test]
    fn state_is_overdue_after_the_reaction_time_of_a_working_leader() {
        let mut waited = BTreeMap::new();
        let mut observe = |is_in_state, secs| {
            is_overdue_for_leader(&mut waited, &warm_scope(), is_in_state, Millis::secs(secs))
        };
        let seen = [(true, 16), (true, 6), (true, 4), (true, 1), (false, 1), (true, 1)]
            .map(|(is_in_state, secs)| observe(is_in_state, secs));
        assert_eq!(seen, [false, false, false, true, false, false]);
    }
}
