//! The output of ingestion: events for consumers, and the feed's state for reports and metrics.

use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cryptorun_core::model::report::FeedState;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::RestLimit;
use cryptorun_platform::clock::BootTime;
use serde::{Deserialize, Serialize};

use super::liquidity::BookLiquidity;
use super::model::{IdRange, Instrument, Quote, Source, Symbol, Trade, VenueId};
use super::sequence::TradeIdAndTime;

/// An event of a feed, in the order of discovery. Each trade is sent once, and a gap is reported before the trade that
/// follows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedEvent {
    Trade(Trade, Via),
    /// The connection expects no further trade before the venue's time `at_us`, so earlier candles close. Trades may
    /// still be missing: a pair's trades can stop arriving while the connection stays up.
    Watermark {
        source: Source,
        at_us: Micros,
    },
    GapOpened {
        source: Source,
        gap: FeedGap,
    },
    GapClosed {
        source: Source,
        gap: FeedGap,
    },
    /// These ids cannot be repaired: they are from an absence, or may have been issued just before a restart of the
    /// numbering.
    GapLost {
        source: Source,
        ids: IdRange,
    },
    /// Information from the venue about which trade ids exist, sent after the trades that it refers to. It is stored in
    /// the coverage ledger, which tracks where the data has no missing trades, and not in the event log.
    Evidence {
        source: Source,
        fact: Fact,
    },
}

/// Information from a venue about which trade ids of one pair exist. Regions send it to each other in serialized form,
/// so add variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fact {
    Latest(Latest),
    /// The venue skipped these ids, so no trade is missing there.
    NotIssued(IdRange),
    /// The venue restarted its trade numbering; this is the first trade with the new numbering.
    SeriesBegan(TradeIdAndTime),
    /// The trades with these ids happened while the pair was not followed, and are too many or too old to fetch.
    NotRecorded(IdRange),
}

/// A venue's confirmation of a pair's latest trade: no trade before the time `to_us` has an id above `last_id`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Latest {
    /// The id of the pair's latest trade; `None` if the venue lists no trade.
    pub last_id: Option<TradeId>,
    pub to_us: Micros,
    /// The venue does not trade the pair.
    pub is_halted: bool,
}

/// The route by which a trade reached this worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Via {
    /// This region's own connection.
    Feed,
    /// The venue's REST trade history.
    History,
    /// Another region's copy.
    Region(RegionName),
    /// The trade was read from an event log record, which does not store how the trade originally arrived.
    Log,
}

impl fmt::Display for Via {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Feed => f.pad("feed"),
            Self::History => f.pad("history"),
            Self::Region(region) => f.pad(region.as_str()),
            Self::Log => f.pad("log"),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeedGap {
    /// The trades with exactly these ids are missing.
    Trades(IdRange),
    /// An unknown number of order book updates is missing.
    Book(BookGap),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BookGap {
    ChecksumMismatch,
    /// A frame that may have been a book update could not be decoded.
    Unreadable,
    /// A snapshot was expected, but only updates or nothing arrived.
    NoSnapshot,
    /// The best bid stayed at or above the best ask for longer than an in-flight message can explain.
    Crossed,
    /// The venue's update sequence numbers have a gap.
    SequenceGap,
}

impl BookGap {
    pub fn description(self) -> &'static str {
        match self {
            Self::ChecksumMismatch => "the book keeps failing the venue's checksum",
            Self::Unreadable => "the venue's book messages cannot be read",
            Self::NoSnapshot => "the venue sends no snapshot of the book",
            Self::Crossed => "the venue's best bid stays above its best ask",
            Self::SequenceGap => "changes of the book keep getting lost",
        }
    }
}

/// The feed's state for one symbol. Readers may trust the symbol's data only in the state `Live`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SymbolState {
    /// This connection is still waiting for a valid order book, or to learn which trade is the pair's latest.
    #[default]
    Waiting,
    /// Subscribed and verified, even if the pair rarely trades.
    Live,
    Gap {
        since: BootTime,
    },
    /// There is no connection.
    Stale {
        since: BootTime,
    },
    /// The venue does not stream the pair's trades; see [`SymbolReport::set_aside`].
    Refused,
}

