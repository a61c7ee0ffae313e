//! Turns buffered samples of the order books into rows: `quotes` once a second, and `liquidity` once a minute.
//!
//! The holder resumes after the table's last period for each pair. A period in which the holder had no verified value
//! has no row.

use crate::ingest::model::{BookLevel, Quote, Source};
use crate::ingest::range_set::RangeSet;
use crate::ingest::range_set::Span;
use crate::supervisor::{Job, job};
use crate::tiers::cold::to_table_scale;
use crate::tiers::context::TierContext;
use crate::tiers::hot::samples::{RecentSamples, Sample};
use crate::tiers::sources::ScopeSources;
use cryptorun_archive::file::FileError;
use cryptorun_archive::tables::liquidity::{self, Liquidity, TableLiquidity};
use cryptorun_archive::tables::quotes::{self, TableQuote};
use cryptorun_core::model::config::market::Listing;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::{BootTime, Clock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of one pair's samples per version. The rest goes into later versions.
const SAMPLES_PER_VERSION_MAX: usize = 600;

/// The numbers of the periods that a table covers, by pair.
pub type PeriodsByPair = BTreeMap<String, RangeSet<u64>>;

/// A sample that has its own table.
pub trait TableSample: Sample + 'static {
    const TABLE: &'static str;
    type Row: Send + 'static;

    /// Returns whether a scope with these settings keeps the table.
    fn is_kept(listing: &Listing) -> bool;

    fn to_row(self, source: &Source, at_us: Micros) -> Self::Row;

    fn time_of(row: &Self::Row) -> Micros;

    fn write(rows: &[Self::Row]) -> Result<Vec<u8>, FileError>;
}

/// The holder's cursors for the tables of samples.
pub struct SampleCursors {
    pub quotes: SampleCursor<Quote>,
    pub liquidity: SampleCursor<Liquidity>,
    pub schedule: SampleSchedule,
}

/// Lets samples be written with every third commit, so that their tables get fewer and larger files. Readers of the API
/// get the newest samples from memory.
#[derive(Default)]
pub struct SampleSchedule {
    interval: Duration,
    due: BootTime,
}

impl SampleSchedule {
    fn new(commit_every: Duration) -> Self {
        // The commit that follows the interval must still fit all quotes into one version.
        let version_span = Duration::from_millis(SAMPLES_PER_VERSION_MAX as u64 * Quote::PERIOD_MS);
        Self {
            interval: (commit_every * 5 / 2).min(version_span.saturating_sub(commit_every)),
            due: BootTime::default(),
        }
    }

    pub fn make_due(&mut self) {
        self.due = BootTime::default();
    }

    /// Returns whether this commit writes samples.
    pub fn take_turn(&mut self, now: BootTime) -> bool {
        let is_due = now >= self.due;
        if is_due {
            self.due = now + self.interval;
        }
        is_due
    }
}

impl SampleCursors {
    /// Returns a scope's cursors, and the job that samples its quotes. The hot tier samples liquidity for all scopes.
    pub(super) fn assemble(
        context: &TierContext<'_>,
        clock: Arc<dyn Clock>,
    ) -> (Self, (&'static str, Job)) {
        let (hot, sources) = (Arc::clone(context.hot), context.sources.clone());
        let recent = Arc::<RecentSamples<Quote>>::default();
        let cursors = Self {
            schedule: SampleSchedule::new(context.settings.commit_every),
            quotes: SampleCursor::new(Arc::clone(&recent), sources.clone()),
            liquidity: SampleCursor::new(Arc::clone(&hot.liquidity), sources.clone()),
        };
        let sample = move |source: &Source| {
            let fresh = hot.quote_with_status(source).filter(|it| it.stale.is_none())?;
            Some((source.clone(), Quote { at_us: Micros::ZERO, ..fresh.quote }))
        };
        let sample_all =
            move || kept_sources::<Quote>(&sources).iter().filter_map(&sample).collect();
        let run = |stop| async move { recent.run_sampler(|| clock.wall(), sample_all, stop).await };
        (cursors, job("quotes", run))
    }
}

/// Returns the scope's sources if it keeps the table of `T` now, and otherwise none.
fn kept_sources<T: TableSample>(sources: &ScopeSources) -> Arc<BTreeSet<Source>> {
    let set = sources.snapshot();
    let is_kept = set.listing.as_ref().is_some_and(T::is_kept);
    if is_kept { Arc::clone(&set.current) } else { Arc::default() }
}

/// A cursor over a scope's buffered samples that are not yet in their table.
pub struct SampleCursor<T> {
    recent: Arc<RecentSamples<T>>,
    sources: ScopeSources,
    /// For each pair, the last period for which the table has a row.
    last_period_by_pair: BTreeMap<String, u64>,
}

impl<T: TableSample> SampleCursor<T> {
    pub fn new(recent: Arc<RecentSamples<T>>, sources: ScopeSources) -> Self {
        Self { recent, sources, last_period_by_pair: BTreeMap::new() }
    }

