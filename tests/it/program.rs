//! Runs the program under test.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use tokio::net::TcpSocket;

pub struct ProgramOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl From<Output> for ProgramOutput {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// Returns a command for the program under test, without the caller's `CRYPTORUN_*` variables or configuration.
pub fn cryptorun(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cryptorun"));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("CRYPTORUN_")) {
        command.env_remove(name);
    }
    command
        .args(args)
        .env("NO_COLOR", "1")
        .env("XDG_CONFIG_HOME", "/nonexistent")
        .stdin(Stdio::null());
    command
}

pub fn run(args: &[&str]) -> ProgramOutput {
    cryptorun(args).output().expect("the program can be run").into()
}

/// Runs a command line whose arguments contain no spaces, and asserts its exit code and a part of its error.
#[track_caller]
pub fn assert_fails(line: &str, code: i32, cause: &str) {
    let output = run(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(output.code, code, "{line}: {}", output.stderr);
    assert!(output.stderr.contains(cause), "{line}: {}", output.stderr);
}

/// Reserves a loopback port that refuses connections for as long as the returned socket exists.
pub fn closed_port() -> (TcpSocket, u16) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    (socket, port)
}

/// Writes a text file into `folder` and returns its path.
pub fn write_file(folder: &Path, name: &str, text: &str) -> String {
    let path = folder.join(name);
    std::fs::write(&path, text).expect("a temporary file can be written");
    path.display().to_string()
}
