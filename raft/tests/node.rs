//! Tests of a three-node cluster in one process, in which nodes call each other's service directly.

#[path = "sick_nodes.rs"]
mod sick_nodes;
#[path = "migrate.rs"]
mod upgrades;

use super::*;
use crate::settings::IoMode;
use crate::state_store::MemoryStore;
use crate::types::{EntryPayload, LeaderId, LogEntry, Vote};
use crate::{Committed, Proposal, ProposeError};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{Command, Initialize, OpenSession, Outcome, PauseScope};
use cryptorun_core::model::config::{ClusterConfig, ClusterId, Limits};
use cryptorun_core::model::notify::Notify;
use cryptorun_core::model::record::RequestKey;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::session::{SessionKey, WorkerAddresses};
use cryptorun_core::model::users::{Actor, Grant, OperatorId, Person, Role};
use cryptorun_core::types::time::{LogTime, Millis, Profile, WallTime};
use cryptorun_core::wire::Consistency;
use cryptorun_platform::clock::{Clock, TokioClock};
use cryptorun_platform::disk::{CrashSurvival, SimDisk};
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::net::{Duplex, Peer, ServiceError};
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::spawn::TokioSpawn;
use std::path::PathBuf;

type Services = Arc<Mutex<BTreeMap<u64, Arc<dyn PeerHandler>>>>;

/// A transport that reaches every node in `services` without delay.
struct DirectPeers {
    me: u64,
    services: Services,
}

impl DirectPeers {
    fn target(&self, to: u64) -> Result<(Arc<dyn PeerHandler>, Peer), CallError> {
        let services = lock(&self.services);
        // A stopped node can neither receive nor send.
        if !services.contains_key(&self.me) {
            return Err(CallError::Unreachable);
        }
        let service = services.get(&to).cloned().ok_or(CallError::Unreachable)?;
        Ok((service, node_peer(self.me)))
    }
}

#[async_trait]
impl Peers for DirectPeers {
    async fn call(
        &self,
        to: u64,
        kind: u8,
        body: Bytes,
        ttl: Duration,
    ) -> Result<Bytes, CallError> {
        let (service, me) = self.target(to)?;
        let answer = tokio::time::timeout(ttl, service.call(&me, kind, body)).await;
        answer.map_err(|_| CallError::TimedOut)?.map_err(|no| CallError::Refused(no.0))
    }

    async fn stream(&self, to: u64, kind: u8) -> Result<Duplex, CallError> {
        let (service, me) = self.target(to)?;
        let (near, far) = Duplex::pair(64);
        tokio::spawn(async move { service.stream(&me, kind, far).await });
        Ok(near)
    }
}

fn peer(class: IdentityClass, region: &str, name: &str) -> Peer {
    let id = SpiffeId::new("t", "test", class, region, name).expect("is an id");
    Peer::named(([127, 0, 0, 1], 1).into(), id)
}

fn node_peer(id: u64) -> Peer {
    peer(IdentityClass::Node, member(id).region.as_str(), &member(id).name)
}

fn member(id: u64) -> Member {
    Member {
        region: format!("region-{id}").into(),
        name: format!("n{id}"),
        raft: format!("127.0.0.1:{id}"),
        api: String::new(),
        disk: None,
    }
}

struct Cluster {
    services: Services,
    starts: u64,
    profile: Profile,
    /// How long each node's syncs take, where that is not a millisecond.
    sync_times: Arc<Mutex<BTreeMap<u64, Duration>>>,
    nodes: BTreeMap<u64, (Node, SimDisk)>,
}

impl Cluster {
    async fn of_three() -> Self {
        Self::with_profile(Profile::Local).await
    }

    async fn with_profile(profile: Profile) -> Self {
        let (services, sync_times, nodes) = Default::default();
        let mut cluster = Self { services, starts: 0, profile, sync_times, nodes };
        for id in 1..=3 {
            cluster.start(id, SimDisk::new()).await;
        }
        let members = (1..=3).map(|id| (id, cluster.member_with_disk(id))).collect();
        cluster.node(1).initialize(members).await.expect("initializes");
        cluster.leader().await;
        cluster
    }

    async fn initialized() -> Self {
        let cluster = Self::of_three().await;
        cluster.initialize().await;
        cluster
    }

