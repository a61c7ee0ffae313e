use super::fixtures;
use super::world::{Script, TestConsole, between};
use cryptorun_core::model::checks::{Check, CheckResult, CheckStatus};
use cryptorun_core::model::decision::{Decision, Verdict};
use cryptorun_core::model::loss::Loss;
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::users::Role;
use serde_json::json;

const DRY_RUN: &str = "approvals?scope=warm/global&to=us-west-2";

async fn displayed_evidence(world: &TestConsole, page: &str) -> String {
    let page = world.page(page).await;
    between(&page, "name=\"facts\" value=\"", "\"").last().unwrap().replace("&quot;", "\"")
}

fn decision(script: &mut Script) -> &mut Decision {
    script.promotion.decision.as_mut().unwrap()
}

#[tokio::test(start_paused = true)]
async fn approval_and_request_are_refused_when_displayed_evidence_has_worsened() {
    type Change = fn(&mut Script);
    let changes: [(&str, Change); 5] = [
        ("loss was at most 14 candles", |it| decision(it).loss.rows += 1),
        ("is now unknown", |it| decision(it).loss = Loss::unknown()),
        ("the plan has changed", |it| decision(it).plan = fixtures::plan(Kind::Emergency)),
        ("checks was inconclusive, and is now fail", |it| {
            decision(it).predicates[2].verdict = Verdict::No
        }),
        ("check anomaly was absent, and is now fail", |it| {
            let failed =
                CheckStatus::new(Check::Anomaly, &CheckResult::Fail("venues differ".into()));
            it.status.scopes[1].regions.get_mut("us-west-2").unwrap().checks.push(failed);
        }),
    ];
    for (expected, change) in changes {
        for (page, action, id) in [("approvals", "approve", "P-3"), (DRY_RUN, "request", "")] {
            let world = TestConsole::start(|_| {}).await;
            let facts = displayed_evidence(&world, page).await;
            world.script(change);
            let fields = [("action", action), ("id", id), ("facts", &facts), ("reason", "typed")];
            let response = world.submit(page, &fields).await;
            assert_eq!(response.status, 409);
            assert!(response.text.contains(expected), "{expected}: {}", response.text);
            assert!(response.text.contains("value=\"typed\""), "the reason is kept");
            assert_eq!(world.script(|it| it.change_requests.len()), 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn approval_is_sent_when_the_evidence_has_only_improved() {
    let world = TestConsole::start(|_| {}).await;
    let facts = displayed_evidence(&world, "approvals").await;
    world.script(|it| {
        (decision(it).loss, decision(it).predicates[2].verdict) = (Loss::none(), Verdict::Yes)
    });
    let fields = [("action", "approve"), ("id", "P-3"), ("reason", " seen "), ("facts", &facts)];
    assert_eq!(world.submit("approvals", &fields[..3]).await.status, 400, "the facts are required");
    assert_eq!(world.submit("approvals", &fields).await.headers["location"], "./promotion?id=P-3");
    let sent = ("/v1/promotions/P-3/approve".to_owned(), json!({ "reason": "seen" }));
    assert_eq!(world.script(|it| it.change_requests.clone()), [sent]);
}

#[tokio::test(start_paused = true)]
async fn request_names_the_plan_of_its_dry_run() {
    let world = TestConsole::start(|_| {}).await;
    assert!(!world.page("approvals").await.contains("value=\"request\""));
    let facts = displayed_evidence(&world, DRY_RUN).await;
    let fields = [("action", "request"), ("facts", &facts)];
    assert_eq!(world.submit(DRY_RUN, &fields).await.status, 303);
    let (_, body) = world.script(|it| it.change_requests.remove(0));
    let plan = fixtures::plan(Kind::Switchover).hash().to_string();
    assert_eq!(body["plan"], plan);
    assert_eq!(body["dry_run"], false);
    assert_eq!(body["kind"], "switchover");
}

#[tokio::test(start_paused = true)]
async fn reader_has_no_buttons_and_sees_the_refusal() {
    let world = TestConsole::start(|it| it.role = Role::Reader).await;
    let page = world.page("approvals").await;
    assert!(page.contains("You cannot approve") && !page.contains("method=\"post\""), "{page}");
    let response =
        world.submit("approvals", &[("action", "deny"), ("id", "P-3"), ("reason", "no")]).await;
    assert_eq!(response.status, 403);
    assert!(response.text.contains("ben is not an approver"));
}

/// Starts a console for a cluster that has lost us-east-1. Promotion P-3 is the resulting failover.
async fn region_lost() -> TestConsole {
    TestConsole::start(|it| {
        it.promotion.promotion.kind = Kind::Failover;
        decision(it).kind = Kind::Failover;
        decision(it).predicates.iter_mut().for_each(|it| it.verdict = Verdict::Yes);
        it.lose_region();
    })
    .await
}

fn fail_check(script: &mut Script, check: Check) {
    let failed = CheckStatus::new(check, &CheckResult::Fail("3444 trades missing".into()));
    script.status.scopes[1].regions.get_mut("us-west-2").unwrap().checks.push(failed);
}

#[tokio::test(start_paused = true)]
async fn approve_all_ignores_lag_but_rejects_other_failed_checks() {
    for (check, status, sent) in [(Check::Coverage, 303, 1), (Check::Anomaly, 409, 0)] {
        let world = region_lost().await;
        assert!(world.page("").await.contains("us-east-1 is lost</h2><p>No new candles.</p>"));
        let facts = displayed_evidence(&world, "").await;
        world.script(|it| fail_check(it, check));
        let fields = [("action", "approve_all"), ("id", "P-3"), ("facts", &facts)];
        assert_eq!(world.submit("approvals", &fields).await.status, status);
        assert_eq!(world.script(|it| it.change_requests.len()), sent);
        super::world::wait(2).await;
        assert_eq!(world.page("approvals").await.contains("trades missing"), sent == 0);
        assert_eq!(world.page("").await.contains("approve_all"), sent == 1);
        assert_eq!(world.page("").await.contains("the check anomaly fails"), sent == 0);
    }
}
