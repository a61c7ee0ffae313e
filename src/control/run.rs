//! `cryptorun node`: starts, runs and shuts down one control plane node.

use crate::caller::node_number;
use crate::drivers::Drivers;
use crate::history::{ReportHistory, recorder};
use crate::http::{self, Limiter, health};
use crate::peer_directory::{AddressBook, PeerRoutes};
use crate::peer_server::NodeRequestHandler;
use crate::service::{PeerAddress, Service, ServiceDeps, access_denials, certificates, expiries};
use crate::settings::{NodeSettings, PeerSettings};
use crate::watch::LeaseWatch;
use crate::{clock_sync, controller, detector, metrics, notifier, revocations, upkeep};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Timing;
use cryptorun_platform::disk::{DiskLock, private};
use cryptorun_platform::framed::{self, CalledBack, FramedPeers, serve_framed};
use cryptorun_platform::https::HttpsClient;
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::listener::{
    ListenError, ListenerLimits, MtlsListener, PlainListener, serve_http,
};
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::shutdown::Shutdown;
use cryptorun_platform::tls::{Expect, Protocol, TlsError, TlsStore};
use cryptorun_platform::{Platform, boxed, systemd};
use cryptorun_raft::{Member, Node, RaftSettings};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The reason why a node failed to start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeStartError {
    #[error("the node's certificate cannot be used")]
    Tls(#[from] TlsError),
    /// The certificate belongs to another identity than the one in the settings.
    #[error("{found} is not node {node} of {region}: the certificate and the settings disagree")]
    Identity { found: String, node: u64, region: RegionName },
    #[error("cannot use the data folder {}", path.display())]
    Data { path: PathBuf, source: io::Error },
    #[error("the data folder {} is in use by another process", path.display())]
    InUse { path: PathBuf },
    #[error("cannot open the Raft log")]
    Raft(#[from] cryptorun_raft::RaftStartError),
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
    let tls = TlsStore::enroll_and_load(settings.tls.clone())?;
    let id = tls.id();
    let own = node_number(&id.id) == Some(settings.node);
    if id.class != IdentityClass::Node || !own || id.region != settings.region.as_str() {
        let NodeSettings { node, region, .. } = settings;
        return Err(NodeStartError::Identity { found: id.to_string(), node, region });
    }
    let _lock = lock_data_dir(&platform, &settings.data)?;
    let limits = ListenerLimits::default();
    let nodes = Expect::nodes(&id.cluster);
    let api_tls = tls.server(Expect::anyone(&id.cluster), Protocol::Http);
    let api_port = MtlsListener::bind(settings.listen.api, api_tls, limits).await?;
    let peers_tls = tls.server(nodes.clone(), Protocol::Framed);
    let raft_port = MtlsListener::bind(settings.listen.raft, peers_tls, limits).await?;
    let health_port = PlainListener::bind(settings.listen.health, limits).await?;

    let metrics = Metrics::new();
    tls.export(&metrics);
    metrics.export_disk(settings.data.clone());
    let known_members = known_members(&settings, &id.id);
    let peers = FramedPeers::new(
        &tls,
        nodes,
        BTreeMap::new(), // Start without peers. The `AddressBook` adds them later.
        framed::FramedTiming::default(),
        platform.spawn.clone(),
        platform.random.clone(),
    );
    let relay_only_regions =
        settings.peers.iter().filter(|p| p.relay).map(|p| p.region.clone()).collect();
    let book = AddressBook::new(
        peers.clone(),
        settings.node,
        PeerRoutes { configured_nodes: known_members.clone(), relay_only_regions },
    );
    let node = open(&settings, &platform, &id.cluster, known_members, peers.clone()).await?;
    book.follow_once(&node);
    platform.spawn.spawn("peer directory", Box::pin(book.clone().follow(node.clone())));
    let history = ReportHistory::open(platform.disk.clone(), settings.history_bytes_max)
        .map_err(|source| NodeStartError::Data { path: settings.data.join("history"), source })?;
    let notification_sender = Drivers::new(platform.clock.clone(), settings.programs.clone())
        .map_err(NodeStartError::Client)?;
    let addresses = settings
        .peers
        .iter()
        .map(|p| (p.node, PeerAddress { region: p.region.clone(), api: p.api.clone() }));
    let service = Service::new(ServiceDeps {
        log: node.clone(),
        platform,
        region: settings.region.clone(),
        name: id.id.clone(),
        profile: settings.profile,
        peer_directory: book,
        tls: Some(tls.clone()),
        peers: addresses.collect(),
        leases: LeaseWatch::default(),
        history: Arc::new(history),
        metrics,
        notification_sender: Arc::new(notification_sender),
    });
    serve(&service, &node, (&tls, peers), (api_port, raft_port, health_port), &settings, shutdown)
        .await
}

impl NodeStartError {
    /// Returns the process exit code, as documented in `docs/cli.md`.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Identity { .. } => 2,
            Self::Raft(error) => error.exit_code(),
            _ => 8,
        }
    }
}

/// Creates the data folder and locks it against other processes.
fn lock_data_dir(platform: &Platform, path: &Path) -> Result<Box<dyn DiskLock>, NodeStartError> {
    let failed = |source| NodeStartError::Data { path: path.to_owned(), source };
    private::ensure_own_folder(path, "lock").map_err(failed)?;
    platform.disk.create_dir_all(Path::new("")).map_err(failed)?;
    platform.disk.lock(Path::new("lock")).map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => NodeStartError::InUse { path: path.to_owned() },
        _ => failed(source),
    })
}

