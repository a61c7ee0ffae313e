//! Tests that damage the stored data of running workers. In each case the damage must be repaired and counted, and the
//! data must again match the fake venue's trades.

mod logs;
mod split_brain;
mod stores;
mod table_logs;

use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_platform::disk::{self, Disk, SimDisk};
use cryptorun_worker::storage::findings::StoredPart;
use cryptorun_worker::testkit::{EAST, EU, REGIONS, TestWorkers, WEST, cold, source, warm};
use std::path::{Path, PathBuf};

const BTC: &str = "BTC/USD";

/// Starts workers whose stores are files; the first region holds the leases of both scopes. With a short batch interval
/// (`seal_every`), the warm log soon deletes its oldest segments.
fn start_file_backed_workers(regions: &[&'static str], seal_every: &'static str) -> TestWorkers {
    let lab = TestWorkers::new();
    lab.state().data_dir = Some(tempfile::tempdir().unwrap());
    lab.state().members = Some(regions.to_vec());
    lab.state().seal_every = Some(seal_every);
    regions.iter().for_each(|region| lab.start(region, BTC));
    [warm(), cold()].iter().for_each(|scope| lab.grant(scope, regions[0]));
    lab
}

/// Returns a region's count of repairs, as the metrics page shows it.
fn repair_count(lab: &TestWorkers, region: &str, scope: &ScopeId, part: StoredPart) -> u64 {
    let metrics = lab.site(region).shared.metrics;
    metrics.render();
    metrics.repairs_total.get([region, &scope.to_string(), part.as_str()])
}

/// Lets the last candle close, then compares every copy with the venue and requires that no damage is left.
async fn assert_recovered(lab: &TestWorkers) {
    lab.run(70, &[]).await;
    lab.assert_matches_venue(BTC).await;
    let sites = lab.state().sites.clone();
    for (region, site) in sites {
        for handle in site.shared.handles.values() {
            handle.check_results.refresh();
            handle.refresh_checks(&site.shared.session, site.shared.platform.clock.boot());
            let mut failed = handle.check_results.latest();
            failed.retain(|check, result| check.is_about_integrity() && result.is_failure());
            assert!(failed.is_empty(), "{region} {}: {failed:?}", handle.sink.scope());
        }
    }
}

fn flip_bit(disk: &SimDisk, path: impl AsRef<Path>, at: usize) {
    disk.corrupt(path.as_ref(), |bytes| bytes[at] ^= 4).unwrap();
}

#[tokio::test(start_paused = true)]
async fn healthy_workers_repair_nothing_across_restarts_and_promotions() {
    let lab = start_file_backed_workers(&REGIONS, "2s");
    lab.run(170, &[BTC]).await;
    lab.restart(WEST, BTC, |_| {}).await;
    lab.run(15, &[BTC]).await;
    [warm(), cold()].iter().for_each(|scope| lab.grant(scope, WEST));
    lab.run(15, &[BTC]).await;
    assert_recovered(&lab).await;
    for region in REGIONS {
        let page = lab.site(region).shared.metrics.render();
        let counted: Vec<&str> =
            page.lines().filter(|it| it.starts_with("cryptorun_repairs_total")).collect();
        assert!(!counted.is_empty() && counted.iter().all(|it| it.ends_with(" 0")), "{counted:#?}");
    }
}
