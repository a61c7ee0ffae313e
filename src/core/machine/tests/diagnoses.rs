//! Tests that reports produce each class of `docs/detection.md`, and that similar classes are told apart.

use super::world::{EAST, EU, WEST, World, approve_command, promotion_request, warm};
use crate::machine::decide::{self, MoveRequest};
use crate::machine::diagnose::{Class, Diagnosis, diagnose, health, node_clock_offset};
use crate::model::change::Change;
use crate::model::decision::{Choice, PredicateName, Verdict};
use crate::model::promotion::{Kind, PromotionOutcome, State};
use crate::model::refusal::Refusal;
use crate::model::report::{Answers, DiskState, FeedState, RegionReport, WorkerReport};
use crate::model::scope::Mode;
use crate::model::severity::Severity;
use crate::types::clock_offset::Offset;
use crate::types::fact::clauses;
use crate::types::link_stats::{Path, Reach};
use crate::types::time::{Millis, WallTime};

const NONE: [&str; 0] = [];

/// Returns the classes of the confirmed diagnoses.
fn confirmed_classes(world: &World) -> Vec<String> {
    let confirmed = diagnose(&world.machine).into_iter().filter(|found| found.confirmed);
    confirmed.map(|found| found.class.to_string()).collect()
}

fn only_diagnosis(world: &World) -> Diagnosis {
    let mut all = diagnose(&world.machine);
    assert_eq!(all.len(), 1, "{all:?}");
    all.remove(0)
}

fn override_report(world: &mut World, region: &str, edit: fn(&mut RegionReport)) {
    world.report_overrides.insert(region.into(), edit);
}

fn set_feed(report: &mut RegionReport, live: bool) {
    report.feeds.insert("kraken".to_owned(), FeedState { live, ..FeedState::default() });
}

fn feed_down(report: &mut RegionReport) {
    set_feed(report, false);
}

fn feed_up(report: &mut RegionReport) {
    set_feed(report, true);
}

#[test]
fn venue_failure_is_local_in_one_region_and_outage_in_two() {
    let mut world = World::running(Mode::Approve);
    override_reports(&mut world, [feed_down, feed_up, feed_up]);
    world.advance(Millis::secs(20));
    assert_eq!(confirmed_classes(&world), NONE, "a brief feed failure is not an outage");
    world.advance(Millis::secs(20));
    assert_eq!(confirmed_classes(&world), ["provider_degraded_local kraken in us-east-1"]);
    assert!(clauses(only_diagnosis(&world).evidence).contains("us-west-2 receives it"));
    override_report(&mut world, WEST, feed_down);
    world.advance(Millis::secs(40));
    let outage = only_diagnosis(&world);
    assert_eq!((outage.class.as_str(), outage.severity), ("provider_outage", Severity::Page));
    // The outage is timed from the second region's failure, not the first.
    assert!(outage.confirmed && outage.lasting < Millis::secs(45), "{outage:?}");
    override_report(&mut world, EAST, feed_up);
    override_report(&mut world, WEST, feed_up);
    world.advance(Millis::secs(6));
    assert_eq!(diagnose(&world.machine), []);
}

#[test]
fn venue_outage_lasts_as_long_as_workers_report() {
    let mut world = World::running(Mode::Approve);
    fn silent_for_40_s(report: &mut RegionReport) {
        let silent = Millis::secs(40);
        let feed = FeedState { silent, ..FeedState::default() };
        report.feeds.insert("kraken".to_owned(), feed);
    }
    let no_worker: fn(&mut RegionReport) = |report| report.feeds.clear();
    override_reports(&mut world, [silent_for_40_s, silent_for_40_s, no_worker]);
    world.advance(Millis::secs(6));
    let outage = only_diagnosis(&world);
    assert_eq!(outage.class.as_str(), "provider_outage");
    assert!(outage.confirmed && outage.lasting >= Millis::secs(40), "{outage:?}");
    override_reports(&mut world, [no_worker; 3]);
    world.advance(Millis::secs(6));
    assert_eq!(confirmed_classes(&world), NONE, "no region reports a feed");
    override_reports(&mut world, [no_worker, silent_for_40_s, silent_for_40_s]);
    world.advance(Millis::secs(6));
    assert!(only_diagnosis(&world).confirmed, "the outage's duration does not restart");
}

