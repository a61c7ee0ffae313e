//! Tests of the client against endpoints that redirect, are down, refuse, or lose the response.

use super::fixtures::{problem, promotion, promotion_status, status};
use super::harness::{MockCluster, TestNode, assert_contains, run, serve};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::command::{CommandResult, Outcome};
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::types::time::{Millis, Profile, Timing};
use cryptorun_core::wire::Accepted;
use cryptorun_core::wire::RosterStatus;
use cryptorun_view::exit::Exit;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const FAILOVER_COMMAND: &str = "cryptorun replication failover --tier warm --promote us-west \
                   --demote us-east --dry-run=false --reason test";

fn status_router() -> Router {
    Router::new().route("/v1/status", serve(status()))
}

fn problem_response(status: u16, kind: &str, detail: &str) -> Response {
    let code = StatusCode::from_u16(status).unwrap();
    (code, Json(problem(status, kind, detail))).into_response()
}

/// The mock cluster's idempotency keys and their outcomes, in order of arrival.
type RequestLog = Arc<Mutex<Vec<(String, CommandResult)>>>;

/// Returns a router that responds to promotion requests with `answer`, and records each idempotency key once.
fn promotion_router(log: RequestLog, answer: CommandResult) -> Router {
    let outcome = answer.clone();
    let open = async move |State(log): State<RequestLog>, headers: HeaderMap| {
        let key = headers["idempotency-key"].to_str().unwrap().to_owned();
        let mut log = log.lock().unwrap();
        if !log.iter().any(|(known, _)| *known == key) {
            log.push((key, outcome.clone()));
        }
        match outcome {
            Ok(outcome) => {
                (StatusCode::ACCEPTED, Json(Accepted { index: 7, outcome })).into_response()
            }
            Err(refusal) => problem_response(409, refusal.kind(), &refusal.to_string()),
        }
    };
    let known = async |State(log): State<RequestLog>,
                       axum::extract::Path(key): axum::extract::Path<String>| {
        match log.lock().unwrap().iter().find(|(k, _)| *k == key) {
            Some((_, answer)) => {
                Json(serde_json::json!({"index": 7, "answer": answer})).into_response()
            }
            None => problem_response(404, "not_found", "no such request"),
        }
    };
    Router::new()
        .route("/v1/promotions", post(open))
        .route("/v1/promotions/P-3", get(async || Json(promotion_status(promotion()))))
        .route("/v1/requests/{key}", get(known))
        .with_state(log)
}

fn promotion_opened_result() -> CommandResult {
    Ok(Outcome::Promotion { id: PromotionId(3), people_missing: 1 })
}

#[tokio::test]
async fn endpoints_are_tried_in_order_and_each_failure_is_listed() {
    let cluster = MockCluster::default()
        .node("a:1", TestNode::Down)
        .node("b:1", TestNode::Up(status_router()))
        .node("c:1", TestNode::Up(status_router()));
    assert_eq!(run(&cluster, "cryptorun replication status").await.exit, Exit::Done);
    assert_eq!(cluster.sent_requests().len(), 2, "{:?}", cluster.sent_requests());

    let busy = Router::new().route(
        "/v1/status",
        get(async || problem_response(503, "no_leader", "no leader is known to this node")),
    );
    let gone = MockCluster::default().node("a:1", TestNode::Down).node("b:1", TestNode::Up(busy));
    let ran = run(&gone, "cryptorun replication status").await;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Unreachable, ""));
    assert_eq!(
        ran.err,
        "error: no endpoint could serve the request\n  a:1: connection refused\n  b:1: no leader is known to this \
         node\nhint: nothing was changed, and it is safe to retry; to query one node without a quorum: \
         cryptorun status --local\n"
    );
}

