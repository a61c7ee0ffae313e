use std::sync::atomic::{AtomicU64, Ordering};

use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::ManualClock;
use cryptorun_platform::disk::{Fault, Keep, SimDisk};
use cryptorun_platform::spawn::TokioSpawn;
use proptest::prelude::*;

use super::*;
use crate::ingest::feed::Gap;
use crate::ingest::feed::{BookGap, Via};
use crate::ingest::model::IdRange;
use crate::ingest::sequence::{MissingIds, TradeMark};
use crate::ingest::test_util::{source, symbol, trade};

const ALL: usize = 1 << 30;

fn settings() -> EventLogSettings {
    // About thirty trades per segment, which is deleted as soon as it is fully acknowledged.
    let usual = EventLogSettings::new("queue", Owner::new(1, 2));
    EventLogSettings { segment_bytes: 4096, keep: Duration::ZERO, ..usual }
}

fn open(disk: &SimDisk, settings: EventLogSettings) -> Result<EventLog, EventLogError> {
    let driver: MakeDriver = Arc::new(|| Driver::Task {
        spawn: Arc::new(TokioSpawn),
        sync_delay: Arc::new(|| Duration::from_millis(1)),
    });
    let clock = Arc::new(ManualClock::new(WallTime(0)));
    EventLog::open(clock, Arc::new(disk.clone()), settings, driver)
}

fn trades(ids: impl IntoIterator<Item = u64>) -> Vec<FeedEvent> {
    ids.into_iter().map(|id| FeedEvent::Trade(trade(id), Via::Log)).collect()
}

fn ids(queued: &[LoggedEvent]) -> Vec<u64> {
    let id = |queued: &LoggedEvent| match &queued.event {
        FeedEvent::Trade(trade, _) => Some(trade.id),
        _ => None,
    };
    queued.iter().filter_map(id).collect()
}

#[tokio::test(start_paused = true)]
async fn what_was_appended_is_read_in_order_until_it_is_acknowledged() {
    let disk = SimDisk::new();
    let queue = open(&disk, settings()).expect("a new event log");
    let mut consumer = queue.consumer("warm/global").expect("a name");
    queue.append(&trades(0..10)).await.expect("stored");
    let queued = consumer.next(ALL).await.expect("events");
    assert_eq!(ids(&queued), (0..10).collect::<Vec<_>>());
    assert_eq!(consumer.poll(ALL).expect("a read"), []);
    consumer.acknowledge(queued[3].next);
    consumer.rewind();
    assert_eq!(ids(&consumer.poll(ALL).expect("a read")), [4, 5, 6, 7, 8, 9]);
}

#[tokio::test(start_paused = true)]
async fn it_is_known_behind_which_trade_nothing_is_deleted() {
    let queue = open(&SimDisk::new(), settings()).expect("a new event log");
    let mut consumer = queue.consumer("warm/global").expect("a name");
    assert!(queue.complete_after().expect("a read").is_empty());
    for first in (0..600).step_by(10) {
        queue.append(&trades(first..first + 10)).await.expect("stored");
        let queued = consumer.poll(ALL).expect("a read");
        consumer.acknowledge(queued.last().expect("events").next);
    }
    let behind = queue.complete_after().expect("a read")[&source()];
    let (events, _) = queue.read(LogOffset::default()).expect("a read");
    let first = trades(behind + 1..behind + 2).remove(0);
    assert!(behind > 400 && events.contains(&first), "{behind}");
}

#[tokio::test(start_paused = true)]
async fn a_waiting_consumer_wakes_when_something_comes() {
    let disk = SimDisk::new();
    let queue = open(&disk, settings()).expect("a new event log");
    let mut consumer = queue.consumer("warm/global").expect("a name");
    let waiting = tokio::spawn(async move { consumer.next(ALL).await });
    tokio::task::yield_now().await;
    queue.append(&trades([7])).await.expect("stored");
    assert_eq!(ids(&waiting.await.expect("a task").expect("events")), [7]);
}

