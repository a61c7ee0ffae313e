mod grouping;

use cryptorun_core::types::market_time::Micros;
use std::sync::atomic::{AtomicU64, Ordering};

use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::ManualClock;
use cryptorun_platform::disk::{CrashSurvival, DiskFault, SimDisk};
use cryptorun_platform::spawn::TokioSpawn;
use proptest::prelude::*;
use tokio::time::Instant;

use super::*;
use crate::ingest::feed::{BookGap, FeedGap, Via};
use crate::ingest::model::IdRange;
use crate::ingest::sequence::{MissingIds, TradeIdAndTime};
use crate::ingest::test_util::{source, symbol, trade};

const UNLIMITED_BYTES: usize = 1 << 30;

fn settings() -> EventLogSettings {
    // With these settings a segment holds about thirty trades, and is deleted as soon as it is fully acknowledged.
    let usual = EventLogSettings::new("queue", Owner::new(1, 2));
    EventLogSettings { segment_bytes: 4096, retention: Duration::ZERO, ..usual }
}

fn open(disk: &SimDisk, settings: EventLogSettings) -> EventLog {
    let driver: MakeWriterMode = Arc::new(|| WriterMode::Task {
        spawn: Arc::new(TokioSpawn),
        sync_delay: Arc::new(|| Duration::from_millis(1)),
    });
    let clock = Arc::new(ManualClock::new(WallTime(0)));
    EventLog::open(clock, Arc::new(disk.clone()), settings, driver).expect("the log opens")
}

/// Returns a new log with its disk and the consumer `warm/global`.
fn new_log(settings: EventLogSettings) -> (SimDisk, EventLog, Consumer) {
    let disk = SimDisk::new();
    let log = open(&disk, settings);
    let consumer = log.consumer("warm/global").expect("a name");
    (disk, log, consumer)
}

fn reopen_after_power_loss(disk: &SimDisk, settings: EventLogSettings) -> EventLog {
    disk.crash(CrashSurvival::Nothing);
    open(&disk.restarted(), settings)
}

fn poll(consumer: &mut Consumer) -> Vec<LoggedEvent> {
    consumer.poll(UNLIMITED_BYTES).expect("a read")
}

fn read_to_end(consumer: &mut Consumer) -> Vec<u64> {
    let reads = std::iter::repeat_with(|| poll(consumer)).take_while(|it| !it.is_empty());
    reads.flat_map(|it| ids(&it)).collect()
}

fn unacknowledged_ids(log: &EventLog, consumer: &str) -> Vec<u64> {
    ids(&poll(&mut log.consumer(consumer).expect("a name")))
}

fn trades(ids: impl IntoIterator<Item = u64>) -> Vec<FeedEvent> {
    ids.into_iter().map(|id| FeedEvent::Trade(trade(id), Via::Log)).collect()
}

fn ids(logged: &[LoggedEvent]) -> Vec<u64> {
    let id = |logged: &LoggedEvent| match &logged.event {
        FeedEvent::Trade(trade, _) => Some(trade.id),
        _ => None,
    };
    logged.iter().filter_map(id).map(u64::from).collect()
}

#[tokio::test(start_paused = true)]
async fn events_are_readable_in_order_until_acknowledged() {
    let (_, event_log, mut consumer) = new_log(settings());
    event_log.append(&trades(0..10)).await.expect("stored");
    let logged = consumer.next(UNLIMITED_BYTES).await.expect("events");
    assert_eq!(ids(&logged), (0..10).collect::<Vec<_>>());
    assert_eq!(poll(&mut consumer), []);
    consumer.acknowledge(logged[3].next_offset);
    consumer.rewind();
    assert_eq!(ids(&poll(&mut consumer)), [4, 5, 6, 7, 8, 9]);
}

#[tokio::test(start_paused = true)]
async fn trades_after_the_reported_id_are_retained() {
    let (_, event_log, mut consumer) = new_log(settings());
    assert!(event_log.retained_after_ids().expect("a read").is_empty());
    for first in (0..600).step_by(10) {
        event_log.append(&trades(first..first + 10)).await.expect("stored");
        let logged = poll(&mut consumer);
        consumer.acknowledge(logged.last().expect("events").next_offset);
    }
    let behind = event_log.retained_after_ids().expect("a read")[&source()];
    let (events, _) = event_log.read(LogOffset::default()).expect("a read");
    let first = trades(behind.0 + 1..behind.0 + 2).remove(0);
    assert!(behind > TradeId(400) && events.contains(&first), "{behind}");
}

