//! Tests of the client over real sockets with mutual TLS.

use super::fixtures::status;
use super::harness::{CliOutput, assert_contains, run_with, serve};
use axum::extract::ConnectInfo;
use axum::routing::get;
use axum::{Json, Router};
use cryptorun_core::wire::WhoAmI;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::listener::{ListenerLimits, MtlsListener};
use cryptorun_platform::net::Peer;
use cryptorun_platform::pki::{Authority, Validity};
use cryptorun_platform::tls::{Expect, Protocol, TlsFiles, TlsStore};
use cryptorun_view::client::connect;
use cryptorun_view::exit::Exit;
use cryptorun_view::terminal::TerminalInfo;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

fn authority(cluster: &str) -> Authority {
    Authority::new("test.example", cluster).unwrap()
}

/// Issues a certificate into a new folder under `root`, and returns that folder.
fn issue(authority: &Authority, root: &Path, class: IdentityClass, name: &str) -> PathBuf {
    let id = SpiffeId::new("test.example", authority.cluster(), class, "us-east-1", name).unwrap();
    let folder = root.join(format!("{}-{name}", authority.cluster()));
    let validity = Validity::from_now(Duration::from_secs(3600));
    let issued = authority.issue_with_hosts(&id, &["localhost"], validity).unwrap();
    issued.write(authority, &folder).unwrap();
    folder
}

/// Starts a mutual TLS server whose `/v1/whoami` returns the client's identity.
async fn node(credentials: &Path) -> SocketAddr {
    let tls = TlsStore::load(TlsFiles::in_folder(credentials)).unwrap();
    let expect = Expect::anyone(&tls.id().cluster);
    let (local, server) =
        (SocketAddr::from(([127, 0, 0, 1], 0)), tls.server(expect, Protocol::Http));
    let listener = MtlsListener::bind(local, server, ListenerLimits::default()).await.unwrap();
    let addr = listener.addr();
    let me = async |ConnectInfo(peer): ConnectInfo<Peer>| {
        Json(WhoAmI {
            requested: Vec::new(),
            local_age: None,
            wall: None,
            spiffe: peer.id.to_string(),
            grants: Vec::new(),
            waiting: Vec::new(),
            rules: Vec::new(),
        })
    };
    let router = Router::new()
        .route("/v1/whoami", get(me))
        .route("/v1/status", serve(status()))
        .into_make_service_with_connect_info::<Peer>();
    tokio::spawn(async move { axum::serve(listener, router).await });
    addr
}

async fn run_over_tls(line: &str, endpoints: &str, credentials: &Path) -> CliOutput {
    let files = TlsFiles::in_folder(credentials);
    let crl = files.crl.map(|list| format!(" --crl {}", list.display())).unwrap_or_default();
    let line = format!(
        "{line} --endpoints {endpoints} --ca {} --cert {} --key {}{crl}",
        files.ca.display(),
        files.cert.display(),
        files.key.display()
    );
    run_with(&connect, &line, TerminalInfo::default(), "").await
}

#[tokio::test]
async fn client_certificate_identifies_the_user_to_first_reachable_node() {
    let root = tempfile::tempdir().unwrap();
    let authority = authority("demo");
    let at = node(&issue(&authority, root.path(), IdentityClass::Node, "1")).await;
    let ana = issue(&authority, root.path(), IdentityClass::Person, "ana");
    // Nothing listens on port 1, so the client moves on to the next endpoint.
    let ran = run_over_tls("cryptorun whoami", &format!("127.0.0.1:1,https://{at}"), &ana).await;
    assert_eq!(ran.exit, Exit::Done, "{ran:?}");
    assert!(ran.out.starts_with("spiffe://test.example/cryptorun/demo/person/"), "{}", ran.out);
}

#[tokio::test]
async fn error_lists_the_cause_for_each_endpoint() {
    let root = tempfile::tempdir().unwrap();
    let (demo, other) = (authority("demo"), authority("other"));
    let at = node(&issue(&other, root.path(), IdentityClass::Node, "1")).await;
    let ana = issue(&demo, root.path(), IdentityClass::Person, "ana");
    let endpoints = format!("127.0.0.1:1,{at}");
    let ran = run_over_tls("cryptorun replication status", &endpoints, &ana).await;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Unreachable, ""));
    let lines: Vec<&str> = ran.err.lines().collect();
    assert_eq!(lines[0], "error: no endpoint could serve the request");
    assert!(lines[1].starts_with("  127.0.0.1:1: ") && lines[1].contains("refused"), "{}", ran.err);
    assert!(lines[2].starts_with(&format!("  {at}: ")), "{}", ran.err);
    assert_ne!(lines[1].split(": ").nth(1), lines[2].split(": ").nth(1), "{}", ran.err);
}

#[tokio::test]
async fn invalid_endpoint_or_missing_file_is_a_usage_error() {
    let root = tempfile::tempdir().unwrap();
    let ana = issue(&authority("demo"), root.path(), IdentityClass::Person, "ana");
    let ran = run_over_tls("cryptorun whoami", "localhost", &ana).await;
    assert_eq!(ran.exit, Exit::Usage);
    assert_contains(&ran.err, "'localhost' is not an endpoint like");
    let ran = run_over_tls("cryptorun whoami", "localhost:1", &root.path().join("nowhere")).await;
    assert_eq!(ran.exit, Exit::Usage);
    assert_contains(&ran.err, "cannot read");
}

#[tokio::test]
async fn node_with_revoked_certificate_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    let (authority, folder) = (authority("demo"), root.path().join("authority"));
    authority.write(&folder).unwrap();
    let credentials = issue(&authority, root.path(), IdentityClass::Node, "1");
    let at = node(&credentials).await.to_string();
    let ana = issue(&authority, root.path(), IdentityClass::Person, "ana");
    let whoami = async || {
        std::fs::copy(folder.join("crl.pem"), ana.join("crl.pem")).unwrap();
        run_over_tls("cryptorun whoami", &at, &ana).await
    };
    assert_eq!(whoami().await.exit, Exit::Done);
    authority.add_to_crl(&folder, &credentials.join("cert.pem")).unwrap();
    let ran = whoami().await;
    assert_eq!(ran.exit, Exit::Unreachable, "{ran:?}");
    assert_contains(&ran.err, "revoked");
}
