//! Checks that every TLS port rejects, counts and logs clients without valid credentials, and that nodes also record
//! the rejections in the audit log.

use crate::Arguments;
use crate::invalid_clients;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World, fetch_page, now, since};
use bytes::Bytes;
use cryptorun_control::peer_rpc::{ForwardError, PeerReply, PeerRequest, Propose};
use cryptorun_core::model::command::{Approve, Command, Unpause};
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{AuditPage, NodeSeen};
use cryptorun_lab::demo::layout::{CLUSTER, REGIONS, Site};
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_platform::framed::{FramedPeers, FramedTiming, PeerTarget};
use cryptorun_platform::https::{HttpsClient, Request};
use cryptorun_platform::identity::{Class, SpiffeId};
use cryptorun_platform::net::Peers;
use cryptorun_platform::pki::{Authority, Validity};
use cryptorun_platform::random::OsRandom;
use cryptorun_platform::spawn::TokioSpawn;
use cryptorun_platform::tls::{Expect, TlsFiles, TlsStore};
use cryptorun_raft::codec::FrameKind;
use cryptorun_raft::codec::rpc;
use cryptorun_raft::network::lane;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const HTTP: &[u8] = b"http/1.1";
const FRAMED: &[u8] = b"cryptorun-framed/1";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The server counts a rejection when the handshake ends, shortly after the client sees the failure.
const REPORT_TIMEOUT: Millis = Millis::secs(3);
const TLS_REFUSED_METRIC: &str = "cryptorun_tls_refused_total";
const FORWARDS_REFUSED_METRIC: &str = "cryptorun_forwards_refused_total";

/// A TLS port, with the process that owns it and the health address that serves its metrics.
struct Port {
    name: String,
    address: SocketAddr,
    protocol: &'static [u8],
    health: SocketAddr,
    process: String,
}

fn ports(site: &Site) -> Vec<Port> {
    let port = |what: &str, address, protocol, health, process: String| Port {
        name: format!("{what} of {}", site.name),
        address,
        protocol,
        health,
        process,
    };
    let (node, worker) = (site.node_process_name(), site.worker_process_name());
    vec![
        port("node api", site.node_api, HTTP, site.node_health, node.clone()),
        port("raft port", site.node_raft, FRAMED, site.node_health, node),
        port("worker api", site.worker_api, HTTP, site.worker_health, worker.clone()),
        port("data port", site.worker_data, FRAMED, site.worker_health, worker),
    ]
}

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    if !arguments.selects("unauthenticated") {
        return Ok(());
    }
    verdicts.case("unauthenticated");
    let world = World::start(arguments, "unauthenticated", &LabConfig::default()).await?;
    let done = check_invalid_clients(&world, verdicts).await;
    verdicts.ok_or_fail("the case completes", done);
    verdicts.case("unauthenticated forwarding");
    let done = check_forged_forwards(&world, verdicts).await;
    verdicts.ok_or_fail("the case completes", done);
    world.stop(verdicts).await;
    Ok(())
}

async fn check_invalid_clients(
    world: &World,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let credentials = InvalidCredentials::create(world)?;
    for port in ports(world.site(REGIONS[0])?) {
        let expect_rejection = |response: Result<usize, String>| match response {
            Ok(bytes) => Err(format!("responded with {bytes} bytes")),
            Err(cause) => Ok(cause),
        };
        let none =
            check_rejected(&port, "no_certificate", verdicts, "no certificate", async || {
                expect_rejection(
                    invalid_clients::connect_without_certificate(port.address, port.protocol).await,
                )
            });
        none.await;
        let old = check_rejected(&port, "tls_version", verdicts, "TLS 1.2", async || {
            match invalid_clients::connect_with_tls12(port.address).await {
                Ok((2, 70)) => Ok("alert protocol_version".to_owned()),
                Ok((level, alert)) => Err(format!("alert {alert} of level {level}")),
                Err(cause) => Err(cause),
            }
        });
        old.await;
        for (client_kind, store, reason) in [
            ("another CA", &credentials.other_ca, "unknown_ca"),
            ("another cluster's name", &credentials.other_cluster, "other_cluster"),
        ] {
            let tried = check_rejected(&port, reason, verdicts, client_kind, async || {
                connect_with(&port, store).await
            });
            tried.await;
        }
        if port.protocol == FRAMED && port.name.starts_with("raft") {
            let text = "a worker's certificate";
            let tried = check_rejected(&port, "wrong_class", verdicts, text, async || {
                connect_with(&port, &credentials.worker).await
            });
            tried.await;
            let tried = check_rejected(
                &port,
                "wrong_class",
                verdicts,
                "a user's certificate",
                async || connect_with(&port, &credentials.user).await,
            );
            tried.await;
        }
    }
    check_refusals_audited(
        world,
        "login",
        &["unknown_ca: ", "other_cluster: ", "wrong_class: "],
        verdicts,
    )
    .await;
    let status = world.ana().status().await;
    verdicts.check("valid clients are still accepted", status.is_ok(), "GET /v1/status");
    Ok(())
}

