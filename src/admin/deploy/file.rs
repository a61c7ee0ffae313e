//! Reads `deploy.yaml`.

use super::alertmanager::Alertmanager;
use cryptorun_control::settings::is_name;
use cryptorun_core::model::config::market::Listing;
use cryptorun_platform::pki::LIFETIME;
use cryptorun_platform::settings::{Reader, SettingsProblems, read_listing};
use serde_yaml_ng::{Mapping, Value};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The service that scrapes the metrics; every deployment has it.
pub const PROMETHEUS: &str = "service:prometheus";
pub const APP_SCOPE_PREFIX: &str = "app/";
pub const DEFAULT_BASE_PORT: u16 = 7400;
/// The distance between the node's first port and the worker's.
pub const WORKER_PORT_OFFSET: u16 = 10;
pub const BASE_PORTS: std::ops::RangeInclusive<u16> = 1024..=65_500;
const LIFETIME_MIN: Duration = Duration::from_secs(60);
/// The scopes that record the top-level `symbols`, unless `scopes` sets them to `false`.
const DEFAULT_SCOPES: [&str; 2] = ["warm/global", "cold/global"];
const ROLES: [&str; 5] = ["reader", "operator", "approver", "admin", "backup"];
/// Keys that are copied unchanged to `cluster.yaml`, whose reader validates them.
const CLUSTER_KEYS: [&str; 4] = ["rtt", "limits", "notify", "traffic"];

#[derive(Clone, Debug, PartialEq)]
pub struct Deployment {
    pub path: PathBuf,
    pub cluster: String,
    pub profile: String,
    pub read_hosts: Vec<HostEntry>,
    pub read_users: Vec<User>,
    /// Whether users create their own keys, and a new cluster starts with a roster.
    pub signed_approvals: bool,
    /// The default symbols and venues, for scopes that do not list their own.
    pub listing: Option<Listing>,
    /// The defaults for each scope's `mode` (what the controller may do without approval) and `people` (the number of
    /// approvers needed).
    pub scope_defaults: Mapping,
    /// The name and the settings of each warm, cold and application scope. The settings use the same keys as in
    /// `cluster.yaml`.
    pub read_scopes: Vec<(String, Mapping)>,
    pub symbol_maps: Mapping,
    pub cluster_keys: Mapping,
    pub alertmanagers: Vec<Alertmanager>,
    pub overrides: Overrides,
    pub certificates: CertificateSettings,
}

#[derive(Clone, Debug, PartialEq)]
pub struct HostEntry {
    pub region: String,
    /// A DNS name or an IP address, without brackets.
    pub address: String,
    pub node_id: Option<u64>,
    /// The port of the node's admin API. The next two ports are for Raft and health checks.
    pub base_port: u16,
    pub overrides: Overrides,
}

