//! Tests of tables that are newer than a worker's restored state.

use crate::replication::forks;
use crate::testkit::imports::{batch, group_with_ids};
use crate::testkit::{EAST, TestWorkers, WEST, cold};
use crate::tiers::cold::import::ImportJob;
use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::model::reconcile::{Order, digest};
use cryptorun_platform::disk::{self, Disk, SimDisk};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const BTC: &str = "BTC/USD";
const TABLE: &str = "cold-global/trades";
const IMPORTED: u64 = 50;

fn table_files(disk: &SimDisk) -> BTreeMap<PathBuf, Vec<u8>> {
    let folders =
        disk.list_dirs(Path::new(TABLE)).unwrap().into_iter().map(|it| Path::new(TABLE).join(it));
    let paths = folders
        .flat_map(|folder| disk.list(&folder).unwrap().into_iter().map(move |it| folder.join(it)));
    paths.map(|path| (path.clone(), disk.read(&path).unwrap())).collect()
}

fn log_of(disk: &SimDisk) -> BTreeMap<PathBuf, Vec<u8>> {
    table_files(disk)
        .into_iter()
        .filter(|it| it.0.starts_with(Path::new(TABLE).join("_delta_log")))
        .collect()
}

/// Starts two workers with empty stores. `region` has the table of an earlier cluster, which holds an import.
async fn restore_beside_newer_table(region: &'static str) -> TestWorkers {
    let before = TestWorkers::start_three([BTC; 3]);
    before.run(3, &[]).await;
    let east = before.site(EAST);
    for ids in [1..11, 11..IMPORTED + 1] {
        let work = ImportJob::Batch(batch(1, group_with_ids(ids.map(|it| it + 5_000_000))));
        let (sink, session) = (&east.handle(&cold()).sink, &east.shared.session);
        let submitted = east.tables().cold.submit(sink, session, work, async || Ok(()));
        tokio::join!(submitted, before.run(5, &[])).0.unwrap();
    }
    let lab = TestWorkers::new();
    [EAST, WEST].iter().for_each(|region| lab.start(region, BTC));
    let disk = lab.site(region).disk;
    for (path, bytes) in table_files(&east.disk) {
        disk.create_dir_all(path.parent().unwrap()).unwrap();
        disk::replace(&disk, &path, &bytes).unwrap();
    }
    let newer = log_of(&disk);
    lab.grant(&cold(), EAST);
    // The store passes the table's version numbers, and several scrubs and cleanups run.
    lab.run(60, &[BTC]).await;
    lab.run(10, &[]).await;
    assert!(log_of(&disk) == newer, "no automatic step changes the table");
    let tables = lab.site(region).tables().clone();
    let history = tables.newer_history().unwrap();
    assert_eq!(
        (history.trades, history.is_fork, tables.inventory()["trades"].rows),
        (IMPORTED, true, 60)
    );
    assert!(
        lab.check(region, &cold(), Check::Structure).cause().contains("50 trades wait in a fork")
    );
    lab
}

async fn merge(lab: &TestWorkers) {
    let east = lab.site(EAST);
    let found =
        forks::gather(&east.handle(&cold()).sink, &east.shared.regions, &[WEST.into()]).await;
    lab.state().merge_order =
        Some((cold(), Order { id: 1, forks: digest(&found.forks), is_automatic: false }));
    lab.run(15, &[]).await;
    let now = lab.now();
    lab.state().merged_at = Some(now);
    lab.run(40, &[]).await;
}

fn assert_thawed(lab: &TestWorkers, region: &str, rows: u64) {
    let site = lab.site(region);
    assert_eq!(
        (site.tables().newer_history(), site.tables().inventory()["trades"].rows),
        (None, rows)
    );
    assert!(log_of(&lab.site(EAST).disk) == log_of(&lab.site(WEST).disk));
    assert_eq!(lab.check(region, &cold(), Check::Structure), CheckResult::Pass);
}

