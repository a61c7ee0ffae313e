//! Serves the current best bid and ask of each source.
//!
//! Quotes come from this region's verified order books. Another region's quotes are used if there is no local book, or
//! if that region's feed is the one served here.

use super::HotTier;
use crate::ingest::feed::{FeedReport, SymbolReport, Via};
use crate::ingest::model::{Quote, Source, VenueId};
use crate::ingest::stream::UNVERIFIED_WINDOW;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Quotes are resent to a peer at this interval even if unchanged.
pub const RESEND_INTERVAL: Duration = Duration::from_secs(1);
/// A peer's quote expires if it is not resent within this time.
const PEER_QUOTE_TTL: Duration = Duration::from_secs(5);

/// A book unchanged for longer than this is still current, but ranks behind active books.
const IDLE_AFTER: Duration = Duration::from_secs(60);
/// If this host's clock is off by more than this, all quotes are marked stale.
const CLOCK_ERROR_MAX: Duration = Duration::from_secs(10);
/// A source's best bid and ask, with its origin and reliability.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourcedQuote {
    pub quote: Quote,
    pub via: Via,
    /// Why the quote may be out of date.
    pub stale: Option<StaleReason>,
    /// Whether the order book has not changed for over a minute, or is currently not verified.
    pub is_idle: bool,
    /// Time within the last five minutes without a verified book in this region.
    pub unverified_for: Duration,
    /// Typical delay of the venue's messages, if this region has a feed from the venue.
    pub delay: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StaleReason {
    /// There is no verified book now, so the quote is the last verified one.
    #[error("no verified book now; these were the last prices")]
    Unverified,
    /// Like `Unverified`, with a known reason: the venue is in maintenance, or the pair is suspended.
    #[error("{0}; these were the last prices")]
    Unavailable(String),
    /// The local clock is off by this much, so the quote's age is unknown.
    #[error("this region's clock is {} s off: see its worker", .0.as_secs())]
    ClockError(Duration),
}

/// By source, the last quote from another region, with its arrival time and sender.
pub type PeerQuotes = BTreeMap<Source, (BootTime, RegionName, Quote)>;

impl HotTier {
    /// Returns a source's current quote and its origin.
    pub fn quote(&self, source: &Source) -> Option<(Quote, Via)> {
        let own = self.feed_report(source).and_then(|report| verified_quote(&report, source));
        let own = own.map(|quote| (quote, Via::Feed));
        let served_by = self.serving_region();
        let reported = lock(&self.peer_quotes);
        let reported = reported.get(source).filter(|(at, region, _)| {
            let counts = own.is_none() || served_by.as_ref() == Some(region);
            counts && self.now() - *at < PEER_QUOTE_TTL
        });
        reported.map(|(_, region, quote)| (*quote, Via::Region(region.clone()))).or(own)
    }

    /// Returns a source's current quote, or else its last verified one, with details on its reliability.
    pub fn quote_with_status(&self, source: &Source) -> Option<SourcedQuote> {
        let (reported, error_us) = (self.feed_status(source), self.clock_error_us());
        let unverified_for =
            reported.as_ref().map_or(UNVERIFIED_WINDOW, |(_, reported)| reported.unverified_for);
        let delay = reported.as_ref().and_then(|(delay_us, _)| *delay_us);
        let delay = delay.map(|delay_us| micros(delay_us.saturating_sub(error_us)));
        let Some((quote, via)) = self.quote(source) else {
            let quote = reported?.1.last_quote?;
            let reason = self.unavailable_reason(source).map(StaleReason::Unavailable);
            let (stale, via) = (reason.or(Some(StaleReason::Unverified)), Via::Feed);
            return Some(SourcedQuote { quote, via, stale, is_idle: true, unverified_for, delay });
        };
        let now_us = self.config.platform.clock.wall().micros();
        let age =
            micros((now_us.cast_signed() - quote.at_us.cast_signed()).saturating_sub(error_us));
        let off = Duration::from_micros(error_us.unsigned_abs());
        let stale = (off > CLOCK_ERROR_MAX).then_some(StaleReason::ClockError(off));
        let is_idle = quote.at_us > Micros::ZERO && age > IDLE_AFTER;
        Some(SourcedQuote { quote, via, stale, is_idle, unverified_for, delay })
    }

    /// Returns why the venue supplies no book of a source now, if that is known.
    pub fn unavailable_reason(&self, source: &Source) -> Option<String> {
        let feed = self.feed_report(source)?;
        if let Some(status) = &feed.maintenance {
            return Some(format!("{} is in maintenance (status {status})", source.venue));
        }
        let report = feed.symbols.get(&source.symbol)?;
        let sampled = report.liquidity.filter(|it| !it.sampled_for.is_zero());
        let sampled =
            sampled.map(|_| "the book is only sampled; see the setting `sample_books`".to_owned());
        report.set_aside.as_ref().map(|it| it.reason.clone()).or(sampled)
    }

    /// Returns the venue's message delay in microseconds, and the local feed's report on a source.
    fn feed_status(&self, source: &Source) -> Option<(Option<i64>, SymbolReport)> {
        let feed = self.feed_report(source)?;
        Some((feed.delay_us, feed.symbols.get(&source.symbol)?.clone()))
    }

    /// Returns the local quotes of a venue that residency allows in `region`.
    pub(super) fn quotes_for(&self, venue: VenueId, region: &RegionName) -> Vec<(Source, Quote)> {
        let Some(feed) = self.config.feeds.get(&venue) else { return Vec::new() };
        let (report, sources) = (feed.report.borrow().clone(), self.sources_for(venue, region));
        sources
            .iter()
            .filter_map(|source| Some((source.clone(), verified_quote(&report, source)?)))
            .collect()
    }

    pub(super) fn record_peer_quotes(&self, region: &RegionName, quotes: Vec<(Source, Quote)>) {
        let (now, sources) = (self.now(), self.sources());
        let followed = quotes.into_iter().filter(|(source, _)| sources.contains(source));
        let reported = followed.map(|(source, quote)| (source, (now, region.clone(), quote)));
        lock(&self.peer_quotes).extend(reported);
        self.end_offset.send_modify(|_| {}); // Wake subscribers, because quotes have changed.
    }

    /// Subscribes to new trades, and to changes of a venue's quotes.
    pub fn changes(&self, venue: VenueId) -> HotChanges {
        let report = self.config.feeds.get(&venue).map(|feed| feed.report.clone());
        HotChanges { trades: self.end_offset.subscribe(), report }
    }
}

/// Converts microseconds to a duration, clamping negative values to zero.
fn micros(span: i64) -> Duration {
    Duration::from_micros(span.max(0).cast_unsigned())
}

fn verified_quote(report: &FeedReport, source: &Source) -> Option<Quote> {
    report.symbols.get(&source.symbol)?.quote
}

pub struct HotChanges {
    trades: watch::Receiver<u64>,
    /// The status updates of the venue's feed, or `None` if this worker has no feed from the venue.
    report: Option<watch::Receiver<Arc<FeedReport>>>,
}

impl HotChanges {
    /// Waits for a new trade or, if `quotes` is set, a possible quote change. Returns `None` after shutdown.
    pub async fn next(&mut self, quotes: bool) -> Option<()> {
        let quoted = async {
            let reported = match self.report.as_mut().filter(|_| quotes) {
                Some(report) => report.changed().await.is_ok(),
                None => false,
            };
            if !reported {
                pending().await
            }
        };
        tokio::select! {
            changed = self.trades.changed() => changed.ok(),
            () = quoted => Some(()),
        }
    }
}
