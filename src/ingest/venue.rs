//! What a venue adapter is: bytes in, events out. No socket, no clock, no task.
//!
//! No two venues are checked the same way, so an adapter declares what it can prove instead of
//! pretending to a common shape. One session loop (`session.rs`) drives every adapter, and a file
//! of recorded frames drives it just as well.
//!
//! What always holds:
//!  1. `decode` is all or nothing: a frame with one bad number yields no event at all;
//!  2. no input panics; what a venue adds tomorrow is counted as unknown, never fatal.

use std::fmt;
use std::time::Duration;

use serde_json::value::RawValue;

use super::book::Book;
use super::decimal::DecimalError;
use super::ids::IdSet;
use super::model::{IdRange, Instrument, Level, Symbol, Trade, VenueId};
use super::rest::RestLimits;
use super::series::venue_id;

/// Trades requested to confirm a quiet pair: as many as a venue's own snapshot has.
pub const LATEST_TRADES: usize = 50;

pub trait Venue: Send + Sync + 'static {
    fn capabilities(&self) -> Capabilities;

    /// What speaks the same on another connection, with nothing learnt yet.
    fn anew(&self) -> Box<dyn Venue>;

    /// What opens a connection: asking for the precision of the pairs, without which no number
    /// can be read.
    fn hello(&mut self) -> Vec<String>;

    fn subscribe(&mut self, channel: Channel, symbols: &[Symbol]) -> Vec<String>;

    fn unsubscribe(&mut self, channel: Channel, symbols: &[Symbol]) -> Vec<String>;

    /// The application's own ping, where its answer tells the venue's time.
    fn ping(&mut self) -> Option<String>;

    fn decode(&mut self, frame: &[u8], out: &mut Vec<VenueEvent>) -> Result<(), DecodeError>;

    /// Whether the book is what the venue says it is. Asked where its messages carry a checksum.
    fn check(&self, _book: &Book, _symbol: &Symbol, _claimed: u32) -> ChecksumResult {
        ChecksumResult::Passed
    }

    /// Takes precision learnt elsewhere (REST, settings).
    fn learn(&mut self, instrument: Instrument);

    /// The REST path that lists trades from there on. None where the venue cannot be asked that way.
    fn trades_path(&self, symbol: &Symbol, from: Cursor) -> Option<String>;

    /// Returns the REST path that lists a pair's last [`LATEST_TRADES`] trades.
    fn latest_trades_path(&self, symbol: &Symbol) -> String;

    fn decode_trades(&self, symbol: &Symbol, body: &[u8]) -> Result<TradePage, DecodeError>;

    /// The REST path that lists every pair.
    fn pairs_path(&self) -> &'static str;

    fn decode_pairs(&self, body: &[u8]) -> Result<Vec<Instrument>, DecodeError>;

    /// The REST path that tells a pair's precision. One that lists every pair is the same for all.
    fn instrument_path(&self, _symbol: &Symbol) -> String {
        self.pairs_path().to_owned()
    }

    /// What the answer tells, of the pair and perhaps of others.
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
        Err(DecodeError::Field { channel, symbol, what: "snapshot by REST" })
    }
}

/// How a venue does it, and what it asks of us.
#[derive(Debug, Clone, Copy)]
pub struct Capabilities {
    pub venue: VenueId,
    /// What comes by one connection.
    pub channels: &'static [Channel],
    /// Of so many pairs at most.
    pub pairs_max: usize,
    /// The most pairs in one subscription request.
    pub pairs_per_request: usize,
    pub paging: Paging,
    /// The venue ends every connection that is older.
    pub lives_for: Option<Duration>,
    /// The stream tells the pairs' precision; without it REST is asked at once.
    pub lists_pairs: bool,
    /// The venue keeps to the depth that was subscribed; else it tells of every level there is.
    pub cuts_books: bool,
    /// Without any message for this long the connection is taken for dead, open socket or not.
    pub silence_max: Duration,
    /// After this long without market data, a snapshot is requested to check that the stream works.
    pub quiet_max: Duration,
    /// One connection attempt per this long …
    pub connect_every: Duration,
    /// … after this many at once.
    pub connect_burst: u32,
    pub rest: RestLimits,
}

/// How a venue's REST API selects a page of trades.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Paging {
    /// The first trades from a time on.
    ByTime,
    /// So many trades from an id on.
    Forwards(u64),
    /// So many trades below an id. Skipped ids make such a page reach further back, never further ahead.
    Backwards(u64),
}

impl Paging {
    /// Returns the range of `missing` to ask for next: the one that a page can show with both neighbours.
    pub fn next_range(self, missing: &IdSet) -> Option<IdRange> {
        match self {
            Self::ByTime | Self::Forwards(_) => missing.ranges().next(),
            Self::Backwards(_) => missing.ranges().next_back(),
        }
    }

    /// Returns the cursor of the page with `ids`, which follow a trade at `since_us`.
    pub fn cursor(self, ids: IdRange, since_us: u64) -> Cursor {
        let (first, last) = (venue_id(ids.first), venue_id(ids.last));
        let id = match self {
            Self::ByTime | Self::Forwards(_) => first.saturating_sub(1),
            Self::Backwards(page) => first.max((last + 2).saturating_sub(page)),
        };
        Cursor { at_us: since_us, id: Some(id) }
    }

