//! Failover scenario with fake workers that follow their directives. Tests the controller, the status that users see,
//! and the simulation of the recorded history.

use super::world::{EAST, WEST, World, caller, config, person, simulation, worker};
use crate::history::recorder;
use crate::log::{Proposal, ReplicatedLog, read_machine};
use crate::service::simulate_offline;
use crate::{controller, notifier};
use cryptorun_core::controller::directive::{Directive, Want};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{Command, Report};
use cryptorun_core::model::config::{CLUSTER_VERSION, ClusterId};
use cryptorun_core::model::plan::Step;
use cryptorun_core::model::promotion::{Kind, PromotionId, State, StepRecord, StepState};
use cryptorun_core::model::report::{RegionReport, Sealed, WorkerReport};
use cryptorun_core::model::scope::{ScopeId, SinkRole};
use cryptorun_core::model::session::{SessionKey, WorkerAddresses};
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::clock_offset::Offset;
use cryptorun_core::types::link_stats::Path;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{
    Afterwards, Incident, OpenSessionRequest, PromotionStatus, Refusals, RenewRequest, Simulation,
    SimulationRequest, Status,
};
use cryptorun_platform::clock::Clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(super) const EU: &str = "eu-west-1";
const REGIONS: [(u64, &str); 3] = [(1, EAST), (2, WEST), (3, EU)];

pub(super) fn warm() -> ScopeId {
    "warm/global".parse().unwrap()
}

/// A fake worker with one sink, which follows every directive immediately.
struct FakeWorker {
    region: &'static str,
    seq: u64,
    report: WorkerReport,
}

impl FakeWorker {
    async fn start(world: &World, region: &'static str) -> Self {
        let boot = format!("{:016x}", 1);
        let open = OpenSessionRequest {
            cluster_version: Some(CLUSTER_VERSION),
            boot,
            addresses: WorkerAddresses::default(),
            scope: None,
        };
        world.service.open_session(&worker(region), open).await.unwrap();
        let mut report = WorkerReport::default();
        report.scopes.insert(warm(), Default::default());
        Self { region, seq: 0, report }
    }

    fn apply_directives(&mut self, directives: &[Directive], wall: WallTime) {
        let sink = self.report.scopes.entry(warm()).or_default();
        let Some(directive) = directives.iter().find(|d| d.scope == warm()) else { return };
        sink.rev = directive.rev;
        match &directive.want {
            Want::Seal { token } => {
                sink.highest = *token;
                sink.sealed = Some(Sealed { token: *token, end: sink.end });
            }
            Want::Primary { token, .. } => {
                (sink.role, sink.token, sink.highest) = (SinkRole::Primary, *token, *token);
                sink.end = Position { seq: sink.end.seq + 1, hash: Hash::of(b"batch") };
                sink.rows += 1;
                sink.sealed_at = wall;
                sink.first_visible.get_or_insert(wall);
            }
            Want::Replica { token, .. } => {
                (sink.role, sink.token) = (SinkRole::Replica, *token);
            }
            _ => {}
        }
    }
}

pub(super) struct Scenario {
    pub world: World,
    workers: Vec<FakeWorker>,
    /// The region that is down, if any. Its worker does not renew its session, its node sends no health reports, and
    /// the other regions cannot reach it.
    pub down_region: Option<&'static str>,
    down_for: u64,
    /// How far ahead the other regions measure the clock of us-east-1 to be.
    pub east_ahead_ms: i64,
}

impl Scenario {
    pub async fn start() -> Self {
        Self::start_in(World::empty()).await
    }

    /// Starts a cluster and runs it until `warm/global` has a holder.
    pub async fn healthy() -> Self {
        let mut scenario = Self::start().await;
        scenario.advance(10).await;
        scenario
    }

    /// Initializes the cluster in `world`, and starts the controller, the recorder and one worker per region.
    pub async fn start_in(world: World) -> Self {
        world.initialize().await;
        let (log, platform) = (world.log.clone(), world.service.deps().platform.clone());
        let log: Arc<dyn ReplicatedLog> = log;
        tokio::spawn(controller::run_controller_loop(world.service.clone()));
        tokio::spawn(recorder::record(log, platform, world.service.deps().history.clone()));
        let mut workers = Vec::new();
        for (_, region) in REGIONS {
            workers.push(FakeWorker::start(&world, region).await);
        }
        Self { world, workers, down_region: None, down_for: 0, east_ahead_ms: 0 }
    }

