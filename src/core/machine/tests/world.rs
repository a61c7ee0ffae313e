//! An in-memory test cluster: one state machine, three regions and a manual clock.
//!
//! Workers are simple models: they renew, follow their directives at once and keep a chain of empty batches. Every
//! applied entry is checked against the invariants in `machine.rs`.

use crate::controller::directive::{self, Directive, HandOver, Want};
use crate::controller::incident::{LocalView, incidents};
use crate::controller::steps;
use crate::machine::decide::{self, MoveRequest};
use crate::machine::diagnose::diagnose;
use crate::machine::notify::due;
use crate::machine::{ApplyOutput, Machine};
use crate::model::command::signing::OfferWorkerKey;
use crate::model::command::{
    Approve, ApproveRules, Command, CommandResult, EndSession, Entry, Found, Handover,
    NotificationResult, OpenSession, Outcome, ProposeRules, Release, Renew, Report,
    RequestPromotion, SetLink,
};
use crate::model::config::{CLUSTER_VERSION, ClusterConfig, ClusterId, Limits, RegionConfig};
use crate::model::decision::{Decision, Verdict};
use crate::model::held_leases::HeldLeases;
use crate::model::notify::{self, CallKey, Driver, Notify, Way};
use crate::model::promotion::{Kind, Promotion, PromotionId};
use crate::model::reconcile::{End, Fates, ReconcileResult};
use crate::model::record::RecordKey;
use crate::model::report::{RegionReport, ScopeReport, Sealed, WorkerReport};
use crate::model::roster::pinned::PinnedRoster;
use crate::model::rules::{RuleDiff, RuleId};
use crate::model::scope::{
    Epoch, Mode, PartitionWrites, Scope, ScopeId, ScopePolicy, SinkRole, Tier,
};
use crate::model::session::{SessionKey, WorkerAddresses, worker_name};
use crate::model::users::{Actor, Grant, OperatorId, Person, Role as PersonRole};
use crate::model::worker_key::TlsKeyProof;
use crate::types::chain::Chain;
use crate::types::link_stats::Path;
use crate::types::position::{Hash, Position};
use crate::types::region::{Link, RegionName, SHIPPED_ALIASES};
use crate::types::ssh::PrivateKey;
use crate::types::time::{LogTime, Millis, Profile, Stamp, Timing, WallTime};
use crate::types::token::Token;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) const EAST: &str = "us-east-1";
pub(crate) const WEST: &str = "us-west-2";
pub(crate) const EU: &str = "eu-west-1";

/// 2025-01-01T00:00:00Z.
const START_WALL_MS: u64 = 1_735_689_600_000;
const TIME_STEP: Millis = Millis(500);
/// How often a primary seals a batch.
const BATCH_INTERVAL: Millis = Millis::secs(20);
/// The interval, in log indexes, at which ticks, renewals and reports are also applied to a copy of the state machine
/// to compare the results.
const COPY_CHECK_INTERVAL: u64 = 16;

pub(crate) fn warm() -> ScopeId {
    ScopeId::new(Tier::Warm, "global")
}

