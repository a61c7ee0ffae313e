//! The worker's data API and health port.
//!
//! Every response with data carries its token, position, watermark, age and authority. The authority is `primary`
//! only if the lease is live when the response is made. A request for newer data than the worker has gets 409.

mod cold;
mod data;
mod errors;
mod feeds;
mod forks;
mod health;
mod hot;
mod routes;
mod stream;
mod warm;

use crate::assembly::Shared;
use crate::fenced_log::fence::SinkView;
use crate::ingest::model::{Source, Symbol, VenueId};
use crate::scope::handle::{Rows, ScopeHandle};
use crate::warm::candles::Candles;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::Uri;
use axum::serve::Listener;
use axum::{Json, Router};
use cryptorun_client::session::lease_history::LeaseSpan;
use cryptorun_core::region::RegionName;
use cryptorun_core::scope::{Role, ScopeId, Tier};
use cryptorun_core::time::{Millis, WallTime};
use cryptorun_core::wire::{Credentials, PartitionState};
use cryptorun_platform::listener::{HttpVersion, serve_draining};
use cryptorun_platform::net::Peer;
use cryptorun_platform::tls::TlsStore;
use errors::{Refusal, problem};
use serde::Deserialize;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Rows in one answer; a week of minutes fits.
const ROWS_MAX: usize = 10_000;
const ROWS: usize = 500;
/// The longest a reader may wait for `min_position`.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Readers that are waited for when the worker stops; its files are closed after them.
const DRAIN_WITHIN: Duration = Duration::from_secs(1);

impl ScopeHandle {
    fn candles(&self) -> Result<&Candles, Refusal> {
        match &self.rows {
            Rows::Candles(candles) => Ok(candles),
            Rows::Tables(_) | Rows::None => {
                let text = format!("{} has no candles", self.sink.scope());
                Err(problem(400, "no_candles", &text))
            }
        }
    }
}

#[derive(Clone)]
pub struct Api {
    pub worker: Shared,
    pub tls: Arc<TlsStore>,
}

impl Deref for Api {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.worker
    }
}

/// Serves the routes of a port within the bounds that nodes' ports have: who is slow to ask, or asks
/// nothing, holds no connection for long.
pub async fn serve<L>(port: L, routes: Router, stop: CancellationToken)
where
    L: Listener<Io: HttpVersion>,
    L::Addr: Clone + Send + Sync + 'static,
{
    serve_draining(port, routes, stop, DRAIN_WITHIN).await;
}

/// Routes under mutual TLS.
pub fn api(api: Api) -> Router {
    routes::router(&api).merge(health::routes()).fallback(no_route).with_state(api)
}

/// Responds with 404 and points to the admin API, which such requests are usually meant for.
async fn no_route(State(api): State<Api>, uri: Uri) -> Refusal {
    let text = format!(
        "no route {}: this is the worker of {}; the admin API is served by the nodes, by default on port 7400",
        uri.path(),
        api.region
    );
    problem(404, "no_such_route", &text)
}

/// Routes in plain HTTP, loopback by default.
pub fn health(api: Api) -> Router {
    health::routes().fallback(no_route).with_state(api)
}

#[derive(Deserialize)]
struct ScopeQuery {
    scope: Option<String>,
    group: Option<String>,
}

/// Returns the periods in which this process held each lease.
async fn lease_history(State(api): State<Api>) -> Json<Vec<LeaseSpan>> {
    Json(api.session.lease_history())
}

async fn certs(State(api): State<Api>) -> Json<Credentials> {
    Json(api.tls.credentials())
}

/// The origin and age of the data in a response.
pub struct Provenance {
    pub authority: &'static str,
    pub token: cryptorun_core::token::Token,
    pub staleness: Millis,
    pub watermark: WallTime,
}

