//! Tests of the commands and reports that a follower forwards to the leader.

use super::sessions;
use super::world::{EAST, WEST, World, person, simulation, worker};
use crate::history::{HistoryLine, LineBody, OwnReport};
use crate::log::ReplicatedLog;
use crate::peer_rpc::{ForwardError, PeerReply, PeerRequest, Propose, ask};
use crate::service::access_denials;
use cryptorun_core::model::command::{Approve, Command, PauseScope, Report};
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::report::RegionReport;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::link_stats::Path;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{
    Accepted, ClusterStatus, LateReports, PauseRequest, Problem, ReasonRequest,
};
use cryptorun_platform::clock::Clock;
use std::collections::BTreeMap;
use std::time::Duration;

/// Returns a leader and a follower that forwards to it and has the same state.
pub(super) async fn leader_and_follower() -> (World, World) {
    let leader = World::initialized().await;
    let follower = World::node(2, WEST, leader.clock.clone(), 10_000);
    follower.log.connect(&leader.log, true);
    catch_up(&leader, &follower);
    (leader, follower)
}

pub(super) fn catch_up(leader: &World, follower: &World) {
    let (machine, index) = leader.log.machine();
    follower.log.install_state(machine, index);
}

async fn forward(follower: &World, actor: Actor, command: Command) -> PeerReply {
    let message = PeerRequest::Propose(Box::new(Propose { actor, request: None, command }));
    ask(&*follower.log, 1, &message, Duration::from_secs(1)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn forwarded_approval_is_rejected_counted_and_audited() {
    let (leader, follower) = leader_and_follower().await;
    let index = leader.log.machine().1;
    let approve =
        Command::Approve(Approve { promotion: PromotionId(1), reason: None, certificate: None });
    let reply = forward(&follower, person("ana").actor, approve).await;
    assert!(matches!(reply, PeerReply::Failed(ForwardError::Refused { .. })), "{reply:?}");
    assert_eq!(leader.metrics.forwards_refused_total.get(["leader_only"]), 1);
    assert_eq!(leader.log.machine().1, index, "the approval is not in the log");
    tokio::spawn(access_denials::run(leader.service.clone()));
    tokio::time::sleep(Duration::from_millis(10)).await;
    let machine = leader.log.machine().0;
    let (_, audited) = machine.audit().last_key_value().unwrap();
    assert_eq!((&audited.actor, audited.subject.as_str()), (&Actor::Node(2), "P-1"), "{audited:?}");
    assert!(audited.detail.starts_with("leader_only: approve in the name of ana"), "{audited:?}");
}

#[tokio::test(start_paused = true)]
async fn follower_fetches_member_progress_unless_the_read_is_stale() {
    let (leader, follower) = leader_and_follower().await;
    leader.log.connect(&follower.log, false);
    let status = async |consistency: &str| {
        follower
            .get::<ClusterStatus>("ana", &format!("/v1/cluster?consistency={consistency}"))
            .await
    };
    let asked = status("linearizable").await;
    let index = leader.log.machine().1;
    assert_eq!(asked.at.voters_up, 2);
    for member in asked.members {
        assert_eq!((member.matched, member.answered), (Some(index), Some(Millis::ZERO)));
    }
    let here = status("stale").await;
    assert!(here.members.iter().all(|m| m.matched.is_none() && m.answered.is_none()));
}

#[tokio::test(start_paused = true)]
async fn node_cannot_impersonate_the_controller_or_another_node() {
    let (leader, follower) = leader_and_follower().await;
    let report = |region: &str| {
        Command::Report(Report { region: region.into(), report: RegionReport::default() })
    };
    for (actor, command, reason) in [
        (Actor::Node(3), report("eu-west-1"), "other_node"),
        (Actor::Node(2), report(EAST), "not_allowed"),
        (Actor::Controller, report(WEST), "controller"),
        (Actor::Controller, Command::Tick, "leader_only"),
    ] {
        forward(&follower, actor, command).await;
        assert_eq!(leader.metrics.forwards_refused_total.get([reason]), 1, "{reason}");
    }
    let reply = forward(&follower, Actor::Node(2), report(WEST)).await;
    assert!(matches!(reply, PeerReply::Committed { answer: Ok(_), .. }), "{reply:?}");
}

#[tokio::test(start_paused = true)]
async fn leader_rechecks_roles_of_forwarded_commands() {
    let (leader, follower) = leader_and_follower().await;
    let scope = "warm/global".parse().unwrap();
    let pause = Command::Pause(PauseScope { scope, reason: "x".into(), span: Millis::mins(1) });
    let reply = forward(&follower, person("stranger").actor, pause).await;
    assert!(matches!(reply, PeerReply::Failed(ForwardError::Refused { .. })), "{reply:?}");
    assert_eq!(leader.metrics.forwards_refused_total.get(["not_allowed"]), 1);
}

#[tokio::test(start_paused = true)]
async fn forwarded_command_records_the_forwarding_node() {
    let (leader, follower) = leader_and_follower().await;
    let body = r#"{"tier":"warm","reason":"disks","for_ms":60000}"#;
    let response = follower.send(&person("ana"), "POST", "/v1/pauses", body).await;
    assert_eq!(response.status(), 200);
    let entries = leader.log.audit(1, 10).await.unwrap();
    let pause = entries.iter().find(|entry| entry.action == "pause").unwrap();
    assert_eq!((pause.via, pause.actor.to_string().as_str()), (Some(2), "ana"));
    // Opening a worker's session is forwarded too.
    let body = r#"{"boot":"00000000000000ab","addresses":{"api":"","data":""}}"#;
    let (status, refusal) =
        follower.json::<Problem>(&worker(WEST), "POST", "/v1/sessions", body).await;
    assert!(status == 409 && refusal.detail.contains("upgrade its host"), "{refusal:?}");
    let body = body.replacen('{', r#"{"cluster_version":7,"#, 1);
    let opened = follower.send(&worker(WEST), "POST", "/v1/sessions", &body).await;
    assert_eq!(opened.status(), 200);
}

#[tokio::test(start_paused = true)]
async fn pending_renewal_is_resubmitted_when_the_leader_changes() {
    let (leader, follower) = leader_and_follower().await;
    let opened =
        follower.service.open_session(&worker(WEST), sessions::open_request()).await.unwrap();
    catch_up(&leader, &follower);
    let next = World::node(3, "eu-west-1", leader.clock.clone(), 10_000);
    next.log.initialize(BTreeMap::new()).await.unwrap();
    catch_up(&leader, &next);
    let renew = sessions::renewal(opened.renewed.cluster, opened.renewed.seq + 1);
    leader.log.set_commit_delay(Duration::from_secs(3600));
    let caller = worker(WEST);
    let renewal = follower.renew(&caller, &opened.renewed.session, renew);
    let election = async {
        tokio::time::sleep(Duration::from_millis(700)).await;
        follower.log.connect(&next.log, true);
    };
    let started = tokio::time::Instant::now();
    let (answer, ()) = tokio::join!(renewal, election);
    assert_eq!(answer.unwrap().renewed.seq, opened.renewed.seq + 1);
    assert_eq!(started.elapsed(), Duration::from_millis(700), "resubmitted before a timeout");
}

#[tokio::test(start_paused = true)]
async fn approvals_are_redirected_to_the_leader() {
    let (_leader, follower) = leader_and_follower().await;
    let response =
        follower.send(&person("ana"), "POST", "/v1/promotions/P-1/approve?x=1", "{}").await;
    assert_eq!(response.status(), 307);
    let to = response.headers()["location"].to_str().unwrap().to_owned();
    assert_eq!(to, "https://api-1.example:7400/v1/promotions/P-1/approve?x=1");
    let bytes = axum::body::to_bytes(response.into_body(), 1 << 20).await.unwrap();
    let problem: Problem = serde_json::from_slice(&bytes).unwrap();
    assert_eq!(problem.leader.as_deref(), Some("api-1.example:7400"));
    follower.log.set_leader(None);
    let reason_request = ReasonRequest { reason: Some("no".into()) };
    let error = follower
        .service
        .deny(&person("ana"), None, PromotionId(1), reason_request)
        .await
        .unwrap_err();
    assert_eq!(error.status(), 503);
}

#[tokio::test(start_paused = true)]
async fn outcome_is_unknown_only_if_the_proposal_was_sent() {
    let (leader, follower) = leader_and_follower().await;
    let pause = async |key: &str| {
        let (group, reason) = ("global".into(), "x".into());
        let body = PauseRequest { tier: Tier::Warm, group, reason, for_ms: 1000 };
        follower.service.pause(&person("ana"), Some(key), body).await
    };
    leader.log.lose_quorum(Some(Millis(1)));
    assert_eq!(pause("a").await.unwrap_err().status(), 504);
    follower.log.set_leader(Some(3));
    assert_eq!(pause("b").await.unwrap_err().status(), 503);
}

#[tokio::test(start_paused = true)]
async fn late_reports_are_recorded_only_for_the_senders_region() {
    let (leader, follower) = leader_and_follower().await;
    let start = leader.clock.wall();
    let cut = |region: &str, secs: u64| OwnReport {
        region: region.into(),
        report: RegionReport {
            wall: start + Millis::secs(secs),
            control: [(EAST.into(), Path::down(Millis::secs(secs)))].into(),
            ..RegionReport::default()
        },
        committed: None,
    };
    let send_late = async |reports: Vec<OwnReport>| {
        let message = PeerRequest::Late(reports);
        ask(&*follower.log, 1, &message, Duration::from_secs(1)).await.unwrap()
    };
    let others = send_late(vec![cut(WEST, 1), cut("eu-west-1", 2)]).await;
    assert!(matches!(others, PeerReply::Failed(ForwardError::Refused { .. })), "{others:?}");
    for _ in 0..2 {
        // The second round simulates a resend after a lost acknowledgement.
        assert_eq!(send_late(vec![cut(WEST, 1), cut(WEST, 2)]).await, PeerReply::Kept);
    }
    // A health report that the leader itself could not commit is recorded like any of its other reports.
    let own = Box::new(cut(EAST, 30));
    let line = HistoryLine { at: start + Millis::secs(3), what: LineBody::Report(own) };
    leader.service.deps().history.append(&line).unwrap();
    leader.clock.advance(Duration::from_secs(60));
    let request = simulation(WEST, start, start + Millis::secs(10));
    let found = leader.service.simulate(&request).await.unwrap();
    let expected = LateReports {
        region: WEST.into(),
        reports: 2,
        span: (start + Millis::secs(1), start + Millis::secs(2)),
        unreached: [(EAST.into(), Millis::secs(2))].into(),
    };
    assert_eq!((found.reports, found.late), (1, vec![expected]));
}

#[tokio::test(start_paused = true)]
async fn proposals_are_forwarded() {
    let (leader, follower) = leader_and_follower().await;
    let pause = r#"{"tier":"warm","reason":"new disks","for_ms":60000}"#;
    let (status, _) = follower.post::<Accepted>("eve", "/v1/pauses", pause).await;
    assert_eq!(status, 200);
    let (machine, _) = leader.log.machine();
    assert!(machine.scopes().values().any(|scope| scope.pause.is_some()));
}
