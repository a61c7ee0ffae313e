//! Tests of requesting, approving and following promotions.

use super::fixtures::{
    at, completed_promotion, dry_run, problem, promotion, promotion_status, running_promotion,
    status,
};
use super::harness::{MockCluster, assert_contains, run, run_on, serve};
use axum::body::Bytes;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::plan::Step;
use cryptorun_core::model::promotion::{
    Kind, Promotion, PromotionOutcome as End, State, StepState,
};
use cryptorun_core::model::scope::Pause;
use cryptorun_core::wire::{
    Accepted, PauseRequest, PromotionRequest, PromotionStatus, ReasonRequest, WhoAmI,
};
use cryptorun_view::exit::Exit;
use cryptorun_view::terminal::TerminalInfo;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

const INTERACTIVE: TerminalInfo = TerminalInfo {
    interactive: true,
    stdout_terminal: false,
    stderr_terminal: false,
    width: None,
    colour: false,
};

type ReceivedReasons = Arc<Mutex<Vec<Option<String>>>>;

/// Returns a cluster that serves promotion P-3 as `before` until it receives an action such as an approval, and as
/// `after` from then on. Also returns the list of reasons that were sent with the actions.
fn promotion_cluster(before: Promotion, after: Promotion) -> (MockCluster, ReceivedReasons) {
    let reasons = ReceivedReasons::default();
    let (recorder, observer) = (reasons.clone(), reasons.clone());
    let record_action = async move |Json(request): Json<ReasonRequest>| {
        recorder.lock().unwrap().push(request.reason);
        (StatusCode::OK, Json(Accepted { index: 9, outcome: Outcome::Done }))
    };
    let show = async move || {
        let told = !observer.lock().unwrap().is_empty();
        Json(promotion_status(if told { after } else { before }))
    };
    let router = Router::new()
        .route("/v1/promotions/P-3", get(show))
        .route("/v1/promotions/P-3/{word}", post(record_action));
    (MockCluster::of(router), reasons)
}

#[tokio::test]
async fn a_dry_run_is_the_default_and_changes_nothing() {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let log = requests.clone();
    let ask = async move |Json(request): Json<PromotionRequest>| {
        log.lock().unwrap().push(request);
        Json(dry_run(Kind::Switchover))
    };
    let cluster = MockCluster::with_routes([("/v1/promotions", post(ask))]);
    for line in [
        "cryptorun replication failover --tier warm --promote us-west-2",
        "cryptorun replication failover --tier warm --promote us-west-2 --dry-run",
        "cryptorun replication failover --tier warm --promote us-west-2 --dry-run=true",
    ] {
        let ran = run(&cluster, line).await;
        assert_eq!(ran.exit, Exit::Done, "{ran:?}");
        assert!(ran.out.starts_with("dry run: nothing was changed\nplan "), "{}", ran.out);
        assert_contains(&ran.out, ": switchover warm/global us-east-1 → us-west-2");
    }
    assert!(
        requests.lock().unwrap().iter().all(|request| request.dry_run && request.kind.is_none())
    );
}

#[tokio::test]
async fn residency_violation_is_refused_before_sending_the_request() {
    let requests = Arc::new(Mutex::new(0));
    let count = requests.clone();
    let ask = async move || *count.lock().unwrap() += 1;
    let eu = status().scopes.into_iter().find(|scope| scope.residency.is_some()).unwrap();
    let cluster = MockCluster::with_routes([
        ("/v1/scopes/warm/eu", serve(eu)),
        ("/v1/promotions", post(ask)),
    ]);
    let line = "cryptorun replication switchover --tier warm --group eu --execute --reason x --to";
    let ran = run(&cluster, &format!("{line} us-west-2")).await;
    assert_eq!((ran.exit, *requests.lock().unwrap()), (Exit::Refused, 0), "{ran:?}");
    assert_contains(&ran.err, "its data stays in eu-west-1");
    run(&cluster, &format!("{line} eu-west-1")).await;
    assert_eq!(*requests.lock().unwrap(), 1, "a move within the residency is requested");
}

#[tokio::test]
async fn dry_run_that_would_be_refused_exits_3() {
    let mut run_of = dry_run(Kind::Switchover);
    run_of.refusal = Some("eu-west-1 does not hold warm/global".to_owned());
    let router = Router::new().route("/v1/promotions", post(async move || Json(run_of)));
    let line = "cryptorun replication failover --tier warm --promote us-west-2 --demote eu-central";
    let ran = run(&MockCluster::of(router), line).await;
    assert_eq!(ran.exit, Exit::Refused);
    assert_contains(&ran.out, "would be refused: eu-west-1 does not hold");
}

