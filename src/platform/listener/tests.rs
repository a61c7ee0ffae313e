//! Tests of mutual TLS admission, credential reloads and the built-in CA, over loopback sockets.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::identity::{IdentityClass, SpiffeId};
use crate::pem::PemError;
use crate::pki::{Authority, Leaf, PkiError, Validity};
use crate::testkit::{
    ANY_PORT, CLUSTER, DOMAIN, HANG_TIMEOUT, TestPki, id, listen_for_nodes, load_store,
    one_hour_validity, wait_until,
};
use crate::tls::{
    DialError, Expect, Protocol, Reason, TlsError, TlsFiles, TlsIo, TlsStore, spiffe_of,
};

const EXPIRED_VALIDITY: Validity =
    Validity { from_unix_s: 1_000_000_000, to_unix_s: 1_000_003_600 };

async fn listen(store: &Arc<TlsStore>, expect: Expect) -> MtlsListener {
    let limits = ListenerLimits { handshake_timeout: HANG_TIMEOUT, ..ListenerLimits::default() };
    let tls = store.server(expect, Protocol::Framed);
    MtlsListener::bind(ANY_PORT, tls, limits).await.unwrap()
}

/// Builds a TLS client that presents any given certificate, or none, without the validation that our clients apply.
fn unchecked_client(pki: &TestPki, leaf: Option<&Leaf>) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_slice(pki.authority.cert_pem().as_bytes()).unwrap();
    roots.add(root).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots);
    let mut config = match leaf {
        None => config.with_no_client_auth(),
        Some(leaf) => {
            let cert = CertificateDer::from_pem_slice(leaf.cert_pem.as_bytes()).unwrap();
            let key = PrivateKeyDer::from_pem_slice(leaf.key_pem.as_bytes()).unwrap();
            config.with_client_auth_cert(vec![cert], key).unwrap()
        }
    };
    config.alpn_protocols = vec![crate::tls::FRAMED_PROTOCOL.into()];
    TlsConnector::from(Arc::new(config))
}

