//! Runs the three cryptorun nodes under test in the demo's layout, and builds load clients with one worker certificate
//! each.
//!
//! The benchmarked write is the most frequent one in production: a session renewal that carries a worker's report. The
//! benchmarked read fetches one scope.

use crate::BenchError;
use crate::failover::{ATTEMPT_TIMEOUT, Probe};
use crate::load::{Client, ConnectionMode, LoadRequest, ServerEndpoint};
use crate::streams::{RequestEncoding, SharedConnection};
use bytes::Bytes;
use clap::Args;
use cryptorun_control::settings::read_cluster;
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::model::report::WorkerReport;
use cryptorun_core::model::session::{SessionKey, WorkerAddresses};
use cryptorun_core::model::slo::Level;
use cryptorun_core::wire::{
    ClusterStatus, InitRequest, OpenSessionRequest, RenewRequest, ScopeStatus, TransferRequest,
};
use cryptorun_lab::demo::{CLUSTER, DemoOptions, Lab, REGIONS, RegionLinks, Site};
use cryptorun_lab::protocol::KillSignal;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::https::{HttpsClient, Request, Response};
use cryptorun_platform::identity::{Class, SpiffeId};
use cryptorun_platform::pki::{Authority, Validity};
use cryptorun_platform::random::{OsRandom, Random};
use cryptorun_platform::tls::{ClientTls, Expect, Protocol, TlsFiles, TlsStore};
use futures_util::future::select_all;
use hyper::Method;
use serde::Serialize;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The region of the leader and the clients.
const HOME_REGION: &str = REGIONS[0];
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(24 * 3600);
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A rate limit high enough never to throttle a benchmark client.
const REQUESTS_PER_SECOND: u32 = 1_000_000;

/// An initialized three-node cluster whose leader is in [`HOME_REGION`].
pub struct BenchCluster {
    pub lab: Lab,
    pub pids: Vec<i32>,
    api: SocketAddr,
    id: ClusterId,
    /// One worker TLS identity per load client.
    workers: Vec<Arc<ClientTls>>,
}

/// The directory, binary and ports that a benchmark's lab uses.
#[derive(Clone, Debug, Args)]
pub struct BenchLabArgs {
    /// Working directory, on the disk to be measured; emptied first
    #[arg(long, default_value = "target/bench")]
    pub data: PathBuf,
    /// The cryptorun binary [default: the one next to this program]
    #[arg(long, default_value_os_t = default_program(), hide_default_value = true)]
    pub program: PathBuf,
    /// First port of the range to use
    #[arg(long, default_value_t = 19_400)]
    pub base_port: u16,
}

/// Returns the `cryptorun` binary next to this program, which is built with the same profile.
fn default_program() -> PathBuf {
    std::env::current_exe().unwrap_or_default().with_file_name("cryptorun")
}

impl BenchLabArgs {
    /// Returns lab options that use the subdirectory `name`.
    pub fn lab(&self, name: &str) -> DemoOptions {
        DemoOptions::lab(self.program.clone(), self.data.join(name), self.base_port)
    }
}

pub struct Settings {
    pub lab: DemoOptions,
    pub links: RegionLinks,
    pub clients: usize,
}

impl BenchCluster {
    /// Starts the nodes, initializes the cluster and moves leadership to [`HOME_REGION`].
    pub async fn start(settings: Settings) -> Result<Self, BenchError> {
        let wide = settings.links.0.iter().any(|rtt| !rtt.is_zero());
        let lab = Lab::prepare(&DemoOptions {
            fast: !wide,
            rtt: Some(settings.links),
            live: true, // No simulated venue is needed.
            requests_per_second: REQUESTS_PER_SECOND,
            ..settings.lab
        })
        .await?;
        // This changes only the session timers; Raft's timers are set per node. HTTP/2 writers repeat one renewal,
        // which does not extend the session, so the TTL must outlast the run.
        edit_cluster_config(&lab, |text| text.replacen("profile: local", "profile: wan", 1))?;
        let workers = issue_certificates(&lab, settings.clients)?;
        lab.start("node").await?;
        let api = lab
            .site(HOME_REGION)
            .map(|site| site.node_api)
            .ok_or_else(|| BenchError::Failed(format!("no node in {HOME_REGION}")))?;
        let ana = Admin::new(&lab)?;
        let prepared = async {
            ana.init_cluster(&lab).await?;
            ana.transfer_leadership_home().await
        };
        let id = tokio::time::timeout(READY_TIMEOUT, prepared)
            .await
            .map_err(|_| BenchError::bad_response("the nodes", "not ready within two minutes"))??;
        let pids = lab.supervisor.status().into_iter().filter_map(|child| child.pid).collect();
        Ok(Self { lab, pids, api, id, workers })
    }

