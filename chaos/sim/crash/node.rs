//! Crash test of a single-node cluster: its Raft log, audit entries and snapshots, and their purging.

use super::component::{Component, RecoveryError, block_on_paused};
use cryptorun_core::model::audit;
use cryptorun_core::model::command::{Command, Initialize, OpenSession};
use cryptorun_core::model::config::{ClusterConfig, ClusterId, Limits};
use cryptorun_core::model::notify::Notify;
use cryptorun_core::model::session::{SessionKey, WorkerAddresses};
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::{Profile, Timing, WallTime};
use cryptorun_platform::Platform;
use cryptorun_platform::clock::TokioClock;
use cryptorun_platform::disk::{CrashSurvival, SimDisk};
use cryptorun_platform::net::NoPeers;
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::spawn::TokioSpawn;
use cryptorun_raft::{
    Committed, DiskId, IoMode, Member, MemoryStore, Node, Proposal, ProposeError, RaftSettings,
    RaftStartError, StateStore,
};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The number of sessions to open: enough to cause several snapshots, log purges and log segments.
const SESSIONS: u64 = 40;
const NODE_ID: u64 = 1;
/// How long to wait for leadership, in simulated time. It is long enough for any election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);

pub struct ControlNode;

#[derive(Clone, Default)]
pub struct NodeProgress {
    /// The node's disk id, once the node has committed an entry.
    pub disk: Option<DiskId>,
    pub term: u64,
    /// The index of the last acknowledged entry.
    pub index: u64,
    /// The end of the audit log's hash chain after the last acknowledged entry.
    pub audit_end: Position,
}

impl Component for ControlNode {
    type Expected = NodeProgress;

    fn name(&self) -> &'static str {
        "node"
    }

    fn run(&self, disk: &SimDisk) -> NodeProgress {
        let mut expected = NodeProgress::default();
        block_on_paused(async {
            if let Ok(node) = start(disk, Arc::new(MemoryStore::default())).await {
                run_workload(&node, &mut expected).await;
            }
        });
        expected
    }

    fn check(&self, disk: &SimDisk, expected: &NodeProgress) -> Result<(), RecoveryError> {
        block_on_paused(check(disk, Arc::new(MemoryStore::default()), expected))?;
        if !expected.index.is_multiple_of(5) {
            return Ok(());
        }
        // Entries written after the restart must survive another crash, too.
        disk.crash(CrashSurvival::Nothing);
        block_on_paused(check(&disk.restarted(), Arc::new(MemoryStore::default()), expected))
    }
}

/// Initializes a single-node cluster, opens sessions and shuts down. Returns early if the disk fails.
pub async fn run_workload(node: &Node, expected: &mut NodeProgress) {
    let alone = BTreeMap::from([(NODE_ID, Member { disk: Some(node.disk_id()), ..member() })]);
    if node.initialize(alone).await.is_err() || !wait_for_leadership(node).await {
        return;
    }
    for number in 0..=SESSIONS {
        let Ok(done) = open_session(node, number).await else { return };
        // Record the disk id only after a commit: openraft acknowledges `initialize` before it is durable.
        expected.disk = Some(node.disk_id());
        expected.index = done.index;
        expected.term = node.metrics().term;
        expected.audit_end = node.with_machine(|machine| machine.audit_head().end);
    }
    node.shutdown().await;
}

/// Opens a session with `number` as its boot id. If `number` is 0, initializes the cluster instead.
async fn open_session(node: &Node, number: u64) -> Result<Committed, ProposeError> {
    let (actor, command) = match number {
        0 => (
            Actor::Node(NODE_ID),
            Command::Initialize(Initialize { id: ClusterId(7), config: config(), key: None }),
        ),
        boot => {
            let session = SessionKey { worker: "w".into(), boot };
            let addresses = WorkerAddresses::default();
            let open = OpenSession { session, region: "region-1".into(), addresses };
            (Actor::Worker("w".to_owned()), Command::OpenSession(open))
        }
    };
    node.propose(Proposal::new(actor, command)).await
}

