//! Tests of the events of `/v1/data/stream`.

use super::quality::{factors, get, start_workers};
use super::*;
use cryptorun_archive::responses::{DataCandles, DataFactors};
use cryptorun_core::types::market_time::Micros;
use cryptorun_worker::testkit::{WEST, source, warm};
use cryptorun_worker::tiers::sources::SourceSet;
use futures_util::StreamExt;

const BTC: &str = "BTC/USD";

/// A server-sent event's kind, data and id.
type SentEvent = (String, serde_json::Value, String);

/// Reads the event stream for `seconds`.
pub(super) async fn collect_events(
    lab: &TestWorkers,
    region: &str,
    after: &str,
    seconds: u64,
) -> Vec<SentEvent> {
    events_of(lab, region, &format!("interval=5m&after={after}"), seconds).await
}

async fn events_of(lab: &TestWorkers, region: &str, query: &str, seconds: u64) -> Vec<SentEvent> {
    let (api, _folder) = api_of(lab.site(region).shared);
    let path = format!("/v1/data/stream?{query}");
    let body = send(&api, user("ana"), Method::GET, &path).await.into_body();
    let frames = body.into_data_stream().take_until(Box::pin(lab.run(seconds, &[BTC])));
    let text: String =
        frames.map(|it| String::from_utf8_lossy(&it.unwrap()).into_owned()).collect().await;
    let event = |block: &str| {
        let field =
            |name| block.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
        Some((field("event: ")?, serde_json::from_str(&field("data: ")?).unwrap(), field("id: ")?))
    };
    text.split("\n\n").filter_map(event).collect()
}

