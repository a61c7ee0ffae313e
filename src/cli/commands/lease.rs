//! `cryptorun lease`: leases for users' own programs.

mod agent;
mod endpoint;
mod guard;
mod health;
mod processes;
mod wrapper;

use clap::{Args, Parser, Subcommand};
use cryptorun_platform::telemetry::{self, LogFormat};
use cryptorun_view::args::ClientArgs;
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use std::process::ExitCode;

#[derive(Clone, Debug, Args)]
pub struct LeaseArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, Subcommand)]
enum Verb {
    /// Run a program only while this region holds an application scope
    Run(wrapper::Run),
    /// Hold a lease or observe its holder, and tell local programs whether their region has the lease
    Agent(agent::Agent),
}

/// The processes that `lease run` puts between itself and the user's program.
#[derive(Debug, Parser)]
enum Helper {
    LeaseGuard(guard::GuardArgs),
    LeaseExec(processes::ExecArgs),
}

/// Runs this process as a helper of `lease run`, if its first argument names one. Helpers start during a
/// hand-over, so they skip the definition of the whole command line, which takes milliseconds.
pub fn run_as_helper() -> Option<ExitCode> {
    std::env::args_os().nth(1)?.to_str().filter(|name| Helper::has_subcommand(name))?;
    Some(exit_code(match Helper::parse() {
        Helper::LeaseGuard(args) => block_on(guard::serve(args)),
        Helper::LeaseExec(args) => Ok(processes::exec(&args)),
    }))
}

/// Runs a `lease` command. `lease run` exits with the exit code of the program that it ran.
pub fn run(LeaseArgs { client, verb }: LeaseArgs) -> ExitCode {
    let ended = match verb {
        Verb::Run(args) => {
            // cron mails every output, so a job that succeeds prints nothing.
            let level = if args.once { "error" } else { "info" };
            start_logging(level).and_then(|()| block_on(wrapper::run(args, &client)))
        }
        Verb::Agent(args) => {
            start_logging("info").and_then(|()| block_on(agent::run(args, &client)))
        }
    };
    exit_code(ended)
}

fn exit_code(ended: Result<u8, Failure>) -> ExitCode {
    ExitCode::from(ended.unwrap_or_else(|failure| {
        telemetry::write_error(&failure.text());
        failure.exit().code()
    }))
}

fn start_logging(level: &str) -> Result<(), Failure> {
    telemetry::start(LogFormat::Text, level).map_err(Failure::usage)
}

fn block_on(command: impl Future<Output = Result<u8, Failure>>) -> Result<u8, Failure> {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(command),
        Err(error) => {
            telemetry::write_error(&format!("error: cannot start: {error}\n"));
            Ok(Exit::CannotStart.code())
        }
    }
}

/// Returns a closure that turns an I/O error into a "cannot `action`" failure.
fn map_io_error(action: &str) -> impl FnOnce(std::io::Error) -> Failure {
    move |error| Failure::check(format!("cannot {action}: {error}"))
}
