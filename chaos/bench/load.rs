//! Closed-loop load generator, used for both cryptorun and etcd. Clients use either their own HTTP/1.1 keep-alive
//! connection or a shared HTTP/2 connection.
//!
//! The generator has its own thread and runtime, so that it does not delay the lab's relays and supervisors. Each
//! client sends its next request after the complete response; any status other than 200 fails the run. The generator
//! shares its cores with the servers, so it uses the minimal HTTP client in `wire.rs`.

use crate::BenchError;
use crate::machine::cpu_us;
use crate::streams::{Shared, Streams};
use crate::wire::Wire;
use bytes::Bytes;
use cryptorun_platform::clock::{BootTime, Clock, SystemClock};
use cryptorun_platform::tls::ClientTls;
use hyper::Method;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Unmeasured time at the start of a run, in which connections settle and caches fill.
const WARM: Duration = Duration::from_millis(700);

/// A server's address, with the TLS configuration if it requires mutual TLS.
#[derive(Clone)]
pub enum Reach {
    Plain(SocketAddr),
    Mutual(SocketAddr, Arc<ClientTls>),
}

/// Whether a client has its own HTTP/1.1 connection or shares an HTTP/2 connection.
#[derive(Clone)]
pub enum Way {
    Own(Reach),
    Shared(Arc<Shared>),
}

/// Builds a client's nth request from the body of the previous response.
pub type Ask = Box<dyn FnMut(u64, &[u8]) -> Asked + Send>;

#[derive(Clone)]
pub struct Asked {
    pub method: Method,
    pub path: String,
    pub body: Bytes,
}

/// A closed-loop client, with one request in flight at a time.
pub struct Client {
    pub way: Way,
    /// Sent once, in order, before the loop starts.
    pub first: Vec<Asked>,
    pub ask: Ask,
}

/// Latency, throughput and CPU use of one run.
#[derive(Clone, Copy, Debug)]
pub struct Measured {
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
    lasting: Duration,
    pids: Vec<i32>,
) -> Result<Measured, BenchError> {
    let (tell, told) = tokio::sync::oneshot::channel();
    let work = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let measured = match runtime {
            Ok(runtime) => runtime.block_on(measure(clients, lasting, &pids)),
            Err(error) => Err(BenchError::cannot("the generator has no runtime", error)),
        };
        drop(tell.send(measured));
    };
    std::thread::Builder::new()
        .name("generator".into())
        .spawn(work)
        .map_err(|error| BenchError::cannot("the generator has no thread", error))?;
    told.await.map_err(|_| BenchError::Cannot("the generator exited without a result".into()))?
}

async fn measure(
    clients: Vec<Client>,
    lasting: Duration,
    pids: &[i32],
) -> Result<Measured, BenchError> {
    // Prepare concurrently: over WAN links, the first session would expire before the last one is opened.
    let mut preparing = JoinSet::new();
    for client in clients {
        preparing.spawn(Loop::prepare(client));
    }
    let mut ready = Vec::with_capacity(preparing.len());
    while let Some(prepared) = preparing.join_next().await {
        ready.push(prepared.map_err(|error| BenchError::cannot("a client task failed", error))??);
    }
    let start = SystemClock.boot() + WARM;
    let end = start + lasting;
    let mut loops = JoinSet::new();
    for one in ready {
        loops.spawn(one.go(start, end));
    }
    tokio::time::sleep(start - SystemClock.boot()).await;
    let before = cpu_us(pids);
    tokio::time::sleep(end - SystemClock.boot()).await;
    let spent = cpu_us(pids).saturating_sub(before);
    let mut took = Vec::new();
    while let Some(ended) = loops.join_next().await {
        let one = ended.map_err(|error| BenchError::cannot("a client task failed", error))?;
        took.append(&mut one?);
    }
    took.sort_unstable();
    let at = |share: f64| {
        let place = (took.len() as f64 * share) as usize;
        took.get(place.min(took.len().saturating_sub(1))).copied().unwrap_or_default()
    };
    Ok(Measured {
        p50: at(0.5),
        p99: at(0.99),
        per_second: took.len() as f64 / lasting.as_secs_f64(),
        cpu_us: spent as f64 / took.len().max(1) as f64,
    })
}

struct Loop {
    link: Link,
    ask: Ask,
}

enum Link {
    Own(Wire),
    Shared(Streams),
}

impl Link {
    async fn ask(&mut self, asked: Asked) -> Result<(), BenchError> {
        match self {
            Self::Own(wire) => wire.ask(asked).await,
            Self::Shared(streams) => streams.ask(asked).await,
        }
    }

    /// Returns the body of the last response.
    fn answer(&self) -> &[u8] {
        match self {
            Self::Own(wire) => wire.answer(),
            Self::Shared(streams) => streams.answer(),
        }
    }
}

impl Loop {
    async fn prepare(client: Client) -> Result<Self, BenchError> {
        let mut link = match client.way {
            Way::Own(reach) => Link::Own(Wire::connect(&reach).await?),
            Way::Shared(shared) => Link::Shared(shared.open().await?),
        };
        for first in client.first {
            link.ask(first).await?;
        }
        Ok(Self { link, ask: client.ask })
    }

    /// Sends requests until `end` and returns the latencies of those sent at or after `start`.
    async fn go(mut self, start: BootTime, end: BootTime) -> Result<Vec<Duration>, BenchError> {
        let mut took = Vec::new();
        for n in 0.. {
            let asked = SystemClock.boot();
            if asked >= end {
                break;
            }
            let next = (self.ask)(n, self.link.answer());
            self.link.ask(next).await?;
            if asked >= start {
                took.push(SystemClock.boot() - asked);
            }
        }
        Ok(took)
    }
}
