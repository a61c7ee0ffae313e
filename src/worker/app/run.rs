//! The worker process: loads the certificate, locks the data folder, binds the ports and runs the worker.
//!
//! Shutdown order: scopes seal and release their leases, the session ends, listeners close, files close.

use crate::api::{self, WorkerApi};
use crate::app::assembly::{Environment, Worker};
use crate::app::assignment::{KnownAssignment, wait_for_reload};
use crate::app::backup::{self, BackupSchedule};
use crate::app::settings::{WorkerSettings, read_worker};
use crate::replication::access;
use crate::scope::roster::identity::{TlsIdentity, refuse_unlisted_workers};
use crate::storage::event_log::EventLogError;
use crate::storage::fenced_log::fence;
use crate::tiers::store::StoreOptions;
use crate::tiers::venues::NetworkVenues;
use cryptorun_client::session::control::{Caller, HttpsControl};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::disk::{DiskLock, private};
use cryptorun_platform::framed::{self, FramedPeers, serve_framed};
use cryptorun_platform::https::HttpsClient;
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::listener::{ListenError, ListenerLimits, MtlsListener, PlainListener};
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::segments::{Owner, WriterMode};
use cryptorun_platform::shutdown::Shutdown;
use cryptorun_platform::spawn::{Spawn, ThreadPool, cores};
use cryptorun_platform::tls::{Expect, Protocol, TlsError, TlsStore, error_chain};
use cryptorun_platform::{Platform, boxed, systemd};
use futures_util::future::join;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// The time allowed at shutdown for writing the last batches, releasing leases and sending the last responses.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long shutdown waits for bucket requests before cancelling them, which leaves time to release the leases.
const TABLE_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
const API_THREADS_MAX: usize = 4;

/// The reason why a worker cannot start or continue.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    #[error("credentials: {0}")]
    Tls(#[from] TlsError),
    #[error(
        "the certificate is for {found}, not for a worker in {region}: use that region's, or correct `region`"
    )]
    Identity { found: String, region: RegionName },
    #[error("cannot use the data folder {path}: {source}")]
    Data { path: PathBuf, source: io::Error },
    #[error(
        "the data folder {path} is in use by another process: stop that one, or choose another `data`"
    )]
    InUse { path: PathBuf },
    #[error(
        "cannot read the pinned roster {path}: {cause}; check `cryptorun roster show` with the other users, and \
         set `roster:` in worker.yaml to the hash of the last entry"
    )]
    Roster { path: PathBuf, cause: io::Error },
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Sink(#[from] fence::SinkOpenError),
    #[error("queue: {}", error_chain(_0))]
    EventLog(#[from] EventLogError),
    #[error("venue: {0}")]
    Venue(String),
    #[error("{0}")]
    Duplicate(String),
    /// A fatal failure after a successful start.
    #[error("{what} failed: {why}")]
    Failed { what: &'static str, why: String },
}

impl WorkerError {
    fn failed(what: &'static str, error: &io::Error) -> Self {
        Self::Failed { what, why: error.to_string() }
    }

    /// Returns the process exit code, as documented in `docs/cli.md`.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Identity { .. } => 2,
            _ => 8,
        }
    }
}

/// The reason for a clean stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerStopReason {
    ShutdownRequested,
    /// A scope was added or removed, and the worker must be started again.
    Reload,
}

