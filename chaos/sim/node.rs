//! A simulated node process: everything in `cryptorun node` except HTTP and TLS, including Raft, the API operations,
//! the detector and the controller.

use crate::clock::SimClock;
use crate::cluster::{NAME, NODES, region, timing};
use crate::invariants::Event;
use crate::log::SimLog;
use crate::net::{SimPeers, spawn};
use crate::pager::Pager;
use crate::spawn::{Life, SimSpawn};
use crate::stories::Story;
use crate::world::{Theme, World};
use cryptorun_control::api::{Api, ApiParts, PeerAddress};
use cryptorun_control::history::History;
use cryptorun_control::log::Log;
use cryptorun_control::peer_rpc::PeerHandler;
use cryptorun_control::watch::LeaseWatch;
use cryptorun_control::{access_denials, controller, detector, notifier, upkeep};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::Profile;
use cryptorun_platform::Platform;
use cryptorun_platform::disk::{Keep, SimDisk};
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::segments::Driver;
use cryptorun_platform::spawn::Spawn;
use cryptorun_raft::probe::{self, AppliedEntry, Probe};
use cryptorun_raft::{Io, Member, MemoryStore, Node, NodeSettings};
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
    pub life: u64,
    pub node: Arc<Node>,
    pub api: Api,
    pub disk: SimDisk,
    /// The metrics that the node's HTTP server would update.
    pub metrics: Metrics,
    pub tasks: Arc<Life>,
    _collectors: Arc<CollectorGuard>,
}

/// The state of a node that survives a restart.
pub(crate) struct Remains {
    pub disk: SimDisk,
    /// The disk for the history of reports and decisions, which no guarantee depends on. It is separate, because its
    /// unsynced writes would otherwise trigger every timed crash.
    pub history: SimDisk,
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

pub(crate) fn settings(id: u64) -> NodeSettings {
    let known = NODES.iter().map(|id| (*id, member(*id))).collect();
    NodeSettings::new(id, NAME, PathBuf::from("n"), timing(), known)
}

/// Returns the number of batches that a node would remember of a peer's log after a power cut.
pub(crate) fn remembered(id: u64, remains: &Remains, peer: u64) -> u64 {
    let disk = remains.disk.copy();
    disk.crash(Keep::Nothing);
    let settings = settings(id);
    let driver = Driver::Task {
        spawn: Arc::new(SimSpawn(Arc::default())),
        sync_delay: Arc::new(std::time::Duration::default),
    };
    let disk = Arc::new(disk.restarted());
    probe::remembered_batches(peer, disk, &settings.dir, settings.owner(), driver)
        .unwrap_or_default()
}

/// Passes a node's applied entries and installed snapshots to the invariants.
struct Window {
    world: Arc<World>,
    node: u64,
    life: u64,
}

impl Probe for Window {
    fn applied(&self, seen: AppliedEntry<'_>) {
        if !self.world.is_alive(self.node, self.life) {
            return; // A crashed node's tasks keep running, but must have no effect.
        }
        let AppliedEntry { log_id, hash, .. } = seen;
        self.world.event(format_args!(
            "n{} applies {log_id} {} {}",
            self.node,
            hash.short(),
            crate::explain::entry(seen)
        ));
        self.world.show(&Event::Applied { node: self.node, seen });
    }

