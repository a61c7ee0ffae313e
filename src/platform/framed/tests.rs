//! Tests of the framed protocol. They use loopback sockets, or in-memory pipes where time must be paused.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::io::{AsyncWriteExt as _, DuplexStream};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::mux::{ConnectionRole, Mux};
use super::wire::{Frame, FrameReader, FrameType};
use super::*;
use crate::identity::IdentityClass;
use crate::listener::{ListenerLimits, MtlsListener};
use crate::net::{CallError, Duplex, Peer, PeerHandler, Peers, ServiceError};
use crate::random::SeededRandom;
use crate::spawn::{Spawn, TokioSpawn};
use crate::testkit::{ANY_PORT, CLUSTER, HANG_TIMEOUT, TestPki, wait_until};
use crate::tls::{Expect, Protocol, TlsStore};

const ECHO: u8 = 1;
const WAIT: u8 = 2;
const REFUSE: u8 = 3;
const FLOOD: u8 = 4;
const LARGE: usize = 1 << 20;

#[derive(Default)]
struct TestService {
    release: Notify,
    waiting: AtomicUsize,
    flood_sent: AtomicUsize,
    callers: Mutex<Vec<Peer>>,
}

impl TestService {
    async fn wait_for_calls(&self, count: usize) {
        wait_until("the calls have arrived", || self.waiting.load(Ordering::SeqCst) == count).await;
    }

    fn connections(&self) -> usize {
        self.callers.lock().unwrap().iter().map(|peer| peer.addr).collect::<BTreeSet<_>>().len()
    }
}

#[async_trait]
impl PeerHandler for TestService {
    async fn call(&self, from: &Peer, kind: u8, body: Bytes) -> Result<Bytes, ServiceError> {
        self.callers.lock().unwrap().push(from.clone());
        match kind {
            ECHO => Ok(body),
            WAIT => {
                self.waiting.fetch_add(1, Ordering::SeqCst);
                self.release.notified().await;
                Ok(body)
            }
            _ => Err("not today".into()),
        }
    }

    async fn stream(&self, _from: &Peer, kind: u8, mut duplex: Duplex) {
        match kind {
            ECHO => {
                while let Some(body) = duplex.rx.recv().await {
                    if duplex.tx.send(body).await.is_err() {
                        return;
                    }
                }
            }
            FLOOD => {
                while duplex.tx.send(Bytes::from(vec![1; LARGE])).await.is_ok() {
                    self.flood_sent.fetch_add(1, Ordering::SeqCst);
                }
            }
            _ => {}
        }
    }
}

struct Server {
    addr: SocketAddr,
    service: Arc<TestService>,
    stop: CancellationToken,
    serving: JoinHandle<()>,
}

impl Server {
    async fn start(store: &Arc<TlsStore>, addr: SocketAddr) -> Self {
        let tls = store.server(Expect::nodes(CLUSTER), Protocol::Framed);
        let listener = MtlsListener::bind(addr, tls, ListenerLimits::default()).await.unwrap();
        let (addr, stop) = (listener.addr(), CancellationToken::new());
        let service = Arc::<TestService>::default();
        let serving = tokio::spawn(serve_framed(listener, service.clone(), stop.clone()));
        Self { addr, service, stop, serving }
    }

    async fn stop(self) {
        self.stop.cancel();
        self.serving.await.unwrap();
    }
}

/// Starts the client side of a connection over a pipe, and returns it with the pipe's other end.
fn client_on_pipe(timing: FramedTiming) -> (Arc<Mux>, DuplexStream) {
    let (near, far) = tokio::io::duplex(1 << 20);
    let (read, write) = tokio::io::split(near);
    (Mux::start(FrameReader::new(read), write, ConnectionRole::Client, timing, &spawner()), far)
}

fn spawner() -> Arc<dyn Spawn> {
    Arc::new(TokioSpawn)
}

fn peers(store: &Arc<TlsStore>, targets: &[(u64, PeerTarget)]) -> Arc<FramedPeers> {
    let targets: BTreeMap<u64, PeerTarget> = targets.iter().cloned().collect();
    let (expect, random) = (Expect::nodes(CLUSTER), Arc::new(SeededRandom::new(1)));
    FramedPeers::new(store, expect, targets, FramedTiming::default(), spawner(), random)
}

async fn start_server_and_client() -> (TestPki, Server, Arc<FramedPeers>) {
    let pki = TestPki::new();
    let server = Server::start(&pki.store(IdentityClass::Node, "n2"), ANY_PORT).await;
    let target = PeerTarget::named(server.addr.to_string(), "us-east-1", "n2");
    let peers = peers(&pki.store(IdentityClass::Node, "n1"), &[(2, target)]);
    (pki, server, peers)
}

