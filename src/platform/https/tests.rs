//! Tests of the HTTPS client over loopback, against an axum service and deliberately faulty servers.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::routing::{get, post};
use futures_util::StreamExt as _;
use hyper_util::rt::TokioExecutor;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::identity::IdentityClass;
use crate::listener::{
    ListenerLimits, MtlsIo, MtlsListener, PlainListener, serve_http, serve_http_with_drain_timeout,
};
use crate::net::Peer;
use crate::testkit::{ANY_PORT, CLUSTER, HANG_TIMEOUT, TestPki, wait_until};

const SHORT_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

async fn listen(store: &Arc<TlsStore>, addr: SocketAddr) -> MtlsListener {
    let expect = Expect::any_of(CLUSTER, &[IdentityClass::Node, IdentityClass::Person]);
    let tls = store.server(expect, Protocol::Http);
    MtlsListener::bind(addr, tls, ListenerLimits::default()).await.unwrap()
}

struct TestServer {
    endpoint: String,
    addr: SocketAddr,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<()>,
    connections: Arc<AtomicUsize>,
}

impl TestServer {
    async fn start(store: &Arc<TlsStore>, addr: SocketAddr) -> Self {
        let listener = listen(store, addr).await;
        let addr = listener.addr();
        let seen = Arc::new(Mutex::new(std::collections::BTreeSet::new()));
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        let whoami = move |ConnectInfo(peer): ConnectInfo<Peer>| async move {
            let mut seen = seen.lock().unwrap();
            seen.insert(peer.addr);
            count.store(seen.len(), Ordering::SeqCst);
            peer.id.to_string()
        };
        let app = Router::new()
            .route("/whoami", get(whoami))
            .route("/echo", post(|body: Bytes| async move { body }))
            .route("/huge", get(|| async { Body::from(vec![b'x'; BODY_BYTES_MAX + 1]) }))
            .route("/never", get(std::future::pending::<String>))
            .route("/events", get(events));
        let stop = CancellationToken::new();
        let serve = serve_http_with_drain_timeout(listener, app, stop.clone(), SHORT_DRAIN_TIMEOUT);
        let task = tokio::spawn(serve);
        Self { endpoint: addr.to_string(), addr, stop, task, connections }
    }

    async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap();
    }
}

async fn events(headers: HeaderMap) -> ([(&'static str, &'static str); 1], Body) {
    let after = headers.get("last-event-id").map_or("0", |id| id.to_str().unwrap()).to_owned();
    let text = format!("id: {after}1\nevent: lease\ndata: granted\n\n: still here\n\ndata: x\n\n");
    let chunks = futures_util::stream::iter([std::io::Result::Ok(Bytes::from(text))]);
    let body = match after.as_str() {
        "0" => Body::from_stream(chunks),
        // Keep the stream open forever without sending more data.
        _ => Body::from_stream(chunks.chain(futures_util::stream::pending())),
    };
    ([("content-type", "text/event-stream")], body)
}

/// Starts a server, and returns it with a client that it accepts.
async fn start_server_and_client() -> (TestPki, TestServer, HttpsClient) {
    let pki = TestPki::new();
    let server = TestServer::start(&pki.store(IdentityClass::Node, "n1"), ANY_PORT).await;
    let ana = client(&pki, IdentityClass::Person, "ana");
    (pki, server, ana)
}

fn client(pki: &TestPki, class: IdentityClass, name: &str) -> HttpsClient {
    HttpsClient::new(&pki.store(class, name), Expect::nodes(CLUSTER))
}