#[test]
fn disk_faults_and_errors_degrade_a_region_without_failover() {
    let mut world = World::running(Mode::Approve);
    override_report(&mut world, WEST, |report| report.disk = DiskState::Slow);
    override_report(&mut world, EU, |report| report.answers = Answers { all: 19, errors: 19 });
    world.advance(Millis::secs(15));
    assert_eq!(
        confirmed_classes(&world),
        ["slow_disk us-west-2"],
        "19 responses are too few for a rate"
    );
    override_report(&mut world, WEST, |report| report.disk = DiskState::Full);
    override_report(&mut world, EU, |report| report.answers = Answers { all: 1000, errors: 51 });
    world.advance(Millis::secs(15));
    assert_eq!(confirmed_classes(&world), ["slow_disk us-west-2", "errors_high eu-west-1"]);
    assert_eq!(diagnose(&world.machine)[0].severity, Severity::Page);
    assert_eq!(health(&world.machine, &WEST.into()).0, 0);
    override_report(&mut world, EU, |report| report.answers = Answers { all: 1000, errors: 50 });
    world.advance(Millis::secs(6));
    assert_eq!(
        confirmed_classes(&world),
        ["slow_disk us-west-2"],
        "the error rate is exactly at the limit"
    );
    override_report(&mut world, WEST, |report| {
        report.disk = DiskState::Slow;
        report.answers = Answers { all: 1000, errors: 300 };
    });
    world.advance(Millis::secs(15));
    assert_eq!(
        confirmed_classes(&world),
        ["slow_disk us-west-2"],
        "the slow disk explains the errors"
    );
    let evidence = clauses(&diagnose(&world.machine)[0].evidence);
    assert!(evidence.contains("300 of 1000 responses"), "{evidence}");
    assert_eq!(world.holder(), Some(EAST.into()));
}

/// Sets the offsets that region `own` measures when us-west-2's clock is 1.5 s ahead and round trips take 70 ms.
fn west_is_ahead(report: &mut RegionReport, own: &str) {
    for other in [EAST, WEST, EU].into_iter().filter(|other| *other != own) {
        let of = |region: &str| if region == WEST { 1500 } else { 0 };
        let offset = Offset { ms: of(other) - of(own), within_ms: 35 };
        report.offsets.insert(other.into(), offset);
    }
}

fn override_reports(world: &mut World, edit: [fn(&mut RegionReport); 3]) {
    for (region, edit) in [EAST, WEST, EU].into_iter().zip(edit) {
        override_report(world, region, edit);
    }
}

const WEST_IS_AHEAD: [fn(&mut RegionReport); 3] = [
    |report| west_is_ahead(report, EAST),
    |report| west_is_ahead(report, WEST),
    |report| west_is_ahead(report, EU),
];

#[test]
fn third_clock_identifies_the_wrong_one() {
    let mut world = World::running(Mode::Approve);
    override_reports(&mut world, WEST_IS_AHEAD);
    world.advance(Millis::secs(15));
    let found = only_diagnosis(&world);
    assert_eq!(
        (found.class.to_string().as_str(), found.severity),
        ("clock_bad us-west-2", Severity::Page)
    );
    let off = |world: &World, region: &str| node_clock_offset(&world.machine, &region.into());
    let west = off(&world, WEST).unwrap();
    assert_eq!((west.ms, west.lower_bound_ms()), (1500, 1465));
    assert_eq!([off(&world, EAST), off(&world, EU)], [Some(Offset::default()); 2]);
    // Once the clock is known to be wrong, one other region is enough to confirm it, and that region's own clock is not
    // blamed.
    world.lost_regions.insert(EU.into(), world.now);
    world.advance(Millis::secs(20));
    assert_eq!(off(&world, WEST).map(|o| o.ms), Some(1500));
    assert_eq!(off(&world, EAST), None);
}

/// Dates a sink's last batch as if its writer's clock were 15 minutes behind.
fn backdate_last_batch(report: &mut WorkerReport) {
    let Some(sink) = report.scopes.get_mut(&warm()) else { return };
    sink.sealed_at = WallTime(sink.watermark.0 - 900_000);
}

