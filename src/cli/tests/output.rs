//! Tests of output handling: a full disk, a closed pipe, untrusted text and suggested commands.

use super::fixtures::{decision, promotion, promotion_status, status};
use super::harness::{MockCluster, assert_contains, run, run_to, serve};
use axum::Json;
use axum::routing::{get, post};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::promotion::{Kind, Promotion};
use cryptorun_core::wire::{Accepted, Explanation};
use cryptorun_view::args::ClientArgs;
use cryptorun_view::exit::Exit;
use cryptorun_view::terminal::TerminalInfo;
use std::io::{Error, ErrorKind, Write};

/// A writer whose every write fails with the given error.
pub struct FailingWriter(pub ErrorKind);

impl Write for FailingWriter {
    fn write(&mut self, _: &[u8]) -> std::io::Result<usize> {
        Err(Error::from(self.0))
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn cluster() -> MockCluster {
    let accepted = async || Json(Accepted { index: 9, outcome: Outcome::Done });
    MockCluster::with_routes([
        ("/v1/pauses", post(accepted)),
        ("/v1/promotions/P-3/cancel", post(accepted)),
        ("/v1/promotions/P-3", serve(promotion_status(promotion()))),
        ("/v1/status", serve(status())),
    ])
}

async fn run_with_failing_stdout(error_kind: ErrorKind, line: &str) -> (Exit, String) {
    let client = cluster().client();
    let connect = move |_: &ClientArgs| Ok(client.clone());
    run_to(&connect, line, TerminalInfo::default(), "", Box::new(FailingWriter(error_kind))).await
}

const PAUSE_COMMAND: &str = "cryptorun replication pause --tier warm --for 5m --reason x";

#[tokio::test]
async fn committed_change_is_reported_on_stderr_when_disk_is_full() {
    let (exit, err) = run_with_failing_stdout(ErrorKind::StorageFull, PAUSE_COMMAND).await;
    assert_eq!(exit, Exit::CheckFailed);
    assert!(err.starts_with("cannot write the output"), "{err}");
    assert_contains(
        &err,
        "the change was made:\nautomatic failover of warm/global is paused for 300 s",
    );
}

#[tokio::test]
async fn closed_pipe_does_not_fail_a_committed_change() {
    let (exit, err) = run_with_failing_stdout(ErrorKind::BrokenPipe, PAUSE_COMMAND).await;
    assert_eq!(exit, Exit::Done);
    assert_contains(&err, "warm/global is paused");
}

#[tokio::test]
async fn read_command_fails_when_stdout_is_unwritable() {
    let (exit, err) =
        run_with_failing_stdout(ErrorKind::StorageFull, "cryptorun replication status").await;
    assert_eq!(exit, Exit::CheckFailed);
    assert!(err.starts_with("error: cannot write the output\n"), "{err}");
}

#[tokio::test]
async fn control_characters_and_newlines_in_reasons_are_escaped() {
    let forged = "ok\u{1b}[2J\r\u{202e}\nP-3 done";
    let asked = Promotion { reason: Some(forged.into()), ..promotion() };
    let response = promotion_status(asked.clone());
    let cluster = MockCluster::with_routes([
        ("/v1/promotions/P-3", serve(response)),
        ("/v1/promotions", serve(vec![promotion_status(asked)])),
    ]);
    for line in ["cryptorun replication history", "cryptorun replication history P-3"] {
        let ran = run(&cluster, line).await;
        assert!(ran.out.contains(r"ok\u{1b}[2J\r\u{202e}\nP-3 done"), "{}", ran.out);
        let json = run(&cluster, &format!("{line} -o json")).await.out;
        assert!(!json.contains(['\u{1b}', '\u{202e}', '\r']), "{json}");
        let read: serde_json::Value = serde_json::from_str(&json).unwrap();
        let one = read.get(0).unwrap_or(&read);
        assert_eq!(one["promotion"]["reason"], forged);
    }
}

#[tokio::test]
async fn suggested_command_includes_the_given_client_options() {
    let explained = async || {
        Json(Explanation {
            command: Some("cryptorun replication approve P-3".to_owned()),
            decision: decision(Kind::Switchover),
            ..super::fixtures::explanation()
        })
    };
    let cluster = MockCluster::with_routes([("/v1/explain", get(explained))]);
    let line = "cryptorun replication explain --tier warm --to us-west-2";
    let plain = run(&cluster, line).await.out;
    assert_contains(&plain, "do: cryptorun replication approve P-3\n");
    let typed = run(&cluster, &format!("{line} --endpoints a:1,b:2 --key /k/my;key")).await.out;
    let carried = "cryptorun replication --endpoints a:1,b:2 --key '/k/my;key' approve P-3\n";
    assert!(typed.contains(carried), "{typed}");
}
