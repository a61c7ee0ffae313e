//! The addresses, limits, page sizes and names of Coinbase.

use super::{Coinbase, candles, tickers};
use crate::candles::CandleOffer;
use crate::model::VenueId;
use crate::rest::RestLimits;
use crate::venue::spec::{ConnectionKind, VenueSpec};
use crate::venue::{BookExtent, Capabilities, Channel, Paging};
use cryptorun_core::types::market_time::Micros;
use std::time::Duration;

pub(crate) static SPEC: VenueSpec = VenueSpec {
    title: "Coinbase",
    ws_url: "wss://advanced-trade-ws.coinbase.com",
    rest_url: "https://api.exchange.coinbase.com",
    dollar_quotes: &["USD"],
    book_depths: &[],
    time_tolerance_us: Micros::ZERO,
    delisting_delay_us: Micros::ZERO,
    priority: 3,
    earlier_trades_advice: None,
    candle_offer: CandleOffer {
        intervals: &[1, 5, 15, 60, 1_440],
        page_size: 300,
        is_newest_only: false,
        // The venue marks no candle as unfinished, and a candle that is late looks like an interval without trades.
        settle_us: Micros::MINUTE,
        lists_quiet_intervals: false,
    },
    connections: &[ConnectionKind { path: "", new_adapter: || Box::<Coinbase>::default() }],
    candle_api: candles::API,
    ticker_api: tickers::API,
};

/// The maximum number of trades in one REST response.
pub(super) const PAGE_SIZE: usize = 1_000;

pub(super) fn capabilities() -> Capabilities {
    Capabilities {
        venue: VenueId::Coinbase,
        channels: Channel::ALL,
        // Coinbase allows 30 order books per connection, and refuses more with "too many L2 streams requested in a
        // single session".
        pairs_max: 30,
        pairs_per_request: usize::MAX,
        paging: Paging::Backwards(PAGE_SIZE as u64),
        max_connection_age: None,
        streams_instruments: false,
        book_extent: BookExtent::Whole,
        // The venue sends a heartbeat every second.
        silence_max: Duration::from_secs(5),
        probe_after_no_data_for: Duration::from_secs(10),
        // A new connection sends three messages.
        connect_every: Duration::from_secs(1),
        connect_burst: 1,
        // An IP address may send eight messages a second. With a burst, this allows six and an opening message.
        message_every: Some(Duration::from_millis(300)),
        rest: RestLimits::per_pair(Duration::from_millis(200)),
    }
}