/// Runs `connect`, and checks that the server rejects the client and counts the rejection under `reason`.
async fn check_rejected(
    port: &Port,
    reason: &str,
    verdicts: &mut Verdicts,
    client_kind: &str,
    connect: impl AsyncFnOnce() -> Result<String, String>,
) {
    let label = format!("reason=\"{reason}\"");
    let before = metric(port.health, TLS_REFUSED_METRIC, &label).await.unwrap_or(0);
    let response = connect().await;
    let begun = now();
    let mut after = before;
    while after == before && since(begun) < REPORT_TIMEOUT {
        tokio::time::sleep(Duration::from_millis(50)).await;
        after = metric(port.health, TLS_REFUSED_METRIC, &label).await.unwrap_or(before);
    }
    let text = match &response {
        Ok(how) => format!("{how}; {TLS_REFUSED_METRIC}{{{label}}} {before} -> {after}"),
        Err(cause) => {
            format!("NOT REJECTED: {cause}; {TLS_REFUSED_METRIC}{{{label}}} {before} -> {after}")
        }
    };
    let name = format!("{client_kind} at the {}", port.name);
    verdicts.check(&name, response.is_ok() && after > before, text);
}

/// Checks that, for each of the `prefixes`, the audit log has a refusal about `subject` whose detail starts with it.
async fn check_refusals_audited(
    world: &World,
    subject: &str,
    prefixes: &[&str],
    verdicts: &mut Verdicts,
) {
    let path = format!("/v1/audit?about={subject}&limit=1000");
    let begun = now();
    let mut missing = prefixes.to_vec();
    let mut last = String::new();
    while !missing.is_empty() && since(begun) < REPORT_TIMEOUT {
        tokio::time::sleep(Duration::from_millis(50)).await;
        match world.ana().get_from_node::<AuditPage>(0, &path).await {
            Ok(page) => {
                let refused = page.entries.iter().filter(|entry| entry.action == "refused");
                let details: Vec<&str> = refused.map(|entry| entry.detail.as_str()).collect();
                missing.retain(|prefix| !details.iter().any(|text| text.starts_with(prefix)));
                last = details.last().copied().unwrap_or_default().to_owned();
            }
            Err(error) => last = error.to_string(),
        }
    }
    let text = match missing.is_empty() {
        true => format!("last entry: {last}"),
        false => format!("no entry with {}; last entry: {last}", missing.join(", ")),
    };
    verdicts.check(
        &format!("the audit log records refusals about {subject}"),
        missing.is_empty(),
        text,
    );
}

/// Returns a sample's value from a health port's metrics page, or 0 if the sample is absent.
async fn metric(health: SocketAddr, name: &str, label: &str) -> Result<u64, String> {
    let page = fetch_page(health, "/metrics").await?;
    let line = page.lines().find(|line| line.starts_with(name) && line.contains(label));
    Ok(line
        .and_then(|line| line.rsplit(' ').next())
        .and_then(|value| value.parse().ok())
        .unwrap_or(0))
}

/// Credentials that the ports under test must reject.
struct InvalidCredentials {
    other_ca: Arc<TlsStore>,
    other_cluster: Arc<TlsStore>,
    worker: Arc<TlsStore>,
    user: Arc<TlsStore>,
}

