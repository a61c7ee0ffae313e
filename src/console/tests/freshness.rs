use super::fixtures;
use super::world::{NODES, TestConsole, between, wait};
use axum::body::Body;
use http_body_util::BodyExt;
use std::time::Duration;
use tokio::time::Instant;
use tower::ServiceExt;

#[tokio::test(start_paused = true)]
async fn stream_shows_a_lost_region_within_two_seconds_though_its_node_hangs() {
    let world = TestConsole::start(|_| {}).await;
    let request = world.request("").header("accept", "text/event-stream").body(Body::empty());
    let mut events = world.router.clone().oneshot(request.unwrap()).await.unwrap().into_body();
    let mut next = async || {
        String::from_utf8(events.frame().await.unwrap().unwrap().into_data().unwrap().into())
            .unwrap()
    };
    assert!(next().await.contains("needs your approval"));
    assert!(next().await.starts_with("event: unchanged"));
    world.script(|it| {
        it.unresponsive_endpoints.insert(NODES[0]);
        it.status.diagnoses = fixtures::region_lost_status().diagnoses;
    });
    let lost = Instant::now();
    while !next().await.contains("LOST us-east-1") {
        assert!(lost.elapsed() < Duration::from_secs(2));
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_each_node_is_listed_and_nothing_looks_current() {
    let world = TestConsole::start(|_| {}).await;
    let page = world.page("").await;
    assert!(
        page.contains("Live 14:02:31") && !page.contains("Old data") && !page.contains("No quorum")
    );

    world.script(|it| {
        (it.has_quorum, it.unresponsive_endpoints) = (false, [NODES[0], NODES[1]].into())
    });
    wait(7).await;
    let page = world.page("").await;
    assert!(
        page.contains("No quorum")
            && page.contains("the last state that eu-west-1 knew")
            && !page.contains("Live ")
    );
    let states = between(&page, "data-label=\"State\"", "</td>");
    assert!(states[0].contains("timed out") && states[2].contains("voters respond"), "{states:?}");
    assert!(world.page("approvals").await.contains("value=\"approve\" disabled"));

    world.script(|it| it.unresponsive_endpoints = NODES.into());
    wait(60).await;
    let page = world.page("").await;
    assert!(
        page.contains("No node can be read") && page.contains("Old data: from 60 s ago"),
        "{page}"
    );

    world.script(|it| (it.has_quorum, it.unresponsive_endpoints) = (true, [].into()));
    wait(20).await;
    assert!(!world.page("").await.contains("Old data"));
}

#[tokio::test(start_paused = true)]
async fn hanging_worker_delays_no_page_and_its_data_is_marked_old() {
    let world = TestConsole::start(|it| {
        super::data::serve(it, vec![super::data::source("BTC/USD")], Vec::new())
    })
    .await;
    assert!(!world.page("data").await.contains("Old data"));
    world.script(|it| it.unresponsive_endpoints.insert("worker"));
    wait(20).await;
    let started = Instant::now();
    let page = world.page("data").await;
    assert!(started.elapsed() < Duration::from_secs(1));
    assert!(page.contains("Old data: from 20 s ago") && page.contains("BTC/USD"), "{page}");
}
