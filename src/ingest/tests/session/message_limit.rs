//! Tests that the connections to Coinbase together keep to its limits of messages and connection attempts.

use super::{MockConnection, start_session};
use crate::model::VenueId;
use crate::sequence::{FollowedPair, FollowedPairs};
use crate::test_util::symbol;
use futures_util::StreamExt;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval, sleep};
use tokio_tungstenite::accept_async;
use tokio_tungstenite::tungstenite::Message;

const CONNECTIONS: usize = 7;
const PAIRS_PER_CONNECTION: usize = 30;

/// Sends heartbeats, acknowledges subscriptions, sends the books' snapshots, and reports each request with its time.
async fn serve(socket: DuplexStream, requests: mpsc::UnboundedSender<(Instant, Value)>) {
    const TIME: &str = "2026-07-10T00:00:00Z";
    let frame = |channel: &str, event: Value| json!({ "channel": channel, "timestamp": TIME, "events": [event] });
    let mut connection = MockConnection(accept_async(socket).await.unwrap());
    let mut heartbeats = interval(Duration::from_secs(1));
    loop {
        let message = tokio::select! {
            message = connection.0.next() => message,
            _ = heartbeats.tick() => {
                connection.send(frame("heartbeats", json!({}))).await;
                continue;
            }
        };
        let Some(Ok(Message::Text(text))) = message else { return };
        let request: Value = serde_json::from_str(&text).unwrap();
        requests.send((Instant::now(), request.clone())).unwrap();
        let (Some("subscribe"), Some(channel), Some(products)) = (
            request["type"].as_str(),
            request["channel"].as_str(),
            request["product_ids"].as_array(),
        ) else {
            continue;
        };
        connection
            .send(frame("subscriptions", json!({ "subscriptions": { channel: products } })))
            .await;
        for product in products.iter().filter(|_| channel == "level2") {
            let book = json!({ "type": "snapshot", "product_id": product, "updates": [] });
            connection.send(frame("l2_data", book)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn change_on_every_connection_stays_within_the_limit_of_the_address() {
    let mut venue = start_session(VenueId::Coinbase, None, true);
    let bases: Vec<String> =
        (0..CONNECTIONS * PAIRS_PER_CONNECTION).map(|n| format!("C{n:03}")).collect();
    let product = |base: &String| {
        json!({ "id": format!("{base}-USD"), "base_currency": base, "quote_currency": "USD",
            "quote_increment": "0.01", "base_increment": "0.01", "status": "online" })
    };
    venue.rest.respond("/products", bases.iter().map(product).collect::<Value>());
    let pair = |base: &String| (symbol(&format!("{base}/USD")), FollowedPair::default());
    let mut pairs: FollowedPairs = bases.iter().map(pair).collect();
    venue.feed.follow(pairs.clone());
    let (sender, mut received) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(socket) = venue.sockets.recv().await {
            tokio::spawn(serve(socket, sender.clone()));
        }
    });
    sleep(Duration::from_secs(9)).await;
    for base in bases.iter().step_by(PAIRS_PER_CONNECTION) {
        pairs.remove(&pair(base).0);
    }
    venue.feed.follow(pairs);
    sleep(Duration::from_secs(9)).await;

    let requests: Vec<_> = std::iter::from_fn(|| received.try_recv().ok()).collect();
    for nine in requests.windows(9) {
        let span = nine[8].0 - nine[0].0;
        assert!(span > Duration::from_secs(1), "nine messages in {span:?}");
    }
    let count = |kind: &str, channel: &str| {
        requests.iter().filter(|(_, it)| it["type"] == kind && it["channel"] == channel).count()
    };
    assert_eq!(count("subscribe", "heartbeats"), CONNECTIONS, "no connection is opened twice");
    assert_eq!(count("subscribe", "market_trades"), CONNECTIONS);
    assert_eq!(count("unsubscribe", "market_trades"), CONNECTIONS);
}

#[tokio::test(start_paused = true)]
async fn connections_do_not_all_return_at_the_end_of_a_ban() {
    let mut venue = start_session(VenueId::Coinbase, None, true);
    let pair = |n| (symbol(&format!("C{n:03}/USD")), FollowedPair::default());
    venue.feed.follow((0..CONNECTIONS * PAIRS_PER_CONNECTION).map(pair).collect());
    let (ban_ends, mut attempts) = (Instant::now() + Duration::from_secs(120), Vec::new());
    while attempts.len() < 2 * CONNECTIONS {
        let mut socket = venue.sockets.recv().await.unwrap();
        attempts.push(Instant::now());
        assert!(socket.read(&mut [0; 4096]).await.unwrap() > 0);
        let left = (ban_ends - Instant::now()).as_secs();
        let refusal = format!("HTTP/1.1 429 Too Many Requests\r\nretry-after: {left}\r\n\r\n");
        socket.write_all(refusal.as_bytes()).await.unwrap();
    }
    let gaps: Vec<Duration> = attempts.windows(2).map(|two| two[1] - two[0]).collect();
    assert!(gaps.iter().any(|gap| gap.as_secs() > 100), "the ban was ignored: {gaps:?}");
    assert!(gaps.iter().all(|gap| gap.as_secs() >= 1), "{gaps:?}");
}