/// Returns the command that requests a promotion of `warm/global`.
pub(crate) fn promotion_request(kind: Kind, to: &str, reason: Option<&str>) -> Command {
    let (scope, to, reason) = (warm(), to.into(), reason.map(str::to_owned));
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

/// A model of one worker and its sink.
#[derive(Clone)]
pub(crate) struct Worker {
    /// The worker's name. A region's first worker is named after the region.
    name: RegionName,
    region: RegionName,
    boot: u64,
    leases: Option<HeldLeases>,
    pub end: Position,
    pub rows: u64,
    sealed_at: WallTime,
    highest_token: Token,
    token: Token,
    role: SinkRole,
    sealed: Option<Sealed>,
    barrier: Option<Position>,
    first_visible: Option<WallTime>,
    last_visible: Option<WallTime>,
    batch_due: LogTime,
    merge_result: Option<ReconcileResult>,
    /// The worker's batches by sequence number, which other workers can fetch.
    chain: BTreeMap<u64, (Position, u64, WallTime)>,
    pub up: bool,
    pub pinned: PinnedRoster,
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
    pub effect_timers: crate::controller::effects::EffectTimers,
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
    pub fn new(mode: Mode) -> Self {
        Self::initialize(warm(), config(mode))
    }

    /// Returns a world whose workers keep the given scope instead of `warm/global`.
    pub fn of(id: ScopeId, primary: &str, mode: Mode) -> Self {
        let mut config = config(mode);
        if let Some(policy) = config.scopes.remove(&warm()) {
            let primary = primary.into();
            config.scopes.insert(id.clone(), ScopePolicy { primary, ..policy });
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
            effect_timers: Default::default(),
            stuck_watermark: None,
            merge_outcome: End::Settled { fates: Fates::default(), trades: 0, at: Position::START },
        };
        let found = Found { id: ClusterId(1), config };
        world.propose(Actor::Node(1), Command::Found(found)).answer.unwrap();
        world
    }

    /// Returns a world in which the scope has a holder and all replicas are caught up.
    pub fn running(mode: Mode) -> Self {
        let mut world = Self::new(mode);
        world.advance(Millis::secs(90));
        world
    }

    /// Returns a running world at the latest cluster version.
    pub fn at_latest_version(mode: Mode) -> Self {
        let mut world = Self::running(mode);
        world.upgrade();
        world
    }

    pub fn upgrade(&mut self) {
        if let Some(cluster) = &mut self.machine.cluster {
            cluster.version = CLUSTER_VERSION;
        }
    }

    /// Adds a worker with an empty disk to a region.
    pub fn join(&mut self, region: &str, name: &str) {
        self.workers
            .insert(name.into(), Worker { name: name.into(), ..Worker::new(region.into()) });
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
            reason: Some("nearer".to_owned()),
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

    /// Releases the lease of the holder in the east, and keeps the scope reserved for that holder's return for
    /// `keep_for`.
    pub fn release_lease(&mut self, keep_for: Millis) -> SessionKey {
        let lease = self.scope().lease.clone().unwrap();
        let (session, token) = (lease.holder.clone(), lease.token);
        let (end, keep_for) = (self.workers[EAST].end, Some(keep_for));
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

    /// Applies one entry, and checks the invariants that every entry must preserve.
    pub fn propose(&mut self, actor: Actor, command: Command) -> ApplyOutput {
        self.index += 1;
        let stamp = Stamp { log: self.now, wall: self.wall() };
        let entry = Entry { stamp, actor, via: None, request: None, command };
        // Most entries are routine, and copying the whole state is the slowest part of these tests.
        let routine = matches!(entry.command, Command::Tick | Command::Report(_))
            || entry.command.renewal().is_some();
        let copies = (!routine || self.index.is_multiple_of(COPY_CHECK_INTERVAL)).then(|| {
            // Models a node that installed a snapshot: its index is rebuilt from the records.
            let mut twin = Machine::default();
            let records = self.machine.keys();
            let records = records.iter().filter_map(|key| self.machine.record(key));
            records.for_each(|record| twin.load(record.to_record()));
            (self.machine.clone(), twin)
        });
        let before = (self.machine.last_change(), all_directives(&self.machine));
        let next = |machine: &Machine, in_flight: &[Arc<Entry>]| {
            steps::plan_ahead(machine, self.index, in_flight, steps::due_commands)
        };
        let predicted = (steps::is_any_promotion_under_way(&self.machine)
            && self.machine.may_change_state(&entry.command))
        .then(|| next(&self.machine, &[Arc::new(entry.clone())]));
        let applied = self.machine.apply(self.index, &entry);
        if let Some(predicted) = predicted {
            assert_eq!(
                predicted,
                next(&self.machine, &[]),
                "lookahead predicts the commands that follow an entry"
            );
        }
        if self.machine.last_change() == before.0 {
            assert_eq!(
                all_directives(&self.machine),
                before.1,
                "directives change only when last_change does"
            );
        }
        if let Some((mut shadow, mut twin)) = copies {
            let again = twin.apply(self.index, &entry);
            assert_eq!(again, applied, "apply is a function of the records");
            assert_eq!(twin, self.machine);
            for key in &applied.changed_records {
                match self.machine.record(key) {
                    Some(record) => shadow.load(record.to_record()),
                    None => shadow.forget_record(key),
                }
            }
            assert_eq!(shadow, self.machine, "changed names exactly the records that differ");
        }
        if applied.answer.is_ok() && begins_restore(&entry.command) {
            self.audit_verified_to = self.machine.audit_start().end;
        }
        let recent = self.machine.recent_promotions(notify::NOTICE_AGE_MAX);
        let due = due::due_deliveries_for_promotions(&self.machine, recent);
        assert_eq!(due::due_deliveries(&self.machine), due, "the index omits no due call");
        self.check_tokens();
        applied
    }

    /// Replaces the state machine with an empty one. The workers and the clock continue.
    pub fn lose_the_cluster(&mut self) {
        self.machine = Machine::default();
        self.index = 0;
        self.audit_verified_to = Position::START;
    }

    fn check_tokens(&mut self) {
        for scope in self.machine.scopes().values() {
            let tokens: Vec<Token> = scope.history.iter().map(|epoch| epoch.token).collect();
            assert!(
                tokens.is_sorted() && tokens.windows(2).all(|w| w[0] < w[1]),
                "tokens only grow"
            );
            if let Some(lease) = &scope.lease {
                assert!(lease.token <= scope.highest);
            }
        }
        let new: Vec<_> = self
            .machine
            .audit()
            .range(self.audit_verified_to.seq + 1..)
            .map(|(_, e)| e.clone())
            .collect();
        new.iter().filter(|_| !self.is_random).for_each(super::sentences::check);
        let end = crate::model::audit::verify(self.audit_verified_to, &new);
        assert_eq!(end, Ok(self.machine.audit_head().end), "the audit chain verifies");
        self.audit_verified_to = self.machine.audit_head().end;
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

    /// Lets each worker renew once and follow its directives.
    pub fn run_workers(&mut self) {
        let names: Vec<RegionName> = self.workers.keys().cloned().collect();
        names.iter().for_each(|name| self.run_worker(name));
    }

    /// Lets a worker renew and follow its directives, if it is up and reachable.
    pub fn run_worker(&mut self, name: &RegionName) {
        let Some(mut worker) = self.workers.remove(name) else { return };
        if worker.up && self.reachable(name) {
            self.renew(&mut worker);
        }
        self.workers.insert(name.clone(), worker);
    }

    /// Lets each worker offer its key, as it does at the latest cluster version.
    pub fn offer_worker_keys(&mut self) {
        for worker in self.workers.clone().values() {
            self.offer_worker_key(worker, worker.name.as_str()).unwrap();
        }
    }

    /// Offers, in a worker's name, the key and the TLS key that follow from `host`.
    pub fn offer_worker_key(&mut self, worker: &Worker, host: &str) -> CommandResult {
        let name = worker_name(worker.region.as_str(), &format!("w-{}", worker.name));
        let secret = Hash::of(host.as_bytes());
        let proof = TlsKeyProof::new(&PrivateKey::from_seed(secret.0), &name, secret);
        let offer = OfferWorkerKey { proof, address: "192.0.2.1".to_owned() };
        self.propose(Actor::Worker(name), Command::OfferWorkerKey(offer)).answer
    }

    /// Returns the causes of the incidents that a healthy node sees.
    pub fn incident_causes(&self) -> Vec<String> {
        let (conditions, timers) = Default::default();
        let local = LocalView { region: EAST.into(), wall: self.wall(), conditions, timers };
        let found = incidents(&self.machine, &diagnose(&self.machine), &local);
        found.into_iter().map(|it| it.cause).collect()
    }

    fn renew(&mut self, worker: &mut Worker) {
        let boot_ns = self.now.0 * 1_000_000;
        if worker.leases.is_none() {
            if self.machine.roster().is_some() {
                _ = self.offer_worker_key(worker, worker.name.as_str());
            }
            worker.boot += 1;
            let session =
                SessionKey { worker: format!("w-{}", worker.name).into(), boot: worker.boot };
            let (region, addresses) = (worker.region.clone(), WorkerAddresses::default());
            let open = OpenSession { session, region, addresses };
            let actor = Actor::Worker(open.session.worker.to_string());
            if let Ok(Outcome::Renewed(opened)) =
                self.propose(actor, Command::OpenSession(open)).answer
            {
                worker.leases = Some(HeldLeases::new(Timing::of(Profile::Wan), &opened));
            }
        }
        let hung = self.hung_regions.contains(&worker.region);
        if !hung {
            worker.seal_if_due(self.now, self.wall());
        }
        let report = self.worker_report(worker);
        let Some(leases) = &mut worker.leases else { return };
        let seq = leases.begin_attempt(boot_ns);
        let session = leases.session().clone();
        let actor = Actor::Worker(session.worker.to_string());
        let renew = Renew { session: session.clone(), seq, report };
        let command = self.machine.renewal_command(renew.clone());
        if let Command::RenewChanges(changes) = &command {
            assert_eq!(changes.expand(self.machine.sessions.get(&session)), Some(renew));
        }
        match self.propose(actor, command).answer {
            Ok(Outcome::Renewed(renewed)) => {
                leases.apply_response(&renewed);
            }
            _ => {
                worker.leases = None;
                worker.role = SinkRole::CatchingUp;
                return;
            }
        }
        for directive in directive::directives_for_session(&self.machine, &session) {
            if !hung && directive.scope == self.scope_id {
                worker.verify(&self.machine, &directive);
                if let Some(order) = directive.reconcile {
                    worker.merge_result =
                        Some(ReconcileResult { order: order.id, end: self.merge_outcome.clone() });
                }
                self.follow_directive(worker, directive.want, boot_ns);
            }
        }
    }

    fn follow_directive(&mut self, worker: &mut Worker, want: Want, boot_ns: u64) {
        let Some(leases) = &mut worker.leases else { return };
        match want {
            Want::Idle => {}
            Want::Primary { token, start } => {
                if leases.may_act(&self.scope_id, boot_ns) == Some(token) {
                    assert!(
                        worker.end.seq >= start.seq,
                        "a primary has every record before its epoch"
                    );
                    worker.barrier = None;
                    worker.become_primary(token, self.now, WallTime(START_WALL_MS + self.now.0));
                }
            }
            Want::Replica { upstream, token } => {
                worker.role = SinkRole::Replica;
                worker.barrier = None;
                worker.first_visible = None;
                worker.highest_token = worker.highest_token.max(token);
                if let Some(token) = leases.relinquish(&self.scope_id) {
                    let release = Release {
                        session: leases.session().clone(),
                        scope: self.scope_id.clone(),
                        token,
                        end: worker.end,
                        keep_for: None,
                    };
                    let actor = Actor::Worker(leases.session().worker.to_string());
                    let _ = self.propose(actor, Command::Release(release));
                }
                if let Some(source) = upstream.and_then(|up| self.replication_source(worker, &up)) {
                    worker.follow(source, token, &self.scope().history);
                }
            }
            Want::Drain { .. } => {
                worker.role = SinkRole::Replica;
                if worker.barrier.is_none() {
                    worker.append(0, WallTime(START_WALL_MS + self.now.0));
                    worker.barrier = Some(worker.end);
                }
            }
            Want::HandOver(HandOver { promotion, token, end, seal }) => {
                if let Some(token) = seal {
                    worker.seal(token);
                }
                if worker.barrier != Some(end) || worker.end != end {
                    return;
                }
                let Some(leases) = &mut worker.leases else { return };
                leases.relinquish(&self.scope_id);
                let handover =
                    Handover { session: leases.session().clone(), promotion, token, end };
                let actor = Actor::Worker(leases.session().worker.to_string());
                let _ = self.propose(actor, Command::Handover(handover));
            }
            Want::Seal { token } => worker.seal(token),
            Want::FetchTail { to, from, .. } => {
                let source = from.iter().find_map(|region| {
                    self.workers.get(region).filter(|w| w.up).map(|w| w.chain.clone())
                });
                if let Some(chain) = source {
                    worker.copy_records(&chain, to.seq);
                }
            }
        }
    }

    fn replication_source(&self, worker: &Worker, upstream: &RegionName) -> Option<Worker> {
        let there = self.workers.values().filter(|w| w.region == *upstream && w.up);
        let up = there.max_by_key(|w| w.end.seq).filter(|_| self.reachable(upstream))?;
        let link = |a: &RegionName, b: &RegionName| {
            self.cut_links.contains_key(&(a.clone(), b.clone()))
                || self.cut_links.contains_key(&(b.clone(), a.clone()))
        };
        let direct = !link(&worker.region, upstream);
        let relayed = self.workers.keys().any(|via| {
            via != upstream
                && !link(&worker.region, via)
                && !link(via, upstream)
                && self.reachable(via)
        });
        (direct || relayed).then(|| up.clone())
    }

    fn worker_report(&self, worker: &Worker) -> WorkerReport {
        let scope = ScopeReport {
            role: worker.role,
            token: worker.token,
            highest: worker.highest_token,
            end: worker.end,
            rows: worker.rows,
            sealed_at: worker.sealed_at,
            watermark: self.stuck_watermark.unwrap_or(self.wall()),
            input: self.wall(),
            sealed: worker.sealed,
            barrier: worker.barrier,
            checks: BTreeMap::from([("C1".to_owned(), Verdict::Yes)]),
            first_visible: worker.first_visible,
            last_visible: worker.last_visible,
            carried: worker.merge_result.clone(),
            ..ScopeReport::default()
        };
        let mut report = WorkerReport {
            scopes: BTreeMap::from([(self.scope_id.clone(), scope)]),
            clock_offset_ms: self.clock_offsets_ms.get(&worker.region).copied().unwrap_or(0),
            ..WorkerReport::default()
        };
        if let Some(more) = self.worker_report_overrides.get(&worker.name) {
            more(&mut report);
        }
        report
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

    /// Copies the longest chain of any sink to a region's sink.
    pub fn catch_up(&mut self, region: &RegionName) {
        let Some(most) = self.workers.values().max_by_key(|worker| worker.end.seq) else { return };
        let (chain, to) = (most.chain.clone(), most.end.seq);
        if let Some(worker) = self.workers.get_mut(region) {
            worker.copy_records(&chain, to);
        }
        self.run_round();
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

impl Worker {
    fn new(region: RegionName) -> Self {
        Self {
            name: region.clone(),
            region,
            boot: 0,
            leases: None,
            end: Position::START,
            rows: 0,
            sealed_at: WallTime(0),
            highest_token: Token::NONE,
            token: Token::NONE,
            role: SinkRole::CatchingUp,
            sealed: None,
            barrier: None,
            first_visible: None,
            last_visible: None,
            batch_due: LogTime(0),
            merge_result: None,
            chain: BTreeMap::new(),
            up: true,
            pinned: PinnedRoster::default(),
        }
    }

    /// Checks that a worker with a pinned roster accepts an honest directive.
    fn verify(&mut self, machine: &Machine, directive: &Directive) {
        let Directive { scope, epochs, roster, proof, want, .. } = directive;
        if machine.roster_chain().last_number() > self.pinned.chain.last_number() {
            self.pinned.update(&machine.roster_chain().statements(), None).unwrap();
        }
        self.pinned.check_epoch(scope, epochs.last(), roster.unwrap_or(0), proof.as_ref()).unwrap();
        assert!(
            !matches!(want, Want::Primary { .. }) || self.pinned.may_write(scope, &self.region)
        );
    }

    fn seal(&mut self, token: Token) {
        self.role = SinkRole::Replica;
        self.highest_token = self.highest_token.max(token);
        self.sealed = Some(Sealed { token, end: self.end });
    }

    /// Restarts the worker. Its data is kept, and its session is lost.
    pub fn restart(&mut self) {
        self.leases = None;
        self.role = SinkRole::CatchingUp;
        self.up = true;
    }

    fn append(&mut self, rows: u64, at: WallTime) {
        let body = format!("{} {rows} {at}", self.token);
        self.end = Chain::Batch.append(self.end, body.as_bytes());
        self.rows += rows;
        self.sealed_at = at;
        self.chain.insert(self.end.seq, (self.end, self.rows, at));
        self.last_visible = Some(at);
    }

    fn become_primary(&mut self, token: Token, now: LogTime, wall: WallTime) {
        if self.role == SinkRole::Primary && self.token == token {
            return;
        }
        (self.role, self.token, self.sealed) = (SinkRole::Primary, token, None);
        self.highest_token = self.highest_token.max(token);
        self.append(0, wall); // Each epoch opens with an empty record.
        self.first_visible = Some(wall);
        self.batch_due = now + BATCH_INTERVAL;
    }

    fn seal_if_due(&mut self, now: LogTime, wall: WallTime) {
        if self.role == SinkRole::Primary && now >= self.batch_due {
            self.append(4, wall);
            self.batch_due = now + BATCH_INTERVAL;
        }
    }

    fn copy_records(&mut self, chain: &BTreeMap<u64, (Position, u64, WallTime)>, to: u64) {
        if to <= self.end.seq {
            return;
        }
        for (position, rows, at) in chain.range(self.end.seq + 1..=to).map(|(_, record)| record) {
            (self.end, self.rows, self.sealed_at) = (*position, *rows, *at);
            self.chain.insert(position.seq, (*position, *rows, *at));
        }
    }

    /// Truncates the records beyond the next epoch's start, and then copies the source's records.
    fn follow(&mut self, source: Worker, token: Token, history: &[Epoch]) {
        let next = history.iter().find(|epoch| epoch.token > self.token);
        if let Some(cut) = next.map(|epoch| epoch.start).filter(|start| self.end.seq > start.seq) {
            self.chain.retain(|seq, _| *seq <= cut.seq);
            self.end = cut;
            self.rows = self.chain.get(&cut.seq).map_or(0, |(_, rows, _)| *rows);
        }
        self.token = token;
        self.copy_records(&source.chain, source.end.seq);
    }
}

/// Returns the directives of every known session.
fn all_directives(machine: &Machine) -> Vec<Vec<Directive>> {
    machine.sessions().keys().map(|key| directive::directives_for_session(machine, key)).collect()
}

impl Machine {
    /// Removes a record, as a store would.
    fn forget_record(&mut self, key: &RecordKey) {
        match key {
            RecordKey::Clock | RecordKey::AuditHead => {}
            RecordKey::Cluster => self.cluster = None,
            RecordKey::Region(name) => drop(self.regions.remove(name)),
            RecordKey::Session(key) => {
                if let Some(session) = self.sessions.remove(key) {
                    self.index.remove_session(&session);
                }
            }
            RecordKey::Scope(id) => {
                if let Some(scope) = self.scopes.remove(id) {
                    let holder = scope.lease.map(|lease| lease.holder);
                    self.index.update_holder(id, holder.as_ref(), None);
                }
            }
            RecordKey::Promotion(id) => drop(self.promotions.remove(id)),
            RecordKey::Request(key) => drop(self.requests.remove(key)),
            RecordKey::Review(id) => drop(self.reviews.remove(id)),
            RecordKey::Audit(seq) => drop(self.audit.remove(seq)),
            RecordKey::Rule(id) => drop(self.rules.remove(id)),
            RecordKey::Retired(id) => drop(self.retired_scopes.remove(id)),
            RecordKey::Incident(subject) => drop(self.incidents.remove(subject)),
            RecordKey::Restored => self.restored = None,
            RecordKey::Preference => self.preferred_leader_regions.clear(),
            RecordKey::Receipt(call) => drop(self.receipts.remove(call)),
            RecordKey::Drain(region) => drop(self.drains.remove(region)),
            RecordKey::Glass(id) => drop(self.unreviewed_break_glass.remove(id)),
            RecordKey::Scheduled(id) => drop(self.schedule.remove(id)),
            RecordKey::Reconciliation(id) => drop(self.reconciliations.remove(id)),
            RecordKey::AuditMarks => self.audit_retention_marks.clear(),
            RecordKey::Roster(_) => self.signing.chain = Default::default(),
            RecordKey::Statement(id) => drop(self.signing.statements.remove(id)),
            RecordKey::Proof(id) => drop(self.signing.proofs.remove(id)),
            RecordKey::Enrollment => self.signing.enrollment = Default::default(),
            RecordKey::Revocations => self.signing.revoked.clear(),
            RecordKey::WorkerKeys => self.worker_keys.clear(),
            RecordKey::LostSignatures => self.lost_signatures.clear(),
            RecordKey::UserCertificates => self.user_certificates.clear(),
            RecordKey::Drill(id) => drop(self.drills.remove(id)),
            RecordKey::Job(id) => drop(self.job_runs.remove(id)),
            RecordKey::Universe(id, venue) => {
                drop(self.universes.remove(&(id.clone(), venue.clone())))
            }
        }
    }
}

/// Returns whether a command begins a restore, which also resets the audit log.
fn begins_restore(command: &Command) -> bool {
    use crate::model::restore::Act;
    matches!(command, Command::Restore(restore) if matches!(restore.act, Act::Begin(_)))
}
