//! The addresses, limits, page sizes and names of Binance.

use super::{Binance, candles, tickers};
use crate::candles::{CandleOffer, SETTLE_US};
use crate::model::{Symbol, VenueId};
use crate::rest::RestLimits;
use crate::venue::spec::{ConnectionKind, VenueSpec};
use crate::venue::{BookExtent, Capabilities, Channel, Paging};
use cryptorun_core::types::market_time::Micros;
use std::time::Duration;

pub(crate) static SPEC: VenueSpec = VenueSpec {
    title: "Binance",
    ws_url: "wss://stream.binance.us:9443/stream",
    rest_url: "https://api.binance.us",
    dollar_quotes: &["USD"],
    book_depths: &[100, 500, 1_000, 5_000],
    time_tolerance_us: Micros::ZERO,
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

pub(super) fn capabilities() -> Capabilities {
    Capabilities {
        venue: VenueId::Binance,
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
        // Binance allows 1 200 units of request weight a minute. These limits use at most 900: a burst of 300, plus
        // 600 a minute.
        rest: RestLimits {
            interval_per_weight_unit: Duration::from_millis(100),
            burst: 300,
            weight: request_weight,
            ..RestLimits::per_pair(Duration::from_secs(1))
        },
    }
}

/// Returns how many units of Binance's REST rate limit (its "weight") a request for `path` uses.
fn request_weight(path: &str) -> u32 {
    let limit = path.rsplit_once("limit=").and_then(|(_, limit)| limit.parse::<u32>().ok());
    match (path.starts_with("/api/v3/depth"), limit) {
        (true, Some(..=100)) => 1,
        (true, Some(..=500)) => 5,
        (true, Some(..=1_000)) => 10,
        (true, _) => 50,
        (false, _) if path.starts_with("/api/v3/exchangeInfo") => 10,
        (false, _) if path.starts_with("/api/v3/ticker/24hr") => 40,
        (false, _) => 1,
    }
}

pub(super) fn binance_pair_name(symbol: &Symbol) -> String {
    format!("{}{}", symbol.base(), symbol.quote())
}
