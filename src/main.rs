//! The `cryptorun` binary: parses the arguments and runs a node, a worker, the demo or a client command.
//!
//! Exit codes are listed in `docs/cli.md`.

mod help;
mod init;
mod manual;
mod roles;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use cryptorun_admin::{backup, deploy, inspect, pki, settings_files, start, users, venue};
use cryptorun_cli::Host;
use cryptorun_core::model::config::CLUSTER_VERSION;
use std::process::ExitCode;
use std::sync::LazyLock;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

static VERSION: LazyLock<String> = LazyLock::new(|| {
    let (release, commit) = (env!("CARGO_PKG_VERSION"), env!("CRYPTORUN_COMMIT"));
    format!("{release} (commit {commit}, cluster version {CLUSTER_VERSION})")
});

/// Ingests and replicates market data across regions, and decides which region may write
#[derive(Parser)]
#[command(name = "cryptorun", version = VERSION.as_str(), max_term_width = 110)]
struct Program {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Follow the market on this machine, with one node, one worker and the console
    Start(Box<start::StartArgs>),
    #[command(flatten)]
    Client(Box<cryptorun_cli::Verb>),
    /// Invite users, and manage their keys
    User(Box<users::UserArgs>),
    /// Serve the web console on this machine, with your certificate
    Console(Box<cryptorun_console::ConsoleArgs>),
    /// Run your own program under a lease, or hold a lease on its behalf
    Lease(Box<cryptorun_cli::commands::lease::LeaseArgs>),
    /// Back up this host's market data with the cluster's state, and restore it
    Backup(Box<backup::BackupArgs>),
    /// Describe a deployment in one file and render its settings and certificates
    Deploy(deploy::DeployArgs),
    /// Test the built-in assumptions about a venue, without a cluster
    Venue(Box<venue::VenueArgs>),
    /// Issue, renew, revoke and check certificates
    Pki(pki::PkiArgs),
    /// Run a control-plane node
    Node(roles::RoleArgs),
    /// Run a worker
    Worker(roles::RoleArgs),
    /// Run three regions on this machine, and show a switchover and a failover
    #[cfg(feature = "lab")]
    Demo(cryptorun_lab::cli::DemoArgs),
    /// Inject faults into a running demo
    #[cfg(feature = "lab")]
    Lab(Box<cryptorun_lab::cli::LabArgs>),
    /// Print the command reference, or write man pages
    #[command(hide = true)]
    Manual(manual::ManualArgs),
}

fn main() -> ExitCode {
    if init::is_process_one() {
        return init::run();
    }
    // Processes that `start` or the demo runs must not outlive it.
    if let Err(error) = cryptorun_platform::supervisor::die_with_parent() {
        eprintln!("error: {error}");
        return ExitCode::from(8);
    }
    let helper = cryptorun_cli::commands::lease::run_as_helper();
    let code = helper.unwrap_or_else(|| run(parse_arguments().command));
    cryptorun_platform::telemetry::flush();
    code
}

fn parse_arguments() -> Program {
    let mut definition = help::with_groups(Program::command());
    let parsed = Program::from_arg_matches_mut(&mut definition.get_matches_mut());
    parsed.unwrap_or_else(|error| error.format(&mut definition).exit())
}

fn run(command: Command) -> ExitCode {
    match command {
        Command::Start(args) => start::run(&args, cfg!(feature = "lab")).into(),
        Command::Node(args) => roles::run_node(&args),
        Command::Worker(args) => roles::run_worker(&args),
        #[cfg(feature = "lab")]
        Command::Demo(args) => roles::run_to_exit_code(args.run()),
        #[cfg(feature = "lab")]
        Command::Lab(args) => roles::run_to_exit_code(args.run()),
        Command::Console(args) => cryptorun_console::run(&args).into(),
        Command::Lease(args) => cryptorun_cli::commands::lease::run(*args),
        Command::Backup(args) => backup::run(&args),
        Command::Deploy(args) => deploy::run(&args),
        Command::User(args) => users::run(*args).into(),
        Command::Manual(args) => manual::run(&args, Program::command()),
        Command::Venue(args) => venue::run(&args).into(),
        Command::Pki(args) => pki::run(&args),
        Command::Client(verb) => {
            if let cryptorun_cli::Verb::Doctor(doctor) = &*verb {
                inspect::load_worker_environment(&doctor.paths);
            }
            let host = Host {
                command_definition: Program::command(),
                checker: Box::new(settings_files::SettingsChecker),
            };
            cryptorun_cli::run(*verb, &host).into()
        }
    }
}
