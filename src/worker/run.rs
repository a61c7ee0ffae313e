//! The worker as a process: opens what is on the disk, listens, keeps its session, works its
//! scopes, and stops in good order.
//!
//! Order of stopping: scopes seal and release, the session ends, listeners close, files close.

use crate::access::{self, Access};
use crate::api::{self, Api, Rows, ScopeHandle};
use crate::cold::closed::ClosedCandles;
use crate::cold::copier::Copier;
use crate::cold::quotes::RecentQuotes;
use crate::cold::replica::TableReplica;
use crate::cold::writer::TableWriter;
use crate::coverage::Coverage;
use crate::events::{self, EventLog, EventLogError, EventLogSettings};
use crate::fenced_log::fence::{self, Sink};
use crate::hot::scope::ServedFeed;
use crate::hot::{self, Hot};
use crate::ingest::connections::Connections;
use crate::ingest::feed::FeedEvent;
use crate::ingest::history::{Histories, History};
use crate::ingest::progress;
use crate::ingest::session::{EVENTS_MAX, Feed, READ_EVERY};
use crate::ingest::settings::VenueSettings;
use crate::probe;
use crate::removed_scopes;
use crate::replication::follower::Blobs;
use crate::replication::peers::Regions;
use crate::replication::server::DataService;
use crate::report::Sources;
use crate::scope::tier::Tier;
use crate::scope::tier_store::{self, TierStore};
use crate::scope::{ScopeParts, ScopeWorker, Status};
use crate::session::client::SessionClient;
use crate::session::control::{Caller, HttpsControl};
use crate::session::state::{KnownPeople, SessionState};
use crate::settings::{ScopeSettings, WorkerSettings};
use crate::warm::candle::CandleSettings;
use crate::warm::feeder::Feeder;
use cryptorun_core::config::CLUSTER_VERSION_MIN;
use cryptorun_core::position::Hash;
use cryptorun_core::region::RegionName;
use cryptorun_core::scope::ScopeId;
use cryptorun_core::trade_comparison::ComparedTrades;
use cryptorun_platform::Platform;
use cryptorun_platform::boxed;
use cryptorun_platform::clock::RateMeter;
use cryptorun_platform::dial::TcpDial;
use cryptorun_platform::disk::DiskLock;
use cryptorun_platform::framed::{self, FramedPeers, Target, serve_framed};
use cryptorun_platform::https::HttpsClient;
use cryptorun_platform::identity::Class;
use cryptorun_platform::listener::{Limits, ListenError, MtlsListener, PlainListener};
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::segments::{Driver, Owner};
use cryptorun_platform::shutdown::Shutdown;
use cryptorun_platform::tls::{Expect, Protocol, TlsError, TlsStore};
use cryptorun_platform::web::WebClient;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// Sealing, releasing and the last answers get this long.
const STOP_WITHIN: Duration = Duration::from_secs(5);
/// Of that, what waits for a bucket: leases are given back after it.
const TABLES_WITHIN: Duration = Duration::from_secs(2);
const CLOCKS_EVERY: Duration = Duration::from_secs(1);
/// Whoever waits for the cluster for longer says so.
const SAY_AFTER: Duration = Duration::from_secs(10);

/// What prevents a start, or ended the process.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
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
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Sink(#[from] fence::OpenError),
    #[error("queue: {}", with_cause(_0))]
    Queue(#[from] EventLogError),
    #[error("venue: {0}")]
    Venue(String),
    #[error("{0}")]
    Duplicate(String),
    /// Ran, and had to stop.
    #[error("{what} failed: {why}")]
    Failed { what: &'static str, why: String },
}

impl StartError {
    /// What a script may branch on (`docs/cli.md`).
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Identity { .. } => 2,
            _ => 8,
        }
    }
}

fn with_cause(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        text.push_str(&format!(": {cause}"));
        next = cause.source();
    }
    text
}

