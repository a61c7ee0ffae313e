//! HTTP/1.1 and HTTP/2 server with resource limits and graceful shutdown.
//!
//! ALPN selects the protocol, and the default is HTTP/1.1. Unlike `axum::serve`, this server does not wait indefinitely
//! for a request head or for event streams to end.
//!
//! Invariant: a connection that sends no request for [`REQUEST_HEAD_TIMEOUT`] is closed, with either protocol and even
//! if it never sent any data.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::response::Response;
use axum::serve::Listener;
use hyper::Request;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt as _;
use tracing::debug;

use super::body::RequestBody;
use super::{MtlsIo, PlainIo};
use crate::dial::ByteStream;

/// Timeout for receiving the next request's headers. hyper also counts the idle time before the request. The value is
/// twice our client's idle timeout, so that the server does not close a connection just as the client reuses it.
const REQUEST_HEAD_TIMEOUT: Duration = Duration::from_secs(120);
const HEAD_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 64;
/// How long in-flight requests may take to finish during shutdown. Remaining event streams are then aborted.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum concurrent requests per HTTP/2 connection. This is enough for a busy proxy, and is at most a quarter of the
/// Raft proposals that a node allows in flight.
const STREAMS_MAX: u32 = 256;
/// HTTP/2 flow-control windows per stream and per connection, in bytes. None of our request bodies exceeds the
/// connection window.
const STREAM_WINDOW: u32 = 256 << 10;
const CONNECTION_WINDOW: u32 = 1 << 20;
/// Maximum response bytes buffered per stream for a slow reader.
const SEND_BYTES_MAX: usize = 256 << 10;
/// Limit on reset streams per connection. A client that opens and immediately resets streams still costs the server
/// work.
const RESETS_MAX: usize = 32;
/// Interval and timeout of the HTTP/2 pings that detect dead peers.
const PING_INTERVAL: Duration = Duration::from_secs(20);
const PONG_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles HTTP requests. `A` is the type of the client's address.
pub trait Handler<A>: Clone + Send + Sync + 'static {
    fn handle(
        self,
        request: Request<RequestBody>,
        from: A,
    ) -> impl Future<Output = Response> + Send + 'static;
}

impl<A: Clone + Send + Sync + 'static> Handler<A> for Router {
    fn handle(
        self,
        mut request: Request<RequestBody>,
        from: A,
    ) -> impl Future<Output = Response> + Send + 'static {
        request.extensions_mut().insert(ConnectInfo(from));
        let response = self.oneshot(request.map(Body::new));
        async { response.await.unwrap_or_else(|never: Infallible| match never {}) }
    }
}

/// An extension of each request. Cancelling it closes the request's connection.
#[derive(Clone, Default)]
pub struct Disconnect(pub CancellationToken);

/// Adds a connection's [`Disconnect`] to its requests.
#[derive(Clone)]
struct Disconnectable<H>(H, Disconnect);

impl<A, H: Handler<A>> Handler<A> for Disconnectable<H> {
    fn handle(
        self,
        mut request: Request<RequestBody>,
        from: A,
    ) -> impl Future<Output = Response> + Send + 'static {
        request.extensions_mut().insert(self.1);
        self.0.handle(request, from)
    }
}

/// Reports the HTTP version that a connection negotiated.
pub trait HttpVersion {
    fn is_http2(&self) -> bool;
}

impl HttpVersion for MtlsIo {
    fn is_http2(&self) -> bool {
        self.protocol() == Some(b"h2")
    }
}

impl HttpVersion for PlainIo {
    fn is_http2(&self) -> bool {
        false
    }
}

/// Serves until `stop` is cancelled, then drains in-flight requests. A router's handlers may extract `ConnectInfo` of
/// the listener's address type, which is [`crate::net::Peer`] on a mutual TLS port.
pub async fn serve_http<L>(listener: L, handler: impl Handler<L::Addr>, stop: CancellationToken)
where
    L: Listener<Io: HttpVersion>,
    L::Addr: Clone + Send + Sync + 'static,
{
    serve_http_with_drain_timeout(listener, handler, stop, DRAIN_TIMEOUT).await;
}

