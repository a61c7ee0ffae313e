//! Schedules backups: orders each scope's due backup from one of its copies.

use crate::machine::{ApplyContext, Machine};
use crate::model::backup_state::ScopeBackups;
use crate::model::scope::{Phase, Scope, Tier};
use crate::types::region::RegionName;
use std::borrow::Cow;

impl Machine {
    /// Returns the scopes that have rows to back up.
    pub fn scopes_with_rows(&self) -> impl Iterator<Item = &Scope> {
        self.scopes().values().filter(|it| matches!(it.id.tier, Tier::Warm | Tier::Cold))
    }

    pub(in crate::machine) fn schedule_backups(&mut self, context: &mut ApplyContext) {
        let changed = self
            .scopes_with_rows()
            .filter_map(|scope| Some((self.changed_backups(scope)?, scope.id.clone())));
        for (backups, id) in changed.collect::<Vec<_>>() {
            self.change_scope(context, &id, |scope| scope.backups = backups);
        }
    }

    /// Makes new backups due after a change of the roster. If all hosts are lost, only a backup has the roster, and an
    /// older one would give removed users their access back.
    pub(in crate::machine) fn outdate_backups(&mut self, context: &mut ApplyContext) {
        let backed_up = self.scopes_with_rows().filter(|it| !it.backups.regions.is_empty());
        let now = context.at.wall;
        for id in backed_up.map(|it| it.id.clone()).collect::<Vec<_>>() {
            self.change_scope(context, &id, |scope| scope.backups.roster_changed_at = Some(now));
        }
    }

    /// Returns a scope's new record of backups, if it differs from the present one.
    fn changed_backups(&self, scope: &Scope) -> Option<ScopeBackups> {
        let (before, now) = (&scope.backups, self.now());
        let known = scope.policy.members.iter().filter_map(|region| {
            let reported = self.sink_of(region, &scope.id).map(|it| it.1.backup.as_ref());
            Some((region, reported.unwrap_or(before.regions.get(region))?))
        });
        let mut next = Cow::Borrowed(before);
        if known.clone().count() != before.regions.len()
            || known.clone().any(|(region, state)| before.regions.get(region) != Some(state))
        {
            next.to_mut().regions = known.map(|it| (it.0.clone(), it.1.clone())).collect();
        }
        let due_since = before.due_since.or(Some(now.log)).filter(|_| next.is_due(now.wall));
        let ordered_from = due_since.and_then(|_| self.best_copy_to_back_up(scope));
        if (due_since, ordered_from) != (before.due_since, before.ordered_from.as_ref()) {
            let next = next.to_mut();
            (next.due_since, next.ordered_from) = (due_since, ordered_from.cloned());
        }
        matches!(next, Cow::Owned(_)).then(|| next.into_owned())
    }

    /// Prefers the holder's copy, because a restored cluster grants the scope to that region without a move.
    fn best_copy_to_back_up<'a>(&self, scope: &'a Scope) -> Option<&'a RegionName> {
        let rank = |region: &'a RegionName| {
            let (_, report) = self.usable_sink_of(region, &scope.id)?;
            let state = report.backup.as_ref().filter(|it| it.has_destination)?;
            let is_damaged = report.failures().any(|(it, _)| it.means_faulty_copy());
            let has_no_order = scope.backups.ordered_from.as_ref() != Some(region);
            let is_replica = *region != scope.assigned;
            Some((state.failure.is_some(), is_damaged, has_no_order, is_replica, region))
        };
        // The copies of a vacant scope may be the empty ones of new hosts.
        let members = scope.policy.members.iter().filter(|_| scope.phase != Phase::Vacant);
        members.filter_map(rank).min().map(|it| it.4)
    }
}
