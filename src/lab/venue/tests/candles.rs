//! Tests of the venues' candles and statistics, which they compare with their own sums of the listed trades.

use super::whole_market::{NOW_MS, Paused};
use super::{RunningVenue, TIMEOUT};
use crate::http;
use crate::protocol::{Exchange, ListedTrade, PairFault, VenueFault};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Open, high, low, close and volume in units of 10^-16, and the quote volume and trade count where a venue has them.
#[derive(Clone, Debug, PartialEq)]
struct Candle {
    figures: [i128; 5],
    quote_volume: Option<i128>,
    trades: Option<u64>,
}

type Candles = BTreeMap<u64, Candle>;

pub(super) fn units(number: &Value) -> i128 {
    let text = number.as_str().map_or_else(|| number.as_f64().unwrap().to_string(), str::to_owned);
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    format!("{whole}{fraction:0<16}").parse().unwrap()
}

/// Sums trades into candles with the fields that `exchange` has.
fn sum_trades(exchange: Exchange, trades: &[ListedTrade], length_ms: u64) -> Candles {
    let start = |trade: &ListedTrade| trade.at_us / 1_000 / length_ms * length_ms;
    let candle = |trades: &[ListedTrade]| {
        let prices = Vec::from_iter(trades.iter().map(|it| units(&it.price.as_str().into())));
        let sizes = Vec::from_iter(trades.iter().map(|it| units(&it.quantity.as_str().into())));
        let (high, low) = (*prices.iter().max().unwrap(), *prices.iter().min().unwrap());
        let costs = prices.iter().zip(&sizes).map(|(p, q)| (p / 100_000_000) * (q / 100_000_000));
        let candle = Candle {
            figures: [prices[0], high, low, prices[prices.len() - 1], sizes.iter().sum()],
            quote_volume: matches!(exchange, Exchange::Binance | Exchange::Okx)
                .then(|| costs.sum()),
            trades: matches!(exchange, Exchange::Kraken | Exchange::Binance)
                .then_some(trades.len() as u64),
        };
        (start(&trades[0]), candle)
    };
    trades.chunk_by(|a, b| start(a) == start(b)).map(candle).collect()
}

impl RunningVenue {
    pub(super) async fn page(&self, path: &str) -> Value {
        http::get(self.rest, path, TIMEOUT).await.unwrap()
    }

    pub(super) async fn trades_since(
        &self,
        exchange: Exchange,
        symbol: &str,
        ms: u64,
    ) -> Vec<ListedTrade> {
        let (name, from_us, to_us) = (exchange.name(), ms * 1_000, u64::MAX);
        let path = format!("/trades?venue={name}&symbol={symbol}&from_us={from_us}&to_us={to_us}");
        http::get(self.control, &path, TIMEOUT).await.unwrap()
    }

    /// Returns at most 300 candles of one or sixty minutes from `from_ms` on, including those without trades.
    async fn candles(
        &self,
        exchange: Exchange,
        symbol: &str,
        minutes: u64,
        from_ms: u64,
    ) -> Candles {
        let (joined, dashed) = (symbol.replace('/', ""), symbol.replace('/', "-"));
        let (seconds, to_ms) = (from_ms / 1_000, from_ms + 299 * minutes * MINUTE_MS);
        let bar = if minutes == 1 { "1m" } else { "1H" };
        let path = match exchange {
            Exchange::Kraken => {
                format!("/0/public/OHLC?pair={joined}&interval={minutes}&since={}", seconds - 1)
            }
            Exchange::Binance | Exchange::BinanceCom => format!(
                "/api/v3/klines?symbol={joined}&interval={}&startTime={from_ms}",
                bar.to_lowercase()
            ),
            Exchange::Coinbase => format!(
                "/products/{dashed}/candles?granularity={}&start={seconds}&end={}",
                minutes * 60,
                to_ms / 1_000
            ),
            Exchange::Okx => format!(
                "/api/v5/market/history-candles?instId={dashed}&bar={bar}&before={}&after={to_ms}&limit=300",
                from_ms - 1
            ),
        };
        let candle = |row: &Value| {
            let (columns, quote_volume, trades) = match exchange {
                Exchange::Kraken => ([1, 2, 3, 4, 6], None, row[7].as_u64()),
                Exchange::Binance | Exchange::BinanceCom => {
                    ([1, 2, 3, 4, 5], Some(units(&row[7])), row[8].as_u64())
                }
                Exchange::Coinbase => ([3, 2, 1, 4, 5], None, None),
                Exchange::Okx => ([1, 2, 3, 4, 5], Some(units(&row[7])), None),
            };
            (
                start_ms(row),
                Candle { figures: columns.map(|it| units(&row[it])), quote_volume, trades },
            )
        };
        rows(&self.page(&path).await).iter().map(candle).collect()
    }