#[tokio::test]
async fn handlers_see_client_identity_and_connections_are_reused() {
    let (_pki, server, ana) = start_server_and_client().await;
    for _ in 0..5 {
        let answer =
            ana.send(&server.endpoint, HttpsRequest::get("/whoami"), HANG_TIMEOUT).await.unwrap();
        assert_eq!(answer.status, StatusCode::OK);
        assert_eq!(answer.body, "spiffe://test.example/cryptorun/trial/person/us-east-1/ana");
    }
    assert_eq!(server.connections.load(Ordering::SeqCst), 1);
    let echo = HttpsRequest::json(Method::POST, "/echo", "{\"a\":1}");
    let answer = ana.send(&server.endpoint, echo, HANG_TIMEOUT).await.unwrap();
    assert_eq!(answer.body, "{\"a\":1}");
    let missing =
        ana.send(&server.endpoint, HttpsRequest::get("/nothing"), HANG_TIMEOUT).await.unwrap();
    assert_eq!(missing.status, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn client_reconnects_after_server_restart() {
    let pki = TestPki::new();
    let store = pki.store(IdentityClass::Node, "n1");
    let server = TestServer::start(&store, ANY_PORT).await;
    let ana = client(&pki, IdentityClass::Person, "ana");
    ana.send(&server.endpoint, HttpsRequest::get("/whoami"), HANG_TIMEOUT).await.unwrap();
    let (endpoint, addr) = (server.endpoint.clone(), server.addr);
    server.stop().await;
    wait_until("the kept connection is known to be closed", || {
        lock(&ana.idle).values().flatten().all(|kept| kept.sender.is_closed())
    })
    .await;
    let gone = ana.send(&endpoint, HttpsRequest::get("/whoami"), HANG_TIMEOUT).await.unwrap_err();
    assert!(matches!(gone, HttpError::NotSent { cause: Cause::Dial(_), .. }), "{gone}");
    assert!(gone.is_safe_to_retry());
    assert!(gone.to_string().contains("refused"), "{gone}");

    let _again = TestServer::start(&store, addr).await;
    ana.send(&endpoint, HttpsRequest::get("/whoami"), HANG_TIMEOUT).await.unwrap();
}

/// Sends a request to a server that reads its head and passes the connection to `then`. Returns the client's error.
async fn failed_request(then: impl AsyncFnOnce(MtlsIo)) -> HttpError {
    let pki = TestPki::new();
    let mut listener = listen(&pki.store(IdentityClass::Node, "n1"), ANY_PORT).await;
    let (endpoint, ana) = (listener.addr().to_string(), client(&pki, IdentityClass::Person, "ana"));
    let serve = async {
        let (mut io, _) = listener.next().await;
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(io.read_u8().await.unwrap());
        }
        then(io).await;
    };
    tokio::join!(ana.send(&endpoint, HttpsRequest::get("/"), HANG_TIMEOUT), serve).0.unwrap_err()
}

#[tokio::test]
async fn unanswered_request_is_never_reported_as_unsent() {
    // The server closes the connection after reading the request.
    let error = failed_request(async |io| drop(io)).await;
    assert!(matches!(error, HttpError::NoAnswer { cause: Cause::Http(_), .. }), "{error}");
    assert!(!error.is_safe_to_retry());

    // The server closes the connection partway through the response.
    let half = failed_request(async |mut io| {
        io.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nhalf").await.unwrap();
        io.flush().await.unwrap();
    });
    let error = half.await;
    assert!(matches!(error, HttpError::NoAnswer { .. }), "{error}");

    // The server never responds. The clock jumps to the deadline once the server has the request.
    let silent = failed_request(async |io| {
        tokio::time::pause();
        tokio::time::sleep(HANG_TIMEOUT * 2).await;
        tokio::time::resume();
        drop(io);
    });
    let answer = silent.await;
    assert!(matches!(answer, HttpError::NoAnswer { cause: Cause::Timeout(_), .. }), "{answer}");

    // The response exceeds the body size limit.
    let (_pki, server, ana) = start_server_and_client().await;
    let answer =
        ana.send(&server.endpoint, HttpsRequest::get("/huge"), HANG_TIMEOUT).await.unwrap_err();
    assert!(matches!(answer, HttpError::NoAnswer { cause: Cause::TooLarge, .. }), "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsent_request_reports_its_cause() {
    let pki = TestPki::new();
    let server = TestServer::start(&pki.store(IdentityClass::Node, "n1"), ANY_PORT).await;

    // The server rejects worker certificates. A TLS 1.3 client learns this only after it has started sending.
    let worker = client(&pki, IdentityClass::Worker, "w1");
    for _ in 0..100 {
        // The body is large enough to be still in flight when the server rejects the client.
        let request = HttpsRequest::json(Method::POST, "/echo", vec![b'x'; 4 << 20]);
        let sent = worker.send(&server.endpoint, request, HANG_TIMEOUT).await;
        let error = sent.unwrap_err();
        assert!(matches!(error, HttpError::NotSent { cause: Cause::Refused(_), .. }), "{error}");
    }
    assert_eq!(server.connections.load(Ordering::SeqCst), 0);

    // The client rejects the server's certificate.
    let ana = pki.store(IdentityClass::Person, "ana");
    let picky = HttpsClient::new(&ana, Expect::workers(CLUSTER));
    let error =
        picky.send(&server.endpoint, HttpsRequest::get("/whoami"), HANG_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, HttpError::NotSent { cause: Cause::Dial(_), .. }), "{error}");
    assert!(error.to_string().contains("wrong_class"), "{error}");

    // The listener does not use TLS.
    let plain = PlainListener::bind(ANY_PORT, ListenerLimits::default()).await.unwrap();
    let endpoint = plain.addr().to_string();
    let health = Router::new().route("/live", get(|| async { "ok" }));
    tokio::spawn(serve_http(plain, health, CancellationToken::new()));
    let ana = HttpsClient::new(&ana, Expect::nodes(CLUSTER));
    let error = ana.send(&endpoint, HttpsRequest::get("/live"), HANG_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, HttpError::NotSent { cause: Cause::Dial(_), .. }), "{error}");

    // An unresolvable host, then a malformed request.
    let error =
        ana.send("nowhere.invalid:1", HttpsRequest::get("/"), HANG_TIMEOUT).await.unwrap_err();
    assert!(error.is_safe_to_retry(), "{error}");
    let bad = HttpsRequest::get("/").header("bad\nname", "x");
    let error = ana.send(&server.endpoint, bad, HANG_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, HttpError::NotSent { cause: Cause::Request(_), .. }), "{error}");
}

