//! Tests of promotion dry runs, idempotency keys, pauses and audit log queries.

use super::world::{World, person};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::record::Request;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{
    Accepted, AuditPage, AuditVerdict, DrainStatus, DryRun, Explanation, PauseRequest, Problem,
    Status,
};
use std::time::Duration;

const PAUSE: &str = r#"{"tier":"warm","reason":"disks","for_ms":60000}"#;

#[tokio::test(start_paused = true)]
async fn dry_runs_report_the_refusal_that_the_request_gets() {
    let world = World::initialized().await;
    let drain = "/v1/regions/us-east-1/drain";
    let plan: DrainStatus = world.get("ana", &format!("{drain}?for_ms=3600000")).await;
    assert_eq!(plan.refusal, None);
    let plan: DrainStatus = world.get("ana", &format!("{drain}?for_ms=108000000")).await;
    let (_, problem) = world.post::<Problem>("ana", drain, r#"{"for_ms":108000000}"#).await;
    assert_eq!(plan.refusal, Some(problem.detail));

    let body = r#"{"tier":"warm","to":"us-west","reason":"x","dry_run":true}"#;
    let (_, dry) = world.post::<DryRun>("ana", "/v1/promotions", body).await;
    let body = body.replace("true", "false");
    let (_, problem) = world.post::<Problem>("ana", "/v1/promotions", &body).await;
    assert_eq!(dry.refusal, Some(problem.detail));
}

#[tokio::test(start_paused = true)]
async fn dry_run_is_the_default_and_changes_nothing() {
    let world = World::initialized().await;
    let before = world.log.machine();
    let body = r#"{"tier":"warm","to":"us-west","from":"us-east"}"#;
    let (status, dry) = world.post::<DryRun>("ana", "/v1/promotions", body).await;
    assert_eq!(status, 200);
    assert!(!dry.executed);
    assert_eq!(dry.plan.to.as_str(), "us-west-2");
    assert_eq!(dry.people_needed, 2);
    assert!(dry.refusal.is_some(), "the scope has no holder yet: {:?}", dry.decision.choice);
    assert_eq!(world.log.machine(), before);
}

#[tokio::test(start_paused = true)]
async fn wrong_source_region_is_refused_naming_the_actual_holder() {
    let world = World::initialized().await;
    let body = r#"{"kind":"failover","tier":"warm","to":"us-west","from":"eu-central","dry_run":false,"reason":"x"}"#;
    let (status, problem) = world.post::<Problem>("ana", "/v1/promotions", body).await;
    assert_eq!(status, 409);
    let cause = "eu-west-1 does not hold warm/global; us-east-1 does";
    assert!(problem.detail.contains(cause), "{problem:?}");
    let dry = body.replace("false", "true");
    let (status, dry) = world.post::<DryRun>("ana", "/v1/promotions", &dry).await;
    assert_eq!(status, 200);
    assert!(dry.refusal.unwrap().contains("us-east-1 does"));
}

#[tokio::test(start_paused = true)]
async fn idempotency_key_applies_once_and_rejects_a_different_body() {
    let world = World::initialized().await;
    let pause = |minutes: u64| PauseRequest {
        tier: Tier::Warm,
        group: "global".into(),
        reason: "disks".into(),
        for_ms: minutes * 60_000,
    };
    let ana = person("ana");
    let first = world.service.pause(&ana, Some("k-1"), pause(1)).await.unwrap();
    let again = world.service.pause(&ana, Some("k-1"), pause(1)).await.unwrap();
    assert_eq!(first.outcome, again.outcome);
    let audit = world.log.machine().0.audit().values().filter(|e| e.action == "pause").count();
    assert_eq!(audit, 1);
    let error = world.service.pause(&ana, Some("k-1"), pause(2)).await.unwrap_err();
    assert_eq!(error.status(), 422);
    let (status, known): (u16, Request) = world.json(&ana, "GET", "/v1/requests/k-1", "").await;
    assert_eq!((status, known.index), (200, first.index));
    assert_eq!(known.answer, Ok(Outcome::Done));
    // A user cannot see another user's idempotency key.
    assert_eq!(world.send(&person("ben"), "GET", "/v1/requests/k-1", "").await.status(), 404);
    assert_eq!(world.service.pause(&ana, Some("a b"), pause(1)).await.unwrap_err().status(), 400);
}

#[tokio::test(start_paused = true)]
async fn pause_appears_in_status_and_can_be_ended() {
    let world = World::initialized().await;
    let ana = person("ana");
    let (_, accepted) = world.post::<Accepted>("ana", "/v1/pauses", PAUSE).await;
    let path = format!("/v1/status?wait_index={}", accepted.index);
    let status: Status = world.get("ana", &path).await;
    let scope = status.scopes.iter().find(|s| s.scope.group == "global").unwrap();
    assert_eq!(scope.pause.as_ref().unwrap().owner, "ana");
    let ended = world.send(&ana, "DELETE", "/v1/pauses?tier=warm", "").await;
    assert_eq!(ended.status(), 200);
    assert_eq!(world.send(&ana, "DELETE", "/v1/pauses?tier=warm", "").await.status(), 400);
}

#[tokio::test(start_paused = true)]
async fn a_scope_and_a_region_are_found_in_any_letter_case() {
    let world = World::initialized().await;
    let ana = person("ana");
    let ask = async |query: &str| {
        let path = format!("/v1/explain?{query}");
        world.send(&ana, "GET", &path, "").await.status().as_u16()
    };
    assert_eq!(ask("tier=warm&group=Global&target=US-West").await, 200);
    assert_eq!(ask("tier=warm&group=golbal&target=us-west").await, 404);
}

#[tokio::test(start_paused = true)]
async fn explain_lists_blocking_conditions() {
    let world = World::initialized().await;
    let path = "/v1/explain?tier=warm&target=us-west";
    let (status, explained): (u16, Explanation) = world.json(&person("ana"), "GET", path, "").await;
    assert_eq!(status, 200);
    assert!(explained.command.is_none());
    assert!(explained.decision.blocking().count() > 0);
    assert_eq!(explained.at.cluster, "test");
}

#[tokio::test(start_paused = true)]
async fn audit_log_can_be_paged_and_verified() {
    let world = World::initialized().await;
    let ana = person("ana");
    for _ in 0..3 {
        world.send(&ana, "POST", "/v1/pauses", PAUSE).await;
    }
    let page: AuditPage = world.get("ana", "/v1/audit?from=2&limit=2").await;
    assert_eq!(page.entries.iter().map(|e| e.seq).collect::<Vec<_>>(), [2, 3]);
    let verdict: AuditVerdict = world.get("ana", "/v1/audit/verify").await;
    assert_eq!((verdict.checked, verdict.broken_at), (4, None));
}

/// Writes one audit entry a month for two and a half years.
#[tokio::test(start_paused = true)]
async fn expired_audit_entries_are_pruned_and_the_rest_verifies() {
    let world = World::initialized().await;
    let ana = person("ana");
    let day = Duration::from_secs(24 * 3600);
    let pages = async || {
        let page: AuditPage = world.get("ana", "/v1/audit?from=1").await;
        let verdict: AuditVerdict = world.get("ana", "/v1/audit/verify").await;
        (page, verdict)
    };
    for _ in 0..24 {
        world.clock.advance(day * 30);
        world.send(&ana, "POST", "/v1/pauses", PAUSE).await;
    }
    let (page, verdict) = pages().await;
    assert_eq!((page.start.seq, page.entries[0].seq), (0, 1), "no entry is two years old");
    assert_eq!(verdict.broken_at, None);
    for _ in 0..6 {
        world.clock.advance(day * 30);
        world.send(&ana, "POST", "/v1/pauses", PAUSE).await;
    }
    let (page, verdict) = pages().await;
    let first = &page.entries[0];
    assert_eq!(first.seq, page.start.seq + 1);
    let age = page.entries.last().unwrap().at.log.since(first.at.log);
    assert!((Millis::days(730)..=Millis::days(730 + 61)).contains(&age), "{age}");
    assert_eq!((verdict.broken_at, verdict.start), (None, page.start));
    assert_eq!(verdict.checked, page.end.seq - page.start.seq);
    // A search that starts at entry 1, which has been pruned, still reaches the end of the audit log instead of
    // stopping as if at a gap.
    let path = "/v1/audit?from=1&about=warm/global";
    let found: AuditPage = world.get("ana", path).await;
    assert_eq!(found.through, Some(page.end.seq));
}

#[tokio::test(start_paused = true)]
async fn audit_log_is_filtered_by_actor_subject_and_time() {
    let world = World::initialized().await;
    let ana = person("ana");
    for who in ["ana", "ben", "ana"] {
        world.send(&person(who), "POST", "/v1/pauses", PAUSE).await;
    }
    let ask = async |query: &str| {
        let path = format!("/v1/audit?{query}");
        let (status, page): (u16, AuditPage) = world.json(&ana, "GET", &path, "").await;
        assert_eq!(status, 200, "{path}");
        (page.entries.iter().map(|e| e.seq).collect::<Vec<_>>(), page.through)
    };
    assert_eq!(ask("by=ana&about=warm/global").await, (vec![2, 4], Some(4)));
    assert_eq!(ask("by=ben").await, (vec![3], Some(4)));
    let limited = ask("by=ana&about=warm/global&limit=1").await;
    assert_eq!(limited, (vec![2], Some(2)), "reports where it stopped");
    assert_eq!(ask("by=ana&about=warm/global&from=3").await, (vec![4], Some(4)));
    assert_eq!(ask("about=P-7").await, (vec![], Some(4)), "reports that it scanned every entry");
    assert_eq!(ask("about=P-7&from=9").await, (vec![], Some(8)), "past the end");
    assert_eq!(ask("until=2024-12-31T00:00:00Z").await, (vec![], Some(4)));
    for query in ["by=two%20words", "since=yesterday"] {
        let reply = world.send(&ana, "GET", &format!("/v1/audit?{query}"), "").await;
        assert_eq!(reply.status(), 400, "{query}");
    }
}
