//! Tests of listing, reporting, exporting and proving audit entries.

use super::fixtures::{NOW, at, completed_promotion, problem, promotion, promotion_status};
use super::harness::{CliOutput, MockCluster, run, run_offline, run_on, serve};
use crate::commands::audit::file::ExportReader;
use axum::Json;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use cryptorun_core::model::audit::sentence::{RequestSummary, format_approval};
use cryptorun_core::model::audit::{AuditEntry, AuditFilter, AuditHead};
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::model::promotion::Promotion;
use cryptorun_core::model::statement::SignedStatement;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::{Timing, WallTime};
use cryptorun_core::wire::{AuditPage, AuditVerdict, ClusterStatus, RosterStatus};
use cryptorun_view::exit::Exit;
use cryptorun_view::terminal::TerminalInfo;
use insta::assert_snapshot;
use std::collections::BTreeMap;
use std::path::Path;

/// Entries that the mock node scans per response; small enough to force paging.
const SCAN_LIMIT: u64 = 5;

/// Builds an audit entry for Raft log index `index`, dated `ms` milliseconds after [`NOW`]. `texts` are its action,
/// subject and detail. Its sequence number and hash are left at zero.
pub fn entry(index: u64, ms: u64, actor: &str, texts: [&str; 3]) -> AuditEntry {
    let [action, subject, detail] = texts.map(str::to_owned);
    let (at, actor) = (at(ms), actor.parse().unwrap());
    AuditEntry { seq: 0, index, at, actor, via: None, action, subject, detail, hash: Hash::ZERO }
}

/// Returns an audit log with promotion P-3 from request to completion, among unrelated entries.
fn sample_log() -> (Vec<AuditEntry>, AuditHead) {
    let asked = RequestSummary::of(&promotion()).to_string();
    let agreed = format_approval(&completed_promotion(), Some("seen"));
    let held = "w1.0000000000000001 token=0.3";
    let mut head = AuditHead::default();
    let lines: [(u64, &str, &str, &str, &str); 14] = [
        (0, "ana", "found", "00000000000000000000000000000007", "demo with 3 regions"),
        (90, "ben", "pause", "warm/global", "for 60 s: before it"),
        (1_000, "ana", "request", "P-3", &asked),
        (2_000, "eve", "refused", "P-3", "not_allowed: eve is not an approver"),
        (3_000, "ana", "refused", "P-3", "same_person: ana stands behind P-3 already"),
        (4_000, "time", "resume", "warm/global", "pause ran out"),
        (9_000, "ben", "approve", "P-3", &agreed),
        (9_150, "the controller", "reserve", "warm/global P-3", "token=0.4 for us-west-2"),
        (9_200, "eve", "refused", "warm/global", "moving: warm/global is moved by P-3"),
        (9_300, "worker w1", "vacant", "warm/global P-3", &format!("handed over: {held}")),
        (9_420, "the controller", "grant", "warm/global P-3", "us-east-1 -> us-west-2 token=0.4"),
        (9_710, "the controller", "done", "P-3", "the scope is where it should be"),
        (9_800, "ben", "pause", "warm/global", "for 60 s: after it"),
        (9_900, "eve", "request", "P-31", "another"),
    ];
    let entries = lines.into_iter().map(|(ms, who, action, subject, detail)| {
        head.append(entry(10, ms, who, [action, subject, detail]))
    });
    (entries.collect(), head)
}

/// Returns a mock node that serves these entries and, optionally, a promotion's record.
fn node(entries: Vec<AuditEntry>, head: AuditHead, kept: Option<Promotion>) -> MockCluster {
    node_with(entries, head, kept, Vec::new(), SCAN_LIMIT)
}

/// Returns a mock node that serves these entries in full pages, and a roster.
pub fn node_with_roster(
    entries: Vec<AuditEntry>,
    head: AuditHead,
    roster: Vec<SignedStatement>,
) -> MockCluster {
    node_with(entries, head, None, roster, u64::MAX)
}