#[tokio::test]
async fn calls_are_answered_in_any_order_over_one_connection() {
    let (_pki, server, peers) = start_server_and_client().await;
    let slow = peers.call(2, WAIT, Bytes::from_static(b"slow"), HANG_TIMEOUT);
    let fast = async {
        server.service.wait_for_calls(1).await;
        let calls = (0..500u32).map(|n| {
            let body = Bytes::from(n.to_le_bytes().to_vec());
            let peers = &peers;
            async move { (peers.call(2, ECHO, body.clone(), HANG_TIMEOUT).await, body) }
        });
        for (answer, body) in futures_util::future::join_all(calls).await {
            assert_eq!(answer, Ok(body));
        }
        server.service.release.notify_one();
    };
    let (slow, ()) = tokio::join!(slow, fast);
    assert_eq!(slow, Ok(Bytes::from_static(b"slow")));

    let refused = peers.call(2, REFUSE, Bytes::new(), HANG_TIMEOUT).await;
    assert_eq!(refused, Err(CallError::Refused("not today".into())));
    assert!(server.service.callers.lock().unwrap().iter().all(|peer| peer.id.id == "n1"));
    assert_eq!(server.service.connections(), 1, "one connection carried everything");
}

#[tokio::test]
async fn a_stream_keeps_its_order_whatever_the_sizes() {
    let (_pki, _server, peers) = start_server_and_client().await;
    let Duplex { tx, mut rx } = peers.stream(2, ECHO).await.unwrap();
    let body = |n: u32| {
        let size = if n.is_multiple_of(100) { 300_000 } else { n as usize % 100 };
        let mut body = n.to_le_bytes().to_vec();
        body.resize(4 + size, n as u8);
        Bytes::from(body)
    };
    const MESSAGES: u32 = 5_000;
    let send = async move {
        for n in 0..MESSAGES {
            tx.send(body(n)).await.unwrap();
        }
        // Dropping `tx` ends our direction, which makes the echo service end its own.
    };
    let receive = async {
        for n in 0..MESSAGES {
            assert_eq!(rx.recv().await.unwrap(), body(n), "message {n}");
        }
        assert_eq!(rx.recv().await, None);
    };
    tokio::join!(send, receive);
}

#[tokio::test]
async fn unread_stream_is_bounded_and_blocks_no_other_traffic() {
    let (_pki, server, peers) = start_server_and_client().await;
    let idle = peers.stream(2, FLOOD).await.unwrap();
    // The most 1 MiB messages that can be buffered: the flow-control window plus the queues at both ends.
    let max = (8 << 20) / LARGE + 64 + 64 + 2;
    let flood_sent = || server.service.flood_sent.load(Ordering::SeqCst);
    let mut before = usize::MAX;
    while before != flood_sent() {
        before = flood_sent();
        for _ in 0..50 {
            let answer = peers.call(2, ECHO, Bytes::from_static(b"x"), HANG_TIMEOUT).await;
            assert_eq!(answer, Ok(Bytes::from_static(b"x")));
        }
    }
    assert!(flood_sent() > 8 && flood_sent() <= max, "{} messages were sent", flood_sent());
    // Dropping our end stops the sender.
    drop(idle);
    let mut echo = peers.stream(2, ECHO).await.unwrap();
    echo.tx.send(Bytes::from_static(b"still here")).await.unwrap();
    assert_eq!(echo.rx.recv().await.unwrap(), Bytes::from_static(b"still here"));
}

#[tokio::test]
async fn client_reconnects_after_peer_restart() {
    let (pki, server, peers) = start_server_and_client().await;
    assert!(peers.call(2, ECHO, Bytes::new(), HANG_TIMEOUT).await.is_ok());
    let mut stream = peers.stream(2, ECHO).await.unwrap();
    let addr = server.addr;
    server.stop().await;
    assert_eq!(stream.rx.recv().await, None, "streams end with the connection");
    let is_refused = |cause: &String| cause.contains("cannot connect");
    let is_down = || peers.status()[&2].disconnect_reason.as_ref().is_some_and(is_refused);
    wait_until("the peer is known to be down", is_down).await;
    let down = peers.call(2, ECHO, Bytes::new(), HANG_TIMEOUT).await;
    assert_eq!(down, Err(CallError::Unreachable), "fails immediately, not at the timeout");

    let _again = Server::start(&pki.store(IdentityClass::Node, "n2"), addr).await;
    wait_until("connected again", || peers.status()[&2].connected).await;
    assert!(peers.call(2, ECHO, Bytes::new(), HANG_TIMEOUT).await.is_ok());
    wait_until("the round trip was measured", || peers.status()[&2].rtt.is_some()).await;
}

