//! Tests of cluster administration: rule changes, node addresses, leader preference, restores and access denials.

use super::world::{EAST, WEST, World, approve_command, promotion_request, warm};
use crate::machine::{Machine, backup};
use crate::model::audit::AuditEntry;
use crate::model::command::{
    ApproveRules, CancelRules, Command, CommandResult, DenyRules, Outcome, PreferLeader,
    ProposeRules, TurnedAway,
};
use crate::model::config::ClusterId;
use crate::model::promotion::{self, Kind, PromotionId};
use crate::model::record::{Record, RecordKey};
use crate::model::refusal::Refusal;
use crate::model::restore::{Act, Begin, Finish, NodeAddress, Progress, Restore};
use crate::model::rules::{self, RuleDiff, RuleId, RuleState};
use crate::model::scope::Mode;
use crate::model::users::Actor;
use crate::types::position::Hash;
use crate::types::time::{Millis, Profile, Timing};
use crate::types::token::Token;

const R1: RuleId = RuleId(1);
const RESTORED_CLUSTER_ID: ClusterId = ClusterId(2);
const RESTORED_INCARNATION: u32 = 1_800_000_000;

fn approval(rule: RuleId) -> Command {
    Command::ApproveRules(ApproveRules { rule, reason: None, certificate: None })
}

fn drain(hours: u64) -> Command {
    let change = RuleDiff::Drain { region: WEST.into(), span: Millis::mins(60 * hours) };
    Command::ProposeRules(ProposeRules { change, reason: Some("disks".to_owned()) })
}

fn prefer_leader_command(regions: &[&str]) -> Command {
    let regions = regions.iter().map(|region| (*region).into()).collect();
    Command::PreferLeader(PreferLeader { regions })
}

#[test]
fn rule_change_needs_two_users() {
    let mut world = World::running(Mode::Approve);
    let response = world.propose_as("guest", drain(1));
    assert!(matches!(response, Err(Refusal::NotAllowed { .. })));
    let response = world.propose_as("root", drain(1));
    assert_eq!(response, Ok(Outcome::Rule { id: R1, people_missing: 1 }));
    let again = world.propose_as("root", approval(R1));
    assert!(matches!(again, Err(Refusal::SamePerson { .. })), "a user counts only once");
    assert!(world.machine.drains().is_empty());
    let agreed = world.propose_as("ben", approval(R1));
    assert_eq!(agreed, Ok(Outcome::Rule { id: R1, people_missing: 0 }));
    assert_eq!(world.machine.drains().len(), 1);
    assert_eq!(world.machine.rules()[&R1].state, RuleState::Ended(rules::RuleOutcome::Applied));
    assert_eq!(world.propose_as("root", prefer_leader_command(&["eu-west-1"])), Ok(Outcome::Done));
    assert_eq!(world.machine.leader_preference(), ["eu-west-1".into()]);
    let late = world.propose_as("eve", approval(R1));
    assert!(matches!(late, Err(Refusal::RuleEnded { .. })));
}

#[test]
fn rule_change_can_be_denied_cancelled_or_expire() {
    let mut world = World::running(Mode::Approve);
    let drain = || RuleDiff::Drain { region: WEST.into(), span: Millis::mins(60) };
    world.propose_rule("root", drain()).unwrap();
    let deny = |reason: &str| Command::DenyRules(DenyRules { rule: R1, reason: reason.to_owned() });
    assert!(matches!(world.propose_as("ben", deny(" ")), Err(Refusal::ReasonMissing { .. })));
    world.propose_as("ben", deny("not on a Friday")).unwrap();

    let second = RuleId(2);
    world.propose_rule("root", drain()).unwrap();
    let waits = world.propose_rule("root", drain());
    assert_eq!(waits, Err(Refusal::RuleWaits { rule: second }));
    let cancel = Command::CancelRules(CancelRules { rule: second, reason: None });
    world.propose_as("root", cancel).unwrap();

    let third = RuleId(3);
    world.propose_rule("root", drain()).unwrap();
    world.now = world.now + world.machine.limits().approval;
    let response = world.propose_as("ben", approval(third));
    assert!(matches!(response, Err(Refusal::RuleEnded { .. })));
    world.run_round();
    assert_eq!(world.machine.rules()[&third].state, RuleState::Ended(rules::RuleOutcome::Expired));
    assert!(world.machine.drains().is_empty());
}