    /// Brings a region back: its worker opens a new session and keeps its existing sink.
    pub async fn restart_region(&mut self, region: &str) {
        self.down_region = None;
        self.down_for = 0;
        if let Some(fake) = self.workers.iter_mut().find(|fake| fake.region == region) {
            let mut had = std::mem::take(&mut fake.report.scopes);
            *fake = FakeWorker::start(&self.world, fake.region).await;
            had.values_mut().for_each(|sink| sink.role = SinkRole::Replica);
            fake.report.scopes = had;
        }
    }

    /// Advances the clock second by second. In each second, every live region renews its worker's session and sends a
    /// health report.
    pub async fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.world.clock.advance(Duration::from_secs(1));
            self.down_for += u64::from(self.down_region.is_some());
            self.renew_all().await;
            self.report_all().await;
            self.propose(Actor::Node(1), Command::Tick).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Takes a region down, and advances the clock by `seconds`.
    pub async fn lose_region(&mut self, region: &'static str, seconds: u64) {
        self.down_region = Some(region);
        self.advance(seconds).await;
    }

    /// Renews the session of each live worker in turn.
    async fn renew_all(&mut self) {
        for at in 0..self.workers.len() {
            if Some(self.workers[at].region) != self.down_region {
                self.renew_worker(at).await;
            }
        }
    }

    /// Renews one worker's session with its report, and applies the directives in the response.
    async fn renew_worker(&mut self, at: usize) {
        let wall = self.world.clock.wall();
        let primary = self.workers.iter().find_map(|fake| {
            let sink = &fake.report.scopes[&warm()];
            (sink.role == SinkRole::Primary).then_some((sink.end, sink.rows, sink.sealed_at))
        });
        let fake = &mut self.workers[at];
        let sink = fake.report.scopes.get_mut(&warm()).unwrap();
        if let (SinkRole::Replica, Some((end, rows, at)), None) =
            (sink.role, primary, self.down_region)
        {
            (sink.end, sink.rows, sink.sealed_at) = (end, rows, at);
        }
        fake.seq += 1;
        let request =
            RenewRequest { cluster: ClusterId(7), seq: fake.seq, report: fake.report.clone() };
        let session = SessionKey { worker: format!("w-{}", fake.region).into(), boot: 1 };
        let response = self.world.renew(&worker(fake.region), &session, request).await.unwrap();
        fake.apply_directives(&response.directives, wall);
    }

    /// Proposes each live node's report of the regions that it reaches.
    async fn report_all(&self) {
        let (wall, silent) = (self.world.clock.wall(), self.down_region);
        for (node, region) in REGIONS.iter().filter(|(_, region)| Some(*region) != silent) {
            let down = Path::down(Millis::secs(self.down_for));
            let path = |to: &str| if Some(to) == silent { down } else { Path::up(70_000) };
            let others = REGIONS.iter().filter(|(_, other)| other != region);
            let paths: BTreeMap<RegionName, Path> =
                others.map(|(_, other)| ((*other).into(), path(other))).collect();
            let east = (EAST.into(), Offset { ms: self.east_ahead_ms, within_ms: 35 });
            let offsets =
                (*region != EAST && self.east_ahead_ms != 0).then_some(east).into_iter().collect();
            let report = RegionReport {
                wall,
                control: paths.clone(),
                data: paths,
                offsets,
                ..Default::default()
            };
            let command = Command::Report(Report { region: (*region).into(), report });
            self.propose(Actor::Node(*node), command).await;
        }
    }

    async fn propose(&self, actor: Actor, command: Command) {
        self.world.log.propose(Proposal::new(actor, command)).await.unwrap().answer.unwrap();
    }

