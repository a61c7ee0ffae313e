//! Tests of the routes for the roster, statements and invitations, and of what a roster changes on other routes.

use super::forwarding::leader_and_follower;
use super::scenario::{EU, Scenario};
use super::world::{EAST, WEST, World, caller, person, worker};
use crate::caller::Caller;
use crate::problem::ApiResult;
use crate::service::ReadQuery;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::model::enrollment::{Invitation, Invite, Join, PEM_BYTES_MAX};
use cryptorun_core::model::membership::MemberChange;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::restore::NodeAddress;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::session::{WorkerAddresses, worker_name};
use cryptorun_core::model::statement::{ProposalId, Purpose};
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::model::worker_key::TlsKeyProof;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::ssh::{PrivateKey, Signature, TEXT_BYTES_MAX};
use cryptorun_core::wire::{
    Accepted, AddMemberRequest, InitRequest, OfferKeyRequest, OfferRosterRequest,
    OpenSessionRequest, Problem, RosterStatus, RuleAsked, RuleRequest, SignRequest,
    StatementStatus, Status, WhoAmI,
};
use serde_json::{Value, json};

const GUEST: &str = "invitation-0a";

fn key(name: &str) -> PrivateKey {
    PrivateKey::from_seed(Hash::of(name.as_bytes()).0)
}

/// Turns signed approvals on with the keys of ana and eve. The approver ben has no key.
pub(super) async fn enable(world: &World) {
    for region in [EAST, WEST, EU] {
        offer_worker_key(world, &worker(region), region).await.unwrap();
    }
    let keys = ["ana", "eve"].map(|user| (user.into(), key(user).public_key())).into();
    approve(world, RuleAsked::Roster(RosterChange::Start { keys })).await;
}

async fn offer_worker_key(world: &World, worker: &Caller, key_name: &str) -> ApiResult<Accepted> {
    let name = worker_name(&worker.spiffe.region, &worker.spiffe.id);
    let proof = TlsKeyProof::new(&key(key_name), &name, worker.tls_key);
    world.service.offer_worker_key(worker, proof).await
}

async fn signed_world() -> World {
    let world = World::initialized().await;
    enable(&world).await;
    world
}

async fn request(world: &World, user: &str, change: RuleAsked) -> ApiResult<ProposalId> {
    let request = RuleRequest { change, reason: Some("a test".to_owned()) };
    match world.service.propose_rule(&person(user), None, request).await?.outcome {
        Outcome::Rule { id, .. } => Ok(ProposalId::Rule(id)),
        other => panic!("{other:?}"),
    }
}

async fn approve(world: &World, change: RuleAsked) {
    let id = request(world, "eve", change).await.unwrap();
    for user in ["eve", "ana"] {
        sign(world, user, id).await.unwrap();
    }
}

pub(super) async fn sign(world: &World, user: &str, id: ProposalId) -> ApiResult<Accepted> {
    sign_as(world, &person(user), user, id).await
}

async fn sign_as(
    world: &World,
    sender: &Caller,
    key_name: &str,
    id: ProposalId,
) -> ApiResult<Accepted> {
    let purpose = Purpose::Approve;
    let status = world.service.statement(sender, id, purpose, ReadQuery::default()).await?;
    let signature = key(key_name).sign(&status.statement.0);
    world
        .service
        .sign(sender, None, id, SignRequest { purpose, signature, reason: Some("seen".to_owned()) })
        .await
}

fn add_key(user: &str, key_name: &str) -> RuleAsked {
    RuleAsked::Roster(RosterChange::AddKey {
        user: user.into(),
        key: key(key_name).public_key(),
        tls: None,
    })
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: ApiResult<T>, kind: &str, part: &str) {
    let error = result.unwrap_err();
    assert!(error.kind() == kind && error.to_string().contains(part), "{}: {error}", error.kind());
}

