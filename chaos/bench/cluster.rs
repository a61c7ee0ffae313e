//! Runs the three cryptorun nodes under test in the demo's layout, and builds load clients with one worker certificate
//! each.
//!
//! The benchmarked write is the most frequent one in production: a session renewal that carries a worker's report. The
//! benchmarked read fetches one scope.

use crate::failover::{ATTEMPT_TIMEOUT, Probe};
use crate::http2::{CLIENTS_PER_CONNECTION, RequestEncoding, SharedConnection};
use crate::load::{Client, ConnectionMode, LoadRequest, ServerEndpoint};
use crate::{BenchError, BoxError, ResultExt};
use bytes::Bytes;
use clap::Args;
use cryptorun_control::settings::read_cluster;
use cryptorun_core::model::config::{CLUSTER_VERSION, ClusterId};
use cryptorun_core::model::report::WorkerReport;
use cryptorun_core::model::session::{SessionKey, WorkerAddresses};
use cryptorun_core::model::slo::Level;
use cryptorun_core::wire::{
    ClusterStatus, InitRequest, OpenSessionRequest, RenewRequest, ScopeStatus, TransferRequest,
};
use cryptorun_lab::demo::layout::PORT_COUNT;
use cryptorun_lab::demo::{BASE_PORT, CLUSTER, DemoOptions, Lab, REGIONS, RegionLinks};
use cryptorun_lab::ports::reserve_free_block;
use cryptorun_lab::protocol::KillSignal;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::https::{HttpError, HttpsClient, HttpsRequest, Response};
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::pki::{Authority, Validity};
use cryptorun_platform::random::{OsRandom, Random};
use cryptorun_platform::tls::{ClientTls, Expect, Protocol, TlsFiles, TlsStore};
use futures_util::future::select_all;
use hyper::Method;
use serde::Serialize;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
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
    leader_api: SocketAddr,
    id: ClusterId,
    /// One worker TLS identity per load client.
    worker_identities: Vec<Arc<ClientTls>>,
}

/// The directory, binary and ports of the local test cluster (the lab) that a benchmark runs.
#[derive(Clone, Debug, Args)]
pub struct BenchLabArgs {
    /// Working directory, on the disk to be measured; emptied first
    #[arg(long, default_value = "target/bench")]
    pub data: PathBuf,
    /// The cryptorun binary [default: the one next to this program]
    #[arg(long, default_value_os_t = default_program(), hide_default_value = true)]
    pub program: PathBuf,
    /// First port of the range to use [default: a free range]
    #[arg(long)]
    pub base_port: Option<u16>,
}

/// A block of free ports that stays reserved for this process's labs, or `None` if there is none.
static FREE_PORTS: LazyLock<Option<(u16, TcpListener)>> =
    LazyLock::new(|| reserve_free_block(PORT_COUNT).ok());

/// Returns the `cryptorun` binary next to this program, which is built with the same profile.
fn default_program() -> PathBuf {
    std::env::current_exe().unwrap_or_default().with_file_name("cryptorun")
}

impl BenchLabArgs {
    /// Returns lab options that use the subdirectory `name`.
    pub fn lab_options(&self, name: &str) -> DemoOptions {
        // If no port range is free, use the default ports. The lab then fails to start, with an error that names the
        // process that occupies a port.
        let base_port =
            self.base_port.or_else(|| Some(FREE_PORTS.as_ref()?.0)).unwrap_or(BASE_PORT);
        DemoOptions::lab(self.program.clone(), self.data.join(name), base_port)
    }
}

impl BenchCluster {
    /// Starts the nodes, initializes the cluster and moves leadership to [`HOME_REGION`].
    pub async fn start(
        options: DemoOptions,
        rtt_ms: [u64; 3],
        clients: usize,
    ) -> Result<Self, BenchError> {
        let lab = Lab::prepare(&DemoOptions {
            fast: rtt_ms == [0; 3],
            rtt: Some(RegionLinks(rtt_ms.map(Duration::from_millis))),
            use_live_venue: true, // Live mode skips the simulated venue, which this benchmark does not need.
            requests_per_second: REQUESTS_PER_SECOND,
            ..options
        })
        .await?;
        // The `wan` profile lengthens only the session timers; Raft's timers are set per node. The session TTL must
        // outlast the run, because HTTP/2 writers repeat the same renewal, which does not extend the session.
        edit_cluster_config(&lab, |text| text.replacen("profile: local", "profile: wan", 1))?;
        let worker_identities = issue_certificates(&lab, clients).context("certificates")?;
        lab.start("node").await?;
        let leader_api = lab.sites[0].node_api;
        let ana = AdminClient::new(&lab)?;
        let prepared = async {
            ana.init_cluster(&lab).await?;
            ana.transfer_leadership_home().await
        };
        let id = tokio::time::timeout(READY_TIMEOUT, prepared)
            .await
            .map_err(|_| BenchError::bad_response("the nodes", "not ready within two minutes"))??;
        let pids = pids_of(&lab, "node");
        Ok(Self { lab, pids, leader_api, id, worker_identities })
    }

