//! Checks that every TLS port rejects, counts and logs clients without valid credentials, and that nodes also record
//! the rejections in the audit log.

use crate::verdict::{begin_case, check, check_empty, ok_or_fail};
use crate::world::{LabConfig, World, fetch_page, launch};
use crate::{Arguments, invalid_clients};
use bytes::Bytes;
use cryptorun_control::peer_rpc::{ForwardError, PeerReply, PeerRequest, Propose};
use cryptorun_core::model::command::{Approve, Command, Unpause};
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::codec::{get_named, put_named};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{AuditPage, NodeSeen};
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::demo::{CLUSTER, REGIONS, Site};
use cryptorun_lab::probe::{OrFail, ProbeError, Result, fail, now, since};
use cryptorun_platform::framed::{FramedPeers, FramedTiming, PeerTarget};
use cryptorun_platform::https::{HttpsClient, HttpsRequest};
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::net::Peers;
use cryptorun_platform::pki::{Authority, Validity};
use cryptorun_platform::random::OsRandom;
use cryptorun_platform::spawn::TokioSpawn;
use cryptorun_platform::tls::{Expect, TlsFiles, TlsStore};
use cryptorun_raft::codec::{FrameKind, rpc};
use cryptorun_raft::network::lane;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const HTTP_ALPN: &[u8] = b"http/1.1";
const FRAMED_ALPN: &[u8] = cryptorun_platform::tls::FRAMED_PROTOCOL.as_bytes();
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a rejection to appear in the metrics or the audit log. The server counts a rejection shortly
/// after the client sees the failure.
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
        port("node api", site.node_api, HTTP_ALPN, site.node_health, node.clone()),
        port("raft port", site.node_raft, FRAMED_ALPN, site.node_health, node),
        port("worker api", site.worker_api, HTTP_ALPN, site.worker_health, worker.clone()),
        port("data port", site.worker_data, FRAMED_ALPN, site.worker_health, worker),
    ]
}

pub async fn run(arguments: &Arguments) -> Result {
    if !arguments.selects("unauthenticated") {
        return Ok(());
    }
    begin_case("unauthenticated");
    launch(&LabConfig::default(), "unauthenticated", arguments, async |world| {
        ok_or_fail("the case completes", check_invalid_clients(world).await);
        begin_case("unauthenticated forwarding");
        check_forged_forwards(world).await
    })
    .await
}

async fn check_invalid_clients(world: &World) -> Result {
    let credentials = InvalidCredentials::create(world)?;
    for port in ports(world.site(REGIONS[0])?) {
        let without_certificate = async {
            match invalid_clients::connect_without_certificate(port.address, port.protocol).await {
                Ok(bytes) => fail(format!("responded with {bytes} bytes")),
                Err(cause) => Ok(cause.to_string()),
            }
        };
        check_rejected(&port, "no_certificate", "no certificate", without_certificate).await;
        let with_tls12 = async {
            match invalid_clients::connect_with_tls12(port.address).await? {
                (2, 70) => Ok("alert protocol_version".to_owned()),
                (level, alert) => fail(format!("alert {alert} of level {level}")),
            }
        };
        check_rejected(&port, "tls_version", "TLS 1.2", with_tls12).await;
        let mut clients = vec![
            ("another CA", &credentials.other_ca, "unknown_ca"),
            ("another cluster's name", &credentials.other_cluster, "other_cluster"),
        ];
        if port.protocol == FRAMED_ALPN && port.name.starts_with("raft") {
            clients.push(("a worker's certificate", &credentials.worker, "wrong_class"));
            clients.push(("a user's certificate", &credentials.user, "wrong_class"));
        }
        for (client_kind, store, reason) in clients {
            check_rejected(&port, reason, client_kind, connect_with(&port, store)).await;
        }
    }
    check_refusals_audited(world, "login", &["unknown_ca: ", "other_cluster: ", "wrong_class: "])
        .await;
    let status = world.ana().status().await;
    check("valid clients are still accepted", status.is_ok(), "GET /v1/status");
    Ok(())
}

