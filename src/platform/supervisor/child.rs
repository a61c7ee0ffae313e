//! One supervised child process: its desired state, its actual state and its restart loop.

use super::launcher::Launcher;
use super::logfile::LogFile;
use super::{ChildSettings, ProcessState, ProcessStatus, SupervisorError, SupervisorSettings};
use crate::backoff::exponential_delay;
use crate::clock::{BootTime, Clock};
use crate::lock;
use rustix::process::{Pid, Signal, kill_process_group};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child as Process, Command};
use tokio::sync::watch;

/// The delay before the first restart. It doubles up to [`RESTART_DELAY_MAX`] while the process keeps failing.
const RESTART_DELAY_MIN: Duration = Duration::from_millis(100);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(5);
/// A process that ran at least this long started successfully, so its restart delay is reset.
const STABLE_RUN_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DesiredState {
    Up,
    Down,
    /// Stopped permanently. The desired state can no longer change.
    Gone,
}

pub struct Child {
    pub settings: ChildSettings,
    log: PathBuf,
    writer: Arc<Mutex<LogFile>>,
    clock: Arc<dyn Clock>,
    desired: watch::Sender<DesiredState>,
    run_state: watch::Sender<RunState>,
}

#[derive(Clone, Debug, Default)]
struct RunState {
    /// The pid, from when the process starts until it is reaped.
    pid: Option<Pid>,
    frozen: bool,
    started: BootTime,
    starts: u64,
    last_exit: Option<String>,
}

impl Child {
    pub fn new(settings: ChildSettings, supervisor: &SupervisorSettings) -> Self {
        let log = supervisor.logs.join(format!("{}.log", settings.name));
        Self {
            settings,
            writer: Arc::new(Mutex::new(LogFile::new(log.clone(), supervisor.log_bytes_max))),
            log,
            clock: supervisor.clock.clone(),
            desired: watch::Sender::new(DesiredState::Up),
            run_state: watch::Sender::new(RunState::default()),
        }
    }

    /// Sets the desired state, unless it is already `Gone`.
    pub fn set_desired(&self, desired: DesiredState) {
        self.desired.send_if_modified(|now| {
            let changes = *now != desired && *now != DesiredState::Gone;
            if changes {
                *now = desired;
            }
            changes
        });
    }

