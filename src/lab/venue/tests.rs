//! Tests of the venue simulator through real sockets.

mod behaviours;
mod kraken;
mod worker;

use super::*;
use crate::http;
use crate::protocol::{VenueFault, VenueFaultAnswer, VenueStatus};
use cryptorun_platform::clock::SystemClock;

/// A generous timeout that only detects hangs.
const WITHIN: Duration = Duration::from_secs(120);
const ANY: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

struct Running {
    websocket: SocketAddr,
    rest: SocketAddr,
    control: SocketAddr,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<Result<(), VenueError>>,
}

/// Returns a market of two pairs, each with a hundred trades a second.
fn busy(book_per_second: u32) -> MarketShape {
    let second = Duration::from_secs(1);
    let (book_every, trade_every) = (Some(second / book_per_second), Some(second / 100));
    MarketShape::Uniform { pairs: 2, activity: Activity { book_every, trade_every, levels: 200 } }
}

async fn start(frames: Option<PathBuf>) -> Running {
    start_with((ANY, ANY), busy(400), frames).await
}

async fn start_with(
    (websocket, rest): (SocketAddr, SocketAddr),
    shape: MarketShape,
    frames: Option<PathBuf>,
) -> Running {
    let (name, clock) = ("kraken".into(), Arc::new(SystemClock));
    let settings =
        VenueSettings { name, websocket, rest, control: ANY, seed: 42, shape, frames, clock };
    let venue = Venue::bind(settings).await.unwrap();
    let [websocket, rest, control] = venue.addresses().unwrap();
    let stop = CancellationToken::new();
    let task = tokio::spawn(venue.run(stop.clone()));
    Running { websocket, rest, control, stop, task }
}

impl Running {
    async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
    }

    async fn fault(&self, fault: VenueFault) -> VenueFaultAnswer {
        http::post(self.control, "/fault", &fault, WITHIN).await.unwrap()
    }

    async fn status(&self) -> VenueStatus {
        http::get(self.control, "/status", WITHIN).await.unwrap()
    }
}
