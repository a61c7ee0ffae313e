//! Against the cluster that librdkafka brings for tests: it speaks the protocol and keeps messages in memory.

use cryptorun_fanout::{KafkaSettings, Message, Target};
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{Headers, Message as _};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use std::time::{Duration, Instant};

const PARTITIONS: u64 = 3;
/// Only detects a hang.
const PATIENCE: Duration = Duration::from_secs(60);

/// Of as many pairs as there are partitions.
fn trades(ids: std::ops::Range<u64>) -> Vec<Message> {
    let trade = |id: u64| Message {
        id: format!("kraken:P{}/USD:{id}", id % PARTITIONS),
        subject: format!("kraken.P{}-USD", id % PARTITIONS),
        headers: vec![("Cryptorun-Region", "us-east-1".into())],
        body: id.to_string().into(),
    };
    ids.map(trade).collect()
}

/// All that the topic has: by pair in its order.
fn stored(brokers: &str) -> Vec<(String, u64)> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers).set("group.id", "reader");
    let consumer: BaseConsumer = config.set("auto.offset.reset", "earliest").create().unwrap();
    consumer.subscribe(&["trades"]).unwrap();
    let end = |partition| consumer.fetch_watermarks("trades", partition, PATIENCE).unwrap().1;
    let count: i64 = (0..i32::try_from(PARTITIONS).unwrap()).map(end).sum();
    let (mut all, mut heard) = (Vec::new(), Instant::now());
    while all.len() < usize::try_from(count).unwrap() {
        let Some(message) = consumer.poll(Duration::from_millis(100)) else {
            assert!(heard.elapsed() < PATIENCE, "{} of {count}", all.len());
            continue;
        };
        heard = Instant::now();
        let message = message.unwrap();
        assert!(message.headers().unwrap().iter().any(|it| it.key == "Cryptorun-Region"));
        let text = |bytes: Option<&[u8]>| std::str::from_utf8(bytes.unwrap()).unwrap().to_owned();
        all.push((text(message.key()), text(message.payload()).parse().unwrap()));
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn each_message_is_stored_once_and_in_order_though_the_worker_begins_anew() {
    let cluster = MockCluster::<DefaultProducerContext>::new(1).unwrap();
    cluster.create_topic("trades", i32::try_from(PARTITIONS).unwrap(), 1).unwrap();
    let brokers = cluster.bootstrap_servers();
    let target = Target::Kafka(KafkaSettings {
        brokers: vec![brokers.clone()],
        topic: "trades".into(),
        properties: None,
    });
    let broker = target.connect().await.unwrap();
    broker.publish(&trades(0..3_000)).await.unwrap();
    drop(broker);
    // It does not know how far it was.
    let broker = target.connect().await.unwrap();
    broker.publish(&trades(2_000..2_500)).await.unwrap();
    broker.publish(&trades(2_500..4_000)).await.unwrap();
    broker.publish(&trades(4_000..5_000)).await.unwrap();
    let all = tokio::task::spawn_blocking(move || stored(&brokers)).await.unwrap();
    for pair in 0..PARTITIONS {
        let key = format!("kraken.P{pair}-USD");
        let own = all.iter().filter(|(of, _)| *of == key).map(|(_, id)| *id);
        let sent = (0..5_000).filter(|id| id % PARTITIONS == pair);
        assert_eq!(own.collect::<Vec<u64>>(), sent.collect::<Vec<u64>>(), "{key}");
    }
}
