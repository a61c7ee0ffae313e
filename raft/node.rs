//! A Raft node: the interface through which other crates use Raft.
//!
//! A node starts from the state on its disk and serves its peers. As leader it stamps and proposes commands
//! ([`crate::propose`]). It serves linearizable reads in any role ([`crate::read`]), and transfers leadership before it
//! stops.
//!
//! `cryptorun_core` defines the meaning of commands, and the `control` crate decides when to propose them.

use crate::ack_age::AckAge;
use crate::audit_log::AuditLog;
use crate::cluster_clock::ClusterClock;
use crate::codec::{FrameKind, RaftCodecError, rpc};
use crate::disk_id::{DiskId, MemberDisks, PeersWithDiskIds};
use crate::divergence::Divergence;
use crate::error::{MemberError, RaftStartError};
use crate::leadership::{LeaderClock, Leadership, LogTimeAnchor, commit_allowance};
use crate::log_store::{LogStore, PurgeGate};
use crate::migrate::EarlierNode;
use crate::network::{Network, lane};
use crate::propose::ProposalQueues;
use crate::recovery::Recovery;
use crate::server::PeerService;
use crate::settings::RaftSettings;
use crate::snapshot::Snapshots;
use crate::state_machine::{StateMachine, StateMachineConfig};
use crate::state_store::{self, StateStore, StateStoreError};
use crate::types::{LogId, Member, TypeConfig};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::{Millis, Timing};
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::net::{CallError, PeerHandler, Peers};
use cryptorun_platform::segments::{NoSpace, SegmentedLog};
use cryptorun_platform::spawn::Task;
use cryptorun_platform::{Platform, boxed, lock};
use openraft::errors::Fatal;
use openraft_rt::WatchReceiver;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// A handle to a Raft node. Clones refer to the same node.
#[derive(Clone)]
pub struct Node(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub id: u64,
    pub cluster: String,
    pub timing: Timing,
    pub platform: Platform,
    pub clock: ClusterClock,
    pub raft: Raft,
    pub machine: StateMachine,
    pub log: LogStore,
    pub peers: Arc<dyn Peers>,
    pub disks: Arc<MemberDisks>,
    pub configured_nodes: BTreeMap<u64, Member>,
    pub divergence: Arc<Divergence>,
    pub recovery: Arc<Recovery>,
    pub proposals: ProposalQueues,
    pub log_time_anchor: watch::Receiver<Option<LogTimeAnchor>>,
    pub leadership: watch::Sender<Leadership>,
    /// When the last append from each peer arrived.
    last_append_times: Mutex<BTreeMap<u64, BootTime>>,
    /// A reading of the boot clock, and the age of the last contact with a quorum at that moment.
    pub last_quorum_contact: Mutex<Option<(BootTime, Duration)>>,
    pub quorum_lost_since: Mutex<Option<BootTime>>,
    pub ack_age: Mutex<AckAge>,
    /// Set while this node is the leader and its pending entries have not committed for a whole lease TTL.
    pub is_stalled: AtomicBool,
    /// Set while this node must not act as the leader, even if openraft still takes it for one.
    pub is_unfit: watch::Sender<bool>,
    pub members: watch::Sender<Members>,
    /// The state that an earlier release has left, until the cluster has taken one over.
    pub earlier: watch::Sender<Option<Arc<EarlierNode>>>,
    forward_handler: watch::Sender<Option<Arc<dyn ForwardHandler>>>,
    tasks: Mutex<Vec<Task>>,
}

/// Handles requests that other nodes forward to the leader.
#[async_trait]
pub trait ForwardHandler: Send + Sync {
    /// Handles one request. `from` is the forwarding node, as identified by its certificate.
    async fn handle(&self, from: u64, request: Bytes) -> Bytes;
}

/// A node's Raft state, for metrics and `status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeMetrics {
    pub id: u64,
    pub term: u64,
    pub leader: Option<u64>,
    /// Index of the last entry in the log.
    pub last: Option<u64>,
    /// Index of the last entry known to be committed.
    pub committed: Option<u64>,
    /// Index of the last applied entry.
    pub applied: Option<u64>,
    /// Index of the last entry in the newest snapshot.
    pub snapshot: Option<u64>,
    /// Index of the last purged entry.
    pub purged: Option<u64>,
    /// On the leader: the last index replicated to each peer.
    pub replicated: BTreeMap<u64, Option<u64>>,
    /// On the leader: the voters, including itself, that responded within an election timeout and are keeping up.
    pub voters_up: BTreeSet<u64>,
    /// Size of the log on disk.
    pub log_bytes: u64,
    /// Set while the disk is full.
    pub no_space: Option<NoSpace>,
}