/// Runs until told to stop, or until the disk fails.
///
/// `platform`'s disk has the data folder as its root, as `settings.data` names it.
#[boxed]
pub async fn run(
    settings: WorkerSettings,
    platform: Platform,
    shutdown: Shutdown,
) -> Result<(), StartError> {
    let tls = TlsStore::load(settings.tls.clone())?;
    let id = tls.id();
    if id.class != Class::Worker || id.region != settings.region.as_str() {
        let region = settings.region.clone();
        return Err(StartError::Identity { found: id.to_string(), region });
    }
    let metrics = Metrics::new();
    tls.export(&metrics);
    let _lock = claim(&platform, &settings.data)?;
    let open = Opened::open(&settings, &platform, &id.cluster, &id.id)?;

    let limits = Limits::default();
    let anyone = tls.server(Expect::anyone(&id.cluster), Protocol::Http);
    let workers = tls.server(Expect::workers(&id.cluster), Protocol::Framed);
    let api_port = MtlsListener::bind(settings.listen.api, anyone, limits).await?;
    let data_port = MtlsListener::bind(settings.listen.data, workers, limits).await?;
    let health_port = PlainListener::bind(settings.listen.health, limits).await?;

    let worker = Worker::assemble(&settings, &platform, &tls, open, metrics)?;
    worker.serve(api_port, data_port, health_port, &tls, shutdown).await
}

/// Makes the data folder ours.
fn claim(platform: &Platform, path: &Path) -> Result<Box<dyn DiskLock>, StartError> {
    let failed = |source| StartError::Data { path: path.to_owned(), source };
    platform.disk.create_dir_all(Path::new("")).map_err(failed)?;
    platform.disk.lock(Path::new("lock")).map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => StartError::InUse { path: path.to_owned() },
        _ => failed(source),
    })
}

/// Identifies this host's boot and the locked data folder; a copy of either gives another value.
fn instance(data: &Path) -> u32 {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let lock = std::fs::metadata(data.join("lock")).map(|file| (file.dev(), file.ino())).ok();
    let Hash([a, b, c, d, ..]) = Hash::of(format!("{kernel} {lock:?}").as_bytes());
    u32::from_le_bytes([a, b, c, d])
}

/// What is on the disk.
struct Opened {
    people: Option<KnownPeople>,
    queue: EventLog,
    scopes: BTreeMap<ScopeId, (Sink, TierStore)>,
}

impl Opened {
    fn open(
        settings: &WorkerSettings,
        platform: &Platform,
        cluster: &str,
        id: &str,
    ) -> Result<Self, StartError> {
        let owner = owner(cluster, id);
        let queue = EventLog::open(
            Arc::clone(&platform.clock),
            Arc::clone(&platform.disk),
            EventLogSettings {
                bytes_max: settings.queue_bytes,
                keep: settings.queue_keep,
                ..EventLogSettings::new("queue", owner)
            },
            Arc::new(|| Driver::Thread),
        )?;
        let configured = |name: &str| {
            let is_scope = name.parse().is_ok_and(|scope| settings.scopes.contains_key(&scope));
            is_scope || settings.fanout.iter().any(|fanout| fanout.to.name() == name)
        };
        removed_scopes::dismiss(&queue, platform.disk.as_ref(), &settings.region, configured)
            .map_err(|source| StartError::Data { path: settings.data.clone(), source })?;
        let mut scopes = BTreeMap::new();
        for scope in settings.scopes.keys() {
            let opened = tier_store::open(
                platform,
                &settings.data,
                settings.bucket.as_ref(),
                scope,
                &settings.region,
                owner,
            )?;
            scopes.insert(scope.clone(), opened);
        }
        let people = access::kept(&*platform.disk).unwrap_or_else(|error| {
            tracing::warn!(%error, "who may read here is not known until the cluster says so again");
            None
        });
        Ok(Self { people, queue, scopes })
    }
}

/// A disk of another cluster or worker is not ours.
fn owner(cluster: &str, id: &str) -> Owner {
    let Hash(hash) = Hash::of(format!("worker {cluster}/{id}").as_bytes());
    let mut tag = [0; 16];
    tag.copy_from_slice(&hash[..16]);
    Owner(tag)
}

/// What a scope does until the worker stops.
type Work = Box<dyn FnOnce(CancellationToken) -> BoxFuture<'static, ()> + Send>;

fn work<T: Tier>(parts: ScopeParts, tier: T) -> Work {
    Box::new(|stop| ScopeWorker::new(parts, tier).run(stop))
}

/// Everything of one worker, put together and not yet running.
struct Worker {
    settings: WorkerSettings,
    platform: Platform,
    state: Arc<SessionState>,
    client: Arc<SessionClient>,
    regions: Arc<Regions>,
    queue: EventLog,
    sinks: BTreeMap<ScopeId, Sink>,
    scopes: Vec<Work>,
    replicas: BTreeMap<ScopeId, Arc<TableReplica>>,
    quotes: Vec<Arc<RecentQuotes>>,
    feeds: Vec<VenueFeed>,
    events: mpsc::Receiver<FeedEvent>,
    compared: mpsc::UnboundedReceiver<ComparedTrades>,
    api: Api,
}

