//! The addresses, limits, page sizes and names of Kraken.

use super::{Kraken, candles, rest, tickers};
use crate::candles::{CandleOffer, SETTLE_US};
use crate::model::{Symbol, VenueId};
use crate::rest::RestLimits;
use crate::venue::spec::{ConnectionKind, VenueSpec};
use crate::venue::{BookExtent, Capabilities, Channel, Paging};
use cryptorun_core::types::market_time::Micros;
use std::time::Duration;

pub(crate) static SPEC: VenueSpec = VenueSpec {
    title: "Kraken",
    ws_url: "wss://ws.kraken.com/v2",
    rest_url: "https://api.kraken.com",
    dollar_quotes: &["USD"],
    book_depths: &[10, 25, 100, 500, 1_000],
    // Kraken keeps nanoseconds, and REST prints them as a binary double, which can round into the next microsecond.
    time_tolerance_us: Micros(1),
    delisting_delay_us: Micros::ZERO,
    priority: 0,
    earlier_trades_advice: None,
    candle_offer: CandleOffer {
        intervals: &[1, 5, 15, 60, 240, 1_440],
        page_size: 719,
        is_newest_only: true,
        settle_us: SETTLE_US,
        lists_quiet_intervals: true,
    },
    connections: &[ConnectionKind { path: "", new_adapter: || Box::<Kraken>::default() }],
    candle_api: candles::API,
    ticker_api: tickers::API,
};

/// The maximum number of symbols per request. The venue documents no limit, and responds to each symbol separately.
pub(super) const SYMBOLS_MAX: usize = 50;
/// The maximum number of trades in one response.
pub(super) const PAGE_SIZE: usize = 1000;

pub(super) fn capabilities() -> Capabilities {
    Capabilities {
        venue: VenueId::Kraken,
        channels: Channel::ALL,
        pairs_max: usize::MAX,
        pairs_per_request: SYMBOLS_MAX,
        paging: Paging::ByTime,
        max_connection_age: None,
        streams_instruments: true,
        book_extent: BookExtent::Subscribed,
        // The venue sends a message every second: a heartbeat if there is no data.
        silence_max: Duration::from_secs(10),
        probe_after_no_data_for: Duration::from_secs(10),
        // Kraken bans an IP address, from REST too, after 150 connection attempts in 10 minutes. These limits allow
        // at most 130: a burst of 10, plus one every 5 s.
        connect_every: Duration::from_secs(5),
        connect_burst: 10,
        message_every: None,
        // Kraken documents a limit for each IP address and pair. If it counts all pairs together, the pace adapts.
        rest: RestLimits {
            body_errors: rest::BODY_ERRORS,
            ..RestLimits::per_pair(Duration::from_secs(1))
        },
    }
}

pub(super) fn rest_name(symbol: &Symbol) -> String {
    format!("{}{}", rest_asset(symbol.base()), rest_asset(symbol.quote()))
}

/// Returns an asset's REST name, which is the legacy code `XBT` for BTC and `XDG` for DOGE.
pub(super) fn rest_asset(asset: &str) -> &str {
    match asset {
        "BTC" => "XBT",
        "DOGE" => "XDG",
        other => other,
    }
}

/// Returns whether the pair's base asset is a tokenized share, such as `AAPLx`. REST lists such pairs only if their
/// asset class is requested.
pub(super) fn is_tokenized(symbol: &Symbol) -> bool {
    symbol.base().strip_suffix('x').is_some_and(|ticker| {
        !ticker.is_empty() && !ticker.bytes().any(|byte| byte.is_ascii_lowercase())
    })
}
