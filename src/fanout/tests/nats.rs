//! Tests against a real server. They need `nats-server` on the `PATH`.

mod server;

use async_nats::jetstream::{self, stream::Config};
use cryptorun_fanout::{BrokerMessage, BrokerTarget, ClientCertificate, NatsLogin, NatsSettings};
use server::{HANG_TIMEOUT, Server, free_port};
use std::path::Path;
use std::process::Command;

fn start_server(port: u16, data: &Path, args: &[&str]) -> Server {
    let mut command = Command::new("nats-server");
    command.args(["--addr", "127.0.0.1", "--port", &port.to_string(), "--jetstream"]).args(args);
    Server::start(command.arg("--store_dir").arg(data).current_dir(data), port)
}

fn settings(port: u16) -> NatsSettings {
    NatsSettings {
        url: format!("nats://127.0.0.1:{port}"),
        stream: "prices".into(),
        subject: "trades".into(),
        replicas: 1,
        max_bytes: None,
        login: None,
        client_certificate: None,
        ca: None,
    }
}

async fn publish_one(settings: &NatsSettings) -> Result<(), String> {
    let broker =
        BrokerTarget::Nats(settings.clone()).connect().await.map_err(|it| it.to_string())?;
    broker.publish(&trades(0..1)).await.map_err(|it| it.to_string())
}

fn trades(ids: std::ops::Range<u64>) -> Vec<BrokerMessage> {
    let trade = |id: u64| BrokerMessage {
        id: format!("kraken:BTC/USD:{id}"),
        subject: "kraken.BTC-USD".into(),
        headers: vec![("Cryptorun-Region", "us-east-1".into())],
        body: id.to_string().into(),
    };
    ids.map(trade).collect()
}

/// Returns the ids of all messages in the stream, in order.
async fn read_stored_ids(url: &str) -> Vec<u64> {
    use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, pull};
    use futures_util::StreamExt;
    let context = async_nats::jetstream::new(async_nats::connect(url).await.unwrap());
    let mut stream = context.get_stream("prices").await.unwrap();
    let all = stream.info().await.unwrap().state.messages;
    let config = pull::Config {
        deliver_policy: DeliverPolicy::All,
        ack_policy: AckPolicy::None,
        ..pull::Config::default()
    };
    let messages = stream.create_consumer(config).await.unwrap().messages().await.unwrap();
    let ids = messages.take(usize::try_from(all).unwrap()).map(|message| {
        let message = message.unwrap();
        assert_eq!(message.subject.as_str(), "trades.kraken.BTC-USD");
        let region = message.headers.as_ref().and_then(|it| it.get("Cryptorun-Region")).unwrap();
        assert_eq!(region.as_str(), "us-east-1");
        std::str::from_utf8(&message.payload).unwrap().parse::<u64>().unwrap()
    });
    ids.collect().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nats-server on the PATH"]
