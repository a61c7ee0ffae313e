//! Tests of the output of `universe`.

use super::harness::{MockCluster, assert_contains, run, serve};
use cryptorun_view::exit::Exit;
use serde_json::json;

/// Returns a cluster in which `cold/global` shares the pairs of `warm/global`.
fn cluster() -> MockCluster {
    let rule = |scope: &str, shares: Option<&str>| {
        json!({
            "scope": scope, "venue": "kraken", "named": ["BTC/USD"], "shares": shares, "pairs": 1,
            "rule": { "patterns": ["*/USD"], "exclude": [], "min_turnover": 100_000, "top": null },
            "evaluated": true, "problem": "no \u{1b}[2K route", "recorded_since": 86_400_000,
        })
    };
    let row = |scope: &str| {
        json!({
            "scope": scope, "venue": "kraken", "symbol": "LUNA/USD", "since": 86_400_000,
            "until": 172_800_000, "ended_by": "delisted",
        })
    };
    let rules = [rule("warm/global", None), rule("cold/global", Some("warm/global"))];
    let body = json!({ "rules": rules, "rows": [row("warm/global"), row("cold/global")] });
    MockCluster::with_routes([("/v1/universe", serve(body))])
}

#[tokio::test]
async fn shared_pairs_are_listed_once_with_the_rule_and_its_problem() {
    let ran = run(&cluster(), "cryptorun universe --history").await;
    assert_eq!(ran.out.matches("LUNA/USD").count(), 1, "{ran:?}");
    let rule = "by the rule */USD, turnover from 100k · always BTC/USD · cannot update: no \\u{1b}[2K route";
    assert_contains(&ran.out, rule);
    assert_contains(&ran.out, "cold/global at kraken: the pairs of warm/global");
}

#[tokio::test]
async fn filters_apply_to_csv_whose_header_is_the_same_without_rows() {
    let header = "scope,venue,symbol,since,until,ended_by\n";
    let ran = run(&cluster(), "cryptorun universe --tier cold --symbol luna-usd -o csv").await;
    assert_eq!(
        ran.out,
        format!("{header}cold/global,kraken,LUNA/USD,86400000,172800000,delisted\n")
    );
    assert_eq!(run(&cluster(), "cryptorun universe --venue OKX -o csv").await.out, header);
    for line in ["cryptorun universe --venue krakn", "cryptorun universe --group none"] {
        assert_eq!(run(&cluster(), line).await.exit, Exit::Usage, "{line}");
    }
}

#[tokio::test]
async fn time_before_the_record_begins_is_pointed_out() {
    let early = run(&cluster(), "cryptorun universe --at 1970-01-01").await;
    assert_contains(&early.err, "recorded only from 1970-01-02T00:00:00Z");
    assert_eq!(run(&cluster(), "cryptorun universe --at 1970-01-02").await.err, "");
}
