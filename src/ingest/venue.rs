//! The interface of a venue adapter, which decodes bytes into events without a socket, clock or task.
//!
//! Venues differ in how their data can be verified, so each adapter declares its [`Capabilities`]. The same session
//! loop (`session.rs`) drives every adapter, and recorded frames can drive it too.
//!
//! Invariants:
//!  1. `decode` is all or nothing: a frame that fails yields no event. An odd level of a book need not fail its frame.
//!  2. No input causes a panic. Message types that a venue adds later are counted as unknown.

pub mod binance;
pub mod coinbase;
pub mod kraken;
pub mod okx;
pub mod spec;

use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use std::fmt;
use std::time::Duration;

use serde_json::value::RawValue;

use super::book::Book;
use super::decimal::DecimalError;
use super::ids::IdSet;
use super::model::{BookLevel, IdRange, Instrument, Symbol, Trade, VenueId};
use super::rest::RestLimits;
use super::series::venue_id;

/// The number of latest trades requested by REST to check a quiet pair for missed trades. It equals the size of a
/// venue's trade snapshot.
pub const LATEST_TRADES_COUNT: usize = 50;

pub trait VenueAdapter: Send + Sync + 'static {
    fn capabilities(&self) -> Capabilities;

    /// Returns an adapter of the same kind with empty state, for another connection.
    fn new_instance(&self) -> Box<dyn VenueAdapter>;

    /// Resets the per-connection state, and returns the first messages to send, such as a request for the pairs'
    /// precision.
    fn opening_messages(&mut self) -> Vec<String> {
        Vec::new()
    }

    fn subscribe(&mut self, channel: Channel, symbols: &[Symbol]) -> Vec<String>;

    fn unsubscribe(&mut self, channel: Channel, symbols: &[Symbol]) -> Vec<String>;

    /// Sets the levels per side for the following book subscriptions, at a venue with [`BookExtent::Subscribed`].
    fn set_book_depth(&mut self, _levels: usize) {}

    /// Returns an application-level ping, if the venue has one. The response may contain the venue's time.
    fn ping(&mut self) -> Option<String>;

    fn decode(&mut self, frame: &[u8], out: &mut Vec<VenueEvent>) -> Result<(), DecodeError>;

    /// Returns how many fills the venue has merged into the trade of the last decoded frame, if that is known.
    fn fills_of_last_trade(&self) -> Option<u64> {
        Some(1)
    }

    /// Verifies the book against the checksum in a venue message.
    fn verify_checksum(&self, _book: &Book, _symbol: &Symbol, _claimed: u32) -> ChecksumResult {
        ChecksumResult::Passed
    }

    /// Records a pair's precision that was obtained outside the stream, such as by REST.
    fn set_instrument(&mut self, instrument: Instrument);

    /// Returns the REST path that lists trades starting at `from`, or `None` if the venue does not support that cursor.
    fn trades_path(&self, symbol: &Symbol, from: TradeCursor) -> Option<String>;

    /// Returns the REST path that lists a pair's last [`LATEST_TRADES_COUNT`] trades.
    fn latest_trades_path(&self, symbol: &Symbol) -> String;

    fn decode_trades(&self, symbol: &Symbol, body: &[u8]) -> Result<TradePage, DecodeError>;

    /// Returns the REST path that lists every pair.
    fn pairs_path(&self) -> &'static str;

    fn decode_pairs(&self, body: &[u8]) -> Result<Vec<Instrument>, DecodeError>;

    /// Returns the REST path that gives a pair's precision. By default this is the list of all pairs.
    fn instrument_path(&self, _symbol: &Symbol) -> String {
        self.pairs_path().to_owned()
    }

    /// Decodes the response to [`Self::instrument_path`], which may also describe other pairs.
    fn decode_instruments(
        &self,
        _symbol: &Symbol,
        body: &[u8],
    ) -> Result<Vec<Instrument>, DecodeError> {
        self.decode_pairs(body)
    }

    /// Returns the REST path of a snapshot with that many levels per side, or `None` if snapshots
    /// come with the stream.
    fn book_path(&self, _symbol: &Symbol, _levels: usize) -> Option<String> {
        None
    }

    fn decode_book(&self, symbol: &Symbol, _body: &[u8]) -> Result<BookMessage, DecodeError> {
        let (channel, symbol) = (Channel::Book, Some(symbol.clone()));
        Err(DecodeError::InvalidField { channel, symbol, field: "snapshot by REST" })
    }
}