    /// Continues after the periods that the table covers.
    pub fn resume(&mut self, covered: &PeriodsByPair) {
        let last = covered.iter().filter_map(|(pair, known)| Some((pair.clone(), known.last()?)));
        self.last_period_by_pair = last.collect();
    }

    /// Returns the new rows in table order, and the periods that they cover for each pair. Samples after `now` are left
    /// out, because one row with a future time would block all rows before that time.
    pub fn take(&mut self, now: WallTime) -> Option<(Vec<T::Row>, PeriodsByPair)> {
        let (mut rows, mut gained) = (Vec::new(), PeriodsByPair::new());
        let sources = kept_sources::<T>(&self.sources);
        let mut sources: Vec<&Source> = sources.iter().collect();
        sources.sort_by_key(|source| (source.venue.as_str(), &source.symbol));
        for source in sources {
            let pair = source.to_string();
            let before = self.last_period_by_pair.get(&pair).copied();
            let due = Span { first: before.map_or(0, |it| it + 1), last: now.0 / T::PERIOD_MS };
            let new = self.recent.within(source, due, SAMPLES_PER_VERSION_MAX);
            let (Some((first, _)), Some((last, _))) = (new.first(), new.last()) else { continue };
            // Record one range even across periods without a sample, because gaps are never filled later.
            let periods = Span { first: before.unwrap_or(*first), last: *last };
            gained.entry(pair.clone()).or_default().insert_range(periods);
            self.last_period_by_pair.insert(pair, *last);
            let to_row = |(period, value): (u64, T)| {
                value.to_row(source, WallTime(period * T::PERIOD_MS).micros())
            };
            rows.extend(new.into_iter().map(to_row));
        }
        (!rows.is_empty()).then_some((rows, gained))
    }
}

impl Sample for Quote {
    const PERIOD_MS: u64 = 1_000;
}

impl TableSample for Quote {
    const TABLE: &'static str = quotes::TABLE;
    type Row = TableQuote;

    fn is_kept(listing: &Listing) -> bool {
        listing.quotes
    }

    fn to_row(self, source: &Source, at_us: Micros) -> TableQuote {
        let price = |level: BookLevel| to_table_scale(level.price.into(), self.price_scale);
        let quantity = |level: BookLevel| to_table_scale(level.qty.into(), self.qty_scale);
        TableQuote {
            venue: source.venue.as_str().into(),
            symbol: source.symbol.clone(),
            at_us,
            bid: price(self.bid),
            bid_quantity: quantity(self.bid),
            ask: price(self.ask),
            ask_quantity: quantity(self.ask),
        }
    }

    fn time_of(row: &TableQuote) -> Micros {
        row.at_us
    }

    fn write(rows: &[TableQuote]) -> Result<Vec<u8>, FileError> {
        quotes::write(rows)
    }
}

impl TableSample for Liquidity {
    const TABLE: &'static str = liquidity::TABLE;
    type Row = TableLiquidity;

    fn is_kept(listing: &Listing) -> bool {
        listing.liquidity
    }

    fn to_row(self, source: &Source, at_us: Micros) -> TableLiquidity {
        let (venue, symbol) = (source.venue.as_str().into(), source.symbol.clone());
        TableLiquidity { venue, symbol, sample: Self { at_us, ..self } }
    }

    fn time_of(row: &TableLiquidity) -> Micros {
        row.sample.at_us
    }

