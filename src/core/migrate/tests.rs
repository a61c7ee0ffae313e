//! `tests/commands.txt` has each command as the releases up to 0.5.0 wrote it to their logs.

use super::layout::Reader;
use super::replay::read_command;
use super::*;
use crate::model::checks::{Check, CheckResult};
use crate::model::command::Command;
use crate::model::report::ScopeReport;
use proptest::prelude::*;
use serde_json::json;

const FRAME_HEADER_BYTES: usize = 11;

/// Returns each command's name, its head, and its tag with its payload.
fn commands() -> impl Iterator<Item = (&'static str, Vec<u8>, Vec<u8>)> {
    include_str!("tests/commands.txt").lines().map(|line| {
        let (name, hex) = line.split_once('\t').unwrap();
        let byte = |at: usize| u8::from_str_radix(&hex[2 * at..2 * at + 2], 16).unwrap();
        let body: Vec<u8> = (FRAME_HEADER_BYTES..hex.len() / 2).map(byte).collect();
        let (head, payload) = body[6..].split_at(usize::from(body[2]));
        (name, head.to_vec(), [&body[..2], payload].concat())
    })
}

#[test]
fn every_released_command_is_read() {
    for (name, head, bytes) in commands() {
        let read = Reader::new(&bytes).tagged("Command", 2).and_then(read_command);
        let (command, version) = read.unwrap_or_else(|error| panic!("{name}: {error}"));
        match (name, command) {
            ("Initialize", Command::Initialize(it)) => {
                assert_eq!((it.config.name.as_str(), version), ("prod", Some(4)));
            }
            ("Approve", Command::Approve(it)) => assert_eq!(it.certificate.unwrap(), "0a:1b"),
            ("Initialize" | "Approve", other) => panic!("{other:?}"),
            _ => {}
        }
        Replay::default().apply(1, &head, &bytes).unwrap();
        assert!(Replay::default().apply(1, &head, &bytes[..bytes.len() - 1]).is_err(), "{name}");
    }
}

#[test]
fn facts_in_a_reports_keys_become_fields() {
    let checks = json!({
        "chain": "yes", "digest: rows differ: 3": "no", "covers ETH/USD": "inconclusive",
        "excluded": "no", "program: it exited": "no", "validated 7": "yes",
    });
    let report: ScopeReport = from_json("ScopeReport", json!({ "checks": checks })).unwrap();
    let digest = CheckResult::Fail("rows differ: 3".to_owned());
    assert_eq!(report.result_list(), [(Check::Chain, CheckResult::Pass), (Check::Digest, digest)]);
    assert_eq!(report.uncovered_symbols, ["ETH/USD"]);
    assert_eq!((report.is_excluded, report.program_failure.as_deref()), (true, Some("it exited")));
    assert_eq!(report.validation.unwrap().validation_round_number, 7);
    assert_eq!(from_json("ScopeReport", json!(report)), Ok(report), "today's form is unchanged");
}

proptest! {
    #[test]
    fn damaged_commands_never_panic(which: prop::sample::Index, at: prop::sample::Index, byte: u8) {
        let (_, head, mut bytes) = commands().nth(which.index(commands().count())).unwrap();
        *at.get_mut(&mut bytes) = byte;
        drop(Replay::default().apply(1, &head, &bytes));
    }
}
