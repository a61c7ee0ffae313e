//! The duties of process 1, for when this program is a container's entry point.
//!
//! The kernel gives process 1 every orphan, and drops the signals that it does not handle. So process 1 runs the
//! command as its child, forwards signals to it and collects the orphans. When it exits, the kernel kills every other
//! process of the container.

use cryptorun_admin::process::{EXIT_CANNOT_START, fail};
use cryptorun_platform::processes::{exit_code, listen_for_signals, own_command, reap};
use futures_util::StreamExt;
use rustix::process::{Pid, Signal, WaitStatus, getpid, kill_process};
use std::io::{self, IsTerminal};
use std::process::ExitCode;

const FORWARDED_SIGNALS: [Signal; 4] = [Signal::TERM, Signal::HUP, Signal::USR1, Signal::USR2];
/// A terminal sends these to the child itself, and a second copy would stop it without draining.
const TERMINAL_SIGNALS: [Signal; 2] = [Signal::INT, Signal::QUIT];

pub fn is_process_one() -> bool {
    getpid().is_init()
}

/// Runs this program again with the same arguments, and returns its exit code as a shell would.
pub fn run() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
    match runtime.and_then(|runtime| runtime.block_on(supervise())) {
        Ok(status) => exit_code(status).into(),
        Err(error) => fail(&error, EXIT_CANNOT_START),
    }
}

async fn supervise() -> io::Result<WaitStatus> {
    let mut wanted = [&FORWARDED_SIGNALS[..], &[Signal::CHILD]].concat();
    if !io::stdin().is_terminal() {
        wanted.extend(TERMINAL_SIGNALS);
    }
    let mut signals = listen_for_signals(wanted)?;
    let child = Pid::from_child(&own_command().spawn()?);
    loop {
        let mut ending = None;
        reap(|pid, status| ending = ending.or((pid == child).then_some(status)));
        if let Some(status) = ending {
            return Ok(status);
        }
        if let Some(signal) = signals.next().await.filter(|it| *it != Signal::CHILD) {
            kill_process(child, signal)?;
        }
    }
}
