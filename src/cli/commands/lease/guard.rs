//! The guard: a process between `lease run` and the user's program, which enforces the lease's deadline.
//!
//! The `lease run` process (the wrapper) sends the guard each new deadline over a socket. The guard kills the program
//! when the deadline passes or the socket closes, so the program stops even if the wrapper is frozen or killed.
//!
//! Invariant: the guard reports a [`ProgramExit`] only when no descendant of the program is left.

use super::{map_io_error, processes};
use clap::Args;
use cryptorun_platform::clock::{BootTime, Clock, Slew, SlewMeter, SystemClock};
use cryptorun_platform::processes::{exit_code, exit_code_of_signal, listen_for_signals, reap};
use cryptorun_view::failure::Failure;
use rustix::process::{Pid, Signal, WaitStatus, kill_process_group};
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};

/// Timers stand still while the host is suspended, so the boot clock is also read at this interval.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);
const KILL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Debug, Args)]
pub struct GuardArgs {
    #[arg(long)]
    deadline_ns: u64,
    #[arg(long)]
    grace_ms: u64,
    #[arg(last = true, required = true)]
    program: Vec<OsString>,
}

/// A command from the `lease run` process to the guard process that supervises the user's program.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum GuardCommand {
    /// Kill the program at this time on `CLOCK_BOOTTIME`.
    KillAt(u64),
    /// Send a signal to the process group.
    Signal(i32),
    /// Send a signal to every descendant, and kill the program if it outlasts the grace period.
    Stop(i32),
}

/// How the program's first process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProgramExit {
    Exited(u8),
    Signalled(i32),
    /// The program was killed at the lease's deadline.
    Expired,
}

/// A handle to a guard: a child process that runs a program and kills it at a deadline.
pub struct Guard {
    process: tokio::process::Child,
    channel: Channel,
}

/// A socket between `lease run` and its guard process, which carries one JSON message per line.
struct Channel(Lines<BufReader<UnixStream>>);

impl Guard {
    /// Starts a guard process, which runs `program` and kills it at `deadline`.
    pub fn spawn(
        program: &[OsString],
        environment: &[(&str, String)],
        deadline: BootTime,
        grace: Duration,
    ) -> io::Result<Self> {
        let (own, theirs) = std::os::unix::net::UnixStream::pair()?;
        let mut command = processes::helper_command("guard");
        command.arg(format!("--deadline-ns={}", deadline.0));
        command.arg(format!("--grace-ms={}", grace.as_millis())).arg("--").args(program);
        command.envs(environment.iter().cloned()).stdin(OwnedFd::from(theirs));
        let channel = Channel::new(own)?;
        Ok(Self { process: tokio::process::Command::from(command).spawn()?, channel })
    }

    /// Sends a command to the guard. A dead guard is detected by [`Guard::wait_for_exit`], not here.
    pub async fn send_command(&mut self, order: GuardCommand) {
        drop(self.channel.send(&order).await);
    }

    /// Waits for the guard to report the program's exit. Returns `None` if the guard died. Cancel safe.
    pub async fn wait_for_exit(&mut self) -> Option<ProgramExit> {
        self.channel.receive().await
    }

    /// Kills the guard process. `report` is the program's exit status from the guard. If it is `None`, the program may
    /// still be running, so all remaining descendants of this process are killed too.
    pub async fn finish(mut self, report: Option<ProgramExit>) {
        drop(self.process.kill().await);
        while report.is_none() && reap(|_, _| ()) {
            processes::kill_children();
            tokio::time::sleep(KILL_INTERVAL).await;
        }
    }
}

impl ProgramExit {
    /// Returns the exit code that a shell would give.
    pub fn code(self) -> u8 {
        match self {
            Self::Exited(code) => code,
            Self::Signalled(signal) => exit_code_of_signal(signal),
            Self::Expired => exit_code_of_signal(Signal::KILL.as_raw()),
        }
    }

    fn of(status: WaitStatus) -> Self {
        status.terminating_signal().map_or(Self::Exited(exit_code(status)), Self::Signalled)
    }
}

impl Channel {
    fn new(socket: std::os::unix::net::UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self(BufReader::new(UnixStream::from_std(socket)?).lines()))
    }

    async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let line = serde_json::to_string(message)? + "\n";
        self.0.get_mut().write_all(line.as_bytes()).await
    }

    async fn receive<T: serde::de::DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }
}

/// Runs the guard process. Its standard input is a socket to the `lease run` process.
pub async fn serve(args: GuardArgs) -> Result<u8, Failure> {
    let socket = io::stdin().as_fd().try_clone_to_owned();
    let mut channel =
        socket.and_then(|fd| Channel::new(fd.into())).map_err(map_io_error("reach the wrapper"))?;
    let ending = supervise(&args, &mut channel).await.map_err(map_io_error("start the program"))?;
    // Ignore send errors: the `lease run` process may have exited.
    drop(channel.send(&ending).await);
    Ok(0)
}

async fn supervise(args: &GuardArgs, channel: &mut Channel) -> io::Result<ProgramExit> {
    cryptorun_platform::os::adopt_orphans()?;
    // Ignore stop signals: a service manager sends them to all processes, and the `lease run` process handles them.
    let _ignored = listen_for_signals([Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT])?;
    let mut exits = signal(SignalKind::child())?;
    let (mut deadline, grace) = (BootTime(args.deadline_ns), Duration::from_millis(args.grace_ms));
    let mut meter = SlewMeter::default();
    if meter.observe(&SystemClock).now >= deadline {
        return Ok(ProgramExit::Expired);
    }
    let mut command = processes::helper_command("exec");
    command.arg(format!("--parent={}", std::process::id())).arg("--").args(&args.program);
    let program = Pid::from_child(&command.stdin(Stdio::null()).spawn()?);
    let send = |signal: i32| {
        // Ignore errors: the process group may already be empty.
        let _ = Signal::from_named_raw(signal).map(|signal| kill_process_group(program, signal));
    };
    let stop = |signal: i32| {
        Signal::from_named_raw(signal).inspect(|signal| processes::signal_all(program, *signal));
    };
    let (mut ending, mut grace_ends, mut has_wrapper) = (None, None, true);
    loop {
        let remains = reap(|pid, status| {
            ending = ending.or((pid == program).then(|| ProgramExit::of(status)));
        });
        let Slew { now, lost, .. } = meter.observe(&SystemClock);
        deadline = BootTime::default() + (deadline - BootTime::default()).saturating_sub(lost);
        if !remains {
            return Ok(ending.unwrap_or(ProgramExit::Expired));
        }
        if ending.is_some() && grace_ends.is_none() {
            stop(Signal::TERM.as_raw());
            grace_ends = Some(now + grace);
        }
        let kill_at = grace_ends.map_or(deadline, |end| deadline.min(end));
        if now >= kill_at {
            ending = ending.or((now >= deadline).then_some(ProgramExit::Expired));
            send(Signal::KILL.as_raw());
            processes::kill_children();
        }
        tokio::select! {
            _ = exits.recv() => {}
            () = tokio::time::sleep((kill_at - now).clamp(KILL_INTERVAL, CLOCK_POLL_INTERVAL)) => {}
            order = channel.receive(), if has_wrapper => match order {
                Some(GuardCommand::KillAt(at)) => deadline = BootTime(at),
                Some(GuardCommand::Signal(signal)) => send(signal),
                Some(GuardCommand::Stop(signal)) => {
                    stop(signal);
                    grace_ends.get_or_insert(SystemClock.boot() + grace);
                }
                None => (deadline, has_wrapper) = (BootTime(0), false),
            },
        }
    }
}