/// A venue's protocol features and limits.
#[derive(Debug, Clone, Copy)]
pub struct Capabilities {
    pub venue: VenueId,
    /// The channels that one connection carries.
    pub channels: &'static [Channel],
    /// The maximum number of pairs per connection.
    pub pairs_max: usize,
    /// The most pairs in one subscription request.
    pub pairs_per_request: usize,
    pub paging: Paging,
    /// The age at which the venue closes a connection, if there is such a limit.
    pub max_connection_age: Option<Duration>,
    /// Whether the stream sends the pairs' precision. If not, it is requested by REST right after connecting.
    pub streams_instruments: bool,
    pub book_extent: BookExtent,
    /// A connection without any message for this long is considered dead, even if the socket is open.
    pub silence_max: Duration,
    /// After this long without market data, a snapshot is requested to check that the stream works.
    pub probe_after_no_data_for: Duration,
    /// The sustained rate limit for connection attempts: one per this interval.
    pub connect_every: Duration,
    /// The number of connection attempts that may be made in a burst.
    pub connect_burst: u32,
    /// The sustained rate limit for the messages of all connections together: one per this interval. `None` if the venue
    /// limits each connection by itself.
    pub message_every: Option<Duration>,
    pub rest: RestLimits,
}

/// Which levels of an order book a venue sends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BookExtent {
    #[default]
    Whole,
    /// This many best levels per side.
    Best(usize),
    /// As many best levels as the subscription requests.
    Subscribed,
    /// The stream has changes of every level but no snapshot. A snapshot by REST has as many levels as requested.
    Fetched,
}

/// How a venue's REST API selects a page of trades.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Paging {
    /// A page starts at a given time.
    ByTime,
    /// A page has up to this many trades, starting at a given id.
    Forwards(u64),
    /// A page has up to this many trades below a given id. If the venue skipped ids, the page includes older trades,
    /// but never newer trades.
    Backwards(u64),
}

impl Paging {
    /// Returns the number of trades in a full page.
    pub fn page_size(self) -> u64 {
        match self {
            Self::ByTime => 1_000,
            Self::Forwards(size) | Self::Backwards(size) => size,
        }
    }

    /// Returns the cursor for requesting the page that contains `ids`. `since_us` is the time of the trade before those
    /// ids.
    pub fn cursor(self, ids: IdRange, since_us: Micros) -> TradeCursor {
        let (first, last) = (venue_id(ids.first), venue_id(ids.last));
        let id = match self {
            Self::ByTime | Self::Forwards(_) => first.saturating_sub(1),
            Self::Backwards(page) => first.max((last + 2).saturating_sub(page)),
        };
        TradeCursor { at_us: since_us, id: Some(id) }
    }

    /// Returns the cursor for requesting the page that ends with the venue's trade id `last`. For a venue that pages by
    /// time, the page begins at `since_us` instead.
    pub fn cursor_up_to(self, last: TradeId, since_us: Micros) -> TradeCursor {
        let page = match self {
            Self::ByTime => 1,
            Self::Forwards(page) | Self::Backwards(page) => page,
        };
        TradeCursor { at_us: since_us, id: Some(last.saturating_add(1).saturating_sub(page)) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChecksumResult {
    Passed,
    Failed { computed: u32 },
}

impl ChecksumResult {
    pub fn of(computed: u32, claimed: u32) -> Self {
        if computed == claimed { Self::Passed } else { Self::Failed { computed } }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Channel {
    Instrument,
    Trade,
    Book,
}

impl Channel {
    /// The market data channels, for a venue that carries both on one connection.
    pub const ALL: &'static [Self] = &[Self::Trade, Self::Book];
}

impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Instrument => "instrument",
            Self::Trade => "trade",
            Self::Book => "book",
        })
    }
}

/// An event decoded from a venue's frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VenueEvent {
    /// The venue's system status. `halted` is its name, such as `maintenance`, or `None` in normal operation.
    Status {
        halted: Option<String>,
    },
    Heartbeat,
    /// The venue's current time, from a heartbeat or a response.
    Time {
        at_us: Micros,
    },
    Subscribed {
        channel: Channel,
        symbol: Option<Symbol>,
    },
    Unsubscribed {
        channel: Channel,
        symbol: Option<Symbol>,
    },
    /// The venue rejected a request. `reason` is its human-readable message.
    Refused {
        channel: Option<Channel>,
        symbol: Option<Symbol>,
        reason: String,
    },
    /// The venue refused a whole request without naming the pair at fault.
    RequestRefused {
        channel: Channel,
        symbols: Vec<Symbol>,
        reason: String,
        is_rate_limit: bool,
    },
    Instrument(Instrument),
    /// The preceding `Instrument` events were the venue's whole list of pairs.
    ListingComplete,
    /// Trades in ascending id order. A snapshot holds the venue's latest trades at the time of subscribing.
    Trades {
        snapshot: bool,
        trades: Vec<Trade>,
    },
    Book(BookMessage),
    /// The connection has lost frames, whose channel is unknown.
    FramesLost,
    /// The venue is about to end this connection.
    DisconnectNotice,
    /// A known message type that ingestion does not use.
    Ignored,
    /// An unrecognized message type.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BookMessage {
    pub symbol: Symbol,
    pub snapshot: bool,
    pub bids: Vec<BookLevel>,
    pub asks: Vec<BookLevel>,
    pub checksum: Option<u32>,
    /// The sequence numbers that the message covers, if the venue numbers book updates.
    pub update_range: Option<UpdateRange>,
    pub at_us: Option<Micros>,
}

