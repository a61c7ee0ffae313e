//! The local console with a roster.

use super::world::{NONCE, Script, TestConsole, TestResponse, bens_key, between};
use cryptorun_core::model::decision::Verdict;
use cryptorun_core::model::promotion::Kind;
use serde_json::json;

const DRY_RUN: &str = "approvals?scope=warm/global&to=us-west-2";

/// Loads a page, lets the cluster change, and submits the page's last form.
async fn press(
    world: &TestConsole,
    (page, action, id): (&str, &str, &str),
    change: impl FnOnce(&mut Script),
) -> TestResponse {
    let html = world.page(page).await;
    let [facts, statements] = ["facts", "statements"].map(|name| {
        let start = format!("name=\"{name}\" value=\"");
        between(&html, &start, "\"").last().unwrap().replace("&quot;", "\"")
    });
    world.script(change);
    let fields = [
        ("action", action),
        ("id", id),
        ("facts", &facts),
        ("statements", &statements),
        ("reason", "seen"),
    ];
    world.submit(if page.is_empty() { "approvals" } else { page }, &fields).await
}

#[tokio::test(start_paused = true)]
async fn approval_signs_the_statement_on_the_page() {
    let world = TestConsole::start(|it| it.enrol_ben(&[], None)).await;
    let page = world.page("approvals").await;
    let statement = world.script(|it| it.statements[0].statement.0.clone());
    assert_eq!(between(&page, "<pre class=\"statement\">", "</pre>"), [statement]);
    let response = press(&world, ("approvals", "approve", "P-3"), |_| {}).await;
    assert_eq!(response.status, 303, "{}", response.text);
    let expected = (bens_key().public_key(), Some("seen".to_owned()));
    assert_eq!(world.script(|it| it.received_signature()), expected);
    assert_eq!(world.script(|it| it.change_requests.len()), 1);
}

#[tokio::test(start_paused = true)]
async fn statement_that_the_page_did_not_show_is_not_signed() {
    let world = TestConsole::start(|it| it.enrol_ben(&[], None)).await;
    let restate = |it: &mut Script| it.statements[0].statement.push("reason", "another");
    let response = press(&world, ("approvals", "approve", "P-3"), restate).await;
    assert_eq!(response.status, 409);
    assert!(response.text.contains("is not the one that this page first showed"));
    assert!(response.text.contains("reason was '', and is now 'another'"), "{}", response.text);
    assert_eq!(world.script(|it| it.change_requests.len()), 0);
}

#[tokio::test(start_paused = true)]
async fn request_is_signed_only_if_its_statement_is_the_dry_runs_move() {
    for (to, is_signed) in [("us-west-2", true), ("eu-west-1", false)] {
        let world = TestConsole::start(|_| {}).await;
        let open = |it: &mut Script| {
            it.promotion.promotion.to = super::fixtures::region(to);
            it.enrol_ben(&[], None);
        };
        let response = press(&world, (DRY_RUN, "request", ""), open).await;
        assert_eq!(
            response.text.contains("P-3 was requested, but"),
            !is_signed,
            "{}",
            response.text
        );
        assert_eq!(world.script(|it| it.change_requests.len()), 1 + usize::from(is_signed));
        if is_signed {
            assert_eq!(world.script(|it| it.received_signature().0), bens_key().public_key());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failover_of_a_region_shows_and_signs_its_statements() {
    let world = TestConsole::start(|it| {
        it.promotion.promotion.kind = Kind::Failover;
        let decision = it.promotion.decision.as_mut().unwrap();
        decision.predicates.iter_mut().for_each(|it| it.verdict = Verdict::Yes);
        it.lose_region();
        it.enrol_ben(&[], None);
    })
    .await;
    assert!(world.page("").await.contains(NONCE));
    assert_eq!(press(&world, ("", "approve_all", "P-3"), |_| {}).await.status, 303);
    assert_eq!(world.script(|it| it.received_signature().0), bens_key().public_key());
}

#[tokio::test(start_paused = true)]
async fn key_with_a_passphrase_is_refused_with_the_remedy() {
    // A key made only for this test: its public half, and then the private half with the passphrase "test".
    let (public, private) = include_str!("key_with_passphrase").split_once('\n').unwrap();
    let world = TestConsole::start(|it| {
        it.enrol_ben(&[], None);
        it.statements[0].your_keys = serde_json::from_value(json!([public])).unwrap();
    })
    .await;
    std::fs::write(world.key_file.path(), private).unwrap();
    let response = press(&world, ("approvals", "approve", "P-3"), |_| {}).await;
    // Without OpenSSH, the remedy is to install it.
    let remedies = ["run: ssh-add", "openssh-client"];
    assert!(remedies.iter().any(|it| response.text.contains(it)), "{}", response.text);
    assert!(response.text.contains("value=\"seen\""), "the reason is kept");
    assert_eq!(world.script(|it| it.change_requests.len()), 0);
}
