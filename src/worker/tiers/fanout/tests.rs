use super::*;
use crate::ingest::test_util::trade;
use crate::storage::event_log::{EventLog, EventLogSettings};
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::ManualClock;
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::segments::{Owner, WriterMode};
use cryptorun_platform::spawn::TokioSpawn;
use std::ops::Range;
use std::sync::Mutex;

#[derive(Default)]
struct BrokerState {
    is_down: bool,
    /// The number of clients, counted from the first connection, whose requests always fail.
    broken_clients: usize,
    connections: usize,
    publish_delay: Duration,
    stored: Vec<u64>,
}

#[derive(Clone, Default)]
struct FakeBroker(Arc<Mutex<BrokerState>>);

struct FakeClient {
    broker: FakeBroker,
    number: usize,
}

#[async_trait]
impl Connector for FakeBroker {
    fn name(&self) -> &'static str {
        "nats"
    }

    async fn connect(&self) -> Result<Arc<dyn Broker>, BrokerError> {
        let mut state = self.0.lock().unwrap();
        state.connections += 1;
        if state.is_down {
            return Err(BrokerError::client("connection refused"));
        }
        Ok(Arc::new(FakeClient { broker: self.clone(), number: state.connections }))
    }
}

#[async_trait]
impl Broker for FakeClient {
    async fn publish(&self, messages: &[BrokerMessage]) -> Result<(), BrokerError> {
        let delay = self.broker.0.lock().unwrap().publish_delay;
        sleep(delay).await;
        let mut state = self.broker.0.lock().unwrap();
        if self.number <= state.broken_clients {
            return Err(BrokerError::client("fatal error"));
        }
        let id = |message: &BrokerMessage| {
            message.id.rsplit(':').next().unwrap().parse::<u64>().unwrap()
        };
        state.stored.extend(messages.iter().map(id));
        Ok(())
    }
}

struct FakeOrigin {
    region: RegionName,
    residency: Mutex<Result<(), Denied>>,
}

impl Origin for FakeOrigin {
    fn region(&self) -> &RegionName {
        &self.region
    }

    fn token(&self) -> Option<Token> {
        None
    }

    fn check_residency(&self, _: &Source, _: &str) -> Result<(), Denied> {
        self.residency.lock().unwrap().clone()
    }
}

/// A running publisher between a real event log and a fake broker.
struct Fixture {
    log: EventLog,
    broker: FakeBroker,
    origin: Arc<FakeOrigin>,
    metrics: Metrics,
}

impl Fixture {
    fn start(residency: Result<(), Denied>) -> Self {
        let driver = || WriterMode::Task {
            spawn: Arc::new(TokioSpawn),
            sync_delay: Arc::new(|| Duration::from_millis(1)),
        };
        let (clock, disk) = (Arc::new(ManualClock::new(WallTime(0))), Arc::new(SimDisk::new()));
        let settings = EventLogSettings::new("queue", Owner([1; 16]));
        let origin = FakeOrigin { region: "eu-west-1".into(), residency: residency.into() };
        let fixture = Self {
            log: EventLog::open(clock, disk, settings, Arc::new(driver)).unwrap(),
            broker: FakeBroker::default(),
            origin: Arc::new(origin),
            metrics: Metrics::new(),
        };
        let (broker, origin) = (fixture.broker.clone(), fixture.origin.clone());
        let (consumer, metrics) = (fixture.log.consumer("nats").unwrap(), fixture.metrics.clone());
        tokio::spawn(async move {
            Publisher::new(&broker, &"us-east-1".into(), &*origin, &metrics).run(consumer).await;
        });
        fixture
    }

    async fn append_and_wait(&self, ids: Range<u64>, seconds: u64) {
        let events: Vec<_> = ids.map(|id| FeedEvent::Trade(trade(id), Via::Feed)).collect();
        self.log.append(&events).await.unwrap();
        sleep(Duration::from_secs(seconds)).await;
    }

    fn broker(&self) -> std::sync::MutexGuard<'_, BrokerState> {
        self.broker.0.lock().unwrap()
    }

    fn lag_seconds(&self) -> f64 {
        self.metrics.render();
        self.metrics.fanout_lag_seconds.get(["eu-west-1", "nats"]).unwrap().round()
    }
}

fn no_directive_error() -> Denied {
    Denied::ResidencyNotKnownYet { scope: "warm/global".parse().unwrap(), from: "us-east-1".into() }
}

