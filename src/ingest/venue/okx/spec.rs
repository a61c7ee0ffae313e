//! The addresses, limits, page sizes and names of OKX.

use super::{BODY_ERRORS, Okx, candles, tickers};
use crate::candles::{CandleOffer, SETTLE_US};
use crate::model::VenueId;
use crate::rest::RestLimits;
use crate::venue::spec::{ConnectionKind, VenueSpec};
use crate::venue::{BookExtent, Capabilities, Channel, Paging};
use cryptorun_core::types::market_time::Micros;
use std::time::Duration;

pub(crate) static SPEC: VenueSpec = VenueSpec {
    title: "OKX",
    ws_url: "wss://wsus.okx.com/ws/v5",
    rest_url: "https://us.okx.com",
    // The American entity has merged its USD books into its USDC books.
    dollar_quotes: &["USDC", "USD"],
    book_depths: &[],
    time_tolerance_us: Micros::ZERO,
    delisting_delay_us: Micros::ZERO,
    priority: 1,
    earlier_trades_advice: Some(
        "okx lists the trades of about the last 80 days; for earlier ones, import its daily files with \
         `cryptorun cold import`, or fetch candles",
    ),
    candle_offer: CandleOffer {
        intervals: &[1, 5, 15, 60, 240, 1_440],
        page_size: 300,
        is_newest_only: false,
        settle_us: SETTLE_US,
        lists_quiet_intervals: true,
    },
    connections: &[
        ConnectionKind { path: "/business", new_adapter: || Box::new(Okx::new(Channel::Trade)) },
        ConnectionKind { path: "/public", new_adapter: || Box::new(Okx::new(Channel::Book)) },
    ],
    candle_api: candles::API,
    ticker_api: tickers::API,
};

/// The maximum number of trades in one REST response.
pub(super) const PAGE_SIZE: usize = 100;
/// The number of levels per side in the `books` channel.
pub(super) const BOOK_LEVELS: usize = 400;
/// The number of levels per side that a checksum covers.
pub(super) const CHECKSUM_LEVELS: usize = 25;
/// The code of the notice that the venue sends a minute before it closes a connection.
pub(super) const DISCONNECT_NOTICE_CODE: &str = "64008";

pub(super) fn capabilities(carried_channel: Channel) -> Capabilities {
    let carries_trades = carried_channel == Channel::Trade;
    Capabilities {
        venue: VenueId::Okx,
        channels: if carries_trades { &[Channel::Trade] } else { &[Channel::Book] },
        // The venue recommends fewer than thirty books per connection.
        pairs_max: if carried_channel == Channel::Book { 29 } else { usize::MAX },
        pairs_per_request: usize::MAX,
        paging: Paging::Backwards(PAGE_SIZE as u64),
        max_connection_age: None,
        streams_instruments: false,
        book_extent: BookExtent::Best(BOOK_LEVELS),
        // The venue responds to every ping.
        silence_max: Duration::from_secs(15),
        // Testing a quiet connection by resubscribing to a book uses two of the 480 requests an hour that a
        // connection may send.
        probe_after_no_data_for: Duration::from_secs(30),
        // The venue allows three connection attempts a second per IP address. Delayed handshakes arrive together.
        connect_every: Duration::from_secs(1),
        connect_burst: 1,
        message_every: None,
        rest: RestLimits {
            body_errors: BODY_ERRORS,
            ..RestLimits::per_pair(Duration::from_millis(200))
        },
    }
}
