//! `lease run`: starts a program while this process holds a lease, and stops it before the lease ends.

use super::guard::{Guard, GuardCommand, ProgramExit};
use super::{health, map_io_error, processes};
use clap::Args;
use cryptorun_client::lease::{Candidate, Tenure, Turn};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::backoff::Backoff;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::processes::{Signals, listen_for_signals};
use cryptorun_platform::random::OsRandom;
use cryptorun_view::args::{ClientArgs, parse_span};
use cryptorun_view::client::credentials;
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use futures_util::StreamExt;
use rustix::process::Signal;
use std::ffi::OsString;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Upper limit of `--grace`. A switchover waits for the program to stop, and is rolled back if that takes 30 s.
const GRACE_MAX: Duration = Duration::from_secs(25);
/// A program that has run this long has recovered from its earlier failures.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// Consecutive failures after which the holder is reported as degraded, so that another region can take over.
const DEGRADED_AFTER_FAILURES: u32 = 3;
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// The program is killed shortly before the lease expires. The margin is the lease's TTL divided by this value.
const KILL_MARGIN_DIVISOR: u32 = 100;
/// Signals that stop both the user's program and `lease run` itself.
const STOP_SIGNALS: [Signal; 3] = [Signal::TERM, Signal::INT, Signal::QUIT];
const FORWARD_ONLY_SIGNALS: [Signal; 3] = [Signal::HUP, Signal::USR1, Signal::USR2];

#[derive(Clone, Debug, Args)]
pub struct Run {
    /// Application scope, such as app/scanner
    scope: ScopeId,
    /// Shell command that raises CRYPTORUN_FENCING_TOKEN in your store; it must succeed before each start
    #[arg(long, value_name = "CMD")]
    fence: Option<OsString>,
    /// Time from SIGTERM to SIGKILL on a planned stop, at most 25s
    #[arg(long, value_name = "SPAN", default_value = "10s", value_parser = grace)]
    grace: Duration,
    /// Restarts after consecutive failures, or `unlimited`; then exit with the program's code
    #[arg(long, value_name = "N", default_value = "5", value_parser = parse_max_restarts, conflicts_with = "once")]
    max_restarts: u32,
    /// Shell command that checks the program; after three failures in a row the program is restarted
    #[arg(long, value_name = "CMD")]
    health: Option<OsString>,
    /// Pause between health checks, and the time limit of each
    #[arg(long, value_name = "SPAN", default_value = "10s", value_parser = parse_positive_duration, requires = "health")]
    health_interval: Duration,
    /// Run a scheduled job: at most one of the processes that start together runs the program, and all exit
    #[arg(long)]
    pub(super) once: bool,
    /// How long a job waits for the lease, and how far apart its regions may start; at most half its period
    #[arg(long, value_name = "SPAN", default_value = "20s", value_parser = parse_positive_duration, requires = "once")]
    wait: Duration,
    /// Program and its arguments
    #[arg(last = true, required = true)]
    program: Vec<OsString>,
}

/// Why the user's program or the `--fence` command stopped.
enum RunOutcome {
    /// The command exited on its own.
    Ended(ProgramExit),
    /// The health check stopped the program; holds the last check's error.
    Unhealthy(health::HealthError),
    /// The lease ended or is being handed over.
    StandBy,
    /// A signal told `lease run` to stop. The value is the exit code to use.
    Exit(u8),
}

struct Wrapper {
    args: Run,
    region: String,
    candidate: Candidate,
    signals: Signals,
}

pub async fn run(args: Run, client: &ClientArgs) -> Result<u8, Failure> {
    cryptorun_platform::os::adopt_orphans().map_err(|error| match error.kind() {
        std::io::ErrorKind::Unsupported => Failure::usage_hint(
            "`lease run` needs Linux, whose kernel stops the program even if cryptorun is killed",
            "on this system, use `cryptorun lease agent`",
        ),
        _ => map_io_error("supervise a program")(error),
    })?;
    if let Some((name, Err(error))) =
        args.program.first().map(|it| (it, processes::check_executable(it)))
    {
        return Ok(processes::report_start_failure(name, &error));
    }
    let (endpoints, tls) = credentials(client)?;
    let signals = listen_for_signals(STOP_SIGNALS.into_iter().chain(FORWARD_ONLY_SIGNALS))
        .map_err(map_io_error("listen for signals"))?;
    let candidate = Candidate::join(args.scope.clone(), endpoints, &tls)?;
    let mut wrapper = Wrapper { args, region: tls.id().region, candidate, signals };
    let code = if wrapper.args.once { wrapper.run_once().await } else { wrapper.run().await };
    wrapper.candidate.leave().await;
    code
}

