//! Initial cluster states, commands and invariant checks that the models share.

use crate::cluster::{Cluster, NOW, entry};
use crate::digest::Digested;
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::decide::applicable_kind;
use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::model::command::{
    Command, Initialize, OpenSession, Renew, Renewed, RequestPromotion,
};
use cryptorun_core::model::config::{ClusterConfig, ClusterId, Limits, RegionConfig};
use cryptorun_core::model::held_leases::HeldLeases;
use cryptorun_core::model::notify::Notify;
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::record::Record;
use cryptorun_core::model::report::{ScopeReport, WorkerReport};
use cryptorun_core::model::scope::{Mode, PartitionWrites, ScopeId, ScopePolicy, Tier};
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::model::users::{Actor, Grant, OperatorId, Person, Role};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, Timing, WallTime};

pub fn warm_scope() -> ScopeId {
    ScopeId::new(Tier::Warm, "global")
}

/// Returns the regions, in the order in which the models index them.
pub fn regions() -> [RegionName; 3] {
    ["a", "b", "c"].map(RegionName::from)
}

pub fn approver() -> Person {
    Person { grants: vec![Grant { role: Role::Approver, tier: None, region: None }] }
}

pub fn open_session(session: SessionKey, region: RegionName) -> Command {
    Command::OpenSession(OpenSession { session, region, addresses: Default::default() })
}

pub fn request_promotion(kind: Kind, to: RegionName) -> Command {
    let (scope, reason) = (warm_scope(), Some("a test".into()));
    Command::RequestPromotion(RequestPromotion { kind, scope, from: None, to, reason, plan: None })
}

/// Returns a request for a failover, or for an emergency promotion if the loss requires one. Returns `None` while the
/// holder responds.
pub fn request_failover(cluster: &Cluster, to: RegionName) -> Option<Command> {
    let kind = applicable_kind(cluster.machine(), &warm_scope(), &to);
    (kind != Kind::Switchover).then(|| request_promotion(kind, to))
}

/// Returns the renewal that follows a session's last one, for a model in which no renewal is repeated or reordered.
pub fn next_renewal(cluster: &Cluster, session: &SessionKey, report: WorkerReport) -> Command {
    let last = cluster.machine().sessions().get(session).map_or(0, |session| session.renew_seq);
    Command::Renew(Renew { session: session.clone(), seq: last + 1, report })
}

/// Applies the response to [`next_renewal`] for a worker whose clock stands still. The result is kept only if a lease
/// has changed, so that states do not differ by their count of renewals.
pub fn apply_response(leases: &mut Digested<HeldLeases>, response: &Renewed) {
    let mut next = HeldLeases::clone(leases);
    let seq = next.begin_attempt(0);
    next.apply_response(&Renewed { seq, ..response.clone() });
    if !next.all().eq(leases.all()) {
        *leases = Digested::new(next);
    }
}

/// Returns the time of a sink's last record. The cluster takes a sink with time 0 for empty, and allows no failover to
/// it. All other sinks report the same time, so that lag alone never forbids a failover.
pub fn last_record_time(records: u64) -> WallTime {
    WallTime(records.min(1))
}

/// Marks a report as that of a worker whose writes fail.
pub fn set_read_only(report: &mut ScopeReport) {
    report.set_check(Check::Writable, &CheckResult::Fail("its disk fails".to_owned()));
}

/// Returns the report of a worker that has only the warm scope.
pub fn worker_report(report: ScopeReport) -> WorkerReport {
    WorkerReport { scopes: [(warm_scope(), report)].into(), ..WorkerReport::default() }
}

/// Returns a configuration with one scope in one region.
pub fn one_region_config(timing: Timing) -> ClusterConfig {
    let limits = Limits {
        report_fresh: timing.expiry(),
        regrant_window: Millis::ZERO, // Disable the rate limit on granting a lease again, because the model's bounds already limit the number of grants.
        ..Limits::default()
    };
    config(timing, limits, 1, Mode::Approve)
}

/// Returns a configuration with one scope whose members are the first `count` regions.
pub fn config(timing: Timing, limits: Limits, count: usize, mode: Mode) -> ClusterConfig {
    let members: Vec<RegionName> = regions().into_iter().take(count).collect();
    let region = |node: u64| RegionConfig {
        aliases: Vec::new(),
        node,
        raft: String::new(),
        api: String::new(),
    };
    let policy = ScopePolicy {
        primary: members[0].clone(),
        members: members.clone(),
        mode,
        people: 2,
        partition_writes: PartitionWrites::Stop,
        residency: None,
        on_silence: None,
    };
    ClusterConfig {
        version: 1,
        name: "model".to_owned(),
        timing,
        regions: members.iter().cloned().zip((1..).map(region)).collect(),
        people: ["ana", "ben"].map(|id| (OperatorId::from(id), approver())).into(),
        scopes: [(warm_scope(), policy)].into(),
        limits,
        notify: Notify::default(),
        traffic: Default::default(),
        market: Default::default(),
        services: Default::default(),
        detection: Default::default(),
        retention: Default::default(),
    }
}

/// Returns a new cluster.
pub fn init_cluster(config: ClusterConfig) -> Cluster {
    let mut machine = Machine::default();
    let init = Initialize { id: ClusterId(1), config, key: None };
    let answer = machine.apply(1, &entry(NOW, &Actor::Node(1), &Command::Initialize(init))).answer;
    answer.expect("an empty state machine accepts its initialization");
    Cluster::new(&machine)
}

/// Returns the cluster restored from `snapshot`, with a new cluster id and incarnation and without sessions. The model
/// edits the records directly, so the model itself must enforce the waiting period before the first grant.
pub fn restored(snapshot: &Cluster) -> Cluster {
    let mut machine = Machine::default();
    for key in snapshot.machine().keys() {
        let Some(record) = snapshot.machine().record(&key) else { continue };
        match record.to_record() {
            Record::Cluster(mut cluster) => {
                cluster.id = ClusterId(cluster.id.0 + 1);
                cluster.incarnation += 1;
                machine.load(Record::Cluster(cluster));
            }
            Record::Session(_) => {}
            other => machine.load(other),
        }
    }
    Cluster::new(&machine)
}

/// Returns whether epoch tokens strictly increase and none exceeds the highest reserved token.
pub fn tokens_strictly_increase(machine: &Machine, scope: &ScopeId) -> bool {
    let scope = &machine.scopes()[scope];
    let grows = scope.history.windows(2).all(|pair| pair[0].token < pair[1].token);
    let below = scope.history.iter().all(|epoch| epoch.token <= scope.highest);
    grows && below
}
