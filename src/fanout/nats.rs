//! Publishes to NATS JetStream.

use crate::{
    Broker, BrokerError, BrokerMessage, ClientCertificate, NatsLogin, NatsSettings, read_file,
};
use async_nats::ConnectOptions;
use async_nats::jetstream::context::PublishError;
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::stream::Config;
use async_nats::jetstream::{self, Context};
use async_trait::async_trait;
use std::sync::Arc;
use std::time::Duration;

/// A message that is resent within this time is stored once. Covers a worker's restart or a short outage.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(3_600);
/// How long the stream retains messages: the same as the event log's default retention.
const MAX_MESSAGE_AGE: Duration = Duration::from_secs(24 * 3_600);
/// Timeout for a whole batch. While disconnected, the client would otherwise wait forever for room in its queue.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(60);

struct Nats {
    context: Context,
    subject: String,
    warnings: Vec<String>,
}

pub async fn connect(settings: &NatsSettings) -> Result<Arc<dyn Broker>, BrokerError> {
    let NatsSettings { url, stream, subject, .. } = settings;
    let client = build_connect_options(settings)?.connect(url).await;
    let client =
        client.map_err(|error| BrokerError::Client(format!("cannot connect to {url}: {error}")))?;
    let context = jetstream::new(client);
    let wanted = Config {
        name: stream.clone(),
        subjects: vec![format!("{subject}.>")],
        max_age: MAX_MESSAGE_AGE,
        duplicate_window: DUPLICATE_WINDOW,
        num_replicas: settings.replicas,
        max_bytes: settings.max_bytes.map_or(-1, |max| i64::try_from(max).unwrap_or(i64::MAX)),
        ..Config::default()
    };
    let opened = context.get_or_create_stream(wanted.clone()).await;
    let opened = opened
        .map_err(|error| BrokerError::Client(format!("cannot open stream {stream}: {error}")))?;
    let warnings = config_warnings(&opened.cached_info().config, &wanted);
    Ok(Arc::new(Nats { context, subject: subject.clone(), warnings }))
}

fn build_connect_options(settings: &NatsSettings) -> Result<ConnectOptions, BrokerError> {
    let options = ConnectOptions::new().name("cryptorun");
    let mut options = match &settings.login {
        None => options,
        Some(NatsLogin::Credentials(file)) => {
            options.credentials(&read_file(file)?).map_err(|error| {
                BrokerError::Client(format!("cannot parse {}: {error}", file.display()))
            })?
        }
        Some(NatsLogin::Token(file)) => options.token(read_file(file)?.trim().to_owned()),
        Some(NatsLogin::Password { user, file }) => {
            options.user_and_password(user.clone(), read_file(file)?.trim().to_owned())
        }
    };
    if let Some(ClientCertificate { cert, key }) = settings.client_certificate.clone() {
        options = options.add_client_certificate(cert, key).require_tls(true);
    }
    if let Some(ca) = &settings.ca {
        options = options.add_root_certificates(ca.clone());
    }
    Ok(options)
}

/// Describes where an existing stream is weaker than the one that the worker would have created.
fn config_warnings(actual: &Config, wanted: &Config) -> Vec<String> {
    let Config { name, duplicate_window, num_replicas, .. } = actual;
    let mut found = Vec::new();
    if *duplicate_window < wanted.duplicate_window {
        found.push(format!(
            "stream {name} detects duplicates for only {duplicate_window:?}, so trades may be stored twice after an \
             outage: run `nats stream edit {name} --dupe-window 1h`"
        ));
    }
    if *num_replicas < wanted.num_replicas {
        found.push(format!(
            "stream {name} has {num_replicas} of {0} replicas: run `nats stream edit {name} --replicas {0}`",
            wanted.num_replicas
        ));
    }
    found
}

impl Nats {
    async fn send(&self, messages: &[BrokerMessage]) -> Result<(), PublishError> {
        let mut stored = Vec::with_capacity(messages.len());
        for BrokerMessage { id, subject, headers, body } in messages {
            let mut message = PublishMessage::build().message_id(id).payload(body.clone());
            for (name, value) in headers {
                message = message.header(*name, value.as_str());
            }
            let subject = format!("{}.{}", self.subject, escape_pair_dots(subject));
            stored.push(self.context.send_publish(subject, message).await?);
        }
        for stored in stored {
            stored.await?;
        }
        Ok(())
    }
}

#[async_trait]
impl Broker for Nats {
    async fn publish(&self, messages: &[BrokerMessage]) -> Result<(), BrokerError> {
        let sent = tokio::time::timeout(PUBLISH_TIMEOUT, self.send(messages)).await;
        let timed_out = || format!("no acknowledgement within {PUBLISH_TIMEOUT:?}");
        sent.map_err(|_| BrokerError::Client(timed_out()))?.map_err(BrokerError::client)
    }

    fn warnings(&self) -> Vec<String> {
        self.warnings.clone()
    }
}

/// Replaces the dots in the pair part of a `VENUE.PAIR` subject with `_`, so that the wildcard `VENUE.*` matches every
/// pair. The result is unambiguous, because no symbol contains `_`.
fn escape_pair_dots(subject: &str) -> String {
    match subject.split_once('.') {
        Some((venue, pair)) => format!("{venue}.{}", pair.replace('.', "_")),
        None => subject.to_owned(),
    }
}
