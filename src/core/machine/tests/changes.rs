//! Property test of the changes that a refusal lists: all of them together allow the move, and each one is necessary.
//! The generated worlds have several faults at once.

use super::world::{World, warm};
use crate::machine::decide::{self, MoveRequest, Requester};
use crate::model::change::Change;
use crate::model::checks::{Check, CheckResult};
use crate::model::command::{Command, PauseScope, Unpause};
use crate::model::decision::{Choice, Decision};
use crate::model::promotion::Kind;
use crate::model::scope::Mode;
use crate::types::region::{Link, RegionName};
use crate::types::time::Millis;
use proptest::prelude::*;

const HOLDER: &str = "us-east-1";
const OTHERS: [&str; 2] = ["us-west-2", "eu-west-1"];

/// The faults of a generated world, and the request that is made in it.
#[derive(Clone, Debug)]
struct Scenario {
    observe_mode: bool,
    /// Whether the holder's whole region is lost (or only its worker), and for how many seconds.
    holder_lost: Option<(bool, u64)>,
    target_worker_down: bool,
    third_worker_down: bool,
    /// For how many seconds the target has been cut off from the other regions.
    target_lag_secs: Option<u64>,
    clock_skewed: bool,
    check_fails: bool,
    isolated: bool,
    paused: bool,
    kind: Kind,
    by_user: bool,
}

prop_compose! {
    fn any_scenario()(
        observe_mode in prop::bool::weighted(0.25),
        holder_lost in prop::option::of((any::<bool>(), 0u64..90)),
        (target_worker_down, third_worker_down) in (prop::bool::weighted(0.15), prop::bool::weighted(0.15)),
        target_lag_secs in prop::option::weighted(0.3, 30u64..200),
        [clock_skewed, check_fails, isolated, paused] in prop::array::uniform4(prop::bool::weighted(0.25)),
        kind in prop::sample::select(Kind::ALL.to_vec()),
        by_user in any::<bool>(),
    ) -> Scenario {
        Scenario {
            observe_mode, holder_lost, target_worker_down, third_worker_down, target_lag_secs,
            clock_skewed, check_fails, isolated, paused, kind, by_user,
        }
    }
}

fn build_world(scenario: &Scenario) -> World {
    let mut world =
        World::running(if scenario.observe_mode { Mode::Observe } else { Mode::Approve });
    world.is_random = true;
    let [target, third] = OTHERS.map(RegionName::from);
    if let Some(secs) = scenario.target_lag_secs.filter(|_| !scenario.target_worker_down) {
        let now = world.now;
        for other in [HOLDER.into(), third.clone()] {
            world.cut_links.insert((other, target.clone()), now);
        }
        world.advance(Millis::secs(secs));
    }
    // The faults of a worker that is down cannot be observed.
    if scenario.clock_skewed && !scenario.target_worker_down {
        world.clock_offsets_ms.insert(target.clone(), 1500);
    }
    if scenario.check_fails && !scenario.target_worker_down {
        world.worker_report_overrides.insert(target.clone(), |report| {
            for scope in report.scopes.values_mut() {
                scope.set_check(Check::Digest, &CheckResult::Fail(String::new()));
            }
        });
    }
    for (down, region) in
        [(scenario.target_worker_down, &target), (scenario.third_worker_down, &third)]
    {
        if down {
            world.workers.get_mut(region).unwrap().up = false;
        }
    }
    if scenario.target_worker_down || scenario.third_worker_down {
        world.advance(Millis::secs(15));
    }
    if let Some((region, secs)) = scenario.holder_lost {
        match region {
            true => drop(world.lost_regions.insert(HOLDER.into(), world.now)),
            false => world.workers.get_mut(HOLDER).unwrap().up = false,
        }
        world.advance(Millis::secs(secs));
    }
    world.advance(Millis::secs(2));
    if scenario.isolated {
        world.set_link(target.as_str(), Link::Isolated { since: world.now });
    }
    if scenario.paused {
        let span = Millis::mins(60);
        let pause = PauseScope { scope: warm(), reason: "disks".to_owned(), span };
        world.run_as_user("ana", Command::Pause(pause)).unwrap();
    }
    world
}

