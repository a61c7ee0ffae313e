use super::fixtures::{self, NOW};
use super::world::{NODES, Script, TestConsole, between};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{CoverageState, IdSpan, MissingTrades, SourceCoverage};
use serde_json::{Value, json};

const HOUR: u64 = 3_600_000;

pub fn source(symbol: &str) -> SourceCoverage {
    SourceCoverage {
        quality: None,
        staleness: None,
        region: NODES[0].into(),
        scope: fixtures::warm_scope(),
        venue: "kraken".to_owned(),
        symbol: symbol.to_owned(),
        state: CoverageState::Complete,
        expected: None,
        holes: Vec::new(),
        lost: Vec::new(),
        confirmed_to: WallTime(NOW),
    }
}

pub fn serve(script: &mut Script, coverage: Vec<SourceCoverage>, candles: Vec<Value>) {
    let response = |rows: Vec<Value>| {
        json!({
            "region": NODES[0], "authority": "primary", "token": Token::NONE, "position": Position::START,
            "staleness": 0, "watermark": NOW, "tables": {}, "rows": rows,
        })
    };
    script.data.insert("/v1/data/coverage", json!(coverage));
    script.data.insert("/v1/data/candles", response(candles));
    script.data.insert("/v1/data/factors", response(Vec::new()));
}

fn hours_ago(hours: u64) -> WallTime {
    WallTime((NOW / HOUR - hours) * HOUR)
}

fn candle(hours: u64, complete: bool) -> Value {
    json!({
        "venue": "kraken", "symbol": "ZEC/USD", "interval": "1h", "time": hours_ago(hours).to_string(),
        "open": "1", "high": "1", "low": "1", "close": "1", "volume": "1", "quote_volume": "1",
        "trades": 2, "closed": hours > 0, "complete": complete, "revision": 0,
    })
}

#[tokio::test(start_paused = true)]
async fn heat_map_is_complete_only_where_candles_and_coverage_agree() {
    let missing = |hours| {
        let at = hours_ago(hours);
        vec![MissingTrades { ids: IdSpan { first: 1, last: 2 }, from: at, to: at }]
    };
    let damaged = SourceCoverage {
        state: CoverageState::Repairing,
        lost: missing(4),
        holes: missing(3),
        ..source("ZEC/USD")
    };
    let silent = SourceCoverage {
        state: CoverageState::Unknown,
        confirmed_to: hours_ago(1),
        ..source("XRP/USD")
    };
    let healthy = (0..40).map(|n| source(&format!("A{n:02}/USD")));
    let candles =
        vec![candle(4, true), candle(3, true), candle(2, true), candle(1, false), candle(0, false)];
    let world =
        TestConsole::start(|it| serve(it, healthy.chain([damaged, silent]).collect(), candles))
            .await;

    let page = world.page("data").await;
    let rows = between(&page, "<tr id=\"symbol-", "</tr>");
    let last_cells =
        |row: usize, count: usize| between(rows[row], ":00: ", ",").split_off(24 - count);
    assert!(rows[0].starts_with("ZEC/USD") && rows[1].starts_with("XRP/USD"), "problems first");
    assert_eq!(
        last_cells(0, 6),
        ["no trades stored", "lost", "repairing", "complete", "not proven complete", "still open"]
    );
    assert_eq!(last_cells(1, 3), ["no trades stored", "unknown", "unknown"]);
    assert!(
        page.contains("no worker of us-west-2 is running"),
        "a region without a worker is not complete"
    );

    let filtered = world.page("data?filter=a39-usd&page=7").await;
    assert_eq!(between(&filtered, "<tr id=\"symbol-", "\""), ["A39/USD"]);
}

#[tokio::test(start_paused = true)]
async fn scan_shows_liquidity_and_keeps_its_filters_as_text() {
    let row = json!({
        "venue": "kraken", "symbol": "ZEC/USD", "as_of": hours_ago(0).to_string(), "price": 2.0, "complete": false,
        "status": "halted", "turnover_24h": 1_500_000.0, "bid_depth_2": 9_000.0, "ask_depth_2": 12_000.0,
        "depth_complete_2": false,
    });
    let world = TestConsole::start(|it| {
        serve(it, vec![source("ZEC/USD")], Vec::new());
        it.data.get_mut("/v1/data/factors").unwrap()["rows"] = json!([row]);
    })
    .await;

    let page = world
        .page("market?sort=spread_mean_bps&min_turnover=250k&status=halted&min_depth=%22%3E%3Cb%3E")
        .await;
    for part in [
        "halted</span>",
        "<td>1.50m</td>",
        "≥9.00k",
        "aria-sort=\"ascending\"",
        "scan --sort spread --order asc --min-turnover 250k --status halted",
        "Not applied: ",
    ] {
        assert!(page.contains(part), "{part} is not in {page}");
    }
    assert!(!page.contains("\"><b>"));
    assert!(world.page("market?sort=x&order=y").await.contains("scan --sort 24h --order desc"));
}

#[tokio::test(start_paused = true)]
async fn scan_charts_its_leader_and_hides_rows_that_are_not_current() {
    let row = |symbol: &str, hours: u64| {
        let [time, as_of] = [0, hours].map(|it| hours_ago(it).to_string());
        json!({
            "venue": "kraken", "symbol": symbol, "time": time, "as_of": as_of, "last_trade": as_of, "price": 2.0,
            "complete": true, "current": hours == 0,
        })
    };
    let world = TestConsole::start(|it| {
        serve(
            it,
            vec![source("ADA/USD"), source("ZEC/USD")],
            vec![candle(2, true), candle(1, true)],
        );
        it.data.get_mut("/v1/data/factors").unwrap()["rows"] =
            json!([row("ZEC/USD", 0), row("OLD/USD", 72)]);
    })
    .await;
    let page = world.page("market").await;
    for part in ["ZEC/USD · kraken · 1h", "data-address=\"./market?symbol=ZEC", "Show them"] {
        assert!(page.contains(part), "{part} is not in {page}");
    }
    assert!(!page.contains("OLD/USD"));
    assert!(world.page("market?status=any").await.contains("3 days ago"));
}
