//! Tests of the simulated network, with real sockets and real time.
//!
//! The tests wait briefly to show that nothing arrives, and generously for data that must arrive.

use super::*;
use crate::http;
use cryptorun_platform::clock::SystemClock;
use std::io::ErrorKind;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const RTT: Duration = Duration::from_millis(10);
/// How long to wait before concluding that nothing arrives: five round trips.
const SILENCE_PERIOD: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(10);

struct Network {
    links: Links,
    relay_address: SocketAddr,
    control: SocketAddr,
    server: TcpListener,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<Result<(), WanError>>,
}

async fn start_network(bandwidth: Option<u64>) -> Network {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let server = TcpListener::bind(any).await.unwrap();
    let wan = Wan::bind(WanSettings {
        paths: PathSettings::both_directions("east", "west", RTT, bandwidth).into(),
        routes: vec![RouteSettings {
            from: "east".into(),
            to: "west".into(),
            purpose: "api".into(),
            listen: any,
            target: server.local_addr().unwrap(),
        }],
        control: Some(any),
        buffer_bytes: 256 * 1024,
        clock: Arc::new(SystemClock),
    })
    .await
    .unwrap();
    let links = wan.links();
    let control = wan.control.as_ref().unwrap().local_addr().unwrap();
    let relay_address = links.status()[0].routes[0].listen;
    let stop = CancellationToken::new();
    let task = tokio::spawn(wan.run(stop.clone()));
    Network { links, relay_address, control, server, stop, task }
}

impl Network {
    async fn connect(&self) -> (TcpStream, TcpStream) {
        let near = TcpStream::connect(self.relay_address).await.unwrap();
        let (far, _) = timeout(TIMEOUT, self.server.accept()).await.unwrap().unwrap();
        near.set_nodelay(true).unwrap();
        far.set_nodelay(true).unwrap();
        (near, far)
    }

    fn cut(&self, direction: Direction) {
        let command = LinkCommand::Cut { a: "east".into(), b: Some("west".into()), direction };
        assert!(!self.links.apply(&command).unwrap().changed.is_empty());
    }

    fn heal(&self) {
        let command = LinkCommand::Heal { a: None, b: None, direction: Direction::Both };
        assert!(!self.links.apply(&command).unwrap().changed.is_empty());
    }

    async fn stop(self) {
        self.stop.cancel();
        timeout(TIMEOUT, self.task).await.unwrap().unwrap().unwrap();
    }
}

async fn expect_text(stream: &mut TcpStream, text: &str) {
    let mut buffer = vec![0; text.len()];
    timeout(TIMEOUT, stream.read_exact(&mut buffer)).await.unwrap().unwrap();
    assert_eq!(String::from_utf8_lossy(&buffer), text);
}

async fn expect_silence(stream: &mut TcpStream) {
    let mut buffer = [0; 1];
    assert!(timeout(SILENCE_PERIOD, stream.read(&mut buffer)).await.is_err(), "something arrived");
}

#[tokio::test]
async fn a_round_trip_is_never_shorter_than_configured() {
    let network = start_network(None).await;
    let clock = SystemClock;
    let before = clock.boot();
    let (mut near, mut far) = network.connect().await;
    tokio::spawn(async move {
        let mut byte = [0; 1];
        while far.read_exact(&mut byte).await.is_ok() && far.write_all(&byte).await.is_ok() {}
    });
    near.write_all(b"x").await.unwrap();
    expect_text(&mut near, "x").await;
    assert!(clock.boot() - before >= RTT * 2, "a connection costs a round trip of its own");

    // Check only that a round trip takes at least the configured time. `cryptorun-bench links` measures how much longer
    // it takes.
    for _ in 0..10 {
        let before = clock.boot();
        near.write_all(b"x").await.unwrap();
        expect_text(&mut near, "x").await;
        assert!(clock.boot() - before >= RTT);
    }
    network.stop().await;
}

#[tokio::test]
async fn a_cut_is_silent_and_a_heal_delivers_in_order() {
    let network = start_network(None).await;
    let (mut near, mut far) = network.connect().await;
    near.write_all(b"before ").await.unwrap();
    expect_text(&mut far, "before ").await;
    network.cut(Direction::Both);
    near.write_all(b"during ").await.unwrap();
    far.write_all(b"answer").await.unwrap();
    expect_silence(&mut far).await;
    expect_silence(&mut near).await;
    let held = &network.links.status()[0];
    assert_eq!((held.cut, held.cuts, held.held_bytes), (true, 1, 7));
    network.heal();
    near.write_all(b"after").await.unwrap();
    expect_text(&mut far, "during after").await;
    expect_text(&mut near, "answer").await;
    let status = &network.links.status()[0];
    assert!(!status.cut && status.cut_ms >= 50, "{status:?}");
    assert_eq!((status.held_bytes, status.bytes), (0, 19));
    network.stop().await;
}

