use crate::machine::diagnose::diagnose;
use crate::machine::notify::due::due_deliveries;
use crate::machine::tests::world::{EAST, World, webhook_driver};
use crate::model::checks::{Check, CheckResult};
use crate::model::command::{Command, SetLink};
use crate::model::incident::CloseIncident;
use crate::model::notify::{EscalationLevel, Notice, Notify};
use crate::model::report::DiskState;
use crate::model::scope::Mode;
use crate::model::users::Actor;
use crate::types::region::Link;

use super::*;

fn world() -> World {
    let mut world = World::at_latest_version(Mode::Approve);
    let driver = webhook_driver("http://p");
    let ladder = vec![EscalationLevel { after: Millis::ZERO, ring: vec!["pager".into()] }];
    let notify = Notify { drivers: [("pager".into(), driver)].into(), ladder };
    world.machine.cluster.as_mut().unwrap().config.notify = notify;
    world
}

fn checked_incidents(world: &World) -> Vec<ActiveIncident> {
    let local =
        LocalView { region: "us-west-2".into(), wall: world.wall(), conditions: BTreeMap::new() };
    let diagnoses = diagnose(&world.machine);
    let found = incidents(&world.machine, &diagnoses, &local);
    for diagnosis in diagnoses.iter().filter(|it| it.is_shown()) {
        let holders = found.iter().filter(|it| it.symptoms.contains(&diagnosis.class));
        assert_eq!(holders.count(), 1, "{diagnosis:?} in {found:?}");
    }
    found
}

/// Acts as the leader for some seconds. Returns the incidents of each second, and the notices that were sent.
fn run_as_leader(world: &mut World, seconds: u64) -> (Vec<Vec<ActiveIncident>>, Vec<Notice>) {
    let (mut all, mut sent) = (Vec::new(), Vec::new());
    for _ in 0..seconds {
        world.advance(Millis::secs(1));
        let found = checked_incidents(world);
        let mut commands = open_incident_commands(&world.machine, &found);
        let is_connected = world.machine.regions()[EAST].link == Link::Connected;
        if is_connected && found.iter().any(|it| it.cause == "region_lost" && it.confirmed) {
            let link = Link::Isolated { since: world.now };
            commands.push(Command::SetLink(SetLink { region: EAST.into(), link }));
        }
        if found.is_empty() && world.machine.open_incident(EAST).is_some() {
            let close = CloseIncident { subject: EAST.into(), ago: Millis::ZERO };
            commands.push(Command::CloseIncident(close));
        }
        for command in commands {
            world.propose(Actor::Controller, command).answer.unwrap();
        }
        for call in due_deliveries(&world.machine) {
            world.record_delivery(call.key(), None);
            sent.push(call.notice);
        }
        all.push(found);
    }
    (all, sent)
}

fn assert_one_page_and_one_resolve(sent: &[Notice]) {
    let of_incident = || sent.iter().filter(|it| it.alert == EAST);
    assert_eq!(sent.iter().filter(|it| it.urgent).count(), 1, "{sent:#?}");
    assert_eq!(of_incident().filter(|it| it.urgent).count(), 1, "{sent:#?}");
    assert_eq!(of_incident().filter(|it| it.resolves).count(), 1, "{sent:#?}");
    let page = sent.iter().find(|it| it.urgent).unwrap();
    assert_eq!(page.command.as_deref(), Some("cryptorun replication approve P-1"));
}

#[test]
fn lost_region_is_one_incident_with_one_page_and_one_resolve() {
    let mut world = world();
    world.lost_regions.insert(EAST.into(), world.now);
    let (all, mut sent) = run_as_leader(&mut world, 90);
    for found in &all[5..] {
        let [only] = found.as_slice() else { panic!("{found:#?}") };
        assert!(only.subject == EAST && only.cause.starts_with("region_"), "{only:#?}");
        let text = format!("{} {} {} {:?}", only.headline, only.effect, only.action, only.command);
        assert!(text.split_whitespace().count() <= 50, "{text}");
    }
    let (early, late) = (&all[7][0], &all[89][0]);
    assert!(early.headline.contains("has not responded for 8") && !early.confirmed, "{early:#?}");
    assert_eq!(late.headline, "us-east-1 is lost");
    assert!(late.effect.starts_with("no new candles in warm/global for "), "{late:#?}");
    world.lost_regions.clear();
    sent.extend(run_as_leader(&mut world, 30).1);
    assert_one_page_and_one_resolve(&sent);
}

