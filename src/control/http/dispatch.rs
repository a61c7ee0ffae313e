//! Request dispatch for the admin API. Renewals and reads of one scope are the most frequent requests, so they take a
//! fast path that bypasses the router.
//!
//! Invariant: both paths apply the same checks in the same order (rate, timeout, identity, role, path, query, body),
//! and produce the same responses and metrics. An unusually written URL goes through the router.

use super::HttpState;
use super::extract::{parse_query, read_body};
use super::reads::scope_response;
use super::responses::with_request_limits;
use super::sessions::parse_renewal;
use crate::caller::Caller;
use crate::problem::{ApiResult, RequestFailure};
use crate::routes::route;
use axum::Router;
use axum::http::request::Parts;
use axum::http::{Method, Request, Uri, header};
use axum::response::{IntoResponse, Response};
use cryptorun_core::model::session::SessionKey;
use cryptorun_platform::listener::{Handler, RequestBody};
use cryptorun_platform::net::Peer;
use std::pin::pin;

/// Sends each request on the admin API's port to the fast path or the router.
#[derive(Clone)]
pub struct Dispatcher {
    pub(super) web: HttpState,
    pub(crate) router: Router,
}

/// A frequent kind of request that is handled directly, bypassing the router.
#[derive(Debug, PartialEq, Eq)]
enum FastRoute<'a> {
    Renew { session: &'a str },
    Scope { tier: &'a str, group: &'a str },
}

impl<'a> FastRoute<'a> {
    fn of(method: &Method, path: &'a str) -> Option<Self> {
        let plain = |part: &&str| !part.is_empty() && !part.contains(['/', '%']);
        if *method == Method::POST {
            let session = path.strip_prefix("/v1/sessions/")?.strip_suffix("/renew")?;
            return Some(session).filter(plain).map(|session| Self::Renew { session });
        }
        if *method == Method::GET {
            let (tier, group) = path.strip_prefix("/v1/scopes/")?.split_once('/')?;
            let (tier, group) = (Some(tier).filter(plain)?, Some(group).filter(plain)?);
            return Some(Self::Scope { tier, group });
        }
        None
    }
}

impl Dispatcher {
    async fn dispatch_fast_route(&self, request: Request<RequestBody>, from: Peer) -> Response {
        let (head, body) = request.into_parts();
        let identity = from.id.clone();
        let answer = async {
            let answer = self.handle_fast(&head, body, from).await;
            answer.unwrap_or_else(RequestFailure::into_response)
        };
        // Pin the future in place. Passing it by value would store it twice in this function's future.
        with_request_limits(&self.web, &head.uri, Some(&identity), pin!(answer)).await
    }

    async fn handle_fast(
        &self,
        head: &Parts,
        body: RequestBody,
        from: Peer,
    ) -> ApiResult<Response> {
        match FastRoute::of(&head.method, head.uri.path()) {
            Some(FastRoute::Renew { session }) => {
                let route = const { route("post", "/v1/sessions/{id}/renew") };
                let caller = self.web.admit(&from, route)?;
                self.renew(&caller, session, &head.uri, body).await
            }
            Some(FastRoute::Scope { tier, group }) => {
                let route = const { route("get", "/v1/scopes/{tier}/{group}") };
                let caller = self.web.admit(&from, route)?;
                scope_response(&self.web, &caller, tier, group, parse_query(&head.uri)?).await
            }
            None => Err(RequestFailure::not_found(head.uri.path())),
        }
    }

    async fn renew(
        &self,
        caller: &Caller,
        session: &str,
        uri: &Uri,
        body: RequestBody,
    ) -> ApiResult<Response> {
        let body = read_body(body).await?;
        let session: SessionKey = session.parse().map_err(RequestFailure::bad_request)?;
        let (known, request) = (parse_query(uri)?, parse_renewal(&session, &body)?);
        let response = self.web.service.renew(caller, session, request, known).await?;
        let json = serde_json::to_vec(&response).map_err(RequestFailure::internal)?;
        Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response())
    }
}

impl Handler<Peer> for Dispatcher {
    fn handle(
        self,
        request: Request<RequestBody>,
        from: Peer,
    ) -> impl Future<Output = Response> + Send + 'static {
        let fast = FastRoute::of(request.method(), request.uri().path()).is_some();
        async move {
            match fast {
                true => self.dispatch_fast_route(request, from).await,
                false => self.router.handle(request, from).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusual_paths_go_through_the_router() {
        let renew = FastRoute::Renew { session: "w.00" };
        assert_eq!(FastRoute::of(&Method::POST, "/v1/sessions/w.00/renew"), Some(renew));
        let scope = FastRoute::Scope { tier: "warm", group: "global" };
        assert_eq!(FastRoute::of(&Method::GET, "/v1/scopes/warm/global"), Some(scope));
        for (method, path) in [
            (Method::GET, "/v1/sessions/w.00/renew"),
            (Method::POST, "/v1/sessions/w.00/x/renew"),
            (Method::POST, "/v1/sessions//renew"),
            (Method::POST, "/v1/sessions/renew"),
            (Method::POST, "/v1/sessions/w%2e00/renew"),
            (Method::GET, "/v1/scopes/warm"),
            (Method::GET, "/v1/scopes/warm/"),
            (Method::GET, "/v1/scopes/warm/global/x"),
            (Method::GET, "/v1/scopes/warm/glob%61l"),
            (Method::HEAD, "/v1/scopes/warm/global"),
        ] {
            assert_eq!(FastRoute::of(&method, path), None, "{method} {path}");
        }
    }
}