    /// Returns the starts of a page's candles, in the page's order.
    async fn starts(&self, path: &str) -> Vec<u64> {
        rows(&self.page(path).await).iter().map(start_ms).collect()
    }
}

fn rows(page: &Value) -> &Vec<Value> {
    let of_kraken = || page["result"].as_object()?.values().find_map(Value::as_array);
    page.as_array()
        .or(page["data"].as_array())
        .or_else(of_kraken)
        .unwrap_or_else(|| panic!("{page}"))
}

fn start_ms(row: &Value) -> u64 {
    let time = row[0].as_u64().unwrap_or_else(|| row[0].as_str().unwrap().parse().unwrap());
    if time < 10_000_000_000 { time * 1_000 } else { time }
}

#[tokio::test]
async fn candles_are_the_sums_of_past_and_live_trades() {
    let Paused { venue, clock, shape } = Paused::start(260, NOW_MS).await;
    for exchange in Exchange::OF_DEMO {
        let (symbol, kind) = ("DOGE/USD".into(), PairFault::TickSize);
        venue.fault(VenueFault::Pair { venue: exchange, symbol, kind, ms: 100_000 }).await;
    }
    let (from_ms, mut fillers) = ((NOW_MS / HOUR_MS - 3) * HOUR_MS, [0; 4]);
    for exchange in Exchange::OF_DEMO {
        for (rank, minutes) in [(0, 1), (0, 60), (5, 1), (5, 60), (255, 1), (255, 60)] {
            clock.advance(Duration::from_secs(47));
            let symbol = shape.symbol(rank);
            let mut served = venue.candles(exchange, symbol, minutes, from_ms).await;
            for (before, it) in served.values().zip(served.values().skip(1)) {
                if it.figures[4] == 0 {
                    assert_eq!(it.figures[..4], [before.figures[3]; 4]);
                    fillers[exchange as usize] += 1;
                }
            }
            served.retain(|_, it| it.figures[4] > 0);
            let trades = venue.trades_since(exchange, symbol, from_ms).await;
            assert!(trades.len() > 100);
            assert_eq!(
                served,
                sum_trades(exchange, &trades, minutes * MINUTE_MS),
                "{exchange:?} {symbol}"
            );
        }
    }
    assert_eq!(fillers.map(|count| count > 0), [true, true, false, true]);
    venue.stop().await;
}

#[tokio::test]
async fn finished_candles_are_the_same_after_a_restart_days_later() {
    let first = Paused::start(46, NOW_MS).await;
    let later = Paused::start(100, NOW_MS + 3 * DAY_MS).await;
    let from_ms = (NOW_MS / HOUR_MS - 5) * HOUR_MS;
    for (exchange, rank) in Exchange::OF_DEMO.into_iter().zip([0, 8, 45, 20]) {
        let symbol = first.shape.symbol(rank);
        let mut before = first.venue.candles(exchange, symbol, 60, from_ms).await;
        let (unfinished, _) = before.pop_last().unwrap();
        let mut after = later.venue.candles(exchange, symbol, 60, from_ms).await;
        after.retain(|start, _| *start < unfinished);
        assert_eq!((before.len(), before), (5, after), "{exchange:?}");
    }
    first.venue.stop().await;
    later.venue.stop().await;
}

