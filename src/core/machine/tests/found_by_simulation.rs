//! Regression tests for interleavings from simulation runs, reproduced with the state machine alone.

use super::world::{WEST, World, approve_command, promotion_request};
use crate::controller::steps;
use crate::model::command::{Command, Deny};
use crate::model::plan::Step;
use crate::model::promotion::{Kind, PromotionId, PromotionOutcome, State, StepState};
use crate::model::scope::{Mode, Phase};
use crate::model::users::Actor;
use crate::types::time::Millis;

const P1: PromotionId = PromotionId(1);

/// Returns a world with an approved switchover that the controller has not advanced yet.
fn world_with_approved_switchover() -> World {
    let mut world = World::running(Mode::Approve);
    world.propose_as("ana", promotion_request(Kind::Switchover, WEST, Some("a drill"))).unwrap();
    world.propose_as("ben", approve_command(P1, None)).unwrap();
    world
}

/// Advances the promotion entry by entry, until the step is in the wanted state.
fn run_until_step(world: &mut World, step: Step, wanted: &StepState) {
    for _ in 0..600 {
        for command in steps::due_commands(&world.machine) {
            let promotion = &world.machine.promotions()[&P1];
            if promotion.current_step().is_some_and(|r| r.step == step && r.state == *wanted) {
                return;
            }
            drop(world.propose(Actor::Controller, command));
        }
        world.now = world.now + Millis(100);
        world.run_workers();
    }
    panic!("never at {step}: {:?}", world.machine.promotions()[&P1]);
}

fn rolled_back(world: &World) -> bool {
    let state = &world.machine.promotions()[&P1].state;
    matches!(state, State::Ended(PromotionOutcome::RolledBack { .. }))
}

#[test]
fn denial_before_an_in_flight_reserve_prevents_the_reservation() {
    let mut world = world_with_approved_switchover();
    run_until_step(&mut world, Step::Reserve, &StepState::Started);
    let mut commands = steps::due_commands(&world.machine).into_iter();
    let reserve = commands.find(|c| matches!(c, Command::Reserve(_))).expect("comes next");
    let deny = Deny { promotion: P1, reason: "not now".to_owned() };
    world.propose_as("eve", Command::Deny(deny)).unwrap();
    assert!(world.propose(Actor::Controller, reserve).answer.is_err());
    assert_eq!(world.scope().reservation, None);
    world.advance(Millis::secs(60));
    assert_eq!(world.scope().phase, Phase::Active);
}

#[test]
fn losing_the_candidate_during_fetch_tail_rolls_back() {
    let mut world = world_with_approved_switchover();
    run_until_step(&mut world, Step::FetchTail, &StepState::Started);
    let candidate = world.machine.promotions()[&P1].candidate.clone().expect("was named");
    world.end_session(candidate);
    world.advance(Millis::secs(60));
    assert!(rolled_back(&world), "{:?}", world.machine.promotions()[&P1].state);
    assert_eq!(world.scope().phase, Phase::Active);
}

#[test]
fn losing_the_holder_before_the_drain_rolls_back() {
    let mut world = world_with_approved_switchover();
    run_until_step(&mut world, Step::Drain, &StepState::Pending);
    let holder = world.scope().lease.as_ref().map(|lease| lease.holder.clone()).expect("is held");
    world.end_session(holder);
    world.advance(Millis::secs(60));
    assert!(rolled_back(&world), "{:?}", world.machine.promotions()[&P1].state);
    assert_eq!(world.scope().phase, Phase::Active);
}