    /// Returns clients that each open a new session and then keep renewing it.
    pub fn writers(&self, count: usize) -> Vec<Client> {
        self.clients(count, |name, cluster| {
            let (first, path) = open_session_request(&name);
            let ask = move |n: u64, previous_response: &[u8]| LoadRequest {
                method: Method::POST,
                path: path.clone() + &known_versions_query(previous_response),
                body: json(&renewal(cluster, n + 1)),
            };
            (vec![first], Box::new(ask))
        })
    }

    /// Returns the leader's process name, and for each follower a probe that retries a renewal until it is
    /// acknowledged.
    pub async fn leader_and_probes(&self) -> Result<(String, Vec<Probe>), BenchError> {
        let to_error = |e: &dyn std::fmt::Display| BenchError::bad_response("a session", e);
        let tls = self.workers.first().ok_or_else(|| to_error(&"there is no worker"))?;
        let client = HttpsClient::new(tls.store(), tls.expect().clone());
        let (open, path) = open_session_request(&worker_name(0));
        let open = Request::json(open.method, open.path, open.body);
        let opened = client.send(&self.api.to_string(), open, READY_TIMEOUT).await;
        let opened = opened.map_err(|e| to_error(&e))?;
        if !opened.status.is_success() {
            return Err(to_error(&String::from_utf8_lossy(&opened.body)));
        }
        let renew = Request::json(Method::POST, path, json(&renewal(self.id, 1)));
        let others = self.lab.sites.iter().filter(|site| site.name != HOME_REGION);
        let probes = others.map(|site| {
            let (client, renew, node) = (client.clone(), renew.clone(), site.node_api.to_string());
            Box::pin(async move {
                loop {
                    let response = client.send(&node, renew.clone(), ATTEMPT_TIMEOUT).await;
                    if response.is_ok_and(|response| response.status.is_success()) {
                        return;
                    }
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            }) as Probe
        });
        let leading = self.lab.site(HOME_REGION).map(Site::node_process_name).unwrap_or_default();
        Ok((leading, probes.collect()))
    }

    /// Moves leadership back to [`HOME_REGION`] and waits until the transfer is complete.
    pub async fn wait_for_recovery(&self) -> Result<(), BenchError> {
        let ana = Admin::new(&self.lab)?;
        let led = tokio::time::timeout(READY_TIMEOUT, ana.transfer_leadership_home()).await;
        led.map_err(|_| BenchError::bad_response("the nodes", "no leader at home"))?.map(drop)
    }

    /// Returns writers that share HTTP/2 connections, with `each` clients and one session per connection.
    ///
    /// A session's renewals are sequential, so concurrent clients can only repeat the same renewal. Each repeat is
    /// committed and applied like the original.
    pub fn stream_writers(&self, count: usize, each: usize) -> Vec<Client> {
        let mut clients = Vec::new();
        for (n, connection) in self.connections(count, each).into_iter().enumerate() {
            let cluster = self.id;
            let (open, path) = open_session_request(&worker_name(n));
            let renew = move |_: u64, previous_response: &[u8]| LoadRequest {
                method: Method::POST,
                path: path.clone() + &known_versions_query(previous_response),
                body: json(&renewal(cluster, 1)),
            };
            for client in 0..each.min(count - n * each) {
                // Only the first client opens the session. The others start after all clients are prepared.
                let setup_requests =
                    if client == 0 { vec![open.clone(), renew(0, &[])] } else { Vec::new() };
                clients.push(Client {
                    connection: connection.clone(),
                    setup_requests,
                    next_request: Box::new(renew.clone()),
                });
            }
        }
        clients
    }

    /// Returns clients that read one scope over shared HTTP/2 connections.
    pub fn stream_readers(
        &self,
        count: usize,
        each: usize,
        consistency: &'static str,
    ) -> Vec<Client> {
        let connections = self.connections(count, each);
        (0..count)
            .map(|n| Client {
                connection: connections[n / each].clone(),
                setup_requests: Vec::new(),
                next_request: Box::new(move |_, _| read_request(consistency)),
            })
            .collect()
    }

    /// Returns enough HTTP/2 connections for `count` clients, at `each` clients per connection.
    fn connections(&self, count: usize, each: usize) -> Vec<ConnectionMode> {
        let stores = self.workers.iter().take(count.div_ceil(each));
        stores
            .map(|tls| {
                let expect = tls.expect().clone();
                let tls = Arc::new(tls.store().client(expect, Protocol::Http2));
                ConnectionMode::Shared(SharedConnection::new(
                    ServerEndpoint::MutualTls(self.api, tls),
                    RequestEncoding::Json,
                ))
            })
            .collect()
    }

    /// Returns clients that read one scope.
    pub fn readers(&self, count: usize, consistency: &'static str) -> Vec<Client> {
        self.clients(count, |_, _| (Vec::new(), Box::new(move |_, _| read_request(consistency))))
    }

    fn clients(
        &self,
        count: usize,
        each: impl Fn(String, ClusterId) -> (Vec<LoadRequest>, crate::load::RequestFactory),
    ) -> Vec<Client> {
        let workers = self.workers.iter().take(count).enumerate();
        workers
            .map(|(n, tls)| {
                let (setup_requests, next_request) = each(worker_name(n), self.id);
                let connection =
                    ConnectionMode::Dedicated(ServerEndpoint::MutualTls(self.api, Arc::clone(tls)));
                Client { connection, setup_requests, next_request }
            })
            .collect()
    }
}

/// Returns the size of a renewal's body, so that etcd's writes can be the same size.
pub fn write_bytes() -> usize {
    json(&renewal(ClusterId::default(), 1)).len()
}

fn renewal(cluster: ClusterId, seq: u64) -> RenewRequest {
    let report = WorkerReport { queue_syncs: seq, ..WorkerReport::default() };
    RenewRequest { cluster, seq, report }
}

/// Starts three regions with workers and a venue, and waits until every sink is ready to take over.
///
/// # Errors
/// Fails if the lab cannot be started or does not become ready.
pub async fn start_full_lab(options: DemoOptions) -> Result<Lab, BenchError> {
    let options = DemoOptions { requests_per_second: REQUESTS_PER_SECOND, ..options };
    let lab = Lab::prepare(&options).await?;
    match start_prepared_lab(&lab).await {
        Ok(()) => Ok(lab),
        Err(error) => {
            lab.stop().await;
            Err(error)
        }
    }
}

/// Starts a prepared lab, and waits until the first region writes and the others have caught up.
pub async fn start_prepared_lab(lab: &Lab) -> Result<(), BenchError> {
    lab.start("venue").await?;
    lab.start("node").await?;
    let ana = Admin::new(lab)?;
    ana.init_cluster(lab).await?;
    ana.transfer_leadership_home().await?;
    lab.start("worker").await?;
    let ready = tokio::time::timeout(READY_TIMEOUT, ana.wait_until_caught_up());
    ready
        .await
        .map_err(|_| BenchError::bad_response("the workers", "not caught up within two minutes"))
}

/// Kills the leader's region and returns the time until another region holds the lease.
///
/// Uses the demo's WAN links, workers and venue, with profile `near`, mode `auto` and the minimum detection time.
pub async fn time_region_failover(options: DemoOptions) -> Result<Duration, BenchError> {
    let lab = Lab::prepare(&DemoOptions { fast: false, rtt: None, ..options }).await?;
    let took = kill_home_region(&lab).await;
    lab.stop().await;
    took
}

async fn kill_home_region(lab: &Lab) -> Result<Duration, BenchError> {
    edit_cluster_config(lab, |text| {
        let text = text.replacen("mode: approve", "mode: auto", 1);
        text.replace("detection: 60000ms", "detection: 5000ms")
    })?;
    start_prepared_lab(lab).await?;
    let ana = Admin::new(lab)?;
    let lost = SystemClock.boot();
    lab.supervisor
        .kill(HOME_REGION, KillSignal::Kill, true)
        .map_err(|e| BenchError::failed("losing a region", e))?;
    let moved = tokio::time::timeout(READY_TIMEOUT, ana.wait_for_failover());
    moved
        .await
        .map_err(|_| BenchError::bad_response("the controller", "no region took over the scope"))?;
    Ok(SystemClock.boot() - lost)
}

/// Edits the lab's `cluster.yaml`.
pub fn edit_cluster_config(
    lab: &Lab,
    change: impl FnOnce(String) -> String,
) -> Result<(), BenchError> {
    let file = lab.folder.join("cluster.yaml");
    let text = std::fs::read_to_string(&file);
    let written = text.and_then(|text| std::fs::write(&file, change(text)));
    written.map_err(|error| BenchError::failed("cluster.yaml", error))
}

/// Returns the request that opens a session, and the path for renewing that session.
fn open_session_request(worker: &str) -> (LoadRequest, String) {
    // Each round reuses the instance id, because a different instance would be rejected while the previous session is
    // live.
    let boot = SessionKey::boot_id(1, OsRandom.next_u64());
    let addresses = WorkerAddresses { api: "127.0.0.1:1".into(), data: "127.0.0.1:2".into() };
    let open = OpenSessionRequest { boot: format!("{boot:016x}"), addresses, scope: None };
    let path = "/v1/sessions".to_owned();
    let asked = LoadRequest { method: Method::POST, path, body: json(&open) };
    (asked, format!("/v1/sessions/{worker}.{boot:016x}/renew"))
}

/// Returns the query string in which a worker reports its known versions: the directives index from the previous
/// response, and a maximal user table version, since that table never changes here.
fn known_versions_query(previous_response: &[u8]) -> String {
    const FIELD: &[u8] = b"\"directed\":";
    let at = previous_response.windows(FIELD.len()).position(|part| part == FIELD);
    let rest = at.map(|at| &previous_response[at + FIELD.len()..]).unwrap_or_default();
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    match String::from_utf8_lossy(&rest[..digits]) {
        index if index.is_empty() => String::new(),
        index => format!("?directed={index}&people={}", u64::MAX),
    }
}

fn read_request(consistency: &str) -> LoadRequest {
    let path = format!("/v1/scopes/warm/global?consistency={consistency}");
    LoadRequest { method: Method::GET, path, body: Bytes::new() }
}

fn worker_name(n: usize) -> String {
    format!("bench-{n}")
}

/// Cannot fail: all values serialized here are structs with string keys.
fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

/// Issues a worker certificate for each client from the demo's CA.
fn issue_certificates(lab: &Lab, clients: usize) -> Result<Vec<Arc<ClientTls>>, BenchError> {
    let to_error = |e: &dyn std::fmt::Display| BenchError::failed("certificates", e);
    let pki = lab.folder.join("pki");
    let authority = Authority::load(&pki.join("authority")).map_err(|e| to_error(&e))?;
    (0..clients)
        .map(|n| {
            let name = worker_name(n);
            let id =
                SpiffeId::new(authority.trust_domain(), CLUSTER, Class::Worker, HOME_REGION, &name)
                    .map_err(|e| to_error(&e))?;
            let folder = pki.join(&name);
            let leaf = authority
                .issue(&id, Validity::from_now(CERTIFICATE_LIFETIME))
                .map_err(|e| to_error(&e))?;
            leaf.write(&authority, &folder).map_err(|e| to_error(&e))?;
            let store = TlsStore::load(TlsFiles::in_folder(&folder)).map_err(|e| to_error(&e))?;
            Ok(Arc::new(store.client(Expect::nodes(CLUSTER), Protocol::Http)))
        })
        .collect()
}

/// An admin client that initializes the cluster and transfers leadership.
struct Admin {
    client: HttpsClient,
    nodes: Vec<String>,
}

impl Admin {
    fn new(lab: &Lab) -> Result<Self, BenchError> {
        let store = TlsStore::load(TlsFiles::in_folder(&lab.identity_folder("ana")))
            .map_err(|e| BenchError::failed("ana's certificate", e))?;
        let client = HttpsClient::new(&store, Expect::nodes(CLUSTER));
        let nodes = lab.sites.iter().map(|site| site.node_api.to_string()).collect();
        Ok(Self { client, nodes })
    }

