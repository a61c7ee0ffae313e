//! Tests of imports and reverts that run alongside live trades.

use super::*;
use crate::query::history::TableSnapshot;
use crate::testkit::imports::{batch, group_with_ids, import_note};
use crate::tiers::cold::import::{BatchImportError, ImportBatch, ImportJob, ImportJobResult};
use cryptorun_archive::delta::note::ImportNote;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::import::batch::Group;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::trades::synthetic_ids::synthetic_id_at;
use cryptorun_archive::tables::trades::{self, Taker, TradeValues as Row};
use cryptorun_core::wire::IdSpan;
use cryptorun_platform::segments;
use proptest::prelude::*;
use tokio::sync::oneshot;

/// Returns an import group whose trades have no ids, and are identified by time.
fn group_without_ids(ids: impl IntoIterator<Item = u64>) -> Group {
    let mut group = group_with_ids(ids);
    change_each(&mut group, |it| (it.id, it.taker) = (synthetic_id_at(it.at_us), Taker::Unknown));
    group.synthetic_id_ranges =
        vec![IdSpan { first: synthetic_id_at(Micros::ZERO).0, last: u64::MAX }];
    group
}

fn change_each(group: &mut Group, change: impl FnMut(&mut Row)) {
    group.trades.edit(|rows| rows.iter_mut().for_each(change));
}

/// A table writer with its region and fencing token.
pub(super) struct Holder<'a> {
    pub site: &'a Site,
    pub writer: TableWriter,
    pub token: Token,
}

impl Holder<'_> {
    /// Lets the writer do its next import work, and waits for a step that this starts.
    pub async fn import_work(&mut self) -> PendingWrite {
        loop {
            let ready = self.writer.import(self.token).await.unwrap();
            if !self.writer.is_step_running() {
                return ready;
            }
            self.site.cold.imports.work_available.notified().await;
        }
    }

    pub async fn run_job(&mut self, work: ImportJob) -> Result<ImportJobResult, BatchImportError> {
        let (answer, mut answered) = oneshot::channel();
        self.site.cold.imports.add(work, answer).unwrap();
        let ready = self.import_work().await;
        if ready.row_count > 0 {
            assert!(answered.try_recv().is_err(), "nothing is acknowledged before it is written");
            self.site.write_as(self.token, ready).await;
            self.writer.acknowledge_written(segments::LogOffset::default());
        }
        answered.await.unwrap()
    }

    /// Imports a group of trades, and returns the numbers of new, already stored and skipped rows.
    async fn import(&mut self, import: u64, group: Group) -> (u64, u64, u64) {
        let batch = ImportBatch { skips_conflicts: true, ..batch(import, group) };
        let it = self.run_job(ImportJob::Batch(batch)).await.unwrap().rows.remove(0);
        while self.run_job(ImportJob::Rebuild).await.unwrap().has_more {}
        (it.new, it.known, it.overlapping + it.conflicting)
    }

    pub async fn revert(&mut self, import: u64) {
        let note = ImportNote { reverts: true, ..import_note(import) };
        while self.run_job(ImportJob::Revert(note.clone())).await.unwrap().has_more {}
        while self.run_job(ImportJob::Rebuild).await.unwrap().has_more {}
    }
}

fn history(site: &Site) -> TableSnapshot {
    TableSnapshot::open(site.cold.clone(), Arc::default(), u64::MAX, None).unwrap()
}

/// Returns the table's trades. First checks that the candles of each interval count all of them except the `live`
/// trades that were not imported.
fn trades(site: &Site, live: u64) -> Vec<Row> {
    let (history, mut rows) = (history(site), Vec::new());
    for kept in site.cold.versions.run_query_blocking(|store| store.live_files(TRADES)).unwrap() {
        let bytes = site.cold.folder.read_whole(TRADES, &kept.file).unwrap();
        trades::read_runs(bytes, kept.file.hash, |run| rows.extend(run.trades.iter())).unwrap();
    }
    for interval in [Interval::Minute].into_iter().chain(Interval::ABOVE_ONE_MINUTE) {
        let candles = history.candles(interval, &Selection::everything()).unwrap();
        let counted: u64 = candles.iter().filter_map(|it| it.trades).sum();
        assert_eq!(counted + live, rows.len() as u64, "{interval:?}");
    }
    rows.sort_by_key(|it| it.id);
    rows
}

