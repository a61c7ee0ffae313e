//! Ranks the venues that list the same pair, to choose the preferred quote.
//!
//! The venue whose order book was unverified for the least time recently wins, then the one with the lowest delay. The
//! current preferred venue keeps its place against one that is only slightly better.

use super::HotTier;
use super::quotes::SourcedQuote;
use crate::ingest::model::{Source, Symbol, VenueId};
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::time::Duration;

/// The times for which the venues' order books were unverified are compared in steps of this size, so that similar
/// times tie.
const UNVERIFIED_STEP: Duration = Duration::from_secs(15);
/// Feed delays are compared in steps of this size, so that similar ones tie.
const DELAY_STEP: Duration = Duration::from_millis(100);

/// A clock error above this is reported as uncertain timing, because no network delay is this long.
pub const UNCERTAIN_CLOCK_ERROR_US: Micros = Micros::SECOND;

/// The most recently preferred venue of each pair.
pub type PreferredVenues = BTreeMap<Symbol, VenueId>;

impl HotTier {
    /// Returns the quote of each source, sorted by symbol with the preferred venue first.
    pub fn ranked_quotes(&self, sources: Vec<Source>) -> Vec<(Source, Option<SourcedQuote>)> {
        let mut all: Vec<_> =
            sources.into_iter().map(|source| (self.quote_with_status(&source), source)).collect();
        let map = self.symbol_map();
        let mut preferred = lock(&self.preferred_venues);
        all.sort_by_cached_key(|(quote, source)| {
            let unverified = quote.as_ref().map_or(Duration::MAX, |quote| quote.unverified_for);
            let delay = quote.as_ref().and_then(|quote| quote.delay).unwrap_or_default();
            let symbol = map.configured(source);
            let was_preferred = preferred.get(symbol) == Some(&source.venue);
            let delay = if was_preferred { delay.saturating_sub(DELAY_STEP / 2) } else { delay };
            (
                symbol.clone(),
                quote.is_none(),
                quote.as_ref().is_none_or(|quote| quote.stale.is_some()),
                quote.as_ref().is_none_or(|quote| quote.is_idle),
                unverified.as_millis() / UNVERIFIED_STEP.as_millis(),
                delay.as_millis() / DELAY_STEP.as_millis(),
                !was_preferred,
                source.venue.spec().priority,
            )
        });
        for of_symbol in all.chunk_by(|(_, a), (_, b)| map.configured(a) == map.configured(b)) {
            // Remember the first venue as preferred only if several venues were ranked. A client may have requested a
            // single venue by name.
            if let [(_, first), _, ..] = of_symbol {
                preferred.insert(map.configured(first).clone(), first.venue);
            }
        }
        all.into_iter().map(|(quote, source)| (source, quote)).collect()
    }

    /// Returns how far this host's clock is ahead of the cluster's time. If the clock differs from the time of every
    /// venue by more than [`UNCERTAIN_CLOCK_ERROR_US`], returns the smallest of those differences instead. That needs
    /// at least two venues, because one venue alone may be slow or wrong.
    pub fn clock_error_us(&self) -> i64 {
        let feeds = self.config.feeds.values();
        let venues: Vec<i64> = feeds.filter_map(|feed| feed.report.borrow().delay_us).collect();
        match venues.iter().min_by_key(|off| off.unsigned_abs()) {
            Some(least)
                if venues.len() > 1 && least.unsigned_abs() > UNCERTAIN_CLOCK_ERROR_US.0 =>
            {
                *least
            }
            _ => self.config.session.clock_offset().ms.saturating_mul(1_000),
        }
    }
}