impl InvalidCredentials {
    fn create(world: &World) -> Result<Self, ScenarioError> {
        let folder = world.lab.folder.join("unauthenticated");
        let ours = Authority::load(&world.lab.folder.join("pki").join("authority"))?;
        let domain = ours.trust_domain().to_owned();
        let other = Authority::new(&domain, CLUSTER)?;
        let validity = Validity::from_now(Duration::from_secs(3600));
        let node = |cluster: &str| SpiffeId::new(&domain, cluster, Class::Node, REGIONS[1], "2");
        let leaf = other.issue(&node(CLUSTER)?, validity)?;
        leaf.write(&other, &folder.join("other-ca"))?;
        let leaf = ours.issue(&node("another")?, validity)?;
        leaf.write(&ours, &folder.join("other-cluster"))?;
        // The client also trusts the lab's CA, so that the rejection comes from the server.
        let roots = format!("{}{}", other.cert_pem(), ours.cert_pem());
        std::fs::write(folder.join("other-ca").join("ca.pem"), roots)?;
        let store = |path: &Path| TlsStore::load(TlsFiles::in_folder(path));
        Ok(Self {
            other_ca: store(&folder.join("other-ca"))?,
            other_cluster: store(&folder.join("other-cluster"))?,
            worker: store(&world.lab.identity_folder(&format!("worker-{}", REGIONS[1])))?,
            user: store(&world.lab.identity_folder("ana"))?,
        })
    }
}

/// Connects with the certificate in `store`. Returns `Ok` with the cause if the server rejects the connection.
async fn connect_with(port: &Port, store: &Arc<TlsStore>) -> Result<String, String> {
    let expect = Expect::any_of(CLUSTER, &Class::ALL);
    if port.protocol == HTTP {
        let client = HttpsClient::new(store, expect);
        let request = Request::get("/v1/status");
        return match client.send(&port.address.to_string(), request, REQUEST_TIMEOUT).await {
            Ok(response) => Err(format!("responded with {}", response.status)),
            Err(error) => Ok(error_chain(&error)),
        };
    }
    let peers = framed_client(store, expect, port.address);
    let called = peers.call(1, lane::READ_INDEX, Bytes::new(), REQUEST_TIMEOUT).await;
    let cause =
        peers.status().remove(&1).and_then(|status| status.disconnect_reason).unwrap_or_default();
    match called {
        Err(cryptorun_platform::net::CallError::Unreachable) => Ok(cause),
        other => Err(format!("{other:?}")),
    }
}

fn framed_client(store: &Arc<TlsStore>, expect: Expect, to: SocketAddr) -> Arc<FramedPeers> {
    // Prevent retries, because the server counts every attempt.
    let retry_delay = Duration::from_secs(600);
    let timing = FramedTiming { retry: (retry_delay, retry_delay), ..FramedTiming::default() };
    let peers = BTreeMap::from([(1, PeerTarget::at(to.to_string()))]);
    FramedPeers::new(store, expect, peers, timing, Arc::new(TokioSpawn), Arc::new(OsRandom))
}

fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        text.push_str(&format!(": {inner}"));
        cause = inner.source();
    }
    text
}

