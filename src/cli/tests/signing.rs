//! Tests of signed approvals: the `user` and `roster` commands, and the checks before a signature.

mod cluster;

use super::fixtures;
use super::harness::{assert_contains, serve};
use super::rendering::regions;
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use cluster::SigningCluster;
use cryptorun_core::controller::region_failover::{FailoverTarget, ScopeFailover};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::promotion::Promotion;
use cryptorun_core::model::statement::{ProposalId, Statement, action};
use cryptorun_core::types::ssh::PrivateKey;
use cryptorun_core::wire::{Accepted, RegionFailover, SignRequest, StatementStatus};
use cryptorun_view::exit::Exit;
use std::os::unix::fs::PermissionsExt;

const SET_DELAY: &str = "roster set --recovery-delay 1h --reason faster";

fn fingerprint(cluster: &SigningCluster, user: &str) -> String {
    cluster.key_file(user).public_key().unwrap().fingerprint()
}

fn replace_in_statements(cluster: &SigningCluster, from: &str, to: &str) {
    let (from, to) = (from.to_owned(), to.to_owned());
    cluster.node().tamper = Some(Box::new(move |it| it.0 = it.0.replace(&from, &to)));
}

#[tokio::test]
async fn enabling_shows_each_fingerprint_and_yields_a_verified_roster() {
    let cluster = SigningCluster::unsigned();
    let off = cluster.expect("ana", SET_DELAY, Exit::Usage).await;
    assert_contains(&off.err, "signed approvals are off");
    cluster.expect("ben", "user add-key", Exit::Done).await;
    assert_contains(&cluster.expect("ana", "user list", Exit::Done).await.out, "key offered");
    for _ in 0..2 {
        let ran = cluster.expect("ana", "roster enable --reason audit", Exit::Pending).await;
        assert_contains(&ran.out, "R-1 waits for 1 more user");
    }
    let ran = cluster.expect("ben", "replication approve R-1 --yes", Exit::Done).await;
    assert_contains(&ran.err, &format!("+ key: ben {}", fingerprint(&cluster, "ben")));
    assert!(!ran.err.contains("ssh-ed25519"), "{ran:?}");
    let first = cluster.node().machine.roster_chain().first_hash().unwrap().to_string();
    let shown = cluster.expect("eve", "roster show --history", Exit::Done).await;
    assert_contains(&shown.out, &format!("last hash       {first}"));
    assert_contains(&shown.out, "R-1, signed by ana and ben (a quorum)");
    let json = cluster.expect("eve", "roster show -o json", Exit::Done).await;
    assert_eq!(serde_json::from_str::<serde_json::Value>(&json.out).unwrap()["last_hash"], first);
    assert_contains(&cluster.expect("ben", "whoami", Exit::Done).await.out, "it is in the roster");
}

#[tokio::test]
async fn a_statement_that_differs_from_the_request_is_not_signed() {
    let stranger = PrivateKey::from_seed([7; 32]).public_key().to_string();
    for (from, to, expected) in [
        ("request: R-2", "request: R-3", "its request is 'R-3', not 'R-2'"),
        ("change roster", "adopt", "its action is 'adopt'"),
        ("→ 60m", "→ 2h", "its change is"),
        ("entry: 2", "entry: 3", "does not follow entry 1"),
        ("ms: 3600000", "ms: 10000", "+ recovery delay: 10s"),
        ("BEN", &stranger, "+ key: ben SHA256:"),
        ("approvals=2", "approvals=1", "+ rule: warm/global"),
        ("quorum: 2", "quorum: 1", "+ quorum: 1"),
    ] {
        let cluster = SigningCluster::signed().await;
        let ben = cluster.key_file("ben").public_key().unwrap().to_string();
        replace_in_statements(&cluster, &from.replace("BEN", &ben), to);
        let before = cluster.node().signatures;
        let ran = cluster.expect("ana", SET_DELAY, Exit::CheckFailed).await;
        assert_contains(&ran.err, expected);
        assert_contains(&ran.err, "R-2 was requested");
        assert_eq!(cluster.node().signatures, before, "{from}");
    }
}

#[tokio::test]
async fn a_statement_that_changes_while_it_is_signed_is_checked_and_signed_again() {
    let cluster = SigningCluster::signed().await;
    let mut is_first = true;
    cluster.node().tamper = Some(Box::new(move |it| {
        if std::mem::take(&mut is_first) {
            it.0 = it.0.replace("nonce: ", "nonce: 0");
        }
    }));
    assert_contains(&cluster.expect("ana", SET_DELAY, Exit::Pending).await.out, "1 more user");
    assert_eq!(cluster.node().signatures, 4);
}

