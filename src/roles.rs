//! Runs the node and worker processes: reads their settings, starts telemetry and a runtime, and handles shutdown.

use clap::Args;
use cryptorun_admin::process::{EXIT_CANNOT_START, EXIT_USAGE, fail, runtime};
use cryptorun_control::settings::read_node;
use cryptorun_platform::Platform;
use cryptorun_platform::processes::own_command;
use cryptorun_platform::shutdown::Shutdown;
use cryptorun_platform::systemd;
use cryptorun_platform::telemetry::{self, LogFormat};
use cryptorun_worker::app::run::WorkerStopReason;
use cryptorun_worker::app::settings::read_worker;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;

/// The options of `node` and `worker`.
#[derive(Clone, Debug, Args)]
pub struct RoleArgs {
    /// Settings file
    #[arg(long, short, value_name = "FILE")]
    config: PathBuf,
}

/// Runs a future to completion on a new runtime, and returns its result as the exit code.
#[cfg(feature = "lab")]
pub fn run_to_exit_code(role: impl Future<Output = u8>) -> ExitCode {
    match runtime() {
        Ok(runtime) => ExitCode::from(runtime.block_on(role)),
        Err(error) => fail(&error, EXIT_CANNOT_START),
    }
}

/// Starts telemetry and a runtime, and runs a node or worker until it shuts down.
fn serve<R, T, E>(
    log: &str,
    json: bool,
    code: impl FnOnce(&E) -> u8,
    role: impl FnOnce(Shutdown) -> R,
) -> Result<T, ExitCode>
where
    R: Future<Output = Result<T, E>>,
    E: std::error::Error + 'static,
{
    let format = if json { LogFormat::Json } else { LogFormat::Text };
    telemetry::start(format, log).map_err(|error| fail(&error, EXIT_USAGE))?;
    cryptorun_platform::os::tune_process();
    runtime().map_err(|error| fail(&error, EXIT_CANNOT_START))?.block_on(async {
        let shutdown = Shutdown::on_signals().map_err(|error| fail(&error, EXIT_CANNOT_START))?;
        role(shutdown).await.map_err(|error| fail(&error, code(&error)))
    })
}

pub fn run_node(args: &RoleArgs) -> ExitCode {
    let settings = match read_node(&args.config) {
        Ok(settings) => settings,
        Err(error) => return fail(&error, EXIT_USAGE),
    };
    let (log, json) = (settings.log.clone(), settings.log_json);
    let result = serve(&log, json, cryptorun_control::NodeStartError::exit_code, |shutdown| {
        cryptorun_control::run(settings, shutdown)
    });
    result.err().unwrap_or(ExitCode::SUCCESS)
}

pub fn run_worker(args: &RoleArgs) -> ExitCode {
    let settings = match read_worker(&args.config) {
        Ok(settings) => settings,
        Err(error) => return fail(&error, EXIT_USAGE),
    };
    let (log, json) = (settings.log_filter.clone(), settings.log_json);
    let platform = Platform::real(settings.data.clone());
    let result =
        serve(&log, json, cryptorun_worker::app::run::WorkerError::exit_code, |shutdown| {
            cryptorun_worker::app::run::run(args.config.clone(), settings, platform, shutdown)
        });
    match result {
        Ok(WorkerStopReason::ShutdownRequested) => ExitCode::SUCCESS,
        Ok(WorkerStopReason::Reload) => fail(&reexecute_program(), EXIT_CANNOT_START),
        Err(code) => code,
    }
}

/// Re-executes this program in the same process. Returns only on failure.
fn reexecute_program() -> std::io::Error {
    systemd::reloading();
    telemetry::flush();
    own_command().exec()
}
