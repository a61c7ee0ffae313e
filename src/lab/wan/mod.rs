//! Simulates the wide-area network between regions on one machine, with delay, bandwidth limits and link cuts.
//!
//! Each directed pair of regions has one loopback relay per service, through which processes in region `a` reach that
//! service in region `b`. Forward traffic uses the path `a>b`, and return traffic uses `b>a`.
//!
//! A cut is silent, unlike a closed socket: no data arrives, neither side gets an error, and new connections hang.
//! Bytes in transit are buffered up to a limit and arrive in order after the link heals, as retransmissions would.
//! Opening a connection costs a round trip.
//!
//! Packet loss, reordering below TCP and UDP are deliberately not simulated.

mod path;
mod relay;
#[cfg(test)]
mod tests;

use cryptorun_platform::boxed;
use relay::PathPair;

use crate::protocol::{Direction, LinkCommand, LinkStatus, LinksChanged, RouteStatus};
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use cryptorun_platform::clock::Clock;
use path::WanPath;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The maximum number of concurrent connections per route.
const CONNECTIONS_MAX: usize = 512;
/// The default buffer size for one direction of one connection.
pub const RELAY_BUFFER_BYTES: usize = 8 * 1024 * 1024;

/// The settings of one direction of a link between two regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathSettings {
    pub from: String,
    pub to: String,
    /// The one-way delay.
    pub delay: Duration,
    /// The bandwidth limit in bytes per second.
    pub bandwidth: Option<u64>,
}

impl PathSettings {
    /// Returns the settings for both directions of a link with round-trip time `rtt`.
    pub fn both_directions(a: &str, b: &str, rtt: Duration, bandwidth: Option<u64>) -> [Self; 2] {
        let one = |from, to| Self { from, to, delay: rtt / 2, bandwidth };
        [one(a.into(), b.into()), one(b.into(), a.into())]
    }
}

/// A relay through which region `from` reaches a service in region `to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteSettings {
    pub from: String,
    pub to: String,
    /// The name of the service, such as `raft`, `api` or `data`.
    pub purpose: String,
    pub listen: SocketAddr,
    pub target: SocketAddr,
}

#[derive(Clone)]
pub struct WanSettings {
    pub paths: Vec<PathSettings>,
    pub routes: Vec<RouteSettings>,
    /// The address of the WAN's own control API, for when it runs as a separate process.
    pub control: Option<SocketAddr>,
    pub buffer_bytes: usize,
    pub clock: Arc<dyn Clock>,
}

#[derive(Debug, thiserror::Error)]
pub enum WanError {
    #[error("cannot listen on {address} for {purpose}")]
    Listen { purpose: String, address: SocketAddr, source: std::io::Error },
    #[error("a route needs both {from}>{to} and {to}>{from}, and one of these paths is not there")]
    NoPath { from: String, to: String },
    #[error("no region '{region}' on this network; known: {known}")]
    UnknownRegion { region: String, known: String },
    #[error("no link between {a} and {b}")]
    NoLink { a: String, b: String },
    #[error("the control listener of the network stopped")]
    Stopped { source: std::io::Error },
}

/// Relays traffic between regions until `shutdown` is cancelled.
#[boxed]
pub async fn run_wan(settings: WanSettings, shutdown: CancellationToken) -> Result<(), WanError> {
    Wan::bind(settings).await?.run(shutdown).await
}

/// The simulated network, with its ports bound but not yet relaying.
pub struct Wan {
    links: Links,
    routes: Vec<(TcpListener, SocketAddr, PathPair)>,
    control: Option<TcpListener>,
    buffer_bytes: usize,
}

impl Wan {
    pub async fn bind(settings: WanSettings) -> Result<Self, WanError> {
        let mut paths = BTreeMap::new();
        for path in settings.paths {
            let key = (path.from.clone(), path.to.clone());
            paths.insert(key, Arc::new(WanPath::new(path, settings.clock.clone())));
        }
        let mut routes = Vec::new();
        let mut shown: BTreeMap<_, Vec<RouteStatus>> = BTreeMap::new();
        for route in settings.routes {
            let RouteSettings { from, to, purpose, listen: address, target } = route;
            let there = paths.get(&(from.clone(), to.clone()));
            let back = paths.get(&(to.clone(), from.clone()));
            let (Some(there), Some(back)) = (there, back) else {
                return Err(WanError::NoPath { from, to });
            };
            let path_pair = PathPair { forward: there.clone(), back: back.clone() };
            let named = format!("{from}>{to} {purpose}");
            let listener = listen(named.clone(), address).await?;
            let bound = listener.local_addr();
            let bound =
                bound.map_err(|source| WanError::Listen { purpose: named, address, source })?;
            let route = RouteStatus { purpose, listen: bound, target };
            shown.entry((from, to)).or_default().push(route);
            routes.push((listener, target, path_pair));
        }
        let control = match settings.control {
            Some(address) => Some(listen("control".into(), address).await?),
            None => None,
        };
        let links = Links(Arc::new(LinkTable { paths, routes: shown }));
        Ok(Self { links, routes, control, buffer_bytes: settings.buffer_bytes })
    }

    pub fn links(&self) -> Links {
        self.links.clone()
    }