/// Runs the worker until a shutdown is requested, a reload is due, or the disk fails.
///
/// `settings` must come from `file`, and `platform`'s disk must be rooted at the data folder.
#[boxed]
pub async fn run(
    file: PathBuf,
    settings: WorkerSettings,
    platform: Platform,
    shutdown: Shutdown,
) -> Result<WorkerStopReason, WorkerError> {
    let tls = TlsStore::enroll_and_load(settings.tls.clone())?;
    let id = tls.id();
    if id.class != IdentityClass::Worker || id.region != settings.region.as_str() {
        let region = settings.region.clone();
        return Err(WorkerError::Identity { found: id.to_string(), region });
    }
    let _lock = lock_data_folder(&platform, &settings.data)?;
    let known = KnownAssignment::load(&*platform.disk);
    let settings = settings.assigned(known.as_ref());
    let mut worker = Worker::open(&settings, &platform, environment(&settings, &platform, &tls)?)?;
    let revocations = access::enforce_revocations(&worker.shared.session, Arc::clone(&tls));
    let admissions =
        refuse_unlisted_workers(&worker.shared.roster, &worker.shared.session, Arc::clone(&tls));

    let limits = ListenerLimits::default();
    let anyone = tls.server(Expect::anyone(&id.cluster), Protocol::Http);
    let workers = tls.server(Expect::workers(&id.cluster), Protocol::Framed);
    // Readers get threads of their own, so that they cannot delay ingestion or the renewal of leases.
    let readers = ThreadPool::new("api", (cores() / 2).clamp(1, API_THREADS_MAX));
    let readers =
        readers.map_err(|error| WorkerError::failed("starting the API's threads", &error))?;
    let api_limits =
        ListenerLimits { connections: 4_096, connections_per_identity: 1_536, ..limits };
    let api_port = readers.run(MtlsListener::bind(settings.listen.api, anyone, api_limits)).await?;
    let data_port = MtlsListener::bind(settings.listen.data, workers, limits).await?;
    let health_port = PlainListener::bind(settings.listen.health, limits).await?;

    let (spawn, ports) = (Arc::clone(&worker.shared.supervisor), CancellationToken::new());
    let mut routes = WorkerApi::new(worker.shared.clone(), Arc::clone(&tls));
    (routes.stopped, routes.worker_runtime) = (ports.clone(), Some(Handle::current()));
    routes.keep_factors_ready(ports.clone());
    spawn.spawn("tls", Box::pin(tls.watch(ports.clone())));
    let refusals = ports.clone().run_until_cancelled_owned(join(revocations, admissions));
    spawn.spawn("refusals", Box::pin(async { _ = refusals.await }));
    let destination = settings.backup.destination.as_ref();
    let backups = BackupSchedule {
        settings_file: file.clone(),
        has_destination: destination
            .is_some_and(|it| settings.may_schedule_backups_to(it, known.as_ref())),
        settings: Arc::new(settings.clone()),
        reporter: Arc::clone(&worker.reporter),
    };
    let backups = ports.clone().run_until_cancelled_owned(backups.run());
    spawn.spawn("backups", Box::pin(async { _ = backups.await }));
    let service = Arc::new(worker.data_service().with_shutdown(ports.clone()));
    let listeners = [
        spawn.spawn("data", Box::pin(serve_framed(data_port, service, ports.clone()))),
        readers.within(|| {
            spawn.spawn(
                "api",
                Box::pin(api::serve(api_port, api::api_routes(routes.clone()), ports.clone())),
            )
        }),
        spawn.spawn(
            "health",
            Box::pin(api::serve(health_port, api::health_routes(routes), ports.clone())),
        ),
    ];
    let (mut running, reload_after, worker) = (worker.start(), worker.reload_after, worker.shared);
    tracing::info!(region = %settings.region, "worker is up");
    systemd::ready();

    let can_start = || Ok(TlsStore::enroll_and_load(read_worker(&file)?.tls).map(drop)?);
    let ended = tokio::select! {
        () = shutdown.draining() => Ok(WorkerStopReason::ShutdownRequested),
        () = wait_for_reload(reload_after, &can_start) => {
            tracing::info!("reloading with new scopes");
            Ok(WorkerStopReason::Reload)
        }
        failure = running.wait_for_failure() => Err(failure),
    };
    let in_order = async {
        running.stop().await;
        ports.cancel();
        for listener in listeners {
            listener.join().await;
        }
        worker.close().await;
    };
    let tables_closed = async {
        tokio::time::sleep(TABLE_CLOSE_TIMEOUT).await;
        worker.close_tables();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        ended = tokio::time::timeout(SHUTDOWN_TIMEOUT, in_order) => if ended.is_err() {
            tracing::warn!("shutdown timed out");
        },
        () = tables_closed => {}
    }
    worker.close_tables();
    if shutdown.is_draining() { ended.and(Ok(WorkerStopReason::ShutdownRequested)) } else { ended }
}

fn environment(
    settings: &WorkerSettings,
    platform: &Platform,
    tls: &Arc<TlsStore>,
) -> Result<Environment, WorkerError> {
    let id = tls.id();
    let metrics = Metrics::new();
    tls.export(&metrics);
    metrics.export_disk(settings.data.clone());
    backup::export_backup_metrics(&metrics, settings, Arc::clone(&platform.clock));
    let framed = FramedPeers::new(
        tls,
        Expect::workers(&id.cluster),
        BTreeMap::new(),
        framed::FramedTiming::default(),
        Arc::clone(&platform.spawn),
        Arc::clone(&platform.random),
    );
    let nodes = HttpsClient::new(tls, Expect::nodes(&id.cluster));
    let venues = NetworkVenues::new(platform.clone());
    Ok(Environment {
        stores: StoreOptions {
            owner: owner_tag(&id.cluster, &id.id),
            driver: Arc::new(|| WriterMode::Thread),
            segment_bytes: None,
            data_dir: Some(settings.data.clone()),
            bucket: settings.bucket.clone(),
            read_group: settings.read_group.clone(),
        },
        peers: framed.clone(),
        set_peer_address: Box::new(move |number, at| framed.set_peer(number, at)),
        control_plane: Caller::new(Arc::new(HttpsControl::new(
            nodes,
            settings.control_addresses.clone(),
        ))),
        venues: Arc::new(venues.map_err(|error| WorkerError::Venue(error.to_string()))?),
        instance: instance_id(&settings.data),
        cores: cores(),
        tls: TlsIdentity {
            secret: tls.key_secret(),
            is_enrolled: tls.is_enrolled(),
            key: tls.own_key(),
        },
        id: id.id,
        metrics,
    })
}

/// Creates the data folder if necessary, and locks it.
fn lock_data_folder(platform: &Platform, path: &Path) -> Result<Box<dyn DiskLock>, WorkerError> {
    let failed = |source| WorkerError::Data { path: path.to_owned(), source };
    private::ensure_own_folder(path, "lock").map_err(failed)?;
    platform.disk.create_dir_all(Path::new("")).map_err(failed)?;
    platform.disk.lock(Path::new("lock")).map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => WorkerError::InUse { path: path.to_owned() },
        _ => failed(source),
    })
}

/// Returns an id derived from the host's boot id and the lock file's inode. A cloned host or folder gets a different
/// id.
pub(super) fn instance_id(data: &Path) -> u32 {
    let kernel = cryptorun_platform::os::boot_id().unwrap_or_default();
    let lock = std::fs::metadata(data.join("lock")).map(|file| (file.dev(), file.ino())).ok();
    let Hash([a, b, c, d, ..]) = Hash::of(format!("{kernel} {lock:?}").as_bytes());
    u32::from_le_bytes([a, b, c, d])
}

/// Returns the owner tag that marks stored data as belonging to this cluster and worker.
pub(crate) fn owner_tag(cluster: &str, id: &str) -> Owner {
    let Hash(hash) = Hash::of(format!("worker {cluster}/{id}").as_bytes());
    let mut tag = [0; 16];
    tag.copy_from_slice(&hash[..16]);
    Owner(tag)
}
