//! Tests of scheduled switchovers: approved in advance, then started on time, cancelled or reported as missed.

use super::world::{EAST, WEST, World, assert_refused, warm};
use crate::machine::notify::due::notices;
use crate::model::command::{
    CancelRules, Command, CommandResult, Outcome, PauseScope, RestoreRegion,
};
use crate::model::rules::{RuleDiff, RuleId, RuleState};
use crate::model::schedule::ATTEMPT_WINDOW;
use crate::model::scope::Mode;
use crate::types::time::Millis;

const HOUR: Millis = Millis::mins(60);

fn request_scheduled(world: &mut World, to: &str, ahead: Millis) -> CommandResult {
    let at = world.wall() + ahead;
    let change = RuleDiff::Switchover { scope: warm(), to: to.into(), at };
    world.propose_rule("ana", change)
}

#[test]
fn scheduled_switchover_starts_on_time_with_its_original_approvals() {
    let mut world = World::running(Mode::Approve);
    let response = request_scheduled(&mut world, WEST, HOUR);
    assert_eq!(response, Ok(Outcome::Rule { id: RuleId(1), people_missing: 1 }));
    world.approve_rule("ben", 1).unwrap();
    world.advance(Millis(HOUR.0 - 5_000));
    assert_eq!(world.holder(), Some(EAST.into()), "not before its time");
    world.advance(Millis::secs(30));
    assert_eq!(world.holder(), Some(WEST.into()));
    let (_, promotion) = world.machine.promotions().last_key_value().unwrap();
    let people: Vec<&str> = promotion.approvals.keys().map(|who| who.0.as_str()).collect();
    assert_eq!(people, ["ana", "ben"]);
    assert!(promotion.reason.as_ref().unwrap().raw().contains("(R-1): disks"));
    assert!(world.machine.schedule().is_empty());
}

#[test]
fn scheduled_move_cancels_the_return_to_a_drained_region() {
    let mut world = World::running(Mode::Approve);
    world.propose_rule("ana", RuleDiff::Drain { region: EAST.into(), span: HOUR }).unwrap();
    world.approve_rule("ben", 1).unwrap();
    world.advance(Millis::secs(20));
    let first = world.holder().unwrap();
    let third = if first.as_str() == WEST { "eu-west-1" } else { WEST };
    request_scheduled(&mut world, third, Millis::mins(5)).unwrap();
    world.approve_rule("ben", 2).unwrap();
    world.advance(Millis::mins(6));
    assert_eq!(world.holder(), Some(third.into()));
    let restore = Command::RestoreRegion(RestoreRegion { region: EAST.into() });
    world.run_as_user("ana", restore).unwrap();
    world.advance(Millis::secs(60));
    assert_eq!(world.holder(), Some(third.into()));
}

#[test]
fn blocked_switchover_is_retried_and_then_reported_as_missed() {
    let mut world = World::running(Mode::Approve);
    request_scheduled(&mut world, WEST, HOUR).unwrap();
    world.approve_rule("ben", 1).unwrap();
    world.workers.get_mut(WEST).unwrap().up = false;
    world.advance(Millis(HOUR.0 + ATTEMPT_WINDOW.0));
    world.advance(Millis::secs(5));
    assert_eq!(world.holder(), Some(EAST.into()));
    let notified: Vec<String> = notices(&world.machine).into_iter().map(|it| it.summary).collect();
    assert!(notified.iter().any(|it| it.contains("did not go to us-west-2")), "{notified:?}");
    assert!(rule_state(&world, 1).contains("did not go to us-west-2"));
    world.workers.get_mut(WEST).unwrap().restart();
    world.advance(Millis::mins(70));
    assert_eq!(world.holder(), Some(EAST.into()), "a missed switchover is not retried");
    assert!(world.machine.schedule().is_empty());
}

#[test]
fn schedule_rejects_invalid_or_second_requests_and_can_be_cancelled() {
    let mut world = World::running(Mode::Approve);
    assert_refused(request_scheduled(&mut world, "mars", HOUR), "is not among the regions");
    assert_refused(request_scheduled(&mut world, WEST, Millis::ZERO), "not in the future");
    assert_refused(request_scheduled(&mut world, WEST, Millis(HOUR.0 * 24 * 8)), "ahead");
    request_scheduled(&mut world, WEST, HOUR).unwrap();
    world.approve_rule("ben", 1).unwrap();
    assert_refused(
        request_scheduled(&mut world, "eu-west-1", HOUR),
        "cryptorun replication cancel R-1",
    );
    let cancel = || Command::CancelRules(CancelRules { rule: RuleId(1), reason: None });
    assert!(world.run_as_user("guest", cancel()).is_err());
    world.run_as_user("ana", cancel()).unwrap();
    assert_eq!(rule_state(&world, 1), "cancelled by ana");
    world.advance(Millis::mins(70));
    assert_eq!(world.holder(), Some(EAST.into()));
}

/// Returns the state of a rule change, as `history R-n` shows it.
fn rule_state(world: &World, rule: u64) -> String {
    match &world.machine.rules()[&RuleId(rule)].state {
        RuleState::Waiting => "waiting".to_owned(),
        RuleState::Ended(outcome) => outcome.to_string(),
    }
}

#[test]
fn unapproved_request_expires_at_its_scheduled_time() {
    let mut world = World::running(Mode::Approve);
    request_scheduled(&mut world, WEST, Millis::mins(2)).unwrap();
    world.advance(Millis::mins(1));
    assert_eq!(rule_state(&world, 1), "waiting");
    world.advance(Millis::secs(62));
    assert_eq!(rule_state(&world, 1), "expired");
    let notified = notices(&world.machine);
    assert!(notified.iter().all(|it| it.resolves), "{notified:?}");
    request_scheduled(&mut world, WEST, HOUR).unwrap();
}

#[test]
fn pause_delays_a_scheduled_switchover() {
    let mut world = World::running(Mode::Approve);
    request_scheduled(&mut world, WEST, HOUR).unwrap();
    world.approve_rule("ben", 1).unwrap();
    let pause = PauseScope { scope: warm(), reason: "a look".to_owned(), span: Millis::mins(70) };
    world.run_as_user("eve", Command::Pause(pause)).unwrap();
    world.advance(Millis::mins(69));
    assert_eq!((world.holder(), world.machine.promotions().len()), (Some(EAST.into()), 0));
    world.advance(Millis::mins(2));
    assert_eq!(world.holder(), Some(WEST.into()));
}

#[test]
fn mode_and_cooldown_do_not_block_a_scheduled_switchover() {
    for mode in [Mode::Observe, Mode::Auto] {
        let mut world = World::running(mode);
        if mode == Mode::Auto {
            // Trigger an automatic failover, so that the controller is in its cooldown.
            world.workers.get_mut(EAST).unwrap().up = false;
            world.advance(Millis::mins(3));
            world.workers.get_mut(EAST).unwrap().restart();
            world.advance(Millis::secs(30));
        }
        let from = world.holder().unwrap();
        let to = if from.as_str() == WEST { "eu-west-1" } else { WEST };
        request_scheduled(&mut world, to, Millis::mins(1)).unwrap();
        world.approve_rule("ben", 1).unwrap();
        world.advance(Millis::mins(2));
        assert_eq!(world.holder(), Some(to.into()), "{mode}, from {from}");
    }
}
