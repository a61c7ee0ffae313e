//! Tests of how API responses are rendered.

pub use super::fixtures::sessions;
use super::fixtures::{
    self, completed_promotion, dry_run, explanation, promotion, promotion_status,
    region_lost_status, status,
};
use super::harness::{CliOutput, MockCluster, TestNode, assert_contains, run, run_on, serve};
use super::reconcile::row;
use crate::output::screen::Screen;
use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use cryptorun_core::controller::refusal_ledger::RefusedSpan;
use cryptorun_core::model::change::Change;
use cryptorun_core::model::decision::{Choice, Decision, Verdict};
use cryptorun_core::model::loss::Loss;
use cryptorun_core::model::promotion::{Kind, PromotionId};
use cryptorun_core::model::scope::Phase;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{
    Afterwards, CandleRow, Candles, LeaseEvent, LeaseState, Refusals, RegionStatus, SimulatedAsk,
    SimulatedMoment, Simulation, Status,
};
use cryptorun_view::exit::Exit;
use cryptorun_view::terminal::TerminalInfo;
use insta::assert_snapshot;
use std::collections::BTreeMap;

pub fn regions() -> Vec<RegionStatus> {
    let shipped = cryptorun_core::types::region::SHIPPED_ALIASES.iter();
    shipped
        .map(|(name, aliases)| RegionStatus {
            region: (*name).into(),
            aliases: aliases.iter().map(|a| a.to_string()).collect(),
            link: Default::default(),
            health: 1000,
            inputs: Default::default(),
            report: None,
            reported: None,
        })
        .collect()
}

fn cluster_with_status(status: Status) -> MockCluster {
    MockCluster::with_routes([("/v1/status", serve(status)), ("/v1/regions", serve(regions()))])
}

async fn run_for_stdout(cluster: &MockCluster, line: &str) -> String {
    let ran = run(cluster, line).await;
    assert_eq!((ran.exit, ran.err.as_str()), (Exit::Done, ""), "{line}: {}", ran.out);
    ran.out
}

