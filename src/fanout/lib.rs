//! Publishes trades to a message broker.
//!
//! Publishing resumes from the event log after the last acknowledged message. The broker must therefore persist what it
//! acknowledges, and deduplicate by message id.

#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "nats")]
mod nats;

use async_trait::async_trait;
use bytes::Bytes;
use std::path::PathBuf;
use std::sync::Arc;

/// Whether this program was built with NATS support.
pub const HAS_NATS: bool = cfg!(feature = "nats");
pub const HAS_KAFKA: bool = cfg!(feature = "kafka");

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerMessage {
    /// The deduplication id, which is the same for every sender and every retry.
    pub id: String,
    /// `VENUE.BASE-QUOTE`: the key in Kafka, and the end of the subject in NATS.
    pub subject: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: Bytes,
}

/// A failure to connect or publish. The caller drops the client, connects again and resends.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    #[error("this program was built without it")]
    NotBuiltIn,
    #[error("cannot read {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    /// A failure of the broker's client library, or a setting that it cannot use, in words for the operator.
    #[error("{0}")]
    Client(String),
}

impl BrokerError {
    pub fn client(error: impl std::fmt::Display) -> Self {
        Self::Client(error.to_string())
    }
}

#[async_trait]
pub trait Broker: Send + Sync {
    /// Stores the messages in order, skipping those that the broker already has.
    ///
    /// # Errors
    /// Some messages may have been stored, and this client may be unusable: connect again and resend all of them.
    async fn publish(&self, messages: &[BrokerMessage]) -> Result<(), BrokerError>;

    /// Describes each setting of the broker that weakens the delivery guarantees.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
}

/// A NATS server with JetStream. Files are read at every connection, so secrets can be rotated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NatsSettings {
    /// The server's URL, which starts with `nats://` or `tls://`.
    pub url: String,
    /// The stream's name. The stream is created if it does not exist, and is never modified if it does.
    pub stream: String,
    /// Prefix of all subjects.
    pub subject: String,
    /// The number of NATS servers that store a copy of a newly created stream.
    pub replicas: usize,
    /// Size at which a new stream discards its oldest messages.
    pub max_bytes: Option<u64>,
    pub login: Option<NatsLogin>,
    pub client_certificate: Option<ClientCertificate>,
    /// CAs to trust instead of the system's.
    pub ca: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NatsLogin {
    /// The path of a NATS `.creds` file.
    Credentials(PathBuf),
    /// A file that contains the token.
    Token(PathBuf),
    Password {
        user: String,
        file: PathBuf,
    },
}

/// PEM files for mutual TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// Connection settings for Apache Kafka.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaSettings {
    /// The bootstrap brokers, as `host:port`.
    pub brokers: Vec<String>,
    pub topic: String,
    /// A file of additional librdkafka properties, such as certificates and passwords, with one `name=value` per line.
    pub properties: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BrokerTarget {
    Nats(NatsSettings),
    Kafka(KafkaSettings),
}

impl BrokerTarget {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Nats(_) => "nats",
            Self::Kafka(_) => "kafka",
        }
    }

    /// Connects to the broker, and opens its stream or topic.
    ///
    /// # Errors
    /// The connection failed, or this program was built without support for the broker.
    pub async fn connect(&self) -> Result<Arc<dyn Broker>, BrokerError> {
        match self {
            #[cfg(feature = "nats")]
            Self::Nats(settings) => nats::connect(settings).await,
            #[cfg(feature = "kafka")]
            Self::Kafka(settings) => kafka::connect(settings).await,
            #[cfg(not(all(feature = "nats", feature = "kafka")))]
            _ => Err(BrokerError::NotBuiltIn),
        }
    }
}

#[cfg(any(feature = "nats", feature = "kafka"))]
fn read_file(path: &std::path::Path) -> Result<String, BrokerError> {
    use cryptorun_platform::text::{self, InvalidBytes};
    text::read(path, InvalidBytes::Reject)
        .map_err(|error| BrokerError::Unreadable { path: path.into(), error })
}
