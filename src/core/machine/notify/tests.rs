//! Tests of notification timing, escalation and the `on_silence` policy. Each test supplies the drivers' responses.

mod roster;

use super::due::due_deliveries;
use super::firing::firing_alerts;
use crate::machine::tests::world::{EAST, EU, World, approve_command, command_driver, warm};
use crate::model::command::{Command, CommandResult, NotificationResult, PauseScope};
use crate::model::notify::{
    CallKey, EscalationLevel, NoticeEvent, NoticeKey, Notify, OnSilence, PendingDelivery,
};
use crate::model::promotion::{Kind, PromotionId, PromotionOutcome, State};
use crate::model::refusal::Refusal;
use crate::model::scope::Mode;
use crate::model::users::Actor;
use crate::types::name::Name;
use crate::types::region::Link;
use crate::types::time::{LogTime, Millis};
use proptest::prelude::*;
use std::collections::BTreeSet;

const P1: PromotionId = PromotionId(1);

fn notify() -> Notify {
    let level = |after, driver: &str| EscalationLevel { after, ring: vec![Name::new(driver)] };
    Notify {
        drivers: ["pager", "phone"]
            .map(|name| (Name::new(name), command_driver("/bin/page")))
            .into(),
        ladder: vec![level(Millis::ZERO, "pager"), level(Millis::mins(5), "phone")],
    }
}

/// Returns a healthy world with an escalation ladder and the given `on_silence` policy.
fn world(on_silence: Option<OnSilence>) -> World {
    let mut world = World::running(Mode::Approve);
    world.machine.cluster.as_mut().unwrap().config.notify = notify();
    world.machine.leases.scopes.get_mut(&warm()).unwrap().policy.on_silence = on_silence;
    world
}

/// Returns a world in which the holder's region is lost and the controller has just requested a failover.
fn world_with_failover_request(on_silence: Option<OnSilence>) -> World {
    let mut world = world(on_silence);
    world.lose_holder_region();
    world
}

fn due_events_and_drivers(world: &World) -> Vec<(NoticeEvent, String)> {
    let of_scope = |call: &PendingDelivery| call.notice.scope.is_some();
    let calls = due_deliveries(&world.machine).into_iter().filter(of_scope);
    calls.map(|call| (call.notice.key.event, call.driver.to_string())).collect()
}

/// Records a result for every notification delivery that is due.
fn respond_to_calls(world: &mut World, failed: Option<&str>) {
    for call in due_deliveries(&world.machine) {
        world.record_delivery(call.key(), failed);
    }
}

fn approve(world: &mut World, who: &str, promotion: PromotionId) -> CommandResult {
    world.run_as_user(who, approve_command(promotion, Some("seen")))
}

fn notifications(world: &World) -> Vec<String> {
    let entries = world.machine.audit().values().filter(|entry| entry.action == "ring");
    entries.map(|entry| format!("{} {}", entry.subject, entry.detail)).collect()
}

fn silence_policy(max_loss_rows: u64) -> OnSilence {
    let kinds = vec![Kind::Failover, Kind::Emergency];
    OnSilence { after: Millis::mins(10), kinds, people: 1, max_loss_rows }
}

#[test]
fn unapproved_request_escalates_and_notifies_each_level_once() {
    let mut world = world_with_failover_request(None);
    let pager = |event| (event, "pager".to_owned());
    let phone = |event| (event, "phone".to_owned());
    assert_eq!(due_events_and_drivers(&world), [pager(NoticeEvent::Asked)]);
    assert_eq!(
        due_events_and_drivers(&world),
        [pager(NoticeEvent::Asked)],
        "due until it is delivered"
    );
    respond_to_calls(&mut world, None);
    assert_eq!(due_events_and_drivers(&world), []);
    world.advance(Millis::mins(4));
    assert_eq!(due_events_and_drivers(&world), []);
    approve(&mut world, "ana", P1).unwrap();
    assert_eq!(due_events_and_drivers(&world), [pager(NoticeEvent::Approved)]);
    world.advance(Millis::mins(1));
    // Only one of two approvers has responded, so the request escalates.
    assert_eq!(
        due_events_and_drivers(&world),
        [phone(NoticeEvent::Asked), pager(NoticeEvent::Approved)]
    );
    respond_to_calls(&mut world, None);
    world.advance(Millis::mins(21));
    assert_eq!(
        due_events_and_drivers(&world),
        [pager(NoticeEvent::Expiring), phone(NoticeEvent::Expiring)]
    );
    respond_to_calls(&mut world, None);
    world.advance(Millis::mins(4));
    let ended = world.machine.promotions()[&P1].state.clone();
    assert_eq!(ended, State::Ended(PromotionOutcome::Expired));
    let first: Vec<_> = due_events_and_drivers(&world).into_iter().take(2).collect();
    assert_eq!(
        first,
        [pager(NoticeEvent::Ended), pager(NoticeEvent::Asked)],
        "a new request notifies again"
    );
    let observed = notifications(&world);
    assert!(
        observed.contains(&"P-1 asked: phone (command) took it, 1 try".to_owned()),
        "{observed:?}"
    );
}

