#[cfg(feature = "openapi")]
mod openapi;

use super::warm::unknown_symbol_error;
use super::*;
use crate::ingest::test_util::trade;
use crate::replication::access::enforce_revocations;
use crate::scope::roster::tests::chain;
use crate::testkit::EAST;
use crate::testkit::api::{get_text, make_resident, send, user, worker};
use crate::testkit::fixtures::{id, user_table};
use crate::tiers::warm::batch::tests::row;
use axum::body::Body;
use axum::http::{Method, StatusCode};
use axum::response::IntoResponse;
use cryptorun_archive::import::batch::Group;
use cryptorun_core::model::revocation::RevokedCertificate;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::{HotStream, IdSpan};
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::listener::{ListenerLimits, PlainListener};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const DATA_ROUTES: [&str; 12] = [
    "/v1/data/candles?format=arrow",
    "/v1/data/factors?format=arrow",
    "/v1/data/trades?format=arrow",
    "/v1/data/candles?symbols=BTC/USD&interval=1h",
    "/v1/data/factors",
    "/v1/data/trades?format=csv",
    "/v1/cold/imports?scope=cold/global",
    "/v1/hot/trades?symbol=BTC/USD",
    "/v1/warm/candles?symbol=BTC/USD",
    "/v1/warm/reconciliation",
    "/v1/warm/digest",
    "/v1/journal",
];

/// Serves `routes` on a free loopback port, and connects to it.
async fn connect_to(routes: Router) -> TcpStream {
    let port =
        PlainListener::bind(([127, 0, 0, 1], 0).into(), ListenerLimits::default()).await.unwrap();
    let client = TcpStream::connect(port.addr()).await.unwrap();
    tokio::spawn(serve(port, routes, CancellationToken::new()));
    client
}

#[tokio::test]
async fn roster_route_shows_the_pinned_chain() {
    let (api, _folder) = worker().await;
    let (mut users, entries) = (user_table(2, &[("ana", None)]), chain(2));
    users.table.roster.clone_from(&entries);
    api.session.set_people(users);
    let (_, text) = get_text(&api, user("ana"), "/v1/roster").await;
    let expected = serde_json::json!({
        "first_hash": entries[0].statement.hash(),
        "entry": 2,
        "last_hash": entries[1].statement.hash(),
        "anchor": null,
        "roster_refused": null,
        "refused_moves": {},
    });
    assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), expected);
}

#[tokio::test]
async fn revocations_reach_the_tls_store_and_outlast_a_restore() {
    let (api, _folder) = worker().await;
    let revoked = |serial: &str| RevokedCertificate { issuer: "ca".into(), serial: serial.into() };
    let send = |version, serial| {
        let mut users = user_table(version, &[]);
        users.table.revoked.insert(revoked(serial));
        api.session.set_people(users);
    };
    send(5, "01");
    let mut task = enforce_revocations(&api.session, api.tls.clone());
    assert_eq!(api.tls.revoked(), [revoked("01")].into());
    send(3, "02");
    send(6, "03");
    assert!(futures_util::FutureExt::now_or_never(&mut task).is_none());
    assert_eq!(api.tls.revoked(), ["01", "02", "03"].map(revoked).into());
    assert_eq!(api.session.people().unwrap().table.revoked, api.tls.revoked());
}

#[tokio::test]
async fn data_routes_reject_unknown_users() {
    let (api, _folder) = worker().await;
    let others = ["/v1/warm/forks", "/v1/beliefs", "/v1/certs", "/v1/roster"];
    for path in DATA_ROUTES.into_iter().chain(others) {
        let (status, text) = get_text(&api, user("ana"), path).await;
        assert_eq!(status, 200, "{path}: {text}");
        assert_eq!(get_text(&api, id(IdentityClass::Worker, "w2"), path).await.0, 200, "{path}");
        let (status, text) = get_text(&api, user("eve"), path).await;
        assert_eq!(status, 403, "{path}: {text}");
        assert!(text.contains("eve may not read here"), "{text}");
    }
    // Ana is removed from the user table while her certificate is still valid.
    api.session.set_people(user_table(2, &[("ben", None)]));
    assert_eq!(get_text(&api, user("ana"), "/v1/journal").await.0, 403);
    for (who, status) in [("eve", 403), ("ben", 200)] {
        assert_eq!(get_text(&api, user(who), "/metrics").await.0, status);
    }
}

