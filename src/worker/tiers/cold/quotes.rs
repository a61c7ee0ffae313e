//! Samples each pair's best bid and ask once a second, for the `quotes` table.
//!
//! Venues do not resend quotes, and the event log does not store them. Every worker of the scope therefore buffers the
//! last 30 minutes, and the holder resumes after the table's last second for each pair. A second in which the holder
//! had no fresh quote has no row.

use crate::ingest::ids::IdSet;
use crate::ingest::model::{BookLevel, IdRange, Quote, Source};
use crate::tiers::cold::to_table_scale;
use crate::tiers::hot::HotTier;
use cryptorun_archive::quotes;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::lock;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long quotes are buffered. This is long enough to alert the people who approve a failover, and to move the scope
/// to another region.
const BUFFER_SECONDS: u64 = 30 * 60;
/// Maximum seconds of one pair's quotes per version. The rest goes into later versions.
const SECONDS_PER_VERSION_MAX: u64 = 10 * 60;

/// The seconds that the `quotes` table covers, by pair.
pub type CoveredSeconds = BTreeMap<String, IdSet>;

/// This worker's buffer of recently sampled quotes.
pub struct RecentQuotes {
    sources: BTreeSet<Source>,
    runs: Mutex<BTreeMap<Source, VecDeque<QuoteRun>>>,
}

/// A run of consecutive seconds with the same quote.
struct QuoteRun {
    seconds: IdRange,
    quote: Quote,
}

impl RecentQuotes {
    pub fn new(sources: BTreeSet<Source>) -> Self {
        Self { sources, runs: Mutex::default() }
    }

    /// Samples the hot tier's quotes once a second until stopped.
    pub async fn run_sampler(
        self: Arc<Self>,
        hot: Arc<HotTier>,
        clock: Arc<dyn Clock>,
        stop: CancellationToken,
    ) {
        let mut last = 0;
        loop {
            let next = Duration::from_millis(1_000 - clock.wall().0 % 1_000);
            if stop.run_until_cancelled(tokio::time::sleep(next)).await.is_none() {
                return;
            }
            let second = clock.wall().0 / 1_000;
            if second > last {
                last = second;
                let fresh =
                    |source: &Source| hot.quote_with_status(source).filter(|it| it.stale.is_none());
                self.record(second, |source| Some(fresh(source)?.quote));
            }
        }
    }

    fn record(&self, second: u64, quote: impl Fn(&Source) -> Option<Quote>) {
        for source in &self.sources {
            // Clear the update time, so that quotes with equal prices and quantities compare equal.
            let quote = quote(source).map(|quote| Quote { at_us: 0, ..quote });
            let mut all = lock(&self.runs);
            let runs = all.entry(source.clone()).or_default();
            while runs.pop_front_if(|run| run.seconds.last + BUFFER_SECONDS <= second).is_some() {}
            match (runs.back_mut(), quote) {
                (_, None) => {}
                (Some(QuoteRun { seconds, quote }), Some(now))
                    if *quote == now && seconds.last + 1 == second =>
                {
                    seconds.last = second;
                }
                (_, Some(quote)) => {
                    let seconds = IdRange { first: second, last: second };
                    runs.push_back(QuoteRun { seconds, quote });
                }
            }
        }
    }

    /// Returns a pair's buffered quotes after the second `after`, spanning at most [`SECONDS_PER_VERSION_MAX`].
    fn quotes_after(&self, source: &Source, after: u64) -> Vec<(u64, Quote)> {
        let all = lock(&self.runs);
        let seconds =
            all.get(source).into_iter().flatten().flat_map(|QuoteRun { seconds, quote }| {
                (seconds.first.max(after + 1)..=seconds.last).map(|second| (second, *quote))
            });
        let mut seconds = seconds.peekable();
        let first = seconds.peek().map_or(0, |(second, _)| *second);
        seconds.take_while(|(second, _)| *second < first + SECONDS_PER_VERSION_MAX).collect()
    }
}

/// The holder's cursor over the buffered quotes that are not yet in the table.
pub struct NewQuotes {
    recent: Arc<RecentQuotes>,
    /// For each pair, the last second for which the `quotes` table has a row.
    last_second_by_pair: BTreeMap<String, u64>,
}

impl NewQuotes {
    pub fn new(recent: Arc<RecentQuotes>) -> Self {
        Self { recent, last_second_by_pair: BTreeMap::new() }
    }

    pub fn resume(&mut self, known: &CoveredSeconds) {
        let last = known.iter().filter_map(|(pair, known)| Some((pair.clone(), known.last()?)));
        self.last_second_by_pair = last.collect();
    }

