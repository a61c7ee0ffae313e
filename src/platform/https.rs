//! HTTP/1.1 client over mutual TLS, with connection pooling.
//!
//! Invariants:
//! 1. `HttpError::NotSent` means that the server cannot have acted on the request, so it is safe to retry on any
//!    endpoint. Any uncertain outcome is `NoAnswer`.
//! 2. The client resends a request only if no part of it left the process.
//! 3. Request time, body size and idle connections are bounded.
//!
//! Redirects, cookies, retries and endpoint selection are left to callers, because they depend on the meaning of the
//! request.
//!
//! The pool is our own, because the errors of reqwest and hyper-util mark only a failed connect as unsent. They do not
//! mark a request that a new connection hands back, or a timeout while connecting.

use crate::{boxed, lock};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt, try_unfold};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use crate::tls::{ClientTls, DialError, Expect, Protocol, TlsStore, error_chain, refused_by_peer};

use sse::Parser;
pub use sse::{SseEvent, SseStream};

mod sse;
#[cfg(test)]
mod tests;

/// Connect timeout, which distinguishes a dead host from a slow one. It allows twice the time of three transoceanic
/// round trips.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum response body size. The largest responses are audit log pages and state dumps.
const BODY_BYTES_MAX: usize = 16 << 20;
/// Maximum idle connections across all endpoints.
const IDLE_CONNECTIONS_MAX: usize = 64;
/// Idle connections are discarded after this long, before middleboxes drop them (typically after minutes).
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct HttpsRequest {
    pub method: Method,
    /// Path and query, such as `/v1/status?consistency=stale`.
    pub path: String,
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
}

impl HttpsRequest {
    pub fn get(path: impl Into<String>) -> Self {
        Self { method: Method::GET, path: path.into(), headers: Vec::new(), body: Bytes::new() }
    }

    pub fn json(method: Method, path: impl Into<String>, body: impl Into<Bytes>) -> Self {
        let headers = vec![(CONTENT_TYPE.to_string(), "application/json".to_owned())];
        Self { method, path: path.into(), headers, body: body.into() }
    }

    pub fn header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.to_owned(), value.into()));
        self
    }
}

#[derive(Clone, Debug)]
pub struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The server has not seen the request: safe to retry.
    #[error("request to {endpoint} not sent: {cause}")]
    NotSent { endpoint: String, cause: Cause },
    /// The request was sent but no complete response arrived. It may have taken effect.
    #[error("no response from {endpoint}: {cause}")]
    NoAnswer { endpoint: String, cause: Cause },
    /// An event stream was requested, but the server sent another kind of response.
    #[error("{endpoint} answered {} instead of events", response.status)]
    NotEvents { endpoint: String, response: Box<Response> },
}

#[derive(Debug, thiserror::Error)]
pub enum Cause {
    #[error("{}", error_chain(&**_0))]
    Dial(Box<DialError>),
    /// The server rejected the client certificate.
    #[error("{0}")]
    Refused(String),
    #[error("timed out after {} ms", _0.as_millis())]
    Timeout(Duration),
    #[error("{}", error_chain(_0))]
    Http(hyper::Error),
    #[error("the response is larger than {BODY_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the request cannot be written: {0}")]
    Request(String),
}

impl HttpError {
    pub fn is_safe_to_retry(&self) -> bool {
        matches!(self, Self::NotSent { .. })
    }

    pub fn cause(&self) -> Option<&Cause> {
        match self {
            Self::NotSent { cause, .. } | Self::NoAnswer { cause, .. } => Some(cause),
            Self::NotEvents { .. } => None,
        }
    }
}

type Sender = SendRequest<Full<Bytes>>;
type Outgoing = hyper::Request<Full<Bytes>>;

/// Pooling HTTPS client. Clones are cheap and share the connection pool.
#[derive(Clone)]
pub struct HttpsClient {
    tls: Arc<ClientTls>,
    idle: Arc<Mutex<BTreeMap<String, Vec<PooledConnection>>>>,
}

