//! `cryptorun node`: starts, runs and shuts down one control plane node.

use crate::api::{Api, ApiDeps, PeerAddress};
use crate::caller::node_number;
use crate::drivers::Drivers;
use crate::health::{self, Health};
use crate::history::ReportHistory;
use crate::http::{self, Limiter};
use crate::log::ReplicatedLog;
use crate::peer_directory::{AddressBook, PeerRoutes};
use crate::peer_rpc::PeerHandler;
use crate::settings::NodeSettings;
use crate::watch::LeaseWatch;
use crate::{
    access_denials, clock_sync, controller, detector, expiries, metrics, notifier, recorder, upkeep,
};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Timing;
use cryptorun_platform::Platform;
use cryptorun_platform::boxed;
use cryptorun_platform::disk::DiskLock;
use cryptorun_platform::framed::{self, FramedPeers, serve_framed};
use cryptorun_platform::https::HttpsClient;
use cryptorun_platform::identity::Class;
use cryptorun_platform::listener::{
    ListenError, ListenerLimits, MtlsListener, PlainListener, serve_http,
};
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::shutdown::Shutdown;
use cryptorun_platform::systemd;
use cryptorun_platform::tls::{Expect, Protocol, TlsError, TlsFiles, TlsStore};
use cryptorun_raft::{Member, Node, SledStore};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The reason why a node failed to start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeStartError {
    /// The certificate, key or CA file is unusable.
    #[error("the node's certificate cannot be used")]
    Tls(#[from] TlsError),
    /// The certificate belongs to another identity than the one in the settings.
    #[error("{found} is not node {node} of {region}: the certificate and the settings disagree")]
    Identity { found: String, node: u64, region: RegionName },
    #[error("cannot use the data folder {}", path.display())]
    Data {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("the data folder {} is in use by another process", path.display())]
    InUse { path: PathBuf },
    #[error("cannot open the state store in {}", path.display())]
    Store {
        path: PathBuf,
        #[source]
        source: cryptorun_raft::state_store::StateStoreError,
    },
    #[error("cannot open the Raft log")]
    Raft(#[from] cryptorun_raft::RaftStartError),
    /// A listening port cannot be bound.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The HTTPS client for notification drivers cannot be created.
    #[error("cannot create a TLS client")]
    Client(#[source] io::Error),
    /// The disk failed while the node was running.
    #[error("stopped: {0}")]
    Disk(String),
}

/// Runs the node until shutdown is requested or the disk fails.
#[boxed]
pub async fn run(settings: NodeSettings, shutdown: Shutdown) -> Result<(), NodeStartError> {
    let platform = Platform::real(settings.data.clone());
    let tls = TlsStore::load(TlsFiles {
        cert: settings.tls.cert.clone(),
        key: settings.tls.key.clone(),
        ca: settings.tls.ca.clone(),
        crl: settings.tls.crl.clone(),
    })?;
    let id = tls.id();
    let own = node_number(&id.id) == Some(settings.node);
    if id.class != Class::Node || !own || id.region != settings.region.as_str() {
        return Err(NodeStartError::Identity {
            found: id.to_string(),
            node: settings.node,
            region: settings.region,
        });
    }
    let _lock = lock_data_dir(&platform, &settings.data)?;
    let limits = ListenerLimits::default();
    let nodes = Expect::nodes(&id.cluster);
    let anyone = tls.server(Expect::anyone(&id.cluster), Protocol::Http);
    let api_port = MtlsListener::bind(settings.listen.api, anyone, limits).await?;
    let peers_tls = tls.server(nodes.clone(), Protocol::Framed);
    let raft_port = MtlsListener::bind(settings.listen.raft, peers_tls, limits).await?;
    let health_port = PlainListener::bind(settings.listen.health, limits).await?;

    let metrics = Metrics::new();
    tls.export(&metrics);
    metrics.export_disk(settings.data.clone());
    let known = known(&settings, &id.id);
    let peers = FramedPeers::new(
        &tls,
        nodes,
        BTreeMap::new(), // The address book adds the peers.
        framed::FramedTiming::default(),
        platform.spawn.clone(),
        platform.random.clone(),
    );
    let relays = settings.peers.iter().filter(|p| p.relay).map(|p| p.region.clone()).collect();
    let book =
        AddressBook::new(peers.clone(), settings.node, PeerRoutes { file: known.clone(), relays });
    let node = open(&settings, &platform, &id.cluster, known, peers).await?;
    platform.spawn.spawn("peer directory", Box::pin(book.clone().follow(node.clone())));
    let log: Arc<dyn ReplicatedLog> = node.clone();
    let history = ReportHistory::open(platform.disk.clone(), settings.history_bytes_max)
        .map_err(|source| NodeStartError::Data { path: settings.data.join("history"), source })?;
    let notification_sender = Drivers::new(platform.clock.clone(), settings.programs.clone())
        .map_err(NodeStartError::Client)?;
    let api = Api::new(ApiDeps {
        log: log.clone(),
        platform: platform.clone(),
        region: settings.region.clone(),
        name: id.id.clone(),
        profile: settings.profile,
        peer_directory: book,
        tls: Some(tls.clone()),
        peers: settings
            .peers
            .iter()
            .map(|p| (p.node, PeerAddress { region: p.region.clone(), api: p.api.clone() }))
            .collect(),
        leases: LeaseWatch::default(),
        history: Arc::new(history),
        metrics: metrics.clone(),
        notification_sender: Arc::new(notification_sender),
    });
    let service = Service { api, log, node, metrics, platform, tls };
    service.serve(api_port, raft_port, health_port, &settings, shutdown).await
}

impl NodeStartError {
    /// Returns the process exit code, as documented in `docs/cli.md`.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Identity { .. } => 2,
            Self::Raft(error) => error.exit_code(),
            Self::Tls(_)
            | Self::Listen(_)
            | Self::Client(_)
            | Self::Data { .. }
            | Self::InUse { .. }
            | Self::Store { .. }
            | Self::Disk(_) => 8,
        }
    }
}

/// Creates the data folder and locks it against other processes.
fn lock_data_dir(platform: &Platform, path: &Path) -> Result<Box<dyn DiskLock>, NodeStartError> {
    let failed = |source| NodeStartError::Data { path: path.to_owned(), source };
    platform.disk.create_dir_all(Path::new("")).map_err(failed)?;
    platform.disk.lock(Path::new("lock")).map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => NodeStartError::InUse { path: path.to_owned() },
        _ => failed(source),
    })
}

