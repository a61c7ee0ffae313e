//! Tests of region drains: one approval round covers the moves out and back, and maintenance causes no page.

use super::world::{EAST, EU, WEST, World, assert_refused, warm};
use crate::controller::explain::explain;
use crate::machine::diagnose::{Class, diagnose};
use crate::machine::notify::due::notices;
use crate::model::command::{Command, CommandResult, Outcome, RestoreRegion};
use crate::model::decision::PredicateName;
use crate::model::promotion::{self, Promotion, State};
use crate::model::refusal::Refusal;
use crate::model::rules::{RuleDiff, RuleId};
use crate::model::scope::Mode;
use crate::model::severity::Severity;
use crate::model::users::Actor;
use crate::types::region::RegionName;
use crate::types::time::Millis;

const HOUR: Millis = Millis::mins(60);

fn request_drain(world: &mut World, who: &str, region: &str, span: Millis) -> CommandResult {
    world.propose_rule(who, RuleDiff::Drain { region: region.into(), span })
}

fn restore(world: &mut World, region: &str) -> CommandResult {
    world.run_as_user("ana", Command::RestoreRegion(RestoreRegion { region: region.into() }))
}

fn drain_region(world: &mut World, region: &str, rule: u64) {
    request_drain(world, "ana", region, HOUR).unwrap();
    world.approve_rule("ben", rule).unwrap();
    world.advance(Millis::secs(20));
}

fn promotions(world: &World) -> Vec<Promotion> {
    world.machine.promotions().values().cloned().collect()
}

/// Returns the classes of the diagnoses above severity `Info`, and the number of notices other than resolves.
fn alerts(world: &World) -> (Vec<Class>, usize) {
    let alerting = diagnose(&world.machine).into_iter().filter(|d| d.severity != Severity::Info);
    (
        alerting.map(|d| d.class).collect(),
        notices(&world.machine).iter().filter(|it| !it.resolves).count(),
    )
}

#[test]
fn one_approved_drain_covers_emptying_rebooting_and_refilling_a_region() {
    let mut world = World::running(Mode::Approve);
    for round in 0..20 {
        let (rule, before) = (round + 1, promotions(&world).len());
        let requested = request_drain(&mut world, "ana", EAST, HOUR);
        assert_eq!(requested, Ok(Outcome::Rule { id: RuleId(rule), people_missing: 1 }));
        world.advance(Millis::secs(5));
        assert_eq!(world.holder(), Some(EAST.into()), "one person is not enough");
        world.approve_rule("ben", rule).unwrap();
        world.advance(Millis::secs(20));
        let away = promotions(&world).pop().unwrap();
        assert_eq!(world.holder(), Some(away.to.clone()));
        let people: Vec<&str> = away.approvals.keys().map(|who| who.0.as_str()).collect();
        assert_eq!((people, &away.requester), (vec!["ana", "ben"], &Actor::Controller));
        assert!(away.reason.as_ref().unwrap().raw().contains("disks"), "{:?}", away.reason);
        assert_eq!(alerts(&world), (vec![], 0));
        // Switch the region's hosts off for longer than the detection time.
        world.lost_regions.insert(EAST.into(), world.now);
        world.advance(Millis::mins(3));
        assert_eq!(alerts(&world), (vec![], 0), "round {round}");
        world.lost_regions.remove(EAST);
        world.workers.get_mut(EAST).unwrap().restart();
        world.advance(Millis::secs(30));
        restore(&mut world, EAST).unwrap();
        world.advance(Millis::secs(20));
        assert_eq!(world.holder(), Some(EAST.into()));
        assert!(world.machine.drains().is_empty());
        let own = promotions(&world);
        let done = |p: &Promotion| p.state == State::Ended(promotion::PromotionOutcome::Done);
        assert!(
            own.len() == before + 2 && own.iter().all(done),
            "only the drain's two switchovers ran"
        );
    }
}

