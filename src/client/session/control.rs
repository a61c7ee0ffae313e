//! Requests to the control plane, which go to the local region's node first and then to the others.
//!
//! Each call reports its outcome: succeeded, refused, certainly not sent, or unknown. The caller decides which to
//! retry.

use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::model::refusal::NOT_GRANTED;
use cryptorun_core::wire::Problem;
use cryptorun_platform::https::{HttpError, HttpsClient, HttpsRequest, SseStream};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use hyper::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The transport to the control plane. Each call makes one attempt at one endpoint.
#[async_trait]
pub trait Control: Send + Sync {
    /// Returns the number of endpoints. The first is the local region's node.
    fn endpoints(&self) -> usize;

    async fn send(
        &self,
        endpoint: usize,
        call: Call,
        timeout: Duration,
    ) -> Result<(u16, Bytes), CallFailed>;

    /// Opens the event stream on which the controller sends its directives for this session, or returns `None` if the
    /// stream is unavailable.
    async fn directives(&self, endpoint: usize, session: &str) -> Option<SseStream>;
}

#[derive(Clone, Debug)]
pub struct Call {
    pub method: Method,
    pub path: String,
    pub body: Bytes,
    pub idempotency: Option<String>,
}

/// A call that got no usable response.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{what}")]
pub struct CallFailed {
    /// Whether the request may have taken effect.
    pub sent: bool,
    pub what: String,
}

/// The outcome of a call to the control plane.
#[derive(Debug)]
pub enum Answer<T> {
    Done(T),
    /// The state machine refused the request, so the refusal is authoritative.
    Refused(Problem),
    /// No node was reachable, or none returned an authoritative response.
    NoAnswer(CallFailed),
}

pub struct HttpsControl {
    client: HttpsClient,
    endpoints: Vec<String>,
}

impl HttpsControl {
    pub fn new(client: HttpsClient, endpoints: Vec<String>) -> Self {
        Self { client, endpoints }
    }
}

/// An event stream that is idle for this long is considered dead. Nodes send a keep-alive comment every few seconds.
const EVENTS_IDLE: Duration = Duration::from_secs(20);

#[async_trait]
impl Control for HttpsControl {
    fn endpoints(&self) -> usize {
        self.endpoints.len()
    }

    async fn send(
        &self,
        endpoint: usize,
        call: Call,
        timeout: Duration,
    ) -> Result<(u16, Bytes), CallFailed> {
        let mut request = match call.body.is_empty() {
            true => HttpsRequest { method: call.method, ..HttpsRequest::get(call.path) },
            false => HttpsRequest::json(call.method, call.path, call.body),
        };
        if let Some(key) = call.idempotency {
            request = request.header("idempotency-key", key);
        }
        let answer = self.client.send(&self.endpoints[endpoint], request, timeout).await;
        answer.map(|r| (r.status.as_u16(), r.body)).map_err(|error: HttpError| CallFailed {
            sent: !error.is_safe_to_retry(),
            what: error.to_string(),
        })
    }

    async fn directives(&self, endpoint: usize, session: &str) -> Option<SseStream> {
        let path = format!("/v1/sessions/{session}/directives");
        match self.client.events(&self.endpoints[endpoint], &path, None, EVENTS_IDLE).await {
            Ok(events) => Some(events),
            Err(error) => {
                tracing::debug!(%error, "no directive stream");
                None
            }
        }
    }
}

/// Tries the endpoints in turn, starting with the one that last responded successfully.
pub struct Caller {
    control: Arc<dyn Control>,
    preferred: AtomicUsize,
}

impl Caller {
    pub fn new(control: Arc<dyn Control>) -> Self {
        Self { control, preferred: AtomicUsize::new(0) }
    }

    pub fn control(&self) -> &Arc<dyn Control> {
        &self.control
    }

