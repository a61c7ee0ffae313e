//! Finds the imported trades whose ids prove nothing, because the venue's candles disagree or the ids may be row numbers.
//!
//! An import is compared before it is stored, but the venue's candles may be fetched later, and older releases compared
//! nothing. So readers derive this from the tables, and keep the result until a source's rows change.

use super::QueryError;
use super::history::TableSnapshot;
use crate::ingest::ids::IdSet;
use crate::ingest::ids::MinuteSet;
use crate::tiers::quality::{ImportDoubts, minutes_of, whole_intervals};
use cryptorun_archive::agreement::{Agreement, FIRST_ROW_NUMBER_MAX, compare_stored};
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::{CandleOrigin, TableCandle};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::UnprovenReason;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The venue's intervals in the order of use. Hours are few, and still confine a fault.
const INTERVALS: [Interval; 6] = [
    Interval::Hour,
    Interval::QuarterHour,
    Interval::FiveMinutes,
    Interval::Minute,
    Interval::FourHours,
    Interval::Day,
];
/// The number of sources whose candles are in memory together.
const SOURCES_PER_READ: usize = 64;

/// The last comparison of each source of one scope.
pub type VenueComparisons = Mutex<BTreeMap<String, Arc<VenueComparison>>>;

/// A source that may have imported trades.
pub struct ImportedSource {
    pub name: String,
    /// The id and time of the first trade that was received live.
    pub first_live: Option<(TradeId, Micros)>,
}

/// The result of comparing one source, as sets of minutes.
#[derive(Default)]
pub struct VenueComparison {
    /// The minutes to compare in each of the [`INTERVALS`], and the last change of the source's rows.
    inputs: ([MinuteSet; 6], Option<WallTime>),
    contradicted: MinuteSet,
    /// The venue has trades here, and the table has none.
    lacking: MinuteSet,
    /// The table has some of the trades, or rounded ones.
    inexact: MinuteSet,
    /// Whether consecutive ids lead across trades that the table lacks.
    skips_trades: bool,
}

impl TableSnapshot {
    /// Returns the doubts about each source that has imported trades. Blocks.
    pub fn import_doubts(
        &self,
        sources: impl Iterator<Item = ImportedSource>,
    ) -> Result<BTreeMap<String, ImportDoubts>, QueryError> {
        if self.imported_minutes.is_empty() {
            return Ok(BTreeMap::new());
        }
        let (changes, mut results, mut due) = (self.import_changes()?, BTreeMap::new(), Vec::new());
        let sources: Vec<_> =
            sources.filter_map(|it| Some((self.minutes_before_live(&it)?, it))).collect();
        for (minutes, ImportedSource { name, .. }) in &sources {
            let inputs =
                (self.comparable_minutes(name, minutes), changes.get(name).map(|it| it.last));
            match lock(&self.comparisons).get(name).filter(|it| it.inputs == inputs) {
                Some(known) => _ = results.insert(name, Arc::clone(known)),
                None => due.push((name, VenueComparison { inputs, ..VenueComparison::default() })),
            }
        }
        for some in due.chunks_mut(SOURCES_PER_READ) {
            // An unreadable file of the past must not stop the readers of live data.
            if let Err(error) = self.compare(some) {
                tracing::warn!(%error, "cannot compare imported trades with the venue's candles");
                continue;
            }
            for (name, result) in some {
                let result = Arc::new(std::mem::take(result));
                lock(&self.comparisons).insert(name.clone(), Arc::clone(&result));
                results.insert(*name, result);
            }
        }
        let doubts = |(minutes, source): &(MinuteSet, ImportedSource)| {
            let doubts = match results.get(&source.name) {
                Some(result) => result.doubts(minutes, self.may_number_rows(source)),
                None => vec![(minutes.clone(), UnprovenReason::Imported)],
            };
            (source.name.clone(), doubts)
        };
        Ok(sources.iter().map(doubts).collect())
    }