/// Checks that the leader rejects commands that a valid node forwards in the name of another actor.
async fn check_forged_forwards(
    world: &World,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let id = world.request_switchover(REGIONS[1]).await?;
    let status = world.status().await?;
    let leader = status.at.leader.ok_or_else(|| ScenarioError::new("no leader"))?;
    let leader = world.site(leader.as_str())?;
    let forger =
        REGIONS.iter().find(|region| **region != leader.name).copied().unwrap_or(REGIONS[1]);
    let store =
        TlsStore::load(TlsFiles::in_folder(&world.lab.identity_folder(&format!("node-{forger}"))))?;
    let peers = framed_client(&store, Expect::nodes(CLUSTER), leader.node_raft);
    let disk = disk_id(world, world.site(forger)?.node).await?;
    let approve = |id: PromotionId| {
        Command::Approve(Approve {
            promotion: id,
            reason: Some("forged".to_owned()),
            certificate: None,
        })
    };
    let resume = || Command::Unpause(Unpause { scope: warm_scope() });
    let other = world
        .lab
        .sites
        .iter()
        .map(|site| site.node)
        .find(|node| Some(*node) != world.site(forger).ok().map(|site| site.node));
    let cases = [
        ("an approval in ben's name", Actor::Person("ben".into()), approve(id), "leader_only"),
        ("an approval in the controller's name", Actor::Controller, approve(id), "leader_only"),
        (
            "a resume in another node's name",
            Actor::Node(other.unwrap_or(0)),
            resume(),
            "other_node",
        ),
        ("a resume in the controller's name", Actor::Controller, resume(), "controller"),
    ];
    for (what, actor, command, reason) in cases {
        let reasons = [reason];
        let before = refused_forwards(leader, &reasons).await;
        let message = PeerRequest::Propose(Box::new(Propose { actor, request: None, command }));
        let reply = forward_to_leader(&peers, disk, &message).await;
        let after = refused_forwards(leader, &reasons).await;
        let refused = matches!(&reply, Ok(PeerReply::Failed(ForwardError::Refused { .. })));
        let text = format!("{reply:?}; {FORWARDS_REFUSED_METRIC} {before} -> {after}");
        verdicts.check(&format!("{what} from {forger}"), refused && after == before + 1, text);
    }
    let logged = world.log_of(&leader.node_process_name());
    let lines = logged.lines().filter(|line| line.contains("forwarded command rejected"));
    let lines = lines.count();
    verdicts.check("the leader logs each forged command", lines >= 4, format!("{lines} lines"));
    check_refusals_audited(
        world,
        &id.to_string(),
        &["leader_only: approve in the name of ben"],
        verdicts,
    )
    .await;
    let after = world.promotion(id).await?.promotion;
    let by: Vec<String> = after.approvals.keys().map(ToString::to_string).collect();
    let text = format!("{id} has the approval of {}", by.join(", "));
    verdicts.check("no forged approval counts", by == ["ana"], text);
    let reasons = ["no_certificate", "tls_version", "unknown_ca", "other_cluster", "wrong_class"];
    let logs = ports(world.site(REGIONS[0])?);
    for process in logs.iter().map(|port| &port.process).collect::<std::collections::BTreeSet<_>>()
    {
        let log = world.log_of(process);
        let lines: Vec<&str> = log.lines().filter(|l| l.contains("connection refused")).collect();
        let missing: Vec<&str> = reasons
            .into_iter()
            .filter(|reason| *reason != "wrong_class" || process.starts_with("node"))
            .filter(|reason| !lines.iter().any(|line| line.contains(reason)))
            .collect();
        let text = match missing.is_empty() {
            true => format!("{} lines of refusals in {process}.log", lines.len()),
            false => format!("not in {process}.log: {}", missing.join(", ")),
        };
        verdicts.check("refusals are logged with their reasons", missing.is_empty(), text);
    }
    Ok(())
}

async fn refused_forwards(leader: &Site, reasons: &[&str]) -> u64 {
    let mut sum = 0;
    let reasons: std::collections::BTreeSet<_> = reasons.iter().collect();
    for reason in reasons {
        let label = format!("reason=\"{reason}\"");
        sum += metric(leader.node_health, FORWARDS_REFUSED_METRIC, &label).await.unwrap_or(0);
    }
    sum
}

/// Returns the disk id that a node reports. A compromised node would know its own disk id.
async fn disk_id(world: &World, node: u64) -> Result<u64, ScenarioError> {
    let nodes: Vec<NodeSeen> =
        world.ana().get_from_node(0, "/v1/cluster/nodes").await.map_err(ScenarioError::new)?;
    let disk = nodes.into_iter().find(|seen| seen.node == node).and_then(|n| n.standing?.disk);
    let disk = disk.and_then(|disk| u64::from_str_radix(&disk, 16).ok());
    disk.ok_or_else(|| ScenarioError::new(format!("node {node} does not report its disk id")))
}

async fn forward_to_leader(
    peers: &FramedPeers,
    disk: u64,
    message: &PeerRequest,
) -> Result<PeerReply, String> {
    let mut body = vec![1];
    serde_json::to_writer(&mut body, message).map_err(|error| error.to_string())?;
    let framed =
        rpc::encode_opaque(FrameKind::Forward, &body).map_err(|error| error.to_string())?;
    // The header has the sender's disk id, and 0 to leave the receiver's unspecified (`docs/formats.md`).
    let message = [&disk.to_be_bytes()[..], &[0; 8], &framed].concat();
    let response = peers
        .call(1, lane::FORWARD, Bytes::from(message), REQUEST_TIMEOUT)
        .await
        .map_err(|error| format!("{error:?}"))?;
    let response = rpc::decode_opaque(&response, FrameKind::ForwardResponse)
        .map_err(|error| error.to_string())?;
    match response.split_first() {
        Some((1, json)) => serde_json::from_slice(json).map_err(|error| error.to_string()),
        _ => Err("the response has an unexpected version".to_owned()),
    }
}
