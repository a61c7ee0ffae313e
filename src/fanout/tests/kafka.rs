//! Tests against librdkafka's mock cluster, which implements the Kafka protocol and keeps messages in memory,
//! and against the broker Tansu.

mod server;

use cryptorun_fanout::{BrokerMessage, BrokerTarget, KafkaSettings};
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{Headers, Message as _};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use server::{HANG_TIMEOUT, Server, free_port};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const PARTITIONS: u64 = 3;

/// Returns trades spread over as many pairs as there are partitions.
fn trades(ids: std::ops::Range<u64>) -> Vec<BrokerMessage> {
    let trade = |id: u64| BrokerMessage {
        id: format!("kraken:P{}/USD:{id}", id % PARTITIONS),
        subject: format!("kraken.P{}-USD", id % PARTITIONS),
        headers: vec![("Cryptorun-Region", "us-east-1".into())],
        body: id.to_string().into(),
    };
    ids.map(trade).collect()
}

/// Returns the key and id of every message in the topic, in order within each pair.
fn stored(brokers: &str) -> Vec<(String, u64)> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers).set("group.id", "reader");
    let consumer: BaseConsumer = config.set("auto.offset.reset", "earliest").create().unwrap();
    consumer.subscribe(&["trades"]).unwrap();
    let end = |partition| consumer.fetch_watermarks("trades", partition, HANG_TIMEOUT).unwrap().1;
    let count: i64 = (0..i32::try_from(PARTITIONS).unwrap()).map(end).sum();
    let (mut all, mut last_received) = (Vec::new(), Instant::now());
    while all.len() < usize::try_from(count).unwrap() {
        let Some(message) = consumer.poll(Duration::from_millis(100)) else {
            assert!(last_received.elapsed() < HANG_TIMEOUT, "{} of {count}", all.len());
            continue;
        };
        last_received = Instant::now();
        let message = message.unwrap();
        assert!(message.headers().unwrap().iter().any(|it| it.key == "Cryptorun-Region"));
        let text = |bytes: Option<&[u8]>| std::str::from_utf8(bytes.unwrap()).unwrap().to_owned();
        all.push((text(message.key()), text(message.payload()).parse().unwrap()));
    }
    all
}

async fn sorted_ids(brokers: String) -> Vec<u64> {
    let all = tokio::task::spawn_blocking(move || stored(&brokers)).await.unwrap();
    let mut ids: Vec<u64> = all.into_iter().map(|(_, id)| id).collect();
    ids.sort_unstable();
    ids
}

async fn assert_once_and_in_order(brokers: String, count: u64) {
    let all = tokio::task::spawn_blocking(move || stored(&brokers)).await.unwrap();
    for pair in 0..PARTITIONS {
        let key = format!("kraken.P{pair}-USD");
        let own = all.iter().filter(|(of, _)| *of == key).map(|(_, id)| *id);
        let sent = (0..count).filter(|id| id % PARTITIONS == pair);
        assert_eq!(own.collect::<Vec<u64>>(), sent.collect::<Vec<u64>>(), "{key}");
    }
}

fn start_tansu(port: u16, data: &Path) -> Server {
    let (mut command, url) = (Command::new("tansu"), format!("tcp://127.0.0.1:{port}"));
    command.args(["broker", "--listener-url", &url, "--advertised-listener-url", &url]);
    Server::start(command.args(["--storage-engine", "sqlite://tansu.db"]).current_dir(data), port)
}

