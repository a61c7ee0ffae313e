//! Tests of recurring drills.

use super::world::{EAST, WEST, World, assert_refused, warm};
use crate::machine::notify::due::notices;
use crate::model::command::{CancelRules, Command, RequestPromotion};
use crate::model::drill::{DrillPlan, DrillReport, DrillResult};
use crate::model::promotion::{Kind, Reason};
use crate::model::rules::{RuleDiff, RuleId};
use crate::model::scope::Mode;
use crate::model::users::Actor;
use crate::types::time::Millis;

const EVERY: Millis = Millis::mins(5);

/// Returns a drill whose first run is due in ten seconds.
pub(super) fn plan(world: &World) -> DrillPlan {
    let (home, to, at) = (EAST.into(), WEST.into(), world.wall() + Millis::secs(10));
    DrillPlan { scope: warm(), home, to, at, every: EVERY, window: Millis::mins(3) }
}

fn world_with_drill(mode: Mode) -> World {
    let mut world = World::running(mode);
    world.propose_rule("ana", RuleDiff::Drill(plan(&world))).unwrap();
    world.approve_rule("ben", 1).unwrap();
    world
}

fn last_report(world: &World) -> &DrillReport {
    world.machine.drills()[&warm()].last.as_ref().unwrap()
}

/// Runs until the drill's target holds the scope, and stops the target's worker before the return.
pub(super) fn fail_target_while_it_holds(world: &mut World) {
    world.advance(Millis::secs(9));
    // A copy that receives nothing keeps the drill waiting for fresh data.
    world.stuck_watermark = Some(world.wall());
    world.advance(Millis::secs(10));
    assert_eq!(world.holder(), Some(WEST.into()));
    world.workers.get_mut(WEST).unwrap().up = false;
    world.stuck_watermark = None;
}

#[test]
fn drill_recurs_with_one_approval_and_notifies_no_one() {
    for mode in [Mode::Observe, Mode::Approve, Mode::Auto] {
        let mut world = world_with_drill(mode);
        for run in 1..=3 {
            world.advance(EVERY);
            let report = last_report(&world);
            assert_eq!((report.verdict().as_str(), world.holder()), ("passed", Some(EAST.into())));
            assert!(
                report.moves.iter().all(|it| it.write_pause_ms.is_some() && it.fresh_ms.is_some())
            );
            assert_eq!(world.machine.promotions().len(), 2 * run);
            let notified = notices(&world.machine);
            assert!(notified.iter().all(|it| !it.urgent), "{notified:?}");
        }
        let audited = world.machine.audit().values().rfind(|it| it.action == "drill").unwrap();
        assert!(audited.detail.contains("P-6 to us-east-1: write pause"), "{}", audited.detail);
        assert!(audited.detail.ends_with("(target 60000 ms)"), "{}", audited.detail);
        world
            .run_as_user("ana", Command::CancelRules(CancelRules { rule: RuleId(1), reason: None }))
            .unwrap();
        world.advance(EVERY);
        assert_eq!((world.machine.promotions().len(), world.machine.drills().len()), (6, 0));
    }
}

#[test]
fn drill_is_skipped_while_a_third_region_is_down() {
    let mut world = world_with_drill(Mode::Approve);
    world.workers.get_mut("eu-west-1").unwrap().up = false;
    world.advance(Millis::secs(5));
    world.machine.planned.drills.get_mut(&warm()).unwrap().due = world.wall() + Millis::mins(1);
    world.advance(Millis::mins(3));
    let report = last_report(&world);
    assert!(
        report.verdict().starts_with("skipped: ") && report.verdict().contains("eu-west-1"),
        "{report}"
    );
    assert!(world.machine.promotions().is_empty());
    world.workers.get_mut("eu-west-1").unwrap().restart();
    world.advance(EVERY);
    assert_eq!(last_report(&world).result, DrillResult::Passed);
}

#[test]
fn failed_target_returns_the_scope_and_opens_an_incident_until_a_drill_passes() {
    for mode in [Mode::Observe, Mode::Approve, Mode::Auto] {
        let mut world = world_with_drill(mode);
        fail_target_while_it_holds(&mut world);
        world.advance(Millis::mins(3));
        assert_eq!(
            (world.holder(), world.last_promotion().kind),
            (Some(EAST.into()), Kind::Failover),
            "{mode}"
        );
        assert_eq!(
            last_report(&world).verdict(),
            "failed: us-west-2 failed while it held the scope"
        );
        assert!(world.incident_causes().contains(&"drill_failed".to_owned()));
        assert!(
            notices(&world.machine)
                .iter()
                .any(|it| it.summary.contains("the drill of warm/global failed"))
        );
        world.workers.get_mut(WEST).unwrap().restart();
        world.advance(EVERY);
        assert_eq!(
            (last_report(&world).result, world.incident_causes()),
            (DrillResult::Passed, Vec::new())
        );
    }
}

#[test]
fn drill_fails_if_readers_get_no_fresh_data() {
    let mut world = world_with_drill(Mode::Approve);
    world.advance(Millis::secs(9));
    world.stuck_watermark = Some(world.wall());
    world.advance(Millis::secs(65));
    world.stuck_watermark = None;
    world.advance(Millis::secs(30));
    assert_eq!(
        last_report(&world).verdict(),
        "failed: readers had no fresh data in time after P-1"
    );
    assert_eq!(world.holder(), Some(EAST.into()));
}

#[test]
fn approval_covers_only_the_planned_moves_at_the_planned_time() {
    let mut world = world_with_drill(Mode::Approve);
    for (kind, to) in
        [(Kind::Switchover, WEST), (Kind::Switchover, "eu-west-1"), (Kind::Emergency, WEST)]
    {
        let reason = Some(Reason::Drill { rule: RuleId(1), due: plan(&world).at });
        let request =
            RequestPromotion { kind, scope: warm(), from: None, to: to.into(), reason, plan: None };
        assert_refused(
            world.propose(Actor::Controller, Command::RequestPromotion(request)).answer,
            "does not cover",
        );
    }
    assert_refused(
        world.propose_rule("ana", RuleDiff::Drill(plan(&world))),
        "replication cancel R-1",
    );
    let mut world = World::running(Mode::Approve);
    let valid = plan(&world);
    for (plan, why) in [
        (DrillPlan { to: EAST.into(), ..valid.clone() }, "already in"),
        (DrillPlan { home: "eu-west-1".into(), ..valid.clone() }, "is not in"),
        (DrillPlan { every: Millis::ZERO, ..valid.clone() }, "window"),
        (DrillPlan { every: Millis(u64::MAX), ..valid.clone() }, "longer than"),
        (DrillPlan { at: world.wall(), ..valid.clone() }, "not in the future"),
    ] {
        assert_refused(world.propose_rule("ana", RuleDiff::Drill(plan)), why);
    }
}