/// The membership of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// All voters and learners, by node id.
    pub nodes: BTreeMap<u64, Member>,
    /// The ids of the voters. The other nodes are learners.
    pub voters: BTreeSet<u64>,
    /// The voters after the membership change in progress completes.
    pub next_voters: BTreeSet<u64>,
    /// Whether a change is in joint consensus, where both the old and the new voters must form a quorum.
    pub is_joint_consensus: bool,
}

/// A purge check that is filled in later, because the log is opened before the state machine that performs the check.
#[derive(Default)]
struct DeferredPurgeGate(OnceLock<Arc<dyn PurgeGate>>);

impl PurgeGate for DeferredPurgeGate {
    fn check_purge(&self, id: LogId) -> io::Result<()> {
        let gate = self.0.get().ok_or_else(|| io::Error::other("the node is still starting"))?;
        gate.check_purge(id)
    }
}

/// How long a forwarded request waits for a starting node to set its [`ForwardHandler`].
const FORWARD_HANDLER_TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// Opens the node's disk and rejoins its cluster. A node without a membership waits to be added to one.
    ///
    /// # Errors
    /// The node cannot start. A disk error names the path.
    #[boxed]
    pub async fn start(
        settings: RaftSettings,
        platform: Platform,
        peers: Arc<dyn Peers>,
        store: Arc<dyn StateStore>,
    ) -> Result<Self, RaftStartError> {
        Self::start_from(settings, platform, peers, store, None).await
    }

    pub(crate) async fn start_from(
        settings: RaftSettings,
        platform: Platform,
        peers: Arc<dyn Peers>,
        store: Arc<dyn StateStore>,
        earlier: Option<EarlierNode>,
    ) -> Result<Self, RaftStartError> {
        let config = settings.openraft_config()?;
        let (disk, dir) = (&platform.disk, &settings.dir);
        let gate = Arc::new(DeferredPurgeGate::default());
        let clock = Arc::new(LeaderClock::new(platform.clock.clone()));
        let open_logs = || {
            let (owner, bytes) = (settings.owner(), settings.segment_bytes);
            let id = earlier
                .as_ref()
                .and_then(|it| it.disk_id)
                .unwrap_or_else(|| DiskId::generate(&*platform.random));
            let mode = settings.writer_mode(&platform);
            let (path, gate) = (dir.join("log"), gate.clone());
            let log = LogStore::open(disk.clone(), &path, owner, bytes, mode.clone(), gate, id)?;
            let audit = AuditLog::open(disk.clone(), &dir.join("audit"), owner, bytes, mode)?;
            Ok::<_, RaftStartError>((log.with_clock(clock.clone()), audit))
        };
        // Load the state store and open the logs concurrently. Both can be slow: the store grows with the number of
        // promotions, and the logs grow with the number of entries.
        let held = store.clone();
        let load = settings.blocking().run(move || Ok(state_store::load(held.as_ref())));
        let (loaded_state, logs) = tokio::join!(load, async { open_logs() });
        let (log, audit) = logs?;
        let loaded_state =
            loaded_state.unwrap_or_else(|error| Err(StateStoreError::Engine(error.to_string())));
        let disks = Arc::new(MemberDisks::new(log.disk_id()));
        let parts = StateMachineConfig {
            id: settings.id,
            clock,
            commit_allowance: commit_allowance(&settings.timing),
            store,
            loaded_state,
            snapshots: Snapshots::open(disk.clone(), &dir.join("snapshots"))?,
            audit,
            blocking: settings.blocking(),
            disks: disks.clone(),
            probe: settings.probe.clone(),
        };
        let machine = StateMachine::open(parts, &log)?;
        if let Some(joined) =
            disks.disk_id_at_join(settings.id).filter(|joined| *joined != disks.own())
        {
            let own = disks.own();
            return Err(RaftStartError::OtherDisk { node: settings.id, own, joined });
        }
        let peers: Arc<dyn Peers> = Arc::new(PeersWithDiskIds { peers, disks: disks.clone() });
        drop(gate.0.set(machine.purge_gate()));
        let divergence =
            Arc::new(Divergence::open(log.clone(), machine.clone(), disk.clone(), dir)?);
        let (id, timing) = (settings.id, settings.timing);
        let recovery =
            Arc::new(Recovery::new(id, log.clone(), peers.clone(), divergence.clone(), timing));
        let response_timeout = timing.stall_limit().to_duration();
        let network =
            Network { peers: peers.clone(), recovery: recovery.clone(), response_timeout };
        let raft = Raft::new(settings.id, config, network, log.clone(), machine.clone())
            .await
            .map_err(|error| RaftStartError::Raft(error.to_string()))?;
        let inner = Arc::new(Inner {
            id: settings.id,
            cluster: settings.cluster,
            timing: settings.timing,
            clock: ClusterClock::new(platform.clock.clone()),
            ack_age: Mutex::new(AckAge::new(platform.clock.boot())),
            platform,
            raft,
            log_time_anchor: machine.inner().log_time_anchor.subscribe(),
            machine,
            log,
            peers,
            disks,
            configured_nodes: settings.configured_nodes,
            divergence,
            recovery,
            proposals: ProposalQueues::default(),
            leadership: watch::Sender::new(Leadership::default()),
            last_append_times: Mutex::default(),
            last_quorum_contact: Mutex::default(),
            quorum_lost_since: Mutex::default(),
            is_stalled: AtomicBool::default(),
            is_unfit: watch::Sender::new(false),
            members: watch::Sender::new(Members::default()),
            earlier: watch::Sender::new(earlier.map(Arc::new)),
            forward_handler: watch::Sender::default(),
            tasks: Mutex::default(),
        });
        crate::tasks::start(&inner);
        Ok(Self(inner))
    }

    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// Returns the clock that timestamps this node's log entries.
    pub fn clock(&self) -> &ClusterClock {
        &self.0.clock
    }

    /// Returns the id of this node's disk, with which it joins a cluster.
    pub fn disk_id(&self) -> DiskId {
        self.0.disks.own()
    }

    /// Returns the service that handles requests from this node's peers.
    pub fn service(&self) -> Arc<dyn PeerHandler> {
        Arc::new(PeerService::new(self.0.clone()))
    }

    /// Calls `read` with the state machine. Keep it short, because it blocks applying entries.
    pub fn with_machine<T>(&self, read: impl FnOnce(&Machine) -> T) -> T {
        self.0.machine.inner().with_machine(read)
    }

    /// Like [`Self::with_machine`], but also passes the last applied index.
    pub fn with_machine_at<T>(&self, read: impl FnOnce(&Machine, u64) -> T) -> T {
        self.0.machine.inner().with_machine_at(read)
    }

    /// Watches the last applied index.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.0.machine.inner().applied.subscribe()
    }

    /// Watches the index of the last applied entry that changed the state, ignoring changes to the clock and to the
    /// status that workers report with their renewals.
    pub fn last_change(&self) -> watch::Receiver<u64> {
        self.0.machine.inner().last_change.subscribe()
    }

    pub fn applied_index(&self) -> u64 {
        *self.0.machine.inner().applied.borrow()
    }

    /// Watches this node's view of the leadership.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.subscribe()
    }

    /// Returns the term and index of the last log entry, committed or not.
    pub fn last_entry(&self) -> Option<(u64, u64)> {
        self.0.log.last_and_purged().0.map(|id| (id.leader_id.term, id.index))
    }

    /// Returns the last applied index and the state hash at that index. The hash at an index is equal on all nodes.
    pub fn state_hash(&self) -> (Option<u64>, Hash) {
        self.0.machine.inner().state_hash()
    }

    /// Returns the state hash at `index`, if it is still cached.
    pub fn hash_at(&self, index: u64) -> Option<Hash> {
        self.0.machine.inner().hash_at(index)
    }

    /// Returns how long this node has been without a quorum (partition mode), or `None` if it has one.
    pub fn quorum_lost_for(&self) -> Option<Millis> {
        let since = (*lock(&self.0.quorum_lost_since))?;
        Some(Millis::from(self.0.platform.clock.boot() - since))
    }

    /// Returns the number of write batches that this node's Raft log has synced to disk.
    pub fn synced_batches(&self) -> u64 {
        self.0.log.segments().synced_batches()
    }

    /// Returns the nodes, possibly including this one, that are reachable but have a problem.
    pub fn node_conditions(&self) -> BTreeMap<u64, NodeCondition> {
        self.0.recovery.conditions()
    }

    /// Returns this node's own problem, if it has one.
    pub fn condition(&self) -> Option<NodeCondition> {
        self.0.recovery.condition()
    }

    /// Returns how long this node's log writes take to become durable, if its disk is slow or hung.
    pub fn slow_write_time(&self) -> Option<Millis> {
        self.0.log.disk_problem(&self.0.timing).map(|(_, took)| took.into())
    }

    /// Returns whether a peer has recently reported that it has a quorum.
    pub fn does_a_peer_have_a_quorum(&self) -> bool {
        self.0.recovery.does_a_peer_have_a_quorum()
    }

    /// Reads up to `max` entries from this node's audit log, starting at sequence number `from`.
    #[boxed]
    pub async fn audit(&self, from: u64, max: usize) -> io::Result<Vec<AuditEntry>> {
        self.0.read_audit(from, max).await
    }

    pub fn metrics(&self) -> NodeMetrics {
        let metrics = self.0.raft.metrics();
        let now = metrics.borrow_watched();
        let index = |id: &Option<LogId>| id.map(|id| id.index);
        let replicated = now.replication.iter().flatten();
        NodeMetrics {
            id: self.0.id,
            term: now.current_term,
            leader: now.current_leader,
            last: now.last_log_index,
            committed: index(&now.local_committed),
            applied: index(&now.last_applied),
            snapshot: index(&now.snapshot),
            purged: index(&now.purged),
            replicated: replicated.map(|(id, matched)| (*id, index(matched))).collect(),
            voters_up: self.0.voters_up(&now),
            log_bytes: self.0.log.segments().disk_bytes(),
            no_space: self.0.no_space(),
        }
    }

    /// Returns the path and the needed and free bytes if this node's disk is full, or `None` otherwise.
    pub fn no_space(&self) -> Option<NoSpace> {
        self.0.no_space()
    }

    pub fn watch_members(&self) -> watch::Receiver<Members> {
        self.0.members.subscribe()
    }

    /// Waits for a fatal error and returns its description. The process must then exit: a stopped node can be
    /// recovered, but a node that keeps running without its log or without Raft cannot.
    ///
    /// Fatal errors are a failed disk (but not a full one), and Raft stopping on an
    /// error, such as a snapshot that could not be written.
    #[boxed]
    pub async fn failed(&self) -> String {
        let log = self.0.log.segments().failed();
        let audit = self.0.machine.inner().audit.segments().failed();
        tokio::select! {
            biased;
            failure = log => failure.to_string(),
            failure = audit => failure.to_string(),
            failure = self.core_failed() => failure,
        }
    }

    /// Waits until openraft stops on a storage error or a panic. A requested shutdown is not a failure.
    async fn core_failed(&self) -> String {
        let mut metrics = self.0.raft.metrics();
        loop {
            let state = metrics.borrow_watched().running_state.clone();
            match state {
                Err(fatal @ (Fatal::StorageError(_) | Fatal::Panicked)) => {
                    return format!("raft has stopped: {fatal}");
                }
                Err(Fatal::Stopped) | Ok(()) => {}
            }
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Sets the handler for requests that other nodes forward to this one.
    pub fn set_forward_handler(&self, handler: Arc<dyn ForwardHandler>) {
        self.0.forward_handler.send_replace(Some(handler));
    }

    /// Forwards a request to the control layer of node `to`, and returns its response.
    ///
    /// # Errors
    /// As for [`Peers::call`]. A refusal includes the reason.
    #[boxed]
    pub async fn forward(
        &self,
        to: u64,
        request: Bytes,
        ttl: Duration,
    ) -> Result<Bytes, CallError> {
        let refused = |error: RaftCodecError| CallError::Refused(error.to_string());
        let body = rpc::encode_opaque(FrameKind::Forward, &request).map_err(refused)?;
        let response = self.0.peers.call(to, lane::FORWARD, body.into(), ttl).await?;
        let body = rpc::decode_opaque(&response, FrameKind::ForwardResponse).map_err(refused)?;
        Ok(Bytes::copy_from_slice(body))
    }

    /// Stops the node like a killed process, leaving its disk as it is. For simulations.
    #[boxed]
    pub async fn abandon(&self) {
        self.0.stop_tasks();
        drop(self.0.raft.shutdown().await);
    }

    /// Transfers leadership if this node has it, then stops. Proposals in flight complete or get an unknown outcome.
    #[boxed]
    pub async fn shutdown(&self) {
        if self.0.leadership.borrow().leading
            && let Some(to) = self.0.best_successor()
        {
            match self.transfer_leader(to).await {
                Ok(()) | Err(MemberError::NotLeader { .. }) => {}
                Err(error) => tracing::warn!(%error, to, "leadership transfer failed"),
            }
        }
        self.0.stop_tasks();
        drop(self.0.raft.shutdown().await);
        self.0.machine.inner().save_state().await;
        for log in [self.0.log.segments(), self.0.machine.inner().audit.segments()] {
            if let Err(error) = log.close().await {
                tracing::warn!(%error, "a log did not close; the next start recovers it");
            }
        }
    }
}

impl Inner {
    /// Returns the id of the node whose certificate has this region and name, or `None` if its messages must be
    /// rejected. Messages from members are accepted, and messages from replaced nodes are rejected.
    ///
    /// A non-member that is listed in this host's configuration file is accepted only until this node has joined a
    /// cluster. There is one exception: a member without a quorum may have missed that a node joined, and would
    /// otherwise never find out. Such a member accepts Raft's own traffic from configured nodes, and nothing else.
    pub fn member_by_certificate(&self, region: &str, name: &str, lane: u8) -> Option<u64> {
        let is = |member: &Member| member.region.as_str() == region && member.name == name;
        let joined = {
            let metrics = self.raft.metrics();
            let now = metrics.borrow_watched();
            let mut members = now.membership_config.nodes();
            if let Some((id, _)) = members.find(|(_, member)| is(member)) {
                return Some(*id);
            }
            now.membership_config.nodes().any(|(id, _)| *id == self.id)
        };
        let is_catch_up_traffic = || lane::is_raft_traffic(lane) && self.has_lost_quorum();
        let known = self.configured_nodes.iter().find(|(_, member)| is(member)).map(|(id, _)| *id);
        known.filter(|_| !joined || is_catch_up_traffic())
    }

    /// Returns the forward handler, waiting briefly for it: a node may become leader just before the handler is set.
    pub async fn forward_handler(&self) -> Option<Arc<dyn ForwardHandler>> {
        let mut handler = self.forward_handler.subscribe();
        let known =
            tokio::time::timeout(FORWARD_HANDLER_TIMEOUT, handler.wait_for(Option::is_some)).await;
        known.ok()?.ok()?.clone()
    }

    /// Returns the path and the needed and free bytes if the disk has no room for a log's next segment or for a
    /// snapshot.
    pub fn no_space(&self) -> Option<NoSpace> {
        let machine = self.machine.inner();
        let logs = [self.log.segments(), machine.audit.segments()];
        logs.into_iter().find_map(SegmentedLog::no_space).or_else(|| machine.no_space())
    }

    pub fn has_lost_quorum(&self) -> bool {
        lock(&self.quorum_lost_since).is_some()
    }

    pub fn record_append_from(&self, peer: u64) {
        lock(&self.last_append_times).insert(peer, self.platform.clock.boot());
    }

    pub fn last_append_from(&self, peer: u64) -> Option<BootTime> {
        lock(&self.last_append_times).get(&peer).copied()
    }

    pub async fn read_audit(&self, from: u64, max: usize) -> io::Result<Vec<AuditEntry>> {
        let audit: AuditLog = self.machine.inner().audit.clone();
        audit.sync().await?; // Audit entries are synced lazily, but the reader needs them now.
        self.machine.inner().blocking.run(move || audit.read(from, max)).await
    }

    pub fn register_task(&self, task: Task) {
        lock(&self.tasks).push(task);
    }

    fn stop_tasks(&self) {
        self.machine.inner().stop_waiting_for_space();
        for task in lock(&self.tasks).drain(..) {
            task.abort();
        }
        // The handler holds a handle to this node. Break the reference cycle, which would leak both.
        self.forward_handler.send_replace(None);
    }
}

#[cfg(test)]
#[path = "tests/node.rs"]
mod tests;
