//! Tests of how the workers' check results affect promotions, diagnoses and the audit log.

use super::world::{EAST, EU, WEST, World, warm};
use crate::machine::diagnose::{Class, Diagnosis, are_copies_verified, diagnose};
use crate::model::checks::{Check, CheckResult, ValidationProgress};
use crate::model::command::{AuditDataAct, Command, Outcome};
use crate::model::data_act::DataAct;
use crate::model::decision::Choice;
use crate::model::plan::Step;
use crate::model::promotion::{self, Kind, PromotionId, State};
use crate::model::report::{ScopeReport, WorkerReport};
use crate::model::scope::Mode;
use crate::model::severity::Severity;
use crate::model::users::Actor;
use crate::types::fact::clauses;
use crate::types::time::Millis;

fn scope_report(report: &mut WorkerReport) -> &mut ScopeReport {
    report.scopes.get_mut(&warm()).unwrap()
}

fn set_check_result(report: &mut WorkerReport, check: Check, result: CheckResult) {
    let scope = scope_report(report);
    scope.set_check(check, &result);
    scope.validation =
        Some(ValidationProgress { validation_round_number: u64::MAX, is_current: true });
    scope.cache_token = Some(scope.token);
}

fn report_passing_check(it: &mut WorkerReport) {
    set_check_result(it, Check::Digest, CheckResult::Pass);
}

fn report_digest_mismatch(it: &mut WorkerReport) {
    set_check_result(it, Check::Digest, CheckResult::Fail("BTC/USD differs".into()));
}

fn cannot_compare(it: &mut WorkerReport) {
    set_check_result(it, Check::Digest, CheckResult::Inconclusive("no region answers".into()));
}

fn sees_an_anomaly(it: &mut WorkerReport) {
    set_check_result(it, Check::Anomaly, CheckResult::Fail("okx is 9 % away".into()));
}

fn cannot_write(it: &mut WorkerReport) {
    set_check_result(it, Check::Writable, CheckResult::Fail("the disk is full".into()));
}

fn never_finishes_a_round(it: &mut WorkerReport) {
    report_passing_check(it);
    scope_report(it).validation =
        Some(ValidationProgress { validation_round_number: 0, is_current: true });
}

fn keeps_its_cache(it: &mut WorkerReport) {
    report_passing_check(it);
    scope_report(it).cache_token = Some("0.0".parse().unwrap());
}

/// Returns a healthy world in which `edit` modifies the reports of the worker in `region`.
fn world_with_report(mode: Mode, region: &str, edit: fn(&mut WorkerReport)) -> World {
    let mut world = World::running(mode);
    for name in world.workers.keys() {
        world.worker_report_overrides.insert(name.clone(), report_passing_check);
    }
    world.worker_report_overrides.insert(region.into(), edit);
    world.advance(Millis::secs(5));
    world
}

fn choice(world: &World, kind: Kind) -> Choice {
    world.decide(kind, WEST, Some("ana")).choice
}

fn audit_details(world: &World, action: &str) -> Vec<String> {
    let entries = world.machine.audit().values().filter(|entry| entry.action == action);
    entries.map(|entry| entry.detail.clone()).collect()
}

fn start_switchover(world: &mut World) -> PromotionId {
    let id = world.switchover(WEST);
    for person in ["ben", "eve"] {
        if world.machine.promotions()[&id].approvals_missing() > 0 {
            world.approve(person, id).unwrap();
        }
    }
    id
}

fn is_done(world: &World, id: PromotionId) -> bool {
    world.machine.promotions()[&id].state == State::Ended(promotion::PromotionOutcome::Done)
}

#[test]
fn a_damaged_copy_cannot_become_the_holder() {
    let world = world_with_report(Mode::Approve, WEST, report_digest_mismatch);
    assert_eq!(choice(&world, Kind::Switchover), Choice::Refuse);
    let failed = Class::CheckFailed { scope: warm(), region: WEST.into() };
    assert!(diagnose(&world.machine).iter().any(|found| found.class == failed));
}