/// Returns a follower that reaches no leader until `after` has passed.
fn electing(router: Router, after: Duration) -> TestNode {
    let elected_at = tokio::time::Instant::now() + after;
    let guard = move |request: axum::extract::Request, next: axum::middleware::Next| async move {
        match (tokio::time::Instant::now() < elected_at, request.method() == "GET") {
            (true, true) => problem_response(503, "no_quorum", "no quorum confirmed the read"),
            (true, false) => problem_response(503, "no_leader", "no leader is known to this node"),
            (false, _) => next.run(request).await,
        }
    };
    TestNode::Up(router.layer(axum::middleware::from_fn(guard)))
}

#[tokio::test(start_paused = true)]
async fn requests_outlast_the_longest_election_but_do_not_wait_for_a_cluster_that_is_down() {
    let longest = Timing::of(Profile::Wan).raft_failover(Millis(300)).to_duration();
    let cluster = |router| {
        MockCluster::default().node("a:1", TestNode::Down).node("b:1", electing(router, longest))
    };
    let ran = run(&cluster(status_router()), "cryptorun replication status").await;
    assert_eq!(ran.exit, Exit::Done, "{ran:?}");
    let accept = post(async || Json(Accepted { index: 7, outcome: Outcome::Done }));
    let client = cluster(Router::new().route("/v1/pauses", accept)).client();
    assert_eq!(client.change(Method::Post, "/v1/pauses", &()).await.unwrap().index, 7);

    let begun = tokio::time::Instant::now();
    let down = MockCluster::default().node("a:1", TestNode::Down);
    assert_eq!(run(&down, "cryptorun replication status").await.exit, Exit::Unreachable);
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test]
async fn local_queries_only_the_first_endpoint() {
    let cluster = MockCluster::default()
        .node("a:1", TestNode::Down)
        .node("b:1", TestNode::Up(status_router()));
    let ran = run(&cluster, "cryptorun replication status --local").await;
    assert_eq!(ran.exit, Exit::Unreachable);
    assert_eq!(cluster.sent_requests(), ["a:1 GET /v1/status?consistency=stale"]);
}

#[tokio::test]
async fn a_redirect_leads_to_the_leader() {
    let elsewhere = async || {
        let to = [(header::LOCATION, "https://l:9/v1/promotions")];
        (StatusCode::TEMPORARY_REDIRECT, to)
    };
    let follower = Router::new()
        .route("/v1/promotions", post(elsewhere))
        .route("/v1/promotions/P-3", serve(promotion_status(promotion())));
    let log = RequestLog::default();
    let cluster = MockCluster::of(follower).unlisted_node(
        "l:9",
        TestNode::Up(promotion_router(log.clone(), promotion_opened_result())),
    );
    let ran = run(&cluster, FAILOVER_COMMAND).await;
    assert_eq!(ran.exit, Exit::Pending, "{ran:?}");
    let sent = cluster.sent_requests();
    let posts: Vec<_> = sent.iter().filter(|it| it.contains(" POST ")).collect();
    assert_eq!(posts, ["a:1 POST /v1/promotions", "l:9 POST /v1/promotions"]);
    assert_eq!(log.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn redirect_loop_is_abandoned() {
    let to = |host: &str| {
        let location = format!("https://{host}/v1/status");
        Router::new().route(
            "/v1/status",
            get(async move || (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)])),
        )
    };
    let cluster = MockCluster::of(to("b:1")).unlisted_node("b:1", TestNode::Up(to("a:1")));
    let ran = run(&cluster, "cryptorun replication status").await;
    assert_eq!(ran.exit, Exit::Unreachable);
    assert_contains(&ran.err, "redirected more than 3 times");
}

