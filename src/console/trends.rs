//! Samples the service levels. The cluster keeps no history of them, so trends begin when the console starts.

use crate::cache::Reading;
use crate::monitor::Monitor;
use cryptorun_core::model::slo::Objective;
use cryptorun_view::slo::{SloStatus, measure};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const RETENTION: Duration = Duration::from_secs(15 * 60);

/// The current service levels and their recent values, in the order of `Objective::ALL`.
#[derive(Clone)]
pub struct Trends {
    pub reading: Reading<[SloStatus; Objective::ALL.len()]>,
    /// The samples, oldest first. A value is `None` if it could not be measured.
    pub samples: VecDeque<(Instant, [Option<u64>; Objective::ALL.len()])>,
}

impl Default for Trends {
    fn default() -> Self {
        Self { reading: Reading::pending(), samples: VecDeque::new() }
    }
}

/// Samples the service levels forever.
pub async fn sample(monitor: &Monitor, trends: &watch::Sender<Trends>) {
    loop {
        monitor.wait_for(0).await;
        let Some(snapshot) = monitor.cluster().snapshot() else { continue };
        let result = measure(&snapshot.client).await;
        let values = result.as_ref().map(|all| all.each_ref().map(|it| it.now_ms.or(it.now_ppm)));
        let values = values.unwrap_or_default();
        trends.send_modify(|trends| {
            trends.reading.update(result, SAMPLE_INTERVAL);
            trends.samples.retain(|(at, _)| at.elapsed() < RETENTION);
            trends.samples.push_back((Instant::now(), values));
        });
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}