/// Runs `connect`, and checks that the server rejects the client and counts the rejection under `reason`.
async fn check_rejected(
    port: &Port,
    reason: &str,
    client_kind: &str,
    connect: impl Future<Output = Result<String>>,
) {
    let label = format!("reason=\"{reason}\"");
    let before = metric(port.health, TLS_REFUSED_METRIC, &label).await.unwrap_or(0);
    let response = connect.await;
    let begun = now();
    let mut after = before;
    while after == before && since(begun) < REPORT_TIMEOUT {
        sleep(Duration::from_millis(50)).await;
        after = metric(port.health, TLS_REFUSED_METRIC, &label).await.unwrap_or(before);
    }
    let text = match &response {
        Ok(how) => format!("{how}; {TLS_REFUSED_METRIC}{{{label}}} {before} -> {after}"),
        Err(cause) => {
            format!("NOT REJECTED: {cause}; {TLS_REFUSED_METRIC}{{{label}}} {before} -> {after}")
        }
    };
    let name = format!("{client_kind} at the {}", port.name);
    check(&name, response.is_ok() && after > before, text);
}

/// Checks that, for each of the `prefixes`, the audit log has a refusal about `subject` whose detail starts with it.
async fn check_refusals_audited(world: &World, subject: &str, prefixes: &[&str]) {
    let path = format!("/v1/audit?about={subject}&limit=1000");
    let begun = now();
    let mut missing = prefixes.to_vec();
    let mut last = String::new();
    while !missing.is_empty() && since(begun) < REPORT_TIMEOUT {
        sleep(Duration::from_millis(50)).await;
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
    check(&format!("the audit log records refusals about {subject}"), missing.is_empty(), text);
}

/// Returns a sample's value from a health port's metrics page, or 0 if the sample is absent.
async fn metric(health: SocketAddr, name: &str, label: &str) -> Result<u64> {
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
    fn create(world: &World) -> Result<Self> {
        let folder = world.lab.folder.join("unauthenticated");
        let ours = Authority::load(&world.lab.folder.join("pki").join("authority"))?;
        let domain = ours.trust_domain().to_owned();
        let other = Authority::new(&domain, CLUSTER)?;
        let validity = Validity::from_now(Duration::from_secs(3600));
        let node =
            |cluster: &str| SpiffeId::new(&domain, cluster, IdentityClass::Node, REGIONS[1], "2");
        let leaf = other.issue(&node(CLUSTER)?, validity)?;
        leaf.write(&other, &folder.join("other-ca"))?;
        let leaf = ours.issue(&node("another")?, validity)?;
        leaf.write(&ours, &folder.join("other-cluster"))?;
        // The client also trusts the lab's CA, so that the rejection comes from the server.
        let roots = format!("{}{}", other.cert_pem(), ours.cert_pem());
        fs::write(folder.join("other-ca").join("ca.pem"), roots)?;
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
async fn connect_with(port: &Port, store: &Arc<TlsStore>) -> Result<String> {
    let expect = Expect::any_of(CLUSTER, &IdentityClass::ALL);
    if port.protocol == HTTP_ALPN {
        let client = HttpsClient::new(store, expect);
        let request = HttpsRequest::get("/v1/status");
        return match client.send(&port.address.to_string(), request, REQUEST_TIMEOUT).await {
            Ok(response) => fail(format!("responded with {}", response.status)),
            Err(error) => Ok(ProbeError::from(error).to_string()),
        };
    }
    let peers = framed_client(store, expect, port.address);
    let called = peers.call(1, lane::READ_INDEX, Bytes::new(), REQUEST_TIMEOUT).await;
    let cause =
        peers.status().remove(&1).and_then(|status| status.disconnect_reason).unwrap_or_default();
    match called {
        Err(cryptorun_platform::net::CallError::Unreachable) => Ok(cause),
        other => fail(format!("{other:?}")),
    }
}

fn framed_client(store: &Arc<TlsStore>, expect: Expect, to: SocketAddr) -> Arc<FramedPeers> {
    // Prevent retries, because the server counts every attempt.
    let retry_delay = Duration::from_secs(600);
    let timing = FramedTiming { retry: (retry_delay, retry_delay), ..FramedTiming::default() };
    let peers = BTreeMap::from([(1, PeerTarget::at(to.to_string()))]);
    FramedPeers::new(store, expect, peers, timing, Arc::new(TokioSpawn), Arc::new(OsRandom))
}

/// Checks that the leader rejects commands that a valid node forwards in the name of another actor.
async fn check_forged_forwards(world: &World) -> Result {
    let id = world.request_switchover(REGIONS[1]).await?;
    let leader = world.leader().await?;
    let Site { name: forger, node, .. } =
        *world.lab.other_sites(leader.name).next().or_fail("no follower")?;
    let store =
        TlsStore::load(TlsFiles::in_folder(&world.lab.identity_folder(&format!("node-{forger}"))))?;
    let peers = framed_client(&store, Expect::nodes(CLUSTER), leader.node_raft);
    let disk = disk_id(world, node).await?;
    let approve = |id: PromotionId| {
        Command::Approve(Approve {
            promotion: id,
            reason: Some("forged".to_owned()),
            certificate: None,
        })
    };
    let resume = || Command::Unpause(Unpause { scope: warm_scope() });
    let other = world.lab.other_sites(forger).next().or_fail("no other node")?.node;
    let cases = [
        ("an approval in ben's name", Actor::Person("ben".into()), approve(id), "leader_only"),
        ("an approval in the controller's name", Actor::Controller, approve(id), "leader_only"),
        ("a resume in another node's name", Actor::Node(other), resume(), "other_node"),
        ("a resume in the controller's name", Actor::Controller, resume(), "controller"),
    ];
    for (what, actor, command, reason) in cases {
        let label = format!("reason=\"{reason}\"");
        let count =
            async || metric(leader.node_health, FORWARDS_REFUSED_METRIC, &label).await.unwrap_or(0);
        let before = count().await;
        let message = PeerRequest::Propose(Box::new(Propose { actor, request: None, command }));
        let reply = forward_to_leader(&peers, disk, &message).await;
        let after = count().await;
        let refused = matches!(&reply, Ok(PeerReply::Failed(ForwardError::Refused { .. })));
        let text = format!("{reply:?}; {FORWARDS_REFUSED_METRIC} {before} -> {after}");
        check(&format!("{what} from {forger}"), refused && after == before + 1, text);
    }
    let logged = world.log_of(&leader.node_process_name());
    let lines = logged.lines().filter(|line| line.contains("forwarded command rejected"));
    let lines = lines.count();
    check("the leader logs each forged command", lines >= 4, format!("{lines} lines"));
    let forged_approval = "leader_only: approve in the name of ben";
    check_refusals_audited(world, &id.to_string(), &[forged_approval]).await;
    let after = world.promotion(id).await?;
    let by: Vec<String> = after.approvals.keys().map(ToString::to_string).collect();
    let text = format!("{id} has the approval of {}", by.join(", "));
    check("no forged approval counts", by == ["ana"], text);
    let reasons = ["no_certificate", "tls_version", "unknown_ca", "other_cluster", "wrong_class"];
    let logs = ports(world.site(REGIONS[0])?);
    for process in logs.iter().map(|port| &port.process).collect::<BTreeSet<_>>() {
        let log = world.log_of(process);
        let lines: Vec<&str> = log.lines().filter(|l| l.contains("connection refused")).collect();
        let missing = reasons
            .into_iter()
            .filter(|reason| *reason != "wrong_class" || process.starts_with("node"))
            .filter(|reason| !lines.iter().any(|line| line.contains(reason)))
            .map(|reason| format!("{reason} is not in {process}.log"));
        let text = format!("{} lines of refusals in {process}.log", lines.len());
        check_empty("refusals are logged with their reasons", missing, text);
    }
    Ok(())
}

/// Returns the disk id that a node reports. A compromised node would know its own disk id.
async fn disk_id(world: &World, node: u64) -> Result<u64> {
    let nodes: Vec<NodeSeen> = world.ana().get_from_node(0, "/v1/cluster/nodes").await?;
    let disk = nodes.into_iter().find(|seen| seen.node == node).and_then(|n| n.standing?.disk);
    let disk = disk.and_then(|disk| u64::from_str_radix(&disk, 16).ok());
    disk.or_fail(format!("node {node} does not report its disk id"))
}

async fn forward_to_leader(
    peers: &FramedPeers,
    disk: u64,
    message: &PeerRequest,
) -> Result<PeerReply> {
    let mut body = Vec::new();
    put_named(&mut body, message)?;
    let framed = rpc::encode_opaque(FrameKind::Forward, &body)?;
    // The message header holds the sender's disk id, followed by the receiver's disk id, where 0 means unspecified (see
    // `docs/formats.md`).
    let message = [&disk.to_be_bytes()[..], &[0; 8], &framed].concat();
    let response = peers
        .call(1, lane::FORWARD, Bytes::from(message), REQUEST_TIMEOUT)
        .await
        .or_else(|error| fail(format!("{error:?}")))?;
    let response = rpc::decode_opaque(&response, FrameKind::ForwardResponse)?;
    Ok(get_named(response)?)
}
