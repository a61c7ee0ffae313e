//! Finds out whether a modifying request took effect after it was sent but got no response.

use super::transport::{Method, Reply, Request};
use super::{ApiError, Client, EndpointOutcome, FailedEndpoint, decode_accepted};
use cryptorun_core::model::command::CommandResult;
use cryptorun_core::wire::{Accepted, Problem};
use serde::Deserialize;
use std::time::Duration;

/// Number of passes over all endpoints. With the pauses between them, the passes outlast a leader election in every
/// timing profile.
const LOOKUP_ROUNDS: u32 = 5;
const ROUND_DELAY: Duration = Duration::from_secs(2);

/// The response to `GET /v1/requests/{key}`.
#[derive(Deserialize)]
struct RequestRecord {
    index: u64,
    answer: CommandResult,
}

enum KeyLookup {
    Answer(Result<Accepted, ApiError>),
    /// A quorum confirmed that no request with this key has been committed.
    Absent,
    Failed(FailedEndpoint),
}

impl<E: From<ApiError>> Client<E> {
    pub(super) async fn resolve_unknown_outcome(
        &self,
        request: &Request,
        key: &str,
        mut tried: Vec<FailedEndpoint>,
    ) -> Result<Accepted, ApiError> {
        for round in 0..LOOKUP_ROUNDS {
            if round > 0 {
                tokio::time::sleep(ROUND_DELAY).await;
            }
            for endpoint in &self.endpoints {
                match self.look_up_key(endpoint, key).await {
                    KeyLookup::Answer(answer) => return answer,
                    KeyLookup::Failed(failure) => record_failure(&mut tried, failure),
                    // Resend with the same key: if the original still arrives, only one of the two takes effect.
                    KeyLookup::Absent => match self.try_endpoint(endpoint, request).await {
                        EndpointOutcome::Answer(reply) => return decode_accepted(&reply, key),
                        EndpointOutcome::Rejected(problem) => {
                            return Err(ApiError::Refused(problem));
                        }
                        EndpointOutcome::Retryable(failure)
                        | EndpointOutcome::NoLeader(failure)
                        | EndpointOutcome::Unknown(failure) => record_failure(&mut tried, failure),
                    },
                }
            }
        }
        Err(ApiError::Unknown { key: key.to_owned(), tried })
    }

    async fn look_up_key(&self, endpoint: &str, key: &str) -> KeyLookup {
        let path = format!("/v1/requests/{key}?consistency=linearizable");
        match self.try_endpoint(endpoint, &Request::new(Method::Get, &path)).await {
            EndpointOutcome::Answer(reply) => decode_lookup(&reply, endpoint),
            EndpointOutcome::Rejected(problem) if problem.status == 404 => KeyLookup::Absent,
            EndpointOutcome::Rejected(problem) => {
                KeyLookup::Failed(FailedEndpoint::new(endpoint, problem.detail))
            }
            EndpointOutcome::Retryable(failure)
            | EndpointOutcome::NoLeader(failure)
            | EndpointOutcome::Unknown(failure) => KeyLookup::Failed(failure),
        }
    }
}

fn decode_lookup(reply: &Reply, endpoint: &str) -> KeyLookup {
    match serde_json::from_slice::<RequestRecord>(&reply.body) {
        Ok(RequestRecord { index, answer: Ok(outcome) }) => {
            KeyLookup::Answer(Ok(Accepted { index, outcome }))
        }
        Ok(RequestRecord { answer: Err(refusal), .. }) => {
            KeyLookup::Answer(Err(ApiError::Refused(Box::new(Problem {
                kind: format!("https://cryptorun.dev/problems/{}", refusal.kind()),
                title: refusal.kind().replace('_', " "),
                status: 409,
                detail: refusal.to_string(),
                predicates: refusal.predicates().to_vec(),
                ..Problem::default()
            }))))
        }
        Err(e) => KeyLookup::Failed(FailedEndpoint {
            endpoint: endpoint.to_owned(),
            cause: format!("cannot decode its response about the request: {e}"),
        }),
    }
}

/// Records a failure. Keeps the latest cause for each endpoint, in the order in which they were first tried.
fn record_failure(tried: &mut Vec<FailedEndpoint>, failure: FailedEndpoint) {
    match tried.iter_mut().find(|known| known.endpoint == failure.endpoint) {
        Some(known) => *known = failure,
        None => tried.push(failure),
    }
}
