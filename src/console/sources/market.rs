//! Reads market data from the workers: coverage (which trades are missing), candles, and factors (statistics such as
//! returns).

use crate::cache::{Reading, ResponseCache};
use crate::monitor::NodeSnapshot;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::{DataCandles, DataFactors};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{SessionStatus, SourceCoverage};
use cryptorun_view::client::{CliClient, query};
use cryptorun_view::failure::Failure;
use cryptorun_view::workers::group_workers_by_region;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The timeout for worker requests. It is long because the first request for factors reads nine days of candles.
const DATA_TIMEOUT: Duration = Duration::from_secs(30);
/// A worker that has not renewed its session for this long is queried only if the user selects its region.
const UNRESPONSIVE_AFTER_MS: u64 = 5_000;

pub struct MarketSource {
    coverage: ResponseCache<Vec<SourceCoverage>>,
    candles: ResponseCache<DataCandles>,
    factors: ResponseCache<DataFactors>,
}

impl Default for MarketSource {
    fn default() -> Self {
        let refresh = Duration::from_secs(3);
        Self {
            coverage: ResponseCache::new(refresh),
            candles: ResponseCache::new(refresh),
            factors: ResponseCache::new(refresh),
        }
    }
}

/// One region's copy of a warm scope.
pub struct ScopeCopy {
    pub region: RegionName,
    pub scope: ScopeId,
    worker: CliClient,
}

impl ScopeCopy {
    /// Chooses the copy in `region` if given. Otherwise prefers the holder's copy, unless the holder is unresponsive.
    pub fn choose(snapshot: &NodeSnapshot, scope: &ScopeId, region: Option<&str>) -> Option<Self> {
        let keeps = |it: &&SessionStatus| {
            let is_named = region.is_none_or(|region| region == it.region.as_str());
            is_named && !it.barred && (it.scopes.is_empty() || it.scopes.contains(scope))
        };
        let session = snapshot.sessions.iter().filter(keeps).min_by_key(|it| {
            let holds = it.holds.iter().any(|lease| lease.scope == *scope);
            (it.renewed.0 > UNRESPONSIVE_AFTER_MS, !holds, &it.region)
        })?;
        let worker = snapshot.client.at(&session.addresses.api).within(DATA_TIMEOUT);
        Some(Self { region: session.region.clone(), scope: scope.clone(), worker })
    }

    async fn read<T>(&self, cache: &ResponseCache<T>, route: &str, parameters: String) -> Reading<T>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let path = format!("/v1/data/{route}?group={}&{parameters}", query(&self.scope.group));
        let (key, worker) = (format!("{}{path}", self.region), self.worker.clone());
        cache.get(&key, |_| async move { worker.get(&path).await }).await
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
        let read = |_| async move {
            let absent =
                || Failure::Check { message: "no worker has a session".to_owned(), hint: None };
            workers.ok_or_else(absent)?.get("/v1/data/coverage").await
        };
        self.coverage.get(region.as_str(), read).await
    }

    /// Returns the last `count` intervals of some symbols, at all venues.
    pub async fn candles(
        &self,
        copy: &ScopeCopy,
        symbols: &[&str],
        interval: Interval,
        count: u64,
    ) -> Reading<DataCandles> {
        let mut symbols = symbols.to_vec();
        symbols.sort_unstable();
        let (symbols, minutes) = (query(&symbols.join(",")), interval.minutes() * count);
        let parameters =
            format!("symbols={symbols}&interval={}&since={minutes}m", interval.as_str());
        copy.read(&self.candles, "candles", parameters).await
    }

    pub async fn factors(&self, copy: &ScopeCopy, parameters: String) -> Reading<DataFactors> {
        copy.read(&self.factors, "factors", parameters).await
    }
}
