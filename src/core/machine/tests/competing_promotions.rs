//! Tests of competing promotions of one scope: when one moves the scope, the other is superseded.

use super::world::{EAST, EU, WEST, World, warm};
use crate::machine::notify::due::notices;
use crate::model::notify::NoticeEvent;
use crate::model::promotion::{PromotionId, PromotionOutcome, State};
use crate::model::scope::Mode;
use crate::types::time::Millis;

/// Requests two switchovers, and approves and completes the first.
fn complete_first_of_two_switchovers(world: &mut World) -> (PromotionId, PromotionId) {
    let (first, second) = (world.switchover(WEST), world.switchover(EU));
    world.approve("ben", first).unwrap();
    world.advance(Millis::secs(20));
    assert_eq!(world.holder(), Some(WEST.into()));
    (first, second)
}

#[test]
fn competing_promotion_is_superseded_and_neither_notifies_nor_blocks() {
    let mut world = World::running(Mode::Approve);
    let (first, second) = complete_first_of_two_switchovers(&mut world);
    let rival = &world.machine.promotions()[&second];
    assert_eq!(rival.state, State::Ended(PromotionOutcome::Superseded { by: first }));
    let is_request = |event| matches!(event, NoticeEvent::Asked | NoticeEvent::Expiring);
    let subject = second.to_string();
    let current_notices = notices(&world.machine);
    assert!(
        !current_notices.iter().any(|it| it.key.subject == subject && is_request(it.key.event)),
        "{current_notices:?}"
    );
    let late = world.approve("eve", second).unwrap_err();
    assert_eq!(late.to_string(), "P-2 has already ended: superseded by P-1");
    let third = world.switchover(EU);
    world.approve("ben", third).unwrap();
    world.advance(Millis::secs(20));
    assert_eq!(world.holder(), Some(EU.into()));
}

#[test]
fn failed_promotion_does_not_end_its_competitor() {
    let mut world = World::running(Mode::Approve);
    let (first, second) = (world.switchover(WEST), world.switchover(EU));
    world.workers.get_mut(WEST).unwrap().up = false;
    let _ = world.approve("ben", first);
    world.advance(Millis::secs(10));
    assert_eq!(world.machine.scopes()[&warm()].assigned, EAST.into());
    assert_eq!(world.machine.promotions()[&second].state, State::Waiting);
}
