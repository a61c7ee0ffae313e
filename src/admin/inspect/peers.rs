//! Connects to a process's peers with its own certificate, and compares their clocks with this machine's.

use super::{Settings, consistency};
use cryptorun_cli::commands::doctor::{Finding, FindingBuilder};
use cryptorun_control::settings::PeerSettings;
use cryptorun_core::wire::{ScopeStatus, WhoAmI};
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::https::{HttpsClient, HttpsRequest};
use cryptorun_platform::tls::{Expect, Protocol, TlsStore, error_chain};
use cryptorun_worker::app::settings::WorkerSettings;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const FIX_HINT: &str = "check the address, the firewall, and that the node there runs with a certificate of the same CA";

/// Checks the peers of the process that `file` configures.
pub(super) async fn check(file: &Path, settings: &Settings, tls: &Arc<TlsStore>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let client = HttpsClient::new(tls, Expect::nodes(&tls.id().cluster));
    for (_, node) in settings.nodes.iter().filter(|(path, _)| path == file) {
        findings.extend(join_all(node.peers.iter().map(|peer| check_raft(peer, tls))).await);
        let checks = node.peers.iter().map(|peer| check_api(&client, "node", &peer.api));
        findings.extend(join_all(checks).await.concat());
    }
    for (_, worker) in settings.workers.iter().filter(|(path, _)| path == file) {
        let checks = worker.control_addresses.iter().map(|node| check_api(&client, "worker", node));
        findings.extend(join_all(checks).await.concat());
        findings.extend(check_scopes(&client, file, worker).await);
    }
    findings
}

async fn check_raft(peer: &PeerSettings, tls: &Arc<TlsStore>) -> Finding {
    let probe =
        FindingBuilder::new("peer", format!("Raft port of {} at {}", peer.region, peer.raft));
    let expect = Expect::nodes(&tls.id().cluster).in_region(peer.region.as_str());
    match tls.client(expect, Protocol::Framed).dial(&peer.raft, TIMEOUT).await {
        Ok(_) => probe.ok("reachable"),
        Err(error) => probe.fail(error_chain(&error), FIX_HINT),
    }
}

async fn check_api(client: &HttpsClient, role: &str, address: &str) -> Vec<Finding> {
    let (probe, sent) =
        (FindingBuilder::new("peer", format!("admin API at {address}")), SystemClock.wall());
    match get::<WhoAmI>(client, address, "/v1/whoami?consistency=stale").await {
        Ok(me) => {
            let clock = me.wall.map(|wall| {
                FindingBuilder::new("clock", address)
                    .check_clock_offset(wall, (sent, SystemClock.wall()))
            });
            let accepted = probe.ok(format!("accepts the {role}'s certificate"));
            [accepted].into_iter().chain(clock).collect()
        }
        Err(reason) => vec![probe.fail(reason, FIX_HINT)],
    }
}

/// Compares the worker's scopes with those of the first node that reports any scopes.
async fn check_scopes(client: &HttpsClient, file: &Path, worker: &WorkerSettings) -> Vec<Finding> {
    let responses = worker
        .control_addresses
        .iter()
        .map(|node| get::<Vec<ScopeStatus>>(client, node, "/v1/scopes"));
    let Some(scopes) = join_all(responses).await.into_iter().flatten().find(|it| !it.is_empty())
    else {
        return Vec::new();
    };
    let known: Vec<_> = scopes.iter().map(|it| &it.scope).collect();
    consistency::unknown_scopes(file, worker, &known)
}

async fn get<T: DeserializeOwned>(
    client: &HttpsClient,
    address: &str,
    path: &str,
) -> io::Result<T> {
    let response = client.send(address, HttpsRequest::get(path), TIMEOUT).await;
    let response = response.map_err(|error| io::Error::other(error_chain(&error)))?;
    serde_json::from_slice(&response.body)
        .map_err(|_| io::Error::other(format!("unexpected response: {}", response.status)))
}
