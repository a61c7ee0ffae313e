//! Tests of the venue simulator through real sockets.

mod behaviours;
mod candles;
mod kraken;
mod whole_market;
mod worker;

use super::*;
use crate::http;
use crate::protocol::{ListedTrade, VenueFault, VenueFaultResponse, VenueStatus};
use cryptorun_platform::clock::SystemClock;

/// A generous timeout that only detects hangs.
const TIMEOUT: Duration = Duration::from_secs(120);
const ANY_LOOPBACK_PORT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

struct RunningVenue {
    websocket: SocketAddr,
    rest: SocketAddr,
    control: SocketAddr,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<Result<(), VenueError>>,
}

/// Returns a market of two pairs, each with a hundred trades a second.
fn busy_market(book_per_second: u32) -> MarketShape {
    let second = Duration::from_secs(1);
    let (book_every, trade_every) = (Some(second / book_per_second), Some(second / 100));
    MarketShape::Uniform { pairs: 2, activity: Activity { book_every, trade_every, levels: 200 } }
}

async fn start(frames: Option<PathBuf>) -> RunningVenue {
    start_with((ANY_LOOPBACK_PORT, ANY_LOOPBACK_PORT), busy_market(400), frames).await
}

async fn start_with_slow_books() -> RunningVenue {
    start_with((ANY_LOOPBACK_PORT, ANY_LOOPBACK_PORT), busy_market(20), None).await
}

async fn start_with(
    ports: (SocketAddr, SocketAddr),
    shape: MarketShape,
    frames: Option<PathBuf>,
) -> RunningVenue {
    start_with_clock(ports, shape, frames, Arc::new(SystemClock)).await
}

async fn start_with_clock(
    (websocket, rest): (SocketAddr, SocketAddr),
    shape: MarketShape,
    frames: Option<PathBuf>,
    clock: Arc<dyn Clock>,
) -> RunningVenue {
    let (name, control) = ("kraken".into(), ANY_LOOPBACK_PORT);
    let settings =
        VenueSimulatorSettings { name, websocket, rest, control, seed: 42, shape, frames, clock };
    let venue = VenueSimulator::bind(settings).await.unwrap();
    let [websocket, rest, control] = venue.addresses().unwrap();
    let stop = CancellationToken::new();
    let task = tokio::spawn(venue.run(stop.clone()));
    RunningVenue { websocket, rest, control, stop, task }
}

impl RunningVenue {
    async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
    }

    async fn fault(&self, fault: VenueFault) -> VenueFaultResponse {
        http::post(self.control, "/fault", &fault, TIMEOUT).await.unwrap()
    }

    /// Returns the BTC/USD trades of the last `span`, from the control API's reference list.
    async fn recent_trades(&self, exchange: Exchange, span: Duration) -> Vec<ListedTrade> {
        let from_us = (std::time::UNIX_EPOCH.elapsed().unwrap() - span).as_micros();
        let (name, to_us) = (exchange.name(), u64::MAX);
        let path = format!("/trades?venue={name}&symbol=BTC/USD&from_us={from_us}&to_us={to_us}");
        http::get(self.control, &path, TIMEOUT).await.unwrap()
    }

    async fn status(&self) -> VenueStatus {
        http::get(self.control, "/status", TIMEOUT).await.unwrap()
    }
}