    async fn send(&self, node: &str, request: Request) -> Result<Response, String> {
        let path = request.path.clone();
        let response =
            self.client.send(node, request, READY_TIMEOUT).await.map_err(|e| e.to_string())?;
        match response.status.is_success() {
            true => Ok(response),
            false => Err(format!(
                "{path}: {} {}",
                response.status,
                String::from_utf8_lossy(&response.body)
            )),
        }
    }

    async fn init_cluster(&self, lab: &Lab) -> Result<(), BenchError> {
        let config = read_cluster(&lab.folder.join("cluster.yaml"))
            .map_err(|e| BenchError::failed("cluster.yaml", e))?;
        let request = InitRequest { expect: 3, config };
        loop {
            let init = Request::json(Method::POST, "/v1/cluster/init", json(&request));
            match self.send(&self.nodes[0], init).await {
                Ok(_) => return Ok(()),
                // The process has not opened its port yet.
                Err(error) if error.contains("not sent") => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Err(error) => {
                    return Err(BenchError::bad_response("cluster initialization", error));
                }
            }
        }
    }

    /// Returns the scope's status from the first node outside [`HOME_REGION`] whose request completes.
    async fn scope(&self) -> Option<ScopeStatus> {
        const SCOPE: &str = "/v1/scopes/warm/global";
        let ask = |node| {
            let asked = self.client.send(node, Request::get(SCOPE), STATUS_TIMEOUT);
            Box::pin(async move { serde_json::from_slice(&asked.await.ok()?.body).ok() })
        };
        let (first, _, _) = select_all(self.nodes[1..].iter().map(|node| ask(node))).await;
        first
    }

