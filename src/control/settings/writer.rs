//! Writes the cluster configuration in the `cluster.yaml` format, so that users can view, edit and resubmit it.

use super::read_cluster_text;
use cryptorun_core::model::config::edit::format_duration;
use cryptorun_core::model::config::market::Listing;
use cryptorun_core::model::config::{ClusterConfig, Limits, RegionConfig};
use cryptorun_core::model::notify::{Driver, Notify, Way};
use cryptorun_core::model::scope::ScopePolicy;
use cryptorun_core::model::users::{Grant, Person};
use cryptorun_platform::settings::SettingsProblems;
use std::fmt::{Display, Write};

/// Formats `config` as text that [`super::read_cluster_text`] parses back to the same configuration.
pub fn write_cluster(config: &ClusterConfig) -> String {
    let ClusterConfig { version, name, timing, .. } = config;
    let mut text = format!(
        "# Version {version} of the replicated configuration. Edit a copy, then: cryptorun config diff \
         FILE\ncluster: {name}\nprofile: {}\n",
        timing.profile
    );
    section(&mut text, "regions", config.regions.iter().map(|(name, it)| (name, region(it))));
    section(&mut text, "people", config.people.iter().map(|(id, it)| (quoted(id), person(it))));
    let scopes = config.scopes.iter().map(|(id, it)| {
        let services = config.services.get(id).map(|it| format!("\n    services: {}", list(it)));
        let spans = [("detection", &config.detection), ("retention", &config.retention)].map(
            |(key, all)| all.get(id).map(|it| format!("\n    {key}: {}", format_duration(*it))),
        );
        let text = scope(it, config.market.scopes.get(id));
        (id, [Some(text), services].into_iter().chain(spans).flatten().collect::<String>())
    });
    section(&mut text, "scopes", scopes);
    if !config.market.maps.is_empty() {
        let maps = config.market.maps.iter();
        let maps =
            maps.map(|(venue, map)| (venue, format!("{{ map: {} }}", serde_json::json!(map))));
        section(&mut text, "venues", maps);
    }
    section(&mut text, "limits", limits(&config.limits));
    notify(&mut text, &config.notify);
    if !config.traffic.is_empty() {
        section(&mut text, "traffic", config.traffic.iter().map(|(name, it)| (name, driver(it))));
    }
    text
}

/// The reason why a proposed configuration is rejected.
#[derive(Debug, thiserror::Error)]
pub enum InvalidConfig {
    #[error("{}", .0.list.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Problems(SettingsProblems),
    #[error("it has values that cluster.yaml cannot express")]
    Inexpressible,
}

/// Checks that a proposed configuration can be written as `cluster.yaml` and passes that file's validation.
pub fn check_cluster(config: &ClusterConfig) -> Result<(), InvalidConfig> {
    let read = read_cluster_text("configuration", &write_cluster(config), None)
        .map_err(InvalidConfig::Problems)?;
    // Ignore the version and the timings in this comparison. The cluster itself manages them, so no edit can change
    // them.
    let same = ClusterConfig { version: config.version, timing: config.timing, ..read } == *config;
    same.then_some(()).ok_or(InvalidConfig::Inexpressible)
}

fn section<K: Display>(text: &mut String, name: &str, lines: impl Iterator<Item = (K, String)>) {
    let _ = writeln!(text, "\n{name}:"); // Writing to a `String` cannot fail.
    for (key, value) in lines {
        let _ = writeln!(text, "  {key}: {value}");
    }
}

/// Quotes text as a JSON string, which is also valid YAML for any content.
fn quoted(text: impl ToString) -> String {
    serde_json::Value::String(text.to_string()).to_string()
}

fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(quoted).collect();
    format!("[{}]", items.join(", "))
}

fn region(region: &RegionConfig) -> String {
    let RegionConfig { aliases, node, raft, api } = region;
    let (raft, api, aliases) = (quoted(raft), quoted(api), list(aliases));
    format!("{{ node: {node}, raft: {raft}, api: {api}, aliases: {aliases} }}")
}

fn person(person: &Person) -> String {
    if person.grants.iter().all(|grant| grant.tier.is_none() && grant.region.is_none()) {
        let roles: Vec<String> = person.grants.iter().map(|grant| grant.role.to_string()).collect();
        return format!("{{ roles: [{}] }}", roles.join(", "));
    }
    let grant = |Grant { role, tier, region }: &Grant| {
        let tier = tier.map(|tier| format!(", tier: {tier}")).unwrap_or_default();
        let region = region.as_ref().map(|region| format!(", region: {region}"));
        format!("{{ role: {role}{tier}{} }}", region.unwrap_or_default())
    };
    let grants: Vec<String> = person.grants.iter().map(grant).collect();
    format!("{{ grants: [{}] }}", grants.join(", "))
}

