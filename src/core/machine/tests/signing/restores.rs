//! The roster across a restore and an adoption.

use super::roster::suspension;
use super::*;
use crate::machine::tests::administration::{restore, take_backup};
use crate::machine::tests::world::{EAST, EU, WEST, assert_refused};
use crate::model::backup_state::BackupState;
use crate::model::command::CancelRules;
use crate::model::command::signing::OfferRoster;
use crate::model::record::Record;
use crate::model::report::WorkerReport;
use crate::model::restore::Begin;
use crate::model::roster::chain::RosterChain;
use crate::model::rules::RuleId;
use crate::model::users::Actor;

/// Restarts the workers, and lets one offer the roster that it has pinned.
fn reconnect(world: &mut World) {
    world.workers.values_mut().for_each(|worker| worker.restart());
    let offer = OfferRoster { entries: world.workers[EU].pinned.chain.statements() };
    world.propose(Actor::Worker("w".to_owned()), Command::OfferRoster(offer)).answer.unwrap();
    world.advance(Millis::secs(2));
}

#[track_caller]
fn assert_continues(world: &World, earlier: &RosterChain) {
    let entries = world.machine.roster_chain().statements();
    assert_eq!(RosterChain::verify(&entries, earlier.first_hash().unwrap()).as_ref(), Ok(earlier));
}

#[test]
fn backup_brings_back_neither_a_removed_user_nor_an_unsigned_holder() {
    let mut world = World::signed(&["root", "ben", "eve"]);
    let backup = take_backup(&world);
    world.agree(world.departure("eve"), &["root", "ben"]);
    world.move_to(WEST, ["root", "ben"]);
    let chain = world.machine.roster_chain().clone();
    let request = id_of(restore(&mut world, &backup));
    reconnect(&mut world);
    assert_continues(&world, &chain);
    assert_eq!(world.machine.user(&"eve".into()), None);
    assert_refused(world.sign("eve", request), "is not in the roster");
    world.sign("root", request).unwrap();
    world.sign("ben", request).unwrap();
    world.catch_up(&EAST.into());
    world.advance(Millis::secs(30));
    assert_eq!(world.holder(), Some(EAST.into()));
    world.move_to(EU, ["root", "ben"]);
}

#[test]
fn removal_of_a_user_makes_a_backup_due_until_one_has_started_after_it() {
    fn report_backup(report: &mut WorkerReport, age: Millis) {
        for it in report.scopes.values_mut() {
            let at = Some(it.watermark - age);
            it.backup = Some(BackupState { at, has_destination: true, ..Default::default() });
        }
    }
    let order_after_a_while = |world: &mut World| {
        world.advance(Millis::secs(15));
        world.scope().backups.ordered_from.clone()
    };
    let mut world = World::signed(&["root", "ben", "eve"]);
    world.worker_report_overrides.insert(EAST.into(), |it| report_backup(it, Millis::mins(60)));
    assert_eq!(order_after_a_while(&mut world), None);
    world.agree(world.departure("eve"), &["root", "ben"]);
    assert_eq!(order_after_a_while(&mut world), Some(EAST.into()));
    world.worker_report_overrides.insert(EAST.into(), |it| report_backup(it, Millis::ZERO));
    assert_eq!(order_after_a_while(&mut world), None);
}

/// Restores a backup with the signatures of root and ben, and waits for the holder.
fn restore_and_approve(world: &mut World, backup: &(Begin, Vec<Record>)) {
    let request = id_of(restore(world, backup));
    reconnect(world);
    for user in ["root", "ben"] {
        world.sign(user, request).unwrap();
    }
    world.advance(Millis::secs(30));
    assert_eq!(world.holder(), Some(EAST.into()));
}

#[test]
fn access_that_was_withdrawn_after_a_backup_stays_withdrawn() {
    let mut world = World::signed(&["root", "ben", "eve"]);
    let backup = take_backup(&world);
    world.agree(world.departure("guest"), &["root", "ben"]);
    world.agree(suspension("ana"), &["root"]);
    let worker = format!("{WEST}/w-{WEST}");
    world.agree(RuleDiff::Roster(RosterChange::RemoveWorker { worker }), &["root", "ben"]);
    let withdrawn = world.machine.roster().unwrap().clone();
    restore_and_approve(&mut world, &backup);
    // A change of the configuration writes a new entry from it.
    world.agree(world.departure("eve"), &["root", "ben"]);
    assert_eq!(world.machine.user(&"guest".into()), None);
    let roster = world.machine.roster().unwrap();
    assert_eq!((&roster.suspended, &roster.listed), (&withdrawn.suspended, &withdrawn.listed));
    assert!(world.machine.live_workers().all(|it| it.region.as_str() != WEST));
}