/// Like [`serve_http`], with a custom drain timeout.
pub async fn serve_http_with_drain_timeout<L>(
    mut listener: L,
    handler: impl Handler<L::Addr>,
    stop: CancellationToken,
    drain_timeout: Duration,
) where
    L: Listener<Io: HttpVersion>,
    L::Addr: Clone + Send + Sync + 'static,
{
    let connections = TaskTracker::new();
    let abort = CancellationToken::new();
    while let Some((io, from)) = stop.run_until_cancelled(listener.accept()).await {
        let (stop, abort) = (stop.clone(), abort.child_token());
        let handler = Disconnectable(handler.clone(), Disconnect(abort.clone()));
        connections.spawn(async move {
            let serve = async {
                match io.is_http2() {
                    true => serve_http2(io, from, handler, stop).await,
                    false => serve_http1(io, from, handler, stop).await,
                }
            };
            if let Some(Err(error)) = abort.run_until_cancelled(serve).await {
                // A broken client connection is not a server fault, so log it at debug level.
                debug!(%error, "connection failed");
            }
        });
    }
    // Release the port for the next process while the last responses are sent.
    drop(listener);
    connections.close();
    if tokio::time::timeout(drain_timeout, connections.wait()).await.is_err() {
        debug!(left = connections.len(), "connections closed during shutdown");
        abort.cancel();
        connections.wait().await;
    }
}

async fn serve_http1<A: Clone + Send + Sync + 'static>(
    io: impl ByteStream + 'static,
    from: A,
    handler: impl Handler<A>,
    stop: CancellationToken,
) -> hyper::Result<()> {
    let service = service_fn(move |request: Request<Incoming>| {
        let (request, rest) = RequestBody::with_drain(request);
        let response = handler.clone().handle(request, from.clone());
        async move {
            let mut response = response.await;
            if !rest.read_to_end().await {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(header::CONNECTION, close);
            }
            Ok::<Response, Infallible>(response)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        // With this option enabled, hyper would buffer a whole streamed response for a client that does not read.
        .pipeline_flush(false)
        .serve_connection(TokioIo::new(io), service);
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    }
}

async fn serve_http2<A: Clone + Send + Sync + 'static>(
    io: impl ByteStream + 'static,
    from: A,
    handler: impl Handler<A>,
    stop: CancellationToken,
) -> hyper::Result<()> {
    let activity = Arc::new(RequestActivity::default());
    let counted = Arc::clone(&activity);
    let service = service_fn(move |request: Request<Incoming>| {
        let in_flight = InFlightGuard::begin(&counted);
        let response = handler.clone().handle(RequestBody::without_drain(request), from.clone());
        async move {
            let response = response.await;
            drop(in_flight);
            Ok::<Response, Infallible>(response)
        }
    });
    let connection = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(SEND_BYTES_MAX)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(RESETS_MAX)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PONG_TIMEOUT)
        .serve_connection(TokioIo::new(io), service);
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        ended = connection.as_mut() => return ended,
        () = stop.cancelled() => connection.as_mut().graceful_shutdown(),
        () = activity.wait_until_idle(REQUEST_HEAD_TIMEOUT) => {
            connection.as_mut().graceful_shutdown();
            // Bound the wait, because a client that never sent the HTTP/2 preface has nothing to finish.
            return tokio::time::timeout(DRAIN_TIMEOUT, connection).await.unwrap_or(Ok(()));
        }
    }
    connection.await
}

/// Request counters of one HTTP/2 connection, used to detect idleness.
#[derive(Default)]
struct RequestActivity {
    total: AtomicUsize,
    in_flight: AtomicUsize,
}

impl RequestActivity {
    /// Returns once a whole `span` has passed without a new request and no request is in flight.
    async fn wait_until_idle(&self, span: Duration) {
        loop {
            let before = self.total.load(Ordering::Relaxed);
            tokio::time::sleep(span).await;
            let quiet = self.total.load(Ordering::Relaxed) == before;
            if quiet && self.in_flight.load(Ordering::Relaxed) == 0 {
                return;
            }
        }
    }
}

/// Guard that counts a request as in flight until its response head is ready.
struct InFlightGuard(Arc<RequestActivity>);

impl InFlightGuard {
    fn begin(activity: &Arc<RequestActivity>) -> Self {
        activity.total.fetch_add(1, Ordering::Relaxed);
        activity.in_flight.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(activity))
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connection_is_idle_after_a_full_interval_without_requests() {
        let activity = Arc::new(RequestActivity::default());
        let span = Duration::from_secs(120);
        let began = tokio::time::Instant::now();
        let ask = async {
            tokio::time::sleep(Duration::from_secs(10)).await;
            let long = InFlightGuard::begin(&activity);
            tokio::time::sleep(Duration::from_secs(400)).await;
            drop(long);
        };
        tokio::join!(activity.wait_until_idle(span), ask);
        assert_eq!(began.elapsed(), 4 * span, "not idle while a request is in flight");
    }
}