#[tokio::test]
async fn credential_reload_reconnects_without_failing_calls() {
    let pki = TestPki::new();
    let server = Server::start(&pki.store(IdentityClass::Node, "n2"), ANY_PORT).await;
    let store = pki.store(IdentityClass::Node, "n1");
    let peers = peers(&store, &[(2, PeerTarget::at(server.addr.to_string()))]);
    let slow = peers.call(2, WAIT, Bytes::from_static(b"slow"), HANG_TIMEOUT);
    let reload = async {
        server.service.wait_for_calls(1).await;
        pki.write("n1", &pki.leaf(&store.id()));
        assert!(store.reload_if_changed().unwrap());
        let moved = async {
            while server.service.connections() < 2 {
                let answer = peers.call(2, ECHO, Bytes::new(), HANG_TIMEOUT).await;
                assert!(answer.is_ok(), "no call fails meanwhile: {answer:?}");
            }
        };
        tokio::time::timeout(HANG_TIMEOUT, moved).await.expect("a new connection is made");
        server.service.release.notify_one();
    };
    let (slow, ()) = tokio::join!(slow, reload);
    assert_eq!(slow, Ok(Bytes::from_static(b"slow")), "answered on the old connection");
}

#[tokio::test]
async fn in_flight_call_completes_while_the_server_drains() {
    let (_pki, server, peers) = start_server_and_client().await;
    let service = Arc::clone(&server.service);
    let call = peers.call(2, WAIT, Bytes::from_static(b"last"), HANG_TIMEOUT);
    let stop = async {
        service.wait_for_calls(1).await;
        let stopping = tokio::spawn(server.stop());
        wait_until("the client received Bye", || !peers.status()[&2].connected).await;
        service.release.notify_one();
        stopping.await.unwrap();
    };
    let (answer, ()) = tokio::join!(call, stop);
    assert_eq!(answer, Ok(Bytes::from_static(b"last")));
}

#[tokio::test]
async fn errors_distinguish_unanswered_calls_from_unsent_calls() {
    let (pki, server, peers) = start_server_and_client().await;
    let unknown_peer = peers.call(9, ECHO, Bytes::new(), HANG_TIMEOUT).await;
    assert_eq!(unknown_peer, Err(CallError::Unreachable));

    // The call is sent but times out.
    let late = peers.call(2, WAIT, Bytes::new(), Duration::from_millis(50)).await;
    assert_eq!(late, Err(CallError::TimedOut));
    // The connection closes while the call is in flight.
    let lost = peers.call(2, WAIT, Bytes::new(), HANG_TIMEOUT);
    let cut = async {
        server.service.wait_for_calls(2).await;
        peers.set_peer(2, None);
    };
    let (lost, ()) = tokio::join!(lost, cut);
    assert_eq!(lost, Err(CallError::TimedOut));

    // The server does not accept workers. The client learns of the rejection before it sends the call.
    let target = PeerTarget::at(server.addr.to_string());
    let worker = super::tests::peers(&pki.store(IdentityClass::Worker, "w1"), &[(2, target)]);
    let refused = worker.call(2, ECHO, Bytes::new(), HANG_TIMEOUT).await;
    assert_eq!(refused, Err(CallError::Unreachable));
    let cause = worker.status()[&2].disconnect_reason.clone().unwrap_or_default();
    assert!(cause.contains("the peer refused us"), "{cause}");

    // The client rejects a server with the wrong node id.
    let other = PeerTarget::named(server.addr.to_string(), "us-east-1", "n3");
    let wrong = super::tests::peers(&pki.store(IdentityClass::Node, "n1"), &[(3, other)]);
    assert_eq!(wrong.call(3, ECHO, Bytes::new(), HANG_TIMEOUT).await, Err(CallError::Unreachable));
    let cause = wrong.status()[&3].disconnect_reason.clone().unwrap_or_default();
    assert!(cause.contains("wrong_id"), "{cause}");
}

#[tokio::test(start_paused = true)]
async fn silent_connection_is_closed() {
    let started = Instant::now();
    let (mux, _far) = client_on_pipe(FramedTiming::default());
    let deadline = started + Duration::from_secs(60);
    let call = mux.call(ECHO, Bytes::new(), deadline).await;
    assert_eq!(call, Err(CallError::TimedOut));
    assert!(mux.closed.is_cancelled());
    let given_up = started.elapsed();
    let silent = FramedTiming::default().idle_timeout;
    assert!(given_up >= silent && given_up <= silent * 2, "after {given_up:?}");
}