#[tokio::test]
async fn status_starts_with_a_two_line_summary() {
    assert_snapshot!(run_for_stdout(&cluster_with_status(status()), "cryptorun replication status").await, @r"
    demo · leader us-east-1 · term 4 · index 10733 · 3/3 voters · read 2026-01-02T14:02:31Z, 0.1 s old, via us-east-1
    all within target · YOU: nothing to do

    SCOPE        MODE     PHASE   HOLDER     EPOCH  LEASE  eu-west-1  us-east-1  us-west-2  NEXT
    warm/eu      approve  active  eu-west-1  3      8.1 s  primary    –          –          cannot move: data stays in eu-west-1
    warm/global  approve  active  us-east-1  3      8.1 s  8.0 s ok   primary    8.0 s ok   eu-west-1 ready · us-west-2 ready
    ");
}

#[tokio::test]
async fn unreported_copy_is_not_shown_as_catching_up() {
    let mut status = status();
    let copy = status.scopes[1].regions.values_mut().next().unwrap();
    (copy.role, copy.reported, copy.age) = (Default::default(), None, None);
    copy.level = cryptorun_core::model::slo::Level::Crit;
    let text = run_for_stdout(&cluster_with_status(status), "cryptorun replication status").await;
    assert_eq!(text.matches("no report CRIT").count(), 2, "{text}");
    assert!(!text.contains("catching_up"), "{text}");
}

#[tokio::test]
async fn status_of_one_region_shows_age_behind_and_state() {
    let line = "cryptorun replication status --tier warm --region us-east-1";
    let text = run_for_stdout(&cluster_with_status(status()), line).await;
    assert_snapshot!(text, @r"
    demo · leader us-east-1 · term 4 · index 10733 · 3/3 voters · read 2026-01-02T14:02:31Z, 0.1 s old, via us-east-1
    all within target · YOU: nothing to do

    SCOPE        REGION     ROLE     STATE  AGE    BEHIND  POSITION  REPORTED   FENCED  MODE     PHASE   HOLDER     EPOCH  LEASE
    warm/global  us-east-1  primary  ok     8.0 s  0       812       1.2 s ago  0       approve  active  us-east-1  3      8.1 s
    ");
    let alias = "cryptorun replication status --tier warm --region us-east";
    assert_eq!(run_for_stdout(&cluster_with_status(status()), alias).await, text);
}

#[tokio::test]
async fn status_shows_a_lost_region() {
    assert_snapshot!(run_for_stdout(&cluster_with_status(region_lost_status()), "cryptorun replication status").await, @r"
    demo · leader us-east-1 · term 4 · index 10733 · 3/3 voters · read 2026-01-02T14:02:31Z, 0.1 s old, via us-east-1
    LOST us-east-1 since 2026-01-02T13:59:31Z (180 s; us-west-2 and eu-west-1 agree; no data of it) · YOU: P-2 waits for 1 more user
    link_cut eu-west-1 ⇹ us-east-1 since 2026-01-02T14:02:11Z (20 s), relayed via us-west-2
    warm/global is vacant; warm/global in us-east-1 190 s CRIT

    SCOPE        MODE     PHASE   HOLDER     EPOCH  LEASE  eu-west-1  us-east-1     us-west-2  NEXT
    warm/eu      approve  active  eu-west-1  3      8.1 s  primary    –             –          cannot move: data stays in eu-west-1
    warm/global  approve  vacant  –          3      –      8.0 s ok   primary CRIT  8.0 s ok   eu-west-1: behind is unknown, needs < 90 s · us-west-2 ready

    unsealed warm/global: us-east-1, sealed on first contact
    fork warm-global-0.3-us-east-1 of 14 rows kept in us-east-1
    open: P-2
    ");
    let checked =
        run(&cluster_with_status(region_lost_status()), "cryptorun replication status --check")
            .await;
    assert_eq!(checked.exit, Exit::CheckFailed);
    let healthy = run(&cluster_with_status(status()), "cryptorun replication status --check").await;
    assert_eq!(healthy.exit, Exit::Done);
}

#[tokio::test]
async fn misspelt_region_error_lists_known_regions() {
    let ran =
        run(&cluster_with_status(status()), "cryptorun replication status --region us-est").await;
    assert_eq!(
        ran,
        CliOutput {
            exit: Exit::Usage,
            out: String::new(),
            err: "error: no region 'us-est'; known: eu-west-1 (eu-west, eu-central), us-east-1 \
              (us-east), us-west-2 (us-west). Did you mean us-east?\n"
                .to_owned(),
        }
    );
}

#[tokio::test]
async fn narrow_terminal_truncates_text_and_then_stacks_columns() {
    let cluster = cluster_with_status(status());
    let on = async |width| {
        let terminal = TerminalInfo { width: Some(width), ..TerminalInfo::default() };
        run_on(&cluster, "cryptorun replication status --tier warm", terminal, "").await.out
    };
    let narrow = on(106).await;
    assert!(narrow.lines().skip(3).all(|line| line.chars().count() <= 106), "{narrow}");
    assert_snapshot!(narrow, @r"
    demo · leader us-east-1 · term 4 · index 10733 · 3/3 voters · read 2026-01-02T14:02:31Z, 0.1 s old, via us-east-1
    all within target · YOU: nothing to do

    SCOPE        MODE     PHASE   HOLDER     EPOCH  LEASE  eu-west-1  us-east-1  us-west-2  NEXT
    warm/eu      approve  active  eu-west-1  3      8.1 s  primary    –          –          cannot move: data…
    warm/global  approve  active  us-east-1  3      8.1 s  8.0 s ok   primary    8.0 s ok   eu-west-1 ready ·…
    ");
    assert_snapshot!(on(60).await, @r"
    demo · leader us-east-1 · term 4 · index 10733 · 3/3 voters · read 2026-01-02T14:02:31Z, 0.1 s old, via us-east-1
    all within target · YOU: nothing to do

    SCOPE      warm/eu
    MODE       approve
    PHASE      active
    HOLDER     eu-west-1
    EPOCH      3
    LEASE      8.1 s
    eu-west-1  primary
    us-east-1  –
    us-west-2  –
    NEXT       cannot move: data stays in eu-west-1

    SCOPE      warm/global
    MODE       approve
    PHASE      active
    HOLDER     us-east-1
    EPOCH      3
    LEASE      8.1 s
    eu-west-1  8.0 s ok
    us-east-1  primary
    us-west-2  8.0 s ok
    NEXT       eu-west-1 ready · us-west-2 ready
    ");
}

#[tokio::test]
async fn colour_is_used_only_on_a_terminal() {
    let terminal = TerminalInfo { colour: true, stdout_terminal: true, ..TerminalInfo::default() };
    let line = "cryptorun replication status";
    let coloured = run_on(&cluster_with_status(region_lost_status()), line, terminal, "").await.out;
    assert_contains(&coloured, "\x1b[1;31mLOST us-east-1\x1b[0m");
    let plain = run_for_stdout(&cluster_with_status(region_lost_status()), line).await;
    assert!(!plain.contains('\x1b'));
}

#[tokio::test]
async fn json_and_yaml_output_match_the_api_types() {
    let cluster = cluster_with_status(region_lost_status());
    let json = run_for_stdout(&cluster, "cryptorun replication status -o json").await;
    assert_eq!(serde_json::from_str::<Status>(&json).unwrap(), region_lost_status());
    let yaml = run_for_stdout(&cluster, "cryptorun replication status -o yaml").await;
    assert_eq!(serde_yaml_ng::from_str::<Status>(&yaml).unwrap(), region_lost_status());
}

#[tokio::test]
async fn explain_prints_the_next_command() {
    let router = Router::new().route("/v1/explain", serve(explanation()));
    let line = "cryptorun replication explain --tier warm --target us-west-2";
    assert_snapshot!(run_for_stdout(&MockCluster::of(router), line).await, @r"
    warm/global → us-west-2: a failover would proceed with 1 more user
      ✓ primary  lost for 63 s  needs > 60 s  us-west-2, eu-west-1 agree
      ✓ behind   9 s, 14 rows   needs < 90 s
      ! checks   C7             needs all     us-west-2
      ✗ users    1 of 2         needs 2       ben
    loss: at most 14 candles, over 9.0 s
    to go: 1 more user
    waiting: P-2
    do: cryptorun replication approve P-2
    ");
}

#[tokio::test]
async fn dry_run_prints_the_execute_command() {
    let ask = async || Json(dry_run(Kind::Switchover));
    let router = Router::new().route("/v1/promotions", post(ask));
    let line = "cryptorun replication switchover --tier warm --to us-west-2";
    assert_snapshot!(run_for_stdout(&MockCluster::of(router), line).await, @r"
    dry run: nothing was changed
    plan b7993dee: switchover warm/global us-east-1 → us-west-2 · preflight PASS · drain · reserve · seal · fetch_tail · grant · activate · invalidate_caches · redirect · validate · report
    loss at most 14 candles, over 9.0 s · write pause about 520 ms · needs 2 sealed of 3 sinks · needs 2 approvals, including yours
      ✓ primary  lost for 63 s  needs > 60 s  us-west-2, eu-west-1 agree
      ✓ behind   9 s, 14 rows   needs < 90 s
      ! checks   C7             needs all     us-west-2
      ✗ users    1 of 2         needs 2       ben
    to do it: cryptorun replication switchover --tier warm --to us-west-2 --plan b7993dee --execute
    ");
}

#[tokio::test]
async fn history_lists_promotions_and_shows_details() {
    let cluster = MockCluster::with_routes([
        (
            "/v1/promotions",
            serve([promotion_status(promotion()), promotion_status(completed_promotion())]),
        ),
        ("/v1/promotions/P-3", serve(promotion_status(completed_promotion()))),
    ]);
    assert_snapshot!(run_for_stdout(&cluster, "cryptorun replication history").await, @r"
    ID   ASKED                 KIND        SCOPE        FROM       TO         BY   STATE                  WRITE PAUSE  LOST  REASON
    P-3  2026-01-02T14:02:31Z  switchover  warm/global  us-east-1  us-west-2  ana  waits for 1 more user  –            –     kernel update
    P-3  2026-01-02T14:02:31Z  switchover  warm/global  us-east-1  us-west-2  ana  done                   0.39 s       0     kernel update
    ");
    assert_snapshot!(run_for_stdout(&cluster, "cryptorun replication history P-3").await, @r"
    P-3 switchover warm/global us-east-1 → us-west-2
      asked by  ana, 2026-01-02T14:02:31Z: kernel update
      expires   2026-01-02T14:32:31Z
      approvals 2 of 2: ana and ben
      plan      b7993dee · preflight · drain · reserve · seal · fetch_tail · grant · activate · invalidate_caches · redirect · validate · report
      sinks     2 of eu-west-1, us-east-1 and us-west-2
      loss      0, the approved maximum
      bound     primary yes
      evidence  b26fcc30
      approved  ana 2026-01-02T14:02:31Z
      approved  ben 2026-01-02T14:02:40Z: seen
      agreed    2026-01-02T14:02:40Z
      2026-01-02T14:02:40Z      ✓ preflight 0.06 s
      2026-01-02T14:02:40.070Z  ✓ drain 0.06 s
      2026-01-02T14:02:40.140Z  ✓ reserve 0.06 s
      2026-01-02T14:02:40.210Z  ✓ seal 0.06 s
      2026-01-02T14:02:40.280Z  ✓ fetch_tail 0.06 s: 0 rows
      2026-01-02T14:02:40.350Z  ✓ grant 0.06 s
      2026-01-02T14:02:40.420Z  ✓ activate 0.06 s
      2026-01-02T14:02:40.490Z  ✓ invalidate_caches 0.06 s
      2026-01-02T14:02:40.560Z  – redirect: no driver
      2026-01-02T14:02:40.630Z  ✓ validate 0.06 s
      2026-01-02T14:02:40.700Z  ✓ report 0.06 s
      token     0.4
      holder    w2.0000000000000007
      barrier   820
      start     820
      unsealed  eu-west-1
      loss      0
      lost      0 candles in 0 records, settled
      pause     0.39 s without writes
      moved in  0.71 s
      ended     2026-01-02T14:02:40.710Z
    P-3 done in 0.71 s · write pause 0.39 s · lost 0
    ");
}

fn simulation(reports: u64) -> Simulation {
    let start = WallTime::parse("2025-01-01T00:00:00Z").unwrap();
    let moment = |ms, opened| SimulatedMoment {
        at: WallTime(start.0 + ms),
        decision: fixtures::decision(Kind::Failover),
        opened,
    };
    Simulation {
        scope: fixtures::warm_scope(),
        from: fixtures::region("eu-west-1"),
        to: fixtures::region("us-east-1"),
        reports,
        covered: (reports > 0).then_some((start, WallTime(start.0 + 60_000))),
        moments: if reports > 0 { vec![moment(61_000, Some(PromotionId(2)))] } else { Vec::new() },
        decisions: Hash::of(b"decisions"),
        late: Vec::new(),
        asks: Vec::new(),
        by_policy: None,
    }
}

fn simulated_request(start_s: u64, then: Afterwards) -> SimulatedAsk {
    let start = WallTime::parse("2025-01-01T00:00:00Z").unwrap() + Millis::secs(start_s);
    SimulatedAsk {
        at: start,
        until: start + Millis::secs(40),
        kind: Kind::Failover,
        to: fixtures::region("us-west-2"),
        alone: false,
        reason: "region_lost us-east-1: us-west-2 and eu-west-1 agree".to_owned(),
        loss: Loss::none(),
        then,
    }
}

#[tokio::test]
async fn refusals_show_time_spans_and_unmet_conditions() {
    let start = 1_767_362_400_000;
    let mut decision = Decision { choice: Choice::Refuse, ..fixtures::decision(Kind::Emergency) };
    decision.predicates[0].verdict = Verdict::No;
    decision.changes.push(Change::Wait { span: Millis::secs(12) });
    let refused = Refusals {
        scope: decision.scope.clone(),
        covered: Some((WallTime(start), WallTime(start + 3_600_000))),
        refusals: vec![RefusedSpan {
            since: WallTime(start + 1000),
            until: WallTime(start + 61_000),
            because: "region_lost us-east-1: us-west-2 and eu-west-1 agree".to_owned(),
            decision,
        }],
        left_out: 0,
    };
    let none = Refusals { covered: None, refusals: Vec::new(), ..refused.clone() };
    let line = "cryptorun replication refusals --tier warm";
    let answering =
        |refused: Refusals| MockCluster::with_routes([("/v1/refusals", serve(refused))]);
    assert_snapshot!(run_for_stdout(&answering(refused), line).await, @r"
    warm/global: 2026-01-02T14:00:00Z to 2026-01-02T15:00:00Z

    2026-01-02T14:00:01Z to 2026-01-02T14:01:01Z  us-west-2: an emergency would be refused
      region_lost us-east-1: us-west-2 and eu-west-1 agree
      ✗ primary  lost for 63 s  needs > 60 s  us-west-2, eu-west-1 agree
      to go: 1 more user
      to go: wait for 12 s
    ");
    let ended = run(&answering(none), line).await;
    assert_eq!(ended.exit, Exit::CheckFailed);
}

const SIMULATE_COMMAND: &str = "cryptorun replication simulate --from eu-central --to us-east --tier warm \
                        --window 2025-01-01T00:00:00Z/2025-01-01T06:00:00Z";

#[tokio::test]
async fn simulate_without_reports_exits_1() {
    let router = Router::new().route("/v1/simulations", post(async || Json(simulation(0))));
    let ran = run(&MockCluster::of(router), SIMULATE_COMMAND).await;
    assert_eq!(ran.exit, Exit::CheckFailed);
    assert_eq!(
        ran.out,
        "no reports were recorded in 2025-01-01T00:00:00Z/2025-01-01T06:00:00Z: nothing to replay\n"
    );
}

#[tokio::test]
async fn simulate_shows_each_decision_with_its_predicates() {
    let router = Router::new().route("/v1/simulations", post(async || Json(simulation(90))));
    assert_snapshot!(run_for_stdout(&MockCluster::of(router), SIMULATE_COMMAND).await, @r"
    warm/global eu-west-1 → us-east-1 · 90 reports replayed · 2025-01-01T00:00:00Z to 2025-01-01T00:01:00Z · decisions c54e065f

    2025-01-01T00:01:01Z  a failover would proceed with 1 more user · P-2 was opened
      ✓ primary  lost for 63 s  needs > 60 s  us-west-2, eu-west-1 agree
      ✓ behind   9 s, 14 rows   needs < 90 s
      ! checks   C7             needs all     us-west-2
      ✗ users    1 of 2         needs 2       ben

    asked for: nothing
    ");
}

/// Returns a simulation result in which each of two policies requests two promotions. Only the first promotion is
/// common to both policies.
fn policy_comparison() -> Simulation {
    let recovered = |start_s| simulated_request(start_s, Afterwards::CameBack);
    let asks = vec![recovered(60), simulated_request(600, Afterwards::Moved)];
    let others = vec![recovered(50), recovered(300)];
    Simulation { asks, by_policy: Some(others), moments: Vec::new(), ..simulation(90) }
}

#[tokio::test]
async fn simulate_compares_requests_between_policies() {
    let router = Router::new().route("/v1/simulations", post(async || Json(policy_comparison())));
    assert_snapshot!(run_for_stdout(&MockCluster::of(router), SIMULATE_COMMAND).await, @r"
    warm/global eu-west-1 → us-east-1 · 90 reports replayed · 2025-01-01T00:00:00Z to 2025-01-01T00:01:00Z · decisions c54e065f
    the decision never changed

    asked for: 2, 1 of them while the holder came back
        2025-01-01T00:01:00Z  failover → us-west-2 · loss 0 · the holder came back after 40 s · region_lost us-east-1: us-west-2 and eu-west-1 agree
        2025-01-01T00:10:00Z  failover → us-west-2 · loss 0 · a promotion moved it after 40 s · region_lost us-east-1: us-west-2 and eu-west-1 agree

    with the other policy: 2, 2 of them while the holder came back
        2025-01-01T00:00:50Z  failover → us-west-2 · loss 0 · the holder came back after 40 s · region_lost us-east-1: us-west-2 and eu-west-1 agree
      + 2025-01-01T00:05:00Z  failover → us-west-2 · loss 0 · the holder came back after 40 s · region_lost us-east-1: us-west-2 and eu-west-1 agree
      - 2025-01-01T00:10:00Z  failover → us-west-2 · loss 0 · a promotion moved it after 40 s · region_lost us-east-1: us-west-2 and eu-west-1 agree
    ");
}

#[tokio::test]
async fn simulate_fails_when_unnecessary_requests_exceed_max_false() {
    let by_policy =
        Router::new().route("/v1/simulations", post(async || Json(policy_comparison())));
    let held = Simulation { by_policy: None, ..policy_comparison() };
    let alone = Router::new().route("/v1/simulations", post(async || Json(held)));
    for (router, most, exit) in [
        (&by_policy, 2, Exit::Done),
        (&by_policy, 1, Exit::CheckFailed),
        (&alone, 1, Exit::Done),
        (&alone, 0, Exit::CheckFailed),
    ] {
        let line = format!("{SIMULATE_COMMAND} --max-false {most}");
        assert_eq!(run(&MockCluster::of(router.clone()), &line).await.exit, exit, "{most}");
    }
}

#[tokio::test]
async fn forks_are_listed_with_their_count() {
    assert_snapshot!(run_for_stdout(&cluster_with_status(region_lost_status()), "cryptorun replication forks list").await, @r"
    NAME                       SCOPE        REGION     TOKEN  RECORDS  ROWS  BYTES
    warm-global-0.3-us-east-1  warm/global  us-east-1  0.3    813–814  14    2048
    ");
    let none =
        run_for_stdout(&cluster_with_status(status()), "cryptorun replication forks list").await;
    assert_eq!(none, "no forks\n");
}

#[tokio::test]
async fn candles_come_from_the_holder_or_from_the_region_that_is_named() {
    let worker = |authority: &str| {
        let candles = Candles {
            proven_to: None,
            withheld: Vec::new(),
            warnings: Vec::new(),
            authority: authority.to_owned(),
            token: Token { incarnation: 0, epoch: 3 },
            position: Position { seq: 812, hash: Hash::ZERO },
            staleness: Millis::secs(8),
            watermark: WallTime(fixtures::NOW),
            rows: vec![CandleRow { state: "revised".to_owned(), revision: 1, ..row(17) }],
        };
        TestNode::Up(Router::new().route("/v1/warm/candles", serve(candles)))
    };
    let control = Router::new()
        .route("/v1/sessions", serve(sessions()))
        .route("/v1/regions", serve(regions()));
    let cluster = MockCluster::of(control)
        .unlisted_node("w1:7410", worker("primary"))
        .unlisted_node("w2:7410", worker("replica"));
    let line = "cryptorun warm get --symbol BTC/USD --since 2026-01-01T00:00:00Z --limit 5";
    assert_snapshot!(run_for_stdout(&cluster, line).await, @r"
    primary · token 0.3 · position 812 · 8.0 s old · complete to 2026-01-02T14:02:31Z
    OPENED                VENUE   SYMBOL   OPEN     HIGH     LOW      CLOSE    VOLUME      TRADES  STATE
    2026-01-02T14:02:31Z  kraken  BTC/USD  91234.5  91240.0  91230.1  91239.9  1.25000000  17      revised (1)
    ");
    let there = run_for_stdout(&cluster, &format!("{line} --region us-west -o json")).await;
    assert_eq!(serde_json::from_str::<Candles>(&there).unwrap().authority, "replica");
    let asked = "w1:7410 GET /v1/warm/candles?group=global&symbol=BTC%2FUSD&limit=5\
                 &since=2026-01-01T00:00:00Z";
    assert_eq!(cluster.sent_requests()[1..3], ["w1:7410 GET /v1/certs", asked]);
    let no_worker = run(&cluster, "cryptorun warm get --symbol BTC/USD --region eu-west").await;
    assert_eq!(no_worker.exit, Exit::CheckFailed);
    let expected = "error: no worker in eu-west-1 with a session serves warm/global";
    assert!(no_worker.err.starts_with(expected), "{}", no_worker.err);
}

/// Serves the two lease changes that follow the index in `watch_from`.
async fn leases(Query(query): Query<BTreeMap<String, u64>>) -> Response {
    let event = |index: u64| {
        let mut lease = LeaseState {
            scope: fixtures::warm_scope(),
            phase: Phase::Active,
            holder: Some(fixtures::region("us-east-1")),
            session: None,
            token: Token { incarnation: 0, epoch: index },
            assigned: fixtures::region("us-east-1"),
        };
        if index.is_multiple_of(2) {
            (lease.phase, lease.holder) = (Phase::Vacant, None);
        }
        let event = LeaseEvent { index, leases: vec![lease], valid: Vec::new(), elapsed_ms: 0 };
        let data = serde_json::to_string(&event).unwrap();
        format!("event: change\nid: {index}\ndata: {data}\n\n")
    };
    let from = query.get("watch_from").copied().unwrap_or(0);
    (from + 1..from + 3).map(event).collect::<String>().into_response()
}

#[tokio::test(start_paused = true)]
async fn watch_resumes_after_the_last_shown_index() {
    let cluster = MockCluster::with_routes([("/v1/leases", get(leases))]);
    let ran = run(&cluster, "cryptorun replication watch --count 3").await;
    assert_eq!(ran.exit, Exit::Done);
    assert_snapshot!(ran.out, @r"
    1         change  warm/global   active    us-east-1   token 0.1  assigned us-east-1
    2         change  warm/global   vacant    –           token 0.2  assigned us-east-1
    3         change  warm/global   active    us-east-1   token 0.3  assigned us-east-1
    ");
    let asked = ["a:1 GET /v1/leases", "a:1 GET /v1/leases?watch_from=2"];
    assert_eq!(cluster.sent_requests(), asked);
    let json = run(&cluster, "cryptorun replication watch --from-index 7 --count 1 -o json").await;
    assert_eq!(serde_json::from_str::<LeaseEvent>(&json.out).unwrap().index, 8);
}

#[test]
fn closed_pipe_ends_the_command_quietly() {
    let closed = || Box::new(super::output::FailingWriter(std::io::ErrorKind::BrokenPipe));
    let input = Box::new(std::io::empty());
    let mut screen = Screen::new(TerminalInfo::default(), closed(), closed(), input);
    let failure = screen.line("more").unwrap_err();
    assert_eq!((failure.exit(), failure.text().as_str()), (Exit::Done, ""));
}
