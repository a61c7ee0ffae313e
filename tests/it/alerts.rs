//! Checks that the shipped alerts and their `promtool` tests are complete. `promtool` itself runs in `.ci/full`.

use cryptorun_core::model::slo::Objective;
use serde_yaml_ng::Value;

const RULES: &str = include_str!("../../config/prometheus/alerts.yaml");
const TESTS: &str = include_str!("../../config/prometheus/alerts.test.yaml");
const FIRING_ALERTS_QUERY: &str = r#"count by (alertname) (ALERTS{alertstate="firing"})"#;

fn items(list: &Value) -> &[Value] {
    list.as_sequence().map_or(&[], Vec::as_slice)
}

/// Returns whether `test` shows that no alert fires, then that `alert` fires, then that none fires again.
fn shows_alert_firing_and_clearing(test: &Value, alert: &str) -> bool {
    let steps @ [before, during, after] = items(&test["promql_expr_test"]) else { return false };
    let minute = |step: &Value| step["eval_time"].as_str()?.strip_suffix('m')?.parse::<u64>().ok();
    let labels = format!(r#"{{alertname="{alert}"}}"#);
    steps.iter().all(|step| step["expr"] == FIRING_ALERTS_QUERY)
        && steps.iter().map(minute).is_sorted_by(|a, b| a.is_some() && a < b)
        && [before, after].iter().all(|step| items(&step["exp_samples"]).is_empty())
        && items(&during["exp_samples"]).iter().any(|sample| sample["labels"] == labels)
}

#[test]
fn every_alert_is_tested_silent_firing_and_cleared() {
    let [rules, tests] = [RULES, TESTS].map(|text| serde_yaml_ng::from_str::<Value>(text).unwrap());
    let rules = items(&rules["groups"]).iter().flat_map(|group| items(&group["rules"]));
    let alerts: Vec<&str> = rules.filter_map(|rule| rule["alert"].as_str()).collect();
    assert_eq!(alerts.len(), RULES.matches("- alert:").count());
    let is_tested = |alert: &str| {
        items(&tests["tests"]).iter().any(|test| shows_alert_firing_and_clearing(test, alert))
    };
    let untested: Vec<_> = alerts.into_iter().filter(|alert| !is_tested(alert)).collect();
    assert!(untested.is_empty(), "add a life cycle to the rules' tests for {untested:?}");
}

#[test]
fn the_limits_of_service_levels_never_page() {
    let rules = serde_yaml_ng::from_str::<Value>(RULES).unwrap();
    let levels =
        items(&rules["groups"]).iter().find(|it| it["name"] == "cryptorun-levels").unwrap();
    for rule in levels["rules"].as_sequence().unwrap() {
        assert_eq!(rule["labels"]["severity"], "ticket", "{:?}", rule["alert"]);
    }
}

#[test]
fn the_recovery_alert_uses_the_limits_of_the_objectives() {
    for objective in Objective::ALL {
        let series =
            format!(r#"cryptorun_slo_breach_seconds{{objective="{}"}} > "#, objective.as_str());
        let limit = RULES.lines().find_map(|line| line.split_once(&series)?.1.parse::<u64>().ok());
        assert_eq!(
            limit,
            objective.thresholds().max_breach_duration.map(|it| it.0 / 1_000),
            "{objective:?}"
        );
    }
}