/// Returns the nodes in `node.yaml`, including this one. They may connect before this node has a membership.
fn known(settings: &NodeSettings, own: &str) -> BTreeMap<u64, Member> {
    // A cluster's node certificates share one naming scheme: `1, 2, 3` or `n1, n2, n3`.
    let prefix = own.trim_end_matches(|c: char| c.is_ascii_digit());
    let mut known: BTreeMap<u64, Member> = settings
        .peers
        .iter()
        .map(|peer| {
            let member = Member {
                region: peer.region.clone(),
                name: format!("{prefix}{}", peer.node),
                raft: peer.raft.clone(),
                api: peer.api.clone(),
                disk: None,
            };
            (peer.node, member)
        })
        .collect();
    let me = Member {
        region: settings.region.clone(),
        name: own.to_owned(),
        raft: settings.listen.raft.to_string(),
        api: settings.listen.api.to_string(),
        disk: None,
    };
    known.insert(settings.node, me);
    known
}

async fn open(
    settings: &NodeSettings,
    platform: &Platform,
    cluster: &str,
    known: BTreeMap<u64, Member>,
    peers: Arc<FramedPeers>,
) -> Result<Arc<Node>, NodeStartError> {
    let data = |source| NodeStartError::Data { path: settings.data.clone(), source };
    platform.disk.create_dir_all(Path::new("")).map_err(data)?;
    let place = settings.data.join("machine");
    let store = SledStore::open(&place)
        .map_err(|source| NodeStartError::Store { path: place.clone(), source })?;
    let raft = cryptorun_raft::RaftSettings::new(
        settings.node,
        cluster,
        PathBuf::from("raft"),
        Timing::of(settings.profile),
        known,
    );
    Ok(Arc::new(Node::start(raft, platform.clone(), peers, Arc::new(store)).await?))
}

