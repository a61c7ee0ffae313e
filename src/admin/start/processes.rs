//! The child processes of `start`. Each is this program with other arguments.

use super::deployment::LocalDeployment;
use super::failed;
use super::folder::DataFolder;
use super::ports::{CONSOLE_PORT_OFFSET, VENUE_PORT_OFFSET, loopback};
use cryptorun_platform::clock::SystemClock;
use cryptorun_platform::supervisor::{
    ChildSettings, KillSignal, ProcessStatus, Supervisor, SupervisorSettings,
};
use cryptorun_view::failure::Failure;
use cryptorun_view::render::text::one_line;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub const CONSOLE: &str = "console";
const LOG_BYTES_MAX: u64 = 16 << 20;
/// The time that a process gets to seal its data.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// A process that has failed this often before `start` is ready will not recover.
const FAILED_STARTS_MAX: u64 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LOG_LINES_SHOWN: usize = 6;
/// The number of simulated pairs, unless `--top` needs more, and the most that the simulator has.
const SIMULATED_PAIRS: std::ops::RangeInclusive<u32> = 600..=1_200;

pub struct Processes {
    supervisor: Supervisor,
    program: PathBuf,
}

impl Processes {
    pub fn new(folder: &DataFolder) -> Result<Self, Failure> {
        let (logs, clock) = (folder.path().join("logs"), Arc::new(SystemClock));
        let settings = SupervisorSettings { logs, log_bytes_max: LOG_BYTES_MAX, clock };
        let program = std::env::current_exe().map_err(failed)?;
        Ok(Self { supervisor: Supervisor::new(settings).map_err(failed)?, program })
    }

    pub async fn start_venues(&self, deployment: &LocalDeployment) -> Result<(), Failure> {
        let [ws, rest, control] =
            [0, 1, 2].map(|next| loopback(deployment.base_port + VENUE_PORT_OFFSET + next));
        let pairs = deployment.top.unwrap_or(0).saturating_mul(2);
        let pairs = pairs.clamp(*SIMULATED_PAIRS.start(), *SIMULATED_PAIRS.end());
        let line = format!(
            "lab venue --whole-market --real-quotes --pairs {pairs} --websocket {ws} --rest {rest} --control {control}"
        );
        self.start(self.child("simulator", line.split(' '), 1)).await
    }

    pub async fn start_node(&self, deployment: &LocalDeployment) -> Result<(), Failure> {
        self.start_role("node", deployment, 1).await
    }

    /// Starts the worker. It is stopped before the node, so that it can release its leases.
    pub async fn start_worker(&self, deployment: &LocalDeployment) -> Result<(), Failure> {
        self.start_role("worker", deployment, 0).await
    }

    pub async fn start_console(&self, deployment: &LocalDeployment) -> Result<(), Failure> {
        let client = deployment.client_args();
        let path = |path: Option<PathBuf>| path.unwrap_or_default().display().to_string();
        let env = [
            ("CONTEXT", String::new()),
            ("ENDPOINTS", client.endpoints.join(",")),
            ("CA", path(client.ca)),
            ("CRL", path(Some(deployment.user_bundle().join("crl.pem")))),
            ("CERT", path(client.cert)),
            ("KEY", path(client.key)),
        ];
        let env = env.map(|(name, value)| (format!("CRYPTORUN_{name}"), value)).into();
        let port = format!("--port={}", deployment.base_port + CONSOLE_PORT_OFFSET);
        self.start(ChildSettings { env, ..self.child(CONSOLE, [CONSOLE, &port], 0) }).await
    }

    /// Restarts the console, which loads its certificate only once.
    pub fn restart_console(&self) {
        // A console that is not running is about to be started anyway.
        let _ = self.supervisor.kill(CONSOLE, KillSignal::Term, false);
    }

    pub fn status(&self) -> Vec<ProcessStatus> {
        self.supervisor.status()
    }

    /// Waits until a process has failed repeatedly, and returns its last error.
    pub async fn keeps_failing(&self) -> Failure {
        let has_failed = |it: &ProcessStatus| it.starts >= FAILED_STARTS_MAX && it.pid.is_none();
        loop {
            if let Some(process) = self.status().into_iter().find(has_failed) {
                let ProcessStatus { name, last_end, log, .. } = process;
                let lines = last_run(&log);
                let lines = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
                let end = last_end.unwrap_or_default();
                return Failure::check_hint(
                    format!("the {name} keeps failing ({end}):\n  {}", lines.join("\n  ")),
                    format!("its log is {}", log.display()),
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn stop(&self) {
        self.supervisor.shutdown().await;
    }

    async fn start_role(
        &self,
        role: &str,
        deployment: &LocalDeployment,
        stop_order: u32,
    ) -> Result<(), Failure> {
        let file = deployment.host_bundle().join(format!("{role}.yaml")).display().to_string();
        self.start(self.child(role, [role, "--config", &file], stop_order)).await
    }

    fn child<'a>(
        &self,
        name: &str,
        args: impl IntoIterator<Item = &'a str>,
        stop_order: u32,
    ) -> ChildSettings {
        let args = args.into_iter().map(str::to_owned).collect();
        let child = ChildSettings::new(name, name, &self.program, args);
        ChildSettings { stop_order, grace: STOP_TIMEOUT, ..child }
    }

    async fn start(&self, child: ChildSettings) -> Result<(), Failure> {
        self.supervisor.start(child).await.map_err(failed)
    }
}

/// Returns the address that a console has printed since it was last started.
pub fn console_address(console: &ProcessStatus) -> Option<String> {
    last_run(&console.log).into_iter().find(|line| line.starts_with("http://"))
}

/// Returns the lines that a process has written since it was last started.
fn last_run(log: &Path) -> Vec<String> {
    let text = String::from_utf8_lossy(&std::fs::read(log).unwrap_or_default()).into_owned();
    let run = text.rsplit_once(START_MARK).map_or(text.as_str(), |(_, run)| run);
    run.lines().skip(1).filter(|line| !line.starts_with(LOG_MARK)).map(one_line).collect()
}

/// The beginnings of the supervisor's own lines in a log.
const LOG_MARK: &str = "--- supervisor: ";
const START_MARK: &str = "--- supervisor: started";
