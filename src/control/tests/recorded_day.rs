//! Records a full day of three regions second by second, and replays it.

use super::scenario::{EU, Scenario};
use super::world::{EAST, WEST, World, simulation};
use crate::history::{HistoryLine, LineBody, OwnReport};
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::report::RegionReport;
use cryptorun_core::types::link_stats::Path;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::PromotionStatus;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::disk::RealDisk;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

const DAY_S: u64 = 24 * 60 * 60;
/// The time at which the holder's region fails.
const REGION_FAILS_AT_S: u64 = 6 * 60 * 60;
const OUTAGE_DURATION_S: u64 = 20 * 60;

/// Returns a history line with a node's health report of realistic size.
fn own_report(scenario: &Scenario) -> HistoryLine {
    let wall = scenario.world.clock.wall();
    let paths = || BTreeMap::from([(WEST.into(), Path::up(70_000)), (EU.into(), Path::up(80_000))]);
    let report = RegionReport { wall, control: paths(), data: paths(), ..RegionReport::default() };
    let own = OwnReport { region: EAST.into(), report, committed: Some(1) };
    HistoryLine { at: wall, what: LineBody::Report(Box::new(own)) }
}

#[tokio::test(start_paused = true)]
#[ignore = "seconds where optimised, minutes where not (docs/testing.md)"]
async fn full_day_of_history_is_replayed() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(RealDisk::new(dir.path().to_owned()));
    let mut scenario = Scenario::start_in(World::empty_on(disk)).await;
    let start = scenario.world.clock.wall();
    for second in 0..DAY_S {
        if second == REGION_FAILS_AT_S {
            scenario.down_region = Some(EAST);
        }
        if second == REGION_FAILS_AT_S + OUTAGE_DURATION_S {
            scenario.restart_region(EAST).await;
        }
        if second == REGION_FAILS_AT_S + 90 {
            scenario.approve_as_two_users(PromotionId(1)).await;
        }
        if second % 2 == 0 {
            scenario.world.service.deps().history.append(&own_report(&scenario)).unwrap();
        }
        scenario.advance(1).await;
    }
    let end = scenario.world.clock.wall();
    assert!(end >= start + Millis::secs(DAY_S));

    let bytes: u64 = std::fs::read_dir(dir.path().join("history"))
        .unwrap()
        .map(|file| file.unwrap().metadata().unwrap().len())
        .sum();
    let path = "/v1/promotions/P-1";
    let done: PromotionStatus = scenario.world.get("ana", path).await;
    let request = simulation(done.promotion.to.as_str(), start, end);
    let begun = Instant::now();
    let found = scenario.world.service.simulate(&request).await.unwrap();
    let took = begun.elapsed();
    println!(
        "{} MB of 24 h: {} reports, {} moments, replayed in {:.2} s",
        bytes >> 20,
        found.reports,
        found.moments.len(),
        took.as_secs_f64()
    );
    assert!(found.moments.iter().any(|moment| moment.opened == Some(done.promotion.id)));
    assert!(found.reports > 40_000, "{}", found.reports);
}