#[tokio::test(start_paused = true)]
async fn stream_resumes_in_any_region_and_resends_revised_candles() {
    let lab = start_workers(320, &[BTC]).await;
    let mut events = collect_events(&lab, WEST, "", 200).await;
    // The remaining trades of the second interval arrive late, and no client is connected when the interval closes.
    lab.state().is_stream_silent = true;
    lab.run(130, &[BTC]).await;
    events.extend(collect_events(&lab, WEST, &events.last().unwrap().2.clone(), 5).await);
    lab.state().is_stream_silent = false;
    events.extend(collect_events(&lab, WEST, &events.last().unwrap().2.clone(), 100).await);
    let of = |events: &[SentEvent], kind: &str, field: &str| -> Vec<u64> {
        events.iter().filter(|it| it.0 == kind).map(|it| it.1[field].as_u64().unwrap()).collect()
    };
    let mut ids = of(&events, "trade", "id");
    ids.sort_unstable();
    let newest_id = || lab.state().venue_trades.last().unwrap().id;
    assert!(ids.iter().copied().eq(421..=newest_id().0), "each trade once: {ids:?}");
    let is_of_second =
        |it: &&SentEvent| it.0 == "candle" && it.1["trades"] != 300 || it.1["complete"] == true;
    let second: Vec<_> = events.iter().filter(is_of_second).map(|it| &it.1).collect();
    let (first, last) = (second[0], second[second.len() - 1]);
    assert!(first["trades"] == 220 && first["complete"] == false, "{second:?}");
    assert!(last["trades"] == 300 && last["quality"] == "proven", "{second:?}");

    lab.run(200, &[BTC]).await;
    let moved = collect_events(&lab, EAST, &events.last().unwrap().2, 5).await;
    let repeated = of(&moved, "trade", "id");
    assert!((ids[ids.len() - 1]..=newest_id().0).all(|id| repeated.contains(&id)));
    assert_eq!(of(&moved, "candle", "trades"), [300]);
    let unknown_cursor = collect_events(&lab, EAST, "1-0-0-7-7", 2).await;
    assert_eq!(unknown_cursor.iter().filter(|it| it.0 == "reset").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn open_stream_includes_a_pair_that_is_added() {
    let (lab, added) = (start_workers(10, &[BTC]).await, "SOL/USD");
    let (api, _folder) = api_of(lab.site(WEST).shared);
    let body = send(&api, user("ana"), Method::GET, "/v1/data/stream").await.into_body();
    let both = SourceSet::new([BTC, added].map(source).into(), Default::default(), lab.now());
    api.handles.get(&warm()).unwrap().sources.set(both);
    api.hot.follow_scopes();
    let symbols = [BTC, added];
    let frames = body.into_data_stream().take_until(Box::pin(lab.run(5, &symbols)));
    let text: String =
        frames.map(|it| String::from_utf8_lossy(&it.unwrap()).into_owned()).collect().await;
    assert_eq!(symbols.map(|it| text.matches(it).count()), [5, 5], "{text}");
}

fn scans(events: &[SentEvent]) -> Vec<DataFactors> {
    events.iter().map(|it| serde_json::from_value(it.1.clone()).unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn each_minute_has_one_scan_across_regions_and_pauses() {
    let lab = start_workers(130, &[BTC]).await;
    let first_end = lab.now().micros().next_whole_minute();
    let mut events = events_of(&lab, WEST, "events=scans", 130).await;
    lab.run(200, &[BTC]).await;
    let resumed = format!("events=scans&after={}", events.last().unwrap().2);
    events.extend(events_of(&lab, EAST, &resumed, 90).await);
    let scans = scans(&events);
    assert_eq!(scans.len(), 7);
    for (index, scan) in (0..).zip(&scans) {
        let (end, row) = ((first_end + index).start(), &scan.rows[0]);
        assert_eq!((scan.origin.finished_to, row.as_of), (Some(end.wall()), end.wall()));
        let state = lab.state();
        let last = state.venue_trades.iter().rfind(|it| it.at_us < end).unwrap();
        assert_eq!(row.price, last.price as f64 / 10.0);
    }
    // A scan that was missed says how old it is, so that nobody trades on it by mistake.
    let is_current = |it: &DataFactors| it.rows[0].current;
    assert_eq!([1, 2, 6].map(|it| is_current(&scans[it])), [true, false, true].map(Some));
}

#[tokio::test(start_paused = true)]
async fn minute_is_served_everywhere_within_a_second_of_the_next_trade() {
    let lab = start_workers(200, &[BTC]).await;
    let end = lab.now().micros().next_whole_minute().start().wall();
    lab.run(end.since(lab.now()).0 / 1_000 + 2, &[BTC]).await;
    let row = factors(&lab).await;
    assert_eq!(row.as_of, end);
    assert!(row.last_trade >= Some(end), "{row:?}");
    let path = "/v1/data/candles?since=10m";
    let all: DataCandles = get(&lab, WEST, path).await;
    let closed: DataCandles = get(&lab, WEST, &format!("{path}&closed=true")).await;
    let last = closed.rows.last().unwrap();
    assert_eq!((last.time, last.complete), (end - Millis::secs(60), true));
    assert_eq!(closed.rows.len(), all.rows.iter().filter(|it| it.closed).count());
    let traded = |span| format!("/v1/data/factors?traded_within={span}");
    assert_eq!(get::<DataFactors>(&lab, WEST, &traded("3s")).await.rows.len(), 1);
    lab.run(6, &[]).await;
    assert_eq!(get::<DataFactors>(&lab, WEST, &traded("3s")).await.rows.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn since_begins_a_stream_in_the_past() {
    let lab = start_workers(400, &[BTC]).await;
    let since = (lab.now().micros() - 3 * Micros::MINUTE).minute().start();
    let events =
        events_of(&lab, WEST, &format!("events=trades,candles,scans&since={}", since.wall()), 3)
            .await;
    let of = |kind: &'static str| events.iter().filter(move |it| it.0 == kind);
    let ids: Vec<_> = of("trade").map(|it| it.1["id"].as_u64().unwrap()).collect();
    let state = lab.state();
    let listed = state.venue_trades.iter().filter(|it| it.at_us >= since).map(|it| it.id.0);
    assert!(ids.len() >= 180 && listed.zip(&ids).all(|(listed, sent)| listed == *sent), "{ids:?}");
    assert_eq!((of("candle").count(), of("scan").count()), (3, 4));
}

#[tokio::test(start_paused = true)]
async fn any_multiple_of_a_minute_is_an_interval() {
    let lab = start_workers(900, &[BTC]).await;
    for (interval, minutes) in [("2m", 2), ("3m", 3), ("7m", 7)] {
        let rows = super::quality::candles(&lab, interval, minutes).await.rows;
        assert!(rows.iter().any(|it| it.complete), "{rows:?}");
        assert!(rows.iter().all(|it| it.time.0 % (minutes * 60_000) == 0), "{rows:?}");
    }
}
