//! The simulated three-region cluster and the phases of a run: initialize, inject faults, heal, converge.

use crate::clock::SimClock;
use crate::diagnosis::{self, Label};
use crate::invariants::{Event, Violation, data_complete};
use crate::nemesis::{self, Nemesis};
use crate::net::spawn;
use crate::network::{USER, WORKER};
use crate::signing::{self, ADMIN, Signing};
use crate::stories::{self, Story};
use crate::world::{Theme, World};
use crate::{api_client, application, boundaries, node, pager, signals, worker, workload};
use cryptorun_control::service::{ReadQuery, Service};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::config::{ClusterConfig, Limits, RegionConfig};
use cryptorun_core::model::promotion::State;
use cryptorun_core::model::scope::{Mode, PartitionWrites, Phase, ScopeId, ScopePolicy, Tier};
use cryptorun_core::model::users::{Actor, Grant, OperatorId, Person, Role};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, Profile, Timing};
use cryptorun_core::wire::InitRequest;
use cryptorun_platform::disk::{CrashSurvival, SimDisk};
use cryptorun_raft::MemoryStore;
use cryptorun_worker::storage::fenced_log::fence::SinkView;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Cluster name in certificates.
pub(crate) const CLUSTER_NAME: &str = "sim";
/// The node ids, in the order of [`REGIONS`]. A node's id is also the id of its region.
pub(crate) const NODES: [u64; 3] = [1, 2, 3];
pub(crate) const REGIONS: [&str; 3] = ["us-east-1", "us-west-2", "eu-west-1"];
pub(crate) const APPROVERS: [&str; 3] = ["ana", "ben", "eve"];
/// The group names of the scopes that serve as read/write registers for the linearizability checks. No worker holds
/// these scopes.
pub(crate) const REGISTERS: [&str; 3] = ["register-1", "register-2", "register-3"];

/// Returns a timing profile with short leases, so that a short run covers many lease changes.
pub(crate) fn timing() -> Timing {
    Timing::of(Profile::Near)
}

pub(crate) fn profile(theme: Theme) -> Profile {
    if theme.has_shipped_timers() { Profile::Wan } else { Profile::Near }
}

pub(crate) fn region(region_id: u64) -> &'static str {
    REGIONS[usize::try_from(region_id.saturating_sub(1)).unwrap_or(0) % 3]
}

/// Returns the warm scope, which every run has and all workers compete for.
pub(crate) fn warm_scope() -> ScopeId {
    ScopeId::new(Tier::Warm, "global")
}

pub(crate) fn cold_scope() -> ScopeId {
    ScopeId::new(Tier::Cold, "global")
}

/// Returns the scopes whose data the workers store. A scripted run follows one promotion, so it has only the warm
/// scope. Workers exchange trades in every run, whatever its scopes.
pub(crate) fn scopes(theme: Theme, seed: u64) -> Vec<ScopeId> {
    match theme.is_directed() {
        _ if theme.has_shipped_timers() => [warm_scope(), cold_scope()]
            .into_iter()
            .chain(REGIONS.map(|it| ScopeId::new(Tier::Hot, it)))
            .collect(),
        true => vec![warm_scope()],
        false => vec![warm_scope(), cold_scope(), ScopeId::new(Tier::Hot, region(1 + seed % 3))],
    }
}

/// Returns this run's policy for a holder that is partitioned from the cluster.
pub(crate) fn partition_writes(world: &World) -> PartitionWrites {
    let forks = match world.theme {
        Theme::Story(Story::ForkMerge) => world.seed() % 2 == 1,
        theme => !theme.is_directed() && world.seed() / 16 % 2 == 1,
    };
    if forks { PartitionWrites::Fork } else { PartitionWrites::Stop }
}