async fn messages_are_stored_once_despite_resends_and_a_server_crash() {
    let (port, data) = (free_port(), tempfile::tempdir().unwrap());
    let server = start_server(port, data.path(), &[]);
    let (url, target) = (settings(port).url, BrokerTarget::Nats(settings(port)));
    let broker = target.connect().await.unwrap();
    broker.publish(&trades(0..3_000)).await.unwrap();
    broker.publish(&trades(2_000..4_000)).await.unwrap();
    assert_eq!(read_stored_ids(&url).await, (0..4_000).collect::<Vec<u64>>());

    drop(server);
    assert!(broker.publish(&trades(4_000..4_100)).await.is_err(), "the server is down");
    let _server = start_server(port, data.path(), &[]);
    drop(broker);
    target.connect().await.unwrap().publish(&trades(3_900..5_000)).await.unwrap();
    assert_eq!(read_stored_ids(&url).await, (0..5_000).collect::<Vec<u64>>());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nats-server on the PATH"]
async fn a_new_client_recreates_a_deleted_stream_with_the_configured_limits() {
    let (port, data) = (free_port(), tempfile::tempdir().unwrap());
    let _server = start_server(port, data.path(), &[]);
    let url = settings(port).url;
    let target = BrokerTarget::Nats(NatsSettings { max_bytes: Some(1 << 20), ..settings(port) });
    let broker = target.connect().await.unwrap();
    assert_eq!(broker.warnings(), [""; 0]);
    let admin = jetstream::new(async_nats::connect(&url).await.unwrap());
    admin.delete_stream("prices").await.unwrap();
    broker.publish(&trades(0..10)).await.unwrap_err();

    target.connect().await.unwrap().publish(&trades(0..10)).await.unwrap();
    assert_eq!(read_stored_ids(&url).await, (0..10).collect::<Vec<u64>>());
    let stream = admin.get_stream("prices").await.unwrap();
    assert_eq!(stream.cached_info().config.max_bytes, 1 << 20);

    let replicated =
        NatsSettings { stream: "b".into(), subject: "b".into(), replicas: 3, ..settings(port) };
    let error = publish_one(&replicated).await.unwrap_err();
    assert!(error.contains("replicas"), "a single server cannot keep three: {error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nats-server on the PATH"]
async fn a_weaker_existing_stream_is_used_and_reported() {
    let (port, data) = (free_port(), tempfile::tempdir().unwrap());
    let _server = start_server(port, data.path(), &[]);
    let admin = jetstream::new(async_nats::connect(settings(port).url).await.unwrap());
    let subjects = vec!["trades.>".to_owned()];
    let weaker = Config { name: "prices".into(), subjects, ..Config::default() };
    admin.create_stream(weaker).await.unwrap();
    let broker =
        BrokerTarget::Nats(NatsSettings { replicas: 3, ..settings(port) }).connect().await.unwrap();
    broker.publish(&trades(0..1)).await.unwrap();
    let [window, replicas] = broker.warnings().try_into().unwrap();
    assert!(window.contains("only 120s"), "{window}");
    assert!(replicas.contains("1 of 3 replicas"), "{replicas}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nats-server on the PATH"]
async fn tokens_and_passwords_are_read_at_every_connection() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    let password = NatsLogin::Password { user: "worker".into(), file: file.clone() };
    for (args, login) in [
        (&["--auth", "current"][..], NatsLogin::Token(file.clone())),
        (&["--user", "worker", "--pass", "current"], password),
    ] {
        let (port, data) = (free_port(), tempfile::tempdir().unwrap());
        let _server = start_server(port, data.path(), args);
        let settings = NatsSettings { login: Some(login), ..settings(port) };
        std::fs::write(&file, "expired\n").unwrap();
        let error = publish_one(&settings).await.unwrap_err();
        assert!(error.contains("authorization"), "{error}");
        std::fs::write(&file, "current\n").unwrap();
        publish_one(&settings).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nats-server on the PATH"]
async fn a_client_certificate_is_presented_to_a_server_that_requires_one() {
    let (port, data) = (free_port(), tempfile::tempdir().unwrap());
    let path = |name: &str| data.path().join(name);
    for name in ["server", "client"] {
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(path(&format!("{name}.pem")), issued.cert.pem()).unwrap();
        std::fs::write(path(&format!("{name}.key")), issued.signing_key.serialize_pem()).unwrap();
    }
    let args = "--tlsverify --tlscert server.pem --tlskey server.key --tlscacert client.pem";
    let _server = start_server(port, data.path(), &args.split(' ').collect::<Vec<_>>());
    let anonymous = NatsSettings { ca: Some(path("server.pem")), ..settings(port) };
    publish_one(&anonymous).await.unwrap_err();
    let certificate = ClientCertificate { cert: path("client.pem"), key: path("client.key") };
    let authenticated = NatsSettings { client_certificate: Some(certificate), ..anonymous };
    publish_one(&authenticated).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nats-server on the PATH"]
async fn a_wildcard_matches_a_pair_with_a_dot() {
    use futures_util::StreamExt;
    let (port, data) = (free_port(), tempfile::tempdir().unwrap());
    let _server = start_server(port, data.path(), &[]);
    let reader = async_nats::connect(settings(port).url).await.unwrap();
    let mut pairs = reader.subscribe("trades.kraken.*").await.unwrap();
    reader.flush().await.unwrap();
    let message = BrokerMessage { subject: "kraken.BRK.Bx-USD".into(), ..trades(0..1).remove(0) };
    BrokerTarget::Nats(settings(port)).connect().await.unwrap().publish(&[message]).await.unwrap();
    let received = tokio::time::timeout(HANG_TIMEOUT, pairs.next()).await.unwrap().unwrap();
    assert_eq!(received.subject.as_str(), "trades.kraken.BRK_Bx-USD");
}