#[tokio::test]
async fn a_cut_of_one_direction_leaves_the_other() {
    let network = start_network(None).await;
    let (mut near, mut far) = network.connect().await;
    network.cut(Direction::AToB);
    near.write_all(b"lost for now").await.unwrap();
    far.write_all(b"arrives").await.unwrap();
    expect_text(&mut near, "arrives").await;
    expect_silence(&mut far).await;
    network.heal();
    expect_text(&mut far, "lost for now").await;
    network.stop().await;
}

#[tokio::test]
async fn peer_close_is_not_seen_until_the_link_heals() {
    let network = start_network(None).await;
    let (near, mut far) = network.connect().await;
    network.cut(Direction::AToB);
    drop(near);
    expect_silence(&mut far).await;
    network.heal();
    assert_eq!(timeout(TIMEOUT, far.read(&mut [0; 1])).await.unwrap().unwrap(), 0);
    network.stop().await;
}

#[tokio::test]
async fn new_connection_hangs_until_the_link_heals() {
    let network = start_network(None).await;
    network.cut(Direction::BToA);
    let mut near = TcpStream::connect(network.relay_address).await.unwrap();
    near.write_all(b"hello").await.unwrap();
    expect_silence(&mut near).await;
    // A client that gives up during the cut must leave no connection behind.
    drop(TcpStream::connect(network.relay_address).await.unwrap());
    network.heal();
    let (mut far, _) = timeout(TIMEOUT, network.server.accept()).await.unwrap().unwrap();
    expect_text(&mut far, "hello").await;
    network.stop().await;
}

#[tokio::test]
async fn a_refusing_target_refuses_after_a_round_trip() {
    let network = start_network(None).await;
    let Network { links: _, relay_address, control: _, server, stop, task } = network;
    drop(server);
    let clock = SystemClock;
    let before = clock.boot();
    let mut near = TcpStream::connect(relay_address).await.unwrap();
    let error = timeout(TIMEOUT, near.read(&mut [0; 1])).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    assert!(clock.boot() - before >= RTT);
    stop.cancel();
    task.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_sender_is_slowed_by_a_full_hold_buffer_and_loses_nothing() {
    let network = start_network(None).await;
    let (mut near, mut far) = network.connect().await;
    network.cut(Direction::AToB);
    let pattern: Vec<u8> = (0..32 * 1024 * 1024u32).map(|n| (n % 251) as u8).collect();
    let sent = pattern.clone();
    let mut sender = tokio::spawn(async move {
        near.write_all(&sent).await.unwrap();
        near
    });
    assert!(timeout(SILENCE_PERIOD * 4, &mut sender).await.is_err(), "took more than the bound");
    let held = network.links.status()[0].held_bytes;
    assert!(held > 0 && held <= 256 * 1024 + 64 * 1024, "{held}");
    network.heal();
    let mut received = vec![0; pattern.len()];
    timeout(TIMEOUT, far.read_exact(&mut received)).await.unwrap().unwrap();
    assert!(received == pattern, "bytes differ");
    drop(sender.await.unwrap());
    network.stop().await;
}

#[tokio::test]
async fn bandwidth_limit_delays_a_large_transfer() {
    let network = start_network(Some(1_000_000)).await;
    let (mut near, mut far) = network.connect().await;
    let clock = SystemClock;
    let before = clock.boot();
    near.write_all(&[7; 100_000]).await.unwrap();
    timeout(TIMEOUT, far.read_exact(&mut [0; 100_000])).await.unwrap().unwrap();
    let took = clock.boot() - before;
    assert!(took >= Duration::from_millis(104), "{took:?}");
    network.stop().await;
}

#[tokio::test]
async fn links_can_be_read_and_changed_over_http() {
    let network = start_network(None).await;
    let command = LinkCommand::Delay { a: "west".into(), b: None, rtt_us: 4_000 };
    let response: LinksChanged =
        http::post(network.control, "/links", &command, TIMEOUT).await.unwrap();
    assert_eq!(response.changed, ["east>west", "west>east"]);
    let links: Vec<LinkStatus> = http::get(network.control, "/links", TIMEOUT).await.unwrap();
    assert_eq!((links[0].delay_us, links[1].delay_us), (2_000, 2_000));
    let command = LinkCommand::Cut { a: "north".into(), b: None, direction: Direction::Both };
    let refused = http::post::<LinksChanged>(network.control, "/links", &command, TIMEOUT).await;
    let text = refused.unwrap_err().to_string();
    assert_eq!(text, "no region 'north' on this network; known: east, west");
    network.stop().await;
}