fn config(world: &World) -> ClusterConfig {
    let regions = NODES.iter().zip(REGIONS).map(|(node, name)| {
        let (raft, api) = (format!("{node}:7401"), format!("{node}:7400"));
        (RegionName::from(name), RegionConfig { aliases: Vec::new(), node: *node, raft, api })
    });
    let line = |role| Person { grants: vec![Grant { role, tier: None, region: None }] };
    let mut people: BTreeMap<OperatorId, Person> =
        APPROVERS.iter().map(|id| (OperatorId::from(*id), line(Role::Approver))).collect();
    people.insert(ADMIN.into(), line(Role::Admin));
    // The policy is derived from the seed without drawing a random number, so that the seed's random sequence is
    // unaffected.
    let partition_writes = partition_writes(world);
    let policy = |members: &[&str], mode, people| ScopePolicy {
        primary: members[0].into(),
        members: members.iter().map(|name| (*name).into()).collect(),
        mode,
        people,
        partition_writes,
        residency: None,
        on_silence: pager::on_silence_policy(world),
    };
    // Boundary and story runs script their approvals, so the number of approvers and the approval timeout are not
    // random.
    let directed = matches!(world.theme, Theme::Boundary(_) | Theme::Story(_));
    let story = match world.theme {
        Theme::Story(story) => Some(story),
        _ => None,
    };
    // Scripted runs require approval, because an automatic promotion would end the fault that is being diagnosed, or
    // would start too early.
    let is_shipped = world.theme.has_shipped_timers();
    let needs_approval = world.theme.is_directed() && !is_shipped
        || world.random_below(if is_shipped { 3 } else { 2 }) > 0;
    let mode = if needs_approval { Mode::Approve } else { Mode::Auto };
    let quiet = world.theme.is_quiet();
    let people_needed = if world.random_below(4) == 0 && !directed { 1 } else { 2 };
    let mut scopes = BTreeMap::from([(warm_scope(), policy(&REGIONS, mode, people_needed))]);
    let application = world.theme.has_application().then(application::scope);
    for id in world.scopes.iter().filter(|id| **id != warm_scope()).chain(&application) {
        let (primary, mode, people) = match id.tier {
            Tier::Hot => (id.group.as_str(), Mode::Auto, 1),
            Tier::Warm | Tier::Cold | Tier::App => (*world.pick(&REGIONS), mode, people_needed),
        };
        let (partition_writes, on_silence) = (PartitionWrites::Stop, None);
        let shared = policy(&REGIONS, mode, people);
        scopes.insert(
            id.clone(),
            ScopePolicy { primary: primary.into(), partition_writes, on_silence, ..shared },
        );
    }
    for (group, home) in REGISTERS.iter().zip(REGIONS).filter(|_| !is_shipped) {
        let id = nemesis::register_scope(group);
        scopes.insert(id, policy(&[home], Mode::Observe, 2));
    }
    let short_approval = world.random_below(3) == 0 && !directed;
    let approval = match story {
        Some(Story::AbsentApprover) => Millis::mins(2), // Several requests must expire within the story's ten minutes.
        _ if short_approval => Millis::secs(4),
        _ => Millis::mins(30),
    };
    // These stories need a short failure detection time. A partition of 43 s, for example, ends before the default of
    // one minute has passed.
    let may_wait = !matches!(
        story,
        Some(
            Story::PartitionWithPromotion
                | Story::SealedWhileBehind
                | Story::IdleHolder
                | Story::ForgedGrant
        )
    );
    // In `PartitionWithPromotion`, the limit on the target's replication lag may be only three seconds. That can rule
    // out a failover, so that an emergency promotion is needed.
    let small_gap = directed && story != Some(Story::PartitionWithPromotion);
    let detection = match quiet {
        true => Millis::secs(5),
        // Sometimes use the default detection time, because it exceeds some step deadlines, unlike the short times of
        // other runs.
        false if directed && world.random_below(3) == 0 && may_wait => Limits::default().detection,
        false => Millis::secs(5 + world.random_below(4)),
    };
    // Short limits, so that a one-minute run covers whole failovers.
    let short_limits = Limits {
        detection,
        cooldown: Millis::secs(2),
        daily_budget: 1000,
        regrant_max: 1000,
        emergency_age: Millis::secs(15),
        behind_max: Millis::secs(if world.random_below(2) == 0 || small_gap { 90 } else { 3 }),
        approval,
        ..Limits::default()
    };
    ClusterConfig {
        version: 1,
        name: CLUSTER_NAME.to_owned(),
        timing: Timing::of(profile(world.theme)),
        regions: regions.collect(),
        people,
        scopes,
        limits: if is_shipped { Limits::default() } else { short_limits },
        notify: pager::notification_settings(world),
        traffic: BTreeMap::new(),
        market: Default::default(),
        detection: BTreeMap::new(),
        retention: BTreeMap::new(),
        services: application
            .into_iter()
            .map(|id| (id, [application::SERVICE.to_owned()].into()))
            .collect(),
    }
}

