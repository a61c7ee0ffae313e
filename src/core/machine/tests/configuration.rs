//! Tests of configuration changes, which need the approval of several users.

use super::world::{World, assert_refused, warm, webhook_driver};
use crate::model::command::{CommandResult, Outcome};
use crate::model::config::ClusterConfig;
use crate::model::config::edit::Edit;
use crate::model::promotion::{PromotionId, PromotionOutcome as End, State};
use crate::model::refusal::Refusal;
use crate::model::rules::{self, RuleDiff, RuleId};
use crate::model::scope::{Mode, ScopeId, Tier};
use crate::model::users::{Grant, Person, Role};
use crate::types::time::Millis;

pub(super) fn config(world: &World) -> ClusterConfig {
    world.machine.cluster().unwrap().config.clone()
}

/// Returns the edits that turn the current configuration into the result of `change`.
pub(super) fn edits(world: &World, change: impl FnOnce(&mut ClusterConfig)) -> Vec<Edit> {
    let (was, mut becomes) = (config(world), config(world));
    change(&mut becomes);
    was.edits_to(&becomes).unwrap()
}

pub(super) fn propose_edits(world: &mut World, who: &str, edits: Vec<Edit>) -> CommandResult {
    world.propose_rule(who, RuleDiff::Configuration { edits })
}

fn approver() -> Person {
    Person { grants: vec![Grant { role: Role::Approver, tier: None, region: None }] }
}

/// Returns the names of the fields whose change made a promotion void.
fn void_fields(world: &World, id: PromotionId) -> Vec<String> {
    match &world.machine.promotions()[&id].state {
        State::Ended(End::Void { differences }) => {
            differences.iter().map(|difference| difference.field.clone()).collect()
        }
        other => panic!("{id} is {other:?}"),
    }
}

#[test]
fn adding_a_user_needs_two_approvals_and_keeps_waiting_promotions() {
    let mut world = World::running(Mode::Approve);
    let waiting = world.switchover("us-west-2");
    let newcomer =
        edits(&world, |config| drop(config.people.insert("newcomer".into(), approver())));
    let response = propose_edits(&mut world, "ana", newcomer.clone());
    assert!(matches!(response, Err(Refusal::NotAllowed { .. })));
    let response = propose_edits(&mut world, "root", newcomer);
    assert_eq!(response, Ok(Outcome::Rule { id: RuleId(1), people_missing: 1 }));
    assert!(matches!(world.approve("newcomer", waiting), Err(Refusal::NotAllowed { .. })));
    let before = config(&world).version;
    world.approve_rule("ben", 1).unwrap();
    assert_eq!(config(&world).version, before + 1);
    let last = world.machine.audit().values().rev().find(|entry| entry.action == "configure");
    assert_eq!(last.unwrap().detail, "people.newcomer: – → approver (R-1)");
    // A new approver may approve a request that was opened before they were added.
    world.approve("newcomer", waiting).unwrap();
    world.advance(Millis::secs(20));
    assert_eq!(world.holder(), Some("us-west-2".into()));
}

#[test]
fn removing_an_approver_voids_their_promotion() {
    let mut world = World::running(Mode::Approve);
    let waiting = world.switchover("us-west-2");
    let gone = edits(&world, |config| drop(config.people.remove(&"ana".into())));
    propose_edits(&mut world, "root", gone).unwrap();
    world.approve_rule("ben", 1).unwrap();
    assert_eq!(void_fields(&world, waiting), ["people.ana"]);
    let refusal = world.approve("eve", waiting).unwrap_err();
    assert!(matches!(refusal, Refusal::Ended { .. }));
    let shown = refusal.to_string();
    assert!(shown.contains("may no longer approve"), "{shown}");
}

#[test]
fn policy_change_voids_a_waiting_promotion() {
    let mut world = World::running(Mode::Approve);
    let waiting = world.switchover("us-west-2");
    let strict = edits(&world, |config| {
        let policy = config.scopes.get_mut(&warm()).unwrap();
        (policy.people, policy.mode) = (3, Mode::Observe);
    });
    propose_edits(&mut world, "root", strict).unwrap();
    world.approve_rule("ben", 1).unwrap();
    let scope = &world.machine.scopes()[&warm()];
    assert_eq!((scope.mode, scope.policy.people), (Mode::Observe, 3));
    assert_eq!(void_fields(&world, waiting), ["plan"]);
    assert!(matches!(world.approve("ben", waiting), Err(Refusal::Ended { .. })));
    // Rule changes now need three users, too.
    let back = edits(&world, |config| config.scopes.get_mut(&warm()).unwrap().people = 2);
    let response = propose_edits(&mut world, "root", back);
    assert_eq!(response, Ok(Outcome::Rule { id: RuleId(2), people_missing: 2 }));
}

