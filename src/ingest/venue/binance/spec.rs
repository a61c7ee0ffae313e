//! The addresses, limits, page sizes and names of Binance.US and of binance.com.

use super::{Binance, candles, tickers};
use crate::candles::{CandleOffer, SETTLE_US};
use crate::model::{Symbol, VenueId};
use crate::rest::RestLimits;
use crate::venue::spec::{ConnectionKind, VenueSpec};
use crate::venue::{BookExtent, Capabilities, Channel, Paging};
use cryptorun_core::types::market_time::Micros;
use std::time::Duration;

/// The addresses serve only public market data, and need no account.
pub(crate) const GLOBAL: VenueSpec = VenueSpec {
    title: "Binance",
    ws_url: "wss://data-stream.binance.vision/stream",
    rest_url: "https://data-api.binance.vision",
    dollar_quotes: &["USDT"],
    priority: 4,
    connections: &[ConnectionKind { path: "", new_adapter: || Box::new(Binance::global()) }],
    ..US
};

pub(crate) const US: VenueSpec = VenueSpec {
    title: "Binance.US",
    ws_url: "wss://stream.binance.us:9443/stream",
    rest_url: "https://api.binance.us",
    dollar_quotes: &["USD"],
    book_depths: &[100, 500, 1_000, 5_000],
    time_tolerance_us: Micros::ZERO,
    delisting_delay_us: Micros::days(1),
    priority: 2,
    earlier_trades_advice: None,
    candle_offer: CandleOffer {
        intervals: &[1, 5, 15, 60, 240, 1_440],
        page_size: 1_000,
        is_newest_only: false,
        settle_us: SETTLE_US,
        lists_quiet_intervals: true,
    },
    connections: &[ConnectionKind { path: "", new_adapter: || Box::<Binance>::default() }],
    candle_api: candles::API,
    ticker_api: tickers::API,
};

/// The maximum number of trades in one REST response.
pub(super) const PAGE_SIZE: usize = 1_000;
/// The maximum number of streams per subscription request. It keeps a request below 4 kB, because Binance has ignored
/// larger requests without responding.
pub(super) const STREAMS_PER_REQUEST: usize = 80;

pub(super) fn capabilities(venue: VenueId) -> Capabilities {
    Capabilities {
        venue,
        channels: Channel::ALL,
        // A connection may have 1 024 streams, and each pair needs two.
        pairs_max: 500,
        pairs_per_request: STREAMS_PER_REQUEST,
        paging: Paging::Forwards(PAGE_SIZE as u64),
        max_connection_age: Some(Duration::from_secs(24 * 3_600)),
        streams_instruments: false,
        book_extent: BookExtent::Fetched,
        // The venue responds to every ping.
        silence_max: Duration::from_secs(15),
        probe_after_no_data_for: Duration::from_secs(15),
        // The venue allows 300 connection attempts in 5 min per IP address.
        connect_every: Duration::from_secs(2),
        connect_burst: 10,
        message_every: None,
        rest: match venue {
            VenueId::BinanceCom => {
                rest_limits(6_000, |path| request_weight(path, [5, 20, 80, 4, 2]))
            }
            _ => rest_limits(1_200, |path| request_weight(path, [1, 10, 40, 1, 1])),
        },
    }
}

/// Uses at most three quarters of the weight that the venue allows in a minute: a burst of a quarter, plus half.
fn rest_limits(weight_per_minute: u32, weight: fn(&str) -> u32) -> RestLimits {
    RestLimits {
        interval_per_weight_unit: Duration::from_secs(120) / weight_per_minute,
        burst: weight_per_minute / 4,
        weight,
        ..RestLimits::per_pair(Duration::from_secs(1))
    }
}

/// Returns how many units of Binance's REST rate limit (its "weight") a request for `path` uses. `book` is the weight
/// of 100 levels.
fn request_weight(path: &str, [book, pairs, tickers, trades, candles]: [u32; 5]) -> u32 {
    let limit = path.rsplit_once("limit=").and_then(|(_, limit)| limit.parse::<u32>().ok());
    match (path.split('?').next().unwrap_or_default(), limit) {
        ("/api/v3/depth", Some(levels @ ..=1_000)) => book * levels.div_ceil(100),
        ("/api/v3/depth", _) => book * 50,
        ("/api/v3/exchangeInfo", _) => pairs,
        ("/api/v3/ticker/24hr", _) => tickers,
        ("/api/v3/klines", _) => candles,
        _ => trades,
    }
}

pub(super) fn binance_pair_name(symbol: &Symbol) -> String {
    format!("{}{}", symbol.base(), symbol.quote())
}