#[test]
fn anomaly_or_inconclusive_check_neither_blocks_nor_passes() {
    let cases = [
        (sees_an_anomaly as fn(&mut WorkerReport), "1 pass; anomaly fails (okx is 9 % away)"),
        (cannot_compare, "1 pass; digest inconclusive (no region answers)"),
    ];
    for (edit, summary) in cases {
        let mut world = world_with_report(Mode::Approve, WEST, edit);
        let id = start_switchover(&mut world);
        world.advance(Millis::secs(10));
        assert!(is_done(&world, id));
        let notes = audit_details(&world, "validated");
        let expected = format!("{WEST}: {summary}");
        assert_eq!(notes.iter().filter(|note| note.contains(&expected)).count(), 2, "{notes:?}");
    }
}

#[test]
fn damage_found_in_preflight_leaves_the_holder_in_place() {
    let mut world = world_with_report(Mode::Approve, WEST, never_finishes_a_round);
    let id = start_switchover(&mut world);
    world.advance(Millis::secs(2));
    world.worker_report_overrides.insert(WEST.into(), report_digest_mismatch);
    world.advance(Millis::secs(60));
    let promotion = &world.machine.promotions()[&id];
    assert!(!promotion.is_open() && promotion.barrier.is_none(), "{promotion:?}");
    assert_eq!(world.holder(), Some(EAST.into()));
}

#[test]
fn a_round_that_never_finishes_is_recorded_as_inconclusive() {
    let mut world = world_with_report(Mode::Approve, WEST, never_finishes_a_round);
    let id = start_switchover(&mut world);
    world.advance(Millis::secs(60));
    assert!(is_done(&world, id));
    let notes = audit_details(&world, "validated");
    assert_eq!(notes.iter().filter(|note| note.contains("inconclusive")).count(), 2, "{notes:?}");
}

#[test]
fn a_promotion_waits_until_the_caches_are_dropped() {
    let mut world = world_with_report(Mode::Approve, EAST, keeps_its_cache);
    let id = start_switchover(&mut world);
    world.advance(Millis::secs(10));
    let step = world.machine.promotions()[&id].current_step().map(|record| record.step);
    assert_eq!(step, Some(Step::InvalidateCaches));
    assert_eq!(world.holder(), Some(WEST.into()), "writes do not wait");
    world.worker_report_overrides.insert(EAST.into(), report_passing_check);
    world.advance(Millis::secs(3));
    assert!(is_done(&world, id));
}

#[test]
fn a_check_is_audited_when_it_fails_and_when_it_clears() {
    let mut world = world_with_report(Mode::Approve, WEST, report_digest_mismatch);
    world.advance(Millis::secs(20));
    assert_eq!(audit_details(&world, "check_failed"), ["digest in us-west-2: BTC/USD differs"]);
    world.worker_report_overrides.insert(WEST.into(), report_passing_check);
    world.advance(Millis::secs(20));
    assert_eq!(audit_details(&world, "check_cleared"), ["digest in us-west-2 passes"]);
}

#[test]
fn repaired_damage_is_audited_and_blocks_no_switchover() {
    let mut world = world_with_report(Mode::Approve, WEST, |it| {
        report_passing_check(it);
        scope_report(it).set_past_failure(Check::Digest, "BTC/USD differs");
    });
    assert_eq!(audit_details(&world, "check_failed"), ["digest in us-west-2: BTC/USD differs"]);
    assert_eq!(audit_details(&world, "check_cleared"), ["digest in us-west-2 passes"]);
    let id = start_switchover(&mut world);
    world.advance(Millis::secs(15));
    assert!(is_done(&world, id));
}

#[test]
fn read_only_holder_is_diagnosed_and_allows_immediate_failover() {
    let healthy = world_with_report(Mode::Approve, EAST, report_passing_check);
    assert_eq!(choice(&healthy, Kind::Failover), Choice::Refuse);

    let world = world_with_report(Mode::Approve, EAST, cannot_write);
    let degraded = Class::HolderDegraded { scope: warm(), region: EAST.into() };
    let found = diagnose(&world.machine).into_iter().find(|found| found.class == degraded);
    assert_eq!(clauses(found.unwrap().evidence), "w-us-east-1 cannot write: the disk is full");
    assert_ne!(choice(&world, Kind::Failover), Choice::Refuse);
}

