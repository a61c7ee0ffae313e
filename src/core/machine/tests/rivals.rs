//! Tests of competing promotions of one scope: when one moves the scope, the other is superseded.

use crate::machine::notify::due::notices;
use crate::machine::tests::world::{World, warm};
use crate::model::notify::Event;
use crate::model::promotion::{Outcome, PromotionId, State};
use crate::model::scope::Mode;
use crate::types::time::Millis;

const EAST: &str = "us-east-1";
const WEST: &str = "us-west-2";
const EU: &str = "eu-west-1";

/// Requests two switchovers, and approves and completes the first.
fn first_of_two(world: &mut World) -> (PromotionId, PromotionId) {
    let (first, second) = (world.switchover(WEST), world.switchover(EU));
    world.approve("ben", first).unwrap();
    world.advance(Millis::secs(20));
    assert_eq!(world.holder(), Some(WEST.into()));
    (first, second)
}

#[test]
fn a_rival_ends_with_the_move_asks_nobody_and_blocks_nothing() {
    let mut world = World::current(Mode::Approve);
    let (first, second) = first_of_two(&mut world);
    let rival = &world.machine.promotions()[&second];
    assert_eq!(rival.state, State::Ended(Outcome::Superseded { by: first }));
    let asked = |event| matches!(event, Event::Asked | Event::Expiring);
    let subject = second.to_string();
    let told = notices(&world.machine);
    assert!(!told.iter().any(|it| it.key.subject == subject && asked(it.key.event)), "{told:?}");
    let late = world.approve("eve", second).unwrap_err();
    assert_eq!(late.to_string(), "P-2 is over: superseded by P-1");
    let third = world.switchover(EU);
    world.approve("ben", third).unwrap();
    world.advance(Millis::secs(20));
    assert_eq!(world.holder(), Some(EU.into()));
}

#[test]
fn a_rival_that_was_undone_takes_nobody_along() {
    let mut world = World::current(Mode::Approve);
    let (first, second) = (world.switchover(WEST), world.switchover(EU));
    world.workers.get_mut(WEST).unwrap().up = false;
    let _ = world.approve("ben", first);
    world.advance(Millis::secs(10));
    assert_eq!(world.machine.scopes()[&warm()].assigned, EAST.into());
    assert_eq!(world.machine.promotions()[&second].state, State::Waiting);
}

#[test]
fn before_the_upgrade_is_finished_a_rival_waits_as_every_node_has_it() {
    let mut world = World::running(Mode::Approve);
    let (_, second) = first_of_two(&mut world);
    assert_eq!(world.machine.promotions()[&second].state, State::Waiting);
}
