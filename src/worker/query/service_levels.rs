//! The service levels as this worker measures them, with the duration of each breach.

use crate::ingest::model::IdRange;
use crate::query::worker_state::WorkerState;
use crate::tiers::handle::ScopeData;
use crate::tiers::hot::StreamView;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::slo::{Objective, RecoveryTimer, parts_per_million};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::SloSample;
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Time between samples, which is also the resolution of recovery times.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a late trade counts after its arrival. This is well below the recovery limit, which a single late trade
/// would otherwise exceed.
const HOT_LAG_WINDOW: Duration = Duration::from_secs(10);
/// Minimum cache reads in five minutes for the hit rate to be meaningful.
const READS_MIN: u64 = 100;

#[derive(Default)]
pub struct ServiceLevels(Mutex<BTreeMap<Objective, RecoveryTimer>>);

impl ServiceLevels {
    /// Measures every objective that a worker can observe, and advances the breach timers.
    pub fn sample(&self, worker: &WorkerState) -> Vec<SloSample> {
        let now = Millis(worker.platform.clock.boot().0 / 1_000_000);
        let measured = measure(worker);
        let mut timers = lock(&self.0);
        let sample = |objective: Objective| {
            let (thresholds, timer) =
                (objective.thresholds(), timers.entry(objective).or_default());
            let values = measured.iter().filter(|(of, ..)| *of == objective);
            let worst =
                values.reduce(
                    |worst, it| if thresholds.is_worse_than(it.1, worst.1) { it } else { worst },
                );
            timer.sample(&thresholds, worst.map_or(thresholds.target, |it| it.1), now);
            SloSample {
                region: worker.region.clone(),
                objective,
                value: worst.map(|it| it.1),
                subject: worst.map(|it| it.2.clone()).unwrap_or_default(),
                breached_for: timer.breached_for(now),
                last_recovery: timer.last_recovery(),
            }
        };
        // The nodes serve these two.
        let is_own = |it: &Objective| !matches!(it, Objective::RoundTrip | Objective::FreshPairs);
        Objective::ALL.into_iter().filter(is_own).map(sample).collect()
    }
}

/// Samples until `stop` is cancelled, so that breaches are timed even without API requests.
pub async fn run(worker: WorkerState, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(SAMPLE_INTERVAL)).await.is_some() {
        worker.service_levels.sample(&worker);
    }
}

/// Returns the number of a source's missing trades that can still be fetched, and the source's total number of trades
/// including those. Permanently lost trades are left out and have their own alert, because a ratio that included them
/// would never recover.
pub fn missing_trades(view: &StreamView) -> (u64, u64) {
    let count = |ranges: &[IdRange]| ranges.iter().map(IdRange::count).sum::<u64>();
    let missing = count(&view.missing).saturating_sub(count(&view.lost));
    (missing, missing + view.count as u64)
}

fn measure(worker: &WorkerState) -> Vec<(Objective, u64, String)> {
    let skew_ms = worker.session.clock_offset().lower_bound_ms();
    let mut values = vec![(Objective::ClockSkew, skew_ms, "worker".to_owned())];
    for view in worker.hot.streams() {
        let (venue, (missing, all)) = (view.source.venue, missing_trades(&view));
        let lag = Millis::from(worker.hot.lag_within(&view.source, HOT_LAG_WINDOW));
        values.push((Objective::HotLag, lag.0, venue.to_string()));
        values.push((Objective::HotGaps, parts_per_million(missing, all), venue.to_string()));
    }
    for (scope, handle) in
        worker.handles.iter().filter(|(_, handle)| handle.sink.view().last_header.is_some())
    {
        let lag = if scope.tier == Tier::Warm { Objective::WarmLag } else { Objective::ColdLag };
        let mut add = |objective, value| values.push((objective, value, scope.to_string()));
        match &handle.rows {
            ScopeData::Candles(candles) => {
                let (_, recent) = candles.cache().read_stats();
                (recent.lookups >= READS_MIN).then(|| {
                    add(Objective::CacheHits, parts_per_million(recent.hits, recent.lookups))
                });
            }
            ScopeData::Tables(replica) => {
                for it in replica.inventory().into_values() {
                    add(
                        Objective::Integrity,
                        parts_per_million(it.missing.max(it.damaged_files), it.files),
                    );
                }
            }
            ScopeData::None => continue,
        }
        add(lag, handle.staleness(&worker.session).0);
    }
    values
}