    pub fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed)
    }

    /// Makes the local region's node the first endpoint to be tried again.
    pub fn prefer_local_node(&self) {
        self.preferred.store(0, Ordering::Relaxed);
    }

    /// Makes one attempt at one endpoint.
    pub async fn once<T: DeserializeOwned>(
        &self,
        endpoint: usize,
        call: Call,
        timeout: Duration,
    ) -> Answer<T> {
        match self.control.send(endpoint, call, timeout).await {
            Err(failed) => Answer::NoAnswer(failed),
            Ok((200..=299, body)) => match serde_json::from_slice(&body) {
                Ok(answer) => {
                    self.preferred.store(endpoint, Ordering::Relaxed);
                    Answer::Done(answer)
                }
                Err(error) => {
                    let what = format!("an answer cannot be read: {error}");
                    Answer::NoAnswer(CallFailed { sent: true, what })
                }
            },
            Ok((status, body)) => {
                let problem: Problem = serde_json::from_slice(&body).unwrap_or_else(|_| Problem {
                    status,
                    detail: String::from_utf8_lossy(&body).chars().take(200).collect(),
                    ..Problem::default()
                });
                // Only these statuses are authoritative refusals by the cluster. Any other status means that the node
                // could not obtain a decision.
                match status {
                    404 | 409 | 410 | 412 | 422 => Answer::Refused(problem),
                    403 if problem.name() == NOT_GRANTED => Answer::Refused(problem),
                    _ => {
                        let what = format!("{status}: {}", problem.detail);
                        Answer::NoAnswer(CallFailed { sent: status >= 500, what })
                    }
                }
            }
        }
    }

    /// Tries each endpoint once, until one returns a result or a refusal.
    pub async fn ask<T: DeserializeOwned>(&self, call: Call, timeout: Duration) -> Answer<T> {
        self.ask_patiently(call, timeout, timeout).await
    }

    /// Works like [`Self::ask`] with `interval` as its timeout, but accepts the response to an attempt until `limit`.
    /// It keeps trying the endpoints in turn until each one's first attempt has ended. So neither a dead node nor a
    /// change of leader delays the call for long, and a slow commit does not fail it.
    pub(crate) async fn ask_patiently<T: DeserializeOwned>(
        &self,
        call: Call,
        interval: Duration,
        limit: Duration,
    ) -> Answer<T> {
        let (count, first) = (self.control.endpoints(), self.preferred());
        let (mut in_flight, mut sent, mut causes) = (FuturesUnordered::new(), false, Vec::new());
        let (mut attempts, mut is_due) = (0, true);
        while causes.len() < count {
            if is_due {
                let (at, is_first) = ((first + attempts) % count, attempts < count);
                in_flight.push(self.once(at, call.clone(), limit).map(move |it| (is_first, it)));
                attempts += 1;
            }
            is_due = tokio::select! {
                biased;
                Some((is_first, answer)) = in_flight.next() => {
                    let Answer::NoAnswer(failed) = answer else { return answer };
                    sent |= failed.sent;
                    causes.extend(is_first.then_some(failed.what));
                    attempts < count
                }
                () = tokio::time::sleep(interval), if interval < limit => true,
            };
        }
        sent |= !in_flight.is_empty();
        causes.dedup();
        let what = match causes.is_empty() {
            true => "no control endpoint is configured".to_owned(),
            false => causes.join("; "),
        };
        Answer::NoAnswer(CallFailed { sent, what })
    }
}

/// Builds a `POST` call with a JSON body. A value that cannot be serialized is a bug, and results in an empty body.
pub fn post(path: impl Into<String>, body: &impl Serialize) -> Call {
    let body = serde_json::to_vec(body).map(Bytes::from).unwrap_or_default();
    Call { method: Method::POST, path: path.into(), body, idempotency: None }
}

pub fn get(path: impl Into<String>) -> Call {
    Call { method: Method::GET, path: path.into(), body: Bytes::new(), idempotency: None }
}

pub fn delete(path: impl Into<String>) -> Call {
    Call { method: Method::DELETE, path: path.into(), body: Bytes::new(), idempotency: None }
}
