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

pub use commands::cluster::backup::save_cluster_state;
pub use cryptorun_view::exit::Exit;
pub use invocation::{Checker, Host};
pub use verb::Verb;

use commands::{
    audit, cluster, cold, completions, compliance, config, context, data, doctor, hot, notify,
    reconcile, region, replication, reviews, slo, warm, whoami,
};
use cryptorun_view::args::ClientArgs;
use cryptorun_view::client::Client;
use cryptorun_view::failure::Failure;
use invocation::Context;
use output::screen::Screen;
use verb::Family;

/// A command's exit code, or the failure that prevented a result.
type CommandResult = Result<Exit, Failure>;

/// Runs one command on the process's standard streams, in a new Tokio runtime.
pub fn run(verb: Verb, host: &Host) -> Exit {
    let mut screen = Screen::of_process();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => {
            screen.print_stderr(format_args!("error: cannot start\n  {e}"));
            return Exit::CannotStart;
        }
    };
    runtime.block_on(dispatch(verb, host, screen, &cryptorun_view::client::connect))
}

/// A function that builds an API client from the client options.
type Connect<'c> = &'c (dyn Fn(&ClientArgs) -> Result<Client, Failure> + Sync);

async fn dispatch(verb: Verb, host: &Host, mut screen: Screen, connect: Connect<'_>) -> Exit {
    let (client, verb) = match verb {
        Verb::Config(Family { verb: config::Verb::Check(args), client }) => {
            let result = config::check::run(args, client.output, host, &mut screen);
            return report_result(result, &mut screen);
        }
        Verb::Completions(args) => {
            let result = completions::run(&args, host, &mut screen);
            return report_result(result, &mut screen);
        }
        Verb::Context(Family { verb, client }) => {
            let result = context::run(verb, &client, &mut screen);
            return report_result(result, &mut screen);
        }
        Verb::Doctor(args) => return doctor::run(args, host, screen, connect).await,
        Verb::Status { client, args } => {
            (client, RemoteCommand::Replication(replication::Verb::Status(args)))
        }
        Verb::Replication(family) if family.verb.offline().is_some() => {
            let result = family.verb.offline().map_or(Ok(Exit::Done), |args| {
                replication::simulate::offline(args, host, family.client.output, &mut screen)
            });
            return report_result(result, &mut screen);
        }
        Verb::Audit(family) if family.verb.is_offline() => {
            let result = cryptorun_view::contexts::resolve(&family.client)
                .and_then(|client| audit::offline(family.verb, &client, &mut screen));
            return report_result(result, &mut screen);
        }
        Verb::Replication(family) => (family.client, RemoteCommand::Replication(family.verb)),
        Verb::Audit(family) => (family.client, RemoteCommand::Audit(family.verb)),
        Verb::Cluster(family) => (family.client, RemoteCommand::Cluster(family.verb)),
        Verb::Region(family) => (family.client, RemoteCommand::Region(family.verb)),
        Verb::Config(family) => (family.client, RemoteCommand::Config(family.verb)),
        Verb::Reconcile(family) => (family.client, RemoteCommand::Reconcile(family.verb)),
        Verb::Reviews(family) => (family.client, RemoteCommand::Reviews(family.verb)),
        Verb::Data(family) => (family.client, RemoteCommand::Data(family.verb)),
        Verb::Hot(family) => (family.client, RemoteCommand::Hot(family.verb)),
        Verb::Cold(family) => (family.client, RemoteCommand::Cold(family.verb)),
        Verb::Warm(family) => (family.client, RemoteCommand::Warm(family.verb)),
        Verb::Compliance(family) => (family.client, RemoteCommand::Compliance(family.verb)),
        Verb::Notify(family) => (family.client, RemoteCommand::Notify(family.verb)),
        Verb::Slo(args) => (args.client.clone(), RemoteCommand::Slo(args)),
        Verb::Whoami(client) => (client, RemoteCommand::Whoami),
    };
    if client.output == cryptorun_view::args::Format::Table {
        screen.set_client_options(client.explicit_options());
    }
    match connect(&client) {
        Err(failure) => report_result(Err(failure), &mut screen),
        Ok(api_client) => {
            screen.track_committed(api_client.changed());
            let ca =
                cryptorun_view::contexts::resolve(&client).ok().and_then(|resolved| resolved.ca);
            let mut context = Context { client: api_client, screen, format: client.output, ca };
            let result = verb.run(host, &mut context).await;
            report_result(result, &mut context.screen)
        }
    }
}

/// A command that contacts the cluster.
enum RemoteCommand {
    Replication(replication::Verb),
    Audit(audit::Verb),
    Cluster(cluster::Verb),
    Region(region::Verb),
    Config(config::Verb),
    Reconcile(reconcile::Verb),
    Reviews(reviews::Verb),
    Data(data::Verb),
    Hot(hot::Verb),
    Warm(warm::Verb),
    Cold(cold::Verb),
    Compliance(compliance::Verb),
    Notify(notify::Verb),
    Slo(slo::Slo),
    Whoami,
}

impl RemoteCommand {
    async fn run(self, host: &Host, context: &mut Context) -> CommandResult {
        match self {
            Self::Replication(verb) => replication::run(verb, host, context).await,
            Self::Audit(verb) => audit::run(verb, context).await,
            Self::Cluster(verb) => cluster::run(verb, host, context).await,
            Self::Region(verb) => region::run(verb, context).await,
            Self::Config(verb) => config::run(verb, host, context).await,
            Self::Reconcile(verb) => reconcile::run(verb, context).await,
            Self::Reviews(verb) => reviews::run(verb, context).await,
            Self::Data(verb) => data::run(verb, context).await,
            Self::Hot(verb) => hot::run(verb, context).await,
            Self::Warm(verb) => warm::run(verb, context).await,
            Self::Cold(verb) => cold::run(verb, context).await,
            Self::Compliance(verb) => compliance::run(verb, context).await,
            Self::Notify(verb) => notify::run(verb, context).await,
            Self::Slo(args) => slo::run(args, context).await,
            Self::Whoami => whoami::run(context).await,
        }
    }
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