fn node_with(
    entries: Vec<AuditEntry>,
    head: AuditHead,
    kept: Option<Promotion>,
    roster: Vec<SignedStatement>,
    scan_limit: u64,
) -> MockCluster {
    let end = head.end;
    let verdict = AuditVerdict { checked: end.seq, start: Position::START, end, broken_at: None };
    let page = async move |Query(query): Query<BTreeMap<String, String>>| {
        let number = |name: &str| query.get(name).map(|text| text.parse::<u64>().unwrap());
        let time = |name: &str| query.get(name).map(|text| WallTime::parse(text).unwrap());
        let filter = AuditFilter {
            by: query.get("by").map(|text| text.parse().unwrap()),
            mentioned_object: query.get("about").cloned(),
            search: query.get("search").cloned(),
            since: time("since"),
            until: time("until"),
        };
        let from = number("from").unwrap_or(end.seq);
        let limit = number("limit").unwrap().min(scan_limit) as usize;
        let some = entries.iter().filter(|e| e.seq >= from).take(limit).cloned();
        if filter.is_empty() {
            let entries = some.collect();
            return Json(AuditPage { entries, start: Position::START, end, through: None });
        }
        let seen: Vec<AuditEntry> =
            (from..).zip(some).take_while(|(seq, e)| e.seq == *seq).map(|(_, e)| e).collect();
        let through = Some(seen.last().map_or(from - 1, |entry| entry.seq));
        let entries = seen.into_iter().filter(|entry| filter.matches(entry)).collect();
        Json(AuditPage { entries, start: Position::START, end, through })
    };
    let record = async move || -> Response {
        match kept {
            Some(kept) => Json(promotion_status(kept)).into_response(),
            None => {
                let detail = "there is no P-3";
                (StatusCode::NOT_FOUND, Json(problem(404, "not_found", detail))).into_response()
            }
        }
    };
    let status = ClusterStatus {
        at: super::fixtures::read_at(),
        id: Some(ClusterId(7)),
        version: 2,
        incarnation: 0,
        members: Vec::new(),
        timing: Some(Timing::of(cryptorun_core::types::time::Profile::Local)),
        config_version: 1,
        state_hash: Hash::ZERO,
    };
    MockCluster::with_routes([
        ("/v1/audit", get(page)),
        ("/v1/audit/verify", serve(verdict)),
        ("/v1/roster", serve(RosterStatus { entries: roster, ..RosterStatus::default() })),
        ("/v1/cluster", serve(status)),
        ("/v1/promotions/{id}", get(record)),
    ])
}

fn intact_cluster() -> MockCluster {
    let (entries, head) = sample_log();
    node(entries, head, None)
}

/// Exports the sample log. Returns the temporary folder, the file's path and the command's output.
async fn export_sample(options: &str) -> (tempfile::TempDir, String, CliOutput) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.audit").display().to_string();
    let ran =
        run(&intact_cluster(), &format!("cryptorun audit export --out {path}{options}")).await;
    (folder, path, ran)
}

