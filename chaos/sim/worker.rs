//! A simulated worker process: the production `cryptorun worker` on a simulated disk, network and venue.

use crate::api_client::Line;
use crate::clock::SimClock;
use crate::cluster::{NAME, REGIONS, region, warm};
use crate::invariants::{Event, data_complete};
use crate::market;
use crate::net::{SimPeers, spawn};
use crate::network::{APPLICATION, WORKER, place};
use crate::node::CollectorGuard;
use crate::reader::{Reader, SourceIds};
use crate::session::{SimSession, push, watch_leases};
use crate::spawn::{Life, SimSpawn};
use crate::venue::SimVenue;
use crate::world::World;
use cryptorun_client::session::client::SessionClient;
use cryptorun_client::session::control::Caller;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::position::Hash;
use cryptorun_core::wire::Fate;
use cryptorun_platform::Platform;
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::framed::Target;
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::segments::{Driver, Owner};
use cryptorun_platform::tls::error_chain;
use cryptorun_worker::app::assembly::{Environment, Running, Worker};
use cryptorun_worker::app::settings::{WorkerSettings, read_worker_text};
use cryptorun_worker::ingest::model::Source;
use cryptorun_worker::query::worker_state::Shared;
use cryptorun_worker::scope::Status;
use cryptorun_worker::storage::fenced_log::fence::Sink;
use cryptorun_worker::tiers::handle::{Rows, ScopeHandle};
use cryptorun_worker::tiers::store::StoreOptions;
use cryptorun_worker::tiers::warm::candles::Candles;
use futures_util::FutureExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// Intervals are short, so that a run of a minute has many batches, versions, scans and comparisons.
const SETTINGS: &str = "
data: unused
tls: {cert: unused, key: unused, ca: unused}
control: ['node:7400']
seal_every: 1500ms
scrub_every: 20s
cold: {commit_every: 4s, look_every: 10s}
hot: {compare_every: 45s}
";
/// Small, so that logs roll over within a run.
const SEGMENT_BYTES: u64 = 64 << 10;

/// A running worker. `sink`, `candles` and `status` are those of the warm scope.
#[derive(Clone)]
pub(crate) struct WorkerHandle {
    pub end: u64,
    pub life: u64,
    pub tasks: Arc<Life>,
    pub disk: SimDisk,
    pub shared: Shared,
    pub sink: Sink,
    pub candles: Candles,
    pub state: Arc<SessionState>,
    pub client: Arc<SessionClient>,
    pub status: watch::Receiver<Status>,
    pub clock: Arc<SimClock>,
    running: Arc<Mutex<Option<Running>>>,
    _collectors: Arc<CollectorGuard>,
}

/// The state of a worker that survives a restart.
pub(crate) struct Remains {
    pub disk: SimDisk,
    pub clock: Arc<SimClock>,
    /// The trades that the event log on this disk has acknowledged.
    pub acknowledged: SourceIds,
    /// The number of times that the disk was wiped or restored to an earlier state.
    pub disks_lost: u32,
    /// Symbols that the worker's settings leave out of a scope.
    pub omitted: BTreeSet<(ScopeId, Source)>,
}

/// Returns the id in the certificate of a worker or an application.
pub(crate) fn name(end: u64) -> String {
    match end {
        APPLICATION.. => crate::application::SERVICE.to_owned(),
        _ => format!("w-{}", region(place(end))),
    }
}

fn owner(end: u64) -> Owner {
    let hash = Hash::of(format!("worker {NAME}/{end}").as_bytes()).0;
    let mut tag = [0; 16];
    tag.copy_from_slice(&hash[..16]);
    Owner(tag)
}

/// Starts a worker from its surviving state, or returns the reason that it cannot start.
pub(crate) fn start(world: &Arc<World>, place: u64, remains: &mut Remains) -> Result<(), String> {
    let (end, life) = (WORKER + place, world.next_life());
    remains.disk = remains.disk.restarted();
    remains.disk.set_clock(remains.clock.clone());
    let tasks = Arc::new(Life::default());
    let platform = Platform {
        clock: remains.clock.clone(),
        random: Arc::new(SeededRandom::new(world.draw())),
        spawn: Arc::new(SimSpawn(tasks.clone())),
        disk: crate::mutants::disk(Arc::new(remains.disk.clone()), crate::mutants::Whose::Worker),
    };
    world.event(format_args!("w{place} starts, life {life}"));
    let environment = environment(world, &platform, (end, life), remains.disks_lost);
    let opened = Worker::open(&settings(world, place, remains)?, &platform, environment);
    let mut worker = opened.map_err(|error| {
        tasks.end();
        error_chain(&error)
    })?;
    let shared = worker.shared.clone();
    let Some(ScopeHandle { sink, rows: Rows::Candles(candles), status, .. }) =
        shared.handles.get(&warm()).cloned()
    else {
        return Err("the warm scope has no candles".to_owned());
    };
    let handle = WorkerHandle {
        end,
        life,
        tasks,
        disk: remains.disk.clone(),
        sink,
        candles,
        state: shared.session.clone(),
        client: shared.client.clone(),
        status,
        clock: remains.clock.clone(),
        _collectors: Arc::new(CollectorGuard(shared.metrics.clone())),
        shared,
        running: Arc::new(Mutex::new(Some(worker.start()))),
    };
    if let Err(why) = has_kept(world, &handle, &remains.acknowledged) {
        world.violation(format!("queue_kept: worker {end}: {why}"));
    }
    {
        let mut state = world.state();
        state.alive.insert(end, life);
        state.services.insert(end, Arc::new(worker.data_service()));
        state.workers.insert(end, handle.clone());
    }
    let (state, client, clock) =
        (handle.state.clone(), handle.client.clone(), handle.clock.clone());
    let session = SimSession { end, life, state, client, clock };
    for (id, scope) in handle.shared.handles.iter() {
        spawn(world, watch_sink(world.clone(), handle.clone(), scope.sink.clone()));
        spawn(world, watch_leases(world.clone(), session.clone(), id.clone()));
    }
    if !world.theme.is_directed() {
        platform
            .spawn
            .spawn("reader", Box::pin(data_complete::watch(world.clone(), handle.clone())));
    }
    spawn(world, push(world.clone(), session));
    Ok(())
}

