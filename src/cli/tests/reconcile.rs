//! Tests of `reconcile plan` and `reconcile apply`.

use super::fixtures::{NOW, at, fork, region, warm_scope};
use super::harness::{MockCluster, TestNode, assert_contains, run, serve};
use super::rendering::sessions;
use axum::{Json, Router};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::reconcile::{End, Fates, Order, Reconciliation};
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{
    Accepted, CandleRow, ForkStatus, ReconcileRequest, ReconciledRow, ReconciliationPlan,
};
use cryptorun_view::exit::Exit;
use insta::assert_snapshot;
use std::sync::{Arc, Mutex};

pub fn row(trades: u64) -> CandleRow {
    CandleRow {
        taker_buy_volume: None,
        complete: true,
        quality: None,
        reason: String::new(),
        clock: None,
        price_break: false,
        venue: "kraken".to_owned(),
        symbol: "BTC/USD".to_owned(),
        open_time: WallTime(NOW),
        open: "91234.5".to_owned(),
        high: "91240.0".to_owned(),
        low: "91230.1".to_owned(),
        close: "91239.9".to_owned(),
        volume: "1.25000000".to_owned(),
        trades,
        state: "closed".to_owned(),
        revision: 0,
    }
}

/// Returns a cluster with one fork to merge, and the list of merge requests that it receives.
fn cluster(quarantined: u64) -> (MockCluster, Arc<Mutex<Vec<ReconcileRequest>>>) {
    let fates = Fates { merged: 2, duplicate: 1, superseded: 4, quarantined };
    let forks = Hash([0x4c; 32]);
    let plan = ReconciliationPlan {
        scope: warm_scope(),
        region: region("us-east-1"),
        position: Position { seq: 812, ..Position::START },
        forks: vec![ForkStatus { region: region("us-west-2"), scope: warm_scope(), fork: fork() }],
        digest: forks,
        fates,
        trades: 3,
        rows: vec![ReconciledRow {
            leads: Some(row(17)),
            becomes: Some(row(20)),
            quarantined: Vec::new(),
        }],
        unheard: Vec::new(),
    };
    let worker = Router::new().route("/v1/warm/reconciliation", serve(plan));
    let requests: Arc<Mutex<Vec<ReconcileRequest>>> = Arc::default();
    let known = Reconciliation {
        scope: warm_scope(),
        order: Order { id: 900, forks, is_automatic: false },
        by: "ana".into(),
        reason: "looked".into(),
        at: at(0),
        ended: Some((End::Settled { fates, trades: 3, at: Position::START }, at(400))),
    };
    let log = requests.clone();
    let order = async move |Json(request): Json<ReconcileRequest>| {
        log.lock().unwrap().push(request);
        Json(Accepted { index: 900, outcome: Outcome::Done })
    };
    let control = Router::new()
        .route("/v1/sessions", serve(sessions()))
        .route("/v1/reconciliations", serve([known]).post(order));
    (MockCluster::of(control).unlisted_node("w1:7410", TestNode::Up(worker)), requests)
}

#[tokio::test]
async fn plan_shows_changes_and_the_apply_command() {
    let ran = run(&cluster(0).0, "cryptorun reconcile plan --tier warm").await;
    assert_eq!((ran.exit, ran.err.as_str()), (Exit::Done, ""), "{ran:?}");
    assert_snapshot!(ran.out, @r#"
    forks 4c4c4c4c: 1 in warm/global, compared with us-east-1 at record 812
    7 rows: 2 merged, 1 duplicate, 4 superseded, 0 quarantined; 3 trades that are missing
    MINUTE                SYMBOL            TRADES  LOW      HIGH     VOLUME
    2026-01-02T14:02:31Z  BTC/USD  leads    17      91230.1  91240.0  1.25000000
    2026-01-02T14:02:31Z  BTC/USD  becomes  20      91230.1  91240.0  1.25000000
    to do it: cryptorun reconcile apply --tier warm --group global --forks 4c4c4c4c --reason "…"
    "#);
}

#[tokio::test]
async fn scripted_apply_must_name_the_reviewed_forks() {
    let (cluster, requests) = cluster(0);
    let apply = "cryptorun reconcile apply --tier warm --reason looked";
    for (line, expected) in [
        (apply.to_owned(), "a script must name the forks that it reviewed"),
        (format!("{apply} --forks 4c4d"), "the forks are 4c4c4c4c, not '4c4d'"),
    ] {
        let ran = run(&cluster, &line).await;
        assert!(ran.exit == Exit::Usage && ran.err.contains(expected), "{ran:?}");
    }
    assert!(requests.lock().unwrap().is_empty());
    let ran = run(&cluster, &format!("{apply} --forks 4c4c")).await;
    assert_eq!(ran.exit, Exit::Done, "{ran:?}");
    assert_eq!(requests.lock().unwrap()[0].forks, Hash([0x4c; 32]));
    assert_snapshot!(ran.out, @r"
    warm/global 2026-01-02T14:02:31Z by ana: looked
      7 rows: 2 merged, 1 duplicate, 4 superseded, 0 quarantined; 3 trades that were missing, by record 0
    ");
}

#[tokio::test]
async fn merge_with_quarantined_rows_exits_1() {
    let (cluster, _) = cluster(1);
    let line = "cryptorun reconcile apply --tier warm --reason looked --forks 4c4c4c4c";
    let ran = run(&cluster, line).await;
    assert_eq!(ran.exit, Exit::CheckFailed, "{ran:?}");
    assert_contains(&ran.out, "kept for review: cryptorun reviews list");
}
