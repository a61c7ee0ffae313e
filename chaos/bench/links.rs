//! Measures how far the actual delay of the lab's simulated network links exceeds the configured delay.

use crate::{BenchError, BoxError, ResultExt};
use cryptorun_lab::wan::{PathSettings, RELAY_BUFFER_BYTES, RouteSettings, Wan, WanSettings};
use cryptorun_platform::clock::SystemClock;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

const RTT: Duration = Duration::from_millis(10);
const SAMPLES: usize = 201;
/// How far the 10th percentile of the measured round trips may exceed [`RTT`]. For comparison, tokio's own timer would
/// be 1 to 2 ms late in each direction.
const MAX_EXCESS_DELAY: Duration = Duration::from_millis(2);

/// Returns whether the link's delay is as accurate as the lab's measurements assume.
pub async fn run() -> Result<bool, BenchError> {
    let mut times = round_trips().await.context("the link")?;
    times.sort();
    let (best_tenth, median, worst) = (times[SAMPLES / 10], times[SAMPLES / 2], times[SAMPLES - 1]);
    println!("configured {RTT:?}: best tenth {best_tenth:?}, median {median:?}, worst {worst:?}");
    Ok(best_tenth < RTT + MAX_EXCESS_DELAY)
}

/// Starts a simulated WAN link to `target`, which runs until the runtime stops. Returns the address to connect to.
pub async fn start_link(target: SocketAddr, rtt: Duration) -> Result<SocketAddr, BoxError> {
    let route = RouteSettings {
        from: "east".into(),
        to: "west".into(),
        purpose: "api".into(),
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        target,
    };
    let wan = Wan::bind(WanSettings {
        paths: PathSettings::both_directions("east", "west", rtt, None).into(),
        routes: vec![route],
        control: None,
        buffer_bytes: RELAY_BUFFER_BYTES,
        clock: Arc::new(SystemClock),
    })
    .await?;
    let entry = wan.links().status()[0].routes[0].listen;
    tokio::spawn(wan.run(CancellationToken::new()));
    Ok(entry)
}

async fn round_trips() -> Result<Vec<Duration>, BoxError> {
    let echo = TcpListener::bind("127.0.0.1:0").await?;
    let mut near = TcpStream::connect(start_link(echo.local_addr()?, RTT).await?).await?;
    let (mut far, _) = echo.accept().await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let mut times = Vec::new();
    for _ in 0..SAMPLES {
        let start = Instant::now();
        near.write_u8(0).await?;
        let byte = far.read_u8().await?;
        far.write_u8(byte).await?;
        near.read_u8().await?;
        times.push(start.elapsed());
    }
    Ok(times)
}
