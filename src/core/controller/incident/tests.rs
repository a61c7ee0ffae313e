use crate::machine::diagnose::diagnose;
use crate::machine::notify::due::due_deliveries;
use crate::machine::tests::world::{EAST, EU, WEST, World, webhook_driver};
use crate::model::backup_state::BackupState;
use crate::model::checks::{Check, CheckResult};
use crate::model::command::{Command, SetLink};
use crate::model::disk_space::{DiskSpace, SpaceTrend};
use crate::model::fresh_pairs::FreshPairs;
use crate::model::notify::{EscalationLevel, Notice, Notify, Way};
use crate::model::report::{DiskState, FailedReads, FeedState, RegionReport, WorkerReport};
use crate::model::scope::{Mode, Tier};
use crate::model::users::Actor;
use crate::types::link_stats::Path;
use crate::types::region::Link;
use crate::types::time::LogTime;

use super::*;

fn world() -> World {
    let mut world = World::running(Mode::Approve);
    let driver = webhook_driver("http://p");
    let ladder = vec![EscalationLevel { after: Millis::ZERO, ring: vec!["pager".into()] }];
    let notify = Notify { drivers: [("pager".into(), driver)].into(), ladder };
    world.machine.cluster.as_mut().unwrap().config.notify = notify;
    world
}

fn local_view(world: &World) -> LocalView {
    let tracker = world.incident_tracker.clone();
    LocalView { region: WEST.into(), wall: world.wall(), conditions: BTreeMap::new(), tracker }
}

fn checked_incidents(world: &World) -> Vec<ActiveIncident> {
    let diagnoses = diagnose(&world.machine);
    let found = incidents(&world.machine, &diagnoses, &local_view(world));
    for diagnosis in diagnoses.iter().filter(|it| it.is_shown()) {
        let holders = found.iter().filter(|it| it.symptoms.contains(&diagnosis.class));
        assert_eq!(holders.count(), 1, "{diagnosis:?} in {found:?}");
    }
    found
}

fn pass_second(world: &mut World) {
    world.advance(Millis::secs(1));
    world.incident_tracker = local_view(world).observed(&world.machine, Millis::secs(1));
}

fn assessment(world: &World) -> Assessment {
    assess(&world.machine, &diagnose(&world.machine), &local_view(world))
}

