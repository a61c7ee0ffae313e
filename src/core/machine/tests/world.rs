//! An in-memory test cluster: one state machine, three regions and a manual clock.

mod invariants;
mod workers;

pub(crate) use self::workers::Worker;
use crate::controller::incident::{LocalView, incidents};
use crate::controller::steps;
use crate::machine::Machine;
use crate::machine::decide::{self, MoveRequest};
use crate::machine::diagnose::diagnose;
use crate::model::command::{
    Approve, ApproveRules, Command, CommandResult, EndSession, Initialize, NotificationResult,
    Outcome, ProposeRules, Release, Report, RequestPromotion, SetLink,
};
use crate::model::config::{ClusterConfig, ClusterId, Limits, RegionConfig};
use crate::model::decision::Decision;
use crate::model::notify::{CallKey, Driver, Notify, Way};
use crate::model::promotion::{Kind, Promotion, PromotionId};
use crate::model::reconcile::{End, Fates};
use crate::model::report::{RegionReport, WorkerReport};
use crate::model::rules::{RuleDiff, RuleId};
use crate::model::scope::{Mode, PartitionWrites, Scope, ScopeId, ScopePolicy, Tier};
use crate::model::session::SessionKey;
use crate::model::users::{Actor, Grant, OperatorId, Person, Role as PersonRole};
use crate::types::link_stats::Path;
use crate::types::position::Position;
use crate::types::region::{Link, RegionName, SHIPPED_ALIASES};
use crate::types::time::{LogTime, Millis, Profile, Timing, WallTime};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const EAST: &str = "us-east-1";
pub(crate) const WEST: &str = "us-west-2";
pub(crate) const EU: &str = "eu-west-1";

/// 2025-01-01T00:00:00Z.
const START_WALL_MS: u64 = 1_735_689_600_000;
const TIME_STEP: Millis = Millis(500);

pub(crate) fn warm() -> ScopeId {
    ScopeId::new(Tier::Warm, "global")
}

/// Returns the command that requests a promotion of `warm/global`.
pub(crate) fn promotion_request(kind: Kind, to: &str, reason: Option<&str>) -> Command {
    let (scope, to, reason) = (warm(), to.into(), reason.map(Into::into));
    Command::RequestPromotion(RequestPromotion { kind, scope, from: None, to, reason, plan: None })
}

pub(crate) fn approve_command(promotion: PromotionId, reason: Option<&str>) -> Command {
    Command::Approve(Approve { promotion, reason: reason.map(str::to_owned), certificate: None })
}

/// Asserts that a command was refused with a message that contains `expected`.
#[track_caller]
pub(crate) fn assert_refused(response: CommandResult, expected: &str) {
    let message = response.unwrap_err().to_string();
    assert!(message.contains(expected), "{message}");
}

pub(crate) fn webhook_driver(url: &str) -> Driver {
    Driver { way: Way::Webhook { url: url.to_owned() }, bearer_file: None, may_refuse: false }
}

pub(crate) fn command_driver(program: &str) -> Driver {
    Driver { way: Way::Command { argv: vec![program.to_owned()] }, ..webhook_driver("") }
}

#[derive(Clone)]
pub(crate) struct World {
    pub machine: Machine,
    /// The scope that the workers keep.
    scope_id: ScopeId,
    index: u64,
    pub now: LogTime,
    pub workers: BTreeMap<RegionName, Worker>,
    /// Regions whose processes are all down or unreachable, and since when.
    pub lost_regions: BTreeMap<RegionName, LogTime>,
    /// Links that are cut in both directions, and since when.
    pub cut_links: BTreeMap<(RegionName, RegionName), LogTime>,
    /// The position up to which the audit chain has been verified.
    audit_verified_to: Position,
    /// Regions whose node's reports do not reach the leader. Their workers renew through the third region.
    pub unreporting_regions: BTreeSet<RegionName>,
    /// Regions whose worker renews and does nothing else.
    pub hung_regions: BTreeSet<RegionName>,
    /// Clock offset of each worker, in milliseconds.
    pub clock_offsets_ms: BTreeMap<RegionName, i64>,
    /// Functions that modify each report of a region's node.
    pub report_overrides: BTreeMap<RegionName, fn(&mut RegionReport)>,
    /// Functions that modify each report of a worker.
    pub worker_report_overrides: BTreeMap<RegionName, fn(&mut WorkerReport)>,
    /// The result that a holder reports for a fork merge.
    pub merge_outcome: End,
    /// Set by property tests, whose audit entries are too varied to compare with `sentences.txt`.
    pub is_random: bool,
    pub incident_tracker: crate::controller::incident::Tracker,
    /// If set, the workers prove nothing beyond this time.
    pub stuck_watermark: Option<WallTime>,
}

