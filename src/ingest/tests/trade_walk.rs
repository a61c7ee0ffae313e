//! Tests of paging through a time range of trades, at mock venues with each kind of paging.

use crate::history::{TradeHistory, TradeWalk, VenueHistory};
use crate::ids::IdSet;
use crate::model::{Source, VenueId};
use crate::rest::RestClient;
use crate::settings::VenueSettings;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::TokioClock;
use cryptorun_platform::web::Web;
use hyper::{Request, Response};
use serde_json::{Value, json};
use std::io;
use std::ops::Range;
use std::sync::Arc;

const START_S: u64 = 1_783_641_600;
const NEWEST_ID: u64 = 200_000;

/// Every venue, with one trade a second whose id is its offset from [`START_S`].
struct Venues {
    oldest_id: u64,
}

#[async_trait]
impl Web for Venues {
    async fn send(&self, request: Request<Bytes>, _: usize) -> io::Result<Response<Bytes>> {
        let number = |name: &str| {
            let mut pairs = request.uri().query().unwrap_or_default().split('&');
            pairs.find_map(|it| it.strip_prefix(name)?.strip_prefix('=')?.parse::<u64>().ok())
        };
        let from = |first: u64| (first.max(self.oldest_id)..=NEWEST_ID).take(1_000);
        let below = || {
            let end = number("after").unwrap_or(u64::MAX).min(NEWEST_ID + 1);
            (self.oldest_id..end).rev().take(number("limit").unwrap() as usize)
        };
        let ms = |id| (START_S + id) * 1_000;
        let body = match request.uri().path() {
            "/0/public/AssetPairs" => json!({"result": {"X": {"pair_decimals": 1, "lot_decimals": 8}}}),
            "/0/public/Trades" => {
                let ids = from((number("since").unwrap() / 1_000_000_000 + 1).saturating_sub(START_S));
                let last = ms(ids.clone().last().unwrap_or(NEWEST_ID)) * 1_000_000;
                let rows: Value = ids.map(|id| json!(["1.5", "2", START_S + id, "b", "l", "", id])).collect();
                json!({"result": {"X": rows, "last": last}})
            }
            "/api/v3/exchangeInfo" => json!({"symbols": [{"status": "TRADING", "baseAsset": "BTC",
                "quoteAsset": "USD", "quotePrecision": 4, "filters": [{"filterType": "LOT_SIZE", "stepSize": "1"}]}]}),
            "/api/v3/aggTrades" => {
                let by_time = || number("startTime").unwrap().div_ceil(1_000).saturating_sub(START_S);
                let ids = from(number("fromId").unwrap_or_else(by_time));
                ids.map(|id| json!({"a": id, "p": "1.5", "q": "2", "T": ms(id), "m": true})).collect()
            }
            "/products" => json!([{"base_currency": "BTC", "quote_currency": "USD", "quote_increment": "0.1",
                "base_increment": "1", "status": "online"}]),
            "/products/BTC-USD/trades" => below()
                .map(|id| json!({"trade_id": id, "price": "1.5", "size": "2", "side": "buy", "time": WallTime(ms(id)).to_string()}))
                .collect(),
            "/api/v5/public/instruments" => json!({"code": "0", "data": [{"baseCcy": "BTC", "quoteCcy": "USD",
                "tickSz": "0.1", "lotSz": "1", "state": "live"}]}),
            _ => {
                let row = |id: u64| json!({"tradeId": id.to_string(), "px": "1.5", "sz": "2", "side": "buy", "ts": ms(id).to_string()});
                json!({"code": "0", "data": below().map(row).collect::<Value>()})
            }
        };
        Ok(Response::new(body.to_string().into()))
    }
}

/// Walks through the times of `ids`. Returns the sorted ids that it found, the number of requests, and the walk.
async fn walk(
    venue: VenueId,
    oldest_id: u64,
    ids: Range<u64>,
    stored: &IdSet,
) -> (Vec<u64>, u64, TradeWalk) {
    let (adapter, clock) =
        (VenueSettings::of(venue).adapter(), Arc::new(TokioClock::new(WallTime(0))));
    let rest = RestClient::new(
        clock,
        Arc::new(Venues { oldest_id }),
        "http://venue",
        adapter.capabilities().rest,
    );
    let history = VenueHistory::new(adapter, Arc::new(rest.unwrap()));
    let source = Source { venue, symbol: "BTC/USD".parse().unwrap() };
    let mut walk = TradeWalk::new(
        Micros((START_S + ids.start) * 1_000_000)..Micros((START_S + ids.end) * 1_000_000),
    );
    let (mut found, mut requests) = (Vec::new(), 0);
    while !walk.is_done() {
        let left = walk.thousandths_left();
        found.extend(
            history.walk_trades(&source, &mut walk, stored).await.unwrap().iter().map(|it| it.id),
        );
        requests += 1;
        assert!(walk.thousandths_left() <= left && requests < 200, "{venue}: {walk:?}");
    }
    found.sort_unstable();
    (found.into_iter().map(u64::from).collect(), requests, walk)
}

#[tokio::test(start_paused = true)]
async fn every_trade_of_the_range_is_found_once() {
    for venue in VenueId::ALL {
        for ids in [
            1..2_345,
            77_777..80_001,
            500..501,
            NEWEST_ID - 1_500..NEWEST_ID + 60,
            NEWEST_ID - 9..NEWEST_ID - 2,
        ] {
            let (found, _, walk) = walk(venue, 1, ids.clone(), &IdSet::new()).await;
            assert!(
                found.iter().copied().eq(ids.start..ids.end.min(NEWEST_ID + 1)),
                "{venue} {ids:?}"
            );
            assert!(!walk.is_truncated(), "{venue} {ids:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stored_trades_are_jumped_over() {
    for venue in VenueId::ALL {
        for (first, last) in
            [(10_000, 159_500), (10_300, 160_000), (10_300, 159_500), (1, NEWEST_ID)]
        {
            let stored = IdSet::span(TradeId(first), TradeId(last));
            let (found, requests, _) = walk(venue, 1, 10_000..160_000, &stored).await;
            assert!(
                found
                    .iter()
                    .copied()
                    .eq((10_000..160_000).filter(|id| !stored.contains(TradeId(*id)))),
                "{venue}"
            );
            assert!(requests <= 30, "{venue}: {requests} requests");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_venues_archive_is_reported() {
    let (found, _, walk_state) = walk(VenueId::Okx, 50_000, 40_000..50_250, &IdSet::new()).await;
    assert!(found.into_iter().eq(50_000..50_250) && walk_state.is_truncated());
    let (found, _, walk_state) = walk(VenueId::Okx, 50_000, 100..200, &IdSet::new()).await;
    assert!(found.is_empty() && walk_state.is_truncated());
}
