//! A simulated node process: everything in `cryptorun node` except HTTP and TLS, including Raft, the API operations,
//! the detector and the controller.

use crate::clock::SimClock;
use crate::cluster::{CLUSTER_NAME, NODES, profile, region, timing};
use crate::faults::after_power_cut;
use crate::invariants::{Event, Violation};
use crate::log::SimLog;
use crate::mutants::{self, DiskOwner};
use crate::net::{SimPeers, spawn};
use crate::pager::Pager;
use crate::spawn::{SimSpawn, TaskGroup};
use crate::stories::Story;
use crate::world::{Theme, World};
use cryptorun_control::history::ReportHistory;
use cryptorun_control::log::ReplicatedLog;
use cryptorun_control::peer_server::NodeRequestHandler;
use cryptorun_control::service::{PeerAddress, Service, ServiceDeps, access_denials};
use cryptorun_control::watch::LeaseWatch;
use cryptorun_control::{controller, detector, notifier, upkeep};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::Timing;
use cryptorun_platform::Platform;
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::segments::WriterMode;
use cryptorun_platform::spawn::Spawn;
use cryptorun_platform::tls::error_chain;
use cryptorun_raft::probe::{self, AppliedEntry, RaftProbe};
use cryptorun_raft::{IoMode, Member, MemoryStore, Node, RaftSettings};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

/// Clears the metric collectors on drop. They form a reference cycle with their process, which would otherwise never be
/// freed.
pub(crate) struct CollectorGuard(pub Metrics);

impl Drop for CollectorGuard {
    fn drop(&mut self) {
        self.0.clear_collectors();
    }
}

/// A running node.
#[derive(Clone)]
pub(crate) struct NodeHandle {
    pub id: u64,
    pub lifetime_id: u64,
    pub node: Arc<Node>,
    pub api: Service,
    pub disk: SimDisk,
    /// The metrics that the node's HTTP server would update.
    pub metrics: Metrics,
    pub tasks: Arc<TaskGroup>,
    _collectors: Arc<CollectorGuard>,
}

/// The state of a node that survives a restart.
pub(crate) struct NodeHost {
    pub disk: SimDisk,
    /// The disk for the history of health reports and decisions, on which no guarantee depends. It is a separate disk
    /// because crashes are timed to hit unsynced writes, and the history's unsynced writes would otherwise trigger
    /// every such crash.
    pub history_disk: SimDisk,
    pub store: MemoryStore,
    pub clock: Arc<SimClock>,
}

pub(crate) fn member(id: u64) -> Member {
    Member {
        region: region(id).into(),
        name: format!("node-{id}"),
        raft: format!("{id}:7401"),
        api: format!("{id}:7400"),
        disk: None,
    }
}

pub(crate) fn settings(id: u64) -> RaftSettings {
    settings_with(id, timing())
}

fn settings_with(id: u64, timing: Timing) -> RaftSettings {
    let known = NODES.iter().map(|id| (*id, member(*id))).collect();
    RaftSettings::new(id, CLUSTER_NAME, PathBuf::from("n"), timing, known)
}

/// Returns how many batches of a peer's log this node would still know of after a power cut.
pub(crate) fn remembered_peer_batches(id: u64, host: &NodeHost, peer: u64) -> u64 {
    let settings = settings(id);
    let driver = WriterMode::Task {
        spawn: Arc::new(SimSpawn(Arc::default())),
        sync_delay: Arc::new(std::time::Duration::default),
    };
    let disk = Arc::new(after_power_cut(&host.disk));
    probe::recorded_peer_batch_count(peer, disk, &settings.dir, settings.owner(), driver)
        .unwrap_or_default()
}

/// Passes a node's applied entries and installed snapshots to the invariants.
struct InvariantProbe {
    world: Arc<World>,
    node: u64,
    lifetime_id: u64,
}

impl RaftProbe for InvariantProbe {
    fn applied(&self, seen: AppliedEntry<'_>) {
        if !self.world.is_alive(self.node, self.lifetime_id) {
            return; // A crashed node's tasks keep running, but must have no effect.
        }
        let AppliedEntry { log_id, hash, .. } = seen;
        let (node, entry) = (self.node, crate::explain::describe_entry(seen));
        self.world.trace(format_args!("n{node} applies {log_id} {} {entry}", hash.short()));
        let is_first = self.world.state().first_apply.is_new(&seen);
        self.world.emit(&Event::Applied { node, seen, is_first });
    }

    fn installed(&self, index: u64, hash: Hash) {
        self.world.trace(format_args!("n{} installs {index} {}", self.node, hash.short()));
        self.world.tally("snapshot_installed");
        self.world.emit(&Event::SnapshotInstalled { node: self.node, index, hash });
    }
}

