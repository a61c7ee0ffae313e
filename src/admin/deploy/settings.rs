//! Derives `cluster.yaml` and each host's `node.yaml` and `worker.yaml` from a deployment.
//!
//! Each generated file is validated by the same parser that the node or worker uses to load the file.

use super::file::{APP_SCOPE_PREFIX, Deployment, HostEntry};
use super::kubernetes;
use super::state::RenderState;
use cryptorun_control::settings::{cluster_of, node_of, read_sources, sources_beside};
use cryptorun_core::model::config::edit::format_duration;
use cryptorun_core::model::config::market::Listing;
use cryptorun_platform::settings::{Reader, SettingsError, SettingsProblems};
use cryptorun_worker::app::backup::Destination;
use cryptorun_worker::app::settings::read_worker_from;
use serde_json::json;
use serde_yaml_ng::{Mapping, Value};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

pub const DATA_FOLDER: &str = "/var/lib/cryptorun";
const HEADER: &str =
    "# Written by `cryptorun deploy render`. Edit the deployment file, not this one.\n";

pub struct RenderedSettings {
    pub cluster: String,
    /// In the deployment's host order.
    pub hosts: Vec<HostSettings>,
}

pub struct HostSettings {
    /// The node and the worker.
    pub processes: [ProcessSettings; 2],
    /// The Helm chart's values, if the region runs on Kubernetes.
    pub values: Option<Mapping>,
}

pub struct ProcessSettings {
    /// Either `node` or `worker`.
    pub role: &'static str,
    pub yaml: String,
    pub data: PathBuf,
    /// The folder to which the worker writes its backups.
    pub backups: Option<PathBuf>,
}

pub fn render(
    deployment: &Deployment,
    state: &RenderState,
) -> Result<RenderedSettings, SettingsError> {
    let (path, keys) = (&deployment.path, cluster(deployment, state));
    let sources = sources_beside(path).map(|beside| read_sources(&beside)).transpose()?;
    let config =
        cluster_of(reader(path, &keys), sources.as_ref()).map_err(translate_to_deployment_keys)?;
    if config.lockout_reason().is_some() {
        let reason = format!(
            "`users` needs an admin, and {} approvers or admins in all; `approvals` sets that number",
            config.approvals_for_rule_change()
        );
        return Err(SettingsProblems::whole_file(&path.display().to_string(), reason).into());
    }
    let of_host = |host: &HostEntry| {
        let (common, own) = (&deployment.overrides, &host.overrides);
        let node = merged(node(deployment, state, host), [&common.node, &own.node]);
        // A folder that is named for one host alone is in that host's region.
        let own_folder = own.worker.get("backup").and_then(|it| it.get("folder"));
        let declared = ordered_mapping([(
            "backup",
            json!(own_folder.map(|_| json!({ "region": host.region }))),
        )]);
        let worker = merged(worker(deployment, host), [&common.worker, &declared, &own.worker]);
        let node_data =
            node_of(reader(path, &node), path).map_err(|it| prefix_problem_keys("node", it))?.data;
        let parsed = read_worker_from(reader(path, &worker), path);
        let parsed = parsed.map_err(|it| prefix_problem_keys("worker", it))?;
        let values = || kubernetes::values(deployment, host, parsed.backup.destination.as_ref());
        let values = deployment.is_on_kubernetes(host).then(values).transpose()?;
        if values.is_none() && !host.is_loopback() {
            let mut folders = vec![("node.data", &node_data), ("worker.data", &parsed.data)];
            if let Some(Destination::Folder(folder)) = &parsed.backup.destination {
                folders.push(("worker.backup.folder", folder));
            }
            folders.into_iter().try_for_each(|(key, folder)| check_visible(key, folder, path))?;
        }
        let backups = match parsed.backup.destination {
            Some(Destination::Folder(folder)) => Some(folder),
            _ => None,
        };
        let processes = [
            process_settings("node", &node, node_data, host, path)?,
            ProcessSettings {
                backups,
                ..process_settings("worker", &worker, parsed.data, host, path)?
            },
        ];
        Ok(HostSettings { processes, values })
    };
    let hosts =
        deployment.read_hosts.iter().map(of_host).collect::<Result<_, SettingsProblems>>()?;
    Ok(RenderedSettings { cluster: to_yaml(&keys), hosts })
}

/// Serializes `keys` as YAML, below a header comment that marks the file as generated.
pub fn to_yaml(keys: &Mapping) -> String {
    format!("{HEADER}{}", serde_yaml_ng::to_string(keys).unwrap_or_default())
}

/// Builds a mapping in the given order, omitting null values.
pub fn ordered_mapping<const N: usize>(entries: [(&str, serde_json::Value); N]) -> Mapping {
    let entries = entries.into_iter().filter(|(_, value)| !value.is_null());
    entries
        .map(|(key, value)| (key.into(), serde_yaml_ng::to_value(value).unwrap_or_default()))
        .collect()
}