#[test]
fn failed_call_escalates_at_once_and_is_retried() {
    let mut world = world_with_failover_request(None);
    for _ in 0..3 {
        let call = due_deliveries(&world.machine).remove(0);
        world.record_delivery(call.key(), Some("connection refused"));
    }
    let both = [(NoticeEvent::Asked, "pager".to_owned()), (NoticeEvent::Asked, "phone".to_owned())];
    assert_eq!(due_events_and_drivers(&world), both);
    assert_eq!(world.machine.promotions()[&P1].rung, None);
    let failed: Vec<_> =
        notifications(&world).into_iter().filter(|line| line.starts_with("P-1 asked")).collect();
    assert_eq!(failed, ["P-1 asked: pager (command) did not take it: connection refused"]);
    respond_to_calls(&mut world, None);
    assert_eq!(due_events_and_drivers(&world), []);
    assert!(world.machine.promotions()[&P1].rung.is_some());
}

#[test]
fn isolation_notifies_at_once_and_all_levels_after_30_minutes() {
    let mut world = world(None);
    world.set_link(EU, Link::Isolated { since: world.now });
    let due = |world: &World| {
        let calls = due_deliveries(&world.machine).into_iter();
        calls.map(|c| (c.notice.key.event, c.driver.to_string())).collect::<Vec<_>>()
    };
    assert_eq!(due(&world), [(NoticeEvent::Isolated, "pager".to_owned())]);
    respond_to_calls(&mut world, None);
    world.now = world.now + Millis::mins(30);
    world.propose(Actor::Controller, Command::Tick).answer.unwrap();
    let observed: BTreeSet<_> = due(&world).into_iter().collect();
    let all_levels = ["pager", "phone"].map(|name| (NoticeEvent::StillIsolated, name.to_owned()));
    let later = (NoticeEvent::Isolated, "phone".to_owned());
    assert_eq!(observed, all_levels.into_iter().chain([later]).collect());
    world.now = world.now + Millis::mins(120);
    world.propose(Actor::Controller, Command::Tick).answer.unwrap();
    assert_eq!(due(&world), [], "old events cause no notification");
    assert!(world.machine.receipts().is_empty(), "old receipts are pruned");
}

#[test]
fn alert_keeps_firing_until_its_condition_ends() {
    let mut world = world(None);
    let firing_alerts = |world: &World| {
        let calls = firing_alerts(&world.machine).into_iter();
        calls.map(|c| (c.notice.key.event, c.driver.to_string())).collect::<BTreeSet<_>>()
    };
    world.set_link(EU, Link::Isolated { since: world.now });
    assert_eq!(firing_alerts(&world), [(NoticeEvent::Isolated, "pager".to_owned())].into());
    respond_to_calls(&mut world, None);
    world.now = world.now + Millis::mins(300);
    world.propose(Actor::Controller, Command::Tick).answer.unwrap();
    assert_eq!(due_deliveries(&world.machine), [], "old events cause no new call");
    let both = [NoticeEvent::Isolated, NoticeEvent::StillIsolated];
    let all_levels =
        both.iter().flat_map(|event| ["pager", "phone"].map(|driver| (*event, driver.to_owned())));
    assert_eq!(firing_alerts(&world), all_levels.collect());
    world.set_link(EU, Link::Connected);
    assert_eq!(firing_alerts(&world), BTreeSet::new());
}

#[test]
fn long_pause_is_notified_once() {
    let mut world = world(None);
    let pause = PauseScope { scope: warm(), reason: "works".to_owned(), span: Millis::mins(180) };
    world.run_as_user("ana", Command::Pause(pause)).unwrap();
    assert_eq!(due_events_and_drivers(&world), []);
    world.advance(Millis::mins(60));
    assert_eq!(due_events_and_drivers(&world), [(NoticeEvent::LongPause, "pager".to_owned())]);
    respond_to_calls(&mut world, None);
    world.advance(Millis::mins(30));
    assert_eq!(due_events_and_drivers(&world), []);
}

#[test]
fn one_approval_suffices_only_after_the_silence_delay() {
    let mut world = world_with_failover_request(Some(silence_policy(10_000)));
    let agreed = |world: &World| world.machine.promotions()[&P1].agreed.is_some();
    approve(&mut world, "ana", P1).unwrap();
    world.advance(Millis::mins(11));
    assert!(!agreed(&world), "the delay starts only at the first delivery");
    respond_to_calls(&mut world, None);
    let rung = world.machine.promotions()[&P1].rung.unwrap().log;
    while world.now < rung + Millis::mins(10) {
        assert!(!agreed(&world));
        world.advance(Millis::secs(1));
    }
    world.advance(Millis::secs(1));
    assert!(agreed(&world));
    world.advance(Millis::mins(2));
    assert_eq!(world.machine.promotions()[&P1].state, State::Ended(PromotionOutcome::Done));
    let entry = world.machine.audit().values().find(|entry| entry.action == "on_silence").unwrap();
    assert_eq!((&entry.actor, entry.subject.as_str()), (&Actor::Time, "P-1"));
    assert!(entry.detail.contains("1 of 2 people, ana, 10 min after"), "{}", entry.detail);
}