    fn installed(&self, index: u64, hash: Hash) {
        self.world.event(format_args!("n{} installs {index} {}", self.node, hash.short()));
        self.world.tally("snapshot_installed");
        self.world.show(&Event::Installed { node: self.node, index, hash });
    }
}

/// Starts a node from its surviving state, or returns the reason that it cannot start.
pub(crate) async fn start(
    world: &Arc<World>,
    id: u64,
    remains: &mut Remains,
) -> Result<(), String> {
    let life = world.next_life();
    remains.disk = remains.disk.restarted();
    remains.history = remains.history.restarted();
    let mut settings = settings(id);
    let sync = world.clone();
    settings.io = Io::Tasks(Arc::new(move || sync.sync_takes(id)));
    settings.segment_bytes = Some(256 << 10);
    (settings.snapshot_every, settings.keep_entries) = (120, 40);
    settings.probe = Some(Arc::new(Window { world: world.clone(), node: id, life }));
    let tasks = Arc::new(Life::default());
    let platform = Platform {
        clock: remains.clock.clone(),
        random: Arc::new(SeededRandom::new(world.draw())),
        spawn: Arc::new(SimSpawn(tasks.clone())),
        disk: crate::mutants::disk(Arc::new(remains.disk.clone()), crate::mutants::Whose::Node),
    };
    world.event(format_args!("n{id} starts, life {life}"));
    world.state().alive.insert(id, life);
    let peers = Arc::new(SimPeers { me: id, life, world: world.clone(), ends: None });
    let store = crate::mutants::store(remains.store.clone());
    let node = match Node::start(settings, platform.clone(), peers, store).await {
        Ok(node) => Arc::new(node),
        Err(error) => {
            world.state().alive.remove(&id);
            let mut text = error.to_string();
            let mut cause: Option<&dyn std::error::Error> = std::error::Error::source(&error);
            while let Some(next) = cause {
                text = format!("{text}: {next}");
                cause = next.source();
            }
            return Err(text);
        }
    };
    let log = SimLog::wrap(node.clone(), world.clone(), life);
    let metrics = Metrics::new();
    let pager = Pager { world: world.clone(), node: id, life };
    let api = api(pager, &log, &platform, &remains.history, &metrics).ok_or("no history")?;
    log.set_forward_handler(Arc::new(PeerHandler(api.clone())));
    let spawner = SimSpawn(tasks.clone());
    spawner.spawn("detector", Box::pin(detector::detect(api.clone())));
    spawner.spawn("access denials", Box::pin(access_denials::run(api.clone())));
    spawner.spawn("notifier", Box::pin(notifier::run(api.clone())));
    if world.theme == Theme::Story(Story::Drained) {
        // Upkeep would do nothing in other runs: it leaves a leader in place for ten minutes.
        spawner.spawn("upkeep", Box::pin(upkeep::run(api.clone())));
    }
    spawner.spawn("controller", Box::pin(controller::control(log.clone(), platform.clone())));
    let disk = remains.disk.clone();
    let _collectors = Arc::new(CollectorGuard(metrics.clone()));
    let handle =
        NodeHandle { id, life, node: node.clone(), api, disk, metrics, tasks, _collectors };
    {
        let mut state = world.state();
        state.services.insert(id, node.service());
        state.nodes.insert(id, handle);
    }
    spawn(world, watch_leader(world.clone(), node, life));
    Ok(())
}

fn api(
    pager: Pager,
    log: &Arc<SimLog>,
    platform: &Platform,
    history: &SimDisk,
    metrics: &Metrics,
) -> Option<Api> {
    let history = History::open(Arc::new(history.clone()), 1 << 20).ok()?;
    let id = pager.node;
    let others = NODES.into_iter().filter(|other| *other != id);
    Some(Api::new(ApiParts {
        log: log.clone(),
        platform: platform.clone(),
        region: region(id).into(),
        name: format!("node-{id}"),
        peer_directory: Arc::new(()),
        tls: None,
        profile: Profile::Near,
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
async fn watch_leader(world: Arc<World>, node: Arc<Node>, life: u64) {
    let mut leadership = node.leadership();
    while world.is_alive(node.id(), life) {
        let now = *leadership.borrow_and_update();
        if now.may_propose {
            world.event(format_args!("n{} leads term {}", node.id(), now.term));
            world.tally("leaderships");
            world.show(&Event::Leads { node: node.id(), term: now.term });
        }
        if leadership.changed().await.is_err() {
            return;
        }
    }
}
