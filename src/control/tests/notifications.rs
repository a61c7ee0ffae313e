//! Tests of notification delivery, escalation and status.

use super::scenario::Scenario;
use super::world::{EAST, WEST, World, driver, person, worker};
use crate::notifier;
use cryptorun_core::model::command::{Command, Rollback};
use cryptorun_core::model::notify::{NoticeEvent, OnSilence, Way};
use cryptorun_core::model::promotion::{Kind, PromotionId};
use cryptorun_core::model::scope::Mode;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{
    Accepted, DriverTried, NotifyStatus, Problem, PromotionStatus, ReasonRequest, Status,
};

/// Makes the holder's region fail, and runs for `seconds` after the loss is detected, without any approval.
async fn lose_holder_region(scenario: &mut Scenario, seconds: u64) {
    tokio::spawn(notifier::run(scenario.world.service.clone()));
    scenario.advance(10).await;
    scenario.lose_region(EAST, 62 + seconds).await;
}

/// Returns a cluster in which only one scope's failover needs approval. With several such scopes, a single notification
/// would cover all of their requests.
fn one_scope_to_approve() -> World {
    let mut world = World::empty();
    world.config.scopes.get_mut(&"cold/global".parse().unwrap()).unwrap().mode = Mode::Observe;
    world
}

