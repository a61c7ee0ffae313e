//! The web console: server-rendered pages on loopback, over the public APIs and the user's own certificate.
//!
//! [`monitor`] polls every node, [`sources`] read everything else on demand, [`views`] render both, and [`actions`]
//! send changes. [`guard`] admits only the browser that has the start-up token.

mod actions;
mod cache;
mod facts;
mod guard;
mod monitor;
mod page;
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
use guard::AccessToken;
use monitor::Monitor;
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
    client: ClientArgs,
}

/// Prints the console's address and serves it until SIGINT or SIGTERM.
pub fn run(args: &ConsoleArgs) -> Exit {
    let (endpoints, tls) = match credentials(&args.client) {
        Ok(credentials) => credentials,
        Err(failure) => {
            eprint!("{}", failure.text());
            return failure.exit();
        }
    };
    // Huge pages would multiply the memory of this small process.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let user = tls.id().id;
    let monitor = Monitor::new(endpoints, move |endpoints| CliClient::over_tls(endpoints, &tls));
    let console = Arc::new(Console::new(monitor, user));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(serve(console, args.port.unwrap_or(0)))) {
        Ok(()) => Exit::Done,
        Err(error) => {
            eprintln!("error: cannot serve the console: {error}");
            Exit::CannotStart
        }
    }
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
