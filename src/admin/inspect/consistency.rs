//! Checks that individually valid settings files are consistent with each other.

use super::{Process, Settings};
use cryptorun_cli::commands::doctor::{Finding, FindingBuilder};
use cryptorun_control::settings::NodeSettings;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_worker::app::settings::{DeclaredScope, WorkerSettings};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

pub(super) fn check(settings: &Settings) -> Vec<Finding> {
    let (processes, cluster) = (settings.processes(), settings.cluster.as_ref().map(|it| &it.1));
    let mut findings: Vec<Finding> =
        pairs(&processes).flat_map(|(a, b)| check_host_conflicts(a, b)).collect();
    findings
        .extend(pairs(&settings.workers).flat_map(|(a, b)| compare_symbol_lists(a, b, settings)));
    for (file, node) in &settings.nodes {
        findings.extend(cluster.into_iter().flat_map(|it| check_node(it, file, node)));
        let is_remote = node.peers.iter().any(|peer| !is_loopback(&peer.raft) && !peer.relay);
        let listeners = [("api", node.listen.api), ("raft", node.listen.raft)];
        findings.extend(check_loopback_listeners(file, listeners, is_remote));
    }
    for (file, worker) in &settings.workers {
        findings
            .extend(cluster.into_iter().flat_map(|it| check_worker(it, file, worker, settings)));
        let is_remote = worker.peers.is_empty()
            && worker.control_addresses.iter().any(|node| !is_loopback(node));
        let listeners = [("api", worker.listen.api), ("data", worker.listen.data)];
        findings.extend(check_loopback_listeners(file, listeners, is_remote));
    }
    findings
}

/// Returns a failure for each scope in a worker's file that the cluster does not have.
pub(super) fn unknown_scopes(
    file: &Path,
    worker: &WorkerSettings,
    known: &[&ScopeId],
) -> Vec<Finding> {
    let names: Vec<String> = known.iter().map(ToString::to_string).collect();
    let unknown = worker
        .declared_scopes
        .iter()
        .flat_map(|scopes| scopes.keys())
        .filter(|id| !known.contains(id));
    let fix = format!("correct or remove it; the cluster has {}", names.join(", "));
    unknown
        .map(|id| {
            settings_finding(file).fail(format!("scopes.{id}: the cluster has no such scope"), &fix)
        })
        .collect()
}

fn check_node(cluster: &ClusterConfig, file: &Path, node: &NodeSettings) -> Vec<Finding> {
    let (probe, mut findings) = (settings_finding(file), Vec::new());
    let own = [(node.node, &node.region)].into_iter();
    for (number, region) in own.chain(node.peers.iter().map(|peer| (peer.node, &peer.region))) {
        let message = match cluster.regions.get(region) {
            None => format!("region {region} is not in cluster.yaml"),
            Some(known) if known.node != number => {
                format!("{region} is node {number} here and node {} in cluster.yaml", known.node)
            }
            Some(_) => continue,
        };
        findings.push(probe.fail(message, "make both files agree"));
    }
    for region in cluster.regions.keys().filter(|it| **it != node.region) {
        if node.peers.iter().all(|peer| peer.region != *region) {
            let message = format!("peers: {region} is missing");
            findings.push(probe.fail(message, "add its node, as in cluster.yaml"));
        }
    }
    let (own, agreed) = (node.profile, cluster.timing.profile);
    if own != agreed {
        let message = format!("profile is {own} here and {agreed} in cluster.yaml");
        findings.push(probe.fail(message, "use the cluster's profile"));
    }
    findings
}