struct PooledConnection {
    sender: Sender,
    /// Resolves when the connection ends, with its error if it failed.
    ended: oneshot::Receiver<Option<hyper::Error>>,
    idle_since: Instant,
    /// Generation of the TLS credentials that opened the connection.
    tls_generation: u64,
}

/// Outcome of sending a request on one connection.
enum AttemptOutcome {
    /// The response, and the connection unless it has already ended.
    Answered(hyper::Response<Incoming>, Option<PooledConnection>),
    /// The request never left the process, and is returned for another attempt.
    Unsent(Outgoing, Cause),
    Failed(HttpError),
}

impl HttpsClient {
    pub fn new(tls: &Arc<TlsStore>, expect: Expect) -> Self {
        Self { tls: Arc::new(tls.client(expect, Protocol::Http)), idle: Arc::default() }
    }

    /// Sends `request` to `endpoint` (`host:port`) and waits up to `timeout` for the complete response.
    #[boxed]
    pub async fn send(
        &self,
        endpoint: &str,
        request: HttpsRequest,
        timeout: Duration,
    ) -> Result<Response, HttpError> {
        let deadline = Deadline { at: Instant::now() + timeout, timeout };
        let (answer, connection) = self.send_request(endpoint, request, deadline).await?;
        let response = read_response(endpoint, answer, deadline).await?;
        self.return_to_pool(endpoint, connection);
        Ok(response)
    }

    /// Opens an event stream at `path`, resuming after `last_event_id`. The stream fails if no bytes, including
    /// keep-alive comments, arrive for `idle`.
    #[boxed]
    pub async fn events(
        &self,
        endpoint: &str,
        path: &str,
        last_event_id: Option<&str>,
        idle: Duration,
    ) -> Result<SseStream, HttpError> {
        let deadline = Deadline { at: Instant::now() + idle, timeout: idle };
        let mut request = HttpsRequest::get(path).header(ACCEPT.as_str(), "text/event-stream");
        if let Some(id) = last_event_id {
            request = request.header("last-event-id", id);
        }
        let (answer, connection) = self.send_request(endpoint, request, deadline).await?;
        let content_type = answer.headers().get(CONTENT_TYPE);
        let is_events =
            content_type.is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"));
        if answer.status() == StatusCode::OK && is_events {
            let sender = connection.map(|connection| connection.sender);
            let (endpoint, body) = (endpoint.to_owned(), answer.into_body());
            return Ok(SseStream {
                endpoint,
                body,
                parser: Parser::default(),
                idle,
                _connection: sender,
            });
        }
        let response = read_response(endpoint, answer, deadline).await?;
        self.return_to_pool(endpoint, connection);
        Err(HttpError::NotEvents { endpoint: endpoint.to_owned(), response: Box::new(response) })
    }