#[tokio::test(start_paused = true)]
async fn new_cluster_begins_with_the_admins_key() {
    let mut world = World::empty();
    world.config.regions.retain(|name, _| name.as_str() == EAST);
    world.config.scopes.clear();
    let init = |signing_key| InitRequest { expect: 1, config: world.config.clone(), signing_key };
    let invalid = serde_json::from_str(r#""ssh-ed25519 AAAA""#).unwrap();
    assert_refused(
        world.service.init(&person("eve"), init(invalid)).await,
        "bad_request",
        "signing key",
    );
    assert!(world.service.log().is_empty(), "Raft was started");

    let accepted = world.service.init(&person("eve"), init(Some(key("eve").public_key()))).await;
    assert_eq!(accepted.unwrap().outcome, Outcome::Rule { id: RuleId(1), people_missing: 1 });
    assert_eq!(world.get::<WhoAmI>("eve", "/v1/whoami").await.rules, [RuleId(1)]);
    assert_eq!(world.get::<WhoAmI>("ana", "/v1/whoami").await.rules, []);
    sign(&world, "eve", ProposalId::Rule(RuleId(1))).await.unwrap();
    let roster: RosterStatus = world.get("ana", "/v1/roster").await;
    assert_eq!(roster.first_hash, Some(roster.entries[0].statement.hash()));
}

#[tokio::test(start_paused = true)]
async fn follower_forwards_an_offered_key_and_redirects_a_signature() {
    let (leader, follower) = leader_and_follower().await;
    let offer = || OfferKeyRequest { key: key("ana").public_key() };
    follower.service.offer_key(&person("ana"), None, offer()).await.unwrap();
    let roster: RosterStatus = leader.get("ben", "/v1/roster").await;
    assert_eq!((roster.current, roster.offered_keys), (None, [("ana".into(), offer().key)].into()));

    let body = json!({ "signature": "any" }).to_string();
    assert_eq!(
        follower.post::<Problem>("ana", "/v1/statements/R-1/signatures", &body).await.0,
        307
    );
}

#[tokio::test(start_paused = true)]
async fn only_users_with_a_key_are_asked_to_approve() {
    let mut scenario = Scenario::healthy().await;
    let (world, id) = (&scenario.world, PromotionId(1));
    enable(world).await;
    let body = json!({ "tier": "warm", "to": WEST, "dry_run": false, "reason": "new disks" });
    assert_eq!(world.post::<Value>("ana", "/v1/promotions", &body.to_string()).await.0, 202);
    let waiting = async |user| world.get::<WhoAmI>(user, "/v1/whoami").await.waiting;
    assert_eq!(
        [waiting("ana").await, waiting("ben").await, waiting("eve").await],
        [vec![id], vec![], vec![id]]
    );
    let status: Status = world.get("ben", "/v1/status").await;
    let names_signers =
        |line: &String| line.starts_with("P-1 waits") && line.ends_with(": ana or eve");
    assert!(status.todo.iter().any(names_signers), "{:?}", status.todo);
    let (status, problem) = world.post::<Problem>("eve", "/v1/promotions/P-1/approve", "{}").await;
    assert_eq!((status, problem.name()), (403, "signature_required"));

    sign(world, "ana", ProposalId::Promotion(id)).await.unwrap();
    assert_eq!(waiting("ana").await, []);
    let listed: Vec<StatementStatus> = world.get("eve", "/v1/statements").await;
    let [StatementStatus { signed_by, people_missing: 1, your_keys, .. }] = &listed[..] else {
        panic!("{listed:?}")
    };
    assert_eq!((signed_by, your_keys), (&vec!["ana".into()], &vec![key("eve").public_key()]));
    let glass: StatementStatus = world.get("ana", "/v1/statements/P-1?purpose=break_glass").await;
    assert_eq!(
        (glass.statement.action(), glass.signed_by.len(), glass.your_keys.len()),
        ("break glass", 0, 1)
    );

    // A user cannot hand in another user's signature, but a service with the role reader can.
    assert_refused(
        sign_as(world, &person("ben"), "eve", ProposalId::Promotion(id)).await,
        "bad_signature",
        "belongs to eve",
    );
    sign_as(world, &caller("service", EAST, "grafana"), "eve", ProposalId::Promotion(id))
        .await
        .unwrap();
    scenario.advance(1).await;
    assert_eq!(scenario.world.log.machine().0.promotions()[&id].approvals.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn approver_may_request_only_changes_of_own_keys() {
    let world = signed_world().await;
    request(&world, "ana", add_key("ana", "laptop")).await.unwrap();
    let suspend = RuleAsked::Roster(RosterChange::Suspend { user: "eve".into() });
    for change in [add_key("ben", "ben"), suspend, RuleAsked::Adopt, RuleAsked::Restore] {
        assert_refused(request(&world, "ana", change).await, "not_allowed", "admin");
    }
}

#[tokio::test(start_paused = true)]
async fn suspended_user_can_only_sign_the_own_reinstatement() {
    let world = signed_world().await;
    let ana = || OperatorId::from("ana");
    let other = request(&world, "eve", add_key("ben", "ben")).await.unwrap();
    let id = request(&world, "eve", RuleAsked::Roster(RosterChange::Suspend { user: ana() })).await;
    sign(&world, "eve", id.unwrap()).await.unwrap();
    for (method, path) in [
        ("GET", "/v1/status"),
        ("GET", "/v1/roster"),
        ("POST", "/v1/rules"),
        ("GET", &format!("/v1/statements/{other}")),
    ] {
        let (status, problem): (u16, Problem) = world.json(&person("ana"), method, path, "").await;
        assert!(
            status == 403 && problem.detail.starts_with("ana is suspended"),
            "{path}: {problem:?}"
        );
    }
    assert_eq!(world.get::<WhoAmI>("ana", "/v1/whoami").await.grants, []);
    let open = OpenSessionRequest {
        cluster_version: Some(CLUSTER_VERSION),
        boot: "0".repeat(16),
        addresses: WorkerAddresses::default(),
        scope: None,
    };
    let table = world.service.open_session(&worker(EAST), open).await.unwrap().people.unwrap();
    assert_eq!((table.people.contains_key(&ana()), table.roster.len()), (false, 2));

    let id = request(&world, "eve", RuleAsked::Roster(RosterChange::Reinstate { user: ana() }))
        .await
        .unwrap();
    sign(&world, "eve", id).await.unwrap();
    let listed: Vec<StatementStatus> = world.get("ana", "/v1/statements").await;
    assert_eq!(
        listed.iter().map(|it| (it.request, it.your_keys.len())).collect::<Vec<_>>(),
        [(id, 1)]
    );
    sign(&world, "ana", id).await.unwrap();
    assert_eq!(world.send(&person("ana"), "GET", "/v1/status", "").await.status(), 200);
}

#[tokio::test(start_paused = true)]
async fn member_change_without_a_permit_is_refused_and_audited() {
    let world = signed_world().await;
    let peer = World::node(2, WEST, world.clock.clone(), 10_000);
    world.log.connect(&peer.log, false);
    assert_refused(
        world.service.remove_member(&person("eve"), 2).await,
        "approval_required",
        "node 2",
    );
    let (machine, _) = world.log.machine();
    let last = machine.audit().values().next_back().unwrap();
    assert_eq!((&last.actor, last.action.as_str()), (&person("eve").actor, "refused"));
    assert!(last.detail.starts_with("approval_required: "), "{last:?}");

    let remove = |node| RuleAsked::Members(MemberChange::Remove { region: WEST.into(), node });
    assert_refused(request(&world, "eve", remove(9)).await, "not_found", "node 9 is not a member");
    assert_refused(request(&world, "eve", remove(2)).await, "bad_request", "not in us-west-2");

    let (raft, api) = ("n4:7401".to_owned(), "n4:7400".to_owned());
    let add = AddMemberRequest {
        node: 4,
        region: WEST.to_owned(),
        raft: raft.clone(),
        api: api.clone(),
        replaces: None,
    };
    assert_refused(
        world.service.add_member(&person("eve"), add.clone()).await,
        "approval_required",
        "node 4",
    );
    let address = NodeAddress { region: "us-west".into(), node: 4, raft, api };
    approve(&world, RuleAsked::Members(MemberChange::Set(address))).await;
    // With the permit, the change gets as far as the new node, which does not run.
    assert_refused(
        world.service.add_member(&person("eve"), add).await,
        "not_ready",
        "does not answer",
    );
}

#[tokio::test(start_paused = true)]
async fn guest_can_use_and_read_only_its_own_invitation() {
    let world = signed_world().await;
    let (service, guest) = (&world.service, caller("service", EAST, GUEST));
    let join = || Join {
        key: key("ben").public_key(),
        certificate_request: "a request".to_owned(),
        tls: None,
    };
    let index = world.log.machine().1;
    assert_refused(service.join(&guest, None, GUEST, join()).await, "invalid", "expired");
    assert_eq!(world.log.machine().1, index, "a guest without an invitation reached the log");

    let invite =
        Invite { guest: GUEST.to_owned(), user: "ben".into(), recovers: None, unsigned: false };
    service.invite(&person("eve"), None, invite).await.unwrap();
    let other = caller("service", EAST, "invitation-0b");
    assert_refused(service.join(&other, None, GUEST, join()).await, "forbidden", "its own");
    assert_refused(
        service.invitation(&other, GUEST, ReadQuery::default()).await,
        "not_allowed",
        "reader",
    );
    let joined = service.join(&guest, None, GUEST, join()).await.unwrap();
    assert_eq!(joined.outcome, Outcome::Rule { id: RuleId(2), people_missing: 2 });

    let (path, body) = (format!("/v1/invitations/{GUEST}"), r#"{"certificate":"a chain"}"#);
    assert_eq!(world.post::<Value>("ana", &format!("{path}/certificate"), body).await.0, 403);
    assert_eq!(world.post::<Value>("eve", &format!("{path}/certificate"), body).await.0, 200);
    let (_, invitation): (u16, Invitation) = world.json(&guest, "GET", &path, "").await;
    assert_eq!(invitation.certificate.as_deref(), Some("a chain"));
}

#[tokio::test(start_paused = true)]
async fn oversized_values_do_not_reach_the_log() {
    let world = signed_world().await;
    let (service, eve, index) = (&world.service, person("eve"), world.log.machine().1);
    let long = "x".repeat(PEM_BYTES_MAX.max(TEXT_BYTES_MAX) + 1);
    let signature =
        SignRequest { purpose: Purpose::Approve, signature: Signature(long.clone()), reason: None };
    let invite = Invite {
        guest: GUEST.to_owned(),
        user: long.as_str().into(),
        recovers: None,
        unsigned: false,
    };
    let join = Join { key: key("ben").public_key(), certificate_request: long.clone(), tls: None };
    for result in [
        service.sign(&eve, None, ProposalId::Rule(RuleId(1)), signature).await.map(drop),
        service.invite(&eve, None, invite).await.map(drop),
        service.join(&caller("service", EAST, GUEST), None, GUEST, join).await.map(drop),
        request(&world, "eve", add_key(&long, "ben")).await.map(drop),
    ] {
        assert_refused(result, "bad_request", "may have at most");
    }
    assert_eq!(world.log.machine().1, index);
}

#[tokio::test(start_paused = true)]
async fn backup_carries_the_roster_and_workers_return_the_later_entries() {
    let world = signed_world().await;
    let backup = serde_json::to_value(world.service.backup(false).await.unwrap()).unwrap();
    approve(&world, add_key("ben", "ben")).await;
    let latest: RosterStatus = world.get("ana", "/v1/roster").await;

    let restored = World::empty();
    let peers = [(2, WEST), (3, "eu-west-1")]
        .map(|(node, region)| World::node(node, region, restored.clock.clone(), 10_000));
    peers.iter().for_each(|peer| restored.log.connect(&peer.log, false));
    let hash = Hash::of(b"a backup");
    for (step, body) in [
        ("", json!({ "backup": hash, "expect": 3, "begin": backup["begin"] })),
        (
            "/parts",
            json!({ "backup": hash, "part": 0, "audit": backup["audit"], "records": backup["records"] }),
        ),
        ("/finish", json!({ "backup": hash, "parts": 1 })),
    ] {
        let (status, response) = restored
            .post::<Value>("eve", &format!("/v1/cluster/restore{step}"), &body.to_string())
            .await;
        assert_eq!(status, 200, "{step}: {response}");
    }
    assert_eq!(
        restored.get::<RosterStatus>("ana", "/v1/roster").await.entries,
        latest.entries[..1]
    );
    let offer = OfferRosterRequest { entries: latest.entries.clone() };
    restored.service.offer_roster(&worker(EAST), offer).await.unwrap();
    assert_eq!(restored.get::<RosterStatus>("ana", "/v1/roster").await.entries, latest.entries);
    assert_eq!(
        restored.get::<WhoAmI>("ben", "/v1/whoami").await.rules.len(),
        1,
        "ben can sign the restore"
    );
}

#[tokio::test(start_paused = true)]
async fn new_tls_key_of_a_worker_counts_only_with_the_signature_of_its_listed_key() {
    let world = signed_world().await;
    let renewed = Caller { tls_key: Hash::of(b"renewed"), ..worker(EAST) };
    let admission =
        |caller: &Caller| world.service.read_machine(|it, _| caller.require_admitted(it));
    assert_refused(admission(&renewed), "forbidden", "does not list this key");
    assert_refused(offer_worker_key(&world, &renewed, "forged").await, "unlisted_worker", EAST);
    assert_refused(admission(&renewed), "forbidden", "does not list this key");

    let name = worker_name(EAST, &renewed.spiffe.id);
    let replayed = TlsKeyProof::new(&key(EAST), &name, worker(EAST).tls_key);
    let response = world.service.offer_worker_key(&renewed, replayed).await;
    assert_refused(response, "bad_request", "not for this connection");

    offer_worker_key(&world, &renewed, EAST).await.unwrap();
    admission(&renewed).unwrap();
    admission(&worker(EAST)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn node_that_has_not_joined_leaves_a_workers_offer_to_the_others() {
    let response = offer_worker_key(&World::empty(), &worker(EAST), EAST).await;
    assert_refused(response, "not_ready", "in no cluster yet");
}
