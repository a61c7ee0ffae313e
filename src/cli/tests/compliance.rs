//! Tests of `compliance residency`.

use super::fixtures;
use super::harness::{MockCluster, run, serve};
use super::rendering::sessions;
use cryptorun_core::wire::SessionStatus;
use cryptorun_view::exit::Exit;

fn cluster_with_sessions(sessions: Vec<SessionStatus>) -> MockCluster {
    MockCluster::with_routes([
        ("/v1/status", serve(fixtures::status())),
        ("/v1/sessions", serve(sessions)),
    ])
}

#[tokio::test]
async fn copy_outside_its_residency_is_reported() {
    let line = "cryptorun compliance residency";
    let words = |out: &str| -> Vec<String> {
        out.lines().skip(1).map(|it| it.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    };
    let away = run(&cluster_with_sessions(sessions()), line).await;
    assert_eq!(
        (away.exit, words(&away.out)),
        (Exit::Done, vec!["warm/eu eu-west-1 eu-west-1 – ok".to_owned()])
    );

    let mut sessions = sessions();
    sessions[1].scopes.push("warm/eu".parse().unwrap());
    let found = run(&cluster_with_sessions(sessions), line).await;
    assert_eq!(found.exit, Exit::CheckFailed);
    assert!(
        words(&found.out).contains(&"warm/eu eu-west-1 us-west-2 w2 NOT ALLOWED".to_owned()),
        "{}",
        found.out
    );
}