pub(crate) fn config(mode: Mode) -> ClusterConfig {
    let regions = SHIPPED_ALIASES
        .iter()
        .zip(1..)
        .map(|((name, aliases), node)| {
            let region = RegionConfig {
                aliases: aliases.iter().map(|a| (*a).to_owned()).collect(),
                node,
                raft: String::new(),
                api: String::new(),
            };
            (RegionName::from(*name), region)
        })
        .collect::<BTreeMap<_, _>>();
    let user = |id: &str, role| {
        (OperatorId::from(id), Person { grants: vec![Grant { role, tier: None, region: None }] })
    };
    let approvers = ["ana", "ben", "eve"].map(|id| user(id, PersonRole::Approver));
    let others = [user("guest", PersonRole::Reader), user("root", PersonRole::Admin)];
    let policy = |members: Vec<RegionName>, residency: Option<RegionName>| ScopePolicy {
        primary: members[0].clone(),
        members,
        mode,
        people: 2,
        partition_writes: PartitionWrites::Stop,
        residency,
        on_silence: None,
    };
    ClusterConfig {
        version: 1,
        name: "test".to_owned(),
        timing: Timing::of(Profile::Wan),
        people: approvers.into_iter().chain(others).collect(),
        scopes: BTreeMap::from([
            (warm(), policy(SHIPPED_ALIASES.iter().map(|(n, _)| (*n).into()).collect(), None)),
            (ScopeId::new(Tier::Warm, "eu"), policy(vec![EU.into()], Some(EU.into()))),
        ]),
        limits: Limits::default(),
        notify: Notify::default(),
        traffic: Default::default(),
        market: Default::default(),
        services: Default::default(),
        detection: Default::default(),
        retention: Default::default(),
        regions,
    }
}

impl World {
    /// Returns a world whose cluster has just been initialized.
    pub fn new(mode: Mode) -> Self {
        Self::initialize(warm(), config(mode))
    }

    /// Returns a world whose workers keep the given scope instead of `warm/global`.
    pub fn of(id: ScopeId, primary: &str, mode: Mode) -> Self {
        let mut config = config(mode);
        if let Some(policy) = config.scopes.remove(&warm()) {
            let primary = primary.into();
            config.scopes.entry(id.clone()).or_insert(ScopePolicy { primary, ..policy });
        }
        Self::initialize(id, config)
    }

    fn initialize(scope_id: ScopeId, config: ClusterConfig) -> Self {
        let mut world = Self {
            machine: Machine::default(),
            scope_id,
            index: 0,
            now: LogTime(0),
            workers: SHIPPED_ALIASES
                .iter()
                .map(|(name, _)| ((*name).into(), Worker::new((*name).into())))
                .collect(),
            lost_regions: BTreeMap::new(),
            cut_links: BTreeMap::new(),
            audit_verified_to: Position::START,
            unreporting_regions: Default::default(),
            hung_regions: Default::default(),
            clock_offsets_ms: BTreeMap::new(),
            report_overrides: BTreeMap::new(),
            worker_report_overrides: BTreeMap::new(),
            is_random: false,
            incident_tracker: Default::default(),
            stuck_watermark: None,
            merge_outcome: End::Settled { fates: Fates::default(), trades: 0, at: Position::START },
        };
        let init = Initialize { id: ClusterId(1), config, key: None };
        world.propose(Actor::Node(1), Command::Initialize(init)).answer.unwrap();
        world
    }

