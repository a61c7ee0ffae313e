//! Tests of `warm scan`.

use super::harness::{MockCluster, TestNode, assert_contains, run, run_on, serve};
use super::rendering::sessions;
use axum::Router;
use axum::routing::MethodRouter;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::token::Token;
use cryptorun_view::terminal::TerminalInfo;
use insta::assert_snapshot;
use serde_json::{Value, json};

const SCAN: &str = "cryptorun warm scan --worker w1:7410";

fn response(rows: &[Value]) -> Value {
    json!({
        "region": "us-east-1", "authority": "primary", "token": Token::NONE, "position": Position::START,
        "staleness": 0, "watermark": 1_767_225_600_000_u64, "tables": {}, "rows": rows,
    })
}

/// Returns a row as release 0.3.0 serves it, with more fields.
fn row(symbol: &str, price: f64, more: Value) -> Value {
    let mut row = json!({
        "venue": "kraken", "symbol": symbol, "as_of": "2026-01-01T00:00:00Z", "price": price, "return_1h": 0.0123,
        "return_4h": -0.102, "return_12h": 0.31, "return_24h": 1.05, "return_7d": -0.25, "rsi": 61.2,
        "atr": price / 50.0, "vwap": price, "relative_volume": 1.5, "complete": true,
    });
    row.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    row
}

fn cluster(factors: MethodRouter) -> MockCluster {
    let lookback = json!([{
        "id": "", "kind": "lookback", "state": "running", "by": "", "since": 0, "until": 0, "sources": 200,
        "sources_ready": 37, "steps": 9, "steps_left": 5, "rows": 0, "omissions": [],
    }]);
    let worker =
        Router::new().route("/v1/data/factors", factors).route("/v1/cold/fetches", serve(lookback));
    let mut listed = sessions();
    listed[0].holds[0].scope = "cold/global".parse().unwrap();
    MockCluster::with_routes([("/v1/sessions", serve(listed))])
        .unlisted_node("w1:7410", TestNode::Up(worker))
}

#[tokio::test(start_paused = true)]
async fn table_fits_the_terminal_and_marks_lower_bounds_and_revisions() {
    let liquid = |is_complete: bool, revised: bool| {
        json!({
            "turnover_24h": 123_456_789.0, "spread_mean_bps": 12.34, "bid_depth_2": 2_500_000.0, "ask_depth_2": 45_600.0,
            "depth_complete_2": is_complete, "last_trade": "2025-12-31T23:57:00Z", "revised": revised, "status": "trading",
        })
    };
    let rows = [
        row("BTC/USD", 104_321.5, liquid(false, false)),
        row("PEPE/USD", 0.000_012_345, liquid(true, true)),
        row(
            "NEW/USD",
            2.0,
            json!({"complete": false, "reason": "estimated: return_24h, return_7d"}),
        ),
        row("OLD/USD", 2.0, json!({"complete": false, "status": "delisted"})),
    ];
    let cluster = cluster(serve(response(&rows)));
    let terminal = TerminalInfo { width: Some(120), ..TerminalInfo::default() };
    let table = async |options: &str| {
        let ran = run_on(&cluster, &format!("{SCAN} {options}"), terminal, "").await;
        assert!(ran.out.lines().all(|line| line.chars().count() <= 120), "{ran:?}");
        ran.out.split_once('\n').unwrap().1.to_owned()
    };
    assert_snapshot!(table("").await, @r"
    VENUE   SYMBOL    PRICE         1H      4H       24H        7D        RSI  RVOL  TURNOVER  SPREAD  DEPTH   INPUT
    kraken  BTC/USD   104322        +1.23%  -10.20%  +105.00%   -25.00%   61   1.50  123m      12.3    ≥45.6k  complete
    kraken  PEPE/USD  0.0000123450  +1.23%  -10.20%  +105.00%   -25.00%   61   1.50  123m      12.3    45.6k   complete*
    kraken  NEW/USD   2.00000       +1.23%  -10.20%  ~+105.00%  ~-25.00%  61   1.50  –         –       –       estimated
    kraken  OLD/USD   2.00000       +1.23%  -10.20%  +105.00%   -25.00%   61   1.50  –         –       –       delisted
    SPREAD is in basis points · DEPTH is the thinner side (±2 %, or as its title says) · ≥: the book ends sooner
    ~: estimated from fetched or imported candles that lack minutes or the quote volume
    *: revised, since an input was stored or changed after that time
    hidden: vwap, atr, 12h; see --columns, or -o csv for all factors
    ");
    let sorted = table("--sort vwap --traded-within 5m").await;
    assert!(["VWAP", "LAST_TRADE", "180 s ago"].iter().all(|it| sorted.contains(it)), "{sorted}");
    assert_contains(
        &table("--columns atr,24h --as-of 2026-01-01").await,
        "AS OF                 VENUE   SYMBOL    ATR",
    );
    assert_contains(&run(&cluster, &format!("{SCAN} -o csv")).await.out, "depth_complete_0_5");
}

#[tokio::test(start_paused = true)]
async fn options_become_the_parameters_of_the_api() {
    for (options, parameters) in [
        ("", "sort=return_24h&order=desc&limit=20"),
        (
            "--sort spread --min-turnover $1.5m --max-spread 0.07% --min-depth 10k --traded-within 2m --status Trading,halted",
            "sort=spread_mean_bps&order=asc&limit=20&min_turnover=1500000&max_spread_bps=7&min_depth=10000&traded_within=120000ms&status=trading%2Chalted",
        ),
        (
            "--sort depth --since 2026-01-01 --until 2026-01-02 --every 4h -o csv",
            "sort=depth_2&order=desc&every=4h&since=2026-01-01T00:00:00Z&until=2026-01-02T00:00:00Z&format=csv",
        ),
    ] {
        let cluster = cluster(serve(response(&[])));
        run(&cluster, &format!("{SCAN} {options}")).await;
        assert_eq!(
            cluster.sent_requests()[0],
            format!("w1:7410 GET /v1/data/factors?group=global&symbols=&venues=&{parameters}")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn missing_rows_are_explained() {
    let cluster = cluster(serve(response(&[])));
    let ran = run(&cluster, SCAN).await;
    assert_contains(
        &ran.out,
        "no pair has a closed candle yet\nhistory is being fetched, and 37 of 200 pairs have theirs",
    );
    assert_contains(
        &run(&cluster, &format!("{SCAN} --min-depth 1k")).await.out,
        "no pair passes the filters",
    );
}

#[tokio::test(start_paused = true)]
async fn rows_that_are_not_current_are_shown_on_request_with_their_age() {
    let frozen = json!({"current": false, "status": "unfollowed", "complete": false, "time": "2026-01-04T00:00:00Z"});
    let mut body =
        response(&[row("BTC/USD", 2.0, json!({"current": true})), row("OLD/USD", 2.0, frozen)]);
    body["warnings"] = json!(["too early"]);
    let cluster = cluster(serve(body));
    let usual = run(&cluster, SCAN).await;
    assert!(!usual.out.contains("OLD/USD") && usual.out.contains("add --all"), "{usual:?}");
    assert_contains(&usual.err, "warning: too early");
    for options in ["--all", "--status unfollowed", "--symbol OLD/USD", "--all --min-depth 0.4"] {
        assert_contains(
            &run(&cluster, &format!("{SCAN} {options}")).await.out,
            "3 days  unfollowed",
        );
    }
    assert_contains(&run(&cluster, &format!("{SCAN} -o csv")).await.out, "OLD/USD");
}