#[tokio::test]
async fn report_works_from_audit_entries_alone() {
    let ran = run(&intact_cluster(), "cryptorun audit report P-3").await;
    assert_eq!((ran.exit, ran.err.as_str()), (Exit::Done, ""), "{ran:?}");
    assert_snapshot!(ran.out, @r"
    P-3 switchover warm/global us-east-1 → us-west-2
      asked by  ana, 2026-01-02T14:02:32Z: kernel update
      plan      b7993dee
      loss      0, the approved maximum
      evidence  b26fcc30

    SEQ  AT                        WHO             ACTION   SUBJECT          DETAIL
    3    2026-01-02T14:02:32Z      ana             request  P-3              switchover warm/global us-east-1 -> us-west-2: kernel update; plan b7993dee, loss 0, evidence b26fcc30, needs 1 more
    4    2026-01-02T14:02:33Z      eve             refused  P-3              not_allowed: eve is not an approver
    5    2026-01-02T14:02:34Z      ana             refused  P-3              same_person: ana stands behind P-3 already
    6    2026-01-02T14:02:35Z      time            resume   warm/global      pause ran out
    7    2026-01-02T14:02:40Z      ben             approve  P-3              warm/global us-east-1 -> us-west-2: seen; 0 more needed
    8    2026-01-02T14:02:40.150Z  the controller  reserve  warm/global P-3  token=0.4 for us-west-2
    9    2026-01-02T14:02:40.200Z  eve             refused  warm/global      moving: warm/global is moved by P-3
    10   2026-01-02T14:02:40.300Z  worker w1       vacant   warm/global P-3  handed over: w1.0000000000000001 token=0.3
    11   2026-01-02T14:02:40.420Z  the controller  grant    warm/global P-3  us-east-1 -> us-west-2 token=0.4
    12   2026-01-02T14:02:40.710Z  the controller  done     P-3              the scope is where it should be

      phases    enough people after 8.00 s · token reserved after 0.15 s · lease granted after 0.27 s · the end after 0.29 s
      its record is no longer kept, and the audit log lacks verdicts, individual steps and the final loss
    P-3 done: the scope is where it should be
    searched entries 1 to 14, ending with d6c715e9
    ");
}

#[tokio::test]
async fn report_includes_steps_and_approved_terms_from_the_promotion_record() {
    let (entries, head) = sample_log();
    let cluster = node(entries, head, Some(completed_promotion()));
    let ran = run(&cluster, "cryptorun audit report P-3").await;
    for part in ["bound     primary yes", "✓ drain 0.06 s", "lost      0 candles", "0.39 s without"]
    {
        assert!(ran.out.contains(part), "{part} is not in\n{}", ran.out);
    }
    let json = run(&cluster, "cryptorun audit report P-3 -o json").await.out;
    let report: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(report["asked"]["reason"], "kernel update");
    assert_eq!(report["phases"][0]["took"], 8_000);
    assert_eq!(report["record"]["promotion"]["measured"]["lost_rows"], 0);
    assert_eq!((&report["outcome"], &report["end"]["seq"]), (&"done".into(), &14.into()));
}

#[tokio::test]
async fn report_of_unknown_promotion_is_a_usage_error() {
    let ran = run(&intact_cluster(), "cryptorun audit report P-9").await;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Usage, ""));
    assert_eq!(
        ran.err,
        "error: P-9 does not appear in entries 1 to 14\n\
         hint: list them with: cryptorun replication history, or cryptorun audit list\n"
    );
}

