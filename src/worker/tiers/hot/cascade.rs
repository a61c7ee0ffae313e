//! Of the venues that have a pair, the feed to go by: the one whose book was least in doubt of late, then the one that
//! is there first. Whichever leads stays ahead of one that is hardly better.

use super::Hot;
use super::quotes::SourcedQuote;
use crate::ingest::model::{Source, Symbol, VenueId};
use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::Duration;

/// Books that were in doubt about as long as each other are as good as each other.
const DOUBT_STEP: Duration = Duration::from_secs(15);
/// And so are feeds that are about as fast.
const DELAY_STEP: Duration = Duration::from_millis(100);
/// Of feeds that are as good as each other the first counts.
const CASCADE: [VenueId; 4] = [VenueId::Kraken, VenueId::Okx, VenueId::Binance, VenueId::Coinbase];

/// A clock that is so far off is told: nothing on the way takes as long.
pub const UNCERTAIN_US: u64 = 1_000_000;

/// By pair, the venue that was to go by last.
pub type PreferredVenues = BTreeMap<Symbol, VenueId>;

impl Hot {
    /// What each of some sources is bid and asked; of those of one symbol the one to go by comes first.
    pub fn best_first(&self, sources: Vec<Source>) -> Vec<(Source, Option<SourcedQuote>)> {
        let mut all: Vec<_> =
            sources.into_iter().map(|source| (self.offer(&source), source)).collect();
        let mut leads = self.leads.lock().unwrap_or_else(PoisonError::into_inner);
        all.sort_by_cached_key(|(offer, source)| {
            let doubted = offer.as_ref().map_or(Duration::MAX, |offer| offer.doubted);
            let delay = offer.as_ref().and_then(|offer| offer.delay).unwrap_or_default();
            let symbol = self.parts.symbol_map.configured(source);
            let led = leads.get(symbol) == Some(&source.venue);
            let delay = if led { delay.saturating_sub(DELAY_STEP / 2) } else { delay };
            (
                symbol.clone(),
                offer.is_none(),
                offer.as_ref().is_none_or(|offer| offer.stale.is_some()),
                offer.as_ref().is_none_or(|offer| offer.rests),
                doubted.as_millis() / DOUBT_STEP.as_millis(),
                delay.as_millis() / DELAY_STEP.as_millis(),
                !led,
                CASCADE.iter().position(|venue| *venue == source.venue),
            )
        });
        let symbol = |source| self.parts.symbol_map.configured(source);
        for of_symbol in all.chunk_by(|(_, a), (_, b)| {
            self.parts.symbol_map.configured(a) == self.parts.symbol_map.configured(b)
        }) {
            // One alone was asked for by name.
            if let [(_, first), _, ..] = of_symbol {
                leads.insert(symbol(first).clone(), first.venue);
            }
        }
        all.into_iter().map(|(offer, source)| (source, offer)).collect()
    }

    /// How far this machine's clock is ahead, by the cluster's clocks. Where it is much further off from every venue,
    /// that counts: one alone may be slow, or have a wrong clock itself.
    pub fn clock_error_us(&self) -> i64 {
        let feeds = self.parts.feeds.values();
        let venues: Vec<i64> = feeds.filter_map(|feed| feed.report.borrow().delay_us).collect();
        match venues.iter().min_by_key(|off| off.unsigned_abs()) {
            Some(least) if venues.len() > 1 && least.unsigned_abs() > UNCERTAIN_US => *least,
            _ => self.parts.session.clock_offset().ms.saturating_mul(1_000),
        }
    }
}
