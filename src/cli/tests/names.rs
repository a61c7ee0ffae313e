//! Tests of name resolution: letter case, full names and typos.

use super::fixtures::{config, promotion, promotion_status, status, warm_scope};
use super::harness::{MockCluster, TestNode, run, serve};
use axum::extract::Query;
use axum::routing::get;
use axum::{Json, Router};
use cryptorun_core::model::audit::AuditHead;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::wire::{AuditPage, Candles};
use cryptorun_view::args::{TierOrScope, parse_warm_group};
use cryptorun_view::exit::Exit;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

fn cluster() -> MockCluster {
    MockCluster::with_routes([
        ("/v1/status", serve(status())),
        ("/v1/promotions", serve(vec![promotion_status(promotion())])),
        ("/v1/config", serve(config_with_user_ana())),
        ("/v1/audit", serve(empty_audit_page())),
    ])
}

fn config_with_user_ana() -> ClusterConfig {
    ClusterConfig { people: BTreeMap::from([("ana".into(), Default::default())]), ..config() }
}

/// Returns a page of an empty audit log.
fn empty_audit_page() -> AuditPage {
    let end = AuditHead::default().end;
    AuditPage { entries: Vec::new(), start: end, end, through: Some(0) }
}

#[tokio::test]
async fn scope_resolves_in_any_case_and_by_full_name() {
    let cluster = cluster();
    let expected = run(&cluster, "cryptorun replication status --tier warm --group global").await;
    assert!(
        expected.out.contains("warm/global") && !expected.out.contains("warm/eu"),
        "{expected:?}"
    );
    for line in [
        "cryptorun replication status --tier warm/global",
        "cryptorun replication status --tier WARM --group Global",
        "cryptorun replication status --tier Warm/GLOBAL --group global",
    ] {
        assert_eq!(run(&cluster, line).await, expected, "{line}");
    }
}

#[tokio::test]
async fn unknown_scope_error_lists_known_scopes() {
    for line in [
        "cryptorun replication status --group golbal",
        "cryptorun replication status --tier cold",
        "cryptorun replication history --tier warm/golbal",
        "cryptorun warm digest --group golbal",
    ] {
        let ran = run(&cluster(), line).await;
        assert_eq!((ran.exit, ran.out.as_str()), (Exit::Usage, ""), "{line}");
        assert!(ran.err.contains("known: warm/eu, warm/global"), "{line}: {}", ran.err);
    }
    let known = run(&cluster(), "cryptorun replication history --tier warm/eu").await;
    assert_eq!((known.exit, known.out.as_str()), (Exit::Done, "this scope has no promotions\n"));
}

#[test]
fn full_scope_name_determines_the_group() {
    assert!("warm/global".parse::<TierOrScope>().is_ok());
    assert!("tepid/global".parse::<TierOrScope>().is_err());
    assert_eq!(parse_warm_group("warm/eu").unwrap(), "eu");
    assert_eq!(parse_warm_group("eu").unwrap(), "eu");
    assert!(parse_warm_group("cold/eu").is_err());
}

#[tokio::test]
async fn unknown_user_is_a_usage_error() {
    let ran = run(&cluster(), "cryptorun audit who anna").await;
    assert_eq!(ran.exit, Exit::Usage, "{ran:?}");
    assert!(ran.err.starts_with("error: unknown identity 'anna'; known: "), "{}", ran.err);
    for known in ["ana", "Ana", "spiffe://demo/cryptorun/demo/person/-/ana"] {
        let ran = run(&cluster(), &format!("cryptorun audit who {known}")).await;
        assert_eq!(ran.exit, Exit::Done, "{known}: {ran:?}");
    }
}

#[tokio::test]
async fn symbol_is_requested_by_its_canonical_name() {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let log = requests.clone();
    let candles = async move |Query(query): Query<BTreeMap<String, String>>| {
        log.lock().unwrap().push((query["symbol"].clone(), query["group"].clone()));
        Json(Candles {
            proven_to: None,
            withheld: Vec::new(),
            warnings: Vec::new(),
            authority: "primary".to_owned(),
            token: Default::default(),
            position: Default::default(),
            staleness: Default::default(),
            watermark: Default::default(),
            rows: Vec::new(),
        })
    };
    let worker = TestNode::Up(Router::new().route("/v1/warm/candles", get(candles)));
    let cluster = MockCluster::of(Router::new()).unlisted_node("w1:7410", worker);
    for symbol in ["btc/usd", "XBT/USD", "BTC-USD"] {
        let line = format!(
            "cryptorun warm get --symbol {symbol} --group {} --worker w1:7410",
            warm_scope()
        );
        assert_eq!(run(&cluster, &line).await.exit, Exit::Done);
    }
    let name = ("BTC/USD".to_owned(), "global".to_owned());
    assert_eq!(*requests.lock().unwrap(), vec![name; 3]);
}