/// The sequence numbers of the book updates in a message: above `after`, up to and including `last`. For a snapshot,
/// only `last` is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UpdateRange {
    pub after: u64,
    pub last: u64,
}

/// The start of a page of trades: a time, and a trade id if it is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TradeCursor {
    pub at_us: Micros,
    pub id: Option<TradeId>,
}

/// One page of a REST listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TradePage {
    /// The trades in ascending id order.
    pub trades: Vec<Trade>,
    /// The start of the next page; `None` at the current end of the venue's list.
    pub next: Option<TradeCursor>,
    /// The number of rows that could not be parsed and were left out.
    pub unreadable_rows: usize,
}

impl TradePage {
    /// Parses each row separately, so that one bad row does not discard the others. `full` is the venue's page size: a
    /// page with that many rows may be followed by another page, which starts after the highest id.
    pub fn read<'a>(
        rows: &[&'a RawValue],
        full: usize,
        trade: impl Fn(&'a [u8]) -> Result<Trade, DecodeError>,
    ) -> Self {
        let mut trades = Vec::with_capacity(rows.len());
        let mut first_error = None;
        for row in rows {
            match trade(row.get().as_bytes()) {
                Ok(trade) => trades.push(trade),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        let unreadable_rows = rows.len() - trades.len();
        if let Some(error) = &first_error {
            let error = error as &dyn std::error::Error;
            tracing::warn!(
                rows = unreadable_rows,
                error,
                "skipping unreadable rows of a trade listing"
            );
        }
        trades.sort_by_key(|trade| trade.id);
        let cursor_after =
            |last: &Trade| TradeCursor { at_us: last.at_us, id: last.id.checked_add(1) };
        let next = trades.last().filter(|_| rows.len() >= full).map(cursor_after);
        Self { trades, next, unreadable_rows }
    }

    /// Returns the ids between consecutive trades of the page, which the venue never issued. The result is empty if a
    /// row was unreadable, because that row could have any of those ids.
    pub fn skipped_ids(&self) -> IdSet {
        let between = |two: &[Trade]| IdRange {
            first: two[0].id.saturating_add(1),
            last: two[1].id.saturating_sub(1),
        };
        self.trades.windows(2).filter(|_| self.unreadable_rows == 0).map(between).collect()
    }

    /// Returns whether the venue's list extends beyond `ids`, as opposed to not having reached them yet.
    pub fn extends_beyond(&self, ids: IdRange, paging: Paging) -> bool {
        match self.trades.last() {
            Some(last) => last.id > ids.last,
            // When paging backwards, an empty page means that there is no older trade either, so the venue's history
            // begins after `ids`.
            None => matches!(paging, Paging::Backwards(_)) && self.unreadable_rows == 0,
        }
    }
}

/// Why a venue's frame or REST response could not be decoded.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("not a json message")]
    NotJson { source: serde_json::Error },
    #[error("{channel} message of an unexpected shape")]
    UnexpectedShape { channel: Channel, source: serde_json::Error },
    #[error("{channel} message: {field} is missing or malformed")]
    InvalidField { channel: Channel, symbol: Option<Symbol>, field: &'static str },
    #[error("{channel} {symbol}: {field} is unusable")]
    InvalidNumber { channel: Channel, symbol: Symbol, field: &'static str, source: DecimalError },
    #[error("{channel} {symbol}: the pair's precision is not known")]
    NoInstrument { channel: Channel, symbol: Symbol },
    #[error("the venue answered: {reason}")]
    ErrorResponse { reason: String },
}

impl DecodeError {
    /// Returns the channel whose data may now be incomplete, if the frame identified it.
    pub fn channel(&self) -> Option<Channel> {
        match self {
            Self::NotJson { .. } | Self::ErrorResponse { .. } => None,
            Self::UnexpectedShape { channel, .. }
            | Self::InvalidField { channel, .. }
            | Self::InvalidNumber { channel, .. }
            | Self::NoInstrument { channel, .. } => Some(*channel),
        }
    }

    pub fn symbol(&self) -> Option<&Symbol> {
        match self {
            Self::NotJson { .. } | Self::ErrorResponse { .. } | Self::UnexpectedShape { .. } => {
                None
            }
            Self::InvalidField { symbol, .. } => symbol.as_ref(),
            Self::InvalidNumber { symbol, .. } | Self::NoInstrument { symbol, .. } => Some(symbol),
        }
    }
}
