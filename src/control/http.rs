//! Serves the admin API over HTTP and mutual TLS, with RFC 9457 errors.
//!
//! Handlers only translate between HTTP and the operations in [`crate::service`]. A request's identity comes from its
//! connection's certificate. This layer limits headers, bodies, request rates and response times.

mod audit;
mod cluster;
mod dispatch;
mod extract;
pub mod health;
mod history;
mod json;
mod leases;
mod notify;
mod promotions;
mod reads;
mod regions;
mod responses;
mod reviews;
mod roster;
mod routes;
mod rules;
mod sessions;

pub use dispatch::Dispatcher;
pub use responses::Limiter;

use crate::caller::{Caller, Permission, check};
use crate::service::Service;
use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use cryptorun_core::model::users::Role;
use cryptorun_platform::net::Peer;
use extract::ApiCall;
use json::{Json, JsonResult};
use std::ops::Deref;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The size limit of a request body, well above what any valid request needs.
pub const BODY_BYTES_MAX: usize = 1 << 20;

/// The OpenAPI document that the node serves. `tests/openapi.rs` keeps it up to date.
pub(crate) const OPENAPI: &str = include_str!("../../docs/openapi.json");

/// Shared state of the handlers. Cheap to clone, because every middleware layer holds a copy.
#[derive(Clone)]
pub(crate) struct HttpState(Arc<HttpStateInner>);

pub(crate) struct HttpStateInner {
    pub service: Service,
    pub limiter: Limiter,
    /// Ends streaming responses when the node shuts down.
    pub stop: CancellationToken,
    pub scope_cache: reads::ScopeCache,
}

impl Deref for HttpState {
    type Target = HttpStateInner;

    fn deref(&self) -> &HttpStateInner {
        &self.0
    }
}

/// Builds the request handler for the admin API and the health routes.
pub fn dispatcher(service: Service, limiter: Limiter, stop: CancellationToken) -> Dispatcher {
    let scope_cache = reads::ScopeCache::default();
    let web = HttpState(Arc::new(HttpStateInner { service, limiter, stop, scope_cache }));
    Dispatcher { router: router(web.clone()), web }
}

fn router(web: HttpState) -> Router {
    let v1 = routes::router(&web)
        .fallback(responses::route_not_found)
        .method_not_allowed_fallback(responses::method_not_allowed)
        .with_state(web.clone());
    health::routes(web.service.clone())
        .route_layer(middleware::from_fn_with_state(web.clone(), guard_health))
        .merge(v1)
        .layer(middleware::from_fn_with_state(web, responses::middleware))
}

/// Rejects a certificate without a role. Reads only local state, so that a node without a quorum can be scraped.
async fn guard_health(State(web): State<HttpState>, request: Request, next: Next) -> Response {
    let may_read = |peer: &Peer| {
        let caller = Caller::of(peer)?;
        web.service.read_machine(|machine, _| {
            caller.require_admitted(machine)?;
            caller.require_own_key(machine)?;
            match machine.cluster() {
                Some(_) => check(
                    &caller.actor,
                    machine,
                    Permission::RoleOrWorker(Role::Reader),
                    None,
                    None,
                ),
                None => Ok(()),
            }
        })
    };
    match extract::peer_of(request.extensions()).map_or(Ok(()), may_read) {
        Ok(()) => next.run(request).await,
        Err(denied) => denied.into_response(),
    }
}
