//! Test fixture: a cluster on one node, with users, workers and a manual clock.

use super::solo_log::SoloLog;
use crate::caller::Caller;
use crate::drivers::{DeliveryError, NotificationSender, redacted_destination};
use crate::history::ReportHistory;
use crate::http::{Limiter, dispatcher};
use crate::log::{Proposal, ReplicatedLog};
use crate::peer_server::NodeRequestHandler;
use crate::problem::ApiResult;
use crate::service::{KnownVersions, PeerAddress, Service, ServiceDeps};
use crate::settings::read_cluster_text;
use crate::watch::LeaseWatch;
use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::{Request, Response};
use cryptorun_core::model::command::{Command, Initialize};
use cryptorun_core::model::config::{ClusterConfig, ClusterId};
use cryptorun_core::model::notify::{Driver, EscalationLevel, Notify, Way};
use cryptorun_core::model::report::{RegionRecord, RegionReport};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::types::time::{LogTime, Millis, Profile, WallTime};
use cryptorun_core::wire::{InitRequest, NoticeSent, RenewAnswer, RenewRequest, SimulationRequest};
use cryptorun_platform::Platform;
use cryptorun_platform::clock::ManualClock;
use cryptorun_platform::disk::{Disk, SimDisk};
use cryptorun_platform::identity::SpiffeId;
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::net::Peer;
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::spawn::TokioSpawn;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

pub(crate) const EAST: &str = "us-east-1";
pub(crate) const WEST: &str = "us-west-2";

pub(crate) fn driver(way: Way) -> Driver {
    Driver { way, bearer_file: None, may_refuse: false }
}

/// Returns the record of a healthy region that last reported at time `at`.
pub(crate) fn region_record(name: &str, at: u64) -> RegionRecord {
    RegionRecord {
        name: name.into(),
        link: Default::default(),
        report: RegionReport { wall: WallTime(at), ..RegionReport::default() },
        reported_at: Some(LogTime(at)),
        clock_wrong_at: None,
        troubles: Default::default(),
        space: Default::default(),
        pending_node_change: None,
    }
}

/// Returns a request to simulate a move of `warm/global` away from us-east-1.
pub(crate) fn simulation(to: &str, start: WallTime, end: WallTime) -> SimulationRequest {
    let (group, from, to) = ("global".into(), EAST.into(), to.into());
    SimulationRequest { tier: Tier::Warm, group, from, to, start, end, policy: None }
}

pub(crate) fn config() -> ClusterConfig {
    let text = include_str!("../../../config/cluster.yaml");
    let mut config = read_cluster_text("cluster.yaml", text, None).unwrap();
    config.name = "test".to_owned();
    config.market = Default::default();
    let driver =
        |name: &str| (name.into(), driver(Way::Command { argv: vec![format!("/bin/{name}")] }));
    let level = |after, name: &str| EscalationLevel { after, ring: vec![name.into()] };
    config.notify = Notify {
        drivers: ["pager", "phone"].map(driver).into(),
        ladder: vec![level(Millis::ZERO, "pager"), level(Millis::mins(5), "phone")],
    };
    config
}

pub(crate) struct World {
    pub service: Service,
    pub log: Arc<SoloLog>,
    pub clock: Arc<ManualClock>,
    pub router: Router,
    pub metrics: Metrics,
    pub stop: CancellationToken,
    pub notification_sender: Arc<FakeSender>,
    /// The configuration that the cluster is initialized with.
    pub config: ClusterConfig,
}

/// A fake notification sender that records every notice, and fails while `failing` is set.
#[derive(Default)]
pub(crate) struct FakeSender {
    pub sent: Mutex<Vec<(String, NoticeSent)>>,
    pub failing: Mutex<Option<String>>,
    /// The active and the resolved alerts of each call to `remind`.
    pub reminders: Mutex<Vec<(Vec<String>, Vec<String>)>>,
}

#[async_trait::async_trait]
impl NotificationSender for FakeSender {
    async fn send(&self, driver: &Driver, notice: &NoticeSent) -> Result<(), DeliveryError> {
        self.sent.lock().unwrap().push((redacted_destination(&driver.way), notice.clone()));
        self.failing.lock().unwrap().clone().map_or(Ok(()), |why| Err(why.into()))
    }

    async fn remind(
        &self,
        _: &Driver,
        active: &[NoticeSent],
        resolved: &[NoticeSent],
    ) -> Result<(), DeliveryError> {
        let named = |notices: &[NoticeSent]| {
            notices.iter().map(|notice| format!("{} {}", notice.subject, notice.event)).collect()
        };
        self.reminders.lock().unwrap().push((named(active), named(resolved)));
        Ok(())
    }
}

impl World {
    /// Creates an uninitialized node 1 in us-east-1.
    pub fn empty() -> Self {
        Self::empty_on(Arc::new(SimDisk::new()))
    }

    /// Like [`Self::empty`], but stores the history on `disk`.
    pub fn empty_on(disk: Arc<dyn Disk>) -> Self {
        Self::node_on_disk(
            disk,
            1,
            EAST,
            Arc::new(ManualClock::new(WallTime(1_735_689_600_000))),
            10_000,
        )
    }

    pub fn node(node: u64, region: &str, clock: Arc<ManualClock>, per_second: u32) -> Self {
        Self::node_on_disk(Arc::new(SimDisk::new()), node, region, clock, per_second)
    }