/// Starts and crashes the simulated processes, and owns the state that survives their restarts.
pub(crate) struct Cluster {
    pub world: Arc<World>,
    pub nodes: BTreeMap<u64, node::NodeHost>,
    pub workers: BTreeMap<u64, worker::WorkerHost>,
    /// The addresses of processes with an injected disk fault, which may therefore fail to start.
    pub faulty_disks: BTreeSet<u64>,
}

impl Cluster {
    fn new(world: Arc<World>) -> Self {
        let nodes = NODES.map(|id| {
            let host = node::NodeHost {
                disk: SimDisk::new(),
                history_disk: SimDisk::new(),
                store: MemoryStore::default(),
                clock: Arc::new(SimClock::random(&world)),
            };
            (id, host)
        });
        let workers = NODES.map(|region_id| {
            let host = worker::WorkerHost {
                disk: SimDisk::new(),
                clock: Arc::new(SimClock::random(&world)),
                acknowledged_trades: BTreeMap::new(),
                disks_lost: 0,
                omitted_sources: BTreeSet::new(),
            };
            (region_id, host)
        });
        Self { nodes: nodes.into(), workers: workers.into(), faulty_disks: BTreeSet::new(), world }
    }

    /// Starts the node or worker at `address` unless it is running. Returns `false` if it fails to start.
    pub async fn start(&mut self, address: u64) -> bool {
        match address {
            0..WORKER => self.start_node(address).await,
            _ => self.start_worker(address - WORKER),
        }
    }

    /// Starts a node unless it is running. Returns `false` if it fails to start.
    pub async fn start_node(&mut self, id: u64) -> bool {
        let is_down = !self.world.state().lifetime_ids.contains_key(&id);
        let Some(host) = self.nodes.get_mut(&id).filter(|_| is_down) else { return true };
        let started = node::start(&self.world, id, host).await;
        self.record_start(id, started)
    }

    /// Starts a region's worker unless it is running. Returns `false` if it fails to start.
    pub fn start_worker(&mut self, region_id: u64) -> bool {
        let is_down = !self.world.state().lifetime_ids.contains_key(&(WORKER + region_id));
        let Some(host) = self.workers.get_mut(&region_id).filter(|_| is_down) else { return true };
        let started = worker::start(&self.world, region_id, host);
        self.record_start(WORKER + region_id, started)
    }

    /// Returns whether a process started. A failed start is a violation unless the process has a disk fault.
    fn record_start(&self, end: u64, started: Result<(), Violation>) -> bool {
        let Err(reason) = started else { return true };
        self.world.trace(format_args!("{end} does not start: {reason}"));
        if !self.faulty_disks.contains(&end) {
            self.world.record_violation(format!("starts: {end}: {reason}"));
        }
        self.world.tally("disk_broken");
        false
    }

