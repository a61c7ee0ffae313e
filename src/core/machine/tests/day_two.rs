//! Tests of cluster administration: rule changes, node addresses, leader preference, restores and access denials.

use super::world::{World, warm};
use crate::machine::Machine;
use crate::machine::backup;
use crate::model::audit::AuditEntry;
use crate::model::command::{
    Approve, ApproveRules, CancelRules, Command, DenyRules, Outcome, PreferLeader, ProposeRules,
    RequestPromotion, TurnedAway,
};
use crate::model::config::ClusterId;
use crate::model::promotion::{self, Kind, PromotionId};
use crate::model::record::{Record, RecordKey};
use crate::model::refusal::Refusal;
use crate::model::restore::{Act, Begin, Finish, NodeAddress, Progress, Restore};
use crate::model::rules::{self, Change, RuleId, State};
use crate::model::scope::Mode;
use crate::model::users::Actor;
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::time::{Millis, Profile, Timing};
use crate::types::token::Token;

const R1: RuleId = RuleId(1);
const RESTORED_CLUSTER_ID: ClusterId = ClusterId(2);
const RESTORED_INCARNATION: u32 = 1_800_000_000;

fn east() -> RegionName {
    "us-east-1".into()
}

fn propose_as(
    world: &mut World,
    who: &str,
    command: Command,
) -> crate::model::command::CommandResult {
    world.propose(Actor::Person(who.into()), command).answer
}

fn approval(rule: RuleId) -> Command {
    Command::ApproveRules(ApproveRules { rule, reason: None, certificate: None })
}

fn upgrade(from: u32, to: u32) -> Command {
    let change = Change::ClusterVersion { from, to };
    Command::ProposeRules(ProposeRules { change, reason: Some("both are out".to_owned()) })
}

fn prefer(regions: &[&str]) -> Command {
    let regions = regions.iter().map(|region| (*region).into()).collect();
    Command::PreferLeader(PreferLeader { regions })
}

#[test]
fn upgrade_needs_two_users_before_new_commands_are_accepted() {
    let mut world = World::new(Mode::Approve);
    let early = propose_as(&mut world, "root", prefer(&["eu-west-1"]));
    assert_eq!(early, Err(Refusal::Version { needs: 2, has: 1 }));
    assert!(matches!(
        propose_as(&mut world, "ana", upgrade(1, 2)),
        Err(Refusal::NotAllowed { .. })
    ));
    let response = propose_as(&mut world, "root", upgrade(1, 2));
    assert_eq!(response, Ok(Outcome::Rule { id: R1, people_missing: 1 }));
    let again = propose_as(&mut world, "root", approval(R1));
    assert!(matches!(again, Err(Refusal::SamePersonRule { .. })), "a user counts only once");
    assert_eq!(world.machine.cluster().unwrap().version, 1);
    let agreed = propose_as(&mut world, "ben", approval(R1));
    assert_eq!(agreed, Ok(Outcome::Rule { id: R1, people_missing: 0 }));
    assert_eq!(world.machine.cluster().unwrap().version, 2);
    assert_eq!(world.machine.rules()[&R1].state, State::Ended(rules::Outcome::Applied));
    assert_eq!(propose_as(&mut world, "root", prefer(&["eu-west-1"])), Ok(Outcome::Done));
    assert_eq!(world.machine.leader_preference(), ["eu-west-1".into()]);
    let late = propose_as(&mut world, "eve", approval(R1));
    assert!(matches!(late, Err(Refusal::RuleEnded { .. })));
}

#[test]
fn rule_change_can_be_denied_cancelled_or_expire() {
    let mut world = World::new(Mode::Approve);
    let (from, to) = (1, 2);
    propose_as(&mut world, "root", upgrade(from, to)).unwrap();
    let deny = |reason: &str| Command::DenyRules(DenyRules { rule: R1, reason: reason.to_owned() });
    assert!(matches!(propose_as(&mut world, "ben", deny(" ")), Err(Refusal::ReasonMissing { .. })));
    propose_as(&mut world, "ben", deny("not on a Friday")).unwrap();

    let second = RuleId(2);
    propose_as(&mut world, "root", upgrade(from, to)).unwrap();
    let waits = propose_as(&mut world, "root", upgrade(from, to));
    assert_eq!(waits, Err(Refusal::RuleWaits { rule: second }));
    let cancel = Command::CancelRules(CancelRules { rule: second });
    propose_as(&mut world, "root", cancel).unwrap();

    let third = RuleId(3);
    propose_as(&mut world, "root", upgrade(from, to)).unwrap();
    world.now = world.now + world.machine.limits().approval;
    assert!(matches!(
        propose_as(&mut world, "ben", approval(third)),
        Err(Refusal::RuleEnded { .. })
    ));
    world.run_round();
    assert_eq!(world.machine.rules()[&third].state, State::Ended(rules::Outcome::Expired));
    assert_eq!(world.machine.cluster().unwrap().version, from);
}