    /// Returns clients that each open a new session and then keep renewing it.
    pub fn writers(&self, count: usize) -> Vec<Client> {
        let client = |(n, connection)| {
            let ((open, path), cluster) = (open_session_request(&worker_name(n)), self.id);
            let renew =
                move |n: u64, previous: &[u8]| renewal_request(&path, cluster, n + 1, previous);
            Client { connection, setup_requests: vec![open], next_request: Box::new(renew) }
        };
        self.dedicated_connections(count).enumerate().map(client).collect()
    }

    /// Returns the leader's process name, and for each follower a probe that retries a renewal until it is
    /// acknowledged.
    pub async fn leader_and_probes(&self) -> Result<(String, Vec<Probe>), BenchError> {
        let tls = self
            .worker_identities
            .first()
            .ok_or("there is no worker")
            .response_context("a session")?;
        let client = HttpsClient::new(tls.store(), tls.expect().clone());
        let (open, path) = open_session_request(&worker_name(0));
        let open = HttpsRequest::json(open.method, open.path, open.body);
        let opened = client.send(&self.leader_api.to_string(), open, READY_TIMEOUT).await;
        ensure_success(opened.response_context("a session")?).response_context("a session")?;
        let renew = HttpsRequest::json(Method::POST, path, json(&renewal(self.id, 1)));
        let others = self.lab.sites.iter().filter(|site| site.name != HOME_REGION);
        let probes = others.map(|site| {
            let (client, renew, node) = (client.clone(), renew.clone(), site.node_api.to_string());
            Box::pin(async move {
                let is_done = |response: Response| response.status.is_success();
                while !client.send(&node, renew.clone(), ATTEMPT_TIMEOUT).await.is_ok_and(is_done) {
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            }) as Probe
        });
        Ok((self.lab.sites[0].node_process_name(), probes.collect()))
    }

    /// Moves leadership back to [`HOME_REGION`] and waits until the transfer is complete.
    pub async fn wait_for_recovery(&self) -> Result<(), BenchError> {
        let ana = AdminClient::new(&self.lab)?;
        let led = tokio::time::timeout(READY_TIMEOUT, ana.transfer_leadership_home()).await;
        led.map_err(|_| BenchError::bad_response("the nodes", "no leader at home"))?.map(drop)
    }

    /// Returns writers that share HTTP/2 connections, with one session per connection.
    ///
    /// A session's renewals are sequential, so concurrent clients can only repeat the same renewal. Each repeat is
    /// committed and applied like the original.
    pub fn http2_writers(&self, count: usize) -> Vec<Client> {
        let mut clients = Vec::new();
        for (n, connection) in self.shared_connections(count).enumerate() {
            let ((open, path), cluster) = (open_session_request(&worker_name(n)), self.id);
            let renew = move |_: u64, previous: &[u8]| renewal_request(&path, cluster, 1, previous);
            // Only the first client of a connection opens the session. That is enough, because the load starts only
            // after every client has sent its setup requests.
            let mut setup_requests = vec![open, renew(0, &[])];
            clients.extend((0..CLIENTS_PER_CONNECTION).map(|_| Client {
                connection: connection.clone(),
                setup_requests: std::mem::take(&mut setup_requests),
                next_request: Box::new(renew.clone()),
            }));
        }
        clients.truncate(count);
        clients
    }

    /// Returns clients that read one scope by quorum over shared HTTP/2 connections.
    pub fn http2_readers(&self, count: usize) -> Vec<Client> {
        let share = |connection| std::iter::repeat_n(connection, CLIENTS_PER_CONNECTION);
        let connections = self.shared_connections(count).flat_map(share).take(count);
        connections.map(|connection| scope_reader_client(connection, "linearizable")).collect()
    }

    /// Returns clients that read one scope.
    pub fn readers(&self, count: usize, consistency: &'static str) -> Vec<Client> {
        self.dedicated_connections(count).map(|it| scope_reader_client(it, consistency)).collect()
    }

    /// Returns enough HTTP/2 connections for `count` clients.
    fn shared_connections(&self, count: usize) -> impl Iterator<Item = ConnectionMode> {
        self.worker_identities.iter().take(count.div_ceil(CLIENTS_PER_CONNECTION)).map(|tls| {
            let tls = Arc::new(tls.store().client(tls.expect().clone(), Protocol::Http2));
            let endpoint = ServerEndpoint::MutualTls(self.leader_api, tls);
            ConnectionMode::Shared(SharedConnection::new(endpoint, RequestEncoding::Json))
        })
    }

    fn dedicated_connections(&self, count: usize) -> impl Iterator<Item = ConnectionMode> {
        let endpoint = |tls| ServerEndpoint::MutualTls(self.leader_api, Arc::clone(tls));
        self.worker_identities.iter().take(count).map(endpoint).map(ConnectionMode::Dedicated)
    }
}

/// Returns the process ids of the lab's running processes with this role.
pub fn pids_of(lab: &Lab, role: &str) -> Vec<i32> {
    let children = lab.supervisor.status().into_iter();
    children.filter(|child| child.role == role).filter_map(|child| child.pid).collect()
}

/// Returns the size of a renewal's body, so that etcd's writes can be the same size.
pub fn renewal_body_len() -> usize {
    json(&renewal(ClusterId::default(), 1)).len()
}

fn renewal_request(path: &str, cluster: ClusterId, seq: u64, previous: &[u8]) -> LoadRequest {
    let path = path.to_owned() + &known_versions_query(previous);
    LoadRequest::post(path, json(&renewal(cluster, seq)))
}

fn renewal(cluster: ClusterId, seq: u64) -> RenewRequest {
    let report = WorkerReport { queue_syncs: seq, ..WorkerReport::default() };
    RenewRequest { cluster, seq, report }
}

/// Starts three regions with workers and a venue, and waits until every sink is ready to take over.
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

/// Starts a prepared lab, and waits until the first region is writing and the other regions have caught up with it.
pub async fn start_prepared_lab(lab: &Lab) -> Result<(), BenchError> {
    lab.start("venue").await?;
    lab.start("node").await?;
    let ana = AdminClient::new(lab)?;
    ana.init_cluster(lab).await?;
    ana.transfer_leadership_home().await?;
    lab.start("worker").await?;
    let ready = tokio::time::timeout(READY_TIMEOUT, ana.wait_until_caught_up()).await;
    ready.map_err(|_| BenchError::bad_response("the workers", "not caught up within two minutes"))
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
    let ana = AdminClient::new(lab)?;
    let lost = SystemClock.boot();
    lab.supervisor.kill(HOME_REGION, KillSignal::Kill, true).context("losing a region")?;
    let moved = tokio::time::timeout(READY_TIMEOUT, ana.wait_for_failover()).await;
    moved.map_err(|_| "no region took over the scope").response_context("the controller")?;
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
    written.context("cluster.yaml")
}

/// Returns the request that opens a session, and the path for renewing that session.
fn open_session_request(worker: &str) -> (LoadRequest, String) {
    // Each round reuses the instance id, because a different instance would be rejected while the previous session is
    // live.
    let boot = SessionKey::boot_id(1, OsRandom.next_u64());
    let addresses = WorkerAddresses { api: "127.0.0.1:1".into(), data: "127.0.0.1:2".into() };
    let open = OpenSessionRequest {
        cluster_version: Some(CLUSTER_VERSION),
        boot: format!("{boot:016x}"),
        addresses,
        scope: None,
    };
    let request = LoadRequest::post("/v1/sessions", json(&open));
    (request, format!("/v1/sessions/{worker}.{boot:016x}/renew"))
}

/// Returns the query string with which a worker tells the node what it has already received: the log index of its
/// directives, taken from the previous response, and the version of the user table. The user table never changes here,
/// so the highest possible version is sent.
fn known_versions_query(previous_response: &[u8]) -> String {
    const DIRECTIVES_INDEX_FIELD: &[u8] = b"\"directed\":";
    let at = previous_response
        .windows(DIRECTIVES_INDEX_FIELD.len())
        .position(|part| part == DIRECTIVES_INDEX_FIELD);
    let rest =
        at.map(|at| &previous_response[at + DIRECTIVES_INDEX_FIELD.len()..]).unwrap_or_default();
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    match String::from_utf8_lossy(&rest[..digits]) {
        index if index.is_empty() => String::new(),
        index => format!("?directed={index}&people={}", u64::MAX),
    }
}

fn scope_reader_client(connection: ConnectionMode, consistency: &str) -> Client {
    let path = format!("/v1/scopes/warm/global?consistency={consistency}");
    let request = LoadRequest { method: Method::GET, path, body: Bytes::new() };
    let next_request = Box::new(move |_, _: &[u8]| request.clone());
    Client { connection, setup_requests: Vec::new(), next_request }
}

/// Fails with the status and body of a response that is not a success.
fn ensure_success(response: Response) -> Result<(), BoxError> {
    match response.status.is_success() {
        true => Ok(()),
        false => {
            Err(format!("{} {}", response.status, String::from_utf8_lossy(&response.body)).into())
        }
    }
}

fn worker_name(n: usize) -> String {
    format!("bench-{n}")
}

/// Serializes `value` as JSON. This cannot fail, because all values serialized here are structs with string keys.
fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

/// Issues a worker certificate for each client from the demo's CA.
fn issue_certificates(lab: &Lab, clients: usize) -> Result<Vec<Arc<ClientTls>>, BoxError> {
    let pki = lab.folder.join("pki");
    let authority = Authority::load(&pki.join("authority"))?;
    let issue = |name: String| {
        let id = SpiffeId::new(
            authority.trust_domain(),
            CLUSTER,
            IdentityClass::Worker,
            HOME_REGION,
            &name,
        )?;
        let leaf = authority.issue(&id, Validity::from_now(CERTIFICATE_LIFETIME))?;
        leaf.write(&authority, &pki.join(&name))?;
        let store = TlsStore::load(TlsFiles::in_folder(&pki.join(&name)))?;
        Ok(Arc::new(store.client(Expect::nodes(CLUSTER), Protocol::Http)))
    };
    (0..clients).map(worker_name).map(issue).collect()
}

/// An admin client that initializes the cluster and transfers leadership.
struct AdminClient {
    client: HttpsClient,
    nodes: Vec<String>,
}

impl AdminClient {
    fn new(lab: &Lab) -> Result<Self, BenchError> {
        let store = TlsStore::load(TlsFiles::in_folder(&lab.identity_folder("ana")))
            .context("ana's certificate")?;
        let client = HttpsClient::new(&store, Expect::nodes(CLUSTER));
        let nodes = lab.sites.iter().map(|site| site.node_api.to_string()).collect();
        Ok(Self { client, nodes })
    }

