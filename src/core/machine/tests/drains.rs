//! Tests of region drains: one approval round covers the moves out and back, and maintenance causes no page.

use super::world::{World, warm};
use crate::controller::explain::explain;
use crate::machine::diagnose::{Class, diagnose};
use crate::machine::notify::due::notices;
use crate::model::change::Change as ApplyContext;
use crate::model::command::{Answer, Command, Outcome, RestoreRegion};
use crate::model::decision::PredicateName;
use crate::model::promotion::{self, Promotion, State};
use crate::model::refusal::Refusal;
use crate::model::rules::{Change, RuleId};
use crate::model::scope::Mode;
use crate::model::severity::Severity;
use crate::model::users::Actor;
use crate::types::region::RegionName;
use crate::types::time::Millis;

const EAST: &str = "us-east-1";
const WEST: &str = "us-west-2";
const EU: &str = "eu-west-1";
const HOUR: Millis = Millis::mins(60);

fn ask(world: &mut World, who: &str, region: &str, span: Millis) -> Answer {
    world.ask_for(who, Change::Drain { region: region.into(), span })
}

fn restore(world: &mut World, region: &str) -> Answer {
    world.by("ana", Command::RestoreRegion(RestoreRegion { region: region.into() }))
}

fn drained(world: &mut World, region: &str, rule: u64) {
    ask(world, "ana", region, HOUR).unwrap();
    world.agree("ben", rule).unwrap();
    world.advance(Millis::secs(20));
}

fn promotions(world: &World) -> Vec<Promotion> {
    world.machine.promotions().values().cloned().collect()
}

fn why_not<T: std::fmt::Debug>(refused: Result<T, Refusal>) -> String {
    refused.unwrap_err().to_string()
}

/// Returns the classes of the diagnoses above severity `Info`, and the number of notices other than resolves.
fn noise(world: &World) -> (Vec<Class>, usize) {
    let loud = diagnose(&world.machine).into_iter().filter(|d| d.severity != Severity::Info);
    (
        loud.map(|d| d.class).collect(),
        notices(&world.machine).iter().filter(|it| !it.resolves).count(),
    )
}

#[test]
fn two_people_agree_once_and_a_region_is_empty_rebooted_and_full_again() {
    let mut world = World::current(Mode::Approve);
    for round in 0..20 {
        let (rule, before) = (round + 1, promotions(&world).len());
        let asked = ask(&mut world, "ana", EAST, HOUR);
        assert_eq!(asked, Ok(Outcome::Rule { id: RuleId(rule), people_missing: 1 }));
        world.advance(Millis::secs(5));
        assert_eq!(world.holder(), Some(EAST.into()), "one person is not enough");
        world.agree("ben", rule).unwrap();
        world.advance(Millis::secs(20));
        let away = promotions(&world).pop().unwrap();
        assert_eq!(world.holder(), Some(away.to.clone()));
        let people: Vec<&str> = away.approvals.keys().map(|who| who.0.as_str()).collect();
        assert_eq!((people, &away.requester), (vec!["ana", "ben"], &Actor::Controller));
        assert!(away.reason.as_deref().unwrap_or_default().contains("disks"), "{:?}", away.reason);
        assert_eq!(noise(&world), (vec![], 0));
        // Switch the region's hosts off for longer than the detection time.
        world.lost.insert(EAST.into(), world.now);
        world.advance(Millis::mins(3));
        assert_eq!(noise(&world), (vec![], 0), "round {round}");
        world.lost.remove(EAST);
        world.workers.get_mut(EAST).unwrap().restart();
        world.advance(Millis::secs(30));
        restore(&mut world, EAST).unwrap();
        world.advance(Millis::secs(20));
        assert_eq!(world.holder(), Some(EAST.into()));
        assert!(world.machine.drains().is_empty());
        let own = promotions(&world);
        let done = |p: &Promotion| p.state == State::Ended(promotion::Outcome::Done);
        assert!(
            own.len() == before + 2 && own.iter().all(done),
            "only the drain's two switchovers ran"
        );
    }
}

#[test]
fn a_drained_region_takes_nothing_and_says_how_it_would() {
    let mut world = World::current(Mode::Approve);
    drained(&mut world, WEST, 1);
    assert_eq!(world.holder(), Some(EAST.into()), "it held nothing");
    let said = explain(&world.machine, &warm(), &WEST.into(), Some("eve".into())).unwrap();
    let refuses: Vec<_> = said.decision.blocking().map(|p| p.name).collect();
    assert_eq!(refuses, [PredicateName::Drain]);
    let back = ApplyContext::RegionRestored { region: WEST.into() };
    assert!(said.decision.changes.contains(&back), "{:?}", said.decision.changes);
    // If the holder is lost meanwhile, the requested failover avoids the drained region.
    world.lost.insert(EAST.into(), world.now);
    world.advance(Millis::mins(2));
    let asked = promotions(&world).pop().unwrap();
    assert_eq!((asked.to, asked.state), (EU.into(), State::Waiting));
    restore(&mut world, WEST).unwrap();
    assert!(world.machine.drains().is_empty(), "nothing had left it");
}

#[test]
fn what_would_leave_no_quorum_or_nowhere_to_go_is_refused() {
    let mut world = World::current(Mode::Approve);
    assert!(matches!(ask(&mut world, "guest", EAST, HOUR), Err(Refusal::NotAllowed { .. })));
    assert!(why_not(ask(&mut world, "ana", "mars", HOUR)).contains("not configured"));
    assert!(why_not(ask(&mut world, "ana", EAST, Millis::mins(60 * 25))).contains("between"));
    assert!(why_not(restore(&mut world, EAST)).contains("not drained"));
    drained(&mut world, WEST, 1);
    let second = why_not(ask(&mut world, "ana", EAST, HOUR));
    assert!(second.contains("cryptorun region restore us-west-2"), "{second}");
    assert!(why_not(ask(&mut world, "ana", WEST, HOUR)).contains("drained until"));
    restore(&mut world, WEST).unwrap();
    for region in [WEST, EU] {
        world.workers.get_mut(region).unwrap().up = false;
    }
    world.advance(Millis::secs(30));
    let stuck = why_not(ask(&mut world, "ana", EAST, HOUR));
    assert!(stuck.contains("warm/global has nowhere to go"), "{stuck}");
    for region in [WEST, EU] {
        world.workers.get_mut(region).unwrap().restart();
    }
    world.lost.insert(EU.into(), world.now);
    world.advance(Millis::mins(2));
    assert!(why_not(ask(&mut world, "ana", EAST, HOUR)).contains("eu-west-1 is lost"));
}

#[test]
fn what_a_person_moved_on_stays_there_and_after_its_time_a_region_is_an_ordinary_one() {
    let mut world = World::current(Mode::Approve);
    drained(&mut world, EAST, 1);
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

    drained(&mut world, third.as_str(), 2);
    let second = world.holder().unwrap();
    assert_ne!(second, third);
    world.advance(HOUR);
    assert!(!world.machine.is_cordoned(&third));
    assert_eq!(world.holder(), Some(second), "scopes return only after the region is restored");
    world.lost.insert(third.clone(), world.now);
    world.advance(Millis::mins(2));
    assert_ne!(noise(&world).0, vec![], "an expired drain silences no alerts");
    world.lost.clear();
    world.workers.get_mut(&third).unwrap().restart();
    world.advance(Millis::secs(30));
    restore(&mut world, third.as_str()).unwrap();
    world.advance(Millis::secs(20));
    assert_eq!(world.holder(), Some(third));
}
