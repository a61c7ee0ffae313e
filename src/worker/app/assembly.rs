//! Builds a worker from its settings and an [`Environment`], for both the real process and the simulator.

mod running;

pub use running::RunningWorker;

use crate::app::assignment::AssignmentFollower;
use crate::app::report::ReportSources;
use crate::app::run::WorkerError;
use crate::app::settings::WorkerSettings;
use crate::ingest::feed::FeedEvent;
use crate::ingest::history::{TradeHistory, VenueHistories};
use crate::ingest::model::VenueId;
use crate::ingest::progress;
use crate::ingest::session::EVENTS_MAX;
use crate::ingest::settings::VenueSettings;
use crate::query::budget::ReadBudget;
use crate::query::worker_state::WorkerState;
use crate::replication::access::{self, Access};
use crate::replication::peers::{Regions, SetAddress};
use crate::replication::protocol::{COMPARE_ROWS, COVERAGE, TRADES, VENUE_FACTS};
use crate::replication::server::DataService;
use crate::scope::roster::file::ROSTER_FILE;
use crate::scope::roster::identity::{TlsIdentity, WorkerIdentity};
use crate::scope::roster::{self, RosterGuard};
use crate::scope::scrubber::Scrubber;
use crate::scope::validation::{CheckResults, RowComparisons, ValidationSchedule};
use crate::storage::event_log::{self, EventLog, EventLogSettings};
use crate::storage::fenced_log::fence::Sink;
use crate::storage::removed_scopes;
use crate::supervisor::{Job, Supervisor, job};
use crate::tiers::cold::candle_archive::ArchivedCandles;
use crate::tiers::cold::copier::FileServer;
use crate::tiers::cold::transfer::FILES_STREAM_KIND;
use crate::tiers::context::{AssembledScope, TierContext, TierSettings};
use crate::tiers::coverage::log_scrubber::EventLogScrubber;
use crate::tiers::coverage::{CoverageConfig, CoverageTracker, CoveredScope};
use crate::tiers::handle::{ScopeData, ScopeHandle};
use crate::tiers::hot::{self, HotTier, HotTierConfig};
use crate::tiers::sources::ScopeSources;
use crate::tiers::store::{self, StoreOptions, TierStore};
use crate::tiers::venues::{OpenedVenue, Venues};
use crate::tiers::{cold, hot_scope, universe, warm};
use cryptorun_client::session::client::{Participant, SessionClient};
use cryptorun_client::session::control::Caller;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::checks::Check;
use cryptorun_core::model::roster::pinned::PinnedRoster;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::session::worker_name;
use cryptorun_core::model::trade_comparison::ComparedTrades;
use cryptorun_platform::Platform;
use cryptorun_platform::disk::SpaceWatch;
use cryptorun_platform::disk::space_watch::measure_space;
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::net::Peers;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

const EVENT_LOG_FOLDER: &str = "queue";
/// Before connecting to a venue that has no trades in the event log, the worker waits this long for another region to
/// report whether the venue has reset its trade ids.
const PEER_ID_RESET_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of batches between two scheduled validations of a scope's data: five minutes at the default batch
/// interval.
const VALIDATE_EVERY_BATCHES: u32 = 15;

