//! Tests of the table `external_candles`, and of the states of imports.

use super::imports::Holder;
use super::*;
use crate::testkit::imports::{
    batch, candle_batch, daily, group_with_ids, import_note, stored_candles, stored_spans,
};
use crate::tiers::cold::import::{BatchImportError, CandleBatch, ImportBatch, ImportJob};
use cryptorun_archive::delta::note::ImportNote;
use cryptorun_archive::import::candle_batch::CandleGroup;
use cryptorun_archive::imports::{ImportKind, ImportPhase};
use cryptorun_archive::tables::candles::{CandleOrigin, TableCandle};
use std::ops::Range;

/// 2023-01-01, in days since 1970.
const FIRST_DAY: u64 = 19_358;
const BTC: &str = "BTC/USD";

/// Returns daily candles for days that count from [`FIRST_DAY`].
fn days(symbol: &str, days: Range<u64>) -> CandleGroup {
    daily(symbol, FIRST_DAY + days.start..FIRST_DAY + days.end)
}

fn spans(site: &Site, versions: u64) -> Vec<(u64, u64)> {
    let spans = stored_spans(&site.cold, versions).into_iter();
    spans.map(|(first, end)| (first - FIRST_DAY, end - FIRST_DAY)).collect()
}

fn all_candles(site: &Site) -> Vec<TableCandle> {
    stored_candles(&site.cold, BTC, Micros::ZERO..Micros::MAX)
}

fn states(site: &Site) -> Vec<String> {
    let imports = site.cold.versions.run_query_blocking(|store| store.imports()).unwrap();
    imports.into_iter().map(|it| it.state).collect()
}

impl Holder<'_> {
    /// Returns the numbers of new, known and conflicting rows of the first group.
    async fn import_candles(&mut self, batch: CandleBatch) -> [u64; 3] {
        let it = self.run_job(ImportJob::Candles(batch)).await.unwrap().rows.remove(0);
        [it.new, it.known, it.conflicting]
    }
}

#[tokio::test]
async fn candles_of_many_pairs_fill_one_file_per_month_in_both_regions() {
    let (east, west, writer, mut follower) = two_regions().await;
    let mut holder = Holder { site: &east, writer, token: token(1) };
    let groups: Vec<_> = (0..50).map(|pair| days(&format!("C{pair}/USD"), 0..720)).collect();
    assert_eq!(holder.import_candles(candle_batch(1, groups.clone())).await, [720, 0, 0]);
    assert_eq!(holder.import_candles(candle_batch(1, groups.clone())).await, [0, 720, 0]);
    catch_up(&mut follower).await;
    let files = west.cold.live_files(EXTERNAL).await.unwrap();
    assert!(files.len() == 24 && files.iter().all(|it| it.date.ends_with("-01")), "{files:?}");
    let mid_month = (FIRST_DAY + 45) * Micros::DAY..(FIRST_DAY + 100) * Micros::DAY;
    assert_eq!(stored_candles(&west.cold, "C7/USD", mid_month), groups[7].rows[45..100]);

    let found = west.replica.scan(ScanOptions::default()).await.unwrap().remove(EXTERNAL).unwrap();
    assert_eq!((found.versions, found.rows), (1, 36_000));
    std::fs::remove_file(west.folder.path().join(EXTERNAL).join(files[3].path())).unwrap();
    let found = west.replica.scan(ScanOptions::default()).await.unwrap().remove(EXTERNAL).unwrap();
    assert_eq!((found.fetched_files, found.missing), (1, 0));
}

#[tokio::test]
async fn two_files_may_not_disagree_but_the_venue_and_a_file_may() {
    let (east, _, writer, _) = two_regions().await;
    let mut holder = Holder { site: &east, writer, token: token(1) };
    holder.import_candles(candle_batch(1, vec![days(BTC, 0..10)])).await;
    let mut other = candle_batch(2, vec![days(BTC, 5..15)]);
    other.groups[0].rows[1].volume += 1;
    let refused = holder.run_job(ImportJob::Candles(other.clone())).await.unwrap_err().to_string();
    assert!(refused.contains("2023-01-07") && refused.contains("another volume"), "{refused}");
    let skipping = CandleBatch { skips_conflicts: true, ..other.clone() };
    assert_eq!(
        holder.import_candles(CandleBatch { is_dry_run: true, ..skipping.clone() }).await,
        [5, 4, 1]
    );
    assert_eq!(all_candles(&east), days(BTC, 0..10).rows);
    assert_eq!(holder.import_candles(skipping).await, [5, 4, 1]);
    assert_eq!(all_candles(&east), days(BTC, 0..15).rows);
    assert_eq!(
        holder.import_candles(CandleBatch { origin: CandleOrigin::Venue, ..other }).await,
        [10, 0, 0]
    );
    assert_eq!(all_candles(&east).iter().filter(|it| it.origin == CandleOrigin::Venue).count(), 10);
}