#[tokio::test(start_paused = true)]
async fn a_lost_region_with_several_scopes_sends_one_page() {
    let mut scenario = Scenario::start().await;
    lose_holder_region(&mut scenario, 20).await;
    let sent = scenario.world.sent_notices();
    let pages: Vec<_> = sent.iter().filter(|(_, notice)| notice.urgent).collect();
    assert_eq!(pages.len(), 1, "{pages:?}");
    crate::metrics::export(&scenario.world.service, &scenario.world.metrics);
    let metrics = scenario.world.metrics.render();
    let alerts: Vec<_> =
        metrics.lines().filter(|it| it.starts_with("cryptorun_open_alerts")).collect();
    assert_eq!(alerts, [r#"cryptorun_open_alerts{subject="us-east-1",severity="page"} 1"#]);
    let command = pages[0].1.command.as_ref().unwrap();
    assert!(command.contains("region failover us-east-1"), "{pages:?}");
    let request: PromotionStatus = scenario.world.get("ana", "/v1/promotions/P-1").await;
    assert!(request.promotion.rung.is_some(), "the page counts as its notification");
}

#[tokio::test(start_paused = true)]
async fn silence_delay_starts_only_with_the_requests_own_page() {
    let (mut world, warm) = (World::empty(), "warm/global".parse().unwrap());
    let kinds = vec![Kind::Failover, Kind::Emergency];
    world.config.scopes.get_mut(&warm).unwrap().on_silence =
        Some(OnSilence { after: Millis::mins(10), kinds, people: 1, max_loss_rows: 1000 });
    let mut scenario = Scenario::start_in(world).await;
    lose_holder_region(&mut scenario, 20).await;

    let sent = scenario.world.sent_notices();
    let asked: Vec<_> = sent.iter().map(|(_, it)| it).filter(|it| it.event == "asked").collect();
    let [own] = asked[..] else {
        panic!("only the scope with the policy needs a notice: {asked:?}")
    };
    assert!(own.urgent && own.text.contains("warm/global"), "{own:?}");
    assert_eq!(own.alert.as_str(), EAST, "it belongs to the region's incident");
    assert_eq!(own.pager_key, own.subject, "a pager notifies again");
    let path = format!("/v1/promotions/{}", own.subject);
    let request: PromotionStatus = scenario.world.get("ana", &path).await;
    let receipt = request.rung.iter().find(|it| it.call.notice.event == NoticeEvent::Asked);
    assert_eq!(request.promotion.rung, Some(receipt.unwrap().at));
}

fn sent_approval_requests(scenario: &Scenario) -> Vec<(String, String)> {
    let sent = scenario.world.sent_notices();
    let asked = sent.iter().filter(|(_, notice)| notice.event == "asked");
    asked.map(|(driver, notice)| (driver.clone(), notice.subject.clone())).collect()
}

#[tokio::test(start_paused = true)]
async fn unanswered_request_notifies_each_escalation_level_once() {
    let mut scenario = Scenario::start_in(one_scope_to_approve()).await;
    lose_holder_region(&mut scenario, 20).await;
    let pager = ("/bin/pager".to_owned(), "P-1".to_owned());
    assert_eq!(sent_approval_requests(&scenario), std::slice::from_ref(&pager));
    let notice = scenario.world.sent_notices()[0].1.clone();
    assert_eq!(notice.command.as_deref(), Some("cryptorun replication approve P-1"));
    assert!(notice.text.contains("waits for 2 more users"), "{}", notice.text);
    let sent = scenario.world.sent_notices();
    let pages: Vec<_> = sent.iter().filter(|(_, it)| it.urgent).map(|(_, it)| &it.alert).collect();
    assert_eq!(pages, [&notice.alert], "the request belongs to the region's page");
    scenario.advance(300).await;
    assert_eq!(
        sent_approval_requests(&scenario),
        [pager, ("/bin/phone".to_owned(), "P-1".to_owned())]
    );
    let seen: PromotionStatus = scenario.world.get("ana", "/v1/promotions/P-1").await;
    let rung: Vec<_> = seen.rung.iter().map(|receipt| receipt.call.driver.as_str()).collect();
    assert_eq!(rung, ["pager", "phone"]);
    scenario.approve_as_two_users(PromotionId(1)).await;
    scenario.advance(60).await;
    let sent = scenario.world.sent_notices();
    let ended: Vec<_> = sent.iter().filter(|(_, notice)| notice.event == "ended").collect();
    assert_eq!(ended.len(), 1, "{sent:?}");
    assert!(ended[0].1.text.ends_with(": done") && !ended[0].1.urgent, "{}", ended[0].1.text);
}

#[tokio::test(start_paused = true)]
async fn alertmanager_reminders_repeat_without_audit_entries() {
    let mut world = one_scope_to_approve();
    let way = Way::Alertmanager { url: "http://alerts.example".to_owned() };
    world.config.notify.drivers.insert("alerts".into(), driver(way));
    world.config.notify.ladder[0].ring.push("alerts".into());
    let mut scenario = Scenario::start_in(world).await;
    lose_holder_region(&mut scenario, 20).await;
    let notifications = |scenario: &Scenario| {
        let (machine, _) = scenario.world.log.machine();
        machine.audit().values().filter(|it| it.detail.contains("alerts (alertmanager)")).count()
    };
    let before = notifications(&scenario);
    assert!(before > 0, "the first notification is audited as for any driver");
    scenario.world.notification_sender.reminders.lock().unwrap().clear();
    scenario.advance(180).await;
    let waits = "P-1 asked".to_owned();
    let sent = std::mem::take(&mut *scenario.world.notification_sender.reminders.lock().unwrap());
    assert!((2..=4).contains(&sent.len()), "once a minute: {sent:?}");
    assert!(sent.iter().all(|(active, _)| active.contains(&waits)), "{sent:?}");
    assert_eq!(notifications(&scenario), before, "a reminder is not audited");
    scenario.approve_as_two_users(PromotionId(1)).await;
    scenario.advance(90).await;
    let sent = std::mem::take(&mut *scenario.world.notification_sender.reminders.lock().unwrap());
    let (active, over) = sent.last().unwrap();
    assert!(!active.contains(&waits) && over.contains(&waits), "{sent:?}");
}

#[tokio::test(start_paused = true)]
async fn traffic_driver_is_reminded_every_minute() {
    let mut world = World::empty();
    let way = Way::Command { argv: vec!["/bin/balancer".to_owned()] };
    world.config.traffic.insert("balancer".into(), driver(way));
    let mut scenario = Scenario::start_in(world).await;
    tokio::spawn(notifier::run(scenario.world.service.clone()));
    scenario.advance(200).await;
    let sent = scenario.world.sent_notices();
    let redirects: Vec<_> =
        sent.iter().filter(|(_, it)| it.scope.as_deref() == Some("warm/global")).collect();
    assert!((4..=5).contains(&redirects.len()), "{sent:?}");
    assert!(
        redirects.iter().all(|(_, it)| it.id == redirects[0].1.id && it.event == "leads"),
        "{redirects:?}"
    );
    let (machine, _) = scenario.world.log.machine();
    let audited = machine.audit().values().filter(|entry| entry.action == "redirect").count();
    assert_eq!(audited, machine.scopes().values().filter(|it| it.epoch().is_some()).count());
}

#[tokio::test(start_paused = true)]
async fn status_and_metrics_report_failed_notifications() {
    let mut scenario = Scenario::start_in(one_scope_to_approve()).await;
    *scenario.world.notification_sender.failing.lock().unwrap() =
        Some("connection refused".to_owned());
    lose_holder_region(&mut scenario, 20).await;
    let status: Status = scenario.world.get("ben", "/v1/status").await;
    let wanted = "pager could not be notified of us-east-1: connection refused";
    assert!(status.todo.iter().any(|line| line == wanted), "{:?}", status.todo);
    let notify: NotifyStatus = scenario.world.get("ben", "/v1/notify").await;
    let asked_of = notify.due.iter().filter(|due| due.notice.subject == "P-1").count();
    assert_eq!(asked_of, 2, "the next one is notified at once: {notify:?}");
    assert!(notify.receipts.iter().all(|receipt| receipt.failed.is_some()));
    let tries = sent_approval_requests(&scenario).len();
    assert!((4..=8).contains(&tries), "{tries} tries in twenty seconds by two drivers");
    crate::metrics::export(&scenario.world.service, &scenario.world.metrics);
    let page = scenario.world.metrics.render();
    assert!(page.contains("cryptorun_calls_failing{driver=\"pager\"} 2"), "{page}");

    *scenario.world.notification_sender.failing.lock().unwrap() = None;
    scenario.advance(60).await;
    let notify: NotifyStatus = scenario.world.get("ben", "/v1/notify").await;
    assert_eq!(notify.due, [], "{notify:?}");
    let last = notify.drivers[0].last.clone().unwrap();
    assert!(last.failed.is_none() && last.tries > 1, "{last:?}");
}

#[tokio::test(start_paused = true)]
async fn driver_tests_need_an_operator_and_are_audited() {
    let world = World::initialized().await;
    let path = "/v1/notify/test";
    let (status, tried) = world.post::<Vec<DriverTried>>("ana", path, "").await;
    assert_eq!((status, tried.len()), (200, 2));
    assert!(tried.iter().all(|driver| driver.failed.is_none()), "{tried:?}");
    *world.notification_sender.failing.lock().unwrap() = Some("gone".to_owned());
    let body = r#"{"driver":"phone"}"#;
    let (_, tried) = world.post::<Vec<DriverTried>>("ana", path, body).await;
    assert_eq!(tried.len(), 1);
    assert_eq!((tried[0].driver.as_str(), tried[0].failed.as_deref()), ("phone", Some("gone")));
    let (machine, _) = world.log.machine();
    let entries = machine.audit().values().filter(|entry| entry.action == "ring");
    let notifications: Vec<_> =
        entries.map(|it| format!("{} {} {}", it.actor, it.subject, it.detail)).collect();
    assert_eq!(notifications.len(), 3, "{notifications:?}");
    assert_eq!(notifications[2], "ana notify test: phone (command) did not take it: gone");
    let sent = world.sent_notices().len();
    let (status, problem) = world.post::<Problem>("ana", path, r#"{"driver":"drum"}"#).await;
    assert_eq!(status, 400);
    assert!(problem.detail.contains("known: pager, phone"), "{}", problem.detail);
    let stranger = person("stranger");
    assert_eq!(world.send(&stranger, "POST", path, "").await.status(), 403);
    assert_eq!(world.sent_notices().len(), sent, "a rejected test sends no notification");
}

/// Replays the sent notices to an Opsgenie account, in which an event with an open alias notifies no one. Returns the
/// events that notified a team, and those that are still open.
fn replay_to_opsgenie(world: &World) -> [Vec<String>; 2] {
    let (mut notified, mut open) = (Vec::new(), std::collections::BTreeMap::new());
    for (_, notice) in world.sent_notices() {
        assert!(!notice.text.contains(['\n', '\u{202e}']), "{notice:?}");
        if notice.resolves {
            open.remove(&notice.pager_key);
        } else if (notice.urgent || notice.event == "test") && !open.contains_key(&notice.pager_key)
        {
            notified.push(notice.event.clone());
            open.insert(notice.pager_key, notice.event);
        }
    }
    [notified, open.into_values().collect()]
}

#[tokio::test(start_paused = true)]
async fn second_team_and_rollback_are_notified_and_earlier_alerts_are_resolved() {
    let mut world = World::empty();
    for it in world.config.notify.drivers.values_mut() {
        it.way = Way::Opsgenie { url: "http://127.0.0.1/v2/alerts".to_owned() };
    }
    let mut scenario = Scenario::start_in(world).await;
    tokio::spawn(notifier::run(scenario.world.service.clone()));
    scenario.advance(10).await;
    scenario
        .world
        .post::<Vec<DriverTried>>("ana", "/v1/notify/test", r#"{"driver":"pager"}"#)
        .await;
    let request =
        r#"{"tier":"warm","to":"us-west-2","dry_run":false,"reason":"a\nApprove: \u202e"}"#;
    scenario.world.post::<Accepted>("ana", "/v1/promotions", request).await;
    scenario.advance(310).await;
    assert_eq!(
        replay_to_opsgenie(&scenario.world),
        [vec!["test", "asked", "asked"], vec!["asked"; 2]]
    );

    let (service, promotion) = (&scenario.world.service, PromotionId(1));
    let reason = ReasonRequest { reason: None };
    service.approve(&person("ben"), None, promotion, reason).await.unwrap();
    let rollback = Command::Rollback(Rollback {
        scope: "warm/global".parse().unwrap(),
        promotion: Some(promotion),
        why: "refused".into(),
    });
    service.propose(Actor::Controller, None, rollback).await.unwrap().answer.unwrap();
    scenario.advance(10).await;
    assert_eq!(
        replay_to_opsgenie(&scenario.world),
        [vec!["test", "asked", "asked", "ended"], vec!["ended"]]
    );
}

#[tokio::test(start_paused = true)]
async fn node_pages_only_if_no_peer_has_a_quorum_and_resolves_after_a_restart() {
    let world = World::initialized().await;
    let run_notifier = async || {
        let running = notifier::run(world.service.clone());
        tokio::time::timeout(Millis::secs(20).to_duration(), running).await.unwrap_err();
        let sent = world.sent_notices().into_iter().filter(|(_, it)| it.pager_key == EAST);
        sent.map(|(_, it)| it.event).collect::<Vec<_>>()
    };
    world.log.lose_quorum(Some(Millis::mins(10)));
    world.log.set_quorum_of_peers(true);
    assert!(run_notifier().await.is_empty());
    world.log.set_quorum_of_peers(false);
    assert_eq!(run_notifier().await, ["incident"]);
    world.log.lose_quorum(None);
    assert_eq!(run_notifier().await, ["incident", "resolved"]);
    assert_eq!(run_notifier().await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn node_that_other_regions_reach_pages_under_the_shared_key() {
    let world = World::initialized().await;
    world.log.lose_quorum(Some(Millis::mins(10)));
    world.service.open_session(&worker(WEST), super::sessions::open_request()).await.ok();
    for _ in 0..2 {
        let running = notifier::run(world.service.clone());
        tokio::time::timeout(Millis::secs(20).to_duration(), running).await.unwrap_err();
        world.log.lose_quorum(None);
    }
    let sent = world.sent_notices().into_iter().filter(|(_, it)| it.pager_key == "quorum");
    assert_eq!(sent.map(|(_, it)| it.event).collect::<Vec<_>>(), ["incident", "resolved"]);
}
