//! A venue's REST endpoint, asked no faster than it allows.
//!
//! Venues count what is asked about one pair apart from the rest, so 300 pairs that missed something
//! are repaired beside each other and not in one line.
//!
//! Requests are rare (a gap, an unknown pair), so each has a connection of its own and no pool can
//! hold a dead one.

use std::io;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::Duration;

use bytes::Bytes;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::dial::{Dial, Endpoint, UrlError, driving};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::Request;
use hyper::header::{ACCEPT, HOST, USER_AGENT};
use hyper_util::rt::TokioIo;

use super::pace::RequestQueues;

/// A thousand trades are about 100 kB; a list of every pair is 1 MB.
const BODY_MAX: usize = 8 << 20;

/// Between any two requests, whatever they are about.
const APART: Duration = Duration::from_millis(100);

/// From dialling to the last byte.
const REQUEST_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum RestError {
    #[error("cannot reach {to}")]
    Unreachable { to: String, source: io::Error },
    #[error("no answer from {to} within {} s", REQUEST_MAX.as_secs())]
    TimedOut { to: String },
    #[error("the exchange with {to} broke off")]
    Broken { to: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("{to} answered {status}")]
    Status { to: String, status: u16 },
}

pub struct RestClient {
    dial: Arc<dyn Dial>,
    clock: Arc<dyn Clock>,
    endpoint: Endpoint,
    every: Duration,
    lines: Mutex<RequestQueues>,
}

impl RestClient {
    pub fn new(
        clock: Arc<dyn Clock>,
        dial: Arc<dyn Dial>,
        url: &str,
        every: Duration,
    ) -> Result<Self, UrlError> {
        let endpoint = Endpoint::of(url)?;
        Ok(Self { dial, clock, endpoint, every, lines: Mutex::default() })
    }

    /// Waits for its turn among all that is about no pair.
    pub async fn get(&self, path: &str) -> Result<Bytes, RestError> {
        self.get_about("", path).await
    }

    /// Waits for its turn among what is about this pair.
    pub async fn get_about(&self, pair: &str, path: &str) -> Result<Bytes, RestError> {
        tokio::time::sleep(self.turn(&format!("pair {pair}"), self.every)).await;
        tokio::time::sleep(self.turn("all", APART.min(self.every))).await;
        match tokio::time::timeout(REQUEST_MAX, self.exchange(path)).await {
            Ok(answer) => answer,
            Err(_) => Err(RestError::TimedOut { to: self.endpoint.authority() }),
        }
    }

    fn turn(&self, line: &str, every: Duration) -> Duration {
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        lines.take(self.clock.boot(), line, every)
    }

    async fn exchange(&self, path: &str) -> Result<Bytes, RestError> {
        let to = || self.endpoint.authority();
        let broken = |source: Box<dyn std::error::Error + Send + Sync>| RestError::Broken {
            to: to(),
            source,
        };
        let wire = self.dial.dial(&self.endpoint).await;
        let wire = wire.map_err(|source| RestError::Unreachable { to: to(), source })?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake::<_, Empty<Bytes>>(TokioIo::new(wire))
                .await
                .map_err(|error| broken(error.into()))?;
        let request = Request::get(path)
            .header(HOST, to())
            .header(ACCEPT, "application/json")
            .header(USER_AGENT, concat!("cryptorun/", env!("CARGO_PKG_VERSION")))
            .body(Empty::new())
            .map_err(|error| broken(error.into()))?;
        let answer = async {
            let response =
                sender.send_request(request).await.map_err(|error| broken(error.into()))?;
            let status = response.status();
            if !status.is_success() {
                return Err(RestError::Status { to: to(), status: status.as_u16() });
            }
            let body = Limited::new(response.into_body(), BODY_MAX).collect().await;
            Ok(body.map_err(broken)?.to_bytes())
        };
        driving(connection, answer).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use async_trait::async_trait;
    use cryptorun_core::time::WallTime;
    use cryptorun_platform::clock::{BootTime, TokioClock};
    use cryptorun_platform::dial::Wire;
    use futures_util::future::join_all;

    /// Notes when somebody asks, and is not there.
    struct Asked(Arc<TokioClock>, Mutex<Vec<BootTime>>);

    #[async_trait]
    impl Dial for Asked {
        async fn dial(&self, _: &Endpoint) -> io::Result<Box<dyn Wire>> {
            self.1.lock().unwrap().push(self.0.boot());
            Err(io::ErrorKind::ConnectionRefused.into())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn three_hundred_pairs_are_asked_about_in_half_a_minute_and_each_once_a_second() {
        let clock = Arc::new(TokioClock::new(WallTime(0)));
        let dial = Arc::new(Asked(clock.clone(), Mutex::default()));
        let every = Duration::from_secs(1);
        let rest = RestClient::new(clock.clone(), dial.clone(), "http://venue", every).unwrap();
        let begun = clock.boot();
        let pairs: Vec<String> = (0..300).map(|pair| format!("P{pair}/USD")).collect();
        join_all(pairs.iter().map(|pair| rest.get_about(pair, "/"))).await;
        let all = clock.boot() - begun;
        join_all((0..3).map(|_| rest.get_about("P7/USD", "/"))).await;
        let thrice = clock.boot() - begun - all;
        assert!((29..=32).contains(&all.as_secs()), "{all:?}");
        assert!(thrice >= 2 * every, "{thrice:?}");
        let asked = dial.1.lock().unwrap();
        assert!(asked.windows(2).all(|pair| pair[1] - pair[0] >= APART / 2));
    }
}
