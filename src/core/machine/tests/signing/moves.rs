//! The signatures that a move needs, and the forgeries that nodes refuse.

use super::*;
use crate::machine::tests::world::{EAST, EU, WEST, assert_refused, warm};
use crate::model::command::{BreakGlass, RestoreRegion, ReviewGlass};
use crate::model::config::edit::Ruling;
use crate::model::roster::RosterSettings;
use crate::model::scope::PartitionWrites;
use crate::model::users::{Actor, Grant, Person, Role};

#[test]
fn statement_has_its_frozen_form() {
    let mut world = World::signed(&["root", "ben"]);
    world.is_random = true; // Keeps the control characters out of `sentences.txt`.
    let request = promotion_request(Kind::Switchover, WEST, Some("a\nto: eu-west-1 \u{202e}\\"));
    let request = id_of(world.run_as_user("ana", request));
    let statement = world.machine.statement(request, Purpose::Approve).unwrap();
    let (roster, plan) =
        (world.machine.roster_chain().first_hash().unwrap(), world.last_promotion().bound.plan);
    let nonce = statement.get("nonce").filter(|nonce| nonce.len() == 32).unwrap();
    let expected = format!(
        "cryptorun approval 1\naction: promote\nrequest: P-1\ncluster: test {:032}\nincarnation: 0\nroster: {roster}\n\
         kind: switchover\nscope: warm/global\nepoch: 0.1\nfrom: us-east-1\nto: us-west-2\nloss limit: 0\nplan: {plan}\n\
         requested by: ana\nreason: a\\u{{a}}to: eu-west-1 \\u{{202e}}\\u{{5c}}\nexpires: 2025-01-01T00:31:30Z\nnonce: {nonce}\n",
        1
    );
    assert_eq!(statement.0, expected);
}

#[test]
fn certificate_alone_cannot_approve() {
    let mut world = World::signed(&["root", "ben"]);
    let request = world.request_switchover(WEST);
    world.sign("root", request).unwrap();
    let id = world.last_promotion().id;
    assert_refused(world.approve("ben", id), "a certificate alone cannot approve");
    assert!(world.last_refusal().starts_with("signature_required"));
    assert_refused(
        world.submit("ben", request, world.signature("forged", request)),
        "is not in the roster",
    );
    assert_refused(
        world.submit("ben", request, world.signature("root", request)),
        "belongs to root, not to ben",
    );
    assert!(world.last_refusal().starts_with("bad_signature"));
    assert_eq!(world.last_promotion().approvals_missing(), 1);

    let rule = id_of(world.propose_rule("root", world.departure("guest")));
    world.sign("root", rule).unwrap();
    assert_refused(world.approve_rule("ben", 2), "a certificate alone cannot approve");
    assert_eq!(world.outcome(rule), "waiting");
}

#[test]
fn signature_counts_only_for_its_request_epoch_and_cluster() {
    let mut world = World::signed(&["root", "ben"]);
    let (request, other) = (world.request_switchover(WEST), world.request_switchover(EU));
    assert_refused(
        world.submit("ben", request, world.signature("ben", other)),
        "the signed text differs",
    );
    let statement = world.machine.statement(request, Purpose::Approve).unwrap().0;
    for (from, to) in
        [("epoch: 0.1", "epoch: 0.2"), ("test 0", "test 1"), ("incarnation: 0", "incarnation: 1")]
    {
        let signature = key("ben").sign(&statement.replace(from, to));
        assert_refused(world.submit("ben", request, signature), "the signed text differs");
    }
    world.sign("ben", request).unwrap();
}

#[test]
fn user_with_two_keys_counts_once_even_through_a_relay() {
    let mut world = World::signed(&["root", "ben"]);
    world.agree(
        RuleDiff::Roster(RosterChange::AddKey {
            user: "root".into(),
            key: public("phone"),
            tls: None,
        }),
        &["root", "ben"],
    );
    let request = world.request_switchover(WEST);
    world.sign("root", request).unwrap();
    let relay = |world: &mut World, key_name| {
        let command = sign_command(request, Purpose::Approve, world.signature(key_name, request));
        world.propose(Actor::Service("console".to_owned()), command).answer
    };
    assert_refused(relay(&mut world, "phone"), "it needs another user");
    relay(&mut world, "ben").unwrap();
    let approval = world.machine.audit().values().rfind(|entry| entry.action == "approve").unwrap();
    assert_eq!(approval.actor, Actor::Person("ben".into()));
    world.advance(Millis::secs(10));
    assert_eq!(world.holder(), Some(WEST.into()));
}

#[test]
fn request_of_an_operator_is_no_approval() {
    let mut world = World::signed(&["root", "ben"]);
    let operator =
        Person { grants: vec![Grant { role: Role::Operator, tier: None, region: None }] };
    let was = world.machine.user(&"guest".into()).cloned();
    let edits = vec![Edit::Person { id: "guest".into(), was, becomes: Some(operator) }];
    world.agree(RuleDiff::Configuration { edits }, &["root", "ben"]);
    assert_eq!(world.decide(Kind::Switchover, WEST, Some("guest")).people, (2, 2));
    assert_eq!(world.decide(Kind::Switchover, WEST, Some("ben")).people, (2, 1));
    let request =
        id_of(world.run_as_user("guest", promotion_request(Kind::Switchover, WEST, None)));
    world.sign("ben", request).unwrap();
    assert_eq!(world.last_promotion().approvals_missing(), 1);
}