#[tokio::test(start_paused = true)]
async fn consecutive_timeouts_close_a_dead_connection_early() {
    let timing = FramedTiming { idle_timeout: Duration::from_secs(600), ..FramedTiming::default() };
    let started = Instant::now();
    let (mux, _far) = client_on_pipe(timing);
    while !mux.closed.is_cancelled() {
        let call = mux.call(ECHO, Bytes::new(), Instant::now() + Duration::from_millis(500)).await;
        assert_eq!(call, Err(CallError::TimedOut));
        assert!(started.elapsed() < Duration::from_secs(10), "the connection was never closed");
    }
    assert!(mux.close_reason().contains("went unanswered"), "{}", mux.close_reason());
}

#[tokio::test]
async fn unexpected_frames_close_the_connection() {
    let hostile = [
        Frame::new(FrameType::Call, ECHO, 1, Bytes::new()),
        Frame::new(FrameType::Credit, 0, 1, Bytes::from_static(b"abc")),
        Frame::without_body(FrameType::Hello, 0),
    ];
    for frame in hostile {
        let (mux, mut far) = client_on_pipe(FramedTiming::default());
        let mut bytes = bytes::BytesMut::new();
        frame.encode(&mut bytes);
        far.write_all(&bytes).await.unwrap();
        tokio::time::timeout(HANG_TIMEOUT, mux.closed.cancelled()).await.unwrap();
        let cause = format!("unexpected {:?} frame", frame.typ);
        assert!(mux.close_reason().contains(&cause), "{}", mux.close_reason());
    }
}

/// A writer that counts write calls and bytes.
#[derive(Clone, Default)]
struct CountingWriter {
    writes: Arc<AtomicUsize>,
    bytes: Arc<AtomicUsize>,
}

impl tokio::io::AsyncWrite for CountingWriter {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writes.fetch_add(1, Ordering::SeqCst);
        self.bytes.fetch_add(buf.len(), Ordering::SeqCst);
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[tokio::test]
async fn queued_frames_are_batched_into_few_writes() {
    let (quiet, _hold) = tokio::io::duplex(64);
    let counted = CountingWriter::default();
    let timing = FramedTiming { ping: Duration::from_secs(3600), ..FramedTiming::default() };
    let reader = FrameReader::new(quiet);
    let mux = Mux::start(reader, counted.clone(), ConnectionRole::Client, timing, &spawner());
    // Flush the initial ping so that it is not counted.
    mux.writer.flushed().await.unwrap();
    let before = counted.writes.load(Ordering::SeqCst);
    let sends = (0..200).map(|n| mux.writer.send(Frame::without_body(FrameType::Pong, n)));
    for sent in futures_util::future::join_all(sends).await {
        sent.unwrap();
    }
    mux.writer.flushed().await.unwrap();
    let writes = counted.writes.load(Ordering::SeqCst) - before;
    // Tokio makes a busy sender yield every 128 operations, which lets the write task run.
    assert!(writes <= 8, "200 frames took {writes} writes");
    assert!(counted.bytes.load(Ordering::SeqCst) >= 200 * super::wire::HEADER_BYTES);
}

#[tokio::test]
async fn caller_is_a_member_only_with_the_key_that_answers_at_its_address() {
    let (pki, stop) = (TestPki::new(), CancellationToken::new());
    let member = pki.store(IdentityClass::Node, "n2");
    let port = crate::testkit::listen_for_nodes(&member, ListenerLimits::default()).await;
    let targets = [(2, PeerTarget::named(port.addr().to_string(), "us-east-1", "n2"))].into();
    tokio::spawn(serve_framed(port, Arc::new(TestService::default()), stop.clone()));
    let (own, random) = (pki.store(IdentityClass::Node, "n1"), Arc::new(SeededRandom::new(1)));
    let peers = FramedPeers::new(
        &own,
        Expect::nodes(CLUSTER),
        targets,
        FramedTiming::default(),
        Arc::new(TokioSpawn),
        random,
    );
    for (name, expected) in [("n2", Some(false)), ("n9", None)] {
        let forged = pki
            .store_with_leaf("forged", &pki.leaf(&crate::testkit::id(IdentityClass::Node, name)));
        for (store, expected) in [(&forged, expected), (&member, Some(true))] {
            let caller =
                Peer { tls_key: *store.own_key().borrow(), ..Peer::named(ANY_PORT, store.id()) };
            assert_eq!(peers.is_at_its_address(&caller).await, expected, "{name}");
        }
    }
    stop.cancel();
}