/// Starts a node from its surviving state, or returns the reason that it cannot start.
pub(crate) async fn start(
    world: &Arc<World>,
    id: u64,
    host: &mut NodeHost,
) -> Result<(), Violation> {
    let lifetime_id = world.next_lifetime_id();
    host.disk = host.disk.restarted();
    host.history_disk = host.history_disk.restarted();
    let mut settings = settings_with(id, Timing::of(profile(world.theme)));
    let sync = world.clone();
    settings.io = IoMode::Tasks(Arc::new(move || sync.sync_latency(id)));
    settings.segment_bytes = Some(256 << 10);
    (settings.snapshot_every, settings.keep_entries) =
        if world.theme.has_shipped_timers() { (2000, 500) } else { (120, 40) };
    settings.probe = Some(Arc::new(InvariantProbe { world: world.clone(), node: id, lifetime_id }));
    let tasks = Arc::new(TaskGroup::default());
    let disk = mutants::wrap_disk(Arc::new(host.disk.clone()), DiskOwner::Node);
    let platform = world.platform(&host.clock, &tasks, disk);
    world.trace(format_args!("n{id} starts, life {lifetime_id}"));
    world.emit(&Event::NodeStarted { node: id });
    world.state().lifetime_ids.insert(id, lifetime_id);
    let peers =
        Arc::new(SimPeers { address: id, lifetime_id, world: world.clone(), peer_addresses: None });
    let store = mutants::wrap_store(host.store.clone());
    let started = Node::start(settings, platform.clone(), peers, store).await;
    let node = Arc::new(started.map_err(|error| {
        world.state().lifetime_ids.remove(&id);
        error_chain(&error)
    })?);
    let log = SimLog::wrap(node.clone(), world.clone(), lifetime_id);
    let metrics = Metrics::new();
    let pager = Pager { world: world.clone(), node: id, lifetime_id };
    let api = api(pager, &log, &platform, &host.history_disk, &metrics).ok_or("no history")?;
    log.set_forward_handler(Arc::new(NodeRequestHandler(api.clone())));
    let spawner = SimSpawn(tasks.clone());
    spawner.spawn("detector", Box::pin(detector::detect(api.clone())));
    spawner.spawn("access denials", Box::pin(access_denials::run(api.clone())));
    spawner.spawn("notifier", Box::pin(notifier::run(api.clone())));
    if world.theme == Theme::Story(Story::Drained) {
        // The leader's maintenance loop runs only in this story. In other runs it would do nothing, because it leaves a
        // leader in place for ten minutes.
        spawner.spawn("upkeep", Box::pin(upkeep::run(api.clone())));
    }
    spawner.spawn("controller", Box::pin(controller::run_controller_loop(api.clone())));
    let disk = host.disk.clone();
    let _collectors = Arc::new(CollectorGuard(metrics.clone()));
    let handle =
        NodeHandle { id, lifetime_id, node: node.clone(), api, disk, metrics, tasks, _collectors };
    {
        let mut state = world.state();
        state.services.insert(id, node.service());
        state.nodes.insert(id, handle);
    }
    spawn(world, watch_leader(world.clone(), node, lifetime_id));
    Ok(())
}

fn api(
    pager: Pager,
    log: &Arc<SimLog>,
    platform: &Platform,
    history: &SimDisk,
    metrics: &Metrics,
) -> Option<Service> {
    let history = ReportHistory::open(Arc::new(history.clone()), 1 << 20).ok()?;
    let id = pager.node;
    let others = NODES.into_iter().filter(|other| *other != id);
    Some(Service::new(ServiceDeps {
        log: log.clone(),
        platform: platform.clone(),
        region: region(id).into(),
        name: format!("node-{id}"),
        peer_directory: Arc::new(()),
        tls: None,
        profile: profile(pager.world.theme),
        peers: others
            .map(|n| (n, PeerAddress { region: region(n).into(), api: format!("{n}:7400") }))
            .collect::<BTreeMap<_, _>>(),
        leases: LeaseWatch::default(),
        history: Arc::new(history),
        metrics: metrics.clone(),
        notification_sender: Arc::new(pager),
    }))
}

/// Emits an event whenever this node becomes leader.
async fn watch_leader(world: Arc<World>, node: Arc<Node>, lifetime_id: u64) {
    let mut leadership = node.leadership();
    while world.is_alive(node.id(), lifetime_id) {
        let now = *leadership.borrow_and_update();
        if now.may_propose {
            world.trace(format_args!("n{} leads term {}", node.id(), now.term));
            world.tally("leaderships");
            world.emit(&Event::BecameLeader { node: node.id(), term: now.term });
        } else if now.leading {
            world.emit(&Event::Elected { term: now.term, last: node.metrics().last.unwrap_or(0) });
        }
        if leadership.changed().await.is_err() {
            return;
        }
    }
}
