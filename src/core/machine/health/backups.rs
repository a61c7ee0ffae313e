//! Schedules backups: orders each scope's due backup from one of its copies.

use crate::machine::{ApplyContext, Machine};
use crate::model::backup_state::ScopeBackups;
use crate::model::scope::{Phase, Scope, Tier};
use crate::types::region::RegionName;

impl Machine {
    /// Returns the scopes that have rows to back up.
    pub fn scopes_with_rows(&self) -> impl Iterator<Item = &Scope> {
        self.scopes().values().filter(|it| matches!(it.id.tier, Tier::Warm | Tier::Cold))
    }

    pub(in crate::machine) fn schedule_backups(&mut self, context: &mut ApplyContext) {
        let changed = self.scopes_with_rows().filter_map(|scope| {
            let backups = self.next_backups(scope);
            (backups != scope.backups).then(|| (scope.id.clone(), backups))
        });
        for (id, backups) in changed.collect::<Vec<_>>() {
            self.change_scope(context, &id, |scope| scope.backups = backups);
        }
    }

    fn next_backups(&self, scope: &Scope) -> ScopeBackups {
        let known = |region: &RegionName| {
            let reported = self.sink_of(region, &scope.id).map(|it| it.1.backup.as_ref());
            Some((region.clone(), reported.unwrap_or(scope.backups.regions.get(region))?.clone()))
        };
        let regions = scope.policy.members.iter().filter_map(known).collect();
        let (mut next, now) = (ScopeBackups { regions, ..Default::default() }, self.now());
        if next.is_due(now.wall) {
            next.due_since = scope.backups.due_since.or(Some(now.log));
            next.ordered_from = self.best_copy_to_back_up(scope).cloned();
        }
        next
    }

    /// Prefers the holder's copy, because a restored cluster grants the scope to that region without a move.
    fn best_copy_to_back_up<'a>(&self, scope: &'a Scope) -> Option<&'a RegionName> {
        let rank = |region: &'a RegionName| {
            let (_, report) = self.usable_sink_of(region, &scope.id)?;
            let state = report.backup.as_ref().filter(|it| it.has_destination)?;
            let mut failures = report.failures();
            let is_damaged = failures.any(|(it, _)| it.is_about_integrity() && !it.needs_writer());
            let has_no_order = scope.backups.ordered_from.as_ref() != Some(region);
            let is_replica = *region != scope.assigned;
            Some((state.failure.is_some(), is_damaged, has_no_order, is_replica, region))
        };
        // The copies of a vacant scope may be the empty ones of new hosts.
        let members = scope.policy.members.iter().filter(|_| scope.phase != Phase::Vacant);
        members.filter_map(rank).min().map(|it| it.4)
    }
}
