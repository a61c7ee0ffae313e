//! Cold tier tests on fully assembled workers.

use crate::app::run::WorkerError;
use crate::testkit::imports::{batch, group_with_ids};
use crate::testkit::{EAST, EU, TestWorkers, WEST, cold};
use crate::tiers::cold::import::{BatchImportError, ImportJob};
use crate::tiers::cold::replica::damage::DamageTotals;
use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::model::report::ScopeReport;
use cryptorun_core::model::slo::Objective;
use cryptorun_platform::disk::{self, Disk};
use std::path::{Path, PathBuf};

const BTC: &str = "BTC/USD";

#[tokio::test(start_paused = true)]
async fn scrub_finds_flipped_bit_and_counts_it_against_the_slo() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(70, &[BTC]).await;
    let west = lab.site(WEST);
    let oldest = west.tables().cold.live_files("trades").await.unwrap().remove(0);
    let path = PathBuf::from(format!("cold-global/trades/{}", oldest.path()));
    let mut bytes = west.disk.read(&path).unwrap();
    bytes[100] ^= 1;
    disk::replace(&west.disk, &path, &bytes).unwrap();
    lab.run(20, &[]).await;
    lab.assert_matches_venue(BTC).await;
    assert_eq!(west.tables().damage.totals(), DamageTotals { damaged: 1, repaired: 1 });
    assert_eq!(lab.consistency_error_count(WEST, "corrupt"), 1);
    assert_eq!(lab.check(WEST, &cold(), Check::Files), CheckResult::Pass);
    let integrity = || {
        let samples = west.shared.service_levels.sample(&west.shared);
        samples.into_iter().find(|it| it.objective == Objective::Integrity).unwrap()
    };
    assert!(integrity().value > Some(0) && integrity().breached_for.is_some());
    lab.run(125, &[]).await;
    assert_eq!(integrity().value, Some(0));
    assert_eq!(integrity().last_recovery.map(|it| it.0 / 10_000), Some(12));
}

#[tokio::test(start_paused = true)]
async fn holder_without_followers_publishes_nothing_and_rejects_imports() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(12, &[BTC]).await;
    [WEST, EU].iter().for_each(|region| lab.kill(region));
    lab.run(8, &[]).await;
    let east = lab.site(EAST);
    let published = east.tables().inventory()["trades"].rows;
    lab.run(12, &[BTC]).await;
    assert_eq!(east.tables().inventory()["trades"].rows, published);
    let (sink, work) =
        (&east.handle(&cold()).sink, ImportJob::Batch(batch(1, group_with_ids(1..9))));
    let imported =
        east.tables().cold.submit(sink, &east.shared.session, work, async || Ok(())).await;
    assert!(matches!(imported, Err(BatchImportError::NotReplicated)), "{imported:?}");
    lab.run(6, &[]).await;
    let mut report = ScopeReport::default();
    east.handle(&cold()).validator.as_ref().unwrap().extend_report(&mut report).await;
    assert_eq!(report.rows, 24, "possible loss is counted in trades");
}

#[tokio::test(start_paused = true)]
async fn an_import_whose_audit_entry_fails_changes_nothing() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(3, &[]).await;
    let east = lab.site(EAST);
    let (sink, work) =
        (&east.handle(&cold()).sink, ImportJob::Batch(batch(1, group_with_ids(1..9))));
    let audit = async || Err(BatchImportError::AuditFailed("no quorum".to_owned()));
    let imported = east.tables().cold.submit(sink, &east.shared.session, work, audit).await;
    assert!(matches!(imported, Err(BatchImportError::AuditFailed(_))), "{imported:?}");
    lab.run(10, &[]).await;
    let ids = east.tables().cold.versions.run_query(|store| store.trade_ids()).await;
    assert!(ids.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_holder_learns_of_workers_that_join_after_it() {
    let lab = TestWorkers::new();
    lab.start(EAST, BTC);
    lab.grant(&cold(), EAST);
    lab.run(7, &[BTC]).await;
    lab.start(WEST, BTC);
    lab.run(3, &[BTC]).await;
    assert_eq!(lab.site(EAST).shared.regions.regions_of(&cold()), [WEST.into()]);
}

#[tokio::test(start_paused = true)]
async fn version_that_is_replicated_during_a_scan_is_published() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(22, &[BTC]).await;
    let east = lab.site(EAST);
    let committed = east.tables().cold.versions.run_query(|it| it.version_count("trades")).await;
    assert_eq!(east.tables().inventory()["trades"].versions, committed.unwrap());
}

#[tokio::test(start_paused = true)]
async fn replica_stops_when_its_log_folder_is_emptied() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(12, &[BTC]).await;
    let (west, log) = (lab.site(WEST), Path::new("cold-global/log"));
    west.disk.list(log).unwrap().iter().for_each(|name| west.disk.remove(&log.join(name)).unwrap());
    let end = west.handle(&cold()).sink.view().end;
    lab.run(12, &[BTC]).await;
    assert_eq!(west.handle(&cold()).sink.view().end, end);
    let mut running = lab.state().running.remove(WEST).unwrap();
    assert!(matches!(
        running.wait_for_failure().await,
        WorkerError::Failed { what: "the data folder", .. }
    ));
}
