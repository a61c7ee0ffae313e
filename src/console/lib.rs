//! The web console: server-rendered pages on loopback, over the public APIs and the user's own certificate.
//!
//! [`monitor`] polls every node, [`sources`] read everything else on demand, [`views`] render both, and [`actions`]
//! send changes. [`guard`] admits only the browser that has the start-up token. [`public`] is the other
//! mode of the same command: the approval page for phones.

mod actions;
mod assets;
mod cache;
mod facts;
mod guard;
mod monitor;
mod page;
mod public;
mod seen;
mod server;
mod sources;
mod trends;
mod views;

#[cfg(test)]
mod tests;

use clap::Args;
use cryptorun_platform::shutdown::Shutdown;
use cryptorun_view::args::ClientArgs;
use cryptorun_view::client::{CliClient, credentials};
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use cryptorun_view::signing::KeyFile;
use guard::AccessToken;
use monitor::Monitor;
use public::PublicArgs;
use server::Console;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::net::TcpListener;

#[derive(Clone, Debug, Args)]
pub struct ConsoleArgs {
    /// Port on 127.0.0.1 [default: any free port]
    #[arg(long)]
    port: Option<u16>,
    #[command(flatten)]
    page: PublicArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Prints the console's address and serves it until SIGINT or SIGTERM.
pub fn run(args: &ConsoleArgs) -> Exit {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let Err(failure) = runtime.map_err(cannot_serve).and_then(|it| it.block_on(start(args))) else {
        return Exit::Done;
    };
    eprint!("{}", failure.text());
    match failure.exit() {
        Exit::CheckFailed => Exit::CannotStart,
        other => other,
    }
}

async fn start(args: &ConsoleArgs) -> Result<(), Failure> {
    let (endpoints, tls) = credentials(&args.client)?;
    let key = KeyFile::locate(&args.client)?;
    cryptorun_platform::os::tune_process();
    let store = Arc::clone(&tls);
    let monitor = Monitor::new(endpoints, move |endpoints| CliClient::over_tls(endpoints, &store));
    if args.page.public {
        return args.page.serve(monitor, tls, key.exists().then_some(key.path.as_path())).await;
    }
    let console = Arc::new(Console::new(monitor, tls.id().id, key.path));
    serve(console, args.port.unwrap_or(0)).await.map_err(cannot_serve)
}

fn cannot_serve(error: std::io::Error) -> Failure {
    Failure::check(format_args!("cannot serve the console: {error}"))
}

async fn serve(console: Arc<Console>, port: u16) -> std::io::Result<()> {
    let shutdown = Shutdown::on_signals()?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(|error| {
        std::io::Error::other(format!("port {port}: {error}; choose another port, or omit --port"))
    })?;
    let token = AccessToken::random();
    println!("http://{}/{token}/", listener.local_addr()?);
    eprintln!(
        "Open this address in a browser. It acts as {}, so do not share it. Ctrl-C stops the console.",
        console.user
    );
    let server = axum::serve(listener, server::router(Arc::clone(&console), token));
    tokio::select! {
        served = server.into_future() => served,
        () = console.poll() => Ok(()),
        () = shutdown.draining() => Ok(()),
    }
}