/// Background jobs, each with its name.
type Jobs = Vec<(&'static str, Job)>;

/// A worker's external dependencies, other than its [`Platform`].
pub struct Environment {
    /// The worker id from the certificate.
    pub id: String,
    /// An id that distinguishes this process from one started on a copy of its host or data folder.
    pub instance: u32,
    /// The number of cores that the worker may use.
    pub cores: usize,
    pub tls: TlsIdentity,
    pub stores: StoreOptions,
    pub peers: Arc<dyn Peers>,
    pub set_peer_address: SetAddress,
    pub control_plane: Caller,
    pub venues: Arc<dyn Venues>,
    pub metrics: Metrics,
}

/// An assembled worker. [`Worker::start`] runs it.
pub struct Worker {
    pub shared: WorkerState,
    /// Set while the worker must reload to add or remove a scope: how long it waits for its turn.
    pub reload_after: watch::Receiver<Option<Duration>>,
    pub(crate) reporter: Arc<ReportSources>,
    scope_jobs: Vec<Job>,
    /// Named background jobs, which are stopped together with the scopes.
    jobs: Jobs,
    identity: Option<WorkerIdentity>,
    inputs: Option<(mpsc::Receiver<FeedEvent>, mpsc::UnboundedReceiver<ComparedTrades>)>,
}

impl Worker {
    /// Opens the stored data and connects the worker's components. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the stored data or a venue's settings are unusable.
    pub fn open(
        settings: &WorkerSettings,
        platform: &Platform,
        environment: Environment,
    ) -> Result<Self, WorkerError> {
        let Environment {
            id,
            instance,
            cores,
            tls,
            stores,
            peers,
            set_peer_address,
            control_plane,
            venues,
            metrics,
        } = environment;
        let (region, clock) = (&settings.region, &platform.clock);
        let disk_space = SpaceWatch::new(Arc::clone(clock));
        let supervisor = Supervisor::new(Arc::clone(&platform.spawn), settings.data.display());
        let disk = disk_space.watch(Arc::clone(&platform.disk));
        let platform = &Platform { disk, spawn: supervisor.clone(), ..platform.clone() };
        let log = open_log(settings, platform, &stores)?;
        let mut opened: BTreeMap<ScopeId, (Sink, TierStore)> = BTreeMap::new();
        for scope in settings.scopes.keys() {
            opened.insert(scope.clone(), store::open_with(platform, &stores, scope, region)?);
        }
        let identity = WorkerIdentity::load(
            Arc::clone(&platform.disk),
            worker_name(region.as_str(), &id),
            tls,
        );
        let roster = restore_roster(settings, platform)?;
        let session = restore_session(platform, &roster);
        let overrides = settings.peers.iter().map(|(name, at)| (name.clone(), at.data.clone()));
        let regions = Regions::new(peers, Arc::clone(clock), overrides.collect(), set_peer_address);
        let residencies =
            settings.scopes.iter().filter_map(|(id, it)| Some((id.clone(), it.residency.clone()?)));
        let access = Access::new(Arc::clone(&session), region.clone(), residencies.collect());

        let (events, received) = mpsc::channel(EVENTS_MAX);
        let feeds = Feeds::open(settings, &*venues, events)?;
        let histories = feeds.histories();
        let history: Arc<dyn TradeHistory> = Arc::new(VenueHistories(histories.clone()));
        let reports = feeds.connected_venues().map(|(id, it)| (id.to_string(), it.feed.clone()));
        let reporter = Arc::new(ReportSources {
            latest_space: Arc::default(),
            reads: Arc::default(),
            clock: Arc::clone(clock),
            spawn: Arc::clone(&platform.spawn),
            session: Arc::clone(&session),
            roster: Arc::clone(&roster),
            regions: Arc::clone(&regions),
            event_log: log.clone(),
            scopes: OnceLock::new(),
            feeds: reports.collect(),
            idle_at: Default::default(),
            backups: Default::default(),
            is_probing_disk: Arc::default(),
            disk_space,
        });
        let participant = Participant::Worker { addresses: settings.addresses(), instance };
        let client = SessionClient::new(
            platform.clone(),
            control_plane,
            session.clone(),
            reporter.clone(),
            participant,
        );
        let (comparison_results, comparisons) = mpsc::unbounded_channel();
        let sources = settings.scopes.iter().map(|(id, scope)| {
            (id.clone(), ScopeSources::new(settings.source_set(scope, session.cluster_time())))
        });
        let sources: BTreeMap<ScopeId, ScopeSources> = sources.collect();
        let hot = HotTierConfig {
            region: region.clone(),
            platform: platform.clone(),
            regions: Arc::clone(&regions),
            session: Arc::clone(&session),
            access: Arc::clone(&access),
            scopes: sources.clone(),
            feeds: feeds.opened.iter().map(|(of, it)| (of.venue, it.feed.clone())).collect(),
            histories,
            history: Arc::clone(&history),
            compare_every: settings.compare_every,
            conflict_policy: settings.replication.conflicts.clone(),
            comparison_results,
        };
        let hot = HotTier::open(hot, &log)?;
        hot.follow_scopes();

        let funding = settings.funding_venues.iter().filter_map(|it| venues.open_funding(it));
        let funding: Result<Vec<_>, _> = funding.map(|it| it.map(Arc::new)).collect();
        let funding = funding.map_err(|error| WorkerError::Venue(error.to_string()))?;
        let mut scopes = Scopes::default();
        for ((id, (sink, store)), sources) in opened.iter().zip(sources.values()) {
            let context = TierContext {
                settings: &tier_settings(settings),
                platform,
                id,
                sources,
                sink,
                session: &session,
                client: &client,
                regions: &regions,
                log: &log,
                hot: &hot,
                history: &history,
                funding: &funding,
                status: watch::Sender::default(),
                results: CheckResults::new(id.clone(), region.clone(), metrics.clone()),
            };
            [&supervisor.health, log.tasks(), sink.tasks()]
                .iter()
                .for_each(|it| context.results.supervise(it));
            scopes.add(context, store, &opened, settings.scrub_every)?;
        }
        scopes.check_event_log(settings, platform, &log, &hot);
        let Scopes { runners, mut jobs, handles, coverage_scopes } = scopes;
        let handles = Arc::clone(reporter.scopes.get_or_init(|| Arc::new(handles)));
        let coverage = CoverageTracker::new(CoverageConfig {
            region: region.clone(),
            worker: id,
            tasks: supervisor.health.clone(),
            platform: platform.clone(),
            session: Arc::clone(&session),
            regions: Arc::clone(&regions),
            hot: Arc::clone(&hot),
            history,
            events: feeds.events.clone(),
            scopes: coverage_scopes,
        });

        let lag = &settings.replication;
        let shared = WorkerState {
            region: region.clone(),
            platform: platform.clone(),
            supervisor,
            session,
            client,
            roster,
            access,
            outlets: settings.outlets().into(),
            regions,
            log,
            hot,
            coverage,
            service_levels: Arc::default(),
            budget: ReadBudget::new(cores, Arc::clone(&platform.spawn)),
            file_cache: Arc::default(),
            read_health: Arc::clone(&reporter.reads),
            handles,
            metrics,
            lag_thresholds: (lag.active_active_lag, lag.active_passive_lag),
        };
        jobs.extend(feeds.into_jobs(settings, &shared)?);
        let follower = AssignmentFollower::new(settings.clone(), shared.clone());
        let reload_after = follower.watch_reload();
        jobs.push(job("assignment", |stop| async move {
            _ = stop.run_until_cancelled(follower.run()).await
        }));
        let (platform, latest) = (platform.clone(), Arc::clone(&reporter.latest_space));
        jobs.push(job("space", |stop| async move {
            _ = stop.run_until_cancelled(measure_space(&platform, &latest)).await
        }));
        crate::app::metrics::export(&shared);
        Ok(Self {
            shared,
            reload_after,
            reporter,
            scope_jobs: runners,
            jobs,
            identity: Some(identity),
            inputs: Some((received, comparisons)),
        })
    }

    /// Returns the service that handles other workers' requests on the data port.
    pub fn data_service(&self) -> DataService {
        let WorkerState { handles, session, access, platform, hot, coverage, .. } = &self.shared;
        let sinks = handles.iter().map(|(id, handle)| (id.clone(), handle.sink.clone()));
        let copier = |(id, handle): (&ScopeId, &ScopeHandle)| match &handle.rows {
            ScopeData::Tables(replica) => Some((id.clone(), Arc::clone(&replica.copier))),
            ScopeData::Candles(_) | ScopeData::None => None,
        };
        let validators =
            handles.iter().filter_map(|(id, handle)| Some((id.clone(), handle.validator.clone()?)));
        DataService::new(sinks.collect(), session.clone(), access.clone(), platform.clock.clone())
            .with_calls([COMPARE_ROWS], Arc::new(RowComparisons(validators.collect())))
            .with_calls([COVERAGE, VENUE_FACTS, TRADES], coverage.clone())
            .with_streams(
                [FILES_STREAM_KIND],
                Arc::new(FileServer(handles.iter().filter_map(copier).collect())),
            )
            .with_streams(hot::message::stream_kinds(), hot.clone())
    }
}

/// The feed of every venue, and the channel through which their events reach the event log.
struct Feeds<'a> {
    opened: Vec<(&'a VenueSettings, OpenedVenue)>,
    events: mpsc::Sender<FeedEvent>,
}

impl<'a> Feeds<'a> {
    /// Opens the feeds without pairs. The hot tier gives them theirs.
    fn open(
        settings: &'a WorkerSettings,
        venues: &dyn Venues,
        events: mpsc::Sender<FeedEvent>,
    ) -> Result<Self, WorkerError> {
        let mut opened = Vec::new();
        for venue in &settings.all_venues {
            let feed = venues.open(venue, &Default::default(), events.clone());
            opened.push((venue, feed.map_err(|error| WorkerError::Venue(error.to_string()))?));
        }
        Ok(Self { opened, events })
    }

    /// Returns the venues that this worker connects to itself.
    fn connected_venues(&self) -> impl Iterator<Item = (VenueId, &OpenedVenue)> {
        self.opened.iter().filter(|(of, _)| of.connects).map(|(of, it)| (of.venue, it))
    }

    fn histories(&self) -> BTreeMap<VenueId, Arc<dyn TradeHistory>> {
        self.connected_venues().map(|(id, it)| (id, it.history.clone())).collect()
    }

    /// Returns the jobs that run the venue feeds and publish their trades to message brokers.
    fn into_jobs(
        self,
        settings: &WorkerSettings,
        worker: &WorkerState,
    ) -> Result<Jobs, WorkerError> {
        let WorkerState { log, hot, metrics, .. } = worker;
        let mut jobs: Jobs =
            self.opened.into_iter().flat_map(|(of, it)| venue_jobs(of, it, worker)).collect();
        for fanout in settings.fanout.clone() {
            let syncs = log.sync_promptly();
            let (log, hot, metrics) =
                (log.consumer(fanout.broker.name())?, hot.clone(), metrics.clone());
            jobs.push(job("fanout", |stop| async move {
                fanout.run(log, hot, metrics, stop).await;
                drop(syncs);
            }));
        }
        Ok(jobs)
    }
}

/// The assembled scopes of a worker, and their background jobs.
#[derive(Default)]
struct Scopes {
    /// For each scope, the job that carries out the cluster's directives for that scope.
    runners: Vec<Job>,
    jobs: Jobs,
    handles: BTreeMap<ScopeId, ScopeHandle>,
    coverage_scopes: BTreeMap<ScopeId, CoveredScope>,
}

impl Scopes {
    /// Adds a scope, with the jobs that validate its data and scan its files for damage.
    fn add(
        &mut self,
        context: TierContext<'_>,
        store: &TierStore,
        opened: &BTreeMap<ScopeId, (Sink, TierStore)>,
        scrub_every: Duration,
    ) -> Result<(), WorkerError> {
        let (AssembledScope { scope_job, validator, coverage, jobs }, rows) = match store {
            TierStore::Feed => (hot_scope::assemble(&context), ScopeData::None),
            TierStore::Candles(candles) => {
                let archive = match opened.get(&ScopeId::new(Tier::Cold, context.id.group.as_str()))
                {
                    Some((_, TierStore::Tables(versions, _))) => Some(Arc::new(ArchivedCandles {
                        warm: context.id.clone(),
                        versions: versions.clone(),
                        session: Arc::clone(context.session),
                    }) as _),
                    _ => None,
                };
                (warm::assemble(&context, candles, archive)?, ScopeData::Candles(candles.clone()))
            }
            TierStore::Tables(versions, folder) => {
                let warm = match opened.get(&ScopeId::new(Tier::Warm, context.id.group.as_str())) {
                    Some((sink, TierStore::Candles(candles))) => Some((sink, candles)),
                    _ => None,
                };
                let (scope, tables) = cold::assemble(&context, versions, folder, warm)?;
                (scope, ScopeData::Tables(tables))
            }
        };
        if context.id.tier != Tier::Hot {
            self.jobs.extend(universe::jobs(&context));
        }
        let TierContext { id, sink, sources, .. } = context;
        self.runners.push(scope_job);
        self.jobs.extend(jobs);
        self.coverage_scopes.extend(coverage.map(|coverage| (id.clone(), coverage)));
        if let Some(validator) = validator.clone() {
            let schedule = ValidationSchedule {
                platform: context.platform.clone(),
                sink: sink.clone(),
                validator,
                results: Arc::clone(&context.results),
                session: Arc::clone(context.session),
                validate_every: context.settings.seal_every * VALIDATE_EVERY_BATCHES,
                scrub_every,
            };
            self.jobs.push(job("validation", |stop| schedule.run(stop)));
        }
        let (peers, platform) = (context.peer_replicas(), context.platform.clone());
        let scrubber = Scrubber {
            sink: sink.clone(),
            peers,
            validator: validator.clone(),
            platform,
            scrub_every,
        };
        self.jobs.push(job("scrub", |stop| scrubber.run(stop)));
        context.results.watch(Check::Storage, sink.findings());
        let (sink, status, check_results) =
            (sink.clone(), context.status.subscribe(), context.results);
        let handle =
            ScopeHandle { sink, sources: sources.clone(), rows, status, check_results, validator };
        self.handles.insert(id.clone(), handle);
        Ok(())
    }

    /// Adds the job that scans the event log for damage. Check results are kept per scope, so this job reports its
    /// results under the hot scope.
    fn check_event_log(
        &mut self,
        settings: &WorkerSettings,
        platform: &Platform,
        log: &EventLog,
        hot: &HotTier,
    ) {
        let hot_scope = self.handles.get(&ScopeId::new(Tier::Hot, settings.region.as_str()));
        if let Some(handle) = hot_scope.or(self.handles.values().next()) {
            handle.check_results.watch(Check::EventLog, log.findings());
        }
        let (log, ledger, platform) = (log.clone(), Arc::clone(hot.ledger()), platform.clone());
        let scrubber =
            EventLogScrubber { log, ledger, platform, scrub_every: settings.scrub_every };
        self.jobs.push(job("scrub", |stop| scrubber.run(stop)));
    }
}

/// Creates the check of directives, with the roster that an earlier run pinned.
fn restore_roster(
    settings: &WorkerSettings,
    platform: &Platform,
) -> Result<Arc<RosterGuard>, WorkerError> {
    let (region, anchor) = (settings.region.clone(), settings.roster_anchor);
    let pinned = match roster::file::load(&*platform.disk) {
        Ok(pinned) => pinned,
        Err(error) if anchor.is_some() => {
            tracing::warn!(%error, file = ROSTER_FILE, "cannot read the pinned roster; using the one in worker.yaml");
            PinnedRoster::default()
        }
        Err(cause) => {
            return Err(WorkerError::Roster { path: settings.data.join(ROSTER_FILE), cause });
        }
    };
    Ok(RosterGuard::new(region, anchor, pinned, Arc::clone(&platform.clock)))
}

/// Creates the session state, with the user table that an earlier run saved.
fn restore_session(platform: &Platform, roster: &Arc<RosterGuard>) -> Arc<SessionState> {
    let users = access::load_user_table(&*platform.disk).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the saved user table; the cluster sends it again");
        None
    });
    SessionState::with_check(Arc::clone(&platform.clock), roster.clone(), users)
}

