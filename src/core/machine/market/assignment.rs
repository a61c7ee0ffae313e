//! Derives a region's scopes and symbols from the replicated configuration.

use crate::machine::Machine;
use crate::model::config::ClusterConfig;
use crate::model::config::market::{Assignment, AssignmentVersion};
use crate::model::scope::{ScopeId, Tier};
use crate::model::universe::{Universe, UniverseFilter, UniverseSpan, UniverseTask};
use crate::types::region::RegionName;
use std::collections::{BTreeMap, BTreeSet};

impl Assignment {
    /// Returns a region's assignment, or `None` before initialization.
    pub fn of(machine: &Machine, region: &RegionName) -> Option<Self> {
        let cluster = machine.cluster()?;
        let ClusterConfig { version, regions, market, .. } = &cluster.config;
        let data = machine.scopes().values().filter(|scope| !scope.id.is_application());
        let own = data.filter(|scope| scope.policy.members.contains(region));
        let resident = own.clone().filter(|scope| scope.policy.residency.is_some());
        let resident = resident.map(|scope| scope.id.clone()).collect();
        let scopes: BTreeSet<ScopeId> = own.map(|scope| scope.id.clone()).collect();
        let mut market = market.clone();
        market.scopes.retain(|id, _| scopes.contains(id));
        for (id, listing) in market.scopes.iter_mut().filter(|(id, _)| id.tier == Tier::Cold) {
            listing.lookback = cluster.config.market.lookback_of(id);
        }
        let retired = machine.retired_scopes().keys().filter(|id| !id.is_application());
        let mut universe: BTreeMap<ScopeId, Vec<UniverseSpan>> = BTreeMap::new();
        for Universe { scope, spans, .. } in universes_of(machine, region) {
            universe.entry(scope.clone()).or_default().extend_from_slice(spans);
        }
        universe.values_mut().for_each(|spans| spans.sort_by_key(|span| span.since));
        let tasks = universes_of(machine, region).filter_map(|it| task(&cluster.config, it));
        Some(Self {
            cluster: cluster.id,
            version: *version,
            regions: regions.keys().cloned().collect(),
            scopes,
            resident,
            retired: retired.cloned().collect(),
            market,
            universe,
            universe_tasks: tasks.collect(),
            universe_version: AssignmentVersion::of(machine, region)?.universe,
        })
    }
}

impl AssignmentVersion {
    /// Returns the version of a region's assignment, or `None` before initialization.
    pub fn of(machine: &Machine, region: &RegionName) -> Option<Self> {
        let universe = universes_of(machine, region).map(|it| it.revision).sum();
        Some(Self { config: machine.cluster()?.config.version, universe })
    }
}

fn universes_of<'m>(
    machine: &'m Machine,
    region: &'m RegionName,
) -> impl Iterator<Item = &'m Universe> {
    machine.universes().filter(move |universe| {
        machine.scopes().get(&universe.scope).is_some_and(|it| it.policy.members.contains(region))
    })
}

/// Returns the work of a universe's holder, unless the scope has no rule or shares another scope's pairs.
fn task(config: &ClusterConfig, universe: &Universe) -> Option<UniverseTask> {
    let Universe { scope, venue, revision, is_evaluated, problem, .. } = universe;
    let filter = UniverseFilter::of(config, scope, venue)?;
    config.universe_source(scope, venue).is_none().then(|| UniverseTask {
        scope: scope.clone(),
        venue: venue.clone(),
        revision: *revision,
        is_evaluated: *is_evaluated,
        problem: problem.clone(),
        filter,
    })
}
