//! Tests of reads while a region is frozen or down, or a scope has no holder.

use super::fixtures;
use super::harness::{MockCluster, TestNode, run, serve};
use super::rendering::{regions, sessions};
use axum::extract::RawQuery;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use cryptorun_view::exit::Exit;
use std::time::Duration;
use tokio::time::Instant;

/// Each read command, with the worker route that it requests.
const READ_COMMANDS: [(&str, &str); 10] = [
    ("warm get --symbol BTC/USD", "/v1/warm/candles"),
    ("warm scan", "/v1/data/factors"),
    ("cold export", "/v1/data/trades"),
    ("cold imports", "/v1/cold/imports"),
    ("cold ls", "/v1/cold/tables"),
    ("hot tail --symbol BTC/USD", "/v1/hot/trades"),
    ("hot quotes", "/v1/hot/quotes"),
    ("hot feeds", "/v1/hot/feeds"),
    ("hot pairs", "/v1/hot/pairs"),
    ("hot gaps", "/v1/hot/streams"),
];

/// Builds a two-region cluster. us-east-1 has the first endpoint and the worker `w1`, which holds both scopes unless
/// `is_vacant` is set.
fn cluster(east: &TestNode, is_vacant: bool, has_quorum: bool) -> MockCluster {
    let mut listed = sessions();
    let mut cold = listed[0].holds[0].clone();
    cold.scope = "cold/global".parse().unwrap();
    listed.iter_mut().for_each(|it| it.scopes.push(cold.scope.clone()));
    listed[0].holds.push(cold);
    if is_vacant {
        listed.remove(0);
    }
    let sessions = async move |RawQuery(query): RawQuery| {
        let is_served = has_quorum || query.as_deref() == Some("consistency=stale");
        is_served.then_some(Json(listed)).ok_or(StatusCode::SERVICE_UNAVAILABLE)
    };
    let node = Router::new()
        .route("/v1/sessions", get(sessions))
        .route("/v1/regions", serve(regions()))
        .route("/v1/status", serve(fixtures::status()));
    MockCluster::default()
        .node("east:1", east.clone())
        .node("west:1", TestNode::Up(node))
        .unlisted_node("w1:7410", east.clone())
        .unlisted_node("w2:7410", TestNode::Up(Router::new().fallback(async || "[]")))
}

fn was_requested(cluster: &MockCluster, worker: &str, route: &str) -> bool {
    cluster
        .sent_requests()
        .iter()
        .any(|line| line.starts_with(&format!("{worker}:7410 GET {route}")))
}

#[tokio::test(start_paused = true)]
async fn every_read_falls_back_to_another_region_and_warns() {
    for (east, has_quorum) in
        [(TestNode::Frozen, true), (TestNode::Down, true), (TestNode::Frozen, false)]
    {
        for (read, route) in READ_COMMANDS {
            let (cluster, begun) = (cluster(&east, false, has_quorum), Instant::now());
            let ran = run(&cluster, &format!("cryptorun {read}")).await;
            assert!(
                was_requested(&cluster, "w2", route) && !was_requested(&cluster, "w1", route),
                "{read}: {ran:?}"
            );
            let mut warnings = ran.err.lines().filter(|line| line.starts_with("warning: "));
            assert!(warnings.any(|line| line.contains("us-east-1")), "{read}: {ran:?}");
            assert!(begun.elapsed() < Duration::from_secs(10), "{read}: {:?}", begun.elapsed());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_vacant_scope_is_read_from_a_replica() {
    let ran = run(&cluster(&TestNode::Down, true, true), "cryptorun cold imports").await;
    let warning = "warning: cold/global has no holder; reading the copy in us-west-2\n";
    assert_eq!((ran.exit, ran.err.as_str()), (Exit::Done, warning));
}

#[tokio::test(start_paused = true)]
async fn read_of_an_explicit_region_does_not_fall_back() {
    for (read, _) in READ_COMMANDS {
        let cluster = cluster(&TestNode::Frozen, false, true);
        let ran = run(&cluster, &format!("cryptorun {read} --region us-east-1")).await;
        assert_eq!(ran.exit, Exit::Unreachable, "{read}: {ran:?}");
        assert!(!was_requested(&cluster, "w2", "/"), "{read}");
    }
}

#[tokio::test(start_paused = true)]
async fn checks_fail_while_a_region_is_unavailable() {
    let cluster = cluster(&TestNode::Frozen, false, true);
    assert_eq!(run(&cluster, "cryptorun cold ls").await.exit, Exit::Done);
    for check in ["cold verify", "hot gaps"] {
        let ran = run(&cluster, &format!("cryptorun {check}")).await;
        assert!(ran.exit == Exit::CheckFailed && ran.err.contains("nothing is known"), "{ran:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_is_slower_than_a_replica_is_still_preferred() {
    let slow = async || {
        tokio::time::sleep(Duration::from_secs(2)).await;
        "[]"
    };
    let cluster = cluster(&TestNode::Down, false, true)
        .unlisted_node("w1:7410", TestNode::Up(Router::new().fallback(slow)));
    let ran = run(&cluster, "cryptorun cold imports").await;
    assert_eq!((ran.exit, ran.err.as_str()), (Exit::Done, ""));
    assert!(was_requested(&cluster, "w1", "/v1/cold/imports"));
}
