//! Tests of a node's metrics and the alerting rules that use them.

use super::scenario::Scenario;
use super::signed_approvals::{enable, sign};
use super::world::{EAST, World, person};
use crate::metrics;
use cryptorun_core::model::promotion::{PromotionId, StepState};
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::types::ssh::PrivateKey;
use cryptorun_core::wire::{RuleAsked, RuleRequest, Status};
use cryptorun_platform::metrics::Metrics;

const ALERTS: &str = include_str!("../../../config/prometheus/alerts.yaml");
const ALERT_TESTS: &str = include_str!("../../../config/prometheus/alerts.test.yaml");

/// The counters that belong to network listeners and workers, which this test fixture does not run. These counters also
/// start at zero.
const COUNTED_ELSEWHERE: [&str; 6] = [
    "cryptorun_data_consistency_errors_total",
    "cryptorun_quarantine_total",
    "cryptorun_history_files_total",
    "cryptorun_event_log_skipped_bytes_total",
    "cryptorun_tls_refused_total",
    "cryptorun_trades_lost_total",
];

#[tokio::test(start_paused = true)]
async fn counters_used_by_alerts_start_at_zero() {
    let world = World::initialized().await;
    metrics::export(&world.service, &world.metrics);
    let page = world.metrics.render();
    let tested: Vec<(&str, &str)> = ALERT_TESTS
        .lines()
        .filter_map(|line| line.split_once("series: '")?.1.split_once("', values: '"))
        .filter(|(series, _)| series.contains("_total"))
        .collect();
    let watched = ALERTS.split("increase(").skip(1).filter_map(|rest| rest.split_once(['[', '{']));
    for (counter, _) in watched {
        let (series, values) = tested
            .iter()
            .find(|(series, _)| series.starts_with(counter))
            .unwrap_or_else(|| panic!("{counter} is in no test of the alerts"));
        assert!(values.starts_with("0x"), "{series} begins with {values}");
        let series = series.replace(",instance=\"a\"", "").replace("{instance=\"a\"}", "");
        if !COUNTED_ELSEWHERE.contains(&counter) {
            assert!(page.contains(&format!("\n{series} 0\n")), "no {series} 0 in\n{page}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn steps_are_counted_from_the_start_of_the_process() {
    let mut scenario = Scenario::start().await;
    metrics::export(&scenario.world.service, &scenario.world.metrics);
    scenario.advance(10).await;
    let begun = scenario.world.metrics.render();
    scenario.lose_region(EAST, 75).await;
    scenario.approve_as_two_users(PromotionId(1)).await;
    scenario.advance(60).await;
    let (machine, _) = scenario.world.log.machine();
    let moved = &machine.promotions()[&PromotionId(1)];
    let over =
        |state: &StepState| matches!(state, StepState::Done { .. } | StepState::Skipped { .. });
    let steps = moved.steps.iter().filter(|record| over(&record.state)).count();
    assert!(steps > 5, "{:?}", moved.steps);
    let name = "cryptorun_replication_plan_steps_total";
    let counter = format!("{name}{{tier=\"warm\",from=\"{EAST}\",to=\"{}\"}}", moved.to);
    assert!(begun.contains(&format!("{counter} 0\n")), "{begun}");
    let page = scenario.world.metrics.render();
    assert!(page.contains(&format!("{counter} {steps}\n")), "{page}");
    assert_eq!(page, scenario.world.metrics.render(), "each is counted once");
    let later = Metrics::new();
    metrics::export(&scenario.world.service, &later);
    assert!(!later.render().contains(&counter), "a new process begins anew");
}

#[tokio::test(start_paused = true)]
async fn risks_to_the_roster_show_in_metrics_and_in_every_users_status() {
    let world = World::initialized().await;
    metrics::export(&world.service, &world.metrics);
    let gauges = || {
        let all = &world.metrics;
        all.render();
        [&all.signed_approvals, &all.roster_approvers_missing, &all.roster_recoveries_pending]
            .map(|gauge| gauge.get([]).unwrap())
    };
    let advises = async |command: &str| {
        let status: Status = world.get("ben", "/v1/status").await;
        status.todo.iter().any(|line| line.contains(command))
    };
    let request = async |change| {
        let request = RuleRequest { change: RuleAsked::Roster(change), reason: None };
        world.service.propose_rule(&person("eve"), None, request).await.unwrap();
    };
    assert_eq!(gauges(), [0.0, 0.0, 0.0]);
    enable(&world).await;
    assert_eq!(gauges(), [1.0, 0.0, 0.0]);
    assert!(!advises("cryptorun user").await && !advises("replication deny").await);

    request(RosterChange::Suspend { user: "ana".into() }).await;
    sign(&world, "eve", ProposalId::Rule(RuleId(2))).await.unwrap();
    assert_eq!(gauges(), [1.0, 1.0, 0.0]);
    assert!(advises("user reinstate ana").await && advises("user invite ben").await);

    let key = PrivateKey::from_seed([7; 32]).public_key();
    request(RosterChange::Recover {
        lost: "ana".into(),
        user: "ana".into(),
        key,
        unsigned: false,
        tls: None,
    })
    .await;
    assert_eq!(gauges(), [1.0, 1.0, 1.0]);
    assert!(advises("cryptorun replication deny R-3").await);
}
