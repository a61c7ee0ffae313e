//! Tests a few switchover boundaries and the reporting of unreached ones. `.ci/full scripted` runs all boundaries.

use super::*;
use crate::{Options, Theme, run as run_seed};

/// Runs the boundaries whose names contain one of `names`, and asserts that each is reached without a violation.
fn assert_boundaries_pass(seed: u64, names: &[&str]) {
    let mut table = BoundarySummary::default();
    let few: Vec<Boundary> = all()
        .into_iter()
        .filter(|boundary| names.iter().any(|name| boundary.to_string().contains(name)))
        .collect();
    for boundary in &few {
        let theme = Some(Theme::Boundary(*boundary));
        let outcome = run_seed(seed, Options { theme, ..Options::default() });
        assert!(outcome.violations.is_empty(), "{boundary} {seed}: {:?}", outcome.violations);
        table.add(&outcome.boundary.expect("a boundary run has a result"));
    }
    assert!(!few.is_empty());
    assert_eq!(table.missing(&few).count(), 0, "\n{table}");
}

#[test]
fn switchover_survives_leader_crash_at_reserve_and_grant() {
    assert_boundaries_pass(
        1,
        &["switchover/reserve.end", "switchover/handover/applied", "switchover/grant.end/twice"],
    );
}

#[test]
fn every_step_of_every_plan_has_its_boundaries() {
    let all = all();
    for (kind, steps) in [(Kind::Switchover, 11), (Kind::Failover, 10), (Kind::Emergency, 10)] {
        let of_kind = |how: CrashMode, is: fn(CrashPoint) -> bool| {
            all.iter().filter(|b| b.kind == kind && b.mode == how && is(b.point)).count()
        };
        for how in [CrashMode::Appended, CrashMode::Applied] {
            assert_eq!(of_kind(how, |point| matches!(point, CrashPoint::Start(_))), steps);
            assert_eq!(of_kind(how, |point| matches!(point, CrashPoint::End(_))), steps);
        }
    }
    for boundary in &all {
        assert_eq!(boundary.to_string().parse(), Ok(*boundary));
    }
}

#[test]
fn boundary_is_missing_if_too_few_leaders_died() {
    let boundary: Boundary = "switchover/drain.start/twice".parse().expect("the boundary exists");
    let ended = PromotionEnd { outcome: "done", reason: String::new(), elapsed: Duration::ZERO };
    let mut table = BoundarySummary::default();
    table.add(&BoundaryResult { boundary, leaders_killed: 1, ended: Some(ended.clone()) });
    assert_eq!((table.missing(&[boundary]).count(), table.missed_runs), (1, 1));
    table.add(&BoundaryResult { boundary, leaders_killed: 2, ended: Some(ended) });
    assert_eq!(table.missing(&[boundary]).count(), 0);
    assert!(table.to_string().contains("| switchover | `drain.start` | never | never | done 1 |"));
}
