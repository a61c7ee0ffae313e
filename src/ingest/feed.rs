//! What leaves ingest: events for consumers, and the state of the feed for reports and metrics.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cryptorun_core::region::RegionName;
use cryptorun_core::report::FeedState;
use cryptorun_core::time::Millis;
use cryptorun_platform::clock::BootTime;

use super::model::{IdRange, Quote, Source, Symbol, Trade, VenueId};
use super::sequence::TradeMark;

/// In the order things were learnt. A trade is sent once; a gap is named before what follows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedEvent {
    Trade(Trade, Via),
    /// Everything of this source at or below `at_us` has arrived, or is listed as a gap that has
    /// stayed open for longer than readers are made to wait.
    Watermark {
        source: Source,
        at_us: u64,
    },
    GapOpened {
        source: Source,
        gap: Gap,
    },
    GapClosed {
        source: Source,
        gap: Gap,
    },
    /// Ids that the venue itself no longer gives.
    GapLost {
        source: Source,
        ids: IdRange,
    },
}

/// How a trade came here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Via {
    /// This region's own connection.
    Feed,
    /// The venue's history, asked about a gap.
    History,
    /// Another region that had it.
    Region(RegionName),
    /// The event log, which does not keep how it came.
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
pub enum Gap {
    /// Exactly these trades.
    Trades(IdRange),
    /// The book, by an unknown amount.
    Book(BookGap),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BookGap {
    Checksum,
    /// A frame that may have been the book's could not be read.
    Unreadable,
    /// Changes came, or nothing did, where a snapshot was due.
    NoSnapshot,
    /// Bid at or above ask for longer than a message in flight explains.
    Crossed,
    /// The venue numbers the changes, and some did not come.
    Missing,
}

/// How one symbol stands. A reader may trust `Live` alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SymbolState {
    /// Never had data on this connection.
    #[default]
    Waiting,
    Live,
    Gap {
        since: BootTime,
    },
    /// No data for longer than its venue is ever silent, or no connection.
    Stale {
        since: BootTime,
    },
    /// The venue does not offer it.
    Refused,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    #[default]
    Disconnected,
    /// Connected, learning the precision of the pairs.
    Instruments,
    /// Asked for channels, not all are acknowledged.
    Subscribing,
    Live,
}

/// Counts since the process started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FeedReport {
    pub venue: Option<VenueId>,
    pub phase: Phase,
    /// Whether the venue says its engine is in normal operation.
    pub venue_online: bool,
    pub connections: u64,
    pub frames: u64,
    pub data_frames: u64,
    pub quarantined: u64,
    pub unknown: u64,
    pub refused: u64,
    /// When the market last spoke, over any connection: a trade or a book, not what a venue answers.
    pub last_data: Option<BootTime>,
    /// What it says usually comes so long after, by the venue's clock and ours.
    pub delay_us: Option<i64>,
    pub symbols: BTreeMap<Symbol, SymbolReport>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SymbolReport {
    pub state: SymbolState,
    pub trades: u64,
    pub duplicates: u64,
    pub backfilled: u64,
    pub last_trade: Option<TradeMark>,
    pub watermark_us: u64,
    pub gaps: u64,
    pub gaps_open: u32,
    pub ids_missing: u64,
    pub ids_lost: u64,
    pub checksums_passed: u64,
    pub checksums_failed: u64,
    pub resyncs: u64,
    /// None while the book is in doubt.
    pub quote: Option<Quote>,
    /// The last one that was not, and for how long of the last five minutes there was none.
    pub last_quote: Option<Quote>,
    pub doubted: Duration,
    /// Why the venue turned it down.
    pub refusal: Option<String>,
}

impl SymbolReport {
    /// Its trades, and the book of another connection.
    fn with_book(&self, book: Self) -> Self {
        let state = if self.state == SymbolState::Live { book.state } else { self.state };
        Self {
            state,
            gaps: self.gaps + book.gaps,
            gaps_open: self.gaps_open + book.gaps_open,
            checksums_passed: book.checksums_passed,
            checksums_failed: book.checksums_failed,
            resyncs: book.resyncs,
            quote: book.quote,
            last_quote: book.last_quote,
            doubted: book.doubted,
            refusal: self.refusal.clone().or(book.refusal),
            ..self.clone()
        }
    }
}

impl FeedReport {
    /// One venue by several connections, those of trades first.
    pub fn joined(mut reports: impl Iterator<Item = Arc<Self>>) -> Self {
        let mut all = reports.next().map_or_else(Self::default, Arc::unwrap_or_clone);
        for other in reports {
            if all.phase == Phase::Live && !other.is_refused() {
                all.phase = other.phase;
            }
            all.venue_online &= other.venue_online;
            all.delay_us = other.delay_us.or(all.delay_us);
            all.add(&other);
            for (symbol, report) in &other.symbols {
                let joined = match all.symbols.get(symbol) {
                    Some(trades) => trades.with_book(report.clone()),
                    None => report.clone(),
                };
                all.symbols.insert(symbol.clone(), joined);
            }
        }
        all
    }

    /// Whether the venue has none of its pairs.
    fn is_refused(&self) -> bool {
        !self.symbols.is_empty() && self.symbols.values().all(|it| it.state == SymbolState::Refused)
    }

    /// What another connection has counted, as well.
    pub fn add(&mut self, other: &Self) {
        self.connections += other.connections;
        self.frames += other.frames;
        self.data_frames += other.data_frames;
        self.quarantined += other.quarantined;
        self.unknown += other.unknown;
        self.refused += other.refused;
        self.last_data = self.last_data.max(other.last_data);
    }

    /// The form in which a worker tells its node, with each renewal.
    pub fn summary(&self, now: BootTime) -> FeedState {
        let symbols = || self.symbols.values();
        let sum = |field: fn(&SymbolReport) -> u64| symbols().map(field).sum::<u64>();
        let gaps_open = symbols().map(|symbol| symbol.gaps_open).sum();
        let wanted = || symbols().filter(|symbol| symbol.state != SymbolState::Refused);
        let all_live = wanted().all(|symbol| symbol.state == SymbolState::Live);
        FeedState {
            live: self.phase == Phase::Live && all_live && wanted().next().is_some(),
            frames: self.frames,
            trades: sum(|symbol| symbol.trades),
            gaps: sum(|symbol| symbol.gaps),
            gaps_open,
            bad_checksums: sum(|symbol| symbol.checksums_failed),
            quarantined: self.quarantined,
            silent: self.last_data.map_or(Millis::ZERO, |at| (now - at).into()),
        }
    }
}