#[test]
fn user_and_worker_that_were_added_after_a_backup_stay() {
    let mut world = World::signed(&["root", "ben"]);
    let backup = take_backup(&world);
    let becomes = world.machine.user(&"guest".into()).cloned();
    let edits = vec![Edit::Person { id: "service:scanner".into(), was: None, becomes }];
    world.agree(RuleDiff::Configuration { edits }, &["root", "ben"]);
    world.join(WEST, "second");
    let admission =
        RosterChange::AddWorker { worker: format!("{WEST}/w-second"), key: public("second") };
    world.agree(RuleDiff::Roster(admission), &["root", "ben"]);
    restore_and_approve(&mut world, &backup);
    world.agree(world.departure("eve"), &["root", "ben"]);
    assert!(world.machine.user(&"service:scanner".into()).is_some());
    assert_eq!(world.machine.live_workers().count(), 4);
}

#[test]
fn backup_from_before_the_roster_is_approved_under_it() {
    let mut world = World::running(Mode::Approve);
    let backup = take_backup(&world);
    world.enable_signing(&["root", "ben"]);
    let chain = world.machine.roster_chain().clone();
    let request = id_of(restore(&mut world, &backup));
    reconnect(&mut world);
    assert_continues(&world, &chain);
    world.sign("ben", request).unwrap();
    assert_eq!(world.outcome(request), "waiting", "the unsigned request no longer counts");
    world.sign("root", request).unwrap();
    world.advance(Millis::secs(30));
    world.move_to(EU, ["root", "ben"]);
}

#[test]
fn adoption_continues_the_roster_of_the_lost_cluster() {
    let mut world = World::signed(&["root", "ben"]);
    world.move_to(WEST, ["root", "ben"]);
    let chain = world.machine.roster_chain().clone();
    world.workers.values_mut().for_each(|worker| worker.restart());
    world.found_signed();
    world.advance(Millis::secs(2));
    assert_refused(world.propose_rule("root", RuleDiff::Adopt), "has not sent its roster yet");
    reconnect(&mut world);
    assert_ne!(world.machine.roster_chain(), &chain, "a worker alone replaces nothing");
    world.agree(RuleDiff::Adopt, &["root", "ben"]);
    assert_continues(&world, &chain);
    world.advance(Millis::secs(30));
    world.move_to(EU, ["root", "ben"]);
}

#[test]
fn certificate_of_a_worker_does_not_skip_the_delay_of_a_recovery() {
    let mut world = World::signed(&["root", "ben"]);
    let (lost, user) = ("ben".into(), "ben".into());
    let recovery =
        RosterChange::Recover { lost, user, key: public("forged"), unsigned: false, tls: None };
    let request = id_of(world.propose_rule("root", RuleDiff::Roster(recovery)));
    world.sign("root", request).unwrap();
    let entries = vec![world.machine.signed_statement(request).unwrap().clone()];
    let response =
        world.propose(Actor::Worker("w".to_owned()), Command::OfferRoster(OfferRoster { entries }));
    assert_refused(response.answer, "only while a restore waits");
    assert_eq!(world.machine.roster().unwrap().number, 1);
}

#[test]
fn signature_of_a_request_that_has_ended_cannot_be_completed_and_offered() {
    let mut world = World::signed(&["root", "ben"]);
    let change = RosterChange::AddKey { user: "eve".into(), key: public("eve"), tls: None };
    let request = id_of(world.propose_rule("root", RuleDiff::Roster(change)));
    world.sign("ben", request).unwrap();
    let mut signed = world.machine.signed_statement(request).unwrap().clone();
    signed.signatures.insert("root".into(), world.signature("root", request));
    world
        .run_as_user("ben", Command::CancelRules(CancelRules { rule: RuleId(2), reason: None }))
        .unwrap();
    let offer = Command::OfferRoster(OfferRoster { entries: vec![signed] });
    assert_refused(world.propose(Actor::Worker("w".to_owned()), offer).answer, "did not apply");
}

#[test]
fn worker_cannot_replace_a_roster_of_two_users() {
    let entries = World::signed(&["root", "eve"]).machine.roster_chain().statements();
    let mut world = World::signed(&["root", "ben"]);
    let response =
        world.propose(Actor::Worker("w".to_owned()), Command::OfferRoster(OfferRoster { entries }));
    assert_refused(response.answer, "does not follow");
}
