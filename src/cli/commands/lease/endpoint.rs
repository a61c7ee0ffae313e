//! The agent's local HTTP endpoint: `GET /lease`, `GET /watch` with one JSON object per line, and the probes.
//!
//! Invariant: [`LeaseResponder::withdraw`] returns only after every response given to a client has expired.

use crate::Failure;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::clock::{BootTime, Clock};
use serde::Serialize;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::sync::watch;

/// Number of times that `/watch` repeats its response within `--max-validity`.
const REPEATS_PER_VALIDITY: u32 = 4;

/// A loopback address or a Unix socket. The endpoint has no authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddress {
    Loopback(SocketAddr),
    Unix(PathBuf),
}

pub enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

/// The fencing token and deadline of the lease that this region holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldTokenAndDeadline {
    pub token: i64,
    pub until: BootTime,
}

/// Responds to clients, and tracks how long the responses remain valid.
pub struct LeaseResponder {
    scope: ScopeId,
    max_validity: Duration,
    clock: Arc<dyn Clock>,
    state: watch::Sender<ResponderState>,
}

struct ResponderState {
    held_lease: Option<HeldTokenAndDeadline>,
    responses_valid_until: BootTime,
    last_request_at: BootTime,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct LeaseResponse {
    scope: ScopeId,
    held: bool,
    token: Option<i64>,
    valid_for_ms: u64,
}

impl FromStr for ListenAddress {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let text = text.strip_prefix("http://").map_or(text, |rest| rest.trim_end_matches('/'));
        if let Some(path) = text.strip_prefix("unix:").or(text.contains('/').then_some(text)) {
            return Ok(Self::Unix(path.into()));
        }
        let port = text.strip_prefix("localhost").unwrap_or(text).trim_start_matches(':').parse();
        match port.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))).or(text.parse()) {
            Ok(address) if address.ip().is_loopback() => Ok(Self::Loopback(address)),
            Ok(_) => {
                Err(Failure::usage("must be on loopback, because the agent has no authentication"))
            }
            Err(_) => {
                Err(Failure::usage("must be like 127.0.0.1:7420, or a path like /run/scanner.sock"))
            }
        }
    }
}

impl Listener {
    /// Binds the address. Replaces a socket file that no process listens on.
    pub async fn bind(address: &ListenAddress) -> io::Result<Self> {
        match address {
            ListenAddress::Loopback(address) => {
                let listener = TcpListener::bind(address).await?;
                tracing::info!(address = %listener.local_addr()?, "listening");
                Ok(Self::Tcp(listener))
            }
            ListenAddress::Unix(path) => {
                let is_socket = path.metadata().is_ok_and(|file| file.file_type().is_socket());
                let refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
                if is_socket && UnixStream::connect(path).await.is_err_and(refused) {
                    std::fs::remove_file(path)?;
                }
                let listener = UnixListener::bind(path)?;
                tracing::info!(socket = %path.display(), "listening");
                Ok(Self::Unix(listener))
            }
        }
    }

    pub async fn serve(self, responder: Arc<LeaseResponder>) -> io::Result<()> {
        let lease = async |State(it): State<Arc<LeaseResponder>>| axum::Json(it.respond());
        let routes = probe_routes()
            .route("/lease", get(lease))
            .route("/watch", get(watch))
            .fallback(async || {
                (StatusCode::NOT_FOUND, "the routes are /lease, /watch, /ready and /live\n")
            })
            .with_state(responder);
        match self {
            Self::Tcp(listener) => axum::serve(listener, routes).await,
            Self::Unix(listener) => axum::serve(listener, routes).await,
        }
    }
}

/// Binds a port on all addresses, and returns a server of only the probes, which reveal no token and grant no time.
pub fn serve_probes(
    port: u16,
    responder: Arc<LeaseResponder>,
) -> io::Result<impl Future<Output = io::Result<()>>> {
    let listener = cryptorun_platform::listener::listen((Ipv6Addr::UNSPECIFIED, port).into())?;
    Ok(axum::serve(listener, probe_routes().with_state(responder)).into_future())
}

impl LeaseResponder {
    pub fn new(scope: ScopeId, max_validity: Duration, clock: Arc<dyn Clock>) -> Arc<Self> {
        let now = clock.boot();
        let state = watch::Sender::new(ResponderState {
            held_lease: None,
            responses_valid_until: now,
            last_request_at: now,
        });
        Arc::new(Self { scope, max_validity, clock, state })
    }

    /// Sets the lease that responses are based on. Wakes `/watch` streams if the token changes.
    pub fn set_lease(&self, held: Option<HeldTokenAndDeadline>) {
        self.state.send_if_modified(|state| {
            let before = std::mem::replace(&mut state.held_lease, held);
            before.map(|it| it.token) != held.map(|it| it.token)
        });
    }

