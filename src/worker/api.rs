//! The worker's API: candles with where they stand, forks, the journal, digests; and the health
//! port for load balancers and Prometheus.
//!
//! Every answer about data carries the token, the position, the watermark, how old it is and with
//! what authority it speaks: `primary` only if the lease lives at the moment of answering. A reader
//! that asks for more than there is gets 409 with what there is, never older data in silence.

mod cold;
mod data;
mod feeds;
mod hot;
mod routes;
mod stream;
mod warm;

use crate::access::Denied;
use crate::assembly::Shared;
use crate::cold::{TRADES, writer};
use crate::fenced_log::fence::SinkView;
use crate::fenced_log::store::StoreError;
use crate::ingest::model::{Source, Symbol, VenueId};
use crate::replication::forks;
use crate::scope::handle::{Rows, ScopeHandle};
use crate::session::lease_history::LeaseSpan;
use crate::warm::candles::Candles;
use crate::warm::reconcile::{self, Minute};
use axum::extract::rejection::QueryRejection;
use axum::extract::{ConnectInfo, Query, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::Listener;
use axum::{Json, Router};
use cryptorun_core::checks::CheckStatus;
use cryptorun_core::reconcile::{Fates, Forks, digest as digest_of};
use cryptorun_core::region::RegionName;
use cryptorun_core::report::Fork;
use cryptorun_core::scope::{Role, ScopeId, Tier};
use cryptorun_core::time::{Millis, WallTime};
use cryptorun_core::wire::{
    Credentials, ForkStatus, Journal, PartitionState, Problem, ReconciledRow, ReconciliationPlan,
};
use cryptorun_platform::listener::{HttpVersion, serve_draining};
use cryptorun_platform::metrics::CONTENT_TYPE;
use cryptorun_platform::net::Peer;
use cryptorun_platform::settings::parse_seconds;
use cryptorun_platform::tls::TlsStore;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Rows in one answer; a week of minutes fits.
const ROWS_MAX: usize = 10_000;
const ROWS: usize = 500;
/// Minutes that one plan of a reconciliation shows.
const ROWS_PLANNED: usize = 1000;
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
    routes::router(&api).merge(health_routes()).fallback(no_route).with_state(api)
}

/// Most who ask for what is not here meant a node.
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
    health_routes().fallback(no_route).with_state(api)
}

fn health_routes() -> Router<Api> {
    Router::new()
        .route("/live", get(|| async { "live\n" }))
        .route("/ready", get(ready))
        .route("/holder", get(holder))
        .route("/lag", get(lag))
        .route("/partition", get(partition))
        .route("/health", get(health_page))
        .route("/metrics", get(metrics))
}

#[derive(Deserialize)]
struct ScopeQuery {
    scope: Option<String>,
    group: Option<String>,
}