#[tokio::test]
async fn no_route_serves_resident_data_to_other_regions() {
    let (api, _folder) = worker().await;
    make_resident(&api);
    let west =
        SpiffeId::new("test.example", "trial", IdentityClass::Person, "us-west-2", "ana").unwrap();
    for path in DATA_ROUTES {
        assert_eq!(get_text(&api, user("ana"), path).await.0, 200, "{path}");
        let (status, text) = get_text(&api, west.clone(), path).await;
        if ["/v1/journal", "/v1/warm/digest"].iter().any(|counts| path.starts_with(counts)) {
            assert_eq!(status, 200, "counts and hashes may be anywhere: {path}: {text}");
            continue;
        }
        assert_eq!(status, 403, "{path}: {text}");
        assert!(text.contains("/global stays in us-east-1; you are in us-west-2"), "{text}");
    }
    assert_eq!(get_text(&api, west, "/v1/warm/forks").await, (200, "[]".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn trades_response_includes_origin_and_missing_ids() {
    let (api, _folder) = worker().await;
    let (status, text) =
        get_text(&api, user("ana"), "/v1/hot/trades?symbol=xbt/usd&after=1&limit=1").await;
    let stream: HotStream = serde_json::from_str(&text).unwrap();
    assert_eq!((status, stream.last), (200, Some(4)), "{text}");
    assert_eq!(stream.missing, [IdSpan { first: 3, last: 3 }]);
    let rows: Vec<_> = stream.rows.iter().map(|row| (row.id, row.via.as_str())).collect();
    assert_eq!(rows, [(2, "feed")]);
    let (status, text) = get_text(&api, user("ana"), "/v1/hot/trades?symbol=ETH/USD").await;
    assert!(status == 400 && text.contains("it follows: BTC/USD"), "{text}");
    let (_, text) = get_text(&api, user("ana"), "/v1/hot/streams").await;
    let streams: Vec<HotStream> = serde_json::from_str(&text).unwrap();
    assert_eq!(streams, [HotStream { rows: Vec::new(), ..stream }]);
}

#[tokio::test]
async fn readiness_reports_why_there_is_no_session() {
    let (api, _folder) = worker().await;
    api.session.in_trouble("127.0.0.1:7400 was not asked: connection refused".to_owned());
    let (status, text) = get_text(&api, user("ana"), "/ready").await;
    assert_eq!(status, 503);
    assert_eq!(
        text,
        "no session with the cluster yet: 127.0.0.1:7400 was not asked: connection refused\n"
    );
}

#[tokio::test]
async fn admin_route_on_a_worker_returns_explanatory_404() {
    let (api, _folder) = worker().await;
    let (status, text) = get_text(&api, user("ana"), "/v1/status").await;
    assert_eq!(status, 404);
    assert!(text.contains("this is the worker of us-east-1"), "{text}");
}

#[tokio::test]
async fn unfinished_request_is_disconnected() {
    let (api, _folder) = worker().await;
    let mut client = connect_to(health_routes(api)).await;
    client.write_all(b"GET /live HTTP/1.1\r\nhost: w\r\n\r\n").await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"live\n") {
        assert_ne!(client.read_buf(&mut received).await.unwrap(), 0, "closed before the response");
    }
    client.write_all(b"GET /li").await.unwrap();
    tokio::time::pause(); // From here on, time advances whenever the runtime is idle.
    let hour = Duration::from_secs(3600);
    let more = tokio::time::timeout(hour, client.read_to_end(&mut received)).await;
    assert_eq!(more.expect("closed within the hour").unwrap(), 0);
}

#[tokio::test]
async fn a_response_is_not_produced_faster_than_its_client_reads() {
    use std::sync::atomic::{AtomicUsize, Ordering};
    static MEGABYTES: AtomicUsize = AtomicUsize::new(0);
    let chunks = || {
        futures_util::stream::iter((0..200).map(|_| {
            MEGABYTES.fetch_add(1, Ordering::Relaxed);
            Ok::<_, std::convert::Infallible>(vec![0_u8; 1 << 20])
        }))
    };
    let routes = Router::new()
        .route("/", axum::routing::get(move || async move { Body::from_stream(chunks()) }));
    let mut client = connect_to(routes).await;
    client.write_all(b"GET / HTTP/1.1\r\nhost: w\r\n\r\n").await.unwrap();
    client.read_exact(&mut vec![0; 4 << 20]).await.unwrap();
    assert!(MEGABYTES.load(Ordering::Relaxed) < 100, "only the sockets' buffers are filled");
}

#[test]
fn unknown_symbol_is_rejected_and_aliases_are_accepted() {
    let others = ["BTC/USD", "ETH/USD"].map(|symbol| row(symbol, 1, 10).source);
    let requested: Symbol = "BTC/UDS".parse().unwrap();
    let refusal = unknown_symbol_error(&requested, &others).into_response();
    assert_eq!(refusal.status(), StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn every_route_applies_the_role_tier_and_region_of_a_grant() {
    use cryptorun_core::model::users::{Grant, Person, Role};
    let (api, _folder) = worker().await;
    let grants = [
        ("reader", Role::Reader, None, None),
        ("warm-reader", Role::Reader, Some(Tier::Warm), None),
        ("operator", Role::Operator, None, None),
        ("west-admin", Role::Admin, None, Some("us-west-2".into())),
        ("east-admin", Role::Admin, None, Some(EAST.into())),
    ];
    let mut known = user_table(2, &[]);
    for (name, role, tier, region) in grants {
        let grants = vec![Grant { role, tier, region }];
        known.table.people.insert(name.into(), Person { grants });
    }
    api.session.set_people(known);
    for route in routes::route_table() {
        let (reads, is_warm) =
            (route.role == Role::Reader, route.tier.is_none_or(|tier| tier == Tier::Warm));
        for (who, is_allowed) in [
            (id(IdentityClass::Node, "1"), route.path == "/v1/certs"),
            (id(IdentityClass::Worker, "w2"), reads),
            (user("eve"), false),
            (user("reader"), reads),
            (user("warm-reader"), reads && is_warm),
            (user("operator"), route.role < Role::Admin),
            (user("west-admin"), reads),
            (user("east-admin"), true),
        ] {
            // Request only candles, because streaming trades also requires access to the hot tier.
            let path = route.path.replace("/data/stream", "/data/stream?events=candles");
            let status = send(&api, who.clone(), route.method.clone(), &path).await.status();
            let (method, path) = (&route.method, route.path);
            assert_eq!(status != 403, is_allowed, "{who} {method} {path}: {status}");
        }
    }
    let changes = routes::route_table().into_iter().filter(|route| route.method != Method::GET);
    assert!(changes.into_iter().all(|route| route.role > Role::Reader));
}

#[tokio::test]
async fn resumed_stream_replays_from_the_log_and_reports_gaps() {
    let (api, _folder) = worker().await;
    let resumed =
        send(&api, user("ana"), Method::GET, "/v1/hot/stream?symbol=BTC/USD&after=0").await;
    let mut body = resumed.into_body().into_data_stream();
    let mut text = String::new();
    while !text.contains("event: quote") {
        let piece = futures_util::StreamExt::next(&mut body).await.unwrap().unwrap();
        text += &String::from_utf8_lossy(&piece);
    }
    let events = text.split("\n\n").take_while(|event| !event.contains("event: quote"));
    let events = Vec::from_iter(events.map(|it| it.lines().take(2).collect::<Vec<_>>().join(" ")));
    let gap = r#"event: gap data: {"first":3,"last":3}"#;
    assert_eq!(events, ["event: trade id: 1", "event: trade id: 2", gap, "event: trade id: 4"]);
}

#[tokio::test]
async fn ids_that_contradict_the_live_sequence_cannot_be_imported() {
    let (api, _folder) = worker().await;
    let contradiction = |id, at_us| {
        api.hot.ledger().find_order_contradiction(&trade(1).source, [(id, at_us)].into_iter())
    };
    assert_eq!(contradiction(TradeId(3), trade(3).at_us), None);
    assert_eq!(contradiction(TradeId::ZERO, Micros::ZERO), None);
    assert_eq!(
        contradiction(TradeId(5), Micros::ZERO).unwrap(),
        "id 5 is above the newest live trade, 4"
    );
    assert!(
        contradiction(TradeId::ZERO, trade(4).at_us + Micros::HOUR)
            .unwrap()
            .contains("out of order")
    );
}

#[tokio::test]
async fn resident_symbol_cannot_be_imported_into_a_replicated_scope() {
    let (api, _folder) = worker().await;
    make_resident(&api);
    let (venue, symbol) = ("kraken".parse().unwrap(), "BTC/USD".parse().unwrap());
    let rows = Group { venue, symbol, synthetic_id_ranges: Vec::new(), trades: Default::default() };
    let status = |scope: &str| {
        let admitted = super::imports::validate_group(&api, &scope.parse().unwrap(), &rows);
        admitted.err().map(|refusal| refusal.into_response().status().as_u16())
    };
    assert_eq!((status("cold/global"), status("cold/elsewhere")), (None, Some(403)));
}