#[tokio::test]
async fn a_revert_after_compaction_removes_only_the_rows_and_spans_of_its_import() {
    let (east, _, writer, _) = two_regions().await;
    let mut holder = Holder { site: &east, writer, token: token(1) };
    let mut with_hole = days(BTC, 0..40);
    with_hole.rows.remove(20);
    holder.import_candles(candle_batch(1, vec![with_hole])).await;
    assert_eq!(holder.import_candles(candle_batch(2, vec![days(BTC, 10..50)])).await, [11, 29, 0]);
    for pair in 0..32 {
        holder.import_candles(candle_batch(2, vec![days(&format!("C{pair}/USD"), 0..3)])).await;
    }
    while east.cold.live_files(EXTERNAL).await.unwrap().len() > 3 {
        east.cold.imports.work_available.notified().await;
        let ready = holder.import_work().await;
        if ready.row_count > 0 {
            east.write(ready).await;
        }
    }
    assert_eq!(spans(&east, u64::MAX), [(0, 40), (20, 21), (40, 50)]);

    holder.revert(1).await;
    assert_eq!(all_candles(&east), [days(BTC, 20..21).rows, days(BTC, 40..50).rows].concat());
    assert_eq!(stored_candles(&east.cold, "C9/USD", Micros::ZERO..Micros::MAX).len(), 3);
    assert_eq!(spans(&east, u64::MAX), [(20, 21), (40, 50)]);
    assert_eq!((spans(&east, 1), spans(&east, 0)), (vec![(0, 40)], vec![]));
    let imports = east.cold.versions.run_query_blocking(|store| store.imports()).unwrap();
    let counts: Vec<_> =
        imports.iter().map(|it| (it.state.as_str(), it.candles, it.removed)).collect();
    assert_eq!(counts, [("stored", 107, 0), ("reverted", 39, 39)]);
    let changes = east.cold.versions.run_query_blocking(|it| it.import_changes()).unwrap();
    assert_eq!(
        (changes.len(), changes.get("kraken:BTC/USD").map(|it| it.last)),
        (33, imports[1].updated)
    );
    let late = holder.run_job(ImportJob::Candles(candle_batch(1, vec![days(BTC, 60..61)]))).await;
    assert!(matches!(late, Err(BatchImportError::Reverted(_))), "{late:?}");
}

#[tokio::test]
async fn spans_follow_rollbacks_and_lost_files() {
    let (east, west, writer, mut follower) = two_regions().await;
    let mut holder = Holder { site: &east, writer, token: token(1) };
    holder.import_candles(candle_batch(1, vec![days(BTC, 0..70)])).await;
    catch_up(&mut follower).await;
    let without_trades = CandleGroup { rows: Vec::new(), ..days(BTC, 70..80) };
    holder.import_candles(candle_batch(1, vec![without_trades])).await;
    assert_eq!(spans(&east, u64::MAX), [(0, 70), (70, 80)]);
    let known = west.sink.view().end;
    for site in [&east, &west] {
        site.join_epoch(2, WEST, known).await;
    }
    assert_eq!(spans(&east, u64::MAX), [(0, 70)]);

    let mut holder =
        Holder { site: &west, writer: west.begin_writing(None).await, token: token(2) };
    let february = west.cold.live_files(EXTERNAL).await.unwrap().remove(1);
    for site in [&east, &west] {
        site.cold.folder.remove(EXTERNAL, &february).unwrap();
    }
    west.cold.pending_losses.add(EXTERNAL, february);
    west.write_as(token(2), holder.writer.next_maintenance_write(token(2)).await.unwrap()).await;
    assert_eq!(spans(&west, u64::MAX), [(0, 31), (59, 70)]);
    assert_eq!(holder.import_candles(candle_batch(2, vec![days(BTC, 0..70)])).await, [28, 42, 0]);
}

#[tokio::test]
async fn an_import_is_stored_only_after_its_end_and_its_candles() {
    let (east, _, writer, _) = two_regions().await;
    let mut holder = Holder { site: &east, writer, token: token(1) };
    let note =
        |kind, id, phase| ImportNote { kind: Some(kind), phase: Some(phase), ..import_note(id) };
    let open = note(ImportKind::Trades, 1, ImportPhase::Open);
    let trades =
        |ids| ImportJob::Batch(ImportBatch { note: open.clone(), ..batch(1, group_with_ids(ids)) });
    holder.run_job(trades(20..30)).await.unwrap();
    assert_eq!(states(&east), ["running"]);
    holder
        .run_job(ImportJob::Note(note(ImportKind::Trades, 1, ImportPhase::Finished).into()))
        .await
        .unwrap();
    holder.run_job(trades(30..40)).await.unwrap();
    assert_eq!(states(&east), ["building_candles"]);
    while holder.run_job(ImportJob::Rebuild).await.unwrap().has_more {}
    assert_eq!(states(&east), ["stored"]);

    east.clock.advance(Duration::from_secs(1));
    for (phase, state) in [(ImportPhase::Open, "running"), (ImportPhase::Stopped, "unfinished")] {
        holder.run_job(ImportJob::Note(note(ImportKind::Fetch, 2, phase).into())).await.unwrap();
        assert_eq!(states(&east), [state, "stored"]);
    }
    holder.revert(2).await;
    assert_eq!(states(&east), ["reverted", "stored"]);
}