    pub async fn run(self, shutdown: CancellationToken) -> Result<(), WanError> {
        let mut routes = JoinSet::new();
        for (listener, target, paths) in self.routes {
            routes.spawn(serve_route(listener, target, paths, self.buffer_bytes, shutdown.clone()));
        }
        let served = match self.control {
            Some(listener) => axum::serve(listener, self.links.router())
                .with_graceful_shutdown(shutdown.clone().cancelled_owned())
                .await
                .map_err(|source| WanError::Stopped { source }),
            None => Ok(()),
        };
        while routes.join_next().await.is_some() {}
        served
    }
}

async fn listen(purpose: String, address: SocketAddr) -> Result<TcpListener, WanError> {
    TcpListener::bind(address).await.map_err(|source| WanError::Listen { purpose, address, source })
}

async fn serve_route(
    listener: TcpListener,
    target: SocketAddr,
    paths: PathPair,
    hold_bytes: usize,
    shutdown: CancellationToken,
) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            Some(_) = connections.join_next() => continue,
            // At the connection limit, stop accepting. The accept backlog then fills and further clients hang, as they
            // would behind an overloaded firewall.
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
        };
        match accepted {
            Ok((near, _)) => {
                let stop = shutdown.clone();
                connections.spawn(relay::relay(near, target, paths.clone(), hold_bytes, stop));
            }
            Err(error) => {
                tracing::warn!(link = paths.forward.id(), %error, "cannot accept");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    while connections.join_next().await.is_some() {}
}

/// A cloneable handle for inspecting and changing the links of a running network.
#[derive(Clone)]
pub struct Links(Arc<LinkTable>);

struct LinkTable {
    paths: BTreeMap<(String, String), Arc<WanPath>>,
    routes: BTreeMap<(String, String), Vec<RouteStatus>>,
}

impl Links {
    pub fn status(&self) -> Vec<LinkStatus> {
        let with_routes = |(key, path): (&(String, String), &Arc<WanPath>)| {
            let routes = self.0.routes.get(key).cloned().unwrap_or_default();
            LinkStatus { routes, ..path.status() }
        };
        self.0.paths.iter().map(with_routes).collect()
    }

    pub fn apply(&self, command: &LinkCommand) -> Result<LinksChanged, WanError> {
        let mut paths = match command {
            LinkCommand::Cut { a, b, direction } => {
                self.select_paths(Some(a), b.as_deref(), *direction)
            }
            LinkCommand::Heal { a, b, direction } => {
                self.select_paths(a.as_deref(), b.as_deref(), *direction)
            }
            LinkCommand::Delay { a, b, .. } => {
                self.select_paths(Some(a), b.as_deref(), Direction::Both)
            }
        }?;
        match command {
            LinkCommand::Cut { .. } => paths.retain(|path| path.cut()),
            LinkCommand::Heal { .. } => paths.retain(|path| path.heal()),
            LinkCommand::Delay { rtt_us, .. } => {
                paths.iter().for_each(|path| path.set_delay(Duration::from_micros(rtt_us / 2)));
            }
        }
        let changed: Vec<_> = paths.iter().map(|path| path.id()).collect();
        tracing::info!(act = ?command, ?changed, "links acted on");
        Ok(LinksChanged { changed })
    }

    /// Returns the routes `GET /links`, for the status, and `POST /links`, which applies a [`LinkCommand`].
    pub fn router(&self) -> Router {
        let status = |State(links): State<Links>| async move { Json(links.status()) };
        let command = |State(links): State<Links>, Json(command): Json<LinkCommand>| async move {
            let refused = |error: WanError| (StatusCode::UNPROCESSABLE_ENTITY, error.to_string());
            links.apply(&command).map(Json).map_err(refused)
        };
        Router::new().route("/links", get(status).post(command)).with_state(self.clone())
    }

    /// Returns the paths between `a` and `b` in `direction`. `None` matches every region.
    fn select_paths(
        &self,
        a: Option<&str>,
        b: Option<&str>,
        direction: Direction,
    ) -> Result<Vec<&Arc<WanPath>>, WanError> {
        let known: BTreeSet<&str> = self.0.paths.keys().map(|(from, _)| from.as_str()).collect();
        for region in [a, b].into_iter().flatten() {
            if !known.contains(region) {
                let known = known.into_iter().collect::<Vec<_>>().join(", ");
                return Err(WanError::UnknownRegion { region: region.into(), known });
            }
        }
        let is = |wanted: Option<&str>, region: &str| wanted.is_none_or(|name| name == region);
        let forward = |from: &str, to: &str| is(a, from) && is(b, to);
        let is_chosen = |path: &&Arc<WanPath>| match direction {
            Direction::Both => forward(&path.from, &path.to) || forward(&path.to, &path.from),
            Direction::AToB => forward(&path.from, &path.to),
            Direction::BToA => forward(&path.to, &path.from),
        };
        let chosen: Vec<_> = self.0.paths.values().filter(is_chosen).collect();
        if chosen.is_empty() {
            let name = |region: Option<&str>| region.unwrap_or("any region").to_owned();
            return Err(WanError::NoLink { a: name(a), b: name(b) });
        }
        Ok(chosen)
    }
}