#[tokio::test(start_paused = true)]
async fn lost_response_is_recovered_by_idempotency_key() {
    let log = RequestLog::default();
    let cluster = MockCluster::default().node(
        "a:1",
        TestNode::LosesResponses(promotion_router(log.clone(), promotion_opened_result())),
    );
    let ran = run(&cluster, FAILOVER_COMMAND).await;
    assert_eq!(ran.exit, Exit::Pending, "{ran:?}");
    assert_contains(&ran.out, "P-3 waits for 1 more user");
    assert_eq!(cluster.sent_requests().iter().filter(|line| line.contains("POST")).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn refusal_is_reported_even_if_its_response_was_lost() {
    let refusal =
        cryptorun_core::model::refusal::Refusal::AlreadyAsked { promotion: PromotionId(2) };
    let log = RequestLog::default();
    let cluster = MockCluster::default()
        .node("a:1", TestNode::LosesResponses(promotion_router(log, Err(refusal))));
    let ran = run(&cluster, FAILOVER_COMMAND).await;
    assert_eq!(
        (ran.exit, ran.err.as_str()),
        (Exit::Refused, "refused: this move has already been requested, as P-2\n")
    );
}

#[tokio::test(start_paused = true)]
async fn unreceived_request_is_resent_with_the_same_key() {
    let black_hole =
        Router::new().fallback(async || problem_response(503, "no_leader", "no leader"));
    let log = RequestLog::default();
    let cluster = MockCluster::default()
        .node("a:1", TestNode::LosesResponses(black_hole))
        .node("b:1", TestNode::Up(promotion_router(log.clone(), promotion_opened_result())));
    let ran = run(&cluster, FAILOVER_COMMAND).await;
    assert_eq!(ran.exit, Exit::Pending, "{ran:?}");
    let log = log.lock().unwrap();
    assert_eq!(log.len(), 1, "one key, one request");
}

#[tokio::test(start_paused = true)]
async fn unknown_outcome_is_reported_with_its_idempotency_key() {
    let black_hole =
        Router::new().fallback(async || problem_response(503, "no_leader", "no leader"));
    let black_hole = black_hole.route("/v1/roster", super::harness::serve(RosterStatus::default()));
    let cluster = MockCluster::default().node("a:1", TestNode::LosesResponses(black_hole));
    let ran = run(&cluster, &format!("{FAILOVER_COMMAND} --request my-key")).await;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Unknown, ""));
    assert_eq!(
        ran.err,
        "error: outcome unknown: request my-key was sent and no response arrived\n  a:1: no \
         leader\nhint: it may have taken effect; check with: cryptorun replication history\n      \
         the same command with --request my-key takes effect at most once\n"
    );
    assert_eq!(
        cluster.sent_requests().iter().filter(|l| l.ends_with("POST /v1/promotions")).count(),
        1
    );
}

#[tokio::test]
async fn refusals_keep_their_message_and_map_to_exit_codes() {
    for (status, kind, exit, prefix) in [
        (409, "not_the_holder", Exit::Refused, "refused"),
        (403, "not_allowed", Exit::Refused, "refused"),
        (400, "unknown_region", Exit::Usage, "error"),
        (404, "no_scope", Exit::Usage, "error"),
    ] {
        let router = Router::new().route(
            "/v1/promotions",
            post(async move || problem_response(status, kind, "so and so")),
        );
        let ran = run(&MockCluster::of(router), FAILOVER_COMMAND).await;
        assert_eq!((ran.exit, ran.err), (exit, format!("{prefix}: so and so\n")), "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn busy_server_is_asked_again_after_the_wait_that_it_names() {
    let begun = tokio::time::Instant::now();
    let answer = get(move || async move {
        match begun.elapsed() < Duration::from_secs(5) {
            true => (StatusCode::TOO_MANY_REQUESTS, [(header::RETRY_AFTER, "3")]).into_response(),
            false => Json(7).into_response(),
        }
    });
    let cluster = MockCluster::with_routes([("/v1/number", answer)]);
    assert_eq!(cluster.client().get::<u8>("/v1/number").await.ok(), Some(7));
    assert_eq!((begun.elapsed().as_secs(), cluster.sent_requests().len()), (6, 3));
}
