//! What a worker accepts from a leader that lies.

use super::*;
use crate::machine::tests::world::{EAST, EU, WEST, warm};
use crate::model::roster::Roster;
use crate::model::roster::chain::ChainError;
use crate::model::roster::moves::{MoveError, MoveProof};
use crate::model::roster::pinned::PinnedRoster;
use crate::model::scope::Epoch;
use crate::model::statement::{SignedStatement, Statement, action};

/// Returns what the worker in the EU says to a new epoch in a region.
fn forge(world: &World, region: &str, proof: Option<&MoveProof>) -> Result<(), MoveError> {
    let last = world.scope().epoch().unwrap().clone();
    let epoch = Epoch { token: last.token.next(), region: region.into(), ..last };
    let mut pinned = world.workers[EU].pinned.clone();
    pinned.note_ended(&warm(), &world.scope().ended_statements);
    let result = pinned.check_epoch(&warm(), Some(&epoch), 1, proof);
    assert_eq!(pinned.may_write(&warm(), &region.into()), result.is_ok());
    result
}

fn signed_by(statement: Statement, users: &[&str]) -> SignedStatement {
    let signatures =
        users.iter().map(|user| ((*user).into(), key(user).sign(&statement.0))).collect();
    SignedStatement { statement, signatures }
}

/// Returns a proof of a move to the west that these users have signed outside the cluster.
fn proof_by(world: &World, request: ProposalId, users: &[&str]) -> MoveProof {
    let signed =
        Some(signed_by(world.machine.statement(request, Purpose::Approve).unwrap(), users));
    MoveProof { scope: warm(), to: WEST.into(), token: world.scope().highest, roster: 1, signed }
}

#[test]
fn move_needs_two_valid_signatures_for_its_target() {
    let mut world = World::signed(&["root", "ben"]);
    let request = world.request_switchover(WEST);
    let valid = proof_by(&world, request, &["root", "ben"]);
    assert_eq!(forge(&world, WEST, Some(&valid)), Ok(()));
    assert_eq!(forge(&world, WEST, None), Err(MoveError::Unsigned));
    assert_eq!(
        forge(&world, WEST, Some(&MoveProof { signed: None, ..valid.clone() })),
        Err(MoveError::Unsigned)
    );
    assert_eq!(
        forge(&world, EU, Some(&MoveProof { to: EU.into(), ..valid.clone() })),
        Err(MoveError::OtherMove)
    );
    let one_user = Err(MoveError::TooFewSigners { has: 1, needs: 2 });
    assert_eq!(forge(&world, WEST, Some(&proof_by(&world, request, &["root", "eve"]))), one_user);
    let mut twice = valid.clone();
    let signatures = &mut twice.signed.as_mut().unwrap().signatures;
    signatures.insert("ben".into(), signatures[&"root".into()].clone());
    assert_eq!(forge(&world, WEST, Some(&twice)), one_user);
    let mut altered = valid;
    let statement = &mut altered.signed.as_mut().unwrap().statement;
    *statement = statement.with_action(action::BREAK_GLASS);
    assert!(matches!(forge(&world, WEST, Some(&altered)), Err(MoveError::InvalidSignature(..))));
}

#[test]
fn proof_of_an_earlier_move_is_not_accepted_again() {
    let mut world = World::signed(&["root", "ben"]);
    world.move_to(WEST, ["root", "ben"]);
    let promoted = world.machine.move_proof(&warm()).cloned();
    let at = world.wall() + Millis::secs(5);
    world.agree(RuleDiff::Switchover { scope: warm(), to: EU.into(), at }, &["root", "ben"]);
    world.advance(Millis::secs(20));
    let scheduled = world.machine.move_proof(&warm()).cloned();
    world.move_to(EAST, ["root", "ben"]);
    assert_eq!(forge(&world, WEST, promoted.as_ref()), Err(MoveError::Replayed));
    assert_eq!(forge(&world, EU, scheduled.as_ref()), Err(MoveError::Replayed));
}

#[test]
fn drain_covers_one_move_out_and_one_back() {
    let mut world = World::signed(&["root", "ben"]);
    world.agree(RuleDiff::Drain { region: EAST.into(), span: Millis::mins(60) }, &["root", "ben"]);
    world.advance(Millis::secs(20));
    let out = world.machine.move_proof(&warm()).cloned().unwrap();
    let forged = |to: &str| forge(&world, to, Some(&MoveProof { to: to.into(), ..out.clone() }));
    assert_eq!(
        (out.to.as_str(), forged(EU), forged(EAST)),
        (WEST, Err(MoveError::Replayed), Ok(()))
    );
}