    /// Waits until [`HOME_REGION`] holds the lease and every region has a sink that could take over.
    async fn wait_until_caught_up(&self) {
        loop {
            if let Some(scope) = self.scope().await
                && scope.holder.as_ref().is_some_and(|holder| holder.0 == HOME_REGION)
                && scope.regions.values().all(|sink| sink.level == Level::Ok && sink.end.seq > 0)
                && scope.next.iter().all(|candidate| candidate.ready)
            {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a region other than [`HOME_REGION`] holds the lease.
    async fn wait_for_failover(&self) {
        loop {
            if let Some(scope) = self.scope().await
                && scope.holder.is_some_and(|holder| holder.0 != HOME_REGION)
            {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Transfers leadership to [`HOME_REGION`] and returns the cluster id.
    async fn transfer_leadership_home(&self) -> Result<ClusterId, BenchError> {
        loop {
            for node in &self.nodes {
                let asked = self.send(node, Request::get("/v1/cluster")).await;
                let Some(status) = asked.ok().and_then(|response| {
                    serde_json::from_slice::<ClusterStatus>(&response.body).ok()
                }) else {
                    continue;
                };
                match (status.at.leader, status.id) {
                    (Some(leader), Some(id)) if leader.0 == HOME_REGION => return Ok(id),
                    _ => {
                        let to = TransferRequest { to: HOME_REGION.into() };
                        let path = "/v1/cluster/transfer-leader";
                        // A node that is not the leader rejects the transfer; the loop then tries the next node.
                        drop(self.send(node, Request::json(Method::POST, path, json(&to))).await);
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
