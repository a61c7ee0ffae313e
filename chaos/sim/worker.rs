//! A simulated worker process: the production `cryptorun worker` on a simulated disk, network and venue.

use crate::api_client::SimControl;
use crate::clock::SimClock;
use crate::cluster::{CLUSTER_NAME, REGIONS, region, warm_scope};
use crate::invariants::{Event, Violation, data_complete, moves_accepted};
use crate::market;
use crate::mutants::{self, DiskOwner};
use crate::net::{SimPeers, spawn};
use crate::network::{APPLICATION, WORKER, region_id_of};
use crate::node::CollectorGuard;
use crate::reader::{Reader, TradeIdsBySource};
use crate::session::{SimSession, push_directives, watch_leases};
use crate::signing::Signing;
use crate::spawn::TaskGroup;
use crate::venue::SimVenue;
use crate::world::{Theme, World};
use cryptorun_client::session::client::SessionClient;
use cryptorun_client::session::control::Caller;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::Fate;
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::framed::PeerTarget;
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::segments::{Owner, WriterMode};
use cryptorun_platform::tls::error_chain;
use cryptorun_platform::{Platform, lock};
use cryptorun_worker::app::assembly::{Environment, RunningWorker, Worker};
use cryptorun_worker::app::assignment::KnownAssignment;
use cryptorun_worker::app::settings::{WorkerSettings, read_worker_text};
use cryptorun_worker::ingest::model::Source;
use cryptorun_worker::query::worker_state::WorkerState;
use cryptorun_worker::scope::ScopeWorkerStatus;
use cryptorun_worker::scope::roster::identity::TlsIdentity;
use cryptorun_worker::storage::fenced_log::fence::Sink;
use cryptorun_worker::tiers::handle::{ScopeData, ScopeHandle};
use cryptorun_worker::tiers::store::StoreOptions;
use cryptorun_worker::tiers::warm::candles::CandleStoreHandle;
use futures_util::FutureExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

const SETTINGS: &str = "
data: unused
tls: {cert: unused, key: unused, ca: unused}
control: ['node:7400']
";
/// With these, a one-minute run has many batches, table versions, scans and comparisons between regions.
const SHORT_INTERVALS: &str = "
seal_every: 1500ms
scrub_every: 20s
cold: {commit_every: 4s, sync_every: 10s}
hot: {compare_every: 45s}
";
/// The size of a log segment. It is small, so that logs start new segments within a run.
const SEGMENT_BYTES: u64 = 64 << 10;

/// A running worker. `sink`, `candles` and `status` are those of the warm scope.
#[derive(Clone)]
pub(crate) struct WorkerHandle {
    pub address: u64,
    pub lifetime_id: u64,
    pub tasks: Arc<TaskGroup>,
    pub disk: SimDisk,
    pub shared: WorkerState,
    pub sink: Sink,
    pub candles: CandleStoreHandle,
    pub state: Arc<SessionState>,
    pub client: Arc<SessionClient>,
    pub status: watch::Receiver<ScopeWorkerStatus>,
    pub clock: Arc<SimClock>,
    running: Arc<Mutex<Option<RunningWorker>>>,
    _collectors: Arc<CollectorGuard>,
}

/// The state of a worker that survives a restart.
pub(crate) struct WorkerHost {
    pub disk: SimDisk,
    pub clock: Arc<SimClock>,
    /// The trades that the event log on this disk has acknowledged.
    pub acknowledged_trades: TradeIdsBySource,
    /// The number of times that the disk was wiped or restored to an earlier state.
    pub disks_lost: u32,
    /// Symbols that the worker's settings leave out of a scope.
    pub omitted_sources: BTreeSet<(ScopeId, Source)>,
}

/// Returns the id in the certificate of a worker or an application.
pub(crate) fn certificate_name(address: u64) -> String {
    match address {
        APPLICATION.. => crate::application::SERVICE.to_owned(),
        _ => format!("w-{}", region(region_id_of(address))),
    }
}

fn owner(address: u64) -> Owner {
    let hash = Hash::of(format!("worker {CLUSTER_NAME}/{address}").as_bytes()).0;
    let mut tag = [0; 16];
    tag.copy_from_slice(&hash[..16]);
    Owner(tag)
}