#[tokio::test(start_paused = true)]
async fn trades_wait_for_the_first_directive() {
    let fixture = Fixture::start(Err(no_directive_error()));
    fixture.append_and_wait(1..4, 120).await;
    assert!(fixture.broker().stored.is_empty());
    assert_eq!(fixture.lag_seconds(), 120.0);

    *fixture.origin.residency.lock().unwrap() = Ok(());
    fixture.append_and_wait(4..6, 60).await;
    assert_eq!(fixture.broker().stored, [1, 2, 3, 4, 5]);
}

#[tokio::test(start_paused = true)]
async fn waiting_trades_are_skipped_if_residency_forbids_the_broker() {
    let fixture = Fixture::start(Err(no_directive_error()));
    fixture.append_and_wait(1..4, 60).await;
    let waiting_bytes = fixture.log.status().waiting_bytes;

    let (scope, home) = ("warm/global".parse().unwrap(), "eu-west-1".into());
    *fixture.origin.residency.lock().unwrap() =
        Err(Denied::Residency { scope, home, from: "us-east-1".into() });
    sleep(MAX_BACKOFF * 2).await;
    assert!(fixture.broker().stored.is_empty());
    assert!(fixture.log.status().waiting_bytes < waiting_bytes);
    assert_eq!(fixture.lag_seconds(), 0.0);
}

#[tokio::test(start_paused = true)]
async fn a_failed_client_is_replaced_and_a_working_one_is_kept() {
    let fixture = Fixture::start(Ok(()));
    fixture.append_and_wait(1..3, 5).await;
    fixture.broker().broken_clients = 1;
    fixture.append_and_wait(3..5, 5).await;
    fixture.append_and_wait(5..6, 5).await;
    assert_eq!(fixture.broker().stored, [1, 2, 3, 4, 5]);
    assert_eq!(fixture.broker().connections, 2);
}

#[tokio::test(start_paused = true)]
async fn lag_grows_during_an_outage_and_returns_to_zero() {
    let fixture = Fixture::start(Ok(()));
    fixture.broker().is_down = true;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(fixture.lag_seconds(), 0.0, "no trade is waiting");
    fixture.append_and_wait(1..3, 600).await;
    assert_eq!(fixture.lag_seconds(), 600.0);
    // Connection attempts happen at 0, 1, 3, 7, 15 and 31 seconds, then every 30 seconds.
    assert_eq!(fixture.broker().connections, 24);

    fixture.broker().is_down = false;
    sleep(MAX_BACKOFF).await;
    assert_eq!(fixture.broker().stored, [1, 2]);
    assert_eq!(fixture.lag_seconds(), 0.0);
}

#[tokio::test(start_paused = true)]
async fn lag_grows_while_a_slow_broker_drains_a_backlog() {
    let fixture = Fixture::start(Ok(()));
    fixture.broker().publish_delay = Duration::from_secs(10);
    fixture.append_and_wait(1..20_000, 25).await;
    assert!((1..19_999).contains(&fixture.broker().stored.len()));
    assert_eq!(fixture.lag_seconds(), 25.0);

    sleep(Duration::from_secs(600)).await;
    assert_eq!(fixture.broker().stored, (1..20_000).collect::<Vec<u64>>());
    assert_eq!(fixture.lag_seconds(), 0.0);
}

#[tokio::test(start_paused = true)]
async fn lag_stays_low_while_a_distant_broker_keeps_up() {
    let fixture = Fixture::start(Ok(()));
    fixture.broker().publish_delay = Duration::from_millis(1_500);
    for second in 0..60 {
        fixture.append_and_wait(second * 10..second * 10 + 10, 1).await;
        assert!(fixture.lag_seconds() <= 2.0);
    }
    assert!(fixture.broker().stored.len() > 500);
}

#[test]
fn message_headers_identify_the_trades_origin() {
    let message = build_message(&trade(7), &Via::Feed, &"us-east-1".into(), "3.1".parse().ok());
    assert_eq!((&*message.id, &*message.subject), ("kraken:BTC/USD:7", "kraken.BTC-USD"));
    let headers = [("Region", "us-east-1"), ("Via", "feed"), ("Token", "3.1")];
    let headers = headers.map(|(name, value)| (format!("Cryptorun-{name}"), value.to_owned()));
    let sent = message.headers.into_iter().map(|(name, value)| (name.to_owned(), value));
    assert_eq!(sent.collect::<Vec<_>>(), headers);
    let body: serde_json::Value = serde_json::from_slice(&message.body).unwrap();
    assert_eq!(body["venue"], "kraken");
    assert_eq!(body["symbol"], "BTC/USD");
    assert_eq!(body["id"], 7);
}
