//! Tests that clients are redirected to a new primary only once it writes, and never back to an old one.

use super::due_traffic_deliveries;
use crate::machine::tests::world::{EAST, WEST, World, command_driver, warm};
use crate::model::command::{Command, NotificationResult};
use crate::model::notify::{Lead, NoticeEvent};
use crate::model::plan::Step;
use crate::model::promotion::{self, PromotionId, State, StepState};
use crate::model::scope::Mode;
use crate::model::users::Actor;
use crate::types::name::Name;
use crate::types::time::Millis;

/// Returns a world with two traffic drivers, in which all replicas are caught up.
fn world() -> World {
    let mut world = World::running(Mode::Approve);
    let cluster = world.machine.cluster.as_mut().unwrap();
    let driver = |name| (Name::new(name), command_driver("/bin/lead"));
    cluster.config.traffic = ["balancer", "dns"].map(driver).into();
    world
}

/// Returns each driver with a due call for the warm scope, and the redirect target.
fn due(world: &World) -> Vec<(String, Lead)> {
    let warm =
        due_traffic_deliveries(&world.machine).filter(|call| call.notice.scope == Some(warm()));
    warm.map(|call| (call.driver.to_string(), call.notice.new_writer.unwrap())).collect()
}

fn respond_to_calls(world: &mut World, driver: &str, failed: Option<&str>) {
    let all: Vec<_> =
        due_traffic_deliveries(&world.machine).filter(|call| *call.driver == *driver).collect();
    for call in all {
        world.record_delivery(call.key(), failed);
    }
}

fn switchover(world: &mut World) -> PromotionId {
    let id = world.switchover(WEST);
    world.approve("ben", id).unwrap();
    id
}

fn redirect_state(world: &World, id: PromotionId) -> StepState {
    world.machine.promotions()[&id].step(Step::Redirect).unwrap().state.clone()
}

#[test]
fn promotion_waits_until_each_driver_has_redirected() {
    let mut world = world();
    let first = due(&world);
    assert_eq!(first.len(), 2, "both drivers are sent the initial primary");
    assert_eq!((first[0].1.region.as_str(), &first[0].1.from), (EAST, &None));
    respond_to_calls(&mut world, "balancer", None);
    respond_to_calls(&mut world, "dns", None);
    assert_eq!(due(&world), []);

    let id = switchover(&mut world);
    assert_eq!(due(&world), [], "no redirect to a region that does not write yet");
    world.advance(Millis::secs(10));
    let led = due(&world);
    assert_eq!((led.len(), led[0].1.region.as_str()), (2, WEST));
    assert_eq!(led[0].1.from, Some(EAST.into()));
    assert!(led[0].1.token > first[0].1.token);
    assert_eq!(redirect_state(&world, id), StepState::Started);
    respond_to_calls(&mut world, "balancer", None);
    world.advance(Millis::secs(2));
    assert_eq!((due(&world).len(), redirect_state(&world, id)), (1, StepState::Started));
    respond_to_calls(&mut world, "dns", None);
    world.advance(Millis::secs(20));
    let state = redirect_state(&world, id);
    assert!(matches!(state, StepState::Done { .. }), "{state:?}");
    assert_eq!(
        world.machine.promotions()[&id].state,
        State::Ended(promotion::PromotionOutcome::Done)
    );
}

#[test]
fn failing_driver_is_retried_without_blocking_the_promotion() {
    let mut world = world();
    let id = switchover(&mut world);
    world.advance(Millis::secs(10));
    respond_to_calls(&mut world, "balancer", None);
    respond_to_calls(&mut world, "dns", Some("no such zone"));
    world.advance(Millis::secs(60));
    let StepState::Done { note } = redirect_state(&world, id) else {
        panic!("the redirect step did not finish")
    };
    assert_eq!(note.raw(), "not following yet: dns: no such zone");
    assert_eq!(due(&world).len(), 1, "the call stays due until it succeeds");
    let audited = world.machine.audit().values().any(|entry| entry.action == "redirect");
    assert!(audited, "the redirect is audited");
}