/// Starts a worker from its surviving state, or returns the reason that it cannot start.
pub(crate) fn start(
    world: &Arc<World>,
    region_id: u64,
    host: &mut WorkerHost,
) -> Result<(), Violation> {
    let (address, lifetime_id) = (WORKER + region_id, world.next_lifetime_id());
    host.disk = host.disk.restarted();
    host.disk.set_clock(host.clock.clone());
    let tasks = Arc::new(TaskGroup::default());
    let disk = mutants::wrap_disk(Arc::new(host.disk.clone()), DiskOwner::Worker);
    let platform = world.platform(&host.clock, &tasks, disk);
    world.trace(format_args!("w{region_id} starts, life {lifetime_id}"));
    let environment = environment(world, &platform, (address, lifetime_id), host.disks_lost);
    let known = KnownAssignment::load(&*platform.disk);
    let settings = settings(world, region_id, host)?.assigned(known.as_ref());
    let opened = Worker::open(&settings, &platform, environment);
    let mut worker = opened.map_err(|error| {
        tasks.abort_all();
        error_chain(&error)
    })?;
    let shared = worker.shared.clone();
    let Some(ScopeHandle { sink, rows: ScopeData::Candles(candles), status, .. }) =
        shared.handles.get(&warm_scope()).cloned()
    else {
        return Err("the warm scope has no candles".to_owned());
    };
    let handle = WorkerHandle {
        address,
        lifetime_id,
        tasks,
        disk: host.disk.clone(),
        sink,
        candles,
        state: shared.session.clone(),
        client: shared.client.clone(),
        status,
        clock: host.clock.clone(),
        _collectors: Arc::new(CollectorGuard(shared.metrics.clone())),
        shared,
        running: Arc::new(Mutex::new(Some(worker.start()))),
    };
    if let Err(reason) = check_acknowledged_kept(world, &handle, &host.acknowledged_trades) {
        world.record_violation(format!("queue_kept: worker {address}: {reason}"));
    }
    {
        let mut state = world.state();
        state.lifetime_ids.insert(address, lifetime_id);
        state.services.insert(address, Arc::new(worker.data_service()));
        state.workers.insert(address, handle.clone());
    }
    let (state, client, clock) =
        (handle.state.clone(), handle.client.clone(), handle.clock.clone());
    let session = SimSession { address, lifetime_id, state, client, clock };
    for (id, scope) in handle.shared.handles.iter() {
        spawn(world, watch_sink(world.clone(), handle.clone(), scope.sink.clone()));
        spawn(world, watch_leases(world.clone(), session.clone(), id.clone()));
    }
    if !world.theme.is_directed() {
        let reader = data_complete::watch(world.clone(), handle.clone());
        platform.spawn.spawn("reader", Box::pin(reader));
    }
    if world.signing != Signing::Off {
        spawn(world, moves_accepted::watch(world.clone(), handle.clone()));
    }
    spawn(world, push_directives(world.clone(), session));
    Ok(())
}

fn settings(world: &World, region_id: u64, host: &WorkerHost) -> Result<WorkerSettings, Violation> {
    let scope = |id: &ScopeId| {
        let mut sources = market::sources();
        sources.retain(|source| !host.omitted_sources.contains(&(id.clone(), source.clone())));
        let quiet = matches!(world.theme, Theme::Healthy).then_some(market::QUIET_SYMBOL.0);
        let symbols: Vec<&str> = sources.iter().map(|it| it.symbol.as_str()).chain(quiet).collect();
        match id.tier {
            Tier::Hot | Tier::App => format!("{id}: {{}}"),
            Tier::Warm | Tier::Cold => format!("{id}: {{symbols: [{}]}}", symbols.join(", ")),
        }
    };
    let scopes = world.scopes.iter().map(scope).collect::<Vec<_>>().join(", ");
    let intervals = if world.theme.has_shipped_timers() { "" } else { SHORT_INTERVALS };
    let text = format!("region: {}\nscopes: {{{scopes}}}{SETTINGS}{intervals}", region(region_id));
    read_worker_text("worker.yaml", &text).map_err(|problems| problems.to_string())
}

