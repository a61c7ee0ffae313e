//! Resolves the outcome of a change that was sent but got no response.

use super::transport::{Method, Reply, Request};
use super::{ApiError, Client, FailedEndpoint, Heard, accepted};
use cryptorun_core::model::command::Answer;
use cryptorun_core::wire::{Accepted, Problem};
use serde::Deserialize;
use std::time::Duration;

/// Number of passes over all endpoints. With the pauses between them, this outlasts an election in any profile.
const ROUNDS: u32 = 5;
const PAUSE: Duration = Duration::from_secs(2);

/// The response to `GET /v1/requests/{key}`.
#[derive(Deserialize)]
struct Known {
    index: u64,
    answer: Answer,
}

enum Told {
    Answer(Result<Accepted, ApiError>),
    /// A quorum confirmed that no request with this key has been committed.
    Absent,
    Nothing(FailedEndpoint),
}

impl<E: From<ApiError>> Client<E> {
    pub(super) async fn settle(
        &self,
        request: &Request,
        key: &str,
        mut tried: Vec<FailedEndpoint>,
    ) -> Result<Accepted, ApiError> {
        for round in 0..ROUNDS {
            if round > 0 {
                tokio::time::sleep(PAUSE).await;
            }
            for endpoint in &self.endpoints {
                match self.told(endpoint, key).await {
                    Told::Answer(answer) => return answer,
                    Told::Nothing(one) => note(&mut tried, one),
                    // Resend with the same key: if the original still arrives, only one of the two takes effect.
                    Told::Absent => match self.hear(endpoint, request).await {
                        Heard::Answer(reply) => return accepted(&reply, key),
                        Heard::No(problem) => return Err(ApiError::Refused(problem)),
                        Heard::Later(one) | Heard::Open(one) => note(&mut tried, one),
                    },
                }
            }
        }
        Err(ApiError::Unknown { key: key.to_owned(), tried })
    }

    async fn told(&self, endpoint: &str, key: &str) -> Told {
        let path = format!("/v1/requests/{key}?consistency=linearizable");
        match self.hear(endpoint, &Request::new(Method::Get, &path)).await {
            Heard::Answer(reply) => read(&reply, endpoint),
            Heard::No(problem) if problem.status == 404 => Told::Absent,
            Heard::No(problem) => Told::Nothing(FailedEndpoint {
                endpoint: endpoint.to_owned(),
                cause: problem.detail,
            }),
            Heard::Later(one) | Heard::Open(one) => Told::Nothing(one),
        }
    }
}

fn read(reply: &Reply, endpoint: &str) -> Told {
    match serde_json::from_slice::<Known>(&reply.body) {
        Ok(Known { index, answer: Ok(outcome) }) => Told::Answer(Ok(Accepted { index, outcome })),
        Ok(Known { answer: Err(refusal), .. }) => {
            Told::Answer(Err(ApiError::Refused(Box::new(Problem {
                kind: format!("https://cryptorun.dev/problems/{}", refusal.kind()),
                title: refusal.kind().replace('_', " "),
                status: 409,
                detail: refusal.to_string(),
                predicates: refusal.predicates().to_vec(),
                ..Problem::default()
            }))))
        }
        Err(e) => Told::Nothing(FailedEndpoint {
            endpoint: endpoint.to_owned(),
            cause: format!("cannot decode its response about the request: {e}"),
        }),
    }
}

/// Records a failure. Keeps the latest cause for each endpoint, in the order in which they were first tried.
fn note(tried: &mut Vec<FailedEndpoint>, one: FailedEndpoint) {
    match tried.iter_mut().find(|known| known.endpoint == one.endpoint) {
        Some(known) => *known = one,
        None => tried.push(one),
    }
}
