//! Publishes to Apache Kafka. Kafka does not deduplicate by message id, so after connecting and after every failure,
//! the topic's newest messages are read, and those are not sent again.

use crate::{Broker, BrokerError, BrokerMessage, KafkaSettings, read_file};
use async_trait::async_trait;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Header, Headers, Message as _, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use rdkafka::types::RDKafkaErrorCode;
use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// The name of the header that holds a message's id.
const ID_HEADER: &str = "id";

/// How many messages are read from the end of each partition to detect duplicates. This is far more than a worker sends
/// before it records its progress.
const DEDUP_WINDOW_MESSAGES: i64 = 10_000;

/// A broker response that takes longer than this is considered lost.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct Kafka {
    config: ClientConfig,
    topic: String,
    producer: FutureProducer,
    stored_ids: Mutex<StoredIds>,
}

/// The ids already in the topic that upcoming messages may duplicate.
enum StoredIds {
    /// The topic must be read before the next publish.
    Unknown,
    Ids(HashSet<String>),
    /// Publishing has moved past all previously stored messages, so no duplicates remain.
    CaughtUp,
}

pub async fn connect(settings: &KafkaSettings) -> Result<Arc<dyn Broker>, BrokerError> {
    let mut config = ClientConfig::new();
    config.set("client.id", "cryptorun");
    if let Some(path) = &settings.properties {
        for (name, value) in read_properties(path)? {
            config.set(name, value);
        }
    }
    config.set("bootstrap.servers", settings.brokers.join(","));
    // Makes the broker store a message once, and in order, even if the producer retries it.
    config.set("enable.idempotence", "true");
    let producer = config.create().map_err(BrokerError::client)?;
    let topic = settings.topic.clone();
    let kafka = Kafka { config, topic, producer, stored_ids: Mutex::new(StoredIds::Unknown) };
    kafka.load_stored_ids(&mut *kafka.stored_ids.lock().await).await?;
    Ok(Arc::new(kafka))
}

/// Reads a librdkafka properties file with one `name=value` per line.
fn read_properties(path: &Path) -> Result<Vec<(String, String)>, BrokerError> {
    let text = read_file(path)?;
    let lines = text.lines().map(str::trim).enumerate();
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let property = |(at, line): (usize, &str)| {
        let invalid = || format!("{} line {}: no name=value", path.display(), at + 1);
        let (name, value) = line.split_once('=').ok_or_else(|| BrokerError::Client(invalid()))?;
        Ok((name.trim().to_owned(), value.trim().to_owned()))
    };
    lines.map(property).collect()
}

impl Kafka {
    /// Loads the ids of the topic's newest messages, if they are unknown.
    async fn load_stored_ids(&self, stored_ids: &mut StoredIds) -> Result<(), BrokerError> {
        if let StoredIds::Unknown = stored_ids {
            let (config, topic) = (self.config.clone(), self.topic.clone());
            let newest =
                tokio::task::spawn_blocking(move || read_newest_ids(&config, &topic)).await;
            let newest = newest.map_err(BrokerError::client)?;
            let unreadable = |error: KafkaError| {
                let hint = match error.rdkafka_error_code() {
                    Some(RDKafkaErrorCode::TopicAuthorizationFailed) => {
                        " (the worker needs Read and Describe on it)"
                    }
                    _ => "",
                };
                format!("cannot read topic {} to detect duplicates{hint}: {error}", self.topic)
            };
            *stored_ids = StoredIds::Ids(newest.map_err(unreadable).map_err(BrokerError::Client)?);
        }
        Ok(())
    }