fn tier_settings(settings: &WorkerSettings) -> TierSettings {
    TierSettings {
        region: settings.region.clone(),
        seal_every: settings.seal_every,
        commit_every: settings.commit_every,
        sync_every: settings.sync_every,
        replaced_file_retention: settings.replaced_file_retention,
        copy_rate: settings.copy_rate,
        csv: settings.writes_csv,
        bucket_region: settings.bucket.as_ref().map(|bucket| bucket.location().to_owned()),
    }
}

fn open_log(
    settings: &WorkerSettings,
    platform: &Platform,
    stores: &StoreOptions,
) -> Result<EventLog, WorkerError> {
    let log = EventLogSettings {
        bytes_max: settings.event_log_bytes_max,
        retention: settings.event_log_retention,
        segment_bytes: stores.segment_bytes.unwrap_or(event_log::SEGMENT_BYTES),
        ..EventLogSettings::new(EVENT_LOG_FOLDER, stores.owner)
    };
    let (clock, disk) = (Arc::clone(&platform.clock), Arc::clone(&platform.disk));
    let log = EventLog::open(clock, disk, log, Arc::clone(&stores.driver))?;
    let configured = |name: &str| {
        let is_scope = name.parse().is_ok_and(|scope| settings.scopes.contains_key(&scope));
        is_scope || settings.fanout.iter().any(|fanout| fanout.broker.name() == name)
    };
    removed_scopes::remove_unconfigured_consumers(
        &log,
        &*platform.disk,
        &settings.region,
        configured,
    )
    .map_err(|source| WorkerError::Data { path: settings.data.clone(), source })?;
    Ok(log)
}

/// Returns the jobs that connect to a venue once it has pairs, and monitor its progress.
fn venue_jobs(
    settings: &VenueSettings,
    OpenedVenue { feed, run, .. }: OpenedVenue,
    WorkerState { log, coverage, .. }: &WorkerState,
) -> impl Iterator<Item = (&'static str, Job)> + use<> {
    let (venue, coverage) = (settings.venue, Arc::clone(coverage));
    let is_new = log.resume_points(venue).is_empty();
    let mut pairs = feed.pairs.subscribe();
    let connect = job("venue", move |stop| async move {
        let has_pairs = async { pairs.wait_for(|pairs| !pairs.is_empty()).await.is_ok() };
        if stop.run_until_cancelled(has_pairs).await != Some(true) {
            return;
        }
        let peer_facts =
            tokio::time::timeout(PEER_ID_RESET_TIMEOUT, coverage.wait_for_venue_facts_from_peer());
        if is_new && stop.run_until_cancelled(peer_facts).await.is_none() {
            return;
        }
        run(stop).await;
    });
    let progress = job("progress", move |stop| progress::run(venue.to_string(), feed.report, stop));
    [connect].into_iter().chain(settings.connects.then_some(progress))
}