#[test]
fn removed_key_takes_its_signature_with_it() {
    let mut world = World::signed(&["root", "ben", "eve"]);
    let request = world.request_switchover(WEST);
    world.sign("eve", request).unwrap();
    world.agree(
        RuleDiff::Roster(RosterChange::RemoveKey { user: "eve".into(), key: public("eve") }),
        &["root", "ben"],
    );
    assert_eq!(world.last_promotion().approvals_missing(), 2);
    assert_refused(world.sign("eve", request), "is not in the roster");
}

#[test]
fn running_move_stops_when_a_key_that_signed_it_is_removed() {
    for mode in [Mode::Approve, Mode::Auto] {
        let mut world = World::running(mode);
        world.enable_signing(&["root", "ben", "eve"]);
        let request = world.request_switchover(WEST);
        world.hung_regions.insert(EAST.into()); // The holder delays its barrier.
        world.sign("root", request).unwrap();
        world.sign("eve", request).unwrap();
        assert!(world.last_promotion().agreed.is_some());
        world.agree(
            RuleDiff::Roster(RosterChange::RemoveKey { user: "eve".into(), key: public("eve") }),
            &["root", "ben"],
        );
        world.hung_regions.clear();
        world.advance(Millis::secs(45));
        assert_eq!(
            (world.holder(), world.last_promotion().is_open()),
            (Some(EAST.into()), false),
            "{mode}"
        );
    }
}

#[test]
fn break_glass_and_its_review_have_their_own_statements() {
    let mut world = World::signed(&["root", "ben"]);
    let promotion = world.lose_holder_region();
    let (request, reason) = (ProposalId::Promotion(promotion), "gone".to_owned());
    let unsigned =
        Command::BreakGlass(BreakGlass { promotion, reason: reason.clone(), certificate: None });
    assert_refused(world.run_as_user("root", unsigned), "a certificate alone");
    world.sign("root", request).unwrap();
    let misused = sign_command(request, Purpose::BreakGlass, world.signature("root", request));
    assert_refused(world.run_as_user("root", misused), "the signed text differs");
    world.sign_for("root", request, Purpose::BreakGlass).unwrap();
    world.advance(Millis::secs(30));
    assert!(world.holder().is_some_and(|holder| holder.as_str() != EAST));
    assert_refused(
        world.run_as_user("ben", Command::ReviewGlass(ReviewGlass { promotion, reason })),
        "a certificate alone",
    );
    world.sign_for("ben", request, Purpose::Review).unwrap();
    assert!(world.machine.unreviewed_break_glass().is_empty());
}

#[test]
fn roster_can_forbid_breaking_glass() {
    let mut world = World::signed(&["root", "ben"]);
    let was = RosterSettings::default();
    let becomes = RosterSettings { break_glass: false, ..was.clone() };
    world.agree(RuleDiff::Roster(RosterChange::Settings { was, becomes }), &["root", "ben"]);
    let request = ProposalId::Promotion(world.lose_holder_region());
    assert_refused(world.sign_for("root", request, Purpose::BreakGlass), "forbids breaking glass");
}

#[test]
fn mode_auto_moves_under_the_standing_rule_that_two_users_signed() {
    let mut world = World::signed(&["root", "ben"]);
    let was = Ruling {
        mode: Mode::Approve,
        people: 2,
        partition_writes: PartitionWrites::Stop,
        on_silence: None,
    };
    let becomes = Ruling { mode: Mode::Auto, ..was.clone() };
    world.agree(
        RuleDiff::Configuration { edits: vec![Edit::Scope { id: warm(), was, becomes }] },
        &["root", "ben"],
    );
    world.lose_holder_region();
    world.advance(Millis::secs(30));
    let proof = world.machine.move_proof(&warm()).unwrap();
    assert_eq!((proof.roster, &proof.signed, Some(&proof.to)), (2, &None, world.holder().as_ref()));
}

#[test]
fn signed_drain_and_schedule_cover_their_moves() {
    let mut world = World::signed(&["root", "ben"]);
    world.agree(RuleDiff::Drain { region: EAST.into(), span: Millis::mins(60) }, &["root", "ben"]);
    world.advance(Millis::secs(20));
    assert!(world.holder().is_some_and(|holder| holder.as_str() != EAST));
    world
        .run_as_user("ana", Command::RestoreRegion(RestoreRegion { region: EAST.into() }))
        .unwrap();
    world.advance(Millis::secs(20));
    assert_eq!(world.holder(), Some(EAST.into()));

    let at = world.wall() + Millis::secs(40);
    world.agree(RuleDiff::Switchover { scope: warm(), to: EU.into(), at }, &["root", "ben"]);
    world.move_to(WEST, ["root", "ben"]);
    world.advance(Millis::secs(50));
    assert_eq!(world.holder(), Some(EU.into()));
    assert!(
        world.machine.roster.signing.statements.is_empty(),
        "ended requests leave no statement behind"
    );
}
