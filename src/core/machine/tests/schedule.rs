//! Tests of scheduled switchovers: approved in advance, then started on time, cancelled or reported as missed.

use super::world::{World, warm};
use crate::machine::notify::due::notices;
use crate::model::command::{Answer, CancelRules, Command, Outcome, PauseScope, RestoreRegion};
use crate::model::rules::{Change, RuleId, State};
use crate::model::schedule::WINDOW;
use crate::model::scope::Mode;
use crate::types::time::Millis;

const EAST: &str = "us-east-1";
const WEST: &str = "us-west-2";
const HOUR: Millis = Millis::mins(60);

fn ask(world: &mut World, to: &str, ahead: Millis) -> Answer {
    let at = world.wall() + ahead;
    let change = Change::Switchover { scope: warm(), to: to.into(), at };
    world.ask_for("ana", change)
}

#[test]
fn it_goes_at_its_time_under_the_names_of_those_who_agreed() {
    let mut world = World::current(Mode::Approve);
    let asked = ask(&mut world, WEST, HOUR);
    assert_eq!(asked, Ok(Outcome::Rule { id: RuleId(1), people_missing: 1 }));
    world.agree("ben", 1).unwrap();
    world.advance(Millis(HOUR.0 - 5_000));
    assert_eq!(world.holder(), Some(EAST.into()), "not before its time");
    world.advance(Millis::secs(30));
    assert_eq!(world.holder(), Some(WEST.into()));
    let (_, promotion) = world.machine.promotions().last_key_value().unwrap();
    let people: Vec<&str> = promotion.approvals.keys().map(|who| who.0.as_str()).collect();
    assert_eq!(people, ["ana", "ben"]);
    assert!(promotion.reason.as_deref().unwrap().contains("(R-1): disks"));
    assert!(world.machine.schedule().is_empty());
}

#[test]
fn what_left_a_drained_region_stays_where_people_sent_it_since() {
    let mut world = World::current(Mode::Approve);
    world.ask_for("ana", Change::Drain { region: EAST.into(), span: HOUR }).unwrap();
    world.agree("ben", 1).unwrap();
    world.advance(Millis::secs(20));
    let first = world.holder().unwrap();
    let third = if first.as_str() == WEST { "eu-west-1" } else { WEST };
    ask(&mut world, third, Millis::mins(5)).unwrap();
    world.agree("ben", 2).unwrap();
    world.advance(Millis::mins(6));
    assert_eq!(world.holder(), Some(third.into()));
    let restore = Command::RestoreRegion(RestoreRegion { region: EAST.into() });
    world.by("ana", restore).unwrap();
    world.advance(Millis::secs(60));
    assert_eq!(world.holder(), Some(third.into()));
}

#[test]
fn what_cannot_go_then_is_tried_for_a_while_and_told() {
    let mut world = World::current(Mode::Approve);
    ask(&mut world, WEST, HOUR).unwrap();
    world.agree("ben", 1).unwrap();
    world.workers.get_mut(WEST).unwrap().up = false;
    world.advance(Millis(HOUR.0 + WINDOW.0));
    world.advance(Millis::secs(5));
    assert_eq!(world.holder(), Some(EAST.into()));
    let told: Vec<String> = notices(&world.machine).into_iter().map(|it| it.summary).collect();
    assert!(told.iter().any(|it| it.contains("did not go to us-west-2")), "{told:?}");
    assert!(came_to(&world, 1).contains("did not go to us-west-2"));
    world.workers.get_mut(WEST).unwrap().restart();
    world.advance(Millis::mins(70));
    assert_eq!(world.holder(), Some(EAST.into()), "a missed switchover is not retried");
    assert!(world.machine.schedule().is_empty());
}

#[test]
fn it_is_taken_back_and_asked_for_once() {
    let mut world = World::current(Mode::Approve);
    let refused = |answer: Answer| answer.unwrap_err().to_string();
    assert!(refused(ask(&mut world, "mars", HOUR)).contains("may not keep it"));
    assert!(refused(ask(&mut world, WEST, Millis::ZERO)).contains("that is over"));
    assert!(refused(ask(&mut world, WEST, Millis(HOUR.0 * 24 * 8))).contains("ahead"));
    ask(&mut world, WEST, HOUR).unwrap();
    world.agree("ben", 1).unwrap();
    let second = refused(ask(&mut world, "eu-west-1", HOUR));
    assert!(second.contains("cryptorun replication cancel R-1"), "{second}");
    let cancel = || Command::CancelRules(CancelRules { rule: RuleId(1) });
    assert!(world.by("guest", cancel()).is_err());
    world.by("ana", cancel()).unwrap();
    assert_eq!(came_to(&world, 1), "cancelled by ana");
    world.advance(Millis::mins(70));
    assert_eq!(world.holder(), Some(EAST.into()));
}

/// Returns the state of a rule change, as `history R-n` shows it.
fn came_to(world: &World, rule: u64) -> String {
    match &world.machine.rules()[&RuleId(rule)].state {
        State::Waiting => "waiting".to_owned(),
        State::Ended(outcome) => outcome.to_string(),
    }
}

#[test]
fn a_request_whose_time_passes_before_people_agree_is_over_and_holds_up_no_other() {
    let mut world = World::current(Mode::Approve);
    ask(&mut world, WEST, Millis::mins(2)).unwrap();
    world.advance(Millis::mins(1));
    assert_eq!(came_to(&world, 1), "waiting");
    world.advance(Millis::secs(62));
    assert_eq!(came_to(&world, 1), "expired");
    let told = notices(&world.machine);
    assert!(told.iter().all(|it| it.resolves), "{told:?}");
    ask(&mut world, WEST, HOUR).unwrap();
}

#[test]
fn whoever_pauses_the_scope_meanwhile_holds_it_up() {
    let mut world = World::current(Mode::Approve);
    ask(&mut world, WEST, HOUR).unwrap();
    world.agree("ben", 1).unwrap();
    let pause = PauseScope { scope: warm(), reason: "a look".to_owned(), span: Millis::mins(70) };
    world.by("eve", Command::Pause(pause)).unwrap();
    world.advance(Millis::mins(69));
    assert_eq!((world.holder(), world.machine.promotions().len()), (Some(EAST.into()), 0));
    world.advance(Millis::mins(2));
    assert_eq!(world.holder(), Some(WEST.into()));
}

#[test]
fn what_binds_the_controller_does_not_bind_those_who_agreed() {
    for mode in [Mode::Observe, Mode::Auto] {
        let mut world = World::current(mode);
        if mode == Mode::Auto {
            // Trigger an automatic failover, so that the controller is in its cooldown.
            world.workers.get_mut(EAST).unwrap().up = false;
            world.advance(Millis::mins(3));
            world.workers.get_mut(EAST).unwrap().restart();
            world.advance(Millis::secs(30));
        }
        let from = world.holder().unwrap();
        let to = if from.as_str() == WEST { "eu-west-1" } else { WEST };
        ask(&mut world, to, Millis::mins(1)).unwrap();
        world.agree("ben", 1).unwrap();
        world.advance(Millis::mins(2));
        assert_eq!(world.holder(), Some(to.into()), "{mode}, from {from}");
    }
}
