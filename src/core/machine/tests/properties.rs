//! Property tests of the state machine's invariants, over random sequences of faults and requests.
//!
//! After each entry, `World::propose` checks that `apply` is deterministic, that it names exactly the changed records,
//! that tokens only grow and that the audit chain verifies. This file checks the properties that depend on the passage
//! of time.

use super::world::{World, approve_command, promotion_request, warm};
use crate::controller::{explain, steps};
use crate::machine::diagnose::{Class, diagnose};
use crate::model::command::{Command, Deny};
use crate::model::plan::Step;
use crate::model::promotion::{Kind, PromotionId, PromotionOutcome, State};
use crate::model::scope::Mode;
use crate::model::users::Actor;
use crate::types::region::{RegionName, SHIPPED_ALIASES};
use crate::types::time::Millis;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Event {
    Advance(u64),
    Lose(usize),
    Recover(usize),
    Cut(usize, usize),
    Heal,
    Kill(usize),
    StopHolder,
    Start(usize),
    Request(usize, usize, usize),
    Approve(u64, usize),
    Deny(u64, usize),
}

fn event() -> impl Strategy<Value = Event> {
    let r = 0usize..3;
    prop_oneof![
        6 => (1u64..90).prop_map(Event::Advance),
        1 => r.clone().prop_map(Event::Lose),
        1 => r.clone().prop_map(Event::Recover),
        1 => (r.clone(), r.clone()).prop_map(|(a, b)| Event::Cut(a, b)),
        1 => Just(Event::Heal),
        1 => r.clone().prop_map(Event::Kill),
        1 => Just(Event::StopHolder),
        2 => r.clone().prop_map(Event::Start),
        2 => (r.clone(), r.clone(), 0usize..3).prop_map(|(k, to, who)| Event::Request(k, to, who)),
        3 => (1u64..8, r.clone()).prop_map(|(id, who)| Event::Approve(id, who)),
        1 => (1u64..8, r).prop_map(|(id, who)| Event::Deny(id, who)),
    ]
}

const USERS: [&str; 3] = ["ana", "ben", "eve"];

fn region(i: usize) -> RegionName {
    SHIPPED_ALIASES[i].0.into()
}

fn apply_event(world: &mut World, event: &Event) {
    match event {
        Event::Advance(secs) => world.advance(Millis::secs(*secs)),
        Event::Lose(i) => {
            // Lose at most one region: without a quorum no entries commit, which this world does not model.
            if world.lost_regions.is_empty() {
                world.lost_regions.insert(region(*i), world.now);
            }
        }
        Event::Recover(i) => drop(world.lost_regions.remove(&region(*i))),
        Event::Cut(a, b) if a != b => {
            world.cut_links.clear();
            world.cut_links.insert((region(*a), region(*b)), world.now);
        }
        Event::Cut(..) | Event::Heal => world.cut_links.clear(),
        Event::Kill(i) => world.workers.get_mut(&region(*i)).unwrap().up = false,
        Event::StopHolder => {
            let Some(holder) = world.holder() else { return };
            world.workers.get_mut(&holder).unwrap().up = false;
            let session = world.release_lease(Millis::secs(60));
            world.end_session(session);
        }
        Event::Start(i) => world.workers.get_mut(&region(*i)).unwrap().restart(),
        Event::Request(kind, to, who) => {
            let request = promotion_request(
                Kind::ALL[*kind],
                region(*to).as_str(),
                Some("asked by the test"),
            );
            let _ = world.run_as_user(USERS[*who], request);
        }
        Event::Approve(id, who) => drop(world.approve(USERS[*who], PromotionId(*id))),
        Event::Deny(id, who) => {
            let deny = Deny { promotion: PromotionId(*id), reason: "no".to_owned() };
            let _ = world.run_as_user(USERS[*who], Command::Deny(deny));
        }
    }
}

