//! Makes the storage of each background task fail, and sees the check `tasks` follow.

use crate::api::quality::{add_earlier_trades, import, run_import_job};
use crate::coverage::start_with_a_wrong_trade;
use crate::residency::RecordingBroker;
use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::disk::Access::{List, Read, Remove, Replace};
use cryptorun_platform::disk::DeniedAccess;
use cryptorun_worker::supervisor::{BackgroundTask, WriterTask};
use cryptorun_worker::testkit::fixtures::user_table;
use cryptorun_worker::testkit::imports::{candle_batch, daily};
use cryptorun_worker::testkit::{EAST, START_MS, TestWorkers, WEST, cold, warm};
use cryptorun_worker::tiers::cold::import::ImportJob;
use cryptorun_worker::tiers::fanout::publish;
use std::time::Duration;

const BTC: &str = "BTC/USD";
const DAY_MS: u64 = 86_400_000;
const TRADE_FILES: DeniedAccess = |access, path| access == Read && path.contains("/trades/date=");

/// Denies some accesses to the holder's disk until the check names `task`, and then allows them until the check passes.
pub(crate) async fn assert_check_follows(
    lab: &TestWorkers,
    scope: ScopeId,
    task: BackgroundTask,
    denied: DeniedAccess,
) {
    let run_until = async |is_reached: &dyn Fn(&CheckResult) -> bool| {
        for _ in 0..150 {
            let result = lab.check(EAST, &scope, Check::Tasks);
            if is_reached(&result) {
                return result;
            }
            lab.run(10, &[BTC]).await;
        }
        panic!("{task:?}: the check stays {:?}", lab.check(EAST, &scope, Check::Tasks));
    };
    lab.site(EAST).disk.deny(Some(denied));
    let named = format!("{} fails at ", task.describe());
    let failure = run_until(&|it| it.cause().contains(&named)).await;
    assert!(failure.cause().contains("permission denied"), "{failure:?}");
    assert!(lab.site(EAST).report().await.scopes[&scope].fails(Check::Tasks));
    lab.site(EAST).disk.deny(None);
    run_until(&|it| *it == CheckResult::Pass).await;
}

fn start(lab: &TestWorkers, symbols: &str) {
    lab.state().members = Some(vec![EAST]);
    lab.start(EAST, symbols);
    [warm(), cold()].iter().for_each(|scope| lab.grant(scope, EAST));
}

