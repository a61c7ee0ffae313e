//! The admin API client. It tries endpoints in order, follows redirects to the leader, and never guesses an outcome.
//!
//! A read moves to the next endpoint whenever one does not respond. A change carries an idempotency key. If it was
//! never sent, the next endpoint is tried. If it was sent but got no response, the client looks the key up on every
//! endpoint and, if the cluster has not seen it, resends the change with the same key, so it takes effect at most once.
//! The caller gets [`ApiError::Unknown`] only if the outcome is still unknown after that.

mod election;
mod error;
mod https;
mod read;
pub mod transport;
mod unknown_outcome;

pub use error::{ApiError, FailedEndpoint};

use bytes::Bytes;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::wire::{Accepted, Problem};
use cryptorun_platform::random::Random;
use election::ElectionWait;
use read::Read;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use transport::{Download, Events, Method, Reply, Request, SendError, Transport};

/// Maximum number of redirects to follow. More means that nodes are redirecting to each other.
const REDIRECTS_MAX: usize = 3;
/// How long a request is repeated while a server asks for that. A worker frees a stalled reader's memory sooner.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(120);
/// The default timeout of one attempt.
pub const ATTEMPT: Duration = Duration::from_secs(10);

/// A client of the admin API and the workers' APIs. `E` is the caller's error type.
pub struct Client<E = ApiError> {
    endpoints: Vec<String>,
    transport: Arc<dyn Transport>,
    random: Arc<dyn Random>,
    attempt_timeout: Duration,
    hedge_after: Option<Duration>,
    waits_for_elections: bool,
    /// Index of the endpoint that responded first the last time that a read was sent to several endpoints.
    fastest_endpoint: Arc<AtomicUsize>,
    idempotency_key: Option<String>,
    changed: Arc<AtomicBool>,
    error: PhantomData<fn() -> E>,
}

impl<E> Clone for Client<E> {
    fn clone(&self) -> Self {
        Self {
            endpoints: self.endpoints.clone(),
            transport: Arc::clone(&self.transport),
            random: Arc::clone(&self.random),
            idempotency_key: self.idempotency_key.clone(),
            changed: Arc::clone(&self.changed),
            fastest_endpoint: Arc::clone(&self.fastest_endpoint),
            ..*self
        }
    }
}

/// The outcome of a request to one endpoint, after following redirects.
enum EndpointOutcome {
    /// A successful response.
    Answer(Reply),
    /// A rejection that any other endpoint would also return.
    Rejected(Box<Problem>),
    /// The request had no effect, and may succeed later or on another endpoint.
    Retryable(FailedEndpoint),
    /// A node responded, but the request had no effect because the node reaches no leader.
    NoLeader(FailedEndpoint),
    /// No response, or one that leaves unknown whether the request took effect.
    Unknown(FailedEndpoint),
}

impl<E: From<ApiError>> Client<E> {
    /// Creates a client that tries these endpoints in order.
    pub fn new(
        endpoints: Vec<String>,
        transport: Arc<dyn Transport>,
        random: Arc<dyn Random>,
    ) -> Self {
        Self {
            endpoints,
            transport,
            random,
            attempt_timeout: ATTEMPT,
            hedge_after: None,
            waits_for_elections: false,
            fastest_endpoint: Arc::default(),
            idempotency_key: None,
            changed: Arc::default(),
            error: PhantomData,
        }
    }

    /// Sets the timeout of one attempt.
    pub fn with_attempt(self, attempt_timeout: Duration) -> Self {
        Self { attempt_timeout, ..self }
    }

    /// Sends a `GET` to the next endpoint as well if there is no response after `delay`. An endpoint that responds
    /// first in such a race is tried first from then on, so a frozen node delays only one read.
    pub fn with_hedged_reads(self, delay: Duration) -> Self {
        Self { hedge_after: Some(delay), ..self }
    }

    /// Repeats a request for the length of an election, as long as a node responds that it reaches no leader.
    pub fn waiting_for_elections(self) -> Self {
        Self { waits_for_elections: true, ..self }
    }

    /// Sets the idempotency key for this client's changes, instead of a random key for each.
    pub fn with_request(self, idempotency_key: Option<String>) -> Self {
        Self { idempotency_key, ..self }
    }

    /// Returns a client that uses only the first endpoint.
    pub fn local(&self) -> Self {
        Self { endpoints: self.endpoints.iter().take(1).cloned().collect(), ..self.clone() }
    }