#[test]
fn node_address_needs_an_admin_and_a_unique_region() {
    let mut world = World::new(Mode::Approve);
    let address = |region: &str, node| {
        let (raft, api) = ("10.0.0.9:7401".to_owned(), "10.0.0.9:7400".to_owned());
        Command::SetNodeAddress(NodeAddress { region: region.into(), node, raft, api })
    };
    assert!(world.propose_as("ben", address("us-west-2", 4)).is_err(), "ben is no admin");
    assert!(world.propose_as("root", address("us-west-2", 1)).is_err(), "1 is us-east-1's");
    assert!(world.propose_as("root", address("ap-south-1", 4)).is_err(), "no such region");
    let before = world.machine.cluster().unwrap().config.version;
    world.propose_as("root", address("us-west-2", 4)).unwrap();
    let config = &world.machine.cluster().unwrap().config;
    assert_eq!(config.region_of(4), Some(&"us-west-2".into()));
    assert_eq!((config.region_of(2), config.version), (None, before + 1));
}

/// Returns a backup of a world's state machine, including its audit entries.
pub(super) fn take_backup(world: &World) -> (Begin, Vec<Record>) {
    let (begin, mut records) = backup(&world.machine).unwrap();
    let audit: Vec<AuditEntry> = world.machine.audit().values().cloned().collect();
    records.splice(0..0, audit.into_iter().map(Record::Audit));
    (begin, records)
}

fn restore_command(act: Act) -> Command {
    Command::Restore(Restore { backup: Hash([7; 32]), act })
}

fn finish_restore_command(parts: u32) -> Command {
    let (id, incarnation) = (RESTORED_CLUSTER_ID, RESTORED_INCARNATION);
    restore_command(Act::Finish(Finish { parts, id, incarnation, seats: Vec::new() }))
}

/// Discards the world's cluster, and restores the backup into a new one.
pub(super) fn restore(world: &mut World, (begin, records): &(Begin, Vec<Record>)) -> CommandResult {
    world.lose_the_cluster();
    world.propose_as("root", restore_command(Act::Begin(Box::new(begin.clone())))).unwrap();
    for (part, records) in records.chunks(7).enumerate() {
        let part = u32::try_from(part).unwrap();
        let again = restore_command(Act::Part { part, records: records.to_vec() });
        world.propose_as("root", again.clone()).unwrap();
        world.propose_as("root", again).unwrap(); // A retry after a lost response.
    }
    let parts = u32::try_from(records.len().div_ceil(7)).unwrap();
    world.propose_as("root", finish_restore_command(parts))
}

/// Requests a promotion of the given kind to the west, has two users approve it, and lets it run.
fn promote(world: &mut World, kind: Kind) {
    let response = world.propose_as("ana", promotion_request(kind, WEST, Some("a drill")));
    let id = match response {
        Ok(Outcome::Promotion { id, .. }) | Err(Refusal::AlreadyAsked { promotion: id }) => id,
        other => panic!("{other:?}"),
    };
    for who in ["ana", "ben"] {
        drop(world.propose_as(who, approve_command(id, None)));
    }
    world.advance(Millis::secs(60));
}

fn lease_token(machine: &Machine) -> Option<Token> {
    machine.scopes()[&warm()].lease.as_ref().map(|lease| lease.token)
}