async fn forks(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Json<Vec<ForkStatus>> {
    let shown =
        api.handles.iter().filter(|(scope, _)| api.access.reads(&peer.id, Some(scope)).is_ok());
    let all = shown.flat_map(|(scope, handle)| {
        let region = api.region.clone();
        let scope = scope.clone();
        handle.sink.view().forks.into_iter().map(move |fork| ForkStatus {
            region: region.clone(),
            scope: scope.clone(),
            fork,
        })
    });
    Json(all.collect())
}

/// What taking forks back in would change, compared with this region's copy.
async fn reconciliation(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(q): Query<ScopeQuery>,
) -> Response {
    let answer = async {
        let handle = api.handle(&peer, q.scope.as_deref(), q.group.as_deref())?;
        let scope = handle.sink.scope();
        let directive = api.session.directive(scope);
        let peers = directive.map(|directive| directive.peers).unwrap_or_default();
        let others: Vec<RegionName> = peers.into_iter().map(|peer| peer.region).collect();
        let found = forks::gather(&handle.sink, &api.regions, &others).await;
        let position = handle.sink.view().end;
        let failed = |error: StoreError| problem(500, "store", &error.to_string());
        let (mut fates, mut trades, mut minutes) = (Fates::default(), 0, Vec::new());
        match &handle.rows {
            Rows::Candles(candles) => {
                let cut_off = reconcile::rows(&found.records).into();
                let compared = reconcile::compare(candles, &cut_off, |_| None).await;
                minutes = compared.map_err(failed)?;
            }
            Rows::Tables(replica) => {
                let known = replica.copier.versions.ask(|store| store.ids(TRADES)).await;
                let taken = writer::compare(&known.map_err(failed)?, &found.records);
                (fates, trades) = (taken.fates, taken.gained);
            }
            Rows::None => {}
        }
        for minute in &minutes {
            fates += minute.settled.fates;
            trades += minute.settled.gained;
        }
        let telling = |minute: &&Minute| {
            minute.settled.becomes.is_some() || !minute.settled.quarantined.is_empty()
        };
        let rows = minutes.iter().filter(telling).take(ROWS_PLANNED).map(|minute| ReconciledRow {
            leads: minute.leads.as_ref().map(warm::shown),
            becomes: minute.settled.becomes.as_ref().map(warm::shown),
            quarantined: minute.settled.quarantined.iter().map(warm::shown).collect(),
        });
        Ok(Json(ReconciliationPlan {
            scope: scope.clone(),
            region: api.region.clone(),
            position,
            digest: digest_of(&found.forks),
            forks: listed(scope, found.forks),
            fates,
            trades,
            rows: rows.collect(),
            unheard: found.unheard.into_keys().collect(),
        })
        .into_response())
    };
    answer.await.unwrap_or_else(Refusal::into_response)
}

fn listed(scope: &ScopeId, forks: Forks) -> Vec<ForkStatus> {
    let of = |(region, forks): (RegionName, Vec<Fork>)| {
        let kept = move |fork| ForkStatus { region: region.clone(), scope: scope.clone(), fork };
        forks.into_iter().map(kept)
    };
    forks.into_iter().flat_map(of).collect()
}

async fn journal(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(q): Query<ScopeQuery>,
) -> Response {
    let handle = match api.counted(&peer, q.scope.as_deref(), q.group.as_deref()) {
        Ok(handle) => handle,
        Err(refusal) => return refusal.into_response(),
    };
    Json(Journal {
        scope: handle.sink.scope().clone(),
        region: api.region.clone(),
        ranges: handle.sink.journal(),
        forks: handle.sink.view().forks,
    })
    .into_response()
}

/// When this process believed that it might write which scope.
async fn beliefs(State(api): State<Api>) -> Json<Vec<LeaseSpan>> {
    Json(api.session.lease_history())
}

async fn certs(State(api): State<Api>) -> Json<Credentials> {
    Json(api.tls.credentials())
}

async fn ready(State(api): State<Api>) -> Response {
    let why = api.session.trouble();
    match api.session.answered_ago() {
        // What it keeps can be read, whatever became of the session since.
        Some(_) => match why {
            None => "ready\n".into_response(),
            Some(why) => format!("ready\nno session with the cluster: {why}\n").into_response(),
        },
        None => {
            let why = why.map(|why| format!(": {why}")).unwrap_or_default();
            let text = format!("no session with the cluster yet{why}\n");
            (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
        }
    }
}

async fn holder(State(api): State<Api>, Query(q): Query<ScopeQuery>) -> Response {
    match api.kept(q.scope.as_deref(), q.group.as_deref()) {
        Ok(handle) if api.facts(handle).authority == "primary" => "holder\n".into_response(),
        Ok(_) => (StatusCode::SERVICE_UNAVAILABLE, "not the holder\n").into_response(),
        Err(refusal) => refusal.into_response(),
    }
}

#[derive(Deserialize)]
struct LagQuery {
    tier: Option<String>,
    scope: Option<String>,
    group: Option<String>,
    max: Option<String>,
}

async fn lag(State(api): State<Api>, Query(q): Query<LagQuery>) -> Response {
    let tier = q.tier.as_deref().unwrap_or(Tier::Warm.as_str());
    if !api.handles.keys().any(|scope| scope.tier.as_str() == tier) {
        let text = format!("this worker serves no scope of tier {tier}");
        return problem(404, "no_such_scope", &text).into_response();
    }
    let scope = q.scope.or_else(|| {
        let group = q.group.as_deref().unwrap_or("global");
        (tier != Tier::Warm.as_str()).then(|| format!("{tier}/{group}"))
    });
    let handle = match api.kept(scope.as_deref(), q.group.as_deref()) {
        Ok(handle) => handle,
        Err(refusal) => return refusal.into_response(),
    };
    let max = match q.max.as_deref().map(parse_seconds).transpose() {
        Ok(max) => max.map(Millis::from),
        Err(why) => {
            let text = format!("max {why}, for example 90s");
            return problem(400, "malformed_span", &text).into_response();
        }
    };
    let staleness = api.facts(handle).staleness;
    let status = match max.is_some_and(|max| staleness > max) {
        true => StatusCode::SERVICE_UNAVAILABLE,
        false => StatusCode::OK,
    };
    (status, format!("{}.{:03}\n", staleness.0 / 1000, staleness.0 % 1000)).into_response()
}

async fn partition(State(api): State<Api>) -> Json<PartitionState> {
    Json(api.partition())
}

#[derive(Serialize)]
struct Health {
    region: RegionName,
    partition: PartitionState,
    scopes: BTreeMap<ScopeId, ScopeHealth>,
    /// Links above their `lag_threshold_ms`, such as `warm from us-east-1`.
    lagging: Vec<String>,
}

#[derive(Serialize)]
struct ScopeHealth {
    role: Role,
    authority: &'static str,
    token: cryptorun_core::token::Token,
    position: u64,
    staleness: Millis,
    /// Why the scope is read-only, or its chain is not to be trusted.
    degraded: Option<String>,
    failing: Vec<CheckStatus>,
}

async fn health_page(State(api): State<Api>) -> Json<Health> {
    let scopes = api.handles.iter().map(|(scope, handle)| {
        let (facts, view) = (api.facts_here(handle), handle.sink.view());
        let failing = handle.results.latest().into_iter().filter(|(_, result)| result.is_failure());
        let health = ScopeHealth {
            role: handle.status.borrow().role,
            authority: facts.authority,
            token: facts.token,
            position: view.end.seq,
            staleness: facts.staleness,
            degraded: handle.read_only(api.platform.clock.boot()).or(view.degraded),
            failing: failing.map(|(check, result)| CheckStatus::new(check, &result)).collect(),
        };
        (scope.clone(), health)
    });
    Json(Health {
        region: api.region.clone(),
        partition: api.partition(),
        scopes: scopes.collect(),
        lagging: api
            .links()
            .into_iter()
            .filter(|it| it.1)
            .map(|((tier, from), _)| format!("{tier} from {from}"))
            .collect(),
    })
}

async fn metrics(State(api): State<Api>) -> Response {
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], api.metrics.render()).into_response()
}

/// What an answer says of the data in it.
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

/// What a route was asked.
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

/// An answer that says no; boxed, because it is rare and large.
struct Refusal(Box<Response>);

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        *self.0
    }
}

impl From<Denied> for Refusal {
    fn from(denied: Denied) -> Self {
        let (status, kind) = match denied {
            Denied::Role { .. } | Denied::Machine(_) => (403, "not_allowed"),
            Denied::Stays { .. } => (403, "residency"),
            Denied::Unheard(_) | Denied::Undirected { .. } => (503, "not_ready"),
        };
        problem(status, kind, &denied.to_string())
    }
}

fn problem(status: u16, kind: &str, detail: &str) -> Refusal {
    let body = Problem {
        kind: format!("https://cryptorun.dev/problems/{kind}"),
        title: kind.replace('_', " "),
        status,
        detail: detail.to_owned(),
        ..Problem::default()
    };
    let code = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = (code, Json(body)).into_response();
    let kind = HeaderValue::from_static("application/problem+json");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    Refusal(Box::new(response))
}

#[cfg(test)]
mod tests;
