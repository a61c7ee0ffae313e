//! Tests of name resolution: letter case, full names and typos.

use super::fixtures::{config, promotion, shown, status, warm};
use super::world::{Cluster, Node, run};
use axum::extract::Query;
use axum::routing::get;
use axum::{Json, Router};
use cryptorun_core::model::audit::AuditHead;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::wire::{AuditPage, Candles};
use cryptorun_view::args::{TierOrScope, warm_group};
use cryptorun_view::exit::Exit;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

fn cluster() -> Cluster {
    Cluster::of(
        Router::new()
            .route("/v1/status", get(async || Json(status())))
            .route("/v1/promotions", get(async || Json(vec![shown(promotion())])))
            .route("/v1/config", get(async || Json(with_ana())))
            .route("/v1/audit", get(async || Json(nothing()))),
    )
}

fn with_ana() -> ClusterConfig {
    ClusterConfig { people: BTreeMap::from([("ana".into(), Default::default())]), ..config() }
}

/// Returns a page of an empty audit log.
fn nothing() -> AuditPage {
    let end = AuditHead::default().end;
    AuditPage { entries: Vec::new(), start: end, end, through: Some(0) }
}

#[tokio::test]
async fn a_scope_is_found_in_any_letter_case_and_by_its_whole_name() {
    let cluster = cluster();
    let told = run(&cluster, "cryptorun replication status --tier warm --group global").await;
    assert!(told.out.contains("warm/global") && !told.out.contains("warm/eu"), "{told:?}");
    for line in [
        "cryptorun replication status --tier warm/global",
        "cryptorun replication status --tier WARM --group Global",
        "cryptorun replication status --tier Warm/GLOBAL --group global",
    ] {
        assert_eq!(run(&cluster, line).await, told, "{line}");
    }
}

#[tokio::test]
async fn a_scope_that_nobody_has_lists_those_there_are() {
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
fn a_whole_name_leaves_no_doubt_about_the_group() {
    assert!("warm/global".parse::<TierOrScope>().is_ok());
    assert!("tepid/global".parse::<TierOrScope>().is_err());
    assert_eq!(warm_group("warm/eu"), Ok("eu".to_owned()));
    assert_eq!(warm_group("eu"), Ok("eu".to_owned()));
    assert!(warm_group("cold/eu").is_err());
}

#[tokio::test]
async fn a_person_whom_nobody_knows_is_a_slip_and_not_somebody_who_did_nothing() {
    let ran = run(&cluster(), "cryptorun audit who anna").await;
    assert_eq!(ran.exit, Exit::Usage, "{ran:?}");
    assert!(ran.err.starts_with("error: unknown identity 'anna'; known: "), "{}", ran.err);
    for known in ["ana", "Ana", "spiffe://demo/cryptorun/demo/person/-/ana"] {
        let ran = run(&cluster(), &format!("cryptorun audit who {known}")).await;
        assert_eq!(ran.exit, Exit::Done, "{known}: {ran:?}");
    }
}

#[tokio::test]
async fn a_symbol_is_asked_for_by_the_name_that_it_is_kept_under() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let log = asked.clone();
    let candles = async move |Query(query): Query<BTreeMap<String, String>>| {
        log.lock().unwrap().push((query["symbol"].clone(), query["group"].clone()));
        Json(Candles {
            proven_to: None,
            withheld: Vec::new(),
            authority: "primary".to_owned(),
            token: Default::default(),
            position: Default::default(),
            staleness: Default::default(),
            watermark: Default::default(),
            rows: Vec::new(),
        })
    };
    let worker = Node::Up(Router::new().route("/v1/warm/candles", get(candles)));
    let cluster = Cluster::of(Router::new()).hidden("w1:7410", worker);
    for symbol in ["btc/usd", "XBT/USD", "BTC-USD"] {
        let line =
            format!("cryptorun warm get --symbol {symbol} --group {} --worker w1:7410", warm());
        assert_eq!(run(&cluster, &line).await.exit, Exit::Done);
    }
    let name = ("BTC/USD".to_owned(), "global".to_owned());
    assert_eq!(*asked.lock().unwrap(), vec![name; 3]);
}