    /// Crashes a node by cutting its I/O. Its tasks keep running, but have no effect.
    pub fn crash_node(&mut self, id: u64, keep: CrashSurvival) {
        let world = self.world.clone();
        world.state().cut_io(id);
        let handle = world.state().nodes.remove(&id);
        let (Some(handle), Some(host)) = (handle, self.nodes.get_mut(&id)) else { return };
        world.tally("crashes");
        let pending = host.disk.unsynced_change_count();
        world.trace(format_args!("n{id} CRASH {keep:?}, {pending} changes pending"));
        if pending > 0 {
            world.tally(match keep {
                CrashSurvival::Nothing => "crash_unsynced_lost",
                CrashSurvival::Everything => "crash_kept",
                CrashSurvival::Torn { .. } => "crash_torn",
                CrashSurvival::Sectors { .. } => "crash_sectors",
            });
        }
        if handle.node.leadership().borrow().leading {
            world.tally("crash_leader");
        }
        host.disk.crash(keep);
        crate::mutants::maybe_erase_log_tail(&host.disk);
        host.history_disk.crash(CrashSurvival::Everything);
        // The crash either loses the state store, or leaves it was last flushed.
        host.store = if world.random_below(3) == 0 {
            world.tally("store_lost");
            MemoryStore::default()
        } else {
            world.tally("store_old");
            host.store.crash_copy()
        };
        handle.tasks.thaw();
        spawn(&world, async move { handle.node.abandon().await });
    }

    /// Crashes all nodes and replaces their disks with empty ones.
    pub fn wipe_all_nodes(&mut self) {
        for id in NODES {
            self.crash_node(id, CrashSurvival::Nothing);
        }
        for host in self.nodes.values_mut() {
            (host.disk, host.history_disk) = (SimDisk::new(), SimDisk::new());
            host.store = MemoryStore::default();
        }
    }

    /// Crashes a worker by aborting all of its tasks.
    pub fn crash_worker(&mut self, region_id: u64, keep: CrashSurvival) {
        let (world, end) = (self.world.clone(), WORKER + region_id);
        world.state().cut_io(end);
        let handle = world.state().workers.remove(&end);
        let (Some(handle), Some(host)) = (handle, self.workers.get_mut(&region_id)) else { return };
        let pending = host.disk.unsynced_change_count();
        world.trace(format_args!("w{region_id} CRASH {keep:?}, {pending} changes pending"));
        if pending > 0 {
            world.tally(if keep == CrashSurvival::Everything {
                "worker_killed"
            } else {
                "worker_crash"
            });
        }
        handle.tasks.abort_all();
        host.acknowledged_trades = handle.acknowledged_trades();
        host.disk.crash(keep);
        world.emit(&Event::Died { worker: end });
    }

    /// Crashes a worker and replaces its disk with an empty one.
    pub fn wipe_worker(&mut self, region_id: u64) {
        self.crash_worker(region_id, CrashSurvival::Nothing);
        let Some(host) = self.workers.get_mut(&region_id) else { return };
        if !host.disk.files().is_empty() {
            self.world.tally("disk_wiped");
        }
        self.replace_worker_disk(region_id, SimDisk::default(), "wiped");
    }

    /// Replaces a crashed worker's disk and counts the old one as lost. `how` names the fault in the trace.
    pub fn replace_worker_disk(&mut self, region_id: u64, disk: SimDisk, how: &str) {
        let (Some(host), worker) = (self.workers.get_mut(&region_id), WORKER + region_id) else {
            return;
        };
        (host.disk, host.acknowledged_trades) = (disk, Default::default());
        host.disks_lost += 1;
        self.world.trace(format_args!("disk of {worker} is {how}"));
        self.world.state().damaged_files.retain(|(address, _)| *address != worker);
        self.world.emit(&Event::DiskWiped { worker });
    }

    pub fn has_lost_a_disk(&self) -> bool {
        self.workers.values().any(|host| host.disks_lost > 0)
    }

    /// Queries the leader's state machine. Returns `None` while there is no leader.
    pub fn query_leader<T>(&self, query: impl FnOnce(&Machine) -> T) -> Option<T> {
        self.leader().map(|leader| leader.node.with_machine(query))
    }

    pub fn nodes_up(&self) -> Vec<u64> {
        self.world.state().nodes.keys().copied().collect()
    }

