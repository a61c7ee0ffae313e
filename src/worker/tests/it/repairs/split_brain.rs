//! Tests of a cold scope's forks, their merge, and the period of more frequent checks (enhanced alerting) after the
//! merge.

use super::*;
use cryptorun_archive::delta::note::ImportNote;
use cryptorun_client::session::client::Reporter as _;
use cryptorun_core::model::reconcile::{End, ForksByRegion, Order, digest};
use cryptorun_core::model::report::ScopeReport;
use cryptorun_worker::replication::forks;
use cryptorun_worker::testkit::imports::{batch, group_with_ids, import_note};
use cryptorun_worker::tiers::cold::import::{ImportJob, ImportJobResult};

async fn report(lab: &TestWorkers, region: &str) -> ScopeReport {
    lab.site(region).reporter.report().await.scopes.remove(&cold()).unwrap()
}

/// Runs an import job on the holder, without waiting for replication.
async fn run_import_job(lab: &TestWorkers, region: &str, work: ImportJob) -> ImportJobResult {
    let (answer, reply) = tokio::sync::oneshot::channel();
    lab.site(region).tables().cold.imports.add(work, answer).unwrap();
    lab.run(12, &[]).await;
    reply.await.unwrap().unwrap()
}

/// Returns the number of trades in a region's table, and the number that its candles count.
async fn count_trades(lab: &TestWorkers, region: &str) -> (u64, u64) {
    use cryptorun_archive::file::scan::{Scanner, Selection};
    use cryptorun_archive::interval::Interval;
    let cold = lab.site(region).tables().cold.clone();
    let files = |table| {
        cold.versions.run_query_blocking(|store| store.live_files(table)).unwrap().into_iter()
    };
    let candles = files("candles").flat_map(|kept| {
        let mut file =
            Scanner::open(cold.folder.open_file("candles", &kept.file).unwrap()).unwrap();
        file.candles(Interval::Minute, &Selection::everything()).unwrap()
    });
    (files("trades").map(|kept| kept.file.rows).sum(), candles.filter_map(|it| it.trades).sum())
}

fn has_enhanced_alerting(lab: &TestWorkers, region: &str) -> bool {
    lab.site(region).shared.metrics.enhanced_alerting.get(["cold", "global", region]) == Some(1.0)
}

#[tokio::test(start_paused = true)]
async fn forked_import_is_merged_with_candles_and_can_be_reverted() {
    let lab = start_file_backed_workers(&REGIONS, "2s");
    lab.run(8, &[]).await;
    lab.state().cut_off_regions.insert(EAST);
    for ids in [1..31, 31..51] {
        run_import_job(&lab, EAST, ImportJob::Batch(batch(1, group_with_ids(ids)))).await;
    }
    let east = lab.state().sites.remove(EAST).unwrap();
    lab.grant(&cold(), WEST);
    lab.state().sites.insert(EAST, east);
    lab.state().cut_off_regions.clear();
    lab.run(80, &[]).await;
    assert_eq!(count_trades(&lab, EAST).await, (0, 0));

    // The forks in the status reports to the cluster, the forks fetched for the merge plan, and the forks that the
    // lease holder merges must be the same.
    let reported = ForksByRegion::from([(EAST.into(), report(&lab, EAST).await.forks)]);
    assert_eq!(report(&lab, WEST).await.forks, []);
    let west = lab.site(WEST);
    let planned =
        forks::gather(&west.handle(&cold()).sink, &west.shared.regions, &[EAST.into()]).await;
    assert_eq!(planned.forks, reported);
    assert_eq!(reported.values().flatten().map(|it| it.rows).sum::<u64>(), 50);

    // Damage to a fork's file is detected and repaired like damage to any other file.
    let (disk, folder) = (lab.site(EAST).disk, Path::new("cold-global/forks"));
    flip_bit(&disk, folder.join(&disk.list(folder).unwrap()[0]), 100);
    lab.run(12, &[]).await;
    assert_eq!(repair_count(&lab, EAST, &cold(), StoredPart::Fork), 1);
    lab.restart(EAST, BTC, |_| {}).await;
    lab.run(3, &[]).await;

    lab.state().merge_order =
        Some((cold(), Order { id: 1, forks: digest(&reported), is_automatic: true }));
    lab.run(15, &[]).await;
    let end = report(&lab, WEST).await.carried.unwrap().end;
    assert!(matches!(end, End::Failed { .. }), "no venue confirms an import: {end}");

    for (id, gained) in [(2, 50), (3, 0)] {
        lab.state().merge_order =
            Some((cold(), Order { id, forks: digest(&reported), is_automatic: false }));
        lab.run(15, &[]).await;
        let end = report(&lab, WEST).await.carried.unwrap().end;
        assert!(matches!(end, End::Settled { trades, .. } if trades == gained), "{end}");
        for region in REGIONS {
            assert_eq!(count_trades(&lab, region).await, (50, 50), "{region}");
        }
    }
    let revert = ImportJob::Revert(ImportNote { reverts: true, ..import_note(1) });
    assert!(!run_import_job(&lab, WEST, revert).await.has_more);
    assert_eq!(count_trades(&lab, EU).await, (0, 0));

    // Merging the forks again does not restore the trades of the reverted import.
    lab.state().merge_order =
        Some((cold(), Order { id: 4, forks: digest(&reported), is_automatic: false }));
    lab.run(15, &[]).await;
    assert_eq!(count_trades(&lab, EU).await, (0, 0));
}

#[tokio::test(start_paused = true)]
async fn sink_recovers_after_it_failed_to_store_a_fork() {
    let lab = start_file_backed_workers(&REGIONS, "2s");
    lab.run(8, &[]).await;
    lab.state().cut_off_regions.insert(EAST);
    run_import_job(&lab, EAST, ImportJob::Batch(batch(1, group_with_ids(1..31)))).await;
    let east = lab.state().sites.remove(EAST).unwrap();
    lab.grant(&cold(), WEST);
    east.disk.set_capacity(Some(0));
    lab.state().sites.insert(EAST, east.clone());
    lab.state().cut_off_regions.clear();
    let is_degraded = || east.handle(&cold()).sink.view().degraded.is_some();
    lab.run(10, &[]).await;
    assert!(is_degraded() && report(&lab, EAST).await.forks.is_empty(), "the fork was stored");

    east.disk.set_capacity(None);
    lab.run(30, &[]).await;
    assert!(!is_degraded() && report(&lab, EAST).await.forks.len() == 1);
}

#[tokio::test(start_paused = true)]
async fn persistent_failure_after_a_merge_escalates_until_checks_pass() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(12, &[BTC]).await;
    let west = lab.site(WEST).disk;
    flip_bit(&west, "cold-global/trades/_delta_log/00000000000000000000.json", 300);
    west.set_capacity(Some(0));
    lab.run(60, &[]).await;
    assert!(!has_enhanced_alerting(&lab, WEST) && !report(&lab, WEST).await.is_escalated);

    lab.state().merged_at = Some(lab.now());
    lab.run(5, &[]).await;
    assert!(REGIONS.iter().all(|region| has_enhanced_alerting(&lab, region)));
    assert!(!report(&lab, WEST).await.is_escalated);
    lab.run(60, &[]).await;
    assert!(report(&lab, WEST).await.is_escalated && !has_enhanced_alerting(&lab, EU));
    west.set_capacity(None);
    lab.run(90, &[]).await;
    assert!(!has_enhanced_alerting(&lab, WEST) && !report(&lab, WEST).await.is_escalated);
}