#[tokio::test]
async fn trades_are_deduplicated_across_imports_feeds_and_holders() {
    let (east, west, writer, mut follower) = two_regions().await;
    let mut holder = Holder { site: &east, writer, token: token(1) };
    east.ingest_trades(100..120).await;
    holder.writer.drain_input().await.unwrap();
    let without_taker = |ids| {
        let mut group = group_with_ids(ids);
        change_each(&mut group, |it| it.taker = Taker::Unknown);
        group
    };
    assert_eq!(holder.import(1, without_taker(90..110)).await, (10, 10, 0));
    assert_eq!(east.commit(&mut holder.writer).await, 1, "live trades come in their own version");
    assert_eq!(holder.import(1, without_taker(90..110)).await, (0, 20, 0));
    assert_eq!(holder.import(2, group_without_ids(40..60)).await, (20, 0, 0));
    catch_up(&mut follower).await;

    // Only one region has these imports when the other takes over, so clients never got an acknowledgement.
    assert_eq!(holder.import(3, group_with_ids(80..90)).await, (10, 0, 0));
    assert_eq!(holder.import(4, group_without_ids(50..70)).await, (10, 10, 0));
    let known = west.sink.view().end;
    for site in [&east, &west] {
        site.join_epoch(2, WEST, known).await;
    }
    holder.writer.end();
    let mut holder =
        Holder { site: &west, writer: west.begin_writing(None).await, token: token(2) };
    assert_eq!(holder.import(3, group_with_ids(80..90)).await, (10, 0, 0));
    assert_eq!(holder.import(4, group_without_ids(50..70)).await, (10, 10, 0));
    holder.revert(2).await;

    let mut ids = west.trade_ids().await;
    ids.sort_unstable();
    let without_ids = group_without_ids(60..70).trades.ids().to_vec();
    assert_eq!(ids, (80..120).chain(without_ids.into_iter().map(u64::from)).collect::<Vec<_>>());
    let imports = west.cold.versions.run_query_blocking(|store| store.imports()).unwrap();
    let states: Vec<_> = imports.iter().map(|it| (it.state.as_str(), it.removed)).collect();
    assert_eq!(states, [("stored", 0), ("stored", 0), ("reverted", 20), ("stored", 0)]);
}

#[tokio::test]
async fn conflicting_row_is_rejected_and_dry_run_writes_nothing() {
    let (east, _, writer, _) = two_regions().await;
    let mut holder = Holder { site: &east, writer, token: token(1) };
    holder.import(1, group_with_ids(30..40)).await;
    let mut other = group_with_ids(25..45);
    other.trades.edit(|rows| rows[8].price += 1);
    let refused = holder.run_job(ImportJob::Batch(batch(2, other))).await.unwrap_err();
    assert!(refused.to_string().contains("id 33 differs"), "{refused}");
    let dry = ImportBatch { is_dry_run: true, ..batch(2, group_with_ids(25..45)) };
    let dry = holder.run_job(ImportJob::Batch(dry)).await;
    assert_eq!((dry.unwrap().rows[0].new, trades(&east, 0).len()), (10, 10));
}

