//! Derives a region's scopes and symbols from the replicated configuration.

use crate::machine::Machine;
use crate::model::config::ClusterConfig;
use crate::model::config::market::Assignment;
use crate::model::scope::ScopeId;
use crate::types::feature::MARKET_SINCE;
use crate::types::region::RegionName;
use std::collections::BTreeSet;

impl Assignment {
    /// Returns a region's assignment, or `None` until the cluster has [`MARKET_SINCE`].
    pub fn of(machine: &Machine, region: &RegionName) -> Option<Self> {
        let cluster = machine.cluster().filter(|cluster| cluster.version >= MARKET_SINCE)?;
        let ClusterConfig { version, regions, market, .. } = &cluster.config;
        let data = machine.scopes().values().filter(|scope| !scope.id.is_application());
        let own = data.filter(|scope| scope.policy.members.contains(region));
        let resident = own.clone().filter(|scope| scope.policy.residency.is_some());
        let resident = resident.map(|scope| scope.id.clone()).collect();
        let scopes: BTreeSet<ScopeId> = own.map(|scope| scope.id.clone()).collect();
        let mut market = market.clone();
        market.scopes.retain(|id, _| scopes.contains(id));
        let retired = machine.retired_scopes().keys().filter(|id| !id.is_application());
        Some(Self {
            cluster: cluster.id,
            version: *version,
            regions: regions.keys().cloned().collect(),
            scopes,
            resident,
            retired: retired.cloned().collect(),
            market,
        })
    }
}