#[tokio::test]
async fn audit_who_lists_actions_and_refusals() {
    let cluster = intact_cluster();
    let ran = run(&cluster, "cryptorun audit who eve").await;
    assert_eq!(ran.exit, Exit::Done, "{ran:?}");
    assert_snapshot!(ran.out, @r"
    SEQ  AT                    WHO  ACTION   SUBJECT      DETAIL
    4    2026-01-02T14:02:33Z  eve  refused  P-3          not_allowed: eve is not an approver
    9    2026-01-02T14:02:40Z  eve  refused  warm/global  moving: warm/global is moved by P-3
    14   2026-01-02T14:02:40Z  eve  request  P-31         another
    eve: 3 entries, 2 of them refused · searched entries 1 to 14, ending with d6c715e9
    ");
    let until = WallTime(NOW + 2_500);
    let line = format!("cryptorun audit who eve --until {until} -o json");
    let history: serde_json::Value = serde_json::from_str(&run(&cluster, &line).await.out).unwrap();
    assert_eq!((&history["refused"], &history["entries"][0]["seq"]), (&1.into(), &4.into()));
    assert_eq!(history["entries"].as_array().unwrap().len(), 1);
    let nothing = run(&cluster, &format!("cryptorun audit who ana --since {until}")).await;
    assert_snapshot!(nothing.out, @r"
    SEQ  AT                    WHO  ACTION   SUBJECT  DETAIL
    5    2026-01-02T14:02:34Z  ana  refused  P-3      same_person: ana stands behind P-3 already
    ana since 2026-01-02T14:02:33.500Z: 1 entry, refused · searched entries 1 to 14, ending with d6c715e9
    ");
    let line = format!("cryptorun audit who ana --since {until} --until 2026-01-02T00:00:00Z");
    assert_eq!(run(&cluster, &line).await.exit, Exit::Usage);
    let asked = cluster.sent_requests();
    assert!(asked[0].ends_with("/v1/audit?from=1&limit=1000&by=eve"), "{asked:?}");
}

#[tokio::test]
async fn list_finds_entries_by_words_and_time() {
    let cluster = intact_cluster();
    let middle = WallTime(NOW + 5_000);
    for (options, expected) in [
        ("--search PAUSE".to_owned(), vec![2, 6, 13]),
        ("--search PAUSE --limit 1".to_owned(), vec![13]),
        (format!("--search pause --since {middle}"), vec![13]),
        (format!("--search refused --until {middle} --subject P-3"), vec![4, 5]),
    ] {
        let ran = run(&cluster, &format!("cryptorun audit list {options} -o json")).await;
        let page: AuditPage = serde_json::from_str(&ran.out).unwrap();
        assert_eq!(page.entries.iter().map(|it| it.seq).collect::<Vec<_>>(), expected, "{options}");
    }
    let reversed = format!("cryptorun audit list --since {middle} --until {}", WallTime(NOW));
    assert_eq!(run(&cluster, &reversed).await.exit, Exit::Usage);
}

#[tokio::test]
async fn csv_has_the_time_and_the_actor_as_text() {
    let ran = run(&intact_cluster(), "cryptorun audit list --search reserve -o csv").await;
    let start = format!(
        "seq,index,at,actor,via,action,subject,detail,hash\n8,10,{},the controller,,reserve,",
        WallTime(NOW + 9_150)
    );
    assert!(ran.out.starts_with(&start), "{}", ran.out);
}

#[tokio::test]
async fn gaps_are_reported_and_available_entries_are_shown() {
    let (mut entries, head) = sample_log();
    entries.drain(4..6);
    let ran = run(&node(entries, head, None), "cryptorun audit who ben").await;
    assert_eq!(ran.exit, Exit::CheckFailed);
    assert_eq!(
        ran.err,
        "gap: entries 5 to 6 are not available from this node; the output is \
         incomplete\nhint: ask another node: --endpoints HOST:PORT\n"
    );
    assert!(
        ran.out.ends_with("ben: 3 entries · searched entries 1 to 14, ending with d6c715e9\n"),
        "{}",
        ran.out
    );
}

#[tokio::test]
async fn export_verifies_and_proves_entries_offline() {
    let (_folder, path, ran) = export_sample("").await;
    let (entries, head) = sample_log();
    assert_eq!((ran.exit, ran.err.as_str()), (Exit::Done, ""), "{ran:?}");
    assert_snapshot!(ran.out.replace(&path, "FILE"), @r"
    audit of demo (00000000000000000000000000000007), entries 1 to 14, ends with d6c715e9ccd694371b227db7d261899757ce88b720c37b93738ccb034df21bfe
    in FILE
    check it anywhere with: cryptorun audit verify FILE --head d6c715e9ccd694371b227db7d261899757ce88b720c37b93738ccb034df21bfe
    ");
    let verified =
        run_offline(&format!("cryptorun audit verify {path} --head {}", head.end.hash)).await;
    assert_eq!((verified.exit, verified.err.as_str()), (Exit::Done, ""), "{verified:?}");
    assert_snapshot!(verified.out.replace(&path, "FILE"), @r"
    FILE ok: 14 entries, 1 to 14, of demo (00000000000000000000000000000007), taken 2026-01-02T14:02:31Z · ends with d6c715e9ccd694371b227db7d261899757ce88b720c37b93738ccb034df21bfe
    its last entry is the head d6c715e9
    ");

    let report = run_offline(&format!("cryptorun audit report P-3 --file {path}")).await;
    assert_eq!(report.out, run(&intact_cluster(), "cryptorun audit report P-3").await.out);
    let history = run_offline(&format!("cryptorun audit who eve --file {path}")).await;
    assert_eq!(history.out, run(&intact_cluster(), "cryptorun audit who eve").await.out);

    let prove = async |seq: u64, head: Hash| {
        run_offline(&format!("cryptorun audit prove {seq} --file {path} --head {head}")).await
    };
    let proven = prove(7, head.end.hash).await;
    assert_eq!(proven.exit, Exit::Done, "{proven:?}");
    assert_snapshot!(proven.out, @r"
    SEQ  AT                    WHO  ACTION   SUBJECT  DETAIL
    7    2026-01-02T14:02:40Z  ben  approve  P-3      warm/global us-east-1 -> us-west-2: seen; 0 more needed
    proven: entry 7 and the 7 after it lead to the head d6c715e9ccd694371b227db7d261899757ce88b720c37b93738ccb034df21bfe
    ");
    assert_eq!(prove(14, head.end.hash).await.exit, Exit::Done);
    for (seq, head, expected_text) in [
        (7, Hash::of(b"another"), "no chain leads from entry 7 to the head"),
        (7, entries[5].hash, "the head is entry 6, and entry 7 comes after it"),
        (15, Hash::of(b"another"), "holds no entry 15"),
    ] {
        let ran = prove(seq, head).await;
        assert!(ran.exit == Exit::CheckFailed && ran.out.contains(expected_text), "{ran:?}");
    }
    let foreign = Hash::of(b"another");
    let ran = run_offline(&format!("cryptorun audit verify {path} --head {foreign}")).await;
    assert!(ran.exit == Exit::CheckFailed && ran.out.contains("NO VALID ENTRY"), "{ran:?}");
}

#[tokio::test]
async fn range_export_records_the_preceding_chain_position() {
    let (_folder, path, ran) = export_sample(" --from 3 --to 12 -o json").await;
    let (entries, _) = sample_log();
    let written: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!((&written["first"], &written["last"]["seq"]), (&3.into(), &12.into()));
    let text = std::fs::read_to_string(&path).unwrap();
    let first: serde_json::Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    let header = &first["cryptorun_audit"];
    assert_eq!(header["before"]["hash"], entries[1].hash.to_string());
    assert_eq!(header["last"]["hash"], entries[11].hash.to_string());
    assert_eq!(header["id"], ClusterId(7).to_string());
    assert_eq!(run_offline(&format!("cryptorun audit verify {path}")).await.exit, Exit::Done);
    for (options, expected_text) in [
        (" --from 15", "no entries 15 to 14: the audit holds 1 to 14"),
        (" --to 15", "no entries 1 to 15"),
        (" --from 5 --to 4", "no entries 5 to 4"),
    ] {
        let (folder, _, ran) = export_sample(options).await;
        assert!(ran.exit == Exit::Usage && ran.err.contains(expected_text), "{ran:?}");
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "nothing is left");
    }
}

#[tokio::test]
async fn export_never_overwrites_and_reports_missing_or_edited_entries() {
    let (folder, path, _) = export_sample("").await;
    let ran = run(&intact_cluster(), &format!("cryptorun audit export --out {path}")).await;
    assert_eq!(ran.exit, Exit::Usage);
    assert!(ran.err.contains("already exists") && ran.err.contains("choose another name"));

    let out = folder.path().join("b.audit").display().to_string();
    let export = format!("cryptorun audit export --out {out}");
    let (mut holes, head) = sample_log();
    holes.drain(4..6);
    let ran = run(&node(holes, head, None), &export).await;
    assert_eq!(ran.exit, Exit::CheckFailed);
    assert_snapshot!(ran.err, @r"
    error: entries 5 to 6 are not available from this node; nothing was written
    hint: ask another node: --endpoints HOST:PORT
          or export what comes after it: --from 8
          or what comes before it: --to 4
    ");
    let (mut edited, head) = sample_log();
    edited[6].detail.push('!');
    let ran = run(&node(edited, head, None), &export).await;
    assert!(ran.exit == Exit::CheckFailed && ran.err.contains("entry 7 is edited"), "{ran:?}");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1, "only the first");

    let terminal = TerminalInfo { stderr_terminal: true, ..TerminalInfo::default() };
    let ran = run_on(&intact_cluster(), &export, terminal, "").await;
    assert_eq!(ran.err, "entry 5 of 1 to 14\nentry 10 of 1 to 14\nentry 14 of 1 to 14\n");
}

async fn verify(path: &Path) -> CliOutput {
    run_offline(&format!("cryptorun audit verify {}", path.display())).await
}

/// Returns whether an export verifies to its end.
fn is_valid_export(bytes: &[u8]) -> bool {
    let Ok(mut reader) = ExportReader::new(bytes, Path::new("a")) else { return false };
    loop {
        match reader.next_entry() {
            Ok(Some(_)) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

#[tokio::test]
async fn verify_detects_every_changed_byte_and_missing_line() {
    let (folder, path, _) = export_sample("").await;
    let good = std::fs::read(&path).unwrap();
    let bad = folder.path().join("bad.audit");
    let damaged = async |bytes: &[u8]| {
        std::fs::write(&bad, bytes).unwrap();
        let ran = verify(&bad).await;
        assert_eq!(ran.exit, Exit::CheckFailed, "{ran:?}");
        ran.out.replace(&bad.display().to_string(), "FILE")
    };
    for at in 0..good.len() {
        let mut bytes = good.clone();
        bytes[at] ^= 1;
        assert!(!is_valid_export(&bytes), "byte {at}");
        assert!(!is_valid_export(&good[..at]), "cut to {at}");
    }
    let lines: Vec<&[u8]> = good.split_inclusive(|byte| *byte == b'\n').collect();
    for n in 0..lines.len() {
        let mut other = lines.clone();
        other.remove(n);
        assert!(!is_valid_export(&other.concat()), "without line {n}");
        other.insert(n, lines[n]);
        other.insert(n, lines[n]);
        assert!(!is_valid_export(&other.concat()), "line {n} twice");
        let mut other = lines.clone();
        other.swap(n, (n + 1) % lines.len());
        assert!(!is_valid_export(&other.concat()), "line {n} in another place");
    }
    assert!(is_valid_export(&good) && !is_valid_export(&[&good[..], b"\n"].concat()), "more");

    let edit = |from: &str, to: &str| {
        let text = String::from_utf8(good.clone()).unwrap();
        assert!(text.contains(from), "{from}");
        text.replacen(from, to, 1).into_bytes()
    };
    assert_snapshot!(damaged(&edit(": seen;", ": sure;")).await, @r"
    FILE IS DAMAGED at entry 7 (line 8)
      expected  hash 81fffb0f0527f481a1ea0f971a555dc2628a90bf5add745c740d6860782ea88b of the line's content
      found     hash 6f7e7495b537291a29b6581aa14d037a97b326be7725703e277ffb23299326bc
    ");
    let mut other = lines.clone();
    other.remove(7);
    assert_snapshot!(damaged(&other.concat()).await, @r"
    FILE IS DAMAGED at entry 7 (line 8)
      expected  entry 7
      found     entry 8
    ");
    assert_snapshot!(damaged(&lines[..9].concat()).await, @r"
    FILE IS DAMAGED at entry 9 (line 10)
      expected  entry 9
      found     the end of the file
    ");
    let more = edit("\"via\":null", "\"via\":null,\"note\":1");
    assert_snapshot!(damaged(&more).await, @r"
    FILE IS DAMAGED at entry 1 (line 2)
      expected  entry 1
      found     a line in non-canonical form
    ");
    let kind = edit("\"actor\":\"controller\"", "\"actor\":{\"person\":\"the controller\"}");
    assert_snapshot!(damaged(&kind).await, @r"
    FILE IS DAMAGED at entry 8 (line 9)
      expected  the actor that is written 'the controller'
      found     another kind of actor by that name
    ");
}

#[tokio::test]
async fn unreadable_export_is_not_reported_as_damaged() {
    let (folder, path, _) = export_sample("").await;
    let later = std::fs::read_to_string(&path).unwrap().replacen("\"format\":1", "\"format\":9", 1);
    let other = folder.path().join("later.audit");
    std::fs::write(&other, later).unwrap();
    let ran = verify(&other).await;
    assert!(
        ran.exit == Exit::Usage && ran.err.contains("has format 9; this program reads format 1"),
        "{ran:?}"
    );
    let ran = verify(&folder.path().join("nowhere.audit")).await;
    assert!(ran.exit == Exit::Usage && ran.err.contains("cannot read"), "{ran:?}");
    std::fs::write(&other, "candles\n").unwrap();
    let ran = verify(&other).await;
    assert!(ran.exit == Exit::CheckFailed && ran.out.contains("IS DAMAGED at line 1"), "{ran:?}");
    let report =
        run_offline(&format!("cryptorun audit report P-3 --file {}", other.display())).await;
    assert_eq!((report.exit, report.out.as_str()), (Exit::CheckFailed, ""), "{report:?}");
    assert!(report.err.contains("is damaged: at line 1 expected"), "{report:?}");
}