    pub fn node_on_disk(
        disk: Arc<dyn Disk>,
        node: u64,
        region: &str,
        clock: Arc<ManualClock>,
        per_second: u32,
    ) -> Self {
        let log = SoloLog::new(node, clock.clone());
        let platform = Platform {
            clock: clock.clone(),
            random: Arc::new(SeededRandom::new(node)),
            spawn: Arc::new(TokioSpawn),
            disk,
        };
        let peers = [(1, EAST), (2, WEST), (3, "eu-west-1")]
            .into_iter()
            .filter(|(id, _)| *id != node)
            .map(|(id, at)| {
                (id, PeerAddress { region: at.into(), api: format!("api-{id}.example:7400") })
            })
            .collect::<BTreeMap<_, _>>();
        let metrics = Metrics::new();
        let history = Arc::new(ReportHistory::open(platform.disk.clone(), u64::MAX).unwrap());
        let notification_sender = Arc::new(FakeSender::default());
        let service = Service::new(ServiceDeps {
            log: log.clone(),
            platform: platform.clone(),
            region: region.into(),
            name: format!("n{node}"),
            peer_directory: Arc::new(()),
            tls: None,
            profile: Profile::Wan,
            peers,
            leases: LeaseWatch::default(),
            history,
            metrics: metrics.clone(),
            notification_sender: notification_sender.clone(),
        });
        log.set_forward_handler(Arc::new(NodeRequestHandler(service.clone())));
        let stop = CancellationToken::new();
        let router = dispatcher(service.clone(), Limiter::new(per_second), stop.clone()).router;
        Self { service, log, clock, router, metrics, stop, notification_sender, config: config() }
    }

    /// Creates node 1 of a three-node cluster, initialized by eve. The other nodes do not run.
    pub async fn initialized() -> Self {
        let world = Self::empty();
        world.initialize().await;
        world
    }

    pub async fn initialize(&self) {
        self.log.initialize(BTreeMap::new()).await.unwrap();
        let config = self.config.clone();
        self.propose_as_eve(Command::Initialize(Initialize {
            id: ClusterId(7),
            config,
            key: None,
        }))
        .await;
        self.service.deps().leases.follow(self.log.clone(), &TokioSpawn);
    }

    async fn propose_as_eve(&self, command: Command) {
        let actor = person("eve").actor;
        self.log.propose(Proposal::new(actor, command)).await.unwrap().answer.unwrap();
    }

    pub fn init_request() -> InitRequest {
        InitRequest { expect: 3, config: config(), signing_key: None }
    }

    /// Sends an HTTP request with the caller's identity.
    pub async fn send(&self, who: &Caller, method: &str, path: &str, body: &str) -> Response<Body> {
        self.stream(who, method, path, Body::from(body.to_owned())).await
    }

    /// Like [`Self::send`], but with a streaming body.
    pub async fn stream(
        &self,
        who: &Caller,
        method: &str,
        path: &str,
        body: Body,
    ) -> Response<Body> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", "application/json")
            .body(body)
            .unwrap();
        let addr = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
        let peer = Peer {
            serial: who.certificate.clone(),
            ..Peer::named(addr, SpiffeId::clone(&who.spiffe))
        };
        request.extensions_mut().insert(ConnectInfo(peer));
        self.router.clone().oneshot(request).await.unwrap()
    }

    /// Sends a `GET` request as `user`, and parses the response.
    pub async fn get<T: DeserializeOwned>(&self, user: &str, path: &str) -> T {
        self.json(&person(user), "GET", path, "").await.1
    }

    /// Sends a `POST` request as `user`, and returns the status and the parsed response.
    pub async fn post<T: DeserializeOwned>(&self, user: &str, path: &str, body: &str) -> (u16, T) {
        self.json(&person(user), "POST", path, body).await
    }

    /// Renews a session as a worker that has no directives or user table yet.
    pub async fn renew(
        &self,
        who: &Caller,
        session: &SessionKey,
        request: RenewRequest,
    ) -> ApiResult<RenewAnswer> {
        self.service.renew(who, session.clone(), request, KnownVersions::default()).await
    }

    /// Returns the driver and the notice of every delivery so far.
    pub fn sent_notices(&self) -> Vec<(String, NoticeSent)> {
        self.notification_sender.sent.lock().unwrap().clone()
    }

    pub async fn json<T: DeserializeOwned>(
        &self,
        who: &Caller,
        method: &str,
        path: &str,
        body: &str,
    ) -> (u16, T) {
        let response = self.send(who, method, path, body).await;
        let status = response.status().as_u16();
        let bytes = axum::body::to_bytes(response.into_body(), 4 << 20).await.unwrap();
        match serde_json::from_slice(&bytes) {
            Ok(value) => (status, value),
            Err(error) => panic!("{status} {error}: {}", String::from_utf8_lossy(&bytes)),
        }
    }
}

pub(crate) fn caller(class: &str, region: &str, id: &str) -> Caller {
    let spiffe = format!("spiffe://test.example/cryptorun/test/{class}/{region}/{id}");
    let spiffe: SpiffeId = spiffe.parse().unwrap();
    Caller::new(spiffe.into(), Some("0a".into())).unwrap()
}

pub(crate) fn person(id: &str) -> Caller {
    caller("person", EAST, id)
}

pub(crate) fn worker(region: &str) -> Caller {
    caller("worker", region, &format!("w-{region}"))
}
