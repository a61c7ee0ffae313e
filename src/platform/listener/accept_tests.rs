//! Tests of rejection counting, the per-identity connection limit, and handshakes that overlap a reload of the TLS
//! credentials.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::identity::IdentityClass;
use crate::testkit::{
    CLUSTER, HANG_TIMEOUT, TestPki, id, listen_for_nodes, load_store, wait_until,
};
use crate::tls::{Expect, Protocol, Reason, TlsIo, TlsStore};

async fn dial(client: &Arc<TlsStore>, to: SocketAddr) -> TlsIo {
    let tls = client.client(Expect::nodes(CLUSTER), Protocol::Framed);
    tls.dial(&to.to_string(), HANG_TIMEOUT).await.unwrap()
}

#[tokio::test]
async fn tcp_health_check_is_not_counted_as_a_rejection() {
    let pki = TestPki::new();
    let store = pki.store(IdentityClass::Node, "n1");
    // Allow one handshake at a time, so that connections are counted in order of arrival.
    let listener =
        listen_for_nodes(&store, ListenerLimits { handshakes: 1, ..ListenerLimits::default() })
            .await;
    for reset in [false, true, false] {
        let check = TcpStream::connect(listener.addr()).await.unwrap();
        if reset {
            check.set_zero_linger().unwrap();
        }
    }
    let mut plaintext_client = TcpStream::connect(listener.addr()).await.unwrap();
    plaintext_client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    wait_until("the plaintext client is counted", || store.refusals().count(Reason::Other) > 0)
        .await;
    let counts = Reason::ALL.map(|reason| store.refusals().count(reason));
    assert_eq!(counts.iter().sum::<u64>(), 1, "{counts:?}");
}

#[tokio::test]
async fn connections_are_limited_per_identity() {
    let pki = TestPki::new();
    let store = pki.store(IdentityClass::Node, "n1");
    let limits = ListenerLimits { connections_per_identity: 1, ..ListenerLimits::default() };
    let mut listener = listen_for_nodes(&store, limits).await;
    let (greedy, other) =
        (pki.store(IdentityClass::Node, "n2"), pki.store(IdentityClass::Node, "n3"));
    let (_first_end, (first, _)) = tokio::join!(dial(&greedy, listener.addr()), listener.next());
    let mut second = dial(&greedy, listener.addr()).await;
    let closed = tokio::time::timeout(HANG_TIMEOUT, second.read_u8()).await.expect("it is closed");
    assert!(closed.is_err());
    assert_eq!(store.refusals().count(Reason::TooManyConnections), 1);
    let (_other_end, (_, peer)) = tokio::join!(dial(&other, listener.addr()), listener.next());
    assert_eq!(peer.id.id, "n3");
    drop(first);
    let (_again, (_, peer)) = tokio::join!(dial(&greedy, listener.addr()), listener.next());
    assert_eq!(peer.id.id, "n2");
}

#[tokio::test]
async fn peer_revoked_during_its_handshake_is_rejected() {
    let pki = TestPki::new();
    let folder = pki.write_node("n1", &[]);
    let store = load_store(&folder);
    let mut listener = listen_for_nodes(&store, ListenerLimits::default()).await;

    let (before, slow) =
        (pki.leaf(&id(IdentityClass::Node, "n2")), pki.leaf(&id(IdentityClass::Node, "n3")));
    let connected = pki.store_with_leaf("n2", &before);
    let (_end, (mut served, _)) = tokio::join!(dial(&connected, listener.addr()), listener.next());

    // A relay delays the server's reply to the ClientHello until the revocation list has been reloaded.
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (client, at) = (pki.store_with_leaf("n3", &slow), relay.local_addr().unwrap());
    let dialing = tokio::spawn(async move { dial(&client, at).await });
    let (mut near, _) = relay.accept().await.unwrap();
    let mut far = TcpStream::connect(listener.addr()).await.unwrap();
    let mut bytes = vec![0; 16 << 10];
    let greeting = near.read(&mut bytes).await.unwrap();
    far.write_all(&bytes[..greeting]).await.unwrap();
    let answer = far.read(&mut bytes).await.unwrap();

    pki.write_crl(&folder, &[&before, &slow]);
    store.reload().unwrap();
    // The existing connection is closed, which shows that the listener has rechecked its open connections.
    let cut = tokio::time::timeout(HANG_TIMEOUT, served.read_u8()).await.expect("it is cut");
    assert_eq!(cut.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);

    near.write_all(&bytes[..answer]).await.unwrap();
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
    let mut late = dialing.await.unwrap();
    let closed = tokio::time::timeout(HANG_TIMEOUT, late.read_u8()).await.expect("it is closed");
    assert!(closed.is_err());
    assert_eq!(store.refusals().count(Reason::Revoked), 2);
}