    /// Returns the cursor of the page that ends with the venue's id `last`, or that begins at `since_us`.
    pub fn cursor_up_to(self, last: u64, since_us: u64) -> Cursor {
        let page = match self {
            Self::ByTime => 1,
            Self::Forwards(page) | Self::Backwards(page) => page,
        };
        Cursor { at_us: since_us, id: Some(last.saturating_add(1).saturating_sub(page)) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChecksumResult {
    Passed,
    Failed { computed: u32 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Channel {
    Instrument,
    Trade,
    Book,
}

impl Channel {
    /// Of a venue that tells everything by one connection.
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

/// What one frame said.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VenueEvent {
    /// The venue's own word for its state, such as `maintenance`; `None` in normal operation.
    Status {
        halted: Option<String>,
    },
    Heartbeat,
    /// The venue's clock, from an answer to our ping or request.
    Time {
        at_us: u64,
    },
    Subscribed {
        channel: Channel,
        symbol: Option<Symbol>,
    },
    Unsubscribed {
        channel: Channel,
        symbol: Option<Symbol>,
    },
    /// The venue turned a request down. The reason is its text, for people.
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
    /// Ascending by id. A snapshot is the venue's last trades at the time of subscribing.
    Trades {
        snapshot: bool,
        trades: Vec<Trade>,
    },
    Book(BookMessage),
    /// Frames of this connection did not arrive, whatever they were about.
    FramesLost,
    /// The venue is about to end this connection.
    Ending,
    /// A kind we know and have no use for.
    Ignored,
    /// A kind we have never heard of.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BookMessage {
    pub symbol: Symbol,
    pub snapshot: bool,
    pub bids: Vec<Level>,
    pub asks: Vec<Level>,
    pub checksum: Option<u32>,
    /// Where the venue numbers a book's changes.
    pub place: Option<UpdateRange>,
    pub at_us: Option<u64>,
}

/// Which changes of a book a message brings: those behind `after`, up to `last`. Of a snapshot only `last` counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UpdateRange {
    pub after: u64,
    pub last: u64,
}

/// From where on trades are listed: no earlier than that time, and where it is known from that id on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor {
    pub at_us: u64,
    pub id: Option<u64>,
}

/// One page of a REST listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TradePage {
    /// Ascending by id.
    pub trades: Vec<Trade>,
    /// Where the next page starts; `None` at the end of what the venue lists so far.
    pub next: Option<Cursor>,
    /// Rows that could not be read and were left out.
    pub unreadable: usize,
}

impl TradePage {
    /// Reads each row separately, so that one bad row does not cost the others. A page of `full` rows
    /// may be followed by another, which starts after the highest id.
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
        let unreadable = rows.len() - trades.len();
        if let Some(error) = &first_error {
            let error = error as &dyn std::error::Error;
            tracing::warn!(rows = unreadable, error, "skipping unreadable rows of a trade listing");
        }
        trades.sort_by_key(|trade| trade.id);
        let behind = |last: &Trade| Cursor { at_us: last.at_us, id: last.id.checked_add(1) };
        let next = trades.last().filter(|_| rows.len() >= full).map(behind);
        Self { trades, next, unreadable }
    }

    /// Returns the ids between neighbouring rows, which the venue did not issue. An unreadable row may have any of them.
    pub fn skipped(&self) -> IdSet {
        let between = |two: &[Trade]| IdRange {
            first: two[0].id.saturating_add(1),
            last: two[1].id.saturating_sub(1),
        };
        self.trades.windows(2).filter(|_| self.unreadable == 0).map(between).collect()
    }

    /// Returns whether the list passes over `ids`, as opposed to not having reached them yet.
    pub fn passes_over(&self, ids: IdRange, paging: Paging) -> bool {
        match self.trades.last() {
            Some(last) => last.id > ids.last,
            // No older trade is listed either, so the venue's history begins later.
            None => matches!(paging, Paging::Backwards(_)) && self.unreadable == 0,
        }
    }
}

/// Why a frame was quarantined.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("not a json message")]
    NotJson { source: serde_json::Error },
    #[error("{channel} message of an unexpected shape")]
    Shape { channel: Channel, source: serde_json::Error },
    #[error("{channel} message: {what} is missing or malformed")]
    Field { channel: Channel, symbol: Option<Symbol>, what: &'static str },
    #[error("{channel} {symbol}: {what} is unusable")]
    Number { channel: Channel, symbol: Symbol, what: &'static str, source: DecimalError },
    #[error("{channel} {symbol}: the pair's precision is not known")]
    NoInstrument { channel: Channel, symbol: Symbol },
    #[error("the venue answered: {reason}")]
    Answered { reason: String },
}

impl DecodeError {
    /// The channel whose data may now be incomplete, as far as the frame let on.
    pub fn channel(&self) -> Option<Channel> {
        match self {
            Self::NotJson { .. } | Self::Answered { .. } => None,
            Self::Shape { channel, .. }
            | Self::Field { channel, .. }
            | Self::Number { channel, .. }
            | Self::NoInstrument { channel, .. } => Some(*channel),
        }
    }

    pub fn symbol(&self) -> Option<&Symbol> {
        match self {
            Self::NotJson { .. } | Self::Answered { .. } | Self::Shape { .. } => None,
            Self::Field { symbol, .. } => symbol.as_ref(),
            Self::Number { symbol, .. } | Self::NoInstrument { symbol, .. } => Some(symbol),
        }
    }
}
