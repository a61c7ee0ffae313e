//! Tests of break-glass: one approver moves a scope alone, all drivers are notified, and another approver reviews it.

use super::world::{EAST, World, assert_refused};
use crate::machine::notify::due::notices;
use crate::model::command::{BreakGlass, Command, CommandResult, Outcome, ReviewGlass};
use crate::model::notify::NoticeEvent;
use crate::model::promotion::PromotionId;
use crate::model::scope::Mode;
use crate::types::time::Millis;

fn break_glass(
    world: &mut World,
    who: &str,
    promotion: PromotionId,
    reason: &str,
) -> CommandResult {
    let reason = reason.to_owned();
    world.run_as_user(who, Command::BreakGlass(BreakGlass { promotion, reason, certificate: None }))
}

fn review(world: &mut World, who: &str, promotion: PromotionId) -> CommandResult {
    let reason = "the region was gone".to_owned();
    world.run_as_user(who, Command::ReviewGlass(ReviewGlass { promotion, reason }))
}

#[test]
fn break_glass_moves_a_lost_scope_and_needs_a_review() {
    let mut world = World::running(Mode::Approve);
    let id = world.lose_holder_region();
    assert!(break_glass(&mut world, "guest", id, "me").is_err());
    assert!(break_glass(&mut world, "ana", id, " ").unwrap_err().to_string().contains("reason"));
    let response = break_glass(&mut world, "ana", id, "nobody answers");
    assert_eq!(response, Ok(Outcome::Promotion { id, people_missing: 0 }));
    world.advance(Millis::secs(30));
    assert_ne!(world.holder(), Some(EAST.into()));
    let alert =
        notices(&world.machine).into_iter().find(|notice| notice.key.event == NoticeEvent::Alone);
    assert!(alert.unwrap().summary.contains("promotion by ana: nobody answers"));

    // The same user cannot use break-glass again until another approver has reviewed the first use.
    world.lost_regions.clear();
    world.workers.get_mut(EAST).unwrap().restart();
    world.advance(Millis::mins(12));
    let second = world.lose_holder_region();
    assert_refused(
        break_glass(&mut world, "ana", second, "again"),
        "cryptorun replication review P-1",
    );
    assert!(review(&mut world, "ana", id).is_err(), "a user cannot review their own break-glass");
    review(&mut world, "ben", id).unwrap();
    assert!(world.machine.unreviewed_break_glass().is_empty());
    break_glass(&mut world, "ana", second, "again").unwrap();
    assert!(world.machine.promotions()[&second].agreed.is_some());
    let refusal = review(&mut world, "ben", id).unwrap_err();
    assert_eq!(
        refusal.to_string(),
        "cannot review the use of break-glass in P-1: ben has already reviewed it"
    );
}

#[test]
fn ordinary_promotion_needs_no_review() {
    let mut world = World::running(Mode::Approve);
    let id = world.lose_holder_region();
    let refusal = review(&mut world, "ben", id).unwrap_err();
    assert!(refusal.to_string().contains("did not use break-glass"));
}

#[test]
fn break_glass_is_refused_for_a_switchover() {
    let mut world = World::running(Mode::Approve);
    let id = world.switchover("us-west-2");
    assert_refused(break_glass(&mut world, "ana", id, "now"), "only for outages");
}