#[tokio::test(start_paused = true)]
async fn a_power_loss_keeps_what_append_answered_for() {
    let disk = SimDisk::new();
    let queue = open(&disk, settings()).expect("a new event log");
    let mut consumer = queue.consumer("warm/global").expect("a name");
    queue.append(&trades(0..200)).await.expect("stored");
    let queued = consumer.poll(ALL).expect("a read");
    consumer.acknowledge(queued[49].next);
    queue.append(&trades(200..210)).await.expect("stored, and the acknowledgement with it");
    disk.crash(Keep::Nothing);

    let queue = open(&disk.restarted(), settings()).expect("it recovers");
    let mut consumer = queue.consumer("warm/global").expect("a name");
    assert_eq!(ids(&consumer.poll(ALL).expect("a read")), (50..210).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn a_crash_between_deleting_and_the_acknowledgements_sync_leaves_a_queue_that_reads() {
    let disk = SimDisk::new();
    let queue = open(&disk, settings()).expect("a new event log");
    let mut consumer = queue.consumer("warm/global").expect("a name");
    queue.append(&trades(0..200)).await.expect("stored");
    let queued = consumer.poll(ALL).expect("a read");
    consumer.acknowledge(queued[179].next);
    assert!(queue.inner.log().first_segment() > 0, "nothing was deleted");
    disk.crash(Keep::Nothing);

    let queue = open(&disk.restarted(), settings()).expect("it recovers");
    let mut consumer = queue.consumer("warm/global").expect("a name");
    let left = ids(&consumer.poll(ALL).expect("a read"));
    assert!(left[0] <= 180, "{left:?}");
    assert_eq!(left, (left[0]..200).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn acknowledged_segments_go_once_every_consumer_is_past_them() {
    let disk = SimDisk::new();
    let queue = open(&disk, settings()).expect("a new event log");
    let mut fast = queue.consumer("warm/global").expect("a name");
    let mut slow = queue.consumer("warm/eu").expect("a name");
    for first in (0..1_000).step_by(20) {
        queue.append(&trades(first..first + 20)).await.expect("stored");
    }
    let before = queue.status().waiting_bytes;

    let queued = fast.poll(ALL).expect("a read");
    fast.acknowledge(queued[999].next);
    assert_eq!(queue.inner.log().first_segment(), 0, "the other still needs them");
    let queued = slow.poll(ALL).expect("a read");
    slow.acknowledge(queued[499].next);
    assert!(queue.inner.log().first_segment() > 5);
    let halfway = queue.status().waiting_bytes;
    assert!(halfway < before * 6 / 10, "{halfway} of {before} bytes still wait");
    queue.dismiss("warm/eu");
    assert!(queue.status().waiting_bytes < 4096);

    // A feed's resume point survives the deletion of old segments.
    queue.append(&trades(1_000..1_001)).await.expect("stored");
    disk.crash(Keep::Nothing);
    let queue = open(&disk.restarted(), settings()).expect("it recovers");
    let resume = &queue.resume(VenueId::Kraken)[&symbol("BTC/USD")];
    assert_eq!(resume.last, TradeMark { id: 1_000, at_us: 1_000_000_000 });
}

#[tokio::test(start_paused = true)]
async fn whoever_holds_the_queue_is_known_by_name() {
    let queue = open(&SimDisk::new(), settings()).expect("a new event log");
    let mut quick = queue.consumer("warm/global").expect("a name");
    let _slow = queue.consumer("warm/vacant").expect("a name");
    queue.append(&trades(0..200)).await.expect("stored");
    let queued = quick.poll(ALL).expect("a read");
    quick.acknowledge(queued[199].next);
    let needs = queue.needs();
    assert!(needs["warm/global"] < 4096, "{needs:?}");
    assert_eq!(needs["warm/vacant"], queue.status().waiting_bytes);
    assert!(needs["warm/vacant"] > 2 * 4096, "{needs:?}");
}

#[tokio::test(start_paused = true)]
async fn a_scope_that_nobody_leads_does_not_stop_the_feed_of_the_others() {
    let disk = SimDisk::new();
    let bounded = EventLogSettings { bytes_max: 40_000, ..settings() };
    let queue = open(&disk, bounded.clone()).expect("a new event log");
    let mut quick = queue.consumer("warm/global").expect("a name");
    let mut vacant = queue.consumer("warm/vacant").expect("a name");
    let mut read = Vec::new();
    for id in 0..3_000 {
        queue.append(&trades([id])).await.expect("stored");
        let queued = quick.poll(ALL).expect("a read");
        read.extend(ids(&queued));
        quick.acknowledge(queued.last().expect("an event").next);
    }
    assert_eq!(read, (0..3_000).collect::<Vec<_>>(), "a consumer that keeps up misses nothing");
    let left = ids(&vacant.poll(ALL).expect("a read"));
    assert!(left[0] > 1_000, "{}", left[0]);
    assert_eq!(left, (left[0]..3_000).collect::<Vec<_>>(), "no event is missing after the skip");
    drop(queue);
    disk.crash(Keep::Nothing);

    let queue = open(&disk.restarted(), bounded).expect("it recovers");
    let mut vacant = queue.consumer("warm/vacant").expect("a name");
    assert_eq!(ids(&vacant.poll(ALL).expect("a read")), left);
}

#[tokio::test(start_paused = true)]
async fn an_open_gap_survives_and_a_closed_one_does_not_come_back() {
    let disk = SimDisk::new();
    let queue = open(&disk, settings()).expect("a new event log");
    let gap = |first, last| Gap::Trades(IdRange { first, last });
    let opened = |gap| FeedEvent::GapOpened { source: source(), gap };
    let closed = |gap| FeedEvent::GapClosed { source: source(), gap };
    queue.append(&trades([1])).await.expect("stored");
    queue.append(&[opened(gap(2, 4)), opened(Gap::Book(BookGap::Crossed))]).await.expect("stored");
    queue.append(&trades([5])).await.expect("stored");
    queue.append(&[opened(gap(6, 6))]).await.expect("stored");
    queue.append(&trades([7, 3, 6])).await.expect("stored");
    queue.append(&[closed(gap(6, 6))]).await.expect("stored");
    disk.crash(Keep::Nothing);

    let queue = open(&disk.restarted(), settings()).expect("it recovers");
    let resume = queue.resume(VenueId::Kraken)[&symbol("BTC/USD")].clone();
    let missing = MissingIds { ids: IdRange { first: 2, last: 4 }, since_us: 1_000_000 };
    let last = TradeMark { id: 7, at_us: 7_000_000 };
    assert_eq!(resume, ResumePoint { last, missing: vec![missing] });
}

#[tokio::test(start_paused = true)]
async fn at_the_bound_append_waits_and_nothing_is_shed() {
    let disk = SimDisk::new();
    let bounded = EventLogSettings { bytes_max: 40_000, ..settings() };
    let queue = open(&disk, bounded).expect("a new event log");
    let mut consumer = queue.consumer("warm/global").expect("a name");
    let appended = Arc::new(AtomicU64::new(0));
    let feeding = {
        let (queue, appended) = (queue.clone(), appended.clone());
        tokio::spawn(async move {
            for id in 0..1_000 {
                queue.append(&trades([id])).await.expect("stored");
                appended.store(id + 1, Ordering::Relaxed);
            }
        })
    };
    let mut levels = vec![queue.status().level];
    let full = async {
        while levels.last() != Some(&FillLevel::Full) {
            tokio::time::sleep(Duration::from_millis(1)).await; // The clock is paused.
            if levels.last() != Some(&queue.status().level) {
                levels.push(queue.status().level);
            }
        }
    };
    full.await;
    assert_eq!(levels, [FillLevel::Ok, FillLevel::Above70, FillLevel::Above90, FillLevel::Full]);
    let stuck_at = appended.load(Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(appended.load(Ordering::Relaxed), stuck_at, "it waits");
    assert!(stuck_at < 1_000);

    let mut read = Vec::new();
    while read.len() < 1_000 {
        let queued = consumer.next(ALL).await.expect("events");
        read.extend(ids(&queued));
        consumer.acknowledge(queued[queued.len() - 1].next);
    }
    assert_eq!(read, (0..1_000).collect::<Vec<_>>());
    feeding.await.expect("appending resumes");
    assert_eq!(queue.status().level, FillLevel::Ok);
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_is_said_and_waited_out() {
    let disk = SimDisk::new();
    let queue = open(&disk, settings()).expect("a new event log");
    let mut consumer = queue.consumer("warm/global").expect("a name");
    queue.append(&trades(0..20)).await.expect("stored");
    disk.set_capacity(Some(0));
    let feeding = {
        let queue = queue.clone();
        tokio::spawn(async move { queue.append(&trades(20..400)).await })
    };
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(queue.status().disk, DiskState::Full);
    assert!(!feeding.is_finished());
    assert!(queue.prove().await.is_err());
    let kept = ids(&consumer.poll(ALL).expect("stored events are readable"));
    assert_eq!(kept[..20], (0..20).collect::<Vec<_>>());

    disk.set_capacity(None);
    feeding.await.expect("a task").expect("appending resumes");
    assert_eq!(queue.status().disk, DiskState::Ok);
    queue.prove().await.expect("the disk accepts writes");
    consumer.rewind();
    let mut all = Vec::new();
    loop {
        let queued = consumer.poll(ALL).expect("a read");
        if queued.is_empty() {
            break;
        }
        all.extend(ids(&queued));
    }
    all.sort_unstable();
    all.dedup(); // The batch in flight may be stored twice.
    assert_eq!(all, (0..400).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn any_other_error_of_the_disk_is_final() {
    let disk = SimDisk::new();
    let queue = open(&disk, settings()).expect("a new event log");
    disk.fail_after(0, Fault::Broken);
    assert!(matches!(queue.append(&trades([1])).await, Err(EventLogError::Failed(_))));
    assert_eq!(queue.status().disk, DiskState::Failed);
}

#[tokio::test(start_paused = true)]
async fn proofs_count_and_are_not_read() {
    let disk = SimDisk::new();
    let queue = open(&disk, settings()).expect("a new event log");
    let mut consumer = queue.consumer("warm/global").expect("a name");
    for _ in 0..5 {
        queue.prove().await.expect("stored");
    }
    assert_eq!(queue.status().syncs, 5);
    assert_eq!(consumer.poll(ALL).expect("a read"), []);
    assert!(matches!(queue.consumer(""), Err(EventLogError::Name)));
}

#[tokio::test(start_paused = true)]
async fn a_feed_is_filled_in_until_it_ends() {
    let disk = SimDisk::new();
    let queue = open(&disk, settings()).expect("a new event log");
    let (sender, mut events) = mpsc::channel(4);
    let filling = {
        let queue = queue.clone();
        tokio::spawn(async move { fill(&queue, &mut events, |_, _| {}).await })
    };
    for event in trades(0..50) {
        sender.send(event).await.expect("the event is sent");
    }
    drop(sender);
    filling.await.expect("a task").expect("stored");
    let mut consumer = queue.consumer("warm/global").expect("a name");
    assert_eq!(ids(&consumer.poll(ALL).expect("a read")), (0..50).collect::<Vec<_>>());
}

/// Environment variable with the folder that the child process appends to until it is killed.
const CHILD: &str = "CRYPTORUN_TEST_QUEUE_CHILD";

fn open_for_real(dir: &std::path::Path) -> EventLog {
    let disk = Arc::new(cryptorun_platform::disk::RealDisk::new(dir));
    let clock = Arc::new(cryptorun_platform::clock::SystemClock);
    let driver: MakeDriver = Arc::new(|| Driver::Thread);
    EventLog::open(clock, disk, settings(), driver).expect("an event log")
}

#[test]
fn a_child_that_appends_until_it_is_killed() {
    let Some(dir) = std::env::var_os(CHILD) else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let queue = open_for_real(dir.as_ref());
        for first in (0..).step_by(20) {
            queue.append(&trades(first..first + 20)).await.expect("stored");
            println!("stored {}", first + 20);
        }
    });
}

/// Kills a real process while it appends to a real disk.
#[test]
fn a_killed_process_loses_nothing_it_was_told_is_stored() {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    let dir = tempfile::tempdir().expect("a folder");
    let this = std::env::current_exe().expect("this program");
    let mut child = Command::new(this)
        .args([
            "--exact",
            "storage::event_log::tests::a_child_that_appends_until_it_is_killed",
            "--nocapture",
        ])
        .env(CHILD, dir.path())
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

    let mut consumer = open_for_real(dir.path()).consumer("warm/global").expect("a name");
    let mut found = Vec::new();
    loop {
        let queued = consumer.poll(ALL).expect("a read");
        if queued.is_empty() {
            break;
        }
        found.extend(ids(&queued));
    }
    assert!(found.len() as u64 >= stored, "{} of {stored} are there", found.len());
    assert_eq!(found, (0..found.len() as u64).collect::<Vec<_>>());
}

/// Golden test: records written by released versions must stay readable.
#[test]
fn records_are_these_bytes() {
    let shown = |event: &FeedEvent| {
        let mut body = Vec::new();
        codec::write_event(event, codec::kind_of(event, true).unwrap(), &mut body);
        let hex: String = body.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{:02x} {hex}", codec::kind_of(event, true).unwrap())
    };
    let ids = IdRange { first: 2, last: 3 };
    let source = source();
    assert_eq!(
        [
            shown(&FeedEvent::Trade(trade(1), Via::Log)),
            shown(&FeedEvent::Watermark { source: source.clone(), at_us: 258 }),
            shown(&FeedEvent::GapOpened { source: source.clone(), gap: Gap::Trades(ids) }),
            shown(&FeedEvent::GapClosed {
                source: source.clone(),
                gap: Gap::Book(BookGap::Crossed)
            }),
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
    let ids = || (0u64..9, 0u64..9).prop_map(|(first, more)| IdRange { first, last: first + more });
    let gap = || {
        prop_oneof![
            ids().prop_map(Gap::Trades),
            Just(Gap::Book(BookGap::Checksum)),
            Just(Gap::Book(BookGap::Unreadable)),
            Just(Gap::Book(BookGap::Crossed)),
            Just(Gap::Book(BookGap::NoSnapshot)),
            Just(Gap::Book(BookGap::Missing)),
        ]
    };
    prop_oneof![
        (any::<u64>(), via()).prop_map(|(id, via)| FeedEvent::Trade(trade(id % 1_000_000), via)),
        any::<u64>().prop_map(|at_us| FeedEvent::Watermark { source: source(), at_us }),
        gap().prop_map(|gap| FeedEvent::GapOpened { source: source(), gap }),
        gap().prop_map(|gap| FeedEvent::GapClosed { source: source(), gap }),
        ids().prop_map(|ids| FeedEvent::GapLost { source: source(), ids }),
    ]
}

proptest! {
    #[test]
    fn what_is_written_reads_back_and_only_whole(event in event(), cut in any::<prop::sample::Index>()) {
        let (kind, mut body) = (codec::kind_of(&event, true).unwrap(), Vec::new());
        codec::write_event(&event, kind, &mut body);
        prop_assert_eq!(codec::read_event(kind, 1, &body), Ok(Some(event)));
        prop_assert!(codec::read_event(kind, 1, &body[..cut.index(body.len())]).is_err());
        body.push(0);
        let longer = codec::read_event(kind, 1, &body);
        prop_assert_eq!(longer, Err(CodecError::Long { kind, bytes: 1 }));
        prop_assert_eq!(codec::read_event(kind, 2, &body), Err(CodecError::Newer { version: 2 }));
    }

    #[test]
    fn arbitrary_bodies_never_panic(kind: u8, body in prop::collection::vec(any::<u8>(), 0..80)) {
        let _ = codec::read_event(kind, 1, &body);
        let _ = codec::read_summary(&body);
        let _ = codec::read_acknowledged(&body);
    }

    /// Every event whose `append` returned survives a crash, in order, whichever unsynced writes are kept.
    #[test]
    fn whatever_a_crash_keeps_answered_events_are_there(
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
            let queue = open(&disk, settings()).expect("a new event log");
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
            disk.crash(Keep::Sectors { seed: kept });
            let queue = open(&disk.restarted(), settings()).expect("it recovers");
            let mut consumer = queue.consumer("warm/global").expect("a name");
            let found = ids(&consumer.poll(ALL).expect("a read"));
            assert!(found.len() as u64 >= next, "{} of {next} are there", found.len());
            assert_eq!(found, (0..found.len() as u64).collect::<Vec<_>>());
        });
    }
}

#[tokio::test(start_paused = true)]
async fn what_everybody_has_stays_for_a_day_and_is_found_by_its_ids() {
    let disk = SimDisk::new();
    let kept = EventLogSettings { keep: KEEP, ..settings() };
    let queue = open(&disk, kept.clone()).expect("a new event log");
    let mut consumer = queue.consumer("warm/global").expect("a name");
    for id in 0..500 {
        // Trade 150 arrives late, after trade 300.
        let ids = if id == 300 { vec![300, 150] } else { vec![id] };
        queue.append(&trades(ids.into_iter().filter(|_| id != 150))).await.expect("stored");
    }
    let queued = consumer.poll(ALL).expect("a read");
    consumer.acknowledge(queued.last().expect("events").next);
    assert_eq!(queue.inner.log().first_segment(), 0, "it is not a day old");
    queue.append(&trades([500])).await.expect("stored, and the acknowledgement with it");
    disk.crash(Keep::Nothing);

    let queue = open(&disk.restarted(), kept).expect("it recovers");
    for wanted in [0, 7, 149, 299, 499] {
        let at = queue.holding(&source(), wanted);
        let (events, _) = queue.read(at).expect("a read");
        let found = events
            .iter()
            .position(|event| matches!(event, FeedEvent::Trade(trade, _) if trade.id == wanted));
        assert!(found.is_some_and(|before| before < 100), "{wanted} is {found:?} trades behind");
    }
}

#[tokio::test(start_paused = true)]
async fn how_a_trade_came_is_kept_once_no_older_program_has_to_read_it() {
    let disk = SimDisk::new();
    let queue = open(&disk, settings()).expect("a new event log");
    let ways = [Via::Feed, Via::History, Via::Region("eu-west-1".into()), Via::Log];
    let events = |first: u64| {
        let one = |(id, via): (u64, &Via)| FeedEvent::Trade(trade(id), via.clone());
        (first..).zip(&ways).map(one).collect::<Vec<_>>()
    };
    queue.append(&events(0)).await.expect("stored");
    queue.enable_provenance();
    queue.append(&events(10)).await.expect("stored");
    let (stored, _) = queue.read(LogOffset::default()).expect("a read");
    let unknown = |id| FeedEvent::Trade(trade(id), Via::Log);
    assert_eq!(stored[..4], [0, 1, 2, 3].map(unknown));
    assert_eq!(stored[4..], events(10));
}