impl Worker {
    fn assemble(
        settings: &WorkerSettings,
        platform: &Platform,
        tls: &Arc<TlsStore>,
        opened: Opened,
        metrics: Metrics,
    ) -> Result<Self, StartError> {
        let Opened { people, queue, scopes: opened } = opened;
        let sinks: BTreeMap<ScopeId, Sink> =
            opened.iter().map(|(id, (sink, _))| (id.clone(), sink.clone())).collect();
        let cluster = tls.id().cluster;
        let state = SessionState::new(Arc::clone(&platform.clock));
        if let Some(people) = people {
            state.set_people(people);
        }
        let framed = FramedPeers::new(
            tls,
            Expect::workers(&cluster),
            BTreeMap::new(),
            framed::Timing::default(),
            Arc::clone(&platform.spawn),
            Arc::clone(&platform.random),
        );
        let overrides =
            settings.peers.iter().map(|(name, at)| (name.clone(), at.data.clone())).collect();
        let locate = {
            let framed = Arc::clone(&framed);
            Box::new(move |number, at: Option<Target>| framed.set_peer(number, at))
        };
        let regions = Regions::new(framed, Arc::clone(&platform.clock), overrides, locate);

        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let feeds = VenueFeed::all(settings, platform, &queue, &sender)?;
        let connected = || feeds.iter().filter(|feed| feed.settings.connects);
        let report = |feed: &VenueFeed| (feed.settings.venue.to_string(), feed.feed.report.clone());
        let statuses: BTreeMap<ScopeId, watch::Sender<Status>> =
            sinks.keys().map(|scope| (scope.clone(), watch::Sender::default())).collect();
        let watched = |scope: &ScopeId| match statuses.get(scope) {
            Some(status) => status.subscribe(),
            None => watch::channel(Status::default()).1,
        };
        let covered = |(id, (_, kept)): (&ScopeId, &(Sink, TierStore))| {
            let TierStore::Candles(candles) = kept else { return None };
            let sources = settings.scopes.get(id)?.sources.clone();
            let coverage = Arc::new(Coverage::new(sources, Arc::clone(&settings.symbol_map)));
            Some((id.clone(), (coverage, candles.clone())))
        };
        let replica = |(id, (sink, kept)): (&ScopeId, &(Sink, TierStore))| {
            let TierStore::Tables(versions, folder) = kept else { return None };
            let (folder, regions) = (Arc::clone(folder), Arc::clone(&regions));
            let copier = Copier::new(id.clone(), folder, versions.clone(), regions);
            let copier = Arc::new(copier.at_most(settings.copy_rate));
            let (state, clock) = (Arc::clone(&state), Arc::clone(&platform.clock));
            let replica =
                TableReplica::new(sink.clone(), copier, state, clock, settings.look_every);
            Some((id.clone(), Arc::new(replica)))
        };
        let replicas: BTreeMap<ScopeId, Arc<TableReplica>> =
            opened.iter().filter_map(replica).collect();
        let reporter = Arc::new(Sources {
            clock: Arc::clone(&platform.clock),
            spawn: Arc::clone(&platform.spawn),
            session: Arc::clone(&state),
            regions: Arc::clone(&regions),
            queue: queue.clone(),
            scopes: sinks.iter().map(|(id, s)| (id.clone(), (s.clone(), watched(id)))).collect(),
            feeds: connected().map(report).collect(),
            coverage: opened.iter().filter_map(covered).collect(),
            replicas: replicas.clone(),
            proving: Arc::default(),
        });
        let client = HttpsClient::new(tls, Expect::nodes(&cluster));
        let caller = Caller::new(Arc::new(HttpsControl::new(client, settings.control.clone())));
        let client = SessionClient::new(
            platform.clone(),
            caller,
            Arc::clone(&state),
            reporter,
            settings.addresses(),
            instance(&settings.data),
        );
        let history =
            |feed: &VenueFeed| (feed.settings.venue, feed.connections.history(&feed.settings));
        let history: Arc<dyn History> = Arc::new(Histories(connected().map(history).collect()));
        let (compared_tx, compared) = mpsc::unbounded_channel();
        let (mut scopes, mut handles, mut quotes) = (Vec::new(), BTreeMap::new(), Vec::new());
        for (id, status) in statuses {
            let (Some((sink, kept)), Some(own)) = (opened.get(&id), settings.scopes.get(&id))
            else {
                continue;
            };
            let (name, sources) = (id.to_string(), own.sources.clone());
            let mut parts = ScopeParts {
                platform: platform.clone(),
                sink: sink.clone(),
                session: Arc::clone(&state),
                client: Arc::clone(&client),
                regions: Arc::clone(&regions),
                status,
                seal_every: settings.seal_every,
                blobs: None,
            };
            let (sink, status) = (sink.clone(), parts.status.subscribe());
            let rows = match (kept, replicas.get(&id)) {
                (TierStore::Candles(candles), _) => {
                    let (how, history) = (CandleSettings::default(), Arc::clone(&history));
                    let consumer = queue.consumer(&name)?;
                    let feeder = Feeder::new(consumer, sources, how, candles.clone(), history);
                    scopes.push(work(parts, feeder));
                    Rows::Candles(candles.clone())
                }
                (TierStore::Tables(..), Some(replica)) => {
                    parts.seal_every = settings.commit_every;
                    parts.blobs = Some(Arc::clone(&replica.copier) as Arc<dyn Blobs>);
                    let (copier, clock) =
                        (Arc::clone(&replica.copier), Arc::clone(&platform.clock));
                    let warm = cryptorun_core::scope::Tier::Warm;
                    let beside = opened.get(&ScopeId::new(warm, id.group.as_str()));
                    let closed = beside.and_then(|(sink, kept)| match kept {
                        TierStore::Tables(..) | TierStore::Feed => None,
                        TierStore::Candles(candles) => {
                            let (sink, candles) = (sink.clone(), candles.clone());
                            let (session, sources) = (Arc::clone(&state), sources.clone());
                            Some(ClosedCandles::new(sink, candles, session, sources))
                        }
                    });
                    let consumer = queue.consumer(&name)?;
                    let keep = settings.keep;
                    let mut writer =
                        TableWriter::new(consumer, sources, copier, clock, closed, keep);
                    if own.quotes {
                        let recent = Arc::new(RecentQuotes::new(own.sources.clone()));
                        writer = writer.with_quotes(Arc::clone(&recent));
                        quotes.push(recent);
                    }
                    scopes.push(work(parts, writer));
                    Rows::Tables(Arc::clone(replica))
                }
                (TierStore::Feed, _) => {
                    let reports = feeds.iter().map(|feed| feed.feed.report.clone());
                    scopes.push(work(parts, ServedFeed(reports.collect())));
                    Rows::None
                }
                (TierStore::Tables(..), None) => continue,
            };
            handles.insert(id, ScopeHandle { sink, rows, status });
        }
        let home = |(id, scope): (&ScopeId, &ScopeSettings)| {
            scope.residency.clone().map(|home| (id.clone(), home))
        };
        let homes = settings.scopes.iter().filter_map(home).collect();
        let access = Access::new(Arc::clone(&state), settings.region.clone(), homes);
        let sources = |(id, scope): (&ScopeId, &ScopeSettings)| (id.clone(), scope.sources.clone());
        let parts = hot::HotParts {
            region: settings.region.clone(),
            platform: platform.clone(),
            regions: Arc::clone(&regions),
            session: Arc::clone(&state),
            access: Arc::clone(&access),
            scopes: settings.scopes.iter().map(sources).collect(),
            feeds: feeds.iter().map(|feed| (feed.settings.venue, feed.feed.clone())).collect(),
            symbol_map: Arc::clone(&settings.symbol_map),
            history,
            compare_every: settings.compare_every,
            compared: compared_tx,
        };
        let hot = Hot::open(parts, &queue)?;
        let api = Api {
            region: settings.region.clone(),
            clock: Arc::clone(&platform.clock),
            access,
            hot,
            session: Arc::clone(&state),
            regions: Arc::clone(&regions),
            handles: Arc::new(handles),
            metrics,
            tls: Arc::clone(tls),
        };
        api::export(&api);
        Ok(Self {
            settings: settings.clone(),
            platform: platform.clone(),
            state,
            client,
            regions,
            queue,
            sinks,
            scopes,
            replicas,
            quotes,
            feeds,
            events,
            compared,
            api,
        })
    }