    /// Returns a response's headers, and streams its body of any length. The stream fails if no bytes arrive for `idle`.
    /// If the status is not 200, returns the complete response instead.
    pub async fn download(
        &self,
        endpoint: &str,
        path: &str,
        idle: Duration,
    ) -> Result<
        Result<(hyper::HeaderMap, BoxStream<'static, Result<Bytes, Cause>>), Response>,
        HttpError,
    > {
        let deadline = Deadline { at: Instant::now() + idle, timeout: idle };
        let (answer, connection) =
            self.send_request(endpoint, HttpsRequest::get(path), deadline).await?;
        if answer.status() != StatusCode::OK {
            return Ok(Err(read_response(endpoint, answer, deadline).await?));
        }
        let (head, body) = answer.into_parts();
        // The stream owns the connection, because dropping the connection would close it.
        let state = (http_body_util::BodyDataStream::new(body), connection);
        let chunks = try_unfold(state, move |(mut body, connection)| async move {
            let next = timeout(idle, body.next()).await.map_err(|_| Cause::Timeout(idle))?;
            Ok(next.transpose().map_err(Cause::Http)?.map(|bytes| (bytes, (body, connection))))
        });
        Ok(Ok((head.headers, chunks.boxed())))
    }

    async fn send_request(
        &self,
        endpoint: &str,
        request: HttpsRequest,
        deadline: Deadline,
    ) -> Result<(hyper::Response<Incoming>, Option<PooledConnection>), HttpError> {
        let mut outgoing = outgoing(endpoint, request)?;
        while let Some(mut pooled) = self.take_idle(endpoint) {
            // A pooled connection may have closed while idle. Nothing was sent on it, so try the next one.
            match timeout_at(deadline.at, pooled.sender.ready()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => continue,
                Err(_) => return Err(not_sent(endpoint, Cause::Timeout(deadline.timeout))),
            }
            match send_on_connection(endpoint, pooled, outgoing, deadline).await {
                AttemptOutcome::Answered(answer, connection) => return Ok((answer, connection)),
                AttemptOutcome::Unsent(again, _) => outgoing = again,
                AttemptOutcome::Failed(error) => return Err(error),
            }
        }
        let fresh = self.connect(endpoint, deadline).await?;
        match send_on_connection(endpoint, fresh, outgoing, deadline).await {
            AttemptOutcome::Answered(answer, connection) => Ok((answer, connection)),
            AttemptOutcome::Unsent(_, cause) => Err(not_sent(endpoint, cause)),
            AttemptOutcome::Failed(error) => Err(error),
        }
    }

    async fn connect(
        &self,
        endpoint: &str,
        deadline: Deadline,
    ) -> Result<PooledConnection, HttpError> {
        let tls = &self.tls;
        // Read the TLS credentials' reload count before dialing. If they are reloaded meanwhile, the worst result is
        // that this connection is discarded early.
        let tls_generation = *tls.store().changes().borrow();
        let within = CONNECT_TIMEOUT.min(deadline.at.saturating_duration_since(Instant::now()));
        let dialed = tls.dial(endpoint, within).await;
        let stream = dialed.map_err(|error| not_sent(endpoint, Cause::Dial(Box::new(error))))?;
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(|e| not_sent(endpoint, Cause::Http(e)))?;
        let (end, ended) = oneshot::channel();
        tokio::spawn(async move {
            // The receiver may already have been dropped.
            let _ = end.send(connection.await.err());
        });
        Ok(PooledConnection { sender, ended, idle_since: Instant::now(), tls_generation })
    }

    /// Takes the most recently used idle connection to `endpoint`, discarding closed and stale ones.
    fn take_idle(&self, endpoint: &str) -> Option<PooledConnection> {
        let generation = *self.tls.store().changes().borrow();
        let mut idle = lock(&self.idle);
        let pooled = idle.get_mut(endpoint)?;
        pooled.retain(|idle| {
            !idle.sender.is_closed()
                && idle.tls_generation == generation
                && idle.idle_since.elapsed() < IDLE_TIMEOUT
        });
        let newest = pooled.pop();
        if pooled.is_empty() {
            idle.remove(endpoint);
        }
        newest
    }

    fn return_to_pool(&self, endpoint: &str, connection: Option<PooledConnection>) {
        let Some(mut connection) = connection else { return };
        let mut idle = lock(&self.idle);
        if idle.values().map(Vec::len).sum::<usize>() >= IDLE_CONNECTIONS_MAX
            || connection.sender.is_closed()
        {
            return;
        }
        connection.idle_since = Instant::now();
        idle.entry(endpoint.to_owned()).or_default().push(connection);
    }
}

#[derive(Clone, Copy)]
struct Deadline {
    at: Instant,
    /// The original timeout, for error messages.
    timeout: Duration,
}

fn not_sent(endpoint: &str, cause: Cause) -> HttpError {
    HttpError::NotSent { endpoint: endpoint.to_owned(), cause }
}

fn no_answer(endpoint: &str, cause: Cause) -> HttpError {
    HttpError::NoAnswer { endpoint: endpoint.to_owned(), cause }
}

fn cause_of(error: hyper::Error) -> Cause {
    refused_by_peer(&error).map_or(Cause::Http(error), Cause::Refused)
}

fn outgoing(endpoint: &str, request: HttpsRequest) -> Result<Outgoing, HttpError> {
    let invalid = |reason: String| not_sent(endpoint, Cause::Request(reason));
    let mut built = hyper::Request::builder()
        .method(request.method)
        .uri(&request.path)
        .header(HOST, endpoint)
        .body(Full::new(request.body))
        .map_err(|error| invalid(error.to_string()))?;
    for (name, value) in &request.headers {
        let header = HeaderName::try_from(name).map_err(|e| invalid(format!("{name}: {e}")))?;
        let value = HeaderValue::try_from(value).map_err(|e| invalid(format!("{name}: {e}")))?;
        built.headers_mut().append(header, value);
    }
    Ok(built)
}

/// Sends one request and waits for the head of its response.
///
/// hyper can queue a request just after the connection has drained its queue and ended. That request
/// is only returned when the sender is dropped, so the end of the connection is watched as well.
async fn send_on_connection(
    endpoint: &str,
    mut connection: PooledConnection,
    request: Outgoing,
    deadline: Deadline,
) -> AttemptOutcome {
    let mut response = std::pin::pin!(connection.sender.try_send_request(request));
    let outcome = async {
        tokio::select! {
            biased;
            response = &mut response => match response {
                Ok(answer) => Ok((answer, Some(connection))),
                // For an unsent request hyper reports only "canceled", so take the real cause from the connection's
                // error.
                Err(failed) if failed.message().is_some() => {
                    drop(connection.sender);
                    Err((failed, connection.ended.await.ok().flatten()))
                }
                Err(failed) => Err((failed, None)),
            },
            end = &mut connection.ended => {
                drop(connection);
                let response = response.await;
                response.map(|answer| (answer, None)).map_err(|failed| (failed, end.ok().flatten()))
            }
        }
    };
    let (mut failed, end) = match timeout_at(deadline.at, outcome).await {
        Ok(Ok((answer, connection))) => return AttemptOutcome::Answered(answer, connection),
        Ok(Err(failure)) => failure,
        Err(_) => {
            return AttemptOutcome::Failed(no_answer(endpoint, Cause::Timeout(deadline.timeout)));
        }
    };
    let unsent = failed.take_message();
    let error = end.filter(|_| unsent.is_some()).unwrap_or_else(|| failed.into_error());
    match (unsent, cause_of(error)) {
        (Some(request), cause) => AttemptOutcome::Unsent(request, cause),
        // The server sends this TLS alert during the handshake, before it reads any request.
        (None, cause @ Cause::Refused(_)) => AttemptOutcome::Failed(not_sent(endpoint, cause)),
        (None, cause) => AttemptOutcome::Failed(no_answer(endpoint, cause)),
    }
}

async fn read_response(
    endpoint: &str,
    answer: hyper::Response<Incoming>,
    deadline: Deadline,
) -> Result<Response, HttpError> {
    let (head, body) = answer.into_parts();
    let collect = Limited::new(body, BODY_BYTES_MAX).collect();
    let body = match timeout_at(deadline.at, collect).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) => {
            let cause = match error.downcast::<hyper::Error>() {
                Ok(error) => Cause::Http(*error),
                Err(error) if error.is::<LengthLimitError>() => Cause::TooLarge,
                Err(error) => Cause::Request(error.to_string()),
            };
            return Err(no_answer(endpoint, cause));
        }
        Err(_) => return Err(no_answer(endpoint, Cause::Timeout(deadline.timeout))),
    };
    Ok(Response { status: head.status, headers: head.headers, body })
}