impl Wrapper {
    async fn run(&mut self) -> Result<u8, Failure> {
        let mut backoff = Backoff::new(FIRST_BACKOFF, MAX_BACKOFF, Arc::new(OsRandom));
        let mut failures: u32 = 0;
        loop {
            tracing::info!(scope = %self.args.scope, region = self.region, "waiting for the lease");
            let tenure = tokio::select! {
                tenure = self.candidate.acquire() => tenure?,
                () = stop_signal(&mut self.signals) => return Ok(0),
            };
            let (name, next) =
                self.start(&tenure).await.map_err(map_io_error("start the program's guard"))?;
            drop(tenure);
            let (cause, code) = match next {
                RunOutcome::StandBy => continue,
                RunOutcome::Exit(code) | RunOutcome::Ended(ProgramExit::Exited(code @ 0)) => {
                    return Ok(code);
                }
                failure => failure.describe(name),
            };
            if !self.candidate.has_failure() {
                failures = 0;
                backoff.reset();
            }
            failures = failures.saturating_add(1);
            let can_start = ![processes::NOT_EXECUTABLE, processes::NOT_FOUND].contains(&code);
            if failures > self.args.max_restarts || !can_start {
                tracing::error!(cause, failures, "giving up the lease");
                return Ok(code);
            }
            let wait = backoff.next_wait();
            tracing::warn!(cause, failures, after = %Millis::from(wait), "restarting");
            let cause = format!("{cause} (failure {failures} in a row)");
            self.candidate.report_failure(cause, failures >= DEGRADED_AFTER_FAILURES);
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = stop_signal(&mut self.signals) => return Ok(code),
            }
        }
    }

    /// Implements `--once`: runs the program a single time, unless another process runs this occurrence of the
    /// scheduled job. A failed job is not restarted.
    async fn run_once(&mut self) -> Result<u8, Failure> {
        let (scope, wait) = (self.args.scope.clone(), self.args.wait);
        let turn = tokio::select! {
            turn = self.candidate.acquire_once(wait) => turn?,
            () = stop_signal(&mut self.signals) => return Ok(0),
        };
        let tenure = match turn {
            Turn::Run(tenure) => tenure,
            Turn::Served(region) => {
                tracing::info!(%scope, %region, "another process runs the job in this period");
                return Ok(0);
            }
            Turn::Missed => {
                self.candidate.report_skipped().await;
                let message = format!("no region started {scope} within {}", Millis::from(wait));
                let hint = "its last run may not have ended, or a failover waits for approval: cryptorun status";
                return Err(Failure::check_hint(message, hint));
            }
            Turn::Unreachable(cause) => {
                return Err(Failure::Unreachable { tried: Vec::new(), hint: Some(cause) });
            }
        };
        let (name, next) =
            self.start(&tenure).await.map_err(map_io_error("start the program's guard"))?;
        let (cause, code) = next.describe(name);
        if code != 0 {
            tracing::error!(cause, "the job failed");
        }
        self.candidate.report_exit_code(code).await;
        Ok(code)
    }

    /// Runs the `--fence` command and then the user's program. Returns which of the two ran last, and its result.
    async fn start(&mut self, tenure: &Tenure) -> io::Result<(&'static str, RunOutcome)> {
        if let Some(fence) = self.args.fence.clone() {
            match self.supervise(&["/bin/sh".into(), "-c".into(), fence], None, tenure).await? {
                RunOutcome::Ended(ProgramExit::Exited(0)) => {}
                next => return Ok(("the fence command", next)),
            }
        }
        tracing::info!(token = tenure.fencing_token(), "starting the program");
        tenure.started();
        let (program, health) = (self.args.program.clone(), self.args.health.clone());
        Ok(("the program", self.supervise(&program, health, tenure).await?))
    }

    /// Runs a command until all of its processes have ended.
    async fn supervise(
        &mut self,
        command: &[OsString],
        health: Option<OsString>,
        tenure: &Tenure,
    ) -> io::Result<RunOutcome> {
        if tenure.stop_reason().is_some() {
            return Ok(RunOutcome::StandBy);
        }
        let environment = [
            ("CRYPTORUN_FENCING_TOKEN", tenure.fencing_token().to_string()),
            ("CRYPTORUN_LEASE_SCOPE", self.args.scope.to_string()),
            ("CRYPTORUN_LEASE_REGION", self.region.clone()),
        ];
        let margin = tenure.timing().ttl.to_duration() / KILL_MARGIN_DIVISOR;
        let kill_at = |deadline: Option<BootTime>| {
            BootTime(deadline.map_or(0, |at| at.0.saturating_sub((BootTime(0) + margin).0)))
        };
        let mut deadline = tenure.deadline();
        let mut guard = Guard::spawn(command, &environment, kill_at(deadline), self.args.grace)?;
        let mut stable = std::pin::pin!(tokio::time::sleep(STABLE_AFTER));
        let (mut is_stopping, mut forwarded) = (false, Vec::new());
        let (mut is_healthy, mut failed_checks, mut unhealthy) = (health.is_none(), 0, None);
        let mut checks =
            health::run_health_checks(health, self.args.health_interval, environment.to_vec());
        let report = loop {
            tokio::select! {
                biased;
                report = guard.wait_for_exit() => break report,
                next = tenure.next_deadline(deadline) => {
                    deadline = next;
                    guard.send_command(GuardCommand::KillAt(kill_at(deadline).0)).await;
                }
                reason = tenure.must_stop(), if !is_stopping => {
                    tracing::info!(?reason, "stopping the program");
                    is_stopping = true;
                    guard.send_command(GuardCommand::Stop(Signal::TERM.as_raw())).await;
                }
                Some(signal) = self.signals.next() => {
                    forwarded.push(signal);
                    let order = if STOP_SIGNALS.contains(&signal) { GuardCommand::Stop } else { GuardCommand::Signal };
                    guard.send_command(order(signal.as_raw())).await;
                }
                Some(result) = checks.next(), if !is_stopping && unhealthy.is_none() => {
                    is_healthy = result.is_ok();
                    failed_checks = if is_healthy { 0 } else { failed_checks + 1 };
                    if let Err(cause) = result {
                        tracing::warn!(cause = cause.to_string(), failed_checks, "the health check failed");
                        if failed_checks >= health::FAILURES_MAX {
                            unhealthy = Some(cause);
                            guard.send_command(GuardCommand::Stop(Signal::TERM.as_raw())).await;
                        }
                    }
                }
                () = &mut stable, if is_healthy && self.candidate.has_failure() => self.candidate.clear_failure(),
                // If the lease expires and the guard process has not reported the program's exit, the guard itself is
                // frozen, so stop waiting for it.
                () = tokio::time::sleep(tenure.valid_for()) => if tenure.deadline().is_none() { break None },
            }
        };
        drop(checks);
        guard.finish(report).await;
        let ending = report.unwrap_or(ProgramExit::Signalled(Signal::KILL.as_raw()));
        let ends_wrapper = |signal: &Signal| {
            STOP_SIGNALS.contains(signal) || ending == ProgramExit::Signalled(signal.as_raw())
        };
        Ok(if forwarded.iter().any(ends_wrapper) {
            RunOutcome::Exit(ending.code())
        } else if is_stopping || ending == ProgramExit::Expired {
            RunOutcome::StandBy
        } else {
            unhealthy.map_or(RunOutcome::Ended(ending), RunOutcome::Unhealthy)
        })
    }
}