/// Returns the nodes in `node.yaml`, including this node. They may connect before this node has learned the Raft
/// membership.
fn known_members(settings: &NodeSettings, own: &str) -> BTreeMap<u64, Member> {
    // A cluster's node certificates share one naming scheme: `1, 2, 3` or `n1, n2, n3`.
    let prefix = own.trim_end_matches(|c: char| c.is_ascii_digit());
    let member = |peer: &PeerSettings| Member {
        region: peer.region.clone(),
        name: format!("{prefix}{}", peer.node),
        raft: peer.raft.clone(),
        api: peer.api.clone(),
        disk: None,
    };
    let me = Member {
        region: settings.region.clone(),
        name: own.to_owned(),
        raft: settings.listen.raft.to_string(),
        api: settings.listen.api.to_string(),
        disk: None,
    };
    settings
        .peers
        .iter()
        .map(|peer| (peer.node, member(peer)))
        .chain([(settings.node, me)])
        .collect()
}

async fn open(
    settings: &NodeSettings,
    platform: &Platform,
    cluster: &str,
    known_members: BTreeMap<u64, Member>,
    peers: Arc<FramedPeers>,
) -> Result<Arc<Node>, NodeStartError> {
    let timing = Timing::of(settings.profile);
    let raft =
        RaftSettings::new(settings.node, cluster, PathBuf::from("raft"), timing, known_members);
    Ok(Arc::new(Node::open(raft, platform.clone(), peers).await?))
}

/// Runs the node's tasks and listeners until shutdown or a disk failure.
async fn serve(
    service: &Service,
    node: &Node,
    (tls, peers): (&Arc<TlsStore>, Arc<FramedPeers>),
    (api_port, raft_port, health_port): (MtlsListener, MtlsListener, PlainListener),
    settings: &NodeSettings,
    shutdown: Shutdown,
) -> Result<(), NodeStartError> {
    let ServiceDeps { log, platform, history, leases, .. } = service.deps();
    let (stop, spawn) = (CancellationToken::new(), &platform.spawn);
    // Before any request is served, because this host's list may be older than the state.
    revocations::apply_replicated(service, tls);
    log.set_forward_handler(Arc::new(NodeRequestHandler(service.clone())));
    metrics::export(service, &service.deps().metrics);
    leases.follow(log.clone(), &**spawn);
    let plain = health::routes(service.clone());
    let limiter = Limiter::new(settings.requests_per_second);
    let dispatcher = http::dispatcher(service.clone(), limiter, stop.clone());

    let logins = tls.refusals().logins();
    let members = Arc::new(CalledBack { peers, handler: node.service() });
    let peers = serve_framed(raft_port, members, stop.clone());
    let set_clock = settings.set_clock.clone();
    let workers = HttpsClient::new(tls, Expect::workers(&tls.id().cluster));
    let recorder = recorder::record(log.clone(), platform.clone(), history.clone());
    let tasks = [
        spawn.spawn("expiries", Box::pin(expiries::poll(service.clone(), workers))),
        spawn.spawn("certificates", Box::pin(certificates::record_continuously(service.clone()))),
        spawn.spawn("peers", Box::pin(peers)),
        spawn.spawn("health", Box::pin(serve_http(health_port, plain, stop.clone()))),
        spawn.spawn("credentials", Box::pin(tls.clone().watch(stop.clone()))),
        spawn.spawn("revocations", Box::pin(revocations::run(service.clone(), tls.clone()))),
        spawn.spawn("detector", Box::pin(detector::detect(service.clone()))),
        spawn.spawn("upkeep", Box::pin(upkeep::run(service.clone()))),
        spawn.spawn("access denials", Box::pin(access_denials::run(service.clone()))),
        spawn.spawn("clock sync", Box::pin(clock_sync::run(service.clone(), set_clock))),
        spawn.spawn("notifier", Box::pin(notifier::run(service.clone()))),
        spawn.spawn("logins", Box::pin(access_denials::watch_logins(service.clone(), logins))),
        spawn.spawn("controller", Box::pin(controller::run_controller_loop(service.clone()))),
        spawn.spawn("recorder", Box::pin(recorder)),
    ];
    let stop_api = CancellationToken::new();
    let serving = spawn.spawn("api", Box::pin(serve_http(api_port, dispatcher, stop_api.clone())));
    tracing::info!(node = settings.node, region = %settings.region, "node runs");
    systemd::ready();

    let failure = tokio::select! {
        () = shutdown.draining() => None,
        failure = node.failed() => Some(failure),
    };
    if let Some(failure) = failure {
        // The node cannot work without its log. Exit, so that the supervisor restarts it.
        return Err(NodeStartError::Disk(failure));
    }
    tracing::info!("transferring leadership");
    tokio::select! {
        () = node.shutdown() => {}
        () = shutdown.stopping_now() => {}
    }
    stop_api.cancel();
    stop.cancel();
    tokio::select! {
        _ = serving.join() => {}
        () = shutdown.stopping_now() => {}
    }
    tasks.iter().for_each(|task| task.abort());
    tracing::info!("node stopped");
    Ok(())
}
