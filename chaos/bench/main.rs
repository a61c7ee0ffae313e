//! Benchmarks cryptorun against comparable tools, on one host and in one interleaved run.
//!
//! Results are reported as ratios, which depend less on the host and its load (`docs/performance.md`).

mod cluster;
mod control;
mod copying;
mod costs;
mod etcd;
mod events;
mod failover;
mod feed;
mod growth;
mod host;
mod http1;
mod http2;
mod leases;
mod links;
mod load;
mod report;
mod validation;
mod warm_store;

use clap::{Parser, Subcommand};
use cryptorun_platform::tls::error_chain;
use std::fmt::Display;
use std::process::ExitCode;

/// Uses the same allocator as production, because the `leases` benchmark measures production code in this process.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(name = "cryptorun-bench", about = "Measures cryptorun beside its peers")]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Compare committed writes and linearizable reads with etcd, and measure commits over WAN links.
    Control(control::Options),
    /// Measure the cost of a renewal with many leases held.
    Leases(leases::Options),
    /// Measure recovery from a killed leader (compared with etcd) and from a lost region.
    Failover(failover::Options),
    /// Measure how a cluster's costs grow with its history.
    Growth(growth::Options),
    /// Measure the event log alone, and workers in a busy market.
    Events(events::Options),
    /// Compare venue frame processing with plain `serde_json` parsing.
    Feed(feed::Options),
    /// Measure copying of cold table files between regions, against rsync and over a WAN link.
    Copying(copying::Options),
    /// Measure how much validation adds to a switchover and to a worker's CPU time.
    Validation(validation::Options),
    /// Measure the CPU time, memory, disk writes and traffic of a region in a calm market.
    Costs(costs::Options),
    /// Measure the size at which a warm store stops growing.
    WarmStore(warm_store::Options),
    /// Measure the delay accuracy of the lab's simulated links.
    Links,
}

/// An error that prevented a measurement.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error("{0}")]
    Failed(String),
    #[error("the three nodes cannot be run")]
    Lab(#[from] cryptorun_lab::demo::DemoError),
    #[error("{what} does not answer as it must: {why}")]
    BadResponse { what: String, why: String },
}

impl BenchError {
    fn failed(what: impl Display, why: impl Display) -> Self {
        Self::Failed(format!("{what}: {why}"))
    }

    fn bad_response(what: impl Display, why: impl Display) -> Self {
        Self::BadResponse { what: what.to_string(), why: why.to_string() }
    }
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Converts any error into a [`BenchError`].
trait ResultExt<T> {
    /// Converts the error into [`BenchError::Failed`]. `what` names the operation or object that failed.
    fn context(self, what: impl Display) -> Result<T, BenchError>;
    /// Converts the error into [`BenchError::BadResponse`]. `what` names the server or request whose response was wrong
    /// or missing.
    fn response_context(self, what: impl Display) -> Result<T, BenchError>;
}

impl<T, E: Display> ResultExt<T> for Result<T, E> {
    fn context(self, what: impl Display) -> Result<T, BenchError> {
        self.map_err(|error| BenchError::failed(what, error))
    }

    fn response_context(self, what: impl Display) -> Result<T, BenchError> {
        self.map_err(|error| BenchError::bad_response(what, error))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let measured = match Arguments::parse().verb {
        Verb::Control(options) => control::run(options).await,
        Verb::Leases(options) => leases::run(options).await,
        Verb::Failover(options) => failover::run(options).await,
        Verb::Growth(options) => growth::run(options).await,
        Verb::Events(options) => events::run(options).await,
        Verb::Feed(options) => feed::run(options).await,
        Verb::Copying(options) => copying::run(options).await,
        Verb::Validation(options) => validation::run(options).await,
        Verb::Costs(options) => costs::run(options).await,
        Verb::WarmStore(options) => warm_store::run(options),
        Verb::Links => links::run().await,
    };
    match measured {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("error: {}", error_chain(&error));
            ExitCode::from(8)
        }
    }
}
