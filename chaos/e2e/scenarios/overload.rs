//! Overloads a node with ten times one user's rate limit, oversized bodies, endless requests and idle connections.
//!
//! No lease may move, no request may get a 5xx, and a well-behaved client must be served as before. The load generator
//! shares CPU cores with the nodes, so the measured latencies include its own cost.

use crate::Arguments;
use crate::judge;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World, now, since, sleep_until_elapsed, warm_eu};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::CLUSTER;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::https::{HttpsClient, Request};
use cryptorun_platform::identity::Class;
use cryptorun_platform::tls::{ClientTls, Expect, Protocol, TlsFiles, TlsStore};
use hyper::Method;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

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

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let config =
        LabConfig { requests_per_second: Some(ALLOWED_PER_SECOND), ..LabConfig::default() };
    let duration = if arguments.quick { Millis::secs(10) } else { Millis::secs(30) };
    let act =
        async |world: &World, verdicts: &mut Verdicts| case_body(world, duration, verdicts).await;
    judge::run_case(&config, "overload", arguments, verdicts, act).await
}

async fn case_body(
    world: &World,
    duration: Millis,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let before = world.baseline().await?;
    let leader = before.status.at.leader.as_ref().map(ToString::to_string).unwrap_or_default();
    let endpoint = world.site(&leader)?.node_api.to_string();
    let good = UserClient::new(world, "eve", &endpoint)?;
    let bad = UserClient::new(world, "ben", &endpoint)?;
    // The flood exhausts ben's rate limit, which is checked before the body size, so large bodies need another user.
    let heavy = UserClient::new(world, "ana", &endpoint)?;

    let baseline = good.measure_reads_until(deadline_after(duration)).await?;
    let status_counts = RefCell::new(BTreeMap::new());
    let finished = Cell::new(false);
    let storm = async {
        let held = bad.open_idle_connections().await;
        let floods = (0..FLOOD_TASKS).map(|_| bad.flood(&status_counts, &finished));
        let endless = (0..ENDLESS_REQUESTS).map(|_| bad.send_endless_request(&finished));
        tokio::join!(
            futures_util::future::join_all(floods),
            futures_util::future::join_all(endless),
            heavy.send_oversized_bodies(&status_counts, &finished),
        );
        held.len()
    };
    let measured = async {
        let under_load = good.measure_reads_until(deadline_after(duration)).await;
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
    verdicts.check("excess requests and oversized bodies are rejected", refused, &text);
    let failed: u64 =
        status_counts.iter().filter(|(status, _)| **status >= 500).map(|(_, n)| n).sum();
    verdicts.check("no request gets a 5xx", failed == 0, format!("{failed} of {total}"));
    let (baseline, under_load) = (baseline.p99(), under_load.p99());
    let ratio = under_load.max(LATENCY_NOISE_FLOOR).as_secs_f64()
        / baseline.max(LATENCY_NOISE_FLOOR).as_secs_f64();
    let text = format!("{baseline:.1?} before, {under_load:.1?} under load, ratio {ratio:.2}");
    verdicts.check("a well-behaved client's p99 stays within 2x", ratio <= MAX_P99_SLOWDOWN, text);

    let status = world.status().await?;
    let expired = world.audit_entries_after(before.audit_seq).await?;
    let expired = expired.iter().filter(|entry| entry.action == "vacant").count();
    let same = [warm_scope(), warm_eu()].iter().all(|scope| {
        let now = cryptorun_lab::demo::stages::scope_of(&status, scope);
        now.is_some_and(|now| now.token == before.token(scope) && now.holder.is_some())
    });
    let text = format!("{expired} leases expired in {}", since(before.at));
    verdicts.check("no lease moves", same && expired == 0, text);
    Ok(())
}

fn deadline_after(duration: Millis) -> BootTime {
    now() + duration.to_duration()
}

#[derive(Default)]
struct Latencies(Vec<Duration>);

impl Latencies {
    fn p99(&self) -> Duration {
        let mut all = self.0.clone();
        all.sort_unstable();
        all.get(all.len() * 99 / 100).copied().unwrap_or_default()
    }
}

/// A user with a dedicated connection pool.
struct UserClient {
    client: HttpsClient,
    tls: Arc<ClientTls>,
    endpoint: String,
}

impl UserClient {
    fn new(world: &World, name: &str, endpoint: &str) -> Result<Self, ScenarioError> {
        let store = TlsStore::load(TlsFiles::in_folder(&world.lab.identity_folder(name)))?;
        let nodes = Expect::any_of(CLUSTER, &[Class::Node]);
        Ok(Self {
            client: HttpsClient::new(&store, nodes.clone()),
            tls: Arc::new(store.client(nodes, Protocol::Http)),
            endpoint: endpoint.to_owned(),
        })
    }

    /// Sends linearizable reads until `end`, within the rate limit. Returns their latencies.
    async fn measure_reads_until(&self, end: BootTime) -> Result<Latencies, ScenarioError> {
        let mut latencies = Latencies::default();
        while now() < end {
            let begun = now();
            let response = self
                .client
                .send(&self.endpoint, Request::get("/v1/status"), REQUEST_TIMEOUT)
                .await?;
            if response.status != 200 {
                let (status, body) = (response.status, String::from_utf8_lossy(&response.body));
                return Err(ScenarioError::new(format!(
                    "a well-behaved client got status {status}: {body}"
                )));
            }
            latencies.0.push(now() - begun);
            sleep_until_elapsed(begun, Millis(READ_INTERVAL.as_millis() as u64)).await;
        }
        Ok(latencies)
    }

    async fn send_and_count(&self, request: Request, status_counts: &RefCell<BTreeMap<u16, u64>>) {
        // The node may close an overloading connection without a response. The next request reconnects.
        if let Ok(response) = self.client.send(&self.endpoint, request, REQUEST_TIMEOUT).await {
            *status_counts.borrow_mut().entry(response.status.as_u16()).or_default() += 1;
        }
    }

    async fn flood(&self, status_counts: &RefCell<BTreeMap<u16, u64>>, finished: &Cell<bool>) {
        let body = br#"{"tier":"warm","to":"us-west-2"}"#;
        while !finished.get() {
            let begun = now();
            let request = Request::json(Method::POST, "/v1/promotions", body.as_slice());
            self.send_and_count(request, status_counts).await;
            tokio::time::sleep(FLOOD_INTERVAL.saturating_sub(now() - begun)).await;
        }
    }

    async fn send_oversized_bodies(
        &self,
        status_counts: &RefCell<BTreeMap<u16, u64>>,
        finished: &Cell<bool>,
    ) {
        let body = vec![b' '; OVERSIZED_BODY_BYTES];
        while !finished.get() {
            let request = Request::json(Method::POST, "/v1/promotions", body.clone());
            self.send_and_count(request, status_counts).await;
            tokio::time::sleep(OVERSIZED_BODY_INTERVAL).await;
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
            tokio::time::sleep(HEADER_BYTE_INTERVAL).await;
            open = stream.write_all(b"a").await.is_ok() && stream.flush().await.is_ok();
        }
    }
}
