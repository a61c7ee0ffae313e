use super::*;
use crate::ingest::feed::Via;
use cryptorun_core::types::market_time::Micros;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The numbers of received and of durable events.
#[derive(Default)]
struct Counts(Mutex<(usize, usize)>);

impl FeedObserver for Counts {
    fn on_received(&self, events: &[FeedEvent]) {
        lock(&self.0).0 += events.len();
    }

    fn on_durable(&self, events: &[FeedEvent], _: u64) {
        lock(&self.0).1 += events.len();
    }
}

struct RunningFeed {
    log: EventLog,
    sender: mpsc::Sender<FeedEvent>,
    counts: Arc<Counts>,
    stopping: CancellationToken,
}

impl RunningFeed {
    fn start() -> Self {
        let (log, (sender, mut events)) = (open(&SimDisk::new(), settings()), mpsc::channel(4));
        let (counts, stopping) = (Arc::<Counts>::default(), CancellationToken::new());
        let feed =
            Self { log: log.clone(), sender, counts: counts.clone(), stopping: stopping.clone() };
        tokio::spawn(
            async move { append_feed(&log, &mut events, &*counts, &stopping).await.unwrap() },
        );
        feed
    }

    /// Sends a trade, and returns the counts 50 ms later.
    async fn send(&self, id: u64, via: Via) -> (usize, usize) {
        self.send_at(Micros::secs(30), id, via).await
    }

    async fn send_at(&self, at_us: Micros, id: u64, via: Via) -> (usize, usize) {
        let trade = crate::ingest::model::Trade { at_us, ..trade(id) };
        self.sender.send(FeedEvent::Trade(trade, via)).await.unwrap();
        self.counts_soon().await
    }

    async fn counts_soon(&self) -> (usize, usize) {
        tokio::time::sleep(Duration::from_millis(50)).await;
        *lock(&self.counts.0)
    }
}

#[tokio::test(start_paused = true)]
async fn streamed_trades_are_live_at_once_and_reach_consumers_only_when_synced() {
    let feed = RunningFeed::start();
    for id in 0..100 {
        let (received, durable) = feed.send(id, Via::Feed).await;
        assert_eq!(received as u64, id + 1);
        assert!(received - durable < 20, "a trade waits for more than a second");
        assert_eq!(unacknowledged_ids(&feed.log, "warm/global").len(), durable);
        if id % 20 == 0 {
            feed.log.probe_disk().await.unwrap();
        }
    }
    assert_eq!(feed.log.status().syncs, 6);
    drop(feed.sender);
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(unacknowledged_ids(&feed.log, "warm/global"), Vec::from_iter(0..100));
}

#[tokio::test(start_paused = true)]
async fn repairs_live_readers_and_a_shutdown_end_the_wait() {
    let feed = RunningFeed::start();
    assert_eq!(feed.send(1, Via::Feed).await, (1, 1));
    assert_eq!(feed.send(2, Via::Feed).await, (2, 1));
    assert_eq!(feed.send(3, Via::Region("us-west-2".into())).await, (3, 3));
    assert_eq!(feed.send(4, Via::History).await, (4, 4));
    let tail = feed.log.tail();
    assert_eq!(feed.send(5, Via::Feed).await, (5, 5));
    drop(tail);
    assert_eq!(feed.send(6, Via::Feed).await, (6, 5));
    feed.stopping.cancel();
    assert_eq!(feed.counts_soon().await, (6, 6));
}

#[tokio::test(start_paused = true)]
async fn first_trades_of_a_minute_do_not_wait() {
    let feed = RunningFeed::start();
    assert_eq!(feed.send(1, Via::Feed).await, (1, 1));
    assert_eq!(feed.send(2, Via::Feed).await, (2, 1));
    assert_eq!(feed.send_at(Micros::secs(61), 3, Via::Feed).await, (3, 3));
    assert_eq!(feed.send_at(Micros::secs(62), 4, Via::Feed).await, (4, 3));
}