    pub fn workers_up(&self) -> Vec<u64> {
        self.world.state().workers.keys().map(|end| end - WORKER).collect()
    }

    pub fn leader(&self) -> Option<node::NodeHandle> {
        let state = self.world.state();
        let lead = state.nodes.values().filter(|n| n.node.leadership().borrow().may_propose);
        // A partitioned leader may not know of its successor yet, so take the highest term.
        lead.max_by_key(|n| n.node.leadership().borrow().term).cloned()
    }

    /// Removes the processes that have stopped after a disk failure, as a supervisor would. Returns their addresses.
    pub fn remove_stopped_processes(&mut self) -> Vec<u64> {
        let workers: Vec<_> = self.world.state().workers.values().cloned().collect();
        let mut gone = Vec::new();
        for worker in workers {
            if let Some(reason) = worker.failure() {
                self.world.tally("disk_broken");
                self.world.trace(format_args!("w{} stops: {reason}", worker.address - WORKER));
                self.crash_worker(worker.address - WORKER, CrashSurvival::Nothing);
                gone.push(worker.address);
            }
        }
        let nodes: Vec<_> = self.world.state().nodes.values().cloned().collect();
        for handle in nodes {
            let failed = futures_util::FutureExt::now_or_never(handle.node.failed());
            if let Some(reason) = failed {
                self.world.tally("disk_broken");
                self.world.trace(format_args!("n{} stops: {reason}", handle.id));
                self.crash_node(handle.id, CrashSurvival::Nothing);
                gone.push(handle.id);
            }
        }
        gone
    }