    /// Approves a promotion as ben and eve, and asserts that both approvals succeed.
    pub async fn approve_as_two_users(&self, id: PromotionId) {
        for who in ["ben", "eve"] {
            let path = format!("/v1/promotions/{id}/approve");
            let answer = self.world.send(&person(who), "POST", &path, r#"{"reason":"lost"}"#).await;
            assert_eq!(answer.status(), 200, "{who}");
        }
    }

    pub fn holder(&self) -> Option<String> {
        self.world.service.read_machine(|machine, _| {
            crate::views::live_holder(machine, &machine.scopes()[&warm()])
                .map(|session| session.region.to_string())
        })
    }

    pub async fn status(&self, who: &str) -> Status {
        self.world.get(who, "/v1/status").await
    }

    async fn promotion(&self) -> PromotionStatus {
        self.world.get("ana", "/v1/promotions/P-1").await
    }
}

#[tokio::test(start_paused = true)]
async fn failover_is_requested_approved_executed_and_reproduced_by_simulation() {
    let mut scenario = Scenario::healthy().await;
    assert_eq!(scenario.holder().as_deref(), Some(EAST), "the first grant goes to the primary");
    let start = scenario.world.clock.wall();

    scenario.lose_region(EAST, 75).await;
    assert_eq!(scenario.holder(), None);
    let asked = scenario.promotion().await;
    assert_eq!((asked.promotion.kind, asked.people_missing), (Kind::Failover, 2));
    assert_eq!(asked.promotion.requester, Actor::Controller);
    let status = scenario.status("ben").await;
    // These workers serve only `warm/global`, so the status also lists every other scope as needing attention.
    let subjects: Vec<_> = status.todo.iter().filter_map(|line| line.split(':').next()).collect();
    assert_eq!(
        subjects,
        [
            "P-1 waits for 2 more users",
            "hot/eu-west-1 has no holder",
            "hot/us-east-1 has no holder",
            "hot/us-west-2 has no holder",
            "warm/eu has no holder",
            "cold/global has no holder",
            "region_lost us-east-1",
            "hot/eu-west-1 has no copy in us-west-2",
            "hot/us-east-1 has no copy in eu-west-1",
            "hot/us-east-1 has no copy in us-west-2",
            "hot/us-west-2 has no copy in eu-west-1",
            "cold/global has no copy in eu-west-1",
            "cold/global has no copy in us-west-2"
        ]
    );
    for (at, cause) in [
        (2, "no worker in us-east-1 renews a session"),
        (3, "the worker in us-west-2 does not serve it"),
        (6, "check its host"),
    ] {
        let line = &status.todo[at];
        assert!(line.contains(cause) && line.contains("cryptorun "), "{line}");
    }
    let mut classes = status.diagnoses.iter().map(|d| d.class.to_string());
    assert!(classes.any(|class| class.starts_with("region_lost us-east-1")));
    let other = scenario.status("oncall").await;
    assert!(other.todo[0].contains("ana or ben or eve"), "{:?}", other.todo);

    scenario.approve_as_two_users(PromotionId(1)).await;
    let seen = scenario.promotion().await.promotion.approvals;
    assert!(seen.values().all(|it| it.certificate.as_deref() == Some("0a")), "{seen:?}");
    scenario.advance(60).await;
    let done = scenario.promotion().await;
    assert!(matches!(done.promotion.state, State::Ended(_)), "{:?}", done.promotion.steps);
    let target = done.promotion.to.to_string();
    assert_eq!(scenario.holder(), Some(target.clone()));
    assert_ne!(target, EAST);

    let request = simulation(&target, start, scenario.world.clock.wall());
    let ana = person("ana");
    let found: Simulation = scenario.world.service.simulate(&request).await.unwrap();
    assert!(found.reports > 20, "{}", found.reports);
    let opened = found.moments.iter().find(|moment| moment.opened == Some(PromotionId(1)));
    let decision = &opened.expect("the promotion that was opened is shown").decision;
    assert_eq!(decision.kind, Kind::Failover);
    assert!(decision.blocking().next().is_none(), "only approvals were missing");
    assert!(decision.predicates.len() > 10);
    let [ask] = &found.asks[..] else { panic!("{:?}", found.asks) };
    assert_eq!((ask.kind, ask.to.to_string()), (Kind::Failover, request.to.clone()));
    assert_eq!((ask.then, ask.alone), (Afterwards::Moved, false));
    assert!(ask.reason.starts_with("region_lost us-east-1"), "{ask:?}");
    assert_eq!(found.by_policy, None);
    // With a detection time of one hour, no failover is requested. A policy without the scope is rejected.
    let mut patient = config();
    patient.limits.detection = Millis::mins(60);
    let compared = SimulationRequest { policy: Some(Box::new(patient)), ..request.clone() };
    let other = scenario.world.service.simulate(&compared).await.unwrap();
    assert_eq!((&other.asks, other.by_policy), (&found.asks, Some(vec![])));
    let mut strange = config();
    strange.scopes.remove(&warm());
    let compared = SimulationRequest { policy: Some(Box::new(strange)), ..request.clone() };
    let error = scenario.world.service.simulate(&compared).await.unwrap_err();
    assert_eq!(error.status(), 400, "{error}");
    // The same recorded window gives the same decisions again.
    assert_eq!(scenario.world.service.simulate(&request).await.unwrap(), found);

    // An exported incident replays offline with the same decisions.
    let path = format!("/v1/incident?since={start}&until={}", request.end);
    let incident: Incident = scenario.world.get("ana", &path).await;
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("history")).unwrap();
    for (day, lines) in &incident.days {
        let file = folder.path().join(format!("history/{day}.jsonl"));
        std::fs::write(file, lines.join("\n")).unwrap();
    }
    assert_eq!(simulate_offline(folder.path(), &request).unwrap(), found);
    // The export of a window without events is a single full snapshot.
    let (quiet, end) = (start + Millis(1), start + Millis(2));
    let path = format!("/v1/incident?since={quiet}&until={end}");
    let still: Incident = scenario.world.get("ana", &path).await;
    let lines: Vec<&String> = still.days.values().flatten().collect();
    assert!(lines.len() == 1 && lines[0].contains("\"whole\":true"), "{lines:?}");