#[tokio::test(start_paused = true)]
async fn newer_table_of_holder_or_replica_is_kept_until_its_fork_is_merged() {
    for region in [EAST, WEST] {
        let lab = restore_beside_newer_table(region).await;
        merge(&lab).await;
        assert_thawed(&lab, region, 60 + IMPORTED);
    }
}

#[tokio::test(start_paused = true)]
async fn rolled_back_table_can_still_be_merged() {
    let lab = restore_beside_newer_table(WEST).await;
    lab.site(WEST).tables().roll_back().await.unwrap();
    lab.run(40, &[]).await;
    assert_thawed(&lab, WEST, 60);
    merge(&lab).await;
    assert_thawed(&lab, WEST, 60 + IMPORTED);
}

#[tokio::test(start_paused = true)]
async fn table_thaws_without_a_fork_when_the_store_catches_up() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(22, &[BTC]).await;
    // The stores are in memory, so only the tables survive.
    let lose_log = |disk: &SimDisk| {
        let log = Path::new("cold-global/log");
        disk.list(log).unwrap().iter().for_each(|name| disk.remove(&log.join(name)).unwrap());
    };
    lab.restart(WEST, BTC, lose_log).await;
    lab.run(10, &[BTC]).await;
    lab.run(40, &[]).await;
    assert_thawed(&lab, WEST, 32);
    assert_eq!(lab.site(WEST).handle(&cold()).sink.view().forks, []);
}

#[tokio::test(start_paused = true)]
async fn compacted_file_that_no_region_has_is_rebuilt_from_its_inputs() {
    let lab = TestWorkers::start_three([BTC; 3]);
    let cold = lab.site(EAST).tables().cold.clone();
    let mut compacted = None;
    for _ in 0..100 {
        lab.run(5, &[BTC]).await;
        let live =
            cold.query_table("trades", |store, table| store.live_files(table)).await.unwrap();
        compacted = live.into_iter().find(|it| it.is_compacted);
        if compacted.is_some() {
            break;
        }
    }
    lab.run(3, &[]).await;
    let path = Path::new(TABLE).join(compacted.unwrap().file.path());
    let bytes = lab.site(EAST).disk.read(&path).unwrap();
    lab.state().sites.values().for_each(|site| site.disk.remove(&path).unwrap());
    let tables = lab.site(EAST).tables().clone();
    let found = tokio::join!(tables.scan(Default::default()), lab.run(2, &[])).0.unwrap();
    assert_eq!(found["trades"].missing, 0);
    assert!(lab.site(EAST).disk.read(&path).unwrap() == bytes);
}

#[tokio::test(start_paused = true)]
async fn file_that_a_restore_lacks_is_reported_or_skipped_while_no_other_region_has_the_table() {
    for is_replaced in [false, true] {
        let lab = TestWorkers::new();
        lab.start(EAST, BTC);
        lab.grant(&cold(), EAST);
        lab.run(if is_replaced { 190 } else { 12 }, &[BTC]).await;
        let east = lab.site(EAST);
        let files = east
            .tables()
            .cold
            .query_table("trades", |store, table| store.files(table, Default::default()));
        let file = files
            .await
            .unwrap()
            .into_iter()
            .find(|it| it.until.is_some() == is_replaced)
            .unwrap()
            .file;
        east.disk.remove(&Path::new(TABLE).join(file.path())).unwrap();
        lab.start(WEST, BTC);
        lab.run(20, &[]).await;
        assert_eq!(east.tables().inventory()["trades"].missing_paths, [file.path()]);
        if !is_replaced {
            east.tables().cold.pending_losses.add("trades", file);
            lab.run(40, &[]).await;
        }
        let rows = |region| lab.site(region).tables().inventory()["trades"].rows;
        assert!(rows(WEST) == rows(EAST) && rows(WEST) >= 12, "{} and {}", rows(WEST), rows(EAST));
    }
}
