//! Tests that ordinary operator actions and mistakes do not stop writes, and that missed deadlines raise an alert.

use super::world::{EAST, World, approve_command, promotion_request, warm};
use crate::controller::incident::{LocalView, assess, incidents};
use crate::machine::diagnose::{Class, Diagnosis, diagnose};
use crate::machine::notify::due::notices;
use crate::model::command::{Command, CommandResult, OpenSession, Outcome};
use crate::model::notify::NoticeEvent;
use crate::model::plan::Step;
use crate::model::promotion::{self, Kind, State};
use crate::model::refusal::Refusal;
use crate::model::scope::Mode;
use crate::model::session::{SessionKey, WorkerAddresses};
use crate::model::users::Actor;
use crate::types::link_stats::Reach;
use crate::types::time::Millis;

fn stop_worker(world: &mut World) {
    world.workers.get_mut(EAST).unwrap().up = false;
}

fn start_worker(world: &mut World) {
    world.workers.get_mut(EAST).unwrap().restart();
    world.advance(Millis::secs(5));
}

fn crash_and_restart(world: &mut World) {
    stop_worker(world);
    world.advance(Millis::secs(15));
    start_worker(world);
}

fn restart_cleanly(world: &mut World) {
    world.release_lease(Millis::secs(30));
    start_worker(world);
}

fn restart_without_release(world: &mut World) {
    let session = world.scope().lease.clone().unwrap().holder;
    world.end_session(session);
    start_worker(world);
}

fn request_grant_in_place(world: &mut World) -> CommandResult {
    world.run_as_user("ana", promotion_request(Kind::Failover, EAST, None))
}

fn open_second_process(world: &mut World, random: u64) -> CommandResult {
    let worker = format!("w-{EAST}");
    let session =
        SessionKey { worker: worker.as_str().into(), boot: SessionKey::boot_id(7, random) };
    let addresses = WorkerAddresses { api: "second:1".into(), data: "second:2".into() };
    let open = OpenSession { session, region: EAST.into(), addresses };
    world.machine.bar_duplicate(&open)?;
    world.propose(Actor::Worker(worker), Command::OpenSession(open)).answer
}

fn confirmed_diagnoses(world: &World) -> Vec<Diagnosis> {
    diagnose(&world.machine).into_iter().filter(|found| found.confirmed).collect()
}

#[test]
fn clean_restarts_do_not_count_against_the_regrant_limit() {
    let mut world = World::running(Mode::Approve);
    for restart in 0..8 {
        restart_cleanly(&mut world);
        assert_eq!(world.holder(), Some(EAST.into()), "restart {restart}");
    }
    for _ in 0..world.machine.limits().regrant_max {
        crash_and_restart(&mut world);
        assert_eq!(world.holder(), Some(EAST.into()));
    }
    restart_cleanly(&mut world);
    assert_eq!(world.holder(), Some(EAST.into()), "a clean restart is granted even at the limit");
    crash_and_restart(&mut world);
    assert_eq!(world.holder(), None, "crashes still count");
}

#[test]
fn stop_without_release_counts_only_if_the_holder_knew_of_its_lease() {
    let mut world = World::running(Mode::Approve);
    restart_cleanly(&mut world);
    for restart in 0..8 {
        restart_without_release(&mut world);
        assert_eq!(world.holder(), Some(EAST.into()), "restart {restart}");
    }
    for _ in 0..=world.machine.limits().regrant_max {
        world.advance(world.machine.timing().unwrap().ttl);
        restart_without_release(&mut world);
    }
    assert_eq!(world.holder(), None);
}

#[test]
fn vacant_scope_is_granted_in_place_with_approval() {
    let mut world = World::running(Mode::Approve);
    assert!(matches!(request_grant_in_place(&mut world), Err(Refusal::AlreadyThere { .. })));
    (0..=world.machine.limits().regrant_max).for_each(|_| crash_and_restart(&mut world));
    let Ok(Outcome::Promotion { id, people_missing: 1 }) = request_grant_in_place(&mut world)
    else {
        panic!("the request was not opened");
    };
    world.advance(Millis::secs(5));
    assert_eq!(world.holder(), None, "it needs its approvals");
    world.run_as_user("ben", approve_command(id, Some("repaired"))).unwrap();
    world.advance(Millis::secs(30));
    assert_eq!(world.holder(), Some(EAST.into()));
    assert_eq!(
        world.machine.promotions()[&id].state,
        State::Ended(promotion::PromotionOutcome::Done)
    );
    assert!(
        world.machine.open_reviews().next().is_none() && confirmed_diagnoses(&world).is_empty()
    );
    crash_and_restart(&mut world);
    assert_eq!(world.holder(), Some(EAST.into()), "the limit starts anew");
}

