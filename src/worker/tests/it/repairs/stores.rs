//! Tests that damage the SQLite stores through a separate connection or file handle.

use super::*;
use cryptorun_core::model::report::DiskState;
use cryptorun_core::types::market_time::Micros;
use rusqlite::Connection;
use std::os::unix::fs::FileExt;

const PAGE_BYTES: u64 = 4096;
const CORRUPT_ENTRIES: &str =
    "UPDATE version SET entry = CAST(replace(entry, '\"size\":', '\"size\":1') AS BLOB)";

fn store_path(lab: &TestWorkers, region: &str, scope: &ScopeId) -> PathBuf {
    let name =
        if *scope == warm() { "warm-global/candles.sqlite" } else { "cold-global/versions.sqlite" };
    lab.state().data_dir.as_ref().unwrap().path().join(region).join(name)
}

fn edit(path: &Path, sql: &str) {
    let db = Connection::open(path).unwrap();
    db.execute_batch(sql).unwrap();
    assert!(db.total_changes() > 0 || !sql.contains("WHERE"), "nothing matches: {sql}");
}

/// Overwrites the first page of a table or an index, or the file's header.
fn destroy_page(path: &Path, of: Option<&str>) {
    let db = Connection::open(path).unwrap();
    db.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
    let root = "SELECT rootpage FROM sqlite_schema WHERE name = ?1";
    let page: u32 = of.map_or(1, |name| db.query_row(root, [name], |row| row.get(0)).unwrap());
    drop(db);
    let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(&[0x5a; 200], u64::from(page - 1) * PAGE_BYTES).unwrap();
}