/// The reason why a pair or its book is currently not streamed. The subscription is retried with backoff.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetAside {
    pub cause: SetAsideCause,
    /// The venue's error message, or a description of the cause.
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SetAsideCause {
    /// The venue has not traded the pair since this process started. Not every venue lists every pair, so this is not a
    /// fault.
    Unlisted,
    Delisted,
    Suspended,
    /// The venue refused or ignored the subscription.
    Refused,
    /// The book fails verification, is not sent, or gives way in an overload. Trades are unaffected.
    Book,
}

impl SetAsideCause {
    pub const ALL: [Self; 5] =
        [Self::Unlisted, Self::Delisted, Self::Suspended, Self::Refused, Self::Book];

    /// Returns the label value used in metrics and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unlisted => "unlisted",
            Self::Delisted => "delisted",
            Self::Suspended => "suspended",
            Self::Refused => "refused",
            Self::Book => "book",
        }
    }

    /// Returns whether the venue itself does not trade the pair, so that no region can receive it.
    pub fn is_venue_wide(self) -> bool {
        matches!(self, Self::Unlisted | Self::Delisted | Self::Suspended)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ConnectionPhase {
    #[default]
    Disconnected,
    /// Connected, and waiting for the precision of the pairs.
    AwaitingInstruments,
    /// Subscription requests were sent, and the venue has not responded to any yet.
    Subscribing,
    Live,
}

/// The state of a venue's feed. Counters are totals since the process started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FeedReport {
    pub venue: Option<VenueId>,
    pub phase: ConnectionPhase,
    /// Whether a connection that carries trades is working, even if some pairs have no trades or are not being
    /// streamed.
    pub live: bool,
    /// The venue's status, such as `maintenance`, while it is not in normal operation.
    pub maintenance: Option<String>,
    /// Why the last connection ended.
    pub last_error: Option<String>,
    /// The end of the last rate-limit pause of REST requests.
    pub rest_paused_until: BootTime,
    /// Why the last REST request failed; cleared when a request succeeds.
    pub rest_error: Option<String>,
    pub rest_limit: Option<RestLimit>,
    /// The number of pairs that the venue's tickers prove, and why the tickers are not used.
    pub proven_in_bulk: u64,
    pub ticker_problem: Option<String>,
    /// The last frames of each connection that could not be decoded.
    pub unreadable_frames: Vec<Arc<UnreadableFrame>>,
    pub connections: u64,
    pub frames: u64,
    pub data_frames: u64,
    pub undecodable_frames: u64,
    pub unknown_messages: u64,
    pub refused_requests: u64,
    /// When the stream was last known to work: it delivered market data, or a REST request showed that it had missed no
    /// trade.
    pub last_data_at: Option<BootTime>,
    /// The median time from the venue's timestamp to local receipt, including any clock offset.
    pub delay_us: Option<i64>,
    /// A reading of the venue's clock, and when it was taken.
    pub venue_clock: Option<(WallTime, BootTime)>,
    pub symbols: BTreeMap<Symbol, SymbolReport>,
    /// The summed counters of the pairs that are no longer followed, so that the feed's totals never decrease.
    pub removed_pairs: SymbolReport,
}

#[derive(Debug, PartialEq, Eq)]
pub struct UnreadableFrame {
    pub at: WallTime,
    pub text: String,
    /// The pair that the frame names, with the precision at which it was read.
    pub instrument: Option<Instrument>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SymbolReport {
    pub state: SymbolState,
    pub trades: u64,
    pub duplicates: u64,
    pub backfilled: u64,
    pub last_trade: Option<TradeIdAndTime>,
    pub watermark_us: Micros,
    pub gaps: u64,
    pub gaps_open: u32,
    pub ids_missing: u64,
    pub checksums_passed: u64,
    pub checksums_failed: u64,
    pub book_resyncs: u64,
    /// The current quote; `None` while the book is unverified.
    pub quote: Option<Quote>,
    /// The latest measurement of the book; `None` whenever `quote` is.
    pub liquidity: Option<BookLiquidity>,
    /// The last quote from a time when the order book was valid. `unverified_for` is how long the book was not valid in
    /// the last five minutes.
    pub last_quote: Option<Quote>,
    pub unverified_for: Duration,
    pub set_aside: Option<SetAside>,
    /// Whether the venue's list of pairs has been read, so that `set_aside` shows whether the pair is traded.
    pub is_listing_known: bool,
}

impl SymbolReport {
    /// Adds the counters of another pair that are reported as totals of the feed.
    pub fn add_counters(&mut self, other: &Self) {
        self.trades += other.trades;
        self.gaps += other.gaps;
        self.checksums_failed += other.checksums_failed;
    }

