//! The command-line client of the admin API and the workers' data API.
//!
//! [`Verb`] defines the commands, which have one file each. `cryptorun_view` provides the shared options, the API
//! client, rendering, errors and exit codes.
//!
//! Results go to stdout and everything else to stderr. An unknown outcome is reported as unknown. Commands that move a
//! scope are dry runs by default, and prompts appear only on a terminal.
//!
//! This crate depends on neither Raft nor the settings readers. The binary supplies those through [`Host`] and flattens
//! [`Verb`] into its own commands.

pub mod commands;
pub mod decoders;
pub mod invocation;
pub mod output;
mod verb;

#[cfg(test)]
mod tests;

pub use commands::cluster::backup::file::read_from as read_cluster_state;
pub use commands::cluster::backup::save_cluster_state;
pub use commands::user::UserVerb;
pub use cryptorun_view::exit::Exit;
pub use invocation::{Checker, Host};
pub use verb::Verb;

use commands::{
    audit, cluster, cold, completions, compliance, config, context, data, doctor, hot, notify,
    reconcile, region, replication, reviews, roster, slo, universe, user, warm, whoami,
};
use cryptorun_view::args::{ClientArgs, Format};
use cryptorun_view::client::CliClient;
use cryptorun_view::contexts::{belongs_to_start, resolve};
use cryptorun_view::failure::Failure;
use invocation::Context;
use output::screen::Screen;
use verb::CommandGroup;

/// A command's exit code, or the failure that prevented a result.
type CommandResult = Result<Exit, Failure>;

/// Runs one command on the process's standard streams, in a new Tokio runtime.
pub fn run(verb: Verb, host: &Host) -> Exit {
    block_on(dispatch(verb, host, Screen::of_process(), &cryptorun_view::client::connect))
}

/// Runs one of the `user` commands that need no CA, as [`run`] does. The binary defines their group.
pub fn run_user(verb: UserVerb, client: ClientArgs) -> Exit {
    block_on(dispatch_user(verb, client, Screen::of_process(), &cryptorun_view::client::connect))
}

fn block_on(command: impl Future<Output = Exit>) -> Exit {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(command),
        Err(e) => {
            Screen::of_process().print_stderr(format_args!("error: cannot start\n  {e}"));
            Exit::CannotStart
        }
    }
}

/// A function that builds an API client from the client options.
type Connect<'c> = &'c (dyn Fn(&ClientArgs) -> Result<CliClient, Failure> + Sync);

async fn dispatch(verb: Verb, host: &Host, mut screen: Screen, connect: Connect<'_>) -> Exit {
    let result = match verb {
        Verb::Config(CommandGroup { verb: config::Verb::Check(args), client }) => {
            config::check::run(args, client.output, host, &mut screen)
        }
        Verb::Completions(args) => completions::run(&args, host, &mut screen),
        Verb::Context(CommandGroup { verb, client }) => context::run(verb, &client, &mut screen),
        Verb::Replication(CommandGroup { verb: replication::Verb::Simulate(args), client })
            if args.is_offline() =>
        {
            replication::simulate::run_offline(&args, host, client.output, &mut screen)
        }
        Verb::Audit(CommandGroup { verb, client }) if verb.is_offline() => {
            resolve(&client).and_then(|client| audit::run_offline(verb, &client, &mut screen))
        }
        Verb::Doctor(args) => return doctor::run(args, host, screen, connect).await,
        verb => return run_connected(verb, host, screen, connect).await,
    };
    report_result(result, &mut screen)
}

async fn dispatch_user(
    verb: UserVerb,
    args: ClientArgs,
    screen: Screen,
    connect: Connect<'_>,
) -> Exit {
    match open_context(args, screen, connect) {
        Ok(mut context) => report_result(user::run(verb, &mut context).await, &mut context.screen),
        Err(exit) => exit,
    }
}

/// Builds a command's context, or prints why the client options are unusable.
fn open_context(
    args: ClientArgs,
    mut screen: Screen,
    connect: Connect<'_>,
) -> Result<Context, Exit> {
    if args.output == Format::Table {
        screen.set_client_options(args.explicit_options());
    }
    let client = connect(&args).map_err(|failure| report_result(Err(failure), &mut screen))?;
    screen.track_committed(client.changed());
    let ca = resolve(&args).ok().and_then(|resolved| resolved.ca);
    Ok(Context { client, screen, format: args.output, ca, args })
}

/// Runs a command that contacts the cluster.
async fn run_connected(verb: Verb, host: &Host, screen: Screen, connect: Connect<'_>) -> Exit {
    let args = verb.client_args().cloned().unwrap_or_default();
    let context = &mut match open_context(args, screen, connect) {
        Ok(context) => context,
        Err(exit) => return exit,
    };
    let mut result = match verb {
        Verb::Status { args, .. } => replication::status::run(args, context).await,
        Verb::Replication(group) => replication::run(group.verb, host, context).await,
        Verb::Audit(group) => audit::run(group.verb, context).await,
        Verb::Cluster(group) => cluster::run(group.verb, host, context).await,
        Verb::Region(group) => region::run(group.verb, context).await,
        Verb::Config(group) => config::run(group.verb, host, context).await,
        Verb::Roster(group) => roster::run(group.verb, context).await,
        Verb::Reconcile(group) => reconcile::run(group.verb, context).await,
        Verb::Reviews(group) => reviews::run(group.verb, context).await,
        Verb::Data(group) => data::run(group.verb, context).await,
        Verb::Hot(group) => hot::run(group.verb, context).await,
        Verb::Warm(group) => warm::run(group.verb, context).await,
        Verb::Cold(group) => cold::run(group.verb, context).await,
        Verb::Compliance(group) => compliance::run(group.verb, context).await,
        Verb::Notify(group) => notify::run(group.verb, context).await,
        Verb::Slo(args) => slo::run(args, context).await,
        Verb::Universe(args) => universe::run(args, context).await,
        Verb::Whoami(_) => whoami::run(context).await,
        Verb::Doctor(_) | Verb::Context(_) | Verb::Completions(_) => {
            unreachable!("run by `dispatch`")
        }
    };
    if let Err(Failure::Unreachable { hint, .. }) = &mut result
        && context.ca.as_deref().is_some_and(belongs_to_start)
    {
        *hint = Some("this cluster runs only while `cryptorun start` does; if it has ended, run it again with the same options".to_owned());
    }
    report_result(result, &mut context.screen)
}

fn report_result(result: CommandResult, screen: &mut Screen) -> Exit {
    let exit = result.unwrap_or_else(|failure| {
        screen.print_failure(&failure);
        failure.exit()
    });
    match exit {
        Exit::Done if screen.output_failed() => Exit::CheckFailed,
        exit => exit,
    }
}
