//! Simulates the spot venues, each with its own market generated from a seed, and the funding venues.
//!
//! One process has three loopback listeners: WebSocket, REST, and a control port for injecting faults and reading
//! counters. It implements the venues' protocols and enforces their rate limits.
//!
//! Invariants:
//! 1. Every book frame verifies, unless a fault was injected.
//! 2. All clients of a venue see the same trades with the same ids, and candles that are their sums, even across a restart with the same seed and shape
//!    (`schedule.rs`).
//! 3. A client that does not read is disconnected, never waited for.
//!
//! It has no accounts, orders, other channels or TLS. `profile.rs` describes the pairs.

mod binance;
mod book;
mod candles;
mod coinbase;
mod control;
mod funding;
mod generator;
mod kraken;
mod ladder;
mod limits;
mod market;
mod numbering;
mod okx;
mod pair;
mod profile;
mod replay;
mod rest;
mod schedule;
mod session;
mod shared;
mod stamp;
mod tape;
#[cfg(test)]
mod tests;
mod whole;

pub use pair::{PAIRS, PAIRS_MAX};
pub use profile::{Activity, MarketShape, PairListingStatus, Realism};
pub use replay::Replay;
pub use stamp::rfc3339;

use crate::protocol::{Exchange, VenueFault};
use cryptorun_platform::boxed;
use cryptorun_platform::clock::Clock;
use schedule::EPOCH_US;
use shared::{OpenConnectionGuard, SimulatorState};
use std::future::{Future, IntoFuture};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The maximum number of concurrent WebSocket connections.
const CONNECTIONS_MAX: usize = 256;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct VenueSimulatorSettings {
    pub name: String,
    pub websocket: SocketAddr,
    pub rest: SocketAddr,
    pub control: SocketAddr,
    pub seed: u64,
    pub shape: MarketShape,
    /// A recording whose book frames replace Kraken's generated ones.
    pub frames: Option<PathBuf>,
    pub clock: Arc<dyn Clock>,
}

#[derive(Debug, thiserror::Error)]
pub enum VenueError {
    #[error("cannot listen on {address} for {purpose}")]
    Listen { purpose: &'static str, address: SocketAddr, source: std::io::Error },
    #[error("cannot read the recorded frames in {}", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{} line {line}: {reason}", path.display())]
    Recording { path: PathBuf, line: usize, reason: String },
    #[error("cannot inject the fault: {0}")]
    Fault(String),
    #[error("the clock says {now}, before 2025-01-01: set it, the trade schedule starts there")]
    Clock { now: String },
    #[error("the {purpose} listener of the venue stopped")]
    Stopped { purpose: &'static str, source: std::io::Error },
}

/// Runs the venue simulator until `shutdown` is cancelled. `fault` is in effect from its first request on.
#[boxed]
pub async fn run_venue(
    settings: VenueSimulatorSettings,
    fault: Option<VenueFault>,
    shutdown: CancellationToken,
) -> Result<(), VenueError> {
    let simulator = VenueSimulator::bind(settings).await?;
    if let Some(fault) = fault {
        simulator.inject(fault)?;
    }
    simulator.run(shutdown).await
}

/// The venue simulator, with its ports bound but not yet serving.
pub struct VenueSimulator {
    websocket: TcpListener,
    rest: TcpListener,
    control: TcpListener,
    shared: Arc<SimulatorState>,
}

impl VenueSimulator {
    pub async fn bind(settings: VenueSimulatorSettings) -> Result<Self, VenueError> {
        let now_us = settings.clock.wall().0 * 1_000;
        if now_us < EPOCH_US {
            return Err(VenueError::Clock { now: stamp::rfc3339(now_us) });
        }
        let tapes = match &settings.frames {
            None => Vec::new(),
            Some(path) => {
                let text = std::fs::read_to_string(path)
                    .map_err(|source| VenueError::Unreadable { path: path.clone(), source })?;
                let to_error =
                    |(line, reason)| VenueError::Recording { path: path.clone(), line, reason };
                tape::load(&text).map_err(to_error)?
            }
        };
        let websocket = listen("the WebSocket", settings.websocket).await?;
        let rest = listen("REST", settings.rest).await?;
        let control = listen("control", settings.control).await?;
        let shared = Arc::new(SimulatorState::new(settings, tapes));
        Ok(Self { websocket, rest, control, shared })
    }

    /// Starts a fault before the first request.
    pub fn inject(&self, fault: VenueFault) -> Result<(), VenueError> {
        self.shared.inject_fault(fault).map(drop).map_err(|it| VenueError::Fault(it.to_string()))
    }

    /// Returns the WebSocket, REST and control addresses, in that order.
    pub fn addresses(&self) -> std::io::Result<[SocketAddr; 3]> {
        Ok([self.websocket.local_addr()?, self.rest.local_addr()?, self.control.local_addr()?])
    }

    pub async fn run(self, shutdown: CancellationToken) -> Result<(), VenueError> {
        let Self { websocket, rest, control, shared } = self;
        let public = axum::serve(rest, rest::router(shared.clone()))
            .with_graceful_shutdown(shutdown.clone().cancelled_owned());
        let private = axum::serve(control, control::router(shared.clone()))
            .with_graceful_shutdown(shutdown.clone().cancelled_owned());
        tracing::info!(venue = shared.name, seed = shared.seed, "venue open");
        let (_, public, private) = tokio::join!(
            serve_websocket(websocket, shared.clone(), shutdown.clone()),
            until_drained(public.into_future(), &shutdown),
            until_drained(private.into_future(), &shutdown),
        );
        public.map_err(|source| VenueError::Stopped { purpose: "REST", source })?;
        private.map_err(|source| VenueError::Stopped { purpose: "control", source })
    }
}

async fn listen(purpose: &'static str, address: SocketAddr) -> Result<TcpListener, VenueError> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|source| VenueError::Listen { purpose, address, source })
}

/// Runs `server`, and limits its graceful shutdown to `DRAIN_TIMEOUT` so that an open connection cannot block the exit.
async fn until_drained(
    server: impl Future<Output = std::io::Result<()>>,
    shutdown: &CancellationToken,
) -> std::io::Result<()> {
    let given_up = async {
        shutdown.cancelled().await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        ended = server => ended,
        () = given_up => Ok(()),
    }
}

/// Accepts connections and runs the markets until `shutdown` is cancelled, then closes all connections.
async fn serve_websocket(
    listener: TcpListener,
    shared: Arc<SimulatorState>,
    shutdown: CancellationToken,
) {
    let mut markets = JoinSet::new();
    for exchange in Exchange::ALL {
        let market = shared.market(exchange).clone();
        markets.spawn(async move { market.run().await });
    }
    let mut sessions = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            Some(_) = sessions.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) if sessions.len() < CONNECTIONS_MAX => {
                let shared = shared.clone();
                let stop = shutdown.clone();
                sessions.spawn(async move {
                    let open = OpenConnectionGuard::new(&shared);
                    session::serve(stream, open.connection_id, shared.clone(), stop).await;
                });
            }
            Ok(_) => tracing::warn!(limit = CONNECTIONS_MAX, "connection refused: too many"),
            Err(error) => {
                // Probably out of file descriptors. Back off, because the next accept would fail immediately.
                tracing::warn!(%error, "cannot accept");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    while sessions.join_next().await.is_some() {}
}
