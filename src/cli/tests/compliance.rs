//! Tests of `compliance residency`.

use super::fixtures;
use super::harness::{MockCluster, TestNode, run, serve};
use super::rendering::sessions;
use axum::Router;
use cryptorun_core::wire::SessionStatus;
use cryptorun_view::exit::Exit;
use serde_json::json;

/// Returns the exit code and the rows. The worker `w3` has a broker in an undeclared region.
async fn report(sessions: Vec<SessionStatus>) -> (Exit, Vec<String>) {
    let broker = json!([{
        "scope": "warm/eu", "residency": "eu-west-1", "kind": "broker", "name": "nats",
        "region": "an undeclared region", "gets_rows": false,
    }]);
    let mut cluster = MockCluster::with_routes([
        ("/v1/status", serve(fixtures::status())),
        ("/v1/sessions", serve(sessions)),
    ]);
    for (at, outlets) in [("w1:7410", json!([])), ("w2:7410", json!([])), ("w3:7410", broker)] {
        cluster = cluster
            .unlisted_node(at, TestNode::Up(Router::new().route("/v1/residency", serve(outlets))));
    }
    let found = run(&cluster, "cryptorun compliance residency").await;
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    (found.exit, found.out.lines().skip(1).map(words).collect())
}

#[tokio::test]
async fn every_destination_is_listed_and_none_may_be_outside_or_unknown() {
    let mut sessions = sessions();
    let without_worker = report(sessions.clone()).await;
    assert_eq!(
        without_worker,
        (Exit::CheckFailed, vec!["warm/eu eu-west-1 copy – eu-west-1 ok".to_owned()])
    );

    let mut home = SessionStatus { region: "eu-west-1".into(), ..sessions[1].clone() };
    (home.session.worker, home.addresses.api) = ("w3".into(), "w3:7410".to_owned());
    home.scopes.push("warm/eu".parse().unwrap());
    sessions.push(home);
    let rows = [
        "warm/eu eu-west-1 copy w3 eu-west-1 ok",
        "warm/eu eu-west-1 broker nats an undeclared region gets no rows",
    ];
    assert_eq!(report(sessions.clone()).await, (Exit::Done, rows.map(str::to_owned).into()));

    sessions[1].scopes.push("warm/eu".parse().unwrap());
    let (exit, rows) = report(sessions).await;
    assert_eq!(exit, Exit::CheckFailed);
    assert!(
        rows.contains(&"warm/eu eu-west-1 copy w2 us-west-2 NOT ALLOWED".to_owned()),
        "{rows:?}"
    );
}