fn settings(world: &World, place: u64, remains: &Remains) -> Result<WorkerSettings, String> {
    let scope = |id: &ScopeId| {
        let mut sources = market::sources();
        sources.retain(|source| !remains.omitted.contains(&(id.clone(), source.clone())));
        let symbols: Vec<&str> = sources.iter().map(|source| source.symbol.as_str()).collect();
        match id.tier {
            Tier::Hot | Tier::App => format!("{id}: {{}}"),
            Tier::Warm | Tier::Cold => format!("{id}: {{symbols: [{}]}}", symbols.join(", ")),
        }
    };
    let scopes = world.scopes.iter().map(scope).collect::<Vec<_>>().join(", ");
    let text = format!("region: {}\nscopes: {{{scopes}}}{SETTINGS}", region(place));
    read_worker_text("worker.yaml", &text).map_err(|problems| problems.to_string())
}

fn environment(
    world: &Arc<World>,
    platform: &Platform,
    (end, life): (u64, u64),
    instance: u32,
) -> Environment {
    let driver = {
        let (spawn, world) = (platform.spawn.clone(), world.clone());
        move || {
            let world = world.clone();
            let sync_delay = Arc::new(move || world.sync_takes(end));
            Driver::Task { spawn: spawn.clone(), sync_delay }
        }
    };
    let ends: Arc<Mutex<BTreeMap<u64, u64>>> = Arc::default();
    let peers = SimPeers { me: end, life, world: world.clone(), ends: Some(ends.clone()) };
    let locate = move |number: u64, target: Option<Target>| {
        let region = target.and_then(|target| target.region);
        let found = (1..).zip(REGIONS).find(|(_, name)| region.as_deref() == Some(name));
        let mut ends = ends.lock().unwrap_or_else(PoisonError::into_inner);
        match found {
            Some((place, _)) => ends.insert(number, WORKER + place),
            None => ends.remove(&number),
        };
    };
    Environment {
        id: name(end),
        instance,
        stores: StoreOptions {
            owner: owner(end),
            driver: Arc::new(driver),
            segment_bytes: Some(SEGMENT_BYTES),
            data: None,
            bucket: None,
            read_group: None,
        },
        peers: Arc::new(peers),
        locate: Box::new(locate),
        control: Caller::new(Arc::new(Line { world: world.clone(), end, life })),
        venues: Arc::new(SimVenue {
            world: world.clone(),
            place: place(end),
            clock: platform.clock.clone(),
        }),
        metrics: Metrics::new(),
    }
}

/// Checks that the event log still has every trade that it acknowledged.
fn has_kept(
    world: &Arc<World>,
    worker: &WorkerHandle,
    acknowledged: &SourceIds,
) -> Result<(), String> {
    let logged = Reader::new(world.clone(), worker.clone()).event_log()?;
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
    pub fn acknowledged(&self) -> SourceIds {
        let received = |source| {
            let ids = self.shared.hot.ledger().received(&source);
            (source, ids)
        };
        market::sources().into_iter().map(received).collect()
    }

    /// Returns why the process would exit, if it would.
    pub fn failure(&self) -> Option<String> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.as_mut()?.failure().now_or_never().map(|error| error.to_string())
    }

    /// Stops the worker gracefully: its scopes stop first, then its session ends.
    pub async fn stop(&self) {
        let running = self.running.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(running) = running {
            let _ = tokio::time::timeout(Duration::from_secs(10), running.stop()).await;
        }
    }
}

/// Emits an event for each change of a sink's state, and for each write that becomes visible.
async fn watch_sink(world: Arc<World>, worker: WorkerHandle, sink: Sink) {
    let (scope, mut views) = (sink.scope(), sink.watch());
    let mut seen = visible(&sink);
    let mut fenced = views.borrow().fenced;
    loop {
        let view = views.borrow_and_update().clone();
        if !world.is_alive(worker.end, worker.life) {
            return;
        }
        world.show_in(scope, &Event::Sink { worker: worker.end, life: worker.life, view: &view });
        if view.fenced > fenced {
            fenced = view.fenced;
            world.tally("late_write");
        }
        let now = visible(&sink);
        if now != seen
            && let Some((token, seq)) = now
        {
            seen = now;
            if view.end.seq == seq {
                let at = view.end;
                world.event(format_args!(
                    "w{} wrote {at} of {scope} under {token}",
                    place(worker.end)
                ));
                world.tally("visible_writes");
                world.show_in(scope, &Event::Visible { worker: worker.end, token, at });
            }
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the token and sequence number of the sink's newest own write that became visible.
fn visible(sink: &Sink) -> Option<(cryptorun_core::types::token::Token, u64)> {
    let journal = sink.journal();
    let newest = journal.iter().rev().find(|range| range.fate == Fate::Visible)?;
    Some((newest.token, newest.to_seq))
}