#[tokio::test(start_paused = true)]
async fn append_wakes_a_waiting_consumer() {
    let (_, event_log, mut consumer) = new_log(settings());
    let waiting = tokio::spawn(async move { consumer.next(UNLIMITED_BYTES).await });
    tokio::task::yield_now().await;
    event_log.append(&trades([7])).await.expect("stored");
    assert_eq!(ids(&waiting.await.expect("a task").expect("events")), [7]);
}

#[tokio::test(start_paused = true)]
async fn completed_appends_survive_a_power_loss() {
    let (disk, event_log, mut consumer) = new_log(settings());
    event_log.append(&trades(0..200)).await.expect("stored");
    let logged = poll(&mut consumer);
    consumer.acknowledge(logged[49].next_offset);
    event_log.append(&trades(200..210)).await.expect("stored, and the acknowledgement with it");
    let event_log = reopen_after_power_loss(&disk, settings());
    assert_eq!(unacknowledged_ids(&event_log, "warm/global"), (50..210).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn log_is_readable_after_crash_between_deletion_and_acknowledgement_sync() {
    let (disk, event_log, mut consumer) = new_log(settings());
    event_log.append(&trades(0..200)).await.expect("stored");
    let logged = poll(&mut consumer);
    consumer.acknowledge(logged[179].next_offset);
    assert!(event_log.inner.log().first_segment() > 0, "nothing was deleted");
    let event_log = reopen_after_power_loss(&disk, settings());
    let left = unacknowledged_ids(&event_log, "warm/global");
    assert!(left[0] <= 180, "{left:?}");
    assert_eq!(left, (left[0]..200).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn segments_are_deleted_once_every_consumer_has_acknowledged_them() {
    let (disk, event_log, mut fast) = new_log(settings());
    let mut slow = event_log.consumer("warm/eu").expect("a name");
    for first in (0..1_000).step_by(20) {
        event_log.append(&trades(first..first + 20)).await.expect("stored");
    }
    let before = event_log.status().waiting_bytes;

    let logged = poll(&mut fast);
    fast.acknowledge(logged[999].next_offset);
    assert_eq!(event_log.inner.log().first_segment(), 0, "the other still needs them");
    let logged = poll(&mut slow);
    slow.acknowledge(logged[499].next_offset);
    assert!(event_log.inner.log().first_segment() > 5);
    let halfway = event_log.status().waiting_bytes;
    assert!(halfway < before * 6 / 10, "{halfway} of {before} bytes still wait");
    event_log.remove_consumer("warm/eu");
    assert!(event_log.status().waiting_bytes < 4096);

    // A feed's resume point survives the deletion of old segments.
    event_log.append(&trades(1_000..1_001)).await.expect("stored");
    let event_log = reopen_after_power_loss(&disk, settings());
    let resume = &event_log.resume_points(VenueId::Kraken)[&symbol("BTC/USD")];
    assert_eq!(resume.last, TradeIdAndTime { id: TradeId(1_000), at_us: Micros(1_000_000_000) });
}

#[tokio::test]
async fn deletion_on_a_hung_disk_blocks_no_caller_and_overtakes_no_new_consumer() {
    const DEADLINE: Duration = Duration::from_secs(60);
    let (disk, clock) = (SimDisk::new(), Arc::new(ManualClock::new(WallTime(0))));
    let threads: MakeWriterMode = Arc::new(|| WriterMode::Thread);
    let log = EventLog::open(clock, Arc::new(disk.clone()), settings(), threads).expect("opens");
    let mut consumer = log.consumer("warm/global").expect("a name");
    for first in (0..300).step_by(10) {
        log.append(&trades(first..first + 10)).await.expect("stored");
    }
    let logged = poll(&mut consumer);
    let (middle, late) = (logged[100].next_offset, logged[250].next_offset);
    let (caller, (done, result)) = (log.clone(), std::sync::mpsc::channel());
    let mut added = None;
    // Every other operation on the disk waits for this one.
    let hang = |_: &mut Vec<u8>| {
        std::thread::spawn(move || {
            consumer.acknowledge(middle);
            consumer.acknowledge(late);
            drop(done.send(caller.consumer("warm/new").expect("a name")));
        });
        added = result.recv_timeout(DEADLINE).ok();
    };
    disk.corrupt(&disk.files()[0], hang).expect("a file");
    let mut added = added.expect("the caller waited for the disk");
    assert_eq!(added.position().segment, late.segment);

    let deadline = Instant::now() + DEADLINE;
    while lock(&log.inner.deleting_below).is_some() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(log.inner.log().first_segment(), late.segment);
    assert!(read_to_end(&mut added).ends_with(&ids(&logged[251..])));
}

#[tokio::test(start_paused = true)]
async fn backlog_is_reported_per_consumer() {
    let (_, event_log, mut quick) = new_log(settings());
    let _slow = event_log.consumer("warm/vacant").expect("a name");
    event_log.append(&trades(0..200)).await.expect("stored");
    let logged = poll(&mut quick);
    quick.acknowledge(logged[199].next_offset);
    let needs = event_log.backlog_bytes();
    assert!(needs["warm/global"] < 4096, "{needs:?}");
    assert_eq!(needs["warm/vacant"], event_log.status().waiting_bytes);
    assert!(needs["warm/vacant"] > 2 * 4096, "{needs:?}");
}

#[tokio::test(start_paused = true)]
async fn stalled_consumer_does_not_block_the_others() {
    let bounded = EventLogSettings { bytes_max: 40_000, ..settings() };
    let (disk, event_log, mut quick) = new_log(bounded.clone());
    let mut vacant = event_log.consumer("warm/vacant").expect("a name");
    let mut read = Vec::new();
    for id in 0..3_000 {
        event_log.append(&trades([id])).await.expect("stored");
        let logged = poll(&mut quick);
        read.extend(ids(&logged));
        quick.acknowledge(logged.last().expect("an event").next_offset);
    }
    assert_eq!(read, (0..3_000).collect::<Vec<_>>(), "a consumer that keeps up misses nothing");
    let left = ids(&poll(&mut vacant));
    assert!(left[0] > 1_000, "{}", left[0]);
    assert_eq!(left, (left[0]..3_000).collect::<Vec<_>>(), "no event is missing after the skip");
    drop(event_log);
    let event_log = reopen_after_power_loss(&disk, bounded);
    assert_eq!(unacknowledged_ids(&event_log, "warm/vacant"), left);
}

#[tokio::test(start_paused = true)]
async fn only_open_gaps_are_restored_after_a_crash() {
    let disk = SimDisk::new();
    let event_log = open(&disk, settings());
    let gap = |first, last| FeedGap::Trades(IdRange { first, last });
    let opened = |gap| FeedEvent::GapOpened { source: source(), gap };
    let closed = |gap| FeedEvent::GapClosed { source: source(), gap };
    event_log.append(&trades([1])).await.expect("stored");
    let crossed = FeedGap::Book(BookGap::Crossed);
    event_log
        .append(&[opened(gap(TradeId(2), TradeId(4))), opened(crossed)])
        .await
        .expect("stored");
    event_log.append(&trades([5])).await.expect("stored");
    event_log.append(&[opened(gap(TradeId(6), TradeId(6)))]).await.expect("stored");
    event_log.append(&trades([7, 3, 6])).await.expect("stored");
    event_log.append(&[closed(gap(TradeId(6), TradeId(6)))]).await.expect("stored");
    let event_log = reopen_after_power_loss(&disk, settings());
    let resume = event_log.resume_points(VenueId::Kraken)[&symbol("BTC/USD")].clone();
    // Trade 3 is stored, and is not fetched again.
    let missing = [2, 4].map(|id| MissingIds {
        ids: IdRange { first: TradeId(id), last: TradeId(id) },
        since_us: Micros((id - 1) * 1_000_000),
    });
    let last = TradeIdAndTime { id: TradeId(7), at_us: Micros::secs(7) };
    assert_eq!(resume, ResumePoint { last, missing: missing.into() });
}

#[tokio::test(start_paused = true)]
async fn append_waits_at_the_size_limit_without_dropping_events() {
    let bounded = EventLogSettings { bytes_max: 40_000, ..settings() };
    let (_, event_log, mut consumer) = new_log(bounded);
    let appended = Arc::new(AtomicU64::new(0));
    let feeding = {
        let (event_log, appended) = (event_log.clone(), appended.clone());
        tokio::spawn(async move {
            for id in 0..1_000 {
                event_log.append(&trades([id])).await.expect("stored");
                appended.store(id + 1, Ordering::Relaxed);
            }
        })
    };
    let mut levels = vec![event_log.status().level];
    while levels.last() != Some(&FillLevel::Full) {
        tokio::time::sleep(Duration::from_millis(1)).await; // Tokio's clock is paused, so this takes no real time.
        if levels.last() != Some(&event_log.status().level) {
            levels.push(event_log.status().level);
        }
    }
    assert_eq!(levels, [FillLevel::Ok, FillLevel::Above70, FillLevel::Above90, FillLevel::Full]);
    let stuck_at = appended.load(Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(appended.load(Ordering::Relaxed), stuck_at, "it waits");
    assert!(stuck_at < 1_000);

    let mut read = Vec::new();
    while read.len() < 1_000 {
        let logged = consumer.next(UNLIMITED_BYTES).await.expect("events");
        read.extend(ids(&logged));
        consumer.acknowledge(logged[logged.len() - 1].next_offset);
    }
    assert_eq!(read, (0..1_000).collect::<Vec<_>>());
    feeding.await.expect("appending resumes");
    assert_eq!(event_log.status().level, FillLevel::Ok);
}

#[tokio::test(start_paused = true)]
async fn full_disk_is_reported_and_append_waits_for_space() {
    let (disk, event_log, mut consumer) = new_log(settings());
    event_log.append(&trades(0..20)).await.expect("stored");
    disk.set_capacity(Some(0));
    let log = event_log.clone();
    let feeding = tokio::spawn(async move { log.append(&trades(20..400)).await });
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(event_log.status().disk, DiskState::Full);
    assert!(!feeding.is_finished());
    assert!(event_log.probe_disk().await.is_err());
    let kept = ids(&consumer.poll(UNLIMITED_BYTES).expect("stored events are readable"));
    assert_eq!(kept[..20], (0..20).collect::<Vec<_>>());

    disk.set_capacity(None);
    feeding.await.expect("a task").expect("appending resumes");
    assert_eq!(event_log.status().disk, DiskState::Ok);
    event_log.probe_disk().await.expect("the disk accepts writes");
    consumer.rewind();
    let mut all = read_to_end(&mut consumer);
    all.sort_unstable();
    all.dedup(); // The batch that was being written when the disk filled up may be stored twice.
    assert_eq!(all, (0..400).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn disk_error_other_than_full_is_fatal() {
    let disk = SimDisk::new();
    let event_log = open(&disk, settings());
    disk.fail_after(0, DiskFault::Io);
    assert!(matches!(event_log.append(&trades([1])).await, Err(EventLogError::Failed(_))));
    assert_eq!(event_log.status().disk, DiskState::Failed);
}

#[tokio::test(start_paused = true)]
async fn disk_probes_count_as_syncs_and_are_hidden_from_consumers() {
    let (_, event_log, mut consumer) = new_log(settings());
    for _ in 0..5 {
        event_log.probe_disk().await.expect("stored");
    }
    assert_eq!(event_log.status().syncs, 5);
    assert_eq!(poll(&mut consumer), []);
    assert!(matches!(event_log.consumer(""), Err(EventLogError::InvalidConsumerName)));
}

/// Environment variable with the folder that the child process appends to until it is killed.
const CHILD_DIR_ENV: &str = "CRYPTORUN_TEST_QUEUE_CHILD";

fn open_on_real_disk(dir: &std::path::Path) -> EventLog {
    let disk = Arc::new(cryptorun_platform::disk::RealDisk::new(dir));
    let clock = Arc::new(cryptorun_platform::clock::SystemClock);
    let driver: MakeWriterMode = Arc::new(|| WriterMode::Thread);
    EventLog::open(clock, disk, settings(), driver).expect("an event log")
}

#[test]
fn a_child_that_appends_until_it_is_killed() {
    let Some(dir) = std::env::var_os(CHILD_DIR_ENV) else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let event_log = open_on_real_disk(dir.as_ref());
        for first in (0..).step_by(20) {
            event_log.append(&trades(first..first + 20)).await.expect("stored");
            println!("stored {}", first + 20);
        }
    });
}

/// Kills a real process while it appends to a real disk.
#[test]
fn completed_appends_survive_a_killed_process() {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    let dir = tempfile::tempdir().expect("a folder");
    let this = std::env::current_exe().expect("this program");
    let test = "storage::event_log::tests::a_child_that_appends_until_it_is_killed";
    let mut child = Command::new(this)
        .args(["--exact", test, "--nocapture"])
        .env(CHILD_DIR_ENV, dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .expect("a child");
    let lines = BufReader::new(child.stdout.take().expect("its output")).lines();
    let mut stored = 0;
    for line in lines.map(|line| line.expect("text")) {
        let count = line.rsplit_once("stored ").and_then(|(_, count)| count.parse::<u64>().ok());
        stored = count.unwrap_or(stored);
        if stored >= 500 {
            break;
        }
    }
    child.kill().expect("SIGKILL");
    child.wait().expect("its end");
    assert!(stored >= 500, "the child stopped early");

    let mut consumer = open_on_real_disk(dir.path()).consumer("warm/global").expect("a name");
    let found = read_to_end(&mut consumer);
    assert!(found.len() as u64 >= stored, "{} of {stored} are there", found.len());
    assert_eq!(found, (0..found.len() as u64).collect::<Vec<_>>());
}

/// Golden test: records written by released versions must stay readable.
#[test]
fn record_encoding_matches_golden_bytes() {
    let shown = |event: &FeedEvent| {
        let mut body = Vec::new();
        codec::write_event(event, codec::kind_of(event).unwrap(), &mut body);
        let hex: String = body.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{:02x} {hex}", codec::kind_of(event).unwrap())
    };
    let ids = IdRange { first: TradeId(2), last: TradeId(3) };
    let (source, crossed) = (source(), FeedGap::Book(BookGap::Crossed));
    assert_eq!(
        [
            shown(&FeedEvent::Trade(trade(1), Via::Log)),
            shown(&FeedEvent::Watermark { source: source.clone(), at_us: Micros(258) }),
            shown(&FeedEvent::GapOpened { source: source.clone(), gap: FeedGap::Trades(ids) }),
            shown(&FeedEvent::GapClosed { source: source.clone(), gap: crossed }),
            shown(&FeedEvent::GapLost { source, ids }),
            shown(&FeedEvent::Trade(trade(1), Via::Region("eu".into()))),
        ],
        [
            "01 01074254432f555344010000000000000040420f000000000065420f00000000000e00000000000000010800",
            "02 01074254432f5553440201000000000000",
            "03 01074254432f5553440002000000000000000300000000000000",
            "04 01074254432f55534403",
            "05 01074254432f55534402000000000000000300000000000000",
            "06 01074254432f555344010000000000000040420f000000000065420f00000000000e000000000000000108000302\
             6575",
        ]
    );
}

fn via() -> impl Strategy<Value = Via> {
    let region = "[a-z]{2}-[a-z]{4}-[1-9]".prop_map(|name| Via::Region(name.as_str().into()));
    prop_oneof![Just(Via::Log), Just(Via::Feed), Just(Via::History), region]
}

fn event() -> impl Strategy<Value = FeedEvent> {
    let ids = || {
        (0u64..9, 0u64..9).prop_map(|(first, more)| IdRange {
            first: TradeId(first),
            last: TradeId(first + more),
        })
    };
    let gap = || {
        prop_oneof![
            ids().prop_map(FeedGap::Trades),
            Just(FeedGap::Book(BookGap::ChecksumMismatch)),
            Just(FeedGap::Book(BookGap::Unreadable)),
            Just(FeedGap::Book(BookGap::Crossed)),
            Just(FeedGap::Book(BookGap::NoSnapshot)),
            Just(FeedGap::Book(BookGap::SequenceGap)),
        ]
    };
    prop_oneof![
        (any::<u64>(), via()).prop_map(|(id, via)| FeedEvent::Trade(trade(id % 1_000_000), via)),
        any::<u64>()
            .prop_map(|at_us| FeedEvent::Watermark { source: source(), at_us: Micros(at_us) }),
        gap().prop_map(|gap| FeedEvent::GapOpened { source: source(), gap }),
        gap().prop_map(|gap| FeedEvent::GapClosed { source: source(), gap }),
        ids().prop_map(|ids| FeedEvent::GapLost { source: source(), ids }),
    ]
}

proptest! {
    #[test]
    fn event_round_trips_and_truncation_is_rejected(event in event(), cut in any::<prop::sample::Index>()) {
        let (kind, mut body) = (codec::kind_of(&event).unwrap(), Vec::new());
        codec::write_event(&event, kind, &mut body);
        prop_assert_eq!(codec::read_event(kind, 1, &body), Ok(Some(event)));
        prop_assert!(codec::read_event(kind, 1, &body[..cut.index(body.len())]).is_err());
        body.push(0);
        let longer = codec::read_event(kind, 1, &body);
        prop_assert_eq!(longer, Err(EventCodecError::TrailingBytes { kind, bytes: 1 }));
        prop_assert_eq!(codec::read_event(kind, 2, &body), Err(EventCodecError::UnsupportedVersion { version: 2 }));
    }

    #[test]
    fn arbitrary_bodies_never_panic(kind: u8, body in prop::collection::vec(any::<u8>(), 0..80)) {
        let _ = codec::read_event(kind, 1, &body);
        let _ = codec::read_summary(&body);
        let _ = codec::read_acknowledged(&body);
    }

    /// Every event whose `append` returned survives a crash, in order, whichever unsynced writes are kept.
    #[test]
    fn acknowledged_events_survive_any_crash(
        batches in prop::collection::vec(1u64..60, 1..8),
        kept in 0u64..1_000,
        lazily in 0u64..40,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            let disk = SimDisk::new();
            let queue = open(&disk, settings());
            let mut next = 0;
            for count in &batches {
                queue.append(&trades(next..next + count)).await.expect("stored");
                next += count;
            }
            // This append may be in flight when the power fails.
            let _ = tokio::time::timeout(
                Duration::from_micros(kept),
                queue.append(&trades(next..next + lazily)),
            )
            .await;
            disk.crash(CrashSurvival::Sectors { seed: kept });
            let queue = open(&disk.restarted(), settings());
            let found = unacknowledged_ids(&queue, "warm/global");
            assert!(found.len() as u64 >= next, "{} of {next} are there", found.len());
            assert_eq!(found, (0..found.len() as u64).collect::<Vec<_>>());
        });
    }
}

#[tokio::test(start_paused = true)]
async fn acknowledged_trades_are_retained_and_can_be_found_by_id() {
    let kept = EventLogSettings { retention: DEFAULT_RETENTION, ..settings() };
    let (disk, event_log, mut consumer) = new_log(kept.clone());
    for id in 0..500 {
        // Trade 150 arrives late, after trade 300.
        let ids = if id == 300 { vec![300, 150] } else { vec![id] };
        event_log.append(&trades(ids.into_iter().filter(|_| id != 150))).await.expect("stored");
    }
    let logged = poll(&mut consumer);
    consumer.acknowledge(logged.last().expect("events").next_offset);
    assert_eq!(event_log.inner.log().first_segment(), 0, "it is not a day old");
    event_log.append(&trades([500])).await.expect("stored, and the acknowledgement with it");
    let event_log = reopen_after_power_loss(&disk, kept);
    for wanted in [0, 7, 149, 299, 499] {
        let at = event_log.start_offset_for(&source(), TradeId(wanted));
        let (events, _) = event_log.read(at).expect("a read");
        let is_wanted = |it: &FeedEvent| matches!(it, FeedEvent::Trade(it, _) if it.id == wanted);
        let found = events.iter().position(is_wanted);
        assert!(found.is_some_and(|before| before < 100), "{wanted} is {found:?} trades behind");
    }
}

#[tokio::test(start_paused = true)]
async fn provenance_is_stored() {
    let disk = SimDisk::new();
    let event_log = open(&disk, settings());
    let provenances = [Via::Feed, Via::History, Via::Region("eu-west-1".into()), Via::Log];
    let events = |first: u64| {
        let one = |(id, via): (u64, &Via)| FeedEvent::Trade(trade(id), via.clone());
        (first..).zip(&provenances).map(one).collect::<Vec<_>>()
    };
    event_log.append(&events(0)).await.expect("stored");
    let (stored, _) = event_log.read(LogOffset::default()).expect("a read");
    assert_eq!(stored, events(0));
}