#[tokio::test]
async fn event_streams_deliver_resume_and_time_out() {
    let (_pki, server, ana) = start_server_and_client().await;
    let mut events = ana.events(&server.endpoint, "/events", None, HANG_TIMEOUT).await.unwrap();
    let first = events.next().await.unwrap().unwrap();
    assert_eq!((first.id.as_str(), first.name.as_str()), ("01", "lease"));
    assert_eq!(first.data, "granted");
    assert_eq!(events.next().await.unwrap().unwrap().name, "message");
    assert!(events.next().await.is_none(), "the server ended it");

    let mut events =
        ana.events(&server.endpoint, "/events", Some("7"), HANG_TIMEOUT).await.unwrap();
    assert_eq!(events.next().await.unwrap().unwrap().id, "71");
    events.next().await.unwrap().unwrap();
    tokio::time::pause();
    let end = events.next().await.unwrap().unwrap_err();
    tokio::time::resume();
    assert!(matches!(end, HttpError::NoAnswer { cause: Cause::Timeout(_), .. }), "{end}");

    match ana.events(&server.endpoint, "/whoami", None, HANG_TIMEOUT).await {
        Err(HttpError::NotEvents { response, .. }) => assert_eq!(response.status, 200),
        other => panic!("{:?}", other.err()),
    }
}

#[tokio::test]
async fn shutdown_finishes_requests_and_aborts_endless_streams() {
    let (pki, server, ana) = start_server_and_client().await;
    // This handler triggers the shutdown and responds after it has begun.
    let stop = server.stop.clone();
    let stop_and_respond = move || async move {
        stop.cancel();
        tokio::task::yield_now().await;
        "done"
    };
    let slow = Router::new().route("/slow", get(stop_and_respond));
    let listener = listen(&pki.store(IdentityClass::Node, "n2"), ANY_PORT).await;
    let endpoint = listener.addr().to_string();
    let serving = tokio::spawn(serve_http(listener, slow, server.stop.clone()));
    // This event stream never ends on its own.
    let mut events =
        ana.events(&server.endpoint, "/events", Some("7"), HANG_TIMEOUT).await.unwrap();
    events.next().await.unwrap().unwrap();

    let answer = ana.send(&endpoint, HttpsRequest::get("/slow"), HANG_TIMEOUT).await.unwrap();
    assert_eq!(answer.body, "done");
    serving.await.unwrap();
    let drained = tokio::time::timeout(HANG_TIMEOUT, server.task).await;
    drained.expect("the endless stream is cut").unwrap();
    let rest: Vec<_> = events.into_stream().collect().await;
    assert!(rest.last().unwrap().is_err(), "an aborted stream ends with an error");
}

#[tokio::test]
async fn one_http2_connection_carries_many_requests_at_once() {
    let pki = TestPki::new();
    let server = TestServer::start(&pki.store(IdentityClass::Node, "n1"), ANY_PORT).await;
    let tls =
        pki.store(IdentityClass::Person, "ana").client(Expect::nodes(CLUSTER), Protocol::Http2);
    let io = TokioIo::new(tls.dial(&server.endpoint, HANG_TIMEOUT).await.unwrap());
    let shaken = hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await;
    let (sender, connection) = shaken.unwrap();
    let connected = tokio::spawn(connection);
    let ask = |path: &str| {
        let request = hyper::Request::get(format!("https://localhost{path}"));
        sender.clone().send_request(request.body(Full::<Bytes>::default()).unwrap())
    };
    // A request that never completes must not block the others.
    let never = tokio::spawn(ask("/never"));
    let answers = (0..300).map(|_| async {
        let answer = ask("/whoami").await.unwrap();
        assert_eq!(answer.status(), StatusCode::OK);
        answer.into_body().collect().await.unwrap().to_bytes()
    });
    let all = tokio::time::timeout(HANG_TIMEOUT, futures_util::future::join_all(answers)).await;
    for body in all.expect("all are answered") {
        assert_eq!(body, "spiffe://test.example/cryptorun/trial/person/us-east-1/ana");
    }
    assert_eq!(server.connections.load(Ordering::SeqCst), 1);

    drop(sender);
    server.stop().await;
    assert!(never.await.unwrap().is_err(), "the pending request is aborted");
    drop(connected.await.unwrap());
}

#[tokio::test]
async fn new_credentials_are_used_at_once() {
    let pki = TestPki::new();
    let server = TestServer::start(&pki.store(IdentityClass::Node, "n1"), ANY_PORT).await;
    let store = pki.store(IdentityClass::Person, "ana");
    let ana = HttpsClient::new(&store, Expect::nodes(CLUSTER));
    ana.send(&server.endpoint, HttpsRequest::get("/whoami"), HANG_TIMEOUT).await.unwrap();
    pki.write("ana", &pki.leaf(&store.id()));
    assert!(store.reload_if_changed().unwrap());
    ana.send(&server.endpoint, HttpsRequest::get("/whoami"), HANG_TIMEOUT).await.unwrap();
    assert_eq!(server.connections.load(Ordering::SeqCst), 2, "the old connection was not reused");
}
