//! Application scopes through the API: grants, isolation from the data tiers, promotions and watches.

use super::world::{EAST, WEST, World, caller, config, person};
use crate::caller::Caller;
use crate::log::ReplicatedLog;
use crate::problem::ApiResult;
use crate::service::ReadQuery;
use cryptorun_core::controller::steps::due_commands;
use cryptorun_core::model::application::JobState;
use cryptorun_core::model::command::{Command, Initialize};
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::model::job::JobResult;
use cryptorun_core::model::report::{ScopeReport, Sealed, WorkerReport};
use cryptorun_core::model::scope::{ScopeId, ScopePolicy};
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::model::severity::Severity;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{
    LeaseEvent, OpenSessionRequest, RenewAnswer, RenewRequest, SessionOpened,
};
use futures_util::StreamExt;
use std::time::Duration;

fn scanner_scope() -> ScopeId {
    "app/scanner".parse().unwrap()
}

fn service(name: &str, region: &str) -> Caller {
    caller("service", region, name)
}

async fn world() -> World {
    let mut config = config();
    let warm = config.scopes[&"warm/global".parse().unwrap()].clone();
    let members = vec![EAST.into(), WEST.into()];
    config.scopes.insert(scanner_scope(), ScopePolicy { members, on_silence: None, ..warm });
    config.services.insert(scanner_scope(), ["scanner".to_owned()].into());
    let world = World::empty();
    world.log.initialize(Default::default()).await.unwrap();
    let init = Command::Initialize(Initialize { id: ClusterId(1), config, key: None });
    world.service.propose(Actor::Node(1), None, init).await.unwrap().answer.unwrap();
    world
}

async fn open(world: &World, who: &Caller, scope: &str, boot: u64) -> ApiResult<SessionOpened> {
    let (boot, scope) = (format!("{boot:016x}"), Some(scope.parse().unwrap()));
    let request =
        OpenSessionRequest { cluster_version: None, boot, addresses: Default::default(), scope };
    world.service.open_session(who, request).await
}

async fn renew(
    world: &World,
    who: &Caller,
    (session, seq): (&SessionKey, u64),
    report: WorkerReport,
) -> ApiResult<RenewAnswer> {
    world.renew(who, session, RenewRequest { cluster: ClusterId(1), seq, report }).await
}

async fn run_controller(world: &World) {
    for command in world.service.read_machine(|machine, _| due_commands(machine)) {
        world.service.propose(Actor::Controller, None, command).await.unwrap().answer.unwrap();
    }
}

/// Opens a session in us-east-1 and renews it twice, so that it gets the first lease.
async fn open_holder_session(world: &World) -> SessionKey {
    let east = service("scanner", EAST);
    let session = open(world, &east, "app/scanner", 1).await.unwrap().renewed.session;
    let sealed = Some(Sealed { token: "0.1".parse().unwrap(), end: Position::START });
    for (seq, sealed) in [(1, None), (2, sealed)] {
        let report = WorkerReport::of_application(
            scanner_scope(),
            ScopeReport { sealed, ..Default::default() },
        );
        renew(world, &east, (&session, seq), report).await.unwrap();
        run_controller(world).await;
    }
    session
}

#[tokio::test(start_paused = true)]
async fn session_without_a_grant_is_rejected_before_the_log() {
    let world = world().await;
    let index = || world.service.read_machine(|_, index| index);
    let before = index();
    for (who, scope, kind) in [
        (service("scanner", EAST), "app/other", "no_scope"),
        (service("grafana", EAST), "app/scanner", "not_granted"),
        (service("scanner", "eu-west-1"), "app/scanner", "not_a_member"),
        (service("scanner", EAST), "warm/global", "forbidden"),
        (super::world::worker(EAST), "app/scanner", "forbidden"),
    ] {
        let refusal = open(&world, &who, scope, 1).await.unwrap_err();
        assert_eq!(refusal.problem().name(), kind, "{scope}: {refusal}");
    }
    assert_eq!(index(), before);
}

#[tokio::test(start_paused = true)]
async fn an_application_sees_and_affects_only_its_own_scope() {
    let world = world().await;
    let (east, session) = (service("scanner", EAST), open_holder_session(&world).await);
    let opened = open(&world, &east, "app/scanner", 2).await.unwrap();
    assert_eq!(
        opened.directives.iter().map(|it| &it.scope).collect::<Vec<_>>(),
        [&scanner_scope()]
    );
    assert_eq!((opened.people, opened.assignment), (None, None));
    assert_eq!(world.service.sessions(ReadQuery::default()).await.unwrap(), []);
    for path in ["/v1/status", "/v1/config", "/v1/audit", "/v1/sessions"] {
        assert_eq!(world.send(&east, "GET", path, "").await.status(), 403, "{path}");
    }
    let own = WorkerReport::of_application(scanner_scope(), ScopeReport::default());
    let of_warm =
        WorkerReport::of_application("warm/global".parse().unwrap(), ScopeReport::default());
    let refused = renew(&world, &east, (&session, 3), of_warm).await.unwrap_err();
    assert_eq!(refused.problem().name(), "invalid");
    let refused = renew(&world, &service("scanner", WEST), (&session, 3), own.clone()).await;
    assert_eq!(refused.unwrap_err().status(), 403, "the same service in another region");
    let renewed = renew(&world, &east, (&session, 3), own).await.unwrap().renewed;
    assert_eq!(renewed.extended.len(), 1, "a second process in the region only stands by");
}