fn cluster(
    properties: Option<PathBuf>,
) -> (MockCluster<'static, DefaultProducerContext>, BrokerTarget) {
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic("trades", i32::try_from(PARTITIONS).unwrap(), 1).unwrap();
    let brokers = vec![cluster.bootstrap_servers()];
    (cluster, BrokerTarget::Kafka(KafkaSettings { brokers, topic: "trades".into(), properties }))
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_stored_once_and_in_order_across_a_restart() {
    let (cluster, target) = cluster(None);
    let brokers = cluster.bootstrap_servers();
    let broker = target.connect().await.unwrap();
    broker.publish(&trades(0..3_000)).await.unwrap();
    drop(broker);
    // A restarted worker does not know how far it got, and resends some messages.
    let broker = target.connect().await.unwrap();
    broker.publish(&trades(2_000..2_500)).await.unwrap();
    broker.publish(&trades(2_500..4_000)).await.unwrap();
    broker.publish(&trades(4_000..5_000)).await.unwrap();
    assert_once_and_in_order(brokers, 5_000).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tansu on the PATH"]
async fn messages_are_stored_once_and_in_order_across_a_broker_crash() {
    let (port, data) = (free_port(), tempfile::tempdir().unwrap());
    let (brokers, url) = (format!("127.0.0.1:{port}"), format!("tcp://127.0.0.1:{port}"));
    let server = start_tansu(port, data.path());
    let create =
        ["topic", "create", "trades", "--broker", &url, "--partitions", &PARTITIONS.to_string()];
    assert!(Command::new("tansu").args(create).status().unwrap().success());
    let settings =
        KafkaSettings { brokers: vec![brokers.clone()], topic: "trades".into(), properties: None };
    let target = BrokerTarget::Kafka(settings);
    let broker = target.connect().await.unwrap();
    broker.publish(&trades(0..3_000)).await.unwrap();

    drop(server);
    let during = trades(3_000..4_000);
    let published = tokio::spawn(async move { broker.publish(&during).await });
    let _server = start_tansu(port, data.path());
    published.await.unwrap().unwrap();
    target.connect().await.unwrap().publish(&trades(2_000..5_000)).await.unwrap();
    assert_once_and_in_order(brokers, 5_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_client_resumes_after_a_fatal_producer_error() {
    let (cluster, target) = cluster(None);
    let failed = target.connect().await.unwrap();
    failed.publish(&trades(0..30)).await.unwrap();
    let fatal = RDKafkaRespErr::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER;
    cluster.request_errors(RDKafkaApiKey::Produce, &[fatal]);
    failed.publish(&trades(30..31)).await.unwrap_err();
    assert!(failed.publish(&trades(30..31)).await.is_err(), "the error is permanent");
    drop(failed);

    target.connect().await.unwrap().publish(&trades(20..60)).await.unwrap();
    assert_eq!(sorted_ids(cluster.bootstrap_servers()).await, (0..60).collect::<Vec<u64>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_topic_is_not_taken_for_an_empty_one() {
    let (cluster, target) = cluster(None);
    let denied = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
    cluster.topic_error("trades", denied).unwrap();
    let error = target.connect().await.err().unwrap().to_string();
    assert!(error.contains("needs Read and Describe"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_partitioned_by_crc32_unless_the_properties_choose_murmur2() {
    // Hashes of "foobar": by zlib, and from `UtilsTest.testMurmur2` of Apache Kafka.
    const CRC32: i64 = 0x9ef6_1f95;
    const MURMUR2: i64 = -790_332_482 & 0x7fff_ffff;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kafka.properties");
    std::fs::write(&file, "partitioner=murmur2_random\n").unwrap();
    let [by_default, as_java] = [CRC32, MURMUR2].map(|hash| hash % PARTITIONS as i64);
    assert_ne!(by_default, as_java);
    for (properties, partition) in [(None, by_default), (Some(file), as_java)] {
        let (cluster, target) = cluster(properties);
        let message = BrokerMessage { subject: "foobar".into(), ..trades(0..1).remove(0) };
        target.connect().await.unwrap().publish(&[message]).await.unwrap();
        let mut config = ClientConfig::new();
        let reader: BaseConsumer =
            config.set("bootstrap.servers", cluster.bootstrap_servers()).create().unwrap();
        let offsets = reader.fetch_watermarks("trades", partition as i32, HANG_TIMEOUT);
        assert_eq!(offsets.unwrap(), (0, 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_with_zstd_batches_is_read_for_duplicates() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kafka.properties");
    // The mock cluster does not decompress batches, so the client will read them back compressed with zstd.
    std::fs::write(&file, "compression.type=zstd\nlinger.ms=100\n").unwrap();
    let (cluster, compressing) = cluster(Some(file));
    compressing.connect().await.unwrap().publish(&trades(0..900)).await.unwrap();

    let brokers = cluster.bootstrap_servers();
    let plain =
        KafkaSettings { brokers: vec![brokers.clone()], topic: "trades".into(), properties: None };
    BrokerTarget::Kafka(plain).connect().await.unwrap().publish(&trades(600..1_000)).await.unwrap();
    assert_eq!(sorted_ids(brokers).await, (0..1_000).collect::<Vec<u64>>());
}

#[test]
fn the_documented_codecs_and_sasl_mechanisms_are_built_in() {
    let accepts = |features: &str| {
        ClientConfig::new().set("builtin.features", features).create_native_config().is_ok()
    };
    assert!(accepts("gzip,snappy,lz4,zstd,ssl,sasl_plain,sasl_scram"));
    assert!(!accepts("oidc"), "the manual says that OIDC is missing");
}
