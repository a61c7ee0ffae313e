//! Runs a three-member etcd cluster on loopback with default settings and no TLS, and builds load clients for its JSON
//! gateway and gRPC API.

use crate::cluster::{pids_of, renewal_body_len};
use crate::failover::{ATTEMPT_TIMEOUT, Probe};
use crate::http2::{CLIENTS_PER_CONNECTION, RequestEncoding, SharedConnection, encode_grpc};
use crate::load::{Client, ConnectionMode, LoadRequest, ServerEndpoint};
use crate::{BenchError, ResultExt};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cryptorun_lab::demo::layout::{Lab, PORT_COUNT};
use cryptorun_lab::http;
use cryptorun_lab::ports::{PortBlock, reserve_free_block};
use cryptorun_lab::supervisor::ChildSettings;
use serde_json::{Value, json};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Number of keys that the clients cycle through. It is comparable to the number of leases in a large installation.
const KEYS: u64 = 10_000;
const ELECTION_WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// A running etcd cluster and the address of its leader.
pub struct Etcd {
    pub pids: Vec<i32>,
    leader: SocketAddr,
    /// Process name and client address of each member.
    members: Vec<(String, SocketAddr)>,
    /// Reserves the cluster's port range, so that no other test cluster takes the ports of a member while it is down.
    _reservation: TcpListener,
}

/// Returns the installed etcd version, or `None` if etcd is not installed.
pub fn installed_version() -> Option<String> {
    let output = Command::new("etcd").arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.lines().next()?.strip_prefix("etcd Version: ").map(str::to_owned)
}

impl Etcd {
    /// Starts three members under the lab's supervisor, and waits until they have elected a leader. Returns `None` if
    /// etcd is not installed.
    pub async fn start_in_lab(lab: &Lab) -> Result<Option<Self>, BenchError> {
        if installed_version().is_none() {
            return Ok(None);
        }
        let (base_port, _reservation) = reserve_free_block(PORT_COUNT).context("ports for etcd")?;
        let mut ports = PortBlock::check_free(base_port, 6).context("ports for etcd")?;
        let mut next = || ports.next_address().context("etcd");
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
            let child =
                member_settings(&lab.folder.join("etcd").join(&name), name, client, peer, &cluster);
            lab.supervisor.start(child).await.context("etcd")?;
        }
        let leader = wait_for_leader(&by_address).await?;
        Ok(Some(Self { pids: pids_of(lab, "etcd"), leader, members: by_address, _reservation }))
    }

    /// Returns the leader's process name, and for each follower a probe that retries a put until it is acknowledged.
    pub fn leader_and_probes(&self) -> (String, Vec<Probe>) {
        let is_leader = |addr: &SocketAddr| *addr == self.leader;
        let leading = self.members.iter().find(|(_, addr)| is_leader(addr));
        let others = self.members.iter().filter(|(_, addr)| !is_leader(addr));
        let probes =
            others.map(|(_, addr)| Box::pin(put_until_acknowledged(*addr)) as Probe).collect();
        (leading.map(|(name, _)| name.clone()).unwrap_or_default(), probes)
    }

    /// Waits until all members respond again and have a leader.
    pub async fn wait_for_recovery(&mut self) -> Result<(), BenchError> {
        for (_, addr) in &self.members {
            let reachable = async {
                while status(*addr).await.is_none() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            let reached = tokio::time::timeout(ELECTION_WAIT_TIMEOUT, reachable).await;
            reached.map_err(|_| BenchError::bad_response("etcd", "a member does not come back"))?;
        }
        self.leader = wait_for_leader(&self.members).await?;
        Ok(())
    }

    /// Returns clients that cycle through the keys, and put a value as large as a cryptorun renewal request under each
    /// key.
    pub fn writers(&self, count: usize) -> Vec<Client> {
        let value = STANDARD.encode(vec![b'v'; renewal_body_len()]);
        let body = move |n| json!({"key": base64_key(n), "value": value}).to_string().into();
        clients(self.dedicated_connections(count), "/v3/kv/put", body)
    }

    /// Returns clients that cycle through the keys with linearizable reads.
    pub fn readers(&self, count: usize) -> Vec<Client> {
        let body = |n| json!({"key": base64_key(n)}).to_string().into();
        clients(self.dedicated_connections(count), "/v3/kv/range", body)
    }

    /// Like [`Self::writers`], but over shared gRPC connections.
    pub fn grpc_writers(&self, count: usize) -> Vec<Client> {
        let value = vec![b'v'; renewal_body_len()];
        let body = move |n| encode_grpc(&[plain_key(n).as_bytes(), &value]);
        clients(self.grpc_connections(count), "/etcdserverpb.KV/Put", body)
    }

    /// Like [`Self::readers`], but over shared gRPC connections.
    pub fn grpc_readers(&self, count: usize) -> Vec<Client> {
        let body = |n| encode_grpc(&[plain_key(n).as_bytes()]);
        clients(self.grpc_connections(count), "/etcdserverpb.KV/Range", body)
    }

    fn dedicated_connections(&self, count: usize) -> Vec<ConnectionMode> {
        vec![ConnectionMode::Dedicated(ServerEndpoint::Plain(self.leader)); count]
    }

    fn grpc_connections(&self, count: usize) -> Vec<ConnectionMode> {
        let open =
            || SharedConnection::new(ServerEndpoint::Plain(self.leader), RequestEncoding::Grpc);
        let share = |it| std::iter::repeat_n(ConnectionMode::Shared(it), CLIENTS_PER_CONNECTION);
        std::iter::repeat_with(open).flat_map(share).take(count).collect()
    }
}

/// Returns a client for each of `connections`. `body` builds a request's body from a key's number.
fn clients(
    connections: Vec<ConnectionMode>,
    path: &'static str,
    body: impl Fn(u64) -> Bytes + Clone + Send + 'static,
) -> Vec<Client> {
    let client = |(number, connection): (u64, _)| {
        let body = body.clone();
        let next = move |n: u64, _: &[u8]| LoadRequest::post(path, body(number * 7919 + n));
        Client { connection, setup_requests: Vec::new(), next_request: Box::new(next) }
    };
    (0..).zip(connections).map(client).collect()
}

fn plain_key(n: u64) -> String {
    format!("key-{:06}", n % KEYS)
}

fn base64_key(n: u64) -> String {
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
    ChildSettings { restart: false, ..ChildSettings::new(&name, "etcd", "etcd", args) }
}

/// Waits for an election and returns the leader's client address.
async fn wait_for_leader(members: &[(String, SocketAddr)]) -> Result<SocketAddr, BenchError> {
    let search = async {
        loop {
            for (_, addr) in members {
                let Some(status) = status(*addr).await else { continue };
                let own = status.pointer("/header/member_id");
                if own.is_some() && own == status.get("leader") {
                    return *addr;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let found = tokio::time::timeout(ELECTION_WAIT_TIMEOUT, search).await;
    found.map_err(|_| BenchError::bad_response("etcd", "no leader within 30 s"))
}

async fn put_until_acknowledged(addr: SocketAddr) {
    let put = json!({"key": base64_key(1), "value": STANDARD.encode(b"v")});
    let is_done = |response: Value| response.get("header").is_some();
    while !http::post(addr, "/v3/kv/put", &put, ATTEMPT_TIMEOUT).await.is_ok_and(is_done) {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

async fn status(addr: SocketAddr) -> Option<Value> {
    http::post(addr, "/v3/maintenance/status", &json!({}), STATUS_TIMEOUT).await.ok()
}