    /// Initializes the cluster through the API, as an operator would. Returns whether that succeeded.
    async fn initialize(&mut self) -> bool {
        let config = config(&self.world);
        let Some(root) = api_client::caller(USER + 1, ADMIN) else { return false };
        let is_signed = self.world.signing == Signing::On;
        for _ in 0..10 {
            let signing_key = is_signed.then(|| signing::public_key(ADMIN, 0));
            let (caller, request) =
                (root.clone(), InitRequest { expect: 3, config: config.clone(), signing_key });
            let init = move |api: Service| async move { api.init(&caller, request).await };
            let response =
                api_client::call_api(&self.world, USER + 1, 1, Duration::from_secs(30), init);
            match response.await {
                Ok(Ok(_)) => return !is_signed || signing::enroll_users(&self.world).await,
                other => self.world.trace(format_args!("founding: {other:?}")),
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        false
    }

    /// Ends all faults, waits up to a minute for the clients, then waits for the cluster to converge.
    async fn heal_and_converge(&mut self, nemesis: &mut Nemesis, clients: Vec<JoinHandle<()>>) {
        let world = self.world.clone();
        nemesis.heal(self).await;
        world.trace(format_args!("healed"));
        world.state().stopping = true;
        let clients_done = futures_util::future::join_all(clients);
        if tokio::time::timeout(Duration::from_secs(60), clients_done).await.is_err() {
            world.record_violation("converges: a client is still waiting for an answer".to_owned());
        }
        workload::resolve_open_requests(&world).await;
        self.converge().await;
    }

    async fn converge(&mut self) {
        let world = self.world.clone();
        let mut stopped = 0;
        for round in 0..450 {
            if world.has_violation() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
            // A process may notice an earlier disk failure only now, and stop once more.
            for end in self.remove_stopped_processes() {
                stopped += 1;
                if stopped > NODES.len() {
                    world.record_violation(format!(
                        "converges: {end} stops though its disk is healthy"
                    ));
                }
                self.start(end).await;
            }
            if self.awaits_users() {
                workload::resolve_open_requests(&world).await;
            }
            if round % 5 == 0 && self.has_converged() {
                world.trace(format_args!("level"));
                return;
            }
        }
        world.record_violation(format!("converges: {}", self.describe_divergence()));
    }

    /// Returns whether a promotion waits that users are expected to decide. That is one of their own, which they cannot
    /// decide while a sync still hangs, or the controller's request for a holder that lost its disk.
    fn awaits_users(&self) -> bool {
        let has_lost_a_disk = self.has_lost_a_disk();
        let is_waiting = |machine: &Machine| {
            let mut waiting = machine.promotions().values().filter(|it| it.state == State::Waiting);
            waiting.any(|it| has_lost_a_disk || it.requester != Actor::Controller)
        };
        self.query_leader(is_waiting) == Some(true)
    }

    fn has_converged(&self) -> bool {
        let state = self.world.state();
        let mut nodes = state.nodes.values().map(|handle| &handle.node);
        let Some(first) = nodes.next() else { return false };
        let leader = first.leadership().borrow().leader;
        let index = first.applied_index();
        // A sync that began before the healing may still hang.
        let are_disks_working = state
            .nodes
            .values()
            .all(|it| it.node.condition().is_none_or(|it| it.counts_as_voter()));
        let agreed = leader.is_some()
            && are_disks_working
            && state.nodes.len() == NODES.len()
            && nodes.all(|node| {
                node.leadership().borrow().leader == leader
                    && node.applied_index().abs_diff(index) < 10
            });
        let is_level = |scope: &ScopeId| {
            let handles = state.workers.values().filter_map(|it| it.shared.handles.get(scope));
            let views: Vec<_> = handles.map(|handle| handle.sink.view()).collect();
            // A worker that refuses the latest epoch keeps an older token.
            let granted =
                first.with_machine(|it| it.scopes().get(scope)?.epoch().map(|it| it.token));
            let granted = granted.unwrap_or_default();
            let ends = || views.iter().map(|view| view.end.seq);
            first.with_machine(|machine| is_held_without_open_promotion(machine, scope))
                && ends().max().zip(ends().min()).is_some_and(|(a, b)| a - b <= 2)
                && views.iter().all(|view| view.degraded.is_none() && view.highest_token >= granted)
        };
        let is_held = !self.world.theme.has_application()
            || first.with_machine(|it| is_held_without_open_promotion(it, &application::scope()));
        let roster = first.with_machine(|it| it.roster_chain().last_hash());
        let accepts_cluster = |worker: &worker::WorkerHandle| {
            let status = worker.shared.roster.status();
            status.last_hash == roster && status.refused_moves.is_empty()
        };
        agreed
            && is_held
            && state.workers.values().all(accepts_cluster)
            && self.world.scopes.iter().all(is_level)
            && state.workers.len() == NODES.len()
    }

    fn describe_divergence(&self) -> String {
        let state = self.world.state();
        let nodes: Vec<_> = state
            .nodes
            .values()
            .map(|n| (n.id, *n.node.leadership().borrow(), n.node.applied_index()))
            .collect();
        let mut text = format!("not converged 90 s after healing: {nodes:?}");
        for worker in state.workers.values().filter(|_| self.world.signing != Signing::Off) {
            text.push_str(&format!(
                "\n    {}: {:?}",
                worker.address,
                worker.shared.roster.status()
            ));
        }
        for id in &self.world.scopes {
            let sink = |worker: &worker::WorkerHandle| {
                let handle = worker.shared.handles.get(id)?;
                let (view, role) = (handle.sink.view(), handle.status.borrow().role);
                let SinkView { end, highest_token, sealed, degraded, .. } = view;
                Some((worker.address, role, end.seq, highest_token, sealed, degraded))
            };
            let sinks: Vec<_> = state.workers.values().filter_map(sink).collect();
            let scope = state.nodes.values().next().map(|n| {
                n.node.with_machine(|m| {
                    let scope = m.scopes().get(id);
                    let open: Vec<_> = (m.promotions().values())
                        .filter(|p| p.is_open() && p.scope == *id)
                        .map(|p| (p.id, p.kind, p.state.clone(), p.current_step().map(|c| c.step)))
                        .collect();
                    format!("{:?} {:?} {open:?}", scope.map(|s| &s.phase), scope.map(|s| &s.lease))
                })
            });
            text.push_str(&format!("\n    {id}: {sinks:?} {}", scope.unwrap_or_default()));
        }
        text
    }
}

/// Returns whether the scope is held by a live session and no promotion is open.
fn is_held_without_open_promotion(machine: &Machine, id: &ScopeId) -> bool {
    let Some(scope) = machine.scopes().get(id) else { return false };
    scope.phase == Phase::Active
        && machine.live_lease(id).is_some()
        && machine.promotions().values().all(|promotion| !promotion.is_open())
}

/// Executes one run, from cluster initialization to the final checks.
pub(crate) async fn simulate(world: Arc<World>) {
    let mut cluster = Cluster::new(world.clone());
    for id in NODES {
        cluster.start_node(id).await;
    }
    if !cluster.initialize().await {
        world.record_violation(
            "founds: the cluster could not be initialized without faults".to_owned(),
        );
        return;
    }
    match world.theme {
        Theme::LateRestore => crate::late_restore::run(&world, &mut cluster).await,
        _ => run_with_workers(&world, &mut cluster).await,
    }
    for worker in std::mem::take(&mut world.state().workers).into_values() {
        worker.tasks.abort_all();
    }
    let nodes = std::mem::take(&mut world.state().nodes);
    for handle in nodes.into_values() {
        handle.tasks.abort_all();
        handle.node.abandon().await;
    }
}

/// Starts the workers, injects the theme's faults, heals the cluster and checks its final state.
async fn run_with_workers(world: &Arc<World>, cluster: &mut Cluster) {
    let mut nemesis = Nemesis::new(world.clone());
    let late = nemesis.pick_late_joiner();
    for region_id in NODES.into_iter().filter(|region_id| Some(*region_id) != late) {
        cluster.start_worker(region_id);
    }
    let mut clients = Vec::new();
    match world.theme {
        Theme::Signals => signals::run(world, cluster).await,
        Theme::Healthy => signals::run_healthy(world, cluster).await,
        Theme::Label(label) => diagnosis::run(world, cluster, label).await,
        Theme::Boundary(boundary) => boundaries::run(world, cluster, boundary).await,
        Theme::Story(story) => stories::run(world, cluster, story).await,
        _ => {
            clients = workload::start(world);
            for region_id in NODES {
                spawn(world, application::supervise(world.clone(), region_id));
            }
            let end = world.now() + Duration::from_secs(world.options.fault_seconds);
            while world.now() < end && !world.has_violation() {
                nemesis.step(cluster).await;
            }
        }
    }
    if world.has_violation() {
        clients.iter().for_each(JoinHandle::abort);
    } else {
        cluster.heal_and_converge(&mut nemesis, clients).await;
    }
    if !world.has_violation() && matches!(world.theme, Theme::Boundary(_) | Theme::Story(_)) {
        boundaries::check_final_state(world, cluster).await;
    }
    if !world.has_violation() && !world.theme.is_directed() {
        data_complete::wait_for_complete_data(world).await;
        workload::imports::check(world, cluster).await;
        // A hot scope may have begun to move back to its home region during the data check, so wait for convergence
        // again.
        cluster.converge().await;
    }
    if !world.has_violation() {
        run_final_checks(world).await;
    }
    if world.theme == Theme::Label(Label::IsolatedSelf) && !world.has_violation() {
        diagnosis::check_late_reports(world, cluster);
    }
}

/// Runs the checks that require a converged cluster.
async fn run_final_checks(world: &Arc<World>) {
    let Some(handle) = world.state().nodes.values().next().cloned() else { return };
    crate::final_checks::check(world, &handle).await;
    handle.node.with_machine(|machine| world.emit(&Event::End { machine }));
    match handle.api.audit_verify(ReadQuery::default()).await {
        Ok(verdict) if verdict.broken_at.is_none() => {}
        other => world.record_violation(format!("audit_chain: {other:?}")),
    }
}
