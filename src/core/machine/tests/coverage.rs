//! Tests that a target whose feed lacks one of the scope's symbols blocks a switchover, but not a failover.

use super::world::{EAST, WEST, World};
use crate::model::change::Change;
use crate::model::decision::{Choice, Decision, PredicateName};
use crate::model::promotion::Kind;
use crate::model::report::WorkerReport;
use crate::model::scope::Mode;
use crate::types::time::Millis;

fn lacks_eth_feed(report: &mut WorkerReport) {
    for scope in report.scopes.values_mut() {
        scope.uncovered_symbols.push("ETH/USD".to_owned());
    }
}

fn checks_value(decision: &Decision) -> String {
    let found = decision.predicates.iter().find(|it| it.name == PredicateName::Checks);
    found.unwrap().value.raw()
}

#[test]
fn switchover_is_refused_if_the_target_lacks_a_symbol() {
    let mut world = World::running(Mode::Approve);
    world.worker_report_overrides.insert(WEST.into(), lacks_eth_feed);
    world.advance(Millis::secs(5));
    let refused = world.decide(Kind::Switchover, WEST, Some("ana"));
    assert_eq!(refused.choice, Choice::Refuse);
    assert!(checks_value(&refused).ends_with("no feed of ETH/USD"), "{}", checks_value(&refused));
    let suggested = refused.changes.iter().find(|it| matches!(it, Change::ChecksPass { .. }));
    assert_eq!(suggested.unwrap().to_string(), "us-west-2 must receive a feed of ETH/USD");

    // A symbol that the holder lacks too does not block the move.
    world.worker_report_overrides.insert(EAST.into(), lacks_eth_feed);
    world.advance(Millis::secs(5));
    assert_ne!(world.decide(Kind::Switchover, WEST, Some("ana")).choice, Choice::Refuse);
}

#[test]
fn failover_is_allowed_if_the_target_lacks_a_symbol() {
    let mut world = World::running(Mode::Approve);
    world.worker_report_overrides.insert(WEST.into(), lacks_eth_feed);
    world.lost_regions.insert(EAST.into(), world.now);
    world.advance(Millis::secs(90));
    let decision = world.decide(Kind::Failover, WEST, Some("ana"));
    assert_ne!(decision.choice, Choice::Refuse, "{:?}", decision.blocking().collect::<Vec<_>>());
    let checks = checks_value(&decision);
    assert!(checks.ends_with("no feed of ETH/USD"), "the missing symbol is still shown");
}