    /// Returns a world in which the scope has a holder and all replicas are caught up.
    pub fn running(mode: Mode) -> Self {
        let mut world = Self::new(mode);
        world.advance(Millis::secs(90));
        world
    }

    pub fn propose_rule(&mut self, who: &str, change: RuleDiff) -> CommandResult {
        let reason = Some("disks".to_owned());
        self.run_as_user(who, Command::ProposeRules(ProposeRules { change, reason }))
    }

    pub fn approve_rule(&mut self, who: &str, rule: u64) -> CommandResult {
        let rule = RuleId(rule);
        let approve = ApproveRules { rule, reason: None, certificate: None };
        self.run_as_user(who, Command::ApproveRules(approve))
    }

    /// Requests a switchover of the world's scope as the user `ana`.
    pub fn switchover(&mut self, to: &str) -> PromotionId {
        let request = RequestPromotion {
            kind: Kind::Switchover,
            scope: self.scope_id.clone(),
            from: None,
            to: to.into(),
            reason: Some("nearer".into()),
            plan: None,
        };
        match self.run_as_user("ana", Command::RequestPromotion(request)) {
            Ok(Outcome::Promotion { id, .. }) => id,
            other => panic!("{other:?}"),
        }
    }

    pub fn approve(&mut self, who: &str, promotion: PromotionId) -> CommandResult {
        self.run_as_user(who, approve_command(promotion, None))
    }

    /// Proposes a user's command without letting the workers or the controller react to it.
    pub fn propose_as(&mut self, who: &str, command: Command) -> CommandResult {
        self.propose(Actor::Person(who.into()), command).answer
    }

    /// Evaluates a move of the world's scope for a user, or for the controller if `by` is `None`.
    pub fn decide(&self, kind: Kind, to: &str, by: Option<&str>) -> Decision {
        let request =
            MoveRequest::new(kind, &self.scope_id, &to.into(), by.map(OperatorId::from).into());
        decide::decide(&self.machine, &request).unwrap()
    }

    pub fn set_link(&mut self, region: &str, link: Link) {
        let command = Command::SetLink(SetLink { region: region.into(), link });
        self.propose(Actor::Controller, command).answer.unwrap();
    }

    /// Records the result of a notification's first delivery attempt.
    pub fn record_delivery(&mut self, call: CallKey, failed: Option<&str>) {
        let result = NotificationResult::new(call, 1, failed);
        self.propose(Actor::Controller, Command::NotificationResult(result)).answer.unwrap();
    }

    /// Releases the holder's lease, and keeps the scope reserved for that holder's return for `keep_for`.
    pub fn release_lease(&mut self, keep_for: Millis) -> SessionKey {
        let lease = self.scope().lease.clone().unwrap();
        let (session, token) = (lease.holder.clone(), lease.token);
        let (end, keep_for) = (self.workers[&self.scope().assigned].end, Some(keep_for));
        let actor = Actor::Worker(session.worker.to_string());
        let release = Release { session, scope: warm(), token, end, keep_for };
        self.propose(actor, Command::Release(release)).answer.unwrap();
        lease.holder
    }

    pub fn end_session(&mut self, session: SessionKey) {
        let actor = Actor::Worker(session.worker.to_string());
        self.propose(actor, Command::EndSession(EndSession { session })).answer.unwrap();
    }

    /// Simulates the loss of the holder's region, and waits until the controller requests a failover.
    pub fn lose_holder_region(&mut self) -> PromotionId {
        let (holder, before) = (self.holder().unwrap(), self.machine.promotions().len());
        self.lost_regions.insert(holder, self.now);
        for _ in 0..400 {
            self.advance(Millis::secs(1));
            if self.machine.promotions().len() > before {
                return self.last_promotion().id;
            }
        }
        panic!("the controller requested no failover");
    }