    /// Responds "not held" from now on, and waits until all earlier responses have expired.
    pub async fn withdraw(&self) {
        self.set_lease(None);
        let left = self.state.borrow().responses_valid_until - self.clock.boot();
        tokio::time::sleep(left).await;
    }

    /// Returns the time since the last response to a client.
    pub fn time_since_last_request(&self) -> Duration {
        self.clock.boot() - self.state.borrow().last_request_at
    }

    /// Returns whether the lease is held now. A probe is no client, so it does not hide a program that has died.
    fn is_held(&self) -> bool {
        self.state.borrow().held_lease.is_some_and(|held| self.clock.boot() < held.until)
    }

    fn respond(&self) -> LeaseResponse {
        let mut answer =
            LeaseResponse { scope: self.scope.clone(), held: false, token: None, valid_for_ms: 0 };
        self.state.send_if_modified(|state| {
            let now = self.clock.boot();
            state.last_request_at = now;
            let left = state.held_lease.map_or(Duration::ZERO, |held| held.until - now);
            let valid = Millis::from(left.min(self.max_validity));
            if let Some(held) = state.held_lease.filter(|_| valid > Millis::ZERO) {
                state.responses_valid_until =
                    state.responses_valid_until.max(now + valid.to_duration());
                (answer.held, answer.token, answer.valid_for_ms) =
                    (true, Some(held.token), valid.0);
            }
            false
        });
        answer
    }
}

fn probe_routes() -> Router<Arc<LeaseResponder>> {
    let ready = async |State(it): State<Arc<LeaseResponder>>| match it.is_held() {
        true => (StatusCode::OK, format!("holding {}\n", it.scope)),
        false => (StatusCode::SERVICE_UNAVAILABLE, format!("not holding {}\n", it.scope)),
    };
    Router::new().route("/live", get(async || "live\n")).route("/ready", get(ready))
}

async fn watch(State(responder): State<Arc<LeaseResponder>>) -> impl IntoResponse {
    let mut changes = responder.state.subscribe();
    changes.mark_changed();
    let lines =
        futures_util::stream::unfold((responder, changes), async |(responder, mut changes)| {
            // On timeout, repeat the response with a fresh validity.
            let repeat_after = responder.max_validity / REPEATS_PER_VALIDITY;
            drop(tokio::time::timeout(repeat_after, changes.changed()).await);
            let line = serde_json::to_string(&responder.respond()).ok()? + "\n";
            Some((Ok::<_, Infallible>(line), (responder, changes)))
        });
    ([(header::CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::WallTime;
    use cryptorun_platform::clock::TokioClock;

    #[tokio::test(start_paused = true)]
    async fn a_withdrawal_waits_for_the_validity_that_clients_were_given() {
        let clock = Arc::new(TokioClock::new(WallTime(0)));
        let responder =
            LeaseResponder::new("app/a".parse().unwrap(), Duration::from_secs(2), clock.clone());
        let begun = clock.boot();
        responder.set_lease(Some(HeldTokenAndDeadline {
            token: 7,
            until: begun + Duration::from_secs(3),
        }));
        assert_eq!((responder.respond().token, responder.respond().valid_for_ms), (Some(7), 2_000));
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        assert_eq!(responder.respond().valid_for_ms, 1_500, "validity must not outlast the lease");
        responder.withdraw().await;
        assert_eq!(clock.boot() - begun, Duration::from_secs(3));
        assert_eq!((responder.respond().held, responder.respond().token), (false, None));
    }

    #[tokio::test(start_paused = true)]
    async fn readiness_ends_with_the_lease_and_is_no_request() {
        let clock = Arc::new(TokioClock::new(WallTime(0)));
        let responder =
            LeaseResponder::new("app/a".parse().unwrap(), Duration::from_secs(2), clock.clone());
        assert!(!responder.is_held());
        let until = clock.boot() + Duration::from_secs(3);
        responder.set_lease(Some(HeldTokenAndDeadline { token: 7, until }));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(responder.is_held());
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(!responder.is_held());
        assert_eq!(responder.time_since_last_request(), Duration::from_secs(3));
    }

    #[test]
    fn only_loopback_addresses_and_sockets_are_accepted() {
        let parse = str::parse::<ListenAddress>;
        let loopback = ListenAddress::Loopback(([127, 0, 0, 1], 7420).into());
        for text in ["127.0.0.1:7420", "localhost:7420", ":7420", "7420", "http://127.0.0.1:7420/"]
        {
            assert_eq!(parse(text).unwrap(), loopback, "{text}");
        }
        assert_eq!(parse("unix:a.sock").unwrap(), ListenAddress::Unix("a.sock".into()));
        assert!(parse("0.0.0.0:7420").unwrap_err().to_string().contains("loopback"));
    }
}