#[test]
fn restored_cluster_grants_nothing_until_approved() {
    let mut world = World::running(Mode::Approve);
    let old = lease_token(&world.machine).expect("the scope has a holder");
    let saved = take_backup(&world);
    let answer = restore(&mut world, &saved);
    assert_eq!(answer, Ok(Outcome::Rule { id: R1, people_missing: 1 }));
    assert!(world.machine.scopes()[&warm()].lease.is_none());
    world.advance(Millis::secs(120));
    assert_eq!(lease_token(&world.machine), None, "root alone restored it");
    assert!(matches!(world.machine.may_grant(), Err(Refusal::Restoring { missing: 1, .. })));

    world.propose_as("ben", approval(R1)).unwrap();
    world.advance(Millis::secs(60));
    let new = lease_token(&world.machine).expect("granted again");
    assert!(new > old && new.incarnation >= RESTORED_INCARNATION, "{new} after {old}");
    let history = &world.machine.scopes()[&warm()].history;
    assert!(history.iter().any(|epoch| epoch.token == old), "the epoch history is restored");
}

#[test]
fn approved_restore_still_waits_for_old_leases_to_expire() {
    let mut world = World::running(Mode::Approve);
    let saved = take_backup(&world);
    restore(&mut world, &saved).unwrap();
    world.propose_as("ben", approval(R1)).unwrap();
    let lease_duration = Timing::of(Profile::Wan).expiry();
    let until = world.now + lease_duration;
    while world.now < until {
        assert_eq!(lease_token(&world.machine), None, "at {}", world.now);
        world.run_round();
        world.now = world.now + Millis(250);
    }
    world.advance(Millis::secs(30));
    assert!(lease_token(&world.machine).is_some());
}

#[test]
fn restore_raises_the_incarnation_above_any_that_sinks_saw() {
    let mut world = World::running(Mode::Approve);
    let saved = take_backup(&world);
    for _ in 0..2 {
        // Restore the same backup twice with the same incarnation. Only the tokens that the sinks report show that the
        // first restore took place.
        restore(&mut world, &saved).unwrap();
        world.advance(Millis::secs(5));
        world.propose_as("ben", approval(R1)).unwrap();
        world.advance(Millis::secs(60));
        assert!(lease_token(&world.machine).is_some());
    }
    let token = lease_token(&world.machine).unwrap();
    assert_eq!(token.incarnation, RESTORED_INCARNATION + 1);
}

#[test]
fn first_grant_after_a_restore_needs_the_longest_copy() {
    let mut world = World::running(Mode::Approve);
    let saved = take_backup(&world);
    // After the backup, the scope moves to the west and gets data that the east never receives.
    promote(&mut world, Kind::Switchover);
    world.workers.get_mut(EAST).unwrap().up = false;
    world.advance(Millis::secs(60));
    world.workers.get_mut(EAST).unwrap().restart();
    restore(&mut world, &saved).unwrap();
    world.advance(Millis::secs(5));
    world.propose_as("ben", approval(R1)).unwrap();
    world.advance(Millis::secs(60));
    assert_eq!(world.machine.scopes()[&warm()].assigned, EAST.into());
    assert_eq!(lease_token(&world.machine), None, "the west has records that the east lacks");

    promote(&mut world, Kind::Failover);
    assert_eq!(world.machine.scopes()[&warm()].assigned, "us-west-2".into());
    assert!(lease_token(&world.machine).is_some());
}

#[test]
fn restore_keeps_the_start_of_the_audit_log() {
    let mut world = World::new(Mode::Approve);
    for hours in 1..40 {
        world.now = world.now + Millis::days(31);
        drop(world.propose_as("guest", drain(hours)));
    }
    let start = world.machine.audit_start();
    assert!(start.end.seq > 0, "more than three years went by");
    assert_eq!(world.machine.audit().keys().next(), Some(&(start.end.seq + 1)));
    let saved = take_backup(&world);
    restore(&mut world, &saved).unwrap();
    assert_eq!(world.machine.audit_start(), start);
    assert_eq!(world.machine.audit().keys().next(), Some(&(start.end.seq + 1)));
}

#[test]
fn restore_voids_waiting_promotions() {
    let mut world = World::running(Mode::Approve);
    world.propose_as("ana", promotion_request(Kind::Switchover, WEST, Some("a drill"))).unwrap();
    let saved = take_backup(&world);
    restore(&mut world, &saved).unwrap();
    let promotion = &world.machine.promotions()[&PromotionId(1)];
    let promotion::State::Ended(promotion::PromotionOutcome::Void { differences }) =
        &promotion.state
    else {
        panic!("{:?}", promotion.state);
    };
    assert_eq!(differences[0].field, "cluster");
    assert!(world.propose_as("ben", approve_command(PromotionId(1), None)).is_err());
}

