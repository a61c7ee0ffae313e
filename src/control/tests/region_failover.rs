//! Tests that one request per approver fails over all scopes of a lost region.

use super::story::{Scenario, warm};
use super::world::{EAST, person};
use cryptorun_core::controller::region_failover::FailoverTarget;
use cryptorun_core::types::position::Hash;
use cryptorun_core::wire::{RegionFailover, RegionFailoverRequest};
use serde_json::Value;

const PATH: &str = "/v1/regions/us-east/failover";

async fn advance_seconds(story: &mut Scenario, seconds: u32) {
    for _ in 0..seconds {
        story.advance_one_second().await;
    }
}

async fn plan(story: &Scenario) -> RegionFailover {
    story.world.json(&person("ana"), "GET", PATH, "").await.1
}

fn target(plan: &mut RegionFailover) -> &mut FailoverTarget {
    plan.scopes.iter_mut().find(|it| it.scope == warm()).unwrap().target.as_mut().unwrap()
}

async fn approve(story: &Scenario, user: &str, plan: &RegionFailover) -> (u16, Value) {
    let request =
        RegionFailoverRequest { scopes: plan.scopes.clone(), reason: "power failure".to_owned() };
    story.world.json(&person(user), "POST", PATH, &serde_json::to_string(&request).unwrap()).await
}

#[tokio::test(start_paused = true)]
async fn two_users_fail_a_region_over_and_each_counts_once() {
    let mut story = Scenario::start().await;
    advance_seconds(&mut story, 10).await;
    let healthy = plan(&story).await;
    assert!(
        healthy.scopes.iter().any(|it| it.scope == warm() && !it.blockers.is_empty()),
        "{healthy:?}"
    );

    story.silent = Some(EAST);
    advance_seconds(&mut story, 75).await;
    let mut shown = plan(&story).await;
    let mut outdated = shown.clone();
    target(&mut outdated).plan = Hash::of(b"another plan");
    let (_, problem) = approve(&story, "ana", &outdated).await;
    assert!(problem["type"].as_str().unwrap().ends_with("plan_changed"), "{problem}");

    for _ in 0..2 {
        assert_eq!(approve(&story, "ana", &shown).await.0, 200);
        assert_eq!(target(&mut plan(&story).await).approvals_missing, 1);
    }
    assert_eq!(approve(&story, "ben", &shown).await.0, 200);
    advance_seconds(&mut story, 20).await;
    let assigned =
        story.world.api.read_machine(|machine, _| machine.scopes()[&warm()].assigned.clone());
    assert_eq!(assigned, target(&mut shown).to);
}