/// Returns the revocation list's name in a bundle, if the deployment has one.
pub fn crl_file_name(deployment: &Deployment) -> Option<&'static str> {
    let certificates = &deployment.certificates;
    (certificates.own_ca.is_none() || certificates.own_crl.is_some()).then_some("crl.pem")
}

fn cluster(deployment: &Deployment, state: &RenderState) -> Mapping {
    let region = |host: &HostEntry| {
        let (node, raft, api) = (
            state.node(&host.region),
            host.endpoint(host.base_port + 1),
            host.endpoint(host.base_port),
        );
        let keys = [("node", json!(node)), ("raft", json!(raft)), ("api", json!(api))];
        (host.region.clone().into(), ordered_mapping(keys).into())
    };
    let users = deployment.read_users.iter().map(|user| {
        let mut keys = ordered_mapping([("roles", json!([user.role]))]);
        keys.extend(user.grants.clone().map(|grants| ("grants".into(), grants)));
        (user.name.clone().into(), keys.into())
    });
    let hosts = deployment.read_hosts.iter();
    let hot = hosts.map(|host| (format!("hot/{}", host.region).into(), Mapping::new().into()));
    let scopes = deployment.read_scopes.iter();
    let scopes =
        scopes.map(|(name, own)| (name.clone().into(), scope(deployment, state, name, own).into()));
    let venue = |map: &Value| Mapping::from_iter([("map".into(), map.clone())]).into();
    let maps: Mapping =
        deployment.symbol_maps.iter().map(|(name, map)| (name.clone(), venue(map))).collect();
    let mut keys = ordered_mapping([
        ("cluster", json!(deployment.cluster)),
        ("profile", json!(deployment.profile)),
        ("signed_approvals", json!(deployment.signed_approvals.then_some(true))),
    ]);
    keys.insert(
        "regions".into(),
        deployment.read_hosts.iter().map(region).collect::<Mapping>().into(),
    );
    keys.insert("people".into(), users.collect::<Mapping>().into());
    keys.insert("scopes".into(), hot.chain(scopes).collect::<Mapping>().into());
    keys.extend((!maps.is_empty()).then(|| ("venues".into(), maps.into())));
    keys.extend(deployment.cluster_keys.clone());
    keys
}

fn scope(deployment: &Deployment, state: &RenderState, name: &str, own: &Mapping) -> Mapping {
    if name.starts_with("hot/") {
        return own.clone();
    }
    let listing = deployment.listing.as_ref().filter(|_| !name.starts_with(APP_SCOPE_PREFIX));
    let home = own.get("residency").and_then(Value::as_str);
    let cold = listing.filter(|_| name.starts_with("cold/"));
    // The top-level rule narrows the top-level patterns, so a scope with its own `symbols` does not inherit it.
    let rule = listing.and_then(|it| it.rule.as_ref()).filter(|_| !own.contains_key("symbols"));
    let members = own.get("members").and_then(Value::as_sequence);
    let members: Vec<&str> = members.into_iter().flatten().filter_map(Value::as_str).collect();
    let first_member =
        members.first().copied().filter(|_| !members.contains(&state.primary.as_str()));
    let defaults = ordered_mapping([
        ("primary", json!(home.or(first_member).unwrap_or(&state.primary))),
        ("members", json!(home.map(|home| [home]))),
        ("symbols", json!(listing.map(Listing::symbol_entries))),
        ("exclude", json!(rule.map(|it| &it.exclude).filter(|it| !it.is_empty()))),
        ("min_turnover", json!(rule.and_then(|it| it.min_turnover))),
        ("top", json!(rule.and_then(|it| it.top))),
        ("venues", json!(listing.map(|it| &it.venues))),
        ("lookback", json!(cold.and_then(|it| it.lookback).map(format_duration))),
        ("quotes", json!(cold.and_then(|it| it.quotes.then_some(true)))),
        ("liquidity", json!(cold.and_then(|it| it.liquidity.then_some(true)))),
        ("funding", json!(cold.and_then(|it| it.funding.then_some(true)))),
    ]);
    merged(defaults, [&deployment.scope_defaults, own])
}

fn node(deployment: &Deployment, state: &RenderState, host: &HostEntry) -> Mapping {
    let peers = other_hosts(deployment, host).map(|peer| {
        let (raft, api) = (peer.endpoint(peer.base_port + 1), peer.endpoint(peer.base_port));
        json!({ "node": state.node(&peer.region), "region": peer.region, "raft": raft, "api": api })
    });
    let [api, raft, health] = listeners(deployment, host, host.base_port);
    ordered_mapping([
        ("node", json!(state.node(&host.region))),
        ("region", json!(host.region)),
        ("profile", json!(deployment.profile)),
        ("data", json!(format!("{DATA_FOLDER}/node"))),
        ("tls", tls(deployment, "node")),
        ("listen", json!({ "api": api, "raft": raft, "health": health })),
        ("peers", peers.collect()),
    ])
}