/// Applies the events to a running world, and then ends all faults.
fn healed_world_after(events: &[Event]) -> World {
    let mut world = World::running(Mode::Approve);
    world.is_random = true;
    events.iter().for_each(|event| apply_event(&mut world, event));
    world.lost_regions.clear();
    world.cut_links.clear();
    world.workers.values_mut().filter(|worker| !worker.up).for_each(|worker| worker.restart());
    world
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// A scope never changes region without two approvals, and every promotion that started ends.
    #[test]
    fn region_changes_need_approvals_and_promotions_end(
        events in prop::collection::vec(event(), 1..25),
    ) {
        let mut world = healed_world_after(&events);
        world.advance(Millis::mins(8));
        for epoch in &world.scope().history {
            match epoch.promotion.map(|id| &world.machine.promotions()[&id]) {
                Some(promotion) => prop_assert!(promotion.approvals.len() >= 2),
                None => {
                    let before = world.scope().history.iter().rev().find(|r| r.token < epoch.token);
                    prop_assert!(before.is_none_or(|before| before.region == epoch.region));
                }
            }
        }
        for promotion in world.machine.promotions().values() {
            prop_assert!(promotion.state != State::Running, "{promotion:?}");
        }
    }

    /// After all faults are healed, the scope gets a holder again, or a user can request a promotion.
    #[test]
    fn healed_cluster_has_a_holder_or_an_allowed_promotion(
        events in prop::collection::vec(event(), 1..25),
    ) {
        let mut world = healed_world_after(&events);
        world.advance(Millis::mins(3));
        let open = || SHIPPED_ALIASES.iter().any(|(name, _)| {
            explain::explain(&world.machine, &warm(), &RegionName::from(*name), None)
                .is_ok_and(|explained| explained.command.is_some())
        });
        prop_assert!(world.holder().is_some() || open());
    }

    /// If nothing intervenes, steps that are proposed together have the same effect as steps proposed one by one.
    #[test]
    fn a_chain_proposed_at_once_is_the_chain_proposed_step_by_step(
        events in prop::collection::vec(event(), 1..25),
    ) {
        let mut world = World::running(Mode::Approve);
        world.is_random = true;
        for event in &events {
            apply_event(&mut world, event);
            let (mut at_once, mut by_steps) = (world.machine.clone(), world.machine.clone());
            let first = steps::due_commands(&world.machine);
            let chain = steps::plan_ahead(&world.machine, world.index(), &[], steps::due_commands);
            prop_assert!(chain.starts_with(&first));
            for (n, command) in chain.into_iter().enumerate() {
                let answer = steps::apply_as_controller(&mut at_once, world.index(), &command);
                prop_assert!(answer.is_ok() || n < first.len());
            }
            let mut done = Vec::new();
            loop {
                let next = steps::due_commands(&by_steps).into_iter().find(|c| !done.contains(c));
                let Some(command) = next else { break };
                let _ = steps::apply_as_controller(&mut by_steps, world.index(), &command);
                done.push(command);
            }
            prop_assert_eq!(at_once.scopes(), by_steps.scopes());
            prop_assert_eq!(at_once.promotions(), by_steps.promotions());
        }
    }

    #[test]
    fn one_cut_link_moves_no_lease(a in 0usize..3, step in 1usize..3, secs in 1u64..900) {
        let mut world = World::running(Mode::Auto);
        world.is_random = true;
        let before = world.scope().history.clone();
        world.cut_links.insert((region(a), region((a + step) % 3)), world.now);
        world.advance(Millis::secs(secs));
        prop_assert_eq!(&before, &world.scope().history);
        prop_assert!(world.holder().is_some());
        prop_assert!(world.machine.promotions().is_empty());
    }

    /// From 60 s after the holder's region is lost, some kind of promotion is allowed at every instant.
    #[test]
    fn lost_region_always_allows_some_promotion(
        i in 0usize..3, healthy in 0u64..60, after in 62u64..1500,
    ) {
        let mut world = World::running(Mode::Approve);
        world.is_random = true;
        world.advance(Millis::secs(healthy));
        let now = world.now;
        let lost = world.scope().assigned.clone();
        world.lost_regions.insert(lost.clone(), now);
        world.advance(Millis::secs(after));
        let to = SHIPPED_ALIASES.iter().map(|(n, _)| RegionName::from(*n)).filter(|n| *n != lost)
            .nth(i % 2).unwrap();
        let explained = explain::explain(&world.machine, &warm(), &to, Some("ana".into())).unwrap();
        prop_assert!(explained.command.is_some(), "{explained:?}");
    }
}