#[tokio::test]
async fn execute_and_a_dry_run_contradict_each_other() {
    let line = "cryptorun replication failover --tier warm --to us-west-2 --execute --dry-run";
    let ran = run(&MockCluster::of(Router::new()), line).await;
    assert_eq!(ran.exit, Exit::Usage);
}

#[tokio::test]
async fn scripted_approval_needs_yes_and_sends_its_reason() {
    let (cluster, reasons) = promotion_cluster(promotion(), running_promotion());
    let ran = run(&cluster, "cryptorun replication approve P-3").await;
    assert_eq!(ran.exit, Exit::Usage);
    assert!(ran.err.contains("--yes") && reasons.lock().unwrap().is_empty(), "{}", ran.err);

    let ran = run(&cluster, "cryptorun replication approve P-3 --yes --reason seen").await;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Done, "P-3 is approved and running\n"));
    assert_eq!(*reasons.lock().unwrap(), [Some("seen".to_owned())]);
}

#[tokio::test]
async fn an_approval_that_is_not_enough_stays_pending() {
    let (cluster, _) = promotion_cluster(promotion(), promotion());
    let ran = run(&cluster, "cryptorun replication approve P-3 --yes").await;
    assert_eq!(ran.exit, Exit::Pending);
    assert_contains(&ran.out, "approve with:  cryptorun replication approve P-3");
}

#[tokio::test]
async fn approving_a_request_without_a_reason_requires_one() {
    let unexplained = Promotion { reason: None, ..promotion() };
    let (cluster, reasons) = promotion_cluster(unexplained, running_promotion());
    let ran = run(&cluster, "cryptorun replication approve P-3 --yes").await;
    assert_eq!(ran.exit, Exit::Usage);
    assert!(reasons.lock().unwrap().is_empty() && ran.err.contains("--reason"), "{}", ran.err);
}

#[tokio::test(start_paused = true)]
async fn interactive_approval_shows_what_is_being_approved_and_prompts() {
    let (cluster, reasons) = promotion_cluster(promotion(), completed_promotion());
    let no = run_on(&cluster, "cryptorun replication approve P-3", INTERACTIVE, "\n").await;
    assert_eq!(no.exit, Exit::Pending);
    assert!(
        no.err.contains("kernel update") && no.err.contains("bound     primary yes"),
        "{}",
        no.err
    );
    assert!(reasons.lock().unwrap().is_empty());

    let yes = run_on(&cluster, "cryptorun replication approve P-3", INTERACTIVE, "y\n").await;
    assert_eq!(
        (yes.exit, yes.out.as_str()),
        (Exit::Done, "P-3 done in 0.71 s · write pause 0.39 s · lost 0\n")
    );
    assert_contains(&yes.err, "✓ fetch_tail 0.06 s: 0 rows");
}

#[tokio::test(start_paused = true)]
async fn result_names_a_step_that_failed_after_the_grant() {
    let mut after = completed_promotion();
    let activation = after.steps.iter_mut().find(|it| it.step == Step::Activate).unwrap();
    activation.state = StepState::Failed { why: "the lease expired".into() };
    let (cluster, _) = promotion_cluster(promotion(), after);
    let ran = run(&cluster, "cryptorun replication approve P-3 --yes --wait").await;
    assert_contains(&ran.out, "lost 0 · activate failed: the lease expired\n");
}

#[tokio::test(start_paused = true)]
async fn wait_timeout_does_not_cancel_the_promotion() {
    let (cluster, reasons) = promotion_cluster(promotion(), promotion());
    let line = "cryptorun replication approve P-3 --yes --timeout 3s";
    let ran = run(&cluster, line).await;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Pending, ""));
    assert_contains(&ran.err, "cancel:  cryptorun replication cancel P-3");
    assert_eq!(reasons.lock().unwrap().len(), 1, "one approval, no cancel");
}

#[tokio::test(start_paused = true)]
async fn each_outcome_maps_to_its_exit_code() {
    let by = cryptorun_core::model::users::OperatorId("eve".to_owned());
    for (end, exit) in [
        (End::Done, Exit::Done),
        (End::RolledBack { why: "seal".into() }, Exit::RolledBack),
        (End::Denied { by, why: "no".to_owned() }, Exit::Refused),
        (End::Expired, Exit::Refused),
        (End::Void { differences: Vec::new() }, Exit::Refused),
    ] {
        let after = Promotion { state: State::Ended(end), ..running_promotion() };
        let (cluster, _) = promotion_cluster(promotion(), after);
        let ran = run(&cluster, "cryptorun replication approve P-3 --yes --wait").await;
        assert_eq!(ran.exit, exit, "{ran:?}");
    }
}

