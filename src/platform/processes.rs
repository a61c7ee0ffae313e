//! Signals and child processes, for a process that supervises others.

use futures_util::stream::{self, BoxStream, SelectAll, StreamExt};
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitOptions, WaitStatus};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use tokio::signal::unix::{SignalKind, signal};

pub type Signals = SelectAll<BoxStream<'static, Signal>>;

/// Handles the signals from now on, and returns the stream of those that arrive. A signal that is ignored, as SIGHUP is
/// under `nohup`, stays so: a handler would restore its default action in every program that this process starts.
pub fn listen_for_signals(wanted: impl IntoIterator<Item = Signal>) -> io::Result<Signals> {
    let listen = |wanted: Signal| {
        let mut listener = signal(SignalKind::from_raw(wanted.as_raw()))?;
        Ok(stream::poll_fn(move |context| listener.poll_recv(context))
            .map(move |()| wanted)
            .boxed())
    };
    wanted
        .into_iter()
        .filter(|it| *it == Signal::CHILD || !crate::os::is_ignored(*it))
        .map(listen)
        .collect()
}

/// Returns this program's path. If an upgrade has replaced the file, the path leads to the version that is running.
pub fn own_program() -> std::path::PathBuf {
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    program.unwrap_or_else(crate::os::running_program)
}

/// Returns a command that runs this program again with the same arguments.
pub fn own_command() -> Command {
    let (mut command, mut arguments) = (Command::new(own_program()), std::env::args_os());
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    command
}

/// Returns the exit code that a shell gives for a process that ended with `status`.
pub fn exit_code(status: WaitStatus) -> u8 {
    let own = || status.exit_status().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX);
    status.terminating_signal().map_or_else(own, exit_code_of_signal)
}

/// Returns the exit code that a shell gives for a process that `signal` ended.
pub fn exit_code_of_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// Collects the children that have exited. Returns whether any child remains.
pub fn reap(mut exited: impl FnMut(Pid, WaitStatus)) -> bool {
    loop {
        match process::wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => exited(pid, status),
            Ok(None) => return true,
            Err(Errno::INTR) => {}
            Err(_) => return false,
        }
    }
}