#[test]
fn edit_of_an_outdated_value_is_refused() {
    let mut world = World::running(Mode::Approve);
    let longer =
        |span| move |config: &mut ClusterConfig| config.limits.detection = Millis::secs(span);
    let (first, second) = (edits(&world, longer(30)), edits(&world, longer(90)));
    propose_edits(&mut world, "root", first.clone()).unwrap();
    let waiting = propose_edits(&mut world, "root", second.clone());
    assert_eq!(waiting, Err(Refusal::RuleWaits { rule: RuleId(1) }));
    world.approve_rule("ben", 1).unwrap();
    assert_refused(propose_edits(&mut world, "root", second), "`limits` has changed");
    // The inverse edits revert the change.
    let back = first.into_iter().map(Edit::inverse).collect();
    propose_edits(&mut world, "root", back).unwrap();
    world.approve_rule("ben", 2).unwrap();
    assert_eq!(config(&world).limits.detection, Millis::secs(60));
}

#[test]
fn edits_cannot_lock_users_out_or_break_residency() {
    let mut world = World::running(Mode::Approve);
    let mut refused = |change: fn(&mut ClusterConfig)| {
        let edits = edits(&world, change);
        propose_edits(&mut world, "root", edits).unwrap_err().to_string()
    };
    let no_admin = refused(|config| drop(config.people.remove(&"root".into())));
    assert!(no_admin.contains("the last admin"), "{no_admin}");
    let one_left = refused(|config| {
        for who in ["ana", "ben", "eve"] {
            config.people.remove(&who.into());
        }
    });
    assert!(one_left.contains("needs 2 approvers, but only 1"), "{one_left}");
    assert!(refused(|_| {}).contains("nothing would change"));
    let eu = ScopeId::new(Tier::Warm, "eu");
    let (was, mut moved) = (config(&world), config(&world));
    moved.scopes.get_mut(&eu).unwrap().members.push("us-east-1".into());
    let edits = was.edits_to(&moved).unwrap();
    assert_refused(propose_edits(&mut world, "root", edits), "eu-west-1");
    moved.scopes.get_mut(&eu).unwrap().residency = None;
    assert!(was.edits_to(&moved).is_err());
}

#[test]
fn removing_the_requester_voids_their_rule_change() {
    let mut world = World::running(Mode::Approve);
    let second = edits(&world, |config| drop(config.people.insert("max".into(), approver())));
    propose_edits(&mut world, "root", second).unwrap();
    world.approve_rule("ben", 1).unwrap();
    let change = RuleDiff::Drain { region: "us-west-2".into(), span: Millis::mins(5) };
    world.propose_rule("max", change).unwrap();
    let gone = edits(&world, |config| drop(config.people.remove(&"max".into())));
    propose_edits(&mut world, "root", gone).unwrap();
    world.approve_rule("ana", 3).unwrap();
    assert_refused(world.approve_rule("ben", 2), "max, who may no longer");
    let state = &world.machine.rules()[&RuleId(2)].state;
    assert!(matches!(state, rules::RuleState::Ended(rules::RuleOutcome::Void { .. })), "{state:?}");
}

#[test]
fn audit_log_masks_secrets_in_addresses() {
    let mut world = World::running(Mode::Approve);
    let driver = webhook_driver("https://hooks.example/s3cret");
    let edits = edits(&world, |config| drop(config.traffic.insert("balancer".into(), driver)));
    propose_edits(&mut world, "root", edits).unwrap();
    world.approve_rule("ben", 1).unwrap();
    let details: Vec<&str> = world.machine.audit().values().map(|entry| &*entry.detail).collect();
    let shown = "traffic.balancer: – → webhook https://hooks.example/***R-1";
    assert_eq!(details.iter().filter(|detail| detail.contains(shown)).count(), 3, "{details:#?}");
    assert!(!details.iter().any(|detail| detail.contains("s3cret")), "{details:#?}");
}

#[test]
fn a_scope_is_added_while_the_cluster_runs() {
    let mut world = World::running(Mode::Approve);
    let cold = ScopeId::new(Tier::Cold, "global");
    let new = |config: &mut ClusterConfig| {
        let policy = config.scopes.values().next().unwrap().clone();
        config.scopes.insert(ScopeId::new(Tier::Cold, "global"), policy);
    };
    let edits = edits(&world, new);
    let mut with_unknown_member = edits.clone();
    if let Edit::NewScope { policy, .. } = &mut with_unknown_member[0] {
        policy.members.push("mars-1".into());
    }
    assert_refused(
        propose_edits(&mut world, "root", with_unknown_member),
        "mars-1, which is not a configured region",
    );
    propose_edits(&mut world, "root", edits).unwrap();
    assert!(!world.machine.scopes().contains_key(&cold), "one person is not enough");
    world.approve_rule("ben", 1).unwrap();
    let scope = &world.machine.scopes()[&cold];
    assert_eq!(scope.policy, config(&world).scopes[&cold]);
}