/// Issues ten trades per second for 130 s, so that the warm log deletes its oldest segments.
async fn shorten_warm_log(lab: &TestWorkers, region: &str) {
    let trade = async {
        for _ in 0..1290 {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            let (at_us, mut state) = (lab.now().micros(), lab.state());
            let trade = [state.issue_trade(source(BTC), at_us)];
            state.sites.keys().for_each(|region| state.deliver(region, &trade));
        }
    };
    tokio::join!(lab.run(130, &[]), trade);
    assert!(lab.site(region).disk.exists(Path::new("warm-global/log.start")).unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_holder_does_not_trust_damaged_ids() {
    let lab = start_file_backed_workers(&REGIONS, "2s");
    lab.run(20, &[BTC]).await;
    let claims_all =
        "UPDATE ids SET ids = x'6500000000000000ffffff0000000000' WHERE name = 'trades'";
    let path = store_path(&lab, EAST, &cold());
    lab.restart(EAST, BTC, |_| edit(&path, claims_all)).await;
    lab.run(20, &[BTC]).await;
    assert_recovered(&lab).await;
    assert_eq!(repair_count(&lab, EAST, &cold(), StoredPart::Store), 1);
}

#[tokio::test(start_paused = true)]
async fn damage_to_any_table_of_a_running_store_is_repaired() {
    let lab = start_file_backed_workers(&REGIONS, "2s");
    lab.run(130, &[BTC]).await;
    let corrupted_entry = format!("{CORRUPT_ENTRIES} WHERE number = 2");
    let edits = [
        (cold(), "DELETE FROM ids WHERE seq = (SELECT min(seq) FROM ids)"),
        (cold(), "UPDATE file SET until = 5 WHERE name = 'trades'"),
        (cold(), "UPDATE settings SET keep_s = 1 WHERE name = 'trades'"),
        (cold(), "UPDATE region SET name = 'x' || name WHERE true"),
        (cold(), "UPDATE batch SET bytes = CAST(bytes || x'00' AS BLOB) WHERE seq = 3"),
        (cold(), corrupted_entry.as_str()),
        (cold(), "DELETE FROM version WHERE name = 'trades' AND number = 1"),
        (cold(), "DROP TABLE settings"),
        (warm(), "UPDATE ids SET ids = x'00' WHERE true"),
        (warm(), "UPDATE candle SET revision = revision + 7 WHERE true"),
        (warm(), "UPDATE candle SET venue = 77 WHERE open_us = (SELECT min(open_us) FROM candle)"),
        (warm(), "DELETE FROM batch WHERE seq = 9"),
        (warm(), "UPDATE undo SET old = NULL WHERE true"),
    ];
    for (scope, sql) in edits {
        let before =
            [EAST, WEST].map(|region| repair_count(&lab, region, &scope, StoredPart::Store));
        [EAST, WEST].iter().for_each(|region| edit(&store_path(&lab, region, &scope), sql));
        lab.run(14, &[BTC]).await;
        for (region, before) in [EAST, WEST].into_iter().zip(before) {
            let sink = lab.site(region).handle(&scope).sink.clone();
            assert_eq!(sink.examine_store().await.unwrap(), None, "{region}: {sql}");
            // The checksum must reveal the edit even in the `region` table, whose rows the worker itself rewrites in
            // the meantime.
            assert!(
                repair_count(&lab, region, &scope, StoredPart::Store) > before,
                "{region}: {sql}"
            );
        }
    }
    assert_recovered(&lab).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_record_or_version_is_never_sent_to_another_region() {
    let lab = start_file_backed_workers(&REGIONS, "2s");
    lab.run(20, &[BTC]).await;
    let path = store_path(&lab, EAST, &cold());
    edit(&path, &format!("{CORRUPT_ENTRIES} WHERE true"));
    edit(&path, "UPDATE batch SET bytes = CAST(bytes || x'00' AS BLOB) WHERE seq = 2");
    let (page, records) = lab.site(EAST).tables().cold.versions.run_query_blocking(|store| {
        use cryptorun_worker::storage::fenced_log::store::Store as _;
        let page = store.row_snapshot().unwrap().page(None, usize::MAX);
        (page.err(), store.records(0, 2, usize::MAX).err())
    });
    assert!(page.unwrap().is_damage() && records.unwrap().is_damage());
}

#[tokio::test(start_paused = true)]
async fn unreadable_store_is_rebuilt_from_the_log_or_another_region() {
    let lab = start_file_backed_workers(&REGIONS, "100ms");
    shorten_warm_log(&lab, EAST).await;
    for (region, page) in [(EAST, None), (WEST, Some("ids"))] {
        let paths = [warm(), cold()].map(|scope| store_path(&lab, region, &scope));
        lab.restart(region, BTC, |_| paths.iter().for_each(|path| destroy_page(path, page))).await;
        lab.run(15, &[BTC]).await;
        for (scope, path) in [warm(), cold()].iter().zip(paths) {
            assert_eq!(repair_count(&lab, region, scope, StoredPart::Store), 1, "{region} {scope}");
            assert!(path.with_extension("sqlite.damaged").exists());
        }
    }
    assert_recovered(&lab).await;
}

#[tokio::test(start_paused = true)]
async fn lost_store_serves_nothing_until_a_repair_source_is_reachable() {
    let lab = start_file_backed_workers(&REGIONS, "100ms");
    shorten_warm_log(&lab, WEST).await;
    lab.state().cut_off_regions.insert(WEST);
    let path = store_path(&lab, WEST, &warm());
    lab.restart(WEST, BTC, |_| std::fs::remove_file(&path).unwrap()).await;
    lab.run(10, &[BTC]).await;
    assert!(
        lab.site(WEST).candles().latest(&source(BTC), Micros::ZERO..Micros::MAX, 9).await.is_err()
    );
    for _ in 0..2 {
        assert!(lab.check(WEST, &warm(), Check::Storage).is_failure());
    }
    lab.state().cut_off_regions.clear();
    assert_recovered(&lab).await;
}

#[tokio::test(start_paused = true)]
async fn the_only_copy_is_rebuilt_from_its_readable_rows_and_from_trades() {
    let lab = start_file_backed_workers(&[EU], "100ms");
    shorten_warm_log(&lab, EU).await;
    for page in ["undo", "candle"] {
        let path = store_path(&lab, EU, &warm());
        lab.restart(EU, BTC, |_| destroy_page(&path, Some(page))).await;
        lab.run(15, &[BTC]).await;
        assert_eq!(repair_count(&lab, EU, &warm(), StoredPart::Store), 1, "{page}");
    }
    assert_recovered(&lab).await;
    assert_eq!(lab.read_candles(EU, BTC).await.0.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_holder_whose_store_rejects_records_is_degraded_until_it_accepts_them() {
    let lab = start_file_backed_workers(&REGIONS, "2s");
    lab.run(12, &[BTC]).await;
    let east = lab.site(EAST);
    let authority = |scope| east.shared.provenance(east.handle(&scope)).authority;
    let reject =
        "CREATE TRIGGER fault BEFORE INSERT ON batch BEGIN SELECT RAISE(ABORT, 'injected'); END";
    [warm(), cold()].iter().for_each(|scope| edit(&store_path(&lab, EAST, scope), reject));
    lab.run(20, &[BTC]).await;
    for scope in [warm(), cold()] {
        let cause = east.handle(&scope).read_only_reason(east.shared.platform.clock.boot());
        assert!(cause.unwrap().contains("injected"));
        edit(&store_path(&lab, EAST, &scope), "DROP TRIGGER fault");
        assert_eq!(authority(scope), "degraded");
    }
    lab.run(3, &[BTC]).await;
    assert_eq!([warm(), cold()].map(authority), ["primary"; 2]);
    assert_recovered(&lab).await;
}

#[tokio::test(start_paused = true)]
async fn no_space_for_a_store_or_a_table_is_reported_as_a_full_disk() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(12, &[BTC]).await;
    let disk = async |region| lab.site(region).reporter.report().await.disk;
    use cryptorun_client::session::client::Reporter as _;
    let limit = |pages: u32| {
        let limit = format!("PRAGMA max_page_count = {pages}");
        lab.site(EAST)
            .candles()
            .query_blocking(|store| store.connection().execute_batch(&limit).unwrap());
    };
    limit(1);
    lab.site(WEST).disk.set_capacity(Some(0));
    lab.run(60, &[BTC]).await;
    let disks = [disk(EAST).await, disk(WEST).await, disk(EU).await];
    assert_eq!(disks, [DiskState::Full, DiskState::Full, DiskState::Ok]);
    limit(1 << 30);
    lab.site(WEST).disk.set_capacity(None);
    assert_recovered(&lab).await;
    assert_eq!([disk(EAST).await, disk(WEST).await], [DiskState::Ok; 2]);
}

#[tokio::test(start_paused = true)]
async fn ranges_of_a_large_store_cover_every_row() {
    use cryptorun_worker::storage::fenced_log::store::{ExaminedTo, Recovery, StepResult, Store};
    use cryptorun_worker::tiers::warm::candle::Candle;
    use cryptorun_worker::tiers::warm::store::CandleStore;
    let lab = start_file_backed_workers(&[EAST], "2s");
    lab.run(130, &[BTC]).await;
    let (like, store) =
        (lab.read_candles(EAST, BTC).await.0.remove(0), CandleStore::in_memory().unwrap());
    let candle = |n: u64| {
        (
            (source(BTC), n * Micros::MINUTE),
            Some(Candle { open_us: n * Micros::MINUTE, ..like.clone() }),
        )
    };
    store.repair(store.position(), &(0..70_000).map(candle).collect(), None).unwrap();
    let pass = || {
        let mut positions = vec![ExaminedTo::Start];
        loop {
            match store.examination(positions.last().cloned())().unwrap() {
                StepResult::Reached(next) => positions.push(next),
                end => return (positions, end),
            }
        }
    };
    let (positions, end) = pass();
    let (ExaminedTo::Row(cursor), StepResult::Intact) = (&positions[1], &end) else {
        panic!("{positions:?} {end:?}")
    };
    let boundary = Micros(cursor.rsplit(' ').next().unwrap().parse().unwrap()).minute().0;
    for minute in [0, boundary, boundary + 1, 69_999] {
        let flip = format!(
            "UPDATE candle SET revision = ~revision WHERE open_us = {}",
            minute * Micros::MINUTE
        );
        store.connection().execute_batch(&flip).unwrap();
        assert!(matches!(pass().1, StepResult::Damaged(_)), "minute {minute}");
        store.connection().execute_batch(&flip).unwrap();
    }
}
