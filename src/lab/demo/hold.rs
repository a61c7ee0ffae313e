//! A held demo: everything goes on running, and files say how to reach it.
//!
//! `demo.env` (operator ana) and one file an operator point the command line at it; `demo.json`
//! lists every process, link and certificate (schema in `docs/demo.md`).

use super::layout::{DemoOptions, Lab, PEOPLE, certificates};
use crate::control::Control;
use crate::protocol::{LinkStatus, ProcessStatus};
use cryptorun_platform::shutdown::Shutdown;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

#[derive(Serialize)]
struct DemoFile {
    folder: PathBuf,
    control: SocketAddr,
    processes: Vec<ProcessStatus>,
    links: Vec<LinkStatus>,
    certificates: BTreeMap<String, PathBuf>,
}

/// Writes the files, answers `cryptorun lab …`, and waits until somebody stops it.
pub async fn until(lab: &Lab, options: &DemoOptions, shutdown: &Shutdown) {
    if options.history
        && let Err(error) = super::history::import(lab).await
    {
        eprintln!("warning: {}", cryptorun_platform::tls::error_chain(&error));
    }
    if let Err(error) = write_files(lab, options) {
        eprintln!("warning: a file of the held demo cannot be written: {error}");
    }
    let stop = CancellationToken::new();
    let control = Control {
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
        println!("\nheld until Ctrl-C; in another terminal:");
        println!("  . {}", lab.folder.join("demo.env").display());
        println!("  {} replication status", options.program.display());
        println!("  {} warm scan", options.program.display());
    }
    shutdown.draining().await;
    stop.cancel();
    if let Some(serving) = serving {
        let _ = serving.await;
    }
}

fn write_files(lab: &Lab, options: &DemoOptions) -> std::io::Result<()> {
    let write = |file: &str, identity: &str, endpoints: &[String]| {
        std::fs::write(lab.folder.join(format!("{file}.env")), env_of(lab, identity, endpoints))
    };
    let endpoints: Vec<String> = lab.sites.iter().map(|site| site.node_api.to_string()).collect();
    for person in PEOPLE {
        write(person, person, &endpoints)?;
    }
    write("demo", PEOPLE[0], &endpoints)?;
    for site in lab.sites.iter().filter(|_| options.application) {
        write(&site.service(), &site.service(), &lab.endpoints_from(site))?;
    }
    let file = DemoFile {
        folder: lab.folder.clone(),
        control: lab.control,
        processes: lab.supervisor.status(),
        links: lab.links.status(),
        certificates: certificates(lab),
    };
    let text = serde_json::to_string_pretty(&file).map_err(std::io::Error::other)?;
    std::fs::write(lab.folder.join("demo.json"), text)
}

fn env_of(lab: &Lab, identity: &str, endpoints: &[String]) -> String {
    let workers: Vec<String> =
        lab.sites.iter().map(|site| format!("{}={}", site.name, site.worker_api)).collect();
    let folder = lab.identity(identity);
    let folder = folder.display();
    format!(
        "export CRYPTORUN_ENDPOINTS={}\nexport CRYPTORUN_WORKERS={}\n\
         export CRYPTORUN_CA={folder}/ca.pem\nexport CRYPTORUN_CERT={folder}/cert.pem\n\
         export CRYPTORUN_KEY={folder}/key.pem\nexport CRYPTORUN_CRL={folder}/crl.pem\n\
         export CRYPTORUN_LAB={}\n",
        endpoints.join(","),
        workers.join(","),
        lab.control,
    )
}