#[test]
fn second_process_with_the_same_certificate_is_refused_and_named() {
    let mut world = World::running(Mode::Auto);
    let (lease, audited) = (world.scope().lease.clone(), world.machine.audit_head().end.seq);
    assert!(matches!(open_second_process(&mut world, 0), Err(Refusal::SessionOpen { .. })));
    assert_eq!(confirmed_diagnoses(&world), [], "the first process may have crashed");
    let answers: Vec<CommandResult> = (1..30)
        .map(|attempt| {
            world.advance(Millis::secs(1));
            open_second_process(&mut world, attempt)
        })
        .collect();
    assert!(matches!(answers.last(), Some(Err(Refusal::DuplicateWorker { .. }))), "{answers:?}");
    assert_eq!(world.machine.audit_head().end.seq, audited + 1, "one entry for all attempts");
    world.advance(Millis::mins(1));
    let [found] = &confirmed_diagnoses(&world)[..] else {
        panic!("{:?}", confirmed_diagnoses(&world))
    };
    assert!(
        found.to_summary_line().contains("second:1 has the same certificate"),
        "{}",
        found.to_summary_line()
    );
    assert_eq!(world.scope().lease, lease);
    world.advance(Millis::mins(5));
    assert_eq!((confirmed_diagnoses(&world), world.machine.sessions().len()), (vec![], 3));
}

#[test]
fn second_process_pages_and_gets_no_session_while_the_worker_restarts() {
    let mut world = World::running(Mode::Auto);
    for attempt in 0..150 {
        if attempt == 90 {
            let (conditions, tracker) = Default::default();
            let local = LocalView { region: EAST.into(), wall: world.wall(), conditions, tracker };
            let found = incidents(&world.machine, &diagnose(&world.machine), &local);
            let pages = assess(&world.machine, &diagnose(&world.machine), &local).commands;
            assert!(format!("{pages:?}").contains("started twice"), "{found:?}");
            stop_worker(&mut world);
        }
        assert!(open_second_process(&mut world, attempt).is_err(), "{attempt}");
        world.advance(Millis::secs(1));
    }
}

#[test]
fn moved_worker_gets_a_session_once_the_old_one_expires() {
    let mut world = World::running(Mode::Auto);
    stop_worker(&mut world);
    let opened = (0..60).find(|attempt| {
        let answer = open_second_process(&mut world, *attempt);
        assert!(!matches!(answer, Err(Refusal::DuplicateWorker { .. })));
        world.advance(Millis(500));
        answer.is_ok()
    });
    assert!(opened.is_some_and(|attempt| attempt * 500 <= world.machine.session_expiry().0 + 500));
    assert!(!diagnose(&world.machine).iter().any(|it| it.class.as_str() == "duplicate_worker"));
}

#[test]
fn activation_that_misses_its_deadline_pages_until_it_finishes() {
    let mut world = World::running(Mode::Approve);
    let id = world.switchover("us-west-2");
    world.worker_report_overrides.insert("us-west-2".into(), |report| {
        report.scopes.values_mut().for_each(|scope| scope.first_visible = None);
    });
    world.approve("ben", id).unwrap();
    world.advance(Millis::secs(50));
    assert_eq!(confirmed_diagnoses(&world), []);
    world.advance(Millis::secs(30));
    let classes: Vec<Class> =
        confirmed_diagnoses(&world).into_iter().map(|found| found.class).collect();
    assert_eq!(
        classes,
        [Class::PromotionOverdue { promotion: id, scope: warm(), step: Step::Activate }]
    );
    let is_notified = |world: &World| {
        notices(&world.machine).iter().any(|it| it.key.event == NoticeEvent::Overdue && it.urgent)
    };
    assert!(is_notified(&world));
    world.worker_report_overrides.clear();
    world.advance(Millis::secs(5));
    assert!(confirmed_diagnoses(&world).is_empty() && !is_notified(&world));
}

#[test]
fn stopped_worker_is_not_diagnosed_as_a_link_fault() {
    let mut world = World::running(Mode::Approve);
    world.workers.get_mut("eu-west-1").unwrap().up = false;
    for region in [EAST, "us-west-2"] {
        world.report_overrides.insert(region.into(), |report| {
            let path = report.data.get_mut("eu-west-1").unwrap();
            path.reach = Reach::Down { for_ms: Millis::secs(20) };
        });
    }
    world.advance(Millis::secs(20));
    let mut classes: Vec<Class> =
        confirmed_diagnoses(&world).into_iter().map(|found| found.class).collect();
    classes.retain(|class| !matches!(class, Class::HolderLost { .. }));
    assert_eq!(classes, [Class::WorkerDown { region: "eu-west-1".into() }]);
}
