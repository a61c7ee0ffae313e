//! Tests of damage to the event log, the scopes' batch logs, and `coverage.json`, the record of received trade ids.

use super::*;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::segments::LogOffset;
use cryptorun_worker::ingest::feed::FeedEvent;
use cryptorun_worker::ingest::ids::IdSet;

fn segment_path(folder: &str, number: u64) -> PathBuf {
    Path::new(folder).join(format!("{number:020}.seg"))
}

fn zero_bytes(disk: &SimDisk, path: &Path) {
    disk.corrupt(path, |bytes| bytes[2_000..6_000].fill(0)).unwrap();
}

fn event_log_repairs(lab: &TestWorkers, region: &str, part: StoredPart) -> u64 {
    repair_count(lab, region, &ScopeId::new(Tier::Hot, region), part)
}

fn assert_event_log_is_complete(lab: &TestWorkers, region: &str) {
    let (log, mut at, mut ids) = (lab.site(region).shared.log, LogOffset::default(), IdSet::new());
    while let (events, next) = log.read(at).unwrap()
        && next != at
    {
        for event in events {
            if let FeedEvent::Trade(trade, _) = event {
                ids.insert(trade.id);
            }
        }
        at = next;
    }
    assert_eq!(
        ids,
        IdSet::span(TradeId(101), lab.state().venue_trades.last().unwrap().id),
        "{region}"
    );
}

#[tokio::test(start_paused = true)]
async fn lost_trades_are_refetched_from_another_region() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(60, &[BTC]).await;
    lab.state().is_history_down = true;
    zero_bytes(&lab.site(WEST).disk, &segment_path("queue", 0));
    lab.run(20, &[BTC]).await;
    assert_event_log_is_complete(&lab, WEST);
    assert_eq!(event_log_repairs(&lab, WEST, StoredPart::EventLog), 1);
    let set_aside = segment_path("queue", 0).with_extension("seg.damaged");
    assert!(lab.site(WEST).disk.exists(&set_aside).unwrap());
    lab.state().is_history_down = false;
    assert_recovered(&lab).await;
}

#[tokio::test(start_paused = true)]
async fn damaged_only_copy_fails_its_check_until_the_venue_refills_it() {
    let lab = start_file_backed_workers(&[EU], "2s");
    lab.run(60, &[BTC]).await;
    lab.state().is_history_down = true;
    lab.restart(EU, BTC, |disk| zero_bytes(disk, &segment_path("queue", 0))).await;
    lab.run(20, &[BTC]).await;
    for _ in 0..2 {
        assert!(lab.check(EU, &warm(), Check::EventLog).cause().contains("00.seg was damaged"));
    }
    assert_eq!(event_log_repairs(&lab, EU, StoredPart::EventLog), 0);
    lab.state().is_history_down = false;
    assert_recovered(&lab).await;
    assert_event_log_is_complete(&lab, EU);
    assert_eq!(event_log_repairs(&lab, EU, StoredPart::EventLog), 1);
}

#[tokio::test(start_paused = true)]
async fn consumer_continues_when_its_position_is_in_damaged_data() {
    let lab = TestWorkers::start_three([BTC; 3]);
    let site = lab.site(WEST);
    let mut consumer = site.shared.log.consumer("test").unwrap();
    lab.run(5, &[BTC]).await;
    assert!(!consumer.poll(1).unwrap().is_empty());
    flip_bit(&site.disk, segment_path("queue", 0), consumer.position().offset as usize + 5);
    let is_trade = |event: &FeedEvent| matches!(event, FeedEvent::Trade(..));
    let events = consumer.poll(usize::MAX).unwrap();
    assert_eq!(events.iter().filter(|it| is_trade(&it.event)).count(), 4);
    assert!(lab.check(WEST, &warm(), Check::EventLog).is_failure());
}

#[tokio::test(start_paused = true)]
async fn corrupted_coverage_record_is_rejected() {
    let lab = start_file_backed_workers(&REGIONS, "2s");
    lab.run(20, &[BTC]).await;
    let change = |bytes: &mut Vec<u8>| {
        let text = String::from_utf8(bytes.clone()).unwrap();
        *bytes = text.replace("\"first\":101", "\"first\":100").into_bytes();
        assert_ne!(text.as_bytes(), bytes, "{text}");
    };
    lab.restart(WEST, BTC, |disk| disk.corrupt(Path::new("coverage.json"), change).unwrap()).await;
    assert_eq!(
        lab.site(WEST).shared.hot.ledger().received(&source(BTC)).first(),
        Some(TradeId(101))
    );
    assert_eq!(event_log_repairs(&lab, WEST, StoredPart::Coverage), 1);
}

#[tokio::test(start_paused = true)]
async fn batch_log_is_rewritten_after_scrub_or_startup_finds_damage() {
    const LOG: &str = "warm-global/log";
    fn newest_segment(disk: &SimDisk) -> PathBuf {
        let names = disk.list(Path::new(LOG)).unwrap();
        Path::new(LOG).join(names.iter().rfind(|name| name.ends_with(".seg")).unwrap())
    }
    let lab = start_file_backed_workers(&[EU], "2s");
    lab.run(70, &[BTC]).await;
    let state = || {
        let view = lab.site(EU).handle(&warm()).sink.view();
        (view.end, view.rows, view.highest_token)
    };
    type Corruption<'a> = &'a dyn Fn(&SimDisk);
    let harms: [(bool, Corruption<'_>); 6] = [
        (false, &|disk| zero_bytes(disk, &newest_segment(disk))),
        (false, &|disk| flip_bit(disk, "warm-global/log.start", 20)),
        (true, &|disk| flip_bit(disk, newest_segment(disk), 200)),
        (true, &|disk| flip_bit(disk, newest_segment(disk), 20)),
        (true, &|disk| flip_bit(disk, "warm-global/log.start", 20)),
        (true, &|disk| disk.corrupt(&newest_segment(disk), |it| it.truncate(100)).unwrap()),
    ];
    for (case, (is_stopped, harm)) in harms.into_iter().enumerate() {
        let before = state();
        let counted =
            if is_stopped { 0 } else { repair_count(&lab, EU, &warm(), StoredPart::BatchLog) };
        match is_stopped {
            true => lab.restart(EU, BTC, harm).await,
            false => harm(&lab.site(EU).disk),
        }
        assert!(state().0.seq >= before.0.seq && state().1 >= before.1, "case {case}");
        assert_eq!(state().2, before.2, "case {case}");
        lab.run(12, &[BTC]).await;
        assert_eq!(
            repair_count(&lab, EU, &warm(), StoredPart::BatchLog),
            counted + 1,
            "case {case}"
        );
        lab.restart(EU, BTC, |_| {}).await;
        lab.run(3, &[BTC]).await;
        assert_eq!(
            repair_count(&lab, EU, &warm(), StoredPart::BatchLog),
            0,
            "case {case} left damage"
        );
    }
    assert_recovered(&lab).await;
}