#[test]
fn node_address_needs_an_admin_and_a_unique_region() {
    let mut world = World::new(Mode::Approve);
    let address = |region: &str, node| {
        let (raft, api) = ("10.0.0.9:7401".to_owned(), "10.0.0.9:7400".to_owned());
        Command::SetNodeAddress(NodeAddress { region: region.into(), node, raft, api })
    };
    assert!(propose_as(&mut world, "ben", address("us-west-2", 4)).is_err(), "ben is no admin");
    assert!(propose_as(&mut world, "root", address("us-west-2", 1)).is_err(), "1 is us-east-1's");
    assert!(propose_as(&mut world, "root", address("ap-south-1", 4)).is_err(), "no such region");
    let before = world.machine.cluster().unwrap().config.version;
    propose_as(&mut world, "root", address("us-west-2", 4)).unwrap();
    let config = &world.machine.cluster().unwrap().config;
    assert_eq!(config.region_of(4), Some(&"us-west-2".into()));
    assert_eq!((config.region_of(2), config.version), (None, before + 1));
}

/// Returns a backup of a world's state machine, including its audit entries.
fn take_backup(world: &World) -> (Begin, Vec<Record>) {
    let (begin, mut records) = backup(&world.machine).unwrap();
    let audit: Vec<AuditEntry> = world.machine.audit().values().cloned().collect();
    records.splice(0..0, audit.into_iter().map(Record::Audit));
    (begin, records)
}

fn act(act: Act) -> Command {
    Command::Restore(Restore { backup: Hash([7; 32]), act })
}

fn finish(parts: u32) -> Command {
    let seats = Vec::new();
    act(Act::Finish(Finish {
        parts,
        id: RESTORED_CLUSTER_ID,
        incarnation: RESTORED_INCARNATION,
        seats,
    }))
}

/// Discards the world's cluster, and restores the backup into a new one.
fn restore(
    world: &mut World,
    (begin, records): &(Begin, Vec<Record>),
) -> crate::model::command::CommandResult {
    world.lose_the_cluster();
    propose_as(world, "root", act(Act::Begin(Box::new(begin.clone())))).unwrap();
    for (part, records) in records.chunks(7).enumerate() {
        let part = u32::try_from(part).unwrap();
        let again = act(Act::Part { part, records: records.to_vec() });
        propose_as(world, "root", again.clone()).unwrap();
        propose_as(world, "root", again).unwrap(); // A retry after a lost response.
    }
    let parts = u32::try_from(records.len().div_ceil(7)).unwrap();
    propose_as(world, "root", finish(parts))
}

/// Requests a promotion of the given kind to the west, has two users approve it, and lets it run.
fn promote(world: &mut World, kind: Kind) {
    let request = RequestPromotion {
        kind,
        scope: warm(),
        from: None,
        to: "us-west-2".into(),
        reason: Some("a drill".to_owned()),
        plan: None,
    };
    let response = propose_as(world, "ana", Command::RequestPromotion(request));
    let id = match response {
        Ok(Outcome::Promotion { id, .. }) | Err(Refusal::AlreadyAsked { promotion: id }) => id,
        other => panic!("{other:?}"),
    };
    for who in ["ana", "ben"] {
        let approve = Approve { promotion: id, reason: None, certificate: None };
        drop(propose_as(world, who, Command::Approve(approve)));
    }
    world.advance(Millis::secs(60));
}

fn holder(machine: &Machine) -> Option<Token> {
    machine.scopes()[&warm()].lease.as_ref().map(|lease| lease.token)
}

#[test]
fn restored_cluster_grants_nothing_until_approved() {
    let mut world = World::running(Mode::Approve);
    let old = holder(&world.machine).expect("the scope has a holder");
    let saved = take_backup(&world);
    let answer = restore(&mut world, &saved);
    assert_eq!(answer, Ok(Outcome::Rule { id: R1, people_missing: 1 }));
    assert!(world.machine.scopes()[&warm()].lease.is_none());
    world.advance(Millis::secs(120));
    assert_eq!(holder(&world.machine), None, "root alone restored it");
    assert!(matches!(world.machine.may_grant(), Err(Refusal::Restoring { missing: 1, .. })));

    propose_as(&mut world, "ben", approval(R1)).unwrap();
    world.advance(Millis::secs(60));
    let new = holder(&world.machine).expect("granted again");
    assert!(new > old && new.incarnation >= RESTORED_INCARNATION, "{new} after {old}");
    let history = &world.machine.scopes()[&warm()].history;
    assert!(history.iter().any(|epoch| epoch.token == old), "the epoch history is restored");
}

#[test]
fn approved_restore_still_waits_for_old_leases_to_expire() {
    let mut world = World::running(Mode::Approve);
    let saved = take_backup(&world);
    restore(&mut world, &saved).unwrap();
    propose_as(&mut world, "ben", approval(R1)).unwrap();
    let lease_duration = Timing::of(Profile::Wan).expiry();
    let until = world.now + lease_duration;
    while world.now < until {
        assert_eq!(holder(&world.machine), None, "at {}", world.now);
        world.run_round();
        world.now = world.now + Millis(250);
    }
    world.advance(Millis::secs(30));
    assert!(holder(&world.machine).is_some());
}