impl Shared {
    pub fn facts(&self, handle: &ScopeHandle) -> Provenance {
        let view: SinkView = handle.sink.view();
        let last = view.last;
        let token = last.map(|last| last.token).unwrap_or_default();
        let held = self.session.holds(handle.sink.scope()).is_some_and(|held| {
            held.token == token && handle.status.borrow().role == Role::Primary
        });
        let is_read_only = handle.read_only(self.platform.clock.boot()).is_some();
        let doubtful = view.degraded.is_some()
            || self.session.is_cut_off()
            || self.is_quarantined(handle, &self.region);
        let authority = match (held, doubtful) {
            _ if is_read_only => "degraded",
            (true, _) => "primary",
            (false, true) => "degraded",
            (false, false) => "replica",
        };
        let watermark = last.map(|last| last.watermark).unwrap_or_default();
        Provenance { authority, token, staleness: handle.staleness(&self.session), watermark }
    }

    fn is_quarantined(&self, handle: &ScopeHandle, region: &RegionName) -> bool {
        self.session.is_quarantined(handle.sink.scope(), region)
    }
}

impl Api {
    /// What is kept of a scope, for somebody who may read it.
    fn handle(
        &self,
        peer: &Peer,
        scope: Option<&str>,
        group: Option<&str>,
    ) -> Result<&ScopeHandle, Refusal> {
        let handle = self.counted(peer, scope, group)?;
        self.access.leaves(handle.sink.scope(), &peer.id.region)?;
        Ok(handle)
    }

    /// The same for counts and hashes alone, which may leave the region that rows stay in.
    fn counted(
        &self,
        peer: &Peer,
        scope: Option<&str>,
        group: Option<&str>,
    ) -> Result<&ScopeHandle, Refusal> {
        let handle = self.kept(scope, group)?;
        self.access.reads(&peer.id, Some(handle.sink.scope()))?;
        Ok(handle)
    }

    fn kept(&self, scope: Option<&str>, group: Option<&str>) -> Result<&ScopeHandle, Refusal> {
        let scope = match (scope, group) {
            (Some(scope), _) => {
                scope.parse().map_err(|why: String| problem(400, "malformed_scope", &why))?
            }
            (None, group) => ScopeId::new(Tier::Warm, group.unwrap_or("global")),
        };
        let named = scope.resolve(self.handles.keys()).ok();
        named.and_then(|named| self.handles.get(&named)).ok_or_else(|| {
            let known: Vec<String> = self.handles.keys().map(ToString::to_string).collect();
            let text =
                format!("{} does not serve {scope}; it serves {}", self.region, known.join(", "));
            problem(421, "not_kept_here", &text)
        })
    }

    /// What readers of this region are told: where it goes on in isolation, more than others.
    fn facts_here(&self, handle: &ScopeHandle) -> Provenance {
        let facts = self.facts(handle);
        let isolated = match &handle.rows {
            Rows::Candles(candles) => candles.isolated().freshness(),
            Rows::Tables(_) | Rows::None => None,
        };
        match isolated {
            Some((at, watermark)) => {
                Provenance { authority: "fork", staleness: self.age(at), watermark, ..facts }
            }
            None => facts,
        }
    }

    fn age(&self, at: WallTime) -> Millis {
        self.session.cluster_time().since(at)
    }

    fn partition(&self) -> PartitionState {
        let cut_off = self.session.is_cut_off();
        let since = self.session.answered_ago().filter(|_| cut_off);
        PartitionState {
            partition_mode: cut_off,
            since: since.map(Into::into),
            region: self.region.clone(),
        }
    }
}

/// Returns a request's query, or a 400 response.
fn asked<T>(query: Result<Query<T>, QueryRejection>) -> Result<T, Refusal> {
    let Query(asked) = query.map_err(|e| problem(400, "malformed_query", &e.body_text()))?;
    Ok(asked)
}

fn source(venue: Option<&str>, symbol: &str) -> Result<Source, Refusal> {
    let symbol: Symbol =
        symbol.parse().map_err(|e| problem(400, "malformed_symbol", &format!("{e}")))?;
    let venue = venue.map_or(Ok(VenueId::Kraken), str::parse);
    let venue = venue.map_err(|why: String| problem(400, "unknown_venue", &why))?;
    Ok(Source { venue, symbol })
}

#[cfg(test)]
mod tests;