#[test]
fn full_disk_explains_its_degraded_holder() {
    let mut world = world();
    world.report_overrides.insert(EAST.into(), |report| report.disk = DiskState::Full);
    world.worker_report_overrides.insert(EAST.into(), |report| {
        let full = CheckResult::Fail("no space".to_owned());
        report.scopes.values_mut().for_each(|it| it.set_check(Check::Writable, &full));
    });
    let (all, mut sent) = run_as_leader(&mut world, 30);
    assert!(all.iter().all(|found| found.len() == 1 && found[0].cause == "slow_disk"), "{all:#?}");
    (world.report_overrides, world.worker_report_overrides) = Default::default();
    sent.extend(run_as_leader(&mut world, 30).1);
    assert_one_page_and_one_resolve(&sent);
}

#[test]
fn full_disk_explains_failed_checks_before_the_node_reports_it() {
    let mut world = world();
    world.worker_report_overrides.insert(EAST.into(), |report| {
        report.disk = DiskState::Full;
        let full = CheckResult::Fail("no space".to_owned());
        report.scopes.values_mut().for_each(|it| it.set_check(Check::Chain, &full));
    });
    world.advance(Millis::secs(2));
    let headlines: Vec<String> =
        checked_incidents(&world).into_iter().map(|it| it.headline).collect();
    assert_eq!(headlines, ["a disk in us-east-1 is full"]);
}

#[test]
fn unrelated_faults_stay_separate_incidents() {
    let mut world = world();
    world.cut_links.insert(("us-west-2".into(), "eu-west-1".into()), world.now);
    world.report_overrides.insert(EAST.into(), |report| report.disk = DiskState::Slow);
    world.advance(Millis::secs(20));
    let mut causes: Vec<String> =
        checked_incidents(&world).into_iter().map(|it| it.cause).collect();
    causes.sort();
    assert_eq!(causes, ["link_cut", "slow_disk"]);
}

#[test]
fn conditions_of_nodes_are_named_and_divergence_pages() {
    use NodeCondition::{DiskHung, DiskSlow, Diverged};
    let mut world = world();
    world.advance(Millis::secs(6));
    let found = |conditions: &[(u64, NodeCondition)]| {
        let conditions = conditions.iter().copied().collect();
        let local = LocalView { region: EAST.into(), wall: world.wall(), conditions };
        let all = incidents(&world.machine, &diagnose(&world.machine), &local);
        all.into_iter().map(|it| format!("{} {:?}", it.cause, it.severity)).collect::<Vec<_>>()
    };
    assert_eq!(found(&[]), [""; 0]);
    assert_eq!(found(&[(2, DiskSlow)]), ["node_disk_slow Ticket"]);
    assert_eq!(found(&[(2, DiskSlow), (3, DiskHung)]), ["commits_slow Ticket"]);
    assert_eq!(
        found(&[(2, DiskHung), (3, Diverged)]),
        ["nodes_diverged Page", "node_disk_hung Ticket"]
    );
}

#[test]
fn slow_commits_page_once_a_holder_keeps_losing_its_lease() {
    let mut world = world();
    world.advance(Millis::secs(6));
    let conditions = [(2, NodeCondition::DiskSlow), (3, NodeCondition::DiskSlow)].into();
    let local = LocalView { region: EAST.into(), wall: world.wall(), conditions };
    for expected in [Severity::Ticket, Severity::Ticket, Severity::Page] {
        let found = incidents(&world.machine, &diagnose(&world.machine), &local);
        let [only] = &found[..] else { panic!("{found:?}") };
        assert_eq!((only.cause.as_str(), only.severity), ("commits_slow", expected));
        world.end_session(world.scope().lease.as_ref().unwrap().holder.clone());
        world.advance(Millis::secs(8));
        assert_eq!(world.holder(), Some(EAST.into()));
    }
}

#[test]
fn slow_commits_page_once_candles_stop_even_if_log_time_stands_still() {
    let mut world = world();
    world.advance(Millis::secs(6));
    let severity_after = |world: &World, seconds| {
        let conditions = [(2, NodeCondition::DiskSlow), (3, NodeCondition::DiskSlow)].into();
        let wall = world.wall() + Millis::secs(seconds);
        let local = LocalView { region: EAST.into(), wall, conditions };
        let found = incidents(&world.machine, &diagnose(&world.machine), &local);
        found.iter().find(|it| it.cause == "commits_slow").unwrap().severity
    };
    assert_eq!(severity_after(&world, 30), Severity::Ticket);
    assert_eq!(severity_after(&world, 90), Severity::Page);
    world.lose_holder_region();
    assert_eq!(severity_after(&world, 90), Severity::Ticket, "the lost region has its own page");
}