/// Connects, sends a few bytes, and returns the error with which the server rejects the connection.
async fn expect_rejection(connector: TlsConnector, addr: SocketAddr) -> String {
    let tcp = TcpStream::connect(addr).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    let talk = async {
        let mut stream = connector.connect(name, tcp).await?;
        stream.write_all(b"hello").await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    let answer = tokio::time::timeout(HANG_TIMEOUT, talk).await.expect("the server responds");
    answer.expect_err("the server rejects the client").to_string()
}

#[tokio::test]
async fn invalid_certificates_are_rejected_and_counted_by_reason() {
    let pki = TestPki::new();
    let revoked = pki.leaf(&id(IdentityClass::Node, "n8"));
    let store = load_store(&pki.write_node("n1", &[&revoked]));
    let expect = Expect::nodes(CLUSTER).in_region("us-east-1").with_id("n2");
    let mut listener = listen(&store, expect).await;
    let mut logins = store.refusals().logins();

    let foreign = Authority::new(DOMAIN, CLUSTER).unwrap();
    let n2 = id(IdentityClass::Node, "n2");
    let future = Validity { from_unix_s: 4_000_000_000, to_unix_s: 4_000_003_600 };
    let staging = SpiffeId { cluster: "staging".into(), ..n2.clone() };
    let elsewhere = SpiffeId { region: "eu-west-1".into(), ..n2.clone() };
    let domain = SpiffeId { trust_domain: "other.example".into(), ..n2.clone() };
    let cases = [
        (Reason::NoCertificate, None, "CertificateRequired"),
        (Reason::UnknownCa, Some(foreign.issue(&n2, one_hour_validity()).unwrap()), "UnknownCA"),
        (Reason::OtherCluster, Some(pki.leaf(&staging)), "CertificateUnknown"),
        (Reason::OtherCluster, Some(pki.leaf(&domain)), "CertificateUnknown"),
        (
            Reason::WrongClass,
            Some(pki.leaf(&id(IdentityClass::Worker, "n2"))),
            "CertificateUnknown",
        ),
        (Reason::WrongId, Some(pki.leaf(&id(IdentityClass::Node, "n3"))), "CertificateUnknown"),
        (Reason::WrongId, Some(pki.leaf(&elsewhere)), "CertificateUnknown"),
        (
            Reason::Expired,
            Some(pki.authority.issue(&n2, EXPIRED_VALIDITY).unwrap()),
            "CertificateExpired",
        ),
        (Reason::Expired, Some(pki.authority.issue(&n2, future).unwrap()), "CertificateExpired"),
        (Reason::Revoked, Some(revoked), "CertificateRevoked"),
    ];
    let mut counted = [0; Reason::ALL.len()];
    for (reason, leaf, alert) in cases {
        let message =
            expect_rejection(unchecked_client(&pki, leaf.as_ref()), listener.addr()).await;
        assert!(message.contains(alert), "{reason:?}: the client received {message:?}");
        counted[reason as usize] += 1;
        for other in Reason::ALL {
            let is_counted = || store.refusals().count(other) == counted[other as usize];
            wait_until(&format!("{other:?} counted"), is_counted).await;
        }
        // Only clients that presented a certificate are reported as denied logins.
        match (leaf, logins.try_recv()) {
            (None, Err(_)) => {}
            (Some(leaf), Ok(login)) => {
                let text = login.to_string();
                assert_eq!(login.reason, reason);
                assert!(login.id.is_some_and(|id| text.contains(&id.to_string())), "{text}");
                let serial: String = leaf.serial.iter().map(|b| format!("{b:02x}")).collect();
                assert!(login.serial.is_some_and(|reported| reported.ends_with(&serial)), "{text}");
            }
            (_, reported) => panic!("{reason:?}: {reported:?}"),
        }
    }
    // A valid certificate is accepted, which shows that the port works.
    let good = pki.leaf(&n2);
    let addr = listener.addr().to_string();
    let client = pki.store_with_leaf("n2", &good).client(Expect::nodes(CLUSTER), Protocol::Framed);
    let (dialed, (_, peer)) = tokio::join!(client.dial(&addr, HANG_TIMEOUT), async {
        tokio::time::timeout(HANG_TIMEOUT, listener.next()).await.unwrap()
    });
    assert_eq!(*peer.id, n2);
    assert!(peer.serial.is_some_and(|serial| serial.len() >= 2));
    assert_eq!(spiffe_of(&server_certificate(&dialed.unwrap())), Ok(id(IdentityClass::Node, "n1")));
}

/// Returns a minimal TLS 1.2 ClientHello: no session, one cipher suite, no compression and no extensions.
fn tls12_hello() -> Vec<u8> {
    let mut body = vec![3, 3];
    body.extend([7; 32]);
    body.extend([0, 0, 2, 0xc0, 0x2f, 1, 0, 0, 0]);
    let mut handshake = vec![1, 0, 0, body.len() as u8];
    handshake.extend(body);
    let mut record = vec![22, 3, 1, 0, handshake.len() as u8];
    record.extend(handshake);
    record
}

#[tokio::test]
async fn tls12_silent_and_plaintext_clients_are_rejected_and_counted() {
    let pki = TestPki::new();
    let store = pki.store(IdentityClass::Node, "n1");
    let cases = [
        (Reason::TlsVersion, tls12_hello(), HANG_TIMEOUT),
        (Reason::Timeout, Vec::new(), Duration::from_millis(100)),
        (Reason::Other, b"GET / HTTP/1.1\r\n\r\n".to_vec(), HANG_TIMEOUT),
    ];
    for (reason, message, handshake_timeout) in cases {
        let limits = ListenerLimits { handshake_timeout, ..ListenerLimits::default() };
        let listener = listen_for_nodes(&store, limits).await;
        let mut tcp = TcpStream::connect(listener.addr()).await.unwrap();
        tcp.write_all(&message).await.unwrap();
        let mut answer = Vec::new();
        // The server must close the connection first.
        let read = tcp.read_to_end(&mut answer);
        let _ = tokio::time::timeout(HANG_TIMEOUT, read).await.expect("the server hangs up");
        wait_until(&format!("{reason:?} counted"), || store.refusals().count(reason) == 1).await;
    }
}

#[tokio::test]
async fn client_rejects_an_unexpected_server_identity() {
    let pki = TestPki::new();
    let server = pki.leaf(&id(IdentityClass::Worker, "w1"));
    let store = pki.store_with_leaf("w1", &server);
    let listener = listen(&store, Expect::anyone(CLUSTER)).await;
    let addr = listener.addr().to_string();

    let client = pki.store(IdentityClass::Node, "n1");
    let revoking = load_store(&pki.write_node("n2", &[&server]));
    let foreign = TestPki::new().store(IdentityClass::Node, "n1");
    for (expected, store, expect) in [
        (Reason::OtherCluster, &client, Expect::workers("staging")),
        (Reason::WrongClass, &client, Expect::nodes(CLUSTER)),
        (Reason::WrongId, &client, Expect::workers(CLUSTER).with_id("w2")),
        (Reason::WrongId, &client, Expect::workers(CLUSTER).in_region("eu-west-1")),
        (Reason::Revoked, &revoking, Expect::workers(CLUSTER)),
        (Reason::UnknownCa, &foreign, Expect::workers(CLUSTER)),
    ] {
        match store.client(expect, Protocol::Framed).dial(&addr, HANG_TIMEOUT).await {
            Err(DialError::Untrusted { reason, .. }) => assert_eq!(reason, expected),
            other => panic!("{expected:?}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn alpn_mismatch_fails_the_handshake() {
    let pki = TestPki::new();
    let store = pki.store(IdentityClass::Node, "n1");
    let listener = listen(&store, Expect::nodes(CLUSTER)).await;
    let client = store.client(Expect::nodes(CLUSTER), Protocol::Http);
    let error = client.dial(&listener.addr().to_string(), HANG_TIMEOUT).await.unwrap_err();
    assert!(error.to_string().contains("another protocol"), "{error}");
}

async fn connected(listener: &mut MtlsListener, client: &Arc<TlsStore>) -> (TlsIo, MtlsIo) {
    let tls = client.client(Expect::anyone(CLUSTER), Protocol::Framed);
    let addr = listener.addr().to_string();
    let both = async { tokio::join!(tls.dial(&addr, HANG_TIMEOUT), listener.next()) };
    let (dialed, (io, _)) = tokio::time::timeout(HANG_TIMEOUT, both).await.unwrap();
    (dialed.unwrap(), io)
}

async fn echo(client: &mut TlsIo, server: &mut MtlsIo) -> io::Result<u8> {
    client.write_all(b"x").await?;
    client.flush().await?;
    server.read_u8().await
}

fn server_certificate(client: &TlsIo) -> CertificateDer<'static> {
    client.get_ref().1.peer_certificates().unwrap()[0].clone().into_owned()
}

#[tokio::test]
async fn reloaded_certificate_applies_only_to_new_connections() {
    let pki = TestPki::new();
    let n1 = id(IdentityClass::Node, "n1");
    let store = pki.store_with_leaf("n1", &pki.leaf(&n1));
    let client = pki.store(IdentityClass::Node, "n2");
    let mut listener = listen(&store, Expect::nodes(CLUSTER)).await;
    let (mut before, mut served) = connected(&mut listener, &client).await;

    assert!(!store.reload_if_changed().unwrap(), "nothing changed yet");
    pki.write("n1", &pki.leaf(&n1));
    assert!(store.reload_if_changed().unwrap());

    let (after, _served) = connected(&mut listener, &client).await;
    assert_ne!(server_certificate(&before), server_certificate(&after));
    assert_eq!(echo(&mut before, &mut served).await.unwrap(), b'x');
}

#[tokio::test]
async fn failed_reload_keeps_the_old_credentials() {
    let pki = TestPki::new();
    let n1 = id(IdentityClass::Node, "n1");
    let folder = pki.write("n1", &pki.leaf(&n1));
    let store = load_store(&folder);
    let client = pki.store(IdentityClass::Node, "n2");
    let mut listener = listen(&store, Expect::nodes(CLUSTER)).await;
    let (before, _served) = connected(&mut listener, &client).await;
    let good_key = std::fs::read(folder.join("key.pem")).unwrap();

    // The new certificate is written before its key, so the two files do not match.
    let next = pki.leaf(&n1);
    std::fs::write(folder.join("cert.pem"), &next.cert_pem).unwrap();
    assert!(matches!(store.reload_if_changed(), Err(TlsError::Key { .. })));
    // The credentials are valid but belong to another identity.
    pki.write("n1", &pki.leaf(&id(IdentityClass::Node, "n9")));
    assert!(matches!(store.reload_if_changed(), Err(TlsError::OtherIdentity { .. })));
    // The CA file is not PEM.
    std::fs::write(folder.join("ca.pem"), "nothing").unwrap();
    assert!(matches!(store.reload_if_changed(), Err(TlsError::File(PemError::Empty { .. }))));
    // The certificate has expired.
    pki.write("n1", &pki.authority.issue(&n1, EXPIRED_VALIDITY).unwrap());
    assert!(matches!(store.reload_if_changed(), Err(TlsError::NotValid { .. })));

    let (after, _served) = connected(&mut listener, &client).await;
    assert_eq!(server_certificate(&before), server_certificate(&after), "it was replaced");

    // Valid files are loaded again after the failures.
    pki.write("n1", &pki.leaf(&n1));
    assert!(store.reload_if_changed().unwrap());
    assert_ne!(std::fs::read(folder.join("key.pem")).unwrap(), good_key);
    let (after, _served) = connected(&mut listener, &client).await;
    assert_ne!(server_certificate(&before), server_certificate(&after));
}

#[tokio::test]
async fn a_hangup_signal_reloads_and_the_metrics_page_shows_it() {
    let pki = TestPki::new();
    let n1 = id(IdentityClass::Node, "n1");
    let brief = Validity { to_unix_s: one_hour_validity().to_unix_s - 600, ..one_hour_validity() };
    let first = pki.authority.issue(&n1, brief).unwrap();
    let store = pki.store_with_leaf("n1", &first);
    let metrics = crate::metrics::Metrics::new();
    store.export(&metrics);
    let shown = |unix_s: u64| format!("_certificate_expiry_seconds{{class=\"node\"}} {unix_s}\n");
    assert!(metrics.render().contains(&shown(brief.to_unix_s)));

    let stop = CancellationToken::new();
    let watching = tokio::spawn(Arc::clone(&store).watch(stop.clone()));
    // Let the watch task install its signal handler.
    tokio::task::yield_now().await;
    let mut changes = store.changes();
    pki.write("n1", &pki.leaf(&n1));
    let itself = rustix::process::getpid();
    rustix::process::kill_process(itself, rustix::process::Signal::HUP).unwrap();
    tokio::time::timeout(HANG_TIMEOUT, changes.changed()).await.unwrap().unwrap();
    assert!(!metrics.render().contains(&shown(brief.to_unix_s)));
    assert!(metrics.render().contains(&shown(store.not_after())));
    stop.cancel();
    watching.await.unwrap();
}

#[tokio::test]
async fn a_connected_peer_is_cut_off_when_it_is_revoked() {
    let pki = TestPki::new();
    let folder = pki.write_node("n1", &[]);
    let store = load_store(&folder);
    let mut listener = listen(&store, Expect::nodes(CLUSTER)).await;

    let bad = pki.leaf(&id(IdentityClass::Node, "n2"));
    let (mut bad_end, mut bad_served) =
        connected(&mut listener, &pki.store_with_leaf("n2", &bad)).await;
    let (mut good_end, mut good_served) =
        connected(&mut listener, &pki.store(IdentityClass::Node, "n3")).await;
    assert_eq!(echo(&mut bad_end, &mut bad_served).await.unwrap(), b'x');

    pki.write_crl(&folder, &[&bad]);
    store.reload().unwrap();
    // The reload aborts the revoked peer's connection.
    let cut = tokio::time::timeout(HANG_TIMEOUT, bad_served.read_u8()).await.expect("is cut off");
    assert_eq!(cut.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    assert!(bad_served.write_all(b"x").await.is_err());
    assert_eq!(store.refusals().count(Reason::Revoked), 1);
    assert_eq!(echo(&mut good_end, &mut good_served).await.unwrap(), b'x');
}

#[test]
fn exposed_key_is_rejected_with_its_path_and_mode() {
    use std::os::unix::fs::PermissionsExt as _;
    let pki = TestPki::new();
    let folder = pki.write("n1", &pki.leaf(&id(IdentityClass::Node, "n1")));
    let key = folder.join("key.pem");
    for mode in [0o644, 0o604, 0o660] {
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(mode)).unwrap();
        let error = TlsStore::load(TlsFiles::in_folder(&folder)).err().unwrap().to_string();
        assert!(error.contains(&key.display().to_string()), "{error}");
        assert!(error.contains(&format!("{mode:04o}")), "{error}");
    }
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).unwrap();
    assert!(TlsStore::load(TlsFiles::in_folder(&folder)).is_ok());
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux, to name the owner of a port")]
async fn port_in_use_error_names_the_owning_process() {
    let pki = TestPki::new();
    let store = pki.store(IdentityClass::Node, "n1");
    let first = listen(&store, Expect::nodes(CLUSTER)).await;
    let tls = store.server(Expect::nodes(CLUSTER), Protocol::Http);
    let error =
        MtlsListener::bind(first.addr(), tls, ListenerLimits::default()).await.err().unwrap();
    let text = error.to_string();
    assert!(matches!(error, ListenError::Taken { .. }), "{text}");
    assert!(text.contains(&first.addr().to_string()), "{text}");
    assert!(text.contains(&format!("pid {} (", std::process::id())), "{text}");
    let plain = PlainListener::bind(first.addr(), ListenerLimits::default()).await;
    assert!(matches!(plain, Err(ListenError::Taken { .. })));
}

#[tokio::test]
async fn connections_beyond_the_bound_wait_until_one_closes() {
    let pki = TestPki::new();
    let store = pki.store(IdentityClass::Node, "n1");
    let limits = ListenerLimits { connections: 1, ..ListenerLimits::default() };
    let mut listener = listen_for_nodes(&store, limits).await;
    let (_first_end, first) = connected(&mut listener, &store).await;

    let client = store.client(Expect::nodes(CLUSTER), Protocol::Framed);
    let addr = listener.addr().to_string();
    let mut second = std::pin::pin!(client.dial(&addr, HANG_TIMEOUT));
    // The kernel accepts the TCP connection, but the listener does not start a handshake.
    let early = async { tokio::join!(second.as_mut(), listener.next()) };
    let waited = tokio::time::timeout(Duration::from_millis(200), early).await;
    assert!(waited.is_err(), "a second connection was let in");
    drop(first);
    let (dialed, _) = tokio::join!(second, listener.next());
    assert!(dialed.is_ok());
}

/// Returns a new CA and the folder in which it is saved.
fn saved_authority() -> (TestPki, std::path::PathBuf) {
    let pki = TestPki::new();
    let folder = pki.dir.path().join("authority");
    pki.authority.write(&folder).unwrap();
    (pki, folder)
}

#[test]
fn ca_loaded_from_disk_issues_valid_certificates() {
    let (pki, folder) = saved_authority();
    let again = Authority::load(&folder).unwrap();
    assert_eq!((again.trust_domain(), again.cluster()), (DOMAIN, CLUSTER));
    // A certificate signed by the loaded CA verifies against the original CA's certificate.
    let leaf = again.issue(&id(IdentityClass::Node, "n1"), one_hour_validity()).unwrap();
    let store = pki.store_with_leaf("n1", &leaf);
    assert_eq!(store.id(), leaf.id);

    let other = Authority::new(DOMAIN, CLUSTER).unwrap();
    other.write(&pki.dir.path().join("other")).unwrap();
    std::fs::copy(pki.dir.path().join("other/ca.key"), folder.join("ca.key")).unwrap();
    let error = Authority::load(&folder).err().unwrap().to_string();
    assert!(error.contains("does not belong"), "{error}");
}

#[test]
fn concurrent_ca_creation_leaves_one_intact_ca() {
    let pki = TestPki::new();
    let folder = pki.dir.path().join("authority");
    let make = || Authority::new(DOMAIN, CLUSTER).unwrap().write(&folder);
    let made = std::thread::scope(|scope| {
        [scope.spawn(make), scope.spawn(make)].map(|making| making.join().unwrap())
    });
    assert_eq!(made.iter().filter(|one| one.is_ok()).count(), 1, "{made:?}");
    assert!(Authority::load(&folder).is_ok());
}

#[test]
fn revocation_does_not_overwrite_a_foreign_crl() {
    let (pki, folder) = saved_authority();
    let other =
        Authority::new(DOMAIN, CLUSTER).unwrap().revoke(&[vec![7]], one_hour_validity()).unwrap();
    let own = std::fs::read_to_string(folder.join("crl.pem")).unwrap();
    std::fs::write(folder.join("crl.pem"), own + &other).unwrap();
    let cert = pki.write("a", &pki.leaf(&id(IdentityClass::Node, "a"))).join("cert.pem");
    let refused = pki.authority.add_to_crl(&folder, &cert);
    assert!(matches!(refused, Err(PkiError::ForeignCrl { .. })), "{refused:?}");
}

#[test]
fn csr_is_signed_only_for_its_own_identity() {
    let pki = TestPki::new();
    let n1 = id(IdentityClass::Node, "n1");
    let request = crate::pki::request(&n1, &["localhost", "127.0.0.1"]).unwrap();
    let folder = pki.dir.path().join("n1");
    request.write(&folder).unwrap();
    let other =
        pki.authority.sign(&request.csr_pem, &id(IdentityClass::Node, "n2"), one_hour_validity());
    assert!(matches!(other, Err(PkiError::RequestIdentityMismatch { .. })));

    let cert = pki.authority.sign(&request.csr_pem, &n1, one_hour_validity()).unwrap();
    std::fs::write(folder.join("cert.pem"), cert).unwrap();
    std::fs::write(folder.join("ca.pem"), pki.authority.cert_pem()).unwrap();
    assert_eq!(load_store(&folder).id(), n1);
}

/// Writes credentials with a leaf issued by `signer`, plus the `trusted` CAs and their revocation lists.
fn write_credentials(
    pki: &TestPki,
    signer: &Authority,
    trusted: &[(&Authority, &str)],
) -> TlsFiles {
    let leaf = signer.issue(&id(IdentityClass::Node, "n1"), one_hour_validity()).unwrap();
    let folder = pki.write_with_ca(signer, "n1", &leaf);
    let roots: String = trusted.iter().map(|(authority, _)| authority.cert_pem()).collect();
    let lists: String = trusted.iter().map(|(_, list)| *list).collect();
    std::fs::write(folder.join("ca.pem"), roots).unwrap();
    std::fs::write(folder.join("crl.pem"), lists).unwrap();
    TlsFiles::in_folder(&folder)
}

#[test]
fn both_cas_and_their_crls_are_trusted_during_rotation() {
    let pki = TestPki::new();
    let (old, new) = (&pki.authority, &Authority::new(DOMAIN, CLUSTER).unwrap());
    let list = |authority: &Authority| authority.revoke(&[], one_hour_validity()).unwrap();
    let (lists, both) = ((list(old), list(new)), [old, new]);
    for signer in both {
        let trusted = [(old, lists.0.as_str()), (new, lists.1.as_str())];
        let store = TlsStore::load(write_credentials(&pki, signer, &trusted)).unwrap();
        let seen = store.credentials();
        let trusted: Vec<_> = seen.trusts.iter().map(|root| &root.authority).collect();
        let listed: Vec<_> = seen.revocations.iter().map(|list| &list.authority).collect();
        assert_eq!((trusted.len(), &trusted), (2, &listed));
        let of = both.iter().position(|authority| authority.cert_pem() == signer.cert_pem());
        assert_eq!(seen.presents.authority, seen.trusts[of.unwrap()].authority);
    }
    // A certificate from the new CA is rejected until that CA is trusted, and the current credentials stay in use.
    let store = TlsStore::load(write_credentials(&pki, old, &[(old, &lists.0)])).unwrap();
    write_credentials(&pki, new, &[(old, &lists.0)]);
    assert!(matches!(store.reload(), Err(TlsError::NotValid { .. })));
    let seen = store.credentials();
    assert_eq!(seen.presents.authority, seen.trusts[0].authority);
    assert!(seen.not_taken.is_some_and(|why| why.contains("cannot be verified")));
}

#[test]
fn duplicate_ca_names_are_rejected_when_crls_are_used() {
    let pki = TestPki::new();
    let namesake = || {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "corporate");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem()
    };
    let list = pki.authority.revoke(&[], one_hour_validity()).unwrap();
    let files = write_credentials(&pki, &pki.authority, &[(&pki.authority, &list)]);
    let roots = [pki.authority.cert_pem(), &namesake(), &namesake()].concat();
    std::fs::write(&files.ca, roots).unwrap();
    let error = TlsStore::load(files.clone()).err().unwrap().to_string();
    assert!(error.contains("two CAs named CN=corporate"), "{error}");
    assert!(TlsStore::load(TlsFiles { crl: None, ..files }).is_ok(), "nothing to confuse");
}

#[test]
fn revocation_is_idempotent_and_rejects_foreign_certificates() {
    let (pki, folder) = saved_authority();
    let issue = |name: &str, authority: &Authority| {
        let leaf = authority.issue(&id(IdentityClass::Node, name), one_hour_validity()).unwrap();
        leaf.write(authority, &pki.dir.path().join(name)).unwrap();
        pki.dir.path().join(name).join("cert.pem")
    };
    let (first, second) = (issue("a", &pki.authority), issue("b", &pki.authority));
    let revoke = |cert: &std::path::Path| pki.authority.add_to_crl(&folder, cert);
    let counts = [&first, &first, &second].map(|cert| revoke(cert).unwrap());
    assert_eq!(counts, [1, 1, 2]);
    let foreign = issue("c", &Authority::new(DOMAIN, CLUSTER).unwrap());
    assert!(matches!(revoke(&foreign), Err(PkiError::NotIssuedByThisCa { .. })));
    assert!(revoke(&folder).is_err(), "a folder is no certificate");

    let list = std::fs::read_to_string(folder.join("crl.pem")).unwrap();
    let files = write_credentials(&pki, &pki.authority, &[(&pki.authority, &list)]);
    std::fs::copy(&first, &files.cert).unwrap();
    std::fs::copy(first.with_file_name("key.pem"), &files.key).unwrap();
    let error = TlsStore::load(files).err().unwrap();
    assert!(error.to_string().contains("is revoked"), "{error}");
}