#[test]
fn drill_covers_any_number_of_moves_between_its_two_regions() {
    use crate::machine::tests::drills::{fail_target_while_it_holds, plan};
    let mut world = World::signed(&["root", "ben"]);
    world.agree(RuleDiff::Drill(plan(&world)), &["root", "ben"]);
    fail_target_while_it_holds(&mut world);
    world.advance(Millis::mins(3));
    world.workers.get_mut(WEST).unwrap().restart();
    world.advance(Millis::mins(10));
    assert_eq!((world.machine.promotions().len(), world.holder()), (6, Some(EAST.into())));
    let last = world.machine.move_proof(&warm()).cloned().unwrap();
    let forged = |to: &str| forge(&world, to, Some(&MoveProof { to: to.into(), ..last.clone() }));
    assert_eq!((forged(WEST), forged(EU)), (Ok(()), Err(MoveError::OtherMove)));
}

#[test]
fn older_roster_entry_does_not_revive_a_removed_user() {
    let mut world = World::signed(&["root", "ben", "eve"]);
    let request = world.request_switchover(WEST);
    let proof = proof_by(&world, request, &["root", "eve"]);
    world.agree(world.departure("eve"), &["root", "ben"]);
    assert_eq!(
        forge(&world, WEST, Some(&proof)),
        Err(MoveError::TooFewSigners { has: 1, needs: 2 })
    );
}

#[test]
fn worker_that_was_down_accepts_what_it_missed() {
    let mut world = World::signed(&["root", "ben", "eve"]);
    world.workers.get_mut(EU).unwrap().up = false;
    world.advance(Millis::secs(15));
    world.move_to(WEST, ["ben", "eve"]);
    world.agree(world.departure("eve"), &["root", "ben"]);
    world.workers.get_mut(EU).unwrap().restart();
    world.advance(Millis::secs(2));
    assert!(world.workers[EU].pinned.may_write(&warm(), &WEST.into()));
}

#[test]
fn one_signature_changes_the_roster_only_by_a_suspension_or_a_recovery() {
    let world = World::signed(&["root", "ben"]);
    let pinned = &world.workers[EU].pinned;
    let offer = |users: &[&str], change: fn(&mut Roster)| {
        let mut next = Roster {
            number: 2,
            previous: pinned.chain.last_hash(),
            ..pinned.chain.current().unwrap().clone()
        };
        change(&mut next);
        let mut statement = Statement::new(action::CHANGE_ROSTER);
        next.write(&mut statement);
        pinned.clone().update(&[signed_by(statement, users)], None)
    };
    fn suspend(roster: &mut Roster) {
        roster.suspended.insert("ben".into(), "root".into());
    }
    fn recover(roster: &mut Roster) {
        roster.users.get_mut(&"ben".into()).unwrap().keys = [public("new")].into();
    }
    assert_eq!((offer(&["root"], suspend), offer(&["root"], recover)), (Ok(()), Ok(())));
    assert_eq!(offer(&["root", "ben"], |it| it.quorum = 1), Ok(()));
    type Change = fn(&mut Roster);
    let refused: [(&[&str], Change); 7] = [
        (&["root"], |it| it.quorum = 1),
        (&["root"], |it| it.rules.values_mut().for_each(|rule| rule.mode = Mode::Auto)),
        (&["root"], |it| {
            suspend(it);
            it.quorum = 1;
        }),
        (&["root"], |it| {
            recover(it);
            it.settings.break_glass = false;
        }),
        (&["ben"], |it| drop(it.suspended.insert("root".into(), "ben".into()))),
        (&[], suspend),
        (&["new"], recover),
    ];
    for (users, change) in refused {
        assert!(matches!(offer(users, change), Err(ChainError::TooFewSigners { .. })));
    }
}

#[test]
fn only_the_workers_settings_replace_a_pinned_roster() {
    let chain_of = |users| World::signed(users).machine.roster_chain().clone();
    let (own, other) = (chain_of(&["root", "ben"]), chain_of(&["root", "eve"]));
    let mut pinned = PinnedRoster::default();
    assert!(pinned.update(&other.statements(), own.first_hash()).is_err());
    pinned.update(&own.statements(), own.first_hash()).unwrap();
    pinned.update(&[], None).unwrap();
    assert!(pinned.update(&other.statements(), None).is_err());
    assert_eq!(pinned.chain, own);
    pinned.update(&other.statements(), other.first_hash()).unwrap();
    assert_eq!(pinned.chain, other);
}

#[test]
fn cancelled_request_moves_nothing() {
    use crate::model::command::CancelRules;
    let world = &mut World::signed(&["root", "ben"]);
    let at = world.wall() + Millis::mins(60);
    let scheduled = RuleDiff::Switchover { scope: warm(), to: WEST.into(), at };
    for change in [scheduled, RuleDiff::Drill(crate::machine::tests::drills::plan(world))] {
        let request @ ProposalId::Rule(rule) = id_of(world.propose_rule("root", change)) else {
            panic!()
        };
        let proof = proof_by(world, request, &["root", "ben"]);
        world.sign("root", request).unwrap();
        assert_eq!(forge(world, WEST, Some(&proof)), Ok(()));
        world
            .run_as_user("root", Command::CancelRules(CancelRules { rule, reason: None }))
            .unwrap();
        world.advance(Millis::secs(5));
        assert_eq!(forge(world, WEST, Some(&proof)), Err(MoveError::Ended));
    }
}