fn worker(deployment: &Deployment, host: &HostEntry) -> Mapping {
    let control =
        [host].into_iter().chain(other_hosts(deployment, host)).map(|it| it.endpoint(it.base_port));
    let [api, data, health] = listeners(deployment, host, host.worker_port());
    ordered_mapping([
        ("region", json!(host.region)),
        ("data", json!(format!("{DATA_FOLDER}/worker"))),
        ("tls", tls(deployment, "worker")),
        ("listen", json!({ "api": api, "data": data, "health": health })),
        (
            "advertise",
            json!({ "api": host.endpoint(host.worker_port()), "data": host.endpoint(host.worker_port() + 1) }),
        ),
        ("control", control.collect()),
    ])
}

fn other_hosts<'a>(
    deployment: &'a Deployment,
    host: &'a HostEntry,
) -> impl Iterator<Item = &'a HostEntry> {
    deployment.read_hosts.iter().filter(|other| other.region != host.region)
}

/// Returns the listen addresses for three consecutive ports.
///
/// The last is the health port, which is plain HTTP and stays on loopback. A host with a loopback address binds only
/// that address, so that several hosts can share one machine. A pod binds all addresses, because the kubelet probes it
/// from outside.
fn listeners(deployment: &Deployment, host: &HostEntry, port: u16) -> [String; 3] {
    if deployment.is_on_kubernetes(host) {
        return [0, 1, 2].map(|offset| format!("[::]:{}", port + offset));
    }
    let any = match host.address.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => return [0, 1, 2].map(|offset| host.endpoint(port + offset)),
        Ok(IpAddr::V4(_)) => "0.0.0.0",
        // A DNS name may resolve to IPv4 or IPv6 addresses.
        _ => "[::]",
    };
    [format!("{any}:{port}"), format!("{any}:{}", port + 1), format!("127.0.0.1:{}", port + 2)]
}

fn tls(deployment: &Deployment, role: &str) -> serde_json::Value {
    let mut files = json!({ "cert": format!("{role}/cert.pem"), "key": format!("{role}/key.pem"), "ca": "ca.pem" });
    if let Some(crl) = crl_file_name(deployment) {
        files["crl"] = json!(crl);
    }
    files
}

pub fn merged<const N: usize>(mut keys: Mapping, overrides: [&Mapping; N]) -> Mapping {
    for (key, value) in overrides.into_iter().flatten() {
        match (keys.get_mut(key), value) {
            (Some(Value::Mapping(inner)), Value::Mapping(more)) => {
                *inner = merged(std::mem::take(inner), [more])
            }
            _ => drop(keys.insert(key.clone(), value.clone())),
        }
    }
    keys
}

/// Returns whether a path needs no quoting in a unit file or a shell script.
pub fn is_plain_path(path: &Path) -> bool {
    path.to_string_lossy().chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
}

/// Refuses a folder that the units' `ProtectHome` hides.
fn check_visible(key: &str, folder: &Path, file: &Path) -> Result<(), SettingsProblems> {
    let Some(home) = ["/home", "/root", "/run/user"].into_iter().find(|it| folder.starts_with(it))
    else {
        return Ok(());
    };
    let reason = format!("{key} is under {home}, which the services cannot see; use {DATA_FOLDER}");
    Err(SettingsProblems::whole_file(&file.display().to_string(), reason))
}

/// Builds a process's settings. The data path must be plain, except on a loopback host, which may run without units.
fn process_settings(
    role: &'static str,
    keys: &Mapping,
    data: PathBuf,
    host: &HostEntry,
    file: &Path,
) -> Result<ProcessSettings, SettingsProblems> {
    let written = keys.get("data").and_then(Value::as_str).unwrap_or_default();
    if !written.starts_with('/') || !(is_plain_path(&data) || host.is_loopback()) {
        let reason = format!("{role}.data must be an absolute path of letters, digits and / . _ -");
        return Err(SettingsProblems::whole_file(&file.display().to_string(), reason));
    }
    Ok(ProcessSettings { role, yaml: to_yaml(keys), data, backups: None })
}

fn reader(file: &Path, keys: &Mapping) -> Reader {
    Reader::new(&file.display().to_string(), keys.clone().into())
}

fn prefix_problem_keys(role: &str, mut problems: SettingsProblems) -> SettingsProblems {
    problems.list.iter_mut().for_each(|problem| problem.key.insert_str(0, &format!("{role}.")));
    problems
}

fn translate_to_deployment_keys(mut problems: SettingsProblems) -> SettingsProblems {
    for problem in &mut problems.list {
        for (generated, written) in
            [("regions", "hosts"), ("people", "users"), ("venues", "symbol_maps")]
        {
            if let Some(rest) = problem.key.strip_prefix(generated) {
                problem.key = format!("{written}{rest}");
                problem.example.clear();
            }
        }
    }
    problems
}