    async fn send(&self, messages: &[&BrokerMessage]) -> Result<(), BrokerError> {
        let mut stored = Vec::with_capacity(messages.len());
        for BrokerMessage { id, subject, headers, body } in messages {
            let id = Header { key: ID_HEADER, value: Some(id) };
            let mut all = OwnedHeaders::new_with_capacity(headers.len() + 1).insert(id);
            for (key, value) in headers {
                all = all.insert(Header { key, value: Some(value) });
            }
            let record = FutureRecord::to(&self.topic).key(subject).payload(&**body).headers(all);
            let sent = self.producer.send_result(record);
            stored.push(sent.map_err(|(error, _)| BrokerError::client(error))?);
        }
        for stored in stored {
            let stored = stored.await.map_err(BrokerError::client)?;
            stored.map_err(|(error, _)| BrokerError::client(error))?;
        }
        Ok(())
    }
}

#[async_trait]
impl Broker for Kafka {
    async fn publish(&self, messages: &[BrokerMessage]) -> Result<(), BrokerError> {
        let mut stored_ids = self.stored_ids.lock().await;
        self.load_stored_ids(&mut stored_ids).await?;
        let is_new = |message: &&BrokerMessage| match &*stored_ids {
            StoredIds::Ids(ids) => !ids.contains(&message.id),
            StoredIds::Unknown | StoredIds::CaughtUp => true,
        };
        let new: Vec<&BrokerMessage> = messages.iter().filter(is_new).collect();
        let has_duplicates = new.len() < messages.len();
        let sent = self.send(&new).await;
        if sent.is_err() {
            *stored_ids = StoredIds::Unknown;
        } else if !has_duplicates && !messages.is_empty() {
            *stored_ids = StoredIds::CaughtUp;
        }
        sent
    }
}

/// Returns the ids of the topic's newest messages. Blocks.
fn read_newest_ids(config: &ClientConfig, topic: &str) -> Result<HashSet<String>, KafkaError> {
    let mut config = config.clone();
    config
        .set("group.id", "cryptorun")
        .set("enable.auto.commit", "false")
        .remove("enable.idempotence");
    let consumer: BaseConsumer = config.create()?;
    let metadata = consumer.fetch_metadata(Some(topic), RESPONSE_TIMEOUT)?;
    // A topic with an error lists no partitions, which must not be taken for an empty topic.
    let errors = metadata.topics().iter().filter_map(|topic| topic.error());
    let is_absent = |code: &_| *code == RDKafkaErrorCode::UnknownTopicOrPartition;
    if let Some(code) = errors.map(RDKafkaErrorCode::from).find(|code| !is_absent(code)) {
        return Err(KafkaError::MetadataFetch(code));
    }
    let partitions = metadata.topics().iter().flat_map(|topic| topic.partitions());
    let (mut from, mut ends) = (TopicPartitionList::new(), BTreeMap::new());
    for partition in partitions.map(|partition| partition.id()) {
        let (first, end) = consumer.fetch_watermarks(topic, partition, RESPONSE_TIMEOUT)?;
        if first < end {
            let offset = Offset::Offset(first.max(end - DEDUP_WINDOW_MESSAGES));
            from.add_partition_offset(topic, partition, offset)?;
            ends.insert(partition, end);
        }
    }
    consumer.assign(&from)?;
    let (mut ids, mut last_received) = (HashSet::new(), Instant::now());
    while !ends.is_empty() {
        // `poll` may also return `None` for an internal event, so `None` alone is not a timeout.
        let Some(message) = consumer.poll(POLL_INTERVAL) else {
            if last_received.elapsed() > RESPONSE_TIMEOUT {
                return Err(KafkaError::MessageConsumption(RDKafkaErrorCode::OperationTimedOut));
            }
            continue;
        };
        last_received = Instant::now();
        let message = message?;
        ids.extend(message_id(&message));
        if ends.get(&message.partition()).is_some_and(|end| message.offset() + 1 >= *end) {
            ends.remove(&message.partition());
        }
    }
    Ok(ids)
}

fn message_id(message: &BorrowedMessage<'_>) -> Option<String> {
    let headers = message.headers()?;
    let id = headers.iter().find(|header| header.key == ID_HEADER)?.value?;
    std::str::from_utf8(id).ok().map(str::to_owned)
}
