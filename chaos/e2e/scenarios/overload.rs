//! Overloads a node with ten times one user's rate limit, oversized bodies, endless requests and idle connections.
//!
//! No lease may move, no request may get a 5xx, and a well-behaved client must be served as before. The load generator
//! shares CPU cores with the nodes, so the measured latencies include its own cost.

use crate::Arguments;
use crate::judge::run_case;
use crate::verdict::check;
use crate::world::{LabConfig, World, warm_eu_scope};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::CLUSTER;
use cryptorun_lab::demo::stages::{scope_of, warm_scope};
use cryptorun_lab::probe::{Result, ensure, now, since, sleep_until_elapsed};
use cryptorun_platform::https::{HttpsClient, HttpsRequest};
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::tls::{ClientTls, Expect, Protocol, TlsFiles, TlsStore};
use futures_util::future::join_all;
use hyper::Method;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::sleep;

/// A node's default rate limit per identity. The flood sends ten times as many requests.
const ALLOWED_PER_SECOND: u32 = 200;
const FLOOD_TASKS: u64 = 20;
const FLOOD_INTERVAL: Duration = Duration::from_millis(1000 * FLOOD_TASKS / (10 * 200));
const IDLE_CONNECTIONS: usize = 200;
const ENDLESS_REQUESTS: usize = 50;
const HEADER_BYTE_INTERVAL: Duration = Duration::from_secs(1);
/// Twice the server's limit for a request body.
const OVERSIZED_BODY_BYTES: usize = 2 << 20;
const OVERSIZED_BODY_INTERVAL: Duration = Duration::from_millis(250);
const READ_INTERVAL: Duration = Duration::from_millis(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The factor by which a well-behaved client's p99 latency may grow under overload.
const MAX_P99_SLOWDOWN: f64 = 2.0;
/// Latencies are rounded up to this value, because below it their ratio mostly measures timer noise.
const LATENCY_NOISE_FLOOR: Duration = Duration::from_millis(10);

pub async fn run(arguments: &Arguments) -> Result {
    let config = LabConfig {
        adjust_options: Some(|options| options.requests_per_second = ALLOWED_PER_SECOND),
        ..LabConfig::default()
    };
    let duration = if arguments.quick { Millis::secs(10) } else { Millis::secs(30) };
    let act = async |world: &World| run_in_lab(world, duration).await;
    run_case(&config, "overload", arguments, act).await
}

async fn run_in_lab(world: &World, duration: Millis) -> Result {
    let before = world.baseline().await?;
    let endpoint = world.leader().await?.node_api.to_string();
    let good = UserClient::new(world, "eve", &endpoint)?;
    let bad = UserClient::new(world, "ben", &endpoint)?;
    // Send the large bodies as another user. The flood exhausts the rate limit of the user ben, and that limit is
    // checked before the body size.
    let heavy = UserClient::new(world, "ana", &endpoint)?;

    let baseline = good.measure_p99(duration).await?;
    let status_counts = RefCell::new(BTreeMap::new());
    let finished = Cell::new(false);
    let storm = async {
        let held = bad.open_idle_connections().await;
        let floods = (0..FLOOD_TASKS).map(|_| bad.flood(&status_counts, &finished));
        let endless = (0..ENDLESS_REQUESTS).map(|_| bad.send_endless_request(&finished));
        tokio::join!(
            join_all(floods),
            join_all(endless),
            heavy.send_oversized_bodies(&status_counts, &finished),
        );
        held.len()
    };
    let measured = async {
        let under_load = good.measure_p99(duration).await;
        finished.set(true);
        under_load
    };
    let (held, under_load) = tokio::join!(storm, measured);
    let under_load = under_load?;

    let status_counts = status_counts.into_inner();
    let counted = |status: u16| status_counts.get(&status).copied().unwrap_or(0);
    let total: u64 = status_counts.values().sum();
    let text = format!(
        "{total} requests: {status_counts:?}; {held} idle connections, {ENDLESS_REQUESTS} endless requests"
    );
    let refused = counted(429) > counted(200) && counted(413) > 0;
    check("excess requests and oversized bodies are rejected", refused, &text);
    let failed: u64 =
        status_counts.iter().filter(|(status, _)| **status >= 500).map(|(_, n)| n).sum();
    check("no request gets a 5xx", failed == 0, format!("{failed} of {total}"));

    let ratio = under_load.max(LATENCY_NOISE_FLOOR).as_secs_f64()
        / baseline.max(LATENCY_NOISE_FLOOR).as_secs_f64();
    let text = format!("{baseline:.1?} before, {under_load:.1?} under load, ratio {ratio:.2}");
    check("a well-behaved client's p99 stays within 2x", ratio <= MAX_P99_SLOWDOWN, text);

    let status = world.status().await?;
    let expired = world.leases_ended_since(&before).await?;
    let same = [warm_scope(), warm_eu_scope()].iter().all(|scope| {
        let now = scope_of(&status, scope);
        now.is_some_and(|now| now.token == before.token(scope) && now.holder.is_some())
    });
    let text = format!("{expired} leases expired in {}", since(before.at));
    check("no lease moves", same && expired == 0, text);
    Ok(())
}

/// A user with a dedicated connection pool.
struct UserClient {
    client: HttpsClient,
    tls: Arc<ClientTls>,
    endpoint: String,
}

impl UserClient {
    fn new(world: &World, name: &str, endpoint: &str) -> Result<Self> {
        let store = TlsStore::load(TlsFiles::in_folder(&world.lab.identity_folder(name)))?;
        let nodes = Expect::any_of(CLUSTER, &[IdentityClass::Node]);
        Ok(Self {
            client: HttpsClient::new(&store, nodes.clone()),
            tls: Arc::new(store.client(nodes, Protocol::Http)),
            endpoint: endpoint.to_owned(),
        })
    }

    /// Sends linearizable reads for `span`, within the rate limit. Returns their p99 latency.
    async fn measure_p99(&self, span: Millis) -> Result<Duration> {
        let (end, mut latencies) = (now() + span.to_duration(), Vec::new());
        while now() < end {
            let begun = now();
            let request = HttpsRequest::get("/v1/status");
            let response = self.client.send(&self.endpoint, request, REQUEST_TIMEOUT).await?;
            let (status, body) = (response.status, String::from_utf8_lossy(&response.body));
            ensure(
                status == 200,
                format_args!("a well-behaved client got status {status}: {body}"),
            )?;
            latencies.push(now() - begun);
            sleep_until_elapsed(begun, Millis(READ_INTERVAL.as_millis() as u64)).await;
        }
        latencies.sort_unstable();
        Ok(latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default())
    }

    async fn send_and_count(
        &self,
        request: HttpsRequest,
        status_counts: &RefCell<BTreeMap<u16, u64>>,
    ) {
        // The node may close an overloading connection without a response. The next request reconnects.
        if let Ok(response) = self.client.send(&self.endpoint, request, REQUEST_TIMEOUT).await {
            *status_counts.borrow_mut().entry(response.status.as_u16()).or_default() += 1;
        }
    }

    async fn flood(&self, status_counts: &RefCell<BTreeMap<u16, u64>>, finished: &Cell<bool>) {
        let body = br#"{"tier":"warm","to":"us-west-2"}"#;
        while !finished.get() {
            let begun = now();
            let request = HttpsRequest::json(Method::POST, "/v1/promotions", body.as_slice());
            self.send_and_count(request, status_counts).await;
            sleep(FLOOD_INTERVAL.saturating_sub(now() - begun)).await;
        }
    }

    async fn send_oversized_bodies(
        &self,
        status_counts: &RefCell<BTreeMap<u16, u64>>,
        finished: &Cell<bool>,
    ) {
        let body = vec![b' '; OVERSIZED_BODY_BYTES];
        while !finished.get() {
            let request = HttpsRequest::json(Method::POST, "/v1/promotions", body.clone());
            self.send_and_count(request, status_counts).await;
            sleep(OVERSIZED_BODY_INTERVAL).await;
        }
    }

    async fn open_idle_connections(&self) -> Vec<TcpStream> {
        let mut held = Vec::new();
        for _ in 0..IDLE_CONNECTIONS {
            held.extend(TcpStream::connect(&self.endpoint).await);
        }
        held
    }

    /// Sends a request whose headers never end.
    async fn send_endless_request(&self, finished: &Cell<bool>) {
        let Ok(mut stream) = self.tls.dial(&self.endpoint, REQUEST_TIMEOUT).await else { return };
        let begun = stream.write_all(b"GET /v1/status HTTP/1.1\r\nhost: x\r\nx-slow: ").await;
        let mut open = begun.is_ok() && stream.flush().await.is_ok();
        while open && !finished.get() {
            sleep(HEADER_BYTE_INTERVAL).await;
            open = stream.write_all(b"a").await.is_ok() && stream.flush().await.is_ok();
        }
    }
}