#[tokio::test(start_paused = true)]
async fn a_failing_program_shows_in_status_and_its_data_is_not_tracked() {
    let world = world().await;
    let (session, mut report) = (open_holder_session(&world).await, ScopeReport::default());
    report.set_program_failure("the program exited with code 3", false);
    let report = WorkerReport::of_application(scanner_scope(), report);
    renew(&world, &service("scanner", EAST), (&session, 3), report).await.unwrap();
    let status = world.service.status(&person("ana"), ReadQuery::default()).await.unwrap();
    let line =
        "app/scanner in us-east-1: the program exited with code 3; read the program's log there";
    assert!(status.todo.iter().any(|it| it == line), "{:#?}", status.todo);
    assert_eq!(status.diagnoses, [], "one crash causes no move and no page");
    let scope = (scanner_scope().tier, "scanner");
    let explained =
        world.service.explain(&person("ana"), scope, WEST, ReadQuery::default()).await.unwrap();
    let untracked =
        explained.decision.predicates.iter().filter(|it| it.value.raw() == "not tracked");
    assert_eq!(untracked.map(|it| it.name.as_str()).collect::<Vec<_>>(), ["behind", "age"]);
}

#[tokio::test(start_paused = true)]
async fn watch_counts_validity_down_and_ends_without_a_quorum() {
    let world = world().await;
    open_holder_session(&world).await;
    let east = service("scanner", EAST);
    let mut body = world.send(&east, "GET", "/v1/leases", "").await.into_body().into_data_stream();
    let mut next = async || loop {
        let text = String::from_utf8(body.next().await?.unwrap().to_vec()).unwrap();
        if let Some(data) = text.lines().find_map(|line| line.strip_prefix("data: ")) {
            let event: LeaseEvent = serde_json::from_str(data).unwrap();
            return Some(event.valid.iter().map(|it| it.valid_for_ms).collect::<Vec<_>>());
        }
    };
    assert_eq!(next().await, Some(vec![9_400]));
    world.clock.advance(Duration::from_secs(4));
    next().await;
    assert_eq!(next().await, Some(vec![5_400]));
    world.clock.advance(Duration::from_secs(6));
    assert_eq!(next().await, Some(vec![]), "the machine still shows the lease");
    world.log.lose_quorum(Some(Millis::secs(5)));
    assert_eq!(next().await, None);
    assert_eq!(world.send(&east, "GET", "/v1/leases", "").await.status(), 503);
}

#[tokio::test(start_paused = true)]
async fn failed_or_skipped_job_pages_until_a_run_succeeds() {
    let (world, east) = (world().await, service("scanner", EAST));
    crate::metrics::export(&world.service, &world.metrics);
    let mut process = (open_holder_session(&world).await, 3);
    for (boot, result, code, headlines) in [
        (
            2,
            JobResult::Exited(7),
            7,
            &["the last run of app/scanner failed in us-east-1 with exit code 7"][..],
        ),
        (3, JobResult::Skipped, -1, &["the last run of app/scanner was skipped"]),
        (4, JobResult::Exited(0), 0, &[]),
    ] {
        let report = ScopeReport {
            job: Some(JobState::Due),
            job_result: Some(result),
            ..Default::default()
        };
        let report = WorkerReport::of_application(scanner_scope(), report);
        renew(&world, &east, (&process.0, process.1), report).await.unwrap();
        world.service.end_session(&east, process.0).await.unwrap();

        let status = world.service.status(&person("ana"), ReadQuery::default()).await.unwrap();
        let pages =
            status.incidents.iter().filter(|it| it.severity == Severity::Page && it.confirmed);
        assert_eq!(pages.map(|it| &it.headline).collect::<Vec<_>>(), headlines);
        let run = status.scopes.iter().find_map(|it| it.last_run.as_ref()).unwrap();
        assert_eq!((run.started_at.is_some(), run.succeeded_at.is_some()), (true, code == 0));
        let series = format!("cryptorun_job_last_exit_code{{group=\"scanner\"}} {code}\n");
        assert!(world.metrics.render().contains(&series), "{series}");
        process = (open(&world, &east, "app/scanner", boot).await.unwrap().renewed.session, 1);
    }
}