#[test]
fn only_the_worker_itself_can_audit_a_known_data_change() {
    let mut world = world_with_report(Mode::Approve, EAST, report_passing_check);
    let session = world.machine.live_lease(&warm()).unwrap().holder.clone();
    let act = |action: &str, detail: &str| {
        let (action, by, detail) = (action.to_owned(), "ana".to_owned(), detail.to_owned());
        let act = DataAct { scope: warm(), action, by, detail };
        Command::AuditDataAct(AuditDataAct { session: session.clone(), act })
    };
    let worker = Actor::Worker(session.worker.to_string());
    let other = Actor::Worker("w-us-west-2".to_owned());
    assert!(world.propose(other, act("mark_lost", "one file")).answer.is_err());
    assert!(world.propose(worker.clone(), act("grant", "one file")).answer.is_err());
    assert!(world.propose(worker.clone(), act("mark_lost", "two\nlines")).answer.is_err());
    assert_eq!(world.propose(worker, act("mark_lost", "one file")).answer, Ok(Outcome::Done));
    assert_eq!(audit_details(&world, "mark_lost"), ["by ana: one file"]);
}

#[test]
fn region_is_verified_only_by_a_current_matching_validation() {
    fn was_cut_off(it: &mut WorkerReport) {
        report_passing_check(it);
        scope_report(it).validation =
            Some(ValidationProgress { validation_round_number: 0, is_current: false });
    }
    let verified = |edit| {
        are_copies_verified(&world_with_report(Mode::Approve, WEST, edit).machine, &WEST.into())
    };
    assert_eq!(
        [verified(report_passing_check), verified(was_cut_off), verified(report_digest_mismatch)],
        [true, false, false]
    );
}

fn failed_checks(world: &World) -> Vec<(String, Severity)> {
    let named = |found: Diagnosis| match found.class {
        Class::CheckFailed { region, .. } => Some((region.to_string(), found.severity)),
        _ => None,
    };
    diagnose(&world.machine).into_iter().filter_map(named).collect()
}

#[test]
fn gap_in_both_replicas_is_blamed_on_the_holder() {
    fn report_missing_trades(it: &mut WorkerReport) {
        set_check_result(it, Check::Coverage, CheckResult::Fail("202 trades missing".into()));
    }
    let mut world = world_with_report(Mode::Approve, WEST, report_missing_trades);
    assert_eq!(failed_checks(&world), [(WEST.to_owned(), Severity::Ticket)]);
    world.worker_report_overrides.insert("eu-west-1".into(), report_missing_trades);
    world.advance(Millis::secs(5));
    assert_eq!(failed_checks(&world), [(EAST.to_owned(), Severity::Ticket)]);
}

#[test]
fn a_check_that_keeps_failing_after_a_split_brain_pages() {
    let world = world_with_report(Mode::Approve, WEST, |it| {
        report_digest_mismatch(it);
        scope_report(it).is_escalated = true;
    });
    assert_eq!(failed_checks(&world), [(WEST.to_owned(), Severity::Page)]);
}

#[test]
fn replica_with_a_foreign_log_neither_blocks_nor_delays_a_move() {
    let mut world = World::running(Mode::Approve);
    world.worker_report_overrides.insert(EU.into(), |report| {
        for copy in report.scopes.values_mut() {
            (copy.highest.epoch, copy.token, copy.end.seq, copy.sealed) =
                (18, Default::default(), 9_000, None);
            copy.is_excluded = true;
        }
    });
    world.advance(Millis::secs(3));
    let id = world.switchover(WEST);
    world.approve("ben", id).unwrap();
    world.advance(Millis::secs(15));
    assert_eq!(world.holder(), Some(WEST.into()));
    assert!(!world.last_promotion().is_open(), "{:#?}", world.last_promotion());
}