    /// Combines this report's trade fields with the book fields from another connection's report.
    fn merge_book_report(&self, book: Self) -> Self {
        let state = match (self.state, book.state) {
            // Only the book connection considers the pair untraded. This can happen briefly, because each connection
            // refreshes the venue's list of pairs on its own schedule.
            (SymbolState::Live, SymbolState::Refused) => SymbolState::Waiting,
            (SymbolState::Live, book) => book,
            (trades, _) => trades,
        };
        Self {
            state,
            gaps: self.gaps + book.gaps,
            gaps_open: self.gaps_open + book.gaps_open,
            checksums_passed: book.checksums_passed,
            checksums_failed: book.checksums_failed,
            book_resyncs: book.book_resyncs,
            quote: book.quote,
            liquidity: book.liquidity,
            last_quote: book.last_quote,
            unverified_for: book.unverified_for,
            set_aside: self.set_aside.clone().or(book.set_aside),
            ..self.clone()
        }
    }
}

impl FeedReport {
    /// Merges the reports of one venue's connections. Connections that carry trades must come first.
    pub fn merged(mut reports: impl Iterator<Item = Arc<Self>>) -> Self {
        let mut all = reports.next().map_or_else(Self::default, Arc::unwrap_or_clone);
        for other in reports {
            if all.phase == ConnectionPhase::Live {
                all.phase = other.phase;
            }
            all.live |= other.live;
            all.maintenance = all.maintenance.or_else(|| other.maintenance.clone());
            all.last_error = all.last_error.or_else(|| other.last_error.clone());
            all.rest_error = all.rest_error.or_else(|| other.rest_error.clone());
            all.rest_paused_until = all.rest_paused_until.max(other.rest_paused_until);
            all.rest_limit = all.rest_limit.or(other.rest_limit);
            all.proven_in_bulk += other.proven_in_bulk;
            all.ticker_problem = all.ticker_problem.or_else(|| other.ticker_problem.clone());
            all.unreadable_frames.extend(other.unreadable_frames.iter().cloned());
            all.delay_us = other.delay_us.or(all.delay_us);
            all.venue_clock = all.venue_clock.max(other.venue_clock);
            all.add_counters(&other);
            for (symbol, report) in &other.symbols {
                let joined = match all.symbols.get(symbol) {
                    Some(trades) => trades.merge_book_report(report.clone()),
                    None => report.clone(),
                };
                all.symbols.insert(symbol.clone(), joined);
            }
        }
        all
    }

    /// Adds another connection's counters to this report.
    pub fn add_counters(&mut self, other: &Self) {
        self.connections += other.connections;
        self.frames += other.frames;
        self.data_frames += other.data_frames;
        self.undecodable_frames += other.undecodable_frames;
        self.unknown_messages += other.unknown_messages;
        self.refused_requests += other.refused_requests;
        self.removed_pairs.add_counters(&other.removed_pairs);
        self.last_data_at = self.last_data_at.max(other.last_data_at);
    }

    /// Returns the sum of a counter over the current and the removed pairs.
    pub fn total(&self, counter: fn(&SymbolReport) -> u64) -> u64 {
        self.symbols.values().chain([&self.removed_pairs]).map(counter).sum()
    }

    /// Returns the summary that a worker sends to its node with each lease renewal.
    pub fn summary(&self, now: BootTime) -> FeedState {
        let symbols = || self.symbols.values();
        let sum = |field: fn(&SymbolReport) -> u64| self.total(field);
        let gaps_open = symbols().map(|symbol| symbol.gaps_open).sum();
        FeedState {
            live: self.live,
            frames: self.frames,
            trades: sum(|symbol| symbol.trades),
            gaps: sum(|symbol| symbol.gaps),
            gaps_open,
            bad_checksums: sum(|symbol| symbol.checksums_failed),
            quarantined: self.undecodable_frames,
            silent: self.last_data_at.map_or(Millis::ZERO, |at| (now - at).into()),
        }
    }
}