/// Keys to merge into `node.yaml`, `worker.yaml` and the Helm chart's values.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Overrides {
    pub node: Mapping,
    pub worker: Mapping,
    /// Present if the regions run on Kubernetes.
    pub kubernetes: Option<Mapping>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct User {
    /// The user name. Names of services begin with `service:`.
    pub name: String,
    pub role: String,
    /// The user's region. The user may read data that must stay in this region.
    pub region: Option<String>,
    pub grants: Option<Value>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct CertificateSettings {
    pub trust_domain: String,
    pub lifetime: Duration,
    pub ca_lifetime: Duration,
    /// The certificate of the user's own CA.
    pub own_ca: Option<PathBuf>,
    pub own_crl: Option<PathBuf>,
}

/// The reason why a host name or URL is rejected.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidAddress(pub &'static str);

impl Deployment {
    pub fn read(file: Reader, path: &Path) -> Result<Self, SettingsProblems> {
        file.build(|r| {
            let cluster =
                r.string("cluster").example("prod").check(|it| name_problem(it)).required();
            let hosts = read_hosts(r);
            let (users, listing) = (read_users(r, &hosts), read_listing(r, None));
            let scopes = read_scopes(r, listing.is_some());
            let defaults = [("mode", raw_value(r, "mode")), ("people", raw_value(r, "approvals"))];
            let cluster_keys = CLUSTER_KEYS.map(|key| (key, raw_value(r, key)));
            let parse = |text: &String| {
                let refuse = |error: InvalidAddress| {
                    r.problem("alertmanager", error.0, "alerts.internal:9093")
                };
                Alertmanager::parse(text).map_err(refuse).ok()
            };
            let alertmanagers = r.strings("alertmanager").iter().filter_map(parse).collect();
            let (profile, symbol_maps) =
                (r.string("profile").default("wan".to_owned()), read_mapping(r, "symbol_maps"));
            let (overrides, certificates) =
                (overrides(r), certificates(&r.map("certificates"), path));
            let signed_approvals = r.bool("signed_approvals").default(false);
            Some(Self {
                path: path.to_owned(),
                cluster: cluster?,
                profile,
                read_hosts: hosts,
                read_users: users,
                signed_approvals,
                listing,
                scope_defaults: mapping_of_present(defaults),
                read_scopes: scopes,
                symbol_maps,
                cluster_keys: mapping_of_present(cluster_keys),
                alertmanagers,
                overrides,
                certificates,
            })
        })
    }

    pub fn is_on_kubernetes(&self, host: &HostEntry) -> bool {
        self.overrides.kubernetes.is_some() || host.overrides.kubernetes.is_some()
    }

    /// Returns whether one user runs everything on this machine, so that each key is created where it is used.
    pub fn is_on_one_machine(&self) -> bool {
        let is_here = |host: &HostEntry| host.is_loopback() && !self.is_on_kubernetes(host);
        self.read_hosts.iter().all(is_here)
            && self.read_users.iter().filter(|it| !it.name.contains(':')).count() == 1
    }

    /// Returns the API addresses of all nodes and of all workers.
    pub fn scrape_targets(&self) -> [Vec<String>; 2] {
        let nodes = self.read_hosts.iter().map(|host| host.endpoint(host.base_port));
        let workers = self.read_hosts.iter().map(|host| host.endpoint(host.worker_port()));
        [nodes.collect(), workers.collect()]
    }

    /// Returns a (service, region) pair for each service that may hold an application scope, and each region in which
    /// the service may do so.
    pub fn service_regions(&self) -> BTreeSet<(String, &str)> {
        let texts = |value: Option<&Value>| -> Vec<String> {
            let items = value
                .into_iter()
                .flat_map(|it| it.as_sequence().map_or(std::slice::from_ref(it), Vec::as_slice));
            items.filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let mut found = BTreeSet::new();
        for (_, keys) in
            self.read_scopes.iter().filter(|(name, _)| name.starts_with(APP_SCOPE_PREFIX))
        {
            let members = texts(keys.get("members").or(keys.get("residency")));
            let is_member = |host: &&HostEntry| {
                members.is_empty() || members.iter().any(|it| it.eq_ignore_ascii_case(&host.region))
            };
            for service in texts(keys.get("services")) {
                let service = service.strip_prefix("service:").unwrap_or(&service);
                let hosts = self.read_hosts.iter().filter(is_member);
                found.extend(hosts.map(|host| (service.to_owned(), host.region.as_str())));
            }
        }
        found
    }
}

impl HostEntry {
    /// Returns the port of the worker's data API. The next two ports are for replication and health checks.
    pub fn worker_port(&self) -> u16 {
        self.base_port + WORKER_PORT_OFFSET
    }

    pub fn is_loopback(&self) -> bool {
        self.address.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// Returns `host:port`.
    pub fn endpoint(&self, port: u16) -> String {
        match self.address.contains(':') {
            true => format!("[{}]:{port}", self.address),
            false => format!("{}:{port}", self.address),
        }
    }
}

fn read_hosts(r: &Reader) -> Vec<HostEntry> {
    let (all, mut hosts) = (r.map("hosts"), Vec::<HostEntry>::new());
    for region in all.keys() {
        let entry = all.is_mapping(region).then(|| all.map(region));
        let address =
            entry.as_ref().map_or_else(|| all.string(region), |entry| entry.string("address"));
        let address = address.example("10.0.1.5").map(|text| host_name(&text)).required();
        let node_id =
            entry.as_ref().and_then(|entry| entry.integer("node_id").example("4").optional());
        let base_port = entry.as_ref().and_then(|entry| {
            let port = entry.integer("base_port").example("7400").map(|port| {
                let port = u16::try_from(port).ok().filter(|it| BASE_PORTS.contains(it));
                port.ok_or_else(|| "must be between 1024 and 65500".to_owned())
            });
            port.optional()
        });
        let base_port = base_port.unwrap_or(DEFAULT_BASE_PORT);
        let overrides = entry.as_ref().map(overrides).unwrap_or_default();
        if let Some(reason) = name_problem(region) {
            all.problem(region, reason, "");
        }
        if let Some(other) = hosts.iter().find(|host| Some(&host.address) == address.as_ref()) {
            all.problem(
                region,
                format!("is also the address of {}; each region needs its own host", other.region),
                "",
            );
        }
        let region = region.to_owned();
        hosts.extend(address.map(|address| HostEntry {
            region,
            address,
            node_id,
            base_port,
            overrides,
        }));
    }
    if all.keys().is_empty() {
        r.problem("hosts", "names no host", "us-east-1: 10.0.1.5");
    }
    hosts
}

pub fn host_name(text: &str) -> Result<String, InvalidAddress> {
    let name = text.trim_end_matches('.').to_lowercase();
    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    let reason = match name.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => {
            "must be the address at which the other hosts reach this one"
        }
        Ok(ip) => return Ok(ip.to_string()),
        Err(_) if name.ends_with(".example.com") => {
            "is a placeholder; replace it with your host's name or IP address"
        }
        Err(_) if name.contains([':', '/', '@']) => {
            "must be a host name or IP address without a scheme, user or port"
        }
        Err(_) if name.chars().all(|c| c.is_ascii_digit() || c == '.') => {
            "is not a valid IP address"
        }
        Err(_) if name.split('.').all(is_label) => return Ok(name),
        Err(_) => "is not a valid host name",
    };
    Err(InvalidAddress(reason))
}

fn read_users(r: &Reader, hosts: &[HostEntry]) -> Vec<User> {
    let (all, mut users) = (r.map("users"), Vec::new());
    for name in all.keys() {
        let entry = all.is_mapping(name).then(|| all.map(name));
        let role = entry.as_ref().map_or_else(|| all.string(name), |entry| entry.string("role"));
        let role = role.example("approver").map(|role| match role.to_lowercase() {
            role if ROLES.contains(&role.as_str()) => Ok(role),
            _ => Err(format!("must be one of {}", ROLES.join(", "))),
        });
        let role = role.required();
        let region = entry.as_ref().and_then(|entry| entry.string("region").optional());
        let known = region
            .as_ref()
            .and_then(|it| hosts.iter().find(|host| host.region.eq_ignore_ascii_case(it)));
        if let (Some(region), None) = (&region, known) {
            all.problem(name, format!("has region {region}, which is not under `hosts`"), "");
        }
        let grants = entry.as_ref().and_then(|entry| raw_value(entry, "grants"));
        if let Some(reason) = name_problem(name.strip_prefix("service:").unwrap_or(name)) {
            all.problem(name, reason, "");
        }
        let region = known.map(|host| host.region.clone());
        users.extend(role.map(|role| User { name: name.to_owned(), role, region, grants }));
    }
    if all.keys().is_empty() {
        r.problem("users", "names no user", "ana: admin");
    }
    if users.iter().all(|user| user.name != PROMETHEUS) {
        let (name, role) = (PROMETHEUS.to_owned(), ROLES[0].to_owned());
        users.push(User { name, role, region: None, grants: None });
    }
    users
}

fn read_scopes(r: &Reader, has_symbols: bool) -> Vec<(String, Mapping)> {
    let all = r.map("scopes");
    let is_left_out =
        |name: &&str| all.raw().and_then(|it| it.get(name)) == Some(&Value::Bool(false));
    let mut names = all.keys();
    if has_symbols || names.is_empty() {
        names.splice(..0, DEFAULT_SCOPES.into_iter().filter(|it| !all.keys().contains(it)));
    }
    names.retain(|it| !(all.has(it) && is_left_out(it)));
    let scopes: Vec<_> =
        names.into_iter().map(|name| (name.to_owned(), read_mapping(&all, name))).collect();
    let needs_default = |(name, keys): &(String, Mapping)| {
        !name.starts_with("hot/")
            && !name.starts_with(APP_SCOPE_PREFIX)
            && !keys.contains_key("symbols")
    };
    if !has_symbols && scopes.iter().any(needs_default) {
        r.problem("symbols", "names no symbol", "[BTC/USD, ETH/USD]");
    }
    scopes
}

fn certificates(r: &Reader, file: &Path) -> CertificateSettings {
    let lifetime = |key: &str, default: Duration| {
        let is_short =
            |it: &Duration| (*it < LIFETIME_MIN).then(|| "must be at least 1m".to_owned());
        r.duration(key).example("365d").check(is_short).default(default)
    };
    let path = |key: &str| r.path(key).optional().map(|path| file.with_file_name(path));
    r.reject_empty("ca", "a new CA would be created");
    let trust_domain = r.string("trust_domain").example("trading.example");
    let ca_lifetime = lifetime("ca_lifetime", LIFETIME);
    let settings = CertificateSettings {
        trust_domain: trust_domain.default("cryptorun".to_owned()),
        lifetime: lifetime("lifetime", ca_lifetime),
        ca_lifetime,
        own_ca: path("ca"),
        own_crl: path("crl"),
    };
    if settings.lifetime > settings.ca_lifetime {
        r.problem("lifetime", "must not exceed `ca_lifetime`", "");
    }
    if settings.own_crl.is_some() && settings.own_ca.is_none() {
        r.problem("crl", "applies only to your own CA; set `ca` as well", "");
    }
    settings
}

fn overrides(r: &Reader) -> Overrides {
    let kubernetes = raw_value(r, "kubernetes").map(|_| read_mapping(r, "kubernetes"));
    if r.is_mapping("kubernetes") {
        super::kubernetes::request_known_values(&r.map("kubernetes"));
    }
    Overrides { node: read_mapping(r, "node"), worker: read_mapping(r, "worker"), kubernetes }
}

fn name_problem(name: &str) -> Option<String> {
    (!is_name(name)).then(|| "the name may contain only letters, digits and . _ -".to_owned())
}

/// Returns a key's value without validating it. The value is validated later, as part of the generated settings file.
fn raw_value(r: &Reader, key: &str) -> Option<Value> {
    r.has(key).then(|| r.raw()?.get(key).cloned())?
}

fn read_mapping(r: &Reader, key: &str) -> Mapping {
    match raw_value(r, key) {
        None => Mapping::new(),
        Some(Value::Mapping(keys)) => keys,
        Some(_) => {
            r.problem(key, "must be a mapping of keys to values", "");
            Mapping::new()
        }
    }
}

fn mapping_of_present<const N: usize>(entries: [(&str, Option<Value>); N]) -> Mapping {
    entries.into_iter().filter_map(|(key, value)| Some((key.into(), value?))).collect()
}
