//! Checks whether this worker can ingest every symbol of a scope. A planned move to this region requires that.
//!
//! A scope's symbols are its current ones. If they come from `worker.yaml`, those written within the last day count too.
//! A symbol is not covered if the venue rejects it, this worker is not configured for it, or it has been silent for
//! longer than [`SILENT_MAX`]. Venues list different pairs, so a pair that one venue does not trade counts only if no
//! other venue has its symbol, or if that venue trades none of the scope's symbols. It never counts if a rule
//! selected it.

use crate::ingest::feed::{FeedReport, SymbolReport, SymbolState};
use crate::ingest::model::{Source, VenueId};
use crate::tiers::sources::{ScopeSources, SourceSet};
use crate::tiers::warm::candles::CandleStoreHandle;
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::lock;
use cryptorun_platform::spawn::Spawn;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How long a symbol may be silent. Equals the warning threshold of the warm tier's lag.
const SILENT_MAX: Duration = Duration::from_secs(90);
/// A symbol without a candle for this long no longer counts as part of the scope.
const WRITTEN_WITHIN: Duration = Duration::from_secs(24 * 60 * 60);
/// How often the list of symbols is reread from the store.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of symbols that a status report names as not received by this worker. The rest are only counted.
const LISTED_SYMBOLS_MAX: usize = 8;

/// Tracks which of one scope's symbols this worker receives.
pub struct FollowedSymbols {
    sources: ScopeSources,
    activity: Mutex<SymbolActivity>,
}

#[derive(Default)]
struct SymbolActivity {
    /// The sources with a stored candle within the last day.
    recently_written: BTreeSet<Source>,
    refreshed_at: Option<BootTime>,
    /// When each silent source was first seen silent.
    silent_since: BTreeMap<Source, BootTime>,
}

impl FollowedSymbols {
    pub fn new(sources: ScopeSources) -> Self {
        Self { sources, activity: Mutex::default() }
    }

    /// Rereads the store's sources if that is due. Runs in the background, so that lease renewals never wait for the
    /// disk.
    pub fn refresh(self: &Arc<Self>, store: &CandleStoreHandle, spawn: &dyn Spawn, now: BootTime) {
        let mut activity = lock(&self.activity);
        if self.sources.snapshot().is_from_cluster
            || activity.refreshed_at.is_some_and(|at| now - at < POLL_INTERVAL)
        {
            return;
        }
        activity.refreshed_at = Some(now);
        drop(activity);
        let (followed, candles) = (Arc::clone(self), store.clone());
        let task = Box::pin(async move {
            let newest = candles.query(|store| store.newest(1)).await;
            // Other checks report an unreadable store. Keep the previous list.
            let Ok(newest) = newest else { return };
            let last = newest.iter().map(|candle| candle.open_us).max().unwrap_or(Micros::ZERO);
            let day = Micros::from(WRITTEN_WITHIN);
            let recent =
                newest.into_iter().filter(|candle| candle.open_us.saturating_add(day) > last);
            lock(&followed.activity).recently_written =
                recent.map(|candle| candle.source).collect();
        });
        drop(spawn.spawn("coverage", task));
    }

    /// Returns the symbols that this worker does not receive, for the scope's status report.
    pub fn uncovered(&self, feeds: &[Arc<FeedReport>], now: BootTime) -> Vec<String> {
        let missing = self.missing(feeds, now);
        let more = missing.len().saturating_sub(LISTED_SYMBOLS_MAX);
        let named = missing.iter().take(LISTED_SYMBOLS_MAX).map(|source| match source.venue {
            VenueId::Kraken => source.symbol.to_string(),
            _ => source.to_string(),
        });
        let counted = (more > 0).then(|| format!("{more} more"));
        named.chain(counted).collect()
    }

    fn missing(&self, feeds: &[Arc<FeedReport>], now: BootTime) -> Vec<Source> {
        let mut activity = lock(&self.activity);
        let set = self.sources.snapshot();
        let SourceSet { current, symbol_map, is_from_cluster, .. } = &*set;
        // A symbol that is not on the cluster's list was removed on purpose.
        let written = activity.recently_written.iter().filter(|_| !is_from_cluster);
        let all: BTreeSet<Source> = current.iter().chain(written).cloned().collect();
        let SymbolActivity { silent_since, .. } = &mut *activity;
        silent_since.retain(|source, _| all.contains(source));
        let is_traded = |source: &&Source| {
            let aside = find_symbol_report(source, feeds).and_then(|it| it.set_aside.as_ref());
            !aside.is_some_and(|aside| aside.cause.is_venue_wide())
        };
        let traded = || current.iter().filter(is_traded);
        let symbols: BTreeSet<_> = traded().map(|it| symbol_map.configured(it)).collect();
        let venues: BTreeSet<VenueId> = traded().map(|source| source.venue).collect();
        let is_excused = |source: &Source| {
            let has_other_venue =
                symbols.contains(symbol_map.configured(source)) && venues.contains(&source.venue);
            !is_traded(&source)
                && (has_other_venue || current.contains(source) && !set.is_named(source))
        };
        let is_missing = |source: &Source| {
            let report = find_symbol_report(source, feeds).filter(|_| current.contains(source));
            // A source that was just added is not in the feed's report yet.
            let added = set.changes.added.contains_key(source).then_some(SymbolState::Waiting);
            match report.map(|report| report.state).or(added) {
                None | Some(SymbolState::Refused) => true,
                Some(SymbolState::Live | SymbolState::Gap { .. }) => {
                    silent_since.remove(source);
                    false
                }
                Some(SymbolState::Waiting | SymbolState::Stale { .. }) => {
                    now - *silent_since.entry(source.clone()).or_insert(now) > SILENT_MAX
                }
            }
        };
        all.into_iter().filter(|source| !is_excused(source)).filter(is_missing).collect()
    }
}

