use super::*;
use crate::storage::fenced_log::record::BatchKind::{self, Barrier, Data, EpochStart, Reopen};
use crate::storage::findings::StoredPart;
use crate::testkit::fixtures::{epoch_of, token};
use crate::testkit::{EAST, WEST};
use crate::tiers::warm::batch::tests::{batch, row};
use crate::tiers::warm::candles::CandleStoreHandle;
use crate::tiers::warm::store::CandleDigest;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::ManualClock;
use cryptorun_platform::disk::{CrashSurvival, Disk, DiskFault, SimDisk};
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::segments::{Owner, WriterMode};
use cryptorun_platform::spawn::TokioSpawn;
use proptest::prelude::*;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const SLOW_SYNC: Duration = Duration::from_millis(50);

/// A sink together with its candle store.
#[derive(Clone)]
pub(crate) struct CandleSink {
    pub(crate) sink: Sink,
    pub(crate) candles: CandleStoreHandle,
}

impl std::ops::Deref for CandleSink {
    type Target = Sink;

    fn deref(&self) -> &Sink {
        &self.sink
    }
}

/// One region's disk and clock, which outlive the sinks opened on them.
pub(crate) struct Host {
    pub(crate) disk: SimDisk,
    pub(crate) clock: Arc<ManualClock>,
    region: RegionName,
    sync_delay: Duration,
    /// The SQLite file, for tests in which the store must outlive a sink.
    pub(crate) store: Option<PathBuf>,
}

impl Host {
    pub(crate) fn new(region: &str) -> Self {
        Self {
            disk: SimDisk::new(),
            clock: Arc::new(ManualClock::new(WallTime(1_000_000))),
            region: RegionName::from(region),
            sync_delay: Duration::ZERO,
            store: None,
        }
    }

    pub(crate) fn platform(&self) -> Platform {
        Platform {
            clock: self.clock.clone(),
            random: Arc::new(SeededRandom::new(1)),
            spawn: Arc::new(TokioSpawn),
            disk: Arc::new(self.disk.clone()),
        }
    }

    pub(crate) fn open(&self) -> Result<CandleSink, SinkOpenError> {
        let takes = self.sync_delay;
        let driver =
            WriterMode::Task { spawn: Arc::new(TokioSpawn), sync_delay: Arc::new(move || takes) };
        let scope = ScopeId::new(Tier::Warm, "global");
        let platform = self.platform();
        let candles = CandleStoreHandle::open(&platform.spawn, self.store.as_deref()).unwrap();
        let place = SinkConfig {
            dir: Path::new("warm-global"),
            store: candles.store(),
            validate_record: crate::tiers::warm::batch::validate_record,
            owner: Owner([7; 16]),
            segment_bytes: 64 << 10,
        };
        let sink = Sink::open(&platform, place, &scope, &self.region, driver)?;
        Ok(CandleSink { sink, candles })
    }

    /// Simulates a crash. `keep` selects which unsynced writes survive.
    pub(crate) fn crash(&mut self, keep: CrashSurvival) {
        self.disk.crash(keep);
        self.disk = self.disk.restarted();
    }
}

fn always_valid() -> LeaseCheck {
    Arc::new(|| true)
}

/// Returns a lease check that succeeds `checks` times and then fails.
fn valid_for_checks(checks: u32) -> LeaseCheck {
    let left = AtomicU32::new(checks);
    Arc::new(move || {
        left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok()
    })
}

async fn write(
    sink: &Sink,
    epoch: u64,
    kind: BatchKind,
    minute: u64,
) -> Result<ChainEntry, SinkError> {
    write_with_lease(sink, epoch, kind, minute, always_valid()).await
}

