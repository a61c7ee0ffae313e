//! Best bids and asks: of this region's own verified books, and where there is none or another region
//! stands in, as that region has them. They are shown as they stand now; `cold/quotes.rs` keeps one a
//! second where that is asked for.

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

/// Who sends quotes says all of them again so often.
pub const AGAIN: Duration = Duration::from_secs(1);
/// What was not said for so long is gone.
const GONE_AFTER: Duration = Duration::from_secs(5);

/// A book that has rested for longer is still current, but ranks behind books that move.
const FRESH: Duration = Duration::from_secs(60);
/// With a clock that is further off no price is.
const CLOCK_OFF_MAX: Duration = Duration::from_secs(10);
/// What a source is bid and asked, and who says so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourcedQuote {
    pub quote: Quote,
    pub via: Via,
    /// Why it may not be what it is now.
    pub stale: Option<Stale>,
    /// The book has not changed for a minute.
    pub rests: bool,
    /// For how long of the last five minutes there was no book to trust here.
    pub doubted: Duration,
    /// What the venue says takes so long to come here, where this region hears it.
    pub delay: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stale {
    /// The last that was verified; there is no book to trust now.
    Unverified,
    /// The same, for a known reason: the venue is in maintenance, or the pair is set aside.
    Unavailable(String),
    /// Nobody can tell how old anything is.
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

/// By source, what another region said last, and when.
pub type PeerQuotes = BTreeMap<Source, (BootTime, RegionName, Quote)>;

impl Hot {
    /// What a source is bid and asked now, and who says so.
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

    /// The same, or what it was when there was last something to trust.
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

    /// How long what the venue says takes, and what this region's feed says of a source.
    fn told_by_feed(&self, source: &Source) -> Option<(Option<i64>, SymbolReport)> {
        let feed = self.report_on(source)?;
        Some((feed.delay_us, feed.symbols.get(&source.symbol)?.clone()))
    }

    /// Of its own books of a venue, what that region may know.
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
        self.end.send_modify(|_| {}); // Whoever waits for a change has one.
    }

    /// Tells of every change from now on: of trades, and of that venue's quotes.
    pub fn changes(&self, venue: VenueId) -> Changes {
        let report = self.parts.feeds.get(&venue).map(|feed| feed.report.clone());
        Changes { trades: self.end.subscribe(), report }
    }

    fn told_quotes(&self) -> MutexGuard<'_, PeerQuotes> {
        self.told_quotes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// None at all where it would be negative.
fn micros(span: i64) -> Duration {
    Duration::from_micros(span.max(0).cast_unsigned())
}

fn quoted(report: &FeedReport, source: &Source) -> Option<Quote> {
    report.symbols.get(&source.symbol)?.quote
}

pub struct Changes {
    trades: watch::Receiver<u64>,
    /// None of a venue that is not followed here.
    report: Option<watch::Receiver<Arc<FeedReport>>>,
}

impl Changes {
    /// Returns once a trade has come since the last time, or, `quotes` being asked for, perhaps another quote.
    /// None once there will be nothing more.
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
