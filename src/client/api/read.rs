//! Sends a read to one endpoint after another, until the caller accepts a response.

use super::election::ElectionWait;
use super::transport::{Method, Request};
use super::{ApiError, Client, EndpointOutcome, FailedEndpoint, unreachable_error};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(super) struct Read<'a, E> {
    client: &'a Client<E>,
    request: &'a Request,
    hedge_after: Option<Duration>,
    /// The endpoints that have not been asked, as indexes that wrap around.
    waiting: Range<usize>,
    in_flight: FuturesUnordered<BoxFuture<'a, (usize, EndpointOutcome)>>,
    /// The endpoint of the last response.
    responder: usize,
    tried: Vec<FailedEndpoint>,
    election: ElectionWait,
}

impl<'a, E: From<ApiError>> Read<'a, E> {
    pub fn new(client: &'a Client<E>, request: &'a Request) -> Self {
        let hedge_after = client.hedge_after.filter(|_| request.method == Method::Get);
        let first = hedge_after.map_or(0, |_| client.fastest_endpoint.load(Ordering::Relaxed));
        let waiting = first..first + client.endpoints.len();
        let (in_flight, responder, tried) = Default::default();
        let election = ElectionWait::new(client.waits_for_elections);
        Self { client, request, hedge_after, waiting, in_flight, responder, tried, election }
    }

    /// Returns the body of the next successful response.
    pub async fn next_response(&mut self) -> Result<Bytes, ApiError> {
        let (client, request) = (self.client, self.request);
        loop {
            if let Some(at) = self.waiting.next().map(|at| at % client.endpoints.len()) {
                let ask =
                    async move { (at, client.try_endpoint(&client.endpoints[at], request).await) };
                self.in_flight.push(Box::pin(ask));
            }
            let next = match self.hedge_after.filter(|_| !self.waiting.is_empty()) {
                Some(delay) => match tokio::time::timeout(delay, self.in_flight.next()).await {
                    Ok(next) => next,
                    Err(_) => continue,
                },
                None => self.in_flight.next().await,
            };
            let Some((at, outcome)) = next else {
                let tried = std::mem::take(&mut self.tried);
                if !self.election.pause().await {
                    return Err(unreachable_error(tried));
                }
                self.waiting.end += client.endpoints.len();
                continue;
            };
            match outcome {
                EndpointOutcome::Answer(reply) => {
                    self.responder = at;
                    return Ok(reply.body);
                }
                EndpointOutcome::Rejected(problem) => return Err(ApiError::Refused(problem)),
                EndpointOutcome::NoLeader(failure) => {
                    self.election.suspect();
                    self.tried.push(failure);
                }
                EndpointOutcome::Retryable(failure) | EndpointOutcome::Unknown(failure) => {
                    self.tried.push(failure);
                }
            }
        }
    }

    /// Ends the read. If the last response won a race, its endpoint is tried first from now on.
    pub fn accept(self) {
        if !self.in_flight.is_empty() {
            self.client.fastest_endpoint.store(self.responder, Ordering::Relaxed);
        }
    }

    /// Counts the last response as a failure of its endpoint.
    pub fn reject(&mut self, error: &serde_json::Error) {
        let cause = format!("cannot decode its response: {error}");
        self.tried.push(FailedEndpoint::new(&self.client.endpoints[self.responder], cause));
    }
}
