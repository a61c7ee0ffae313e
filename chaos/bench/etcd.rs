//! Runs a three-member etcd cluster on loopback with default settings and no TLS, and builds load clients for its JSON
//! gateway and gRPC API.

use crate::BenchError;
use crate::failover::{ATTEMPT_TIMEOUT, Probe};
use crate::load::{Client, ConnectionMode, LoadRequest, ServerEndpoint};
use crate::streams::{RequestEncoding, SharedConnection, encode_grpc};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cryptorun_lab::demo::layout::Lab;
use cryptorun_lab::ports::PortBlock;
use cryptorun_lab::protocol::Addresses;
use cryptorun_lab::supervisor::{ChildSettings, Supervisor};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::handshake;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// Number of keys that the clients cycle through, comparable to the leases of a large installation.
const KEYS: u64 = 10_000;
const ELECTION_WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A running etcd cluster and the address of its leader.
pub struct Etcd {
    pub pids: Vec<i32>,
    leader: SocketAddr,
    /// Process name and client address of each member.
    members: Vec<(String, SocketAddr)>,
}

/// Returns the installed etcd version, or `None` if etcd is not installed.
pub fn installed_version() -> Option<String> {
    let output = Command::new("etcd").arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.lines().next()?.strip_prefix("etcd Version: ").map(str::to_owned)
}

/// Offset of etcd's ports from the base port. The lab uses the first 64.
const PORT_OFFSET: u16 = 64;

impl Etcd {
    /// Starts three members under the lab's supervisor. Returns `None` if etcd is not installed.
    pub async fn start_in_lab(lab: &Lab, base_port: u16) -> Result<Option<Self>, BenchError> {
        if installed_version().is_none() {
            return Ok(None);
        }
        let mut ports = PortBlock::take(base_port + PORT_OFFSET, 8)
            .map_err(|e| BenchError::failed("ports for etcd", e))?;
        Self::start(&lab.supervisor, &lab.folder.join("etcd"), &mut ports).await.map(Some)
    }

    /// Starts three members under `supervisor` and waits until they have elected a leader.
    async fn start(
        supervisor: &Supervisor,
        folder: &Path,
        ports: &mut PortBlock,
    ) -> Result<Self, BenchError> {
        let mut next = || ports.next_address().map_err(|e| BenchError::failed("etcd", e));
        let mut members = Vec::new();
        for n in 1..=3 {
            members.push((format!("etcd-{n}"), next()?, next()?));
        }
        let cluster: Vec<String> =
            members.iter().map(|(name, _, peer)| format!("{name}=http://{peer}")).collect();
        let cluster = cluster.join(",");
        let by_address: Vec<(String, SocketAddr)> =
            members.iter().map(|(name, client, _)| (name.clone(), *client)).collect();
        for (name, client, peer) in members {
            let child = member_settings(&folder.join(&name), name, client, peer, &cluster);
            supervisor.start(child).await.map_err(|e| BenchError::failed("etcd", e))?;
        }
        let leader = wait_for_leader(&by_address).await?;
        let running = supervisor.status().into_iter().filter(|child| child.role == "etcd");
        Ok(Self {
            pids: running.filter_map(|child| child.pid).collect(),
            leader,
            members: by_address,
        })
    }

    /// Returns the leader's process name, and for each follower a probe that retries a put until it is acknowledged.
    pub fn leader_and_probes(&self) -> (String, Vec<Probe>) {
        let is_leader = |addr: &SocketAddr| *addr == self.leader;
        let leading = self.members.iter().find(|(_, addr)| is_leader(addr));
        let others = self.members.iter().filter(|(_, addr)| !is_leader(addr));
        let probes = others.map(|(_, addr)| Box::pin(put_until_done(*addr)) as Probe).collect();
        (leading.map(|(name, _)| name.clone()).unwrap_or_default(), probes)
    }