#[test]
fn quarantined_clock_is_ignored_until_correct_for_a_minute() {
    let mut world = World::running(Mode::Approve);
    for region in [EAST, WEST, EU] {
        world.worker_report_overrides.insert(region.into(), backdate_last_batch);
    }
    world.advance(Millis::secs(10));
    let age = |world: &World| {
        let (_, report) = world.machine.sink_of(&WEST.into(), &warm()).unwrap();
        decide::newest_data_age(&world.machine, world.scope(), report, world.machine.now().wall)
            .unwrap()
    };
    let quarantined_regions = |world: &World| {
        let (session, _) = world.machine.sink_of(&WEST.into(), &warm()).unwrap();
        let all =
            crate::controller::directive::directives_for_session(&world.machine, &session.key);
        all.into_iter().find(|it| it.scope == warm()).unwrap().quarantined
    };
    assert!(age(&world) > Millis::mins(14) && quarantined_regions(&world).is_empty());
    world.clock_offsets_ms.insert(EAST.into(), -9_900);
    world.advance(Millis::secs(10));
    assert!(quarantined_regions(&world).is_empty(), "not yet");
    world.clock_offsets_ms.insert(EAST.into(), -900_000);
    world.advance(Millis::secs(10));
    assert_eq!(quarantined_regions(&world), [EAST.into()]);
    assert!(age(&world) < Millis::secs(10), "by the venue's time");

    world.clock_offsets_ms.clear();
    world.advance(Millis::secs(50));
    assert_eq!(quarantined_regions(&world), [EAST.into()]);
    let evidence = clauses(&only_diagnosis(&world).evidence);
    assert!(evidence.contains("in quarantine until it has been right for 60 s"), "{evidence}");
    world.advance(Millis::secs(20));
    assert!(quarantined_regions(&world).is_empty() && diagnose(&world.machine).is_empty());
    assert_eq!((world.holder(), world.machine.promotions().len()), (Some(EAST.into()), 0));
}

#[test]
fn two_disagreeing_clocks_blame_neither() {
    let mut world = World::running(Mode::Approve);
    world.lost_regions.insert(EU.into(), world.now);
    world.advance(Millis::secs(20));
    override_reports(&mut world, WEST_IS_AHEAD);
    world.advance(Millis::secs(20));
    assert_eq!(
        [EAST, WEST].map(|region| node_clock_offset(&world.machine, &region.into())),
        [None; 2]
    );
}

#[test]
fn unreliable_observer_blocks_the_controller_but_not_users() {
    let mut world = World::running(Mode::Approve);
    override_reports(&mut world, WEST_IS_AHEAD);
    world.advance(Millis::secs(15));
    world.lost_regions.insert(EAST.into(), world.now);
    world.advance(Millis::secs(90));
    let doubt = |world: &World| {
        let lost = diagnose(&world.machine).into_iter().find(|found| found.confirmed).unwrap();
        assert_eq!(lost.class, Class::RegionLost { region: EAST.into() });
        lost.doubt
    };
    assert_eq!(
        doubt(&world).map(|it| it.raw()).as_deref(),
        Some("the clock of us-west-2 is 1500 ms off")
    );
    assert_eq!(world.machine.promotions().len(), 0, "the controller requests no failover");

    let own = world.decide(Kind::Failover, EU, None);
    assert_eq!(own.choice, Choice::Refuse);
    let names: Vec<_> = own.blocking().map(|p| p.name).collect();
    assert_eq!(names, [PredicateName::Witnesses]);
    assert_eq!(own.changes[0], Change::PersonAsks);
    let person = world.decide(Kind::Failover, EU, Some("ana"));
    assert_eq!(person.choice, Choice::Ask);
    let shown = person.predicates.iter().find(|p| p.name == PredicateName::Witnesses).unwrap();
    assert_eq!((shown.verdict, shown.hard), (Verdict::No, false));

    // The observations of a region whose node was suspended are unreliable too.
    override_reports(&mut world, [|_| {}, |report| report.stood_still = Millis::secs(3), |_| {}]);
    world.advance(Millis::secs(10));
    let stood = "the node in us-west-2 was suspended for 3.0 s within the last minute";
    assert_eq!(doubt(&world).map(|it| it.raw()).as_deref(), Some(stood));
    assert_eq!(world.machine.promotions().len(), 0);

    // Once the observing region is reliable again, the controller opens the request. A later suspension does not void
    // the request.
    override_report(&mut world, WEST, |_| {});
    world.advance(Millis::secs(10));
    let open: Vec<_> = world.machine.promotions().values().filter(|p| p.is_open()).collect();
    assert_eq!(open.len(), 1);
    let id = open[0].id;
    override_report(&mut world, WEST, |report| report.stood_still = Millis::secs(3));
    world.advance(Millis::secs(10));
    let promotion = &world.machine.promotions()[&id];
    assert!(promotion.is_open());
    let decision = decide::decide(&world.machine, &MoveRequest::of(promotion)).unwrap();
    assert_eq!(promotion.bound.differences(&world.machine.approval_terms(&decision)), []);
}

/// Reports slow round trips to the given regions, and normal ones to the others.
fn set_slow_paths(report: &mut RegionReport, slow_regions: &[&str]) {
    for (to, path) in &mut report.control {
        let rtt_us = if slow_regions.contains(&to.as_str()) { 300_000 } else { 70_000 };
        *path = Path { reach: Reach::Up { rtt_us }, ..*path };
    }
}