/// Applies one suggested change to the world or to the request.
fn apply_change(world: &mut World, request: &mut MoveRequest, change: &Change) {
    match change {
        Change::AskFor { kind } => request.kind = *kind,
        Change::PersonAsks => request.by = Requester::Person("ben".into()),
        Change::MorePeople { .. } => {} // The caller compares this count with the decision instead.
        Change::Silence { region, span } => {
            let renews = world.workers[region].up;
            if renews && !world.lost_regions.contains_key(region) {
                world.lost_regions.insert(region.clone(), world.now);
            }
            world.advance(*span);
        }
        Change::Wait { span } => world.advance(*span),
        Change::HolderBack { region } | Change::WorkerUp { region } => {
            world.lost_regions.remove(region);
            let worker = world.workers.get_mut(region).unwrap();
            if !worker.up {
                worker.restart();
            }
            for _ in 0..4 {
                world.run_round();
            }
        }
        Change::CatchUp { region, .. } => {
            world.cut_links.retain(|(a, b), _| a != region && b != region);
            world.catch_up(region);
        }
        Change::ChecksPass { region, .. } => {
            world.worker_report_overrides.remove(region);
            world.run_round();
        }
        Change::Level { region } => world.set_link(region.as_str(), Link::Connected),
        Change::ClockRight { region } => {
            world.clock_offsets_ms.remove(region);
            world.run_round();
        }
        Change::PauseEnds { .. } => {
            world.run_as_user("ana", Command::Unpause(Unpause { scope: warm() })).unwrap();
        }
        Change::HigherIncarnation
        | Change::RestoreAgreed { .. }
        | Change::RegionRestored { .. } => {
            unreachable!("nothing was restored here, or drained")
        }
    }
}

/// Returns whether the move is allowed after these changes, with exactly the number of approvals that they name.
fn is_allowed_after(world: &World, request: &MoveRequest, changes: &[&Change]) -> (bool, Decision) {
    let (mut world, mut request) = (world.clone(), request.clone());
    for change in changes {
        apply_change(&mut world, &mut request, change);
    }
    let people = changes.iter().find_map(|change| match change {
        Change::MorePeople { missing } => Some(*missing),
        _ => None,
    });
    let decision = decide::decide(&world.machine, &request).unwrap();
    let is_allowed = match decision.choice {
        Choice::Act => people.is_none(),
        Choice::Ask => people == Some(decision.people.1),
        Choice::Refuse => false,
    };
    (is_allowed, decision)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn suggested_changes_are_sufficient_and_minimal(scenario in any_scenario()) {
        // The lag of a worker that is down cannot be observed.
        prop_assume!(!(scenario.target_worker_down && scenario.kind == Kind::Emergency));
        let world = build_world(&scenario);
        let by = scenario.by_user.then(|| "ana".into()).into();
        let request = MoveRequest::new(scenario.kind, &warm(), &OTHERS[0].into(), by);
        let decision = decide::decide(&world.machine, &request).unwrap();
        prop_assert_eq!(decision.choice == Choice::Act, decision.changes.is_empty(), "{:?}", decision);
        let all: Vec<&Change> = decision.changes.iter().collect();
        let (is_allowed, then) = is_allowed_after(&world, &request, &all);
        prop_assert!(is_allowed, "{:?}\nof {:#?}\nthen {:#?}", all, decision, then);
        for left_out in 0..all.len() {
            let mut rest = all.clone();
            let change = rest.remove(left_out);
            let (is_allowed, _) = is_allowed_after(&world, &request, &rest);
            prop_assert!(!is_allowed, "allowed without {change:?} of {all:?}");
        }
    }
}