    /// Waits until all members respond again and have a leader.
    pub async fn wait_for_recovery(&mut self) -> Result<(), BenchError> {
        for (_, addr) in &self.members {
            let reachable = async {
                while post(*addr, "/v3/maintenance/status", "{}").await.is_err() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            tokio::time::timeout(ELECTION_WAIT_TIMEOUT, reachable)
                .await
                .map_err(|_| BenchError::bad_response("etcd", "a member does not come back"))?;
        }
        self.leader = wait_for_leader(&self.members).await?;
        Ok(())
    }

    /// Returns clients that cycle through the keys, putting `value` bytes under each.
    pub fn writers(&self, count: usize, value: usize) -> Vec<Client> {
        let value = STANDARD.encode(vec![b'v'; value]);
        self.clients(count, "/v3/kv/put", move |key| json!({"key": key, "value": value}))
    }

    /// Returns clients that cycle through the keys with linearizable reads.
    pub fn readers(&self, count: usize) -> Vec<Client> {
        self.clients(count, "/v3/kv/range", |key| json!({"key": key}))
    }

    fn clients(
        &self,
        count: usize,
        path: &'static str,
        body: impl Fn(String) -> Value + Clone + Send + 'static,
    ) -> Vec<Client> {
        (0..count as u64)
            .map(|client| {
                let body = body.clone();
                let ask = move |n: u64, _: &[u8]| LoadRequest {
                    method: Method::POST,
                    path: path.to_owned(),
                    body: body(key(client * 7919 + n)).to_string().into(),
                };
                let connection = ConnectionMode::Dedicated(ServerEndpoint::Plain(self.leader));
                Client { connection, setup_requests: Vec::new(), next_request: Box::new(ask) }
            })
            .collect()
    }

    /// Like [`Self::writers`], but over gRPC with `each` clients per connection.
    pub fn grpc_writers(&self, count: usize, value: usize, each: usize) -> Vec<Client> {
        let value = vec![b'v'; value];
        self.grpc_clients(count, each, "/etcdserverpb.KV/Put", move |key| {
            encode_grpc(&[key, &value])
        })
    }

    /// Like [`Self::readers`], but over gRPC with `each` clients per connection.
    pub fn grpc_readers(&self, count: usize, each: usize) -> Vec<Client> {
        self.grpc_clients(count, each, "/etcdserverpb.KV/Range", |key| encode_grpc(&[key]))
    }

    fn grpc_clients(
        &self,
        count: usize,
        each: usize,
        path: &'static str,
        body: impl Fn(&[u8]) -> Bytes + Clone + Send + 'static,
    ) -> Vec<Client> {
        let connection =
            || SharedConnection::new(ServerEndpoint::Plain(self.leader), RequestEncoding::Grpc);
        let shared: Vec<_> = (0..count.div_ceil(each)).map(|_| connection()).collect();
        (0..count)
            .map(|client| {
                let body = body.clone();
                let ask = move |n: u64, _: &[u8]| LoadRequest {
                    method: Method::POST,
                    path: path.to_owned(),
                    body: body(plain_key(client as u64 * 7919 + n).as_bytes()),
                };
                let way = ConnectionMode::Shared(Arc::clone(&shared[client / each]));
                Client { connection: way, setup_requests: Vec::new(), next_request: Box::new(ask) }
            })
            .collect()
    }
}

fn plain_key(n: u64) -> String {
    format!("key-{:06}", n % KEYS)
}

fn key(n: u64) -> String {
    STANDARD.encode(plain_key(n).as_bytes())
}

fn member_settings(
    data: &Path,
    name: String,
    client: SocketAddr,
    peer: SocketAddr,
    cluster: &str,
) -> ChildSettings {
    let pairs = [
        ("--name", name.clone()),
        ("--data-dir", data.display().to_string()),
        ("--listen-client-urls", format!("http://{client}")),
        ("--advertise-client-urls", format!("http://{client}")),
        ("--listen-peer-urls", format!("http://{peer}")),
        ("--initial-advertise-peer-urls", format!("http://{peer}")),
        ("--initial-cluster", cluster.to_owned()),
        ("--log-level", "warn".to_owned()),
    ];
    let args = pairs.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect();
    ChildSettings {
        name,
        role: "etcd".into(),
        region: None,
        program: PathBuf::from("etcd"),
        args,
        env: Vec::new(),
        addresses: Addresses::new(),
        restart: false,
        stop_order: 0,
        grace: Duration::from_secs(10),
    }
}

/// Waits for an election and returns the leader's client address.
async fn wait_for_leader(members: &[(String, SocketAddr)]) -> Result<SocketAddr, BenchError> {
    let search = async {
        loop {
            for (_, addr) in members {
                let response = post(*addr, "/v3/maintenance/status", "{}").await;
                let Ok(status) = response else { continue };
                let own = status.pointer("/header/member_id");
                if own.is_some() && own == status.get("leader") {
                    return *addr;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(ELECTION_WAIT_TIMEOUT, search)
        .await
        .map_err(|_| BenchError::bad_response("etcd", "no leader within 30 s"))
}

async fn put_until_done(addr: SocketAddr) {
    let put = json!({"key": key(1), "value": STANDARD.encode(b"v")}).to_string();
    loop {
        let put = post(addr, "/v3/kv/put", &put);
        if let Ok(Ok(done)) = tokio::time::timeout(ATTEMPT_TIMEOUT, put).await
            && done.get("header").is_some()
        {
            return;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

async fn post(
    addr: SocketAddr,
    path: &str,
    body: &str,
) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
    let tcp = TcpStream::connect(addr).await?;
    let (mut sender, connection) = handshake(TokioIo::new(tcp)).await?;
    tokio::spawn(connection);
    let request = Request::post(path)
        .header("host", "localhost")
        .body(Full::new(Bytes::copy_from_slice(body.as_bytes())))?;
    let body = sender.send_request(request).await?.into_body().collect().await?.to_bytes();
    Ok(serde_json::from_slice(&body)?)
}
