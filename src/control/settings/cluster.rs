//! Parses `cluster.yaml`, the source of the replicated configuration.

use super::config_show;
use super::node::{is_name, region_field};
use super::notify::{check_on_silence, notify, on_silence, traffic};
use super::sources::{DataSources, error_rate_permille, read_sources};
use cryptorun_core::model::application::ServiceGrants;
use cryptorun_core::model::config::edit::format_duration;
use cryptorun_core::model::config::market::Market;
use cryptorun_core::model::config::{ClusterConfig, Limits, RETENTION_MIN, RegionConfig};
use cryptorun_core::model::scope::{Mode, PartitionWrites, ScopeId, ScopePolicy, Tier};
use cryptorun_core::model::universe::residency_overlaps;
use cryptorun_core::model::users::{Actor, Grant, OperatorId, Person, Role};
use cryptorun_core::types::region::{RegionName, SHIPPED_ALIASES};
use cryptorun_core::types::time::{Millis, Profile, Timing};
use cryptorun_platform::settings::{
    Reader, SettingsError, SettingsProblems, read_listing, read_symbol_maps,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// The log fsync latency that the Raft timings must allow for.
const FSYNC_LATENCY: Millis = Millis(5);
/// The minimum failure detection time. With a shorter time, a Raft election would be mistaken for a lost region.
const DETECTION_MIN: Millis = Millis::secs(5);
/// The minimum for `limits.report_fresh`, the age up to which a health report counts as current. It must cover two
/// reporting intervals, or every report would be stale half of the time.
const REPORT_FRESH_MIN: Millis = Millis::secs(2);
/// Audit entries must be retained for two years.
const AUDIT_RETENTION_MIN: Millis = Millis::days(730);

/// The optional file next to `cluster.yaml` that describes the data sources.
const SOURCES_FILE: &str = "data_sources.yaml";

/// Reads and validates `cluster.yaml`, together with `data_sources.yaml` if that is in the same folder.
pub fn read_cluster(path: &Path) -> Result<ClusterConfig, SettingsError> {
    let sources = sources_beside(path).map(|beside| read_sources(&beside)).transpose()?;
    Ok(cluster_of(Reader::open(path)?, sources.as_ref())?)
}

/// Returns the path of the `data_sources.yaml` next to a cluster file, if there is one.
pub fn sources_beside(path: &Path) -> Option<PathBuf> {
    let beside = path.with_file_name(SOURCES_FILE);
    (path.is_file() && beside.exists()).then_some(beside)
}

/// Validates an open cluster file, in either the `cluster.yaml` format or the output format of `config show`.
pub fn cluster_of(
    file: Reader,
    sources: Option<&DataSources>,
) -> Result<ClusterConfig, SettingsProblems> {
    match config_show::is_config_show_output(&file) {
        true => config_show::read(&file),
        false => file.build(|r| cluster(r, sources)),
    }
}

/// Like [`cluster_of`], but parses `text`. `file` is the name used in errors.
pub fn read_cluster_text(
    file: &str,
    text: &str,
    sources: Option<&DataSources>,
) -> Result<ClusterConfig, SettingsProblems> {
    cluster_of(Reader::parse(file, text)?, sources)
}

pub(super) fn cluster(r: &Reader, sources: Option<&DataSources>) -> Option<ClusterConfig> {
    let name = r
        .string("cluster")
        .example("prod")
        .check(|text| (!is_name(text)).then(|| "may contain only A-Z a-z 0-9 . _ -".to_owned()));
    let name = name.required();
    // Only `cluster init` acts on this key, so that applying a file cannot turn signed approvals off.
    r.bool("signed_approvals").optional();
    let timing = timing(r);
    let regions = regions(r);
    let people = people(r, &regions);
    let mut market = Market { maps: read_symbol_maps(&r.map("venues")), ..Market::default() };
    let mut services = ServiceGrants::new();
    let (mut detection, mut retention) = Default::default();
    let scopes = scopes(r, &regions, &mut market, &mut services, &mut detection, &mut retention);
    let limits = limits(r, sources);
    let notify = notify(r);
    let traffic = traffic(r, &notify);
    check_on_silence(r, &notify, limits.approval, &scopes);
    let (version, name, timing) = (1, name?, timing?);
    let config = ClusterConfig {
        version,
        name,
        timing,
        regions,
        people,
        scopes,
        limits,
        notify,
        traffic,
        market,
        services,
        detection,
        retention,
    };
    for line in config.unmovable_scopes() {
        r.problem("people", line.to_string(), "ben: {roles: [approver]}");
    }
    for line in residency_overlaps(&config) {
        r.problem("scopes", line, "");
    }
    if let Some(sources) = sources {
        for line in sources.disagreements(&config) {
            r.problem("scopes", line, "");
        }
    }
    Some(config)
}

fn timing(r: &Reader) -> Option<Timing> {
    let profile = r.parsed::<Profile>("profile").example("wan").default(Profile::Wan);
    let rtt = r.duration("rtt").example("140ms").optional().map(Millis::from);
    let timing = Timing::of(profile);
    match timing.check(rtt.unwrap_or(timing.rtt_max), FSYNC_LATENCY) {
        Ok(()) => Some(timing),
        Err(wrong) => {
            let key = if rtt.is_some() { "rtt" } else { "profile" };
            for line in wrong {
                r.problem(key, line, "profile: wan supports round trips up to 300ms");
            }
            None
        }
    }
}

fn regions(r: &Reader) -> BTreeMap<RegionName, RegionConfig> {
    let mut regions = BTreeMap::new();
    let mut nodes: BTreeMap<u64, String> = BTreeMap::new();
    let mut names: BTreeMap<String, String> = BTreeMap::new();
    for (name, entry) in r.entries("regions") {
        let node = entry.integer("node").example("1").required();
        let raft = entry.address("raft").example("10.0.1.1:7401").required();
        let api = entry.address("api").example("10.0.1.1:7400").required();
        let aliases = match entry.has("aliases") {
            true => entry.strings("aliases"),
            false => builtin_region_aliases(&name),
        };
        if !is_name(&name) {
            entry.problem("", "a region's name may contain only A-Z a-z 0-9 . _ -", "us-east-1");
        }
        for text in aliases.iter().chain([&name]) {
            if let Some(other) = names.insert(text.clone(), name.clone()) {
                entry.problem("aliases", format!("'{text}' also names {other}"), "");
            }
        }
        let (Some(node), Some(raft), Some(api)) = (node, raft, api) else { continue };
        if let Some(other) = nodes.insert(node, name.clone()) {
            entry.problem("node", format!("is also the node of {other}"), "");
        }
        regions.insert(RegionName::from(name), RegionConfig { aliases, node, raft, api });
    }
    if regions.is_empty() && !r.has("regions") {
        r.problem("regions", "is missing", "regions: {us-east-1: {node: 1, raft: …, api: …}}");
    } else if regions.len() % 2 == 0 {
        r.problem(
            "regions",
            format!(
                "names {} nodes; an odd number keeps a majority when one is lost",
                regions.len()
            ),
            "three regions",
        );
    }
    regions
}

fn builtin_region_aliases(name: &str) -> Vec<String> {
    SHIPPED_ALIASES
        .iter()
        .find(|(region, _)| *region == name)
        .map(|(_, aliases)| aliases.iter().map(|alias| (*alias).to_owned()).collect())
        .unwrap_or_default()
}

fn people(
    r: &Reader,
    regions: &BTreeMap<RegionName, RegionConfig>,
) -> BTreeMap<OperatorId, Person> {
    let mut people = BTreeMap::new();
    for (id, entry) in r.entries("people") {
        if !is_name(id.strip_prefix("service:").unwrap_or(&id)) {
            entry.problem("", "a user's id may contain only A-Z a-z 0-9 . _ -", "ana");
        }
        if id.parse() != Ok(Actor::Person(id.as_str().into())) {
            entry.problem("", format!("{id} is reserved in the audit log"), "ana");
        }
        let global = |RoleText(role)| Grant { role, tier: None, region: None };
        let mut grants: Vec<Grant> = entry.parsed_list("roles").into_iter().map(global).collect();
        for grant in entry.maps("grants") {
            let role = grant.parsed::<RoleText>("role").example("approver").required();
            let tier = grant.parsed::<Tier>("tier").example("warm").optional();
            for key in ["tier", "region"] {
                grant.reject_empty(key, "the role would apply everywhere");
            }
            let region =
                region_field(&grant, "region").optional().map(|name| region_named(regions, name));
            if let Some(region) = &region
                && !regions.contains_key(region)
            {
                grant.problem("region", format!("no region {region} in this file"), "");
            }
            grants.extend(role.map(|role| Grant { role: role.0, tier, region }));
        }
        if grants.is_empty() {
            entry.problem(
                "roles",
                "is missing: a user without a role can do nothing",
                "[approver]",
            );
        }
        people.insert(OperatorId(id), Person { grants });
    }
    people
}

/// A role as written in the file.
struct RoleText(Role);

#[derive(Debug, thiserror::Error)]
#[error("must be one of reader, operator, approver, admin, backup")]
struct UnknownRole;

impl FromStr for RoleText {
    type Err = UnknownRole;

    fn from_str(text: &str) -> Result<Self, UnknownRole> {
        let roles = [Role::Reader, Role::Operator, Role::Approver, Role::Admin, Role::Backup];
        let role = roles.into_iter().find(|role| role.to_string().eq_ignore_ascii_case(text));
        role.map(Self).ok_or(UnknownRole)
    }
}

fn scopes(
    r: &Reader,
    regions: &BTreeMap<RegionName, RegionConfig>,
    market: &mut Market,
    grants: &mut ServiceGrants,
    detection_times: &mut BTreeMap<ScopeId, Millis>,
    retentions: &mut BTreeMap<ScopeId, Millis>,
) -> BTreeMap<ScopeId, ScopePolicy> {
    let mut scopes = BTreeMap::new();
    for (name, entry) in r.entries("scopes") {
        let mut home = None;
        let id = match name.parse::<ScopeId>() {
            // A hot scope is named after its region.
            Ok(id) if id.tier == Tier::Hot => {
                let region = region_named(regions, id.group.as_str().into());
                home = regions.contains_key(&region).then(|| region.clone());
                Some(home.as_ref().map_or(id, |home| ScopeId::new(Tier::Hot, home.as_str())))
            }
            Ok(id) => Some(id),
            Err(why) => {
                entry.problem("", why, "warm/global");
                None
            }
        };
        let region_named = |name: RegionName| region_named(regions, name);
        let primary = region_field(&entry, "primary");
        let primary = match home {
            Some(home) => primary.optional().or(Some(home)),
            None => primary.required(),
        };
        let primary = primary.map(region_named);
        let members: Vec<RegionName> = match entry.has("members") {
            true => {
                entry.strings("members").into_iter().map(|name| region_named(name.into())).collect()
            }
            false => regions.keys().cloned().collect(),
        };
        let tier = id.as_ref().map(|id| id.tier);
        let default_mode = if tier == Some(Tier::Hot) { Mode::Auto } else { Mode::Approve };
        let mode =
            entry.string("mode").example("approve").map(|text| match &*text.to_lowercase() {
                "observe" => Ok(Mode::Observe),
                "approve" => Ok(Mode::Approve),
                "auto" => Ok(Mode::Auto),
                _ => Err("must be one of observe, approve, auto".to_owned()),
            });
        let mode = mode.default(default_mode);
        let people = entry
            .count("people")
            .example("2")
            .check(|count| (!(1..=16).contains(count)).then(|| "must be from 1 to 16".to_owned()));
        let people = people.default(if tier == Some(Tier::Hot) { 1 } else { 2 });
        let writes = entry.string("partition_writes").example("stop").map(|text| {
            match &*text.to_lowercase() {
                "stop" => Ok(PartitionWrites::Stop),
                "fork" => Ok(PartitionWrites::Fork),
                _ => Err("must be stop or fork".to_owned()),
            }
        });
        let partition_writes = writes.default(PartitionWrites::Stop);
        entry.reject_empty("residency", "its data could go anywhere");
        let residency = region_field(&entry, "residency").optional().map(region_named);
        let on_silence = on_silence(&entry, people);
        let listing = read_listing(&entry, tier);
        let services = services(&entry, tier);
        let detection = entry.duration("detection").example("10s").optional().map(Millis::from);
        detection.into_iter().for_each(|span| check_detection(&entry, span));
        let retention = retention(&entry, tier);
        if tier == Some(Tier::App) && partition_writes == PartitionWrites::Fork {
            entry.problem(
                "partition_writes",
                "an application always stops without a lease",
                "stop",
            );
        }

        for (key, region) in members
            .iter()
            .map(|member| ("members", member))
            .chain(primary.iter().map(|region| ("primary", region)))
            .chain(residency.iter().map(|region| ("residency", region)))
        {
            if !regions.contains_key(region) {
                entry.problem(key, format!("no region {region} in this file"), "us-east-1");
            }
        }
        let Some(primary) = primary else { continue };
        if !members.contains(&primary) {
            entry.problem("members", format!("must list the primary, {primary}"), "");
        }
        if let Some(home) = &residency
            && members.iter().any(|member| member != home)
        {
            let reason = format!("data of this scope may not leave {home}: list only {home}");
            entry.problem("members", reason, "");
        }
        let Some(id) = id else { continue };
        let policy =
            ScopePolicy { primary, members, mode, people, partition_writes, residency, on_silence };
        market.scopes.extend(listing.map(|listing| (id.clone(), listing)));
        grants.extend(services.map(|services| (id.clone(), services)));
        detection_times.extend(detection.map(|span| (id.clone(), span)));
        retentions.extend(retention.map(|span| (id.clone(), span)));
        scopes.insert(id, policy);
    }
    check_lookbacks(r, market, retentions);
    if scopes.is_empty() && !r.has("scopes") {
        r.problem("scopes", "is missing", "scopes: {warm/global: {primary: us-east-1}}");
    }
    scopes
}

/// Checks that each look-back has a cold scope that stores it, and keeps it.
fn check_lookbacks(r: &Reader, market: &Market, retentions: &BTreeMap<ScopeId, Millis>) {
    for (id, listing) in &market.scopes {
        let Some(lookback) = listing.lookback else { continue };
        let cold = ScopeId::new(Tier::Cold, id.group.as_str());
        let reason = match retentions.get(&cold) {
            _ if !market.scopes.contains_key(&cold) => {
                format!("needs the scope {cold}, with symbols, to store the fetched history")
            }
            Some(kept) if *kept < lookback && market.lookback_of(&cold) == Some(lookback) => {
                format!("must not exceed the retention of {cold}, {}", format_duration(*kept))
            }
            _ => continue,
        };
        r.problem(&format!("scopes.{id}.lookback"), reason, "");
    }
}

fn retention(entry: &Reader, tier: Option<Tier>) -> Option<Millis> {
    let span = Millis::from(entry.duration("retention").example("365d").optional()?);
    if matches!(tier, Some(Tier::Hot | Tier::App)) {
        entry.problem("retention", "applies only to warm and cold scopes", "");
    } else if span < RETENTION_MIN {
        entry.problem(
            "retention",
            "must be at least 2d; without the key, nothing is removed",
            "365d",
        );
    }
    Some(span)
}

/// Reads the services that may hold an application scope.
fn services(scope: &Reader, tier: Option<Tier>) -> Option<BTreeSet<String>> {
    let names = scope.strings("services").into_iter();
    let names: BTreeSet<String> =
        names.map(|it| it.strip_prefix("service:").unwrap_or(&it).to_owned()).collect();
    if tier != Some(Tier::App) {
        if scope.has("services") {
            scope.problem(
                "services",
                "only an application scope, such as app/scanner, has this key",
                "",
            );
        }
        return None;
    }
    if names.is_empty() {
        scope.problem("services", "must name the services that may hold this scope", "[scanner]");
    } else if !names.iter().all(|name| is_name(name)) {
        scope.problem(
            "services",
            "a service's name may contain only A-Z a-z 0-9 . _ -",
            "[scanner]",
        );
    }
    Some(names)
}

/// Resolves a region's name or alias, ignoring case. Returns an unknown or ambiguous name unchanged.
fn region_named(regions: &BTreeMap<RegionName, RegionConfig>, typed: RegionName) -> RegionName {
    let is = |name: &str| name.eq_ignore_ascii_case(typed.as_str());
    let mut found = regions
        .iter()
        .filter(|(name, region)| is(name.as_str()) || region.aliases.iter().any(|alias| is(alias)));
    match (regions.contains_key(&typed), found.next(), found.next()) {
        (false, Some((name, _)), None) => name.clone(),
        _ => typed,
    }
}

fn check_detection(map: &Reader, detection: Millis) {
    if detection < DETECTION_MIN {
        let reason = format!(
            "must be at least {}, so that an election is not taken for a loss",
            format_duration(DETECTION_MIN)
        );
        map.problem("detection", reason, "60s");
    }
}

fn limits(r: &Reader, sources: Option<&DataSources>) -> Limits {
    let known = Limits::default();
    let limits = r.map("limits");
    let span =
        |key: &str, default: Millis| limits.duration(key).optional().map_or(default, Millis::from);
    let count = |key: &str, default: u32| limits.count(key).example("3").default(default);
    let detection_default = sources.and_then(|s| s.unhealthy_timeout).unwrap_or(known.detection);
    let errors_default =
        sources.and_then(|s| s.error_permille).unwrap_or(known.errors_max_permille);
    let limits_read = Limits {
        report_fresh: span("report_fresh", known.report_fresh),
        detection: span("detection", detection_default),
        approval: span("approval", known.approval),
        cooldown: span("cooldown", known.cooldown),
        daily_budget: count("daily_budget", known.daily_budget),
        behind_max: span("behind_max", known.behind_max),
        emergency_age: span("emergency_age", known.emergency_age),
        regrant_max: count("regrant_max", known.regrant_max),
        regrant_window: span("regrant_window", known.regrant_window),
        errors_max_permille: error_rate_permille(&limits, "error_rate_max")
            .unwrap_or(errors_default),
        audit_kept: span("audit_kept", known.audit_kept),
    };
    check_detection(&limits, limits_read.detection);
    if limits_read.report_fresh < REPORT_FRESH_MIN {
        let reason = format!(
            "must be at least {}, because reports arrive at most once a second",
            format_duration(REPORT_FRESH_MIN)
        );
        limits.problem("report_fresh", reason, "10s");
    }
    if limits_read.audit_kept < AUDIT_RETENTION_MIN {
        let reason = "must be at least 730d, the required retention";
        limits.problem("audit_kept", reason, "730d");
    }
    limits_read
}
