//! Tests that a target whose feed lacks one of the scope's symbols blocks a switchover, but not a failover.

use super::world::{World, warm};
use crate::machine::decide::{MoveRequest, decide};
use crate::model::change::Change;
use crate::model::decision::{Choice, Decision, PredicateName, Verdict};
use crate::model::promotion::Kind;
use crate::model::report::{COVERS, WorkerReport};
use crate::model::scope::Mode;
use crate::types::time::Millis;

const EAST: &str = "us-east-1";
const WEST: &str = "us-west-2";

fn lacks_ether(report: &mut WorkerReport) {
    for scope in report.scopes.values_mut() {
        scope.checks.insert(format!("{COVERS}ETH/USD"), Verdict::Inconclusive);
    }
}

fn asked(world: &World, kind: Kind) -> Decision {
    let by = Some("ana".into()).into();
    let ask = MoveRequest { kind, scope: warm(), to: WEST.into(), by, promotion: None };
    decide(&world.machine, &ask).unwrap()
}

fn checks(decision: &Decision) -> &str {
    let found = decision.predicates.iter().find(|it| it.name == PredicateName::Checks);
    &found.unwrap().value
}

#[test]
fn a_switchover_waits_until_every_symbol_goes_on_in_the_target() {
    let mut world = World::current(Mode::Approve);
    world.worker_says.insert(WEST.into(), lacks_ether);
    world.advance(Millis::secs(5));
    let refused = asked(&world, Kind::Switchover);
    assert_eq!(refused.choice, Choice::Refuse);
    assert!(checks(&refused).ends_with("no feed of ETH/USD"), "{}", checks(&refused));
    let turned = refused.changes.iter().find(|it| matches!(it, Change::ChecksPass { .. }));
    assert_eq!(turned.unwrap().to_string(), "a feed of ETH/USD in us-west-2");

    // A symbol that the holder lacks too does not block the move.
    world.worker_says.insert(EAST.into(), lacks_ether);
    world.advance(Millis::secs(5));
    assert_ne!(asked(&world, Kind::Switchover).choice, Choice::Refuse);
}

#[test]
fn where_the_holder_is_lost_most_symbols_are_better_than_none() {
    let mut world = World::current(Mode::Approve);
    world.worker_says.insert(WEST.into(), lacks_ether);
    let now = world.now;
    world.lost.insert(EAST.into(), now);
    world.advance(Millis::secs(90));
    let decision = asked(&world, Kind::Failover);
    assert_ne!(decision.choice, Choice::Refuse, "{:?}", decision.blocking().collect::<Vec<_>>());
    assert!(checks(&decision).ends_with("no feed of ETH/USD"), "the missing symbol is still shown");
}

#[test]
fn before_the_upgrade_is_finished_a_symbol_refuses_nothing() {
    let mut world = World::running(Mode::Approve);
    world.worker_says.insert(WEST.into(), lacks_ether);
    world.advance(Millis::secs(5));
    assert_ne!(asked(&world, Kind::Switchover).choice, Choice::Refuse);
}
