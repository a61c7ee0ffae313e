//! Reads market data from the workers: coverage (which trades are missing), candles, and factors (statistics such as
//! returns).

use crate::cache::{Reading, ResponseCache};
use crate::monitor::NodeSnapshot;
use crate::page::PageAddress;
use cryptorun_archive::fetch::FetchStatus;
use cryptorun_archive::responses::{DataCandles, DataFactors};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{ScopeStatus, SessionStatus, SourceCoverage};
use cryptorun_platform::lock;
use cryptorun_view::client::{CliClient, query};
use cryptorun_view::failure::Failure;
use cryptorun_view::workers::group_workers_by_region;
use futures_util::StreamExt;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// The timeout for worker requests. It is long because the first request for factors reads nine days of candles.
const DATA_TIMEOUT: Duration = Duration::from_secs(30);
/// A worker that has not renewed its session for this long is queried only if the user selects its region.
const UNRESPONSIVE_AFTER_MS: u64 = 5_000;
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
/// A stream of minutes ends after this long, so that it neither outlives its page nor stays silent for good.
const STREAM_LIFETIME: Duration = Duration::from_secs(150);

pub struct MarketSource {
    coverage: ResponseCache<Vec<SourceCoverage>>,
    fetches: ResponseCache<Vec<FetchStatus>>,
    rows: Arc<RowCaches>,
    /// For each copy that a page has shown, its worker, and the task that waits for that worker's minutes.
    streams: Mutex<BTreeMap<String, (String, JoinHandle<()>)>>,
}

struct RowCaches {
    candles: ResponseCache<DataCandles>,
    factors: ResponseCache<DataFactors>,
}

impl Default for MarketSource {
    fn default() -> Self {
        Self {
            coverage: ResponseCache::new(REFRESH_INTERVAL),
            fetches: ResponseCache::new(REFRESH_INTERVAL),
            rows: Arc::new(RowCaches {
                candles: ResponseCache::new(REFRESH_INTERVAL),
                factors: ResponseCache::new(REFRESH_INTERVAL),
            }),
            streams: Mutex::default(),
        }
    }
}

/// One region's copy of a warm scope.
pub struct ScopeCopy {
    pub region: RegionName,
    pub scope: ScopeId,
    /// The cache key: the requested scope and region. It omits the worker, so the last values outlast a failover.
    key: String,
    worker: Option<CliClient>,
}

impl ScopeCopy {
    /// Chooses the copy in a page's `group` and `region`. Without a region, prefers the holder's copy, unless the
    /// holder is unresponsive. Returns `None` if the cluster has no warm scope.
    pub fn choose(snapshot: &NodeSnapshot, page: &PageAddress) -> Option<Self> {
        let group = page.get("group").unwrap_or("global");
        let status = warm_scopes(snapshot).min_by_key(|it| it.scope.group != group)?;
        let mut regions = status.regions.keys();
        let named = regions.find(|it| page.get("region") == Some(it.as_str()));
        let scope = status.scope.clone();
        let keeps = |it: &&SessionStatus| {
            let is_named = named.is_none_or(|region| *region == it.region);
            is_named && !it.barred && (it.scopes.is_empty() || it.scopes.contains(&scope))
        };
        let session = snapshot.sessions.iter().filter(keeps).min_by_key(|it| {
            (it.renewed.0 > UNRESPONSIVE_AFTER_MS, !holds(it, &scope), &it.region)
        });
        Some(Self {
            region: session.map(|it| &it.region).or(named).unwrap_or(&status.assigned).clone(),
            key: format!("{scope} {named:?}"),
            worker: session.map(|it| client_of(snapshot, it)),
            scope,
        })
    }

    /// Returns the options that make a command read this copy.
    pub fn options(&self) -> String {
        match self.scope.group.as_str() {
            "global" => format!("--region {}", self.region),
            group => format!("--group {group} --region {}", self.region),
        }
    }

    fn path(&self, route: &str, parameters: &str) -> String {
        format!("/v1/data/{route}?group={}&{parameters}", query(&self.scope.group))
    }

    async fn read<T>(&self, cache: &ResponseCache<T>, key: &str, path: String) -> Reading<T>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let worker = self.worker.clone().ok_or_else(|| no_worker(&self.scope));
        cache.get(&format!("{} {key}", self.key), |_| async move { worker?.get(&path).await }).await
    }
}