#[tokio::test]
async fn an_unusable_key_prevents_the_request() {
    let cluster = SigningCluster::signed().await;
    let (file, enrolled) = (cluster.key_file("ana"), fingerprint(&cluster, "ana"));
    std::fs::set_permissions(&file.path, std::fs::Permissions::from_mode(0o644)).unwrap();
    assert_contains(&cluster.expect("ana", SET_DELAY, Exit::Usage).await.err, "chmod 600");
    file.set_aside().unwrap();
    assert_contains(&cluster.expect("ana", SET_DELAY, Exit::Usage).await.err, "no such file");
    let other = file.ensure().unwrap().fingerprint();
    let ran = cluster.expect("ana", SET_DELAY, Exit::Usage).await;
    assert!(ran.err.contains(&enrolled) && ran.err.contains(&other), "{ran:?}");
    assert_eq!(cluster.node().machine.rules().len(), 1);
}

#[tokio::test]
async fn keys_are_added_and_removed_by_fingerprint() {
    let cluster = SigningCluster::signed().await;
    let phone = cluster.key_file("phone");
    let added = phone.ensure().unwrap().fingerprint();
    let line = format!("user add-key --reason phone --public-key {}", phone.path.display());
    cluster.expect("ben", &line, Exit::Pending).await;
    cluster.expect("ana", "replication approve R-2 --yes", Exit::Done).await;
    assert_contains(&cluster.expect("ana", "user list", Exit::Done).await.out, &added);
    let wrong = cluster.expect("ana", &format!("user remove-key {added}"), Exit::Usage).await;
    assert_contains(&wrong.err, "does not name one key of ana");
    let line = format!("user remove-key Ben {} --reason lost", &added[7..17]);
    assert_contains(
        &cluster.expect("ana", &line, Exit::Pending).await.err,
        &format!("- key: ben {added}"),
    );
}

#[tokio::test]
async fn a_suspended_user_signs_the_own_reinstatement() {
    let cluster = SigningCluster::signed().await;
    let ran = cluster.expect("ana", "user suspend ben --reason stolen", Exit::Done).await;
    assert_contains(&ran.err, "1 of the 2 approvers that a request needs are left");
    assert_contains(
        &cluster.expect("ben", "user reinstate ben", Exit::Refused).await.err,
        "first runs",
    );
    let ran = cluster.expect("ana", "user reinstate ben --reason found", Exit::Pending).await;
    assert_contains(&ran.err, "ben signs too");
    cluster.expect("ben", "user reinstate ben", Exit::Done).await;
    assert!(!cluster.node().machine.is_suspended(&"ben".into()));
}

#[tokio::test]
async fn recovery_keeps_the_old_key_file_and_can_be_repeated() {
    let cluster = SigningCluster::signed().await;
    let file = cluster.key_file("ben");
    let old = std::fs::read(&file.path).unwrap();
    for _ in 0..2 {
        let ran = cluster.expect("ben", "user recover --reason laptop", Exit::Pending).await;
        assert_contains(&ran.out, "R-2 waits");
        assert_contains(&ran.out, &fingerprint(&cluster, "ben"));
    }
    assert_eq!(std::fs::read(file.path.with_extension("old1")).unwrap(), old);
    cluster.expect("ana", "replication approve R-2 --yes", Exit::Pending).await;
}

#[tokio::test]
async fn a_change_of_the_voters_is_requested_and_made_once_approved() {
    let cluster = SigningCluster::signed().await;
    let add = async || {
        let router = cluster.router("ana").route("/v1/regions", serve(regions()));
        cluster.run_through(router, "ana", "cluster add --region us-west-2 --node 4").await
    };
    for _ in 0..2 {
        let ran = add().await;
        assert_eq!(ran.exit, Exit::Pending, "{ran:?}");
        assert_contains(&ran.out, "R-2 waits for 1 more user");
    }
    cluster.expect("ben", "replication approve R-2 --yes --reason wiped", Exit::Done).await;
    assert_contains(&add().await.out, "node 4 has joined");
}

