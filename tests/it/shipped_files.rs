//! Tests that the files shipped in `config/` are valid and consistent with the code and the manual.

use crate::program::{run, write_file};
use cryptorun_core::model::severity::Severity;
use cryptorun_platform::metrics::DECLARED;
use std::collections::BTreeSet;
use std::path::Path;

#[test]
fn shipped_files_are_valid_and_consistent() {
    let paths = ["node", "worker", "cluster", "data_sources"]
        .map(|name| format!("{}/config/{name}.yaml", env!("CARGO_MANIFEST_DIR")));
    let output = run(&[&["config", "check"], &paths.each_ref().map(String::as_str)[..]].concat());
    assert_eq!(output.code, 0, "{}{}", output.stdout, output.stderr);
    // The example certificates do not exist here.
    assert!(
        output.stdout.lines().all(|line| !line.contains("note:") || line.contains("tls.")),
        "{}",
        output.stdout
    );
}

#[test]
fn all_problems_in_a_file_are_reported_together() {
    let folder = tempfile::tempdir().unwrap();
    let path = write_file(folder.path(), "node.yaml", "node: 0\nregoin: us-east-1\ndata: /tmp/x\n");
    let output = run(&["config", "check", &path]);
    assert_eq!(output.code, 1, "{}{}", output.stdout, output.stderr);
    let text = format!("{}{}", output.stdout, output.stderr);
    for key in ["node", "regoin", "region", "tls"] {
        assert!(text.contains(key), "{key} is not named in: {text}");
    }
}

/// Returns a shipped file, after checking that every metric in it is declared.
fn read_and_check_metrics(path: &str) -> String {
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap();
    let declared: Vec<&str> = DECLARED.iter().map(|(name, ..)| *name).collect();
    let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let named: Vec<&str> =
        text.split(|c| !word(c)).filter(|name| name.starts_with("cryptorun_")).collect();
    assert!(named.len() > 10, "{named:?}");
    for name in named {
        assert!(declared.contains(&name), "{name} is not a declared metric");
    }
    text
}

#[test]
fn the_dashboard_is_json_and_uses_declared_metrics() {
    let text = read_and_check_metrics("config/grafana/dashboard.json");
    serde_json::from_str::<serde_json::Value>(&text).unwrap();
}

#[test]
fn alerts_use_declared_metrics_and_existing_runbooks() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let rules = read_and_check_metrics("config/prometheus/alerts.yaml");
    let links: Vec<&str> =
        rules.lines().filter_map(|l| l.trim().strip_prefix("runbook: ")).collect();
    assert!(links.len() > 15, "{links:?}");
    for link in links {
        assert!(root.join(link).is_file(), "{link} is not there");
    }
}

#[test]
fn documented_alertmanager_routes_cover_every_actionable_severity() {
    let read = |path: &str| {
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
    };
    let page = read("docs/notifications.md");
    let routed: BTreeSet<&str> =
        page.split("severity=\"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    let rules = read("config/prometheus/alerts.yaml");
    let of_rules =
        rules.split("severity: ").skip(1).filter_map(|rest| rest.split_whitespace().next());
    let of_driver = [Severity::Page, Severity::Ticket, Severity::Info].map(Severity::as_str);
    let sent = of_rules.map(|it| it.trim_end_matches([',', '}'])).chain(of_driver);
    assert_eq!(sent.filter(|it| !["none", "info"].contains(it)).collect::<BTreeSet<_>>(), routed);
}