#[test]
fn restore_raises_the_incarnation_above_any_that_sinks_saw() {
    let mut world = World::running(Mode::Approve);
    let saved = take_backup(&world);
    for _ in 0..2 {
        // Restore the same backup twice with the same incarnation. Only the sinks' reports reveal the first restore.
        restore(&mut world, &saved).unwrap();
        world.advance(Millis::secs(5));
        propose_as(&mut world, "ben", approval(R1)).unwrap();
        world.advance(Millis::secs(60));
        assert!(holder(&world.machine).is_some());
    }
    let token = holder(&world.machine).unwrap();
    assert_eq!(token.incarnation, RESTORED_INCARNATION + 1);
}

#[test]
fn first_grant_after_a_restore_needs_the_longest_copy() {
    let mut world = World::running(Mode::Approve);
    let saved = take_backup(&world);
    // After the backup, the scope moves to the west and gets data that the east never receives.
    promote(&mut world, Kind::Switchover);
    world.workers.get_mut(&east()).unwrap().up = false;
    world.advance(Millis::secs(60));
    world.workers.get_mut(&east()).unwrap().restart();
    restore(&mut world, &saved).unwrap();
    world.advance(Millis::secs(5));
    propose_as(&mut world, "ben", approval(R1)).unwrap();
    world.advance(Millis::secs(60));
    assert_eq!(world.machine.scopes()[&warm()].assigned, east());
    assert_eq!(holder(&world.machine), None, "the west has records that the east lacks");

    promote(&mut world, Kind::Failover);
    assert_eq!(world.machine.scopes()[&warm()].assigned, "us-west-2".into());
    assert!(holder(&world.machine).is_some());
}

#[test]
fn restore_keeps_the_start_of_the_audit_log() {
    let mut world = World::new(Mode::Approve);
    for version in 1..40 {
        world.now = world.now + Millis::days(31);
        drop(propose_as(&mut world, "ben", upgrade(version, version + 1)));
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
    let request = RequestPromotion {
        kind: Kind::Switchover,
        scope: warm(),
        from: None,
        to: "us-west-2".into(),
        reason: Some("a drill".to_owned()),
        plan: None,
    };
    propose_as(&mut world, "ana", Command::RequestPromotion(request)).unwrap();
    let saved = take_backup(&world);
    restore(&mut world, &saved).unwrap();
    let promotion = &world.machine.promotions()[&PromotionId(1)];
    let promotion::State::Ended(promotion::Outcome::Void { differences }) = &promotion.state else {
        panic!("{:?}", promotion.state);
    };
    assert_eq!(differences[0].field, "cluster");
    let approve = Approve { promotion: PromotionId(1), reason: None, certificate: None };
    assert!(propose_as(&mut world, "ben", Command::Approve(approve)).is_err());
}

#[test]
fn invalid_part_changes_nothing_and_a_restore_can_restart() {
    let mut world = World::running(Mode::Approve);
    let (begin, records) = take_backup(&world);
    world.lose_the_cluster();
    let start = act(Act::Begin(Box::new(begin.clone())));
    assert!(
        propose_as(&mut world, "ben", start.clone()).is_err(),
        "ben is not an admin in the backup"
    );
    propose_as(&mut world, "root", start.clone()).unwrap();
    let part = |part, records: &[Record]| act(Act::Part { part, records: records.to_vec() });
    let ben = propose_as(&mut world, "ben", part(0, &records[..5]));
    assert!(ben.is_err(), "another user began this restore");
    assert!(
        propose_as(&mut world, "root", part(1, &records[..5])).is_err(),
        "the part is out of order"
    );
    let mut edited = records[..5].to_vec();
    let Record::Audit(entry) = &mut edited[1] else { panic!("the audit comes first") };
    entry.detail.push('!');
    let before = world.machine.clone();
    assert!(propose_as(&mut world, "root", part(0, &edited)).is_err(), "an edited audit");
    assert_eq!(world.machine.audit(), before.audit());
    assert!(propose_as(&mut world, "root", finish(0)).is_err(), "the audit log is incomplete");

    propose_as(&mut world, "root", part(0, &records[..5])).unwrap();
    propose_as(&mut world, "root", start).unwrap();
    assert!(world.machine.audit().is_empty(), "the first attempt's records are discarded");
    assert!(matches!(
        world.machine.restored().unwrap().progress,
        Progress::Arriving { next: 0, .. }
    ));
    assert!(
        propose_as(&mut world, "root", upgrade(1, 2)).is_err(),
        "the cluster is not initialized yet"
    );
}

#[test]
fn repeated_access_denial_is_audited_once_and_changes_nothing_else() {
    let mut world = World::new(Mode::Approve);
    propose_as(&mut world, "root", upgrade(1, 2)).unwrap();
    propose_as(&mut world, "ben", approval(R1)).unwrap();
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
