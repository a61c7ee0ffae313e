//! Sends requests to a worker's API without a socket.

use crate::api::{WorkerApi, api_routes};
use crate::ingest::feed::{FeedEvent, Via};
use crate::ingest::test_util::trade;
use crate::query::worker_state::WorkerState;
use crate::testkit::fixtures::{directive, id, user_table};
use crate::testkit::{EAST, TestWorkers, cold};
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::Method;
use axum::response::Response;
use cryptorun_core::controller::directive::Directive;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::net::Peer;
use cryptorun_platform::pki::{Authority, Validity};
use cryptorun_platform::tls::{TlsFiles, TlsStore};
use std::time::Duration;
use tower::ServiceExt as _;

/// Returns the API of a worker in `us-east-1` that serves `warm/global` and lets ana and ben read.
pub async fn worker() -> (WorkerApi, tempfile::TempDir) {
    let worker = TestWorkers::new().open(EAST, "BTC/USD").shared;
    let cold = Directive { scope: cold(), ..directive(None) };
    worker.session.direct(vec![directive(None), cold]);
    worker.hot.on_stored(&[1, 2, 4].map(|id| FeedEvent::Trade(trade(id), Via::Feed)));
    api_of(worker)
}

/// Wraps a worker in an API that the users ana and ben may read.
pub fn api_of(worker: WorkerState) -> (WorkerApi, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("test.example", "trial").unwrap();
    let hour = Validity::from_now(Duration::from_secs(3600));
    let leaf =
        authority.issue_with_hosts(&id(IdentityClass::Worker, "w"), &["localhost"], hour).unwrap();
    leaf.write(&authority, folder.path()).unwrap();
    worker.session.set_people(user_table(1, &[("ana", None), ("ben", None)]));
    (WorkerApi::new(worker, TlsStore::load(TlsFiles::in_folder(folder.path())).unwrap()), folder)
}

pub fn user(name: &str) -> SpiffeId {
    id(IdentityClass::Person, name)
}

/// Sets a data residency rule: the data of the warm and the cold scope must stay in `us-east-1`.
pub fn make_resident(api: &WorkerApi) {
    let warm = Directive { rev: 2, ..directive(Some(EAST)) };
    api.session.direct(vec![Directive { scope: cold(), ..warm.clone() }, warm]);
}

pub async fn send(api: &WorkerApi, who: SpiffeId, method: Method, path: &str) -> Response {
    let peer = Peer::named(([127, 0, 0, 1], 1).into(), who);
    let request = hyper::Request::builder().method(method).uri(path).extension(ConnectInfo(peer));
    api_routes(api.clone()).oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
}

pub async fn get_text(api: &WorkerApi, who: SpiffeId, path: &str) -> (u16, String) {
    let response = send(api, who, Method::GET, path).await;
    let status = response.status().as_u16();
    let body = axum::body::to_bytes(response.into_body(), 16 << 20).await.unwrap();
    (status, String::from_utf8_lossy(&body).into_owned())
}