/// Returns a source's feed report, or `None` if this worker has not subscribed to the source.
fn find_symbol_report<'a>(
    source: &Source,
    feeds: &'a [Arc<FeedReport>],
) -> Option<&'a SymbolReport> {
    let feed = feeds.iter().find(|feed| feed.venue == Some(source.venue))?;
    feed.symbols.get(&source.symbol)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::feed::{SetAside, SetAsideCause};

    const SECOND: Duration = Duration::from_secs(1);

    fn source(symbol: &str) -> Source {
        Source { venue: VenueId::Kraken, symbol: symbol.parse().unwrap() }
    }

    fn feed(symbols: &[(&str, SymbolState)]) -> [Arc<FeedReport>; 1] {
        let of = |(name, state): &(&str, SymbolState)| {
            let report = SymbolReport { state: *state, ..SymbolReport::default() };
            (source(name).symbol, report)
        };
        let symbols = symbols.iter().map(of).collect();
        [Arc::new(FeedReport { venue: Some(VenueId::Kraken), symbols, ..FeedReport::default() })]
    }

    fn uncovered(
        followed: &FollowedSymbols,
        feeds: &[Arc<FeedReport>],
        now: BootTime,
    ) -> Vec<String> {
        followed.uncovered(feeds, now)
    }

    #[test]
    fn rejected_or_unconfigured_symbol_is_not_covered() {
        let followed = FollowedSymbols::new(ScopeSources::fixed(
            [source("BTC/USD"), source("XYZ/USD")].into(),
        ));
        lock(&followed.activity).recently_written = [source("BTC/USD"), source("ETH/USD")].into();
        let feeds = feed(&[("BTC/USD", SymbolState::Live), ("XYZ/USD", SymbolState::Refused)]);
        let now = BootTime(1);
        assert_eq!(uncovered(&followed, &feeds, now), ["ETH/USD", "XYZ/USD"]);
        assert_eq!(uncovered(&followed, &[], now).len(), 3, "no feed at all");
    }

    #[test]
    fn unlisted_pair_is_ignored_if_another_venue_has_it() {
        let missing = |kraken: [bool; 2], okx: [bool; 2]| {
            let feed = |venue, traded: [bool; 2]| {
                let report = |traded: bool| {
                    let state = if traded { SymbolState::Live } else { SymbolState::Refused };
                    let unlisted =
                        SetAside { cause: SetAsideCause::Unlisted, reason: String::new() };
                    let set_aside = (!traded).then_some(unlisted);
                    SymbolReport { state, set_aside, ..SymbolReport::default() }
                };
                let names = ["BTC/USD", "ODD/USD"].map(|name| source(name).symbol);
                let symbols = names.into_iter().zip(traded.map(report)).collect();
                Arc::new(FeedReport { venue: Some(venue), symbols, ..FeedReport::default() })
            };
            let both = |name| [source(name), Source { venue: VenueId::Okx, ..source(name) }];
            let configured = ["BTC/USD", "ODD/USD"].into_iter().flat_map(both).collect();
            let feeds = [feed(VenueId::Kraken, kraken), feed(VenueId::Okx, okx)];
            uncovered(&FollowedSymbols::new(ScopeSources::fixed(configured)), &feeds, BootTime(1))
        };
        assert!(missing([true, true], [true, false]).is_empty());
        assert_eq!(missing([true, false], [true, false]), ["ODD/USD", "okx:ODD/USD"]);
        let no_okx = ["okx:BTC/USD", "okx:ODD/USD"];
        assert_eq!(missing([true, true], [false, false]), no_okx);
    }

    #[test]
    fn a_symbol_may_be_silent_for_ninety_seconds() {
        let followed = FollowedSymbols::new(ScopeSources::fixed([source("BTC/USD")].into()));
        let (waiting, live) =
            (feed(&[("BTC/USD", SymbolState::Waiting)]), feed(&[("BTC/USD", SymbolState::Live)]));
        let at = |secs: u32| BootTime(1) + SECOND * secs;
        assert!(uncovered(&followed, &waiting, at(0)).is_empty());
        assert!(uncovered(&followed, &waiting, at(90)).is_empty());
        assert_eq!(uncovered(&followed, &waiting, at(91)), ["BTC/USD"]);
        assert!(uncovered(&followed, &live, at(92)).is_empty());
        assert!(uncovered(&followed, &waiting, at(93)).is_empty(), "the silence timer restarts");
    }

    #[test]
    fn report_names_a_few_symbols_and_counts_the_rest() {
        let all: Vec<String> = (10..40).map(|n| format!("A{n}/USD")).collect();
        let followed = FollowedSymbols::new(ScopeSources::fixed(
            all.iter().map(|name| source(name)).collect(),
        ));
        let reported = uncovered(&followed, &[], BootTime(1));
        assert_eq!(reported.len(), LISTED_SYMBOLS_MAX + 1);
        assert_eq!(reported[LISTED_SYMBOLS_MAX], "22 more");
    }
}
