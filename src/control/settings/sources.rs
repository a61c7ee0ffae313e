//! Parses `data_sources.yaml`: tiers, venues, datasets and the replication of the cold stream.
//!
//! `cold.streaming.replication` follows the schema in the product's requirements exactly. The control plane uses only
//! the keys that affect leases: the primary region, the failure detection time and dataset residency.

use super::node::{is_name, region_field};
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::settings::{Reader, SettingsError, SettingsProblems};
use std::convert::Infallible;
use std::path::Path;

/// The validated contents of `data_sources.yaml`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataSources {
    /// Whether the cold stream is replicated at all.
    pub enabled: Option<bool>,
    /// The cold stream's initial primary region.
    pub primary: Option<RegionName>,
    /// The regions that replicate from the primary.
    pub secondaries: Vec<RegionName>,
    /// The rule that chooses between two conflicting values of one key.
    pub conflict_resolution: Option<String>,
    /// The lag threshold between two regions that both write.
    pub lag_active_active: Option<Millis>,
    /// The lag threshold between a writing region and its replica.
    pub lag_active_passive: Option<Millis>,
    /// How long a region must be unreachable before it counts as lost.
    pub unhealthy_timeout: Option<Millis>,
    /// Errors, in permille of requests, beyond which a service counts as degraded.
    pub error_permille: Option<u32>,
    pub tiers: Vec<Tier>,
    /// Service levels by key, such as `tiers.warm.slo.target`.
    pub slo: Vec<(String, Millis)>,
    /// Venues, in fallback order.
    pub venues: Vec<VenueSource>,
    pub datasets: Vec<Dataset>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VenueSource {
    pub name: String,
    pub url: Option<String>,
    pub symbols: Vec<String>,
}

/// A dataset or a set of symbols.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dataset {
    pub name: String,
    pub tier: Tier,
    /// The group name of the scope that contains the dataset, such as `global` in `warm/global`.
    pub group: String,
    /// The region that the dataset may not leave.
    pub residency: Option<RegionName>,
}

/// Reads and validates `data_sources.yaml`. The error lists every problem in the file.
pub fn read_sources(path: &Path) -> Result<DataSources, SettingsError> {
    Ok(sources_of(Reader::open(path)?)?)
}

/// Validates an open `data_sources.yaml`.
pub fn sources_of(file: Reader) -> Result<DataSources, SettingsProblems> {
    file.build(sources)
}

/// Parses and validates the text of a `data_sources.yaml`.
pub fn read_sources_text(file: &str, text: &str) -> Result<DataSources, SettingsProblems> {
    Reader::parse(file, text)?.build(sources)
}

/// The valid values of `conflict_resolution`.
const CONFLICT_RESOLUTIONS: [&str; 3] = ["timestamp_wins", "primary_region_wins", "manual_review"];

fn sources(r: &Reader) -> Option<DataSources> {
    let replication = r.map("cold").map("streaming").map("replication");
    let enabled = replication.bool("enable").example("true").optional();
    let primary = region_field(&replication, "primary_region").optional();
    let secondaries: Vec<RegionName> =
        replication.strings("secondary_regions").into_iter().map(RegionName::from).collect();
    if enabled == Some(true) && primary.is_none() && !replication.has("primary_region") {
        replication.problem("primary_region", "is missing", "us-east-1");
    }
    if primary.as_ref().is_some_and(|primary| secondaries.contains(primary)) {
        replication.problem("secondary_regions", "must not list the primary region", "");
    }
    let conflict_resolution = replication
        .string("conflict_resolution")
        .example("timestamp_wins")
        .map(|text| Ok::<_, Infallible>(text.to_lowercase()))
        .check(|text| {
            (!CONFLICT_RESOLUTIONS.contains(&text.as_str()))
                .then(|| format!("must be one of {}", CONFLICT_RESOLUTIONS.join(", ")))
        })
        .optional();
    let policies = replication.map("policies");
    let [lag_active_active, lag_active_passive] =
        ["active_active", "active_passive"].map(|policy| {
            policies.map(policy).integer("lag_threshold_ms").example("500").optional().map(Millis)
        });
    let failover = replication.map("failover");
    let unhealthy_timeout = failover.duration("unhealthy_timeout").optional().map(Millis::from);
    let error_permille = error_rate_permille(&failover, "error_rate_threshold");

    let mut slo = Vec::new();
    let mut tiers = Vec::new();
    for (name, entry) in r.entries("tiers") {
        match name.parse::<Tier>() {
            Ok(tier) => tiers.push(tier),
            Err(why) => entry.problem("", why, "warm"),
        }
        let levels = entry.map("slo");
        for key in ["target", "warning", "critical", "recovery"] {
            let span = levels.duration(key).optional().map(Millis::from);
            slo.extend(span.map(|span| (format!("tiers.{name}.slo.{key}"), span)));
        }
    }
    let venues = r
        .entries("venues")
        .into_iter()
        .map(|(name, entry)| {
            let url = entry.string("url").example("wss://ws.kraken.com/v2").optional();
            VenueSource { name, url, symbols: entry.strings("symbols") }
        })
        .collect();
    let datasets: Vec<Option<Dataset>> = r
        .maps("datasets")
        .iter()
        .map(|entry| {
            let name = entry.string("name").example("candles").required();
            let tier = entry.parsed::<Tier>("tier").example("warm").required();
            let group = entry.string("group").example("global").check(|group| {
                (!is_name(group)).then(|| "may contain only A-Z a-z 0-9 . _ -".to_owned())
            });
            let group = group.default("global".to_owned());
            entry.reject_empty("residency", "its data could go anywhere");
            let residency = region_field(entry, "residency").optional();
            Some(Dataset { name: name?, tier: tier?, group, residency })
        })
        .collect();
    Some(DataSources {
        enabled,
        primary,
        secondaries,
        conflict_resolution,
        lag_active_active,
        lag_active_passive,
        unhealthy_timeout,
        error_permille,
        tiers,
        slo,
        venues,
        datasets: datasets.into_iter().collect::<Option<_>>()?,
    })
}

/// Reads an optional rate from 0 to 1, and converts it to permille.
pub(super) fn error_rate_permille(r: &Reader, key: &str) -> Option<u32> {
    r.number(key).example("0.05").check(rate_problem).optional().map(permille)
}

fn rate_problem(rate: &f64) -> Option<String> {
    if !(0.0..=1.0).contains(rate) {
        return Some("must be from 0 to 1".to_owned());
    }
    let lost = *rate > 0.0 && permille(*rate) == 0;
    lost.then(|| "has a resolution of 0.001".to_owned())
}

fn permille(rate: f64) -> u32 {
    // `rate_problem` has checked the range, so the result is from 0 to 1000.
    (rate * 1000.0).round() as u32
}

impl DataSources {
    /// Describes each contradiction between `data_sources.yaml` and the cluster configuration.
    pub fn disagreements(&self, cluster: &ClusterConfig) -> Vec<String> {
        let mut found = Vec::new();
        for region in self.primary.iter().chain(&self.secondaries) {
            if !cluster.regions.contains_key(region) {
                found.push(format!("data_sources.yaml names region {region}, which is not here"));
            }
        }
        for dataset in &self.datasets {
            let id = ScopeId::new(dataset.tier, &dataset.group);
            let Some(policy) = cluster.scopes.get(&id) else { continue };
            if let Some(home) = &dataset.residency
                && policy.residency.as_ref() != Some(home)
            {
                found.push(format!(
                    "{id} covers dataset {}, which may not leave {home}: set residency: {home}",
                    dataset.name
                ));
            }
        }
        found
    }
}