    let before = SimulationRequest { start: WallTime(1), ..request.clone() };
    let error = simulate_offline(folder.path(), &before).unwrap_err();
    assert!(error.to_string().contains("has no incident"), "{error}");

    // The list of reasons why the scope did not move covers only the time before the failover was requested.
    let path = format!("/v1/refusals?tier=warm&since={start}&until={}", request.end);
    let (status, ledger): (u16, Refusals) = scenario.world.json(&ana, "GET", &path, "").await;
    assert_eq!((status, ledger.left_out), (200, 0));
    let opened = opened.expect("seen above").at;
    let spans = &ledger.refusals;
    assert!(!spans.is_empty() && spans.iter().all(|span| span.until <= opened), "{ledger:#?}");
    assert!(spans.iter().all(|span| !span.decision.changes.is_empty()), "{ledger:#?}");
    let path = format!("/v1/refusals?tier=warm&since={start}&until={start}");
    assert_eq!(scenario.world.send(&ana, "GET", &path, "").await.status(), 400);

    let nothing = SimulationRequest {
        start: WallTime::parse("2024-01-01T00:00:00Z").unwrap(),
        end: WallTime::parse("2024-01-01T06:00:00Z").unwrap(),
        ..request
    };
    let empty = scenario.world.service.simulate(&nothing).await.unwrap();
    assert_eq!((empty.reports, empty.covered, empty.moments.len()), (0, None, 0));
}

#[tokio::test(start_paused = true)]
async fn simulation_counts_unnecessary_requests_under_both_policies() {
    let mut scenario = Scenario::healthy().await;
    let start = scenario.world.clock.wall();
    scenario.lose_region(EAST, 90).await;
    // The region returns before the failover is approved.
    scenario.restart_region(EAST).await;
    scenario.advance(30).await;
    let mut eager = config();
    eager.limits.detection = Millis::secs(15);
    let window = simulation(WEST, start, scenario.world.clock.wall());
    let request = SimulationRequest { policy: Some(Box::new(eager)), ..window };
    let found = scenario.world.service.simulate(&request).await.unwrap();
    let [ask] = &found.asks[..] else { panic!("{:?}", found.asks) };
    assert_eq!((ask.then, ask.was_unnecessary()), (Afterwards::CameBack, true));
    let by_policy = found.by_policy.unwrap();
    let [sooner] = &by_policy[..] else { panic!("{by_policy:?}") };
    assert!(sooner.at + Millis::secs(40) < ask.at, "{sooner:?} {ask:?}");
    assert!(sooner.was_unnecessary());
}

#[tokio::test(start_paused = true)]
async fn report_and_the_steps_it_enables_share_one_commit() {
    const COMMIT_DELAY: Duration = Duration::from_millis(400);
    let mut scenario = Scenario::healthy().await;
    scenario.lose_region(EAST, 75).await;
    scenario.approve_as_two_users(PromotionId(1)).await;
    tokio::time::sleep(Duration::from_millis(1)).await; // Let the controller's proposals commit.
    let sealing = |step: &StepRecord| step.step == Step::Seal && step.state == StepState::Started;
    assert!(scenario.promotion().await.promotion.steps.iter().any(sealing));
    scenario.advance(1).await; // The sinks receive the `Seal` directive and carry it out.
    scenario.renew_worker(1).await;
    tokio::time::sleep(Duration::from_millis(1)).await; // Let the controller process the renewal.
    scenario.world.log.set_commit_delay(COMMIT_DELAY);
    let log = scenario.world.log.clone();
    let (mut applied, asked) = (log.applied(), tokio::time::Instant::now());
    let granted = async {
        while read_machine(&*log, |machine, _| machine.scopes()[&warm()].lease.is_none()) {
            applied.changed().await.unwrap();
        }
        asked.elapsed()
    };
    let (took, ()) = tokio::join!(granted, scenario.renew_worker(2));
    assert_eq!(took, COMMIT_DELAY, "the last report and the steps it enables share a commit");
}