    /// Returns the new rows in table order, and the seconds that they cover for each pair.
    pub fn take(&mut self) -> Option<(Vec<quotes::TableQuote>, CoveredSeconds)> {
        let (mut rows, mut gained) = (Vec::new(), CoveredSeconds::new());
        for source in &self.recent.sources {
            let pair = source.to_string();
            let before = self.last_second_by_pair.get(&pair).copied();
            let new = self.recent.quotes_after(source, before.unwrap_or(0));
            let (Some((first, _)), Some((last, _))) = (new.first(), new.last()) else { continue };
            // Record one range even across seconds without a quote, because gaps are never filled later.
            let seconds = IdRange { first: before.unwrap_or(*first), last: *last };
            gained.entry(pair.clone()).or_default().insert_range(seconds);
            self.last_second_by_pair.insert(pair, *last);
            rows.extend(
                new.into_iter().map(|(second, quote)| to_table_quote(source, second, quote)),
            );
        }
        rows.sort_by(|a, b| (&a.venue, &a.symbol, a.at_us).cmp(&(&b.venue, &b.symbol, b.at_us)));
        (!rows.is_empty()).then_some((rows, gained))
    }
}

fn to_table_quote(source: &Source, second: u64, quote: Quote) -> quotes::TableQuote {
    let price = |level: BookLevel| to_table_scale(level.price.into(), quote.price_scale);
    let quantity = |level: BookLevel| to_table_scale(level.qty.into(), quote.qty_scale);
    quotes::TableQuote {
        venue: source.venue.as_str().into(),
        symbol: source.symbol.clone(),
        at_us: second * 1_000_000,
        bid: price(quote.bid),
        bid_quantity: quantity(quote.bid),
        ask: price(quote.ask),
        ask_quantity: quantity(quote.ask),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::test_util::source;

    fn quote_with_bid(bid: i64) -> Quote {
        let level = |price| BookLevel { price, qty: 3 };
        Quote { bid: level(bid), ask: level(bid + 1), price_scale: 1, qty_scale: 8, at_us: 7 }
    }

    /// Returns the seconds and bids of the next version's rows.
    fn take_seconds_and_bids(new: &mut NewQuotes) -> Vec<(u64, i128)> {
        let rows = new.take().map(|(rows, _)| rows).unwrap_or_default();
        rows.iter().map(|row| (row.at_us / 1_000_000, row.bid / 10_i128.pow(17))).collect()
    }

    #[test]
    fn new_writer_resumes_after_the_table_and_leaves_gaps_empty() {
        let [east, west] = [(); 2].map(|()| Arc::new(RecentQuotes::new([source()].into())));
        let mut table = CoveredSeconds::new();
        let sample = |second, bid: Option<i64>| {
            [&east, &west].iter().for_each(|it| it.record(second, |_| bid.map(quote_with_bid)));
        };
        for second in 100..110 {
            sample(second, (second != 104).then_some(second as i64 / 3));
        }
        let mut first = NewQuotes::new(east.clone());
        let (rows, gained) = first.take().unwrap();
        let found = rows.iter().map(|row| row.at_us / 1_000_000);
        assert!(found.eq((100..110).filter(|second| *second != 104)));
        assert_eq!(rows[0].bid, 33 * 10_i128.pow(17));
        table.extend(gained);
        assert_eq!(table["kraken:BTC/USD"].span_count(), 1);
        assert_eq!(first.take(), None, "each second once");

        // The second writer still has the quotes that the first writer took but never committed.
        sample(110, Some(40));
        assert_eq!(take_seconds_and_bids(&mut first), [(110, 40)]);
        sample(111, None);
        sample(112, Some(41));
        let mut second = NewQuotes::new(west);
        second.resume(&table);
        assert_eq!(take_seconds_and_bids(&mut second), [(110, 40), (112, 41)]);
    }

    #[test]
    fn buffer_and_version_size_are_bounded() {
        let recent = Arc::new(RecentQuotes::new([source()].into()));
        for second in 0..3 * BUFFER_SECONDS {
            recent.record(second + 1, |_| Some(quote_with_bid(second as i64)));
        }
        assert_eq!(lock(&recent.runs)[&source()].len() as u64, BUFFER_SECONDS);
        let mut new = NewQuotes::new(recent);
        let (mut versions, mut last) = (0, 0);
        while let [(first, _), .., (end, _)] = take_seconds_and_bids(&mut new)[..] {
            assert!(end - first < SECONDS_PER_VERSION_MAX && (last == 0 || first == last + 1));
            (versions, last) = (versions + 1, end);
        }
        assert_eq!(
            (versions, last),
            (BUFFER_SECONDS / SECONDS_PER_VERSION_MAX, 3 * BUFFER_SECONDS)
        );
    }
}