#[test]
fn drained_region_is_refused_as_a_target_until_restored() {
    let mut world = World::running(Mode::Approve);
    drain_region(&mut world, WEST, 1);
    assert_eq!(world.holder(), Some(EAST.into()), "it held nothing");
    let explanation = explain(&world.machine, &warm(), &WEST.into(), Some("eve".into())).unwrap();
    let refuses: Vec<_> = explanation.decision.blocking().map(|p| p.name).collect();
    assert_eq!(refuses, [PredicateName::Drain]);
    let back = crate::model::change::Change::RegionRestored { region: WEST.into() };
    assert!(explanation.decision.changes.contains(&back), "{:?}", explanation.decision.changes);
    // If the holder is lost meanwhile, the requested failover avoids the drained region.
    world.lost_regions.insert(EAST.into(), world.now);
    world.advance(Millis::mins(2));
    let requested = promotions(&world).pop().unwrap();
    assert_eq!((requested.to, requested.state), (EU.into(), State::Waiting));
    restore(&mut world, WEST).unwrap();
    assert!(world.machine.drains().is_empty(), "nothing had left it");
}

#[test]
fn drain_is_refused_without_quorum_or_a_target() {
    let mut world = World::running(Mode::Approve);
    let response = request_drain(&mut world, "guest", EAST, HOUR);
    assert!(matches!(response, Err(Refusal::NotAllowed { .. })));
    assert_refused(request_drain(&mut world, "ana", "mars", HOUR), "no such region");
    assert_refused(request_drain(&mut world, "ana", EAST, Millis::mins(60 * 25)), "must be from");
    assert_refused(restore(&mut world, EAST), "not drained");
    drain_region(&mut world, WEST, 1);
    assert_refused(
        request_drain(&mut world, "ana", EAST, HOUR),
        "cryptorun region restore us-west-2",
    );
    assert_refused(request_drain(&mut world, "ana", WEST, HOUR), "already drained");
    restore(&mut world, WEST).unwrap();
    for region in [WEST, EU] {
        world.workers.get_mut(region).unwrap().up = false;
    }
    world.advance(Millis::secs(30));
    assert_refused(request_drain(&mut world, "ana", EAST, HOUR), "no region can take warm/global");
    for region in [WEST, EU] {
        world.workers.get_mut(region).unwrap().restart();
    }
    world.lost_regions.insert(EU.into(), world.now);
    world.advance(Millis::mins(2));
    assert_refused(request_drain(&mut world, "ana", EAST, HOUR), "eu-west-1 is already lost");
}

#[test]
fn manually_moved_scope_stays_and_an_expired_drain_alerts_again() {
    let mut world = World::running(Mode::Approve);
    drain_region(&mut world, EAST, 1);
    let first = world.holder().unwrap();
    let third: RegionName = if first.as_str() == WEST { EU.into() } else { WEST.into() };
    let id = world.switchover(third.as_str());
    world.approve("ben", id).unwrap();
    world.advance(Millis::secs(20));
    assert_eq!(world.holder(), Some(third.clone()));
    restore(&mut world, EAST).unwrap();
    world.advance(Millis::secs(60));
    assert_eq!(world.holder(), Some(third.clone()), "a user moved the scope there");
    assert!(world.machine.drains().is_empty());

    drain_region(&mut world, third.as_str(), 2);
    let second = world.holder().unwrap();
    assert_ne!(second, third);
    world.advance(HOUR);
    assert!(!world.machine.is_cordoned(&third));
    assert_eq!(world.holder(), Some(second), "scopes return only after the region is restored");
    world.lost_regions.insert(third.clone(), world.now);
    world.advance(Millis::mins(2));
    assert_ne!(alerts(&world).0, vec![], "an expired drain silences no alerts");
    world.lost_regions.clear();
    world.workers.get_mut(&third).unwrap().restart();
    world.advance(Millis::secs(30));
    restore(&mut world, third.as_str()).unwrap();
    world.advance(Millis::secs(20));
    assert_eq!(world.holder(), Some(third));
}