async fn write_with_lease(
    sink: &Sink,
    epoch: u64,
    kind: BatchKind,
    minute: u64,
    is_lease_valid: LeaseCheck,
) -> Result<ChainEntry, SinkError> {
    let rows = match kind {
        Data => vec![row("BTC/USD", minute, 10 + minute.cast_signed())],
        _ => Vec::new(),
    };
    sink.write(token(epoch), move |prev| batch(token(epoch), prev, kind, rows), is_lease_valid)
        .await
}

/// Begins an epoch at the end of the sink's chain.
pub(crate) async fn begin_epoch(sink: &Sink, epoch: u64, region: &str) -> Epoch {
    let begun = epoch_of(epoch, region, sink.view().end);
    sink.apply_epochs(vec![begun.clone()]).await.unwrap();
    write(sink, epoch, EpochStart, 0).await.unwrap();
    begun
}

/// Opens a sink on the host, and begins epoch 1.
async fn open_as_holder(host: Host) -> (Host, CandleSink) {
    let sink = host.open().unwrap();
    begin_epoch(&sink, 1, EAST).await;
    (host, sink)
}

async fn records(sink: &Sink, after: Position) -> Vec<Bytes> {
    sink.read(after, usize::MAX).await.unwrap().unwrap()
}

async fn digest(kept: &CandleSink) -> CandleDigest {
    kept.candles.digest().await.unwrap()
}

fn ranges_with_fate(sink: &Sink, fate: Fate) -> Vec<(Token, u64, u64, u64)> {
    let ranges = sink.journal();
    let of = ranges.iter().filter(|range| range.fate == fate);
    of.map(|r| (r.token, r.from_seq, r.to_seq, r.rows)).collect()
}