#[tokio::test]
async fn pages_have_the_real_sizes_depths_and_order() {
    let Paused { venue, shape, .. } = Paused::start(500, NOW_MS).await;
    let (minute, day) = (NOW_MS / MINUTE_MS * MINUTE_MS, NOW_MS / DAY_MS * DAY_MS);
    let ago = |minutes: u64| minute - minutes * MINUTE_MS;
    let pages = [
        ("/0/public/OHLC?pair=XBTUSD&since=0".into(), 720, ago(719), minute),
        (format!("/0/public/OHLC?pair=XBTUSD&since={}", ago(3) / 1_000), 3, ago(2), minute),
        ("/0/public/OHLC?pair=XBTUSD&since=9999999999".into(), 1, minute, minute),
        ("/api/v3/klines?symbol=BTCUSD&interval=1m".into(), 500, ago(499), minute),
        (
            format!("/api/v3/klines?symbol=BTCUSD&interval=1m&limit=2000&endTime={}", ago(5)),
            1_000,
            ago(1_004),
            ago(5),
        ),
        ("/products/BTC-USD/candles?granularity=60".into(), 300, minute, ago(299)),
        ("/api/v5/market/candles?instId=BTC-USD&limit=400".into(), 300, minute, ago(299)),
        (
            format!("/api/v5/market/candles?instId=BTC-USD&after={}", ago(1_430)),
            9,
            ago(1_431),
            ago(1_439),
        ),
        (
            format!("/api/v5/market/history-candles?instId=BTC-USD&after={}", ago(1_430)),
            100,
            ago(1_431),
            ago(1_530),
        ),
        (
            "/api/v5/market/candles?instId=ADA-USD&bar=1D&limit=1".into(),
            1,
            day - 8 * HOUR_MS,
            day - 8 * HOUR_MS,
        ),
        ("/api/v5/market/candles?instId=ADA-USD&bar=1Dutc&limit=1".into(), 1, day, day),
        // The clock shows a Tuesday.
        ("/api/v3/klines?symbol=ADAUSD&interval=1w&limit=1".into(), 1, day - DAY_MS, day - DAY_MS),
        (
            format!("/0/public/OHLC?pair={}&interval=1440", shape.symbol(450)),
            720,
            day - 719 * DAY_MS,
            day,
        ),
    ];
    for (path, count, first, last) in pages {
        let starts = venue.starts(&path).await;
        assert_eq!((starts.len(), starts[0], starts[count - 1]), (count, first, last), "{path}");
    }
    assert_eq!(venue.page("/0/public/OHLC?pair=XDGUSD").await["result"]["last"], ago(1) / 1_000);
    let newest = venue.page("/api/v5/market/candles?instId=BTC-USD").await;
    assert_eq!([&newest["data"][0][8], &newest["data"][1][8]], ["0", "1"]);
    for (days, count) in [(79, 100), (81, 0)] {
        let path = "/api/v5/market/history-trades?instId=BTC-USD&type=2&after=";
        assert_eq!(
            rows(&venue.page(&format!("{path}{}", NOW_MS - days * DAY_MS)).await).len(),
            count
        );
    }
    venue.stop().await;
}

