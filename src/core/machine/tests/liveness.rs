//! Tests that a scope never gets stuck after outages, limits on the controller, clean releases or ended grants.

use super::world::{EAST, WEST, World, promotion_request, warm};
use crate::model::command::{Command, Deny};
use crate::model::plan::Step;
use crate::model::promotion::{Kind, PromotionId, PromotionOutcome, State, StepState};
use crate::model::report::WorkerReport;
use crate::model::scope::{KeptUntil, Mode, ScopeId, Tier};
use crate::types::time::Millis;

fn set_worker_up(world: &mut World, region: &str, is_up: bool) {
    world.workers.get_mut(region).unwrap().up = is_up;
}

/// Lets the holder's lease expire six times, and returns how often its region gets the lease back without approval.
fn count_regrants(report: fn(&mut WorkerReport)) -> usize {
    let mut world = World::running(Mode::Approve);
    world.worker_report_overrides.insert(EAST.into(), report);
    let recovers = |_: &u32| {
        set_worker_up(&mut world, EAST, false);
        world.advance(Millis::secs(12));
        set_worker_up(&mut world, EAST, true);
        world.advance(Millis::secs(3));
        world.holder().is_some()
    };
    (0..6).filter(recovers).count()
}

#[test]
fn outages_do_not_count_as_crashes() {
    assert_eq!(count_regrants(|_| ()), 3);
    assert_eq!(
        count_regrants(|report| report.scopes.values_mut().for_each(|it| it.has_resumed = true)),
        6
    );
}

/// Returns a world in which the controller has failed over, and the new holder is lost as well.
fn world_with_second_holder_lost() -> World {
    let mut world = World::running(Mode::Auto);
    set_worker_up(&mut world, EAST, false);
    world.advance(Millis::secs(100));
    let second = world.holder().unwrap();
    set_worker_up(&mut world, EAST, true);
    world.advance(Millis::secs(30));
    set_worker_up(&mut world, second.as_str(), false);
    world.advance(Millis::secs(80));
    world
}

#[test]
fn cooldown_asks_for_approval_and_ends_by_itself() {
    let mut world = world_with_second_holder_lost();
    let request = world.last_promotion().clone();
    assert_eq!((&request.state, request.people_needed), (&State::Waiting, 2));
    assert!(request.reason.unwrap().raw().contains("may not fail over by itself now (cooldown"));
    world.advance(Millis::mins(9));
    assert!(world.holder().is_some() && world.last_promotion().people_needed == 0);
}

#[test]
fn request_in_the_cooldown_can_be_approved() {
    let mut world = world_with_second_holder_lost();
    for who in ["ana", "ben"] {
        world.approve(who, PromotionId(2)).unwrap();
    }
    world.advance(Millis::secs(5));
    assert!(world.holder().is_some());
}

#[test]
fn denied_request_is_not_repeated_during_the_cooldown() {
    let mut world = world_with_second_holder_lost();
    let deny = Deny { promotion: PromotionId(2), reason: "wait".into() };
    world.run_as_user("ana", Command::Deny(deny)).unwrap();
    world.advance(Millis::mins(2));
    assert_eq!(world.last_promotion().id, PromotionId(2));
}

#[test]
fn scope_has_its_own_detection_time() {
    let mut world = World::running(Mode::Auto);
    world.machine.cluster.as_mut().unwrap().config.detection.insert(warm(), Millis::secs(15));
    world.lost_regions.insert(EAST.into(), world.now);
    world.advance(Millis::secs(14));
    assert!(world.machine.promotions().is_empty());
    world.advance(Millis::secs(6));
    assert!(world.holder().is_some_and(|region| region.as_str() != EAST));
}

#[test]
fn clean_release_lets_users_promote_at_once() {
    let mut world = World::running(Mode::Approve);
    set_worker_up(&mut world, EAST, false);
    let session = world.release_lease(Millis::secs(60));
    world.end_session(session);
    world.advance(Millis::secs(1));
    assert!(world.machine.promotions().is_empty(), "the controller waits for the worker's return");
    world.run_as_user("ana", promotion_request(Kind::Failover, WEST, Some("stopped"))).unwrap();
    world.approve("ben", PromotionId(1)).unwrap();
    world.advance(Millis::secs(5));
    assert_eq!(world.holder(), Some(WEST.into()));
}

#[test]
fn promotion_ends_when_its_grant_ends() {
    let mut world = World::running(Mode::Approve);
    world.worker_report_overrides.insert(WEST.into(), |report| {
        report.scopes.values_mut().for_each(|it| it.first_visible = None);
    });
    let id = world.switchover(WEST);
    world.approve("ben", id).unwrap();
    world.advance(Millis::secs(10));
    assert!(world.last_promotion().is_at_step(Step::Activate));
    set_worker_up(&mut world, WEST, false);
    world.advance(Millis::secs(12));
    assert_eq!(world.last_promotion().state, State::Ended(PromotionOutcome::Done));
    let activation = world.last_promotion().step(Step::Activate).unwrap();
    assert!(matches!(activation.state, StepState::Failed { .. }));
}

#[test]
fn failover_records_the_length_of_the_outage() {
    let mut world = World::running(Mode::Auto);
    set_worker_up(&mut world, EAST, false);
    world.advance(Millis::secs(100));
    let outage = world.last_promotion().measured.write_pause_ms.unwrap();
    assert!((60_000..80_000).contains(&outage), "{outage}");
}

#[test]
fn an_idle_job_is_switched_over_without_a_lease_once_it_is_approved() {
    let job = ScopeId::new(Tier::App, "report");
    let mut world = World::of(job.clone(), EAST, Mode::Approve);
    world.advance(Millis::secs(2));
    world.machine.leases.scopes.get_mut(&job).unwrap().kept_until = Some(KeptUntil::NextRun);
    let id = world.switchover(WEST);
    world.advance(Millis::secs(5));
    assert_eq!(world.scope().assigned.as_str(), EAST);
    for user in ["ben", "eve"] {
        if world.last_promotion().state == State::Waiting {
            world.approve(user, id).unwrap();
        }
    }
    world.advance(Millis::secs(5));
    assert_eq!(world.last_promotion().state, State::Ended(PromotionOutcome::Done));
    assert_eq!(world.scope().assigned.as_str(), WEST);
    assert!(world.scope().is_idle() && world.holder().is_none());
}