#[tokio::test(start_paused = true)]
async fn lower_token_is_rejected_counted_and_kept_as_a_fork() {
    let (_host, sink) = open_as_holder(Host::new(EAST)).await;
    write(&sink, 1, Data, 1).await.unwrap();
    let sealed = sink.seal(token(2)).await.unwrap();
    assert_eq!(sealed.end.seq, 2);
    let refused = write(&sink, 1, Data, 2).await;
    assert!(matches!(refused, Err(SinkError::Fenced { presented, current })
        if presented == token(1) && current == token(2)));
    assert_eq!(sink.view().rejected_writes, 1);
    assert_eq!(sink.view().end, sealed.end, "the end that a seal returned is final");
    assert_eq!(ranges_with_fate(&sink, Fate::Fenced), [(token(1), 3, 3, 1)]);
    let fork = &sink.view().forks[0];
    assert_eq!((fork.name.as_str(), fork.rows), ("warm-global-0.1-us-east-1", 1));
    // The token under which the sink was sealed cannot write either, until the cluster grants it.
    assert!(matches!(write(&sink, 2, EpochStart, 0).await, Err(SinkError::Sealed { .. })));
    assert!(matches!(write(&sink, 9, EpochStart, 0).await, Err(SinkError::NotGranted { .. })));
    sink.apply_epochs(vec![epoch_of(2, EAST, sealed.end)]).await.unwrap();
    write(&sink, 2, EpochStart, 0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn fork_journal_entry_lost_in_a_crash_is_restored_once() {
    let (mut host, sink) = open_as_holder(Host::new(EAST)).await;
    write(&sink, 1, Data, 1).await.unwrap();
    sink.seal(token(2)).await.unwrap();
    assert!(write(&sink, 1, Data, 2).await.is_err());
    for _ in 0..2 {
        host.crash(CrashSurvival::Nothing);
        let sink = host.open().unwrap();
        assert_eq!(sink.view().forks.len(), 1);
        assert_eq!(ranges_with_fate(&sink, Fate::Forked), [(token(1), 3, 3, 1)]);
        // Sealing syncs the restored journal entry, so the second iteration reads the entry from the disk.
        sink.seal(token(3)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_highest_token_survives_a_power_cut() {
    let (mut host, sink) = open_as_holder(Host::new(EAST)).await;
    sink.seal(token(5)).await.unwrap();
    host.crash(CrashSurvival::Nothing);
    let sink = host.open().unwrap();
    assert_eq!(sink.view().highest_token, token(5));
    assert!(matches!(write(&sink, 1, Data, 1).await, Err(SinkError::Fenced { .. })));
}

#[tokio::test(start_paused = true)]
async fn seal_waits_for_the_write_in_flight_and_includes_it() {
    let (_host, sink) = open_as_holder(Host { sync_delay: SLOW_SYNC, ..Host::new(EAST) }).await;
    let (wrote, sealed) =
        tokio::join!(write(&sink, 1, Data, 1), async { sink.seal(token(2)).await });
    assert_eq!(wrote.unwrap().position, sealed.unwrap().end);
}

#[tokio::test(start_paused = true)]
async fn cancelled_write_still_completes() {
    let (_host, sink) = open_as_holder(Host { sync_delay: SLOW_SYNC, ..Host::new(EAST) }).await;
    let impatient = write(&sink, 1, Data, 1);
    assert!(tokio::time::timeout(Duration::from_millis(10), impatient).await.is_err());
    let sealed = sink.seal(token(2)).await.unwrap();
    assert_eq!(sealed.end.seq, 2, "the write ended by itself, before the seal");
    assert_eq!(digest(&sink).await.position, sealed.end);
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_ends_during_the_sync_leaves_a_fork_and_nothing_visible() {
    let (mut host, sink) = open_as_holder(Host::new(EAST)).await;
    let end = write(&sink, 1, Data, 1).await.unwrap().position;
    let late = write_with_lease(&sink, 1, Data, 2, valid_for_checks(1)).await;
    assert!(matches!(late, Err(SinkError::Late { synced: true, .. })));
    let early = write_with_lease(&sink, 1, Data, 3, valid_for_checks(0)).await;
    assert!(matches!(early, Err(SinkError::Late { synced: false, .. })));
    for reopened in [false, true] {
        if reopened {
            host.crash(CrashSurvival::Everything);
        }
        let sink = if reopened { host.open().unwrap() } else { sink.clone() };
        assert_eq!(sink.view().end, end, "reopened: {reopened}");
        assert_eq!(digest(&sink).await.position, end);
        assert_eq!(sink.view().forks[0].rows, 2);
        assert_eq!(ranges_with_fate(&sink, Fate::Visible), [(token(1), 1, 2, 1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn late_record_on_a_full_disk_blocks_writes_and_seals() {
    let mut host = Host::new(EAST);
    let sink = host.open().unwrap();
    let first = begin_epoch(&sink, 1, EAST).await;
    let end = write(&sink, 1, Data, 1).await.unwrap().position;
    host.disk.set_capacity(Some(0)); // Only the fork file fails to be written, because the log's current segment is already allocated.
    let late = write_with_lease(&sink, 1, Data, 2, valid_for_checks(1)).await;
    assert!(matches!(late, Err(SinkError::Fork(_))), "{late:?}");
    assert!(matches!(write(&sink, 1, Data, 3).await, Err(SinkError::Fork(_))));
    assert!(matches!(sink.apply_epochs(vec![first]).await, Err(SinkError::Fork(_))));
    assert!(matches!(sink.seal(token(2)).await, Err(SinkError::Fork(_))));
    assert_eq!(sink.view().end, end);

    host.disk.set_capacity(None);
    let next = write(&sink, 1, Data, 4).await.unwrap();
    assert_eq!(next.position.seq, end.seq + 1);
    assert_eq!(sink.view().forks[0].rows, 1);
    let before = digest(&sink).await;
    drop(sink);
    host.crash(CrashSurvival::Nothing);
    assert_eq!(digest(&host.open().unwrap()).await, before);
}

#[tokio::test(start_paused = true)]
async fn only_a_reopen_or_higher_token_may_follow_a_barrier() {
    let (_host, sink) = open_as_holder(Host::new(EAST)).await;
    write(&sink, 1, Barrier, 0).await.unwrap();
    let behind = write(&sink, 1, Data, 1).await;
    assert!(matches!(behind, Err(SinkError::Chain(ChainError::AfterBarrier { seq: 3, .. }))));
    write(&sink, 1, Reopen, 0).await.unwrap();
    write(&sink, 1, Data, 1).await.unwrap();
    write(&sink, 1, Barrier, 0).await.unwrap();
    begin_epoch(&sink, 2, EAST).await;
}

/// Two regions after a failover from east to west, in which the west had not received the east's last two records.
struct AfterFailover {
    east: CandleSink,
    west: CandleSink,
    epochs: Vec<Epoch>,
}

async fn set_up_failover(east: &Host, west: &Host) -> AfterFailover {
    let (east, west) = (east.open().unwrap(), west.open().unwrap());
    let first = begin_epoch(&east, 1, EAST).await;
    for minute in 1..=2 {
        write(&east, 1, Data, minute).await.unwrap();
    }
    west.apply_epochs(vec![first.clone()]).await.unwrap();
    west.append_from_peer(records(&east, Position::START).await, vec![first.clone()])
        .await
        .unwrap();
    for minute in 2..=3 {
        write(&east, 1, Data, minute).await.unwrap();
    }
    let start = west.seal(token(2)).await.unwrap().end;
    let epochs = vec![first, epoch_of(2, WEST, start)];
    west.apply_epochs(epochs.clone()).await.unwrap();
    write(&west, 2, EpochStart, 0).await.unwrap();
    write(&west, 2, Data, 7).await.unwrap();
    AfterFailover { east, west, epochs }
}

#[tokio::test(start_paused = true)]
async fn former_holder_cuts_its_fork_and_converges() {
    let AfterFailover { east, west, epochs } =
        set_up_failover(&Host::new(EAST), &Host::new(WEST)).await;
    // The west rejects the two records that the east wrote under the old token, even before the east learns of the new
    // epoch.
    let late = records(&east, west.view().last_header.map(|_| epochs[1].start).unwrap()).await;
    let refused = west.append_from_peer(late, epochs.clone()).await;
    assert!(matches!(refused, Err(SinkError::Fenced { presented, .. }) if presented == token(1)));

    assert!(east.apply_epochs(epochs.clone()).await.unwrap(), "something was cut");
    assert!(!east.apply_epochs(epochs.clone()).await.unwrap(), "once");
    assert_eq!(east.view().end, epochs[1].start);
    let fork = east.view().forks[0].clone();
    assert_eq!((fork.from_seq, fork.to_seq, fork.rows), (4, 5, 2));
    assert_eq!(ranges_with_fate(&east, Fate::Forked), [(token(1), 4, 5, 2)]);
    let missing = records(&west, east.view().end).await;
    assert_eq!(east.append_from_peer(missing, epochs).await.unwrap(), 2);
    assert_eq!(digest(&east).await, digest(&west).await);
}

#[tokio::test(start_paused = true)]
async fn cut_reaches_records_that_are_only_on_the_disk() {
    let AfterFailover { east, west, epochs } =
        set_up_failover(&Host::new(EAST), &Host::new(WEST)).await;
    for minute in 4..24 {
        let rows = Vec::from_iter((0..200).map(|pair| row(&format!("P{pair}/USD"), minute, 7)));
        east.write(token(1), move |prev| batch(token(1), prev, Data, rows), always_valid())
            .await
            .unwrap();
    }
    assert!(east.0.log.entries_after(epochs[1].start.seq).is_none(), "memory is bounded in bytes");
    assert!(east.apply_epochs(epochs.clone()).await.unwrap());
    assert_eq!(ranges_with_fate(&east, Fate::Forked), [(token(1), 4, 25, 4_002)]);
    east.append_from_peer(records(&west, east.view().end).await, epochs).await.unwrap();
    assert_eq!(digest(&east).await, digest(&west).await);
}

#[tokio::test(start_paused = true)]
async fn cut_interrupted_by_a_crash_is_repeated_after_restart() {
    for changes in 0..40 {
        let (mut host, other) = (Host::new(EAST), Host::new(WEST));
        let AfterFailover { east, west, epochs } = set_up_failover(&host, &other).await;
        host.disk.fail_after(changes, DiskFault::Io);
        let done = east.apply_epochs(epochs.clone()).await.is_ok();
        drop(east);
        host.crash(CrashSurvival::Torn { bytes: 100 });
        host.disk.clear_fault();
        let east = host.open().unwrap();
        east.apply_epochs(epochs.clone()).await.unwrap();
        assert_eq!(east.view().end, epochs[1].start);
        assert_eq!(east.view().forks[0].rows, 2, "after {changes} changes");
        east.append_from_peer(records(&west, epochs[1].start).await, epochs).await.unwrap();
        assert_eq!(digest(&east).await, digest(&west).await);
        if done {
            return;
        }
    }
    panic!("the cut never went through");
}

#[tokio::test(start_paused = true)]
async fn tail_of_a_sealed_sink_is_adopted_unchanged() {
    let (east, west) = (Host::new(EAST).open().unwrap(), Host::new(WEST).open().unwrap());
    let first = begin_epoch(&east, 1, EAST).await;
    write(&east, 1, Data, 1).await.unwrap();
    west.apply_epochs(vec![first.clone()]).await.unwrap();
    let to = east.seal(token(2)).await.unwrap().end;
    assert_eq!(west.seal(token(2)).await.unwrap().end.seq, 0);
    let tail = records(&east, Position::START).await;
    // A sealed sink rejects ordinary replication, but accepts the missing records under the token reserved for the
    // promotion.
    let followed = west.append_from_peer(tail.clone(), vec![first.clone()]).await;
    assert!(matches!(followed, Err(SinkError::Sealed { .. })));
    let early = west.adopt_tail(token(1), to, tail.clone()).await;
    assert!(matches!(early, Err(SinkError::Fenced { .. })));
    assert_eq!(west.adopt_tail(token(2), to, tail.clone()).await.unwrap(), 2);
    assert_eq!(west.adopt_tail(token(2), to, tail).await.unwrap(), 0, "twice adds nothing");
    assert_eq!(west.view().end, to);
    assert_eq!(digest(&west).await, digest(&east).await);
    assert_eq!(ranges_with_fate(&west, Fate::Visible), []);
    west.apply_epochs(vec![first, epoch_of(2, WEST, to)]).await.unwrap();
    write(&west, 2, EpochStart, 0).await.unwrap();
    assert_eq!(ranges_with_fate(&west, Fate::Visible), [(token(2), 3, 3, 0)]);
}

#[tokio::test(start_paused = true)]
async fn acknowledged_writes_survive_a_crash_at_any_disk_operation() {
    let mut reached_the_end = false;
    for changes in 0..60 {
        for keep in [
            CrashSurvival::Nothing,
            CrashSurvival::Torn { bytes: 77 },
            CrashSurvival::Sectors { seed: changes },
        ] {
            let mut host = Host::new(EAST);
            host.disk.fail_after(changes, DiskFault::Io);
            let mut acknowledged = Position::START;
            let mut fenced = Token::NONE;
            if let Ok(sink) = host.open() {
                let first = epoch_of(1, EAST, Position::START);
                if sink.apply_epochs(vec![first]).await.is_ok() {
                    fenced = token(1);
                    let steps = [(EpochStart, 0), (Data, 1), (Data, 1)];
                    for (kind, minute) in steps {
                        if let Ok(entry) = write(&sink, 1, kind, minute).await {
                            acknowledged = entry.position;
                        }
                    }
                    reached_the_end |= acknowledged.seq == 3;
                }
            }
            host.crash(keep);
            host.disk.clear_fault();
            let sink = host.open().unwrap();
            let view = sink.view();
            assert!(view.end.seq >= acknowledged.seq, "{changes} {keep:?}");
            assert!(view.highest_token >= fenced);
            assert_eq!(digest(&sink).await.position, view.end, "the store is at the chain's end");
            let noted = ranges_with_fate(&sink, Fate::Visible).last().map_or(0, |range| range.2);
            assert_eq!(noted, view.end.seq, "the journal covers every record");
        }
    }
    assert!(reached_the_end, "no run got through: raise the number of changes");
}

#[derive(Clone, Debug)]
enum Action {
    Write(u64),
    LateWrite(u64),
    Seal(u64),
    Grant(u64),
    Restart,
}

fn action_sequences() -> impl Strategy<Value = Vec<Action>> {
    let act = prop_oneof![
        4 => (1u64..6).prop_map(Action::Write),
        1 => (1u64..6).prop_map(Action::LateWrite),
        1 => (1u64..6).prop_map(Action::Seal),
        2 => (1u64..6).prop_map(Action::Grant),
        1 => Just(Action::Restart),
    ];
    prop::collection::vec(act, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Checks the property on a single sink, for any sequence of writes, seals, lease grants and restarts.
    #[test]
    fn visible_ranges_of_two_tokens_never_overlap(acts in action_sequences()) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let mut host = Host::new(EAST);
            let mut sink = host.open().unwrap();
            let mut highest = Token::NONE;
            for act in acts {
                host.clock.advance(Duration::from_millis(3));
                match act {
                    Action::Write(epoch) => {
                        let opened = sink.view().last_header.is_some_and(|l| l.token == token(epoch));
                        let kind = if opened { Data } else { EpochStart };
                        let _ = write(&sink, epoch, kind, 1).await;
                    }
                    Action::LateWrite(epoch) => {
                        let _ = write_with_lease(&sink, epoch, Data, 2, valid_for_checks(1)).await;
                    }
                    Action::Seal(epoch) => drop(sink.seal(token(epoch)).await),
                    Action::Grant(epoch) => {
                        if token(epoch) >= sink.view().highest_token {
                            let begun = epoch_of(epoch, EAST, sink.view().end);
                            sink.apply_epochs(vec![begun]).await.unwrap();
                        }
                    }
                    Action::Restart => {
                        drop(sink);
                        host.crash(CrashSurvival::Everything);
                        sink = host.open().unwrap();
                    }
                }
                let now = sink.view().highest_token;
                assert!(now >= highest, "the highest token fell from {highest} to {now}");
                highest = now;
            }
            let mut visible = ranges_with_fate(&sink, Fate::Visible);
            visible.sort_by_key(|(_, from, ..)| *from);
            for pair in visible.windows(2) {
                assert!(pair[0].2 < pair[1].1, "{pair:?} overlap");
                assert!(pair[0].0 <= pair[1].0, "{pair:?} fall");
            }
        });
    }
}

/// Writes until the disk has no space for another segment. Returns the number of successful writes and the error.
async fn write_until_full(sink: &Sink, epoch: u64) -> (u64, SinkError) {
    for minute in 1.. {
        match write(sink, epoch, Data, minute).await {
            Ok(_) => {}
            Err(error) => return (minute - 1, error),
        }
    }
    unreachable!("a disk that is never full")
}

#[tokio::test(start_paused = true)]
async fn full_disk_rejects_records_allows_a_seal_and_recovers() {
    let mut host = Host::new(EAST);
    host.disk.set_capacity(Some(2 * (64 << 10) + 1000));
    let sink = host.open().unwrap();
    begin_epoch(&sink, 1, EAST).await;
    let (written, error) = write_until_full(&sink, 1).await;
    let SinkError::Full(short) = error else { panic!("{error}") };
    assert_eq!(short.path, Path::new("warm-global/log"));
    assert!(written > 10);
    let end = sink.view().end;
    let followed = sink.append_from_peer(records(&sink, Position::START).await, vec![]).await;
    assert!(matches!(followed, Ok(0) | Err(_)));
    let sealed = tokio::time::timeout(Duration::from_secs(5), sink.seal(token(2))).await;
    assert_eq!(sealed.expect("a seal fits in the reserved space").unwrap().end, end);

    host.disk.set_capacity(None);
    tokio::time::sleep(Duration::from_secs(3)).await;
    let epoch = epoch_of(2, EAST, end);
    sink.apply_epochs(vec![epoch]).await.unwrap();
    write(&sink, 2, EpochStart, 0).await.unwrap();
    write(&sink, 2, Data, 500).await.unwrap();
    let before = digest(&sink).await;
    host.crash(CrashSurvival::Nothing);
    assert_eq!(digest(&host.open().unwrap()).await, before);
}

/// A record that SQLite rejected stays in the chain, and the store applies it with the next record.
#[tokio::test(start_paused = true)]
async fn failed_store_is_degraded_and_catches_up_on_next_write() {
    let (_host, sink) = open_as_holder(Host::new(EAST)).await;
    write(&sink, 1, Data, 1).await.unwrap();
    let rename = |from: &'static str, to: &'static str| {
        sink.candles.query(move |store| {
            let sql = format!("ALTER TABLE {from} RENAME TO {to}");
            store.connection().execute_batch(&sql).unwrap();
            Ok(())
        })
    };
    rename("candle", "gone").await.unwrap();
    write(&sink, 1, Data, 2).await.unwrap_err();
    assert!(sink.view().degraded.is_some());
    write(&sink, 1, Data, 3).await.unwrap_err();
    assert_eq!(sink.view().end.seq, 3, "nothing follows a record that the store lacks");
    rename("gone", "candle").await.unwrap();
    write(&sink, 1, Data, 4).await.unwrap();
    assert_eq!(sink.view().degraded, None);
    let CandleDigest { position, rows, .. } = digest(&sink).await;
    assert_eq!((position, rows), (sink.view().end, 3));
}

/// Returns the number of segments that opening the log would read.
fn segment_count(host: &Host) -> usize {
    let names = host.disk.list(Path::new("warm-global/log")).unwrap();
    names.iter().filter(|name| name.ends_with(".seg")).count()
}

#[tokio::test(start_paused = true)]
async fn shortening_bounds_the_log_without_losing_state() {
    let folder = tempfile::tempdir().unwrap();
    let mut host = Host::new(EAST);
    host.store = Some(folder.path().join("candles.sqlite"));
    let sink = host.open().unwrap();
    begin_epoch(&sink, 1, EAST).await;
    write_with_lease(&sink, 1, Data, 1, valid_for_checks(1)).await.unwrap_err();
    let mut read = Vec::new();
    for minute in 1..=2_100 {
        write(&sink, 1, Data, minute).await.unwrap();
        if minute % 700 == 0 {
            read.push(segment_count(&host));
        }
    }
    let is_bounded = read.iter().all(|count| *count <= read[0] + 1);
    assert!(is_bounded, "segments after 700, 1400 and 2100 batches: {read:?}");
    let (view, journal, expected_digest) = (sink.view(), sink.journal(), digest(&sink).await);
    let all = records(&sink, Position::START).await;
    drop(sink);
    host.crash(CrashSurvival::Nothing);

    let again = host.open().unwrap();
    assert_eq!(again.view(), view);
    assert_eq!(again.journal(), journal);
    assert_eq!(digest(&again).await, expected_digest);
    assert_eq!(records(&again, Position::START).await, all);
    write(&again, 1, Data, 3_000).await.unwrap();
    drop(again);
    host.crash(CrashSurvival::Nothing);

    std::fs::remove_file(host.store.as_ref().unwrap()).unwrap();
    let empty = host.open().unwrap();
    assert!(empty.view().degraded.is_some());
    assert!(empty.findings().damage(StoredPart::Store).is_some());
    assert!(matches!(empty.candles.digest().await, Err(StoreError::Withheld { .. })));
}

#[tokio::test(start_paused = true)]
async fn lost_store_is_rebuilt_from_the_log_on_disk() {
    let (mut host, sink) = open_as_holder(Host::new(EAST)).await;
    // The lease ends during this write, so the record is synced and then removed. Replaying the log must not restore
    // the record.
    write_with_lease(&sink, 1, Data, 9_000, valid_for_checks(1)).await.unwrap_err();
    for minute in 1..=700 {
        write(&sink, 1, Data, minute).await.unwrap();
    }
    let expected_digest = digest(&sink).await;
    drop(sink);
    host.crash(CrashSurvival::Nothing);
    assert_eq!(digest(&host.open().unwrap()).await, expected_digest);
}

/// Returns a sink that has written one batch per hour, so that its oldest records have been pruned.
pub(crate) async fn sink_with_history(
    host: &Host,
    region: &str,
    hours: u64,
) -> (CandleSink, Epoch) {
    let sink = host.open().unwrap();
    let epoch = begin_epoch(&sink, 1, region).await;
    for hour in 1..=hours {
        let make = move |prev| {
            let rows = vec![row("BTC/USD", hour, 10), row("ETH/USD", hour, 20)];
            let mut made = batch(token(1), prev, Data, rows);
            made.header.sealed_at = WallTime(hour * 3_600_000);
            made
        };
        sink.write(token(1), make, always_valid()).await.unwrap();
    }
    (sink, epoch)
}

#[tokio::test(start_paused = true)]
async fn installing_copied_rows_is_atomic_across_a_crash() {
    let (source, epoch) = sink_with_history(&Host::new(EAST), EAST, 700).await;
    let gone = source.read(Position::START, usize::MAX).await;
    assert!(matches!(gone, Err(SinkError::TooOld { oldest }) if oldest > 100), "{gone:?}");
    for is_on_the_disk in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let mut host = Host::new(WEST);
        host.store = Some(folder.path().join("candles.sqlite"));
        let sink = host.open().unwrap();
        sink.apply_epochs(vec![epoch.clone()]).await.unwrap();
        let copy = source.copy_rows().await.unwrap();
        let (mut next, mut anew) = (None, true);
        loop {
            let page = source.read_page(&copy, next, 10_000).await.unwrap();
            let rows = page.rows.into_iter().map(Bytes::from).collect();
            sink.stage(rows, std::mem::take(&mut anew)).await.unwrap();
            next = page.next;
            if next.is_none() {
                break;
            }
        }
        // Perform the steps of `install_staged` up to the crash.
        let RowsCopy { at, last_header, row_count, .. } = copy;
        let inner = &sink.sink.0;
        inner.with_store(move |store| store.finish_staging(at)).await.unwrap().unwrap();
        if is_on_the_disk {
            let start = inner.log.start_after(at, last_header, row_count).await.unwrap();
            start.write(inner.platform.disk.as_ref(), &inner.start_path.lock().await).unwrap();
        }
        drop(sink);
        host.crash(CrashSurvival::Nothing);
        let again = host.open().unwrap();
        let end = if is_on_the_disk { at } else { Position::START };
        assert_eq!((again.view().end, digest(&again).await.position), (end, end));
        if is_on_the_disk {
            assert_eq!(digest(&again).await, digest(&source).await);
            assert_eq!(again.view().rows, source.view().rows);
            assert_eq!(again.view().highest_token, token(1));
            let more = write(&source, 1, Data, 9_000).await.unwrap();
            let new_records = records(&source, at).await;
            assert_eq!(again.append_from_peer(new_records, vec![epoch.clone()]).await.unwrap(), 1);
            assert_eq!(again.view().end, more.position);
        }
    }
}
