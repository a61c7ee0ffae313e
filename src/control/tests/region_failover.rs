//! Tests that one request per approver fails over all scopes of a lost region.

use super::scenario::{Scenario, warm};
use super::signed_approvals::{enable, sign};
use super::world::EAST;
use cryptorun_core::controller::region_failover::FailoverTarget;
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::types::position::Hash;
use cryptorun_core::wire::{RegionFailover, RegionFailoverRequest};
use serde_json::Value;

const PATH: &str = "/v1/regions/us-east/failover";

async fn plan(scenario: &Scenario) -> RegionFailover {
    scenario.world.get("ana", PATH).await
}

fn target(plan: &mut RegionFailover) -> &mut FailoverTarget {
    plan.scopes.iter_mut().find(|it| it.scope == warm()).unwrap().target.as_mut().unwrap()
}

async fn approve(scenario: &Scenario, user: &str, plan: &RegionFailover) -> (u16, Value) {
    let request =
        RegionFailoverRequest { scopes: plan.scopes.clone(), reason: "power failure".to_owned() };
    scenario.world.post(user, PATH, &serde_json::to_string(&request).unwrap()).await
}

#[tokio::test(start_paused = true)]
async fn two_users_fail_a_region_over_and_each_counts_once() {
    let mut scenario = Scenario::healthy().await;
    let healthy = plan(&scenario).await;
    let mut blocked = healthy.scopes.iter().filter(|it| !it.blockers.is_empty());
    assert!(blocked.any(|it| it.scope == warm()), "{healthy:?}");

    scenario.lose_region(EAST, 75).await;
    let mut shown = plan(&scenario).await;
    let mut outdated = shown.clone();
    target(&mut outdated).plan = Hash::of(b"another plan");
    let (_, problem) = approve(&scenario, "ana", &outdated).await;
    assert!(problem["type"].as_str().unwrap().ends_with("plan_changed"), "{problem}");

    for _ in 0..2 {
        assert_eq!(approve(&scenario, "ana", &shown).await.0, 200);
        assert_eq!(target(&mut plan(&scenario).await).approvals_missing, 1);
    }
    assert_eq!(approve(&scenario, "ben", &shown).await.0, 200);
    scenario.advance(20).await;
    let assigned = scenario
        .world
        .service
        .read_machine(|machine, _| machine.scopes()[&warm()].assigned.clone());
    assert_eq!(assigned, target(&mut shown).to);
}

#[tokio::test(start_paused = true)]
async fn signed_failover_needs_each_users_signature() {
    let mut scenario = Scenario::healthy().await;
    enable(&scenario.world).await;
    scenario.lose_region(EAST, 75).await;
    // The first call opens any promotion that the controller has not opened.
    approve(&scenario, "ana", &plan(&scenario).await).await;
    let mut shown = plan(&scenario).await;
    assert_eq!(target(&mut shown).approvals_missing, 2);
    let (status, problem) = approve(&scenario, "ana", &shown).await;
    assert!(
        status == 403 && problem["type"].as_str().unwrap().ends_with("signature_required"),
        "{problem}"
    );

    let id = ProposalId::Promotion(target(&mut shown).promotion.unwrap());
    for user in ["ana", "eve"] {
        sign(&scenario.world, user, id).await.unwrap();
    }
    scenario.advance(20).await;
    assert_eq!(scenario.world.log.machine().0.scopes()[&warm()].assigned, target(&mut shown).to);
}