    pub fn last_promotion(&self) -> &Promotion {
        self.machine.promotions().values().next_back().unwrap()
    }

    /// Returns the index of the last applied entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    pub fn wall(&self) -> WallTime {
        WallTime(START_WALL_MS + self.now.0)
    }

    /// Replaces the state machine with an empty one. The workers and the clock continue.
    pub fn lose_the_cluster(&mut self) {
        self.machine = Machine::default();
        self.index = 0;
        self.audit_verified_to = Position::START;
    }

    fn reachable(&self, region: &RegionName) -> bool {
        !self.lost_regions.contains_key(region)
    }

    /// Advances the clock, running the workers, nodes and controller at each step.
    pub fn advance(&mut self, span: Millis) {
        let end = self.now + span;
        while self.now < end {
            self.now = (self.now + TIME_STEP).min(end);
            self.run_round();
        }
    }

    /// Runs one round at the current time: workers renew and follow their directives, nodes report, and the controller
    /// proposes its commands.
    pub fn run_round(&mut self) {
        let names: Vec<RegionName> = self.workers.keys().cloned().collect();
        for name in &names {
            self.run_worker(name);
        }
        for name in &names {
            self.propose_node_report(name);
        }
        self.propose(Actor::Node(1), Command::Tick);
        for _ in 0..40 {
            let commands = steps::due_commands(&self.machine);
            if commands.is_empty() {
                break;
            }
            for command in commands {
                let _ = self.propose(Actor::Controller, command);
            }
            for name in &names {
                self.run_worker(name);
            }
        }
    }

    /// Returns the causes of the incidents that a healthy node sees.
    pub fn incident_causes(&self) -> Vec<String> {
        let (conditions, tracker) = Default::default();
        let local = LocalView { region: EAST.into(), wall: self.wall(), conditions, tracker };
        let found = incidents(&self.machine, &diagnose(&self.machine), &local);
        found.into_iter().map(|it| it.cause.to_string()).collect()
    }

    /// Proposes a node's report of which regions it reaches.
    fn propose_node_report(&mut self, name: &RegionName) {
        let regions = self.machine.regions();
        if !self.reachable(name)
            || self.unreporting_regions.contains(name)
            || !regions.contains_key(name)
        {
            return;
        }
        let mut report = RegionReport { wall: self.wall(), ..RegionReport::default() };
        for other in regions.keys().filter(|other| *other != name) {
            let cut = self
                .cut_links
                .get(&(name.clone(), other.clone()))
                .or_else(|| self.cut_links.get(&(other.clone(), name.clone())))
                .or_else(|| self.lost_regions.get(other));
            let path = match cut {
                Some(since) => Path::down(Millis(self.now.since(*since).0.max(1))),
                None => Path::up(70_000),
            };
            let ago = cut.map_or(Millis(200), |since| self.now.since(*since));
            report.control.insert(other.clone(), path);
            report.data.insert(other.clone(), path);
            report.arrived_ago.insert(other.clone(), ago);
        }
        if let Some(more) = self.report_overrides.get(name) {
            more(&mut report);
        }
        let command = Command::Report(Report { region: name.clone(), report });
        let node = self.machine.cluster().unwrap().config.regions[name].node;
        self.propose(Actor::Node(node), command).answer.unwrap();
    }

    /// Returns the scope that the workers keep.
    pub fn scope(&self) -> &Scope {
        &self.machine.scopes()[&self.scope_id]
    }

    /// Returns the region that has the scope's live lease.
    pub fn holder(&self) -> Option<RegionName> {
        self.machine.live_lease(&self.scope_id).map(|_| self.scope().assigned.clone())
    }

    pub fn run_as_user(&mut self, person: &str, command: Command) -> CommandResult {
        let answer = self.propose_as(person, command);
        self.run_round();
        answer
    }
}
