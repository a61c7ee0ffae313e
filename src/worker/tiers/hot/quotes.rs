//! Serves the current best bid and ask of each source.
//!
//! Quotes come from this region's verified order books. Another region's quotes are used if there is no local book, or
//! if that region's feed is the one served here.

use super::Hot;
use crate::ingest::feed::{FeedReport, SymbolReport, Via};
use crate::ingest::model::{Quote, Source, VenueId};
use crate::ingest::stream::DOUBTED_WITHIN;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::clock::BootTime;
use std::collections::BTreeMap;
use std::fmt;
use std::future::pending;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// Quotes are resent to a peer at this interval even if unchanged.
pub const AGAIN: Duration = Duration::from_secs(1);
/// A peer's quote expires if it is not resent within this time.
const GONE_AFTER: Duration = Duration::from_secs(5);

/// A book unchanged for longer than this is still current, but ranks behind active books.
const FRESH: Duration = Duration::from_secs(60);
/// With a larger clock error, all quotes are marked stale.
const CLOCK_OFF_MAX: Duration = Duration::from_secs(10);
/// A source's best bid and ask, with its origin and reliability.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourcedQuote {
    pub quote: Quote,
    pub via: Via,
    /// Why the quote may be out of date.
    pub stale: Option<Stale>,
    /// Whether the book is unchanged for over a minute, or not verified now.
    pub rests: bool,
    /// Time within the last five minutes without a verified book in this region.
    pub doubted: Duration,
    /// Typical delay of the venue's messages, if this region has a feed from the venue.
    pub delay: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stale {
    /// There is no verified book now, so the quote is the last verified one.
    Unverified,
    /// Like `Unverified`, with a known reason: the venue is in maintenance, or the pair is suspended.
    Unavailable(String),
    /// The local clock is off by this much, so the quote's age is unknown.
    Clock(Duration),
}

impl fmt::Display for Stale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unverified => f.write_str("no verified book now; these were the last prices"),
            Self::Unavailable(reason) => write!(f, "{reason}; these were the last prices"),
            Self::Clock(off) => {
                write!(f, "this region's clock is {} s off: see its worker", off.as_secs())
            }
        }
    }
}

/// By source, the last quote from another region, with its arrival time and sender.
pub type PeerQuotes = BTreeMap<Source, (BootTime, RegionName, Quote)>;

impl Hot {
    /// Returns a source's current quote and its origin.
    pub fn quote(&self, source: &Source) -> Option<(Quote, Via)> {
        let own = self.report_on(source).and_then(|report| quoted(&report, source));
        let own = own.map(|quote| (quote, Via::Feed));
        let served_by = self.served_by();
        let told = self.told_quotes();
        let told = told.get(source).filter(|(at, region, _)| {
            let counts = own.is_none() || served_by.as_ref() == Some(region);
            counts && self.now() - *at < GONE_AFTER
        });
        told.map(|(_, region, quote)| (*quote, Via::Region(region.clone()))).or(own)
    }

    /// Returns a source's current quote, or else its last verified one, with details on its reliability.
    pub fn offer(&self, source: &Source) -> Option<SourcedQuote> {
        let (told, error_us) = (self.told_by_feed(source), self.clock_error_us());
        let doubted = told.as_ref().map_or(DOUBTED_WITHIN, |(_, told)| told.doubted);
        let delay = told.as_ref().and_then(|(delay_us, _)| *delay_us);
        let delay = delay.map(|delay_us| micros(delay_us.saturating_sub(error_us)));
        let Some((quote, via)) = self.quote(source) else {
            let quote = told?.1.last_quote?;
            let stale =
                Some(self.unavailable(source).map_or(Stale::Unverified, Stale::Unavailable));
            return Some(SourcedQuote {
                quote,
                via: Via::Feed,
                stale,
                rests: true,
                doubted,
                delay,
            });
        };
        let now_us = self.parts.platform.clock.wall().0.saturating_mul(1_000);
        let age =
            micros((now_us.cast_signed() - quote.at_us.cast_signed()).saturating_sub(error_us));
        let off = Duration::from_micros(error_us.unsigned_abs());
        let stale = (off > CLOCK_OFF_MAX).then_some(Stale::Clock(off));
        let rests = quote.at_us > 0 && age > FRESH;
        Some(SourcedQuote { quote, via, stale, rests, doubted, delay })
    }

    /// Returns why the venue supplies no book of a source now, if that is known.
    pub fn unavailable(&self, source: &Source) -> Option<String> {
        let feed = self.report_on(source)?;
        if let Some(status) = &feed.maintenance {
            return Some(format!("{} is in maintenance (status {status})", source.venue));
        }
        Some(feed.symbols.get(&source.symbol)?.set_aside.as_ref()?.reason.clone())
    }

    /// Returns the venue's message delay in microseconds, and the local feed's report on a source.
    fn told_by_feed(&self, source: &Source) -> Option<(Option<i64>, SymbolReport)> {
        let feed = self.report_on(source)?;
        Some((feed.delay_us, feed.symbols.get(&source.symbol)?.clone()))
    }

    /// Returns the local quotes of a venue that residency allows in `region`.
    pub(super) fn quotes_for(&self, venue: VenueId, region: &RegionName) -> Vec<(Source, Quote)> {
        let Some(feed) = self.parts.feeds.get(&venue) else { return Vec::new() };
        let (report, sources) = (feed.report.borrow().clone(), self.sources_for(venue, region));
        sources.filter_map(|source| Some((source.clone(), quoted(&report, source)?))).collect()
    }

    pub(super) fn take_quotes(&self, region: &RegionName, quotes: Vec<(Source, Quote)>) {
        let (now, sources) = (self.now(), &self.sources);
        let followed = quotes.into_iter().filter(|(source, _)| sources.contains(source));
        let told = followed.map(|(source, quote)| (source, (now, region.clone(), quote)));
        self.told_quotes().extend(told);
        self.end.send_modify(|_| {}); // Wake subscribers, because quotes have changed.
    }

    /// Subscribes to new trades, and to changes of a venue's quotes.
    pub fn changes(&self, venue: VenueId) -> Changes {
        let report = self.parts.feeds.get(&venue).map(|feed| feed.report.clone());
        Changes { trades: self.end.subscribe(), report }
    }

    fn told_quotes(&self) -> MutexGuard<'_, PeerQuotes> {
        self.told_quotes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Converts microseconds to a duration, clamping negative values to zero.
fn micros(span: i64) -> Duration {
    Duration::from_micros(span.max(0).cast_unsigned())
}

fn quoted(report: &FeedReport, source: &Source) -> Option<Quote> {
    report.symbols.get(&source.symbol)?.quote
}

pub struct Changes {
    trades: watch::Receiver<u64>,
    /// `None` if the venue is not followed here.
    report: Option<watch::Receiver<Arc<FeedReport>>>,
}

impl Changes {
    /// Waits for a new trade or, if `quotes` is set, a possible quote change. Returns `None` after shutdown.
    pub async fn next(&mut self, quotes: bool) -> Option<()> {
        let quoted = async {
            let told = match self.report.as_mut().filter(|_| quotes) {
                Some(report) => report.changed().await.is_ok(),
                None => false,
            };
            if !told {
                pending().await
            }
        };
        tokio::select! {
            changed = self.trades.changed() => changed.ok(),
            () = quoted => Some(()),
        }
    }
}
