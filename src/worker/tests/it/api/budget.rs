//! Tests of the budget that all reads share.

use super::quality::{run_import_job, start_workers};
use super::*;
use cryptorun_archive::interval::Interval;
use cryptorun_core::types::market_time::Micros;
use cryptorun_worker::api::STALL_MAX;
use cryptorun_worker::testkit::START_MS;
use cryptorun_worker::testkit::imports::{candle_batch, daily};
use cryptorun_worker::tiers::cold::import::ImportJob;
use futures_util::StreamExt;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

const ROWS: u64 = 24_000;
const DOWNLOAD: &str = "/v1/data/candles?symbols=OLD/USD&since=100d";

#[tokio::test(start_paused = true)]
async fn stalled_downloads_get_a_share_and_a_deadline_and_others_are_served() {
    let (lab, today) = (start_workers(10, &["BTC/USD"]).await, START_MS / 86_400_000);
    // One candle in four minutes, so that the download is long for its rows.
    let (mut group, first_us) = (daily("OLD/USD", 7..7 + ROWS), Micros::days(today - 90));
    group
        .rows
        .iter_mut()
        .zip(0..)
        .for_each(|(row, at)| row.open_us = first_us + Micros::mins(4 * at));
    (group.interval, group.covers[0]) =
        (Interval::Minute, first_us..first_us + Micros::mins(4 * ROWS));
    run_import_job(&lab, ImportJob::Candles(candle_batch(1, vec![group])), 5, &["BTC/USD"]).await;
    let (api, _folder) = api_of(lab.site(EAST).shared);
    let get = |name, path| send(&api, user(name), Method::GET, path);

    let (stalled, refused): (Vec<_>, Vec<_>) = join_all((0..40).map(|_| get("ana", DOWNLOAD)))
        .await
        .into_iter()
        .partition(|it| it.status() == 200);
    assert_eq!(stalled.len(), 3);
    assert!(refused.iter().all(|it| it.status() == 429 && it.headers()["retry-after"] == "2"));
    let begun = Instant::now();
    for (name, path) in [("ana", "/v1/data/candles?symbols=BTC/USD&limit=5"), ("ben", DOWNLOAD)] {
        assert_eq!(
            (get(name, path).await.status().as_u16(), begun.elapsed()),
            (200, Duration::ZERO),
            "{path}"
        );
    }
    assert_eq!(api.read_health.failures(api.platform.clock.boot()), None);

    sleep(STALL_MAX + Duration::from_secs(1)).await;
    let whole =
        axum::body::to_bytes(get("ana", DOWNLOAD).await.into_body(), usize::MAX).await.unwrap();
    let whole: serde_json::Value = serde_json::from_slice(&whole).unwrap();
    assert!(whole["rows"].as_array().unwrap().len() as u64 == ROWS);
    for response in stalled {
        assert!(
            axum::body::to_bytes(response.into_body(), usize::MAX).await.is_err(),
            "it never looks complete"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn streams_that_resume_together_each_get_their_own_trades_once() {
    let lab = TestWorkers::new();
    lab.state().scrub_every = Some("1h");
    lab.start(EAST, "BTC/USD, ETH/USD");
    lab.grant(&cold(), EAST);
    lab.run(400, &["BTC/USD", "ETH/USD"]).await;
    let (api, _folder) = api_of(lab.site(EAST).shared);
    let since_us = (START_MS + 100_000) * 1000;
    let read = async |symbols: &str| {
        let path = format!("/v1/data/stream?events=trades&symbols={symbols}&after={since_us}-0-1");
        let mut body =
            send(&api, user("ana"), Method::GET, &path).await.into_body().into_data_stream();
        let mut text = Vec::new();
        while let Ok(piece) = timeout(Duration::from_secs(2), body.next()).await {
            text.extend(piece.unwrap().unwrap());
        }
        let text = String::from_utf8(text).unwrap();
        let rows = text.lines().filter_map(|it| {
            serde_json::from_str::<serde_json::Value>(it.strip_prefix("data: ")?).ok()
        });
        let sent: Vec<_> = rows
            .map(|it| (it["symbol"].as_str().unwrap().to_owned(), it["id"].as_u64().unwrap()))
            .collect();
        // A stream from another region's id begins a minute earlier.
        let state = lab.state();
        let issued = state.venue_trades.iter().filter(|it| {
            symbols.contains(it.source.symbol.as_str()) && it.at_us >= Micros(since_us - 60_000_000)
        });
        assert_eq!(sent, Vec::from_iter(issued.map(|it| (it.source.symbol.to_string(), it.id.0))));
    };
    join_all(["BTC/USD", "ETH/USD", "BTC/USD,ETH/USD"].repeat(10).into_iter().map(read)).await;
}
