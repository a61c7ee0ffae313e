//! Tests of finding trades by id at a venue that pages by time.

use crate::history::{TradeHistory, VenueHistory};
use crate::model::IdRange;
use crate::rest::{RestClient, RestLimits};
use crate::test_util::source;
use crate::venue::kraken::Kraken;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::TokioClock;
use cryptorun_platform::web::Web;
use hyper::{Request, Response};
use serde_json::json;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const START_S: u64 = 1_783_641_600;
/// The newest trade id. The mock venue has one trade a second, whose id is its offset from `START_S`.
const NEWEST_TRADE_ID: u64 = 500_000;

#[derive(Default)]
struct PagedByTime {
    requests: AtomicUsize,
}

#[async_trait]
impl Web for PagedByTime {
    async fn send(&self, request: Request<Bytes>, _: usize) -> io::Result<Response<Bytes>> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let query = request.uri().query().unwrap_or_default();
        let result = match query.split('&').find_map(|pair| pair.strip_prefix("since=")) {
            None => json!({"XXBTZUSD": {"pair_decimals": 1, "lot_decimals": 8}}),
            Some(since_ns) => {
                let second = since_ns.parse::<u64>().unwrap() / 1_000_000_000;
                let first = second.saturating_sub(START_S) + 1;
                let last = NEWEST_TRADE_ID.min(first + 999);
                let row = |id| json!(["100.5", "0.25", START_S + id, "b", "l", "", id]);
                let rows: Vec<_> = (first..=last).map(row).collect();
                json!({"XXBTZUSD": rows, "last": format!("{}000000000", START_S + last)})
            }
        };
        Ok(Response::new(json!({"error": [], "result": result}).to_string().into()))
    }
}

#[tokio::test(start_paused = true)]
async fn ids_anywhere_in_a_long_span_are_found_in_few_requests() {
    let venue = Arc::new(PagedByTime::default());
    let clock = Arc::new(TokioClock::new(WallTime(START_S * 1000)));
    let limits = RestLimits::per_pair(Duration::from_secs(1));
    let rest = RestClient::new(clock, venue.clone(), "http://rest", limits).unwrap();
    let history = VenueHistory::new(Box::new(Kraken::new(10)), Arc::new(rest));
    let find = async |first| {
        let times = Micros::secs(START_S)..=Micros::secs(START_S + NEWEST_TRADE_ID);
        history.trades_by_id(&source(), IdRange { first, last: first + 2 }, times).await
    };
    for first in [1, 1_001, 123_456, NEWEST_TRADE_ID - 2] {
        let listed = find(TradeId(first)).await.unwrap();
        let ids: Vec<_> = listed.trades.iter().map(|trade| trade.id).collect();
        assert!(
            ids.iter().copied().eq(first..=listed.covered_ids.last().unwrap().0) && !ids.is_empty(),
            "{ids:?}"
        );
        let requests = venue.requests.swap(0, Ordering::Relaxed);
        assert!(requests <= 16, "{requests} requests for trade {first}");
    }
    assert!(
        find(TradeId(NEWEST_TRADE_ID + 1)).await.unwrap().covered_ids.is_empty(),
        "an id that is not listed yet is not lost"
    );
}