    /// Returns a flag that is set once the cluster has accepted a modifying request from this client or one of its
    /// clones.
    pub fn changed(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.changed)
    }

    /// Returns the endpoints in the order in which they are tried.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns a client for a single other endpoint, such as a worker.
    pub fn at(&self, endpoint: &str) -> Self {
        Self { endpoints: vec![endpoint.to_owned()], ..self.clone() }
    }

    /// Sets the timeout of one attempt, for a request that takes longer than usual.
    pub fn within(self, attempt_timeout: Duration) -> Self {
        Self { attempt_timeout, ..self }
    }

    /// Sends a `GET` request and decodes the JSON response.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, E> {
        Ok(self.read(Request::new(Method::Get, path)).await?)
    }

    /// Sends a `POST` request that changes nothing, such as a dry run or a simulation.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, E> {
        Ok(self.read(Request::new(Method::Post, path).json(body)).await?)
    }

    /// Sends raw bytes in a `POST` request, which must be safe to deliver twice.
    pub async fn send<T: DeserializeOwned>(&self, path: &str, body: Bytes) -> Result<T, E> {
        let request = Request::new(Method::Post, path);
        let request = request.header("content-type", "application/octet-stream");
        let sent = self.read(Request { body, ..request }).await.map_err(|error| match error {
            ApiError::Unreachable { tried, .. } => ApiError::Unreachable {
                tried,
                hint: Some("the request may have taken effect; it is safe to repeat".to_owned()),
            },
            other => other,
        });
        Ok(sent?)
    }

    /// Only the decoding is compiled for each `T`.
    async fn read<T: DeserializeOwned>(&self, request: Request) -> Result<T, ApiError> {
        let mut read = Read::new(self, &request);
        loop {
            let body = read.next_response().await?;
            match serde_json::from_slice(&body) {
                Ok(value) => {
                    read.accept();
                    return Ok(value);
                }
                Err(error) => read.reject(&error),
            }
        }
    }

    /// Sends a modifying request with an idempotency key, so that it takes effect at most once.
    pub async fn change(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<Accepted, E> {
        let request = match method {
            // A `DELETE` needs no body, because the path identifies its target.
            Method::Get | Method::Delete => Request::new(method, path),
            Method::Post => Request::new(method, path).json(body),
        };
        let accepted = self.send_change(request).await?;
        self.changed.store(true, Ordering::Relaxed);
        Ok(accepted)
    }

    async fn send_change(&self, request: Request) -> Result<Accepted, ApiError> {
        let key = self.idempotency_key.clone().unwrap_or_else(|| {
            format!("{:016x}{:016x}", self.random.next_u64(), self.random.next_u64())
        });
        let request = request.header("idempotency-key", &key);
        let mut election = ElectionWait::new(self.waits_for_elections);
        loop {
            let mut tried = Vec::new();
            for endpoint in &self.endpoints {
                match self.try_endpoint(endpoint, &request).await {
                    EndpointOutcome::Answer(reply) => return decode_accepted(&reply, &key),
                    EndpointOutcome::Rejected(problem) => return Err(ApiError::Refused(problem)),
                    EndpointOutcome::Retryable(failure) => tried.push(failure),
                    EndpointOutcome::NoLeader(failure) => {
                        election.suspect();
                        tried.push(failure);
                    }
                    EndpointOutcome::Unknown(failure) => {
                        tried.push(failure);
                        return self.resolve_unknown_outcome(&request, &key, tried).await;
                    }
                }
            }
            if !election.pause().await {
                return Err(unreachable_error(tried));
            }
        }
    }

    /// Returns the event stream from the first endpoint that opens one.
    pub async fn events(&self, path: &str) -> Result<Events, E> {
        self.open(|endpoint| self.transport.events(endpoint, path)).await
    }

    /// Streams a response body of any length from the first endpoint that serves it.
    pub async fn download(&self, path: &str) -> Result<Download, E> {
        self.open(|endpoint| self.transport.download(endpoint, path, self.attempt_timeout)).await
    }

    async fn open<'a, T, F>(&'a self, open: impl Fn(&'a str) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<Result<T, Reply>, SendError>>,
    {
        let mut tried = Vec::new();
        for endpoint in &self.endpoints {
            match while_busy(|| open(endpoint), |it| it.as_ref().err()).await {
                Ok(Ok(opened)) => return Ok(opened),
                Ok(Err(reply)) => match problem_of(&reply) {
                    problem if (400..429).contains(&problem.status) => {
                        return Err(ApiError::Refused(Box::new(problem)).into());
                    }
                    later => tried.push(FailedEndpoint::new(endpoint, later.detail)),
                },
                Err(SendError::NotSent(cause) | SendError::NoAnswer(cause)) => {
                    tried.push(FailedEndpoint::new(endpoint, cause));
                }
            }
        }
        Err(unreachable_error(tried).into())
    }

    async fn try_endpoint(&self, endpoint: &str, request: &Request) -> EndpointOutcome {
        let mut at = endpoint.to_owned();
        let mut request = request.clone();
        for _ in 0..=REDIRECTS_MAX {
            let place = |cause: String| FailedEndpoint {
                endpoint: if at == endpoint { at.clone() } else { format!("{endpoint} → {at}") },
                cause,
            };
            let send = || self.transport.send(&at, &request, self.attempt_timeout);
            let reply = match while_busy(send, |it| Some(it)).await {
                Ok(reply) => reply,
                // A follower redirects to its old leader until it has noticed the loss.
                Err(SendError::NotSent(cause)) if at != endpoint => {
                    return EndpointOutcome::NoLeader(place(cause));
                }
                Err(SendError::NotSent(cause)) => return EndpointOutcome::Retryable(place(cause)),
                Err(SendError::NoAnswer(cause)) => return EndpointOutcome::Unknown(place(cause)),
            };
            match reply.status {
                200..=299 => return EndpointOutcome::Answer(reply),
                307 | 308 => match redirect_target(&reply, &request.path) {
                    Some((next, path)) => {
                        at = next.unwrap_or(at);
                        request.path = path;
                    }
                    None => {
                        return EndpointOutcome::NoLeader(place("it names no leader".to_owned()));
                    }
                },
                status => {
                    let problem = problem_of(&reply);
                    return match (status, problem.name()) {
                        (_, "outcome_unknown") | (500 | 502 | 504, _) => {
                            EndpointOutcome::Unknown(place(problem.detail))
                        }
                        (503, "no_leader" | "no_quorum") => {
                            EndpointOutcome::NoLeader(place(problem.detail))
                        }
                        (429 | 503, _) => EndpointOutcome::Retryable(place(problem.detail)),
                        _ => EndpointOutcome::Rejected(Box::new(problem)),
                    };
                }
            }
        }
        let cause = format!("redirected more than {REDIRECTS_MAX} times, last to {at}");
        EndpointOutcome::Retryable(FailedEndpoint::new(endpoint, cause))
    }
}

/// Repeats a request after the wait that a response with status 429 asks for.
async fn while_busy<T, F: Future<Output = Result<T, SendError>>>(
    send: impl Fn() -> F,
    reply: fn(&T) -> Option<&Reply>,
) -> Result<T, SendError> {
    let deadline = Instant::now() + BUSY_WAIT_MAX;
    loop {
        let response = send().await?;
        let busy = reply(&response).filter(|it| it.status == 429);
        let wait =
            busy.and_then(|it| it.header("retry-after")?.parse().ok()).map(Duration::from_secs);
        match wait.filter(|it| *it < deadline.saturating_duration_since(Instant::now())) {
            Some(wait) => tokio::time::sleep(wait).await,
            None => return Ok(response),
        }
    }
}

fn unreachable_error(tried: Vec<FailedEndpoint>) -> ApiError {
    let hint = "nothing was changed, and it is safe to retry; to query one node without a quorum: \
                cryptorun status --local";
    ApiError::Unreachable { tried, hint: Some(hint.to_owned()) }
}

fn decode_accepted(reply: &Reply, key: &str) -> Result<Accepted, ApiError> {
    if reply.body.is_empty() {
        return Ok(Accepted { index: 0, outcome: Outcome::Done });
    }
    serde_json::from_slice(&reply.body).map_err(|e| {
        let cause = format!("accepted, but the response cannot be decoded: {e}");
        ApiError::Unknown { key: key.to_owned(), tried: vec![FailedEndpoint::new("answer", cause)] }
    })
}

/// Returns a redirect's target: the host, if it names one, and the path.
fn redirect_target(reply: &Reply, path: &str) -> Option<(Option<String>, String)> {
    if let Some(location) = reply.header("location") {
        let Some(rest) = location.split_once("://").map(|(_, rest)| rest) else {
            return location.starts_with('/').then(|| (None, location.to_owned()));
        };
        let slash = rest.find('/');
        let host = rest[..slash.unwrap_or(rest.len())].to_owned();
        let path = slash.map_or(path.to_owned(), |at| rest[at..].to_owned());
        return Some((Some(host), path));
    }
    problem_of(reply).leader.map(|leader| (Some(leader), path.to_owned()))
}

fn problem_of(reply: &Reply) -> Problem {
    serde_json::from_slice(&reply.body).unwrap_or_else(|_| {
        let text = String::from_utf8_lossy(&reply.body);
        let text: String = text.trim().chars().take(200).collect();
        Problem {
            status: reply.status,
            detail: match text.is_empty() {
                true => format!("status {} with an empty body", reply.status),
                false => format!("it answered {}: {text}", reply.status),
            },
            ..Problem::default()
        }
    })
}

/// Percent-encodes a value for use in a query string.
pub fn query(value: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    value.bytes().map(encode).collect()
}
