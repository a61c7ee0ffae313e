//! Tests of workers' sessions and their directives.

use super::world::{EAST, WEST, World, caller, worker};
use cryptorun_core::controller::directive::Want;
use cryptorun_core::model::config::{CLUSTER_VERSION, ClusterId};
use cryptorun_core::model::report::WorkerReport;
use cryptorun_core::model::session::{SessionKey, WorkerAddresses};
use cryptorun_core::model::users::PeopleTable;
use cryptorun_core::wire::{OpenSessionRequest, Problem, RenewAnswer, RenewRequest};

pub(super) fn open_request() -> OpenSessionRequest {
    OpenSessionRequest {
        cluster_version: Some(CLUSTER_VERSION),
        boot: format!("{:016x}", 0xab),
        addresses: WorkerAddresses { api: "h:1".into(), data: "h:2".into() },
        scope: None,
    }
}

pub(super) fn renewal(cluster: ClusterId, seq: u64) -> RenewRequest {
    RenewRequest { cluster, seq, report: WorkerReport::default() }
}

fn session_key(region: &str) -> SessionKey {
    SessionKey { worker: format!("w-{region}").into(), boot: 0xab }
}

#[tokio::test(start_paused = true)]
async fn worker_opens_a_session_renews_and_receives_directives() {
    let world = World::initialized().await;
    let opened = world.service.open_session(&worker(EAST), open_request()).await.unwrap();
    assert_eq!(opened.renewed.session, session_key(EAST));
    assert_eq!(opened.timing, super::world::config().timing);
    let config = super::world::config();
    let kept = config.scopes.values().filter(|scope| scope.members.contains(&EAST.into()));
    assert_eq!(opened.directives.len(), kept.count(), "{:?}", opened.directives);
    let renew = renewal(opened.renewed.cluster, opened.renewed.seq + 1);
    let answer = world.renew(&worker(EAST), &session_key(EAST), renew.clone()).await.unwrap();
    assert_eq!(answer.renewed.seq, renew.seq);
    assert_eq!(answer.wall, cryptorun_platform::clock::Clock::wall(&*world.clock));
    // Repeating the renewal over HTTP with the same sequence number gets the same response.
    let path = format!("/v1/sessions/{}/renew", session_key(EAST));
    let body = serde_json::to_string(&renew).unwrap();
    let (status, again): (u16, RenewAnswer) = world.json(&worker(EAST), "POST", &path, &body).await;
    assert_eq!((status, again.renewed.seq), (200, renew.seq));
    assert_eq!(again.directives, opened.directives);

    // Unchanged directives are omitted, and any change resends the whole list.
    let path = format!("{path}?directed={}", again.directed.unwrap());
    let (_, quiet): (u16, RenewAnswer) = world.json(&worker(EAST), "POST", &path, &body).await;
    assert_eq!(quiet.directives, []);
    world.service.open_session(&worker(WEST), open_request()).await.unwrap();
    let (_, sent): (u16, RenewAnswer) = world.json(&worker(EAST), "POST", &path, &body).await;
    assert_eq!(sent.directives[0].peers.len(), 1, "{:?}", sent.directives);
}

#[tokio::test(start_paused = true)]
async fn user_table_is_sent_on_open_and_when_newer() {
    let world = World::initialized().await;
    let opened = world.service.open_session(&worker(EAST), open_request()).await.unwrap();
    let PeopleTable { version, people, .. } = opened.people.unwrap();
    assert_eq!(people, super::world::config().people);

    let cluster = opened.renewed.cluster;
    let renew = renewal(cluster, 1);
    let body = serde_json::to_string(&renew).unwrap();
    for (known, sent) in [
        (format!("?people={version}"), false),
        (format!("?people={}", version - 1), true),
        // A worker that has no user table yet, because the node that opened its session sent none.
        (String::new(), true),
    ] {
        let path = format!("/v1/sessions/{}/renew{known}", session_key(EAST));
        let (_, answer): (u16, RenewAnswer) = world.json(&worker(EAST), "POST", &path, &body).await;
        assert_eq!(answer.people.is_some(), sent, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn worker_cannot_access_another_workers_session() {
    let world = World::initialized().await;
    world.service.open_session(&worker(EAST), open_request()).await.unwrap();
    let (status, _): (u16, Problem) = world
        .json(&worker(WEST), "DELETE", &format!("/v1/sessions/{}", session_key(EAST)), "")
        .await;
    assert_eq!(status, 403);
    assert!(world.service.directives(&worker(WEST), session_key(EAST)).is_err());
}

#[tokio::test(start_paused = true)]
async fn renewal_for_another_cluster_is_rejected() {
    let world = World::initialized().await;
    world.service.open_session(&worker(EAST), open_request()).await.unwrap();
    let error =
        world.renew(&worker(EAST), &session_key(EAST), renewal(ClusterId(8), 1)).await.unwrap_err();
    assert_eq!(error.status(), 409);
}

#[tokio::test(start_paused = true)]
async fn directives_are_pushed_when_they_change_and_only_then() {
    let world = World::initialized().await;
    world.service.open_session(&worker(EAST), open_request()).await.unwrap();
    let mut sets = world.service.directives(&worker(EAST), session_key(EAST)).unwrap();
    assert!(matches!(sets.recv().await.unwrap()[0].want, Want::Replica { .. }));
    tokio::spawn(crate::controller::run_controller_loop(world.service.clone()));
    // The worker reports its sink in a renewal. The controller then reserves the scope's first fencing token.
    let mut report = WorkerReport::default();
    report.scopes.insert("warm/global".parse().unwrap(), Default::default());
    let renew = RenewRequest { cluster: ClusterId(7), seq: 1, report };
    world.renew(&worker(EAST), &session_key(EAST), renew).await.unwrap();
    let set = sets.recv().await.unwrap();
    let seals = set.iter().filter(|sent| matches!(sent.want, Want::Seal { .. }));
    let scopes: Vec<String> = seals.map(|sent| sent.scope.to_string()).collect();
    assert_eq!(scopes, ["warm/global"]);
}

#[tokio::test(start_paused = true)]
async fn directive_stream_ends_with_the_session() {
    let world = World::initialized().await;
    world.service.open_session(&worker(EAST), open_request()).await.unwrap();
    let mut sets = world.service.directives(&worker(EAST), session_key(EAST)).unwrap();
    sets.recv().await.unwrap();
    world.service.end_session(&worker(EAST), session_key(EAST)).await.unwrap();
    assert_eq!(sets.recv().await, None);
}

#[tokio::test(start_paused = true)]
async fn two_regions_may_each_have_a_worker_of_the_same_id() {
    let world = World::initialized().await;
    let [east, west] = [EAST, WEST].map(|region| caller("worker", region, "w1"));
    let opened = world.service.open_session(&east, open_request()).await.unwrap();
    let later = OpenSessionRequest { boot: format!("{:016x}", 0xcd), ..open_request() };
    world.service.open_session(&west, later).await.unwrap();
    let (session, cluster) = (opened.renewed.session, opened.renewed.cluster);
    let renew = renewal(cluster, 1);
    let taken = world.renew(&west, &session, renew.clone()).await;
    let refused = taken.unwrap_err().to_string();
    assert!(refused.contains("us-west-2/w1 may not act for worker us-east-1/w1"), "{refused}");
    assert!(world.service.directives(&west, session.clone()).is_err());
    world.renew(&east, &session, renew).await.unwrap();
    assert!(world.service.directives(&east, session.clone()).is_ok());
    world.service.end_session(&east, session).await.unwrap();
}
