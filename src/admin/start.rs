//! `cryptorun start`: runs one node, one worker and the console on this machine.
//!
//! The data folder holds an ordinary deployment with one loopback host, so it can later grow to three regions. Its
//! `deploy.yaml` is the only record of the options.

mod cluster;
mod context;
mod deployment;
mod folder;
mod monitor;
mod ports;
mod processes;
mod progress;
mod venues;

use crate::deploy::file::BASE_PORTS;
use crate::process::runtime;
use clap::Args;
use cryptorun_core::model::universe::MEMBERS_MAX;
use cryptorun_platform::shutdown::Shutdown;
use cryptorun_platform::tls::error_chain;
use cryptorun_view::args::parse_span;
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use deployment::{DeploymentFile, LocalDeployment};
use folder::DataFolder;
use processes::Processes;
use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Clone, Debug, Default, Args)]
#[command(
    after_help = "Options other than --simulated and --data are remembered for the next start."
)]
pub struct StartArgs {
    /// Use simulated venues, with a data folder of their own
    #[arg(long)]
    simulated: bool,
    /// Data folder [default: cryptorun/main or cryptorun/simulated in $XDG_DATA_HOME or ~/.local/share]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Pairs to follow, and patterns for them [default: */USD]
    #[arg(long, alias = "symbol", value_name = "PAIR,…", value_delimiter = ',', num_args = 1..)]
    symbols: Option<Vec<String>>,
    /// Number of most traded pairs that the patterns select at each venue [default: 200]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=MEMBERS_MAX as i64))]
    top: Option<u32>,
    /// Pairs and patterns that are not selected; '' for none [default: stablecoins and national currencies]
    #[arg(long, value_name = "PAIR,…", value_delimiter = ',', num_args = 1..)]
    exclude: Option<Vec<String>>,
    /// Venues: kraken, coinbase, okx, binance.us or binance.com [default: kraken]
    #[arg(long = "venue", alias = "venues", value_name = "VENUE,…", value_delimiter = ',', num_args = 1..)]
    venues: Option<Vec<String>>,
    /// How much history to fetch [default: 30d]
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    lookback: Option<Duration>,
    /// First of 20 ports on 127.0.0.1 [default: 7400, or the next free block]
    #[arg(long, value_parser = clap::value_parser!(u16).range(i64::from(*BASE_PORTS.start())..=i64::from(*BASE_PORTS.end())))]
    port: Option<u16>,
    /// Address of the venue's stream, instead of its public one
    #[arg(long, value_name = "URL", conflicts_with = "simulated", requires = "venue_rest")]
    venue_ws: Option<String>,
    /// Address of the venue's REST API, instead of its public one
    #[arg(long, value_name = "URL", conflicts_with = "simulated", requires = "venue_ws")]
    venue_rest: Option<String>,
}

impl StartArgs {
    /// Returns whether an option sets what is followed or fetched.
    fn sets_listing(&self) -> bool {
        let lists = [&self.symbols, &self.exclude, &self.venues];
        lists.iter().any(|it| it.is_some()) || self.top.is_some() || self.lookback.is_some()
    }
}

/// Runs until SIGINT or SIGTERM. `has_lab` says whether this program contains the simulated venues.
pub fn run(args: &StartArgs, has_lab: bool) -> Exit {
    let result = match args.simulated && !has_lab {
        true => Err(Failure::usage_hint(
            "--simulated needs the feature `lab`, and this program was built without it",
            "omit --simulated, or install cryptorun with its default features",
        )),
        false => runtime().map_err(failed).and_then(|it| it.block_on(serve(args))),
    };
    let Err(failure) = result else { return Exit::Done };
    let _ = write!(std::io::stderr(), "{}", failure.text());
    match failure.exit() {
        Exit::Usage => Exit::Usage,
        _ => Exit::CannotStart,
    }
}

async fn serve(args: &StartArgs) -> Result<(), Failure> {
    let shutdown = listen_for_signals().map_err(failed)?;
    let (folder, deployment) = tokio::select! {
        prepared = prepare(args) => prepared?,
        () = shutdown.draining() => return Ok(()),
    };
    let processes = Processes::new(&folder)?;
    let result = tokio::select! {
        biased;
        () = shutdown.draining() => Ok(()),
        Err(failure) = operate(args, &folder, &deployment, &processes) => Err(failure),
    };
    say!("stopping");
    tokio::select! {
        () = processes.stop() => {}
        // Dropping `processes` kills them.
        () = shutdown.stopping_now() => {}
    }
    say!("stopped; the data stays in {}", folder.path().display());
    result
}

/// Locks the data folder and brings its deployment up to date. Options that are refused are not stored.
async fn prepare(args: &StartArgs) -> Result<(DataFolder, LocalDeployment), Failure> {
    let folder = DataFolder::open(args.data.as_deref(), args.simulated)?;
    let mut file = DeploymentFile::load(&folder, args.simulated)?;
    let port = ports::choose(args.port, file.base_port()).await?;
    file.update(args, port)?;
    let settings = file.venue_settings()?;
    let lists = match args.simulated {
        true => Default::default(),
        false => venues::reach(&settings, folder.has_data()).await?,
    };
    for venue in settings.iter().map(|it| it.venue) {
        let quote = match lists.get(&venue) {
            Some(pairs) => venue.spec().dollar_quote(pairs.iter()),
            // An outage must not change the pairs of stored data.
            None if !args.simulated && folder.has_data() && !args.sets_listing() => None,
            None => venue.spec().dollar_quotes.first().copied(),
        };
        quote.inspect(|quote| file.map_dollars(venue, quote));
    }
    venues::check_selection(&file, &lists, !folder.has_data() || args.sets_listing())?;
    let deployment = file.save()?;
    deployment.render()?;
    Ok((folder, deployment))
}

/// Starts the processes and watches them. Returns only on failure.
async fn operate(
    args: &StartArgs,
    folder: &DataFolder,
    deployment: &LocalDeployment,
    processes: &Processes,
) -> Result<std::convert::Infallible, Failure> {
    let kind = if args.simulated { "simulated data" } else { "data" };
    say!("starting; {kind} and logs are in {}", folder.path().display());
    let client = deployment.connect()?;
    let start = async {
        if args.simulated {
            processes.start_venues(deployment).await?;
        }
        processes.start_node(deployment).await?;
        let config = cluster::configure(&client, deployment, args.sets_listing()).await?;
        processes.start_worker(deployment).await?;
        processes.start_console(deployment).await?;
        cluster::wait_for_worker(&client, deployment).await;
        Ok::<_, Failure>(config)
    };
    let config = tokio::select! {
        config = start => config?,
        failure = processes.keeps_failing() => return Err(failure),
    };
    say!("{}", cluster::describe(&config));
    let option = context::install(&deployment.user_bundle())?;
    Ok(monitor::watch(client, deployment, processes, &option).await)
}

fn listen_for_signals() -> std::io::Result<Shutdown> {
    let shutdown = Shutdown::on_signals()?;
    // Closing the terminal stops the processes cleanly. Under nohup there is no terminal, and SIGHUP stays ignored.
    if std::io::stdout().is_terminal() || std::io::stderr().is_terminal() {
        let (mut hangup, shutdown) = (signal(SignalKind::hangup())?, shutdown.clone());
        tokio::spawn(async move {
            hangup.recv().await;
            shutdown.drain();
        });
    }
    Ok(shutdown)
}

fn failed(error: impl std::error::Error + 'static) -> Failure {
    Failure::check(error_chain(&error))
}