#[test]
fn region_is_overloaded_only_if_slow_to_all_others() {
    let mut world = World::running(Mode::Approve);
    override_reports(&mut world, [|r| set_slow_paths(r, &[WEST]), |_| {}, |_| {}]);
    world.advance(Millis::secs(20));
    assert_eq!(confirmed_classes(&world), NONE, "one link is slow");
    override_reports(
        &mut world,
        [|r| set_slow_paths(r, &[WEST]), |_| {}, |r| set_slow_paths(r, &[WEST])],
    );
    world.advance(Millis::secs(20));
    assert_eq!(confirmed_classes(&world), ["overloaded us-west-2"]);
    override_reports(
        &mut world,
        [|r| set_slow_paths(r, &[WEST, EU]), |_| {}, |r| set_slow_paths(r, &[WEST, EAST])],
    );
    world.advance(Millis::secs(20));
    assert_eq!(confirmed_classes(&world), NONE, "everything is slow");
    override_reports(&mut world, [|_| {}, |r| r.stood_still = Millis(1500), |_| {}]);
    world.advance(Millis::secs(20));
    assert_eq!(confirmed_classes(&world), ["overloaded us-west-2"]);
    assert!(
        clauses(only_diagnosis(&world).evidence)
            .contains("it was suspended for 1.5 s at once, and for 0 ms of the last minute")
    );
}

#[test]
fn unstable_link_is_flapping_regardless_of_its_current_state() {
    let mut world = World::running(Mode::Approve);
    fn set_flapping(report: &mut RegionReport, to: &str) {
        report.control.get_mut(to).into_iter().for_each(|path| path.changes = 4);
    }
    override_report(&mut world, EAST, |report| set_flapping(report, WEST));
    world.advance(Millis::secs(6));
    assert_eq!(confirmed_classes(&world), NONE, "the other end was restarted");
    override_report(&mut world, WEST, |report| set_flapping(report, EAST));
    world.advance(Millis::secs(6));
    assert_eq!(only_diagnosis(&world).class, Class::Flapping { a: EAST.into(), b: WEST.into() });
    world.cut_links.insert((EAST.into(), WEST.into()), world.now);
    world.advance(Millis::secs(6));
    assert_eq!(only_diagnosis(&world).class.as_str(), "flapping");
    override_report(&mut world, EAST, |_| {});
    world.advance(Millis::secs(6));
    assert_eq!(only_diagnosis(&world).class.as_str(), "link_cut");
}

#[test]
fn one_sided_failure_counts_only_if_the_other_end_reports() {
    let seen_after = |is_east_silent: bool| {
        let mut world = World::running(Mode::Approve);
        if is_east_silent {
            world.unreporting_regions.insert(EAST.into());
        }
        world.advance(Millis::secs(3));
        override_report(&mut world, WEST, |report| {
            report.control.insert(EAST.into(), Path::down(Millis::secs(6)));
        });
        world.advance(Millis::secs(1));
        confirmed_classes(&world)
    };
    assert_eq!(seen_after(false), ["one_way_link us-west-2 ↛ us-east-1"]);
    assert_eq!(seen_after(true), NONE);
}

#[test]
fn received_probes_show_the_direction_of_a_link_failure() {
    let mut world = World::running(Mode::Approve);
    world.cut_links.insert((EAST.into(), WEST.into()), world.now);
    let receives_west = |report: &mut RegionReport| {
        if let Some(path) = report.control.get_mut(WEST) {
            path.heard_ago = Some(Millis(900));
        }
    };
    override_report(&mut world, EAST, receives_west);
    world.advance(Millis::secs(15));
    assert_eq!(confirmed_classes(&world), ["one_way_link us-east-1 ↛ us-west-2"]);
    override_report(&mut world, EAST, |_| {});
    world.advance(Millis::secs(6));
    assert_eq!(
        confirmed_classes(&world),
        ["link_cut us-east-1 ⇹ us-west-2, relayed via eu-west-1"]
    );
    // us-west-2 can no longer report, but tells eu-west-1 that it receives us-east-1's probes.
    world.unreporting_regions.insert(WEST.into());
    override_report(&mut world, EU, |report| {
        report.hears.insert(WEST.into(), [EAST.into(), EU.into()].into());
    });
    world.advance(Millis::secs(20));
    assert_eq!(confirmed_classes(&world), ["one_way_link us-west-2 ↛ us-east-1"]);
    override_report(&mut world, EAST, receives_west);
    world.advance(Millis::secs(6));
    assert_eq!(
        confirmed_classes(&world),
        ["link_cut us-east-1 ⇹ us-west-2, relayed via eu-west-1"]
    );
}