    async fn start(&mut self, id: u64, disk: SimDisk) {
        self.start_with_store(id, disk, MemoryStore::default()).await;
    }

    async fn start_with_store(&mut self, id: u64, disk: SimDisk, store: MemoryStore) {
        self.starts += 1;
        let known = (1..=4).map(|id| (id, member(id))).collect();
        let (timing, sync_times) = (Timing::of(self.profile), self.sync_times.clone());
        let sync_time =
            move || lock(&sync_times).get(&id).copied().unwrap_or(Duration::from_millis(1));
        let mut settings = RaftSettings::new(id, "test", PathBuf::from("n"), timing, known);
        settings.io = IoMode::Tasks(Arc::new(sync_time));
        settings.segment_bytes = Some(256 << 10);
        (settings.snapshot_every, settings.keep_entries) = (50, 10);
        let platform = Platform {
            clock: Arc::new(TokioClock::new(WallTime(1_735_689_600_000))),
            random: Arc::new(SeededRandom::new(self.starts)),
            spawn: Arc::new(TokioSpawn),
            disk: Arc::new(disk.clone()),
        };
        let peers = Arc::new(DirectPeers { me: id, services: self.services.clone() });
        let node = Node::start(settings, platform, peers, Arc::new(store)).await.expect("starts");
        lock(&self.services).insert(id, node.service());
        self.nodes.insert(id, (node, disk));
    }

    /// Returns the member entry with which node `id` joins, including its disk id.
    fn member_with_disk(&self, id: u64) -> Member {
        Member { disk: Some(self.node(id).disk_id()), ..member(id) }
    }

    /// Simulates a power loss on a node, and returns its disk as it is after the crash.
    fn crash(&mut self, id: u64) -> SimDisk {
        lock(&self.services).remove(&id);
        let (node, disk) = self.nodes.remove(&id).expect("is on");
        disk.crash(CrashSurvival::Nothing);
        tokio::spawn(async move { node.0.raft.shutdown().await });
        disk.restarted()
    }

    fn node(&self, id: u64) -> &Node {
        &self.nodes[&id].0
    }

