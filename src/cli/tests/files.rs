//! Tests of settings files, audit chain verification and shell completions.

use super::audit::entry;
use super::harness::{MockCluster, assert_contains, run, serve};
use axum::Json;
use axum::extract::Query;
use axum::routing::{get, post};
use cryptorun_core::model::audit::{AuditEntry, AuditHead};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::diagnosis::IncidentCause;
use cryptorun_core::model::severity::Severity;
use cryptorun_core::types::position::Position;
use cryptorun_core::wire::{Accepted, AuditPage, AuditVerdict, InitRequest};
use cryptorun_view::exit::Exit;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Returns a temporary folder and the paths of a valid and an invalid settings file in it.
fn write_settings_files() -> (tempfile::TempDir, String, String) {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let good = write("good.yaml", "name: demo\n");
    let bad = write("bad.yaml", "nam: demo\n");
    (folder, good, bad)
}

#[tokio::test]
async fn config_check_names_every_problem_of_every_file() {
    let (folder, good, bad) = write_settings_files();
    let no_cluster = MockCluster::default();
    let ran = run(&no_cluster, &format!("cryptorun config check {good} {bad}")).await;
    assert_eq!(ran.exit, Exit::CheckFailed);
    assert_contains(&ran.out, "good.yaml: ok, demo\n");
    assert!(ran.out.contains("2 problems") && ran.out.contains("nam"), "{}", ran.out);

    let json = run(&no_cluster, &format!("cryptorun config check {bad} -o json")).await;
    let read: serde_json::Value = serde_json::from_str(&json.out).unwrap();
    assert_eq!(read[0]["ok"], false);
    assert_eq!(read[0]["problems"].as_array().unwrap().len(), 2);

    let missing = folder.path().join("missing.yaml");
    let ran = run(&no_cluster, &format!("cryptorun config check {}", missing.display())).await;
    assert_eq!(ran.exit, Exit::Usage);
    assert_contains(&ran.out, "cannot read settings");
}

#[tokio::test]
async fn init_sends_only_a_valid_configuration() {
    let (_folder, good, bad) = write_settings_files();
    let got = Arc::new(Mutex::new(Vec::new()));
    let log = got.clone();
    let init = async move |Json(request): Json<InitRequest>| {
        log.lock().unwrap().push((request.expect, request.config.name));
        Json(Accepted { index: 2, outcome: Outcome::Done })
    };
    let cluster = MockCluster::with_routes([("/v1/cluster/init", post(init))]);
    let ran = run(&cluster, &format!("cryptorun cluster init --expect 3 --config {bad}")).await;
    assert_eq!((ran.exit, got.lock().unwrap().len()), (Exit::Usage, 0));
    let ran = run(&cluster, &format!("cryptorun cluster init --expect 3 --config {good}")).await;
    assert_eq!(ran.exit, Exit::Done, "{ran:?}");
    assert_eq!(*got.lock().unwrap(), [(3, "demo".to_owned())]);
}

#[tokio::test(start_paused = true)]
async fn init_warns_of_a_missing_backup_instead_of_waiting_for_it() {
    let (_folder, good, _) = write_settings_files();
    let mut status = super::fixtures::status();
    let incident = serde_json::json!({
        "subject": "backups", "cause": IncidentCause::BackupAtRisk, "severity": Severity::Ticket,
        "confirmed": true, "headline": "there is no backup of warm/eu", "effect": "data would be lost",
        "action": "set a destination", "since": status.at.wall, "lasting": 0, "scopes": [], "symptoms": [],
    });
    status.incidents.push(serde_json::from_value(incident).unwrap());
    let init = async || Json(Accepted { index: 2, outcome: Outcome::Done });
    let cluster =
        MockCluster::with_routes([("/v1/cluster/init", post(init)), ("/v1/status", serve(status))]);
    let ran = run(&cluster, &format!("cryptorun cluster init --config {good} --wait 1s")).await;
    assert_eq!(ran.exit, Exit::Done, "{ran:?}");
    assert_contains(&ran.err, "warning: there is no backup of warm/eu");
    assert_eq!(run(&cluster, "cryptorun replication status --check").await.exit, Exit::CheckFailed);
}

fn build_audit_chain(count: u64) -> (Vec<AuditEntry>, AuditHead) {
    let mut head = AuditHead::default();
    let entries = (0..count).map(|n| {
        let subject = if n % 2 == 0 { "warm/global" } else { "P-3" };
        head.append(entry(10 + n, n, "the controller", ["grant", subject, &format!("token 0.{n}")]))
    });
    (entries.collect(), head)
}

/// Returns a mock node that always reports an intact chain and ignores search filters.
pub fn node(entries: Vec<AuditEntry>, head: AuditHead) -> MockCluster {
    let end = head.end;
    let verdict = AuditVerdict { checked: end.seq, start: Position::START, end, broken_at: None };
    let page = async move |Query(query): Query<BTreeMap<String, String>>| {
        let limit: u64 = query["limit"].parse().unwrap();
        let newest = (end.seq + 1).saturating_sub(limit).max(1);
        let from = query.get("from").map_or(newest, |from| from.parse().unwrap());
        let limit = usize::try_from(limit).unwrap().min(1000);
        let some = entries.iter().filter(|e| e.seq >= from).take(limit).cloned().collect();
        Json(AuditPage { entries: some, start: Position::START, end, through: None })
    };
    MockCluster::with_routes([("/v1/audit", get(page)), ("/v1/audit/verify", serve(verdict))])
}

#[tokio::test]
async fn edited_entry_is_detected_although_node_reports_ok() {
    let (entries, head) = build_audit_chain(1500);
    let whole = run(&node(entries.clone(), head.clone()), "cryptorun audit verify").await;
    assert_eq!(whole.exit, Exit::Done, "{whole:?}");

    let mut edited = entries.clone();
    edited[1200].detail.push('!');
    let ran = run(&node(edited, head.clone()), "cryptorun audit verify").await;
    assert_eq!(ran.exit, Exit::CheckFailed);
    assert!(ran.out.starts_with("AUDIT CHAIN BROKEN at entry 1201"), "{}", ran.out);

    let mut short = entries;
    short.truncate(1400);
    let ran = run(&node(short, head), "cryptorun audit verify").await;
    assert!(ran.out.starts_with("AUDIT CHAIN BROKEN at entry 1401"), "{}", ran.out);
}

#[tokio::test]
async fn audit_list_filters_by_subject() {
    let (entries, head) = build_audit_chain(1500);
    let cluster = node(entries, head);
    let line = "cryptorun audit list --subject P-3 --limit 2 -o json";
    let page: AuditPage = serde_json::from_str(&run(&cluster, line).await.out).unwrap();
    let found: Vec<u64> = page.entries.iter().map(|entry| entry.seq).collect();
    assert_eq!(found, [1498, 1500]);
    let ran = run(&cluster, "cryptorun audit list --limit 1").await;
    insta::assert_snapshot!(ran.out, @r"
    SEQ   AT                    WHO             ACTION  SUBJECT  DETAIL
    1500  2026-01-02T14:02:32Z  the controller  grant   P-3      token 0.1499
    chain ends at 1500, 8ac3b81c
    ");
}

#[tokio::test]
async fn completions_cover_the_whole_program() {
    let ran = run(&MockCluster::default(), "cryptorun completions bash").await;
    assert_eq!(ran.exit, Exit::Done);
    assert!(ran.out.contains("cryptorun__subcmd__node") || ran.out.contains("cryptorun__node"));
    assert!(ran.out.contains("switchover"));
}