#[tokio::test]
async fn bad_requests_get_the_venues_errors() {
    let venue = Paused::start(2, NOW_MS).await.venue;
    let requests = [
        ("/0/public/OHLC?pair=XBTUSD&interval=360", 200, "EGeneral:Invalid arguments"),
        ("/0/public/OHLC?pair=SOLUSD", 200, "EQuery:Unknown asset pair"),
        ("/0/public/Ticker?pair=XBTUSD,SOLUSD", 200, "EQuery:Unknown asset pair"),
        ("/api/v3/klines?symbol=BTCUSD&interval=1H", 400, "-1120"),
        ("/api/v3/klines?symbol=BTCUSD&interval=1h&endTime=now", 400, "-1100"),
        ("/api/v3/ticker/24hr?symbol=SOLUSD", 400, "-1121"),
        ("/products/BTC-USD/candles?granularity=14400", 400, "Unsupported granularity"),
        ("/products/BTC-USD/candles?start=2026-12-01&end=2026-12-01T05:01:00Z", 400, "exceeds 300"),
        ("/products/SOL-USD/stats", 404, "NotFound"),
        ("/api/v5/market/candles?instId=BTC-USD&bar=1h", 400, "51000"),
        ("/api/v5/market/history-candles?instId=SOL-USD", 200, "51001"),
        ("/api/v5/market/tickers", 400, "50014"),
    ];
    for (path, status, error) in requests {
        let response = http::get_text(venue.rest, path, TIMEOUT).await.unwrap();
        assert!(response.0 == status && response.1.contains(error), "{path}: {response:?}");
    }
    venue.stop().await;
}

#[tokio::test]
async fn statistics_sum_the_trades_of_the_last_24_hours() {
    let Paused { venue, clock, shape } = Paused::start(12, NOW_MS).await;
    // The second round finds most hours cached.
    for now_ms in [NOW_MS, NOW_MS + HOUR_MS] {
        for exchange in Exchange::OF_DEMO {
            let (path, pair, fields) = match exchange {
                Exchange::Kraken => {
                    ("/0/public/Ticker", "/result/SUIUSD", ["/h/1", "/l/1", "/c/0", "/v/1"])
                }
                Exchange::Binance | Exchange::BinanceCom => (
                    "/api/v3/ticker/24hr",
                    "/9",
                    ["/highPrice", "/lowPrice", "/lastPrice", "/volume"],
                ),
                Exchange::Coinbase => (
                    "/products/stats",
                    "/SUI-USD/stats_24hour",
                    ["/high", "/low", "/last", "/volume"],
                ),
                Exchange::Okx => (
                    "/api/v5/market/tickers?instType=SPOT",
                    "/data/9",
                    ["/high24h", "/low24h", "/last", "/vol24h"],
                ),
            };
            let page = venue.page(path).await;
            let served =
                fields.map(|field| units(page.pointer(&format!("{pair}{field}")).unwrap()));
            let from_ms = now_ms - DAY_MS - shape.publishing_delay(exchange).as_millis() as u64;
            let trades = venue.trades_since(exchange, "SUI/USD", from_ms).await;
            assert_eq!(
                served,
                sum_trades(exchange, &trades, u64::MAX)[&0].figures[1..],
                "{exchange:?}"
            );
        }
        clock.advance(Duration::from_millis(HOUR_MS));
    }
    venue.stop().await;
}

#[tokio::test]
async fn requests_over_a_limit_are_refused_and_counted() {
    let Paused { venue, clock, .. } = Paused::start(2, NOW_MS).await;
    let is_served = async |path: &str| {
        let path = format!("{path}&client=one");
        let (status, body) = http::get_text(venue.rest, &path, TIMEOUT).await.unwrap();
        status == 200 && !body.contains("Too many requests")
    };
    let limits = [
        ("/0/public/OHLC?pair=XBTUSD&since=9999999999", 12),
        ("/api/v3/ticker/24hr?", 30),
        ("/products/BTC-USD/candles?", 25),
        ("/api/v5/market/history-candles?instId=BTC-USD", 20),
    ];
    for (path, allowed) in limits {
        for request in 0..=allowed {
            assert_eq!(is_served(path).await, request < allowed, "{path}, request {request}");
        }
    }
    assert!(!is_served("/0/public/Trades?pair=XBTUSD").await, "trades share the pair's limit");
    assert!(is_served("/0/public/OHLC?pair=ETHUSD").await);
    clock.advance(Duration::from_secs(60));
    for (path, _) in limits {
        assert!(is_served(path).await, "{path}");
    }
    let status = venue.status().await;
    assert_eq!(Vec::from_iter(status.limits_exceeded.into_values()), [1, 1, 2, 1]);
    assert_eq!(status.requests["kraken OHLC"], 15);
    venue.stop().await;
}