impl MarketSource {
    pub async fn coverage(
        &self,
        snapshot: &NodeSnapshot,
        region: &RegionName,
    ) -> Reading<Vec<SourceCoverage>> {
        let sessions = snapshot.sessions.iter().filter(|it| !it.barred && it.region == *region);
        let workers =
            group_workers_by_region(&sessions.cloned().collect::<Vec<_>>(), &snapshot.client).pop();
        let workers = workers.ok_or_else(|| no_worker(region));
        let read = |_| async move { workers?.get("/v1/data/coverage").await };
        self.coverage.get(region.as_str(), read).await
    }

    /// Reads candles. `key` names the request without the times that move with the clock.
    pub async fn candles(
        &self,
        copy: &ScopeCopy,
        key: &str,
        parameters: &str,
    ) -> Reading<DataCandles> {
        self.follow_minutes(copy);
        copy.read(&self.rows.candles, key, copy.path("candles", parameters)).await
    }

    pub async fn factors(&self, copy: &ScopeCopy, parameters: &str) -> Reading<DataFactors> {
        self.follow_minutes(copy);
        copy.read(&self.rows.factors, parameters, copy.path("factors", parameters)).await
    }

    pub async fn fetches(&self, snapshot: &NodeSnapshot, group: &str) -> Reading<Vec<FetchStatus>> {
        let holder = cold_holder(snapshot, group, "fetches");
        let read = |_| async move {
            let (worker, path) = holder?;
            worker.get(&path).await
        };
        self.fetches.get(group, read).await
    }

    /// Makes the next read of candles or factors wait for new values.
    pub fn expire(&self) {
        self.rows.expire();
    }

    /// Refreshes the rows whenever the copy's worker finishes a minute, or is replaced.
    fn follow_minutes(&self, copy: &ScopeCopy) {
        let Some(worker) = copy.worker.clone() else { return };
        let (mut streams, address) = (lock(&self.streams), worker.endpoints().concat());
        match streams.get(&copy.key) {
            Some((known, task)) if *known != address => {
                task.abort();
                self.expire();
            }
            Some((_, task)) if !task.is_finished() => return,
            _ => {}
        }
        let (rows, path) = (Arc::clone(&self.rows), copy.path("stream", "events=scans"));
        let follow = async move {
            if let Ok(mut events) = worker.events(&path).await {
                while let Some(Ok(event)) = events.next().await {
                    if event.name == "scan" {
                        rows.expire();
                    }
                }
            }
            sleep(REFRESH_INTERVAL).await;
        };
        let task = tokio::spawn(async move { _ = timeout(STREAM_LIFETIME, follow).await });
        streams.insert(copy.key.clone(), (address, task));
    }
}

impl RowCaches {
    fn expire(&self) {
        self.factors.expire();
        self.candles.expire();
    }
}

pub fn warm_scopes(snapshot: &NodeSnapshot) -> impl Iterator<Item = &ScopeStatus> {
    snapshot.status.scopes.iter().filter(|it| it.scope.tier == Tier::Warm)
}

/// Returns a client of the worker that holds a group's cold scope, and the path of one of that scope's routes.
pub fn cold_holder(
    snapshot: &NodeSnapshot,
    group: &str,
    route: &str,
) -> Result<(CliClient, String), Failure> {
    let scope = ScopeId::new(Tier::Cold, group);
    let session = snapshot.sessions.iter().find(|it| !it.barred && holds(it, &scope));
    let path = format!("/v1/cold/{route}?scope={}", query(&scope.to_string()));
    Ok((client_of(snapshot, session.ok_or_else(|| no_worker(&scope))?), path))
}

/// Returns whether a pair's name contains a search, whatever its case and punctuation.
pub fn matches_search(symbol: &str, search: &str) -> bool {
    let plain = |text: &str| text.replace(|c: char| !c.is_alphanumeric(), "").to_uppercase();
    plain(symbol).contains(&plain(search))
}

fn holds(session: &SessionStatus, scope: &ScopeId) -> bool {
    session.holds.iter().any(|lease| lease.scope == *scope)
}

fn client_of(snapshot: &NodeSnapshot, session: &SessionStatus) -> CliClient {
    snapshot.client.at(&session.addresses.api).within(DATA_TIMEOUT)
}

fn no_worker(of: impl std::fmt::Display) -> Failure {
    Failure::check(format_args!(
        "no worker of {of} is running; if none returns in a moment, see the Overview"
    ))
}