fn freeze_watermarks(report: &mut WorkerReport) {
    report.scopes.values_mut().for_each(|scope| scope.watermark = WallTime(1));
}

#[test]
fn holder_that_renews_without_progress_is_stalled() {
    let mut world = World::running(Mode::Approve);
    world.worker_report_overrides.insert(EAST.into(), freeze_watermarks);
    // Each batch counts as progress, so the stall shows only between two batches.
    world.advance(Millis::secs(18));
    let stalled: Vec<_> = diagnose(&world.machine);
    assert_eq!(stalled[0].class, Class::StalledWorker { scope: warm(), region: EAST.into() });
    assert_eq!(world.holder(), Some(EAST.into()), "a stall alone moves nothing");
    assert_eq!(world.machine.promotions().len(), 0);
}

#[test]
fn degraded_regions_do_not_count_as_lost() {
    let mut world = World::running(Mode::Auto);
    for region in [EAST, WEST, EU] {
        override_report(&mut world, region, |report| {
            feed_down(report);
            report.disk = DiskState::Full;
            report.answers = Answers { all: 100, errors: 100 };
            report.stood_still = Millis::secs(40);
        });
    }
    world.advance(Millis::mins(10));
    assert_eq!(world.holder(), Some(EAST.into()));
    assert_eq!(world.machine.promotions().len(), 0);
    let request =
        world.run_as_user("ana", promotion_request(Kind::Failover, WEST, Some("why not")));
    assert!(matches!(request, Err(Refusal::Predicates { .. })), "{request:?}");
}

#[test]
fn restarted_observer_does_not_block_a_failover() {
    let mut world = World::running(Mode::Approve);
    world.lost_regions.insert(EAST.into(), world.now);
    world.advance(Millis::mins(2));
    // Simulate a restart of an observing node, which counts the outage only from now.
    world.cut_links.insert((WEST.into(), EAST.into()), world.now);
    world.advance(Millis::secs(15));
    let unsure = diagnose(&world.machine)
        .into_iter()
        .find(|d| !d.confirmed)
        .expect("the loss is not confirmed yet");
    assert_eq!(unsure.class, Class::RegionLost { region: EAST.into() });
    let decision = world.decide(Kind::Failover, EU, Some("ana"));
    assert_eq!(decision.blocking().count(), 0, "{decision:#?}");
}

#[test]
fn stalled_holder_causes_an_emergency_request_once_data_is_old() {
    let mut world = World::running(Mode::Approve);
    world.hung_regions.insert(EAST.into());
    world.worker_report_overrides.insert(EAST.into(), freeze_watermarks);
    world.advance(Millis::mins(4));
    assert_eq!(world.machine.promotions().len(), 0, "its data is not old enough");
    world.advance(Millis::mins(2));
    let first = world.machine.promotions().values().next().cloned();
    let promotion = first.expect("the controller requested a promotion");
    assert_eq!(promotion.kind, Kind::Emergency);
    assert!(
        promotion.reason.as_ref().unwrap().raw().starts_with("stalled_worker"),
        "{promotion:?}"
    );
    assert_eq!(world.holder(), Some(EAST.into()), "nothing moves by itself");
    let held_under = world.scope().highest;
    for person in ["ana", "ben"] {
        world.run_as_user(person, approve_command(promotion.id, Some("seen"))).unwrap();
    }
    world.advance(Millis::secs(40));
    assert_eq!(world.holder(), Some(promotion.to.clone()));
    assert!(world.scope().highest > held_under);
    let ended = &world.machine.promotions()[&promotion.id];
    assert_eq!(ended.state, State::Ended(PromotionOutcome::Done), "{ended:#?}");
}

#[test]
fn long_suspension_is_reported_as_a_sleep() {
    use crate::controller::incident::{LocalView, incidents};
    let headline = |edit: fn(&mut RegionReport)| {
        let mut world = World::running(crate::model::scope::Mode::Approve);
        override_reports(&mut world, [|_| {}, edit, |_| {}]);
        world.advance(Millis::secs(20));
        let (wall, tracker) = (world.wall(), world.incident_tracker.clone());
        let local =
            LocalView { region: EAST.into(), wall, conditions: Default::default(), tracker };
        incidents(&world.machine, &[only_diagnosis(&world)], &local).remove(0).headline
    };
    assert_eq!(headline(|it| it.stood_still = Millis(1500)), "us-west-2 is overloaded");
    assert!(headline(|it| it.stood_still = Millis::secs(220)).contains("sleep"));
}
