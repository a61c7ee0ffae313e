//! Tests of `config diff`, `config apply` and `config explain`.

use super::fixtures;
use super::harness::{MockCluster, assert_contains, run, serve};
use axum::routing::post;
use axum::{Json, Router};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{Accepted, RuleAsked, RuleRequest};
use cryptorun_view::exit::Exit;

/// Returns a cluster with the fixture configuration modified by `change`, and a file that reads as the unmodified
/// fixture.
fn cluster(change: impl FnOnce(&mut ClusterConfig)) -> (MockCluster, tempfile::TempDir, String) {
    let mut config = fixtures::config();
    change(&mut config);
    let config = serve(config);
    let asked = post(async move |Json(request): Json<RuleRequest>| {
        let RuleAsked::Configuration { edits } = request.change else { panic!("{request:?}") };
        assert_eq!((edits.len(), request.reason.as_deref()), (1, Some("nights")));
        Json(Accepted { index: 9, outcome: Outcome::Rule { id: RuleId(4), people_missing: 1 } })
    });
    let router = Router::new().route("/v1/config", config).route("/v1/rules", asked);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("cluster.yaml");
    std::fs::write(&file, "name: demo\n").unwrap();
    (MockCluster::of(router), folder, file.display().to_string())
}

#[tokio::test]
async fn file_is_diffed_dry_run_and_submitted() {
    let (same, _folder, file) = cluster(|_| {});
    let ran = run(&same, &format!("cryptorun config diff {file}")).await;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Done, "no difference\n"));

    let (other, _folder, file) = cluster(|config| config.limits.detection = Millis(45_500));
    let line = "  limits.detection: 45500ms → 1m\n";
    let ran = run(&other, &format!("cryptorun config diff {file}")).await;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::CheckFailed, line));
    let ran = run(&other, &format!("cryptorun config apply {file}")).await;
    let dry = format!(
        "dry run: nothing was changed\n{line}needs 2 approvals, including yours\nto do it:  \
         cryptorun config apply {file} --execute --reason \"…\"\n"
    );
    assert_eq!((ran.exit, ran.out), (Exit::Done, dry));
    let asked = other.sent_requests().iter().any(|line| line.contains("POST"));
    assert!(!asked, "a dry run must not submit a request");
    let ran =
        run(&other, &format!("cryptorun config apply {file} --execute --reason nights")).await;
    assert_eq!(ran.exit, Exit::Pending, "{ran:?}");
    assert_contains(&ran.out, "R-4 waits for 1 more user");
}

#[tokio::test]
async fn change_of_fixed_setting_is_refused_with_a_hint() {
    let (moved, _folder, file) = cluster(|config| config.name = "other".to_owned());
    let ran = run(&moved, &format!("cryptorun config apply {file}")).await;
    assert_eq!(ran.exit, Exit::Usage);
    assert_contains(&ran.err, "cluster: the name is part of every certificate");
    assert_contains(&ran.err, "cryptorun config show");
}

#[tokio::test]
async fn explain_shows_timeline_or_lists_known_scopes() {
    let scoped = |config: &mut ClusterConfig| {
        config.scopes.insert(fixtures::warm_scope(), fixtures::policy());
    };
    let (cluster, _folder, _) = cluster(scoped);
    let ran = run(&cluster, "cryptorun config explain --tier warm").await;
    assert_eq!(ran.exit, Exit::Done);
    assert_contains(&ran.out, "its lease has expired");
    let ran = run(&cluster, "cryptorun config explain --tier hot").await;
    assert_eq!(ran.exit, Exit::Usage);
    assert_contains(&ran.err, "no scope 'hot/global'; known: warm/global");
}
