//! Keeps the demo running after its scenario (`--hold`), and writes the files needed to connect to it.
//!
//! `demo.env` (for the user ana) and one `.env` file per user configure the CLI. `demo.json` lists every process, link
//! and certificate; its schema is in `docs/demo.md`.

use super::DemoError;
use super::layout::{DemoOptions, Lab, USERS, certificates};
use super::operator::Operator;
use crate::control::ControlServer;
use crate::protocol::{LinkStatus, ProcessStatus};
use crate::supervisor::PARENT_VARIABLE;
use cryptorun_platform::shutdown::Shutdown;
use cryptorun_view::args::shell_quote;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::process::Child;
use tokio_util::sync::CancellationToken;

#[derive(Serialize)]
struct DemoFile {
    folder: PathBuf,
    control: SocketAddr,
    processes: Vec<ProcessStatus>,
    links: Vec<LinkStatus>,
    certificates: BTreeMap<String, PathBuf>,
    console: Option<String>,
}

/// Writes the connection files, then serves the console and `cryptorun lab` commands until shutdown.
pub async fn serve_until_shutdown(lab: &Lab, options: &DemoOptions, shutdown: &Shutdown) {
    if options.history
        && !options.whole_market
        && let Err(error) = super::history::import(lab).await
    {
        eprintln!("warning: {}", cryptorun_platform::tls::error_chain(&error));
    }
    let console = start_console(lab).await.inspect_err(|error| {
        eprintln!("warning: {}", cryptorun_platform::tls::error_chain(error));
    });
    let (console, address) = console.ok().unzip();
    if let Err(error) = write_files(lab, options, address.clone()) {
        eprintln!("warning: a file of the held demo cannot be written: {error}");
    }
    let stop = CancellationToken::new();
    let control = ControlServer {
        supervisor: lab.supervisor.clone(),
        links: lab.links.clone(),
        venues: lab.venue_control.map(|addr| ("kraken".to_owned(), addr)).into_iter().collect(),
    };
    let serving = match TcpListener::bind(lab.control).await {
        Ok(listener) => Some(tokio::spawn(control.serve(listener, stop.clone()))),
        Err(error) => {
            eprintln!("warning: cryptorun lab cannot reach this demo: {}: {error}", lab.control);
            None
        }
    };
    if !options.json {
        if let Some(address) = address {
            println!("\nconsole, as {}: {address}", USERS[0]);
        }
        println!("\nheld until Ctrl-C; in another terminal:");
        let [env, program] = [&lab.folder.join("demo.env"), &options.program]
            .map(|path| shell_quote(path.display()));
        println!("  . {env}\n  {program} replication status\n  {program} warm scan");
    }
    shutdown.draining().await;
    if let Some(mut console) = console {
        let _ = console.kill().await;
    }
    stop.cancel();
    if let Some(serving) = serving {
        let _ = serving.await;
    }
}

/// Starts the web console as the first demo user, and returns the process and the address that it prints.
async fn start_console(lab: &Lab) -> Result<(Child, String), DemoError> {
    let failed = |error: std::io::Error| DemoError::cannot_start("cannot start the console", error);
    let log = std::fs::File::create(lab.folder.join("logs/console.log")).map_err(failed)?;
    let mut command = Operator::new(lab, USERS[0])?.command(&["console"]);
    command.env(PARENT_VARIABLE, std::process::id().to_string());
    let mut child = command.stdout(Stdio::piped()).stderr(log).spawn().map_err(failed)?;
    let address = match child.stdout.take() {
        Some(output) => BufReader::new(output).lines().next_line().await.map_err(failed)?,
        None => None,
    };
    let address = address.ok_or_else(|| failed(std::io::Error::other("see logs/console.log")))?;
    Ok((child, address))
}

fn write_files(lab: &Lab, options: &DemoOptions, console: Option<String>) -> std::io::Result<()> {
    let write = |file: &str, identity: &str, endpoints: &[String]| {
        std::fs::write(
            lab.folder.join(format!("{file}.env")),
            env_file_text(lab, identity, endpoints),
        )
    };
    let endpoints: Vec<String> = lab.sites.iter().map(|site| site.node_api.to_string()).collect();
    for user in USERS {
        write(user, user, &endpoints)?;
    }
    write("demo", USERS[0], &endpoints)?;
    for site in lab.sites.iter().filter(|_| options.application) {
        write(
            &site.service_certificate_name(),
            &site.service_certificate_name(),
            &lab.endpoints_from(site),
        )?;
    }
    let file = DemoFile {
        folder: lab.folder.clone(),
        control: lab.control,
        processes: lab.supervisor.status(),
        links: lab.links.status(),
        certificates: certificates(lab),
        console,
    };
    let text = serde_json::to_string_pretty(&file).map_err(std::io::Error::other)?;
    // Make the file readable only by its owner, because the web console's address contains its access token.
    let mut file = OpenOptions::new();
    file.write(true).create(true).truncate(true).mode(0o600);
    file.open(lab.folder.join("demo.json"))?.write_all(text.as_bytes())
}

fn env_file_text(lab: &Lab, identity: &str, endpoints: &[String]) -> String {
    let workers: Vec<String> =
        lab.sites.iter().map(|site| format!("{}={}", site.name, site.worker_api)).collect();
    let folder = lab.identity_folder(identity);
    let file = |name: &str| folder.join(name).display().to_string();
    let variables = [
        ("ENDPOINTS", endpoints.join(",")),
        ("WORKERS", workers.join(",")),
        ("CA", file("ca.pem")),
        ("CERT", file("cert.pem")),
        ("KEY", file("key.pem")),
        ("CRL", file("crl.pem")),
        ("LAB", lab.control.to_string()),
    ];
    variables
        .map(|(name, value)| format!("export CRYPTORUN_{name}={}\n", shell_quote(value)))
        .concat()
}