pub async fn check(
    disk: &SimDisk,
    store: Arc<dyn StateStore>,
    expected: &NodeProgress,
) -> Result<(), RecoveryError> {
    let node = start(disk, store).await.map_err(RecoveryError::refused)?;
    let lost = |what: String| Err(RecoveryError::DataLost(what));
    let Some(known) = expected.disk else { return Ok(()) };
    if node.disk_id() != known {
        return lost("the disk has another id".to_owned());
    }
    if !wait_for_leadership(&node).await {
        return lost("it does not lead its cluster of one".to_owned());
    }
    let (term, applied) = (node.metrics().term, node.applied_index());
    if term < expected.term || applied < expected.index {
        let (had, index) = (expected.term, expected.index);
        return lost(format!("term {term} index {applied}, it had answered {index} in term {had}"));
    }
    let head = node.with_machine(|machine| machine.audit_head().end);
    let first = node.audit(1, usize::MAX).await.map_err(RecoveryError::lost)?;
    if let Err(seq) = audit::verify(Position::START, &first) {
        return lost(format!("audit entry {seq} does not fit the chain"));
    }
    let bodies = first.last().map_or(0, |entry| entry.seq);
    let same = first.iter().find(|entry| entry.seq == expected.audit_end.seq);
    let same =
        same.map_or(expected.audit_end.seq == 0, |entry| entry.hash == expected.audit_end.hash);
    if head.seq < expected.audit_end.seq || !same || bodies < head.seq {
        return lost(format!(
            "audit: {bodies} bodies, head at {}, {} were answered for",
            head.seq, expected.audit_end.seq
        ));
    }
    let number = 1000 + term; // Pick a boot id that the workload never used.
    match open_session(&node, if expected.index == 0 { 0 } else { number }).await {
        Ok(done) if done.index > expected.index => Ok(()),
        Ok(done) => lost(format!("the next entry got index {}", done.index)),
        Err(error) => lost(format!("it takes nothing more: {error}")),
    }
}

async fn wait_for_leadership(node: &Node) -> bool {
    let mut leadership = node.leadership();
    let leads = tokio::time::timeout(ELECTION_TIMEOUT, leadership.wait_for(|now| now.may_propose));
    tokio::select! {
        leads = leads => matches!(leads, Ok(Ok(_))),
        _ = node.failed() => false,
    }
}

pub async fn start(disk: &SimDisk, store: Arc<dyn StateStore>) -> Result<Node, RaftStartError> {
    let known = BTreeMap::from([(NODE_ID, member())]);
    let timing = Timing::of(Profile::Local);
    let mut settings = RaftSettings::new(NODE_ID, "crash", PathBuf::from("node"), timing, known);
    settings.io = IoMode::Tasks(Arc::new(|| Duration::from_millis(1)));
    settings.segment_bytes = Some(64 << 10);
    (settings.snapshot_every, settings.keep_entries) = (12, 4);
    let platform = Platform {
        clock: Arc::new(TokioClock::new(WallTime(1_735_689_600_000))),
        random: Arc::new(SeededRandom::new(disk.change_count())),
        spawn: Arc::new(TokioSpawn),
        disk: Arc::new(disk.clone()),
    };
    Node::start(settings, platform, Arc::new(NoPeers), store).await
}

fn member() -> Member {
    Member {
        region: "region-1".into(),
        name: "n1".to_owned(),
        raft: "127.0.0.1:1".to_owned(),
        api: String::new(),
        disk: None,
    }
}

fn config() -> ClusterConfig {
    ClusterConfig {
        version: 1,
        name: "crash".to_owned(),
        timing: Timing::of(Profile::Local),
        regions: BTreeMap::new(),
        people: BTreeMap::new(),
        scopes: BTreeMap::new(),
        limits: Limits::default(),
        notify: Notify::default(),
        traffic: Default::default(),
        market: Default::default(),
        services: Default::default(),
        detection: Default::default(),
        retention: Default::default(),
    }
}