    pub async fn launch(&self, launcher: &Launcher) -> io::Result<Process> {
        let mut command = Command::new(&self.settings.program);
        command
            .args(&self.settings.args)
            .envs(self.settings.env.iter().map(|(key, value)| (key, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true);
        let mut process = launcher.launch(command).await?;
        let pid = process.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        let started = self.clock.boot();
        self.run_state.send_modify(|run_state| {
            run_state.pid = pid;
            run_state.frozen = false;
            run_state.started = started;
            run_state.starts += 1;
        });
        self.log_message(&format!(
            "started, pid {}",
            pid.map_or(0, |pid| pid.as_raw_nonzero().get())
        ));
        if let Some(output) = process.stdout.take() {
            tokio::spawn(copy_to_log(output, self.writer.clone()));
        }
        if let Some(output) = process.stderr.take() {
            tokio::spawn(copy_to_log(output, self.writer.clone()));
        }
        Ok(process)
    }

    /// Restarts the process whenever it exits, until the desired state is `Gone`.
    pub async fn supervise(self: Arc<Self>, process: Process, launcher: Launcher) {
        let mut process = Some(process);
        let mut failures = 0;
        loop {
            if let Some(running) = process.take() {
                if self.wait(running).await >= STABLE_RUN_TIME {
                    failures = 0;
                }
                if !self.settings.restart {
                    self.set_desired(DesiredState::Down);
                }
            }
            let mut desired = self.desired.subscribe();
            let pause = exponential_delay(RESTART_DELAY_MIN, failures, RESTART_DELAY_MAX);
            failures += 1;
            tokio::select! {
                biased;
                _ = desired.wait_for(|desired| *desired != DesiredState::Up) => failures = 0,
                () = tokio::time::sleep(pause) => {}
            }
            let next = desired.wait_for(|desired| *desired != DesiredState::Down);
            if !next.await.is_ok_and(|desired| *desired == DesiredState::Up) {
                return;
            }
            match self.launch(&launcher).await {
                Ok(started) => process = Some(started),
                Err(error) => {
                    tracing::warn!(child = self.settings.name, %error, "cannot start");
                    let end = format!("cannot start: {error}");
                    self.run_state.send_modify(|run_state| run_state.last_exit = Some(end));
                }
            }
            if process.is_some() && *desired.borrow() == DesiredState::Gone {
                let _ = self.signal(Signal::KILL); // Shutdown began while the process was starting.
            }
        }
    }

    /// Waits for the process to exit, and returns how long it ran.
    async fn wait(&self, mut process: Process) -> Duration {
        let ended = process.wait().await;
        let mut left = None;
        self.run_state.send_modify(|run_state| {
            left = run_state.pid.take();
            run_state.frozen = false;
            run_state.last_exit = Some(match &ended {
                Ok(status) => describe_exit(*status),
                Err(error) => format!("cannot be waited for: {error}"),
            });
        });
        if let Some(group) = left {
            let _ = kill_process_group(group, Signal::KILL); // Also kill the process's descendants.
        }
        let run_state = self.run_state.borrow();
        let end = run_state.last_exit.as_deref().unwrap_or_default();
        self.log_message(end);
        if *self.desired.borrow() == DesiredState::Up {
            tracing::warn!(child = self.settings.name, end, "ended");
        }
        self.clock.boot() - run_state.started
    }

    pub fn signal(&self, signal: Signal) -> Result<(), SupervisorError> {
        let name = || self.settings.name.clone();
        // Hold the borrow while signalling, so that the pid cannot be cleared concurrently.
        let run_state = self.run_state.borrow();
        let Some(group) = run_state.pid else {
            return Err(SupervisorError::NotRunning { name: name() });
        };
        kill_process_group(group, signal)
            .map_err(|error| SupervisorError::Signal { name: name(), source: error.into() })
    }

    /// Sends SIGTERM, then SIGCONT so that a frozen child can handle it.
    pub fn terminate(&self) -> Result<(), SupervisorError> {
        self.signal(Signal::TERM)?;
        self.freeze(false)
    }

    pub fn freeze(&self, frozen: bool) -> Result<(), SupervisorError> {
        self.signal(if frozen { Signal::STOP } else { Signal::CONT })?;
        self.run_state
            .send_modify(|run_state| run_state.frozen = frozen && run_state.pid.is_some());
        Ok(())
    }

    /// Sends SIGTERM, then SIGKILL after the grace period, and waits for the exit. The desired state must already be
    /// `Gone`, so that the process is not restarted.
    pub async fn stop(&self) {
        if self.terminate().is_ok() {
            let ended = tokio::time::timeout(self.settings.grace, self.wait_for_exit()).await;
            if ended.is_err() {
                tracing::warn!(child = self.settings.name, "did not stop in time; killed");
                let _ = self.signal(Signal::KILL);
            }
        }
        self.wait_for_exit().await;
    }

    async fn wait_for_exit(&self) {
        let mut run_state = self.run_state.subscribe();
        let _ = run_state.wait_for(|run_state| run_state.pid.is_none()).await;
    }

    pub async fn wait_until(&self, condition: impl Fn(&ProcessStatus) -> bool) -> ProcessStatus {
        let (mut run_state, mut desired) = (self.run_state.subscribe(), self.desired.subscribe());
        loop {
            let status = self.status();
            if condition(&status) {
                return status;
            }
            // `self` owns both senders, so neither channel can close.
            tokio::select! {
                _ = run_state.changed() => {}
                _ = desired.changed() => {}
            }
        }
    }

    pub fn status(&self) -> ProcessStatus {
        let run_state = self.run_state.borrow().clone();
        let state = match (run_state.pid, run_state.frozen, *self.desired.borrow()) {
            (Some(_), false, _) => ProcessState::Running,
            (Some(_), true, _) => ProcessState::Frozen,
            (None, _, DesiredState::Up) => ProcessState::Restarting,
            (None, _, DesiredState::Down | DesiredState::Gone) => ProcessState::Down,
        };
        let now = self.clock.boot();
        ProcessStatus {
            name: self.settings.name.clone(),
            role: self.settings.role.clone(),
            region: self.settings.region.clone(),
            state,
            pid: run_state.pid.map(|pid| pid.as_raw_nonzero().get()),
            up_ms: run_state.pid.map(|_| (now - run_state.started).as_millis() as u64),
            starts: run_state.starts,
            last_end: run_state.last_exit,
            addresses: self.settings.addresses.clone(),
            log: self.log.clone(),
        }
    }

    /// Appends a message from the supervisor to the child's log.
    fn log_message(&self, text: &str) {
        lock(&self.writer).write(format!("--- supervisor: {text}\n").as_bytes());
    }
}

fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "ended".into(),
    }
}

async fn copy_to_log(mut from: impl AsyncRead + Unpin, to: Arc<Mutex<LogFile>>) {
    let mut buffer = vec![0; 16 * 1024];
    while let Ok(read) = from.read(&mut buffer).await {
        if read == 0 {
            return;
        }
        lock(&to).write(&buffer[..read]);
    }
}