#[tokio::test]
async fn deny_pause_and_emergency_need_a_reason() {
    let (cluster, reasons) = promotion_cluster(promotion(), promotion());
    for line in [
        "cryptorun replication deny P-3",
        "cryptorun replication pause --tier warm --for 10m",
        "cryptorun replication emergency --tier warm --to us-west-2 --execute",
    ] {
        let ran = run(&cluster, line).await;
        assert_eq!(ran.exit, Exit::Usage, "{line}");
        assert_contains(&ran.err, "hint: give a reason with --reason");
    }
    let told = run_on(&cluster, "cryptorun replication deny P-3", INTERACTIVE, "not now\n").await;
    assert_eq!(told.exit, Exit::Done);
    assert_eq!(*reasons.lock().unwrap(), [Some("not now".to_owned())]);
}

#[tokio::test]
async fn approve_without_id_lists_pending_approvals() {
    let me = WhoAmI {
        requested: Vec::new(),
        local_age: None,
        wall: None,
        spiffe: "spiffe://demo/cryptorun/demo/person/-/ben".to_owned(),
        grants: Vec::new(),
        waiting: vec![promotion().id],
        rules: Vec::new(),
    };
    let router = Router::new()
        .route("/v1/whoami", serve(me))
        .route("/v1/promotions/P-3", serve(promotion_status(promotion())));
    let ran = run(&MockCluster::of(router.clone()), "cryptorun replication approve").await;
    assert_eq!(ran.exit, Exit::Done);
    assert!(ran.out.ends_with("approve with: cryptorun replication approve P-3\n"), "{}", ran.out);
    let json = run(&MockCluster::of(router), "cryptorun replication approve -o json").await;
    let read: Vec<PromotionStatus> = serde_json::from_str(&json.out).unwrap();
    assert_eq!(read[0].promotion, promotion());
}

#[tokio::test]
async fn pause_sends_its_duration_and_resume_ends_it() {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let (first, second) = (requests.clone(), requests.clone());
    let accepted = || Json(Accepted { index: 9, outcome: Outcome::Done });
    let pause = async move |Json(request): Json<PauseRequest>| {
        first.lock().unwrap().push(format!("{} {}", request.group, request.for_ms));
        accepted()
    };
    let resume = async move |Query(query): Query<BTreeMap<String, String>>, body: Bytes| {
        second.lock().unwrap().push(format!("{query:?} {}", body.len()));
        accepted()
    };
    let cluster = MockCluster::with_routes([("/v1/pauses", post(pause).delete(resume))]);
    let line = "cryptorun replication pause --tier warm --group eu --for 2h --reason disk";
    let ran = run(&cluster, line).await;
    assert_eq!(ran.exit, Exit::Done, "{ran:?}");
    assert!(
        ran.out.ends_with("cryptorun replication resume --tier warm --group eu\n"),
        "{}",
        ran.out
    );
    let ran = run(&cluster, "cryptorun replication resume --tier warm --group eu").await;
    assert_eq!(ran.out, "warm/eu is not paused\n");
    assert_eq!(*requests.lock().unwrap(), ["eu 7200000", r#"{"group": "eu", "tier": "warm"} 0"#]);
}

#[tokio::test]
async fn resume_of_an_unpaused_scope_succeeds() {
    let refused = async || {
        let no = problem(400, "invalid", "warm/global: is not paused");
        (StatusCode::BAD_REQUEST, Json(no))
    };
    let paused = |paused: bool| {
        let mut answer = status();
        if paused {
            let (owner, reason) = ("ben".to_owned(), "disk".to_owned());
            let (until_log, until_wall) = (at(9).log, at(9).wall);
            answer.scopes.iter_mut().for_each(|scope| {
                let (owner, reason) = (owner.clone(), reason.clone());
                scope.pause =
                    Some(Pause { owner, reason: reason.into(), at: at(0), until_log, until_wall });
            });
        }
        MockCluster::with_routes([("/v1/pauses", delete(refused)), ("/v1/status", serve(answer))])
    };
    let line = "cryptorun replication resume --tier warm";
    let over = run(&paused(false), line).await;
    assert_eq!((over.exit, over.out.as_str()), (Exit::Done, "warm/global is not paused\n"));
    assert_eq!(
        run(&paused(true), line).await.exit,
        Exit::Usage,
        "the refusal stands while the scope is paused"
    );
    let unknown = run(&paused(false), "cryptorun replication resume --tier cold").await;
    assert_eq!(unknown.exit, Exit::Usage);
}