#[tokio::test]
async fn a_live_trade_replaces_an_imported_row_and_outlasts_the_revert() {
    let (east, _, writer, _) = two_regions().await;
    let mut holder = Holder { site: &east, writer, token: token(1) };
    let mut old = group_with_ids(95..110);
    change_each(&mut old, |it| (it.at_us, it.price) = (it.at_us - Micros(400 * 86_400_000_000), 1));
    holder.import(1, old).await;
    east.ingest_trades(100..120).await;
    east.commit(&mut holder.writer).await;
    let displaced = holder.import_work().await;
    east.write(displaced).await;
    east.commit(&mut holder.writer).await;
    holder.run_job(ImportJob::Rebuild).await.unwrap();
    let is_live: Vec<(u64, bool)> =
        trades(&east, 20).iter().map(|it| (it.id.0, it.price != 1)).collect();
    assert_eq!(is_live, (95..120).map(|id| (id, id >= 100)).collect::<Vec<_>>());
    holder.revert(1).await;
    assert!(trades(&east, 20).iter().map(|it| it.id).eq(100..120));
}

#[tokio::test]
async fn stepwise_rebuild_never_marks_a_partial_candle_complete() {
    let (east, _west, writer, _follower) = two_regions().await;
    let mut holder = Holder { site: &east, writer, token: token(1) };
    let five_minutes = || {
        let candles = history(&east).candles(Interval::FiveMinutes, &Selection::everything());
        candles.unwrap().iter().map(|it| (it.trades.unwrap(), it.complete)).collect::<Vec<_>>()
    };
    east.clock.advance(Duration::from_secs(24 * 60 * 60));
    // Id 10 is the first trade of a day. The second import fills a hole, so its last rebuild step changes no minute.
    let with_hole = group_with_ids((5..200).chain(210..250));
    let first = vec![with_hole, group_with_ids(250..500), group_with_ids(500..750)];
    for (import, groups) in [(1, first), (2, vec![group_with_ids(200..210)])] {
        for group in groups {
            holder.run_job(ImportJob::Batch(batch(import, group))).await.unwrap();
        }
        let mut parts = 1;
        while holder.run_job(ImportJob::Rebuild).await.unwrap().has_more {
            parts += 1;
            let candles = five_minutes();
            assert!(candles.iter().all(|it| !it.1 || it.0 == 300), "{candles:?}");
        }
        assert!(parts > 2, "{parts} parts");
    }
    assert_eq!(five_minutes(), [(5, false), (300, true), (300, true), (140, false)]);
}

#[tokio::test]
async fn a_file_larger_than_the_budget_does_not_cut_every_step_to_a_minute() {
    let (east, _west, writer, _follower) = two_regions().await;
    let mut holder = Holder { site: &east, writer, token: token(1) };
    // The first file spans an hour, and the others lie within it.
    let inner = [600, 1_200, 1_800];
    let large = group_with_ids((10..3_600).filter(|id| !inner.contains(id)));
    for group in [large].into_iter().chain(inner.map(|id| group_with_ids([id]))) {
        holder.run_job(ImportJob::Batch(batch(1, group))).await.unwrap();
    }
    let mut steps = 1;
    while holder.run_job(ImportJob::Rebuild).await.unwrap().has_more {
        steps += 1;
    }
    assert!(steps <= 3, "{steps} steps");
    assert_eq!(trades(&east, 0).len(), 3_590);
}

#[tokio::test]
async fn a_revert_finds_its_rows_after_compaction() {
    let (east, _, writer, _) = two_regions().await;
    let mut holder = Holder { site: &east, writer, token: token(1) };
    for id in 20..60 {
        holder.run_job(ImportJob::Batch(batch(id % 2, group_with_ids([id])))).await.unwrap();
    }
    east.commit_next_compaction(&mut holder.writer).await;
    holder.revert(1).await;
    assert!(trades(&east, 0).iter().map(|it| it.id).eq((20..60).step_by(2)));
}