#[test]
fn on_silence_needs_an_approval_small_loss_and_matching_kind() {
    let assert_keeps_waiting = |mut world: World, who: Option<&str>| {
        respond_to_calls(&mut world, None);
        if let Some(who) = who {
            approve(&mut world, who, P1).unwrap();
        }
        world.advance(Millis::mins(15));
        assert_eq!(world.machine.promotions()[&P1].state, State::Waiting);
    };
    assert_keeps_waiting(world_with_failover_request(Some(silence_policy(10_000))), None);
    assert_keeps_waiting(world_with_failover_request(None), Some("ana"));
    let kinds = vec![Kind::Switchover];
    assert_keeps_waiting(
        world_with_failover_request(Some(OnSilence { kinds, ..silence_policy(10_000) })),
        Some("ana"),
    );
    let mut world = world_with_failover_request(Some(silence_policy(10)));
    let promotion = world.machine.promotions.all.get_mut(&P1).unwrap();
    (promotion.loss.rows, promotion.loss.records) = (11, 1);
    promotion.bound.loss_ceiling = promotion.loss.clone();
    assert_keeps_waiting(world, Some("ana"));
    let mut world = world_with_failover_request(Some(silence_policy(10)));
    world.machine.promotions.all.get_mut(&P1).unwrap().loss.known = false;
    assert_keeps_waiting(world, Some("ana"));
}

#[test]
fn controller_records_receipts_and_users_record_test_calls() {
    let mut world = world_with_failover_request(None);
    let call = due_deliveries(&world.machine).remove(0).key();
    let result = |call: &CallKey| {
        Command::NotificationResult(NotificationResult::new(call.clone(), 1, None))
    };
    for other in [Actor::Person("root".into()), Actor::Node(1), Actor::Worker("w".into())] {
        let answer = world.propose(other, result(&call)).answer;
        assert!(matches!(answer, Err(Refusal::NotAllowed { .. })), "{answer:?}");
    }
    let mut test = call.clone();
    test.notice.event = NoticeEvent::Test;
    let answer = world.propose(Actor::Controller, result(&test)).answer;
    assert!(matches!(answer, Err(Refusal::NotAllowed { .. })), "{answer:?}");
    let answer = world.propose(Actor::Person("guest".into()), result(&test)).answer;
    assert!(matches!(answer, Err(Refusal::NotAllowed { .. })), "{answer:?}");
    world.propose(Actor::Person("ana".into()), result(&test)).answer.unwrap();
    assert!(world.machine.receipts().is_empty(), "a test call leaves no receipt");
    test.driver = Name::new("drum");
    let answer = world.propose(Actor::Person("ana".into()), result(&test)).answer;
    assert!(matches!(answer, Err(Refusal::Invalid { .. })), "{answer:?}");
    let long = NotificationResult::new(call.clone(), 1, Some(&"é".repeat(900)));
    world.propose(Actor::Controller, Command::NotificationResult(long.clone())).answer.unwrap();
    let longer = NotificationResult { failed: long.failed.map(|why| format!("{why}..")), ..long };
    let answer = world.propose(Actor::Controller, Command::NotificationResult(longer)).answer;
    assert!(matches!(answer, Err(Refusal::Invalid { .. })), "{answer:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Whichever deliveries fail, each notice reaches each driver once and is not due afterwards. Once a request has
    /// waited through all escalation levels, every driver on those levels was notified or has a delivery due.
    #[test]
    fn every_escalation_level_is_notified_once(taken in prop::collection::vec(any::<bool>(), 60)) {
        let mut world = world_with_failover_request(None);
        world.is_random = true;
        let mut done: BTreeSet<CallKey> = BTreeSet::new();
        let mut tries = taken.iter().cycle();
        for _ in 0..30 {
            for call in due_deliveries(&world.machine) {
                prop_assert!(!done.contains(&call.key()), "{:?} again", call.key());
                let failed = if *tries.next().unwrap() { None } else { Some("no") };
                if failed.is_none() {
                    done.insert(call.key());
                }
                world.record_delivery(call.key(), failed);
            }
            world.advance(Millis::secs(20));
        }
        let open: Vec<_> = due_deliveries(&world.machine).iter().map(PendingDelivery::key).collect();
        let asked = |key: &&CallKey| key.notice.event == NoticeEvent::Asked;
        let rung: BTreeSet<_> = done.iter().chain(&open).filter(asked).map(|key| &key.driver).collect();
        prop_assert_eq!(rung.len(), 2);
    }
}

#[test]
fn notice_key_uses_the_region_name_as_subject() {
    let key = NoticeKey::new(EAST, NoticeEvent::Isolated, LogTime(7));
    assert_eq!(key.to_string(), "us-east-1/isolated/7");
}