/// A new task needs a fault here.
async fn fail_storage_of(task: BackgroundTask) {
    use BackgroundTask::*;
    let lab = TestWorkers::new();
    let is_scrub = matches!(task, FileScrub | StoreScrub | EventLogScrub);
    lab.state().scrub_every = (!is_scrub).then_some("1h");
    // A batch log is shortened only after its store has been synced to a file.
    lab.state().data_dir =
        matches!(task, StoreScrub | LogTrim).then(|| tempfile::tempdir().unwrap());
    lab.state().writes_csv = task == Writer(WriterTask::CsvCopy);
    lab.state().yaml = "queue: { keep: 1s }".to_owned();
    if task != Writer(WriterTask::Correction) {
        // A batch log is trimmed only after hundreds of large records.
        let others = (0..40).filter(|_| task == LogTrim).map(|it| format!(", P{it}/USD"));
        lab.state().seal_every = (task == LogTrim).then_some("1s");
        start(&lab, &format!("{BTC}{}", String::from_iter(others)));
        lab.run(30, &[BTC]).await;
        assert_eq!(lab.check(EAST, &cold(), Check::Tasks), CheckResult::Pass);
    }
    let old_trades =
        || add_earlier_trades(&lab, (1..=50).map(|id| (id, (START_MS - 2 * DAY_MS + id) * 1000)));
    let (scope, denied): (_, DeniedAccess) = match task {
        Publishing | FileScan => {
            (cold(), |access, path| access == Replace && path.contains("_delta_log"))
        }
        FileScrub => (cold(), TRADE_FILES),
        TableLogScrub => (cold(), |access, path| access == List && path.contains("_delta_log")),
        StoreScrub => (warm(), |access, path| access != List && path.starts_with("warm-global/")),
        LogTrim => {
            (warm(), |access, path| access == Remove && path.starts_with("warm-global/log/"))
        }
        EventLogScrub => (cold(), |access, path| access == Read && path.starts_with("queue/")),
        EventLogRetention => {
            (cold(), |access, path| access == Remove && path.starts_with("queue/"))
        }
        Saving => (warm(), |access, path| access == Replace && path == "coverage.json"),
        Fanout => {
            let (worker, broker, region) =
                (lab.site(EAST).shared, RecordingBroker::default(), EAST.into());
            let log = worker.log.consumer("nats").unwrap();
            lab.run(600, &[BTC]).await;
            return tokio::select! {
                biased;
                () = assert_check_follows(&lab, cold(), task, |access, path| access == Read && path.starts_with("queue/")) => {}
                () = publish(&broker, &region, log, &worker.hot, &worker.metrics) => panic!("publishing has stopped"),
            };
        }
        Writer(WriterTask::CandleArchive) => {
            (cold(), |access, path| access == Read && path.contains("/candles/date="))
        }
        Writer(WriterTask::Compaction(_)) => (cold(), TRADE_FILES),
        Writer(WriterTask::Correction) => {
            let deny = async {
                tokio::time::sleep(Duration::from_secs(69)).await;
                lab.site(EAST).disk.deny(Some(TRADE_FILES));
            };
            tokio::join!(start_with_a_wrong_trade(&lab), deny);
            (cold(), TRADE_FILES)
        }
        Writer(WriterTask::CsvCopy) => {
            import(&lab, 1, Some(&old_trades())).await;
            (cold(), |access, path| access == Replace && path.contains("trades_csv"))
        }
        Writer(WriterTask::Expiry) => {
            let today = START_MS / DAY_MS;
            let batch = candle_batch(1, vec![daily(BTC, today - 10..today)]);
            run_import_job(&lab, ImportJob::Candles(batch), 20, &[BTC]).await;
            lab.state().retention.insert(cold(), Millis::days(5));
            (cold(), |access, path| access == Read && path.contains("/external_candles/date="))
        }
        Writer(WriterTask::ImportUpkeep) => {
            let denied: DeniedAccess =
                |access, path| access == Read && path.contains("/trades/date=2025-12-15");
            lab.site(EAST).disk.deny(Some(denied));
            import(&lab, 1, Some(&old_trades())).await;
            (cold(), denied)
        }
        Writer(WriterTask::Fetch) => unreachable!("tested with the fetches"),
        Stopped(_) => unreachable!("tested with the supervisor"),
    };
    assert_check_follows(&lab, scope, task, denied).await;
}

macro_rules! tests {
    ($($name:ident: $task:expr,)*) => {$(
        #[tokio::test(start_paused = true)]
        async fn $name() {
            use BackgroundTask::*;
            fail_storage_of($task).await;
        }
    )*};
}

tests! {
    publishing: Publishing,
    file_scan: FileScan,
    file_scrub: FileScrub,
    table_log_scrub: TableLogScrub,
    store_scrub: StoreScrub,
    log_trim: LogTrim,
    event_log_scrub: EventLogScrub,
    event_log_retention: EventLogRetention,
    saving: Saving,
    fanout: Fanout,
    candle_archive: Writer(WriterTask::CandleArchive),
    compaction: Writer(WriterTask::Compaction("trades")),
    correction: Writer(WriterTask::Correction),
    csv_copy: Writer(WriterTask::CsvCopy),
    expiry: Writer(WriterTask::Expiry),
    import_upkeep: Writer(WriterTask::ImportUpkeep),
}

#[tokio::test(start_paused = true)]
async fn unsaved_user_table_is_named() {
    let lab = TestWorkers::start_three_with_hourly_scrub([BTC; 3]);
    let site = lab.site(WEST);
    site.disk.deny(Some(|access, _| access == Replace));
    site.shared.session.set_people(user_table(9, &[("ana", None)]));
    lab.run(40, &[]).await;
    let result = lab.check(WEST, &warm(), Check::Tasks);
    assert!(result.cause().contains("saving a file fails at people.json"), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn cold_lag_grows_while_the_log_advances_and_nothing_is_published() {
    let lab = TestWorkers::start_three_with_hourly_scrub([BTC; 3]);
    lab.run(30, &[BTC]).await;
    let site = lab.site(WEST);
    let ages = async || {
        let report = site.report().await.scopes.remove(&cold()).unwrap();
        let own = site.handle(&cold()).staleness(&site.shared.session);
        [lab.now().since(report.watermark), lab.now().since(report.published_to.unwrap()), own]
            .map(|it| it.0 / 30_000)
    };
    site.disk.deny(Some(|access, path| access == Replace && path.contains("_delta_log")));
    lab.run(120, &[BTC]).await;
    assert_eq!(ages().await, [0, 4, 4]);
    site.disk.deny(None);
    lab.run(15, &[BTC]).await;
    assert_eq!(ages().await, [0; 3]);
}
