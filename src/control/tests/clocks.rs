//! Tests of a node whose host has a wrong wall clock.

use super::scenario::{Scenario, warm};
use super::world::EAST;
use crate::log::ReplicatedLog;
use cryptorun_core::model::slo::Level;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::Problem;
use cryptorun_platform::clock::Clock;
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn status_shows_true_ages_through_a_node_with_a_wrong_clock() {
    let scenario = Scenario::healthy().await;
    let (now, agreed) = (scenario.world.clock.wall(), scenario.world.log.clock());
    agreed.set_peers(&[2, 3], false);
    [2, 3].into_iter().for_each(|node| agreed.record(node, now, Duration::ZERO));
    let before = scenario.status("ana").await;
    let holder = &before.scopes.iter().find(|it| it.scope == warm()).unwrap().regions[EAST];
    assert_eq!(holder.level, Level::Ok);
    for wrong in [now + Millis::mins(480), WallTime(now.0 - 28_800_000)] {
        scenario.world.clock.set_wall(wrong);
        let status = scenario.status("ana").await;
        assert_eq!((status.at.wall, &status.scopes), (now, &before.scopes));
    }
}

#[tokio::test(start_paused = true)]
async fn status_reports_withheld_candles_throughout_the_quarantine() {
    let mut scenario = Scenario::start().await;
    let advice = async |scenario: &Scenario| {
        let todo = scenario.status("ana").await.todo;
        todo.into_iter().find(|line| line.starts_with("readers of warm/global get no new candles"))
    };
    scenario.advance(10).await;
    assert_eq!(advice(&scenario).await, None);

    scenario.east_ahead_ms = 28_800_000;
    scenario.advance(3).await;
    let line = advice(&scenario).await.unwrap();
    assert!(line.contains("run: cryptorun replication "), "{line}");
    let body = format!(r#"{{"to":"{EAST}"}}"#);
    let (status, problem) =
        scenario.world.post::<Problem>("eve", "/v1/cluster/transfer-leader", &body).await;
    assert!(status == 409 && problem.detail.contains("clock"), "{problem:?}");

    scenario.east_ahead_ms = 0;
    scenario.advance(50).await;
    assert!(advice(&scenario).await.is_some(), "the clock is right, and the quarantine lasts");
    scenario.advance(15).await;
    assert_eq!(advice(&scenario).await, None);
}