    fn write(rows: &[TableLiquidity]) -> Result<Vec<u8>, FileError> {
        liquidity::write(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::model::VenueId;
    use crate::ingest::test_util::source;
    use crate::tiers::sources::SourceSet;

    const LATER: WallTime = WallTime(u64::MAX);

    fn quote_with_bid(bid: i64) -> (Source, Quote) {
        let level = |price| BookLevel { price, qty: 3 };
        (
            source(),
            Quote {
                bid: level(bid),
                ask: level(bid + 1),
                price_scale: 1,
                qty_scale: 8,
                at_us: Micros::ZERO,
            },
        )
    }

    fn cursor(recent: &Arc<RecentSamples<Quote>>) -> SampleCursor<Quote> {
        SampleCursor::new(Arc::clone(recent), ScopeSources::new(scope([source()], false)))
    }

    /// Returns a scope that keeps quotes.
    fn scope(sources: impl Into<BTreeSet<Source>>, liquidity: bool) -> SourceSet {
        let listing = Some(Listing { quotes: true, liquidity, ..Listing::default() });
        SourceSet { current: Arc::new(sources.into()), listing, ..SourceSet::default() }
    }

    /// Returns the seconds and bids of the next version's rows.
    fn take_seconds_and_bids(new: &mut SampleCursor<Quote>) -> Vec<(u64, i128)> {
        let rows = new.take(LATER).map(|(rows, _)| rows).unwrap_or_default();
        rows.iter().map(|row| (row.at_us / Micros::SECOND, row.bid / 10_i128.pow(17))).collect()
    }

    #[test]
    fn new_writer_resumes_after_the_table_and_leaves_gaps_empty() {
        let [east, west] = [(); 2].map(|()| Arc::<RecentSamples<Quote>>::default());
        let sample = |second, bid: Option<i64>| {
            [&east, &west].iter().for_each(|it| it.record(second, bid.map(quote_with_bid)));
        };
        for second in 100..110 {
            sample(second, (second != 104).then_some(second as i64 / 3));
        }
        let mut first = cursor(&east);
        let (rows, table) = first.take(LATER).unwrap();
        let found = rows.iter().map(|row| row.at_us / Micros::SECOND);
        assert!(found.eq((100..110).filter(|second| *second != 104)));
        assert_eq!(rows[0].bid, 33 * 10_i128.pow(17));
        assert_eq!(table["kraken:BTC/USD"].span_count(), 1);
        assert_eq!(first.take(LATER), None, "each second once");

        // The second writer still has the quotes that the first writer took but never committed.
        sample(110, Some(40));
        assert_eq!(take_seconds_and_bids(&mut first), [(110, 40)]);
        sample(111, None);
        sample(112, Some(41));
        let mut second = cursor(&west);
        second.resume(&table);
        assert_eq!(take_seconds_and_bids(&mut second), [(110, 40), (112, 41)]);
    }

    #[test]
    fn a_backlog_is_split_into_versions() {
        let recent = Arc::<RecentSamples<Quote>>::default();
        (1..=5_400).for_each(|second| recent.record(second, [quote_with_bid(second as i64)]));
        let mut new = cursor(&recent);
        for first in [3_601, 4_201, 4_801] {
            let seconds = take_seconds_and_bids(&mut new).into_iter().map(|(second, _)| second);
            assert!(seconds.eq(first..first + 600));
        }
        assert_eq!(new.take(LATER), None);
    }

    #[test]
    fn rows_are_those_of_the_scope_up_to_now_in_table_order() {
        let at = |venue| Source { venue, ..source() };
        let depths = Default::default();
        let sample =
            Liquidity { at_us: Micros::ZERO, spread_bps: 2.0, spread_mean_bps: None, depths };
        let recent = Arc::<RecentSamples<Liquidity>>::default();
        (1..=3).for_each(|minute| recent.record(minute, VenueId::ALL.map(|it| (at(it), sample))));
        let own = [at(VenueId::Kraken), at(VenueId::Binance)];
        let sources = ScopeSources::new(scope(own.clone(), false));
        let mut new = SampleCursor::new(recent, sources.clone());
        assert_eq!(new.take(LATER), None, "the scope does not keep the table");
        sources.set(scope(own, true));
        let (rows, _) = new.take(WallTime(179_999)).unwrap();
        let found: Vec<_> =
            rows.iter().map(|it| (&*it.venue, it.sample.at_us / Micros::MINUTE)).collect();
        assert_eq!(found, [("binance", 1), ("binance", 2), ("kraken", 1), ("kraken", 2)]);
    }

    #[test]
    fn samples_are_written_with_every_third_commit_unless_that_exceeds_a_version() {
        for (minutes, expected) in [(3, vec![0, 3, 6]), (5, vec![0, 1, 2, 3, 4, 5, 6])] {
            let every = Duration::from_secs(60 * minutes);
            let mut schedule = SampleSchedule::new(every);
            let turns =
                (0..7).filter(|commit| schedule.take_turn(BootTime::default() + every * *commit));
            assert_eq!(Vec::from_iter(turns), expected);
        }
    }
}