    async fn serve(
        self,
        api_port: MtlsListener,
        data_port: MtlsListener,
        health_port: PlainListener,
        tls: &Arc<TlsStore>,
        shutdown: Shutdown,
    ) -> Result<(), StartError> {
        let spawn = Arc::clone(&self.platform.spawn);
        // Scopes stop first; what they need to stop goes on until they have.
        let (work, session, ports) =
            (CancellationToken::new(), CancellationToken::new(), CancellationToken::new());
        spawn.spawn("tls", Box::pin(Arc::clone(tls).watch(ports.clone())));
        let service = DataService::new(
            self.sinks.clone(),
            Arc::clone(&self.state),
            Arc::clone(&self.api.access),
            Arc::clone(&self.platform.clock),
        );
        let copiers = self.replicas.iter().map(|(id, it)| (id.clone(), Arc::clone(&it.copier)));
        let service = service.with_files(copiers.collect());
        let service = service.with_trades(Arc::clone(&self.api.hot)).until(ports.clone());
        let service = Arc::new(service);
        spawn.spawn("hot", Box::pin(Arc::clone(&self.api.hot).run(work.clone())));
        let data = spawn.spawn("data", Box::pin(serve_framed(data_port, service, ports.clone())));
        let api = api::serve(api_port, api::api(self.api.clone()), ports.clone());
        let api = spawn.spawn("api", Box::pin(api));
        let health = api::serve(health_port, api::health(self.api.clone()), ports.clone());
        let health = spawn.spawn("health", Box::pin(health));
        let keep = access::keep(self.platform.clone(), Arc::clone(&self.state), ports.clone());
        spawn.spawn("people", Box::pin(keep));
        let report = Arc::clone(&self.api.access).report_contradictions(ports.clone());
        spawn.spawn("residency", Box::pin(report));
        let told = Arc::clone(&self.client).report_comparison(self.compared);
        let stop = session.clone();
        let told = async move {
            stop.run_until_cancelled(told).await;
        };
        spawn.spawn("compared", Box::pin(told));
        spawn.spawn(
            "clocks",
            Box::pin(watch_clocks(self.platform.clone(), Arc::clone(&self.state), session.clone())),
        );
        let client =
            spawn.spawn("session", Box::pin(Arc::clone(&self.client).run(session.clone())));
        spawn.spawn(
            "probe",
            Box::pin(probe::run(
                self.platform.clone(),
                Arc::clone(&self.regions),
                self.settings.region.clone(),
                self.api.metrics.clone(),
                session.clone(),
            )),
        );
        let (failed_tx, mut failed) = tokio::sync::mpsc::channel::<StartError>(4);
        for sink in self.sinks.values() {
            let (sink, failed) = (sink.clone(), failed_tx.clone());
            spawn.spawn(
                "log-failed",
                Box::pin(async move {
                    let why = sink.failed().await;
                    let _ = failed.send(StartError::Failed { what: "a scope's log", why }).await;
                }),
            );
        }
        for feed in self.feeds {
            if feed.settings.connects {
                let (venue, report) = (feed.settings.venue, feed.feed.report.clone());
                let said = progress::run(venue.to_string(), report, work.clone());
                spawn.spawn("progress", Box::pin(said));
            }
            let run = feed.run(Arc::clone(&self.state), work.clone());
            spawn.spawn("venue", Box::pin(run));
        }
        let mut events = self.events;
        let (queue, hot) = (self.queue.clone(), Arc::clone(&self.api.hot));
        let state = Arc::clone(&self.state);
        let fill = async move {
            let stored = |events: &[_], bytes| {
                if state.has_cluster_version(events::VIA_SINCE) {
                    queue.enable_provenance();
                }
                hot.on_stored(events);
                hot.stored(bytes);
            };
            if let Err(error) = events::fill(&queue, &mut events, stored).await {
                let why = with_cause(&error);
                let _ = failed_tx.send(StartError::Failed { what: "the queue", why }).await;
            }
        };
        spawn.spawn("queue", Box::pin(fill));
        for fanout in self.settings.fanout {
            let (log, hot) = (self.queue.consumer(fanout.to.name())?, Arc::clone(&self.api.hot));
            spawn.spawn("fanout", Box::pin(fanout.run(log, hot, work.clone())));
        }
        let tables: Vec<_> =
            self.replicas.values().map(|replica| Arc::clone(&replica.copier.folder)).collect();
        let close_tables = || tables.iter().for_each(|folder| folder.close());
        for recent in self.quotes {
            let (hot, clock) = (Arc::clone(&self.api.hot), Arc::clone(&self.platform.clock));
            spawn.spawn("quotes", Box::pin(recent.watch(hot, clock, work.clone())));
        }
        for replica in self.replicas.into_values() {
            spawn.spawn("tables", Box::pin(replica.run(work.clone())));
        }
        let scopes: Vec<_> = self
            .scopes
            .into_iter()
            .map(|scope| spawn.spawn("scope", scope(work.clone())))
            .collect();
        tracing::info!(region = %self.settings.region, "worker is up");

        let ended = tokio::select! {
            () = shutdown.draining() => Ok(()),
            why = self.client.refused_as_duplicate() => Err(StartError::Duplicate(why)),
            failure = failed.recv() => failure.map_or(Ok(()), Err),
        };
        work.cancel();
        let in_order = async {
            for scope in scopes {
                scope.join().await;
            }
            self.client.end().await;
            session.cancel();
            client.join().await;
            ports.cancel();
            for task in [api, data, health] {
                task.join().await;
            }
            for sink in self.sinks.values() {
                log_end("a scope's log", sink.close().await);
            }
            log_end("queue", self.queue.close().await);
        };
        let tables_closed = async {
            tokio::time::sleep(TABLES_WITHIN).await;
            close_tables();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            ended = tokio::time::timeout(STOP_WITHIN, in_order) => if ended.is_err() {
                tracing::warn!("something was still under way when the worker stopped");
            },
            () = tables_closed => {}
        }
        close_tables();
        ended
    }
}

