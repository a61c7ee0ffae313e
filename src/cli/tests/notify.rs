//! Tests of the output of `notify`, and of notifications in a promotion's history.

use super::fixtures::{at, promotion, promotion_status, read_at};
use super::harness::{MockCluster, run, serve};
use axum::routing::post;
use axum::{Json, Router};
use cryptorun_core::machine::silence::Silence;
use cryptorun_core::model::notify::{CallKey, EscalationLevel, NoticeEvent, NoticeKey, Receipt};
use cryptorun_core::types::name::Name;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{CallDue, DriverStatus, DriverTried, NotifyStatus};
use cryptorun_view::exit::Exit;
use insta::assert_snapshot;

fn notice() -> NoticeKey {
    NoticeKey { subject: Name::new("P-3"), event: NoticeEvent::Asked, at: at(0).log }
}

fn receipt(driver: &str, ms: u64, tries: u32, failed: Option<&str>) -> Receipt {
    let call = CallKey { notice: notice(), driver: Name::new(driver) };
    Receipt { call, at: at(ms), tries, failed: failed.map(str::to_owned), refused: false }
}

fn status() -> NotifyStatus {
    let driver = |name: &str, way: &str, to: &str, last| DriverStatus {
        name: name.to_owned(),
        way: way.to_owned(),
        to: to.to_owned(),
        last,
    };
    let taken = receipt("pager", 900, 2, None);
    let refused = receipt("phone", 300_000, 4, Some("/usr/local/bin/page ended with 3: no modem"));
    let level = |after, ring: &str| EscalationLevel { after, ring: vec![Name::new(ring)] };
    NotifyStatus {
        at: read_at(),
        drivers: vec![
            driver("pager", "webhook", "pager.example", Some(taken.clone())),
            driver("phone", "command", "/usr/local/bin/page", Some(refused.clone())),
        ],
        ladder: vec![level(Millis::ZERO, "pager"), level(Millis::mins(5), "phone")],
        due: vec![CallDue {
            notice: notice(),
            text: "P-3 switchover warm/global us-east-1 → us-west-2 waits for 1 more user".into(),
            driver: "phone".to_owned(),
            lasting: Millis::mins(5),
            failed: refused.failed.clone(),
        }],
        receipts: vec![refused, taken],
    }
}

async fn list(status: NotifyStatus) -> String {
    let router = Router::new().route("/v1/notify", serve(status));
    let ran = run(&MockCluster::of(router), "cryptorun notify list").await;
    assert_eq!((ran.exit, ran.err.as_str()), (Exit::Done, ""));
    ran.out
}

#[tokio::test]
async fn list_shows_drivers_due_notifications_and_deliveries() {
    assert_snapshot!(list(status()).await, @r"
    DRIVER  WAY      TO                   WHEN         LAST
    pager   webhook  pager.example        at once      2026-01-02T14:02:31Z delivered
    phone   command  /usr/local/bin/page  after 300 s  2026-01-02T14:07:31Z failed: /usr/local/bin/page ended with 3: no modem
    due for 300 s: P-3/asked/600000 by phone: /usr/local/bin/page ended with 3: no modem
      P-3 switchover warm/global us-east-1 → us-west-2 waits for 1 more user

    WHEN                  DRIVER  ABOUT  NEWS   HOW
    2026-01-02T14:07:31Z  phone   P-3    asked  delivery failed: /usr/local/bin/page ended with 3: no modem
    2026-01-02T14:02:31Z  pager   P-3    asked  delivered on attempt 2
    ");
    let no_drivers = NotifyStatus { drivers: Vec::new(), ..status() };
    assert_snapshot!(list(no_drivers).await, @"no notifications are sent: `notify` in cluster.yaml names no driver");
}

#[tokio::test]
async fn notify_test_reports_each_driver_and_fails_if_any_fails() {
    let tried = |driver: &str, failed: Option<&str>| DriverTried {
        delivered_by: Vec::new(),
        driver: driver.to_owned(),
        way: "webhook".to_owned(),
        took: Millis(210),
        failed: failed.map(str::to_owned),
    };
    let answer =
        vec![tried("pager", None), tried("chat", Some("chat.example answered 403 Forbidden"))];
    let router = Router::new().route("/v1/notify/test", post(async move || Json(answer)));
    let ran = run(&MockCluster::of(router), "cryptorun notify test").await;
    assert_eq!(ran.exit, Exit::CheckFailed);
    assert_snapshot!(ran.out, @r"
    ✓ pager (webhook) delivered, 210 ms
    ✗ chat (webhook) delivery failed: chat.example answered 403 Forbidden, 210 ms
    ");
}

#[tokio::test]
async fn history_shows_notifications_and_the_no_response_policy() {
    let mut status = promotion_status(promotion());
    status.rung =
        vec![receipt("pager", 900, 2, None), receipt("phone", 300_000, 4, Some("no modem"))];
    status.silence =
        Some(Silence { people: 1, after: Millis::mins(10), at: Some(at(600_900)), too_much: None });
    let path = "/v1/promotions/P-3";
    let router = Router::new().route(path, serve(status));
    let ran = run(&MockCluster::of(router), "cryptorun replication history P-3").await;
    let lines: Vec<&str> = ran
        .out
        .lines()
        .filter(|line| line.contains("notified") || line.contains("silence"))
        .collect();
    assert_snapshot!(lines.join("\n"), @r"
    notified  2026-01-02T14:02:31.900Z pager: asked
    notified  2026-01-02T14:07:31Z phone: asked, not taken: no modem
    silence   one user is enough from 2026-01-02T14:12:31.900Z on, 10 min after the first notification
    ");
}
