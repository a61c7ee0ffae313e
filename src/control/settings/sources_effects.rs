//! Explains the effect of each key in `data_sources.yaml`, or names the setting that overrides it.

use super::DataSources;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::edit::format_duration;
use cryptorun_core::model::config::sources::SourceKey;
use cryptorun_core::model::scope::{ScopeId, ScopePolicy, Tier};
use cryptorun_core::types::region::RegionName;

const REPLICATION: &str = "cold.streaming.replication";

#[derive(Default)]
struct KeyEffects(Vec<SourceKey>);

impl KeyEffects {
    fn add(&mut self, key: &str, value: impl ToString, effect: String, contradicted: bool) {
        let (key, value) = (key.to_owned(), value.to_string());
        self.0.push(SourceKey { key, value, effect, contradicted });
    }

    /// Adds a key that duplicates the cluster setting `setting`, marking it as overridden if the values differ.
    fn add_compared(&mut self, key: &str, value: &str, (setting, effective): (&str, &str)) {
        match value == effective {
            true => self.add(key, value, format!("is {setting}"), false),
            false => self.add(key, value, format!("overridden by {setting}: {effective}"), true),
        }
    }
}

impl DataSources {
    /// Returns the effect of each key that is set in the file.
    pub fn effects(&self, cluster: &ClusterConfig) -> Vec<SourceKey> {
        let mut found = KeyEffects::default();
        self.replication(cluster, &mut found);
        let limits = &cluster.limits;
        if let Some(span) = self.unhealthy_timeout {
            let effective = format_duration(limits.detection);
            let key = format!("{REPLICATION}.failover.unhealthy_timeout");
            found.add_compared(&key, &format_duration(span), ("limits.detection", &effective));
        }
        if let Some(rate) = self.error_permille {
            let key = format!("{REPLICATION}.failover.error_rate_threshold");
            let effective = format_permille(limits.errors_max_permille);
            found.add_compared(&key, &format_permille(rate), ("limits.error_rate_max", &effective));
        }
        for (key, span) in &self.slo {
            let effect = "overridden by the fixed service levels: cryptorun slo".to_owned();
            found.add(key, format_duration(*span), effect, false);
        }
        for venue in &self.venues {
            let key = |key: &str| format!("venues.{}.{key}", venue.name);
            if let Some(url) = &venue.url {
                let setting = format!("venues.{} in each worker.yaml", venue.name);
                found.add(&key("url"), url, format!("overridden by {setting}"), false);
            }
            if !venue.symbols.is_empty() {
                let effect = "overridden by scopes in cluster.yaml or worker.yaml".to_owned();
                found.add(&key("symbols"), venue.symbols.join(", "), effect, false);
            }
        }
        self.residency(cluster, &mut found);
        found.0
    }

    fn replication(&self, cluster: &ClusterConfig, found: &mut KeyEffects) {
        let key = |key: &str| format!("{REPLICATION}.{key}");
        let cold = cluster.scopes.iter().find(|(id, _)| id.tier == Tier::Cold);
        let absent = || "overridden by scopes, which has no cold one".to_owned();
        match cold {
            Some((id, policy)) => self.cold_scope(id, policy, found),
            None => {
                if let Some(enabled) = self.enabled {
                    found.add(&key("enable"), enabled, absent(), false);
                }
                if let Some(region) = &self.primary {
                    found.add(&key("primary_region"), region, absent(), false);
                }
                if !self.secondaries.is_empty() {
                    found.add(&key("secondary_regions"), list(&self.secondaries), absent(), false);
                }
            }
        }
        let applied = |effect: &str| format!("{effect} (read by workers that have this file)");
        if let Some(rule) = &self.conflict_resolution {
            let effect = "chooses between two payloads of one trade id when the venue cannot; see cryptorun data conflicts";
            found.add(&key("conflict_resolution"), rule, applied(effect), false);
        }
        for (policy, lag, link) in [
            ("active_active", self.lag_active_active, "a hot link"),
            ("active_passive", self.lag_active_passive, "a warm or cold replica's link"),
        ] {
            let Some(lag) = lag else { continue };
            let effect =
                applied(&format!("{link} with a longer delivery delay is reported as lagging"));
            found.add(&key(&format!("policies.{policy}.lag_threshold_ms")), lag.0, effect, false);
        }
    }

    fn cold_scope(&self, id: &ScopeId, policy: &ScopePolicy, found: &mut KeyEffects) {
        let key = |key: &str| format!("{REPLICATION}.{key}");
        let exists = format!("scopes.{id}");
        match self.enabled {
            None => {}
            Some(true) => found.add(&key("enable"), true, format!("is {exists}"), false),
            Some(false) => {
                found.add(&key("enable"), false, format!("overridden by {exists}"), true)
            }
        }
        if let Some(region) = &self.primary {
            let setting = format!("scopes.{id}.primary");
            let effective = (setting.as_str(), policy.primary.as_str());
            found.add_compared(&key("primary_region"), region.as_str(), effective);
        }
        if !self.secondaries.is_empty() {
            let others = policy.members.iter().filter(|region| **region != policy.primary);
            let mut others: Vec<RegionName> = others.cloned().collect();
            let mut named = self.secondaries.clone();
            others.sort();
            named.sort();
            let setting = format!("scopes.{id}.members beside the primary");
            let (named, others) = (list(&named), list(&others));
            found.add_compared(&key("secondary_regions"), &named, (&setting, &others));
        }
    }

    fn residency(&self, cluster: &ClusterConfig, found: &mut KeyEffects) {
        for (at, dataset) in self.datasets.iter().enumerate() {
            let id = ScopeId::new(dataset.tier, &dataset.group);
            let effect = match cluster.scopes.get(&id).map(|policy| &policy.residency) {
                None => "overridden by scopes, which has none for it".to_owned(),
                Some(None) => format!("is written under scopes.{id}"),
                Some(Some(home)) => {
                    format!("is written under scopes.{id}, and may not leave {home}")
                }
            };
            let name = &dataset.name;
            found.add(&format!("datasets[{at}]"), format!("{name} in {id}"), effect, false);
        }
    }
}

fn list(regions: &[RegionName]) -> String {
    let names: Vec<&str> = regions.iter().map(RegionName::as_str).collect();
    names.join(", ")
}

/// Formats permille as a decimal fraction: 50 becomes `0.05`.
fn format_permille(permille: u32) -> String {
    let text = format!("{}.{:03}", permille / 1000, permille % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