    async fn leader(&self) -> u64 {
        for _ in 0..10_000 {
            let leads =
                |(_, (node, _)): &(&u64, &(Node, _))| node.leadership().borrow().may_propose;
            if let Some((id, _)) = self.nodes.iter().find(leads) {
                return *id;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        panic!("no leader was elected");
    }

    async fn propose(&self, actor: Actor, command: Command) -> Committed {
        for _ in 0..100 {
            let leader = self.leader().await;
            let node = self.node(leader);
            if let Ok(done) = node.propose(Proposal::new(actor.clone(), command.clone())).await {
                return done;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("no leader accepted the proposal");
    }

    async fn initialize(&self) -> Committed {
        let admin = Grant { role: Role::Admin, tier: None, region: None };
        let users = BTreeMap::from([("root".into(), Person { grants: vec![admin] })]);
        self.propose(Actor::Node(1), initialize_command(self.profile, users)).await
    }

    async fn wait_until_caught_up(&self) {
        let last = self.leader().await;
        let index = self.node(last).read(Consistency::Linearizable).await.expect("reads").index;
        for (node, _) in self.nodes.values() {
            node.wait_applied(index, Duration::from_secs(30)).await.expect("catches up");
        }
    }
}

fn initialize_command(profile: Profile, users: BTreeMap<OperatorId, Person>) -> Command {
    let config = ClusterConfig {
        version: 1,
        name: "test".to_owned(),
        timing: Timing::of(profile),
        regions: BTreeMap::new(),
        people: users,
        scopes: BTreeMap::new(),
        limits: Limits::default(),
        notify: Notify::default(),
        traffic: Default::default(),
        market: Default::default(),
        services: Default::default(),
        detection: Default::default(),
        retention: Default::default(),
    };
    Command::Initialize(Initialize { id: ClusterId(7), config, key: None })
}

fn open_session(number: u64) -> Command {
    let session = SessionKey { worker: "w".into(), boot: number };
    let addresses = WorkerAddresses::default();
    Command::OpenSession(OpenSession { session, region: "region-1".into(), addresses })
}

fn vote_request(from: u64, last: Option<LogId>) -> Vec<u8> {
    rpc::encode_vote_request(&rpc::RequestVote::new(Vote::new(99, from), last)).expect("encodes")
}

fn request_key(number: u64) -> RequestKey {
    RequestKey { identity: "w".to_owned(), key: number.to_string() }
}

fn worker() -> Actor {
    Actor::Worker("w".to_owned())
}

#[tokio::test(start_paused = true)]
async fn committed_command_is_readable_on_every_node() {
    let cluster = Cluster::of_three().await;
    let done = cluster.initialize().await;
    assert_eq!(done.answer, Ok(Outcome::Done));
    for (node, _) in cluster.nodes.values() {
        let read = node.read(Consistency::Linearizable).await.expect("reads");
        assert!(read.index >= done.index);
        let id = node.with_machine(|machine| machine.cluster().map(|cluster| cluster.id));
        assert_eq!(id, Some(ClusterId(7)));
    }
    cluster.wait_until_caught_up().await;
    let hashes: BTreeSet<_> = cluster.nodes.values().map(|(node, _)| node.state_hash()).collect();
    assert_eq!(hashes.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn proposal_is_in_flight_until_applied_or_cancelled() {
    let cluster = Cluster::initialized().await;
    let leader = cluster.node(cluster.leader().await);
    let mut appended = leader.appended();
    let shown = || leader.in_flight().into_values().map(|entry| entry.command.clone());
    for awaited in [true, false] {
        let command = open_session(u64::from(awaited));
        let mut answer = Box::pin(leader.propose(Proposal::new(worker(), command.clone())));
        tokio::select! {
            biased;
            answer = &mut answer => panic!("committed at once: {answer:?}"),
            changed = appended.changed() => changed.expect("the node is running"),
        }
        assert_eq!(shown().collect::<Vec<_>>(), [command]);
        if awaited {
            assert_eq!(answer.await.map(|done| done.answer.is_ok()), Ok(true));
        } else {
            drop(answer);
        }
        assert_eq!(shown().next(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn followers_reject_proposals_and_name_the_leader() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    for (id, (node, _)) in cluster.nodes.iter().filter(|(id, _)| **id != leader) {
        let response = node.propose(Proposal::new(worker(), Command::Tick)).await;
        let expected = ProposeError::NotLeader { leader };
        assert_eq!(response, Err(expected), "node {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn log_time_counts_an_election_but_not_a_long_outage() {
    let mut cluster = Cluster::initialized().await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let begun = tokio::time::Instant::now();
    let before = cluster.propose(worker(), open_session(1)).await.stamp.log;
    assert!(before >= LogTime(5_000), "{before}");
    let dead = cluster.leader().await;
    let disk = cluster.crash(dead);
    let after = cluster.propose(worker(), open_session(2)).await.stamp.log;
    let (counted, passed) = (after.since(before), Millis::from(begun.elapsed()));
    assert!((450..=passed.0).contains(&counted.0), "{counted} of {passed}");

    let second = cluster.leader().await;
    let second_disk = cluster.crash(second);
    tokio::time::sleep(Duration::from_secs(5)).await;
    // The restarted node's log is older, so the node that stayed up is elected.
    cluster.start(dead, disk).await;
    let later = cluster.propose(worker(), open_session(3)).await.stamp.log;
    assert!(later.since(after).0 < 300, "{after} {later}");
    cluster.start(second, second_disk).await;
    cluster.wait_until_caught_up().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_wrong_clock_stamps_the_agreed_time_and_resigns() {
    let cluster = Cluster::initialized().await;
    let first = cluster.leader().await;
    let peers: Vec<u64> = cluster.nodes.keys().copied().filter(|id| *id != first).collect();
    let clock = cluster.node(first).clock();
    let agreed = WallTime(clock.wall().0 - 28_800_000);
    clock.set_peers(&peers, false);
    clock.record(peers[0], agreed, Duration::ZERO);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.leader().await, first, "one peer is no majority");

    clock.record(peers[1], agreed + Millis::secs(5), Duration::ZERO);
    cluster.propose(worker(), open_session(1)).await;
    let stamped = cluster.node(first).with_machine(|machine| machine.now().wall);
    assert!(stamped.since(agreed) < Millis::secs(6), "{stamped} after {agreed}");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_ne!(cluster.leader().await, first);
}

#[tokio::test(start_paused = true)]
async fn leadership_moves_on_request_and_before_a_shutdown() {
    let cluster = Cluster::initialized().await;
    let first = cluster.leader().await;
    let second = cluster.nodes.keys().copied().find(|id| *id != first).expect("three nodes");
    cluster.node(first).transfer_leader(second).await.expect("hands over");
    assert_eq!(cluster.leader().await, second);
    cluster.propose(worker(), open_session(1)).await;
    cluster.node(second).shutdown().await;
    lock(&cluster.services).remove(&second);
    let third = cluster.node(first).leadership().borrow().leader;
    assert!(third.is_some_and(|id| id != second), "{third:?}");
}

#[tokio::test(start_paused = true)]
async fn lagging_node_receives_a_snapshot_and_missing_audit_entries() {
    let mut cluster = Cluster::initialized().await;
    let away = cluster.nodes.keys().copied().find(|id| *id != 1).expect("three nodes");
    let away = if cluster.leader().await == away { 1 } else { away };
    let disk = cluster.crash(away);
    for number in 1..200 {
        cluster.propose(worker(), open_session(number)).await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let leader = cluster.leader().await;
    assert!(cluster.node(leader).metrics().purged > Some(100), "the log was not purged");
    cluster.start(away, disk).await;
    cluster.wait_until_caught_up().await;
    assert_eq!(cluster.node(away).state_hash(), cluster.node(leader).state_hash());
    tokio::time::sleep(Duration::from_secs(30)).await;
    let theirs = cluster.node(leader).audit(1, 1000).await.expect("reads");
    let ours = cluster.node(away).audit(1, 1000).await.expect("reads");
    assert!(!theirs.is_empty());
    assert_eq!(ours, theirs);
}

#[tokio::test(start_paused = true)]
async fn snapshot_replaces_a_shorter_log_that_ends_in_a_later_leadership() {
    let mut cluster = Cluster::initialized().await;
    cluster.wait_until_caught_up().await;
    let old = cluster.leader().await;
    let away = old % 3 + 1;
    // The restart ends the leader's stream to it.
    let disk = cluster.crash(away);
    cluster.start(away, disk).await;
    let service = lock(&cluster.services).remove(&away).expect("runs");

    // A later leader reaches only this node, with one entry.
    let prev_log_id = cluster.node(away).0.log.last_and_purged().0;
    let (term, index) = prev_log_id.map(|it| (it.leader_id.term, it.index + 1)).expect("has a log");
    let tail = LogId { leader_id: LeaderId { term, node_id: 4 }, index };
    let entries = vec![LogEntry { log_id: tail, payload: EntryPayload::Blank }];
    let vote = Vote::new_committed(term, 4);
    let request = rpc::AppendRequest { vote, prev_log_id, entries, leader_commit: None };
    cluster.node(away).0.raft.append_entries(request).await.expect("runs").expect("appends");

    for number in 1..120 {
        cluster.propose(worker(), open_session(number)).await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let last_of_old = cluster.node(old).0.log.last_and_purged().0.expect("has a log");
    assert!(last_of_old < tail, "{last_of_old}");
    let disk = cluster.crash(old);
    cluster.start(old, disk).await;
    let leader = cluster.leader().await;
    let NodeMetrics { purged, snapshot, .. } = cluster.node(leader).metrics();
    assert!(purged > Some(index) && snapshot <= Some(last_of_old.index), "{purged:?} {snapshot:?}");
    assert_eq!(cluster.node(away).0.log.last_and_purged().0, Some(tail));

    lock(&cluster.services).insert(away, service);
    cluster.wait_until_caught_up().await;
    assert_eq!(cluster.node(away).state_hash(), cluster.node(leader).state_hash());
}

#[tokio::test(start_paused = true)]
async fn acknowledged_entries_survive_power_loss_on_all_nodes() {
    let mut cluster = Cluster::initialized().await;
    let mut last = 0;
    for number in 1..90 {
        last = cluster.propose(worker(), open_session(number)).await.index;
    }
    let disks: Vec<(u64, SimDisk)> = (1..=3).map(|id| (id, cluster.crash(id))).collect();
    for (id, disk) in disks {
        cluster.start(id, disk).await;
    }
    cluster.wait_until_caught_up().await;
    for (node, _) in cluster.nodes.values() {
        assert!(node.applied_index() >= last);
        let open = node.with_machine(|machine| machine.sessions().len());
        assert!(open > 0);
    }
}

/// A restarted node delays its campaign, so the last leader's followers campaign first. If all nodes restarted, one of
/// them campaigns after the delay.
#[tokio::test(start_paused = true)]
async fn restarted_node_lets_other_nodes_campaign_first() {
    let mut cluster = Cluster::initialized().await;
    let old = cluster.leader().await;
    let disk = cluster.crash(old);
    cluster.start(old, disk).await;
    assert_ne!(cluster.leader().await, old);
    let all: Vec<u64> = cluster.nodes.keys().copied().collect();
    let disks: Vec<_> = all.iter().map(|id| (*id, cluster.crash(*id))).collect();
    let started = tokio::time::Instant::now();
    for (id, disk) in disks {
        cluster.start(id, disk).await;
    }
    cluster.leader().await;
    let (took, longest) =
        (started.elapsed(), Timing::of(Profile::Local).election_max.to_duration());
    assert!((2 * longest..4 * longest).contains(&took), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn leader_with_full_disk_rejects_commands_resigns_and_recovers() {
    let mut cluster = Cluster::initialized().await;
    cluster.wait_until_caught_up().await;
    let full = cluster.leader().await;
    let disk = cluster.nodes[&full].1.clone();
    disk.set_capacity(Some(0));
    // Reuse 16 sessions to grow the log but not the state, because opening a session scans all the others.
    let filler = |number: u64| open_session(number % 16);
    let mut refused = None;
    let mut last = 0;
    for number in 1..20_000 {
        if cluster.node(full).no_space().is_some() {
            let pause = Command::Pause(PauseScope {
                scope: ScopeId::new(Tier::Warm, "global"),
                reason: "to see".to_owned(),
                span: Millis::mins(1),
            });
            refused = Some(cluster.node(full).propose(Proposal::new(Actor::Node(1), pause)).await);
            break;
        }
        last = cluster.propose(worker(), filler(number)).await.index;
    }
    match refused.expect("the log never needed another segment") {
        Err(ProposeError::NoSpace(short)) => {
            assert!(short.path.starts_with("n"), "{short}");
            assert_eq!(short.free, Some(0));
        }
        other => panic!("{other:?}"),
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    let leader = cluster.leader().await;
    assert_ne!(leader, full, "it still leads");
    for number in 20_000..22_000 {
        last = cluster.propose(worker(), filler(number)).await.index;
    }
    let fatal = tokio::time::timeout(Duration::from_secs(60), cluster.node(full).failed()).await;
    assert!(fatal.is_err(), "{fatal:?}");

    disk.set_capacity(None);
    cluster.node(full).wait_applied(last, Duration::from_secs(60)).await.expect("catches up");
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.node(full).no_space(), None);
    let disk = cluster.crash(full);
    cluster.start(full, disk).await;
    cluster.wait_until_caught_up().await;
    assert!(cluster.node(full).applied_index() >= last);
}

#[tokio::test(start_paused = true)]
async fn votes_from_non_members_and_impersonators_are_rejected() {
    let cluster = Cluster::of_three().await;
    let service = cluster.node(1).service();
    let ask = vote_request(2, None);
    let body = cluster.node(2).0.disks.add_envelope(1, &ask);
    for stranger in [
        peer(IdentityClass::Worker, "region-2", "n2"),
        peer(IdentityClass::Node, "region-9", "n9"),
        peer(IdentityClass::Node, "region-3", "n3"),
    ] {
        let response = service.call(&stranger, lane::VOTE, body.clone()).await;
        assert!(response.is_err(), "{stranger:?}");
    }
    let itself = peer(IdentityClass::Node, "region-2", "n2");
    assert!(service.call(&itself, lane::VOTE, body).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn wiped_node_cannot_vote_until_it_rejoins_with_a_new_id() {
    let mut cluster = Cluster::initialized().await;
    cluster.wait_until_caught_up().await;
    let leader = cluster.leader().await;
    let wiped = (1..=3).find(|id| *id != leader).expect("a follower");
    let other = (1..=3).find(|id| *id != leader && *id != wiped).expect("another");

    cluster.crash(wiped);
    cluster.start(wiped, SimDisk::new()).await;
    let done = cluster.propose(worker(), open_session(1)).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(
        cluster.node(wiped).applied_index(),
        0,
        "the wiped node accepted appends for its old disk"
    );

    // With another member down there is no quorum, because the wiped node's vote does not count.
    let disk = cluster.crash(other);
    tokio::time::sleep(Duration::from_secs(20)).await;
    let read = cluster.node(leader).read(Consistency::Linearizable).await;
    assert!(read.is_err(), "{read:?}");
    cluster.start(other, disk).await;
    cluster.propose(worker(), open_session(2)).await;

    lock(&cluster.services).remove(&wiped);
    cluster.nodes.remove(&wiped);
    let leader = cluster.replace(wiped, 4).await;
    cluster.wait_until_caught_up().await;
    assert!(cluster.node(4).applied_index() >= done.index);
    let members = cluster.node(leader).members();
    assert_eq!(members.voters, BTreeSet::from([leader, other, 4]));
    assert!(!members.nodes.contains_key(&wiped));
}

/// Helpers that send raw peer messages and replace members.
impl Cluster {
    async fn call(&self, from: u64, to: u64, kind: u8, body: &[u8]) -> Result<Bytes, ServiceError> {
        let message = self.node(from).0.disks.add_envelope(to, body);
        self.node(to).service().call(&node_peer(from), kind, message).await
    }

    /// Starts node `new` and makes it a voter in place of `old`. Returns the leader.
    async fn replace(&mut self, old: u64, new: u64) -> u64 {
        self.start(new, SimDisk::new()).await;
        let joining = self.member_with_disk(new);
        let leader = self.leader().await;
        self.node(leader).add_learner(new, joining).await.expect("follows");
        self.node(leader).replace(old, new).await.expect("votes in its place");
        leader
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_node_is_rejected_even_if_still_configured() {
    let mut cluster = Cluster::initialized().await;
    let leader = cluster.leader().await;
    let old = (1..=3).find(|id| *id != leader).expect("a follower");
    let ask = rpc::encode_read_index(false).expect("encodes");
    assert!(cluster.call(old, leader, lane::READ_INDEX, &ask).await.is_ok());
    cluster.replace(old, 4).await;
    let vote = vote_request(old, None);
    for (kind, body) in [(lane::READ_INDEX, &ask), (lane::FORWARD, &ask), (lane::VOTE, &vote)] {
        let response = cluster.call(old, leader, kind, body).await.expect_err("is rejected");
        assert!(response.0.ends_with("is not a member"), "{response}");
    }
    assert!(cluster.call(4, leader, lane::READ_INDEX, &ask).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn returning_member_follows_a_leader_that_joined_meanwhile() {
    let mut cluster = Cluster::initialized().await;
    let first = cluster.leader().await;
    let [away, old] = [1, 2].map(|step| (first + step - 1) % 3 + 1);
    let disk = cluster.crash(away);
    cluster.replace(old, 4).await;
    cluster.crash(old);
    cluster.node(first).transfer_leader(4).await.expect("hands over");
    let last = cluster.propose(worker(), open_session(1)).await.index;
    cluster.start(away, disk).await;
    let caught_up = cluster.node(away).wait_applied(last, Duration::from_secs(30)).await;
    caught_up.expect("catches up with the new leader");
    // The node that came back counts as a voter, so the two remaining nodes form a quorum.
    cluster.crash(first);
    cluster.propose(worker(), open_session(2)).await;
}

#[tokio::test(start_paused = true)]
async fn restarted_follower_does_not_vote_during_the_leader_lease() {
    let mut cluster = Cluster::initialized().await;
    cluster.wait_until_caught_up().await;
    let leader = cluster.leader().await;
    let [follower, third] = [1, 2].map(|step| (leader + step - 1) % 3 + 1);
    let disk = cluster.crash(follower);
    lock(&cluster.services).remove(&leader);
    cluster.start(follower, disk).await;
    let last = cluster.node(third).0.log.last_and_purged().0;
    let ask = vote_request(third, last);
    let read = cluster.node(leader).read(Consistency::Lease).await;
    assert!(read.is_ok(), "{read:?}");
    for kind in [lane::PRE_VOTE, lane::VOTE] {
        let response = cluster.call(third, follower, kind, &ask).await;
        let is_granted =
            rpc::decode_vote_reply(&response.expect("is answered")).expect("decodes").vote_granted;
        assert!(!is_granted, "another may lead while {leader} still serves lease reads");
    }
    tokio::time::sleep(
        Timing::of(Profile::Local).election_max.to_duration() + Duration::from_millis(1),
    )
    .await;
    let response = cluster.call(third, follower, lane::VOTE, &ask).await.expect("is answered");
    assert!(rpc::decode_vote_reply(&response).expect("decodes").vote_granted);
    let read = cluster.node(leader).read(Consistency::Lease).await;
    assert!(read.is_err(), "{read:?}");
}

/// Restarts a cluster that uses real files, threads, sled and real time. The test never waits by sleeping.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_survives_a_restart_on_real_disks_and_sled() {
    let root = tempfile::tempdir().expect("a directory");
    let services = Services::default();
    let start = async |id: u64| {
        let known = (1..=3).map(|id| (id, member(id))).collect();
        let timing = Timing::of(Profile::Near);
        let mut settings = RaftSettings::new(id, "test", PathBuf::from("n"), timing, known);
        settings.segment_bytes = Some(1 << 20);
        (settings.snapshot_every, settings.keep_entries) = (100, 10);
        let platform = Platform::real(root.path().join(id.to_string()));
        platform.disk.create_dir_all(std::path::Path::new("n")).expect("makes");
        let at = platform.disk.display_path(std::path::Path::new("n/state"));
        let store = Arc::new(crate::SledStore::open(&at).expect("opens"));
        let peers = Arc::new(DirectPeers { me: id, services: services.clone() });
        let node = Node::start(settings, platform, peers, store).await.expect("starts");
        lock(&services).insert(id, node.service());
        node
    };
    let nodes = [start(1).await, start(2).await, start(3).await];
    let members = (1..=3).map(|id| (id, member(id))).collect();
    nodes[0].initialize(members).await.expect("initializes");
    let mut leadership = nodes[0].leadership();
    leadership.wait_for(|now| now.may_propose).await.expect("leads");
    let found = initialize_command(Profile::Near, BTreeMap::new());
    let done = nodes[0].propose(Proposal::new(Actor::Node(1), found)).await.expect("commits");
    assert_eq!(done.answer, Ok(Outcome::Done));
    let mut last = done.index;
    for number in 1..=300 {
        let request = Some(request_key(number));
        let keyed = Proposal { request, ..Proposal::new(worker(), open_session(number)) };
        last = nodes[0].propose(keyed).await.expect("commits").index;
    }
    for node in &nodes {
        node.wait_applied(last, Duration::from_secs(20)).await.expect("applies");
    }
    // Compare request records, which are kept for a day. Sessions cannot be compared, because on a slow host they may
    // all expire during the test.
    let known = |machine: &Machine| {
        (1..=300).map(|number| machine.request(&request_key(number)).cloned()).collect::<Vec<_>>()
    };
    let before = nodes[0].with_machine(known);
    assert!(before.iter().all(Option::is_some));
    for (node, id) in nodes.iter().zip(1..) {
        lock(&services).remove(&id);
        node.shutdown().await;
    }
    drop(nodes);
    let nodes = [start(1).await, start(2).await, start(3).await];
    for node in &nodes {
        node.wait_applied(last, Duration::from_secs(20)).await.expect("applies again");
        assert_eq!(node.with_machine(known), before);
        assert!(!node.audit(1, 10).await.expect("reads").is_empty());
    }
}

/// Returns a cluster, its leader, a follower with an earlier image of its disk, and the other follower.
async fn cluster_with_old_disk_image() -> (Cluster, u64, (u64, SimDisk), u64) {
    let cluster = Cluster::initialized().await;
    cluster.wait_until_caught_up().await;
    let leader = cluster.leader().await;
    let (old, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let image = cluster.nodes[&old].1.copy();
    image.crash(CrashSurvival::Nothing);
    for number in 0..4 {
        cluster.propose(worker(), open_session(number)).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    (cluster, leader, (old, image.restarted()), other)
}

async fn assert_no_leader_for_a_minute(cluster: &Cluster) {
    for _ in 0..600 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(cluster.nodes.values().all(|(node, _)| !node.leadership().borrow().leading));
    }
}

#[tokio::test(start_paused = true)]
async fn restored_node_catches_up_and_counts_as_a_voter_again() {
    let (mut cluster, _, (old, image), other) = cluster_with_old_disk_image().await;
    cluster.crash(old);
    cluster.start(old, image).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.node(other).node_conditions(), BTreeMap::new());
    cluster.crash(other);
    cluster.propose(worker(), open_session(9)).await;
    cluster.wait_until_caught_up().await;
}

#[tokio::test(start_paused = true)]
async fn each_restore_is_detected_even_if_its_log_is_longer_than_the_last() {
    let (mut cluster, _, (old, first), _) = cluster_with_old_disk_image().await;
    for number in 10..60 {
        cluster.propose(worker(), open_session(number)).await;
    }
    let second = cluster.nodes[&old].1.copy();
    second.crash(CrashSurvival::Nothing);
    cluster.propose(worker(), open_session(9)).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    for disk in [first, second.restarted()] {
        cluster.crash(old);
        cluster.start(old, disk).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(cluster.node(old).condition(), Some(NodeCondition::Restored));
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.node(old).condition(), None);
    }
    let current = cluster.crash(old);
    cluster.start(old, current).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(cluster.node(old).condition(), None, "a restart is no restore");
}

#[tokio::test(start_paused = true)]
async fn restored_node_does_not_elect_a_leader_that_lacks_what_it_acknowledged() {
    let (mut cluster, leader, (old, image), other) = cluster_with_old_disk_image().await;
    let lagging = cluster.crash(other);
    let acknowledged = cluster.propose(worker(), open_session(9)).await;
    let complete = cluster.crash(leader);
    cluster.crash(old);
    cluster.start(old, image).await;
    cluster.start(other, lagging).await;
    assert_no_leader_for_a_minute(&cluster).await;
    assert_eq!(cluster.node(other).node_conditions(), [(old, NodeCondition::Restored)].into());

    cluster.start(leader, complete).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    for (node, _) in cluster.nodes.values() {
        assert!(node.hash_at(acknowledged.index).is_some() && node.node_conditions().is_empty());
        let expected = cluster.node(leader).hash_at(acknowledged.index);
        assert_eq!(node.hash_at(acknowledged.index), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn two_restored_nodes_stop_the_cluster() {
    let (mut cluster, leader, (old, image), other) = cluster_with_old_disk_image().await;
    let second = cluster.nodes[&other].1.copy();
    second.crash(CrashSurvival::Nothing);
    cluster.propose(worker(), open_session(9)).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    for (id, disk) in [(old, image), (other, second.restarted())] {
        cluster.crash(id);
        cluster.start(id, disk).await;
    }
    tokio::time::sleep(Duration::from_secs(30)).await;
    let node = cluster.node(leader);
    assert!(
        node.read(Consistency::Linearizable).await.is_err() && node.quorum_lost_for().is_some()
    );
    assert_eq!(
        node.node_conditions().into_values().collect::<Vec<_>>(),
        [NodeCondition::Restored; 2]
    );
}

#[tokio::test(start_paused = true)]
async fn wiped_node_is_reported_by_its_peers() {
    let (mut cluster, leader, (old, _), _) = cluster_with_old_disk_image().await;
    cluster.crash(old);
    cluster.start(old, SimDisk::new()).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.node(leader).node_conditions(), [(old, NodeCondition::Wiped)].into());
}

#[tokio::test(start_paused = true)]
async fn leadership_transfer_is_no_loss_of_quorum() {
    let mut cluster = Cluster::initialized().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    // The transfers begin at every phase of the nodes' checks.
    for phase_ms in 0..Timing::of(Profile::Local).heartbeat.0 {
        let from = cluster.leader().await;
        let transfers = async {
            tokio::time::sleep(Duration::from_millis(phase_ms)).await;
            cluster.node(from).transfer_leader(from % 3 + 1).await.expect("transfers");
        };
        let observes = async {
            for _ in 0..500 {
                for (id, (node, _)) in &cluster.nodes {
                    assert_eq!(node.quorum_lost_for(), None, "node {id} in round {phase_ms}");
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::join!(transfers, observes);
    }

    let leader = cluster.leader().await;
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.crash(id);
    }
    tokio::time::sleep(3 * Timing::of(Profile::Local).election_max.to_duration()).await;
    assert!(cluster.node(leader).quorum_lost_for().is_some());
}