fn check_worker(
    cluster: &ClusterConfig,
    file: &Path,
    worker: &WorkerSettings,
    all: &Settings,
) -> Vec<Finding> {
    let (probe, region) = (settings_finding(file), &worker.region);
    if !cluster.regions.contains_key(region) {
        return vec![
            probe.fail(format!("region {region} is not in cluster.yaml"), "make both files agree"),
        ];
    }
    let mut findings = unknown_scopes(file, worker, &cluster.scopes.keys().collect::<Vec<_>>());
    let serves = |worker: &WorkerSettings, id| {
        worker.declared_scopes.as_ref().is_none_or(|scopes| scopes.contains_key(id))
    };
    for (id, policy) in cluster.scopes.iter().filter(|(id, _)| !id.is_application()) {
        let own = worker.declared_scopes.as_ref().and_then(|scopes| scopes.get(id));
        let has_symbols = id.tier == Tier::Hot
            || cluster.market.scopes.contains_key(id)
            || own.is_some_and(|it| it.listing.is_some());
        if !policy.members.contains(region) {
            let message = format!("scopes.{id}: {region} is not a member of this scope");
            findings.extend(
                own.map(|_| probe.fail(message, "remove it, or add the region to its `members`")),
            );
        } else if !all.workers.iter().any(|(_, other)| other.region == *region && serves(other, id))
        {
            findings.push(probe.warn(
                format!("scopes: {id} is missing, and {region} is a member of it"),
                "add it, unless another worker in the region serves it",
            ));
        } else if serves(worker, id) && !has_symbols {
            findings.push(probe.fail(
                format!("{id} has no symbols here or in cluster.yaml"),
                "give it `symbols` in cluster.yaml",
            ));
        }
    }
    findings
}

fn compare_symbol_lists<P: AsRef<Path>>(
    (file, a): &(P, WorkerSettings),
    (other, b): &(P, WorkerSettings),
    all: &Settings,
) -> Vec<Finding> {
    let is_replicated = |id| {
        all.cluster.as_ref().is_some_and(|(_, cluster)| cluster.market.scopes.contains_key(id))
    };
    let differs = |(id, own): (_, &DeclaredScope)| {
        let (own, theirs) =
            (own.listing.as_ref()?, b.declared_scopes.as_ref()?.get(id)?.listing.as_ref()?);
        let symbols = own.symbols.symmetric_difference(&theirs.symbols).map(ToString::to_string);
        let names: Vec<String> =
            symbols.chain(own.venues.symmetric_difference(&theirs.venues).cloned()).collect();
        let (other, list) = (other.as_ref().display(), names.join(", "));
        let message = format!("scopes.{id} differs from {other} in {list}");
        let fix = "list the symbols once, in cluster.yaml";
        (!names.is_empty() && !is_replicated(id))
            .then(|| settings_finding(file.as_ref()).fail(message, fix))
    };
    a.declared_scopes.iter().flatten().filter_map(differs).collect()
}

/// Reports ports and data folders that two processes on one host both use.
///
/// A node and a worker are assumed to share a host if they have the same region and their files are in the same folder.
fn check_host_conflicts(a: &Process<'_>, b: &Process<'_>) -> Vec<Finding> {
    if a.class == b.class || a.region != b.region || a.file.parent() != b.file.parent() {
        return Vec::new();
    }
    let (probe, other) = (settings_finding(b.file), a.file.display());
    let overlaps = |a: &SocketAddr, b: &SocketAddr| {
        a.port() == b.port()
            && a.port() != 0
            && (a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified())
    };
    let shared = b
        .listeners
        .iter()
        .filter(|(_, own)| a.listeners.iter().any(|(_, theirs)| overlaps(own, theirs)));
    let ports = shared.map(|(key, at)| {
        let message = format!("listen.{key}: {other} also uses port {}", at.port());
        probe.fail(message, "choose another port")
    });
    let folder = (a.data == b.data).then(|| {
        probe.fail(format!("data: {other} uses the same folder"), "give each process its own")
    });
    ports.chain(folder).collect()
}

fn check_loopback_listeners(
    file: &Path,
    listeners: [(&str, SocketAddr); 2],
    has_remote_peers: bool,
) -> Vec<Finding> {
    let hidden = listeners.into_iter().filter(|(_, at)| has_remote_peers && at.ip().is_loopback());
    let finding = |(key, at): (&str, SocketAddr)| {
        let message = format!("listen.{key} is {at}, which other hosts cannot reach");
        let fix = format!("set it to 0.0.0.0:{}, unless a proxy forwards to it", at.port());
        settings_finding(file).warn(message, fix)
    };
    hidden.map(finding).collect()
}

fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn pairs<T>(items: &[T]) -> impl Iterator<Item = (&T, &T)> {
    items.iter().enumerate().flat_map(|(at, a)| items[at + 1..].iter().map(move |b| (a, b)))
}

fn settings_finding(file: &Path) -> FindingBuilder {
    FindingBuilder::new("settings", file.display())
}