#[tokio::test]
async fn the_writer_commits_during_a_revert_and_a_step_that_it_overtakes_is_repeated() {
    let (east, _, writer, _) = two_regions().await;
    let mut holder = Holder { site: &east, writer, token: token(1) };
    for id in 20..60 {
        holder.run_job(ImportJob::Batch(batch(id % 2, group_with_ids([id])))).await.unwrap();
    }
    let (answer, answered) = oneshot::channel();
    let note = ImportNote { reverts: true, ..import_note(1) };
    east.cold.imports.add(ImportJob::Revert(note), answer).unwrap();
    assert_eq!(holder.writer.import(token(1)).await.unwrap().row_count, 0);
    assert!(holder.writer.is_step_running());

    // Compaction copies the rows to remove into a file that the step has not seen.
    east.ingest_trades(100..120).await;
    assert_eq!(east.commit(&mut holder.writer).await, 1);
    east.commit_next_compaction(&mut holder.writer).await;
    east.write(holder.import_work().await).await;
    holder.writer.acknowledge_written(segments::LogOffset::default());
    assert!(!answered.await.unwrap().unwrap().has_more);
    while holder.run_job(ImportJob::Rebuild).await.unwrap().has_more {}
    assert!(trades(&east, 20).iter().map(|it| it.id).eq((20..60).step_by(2).chain(100..120)));
}

#[tokio::test]
async fn csv_copies_are_replicated_and_removed_on_revert() {
    let (east, west, writer, mut follower) = two_regions().await;
    let mut holder =
        Holder { site: &east, writer: writer.with_csv(Duration::ZERO), token: token(1) };
    let mut old = group_with_ids(20..23);
    change_each(&mut old, |it| it.at_us -= Micros(4_000 * 86_400_000_000));
    holder.import(1, old).await;
    east.write(holder.writer.next_maintenance_write(token(1)).await.unwrap()).await;
    catch_up(&mut follower).await;
    let [copy] = &west.cold.live_files(TRADES_CSV).await.unwrap()[..] else { panic!("one copy") };
    let text = west.cold.folder.read(TRADES_CSV, &copy.path(), 0, 999).unwrap();
    let text = String::from_utf8(text).unwrap();
    assert!(copy.path().ends_with(".csv"));
    assert_eq!(copy.symbols, Some(("BTC/USD".into(), "BTC/USD".into())));
    assert_eq!(
        text.lines().nth(3),
        Some("kraken,BTC/USD,22,2015-01-05T00:00:12.000000Z,45281.1,0.000051,buy")
    );
    holder.revert(1).await;
    east.write(holder.writer.next_maintenance_write(token(1)).await.unwrap()).await;
    assert_eq!(east.cold.live_files(TRADES_CSV).await.unwrap(), []);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(24) })]

    /// The generated rows span two days, overlap, and sometimes conflict.
    #[test]
    fn every_row_is_accounted_for_and_a_revert_restores_the_earlier_rows(
        files in prop::collection::vec((prop::collection::btree_set(0_u64..150, 1..40), any::<bool>(), 0_i128..2), 1..5),
    ) {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let (east, _, writer, _) = two_regions().await;
            let (mut holder, mut before) = (Holder { site: &east, writer, token: token(1) }, Vec::new());
            for (import, (ids, has_ids, error)) in (1..).zip(files) {
                let mut group = if has_ids { group_with_ids(ids) } else { group_without_ids(ids) };
                group.trades.edit(|rows| rows[0].price += error);
                let (read, earlier) = (Vec::from_iter(group.trades.iter()), trades(&east, 0));
                let (new, known, skipped) = holder.import(import, group.clone()).await;
                let now = trades(&east, 0);
                assert_eq!((new + known + skipped, now.len() as u64), (read.len() as u64, earlier.len() as u64 + new));
                let is_stored = |row: &&Row| now.iter().any(|it| (it.at_us, it.price) == (row.at_us, row.price));
                assert_eq!(read.iter().filter(is_stored).count() as u64, new + known);
                assert_eq!(holder.import(import, group).await.0, 0, "the same file again");
                before.extend((new > 0).then_some((import, earlier)));
            }
            for (import, earlier) in before.into_iter().rev() {
                holder.revert(import).await;
                assert_eq!(trades(&east, 0), earlier);
            }
        });
    }
}
