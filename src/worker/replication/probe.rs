//! Probes the data path to other regions, with one small call per second to each worker.

use crate::replication::peers::Regions;
use crate::replication::protocol::PING;
use bytes::Bytes;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::Platform;
use cryptorun_platform::boxed;
use cryptorun_platform::metrics::Metrics;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A timer that fires more than this late indicates that the whole process was stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(100);
/// How long a probe waits for its response: three intercontinental round trips.
const PROBE_TIMEOUT: Duration = Duration::from_millis(900);

#[boxed]
pub async fn run(
    platform: Platform,
    regions: Arc<Regions>,
    own: RegionName,
    metrics: Metrics,
    stop: CancellationToken,
) {
    while !stop.is_cancelled() {
        for (region, number) in regions.workers(|_| true) {
            if region == own {
                continue;
            }
            let (regions, clock) = (Arc::clone(&regions), Arc::clone(&platform.clock));
            let (metrics, own) = (metrics.clone(), own.clone());
            let ping = Box::pin(async move {
                let sent = clock.boot();
                let peers = Arc::clone(&regions.peers);
                let answer =
                    peers.call(number, PING, Bytes::from_static(b"?"), PROBE_TIMEOUT).await;
                regions.record_probe(number, sent, answer.is_ok());
                if answer.is_ok() {
                    let labels = [own.as_str(), region.as_str()];
                    let rtt = (clock.boot() - sent).as_secs_f64();
                    metrics.cross_region_rtt_seconds.set(labels, rtt);
                }
            });
            drop(platform.spawn.spawn("probe", ping));
        }
        let sleep_started = platform.clock.boot();
        tokio::select! {
            () = tokio::time::sleep(PROBE_INTERVAL) => {}
            () = stop.cancelled() => {}
        }
        let overshoot = (platform.clock.boot() - sleep_started).saturating_sub(PROBE_INTERVAL);
        if overshoot > STALL_THRESHOLD {
            regions.record_stall(overshoot);
        }
    }
}
