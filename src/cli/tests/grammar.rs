//! Tests of command-line parsing.

use super::harness::Program;
use clap::{CommandFactory, Parser};
use cryptorun_view::args::TimeWindow;

fn parses(line: &str) -> bool {
    Program::try_parse_from(line.split_whitespace()).is_ok()
}

fn parse_error(line: &str) -> (i32, String) {
    let error = Program::try_parse_from(line.split_whitespace()).unwrap_err();
    (error.exit_code(), error.to_string())
}

#[test]
fn clap_command_definition_is_valid() {
    Program::command().debug_assert();
}

#[test]
fn required_command_lines_parse_verbatim() {
    for line in [
        "cryptorun replication status --tier warm --region us-east-1",
        "cryptorun replication simulate --from eu-central --to us-east --tier warm --window \
         2025-01-01T00:00:00Z/2025-01-01T06:00:00Z",
        "cryptorun replication failover --tier warm --promote us-east --demote eu-central \
         --dry-run=false",
    ] {
        assert!(parses(line), "{line}");
    }
}

#[test]
fn example_command_lines_parse() {
    for line in [
        "cryptorun replication switchover --tier warm --to us-west-2 --plan 4c1e --execute",
        "cryptorun replication failover --tier warm --to us-west-2 --kind emergency --dry-run",
        "cryptorun replication emergency --tier warm --to us-west-2 --dry-run=true --reason x",
        "cryptorun replication approve",
        "cryptorun replication approve P-3 --yes --reason lost --wait --timeout 10m",
        "cryptorun replication deny P-3 --reason no",
        "cryptorun replication cancel P-3",
        "cryptorun replication history --tier warm -o json",
        "cryptorun replication history P-3 --output yaml",
        "cryptorun replication explain --tier warm --target us-west-2",
        "cryptorun replication pause --tier warm --for 2h --reason disk",
        "cryptorun replication resume --tier warm --group eu",
        "cryptorun replication watch --from-index 7",
        "cryptorun replication status --watch --local --check --endpoints a:1,b:2",
        "cryptorun replication forks list",
        "cryptorun hot tail --symbol btc/usd --region us-east -n 5 --follow",
        "cryptorun hot gaps --region us-east-1 -o json",
        "cryptorun hot pairs --quote usd",
        "cryptorun hot reconcile --region us-east --last",
        "cryptorun hot quotes --symbol eth-usd --region eu-west-1",
        "cryptorun audit list --from 3 --limit 10",
        "cryptorun audit verify",
        "cryptorun audit verify a.audit -o json",
        "cryptorun audit report P-3 -o yaml",
        "cryptorun audit who ana --since 2026-01-01T00:00:00Z --until 2026-02-01T00:00:00Z",
        "cryptorun audit export --from 3 --to 9 --out a.audit",
        "cryptorun audit prove 7 --out p.json",
        "cryptorun audit prove 7 --proof p.json --ca ca.pem",
        "cryptorun audit checkpoint -o json",
        "cryptorun audit verify --checkpoint c.json",
        "cryptorun reconcile plan --tier warm --group eu",
        "cryptorun reconcile apply --tier warm --forks 4c1e --reason looked --timeout 5m",
        "cryptorun reconcile report",
        "cryptorun warm digest --group eu",
        "cryptorun reviews claim 3",
        "cryptorun cluster init --expect 3 --config cluster.yaml",
        "cryptorun cluster status --check",
        "cryptorun cluster transfer-leader --to us-west",
        "cryptorun cluster add --node 4 --region us-west-2 --raft h:7401 --api h:7400",
        "cryptorun warm get --symbol BTC/USD --region us-west --since 2025-01-01T00:00:00Z",
        "cryptorun config check node.yaml worker.yaml",
        "cryptorun replication refusals --tier warm",
        "cryptorun replication incident --window 2026-01-02T14:00:00Z/2026-01-02T15:00:00Z --out d",
        "cryptorun replication refusals --tier warm --window 2026-01-02T14:00:00Z/2026-01-02T15:00:00Z",
        "cryptorun whoami -o json",
        "cryptorun completions bash",
    ] {
        assert!(parses(line), "{line}");
    }
}

#[test]
fn invalid_arguments_are_usage_errors_with_guidance() {
    for (line, expected) in [
        ("cryptorun replication status --tier tepid", "known: hot, warm, cold"),
        (
            "cryptorun replication simulate --tier warm --from a --to b --window yesterday",
            "is not a window like 2025-01-01T00:00:00Z/2025-01-01T06:00:00Z",
        ),
        (
            "cryptorun replication approve 7",
            "is neither a promotion like P-7 nor a rule change like R-7",
        ),
        ("cryptorun replication failover --tier warm --to 'x", "is not a region's name"),
        ("cryptorun replication pause --tier warm --for soon --reason x", "soon"),
        ("cryptorun replication forks list --request a/b", "1 to 64 letters"),
        ("cryptorun audit report 3", "is not a promotion like P-7"),
        ("cryptorun audit prove 3 --file a --head 1a2b", "is not a hash of 64 hex digits"),
        ("cryptorun audit export --from 0 --out a", "0 is not in 1.."),
    ] {
        let (code, text) = parse_error(line);
        assert!(code == 2 && text.contains(expected), "{line}: {code} {text}");
    }
}

#[test]
fn time_window_must_end_after_it_starts() {
    let window: TimeWindow = "2025-01-01T00:00:00Z/2025-01-01T06:00:00Z".parse().unwrap();
    assert_eq!(window.end.since(window.start).0, 6 * 3_600_000);
    let backwards = "2025-01-01T06:00:00Z/2025-01-01T00:00:00Z".parse::<TimeWindow>();
    assert!(backwards.unwrap_err().to_string().contains("which is not after"));
}