#[tokio::test(start_paused = true)]
async fn paused_scope_is_diagnosed_but_not_failed_over() {
    let mut scenario = Scenario::healthy().await;
    let pause = r#"{"tier":"warm","reason":"disks","for_ms":3600000}"#;
    scenario.world.send(&person("ana"), "POST", "/v1/pauses", pause).await;
    scenario.lose_region(EAST, 80).await;
    let status = scenario.status("ana").await;
    assert_eq!(status.open, vec![], "no promotion was requested");
    let service = caller("service", EAST, "grafana");
    let (_, seen): (u16, Status) = scenario.world.json(&service, "GET", "/v1/status", "").await;
    assert!(seen.diagnoses.iter().any(|d| d.confirmed), "{:?}", seen.diagnoses);
}

type Reaction = fn(&Machine) -> bool;
const REQUEST: Reaction = |machine| !machine.promotions().is_empty();
const PAGE: Reaction = |machine| machine.open_incidents().next().is_some();

/// Stops the holder, runs `before_second` before each second, and counts the seconds until the leader reacts.
async fn seconds_until(
    has_reacted: Reaction,
    is_region_lost: bool,
    before_second: impl AsyncFn(&Scenario, u64),
) -> u64 {
    let mut scenario = Scenario::healthy().await;
    tokio::spawn(notifier::run(scenario.world.service.clone()));
    scenario.workers.remove(0);
    scenario.down_region = is_region_lost.then_some(EAST);
    for second in 0..240 {
        before_second(&scenario, second).await;
        scenario.advance(1).await;
        if scenario.world.service.read_machine(|machine, _| has_reacted(machine)) {
            return second;
        }
    }
    panic!("the leader has not reacted");
}

#[tokio::test(start_paused = true)]
async fn new_leader_waits_for_a_lost_holder_but_not_for_a_lost_region() {
    for (reaction, is_region_lost, delay) in
        [(REQUEST, false, 6..10), (REQUEST, true, 0..1), (PAGE, false, 6..10), (PAGE, true, 0..1)]
    {
        let usual = seconds_until(reaction, is_region_lost, async |_, _| {}).await;
        // No leader lasts for a second until shortly before the usual time.
        let later = seconds_until(reaction, is_region_lost, async |scenario, second| {
            if second <= usual - 2 {
                scenario.world.log.reelect().await;
            }
        })
        .await;
        assert!(delay.contains(&(later - usual)), "{usual} s, then {later} s");
    }
}

#[tokio::test(start_paused = true)]
async fn leaders_that_change_within_a_lease_duration_still_page_and_request_a_failover() {
    let usual = seconds_until(REQUEST, false, async |_, _| {}).await;
    for reaction in [REQUEST, PAGE] {
        let later = seconds_until(reaction, false, async |scenario, second| {
            if second % 4 == 0 {
                scenario.world.log.reelect().await;
            }
        })
        .await;
        assert!((usual..usual * 3 / 2).contains(&later), "{usual} s, then {later} s");
    }
}

#[tokio::test(start_paused = true)]
async fn single_election_delays_a_failover_only_if_commits_stalled_during_the_vacancy() {
    const STALLS: std::ops::Range<u64> = 20..25;
    for (stall, delay) in [(Duration::ZERO, 0..3), (Duration::from_secs(3), 6..10)] {
        let seconds_with_election_at = async |election: Option<u64>| {
            seconds_until(REQUEST, false, async |scenario, second| {
                if STALLS.contains(&second) {
                    scenario.world.clock.advance(stall);
                    tokio::time::sleep(stall).await;
                }
                if election == Some(second) {
                    scenario.world.log.reelect().await;
                }
            })
            .await
        };
        let usual = seconds_with_election_at(None).await;
        let later = seconds_with_election_at(Some(usual - 2)).await;
        assert!(delay.contains(&(later - usual)), "{stall:?}: {usual} s, then {later} s");
    }
}

#[tokio::test(start_paused = true)]
async fn leaders_that_change_within_a_lease_duration_still_open_the_incident() {
    let mut scenario = Scenario::healthy().await;
    tokio::spawn(crate::notifier::run(scenario.world.service.clone()));
    scenario.workers.remove(0);
    for _ in 0..25 {
        scenario.world.log.reelect().await;
        scenario.advance(4).await;
    }
    let (machine, _) = scenario.world.log.machine();
    assert_eq!(
        machine.open_incident(EAST).map(|it| it.opening.cause.as_str()),
        Some("holder_lost")
    );
}
