//! Tests of the whole market: its turnover, its books, and pairs that are listed and delisted.

use super::candles::units;
use super::{ANY_LOOPBACK_PORT, RunningVenue, TIMEOUT, start_with_clock};
use crate::http::{self, LabHttpError};
use crate::protocol::{Exchange, VenueFault, VenueFaultResponse};
use crate::venue::MarketShape;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::ManualClock;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// 2026-12-29T12:20:30Z, a Tuesday.
pub const NOW_MS: u64 = 1_798_546_830_000;

/// A whole market whose time passes only when the test advances it.
pub(super) struct Paused {
    pub venue: RunningVenue,
    pub clock: Arc<ManualClock>,
    pub shape: MarketShape,
}

impl Paused {
    pub async fn start(pairs: usize, now_ms: u64) -> Self {
        let (shape, clock) = (
            MarketShape::Whole { pairs, realism: crate::venue::Realism::default() },
            Arc::new(ManualClock::new(WallTime(now_ms))),
        );
        let ports = (ANY_LOOPBACK_PORT, ANY_LOOPBACK_PORT);
        Self { venue: start_with_clock(ports, shape, None, clock.clone()).await, clock, shape }
    }
}

fn number(value: &Value) -> f64 {
    units(value) as f64 / 1e16
}

#[tokio::test]
async fn turnover_spans_orders_of_magnitude_and_only_stablecoins_stand_still() {
    let venue = Paused::start(600, NOW_MS).await.venue;
    let page = venue.page("/0/public/Ticker").await;
    let in_dollars = page["result"].as_object().unwrap().iter().filter(|it| it.0.ends_with("USD"));
    let turnover = |it: &Value| number(&it["v"][1]) * number(&it["p"][1]);
    let mut tickers = Vec::from_iter(in_dollars.map(|it| it.1));
    tickers.sort_by(|a, b| turnover(b).total_cmp(&turnover(a)));
    assert!((500..570).contains(&tickers.len()), "{}", tickers.len());
    assert!(turnover(tickers[0]) > 1e8 && turnover(tickers[499]) < 1e4);
    assert!(tickers[..200].iter().all(|it| it["t"][1].as_u64() > Some(24 * 30)));
    let range = |it: &Value| number(&it["h"][1]) / number(&it["l"][1]) - 1.0;
    assert!(tickers[..200].iter().filter(|it| range(it) > 0.03).count() > 100);
    assert!(range(&page["result"]["USDTZUSD"]) < 0.002);
    venue.stop().await;
}

#[tokio::test]
async fn ten_levels_end_within_two_percent_and_the_whole_book_beyond() {
    let Paused { venue, shape, .. } = Paused::start(1_000, NOW_MS).await;
    for rank in [1, 4, 6, 40, 133, 299, 999] {
        let name = shape.symbol(rank).replace('/', "");
        let book = venue.page(&format!("/api/v3/depth?symbol={name}&limit=5000")).await;
        let [bids, asks] = ["bids", "asks"].map(|side| book[side].as_array().unwrap());
        let (bid, ask) = (number(&bids[0][0]), number(&asks[0][0]));
        assert!(bid < ask);
        for side in [bids, asks] {
            let distance = |level: &Value| (2.0 * number(&level[0]) / (bid + ask) - 1.0).abs();
            let (tenth, last) = (distance(&side[9]), distance(&side[side.len() - 1]));
            assert!(tenth < 0.02 && last > 0.02, "{name}: {tenth}, {last}");
        }
    }
    venue.stop().await;
}

/// Returns whether a venue's list of pairs shows NEW/USD as trading.
async fn is_trading(venue: &RunningVenue, exchange: Exchange) -> bool {
    let (path, list, name, status) = match exchange {
        Exchange::Kraken => {
            return venue.page("/0/public/AssetPairs").await["result"]["NEWUSD"]["status"]
                == "online";
        }
        Exchange::Binance | Exchange::BinanceCom => {
            ("/api/v3/exchangeInfo", "/symbols", "baseAsset", "status")
        }
        Exchange::Coinbase => ("/products", "", "base_currency", "status"),
        Exchange::Okx => ("/api/v5/public/instruments", "/data", "baseCcy", "state"),
    };
    let page = venue.page(path).await;
    let mut pairs = page.pointer(list).unwrap().as_array().unwrap().iter();
    pairs.any(|it| {
        it[name] == "NEW" && matches!(it[status].as_str(), Some("TRADING" | "online" | "live"))
    })
}

#[tokio::test]
async fn pair_trades_only_while_it_is_listed_and_keeps_its_ids() {
    let Paused { venue, clock, .. } = Paused::start(2, NOW_MS).await;
    let symbols = || vec!["new/usd".to_owned()];
    let orders = [
        (
            VenueFault::List { symbols: symbols(), venue: Some(Exchange::Okx) },
            [false, false, false, true],
        ),
        (VenueFault::List { symbols: symbols(), venue: None }, [true; 4]),
        (VenueFault::Delist { symbols: symbols(), venue: None }, [false; 4]),
        (
            VenueFault::List { symbols: symbols(), venue: Some(Exchange::Kraken) },
            [true, false, false, false],
        ),
    ];
    let mut known = [const { Vec::new() }; 4];
    for (order, expected) in orders {
        venue.fault(order.clone()).await;
        clock.advance(Duration::from_secs(60));
        for (exchange, known) in Exchange::OF_DEMO.into_iter().zip(&mut known) {
            let trades = venue.trades_since(exchange, "NEW/USD", 0).await;
            assert!(
                trades.starts_with(known) && trades.iter().zip(1..).all(|(it, id)| it.id == id)
            );
            let found = (is_trading(&venue, exchange).await, trades.len() > known.len());
            let expected = expected[exchange as usize];
            assert_eq!(found, (expected, expected), "{exchange:?} after {order:?}");
            *known = trades;
        }
    }
    venue.stop().await;
}

#[tokio::test]
async fn order_with_one_bad_name_changes_nothing() {
    let venue = Paused::start(2, NOW_MS).await.venue;
    let orders = [
        (
            VenueFault::List { symbols: vec!["NEW/USD".into(), "\"/USD".into()], venue: None },
            "/USD",
        ),
        (
            VenueFault::Delist { symbols: vec!["ETH/USD".into(), "SOL/USD".into()], venue: None },
            "cannot delist SOL/USD",
        ),
    ];
    for (order, cause) in orders {
        let refused =
            http::post::<VenueFaultResponse>(venue.control, "/fault", &order, TIMEOUT).await;
        assert!(
            matches!(&refused, Err(LabHttpError::Refused { reason, .. }) if reason.contains(cause)),
            "{refused:?}"
        );
    }
    let page = venue.page("/0/public/Ticker").await;
    assert_eq!(page["result"].as_object().unwrap().len(), 2);
    assert!(page["result"]["XETHZUSD"].is_object());
    venue.stop().await;
}