/// A venue as it is heard here, not yet running.
struct VenueFeed {
    settings: VenueSettings,
    connections: Connections,
    feed: Feed,
    /// Its trades are on the disk already.
    is_kept: bool,
}

impl VenueFeed {
    fn all(
        settings: &WorkerSettings,
        platform: &Platform,
        queue: &EventLog,
        events: &mpsc::Sender<FeedEvent>,
    ) -> Result<Vec<Self>, StartError> {
        let dial = TcpDial::new().map_err(|error| StartError::Venue(error.to_string()))?;
        let dial = Arc::new(dial.every(READ_EVERY));
        let web = Arc::new(WebClient::new().map_err(|error| StartError::Venue(error.to_string()))?);
        let open = |settings: &VenueSettings| {
            let last = queue.resume(settings.venue);
            let (platform, dial, events) = (platform.clone(), dial.clone(), events.clone());
            let opened = Connections::open(platform, dial, web.clone(), settings, &last, events);
            let (connections, feed) =
                opened.map_err(|error| StartError::Venue(with_cause(&error)))?;
            Ok(Self { settings: settings.clone(), connections, feed, is_kept: !last.is_empty() })
        };
        settings.venues.iter().map(open).collect()
    }

    /// An older program can open no disk with a venue that it does not know, so nothing is kept of one before the
    /// upgrade is finished.
    async fn run(self, state: Arc<SessionState>, stop: CancellationToken) {
        let venue = self.settings.venue;
        if venue.since() > CLUSTER_VERSION_MIN && !self.is_kept {
            let upgraded = state.wait_for_cluster_version(venue.since());
            let upgraded = async {
                tokio::pin!(upgraded);
                if tokio::time::timeout(SAY_AFTER, &mut upgraded).await.is_err() {
                    tracing::warn!(%venue, "waits until the cluster's upgrade is finished");
                    upgraded.await;
                }
            };
            if stop.run_until_cancelled(upgraded).await.is_none() {
                return;
            }
        }
        self.connections.run(stop).await;
    }
}

/// Compares the clock that leases count by with the oscillator; too far apart, nothing is held.
#[boxed]
pub async fn watch_clocks(platform: Platform, state: Arc<SessionState>, stop: CancellationToken) {
    let mut meter = RateMeter::default();
    while !stop.is_cancelled() {
        let allowed = state
            .timing()
            .map_or(i64::MAX, |timing| i64::from(timing.rate_error_permille) * 1000 / 2);
        let off = meter.observe(platform.clock.as_ref()).filter(|ppm| ppm.abs() > allowed);
        state.suspend(off.map(|_| format!("the boot clock runs off by more than {allowed} ppm")));
        tokio::select! {
            () = tokio::time::sleep(CLOCKS_EVERY) => {}
            () = stop.cancelled() => {}
        }
    }
}

fn log_end(what: &str, ended: io::Result<()>) {
    if let Err(error) = ended {
        tracing::warn!(what, %error, "ended badly");
    }
}
