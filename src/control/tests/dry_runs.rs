//! Tests that a dry run changes nothing, for any request in any state.

use super::scenario::Scenario;
use super::world::{EAST, WEST, person};
use cryptorun_core::model::promotion::PromotionId;

/// Sends every combination of dry run, including invalid ones, and asserts that the state is unchanged. Returns the
/// number of successful responses.
async fn run_all_dry_runs(scenario: &Scenario) -> usize {
    let mut successes = 0;
    let before = scenario.world.log.machine();
    for kind in [None, Some("switchover"), Some("failover"), Some("emergency")] {
        for scope in [("warm", "global"), ("warm", "eu"), ("cold", "global")] {
            for to in [EAST, WEST, "eu-west-1", "us-east", "nowhere"] {
                for from in [None, Some(EAST), Some(WEST)] {
                    for who in ["ana", "oncall", "eve"] {
                        let body = serde_json::json!({
                            "kind": kind, "tier": scope.0, "group": scope.1, "to": to, "from": from,
                        });
                        let body = body.to_string();
                        let answer = scenario
                            .world
                            .send(&person(who), "POST", "/v1/promotions", &body)
                            .await;
                        assert!(answer.status().as_u16() < 500, "{body}");
                        successes += usize::from(answer.status() == 200);
                    }
                }
            }
        }
    }
    for to in [EAST, WEST, "eu-west-1"] {
        let path = format!("/v1/explain?tier=warm&target={to}");
        let answer = scenario.world.send(&person("oncall"), "GET", &path, "").await;
        successes += usize::from(answer.status() == 200);
    }
    assert!(scenario.world.log.machine() == before, "a dry run changed the state or the index");
    successes
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_of_anything_changes_nothing() {
    let mut scenario = Scenario::start().await;
    assert!(run_all_dry_runs(&scenario).await > 50, "before the scope has a holder");
    scenario.advance(10).await;
    assert!(run_all_dry_runs(&scenario).await > 50, "at rest");
    scenario.lose_region(EAST, 40).await;
    assert!(run_all_dry_runs(&scenario).await > 50, "the holder's loss is not confirmed yet");
    scenario.advance(35).await;
    assert!(run_all_dry_runs(&scenario).await > 50, "a request waits");
    scenario.approve_as_two_users(PromotionId(1)).await;
    assert!(run_all_dry_runs(&scenario).await > 50, "the promotion is running");
}

#[tokio::test(start_paused = true)]
async fn dry_run_and_real_request_are_refused_alike() {
    let scenario = Scenario::healthy().await;
    for (who, at) in [("ana", Some("2020-01-10T02:00:00Z")), ("stranger", None)] {
        for dry_run in [true, false] {
            let body = serde_json::json!({
                "kind": "switchover", "tier": "warm", "to": WEST, "at": at, "dry_run": dry_run,
            });
            let body = body.to_string();
            let answer = scenario.world.send(&person(who), "POST", "/v1/promotions", &body).await;
            let status = answer.status().as_u16();
            let text = axum::body::to_bytes(answer.into_body(), usize::MAX).await.unwrap();
            let text = String::from_utf8_lossy(&text).into_owned();
            let refused = status >= 400 || !text.contains("\"refusal\":null");
            assert!(refused, "{who} {at:?} dry run {dry_run}: {status} {text}");
        }
    }
}
