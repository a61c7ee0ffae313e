//! Tests that invalid approvals are refused with a reason and audited.

use super::scenario::Scenario;
use super::world::{EAST, WEST, person};
use crate::service::access_denials;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::users::Actor;
use cryptorun_core::wire::{Accepted, Problem};
use cryptorun_platform::tls::{DeniedLogin, Reason};
use std::time::Duration;
use tokio::sync::mpsc;

/// Starts a healthy cluster that audits access denials.
async fn healthy_cluster() -> Scenario {
    let mut scenario = Scenario::start().await;
    tokio::spawn(access_denials::run(scenario.world.service.clone()));
    scenario.advance(10).await;
    scenario
}

impl Scenario {
    /// Requests a switchover as the user ana. The request also counts as her approval.
    async fn request_switchover(&self, to: &str) -> PromotionId {
        let body = format!(r#"{{"tier":"warm","to":"{to}","dry_run":false,"reason":"disks"}}"#);
        let (status, asked) = self.world.post::<Accepted>("ana", "/v1/promotions", &body).await;
        assert_eq!(status, 202, "{asked:?}");
        match asked.outcome {
            Outcome::Promotion { id, .. } => id,
            other => panic!("{other:?}"),
        }
    }

    /// Sends an approval that must be refused. Returns the status, the error code and the audit entry.
    async fn approve_expecting_refusal(
        &self,
        user: &str,
        id: PromotionId,
    ) -> (u16, String, AuditEntry) {
        let before = self.audited_refusals().len();
        let path = format!("/v1/promotions/{id}/approve");
        let (status, problem) = self.world.post::<Problem>(user, &path, r#"{"reason":"go"}"#).await;
        tokio::time::sleep(Duration::from_millis(10)).await; // Let the denial reach the audit log.
        let refusals = self.audited_refusals();
        assert_eq!(refusals.len(), before + 1, "{user} {id}: {problem:?}");
        let kind = problem.name().to_owned();
        let entry = refusals.into_iter().last().unwrap();
        assert_eq!((&entry.actor, &entry.subject), (&person(user).actor, &id.to_string()));
        assert_eq!(entry.detail, format!("{kind}: {}", problem.detail));
        (status, kind, entry)
    }

    fn audited_refusals(&self) -> Vec<AuditEntry> {
        let all = self.world.log.machine().0.audit().clone();
        all.into_values().filter(|entry| entry.action == "refused").collect()
    }

    fn approvals(&self, id: PromotionId) -> usize {
        self.world.log.machine().0.promotions()[&id].approvals.len()
    }
}

#[tokio::test(start_paused = true)]
async fn second_approval_by_the_same_user_is_refused() {
    let scenario = healthy_cluster().await;
    let id = scenario.request_switchover(WEST).await;
    let (status, kind, _) = scenario.approve_expecting_refusal("ana", id).await;
    assert_eq!((status, kind.as_str(), scenario.approvals(id)), (409, "same_person", 1));
}

#[tokio::test(start_paused = true)]
async fn approval_of_cancelled_or_expired_promotion_is_refused() {
    let mut scenario = healthy_cluster().await;
    let first = scenario.request_switchover(WEST).await;
    let path = format!("/v1/promotions/{first}/cancel");
    assert_eq!(scenario.world.send(&person("ana"), "POST", &path, "").await.status(), 200);
    // The first promotion was cancelled, so it can no longer be approved.
    let (status, kind, _) = scenario.approve_expecting_refusal("ben", first).await;
    assert_eq!((status, kind.as_str(), scenario.approvals(first)), (409, "ended", 1));
    // This approval arrives after the request has expired, 30 minutes later.
    let second = scenario.request_switchover(WEST).await;
    assert_eq!(scenario.approvals(second), 1, "nothing of the first is carried over");
    scenario.advance(31 * 60).await;
    let (status, kind, entry) = scenario.approve_expecting_refusal("ben", second).await;
    assert_eq!((status, kind.as_str(), scenario.approvals(second)), (409, "ended", 1));
    assert!(entry.detail.contains("expired"), "{entry:?}");
}

#[tokio::test(start_paused = true)]
async fn approval_outside_the_users_role_is_refused() {
    let scenario = healthy_cluster().await;
    let id = scenario.request_switchover("eu-west-1").await;
    // The user `oncall` may approve only moves of warm scopes to us-west-2.
    let (status, kind, _) = scenario.approve_expecting_refusal("oncall", id).await;
    assert_eq!((status, kind.as_str(), scenario.approvals(id)), (403, "not_allowed", 1));
    let (status, kind, _) = scenario.approve_expecting_refusal("stranger", id).await;
    assert_eq!((status, kind.as_str(), scenario.approvals(id)), (403, "not_allowed", 1));
}

#[tokio::test(start_paused = true)]
async fn approval_of_superseded_promotion_is_refused() {
    let mut scenario = healthy_cluster().await;
    let id = scenario.request_switchover(WEST).await;
    // The holder's region fails in the meantime, and a failover supersedes the switchover.
    scenario.lose_region(EAST, 75).await;
    scenario.approve_as_two_users(PromotionId(2)).await;
    scenario.advance(60).await;
    assert!(scenario.holder().is_some_and(|holder| holder != EAST));
    let (status, kind, entry) = scenario.approve_expecting_refusal("ben", id).await;
    assert_eq!((status, kind.as_str(), scenario.approvals(id)), (409, "ended", 1), "{entry:?}");
    assert!(entry.detail.contains("has already ended: superseded"), "{entry:?}");
}

#[tokio::test(start_paused = true)]
async fn blocked_approval_names_the_failing_condition() {
    let mut scenario = healthy_cluster().await;
    let id = scenario.request_switchover(WEST).await;
    scenario.lose_region(WEST, 30).await;
    let (status, kind, entry) = scenario.approve_expecting_refusal("ben", id).await;
    assert_eq!((status, kind.as_str(), scenario.approvals(id)), (409, "predicates", 1));
    assert!(entry.detail.contains("must have a running worker"), "{entry:?}");
}

#[tokio::test(start_paused = true)]
async fn repeated_reports_of_a_lost_primary_keep_the_failover_request_valid() {
    let mut scenario = healthy_cluster().await;
    scenario.down_region = Some(EAST);
    let mut asked = None;
    for _ in 0..29 * 60 {
        scenario.advance(1).await;
        let machine = scenario.world.log.machine().0;
        asked = asked.or_else(|| machine.promotions().keys().next().copied());
    }
    let id = asked.expect("the controller requests a failover");
    scenario.approve_as_two_users(id).await;
    assert_eq!((scenario.approvals(id), scenario.audited_refusals().len()), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn rejected_certificate_is_audited() {
    let scenario = healthy_cluster().await;
    let (sender, logins) = mpsc::channel(4);
    tokio::spawn(access_denials::watch_logins(scenario.world.service.clone(), logins));
    let login = DeniedLogin {
        reason: Reason::Revoked,
        id: Some((*person("ben").spiffe).clone()),
        serial: Some("0b".to_owned()),
        detail: "certificate revoked".to_owned(),
    };
    for _ in 0..3 {
        sender.send(login.clone()).await.unwrap();
    }
    tokio::time::sleep(Duration::from_millis(10)).await;
    let refusals = scenario.audited_refusals();
    let [entry] = &refusals[..] else { panic!("once a minute: {refusals:?}") };
    assert_eq!((&entry.actor, entry.subject.as_str()), (&Actor::Node(1), "login"));
    let id = person("ben").spiffe;
    assert_eq!(entry.detail, format!("revoked: certificate 0b of {id}: certificate revoked"));
}
