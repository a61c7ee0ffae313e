//! Tests of behaviour common to all routes: errors, limits, health checks and lease watches.

use super::world::{EAST, World, person, worker};
use axum::body::Body;
use axum::http::Request;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{Problem, Status};
use futures_util::StreamExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

async fn text(world: &World, path: &str) -> (u16, String) {
    let response = world.send(&person("ana"), "GET", path, "").await;
    let status = response.status().as_u16();
    let bytes = axum::body::to_bytes(response.into_body(), 1 << 20).await.unwrap();
    (status, String::from_utf8(bytes.to_vec()).unwrap())
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_get_problem_documents() {
    let world = World::initialized().await;
    let unknown_field = r#"{"tier":"warm","to":"us-west","x":1}"#;
    let misspelled_region = r#"{"tier":"warm","to":"us-wst"}"#;
    let unknown_scope = r#"{"tier":"hot","to":"us-west"}"#;
    let blank_reason = r#"{"tier":"warm","reason":" ","for_ms":5}"#;
    for (method, path, body, status, code, part) in [
        ("GET", "/v1/nothing", "", 404, "not_found", "/v1/openapi.json"),
        ("PUT", "/v1/status", "", 405, "method_not_allowed", "PUT"),
        ("POST", "/v1/promotions", "{", 400, "bad_request", "EOF"),
        ("POST", "/v1/promotions", unknown_field, 400, "bad_request", "`x`"),
        ("POST", "/v1/promotions", misspelled_region, 400, "bad_request", "Did you mean us-west?"),
        ("POST", "/v1/promotions", unknown_scope, 404, "no_scope", "warm/global"),
        ("GET", "/v1/explain?tier=tepid&target=us-west", "", 400, "bad_request", "tepid"),
        ("GET", "/v1/promotions/7", "", 400, "bad_request", "P-7"),
        ("GET", "/v1/promotions/P-9", "", 404, "no_promotion", "P-9"),
        ("GET", "/v1/status?consistency=maybe", "", 400, "bad_request", "maybe"),
        ("GET", "/v1/requests/none", "", 404, "not_found", "none"),
        ("POST", "/v1/pauses", blank_reason, 400, "reason_missing", "to pause"),
    ] {
        let response = world.send(&person("ana"), method, path, body).await;
        let media_type = &response.headers()["content-type"];
        assert_eq!(media_type, "application/problem+json", "{method} {path}");
        let bytes = axum::body::to_bytes(response.into_body(), 1 << 20).await.unwrap();
        let problem: Problem = serde_json::from_slice(&bytes).unwrap();
        assert_eq!(problem.status, status, "{method} {path}: {problem:?}");
        assert_eq!(problem.name(), code, "{method} {path}: {problem:?}");
        assert!(problem.detail.contains(part), "{method} {path}: {}", problem.detail);
    }
}

#[tokio::test(start_paused = true)]
async fn oversized_body_is_rejected() {
    let world = World::initialized().await;
    let body = format!(r#"{{"reason":"{}"}}"#, "x".repeat(crate::http::BODY_BYTES_MAX));
    let path = "/v1/promotions/P-1/cancel";
    let (status, problem) = world.post::<Problem>("ana", path, &body).await;
    assert_eq!((status, problem.name()), (413, "too_large"));
}

#[tokio::test(start_paused = true)]
async fn rate_limit_applies_per_identity() {
    let clock = World::empty().clock;
    let world = World::node(1, EAST, clock, 3);
    world.initialize().await;
    let mut seen = Vec::new();
    for _ in 0..4 {
        seen.push(world.send(&person("ana"), "GET", "/v1/whoami", "").await.status().as_u16());
    }
    assert_eq!(seen, [200, 200, 200, 429]);
    assert_eq!(world.send(&person("ben"), "GET", "/v1/whoami", "").await.status(), 200);
}

#[tokio::test(start_paused = true)]
async fn a_request_without_an_identity_gets_health_and_nothing_else() {
    let world = World::initialized().await;
    for (path, status) in
        [("/live", 200), ("/metrics", 200), ("/v1/status", 403), ("/v1/whoami", 403)]
    {
        let request = Request::get(path).body(axum::body::Body::empty()).unwrap();
        let response = tower::ServiceExt::oneshot(world.router.clone(), request).await.unwrap();
        assert_eq!(response.status(), status, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_without_quorum_is_unready_but_serves_stale_reads() {
    let world = World::initialized().await;
    assert_eq!(text(&world, "/ready").await.0, 200);
    assert_eq!(text(&world, "/leader").await.0, 200);
    world.log.lose_quorum(Some(Millis::secs(9)));
    let (status, body) = text(&world, "/partition").await;
    assert_eq!(status, 200);
    assert!(body.contains(r#""partition_mode":true"#), "{body}");
    assert_eq!(text(&world, "/ready").await.0, 503);
    let (status, body) = text(&world, "/health").await;
    assert_eq!(status, 503);
    assert!(body.contains("isolated_self"), "{body}");
    assert_eq!(text(&world, "/v1/status").await.0, 503);
    let (status, body) = text(&world, "/v1/status?consistency=stale").await;
    assert_eq!(status, 200);
    let status: Status = serde_json::from_str(&body).unwrap();
    assert_eq!((status.at.age, status.at.voters_up), (Millis::secs(9), 1));
    assert_eq!(status.diagnoses[0].class.to_string(), "isolated_self");
}

#[tokio::test(start_paused = true)]
async fn metrics_include_scopes_and_regions() {
    let world = World::initialized().await;
    crate::metrics::export(&world.service, &world.metrics);
    let (_, page) = text(&world, "/metrics").await;
    for line in [
        r#"cryptorun_authority_epoch{tier="warm",group="global"} 0"#,
        r#"cryptorun_people_missing{tier="warm",group="global"} 0"#,
        r#"cryptorun_partition_mode{region="us-east-1"} 0"#,
        r#"cryptorun_region_health_score{region="eu-west-1"} 0"#,
    ] {
        assert!(page.contains(line), "{line} is not in\n{page}");
    }
}

#[tokio::test(start_paused = true)]
async fn quorum_loss_is_exported_as_a_page_only_after_the_detection_time() {
    let world = World::initialized().await;
    crate::metrics::export(&world.service, &world.metrics);
    for (seconds, pages) in [(0, false), (29, false), (600, true)] {
        world.log.lose_quorum(Some(Millis::secs(seconds)));
        let (_, page) = text(&world, "/metrics").await;
        let series = r#"cryptorun_diagnoses{class="isolated_self",severity="page"} 1"#;
        assert_eq!(page.contains(series), pages, "after {seconds} s:\n{page}");
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_wait_index_is_400_or_503_without_quorum() {
    let world = World::initialized().await;
    let (status, problem): (u16, Problem) =
        world.json(&person("ana"), "GET", "/v1/regions?wait_index=99", "").await;
    assert_eq!((status, problem.name()), (400, "bad_request"));
    assert!(problem.detail.contains("no index 99: the last is"), "{}", problem.detail);
    // Without a quorum, the node cannot tell whether the requested log index exists.
    world.log.lose_quorum(Some(Millis::secs(9)));
    let path = "/v1/regions?wait_index=99&consistency=stale";
    let (status, problem): (u16, Problem) = world.json(&person("ana"), "GET", path, "").await;
    assert_eq!((status, problem.name()), (503, "not_ready"));
}

#[tokio::test(start_paused = true)]
async fn a_watcher_of_leases_gets_the_state_then_changes_then_progress() {
    let world = World::initialized().await;
    let response = world.send(&worker(EAST), "GET", "/v1/leases", "").await;
    let mut body = response.into_body().into_data_stream();
    let mut next =
        async || String::from_utf8(body.next().await.unwrap().unwrap().to_vec()).unwrap();
    let first = next().await;
    assert!(first.starts_with("event: state\n"), "{first}");
    assert!(first.contains("warm/eu") && first.contains("warm/global"), "{first}");
    // Skip the keep-alive messages, which are SSE comments. The progress event arrives within ten seconds.
    let progress = loop {
        let text = next().await;
        if !text.starts_with(':') {
            break text;
        }
    };
    assert!(progress.starts_with("event: progress\n"), "{progress}");
    assert!(progress.contains(r#""leases":[]"#), "{progress}");
    world.stop.cancel();
    let drained = async { while body.next().await.is_some() {} };
    assert!(tokio::time::timeout(Duration::from_secs(1), drained).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn body_is_fully_read_before_an_error_response() {
    let world = World::initialized().await;
    for path in ["/v1/promotions/none/approve", "/v1/rules/none/deny", "/v1/nowhere"] {
        let read = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&read);
        let pieces = (0..50).map(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            Ok::<_, std::io::Error>(" ".repeat(8 << 10))
        });
        let body = Body::from_stream(futures_util::stream::iter(pieces));
        let status = world.stream(&person("ana"), "POST", path, body).await.status().as_u16();
        let seen = (status / 100, read.load(Ordering::Relaxed));
        assert_eq!(seen, (4, 50), "{path}: a client that is still sending would miss the response");
    }
}

#[tokio::test(start_paused = true)]
async fn every_answer_without_a_quorum_states_its_age() {
    let world = World::initialized().await;
    world.log.lose_quorum(Some(Millis::secs(7)));
    let query = "?tier=warm&target=us-west&scope=warm/global&since=2025-01-01T00:00:00Z&until=2025-01-01T00:01:00Z";
    let mut local = 0;
    for route in crate::routes::ROUTES
        .iter()
        .filter(|it| it.method == "get" && it.path != "/v1/openapi.json")
    {
        let id = if route.path.starts_with("/v1/rules") { "R-1" } else { "P-1" };
        let values = [
            ("{tier}", "warm"),
            ("{group}", "global"),
            ("{region}", EAST),
            ("{id}", id),
            ("{seq}", "1"),
            ("{key}", "a"),
            ("{guest}", "a"),
        ];
        let path = values
            .iter()
            .fold(route.path.to_owned(), |path, (name, value)| path.replace(name, value));
        for (caller, option) in
            [(person("ana"), ""), (person("ana"), "&consistency=stale"), (worker(EAST), "")]
        {
            let response = world.send(&caller, "GET", &format!("{path}{query}{option}"), "").await;
            if response.status().is_success() {
                assert_eq!(
                    response
                        .headers()
                        .get("cryptorun-local-age")
                        .unwrap_or_else(|| panic!("{path}")),
                    "7000"
                );
                local += 1;
            }
        }
    }
    assert!(local > 20, "{local}");
    assert_eq!(text(&world, "/v1/whoami").await.0, 503);
}
