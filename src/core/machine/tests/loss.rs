//! Tests of the possible loss that a move states.

use super::world::{EAST, WEST, World, warm};
use crate::machine::decide::{applicable_kind, missing_data};
use crate::model::loss::Loss;
use crate::model::promotion::Kind;
use crate::model::scope::Mode;
use crate::types::time::Millis;

/// Lets the scope reach an age, loses its holder, and returns the loss of a move to an empty disk in the west.
fn loss_of_empty_copy(world: &mut World, age: Millis) -> Loss {
    world.advance(age);
    world.workers.values_mut().for_each(|it| it.up = false);
    world.lost_regions.insert(EAST.into(), world.now);
    world.advance(Millis::secs(60));
    world.join(WEST, "empty");
    world.advance(Millis::secs(5));
    assert_eq!(applicable_kind(&world.machine, &warm(), &WEST.into()), Kind::Emergency);
    missing_data(&world.machine, world.scope(), &WEST.into())
}

#[test]
fn empty_copy_lacks_the_scopes_whole_life() {
    let mut world = World::new(Mode::Approve);
    let loss = loss_of_empty_copy(&mut world, Millis::mins(10));
    assert_eq!(loss.rows, world.workers[EAST].rows);
    assert!((Millis::mins(9)..=Millis::mins(10)).contains(&loss.span), "{loss}");
}

#[test]
fn empty_copy_of_a_young_scope_still_needs_an_emergency() {
    let mut world = World::new(Mode::Approve);
    let loss = loss_of_empty_copy(&mut world, Millis::secs(60));
    assert_eq!(loss.span, world.machine.limits().behind_max);
}