fn environment(
    world: &Arc<World>,
    platform: &Platform,
    (address, lifetime_id): (u64, u64),
    instance: u32,
) -> Environment {
    let driver = {
        let (spawn, world) = (platform.spawn.clone(), world.clone());
        move || {
            let world = world.clone();
            let sync_delay = Arc::new(move || world.sync_latency(address));
            WriterMode::Task { spawn: spawn.clone(), sync_delay }
        }
    };
    let ends: Arc<Mutex<BTreeMap<u64, u64>>> = Arc::default();
    let peers =
        SimPeers { address, lifetime_id, world: world.clone(), peer_addresses: Some(ends.clone()) };
    let locate = move |number: u64, target: Option<PeerTarget>| {
        let region = target.and_then(|target| target.region);
        let found = (1..).zip(REGIONS).find(|(_, name)| region.as_deref() == Some(name));
        let mut ends = lock(&ends);
        match found {
            Some((region_id, _)) => ends.insert(number, WORKER + region_id),
            None => ends.remove(&number),
        };
    };
    Environment {
        cores: 1,
        id: certificate_name(address),
        instance,
        tls: TlsIdentity::without_tls(&address.to_string()),
        stores: StoreOptions {
            owner: owner(address),
            driver: Arc::new(driver),
            segment_bytes: Some(SEGMENT_BYTES),
            data_dir: None,
            bucket: None,
            read_group: None,
        },
        peers: Arc::new(peers),
        set_peer_address: Box::new(locate),
        control_plane: Caller::new(Arc::new(SimControl {
            world: world.clone(),
            address,
            lifetime_id,
        })),
        venues: Arc::new(SimVenue {
            world: world.clone(),
            region_id: region_id_of(address),
            clock: platform.clock.clone(),
        }),
        metrics: Metrics::new(),
    }
}

/// Checks that the event log still has every trade that it acknowledged.
fn check_acknowledged_kept(
    world: &Arc<World>,
    worker: &WorkerHandle,
    acknowledged: &TradeIdsBySource,
) -> Result<(), Violation> {
    let logged = Reader::new(world.clone(), worker.clone()).event_log_trades()?;
    for (source, ids) in acknowledged {
        let gone = logged.get(source).map_or_else(|| ids.clone(), |logged| ids.without(logged));
        if !gone.is_empty() {
            return Err(format!("acknowledged trades {gone:?} of {source} are gone"));
        }
    }
    Ok(())
}

impl WorkerHandle {
    /// Returns the trades that the event log has acknowledged so far.
    pub fn acknowledged_trades(&self) -> TradeIdsBySource {
        let received = |source| {
            let ids = self.shared.hot.ledger().received(&source);
            (source, ids)
        };
        market::sources().into_iter().map(received).collect()
    }

    /// Returns the fatal error that would make the real process exit, if one has occurred.
    pub fn failure(&self) -> Option<String> {
        let mut running = lock(&self.running);
        running.as_mut()?.wait_for_failure().now_or_never().map(|error| error.to_string())
    }

    /// Stops the worker gracefully: its scopes stop first, then its session ends.
    pub async fn stop(&self) {
        let running = lock(&self.running).take();
        if let Some(running) = running {
            let _ = tokio::time::timeout(Duration::from_secs(10), running.stop()).await;
        }
    }
}

/// Emits an event for each change of a sink's state, and for each write that becomes visible.
async fn watch_sink(world: Arc<World>, worker: WorkerHandle, sink: Sink) {
    let (scope, mut views) = (sink.scope(), sink.watch());
    let mut seen = last_visible_write(&sink);
    let mut fenced = views.borrow().rejected_writes;
    loop {
        let view = views.borrow_and_update().clone();
        if !world.is_alive(worker.address, worker.lifetime_id) {
            return;
        }
        let (address, lifetime_id) = (worker.address, worker.lifetime_id);
        world.emit_in_scope(
            scope,
            &Event::SinkChanged { worker: address, lifetime_id, view: &view },
        );
        if view.rejected_writes > fenced {
            fenced = view.rejected_writes;
            world.tally("late_write");
        }
        let now = last_visible_write(&sink);
        if now != seen
            && let Some((token, seq)) = now
        {
            seen = now;
            if view.end.seq == seq {
                let (at, region_id) = (view.end, region_id_of(address));
                world.trace(format_args!("w{region_id} wrote {at} of {scope} under {token}"));
                world.tally("visible_writes");
                world.emit_in_scope(
                    scope,
                    &Event::WriteVisible { worker: worker.address, token, at },
                );
            }
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the token and sequence number of the sink's newest own write that became visible.
fn last_visible_write(sink: &Sink) -> Option<(Token, u64)> {
    let journal = sink.journal();
    let newest = journal.iter().rev().find(|range| range.fate == Fate::Visible)?;
    Some((newest.token, newest.to_seq))
}