/// Serves promotion P-3 with a statement in which `from` is replaced by `to`. A signature of another text panics.
fn with_promotion(cluster: &SigningCluster, user: &str, (from, to): (&str, &str)) -> Router {
    let shown = Promotion { approvals: Default::default(), ..fixtures::promotion() };
    let request = ProposalId::Promotion(shown.id);
    let mut statement = Statement::new(action::PROMOTE);
    statement.push("request", request);
    statement.push("roster", cluster.node().machine.roster_chain().first_hash().unwrap());
    statement.push("kind", shown.kind);
    statement.push("scope", &shown.scope);
    statement.push("from", &shown.from);
    statement.push("to", &shown.to);
    statement.push("loss limit", &shown.bound.loss_ceiling);
    statement.push("plan", shown.bound.plan);
    let (honest, statement) = (statement.0.clone(), Statement(statement.0.replace(from, to)));
    let your_keys = cluster.key_file(user).public_key().into_iter().collect();
    let status = StatementStatus {
        lost_signatures: Vec::new(),
        request,
        statement,
        signed_by: Vec::new(),
        people_missing: 2,
        your_keys,
        link: None,
    };
    let accepted =
        Accepted { index: 9, outcome: Outcome::Promotion { id: shown.id, people_missing: 2 } };
    let opened = accepted.clone();
    let sign = async move |Json(request): Json<SignRequest>| {
        request.signature.verify(&honest).unwrap();
        Json(accepted)
    };
    cluster
        .router(user)
        .route("/v1/scopes/warm/global", serve(()))
        .route("/v1/promotions", post(async move || Json(opened)))
        .route("/v1/promotions/P-3", serve(fixtures::promotion_status(shown)))
        .route("/v1/statements/P-3", serve(status))
        .route("/v1/statements/P-3/signatures", post(sign))
}

#[tokio::test]
async fn a_promotion_is_signed_only_on_the_terms_that_were_shown() {
    let cluster = SigningCluster::signed().await;
    let approve = async |change| {
        let router = with_promotion(&cluster, "ben", change);
        cluster.run_through(router, "ben", "replication approve P-3 --yes").await
    };
    let honest = approve(("", "")).await;
    assert_eq!(honest.exit, Exit::Pending, "{honest:?}");
    assert_contains(
        &honest.err,
        "the statement to sign:\n  cryptorun approval 1\n  action: promote",
    );
    for change in [
        ("promote", "break glass"),
        ("switchover", "emergency"),
        ("warm/global", "warm/eu"),
        ("to: us-west-2", "to: eu-west-1"),
        ("to: us-west-2", "to: us-west-2\nto: eu-west-1"),
        ("loss limit: 0", "loss limit: unknown"),
        ("plan: ", "plan: \u{1b}[2K"),
        ("kind: ", "entry: 2\nkind: "),
    ] {
        let ran = approve(change).await;
        assert_eq!(ran.exit, Exit::CheckFailed, "{change:?}: {ran:?}");
        assert!(ran.err.contains("was not signed") && !ran.err.contains('\u{1b}'), "{ran:?}");
    }
}

#[tokio::test]
async fn only_an_approver_signs_the_own_request_and_only_for_the_typed_target() {
    let cluster = SigningCluster::signed().await;
    for (user, to, exit, expected) in [
        ("ben", "us-west-2", Exit::Pending, "signing P-3"),
        ("eve", "us-west-2", Exit::Pending, "your request counts as no approval of P-3"),
        ("ben", "eu-west-1", Exit::CheckFailed, "which you did not ask for"),
    ] {
        let line = format!("replication switchover --tier warm --to {to} --execute");
        let ran = cluster.run_through(with_promotion(&cluster, user, ("", "")), user, &line).await;
        assert_eq!(ran.exit, exit, "{ran:?}");
        assert_contains(&ran.err, expected);
    }
}

#[tokio::test]
async fn region_failover_signs_promotions_that_are_already_open() {
    let cluster = SigningCluster::signed().await;
    let open = fixtures::promotion();
    let target = FailoverTarget {
        to: open.to.clone(),
        kind: open.kind,
        plan: open.bound.plan,
        loss: open.loss.clone(),
        promotion: Some(open.id),
        approved_by: Vec::new(),
        approvals_missing: 2,
    };
    let scope =
        ScopeFailover { scope: open.scope.clone(), target: Some(target), blockers: Vec::new() };
    let plan = serve(RegionFailover { region: open.from.clone(), scopes: vec![scope] });
    let refuse = async || {
        (StatusCode::FORBIDDEN, Json(fixtures::problem(403, "signature_required", "sign P-3")))
    };
    let router = with_promotion(&cluster, "ben", ("", ""))
        .route("/v1/regions/us-east-1/failover", plan.post(refuse))
        .route("/v1/promotions", serve([fixtures::promotion_status(open)]));
    let ran = cluster
        .run_through(router, "ben", "region failover us-east-1 --execute --reason lost")
        .await;
    assert_eq!(ran.exit, Exit::Pending, "{ran:?}");
    assert!(ran.err.contains("the statement to sign") && !ran.err.contains("error"), "{ran:?}");
}