#[test]
fn only_a_newly_configured_driver_is_called() {
    let mut world = world();
    let drivers = world.machine.cluster.as_mut().unwrap().config.traffic.split_off("dns");
    respond_to_calls(&mut world, "balancer", None);
    world.advance(Millis::mins(5 * 60));
    assert_eq!(due(&world), []);
    world.machine.cluster.as_mut().unwrap().config.traffic.extend(drivers);
    let late = due(&world);
    assert_eq!((late.len(), late[0].0.as_str(), late[0].1.region.as_str()), (1, "dns", EAST));
}

#[test]
fn restart_in_the_same_region_causes_no_redirect() {
    let mut world = world();
    ["balancer", "dns"].into_iter().for_each(|driver| respond_to_calls(&mut world, driver, None));
    world.workers.get_mut(EAST).unwrap().restart();
    world.advance(Millis::secs(60));
    assert!(world.machine.scopes()[&warm()].history.len() > 1, "the scope was regranted");
    assert_eq!(due(&world), []);
}

/// Returns a world in which the balancer may refuse a move, and the DNS driver only redirects.
fn world_with_veto() -> World {
    let mut world = world();
    let traffic = &mut world.machine.cluster.as_mut().unwrap().config.traffic;
    traffic.get_mut("balancer").unwrap().may_refuse = true;
    for driver in ["balancer", "dns"] {
        respond_to_calls(&mut world, driver, None);
    }
    world
}

fn respond_to_preflight(world: &mut World, failed: Option<&str>, refused: bool) {
    let call = due_traffic_deliveries(&world.machine).next().unwrap();
    assert_eq!((call.driver.as_str(), call.notice.key.event), ("balancer", NoticeEvent::Moving));
    let result = Command::NotificationResult(NotificationResult {
        refused,
        ..NotificationResult::new(call.key(), 1, failed)
    });
    world.propose(Actor::Controller, result).answer.unwrap();
}

#[test]
fn driver_that_may_refuse_is_asked_before_the_move() {
    let mut world = world_with_veto();
    let id = switchover(&mut world);
    world.advance(Millis::secs(3));
    let before = world.machine.scopes()[&warm()].clone();
    assert_eq!((before.assigned.as_str(), before.moving), (EAST, None));
    respond_to_preflight(&mut world, Some("no route to host"), false);
    assert_eq!(due_traffic_deliveries(&world.machine).count(), 1, "the call is retried");
    respond_to_preflight(&mut world, None, false);
    world.advance(Millis::secs(10));
    assert_eq!(world.machine.scopes()[&warm()].assigned.as_str(), WEST);
    let note = world.machine.promotions()[&id].step(Step::Preflight).unwrap().state.clone();
    assert!(
        matches!(&note, StepState::Done { note } if !note.raw().contains("did not confirm")),
        "{note:?}"
    );
}

#[test]
fn driver_refusal_ends_the_promotion_and_is_audited() {
    let mut world = world_with_veto();
    let id = switchover(&mut world);
    respond_to_preflight(&mut world, Some("a sale is on"), true);
    assert_eq!(due_traffic_deliveries(&world.machine).count(), 0, "a refusal is not retried");
    world.advance(Millis::secs(2));
    let why = rollback_reason(&world, id);
    assert!(why.contains("balancer refuses: a sale is on"), "{why}");
    assert_eq!(world.machine.scopes()[&warm()].assigned.as_str(), EAST);
    let audited = world.machine.audit().values().find(|entry| entry.action == "ask").unwrap();
    assert_eq!(audited.detail, "moving: balancer (command) refuses: a sale is on");
}

#[test]
fn unresponsive_driver_blocks_a_switchover_but_not_a_failover() {
    let mut world = world_with_veto();
    let id = switchover(&mut world);
    world.advance(Millis::secs(15));
    let why = rollback_reason(&world, id);
    assert!(why.contains("balancer did not confirm the move"), "{why}");
    world.lost_regions.insert(EAST.into(), world.now);
    world.advance(Millis::secs(90));
    let id = *world.machine.promotions().keys().last().unwrap();
    for person in ["ana", "ben"] {
        world.approve(person, id).unwrap();
    }
    world.advance(Millis::secs(40));
    assert_eq!(world.machine.scopes()[&warm()].assigned.as_str(), WEST);
}

fn rollback_reason(world: &World, id: PromotionId) -> String {
    match &world.machine.promotions()[&id].state {
        State::Ended(promotion::PromotionOutcome::RolledBack { why }) => why.raw(),
        other => panic!("{id} is {other:?}"),
    }
}