/// The five commands that follow the last approval need no response from a worker, so they are proposed together.
#[test]
fn steps_that_need_no_worker_are_proposed_together() {
    let mut world = World::running(Mode::Approve);
    let (from, now) = (world.scope().assigned.clone(), world.now);
    world.lost_regions.insert(from, now);
    world.advance(Millis::secs(100));
    let requested =
        world.machine.promotions().keys().next().copied().expect("the controller asked");
    for person in ["ben", "eve"] {
        world.propose_as(person, approve_command(requested, None)).unwrap();
    }
    let chain = steps::plan_ahead(&world.machine, world.index(), &[], steps::due_commands);
    let words: Vec<String> = chain
        .iter()
        .map(|command| match command {
            Command::StepStarted(c) => format!("{} starts", c.step),
            Command::StepDone(c) => format!("{} is done", c.step),
            Command::Reserve(_) => "reserve".to_owned(),
            other => format!("{other:?}"),
        })
        .collect();
    assert_eq!(
        words,
        ["preflight starts", "preflight is done", "reserve starts", "reserve", "seal starts"]
    );
}

/// If the leader is at one end of a cut link, the region at the other end cannot report, so the third region's report
/// decides the diagnosis.
#[test]
fn cut_from_the_leader_is_diagnosed_through_the_third_region() {
    let mut world = World::running(Mode::Approve);
    let (a, b) = (region(0), region(2));
    world.cut_links.insert((a.clone(), b.clone()), world.now);
    world.unreporting_regions.insert(b.clone());
    world.advance(Millis::secs(30));
    let found = diagnose(&world.machine);
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(found[0].class, Class::LinkCut { a, b, relayed_via: Some(region(1)) });
}

/// The region's node and worker are unreachable, but the worker still renews through another region's node.
#[test]
fn a_region_whose_worker_renews_is_not_lost() {
    let mut world = World::running(Mode::Approve);
    let (hidden, now) = (region(0), world.now);
    for other in [region(1), region(2)] {
        world.cut_links.insert((hidden.clone(), other), now);
    }
    world.unreporting_regions.insert(hidden.clone());
    let is_lost = |world: &World| {
        let lost = Class::RegionLost { region: hidden.clone() };
        diagnose(&world.machine).into_iter().any(|found| found.class == lost)
    };
    world.advance(Millis::secs(100));
    assert!(!is_lost(&world));
    world.workers.get_mut(&hidden).expect("the worker exists").up = false;
    world.advance(Millis::secs(100));
    assert!(is_lost(&world));
}

/// An unreachable holder that has stopped for a switchover may resume writing while its lease is live. Only its own
/// sealed sink shows where its writes ended, so the lease's expiry alone must not complete a switchover.
#[test]
fn switchover_rolls_back_if_the_holder_is_lost_before_sealing() {
    let mut world = World::running(Mode::Approve);
    let (from, others) = (world.scope().assigned.clone(), [region(1), region(2)]);
    let id = PromotionId(1);
    let request = promotion_request(Kind::Switchover, others[0].as_str(), Some("test"));
    world.propose_as("ana", request).unwrap();
    world.propose_as("eve", approve_command(id, None)).unwrap();
    let before = world.scope().history.clone();
    while world.machine.promotions()[&id].token.is_none() {
        world.run_worker(&from);
        others.iter().for_each(|name| world.run_worker(name));
        for command in steps::due_commands(&world.machine) {
            let _ = world.propose(Actor::Controller, command);
        }
    }
    assert_eq!(world.machine.promotions()[&id].current_step().map(|s| s.step), Some(Step::Seal));
    world.lost_regions.insert(from, world.now);
    world.advance(Millis::secs(40));
    let ended = &world.machine.promotions()[&id].state;
    assert!(matches!(ended, State::Ended(PromotionOutcome::RolledBack { .. })), "{ended:?}");
    assert_eq!(world.scope().history, before, "no other session was granted the scope");
}