impl RunOutcome {
    /// Returns a message about how the command named `name` ended, and the wrapper's exit code.
    fn describe(&self, name: &str) -> (String, u8) {
        let failed = Exit::CheckFailed.code();
        match self {
            Self::Ended(ending @ ProgramExit::Signalled(signal)) => {
                (format!("{name} was killed by signal {signal}"), ending.code())
            }
            Self::Ended(ending) => Self::Exit(ending.code()).describe(name),
            Self::Exit(code) => (format!("{name} exited with code {code}"), *code),
            Self::Unhealthy(cause) => (format!("the health check {cause}"), failed),
            Self::StandBy => (format!("{name} was stopped because the lease ended"), failed),
        }
    }
}

/// Waits for a signal that stops `lease run`. Other signals are ignored, because there is no running program to forward
/// them to.
async fn stop_signal(signals: &mut Signals) {
    while signals.next().await.is_some_and(|signal| !STOP_SIGNALS.contains(&signal)) {}
}

fn grace(text: &str) -> Result<Duration, Failure> {
    let too_long = "must be at most 25s, because a switchover waits 30s for the program";
    Some(parse_span(text)?)
        .filter(|grace| *grace <= GRACE_MAX)
        .ok_or_else(|| Failure::usage(too_long))
}

fn parse_positive_duration(text: &str) -> Result<Duration, Failure> {
    Some(parse_span(text)?)
        .filter(|it| !it.is_zero())
        .ok_or_else(|| Failure::usage("must be longer than 0s"))
}

fn parse_max_restarts(text: &str) -> Result<u32, Failure> {
    match text.eq_ignore_ascii_case("unlimited") {
        true => Ok(u32::MAX),
        false => text.parse().map_err(|_| Failure::usage("must be a number, or `unlimited`")),
    }
}