    async fn init_cluster(&self, lab: &Lab) -> Result<(), BenchError> {
        let config = read_cluster(&lab.folder.join("cluster.yaml")).context("cluster.yaml")?;
        let request = InitRequest { expect: 3, config, signing_key: None };
        loop {
            let init = HttpsRequest::json(Method::POST, "/v1/cluster/init", json(&request));
            match self.client.send(&self.nodes[0], init, READY_TIMEOUT).await {
                // The node has not opened its port yet, so retry.
                Err(HttpError::NotSent { .. }) => tokio::time::sleep(POLL_INTERVAL).await,
                sent => {
                    let checked = sent.map_err(BoxError::from).and_then(ensure_success);
                    return checked.response_context("cluster initialization");
                }
            }
        }
    }

    /// Returns the scope's status from the first node outside [`HOME_REGION`] whose request completes.
    async fn scope_status(&self) -> Option<ScopeStatus> {
        const SCOPE: &str = "/v1/scopes/warm/global";
        let ask = |node| {
            let asked = self.client.send(node, HttpsRequest::get(SCOPE), STATUS_TIMEOUT);
            Box::pin(async move { serde_json::from_slice(&asked.await.ok()?.body).ok() })
        };
        let (first, _, _) = select_all(self.nodes[1..].iter().map(|node| ask(node))).await;
        first
    }

    /// Waits until [`HOME_REGION`] holds the lease and every region has a sink that could take over.
    async fn wait_until_caught_up(&self) {
        loop {
            if let Some(scope) = self.scope_status().await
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
            if let Some(scope) = self.scope_status().await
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
                let sent =
                    self.client.send(node, HttpsRequest::get("/v1/cluster"), READY_TIMEOUT).await;
                let Ok(response) = sent else { continue };
                let Ok(status) = serde_json::from_slice::<ClusterStatus>(&response.body) else {
                    continue;
                };
                if let (Some(leader), Some(id)) = (status.at.leader, status.id)
                    && leader.0 == HOME_REGION
                {
                    return Ok(id);
                }
                let to = json(&TransferRequest { to: HOME_REGION.into() });
                let transfer = HttpsRequest::json(Method::POST, "/v1/cluster/transfer-leader", to);
                // A node that is not the leader rejects the transfer; the loop then tries the next node.
                drop(self.client.send(node, transfer, READY_TIMEOUT).await);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
