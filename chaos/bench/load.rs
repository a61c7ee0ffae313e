//! Closed-loop load generator, used for both cryptorun and etcd. Clients use either their own HTTP/1.1 keep-alive
//! connection or a shared HTTP/2 connection.
//!
//! The generator has its own thread and runtime, so that it does not delay the lab's relays and supervisors. Each
//! client sends its next request after the complete response; any status other than 200 fails the run. The generator
//! shares its cores with the servers, so it uses the minimal HTTP client in `http1.rs`.

use crate::host::cpu_us;
use crate::http1::Http1Client;
use crate::http2::{Http2Client, SharedConnection};
use crate::{BenchError, ResultExt};
use bytes::Bytes;
use cryptorun_platform::clock::{BootTime, Clock, SystemClock};
use cryptorun_platform::tls::ClientTls;
use hyper::Method;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Unmeasured time at the start of a run, in which connections settle and caches fill.
const WARMUP: Duration = Duration::from_millis(700);

/// A server's address, with the TLS configuration if it requires mutual TLS.
#[derive(Clone)]
pub enum ServerEndpoint {
    Plain(SocketAddr),
    MutualTls(SocketAddr, Arc<ClientTls>),
}

/// Whether a client has its own HTTP/1.1 connection or shares an HTTP/2 connection.
#[derive(Clone)]
pub enum ConnectionMode {
    Dedicated(ServerEndpoint),
    Shared(Arc<SharedConnection>),
}

/// Builds a client's nth request from the body of the previous response.
pub type RequestFactory = Box<dyn FnMut(u64, &[u8]) -> LoadRequest + Send>;

#[derive(Clone)]
pub struct LoadRequest {
    pub method: Method,
    pub path: String,
    pub body: Bytes,
}

impl LoadRequest {
    pub fn post(path: impl Into<String>, body: Bytes) -> Self {
        Self { method: Method::POST, path: path.into(), body }
    }
}

/// A closed-loop client, with one request in flight at a time.
pub struct Client {
    pub connection: ConnectionMode,
    /// Requests that are sent once, in order, before the measured requests start.
    pub setup_requests: Vec<LoadRequest>,
    pub next_request: RequestFactory,
}

/// Latency, throughput and CPU use of one run.
#[derive(Clone, Copy, Debug)]
pub struct LoadResult {
    pub p50: Duration,
    pub p99: Duration,
    pub per_second: f64,
    /// Server CPU time per response.
    pub cpu_us: f64,
}

/// Runs the clients for `duration` and returns the results. `pids` are the server processes whose CPU time is measured.
///
/// # Errors
/// Fails if a connection cannot be established or a response's status is not 200.
pub async fn run(
    clients: Vec<Client>,
    duration: Duration,
    pids: Vec<i32>,
) -> Result<LoadResult, BenchError> {
    let (result_tx, result_rx) = tokio::sync::oneshot::channel();
    let work = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.context("the generator has no runtime");
        let measured = runtime.and_then(|it| it.block_on(measure(clients, duration, &pids)));
        drop(result_tx.send(measured));
    };
    let thread = std::thread::Builder::new().name("generator".into());
    thread.spawn(work).context("the generator has no thread")?;
    result_rx.await.context("the generator exited without a result")?
}

async fn measure(
    clients: Vec<Client>,
    duration: Duration,
    pids: &[i32],
) -> Result<LoadResult, BenchError> {
    // Prepare the clients concurrently. If they were prepared one by one over WAN links, the first session would expire
    // before the last one is opened.
    let preparing: JoinSet<_> = clients.into_iter().map(ClientLoop::prepare).collect();
    let ready = preparing.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let start = SystemClock.boot() + WARMUP;
    let end = start + duration;
    let loops: JoinSet<_> = ready.into_iter().map(|client| client.run(start, end)).collect();
    tokio::time::sleep(start - SystemClock.boot()).await;
    let before = cpu_us(pids);
    tokio::time::sleep(end - SystemClock.boot()).await;
    let spent = cpu_us(pids).saturating_sub(before);
    let mut took = loops.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
    took.sort_unstable();
    let at = |share: f64| {
        let place = (took.len() as f64 * share) as usize;
        took.get(place.min(took.len().saturating_sub(1))).copied().unwrap_or_default()
    };
    Ok(LoadResult {
        p50: at(0.5),
        p99: at(0.99),
        per_second: took.len() as f64 / duration.as_secs_f64(),
        cpu_us: spent as f64 / took.len().max(1) as f64,
    })
}

struct ClientLoop {
    link: Link,
    next_request: RequestFactory,
}

enum Link {
    Dedicated(Http1Client),
    Shared(Http2Client),
}

impl Link {
    async fn send(&mut self, request: LoadRequest) -> Result<(), BenchError> {
        let sent = match self {
            Self::Dedicated(client) => client.send(&request).await,
            Self::Shared(client) => client.send(request.clone()).await,
        };
        sent.response_context(request.path)
    }

    /// Returns the body of the last response.
    fn response_body(&self) -> &[u8] {
        match self {
            Self::Dedicated(wire) => wire.response_body(),
            Self::Shared(streams) => streams.response_body(),
        }
    }
}

impl ClientLoop {
    async fn prepare(client: Client) -> Result<Self, BenchError> {
        let mut link = match client.connection {
            ConnectionMode::Dedicated(endpoint) => {
                Link::Dedicated(Http1Client::connect(&endpoint).await?)
            }
            ConnectionMode::Shared(shared) => Link::Shared(shared.open().await?),
        };
        for first in client.setup_requests {
            link.send(first).await?;
        }
        Ok(Self { link, next_request: client.next_request })
    }

    /// Sends requests until `end` and returns the latencies of those sent at or after `start`.
    async fn run(mut self, start: BootTime, end: BootTime) -> Result<Vec<Duration>, BenchError> {
        let mut took = Vec::new();
        for n in 0.. {
            let asked = SystemClock.boot();
            if asked >= end {
                break;
            }
            let next = (self.next_request)(n, self.link.response_body());
            self.link.send(next).await?;
            if asked >= start {
                took.push(SystemClock.boot() - asked);
            }
        }
        Ok(took)
    }
}