    /// Returns the minutes before the live recording that may have imported trades.
    fn minutes_before_live(&self, source: &ImportedSource) -> Option<MinuteSet> {
        let live_from_us = source.first_live.map_or(Micros::MAX, |it| Interval::Minute.floor(it.1));
        let earlier = MinuteSet::from(vec![minutes_of(&(self.kept_from_us()..live_from_us))]);
        Some(self.imported_minutes.get(&source.name)?.within(&earlier))
    }

    fn comparable_minutes(&self, name: &str, minutes: &MinuteSet) -> [MinuteSet; 6] {
        let mut left = minutes.without(self.stale_minutes.get(name).unwrap_or(&MinuteSet::new()));
        INTERVALS.map(|interval| {
            let fetched =
                self.external.get(name).and_then(|it| it.exactly(CandleOrigin::Venue, interval));
            let both = fetched.map(|it| left.within(it)).unwrap_or_default();
            let whole: MinuteSet =
                whole_intervals(&both, interval).map(|it| minutes_of(&it)).collect();
            left = left.without(&whole);
            whole
        })
    }

    /// Returns whether the ids begin as row numbers do, and end far below those of the live trades.
    fn may_number_rows(&self, source: &ImportedSource) -> bool {
        let Some((ids, (live, _))) = self.ids.get(&source.name).zip(source.first_live) else {
            return false;
        };
        let imported = ids.without(&IdSet::span(live, TradeId::MAX));
        imported.first().is_some_and(|it| it.0 <= FIRST_ROW_NUMBER_MAX)
            && imported.last() < Some(TradeId(live.0 / 2))
    }

    fn compare(&self, sources: &mut [(&String, VenueComparison)]) -> Result<(), QueryError> {
        let selection = Selection::of_sources(sources.iter().map(|it| it.0));
        for (index, interval) in INTERVALS.into_iter().enumerate() {
            let all: MinuteSet =
                sources.iter().flat_map(|it| it.1.inputs.0[index].ranges()).collect();
            for times in whole_intervals(&all, interval) {
                let selection = selection.during(times);
                let (own, fetched) = (
                    self.candles(interval, &selection)?,
                    self.external_candles(interval, &selection)?,
                );
                let mut both =
                    BTreeMap::<String, BTreeMap<Micros, [Option<&TableCandle>; 2]>>::new();
                for it in own.iter().chain(&fetched).filter(|it| it.origin != CandleOrigin::File) {
                    let sides = both.entry(it.source()).or_default().entry(it.open_us).or_default();
                    sides[usize::from(it.origin == CandleOrigin::Venue)] = Some(it);
                }
                for (name, result) in &mut *sources {
                    result.add(index, both.remove(*name).unwrap_or_default());
                }
            }
        }
        Ok(())
    }
}

impl VenueComparison {
    /// Compares the table's candle with the venue's, for each start of one of the [`INTERVALS`].
    fn add(&mut self, index: usize, candles: BTreeMap<Micros, [Option<&TableCandle>; 2]>) {
        let mut is_linked = false;
        for (open_us, [own, venue]) in candles {
            let minutes = minutes_of(&(open_us..open_us + INTERVALS[index].micros()));
            match compare_stored(own, venue) {
                _ if !self.inputs.0[index].contains_all(minutes) => {}
                Agreement::Equal => {}
                Agreement::Partial if own.is_some() => self.inexact.insert_range(minutes),
                Agreement::Partial => {
                    self.lacking.insert_range(minutes);
                    self.skips_trades |= is_linked;
                }
                Agreement::Contradicts => self.contradicted.insert_range(minutes),
            }
            is_linked = own.is_some_and(|it| it.complete);
        }
    }

    /// Once the ids are in doubt, they prove none of the `imported` minutes that the venue has not confirmed.
    fn doubts(&self, imported: &MinuteSet, may_number_rows: bool) -> ImportDoubts {
        let mut unproven = self.inexact.clone();
        if may_number_rows || self.skips_trades || !self.contradicted.is_empty() {
            unproven.insert_all(
                &self.inputs.0.iter().fold(imported.clone(), |left, it| left.without(it)),
            );
        }
        vec![
            (self.contradicted.clone(), UnprovenReason::Contradicted),
            (self.lacking.clone(), UnprovenReason::NotRecorded),
            (unproven, UnprovenReason::Imported),
        ]
    }
}