/// Acts as the leader for some seconds. Returns the incidents of each second, and the notices that were sent.
fn run_as_leader(world: &mut World, seconds: u64) -> (Vec<Vec<ActiveIncident>>, Vec<Notice>) {
    let (mut all, mut sent) = (Vec::new(), Vec::new());
    for _ in 0..seconds {
        pass_second(world);
        let found = checked_incidents(world);
        let mut commands = assessment(world).commands;
        let is_connected = world.machine.regions()[EAST].link == Link::Connected;
        if is_connected && found.iter().any(|it| it.cause.as_str() == "region_lost" && it.confirmed)
        {
            let link = Link::Isolated { since: world.now };
            commands.push(Command::SetLink(SetLink { region: EAST.into(), link }));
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
        assert!(only.subject == EAST && only.cause.as_str().starts_with("region_"), "{only:#?}");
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
    assert!(
        all.iter().all(|found| found.len() == 1 && found[0].cause.as_str() == "slow_disk"),
        "{all:#?}"
    );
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
fn copy_with_a_failing_task_is_replaced_only_if_it_is_damaged_too() {
    fn fail(report: &mut WorkerReport, checks: [Check; 2]) {
        let failure = CheckResult::Fail("no space".to_owned());
        for check in checks {
            report.scopes.values_mut().for_each(|it| it.set_check(check, &failure));
        }
    }
    type Fault = fn(&mut WorkerReport);
    let faults: [(Fault, &str); 2] = [
        (
            |it| fail(it, [Check::Tasks, Check::Coverage]),
            "keep the copy; see which background task",
        ),
        (|it| fail(it, [Check::Tasks, Check::Chain]), "lost-copy"),
    ];
    for (fault, expected) in faults {
        let mut world = world();
        world.worker_report_overrides.insert(WEST.into(), fault);
        world.advance(Millis::secs(2));
        let class =
            Class::CheckFailed { scope: "warm/global".parse().unwrap(), region: WEST.into() };
        let advice = remedy(&world.machine, &class).unwrap();
        assert!(advice.contains(expected), "{advice}");
    }
}

#[test]
fn unrelated_faults_stay_separate_incidents() {
    let mut world = world();
    world.cut_links.insert(("us-west-2".into(), "eu-west-1".into()), world.now);
    world.report_overrides.insert(EAST.into(), |report| report.disk = DiskState::Slow);
    world.advance(Millis::secs(20));
    let mut causes: Vec<String> =
        checked_incidents(&world).into_iter().map(|it| it.cause.to_string()).collect();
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
        let local = LocalView { region: EAST.into(), conditions, ..local_view(&world) };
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
fn slow_commits_page_once_candles_stop_even_if_log_time_stands_still() {
    let mut world = world();
    world.advance(Millis::secs(30));
    let conditions = [(2, NodeCondition::DiskSlow), (3, NodeCondition::DiskSlow)].into();
    let mut local = LocalView { conditions, ..local_view(&world) };
    for second in 1..=100 {
        local.wall = local.wall + Millis::secs(1);
        local.tracker = local.observed(&world.machine, Millis::secs(1));
        let found = incidents(&world.machine, &diagnose(&world.machine), &local);
        let [only] = &found[..] else { panic!("{found:?}") };
        let pages = only.severity == Severity::Page && only.confirmed;
        assert_eq!(only.cause.as_str(), "commits_slow");
        assert!(pages == (second > 90) || (85..95).contains(&second), "{second}: {only:?}");
    }
}

fn in_all_regions(world: &mut World, change: fn(&mut WorkerReport)) {
    world.worker_report_overrides = world.workers.keys().map(|it| (it.clone(), change)).collect();
}

fn old_data(report: &mut WorkerReport) {
    for it in report.scopes.values_mut() {
        it.watermark = it.watermark - Millis::secs(100);
        it.input = it.watermark;
        it.set_check(Check::Coverage, &CheckResult::Fail("9 trades are missing".to_owned()));
    }
}

fn venue_down(report: &mut WorkerReport) {
    report.feeds.insert("kraken".to_owned(), FeedState::default());
}

fn stale_pairs(report: &mut WorkerReport) {
    let pairs = FreshPairs { venue: "kraken".to_owned(), fresh: 130, all: 200, stale_since: None };
    report.scopes.values_mut().for_each(|it| it.fresh_pairs.push(pairs.clone()));
}

#[test]
fn every_outage_pages_without_any_diagnosis() {
    type Fault = fn(&mut World);
    let faults: [(Fault, &str); 5] = [
        (|it| it.lost_regions = [(EAST.into(), it.now)].into(), "no new candles in warm/global"),
        (
            |it| it.lost_regions = [(WEST.into(), it.now)].into(),
            "readers of warm/global in us-west-2",
        ),
        (|it| in_all_regions(it, old_data), "readers of warm/global in eu-west-1, us-east-1 and"),
        (|it| in_all_regions(it, venue_down), "from kraken in warm/global"),
        (|it| in_all_regions(it, stale_pairs), "70 of 200 kraken pairs in warm/global"),
    ];
    for (fault, effect) in faults {
        let mut world = world();
        world.advance(Millis::secs(30));
        fault(&mut world);
        (0..90).for_each(|_| pass_second(&mut world));
        let found = incidents(&world.machine, &[], &local_view(&world));
        assert_eq!(assessment(&world).commands.len(), 1, "{found:#?}");
        assert!(found[0].effect.contains(effect), "{found:#?}");
    }
}

#[test]
fn late_replicas_are_one_page_about_the_holder_and_are_kept() {
    let mut world = world();
    world.advance(Millis::secs(30));
    in_all_regions(&mut world, old_data);
    world.worker_report_overrides.remove(EAST);
    for other in [WEST, "eu-west-1"] {
        world.cut_links.insert((EAST.into(), other.into()), world.now);
    }
    let (all, sent) = run_as_leader(&mut world, 40);
    assert!(all.iter().flatten().all(|it| !it.action.contains("lost-copy")), "{all:#?}");
    let ([incident], [page]) = (&all[39][..], &sent[..]) else {
        panic!("{:#?} {sent:#?}", all[39])
    };
    assert_eq!(incident.headline, "us-east-1 cannot replicate");
    assert!(
        page.urgent && page.summary.contains("warm/global in eu-west-1 and us-west-2"),
        "{page:?}"
    );
}

#[test]
fn unreachable_holder_is_one_page_although_a_replica_was_away() {
    fn no_data_from_east(report: &mut RegionReport) {
        report.data.insert(EAST.into(), Path::down(Millis::secs(100)));
    }
    fn west_still_looks_down(report: &mut RegionReport) {
        no_data_from_east(report);
        report.data.insert(WEST.into(), Path::down(Millis::secs(100)));
    }
    // When the west returns, it shows whether the fault lies with the holder or with the other replica.
    for affected in [&[EU, WEST][..], &[EU]] {
        let mut world = world();
        world.advance(Millis::secs(30));
        world.lost_regions.insert(WEST.into(), world.now);
        let mut sent = run_as_leader(&mut world, 70).1;
        for region in affected {
            world.report_overrides.insert((*region).into(), no_data_from_east);
            world.worker_report_overrides.insert((*region).into(), old_data);
        }
        sent.extend(run_as_leader(&mut world, 40).1);
        world.lost_regions.clear();
        world.report_overrides.insert(EU.into(), west_still_looks_down);
        let before = world.machine.incidents().clone();
        sent.extend(run_as_leader(&mut world, 5).1);
        assert_eq!(world.machine.incidents(), &before, "the return opens no incident");
        world.report_overrides.insert(EU.into(), no_data_from_east);
        sent.extend(run_as_leader(&mut world, 40).1);
        let pages = sent.iter().filter(|it| it.urgent && it.summary.contains("cannot replicate"));
        assert_eq!(pages.map(|it| it.alert.as_str()).collect::<Vec<_>>(), [EAST], "{sent:#?}");
    }
}

#[test]
fn venue_outage_ends_only_when_a_worker_receives_the_venue() {
    let mut world = world();
    in_all_regions(&mut world, venue_down);
    let mut sent = run_as_leader(&mut world, 40).1;
    for region in [WEST, "eu-west-1", EAST] {
        world.workers.get_mut(region).unwrap().up = false;
        sent.extend(run_as_leader(&mut world, 100).1);
    }
    let events = |sent: &[Notice]| -> Vec<bool> {
        sent.iter().filter(|it| it.alert == "kraken").map(|it| it.resolves).collect()
    };
    assert_eq!(events(&sent), [false]);
    world.workers.values_mut().for_each(|it| it.up = true);
    in_all_regions(&mut world, |it| {
        it.feeds.insert("kraken".to_owned(), FeedState { live: true, ..FeedState::default() });
    });
    assert_eq!(events(&run_as_leader(&mut world, 60).1), [true]);
}

#[test]
fn page_about_a_region_ends_only_when_its_candles_are_newer_than_the_page() {
    let mut world = world();
    world.advance(Millis::secs(100));
    world.worker_report_overrides.insert(WEST.into(), old_data);
    assert_eq!(run_as_leader(&mut world, 40).1.len(), 1);
    let is_page_held =
        |world: &World| assessment(world).phases.values().any(|it| *it != Phase::Paged);
    assert!(!is_page_held(&world));
    world.worker_report_overrides.insert(WEST.into(), |report| {
        report.scopes.values_mut().for_each(|it| it.watermark = it.watermark - Millis::secs(45));
    });
    assert_eq!(run_as_leader(&mut world, 20).1, []);
    assert!(is_page_held(&world), "an incident without an effect wakes no one");
    assert!(matches!(&run_as_leader(&mut world, 40).1[..], [notice] if notice.resolves));
}

#[test]
fn old_copy_pages_in_time_although_its_worker_dies() {
    let mut world = world();
    world.advance(Millis::secs(100));
    world.worker_report_overrides.insert(WEST.into(), old_data);
    assert_eq!(run_as_leader(&mut world, 10).1, []);
    world.workers.get_mut(WEST).unwrap().up = false;
    assert!(matches!(&run_as_leader(&mut world, 30).1[..], [page] if page.urgent));
}

#[test]
fn worker_that_restarts_during_a_venue_outage_pages_only_if_it_stays_away() {
    for (absence, paged) in [(20, &["kraken"][..]), (60, &["kraken", WEST])] {
        let mut world = world();
        world.advance(Millis::secs(100));
        in_all_regions(&mut world, |report| {
            venue_down(report);
            report
                .scopes
                .values_mut()
                .for_each(|it| it.watermark = it.watermark - Millis::secs(100));
        });
        let mut sent = run_as_leader(&mut world, 90).1;
        world.workers.get_mut(WEST).unwrap().up = false;
        sent.extend(run_as_leader(&mut world, absence).1);
        world.workers.get_mut(WEST).unwrap().up = true;
        sent.extend(run_as_leader(&mut world, 40).1);
        let pages = sent.iter().filter(|it| it.urgent).map(|it| it.alert.as_str());
        assert_eq!(pages.collect::<Vec<_>>(), paged, "{sent:#?}");
    }
}

#[test]
fn venues_that_fail_together_are_one_page() {
    let mut world = world();
    in_all_regions(&mut world, |it| {
        it.feeds = ["kraken", "okx"].map(|it| (it.to_owned(), FeedState::default())).into()
    });
    let sent = run_as_leader(&mut world, 90).1;
    assert!(
        matches!(&sent[..], [page] if page.summary.contains("from kraken and okx")),
        "{sent:#?}"
    );
}

#[test]
fn diagnosis_without_an_effect_is_a_ticket() {
    let mut world = world();
    world.report_overrides.insert(WEST.into(), |report| report.disk = DiskState::Full);
    let (all, sent) = run_as_leader(&mut world, 120);
    assert_eq!((all[119][0].severity, sent), (Severity::Ticket, Vec::new()));
}

#[test]
fn each_page_of_a_long_outage_has_a_new_key_and_all_are_resolved() {
    let mut world = world();
    world.lost_regions.insert(EAST.into(), world.now);
    let drivers = &mut world.machine.cluster.as_mut().unwrap().config.notify.drivers;
    drivers.get_mut("pager").unwrap().way = Way::Pagerduty { url: "http://p".to_owned() };
    world.is_random = true; // The audit entries of half an hour are not pinned.
    let mut sent = run_as_leader(&mut world, 33 * 60).1;
    world.lost_regions.clear();
    sent.extend(run_as_leader(&mut world, 60).1);
    let (mut open, mut paged) = (std::collections::BTreeSet::new(), Vec::new());
    for notice in &sent {
        if notice.resolves {
            open.remove(&notice.pager_key);
        } else if notice.urgent {
            assert!(open.insert(&notice.pager_key), "{notice:?} notifies no one");
            paged.push(notice.pager_key.as_str());
        }
    }
    paged.sort_unstable();
    assert_eq!(paged, ["P-1/expiring", "P-2", EAST, "us-east-1/still_isolated"]);
    assert!(open.is_empty(), "{open:?}");
}

fn failing_reads(report: &mut WorkerReport) {
    report.failed_reads = Some(FailedReads::new(9, 10, "bad sector"));
}

fn pages(sent: &[Notice]) -> Vec<&str> {
    sent.iter().filter(|it| it.urgent).map(|it| it.summary.as_str()).collect()
}

#[test]
fn failing_reads_of_any_period_page_once_and_a_short_burst_does_not() {
    for (on, off, expected) in [(40, 200, 0), (200, 0, 1), (30, 30, 1), (4, 4, 1), (40, 4, 1)] {
        let (mut world, mut sent) = (world(), Vec::new());
        for _ in 0..240_u64.div_ceil(on + off) {
            world.worker_report_overrides.insert(WEST.into(), failing_reads);
            sent.extend(run_as_leader(&mut world, on).1);
            world.worker_report_overrides.clear();
            sent.extend(run_as_leader(&mut world, off).1);
        }
        sent.extend(run_as_leader(&mut world, 60).1);
        assert_eq!(pages(&sent).len(), expected, "{on} {off}: {sent:#?}");
        assert!(
            pages(&sent)
                .iter()
                .all(|it| it.starts_with("reads fail in us-west-2: 9 of the last 10"))
        );
        assert_eq!(world.machine.open_incidents().count(), 0);
    }
}

fn space(free_gib: u64) -> DiskSpace {
    DiskSpace { free: free_gib << 30, size: 100 << 30 }
}

#[test]
fn nearly_full_disks_page_once_until_they_have_space() {
    let mut world = world();
    for region in [EAST, WEST] {
        world.report_overrides.insert(region.into(), |it| it.space = Some(space(2)));
    }
    assert!(run_as_leader(&mut world, 50).1.is_empty());
    let sent = run_as_leader(&mut world, 60).1;
    assert!(
        matches!(pages(&sent)[..], [page] if page.contains("us-east-1 is 98 % full; a disk in us-west-2")),
        "{sent:?}"
    );
    for region in [EAST, WEST] {
        world.report_overrides.insert(region.into(), |it| it.space = Some(space(50)));
    }
    assert!(run_as_leader(&mut world, 30).1.iter().any(|it| it.resolves));
}

#[test]
fn disk_that_fills_up_within_a_minute_pages_before_readers_notice() {
    let mut world = world();
    world.report_overrides.insert(WEST.into(), |it| it.space = Some(space(2)));
    assert!(run_as_leader(&mut world, 20).1.is_empty());
    world
        .report_overrides
        .insert(WEST.into(), |it| (it.space, it.disk) = (Some(space(0)), DiskState::Full));
    let sent = run_as_leader(&mut world, 90).1;
    assert!(matches!(pages(&sent)[..], [page] if page.contains("us-west-2 is full")), "{sent:?}");
    // The disk takes writes again a little before its free space is reported.
    world.report_overrides.insert(WEST.into(), |it| it.space = Some(space(0)));
    let sent = run_as_leader(&mut world, 8).1;
    assert!(pages(&sent).is_empty(), "{sent:?}");
}

/// The bytes that a host with 800 pairs uses after some hours, by the figures in `docs/sizing.md`.
fn used_after(hours: u64, trades_per_day: u64) -> u64 {
    let growing = |per_day: u64, days_max: u64| per_day * hours.min(days_max * 24) / 24;
    let system_and_queue = (2 << 30) + growing(trades_per_day * 200, 1);
    let warm = growing(800 * 300_000, 30) + growing(700_000_000, 7);
    let cold_per_day = trades_per_day * 15 + 800 * 1440 * 50;
    let cold = growing(cold_per_day, 366) + growing(2 * cold_per_day, 30);
    let compaction = if hours % 24 == 1 { cold_per_day } else { 0 };
    system_and_queue + warm + cold + compaction + growing((4 << 30) / 30, 30)
}

#[test]
fn year_fits_the_advised_disk_and_a_fifth_of_it_pages_a_week_ahead() {
    for trades_per_day in [300_000, 1_000_000, 5_000_000] {
        let outcome = |size: u64| {
            let (mut trend, mut paged_at) = (SpaceTrend::default(), None);
            for hour in 0..366 * 24 {
                let Some(free) = size.checked_sub(used_after(hour, trades_per_day)) else {
                    return (paged_at, Some(hour));
                };
                trend.record(DiskSpace { free, size }, LogTime(hour * 3_600_000));
                let is_urgent = trend.warning(paged_at.is_some()).is_some_and(|it| it.is_urgent);
                paged_at = is_urgent.then(|| paged_at.unwrap_or(hour));
            }
            (paged_at, None)
        };
        assert_eq!(outcome(100 << 30), (None, None), "{trades_per_day}");
        let (paged_at, full_at) = outcome(20 << 30);
        assert!(
            paged_at.unwrap() + 7 * 24 <= full_at.unwrap(),
            "{trades_per_day}: {paged_at:?} {full_at:?}"
        );
    }
}

#[test]
fn one_large_import_does_not_move_the_forecast() {
    let mut trend = SpaceTrend::default();
    for hour in 0..24 * 5 {
        trend.record(space(if hour < 3 { 90 } else { 30 }), LogTime(hour * 3_600_000));
        assert_eq!(trend.warning(false), None, "{hour}");
    }
}

fn set_backup(report: &mut WorkerReport, age: Option<Millis>, failure: Option<&str>) {
    for it in report.scopes.values_mut() {
        let (at, failure) = (
            age.map(|age| WallTime(it.watermark.0 / 3_600_000 * 3_600_000) - age),
            failure.map(Into::into),
        );
        it.backup = Some(BackupState { at, failure, has_destination: true, ..Default::default() });
    }
}

#[test]
fn due_backup_is_ordered_from_the_holder_then_from_another_copy_and_pages_if_none_can_take_it() {
    let mut world = world();
    type Override = fn(&mut WorkerReport);
    let mut step = |overrides: &[(&str, Override)]| {
        world.worker_report_overrides.extend(overrides.iter().map(|(at, it)| ((*at).into(), *it)));
        let (found, sent) = run_as_leader(&mut world, 15);
        let severity = found.last().unwrap().first().map(|it| it.severity);
        (
            world.scope().backups.ordered_from.as_ref().map(ToString::to_string),
            severity,
            pages(&sent).len(),
        )
    };
    let old: fn(&mut WorkerReport) = |it| set_backup(it, Some(Millis::days(20)), None);
    let failed: fn(&mut WorkerReport) =
        |it| set_backup(it, Some(Millis::days(20)), Some("not mounted"));
    let fresh: fn(&mut WorkerReport) = |it| set_backup(it, Some(Millis::ZERO), None);
    assert_eq!(step(&[(EAST, old), (WEST, old)]), (Some(EAST.into()), None, 0));
    assert_eq!(step(&[(EAST, failed)]), (Some(WEST.into()), Some(Severity::Ticket), 0));
    assert_eq!(step(&[(WEST, failed)]), (Some(WEST.into()), Some(Severity::Page), 1));
    assert_eq!(step(&[(EAST, old), (WEST, fresh)]), (None, None, 0));
}

#[test]
fn three_hosts_without_a_backup_or_a_pager_have_something_to_do() {
    for (group, primary) in [("global", EAST), ("eu", EU)] {
        let mut world = World::of(ScopeId::new(Tier::Warm, group), primary, Mode::Approve);
        world.advance(Millis::secs(90));
        assert!(checked_incidents(&world).is_empty());
        for (name, region) in &mut world.machine.cluster.as_mut().unwrap().config.regions {
            region.api = format!("{name}.internal:7400");
        }
        assert_eq!(world.incident_causes(), ["backup_at_risk", "no_pager"]);
        assert_eq!(checked_incidents(&world)[0].action.contains(primary), group == "eu");
    }
}

#[test]
fn holder_that_keeps_failing_is_moved_and_one_that_fails_once_is_not() {
    for (spells, is_moved) in [(1, false), (3, true)] {
        let mut world = World::running(Mode::Auto);
        world.advance(Millis::secs(30));
        for _ in 0..spells {
            let worker = world.workers.remove(EAST).unwrap();
            world.advance(Millis::secs(45));
            world.workers.insert(EAST.into(), worker);
            world.advance(Millis::secs(4));
        }
        assert_eq!(world.scope().assigned.as_str() != EAST, is_moved, "{:?}", world.scope());
    }
}

#[test]
fn fork_is_merged_without_a_user_and_a_refused_merge_is_tried_less_and_less_often() {
    use crate::model::reconcile::{End, Fates};
    fn add_fork(report: &mut WorkerReport) {
        let token = crate::types::token::Token { incarnation: 0, epoch: 1 };
        let (name, scope) = ("f".into(), crate::machine::tests::world::warm());
        let fork =
            crate::model::report::Fork { name, token, from_seq: 9, to_seq: 9, rows: 3, bytes: 300 };
        report.scopes.entry(scope).or_default().forks = vec![fork];
    }
    let mut world = world();
    world.worker_report_overrides.insert(WEST.into(), add_fork);
    world.merge_outcome = End::Failed { why: "the venue does not confirm it".to_owned() };
    let open = crate::model::command::OpenReview {
        scope: world.scope().id.clone(),
        what: "3 rows".into(),
    };
    world.propose(Actor::Controller, Command::OpenReview(open)).answer.unwrap();
    let mut orders = std::collections::BTreeSet::new();
    for minute in 1..=15 {
        world.advance(Millis::secs(59));
        orders.extend(world.machine.reconciliations().values().map(|it| it.order.id));
        let expected = [2, 4, 8].iter().filter(|due| **due < minute).count();
        assert_eq!(orders.len(), expected, "minute {minute}");
    }
    assert!(world.machine.reviews()[&1].decided.is_none());

    let fates = Fates { merged: 3, ..Fates::default() };
    world.merge_outcome =
        End::Settled { fates, trades: 3, at: crate::types::position::Position::START };
    world.advance(Millis::mins(3));
    assert!(world.machine.reviews()[&1].decided.is_some());
    assert!(world.machine.reconciliations().values().all(|it| it.order.is_automatic));
}