/// The components of a running node.
struct Service {
    api: Api,
    log: Arc<dyn ReplicatedLog>,
    node: Arc<Node>,
    metrics: Metrics,
    platform: Platform,
    tls: Arc<TlsStore>,
}

impl Service {
    async fn serve(
        self,
        api_port: MtlsListener,
        raft_port: MtlsListener,
        health_port: PlainListener,
        settings: &NodeSettings,
        shutdown: Shutdown,
    ) -> Result<(), NodeStartError> {
        let stop = CancellationToken::new();
        let spawn = self.platform.spawn.clone();
        self.log.set_forward_handler(Arc::new(PeerHandler(self.api.clone())));
        metrics::export(&self.api, &self.metrics);
        self.api.deps().leases.follow(self.log.clone(), &*spawn);
        let health = Health { api: self.api.clone(), metrics: self.metrics.clone() };
        let plain = health::routes(health.clone());
        let limiter = Limiter::new(settings.requests_per_second);
        let dispatcher = http::dispatcher(self.api.clone(), health, limiter, stop.clone());

        let logins = self.tls.refusals().logins();
        let peers = serve_framed(raft_port, self.node.service(), stop.clone());
        let set_clock = settings.set_clock.clone();
        let workers = HttpsClient::new(&self.tls, Expect::workers(&self.tls.id().cluster));
        let tasks = [
            spawn.spawn("expiries", Box::pin(expiries::poll(self.api.clone(), workers))),
            spawn.spawn("peers", Box::pin(peers)),
            spawn.spawn("health", Box::pin(serve_http(health_port, plain, stop.clone()))),
            spawn.spawn("credentials", Box::pin(self.tls.clone().watch(stop.clone()))),
            spawn.spawn("detector", Box::pin(detector::detect(self.api.clone()))),
            spawn.spawn("upkeep", Box::pin(upkeep::run(self.api.clone()))),
            spawn.spawn("access denials", Box::pin(access_denials::run(self.api.clone()))),
            spawn.spawn("clock sync", Box::pin(clock_sync::run(self.api.clone(), set_clock))),
            spawn.spawn("notifier", Box::pin(notifier::run(self.api.clone()))),
            spawn.spawn("logins", Box::pin(access_denials::watch_logins(self.api.clone(), logins))),
            spawn.spawn(
                "controller",
                Box::pin(controller::control(self.log.clone(), self.platform.clone())),
            ),
            spawn.spawn(
                "recorder",
                Box::pin(recorder::record(
                    self.log.clone(),
                    self.platform.clone(),
                    self.api.deps().history.clone(),
                )),
            ),
        ];
        let answers = CancellationToken::new();
        let serving =
            spawn.spawn("api", Box::pin(serve_http(api_port, dispatcher, answers.clone())));
        tracing::info!(node = settings.node, region = %settings.region, "node runs");
        systemd::ready();

        let failure = tokio::select! {
            () = shutdown.draining() => None,
            failure = self.node.failed() => Some(failure),
        };
        if let Some(failure) = failure {
            // The node cannot work without its log. Exit, so that the supervisor restarts it.
            return Err(NodeStartError::Disk(failure));
        }
        tracing::info!("transferring leadership");
        tokio::select! {
            () = self.node.shutdown() => {}
            () = shutdown.stopping_now() => {}
        }
        answers.cancel();
        stop.cancel();
        tokio::select! {
            _ = serving.join() => {}
            () = shutdown.stopping_now() => {}
        }
        tasks.iter().for_each(|task| task.abort());
        tracing::info!("node stopped");
        Ok(())
    }
}
