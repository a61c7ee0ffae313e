//! Determines which workers this worker shares trades with, and which sources may leave its region.

use super::HotTier;
use crate::ingest::model::{IdRange, Source};
use crate::replication::access::Denied;
use crate::tiers::residents::Resident;
use crate::tiers::sources::ScopeSources;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::region::RegionName;
use std::collections::BTreeSet;

impl HotTier {
    /// Returns whether a scope ingests a source.
    pub fn is_source_in_scope(&self, source: &Source, scope: &ScopeId) -> bool {
        self.config.scopes.get(scope).is_some_and(|it| it.snapshot().streamed.contains(source))
    }

    /// Checks that residency allows a source's trades in region `to`. One scope that has the source and allows it is
    /// enough.
    pub fn check_residency(&self, source: &Source, to: &str) -> Result<(), Denied> {
        if let Some(scope) =
            self.former_resident_scope(source).filter(|_| to != self.config.region.as_str())
        {
            return Err(Denied::Residency {
                scope,
                home: self.config.region.clone(),
                from: to.to_owned(),
            });
        }
        let mut result = Ok(());
        for scope in self.scopes_deciding_residency(source) {
            match self.config.access.check_residency(scope, to) {
                Ok(()) => return Ok(()),
                // Keep an earlier "no directive yet" error: the residency rule of that scope is still unknown, and may
                // allow the source.
                Err(_) if matches!(result, Err(Denied::ResidencyNotKnownYet { .. })) => {}
                Err(denied) => result = Err(denied),
            }
        }
        result
    }

    /// Returns whether a source is in one of this worker's scopes and residency allows it in region `to`.
    pub(crate) fn may_share(&self, source: &Source, to: &RegionName) -> bool {
        self.sources().contains(source) && self.check_residency(source, to.as_str()).is_ok()
    }

    /// Returns the workers in other regions that serve one of this worker's scopes. Hot scopes do not count.
    pub(crate) fn partner_workers(&self) -> BTreeSet<(RegionName, u64)> {
        let follows = |scope: &ScopeId| self.data_scopes().any(|it| it == scope);
        let mut partners = self.config.regions.workers(follows);
        partners.retain(|(region, _)| *region != self.config.region);
        partners
    }

    /// Returns the region that a source's data must stay in, if every scope that has the source is restricted to one
    /// region.
    pub fn home_region_of(&self, source: &Source) -> Option<RegionName> {
        let scopes = self.scopes_deciding_residency(source);
        let homes: Option<Vec<_>> = scopes.map(|it| self.config.access.residency(it)).collect();
        homes?.pop()
    }

    /// Returns whether the data residency rule of any scope with data is known. The rule arrives with the cluster's
    /// directive for the scope.
    pub(crate) fn knows_residencies(&self) -> bool {
        self.data_scopes().any(|scope| self.config.session.directive(scope).is_some())
    }

    /// Returns whether a worker is known in every other member region of this worker's scopes.
    pub(crate) fn are_all_members_known(&self) -> bool {
        let known: BTreeSet<RegionName> =
            self.partner_workers().into_iter().map(|(region, _)| region).collect();
        let directives =
            self.data_scopes().filter_map(|scope| self.config.session.directive(scope));
        let mut members = directives.flat_map(|directive| directive.members);
        self.knows_residencies()
            && members.all(|it| it == self.config.region || known.contains(&it))
    }

    /// Returns the resident scope that recorded a source, unless another follows it now and the event log has no trade
    /// from the earlier time.
    fn former_resident_scope(&self, source: &Source) -> Option<ScopeId> {
        let any = self.config.scopes.values().next()?.snapshot();
        let Resident { scope, until } = any.residents.get(source)?;
        let is_free = until.is_some_and(|until| {
            let oldest =
                self.ledger.retained(source).first().map(|id| IdRange { first: id, last: id });
            let is_later = |ids| *self.ledger.times_around(source, ids).start() >= until.micros();
            self.current_sources().contains(source) && oldest.is_some_and(is_later)
        });
        (!is_free).then(|| scope.clone())
    }

    fn data_scopes(&self) -> impl Iterator<Item = &ScopeId> {
        let has_data = |(scope, sources): &(&ScopeId, &ScopeSources)| {
            scope.tier != Tier::Hot || !sources.current().is_empty()
        };
        self.config.scopes.iter().filter(has_data).map(|(scope, _)| scope)
    }

    /// Returns the scopes that follow a source, or else those that removed it recently.
    fn scopes_deciding_residency(&self, source: &Source) -> impl Iterator<Item = &ScopeId> {
        let scopes = self.config.scopes.iter();
        let is_current = scopes.clone().any(|(_, it)| it.current().contains(source));
        let decides = move |sources: &ScopeSources| match is_current {
            true => sources.current().contains(source),
            false => sources.snapshot().knows(source),
        };
        scopes.filter(move |(_, sources)| decides(sources)).map(|(scope, _)| scope)
    }
}