#[test]
fn invalid_part_changes_nothing_and_a_restore_can_restart() {
    let mut world = World::running(Mode::Approve);
    let (begin, records) = take_backup(&world);
    world.lose_the_cluster();
    let start = restore_command(Act::Begin(Box::new(begin.clone())));
    let response = world.propose_as("ben", start.clone());
    assert!(response.is_err(), "ben is not an admin in the backup");
    world.propose_as("root", start.clone()).unwrap();
    let part =
        |part, records: &[Record]| restore_command(Act::Part { part, records: records.to_vec() });
    let ben = world.propose_as("ben", part(0, &records[..5]));
    assert!(ben.is_err(), "another user began this restore");
    let response = world.propose_as("root", part(1, &records[..5]));
    assert!(response.is_err(), "the part is out of order");
    let mut edited = records[..5].to_vec();
    let Record::Audit(entry) = &mut edited[1] else { panic!("the audit comes first") };
    entry.detail.push('!');
    let before = world.machine.clone();
    assert!(world.propose_as("root", part(0, &edited)).is_err(), "an edited audit");
    assert_eq!(world.machine.audit(), before.audit());
    assert!(
        world.propose_as("root", finish_restore_command(0)).is_err(),
        "the audit log is incomplete"
    );

    world.propose_as("root", part(0, &records[..5])).unwrap();
    world.propose_as("root", start).unwrap();
    assert!(world.machine.audit().is_empty(), "the first attempt's records are discarded");
    assert!(matches!(
        world.machine.restored().unwrap().progress,
        Progress::Arriving { next: 0, .. }
    ));
    let response = world.propose_as("root", drain(1));
    assert!(response.is_err(), "the cluster is not initialized yet");
}

#[test]
fn repeated_access_denial_is_audited_once_and_changes_nothing_else() {
    let mut world = World::new(Mode::Approve);
    let eve = Actor::Person("eve".into());
    let denial = |why: &str| Command::TurnedAway(TurnedAway::new(eve.clone(), "P-3", why));
    let denial_entries = |world: &World| {
        let refused = |e: &&AuditEntry| e.action == "refused" && e.subject == "P-3";
        world.machine.audit().values().filter(refused).cloned().collect::<Vec<_>>()
    };
    let keys = |world: &World| {
        let audit = |key: &RecordKey| matches!(key, RecordKey::Audit(_));
        world.machine.keys().into_iter().filter(|key| !audit(key)).collect::<Vec<_>>()
    };
    let before = keys(&world);
    for _ in 0..3 {
        world.propose(Actor::Node(2), denial("not_allowed: no approver")).answer.unwrap();
    }
    world.propose(Actor::Node(2), denial("forbidden")).answer.unwrap();
    let entries = denial_entries(&world);
    assert_eq!(entries.len(), 2, "{entries:?}");
    assert!(entries.iter().all(|entry| entry.actor == eve));
    assert_eq!(keys(&world), before);
    // Only a node may record an access denial in the audit log.
    for other in [Actor::Person("ben".into()), Actor::Worker("w".into()), Actor::Controller] {
        let answer = world.propose(other, denial("invented")).answer;
        assert!(matches!(answer, Err(Refusal::NotAllowed { .. })), "{answer:?}");
    }
    assert_eq!(denial_entries(&world).len(), 2);
    let long = TurnedAway::new(eve.clone(), &"é".repeat(900), &"é".repeat(900));
    world.propose(Actor::Node(2), Command::TurnedAway(long.clone())).answer.unwrap();
    let longer = TurnedAway { why: format!("{}..", long.why), ..long };
    let answer = world.propose(Actor::Node(2), Command::TurnedAway(longer)).answer;
    assert!(matches!(answer, Err(Refusal::Invalid { .. })), "{answer:?}");
}
