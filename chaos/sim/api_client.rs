//! Calls a node's API over the simulated network, in place of HTTP and TLS.

use crate::dishonest_leader::forge_response;
use crate::invariants::Event;
use crate::net::{await_reply, identity, spawn};
use crate::network::region_id_of;
use crate::node::NodeHandle;
use crate::world::World;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_client::session::control::{Call, CallFailed, Control};
use cryptorun_control::caller::Caller;
use cryptorun_control::problem::RequestFailure;
use cryptorun_control::service::{KnownVersions, Service};
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::RenewRequest;
use cryptorun_platform::https::SseStream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The reason that an API call returned no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestError {
    /// The node is not running, so the request was not executed.
    Refused,
    /// The call timed out. The request may have been executed.
    OutcomeUnknown,
}

/// Calls the API of node `to` and waits up to `max_wait`. A timeout does not cancel the request.
pub(crate) async fn call_api<T, A, F>(
    world: &Arc<World>,
    from: u64,
    to: u64,
    max_wait: Duration,
    operation: A,
) -> Result<T, RequestError>
where
    T: Send + 'static,
    A: FnOnce(Service) -> F + Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let (response_tx, response_rx) = oneshot::channel();
    let carrier = world.clone();
    spawn(world, async move {
        if !carrier.transmit(from, to, false).await {
            return;
        }
        let Some(NodeHandle { api, lifetime_id, .. }) = carrier.node(to) else {
            if carrier.transmit(to, from, true).await {
                drop(response_tx.send(Err(RequestError::Refused)));
            }
            return;
        };
        let answer = operation(api).await;
        if carrier.is_alive(to, lifetime_id) && carrier.transmit(to, from, true).await {
            drop(response_tx.send(Ok(answer)));
        }
    });
    await_reply(response_rx, max_wait).await.unwrap_or(Err(RequestError::OutcomeUnknown))
}

/// Returns the caller identity that a certificate for this address and name would carry.
pub(crate) fn caller(address: u64, name: &str) -> Option<Caller> {
    Caller::new(Arc::new(identity(address, name)), Some("01".into())).ok()
}

/// The transport from a worker or application to the nodes. Endpoint 0 is the node in its own region.
pub(crate) struct SimControl {
    pub world: Arc<World>,
    pub address: u64,
    pub lifetime_id: u64,
}

impl SimControl {
    fn emit_renewal(&self, call: &Call) {
        let session = call.path.strip_prefix("/v1/sessions/");
        let session = session.and_then(|rest| rest.split('?').next()?.strip_suffix("/renew"));
        let Some(session) = session else { return };
        if let Ok(request) = serde_json::from_slice::<RenewRequest>(&call.body) {
            let (worker, seq) = (self.address, request.seq);
            self.world.emit(&Event::RenewalSent { worker, session, seq });
        }
    }

    /// Returns the id of the node that an endpoint index refers to.
    pub fn node_for_endpoint(address: u64, endpoint: usize) -> u64 {
        let endpoint = u64::try_from(endpoint).unwrap_or(0);
        1 + (region_id_of(address) - 1 + endpoint) % 3
    }
}

#[async_trait]
impl Control for SimControl {
    fn endpoints(&self) -> usize {
        3
    }

    async fn send(
        &self,
        endpoint: usize,
        call: Call,
        timeout: Duration,
    ) -> Result<(u16, Bytes), CallFailed> {
        if !self.world.is_alive(self.address, self.lifetime_id) {
            std::future::pending::<()>().await;
        }
        let (from, to) = (self.address, Self::node_for_endpoint(self.address, endpoint));
        self.emit_renewal(&call);
        let sender = crate::worker::certificate_name(from);
        let is_dishonest = self.world.state().forged_grant.is_some();
        let handle = move |api: Service| async move {
            match route(&api, from, &sender, &call, is_dishonest).await {
                Ok(body) => (200, body),
                Err(error) => (error.status(), to_json(&error.problem())),
            }
        };
        let response = call_api(&self.world, from, to, timeout, handle).await;
        let response =
            response.map(|(status, body)| (status, forge_response(&self.world, from, body)));
        response.map_err(|error| match error {
            RequestError::Refused => {
                CallFailed { sent: false, what: format!("node {to} does not listen") }
            }
            RequestError::OutcomeUnknown => {
                CallFailed { sent: true, what: format!("no answer of node {to}") }
            }
        })
    }

    async fn directives(&self, _endpoint: usize, _session: &str) -> Option<SseStream> {
        None // There is no event stream here, because `session::push_directives` delivers the directives.
    }
}

/// Executes a call. With `sends_all`, a renewal's response repeats the directives and users that the worker knows.
async fn route(
    api: &Service,
    address: u64,
    name: &str,
    call: &Call,
    sends_all: bool,
) -> Result<Bytes, RequestFailure> {
    let caller = caller(address, name).ok_or(RequestFailure::NoLeader)?;
    let (path, query) = call.path.split_once('?').unwrap_or((&call.path, ""));
    let known = |name: &str| {
        let named = |pair: &str| pair.strip_prefix(name)?.strip_prefix('=')?.parse().ok();
        query.split('&').find_map(named).filter(|_| !sends_all)
    };
    let known = KnownVersions {
        directives_index: known("directed"),
        users_version: known("people"),
        venue_time: known("venues").map(WallTime),
    };
    let parts: Vec<&str> = path.trim_start_matches('/').split('/').collect();
    let session = |key: &str| key.parse::<SessionKey>().map_err(RequestFailure::bad_request);
    Ok(match (call.method.as_str(), parts.as_slice()) {
        ("POST", ["v1", "sessions"]) => {
            to_json(&api.open_session(&caller, parse_body(call)?).await?)
        }
        ("POST", ["v1", "sessions", key, "renew"]) => {
            to_json(&api.renew(&caller, session(key)?, parse_body(call)?, known).await?)
        }
        ("POST", ["v1", "sessions", key, "handover"]) => {
            to_json(&api.handover(&caller, session(key)?, parse_body(call)?).await?)
        }
        ("POST", ["v1", "sessions", key, "release"]) => {
            to_json(&api.release(&caller, session(key)?, parse_body(call)?).await?)
        }
        ("POST", ["v1", "sessions", key, "comparisons"]) => {
            let (session, found) = (session(key)?, parse_body(call)?);
            to_json(
                &api.compared_trades(&caller, call.idempotency.as_deref(), session, found).await?,
            )
        }
        ("POST", ["v1", "sessions", key, "universe"]) => {
            to_json(&api.record_universe(&caller, session(key)?, parse_body(call)?).await?)
        }
        ("GET", ["v1", "assignment"]) => to_json(&api.assignment(&caller)?),
        ("POST", ["v1", "roster", "entries"]) => {
            to_json(&api.offer_roster(&caller, parse_body(call)?).await?)
        }
        ("POST", ["v1", "roster", "workers"]) => {
            to_json(&api.offer_worker_key(&caller, parse_body(call)?).await?)
        }
        ("DELETE", ["v1", "sessions", key]) => {
            to_json(&api.end_session(&caller, session(key)?).await?)
        }
        _ => return Err(RequestFailure::not_found(call.path.clone())),
    })
}

fn parse_body<T: DeserializeOwned>(call: &Call) -> Result<T, RequestFailure> {
    serde_json::from_slice(&call.body)
        .map_err(|error| RequestFailure::bad_request(error.to_string()))
}

fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).map(Bytes::from).unwrap_or_default()
}