fn scope(policy: &ScopePolicy, listing: Option<&Listing>) -> String {
    let ScopePolicy { primary, members, mode, people, partition_writes, .. } = policy;
    let members: Vec<&str> = members.iter().map(|region| region.as_str()).collect();
    let mut text = format!(
        "\n    primary: {primary}\n    members: [{}]\n    mode: {mode}\n    people: {people}\n    \
         partition_writes: {partition_writes}",
        members.join(", ")
    );
    for (key, value) in listing.into_iter().flat_map(listing_values) {
        text.push_str(&format!("\n    {key}: {value}"));
    }
    if let Some(home) = &policy.residency {
        text.push_str(&format!("\n    residency: {home}"));
    }
    if let Some(silence) = &policy.on_silence {
        let kinds: Vec<String> = silence.kinds.iter().map(ToString::to_string).collect();
        text.push_str(&format!(
            "\n    on_silence: {{ after: {}, kinds: [{}], people: {}, max_loss_rows: {} }}",
            format_duration(silence.after),
            kinds.join(", "),
            silence.people,
            silence.max_loss_rows
        ));
    }
    text
}

fn listing_values(listing: &Listing) -> impl Iterator<Item = (&'static str, String)> {
    let rule = listing.rule.as_ref();
    let exclude = rule.map(|it| &it.exclude).filter(|it| !it.is_empty());
    let values = [
        ("symbols", Some(list(listing.symbol_entries()))),
        ("exclude", exclude.map(list)),
        ("min_turnover", rule.and_then(|it| it.min_turnover).map(|it| it.to_string())),
        ("top", rule.and_then(|it| it.top).map(|it| it.to_string())),
        ("venues", Some(list(&listing.venues))),
        ("lookback", listing.lookback.map(format_duration)),
        ("quotes", listing.quotes.then(|| true.to_string())),
        ("liquidity", listing.liquidity.then(|| true.to_string())),
        ("funding", listing.funding.then(|| true.to_string())),
    ];
    values.into_iter().filter_map(|(key, value)| Some((key, value?)))
}

fn limits(limits: &Limits) -> impl Iterator<Item = (&'static str, String)> {
    let errors = limits.errors_max_permille;
    let lines = [
        ("report_fresh", format_duration(limits.report_fresh)),
        ("detection", format_duration(limits.detection)),
        ("approval", format_duration(limits.approval)),
        ("cooldown", format_duration(limits.cooldown)),
        ("daily_budget", limits.daily_budget.to_string()),
        ("behind_max", format_duration(limits.behind_max)),
        ("emergency_age", format_duration(limits.emergency_age)),
        ("regrant_max", limits.regrant_max.to_string()),
        ("regrant_window", format_duration(limits.regrant_window)),
        ("error_rate_max", format!("{}.{:03}", errors / 1000, errors % 1000)),
        ("audit_kept", format_duration(limits.audit_kept)),
    ];
    lines.into_iter()
}

fn driver(driver: &Driver) -> String {
    let way = match &driver.way {
        Way::Command { argv } => list(argv),
        other => other.url().map(quoted).unwrap_or_default(),
    };
    let key = if driver.way.keeps_alerts() { "key_file" } else { "bearer_file" };
    let bearer = driver.bearer_file.as_ref().map(|file| format!(", {key}: {}", quoted(file)));
    let may_refuse = if driver.may_refuse { ", may_refuse: true" } else { "" };
    format!("{{ {}: {way}{}{may_refuse} }}", driver.way.as_str(), bearer.unwrap_or_default())
}

fn notify(text: &mut String, notify: &Notify) {
    if notify.drivers.is_empty() {
        return;
    }
    let _ = writeln!(text, "\nnotify:\n  drivers:");
    for (name, it) in &notify.drivers {
        let _ = writeln!(text, "    {name}: {}", driver(it));
    }
    if !notify.ladder.is_empty() {
        let _ = writeln!(text, "  ladder:");
    }
    for level in &notify.ladder {
        let (after, ring) = (format_duration(level.after), list(&level.ring));
        let _ = writeln!(text, "    - {{ after: {after}, notify: {ring} }}");
    }
}
