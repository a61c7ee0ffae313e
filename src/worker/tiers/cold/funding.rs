//! Polls the funding venues while this worker writes the cold scope, and fetches the history that the tables lack.
//!
//! A venue's failure is only shown in `hot feeds`. It is no failed task, because spot data does not depend on it.

mod matching;

use super::funding_buffer::{FundingBuffer, PollStatus};
use super::scope::ColdScope;
use crate::ingest::funding::{FundingClient, FundingError, HOUR, HistoryRow};
use crate::ingest::range_set::Span;
use crate::supervisor::{Job, job};
use crate::tiers::context::TierContext;
use crate::tiers::hot::HotTier;
use crate::tiers::sources::ScopeSources;
use cryptorun_archive::factors::funding::{CHANGE_SPAN, RATES_NEEDED, SAMPLE_AGE_MAX};
use cryptorun_archive::tables::funding::FundingRow;
use cryptorun_archive::tables::funding::FundingSeries::{self, OpenInterest, Rates};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::lock;
use matching::Match;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The first polls follow each other sooner, because the spot prices for matching are still arriving.
const POLL_FIRST: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(3_600);
/// A row that arrives later than this is history, which the market knew by then.
const KNOWN_AFTER_MAX: Millis = Millis::mins(15);
/// Samples that are at most this far apart leave no gap.
const SAMPLE_COVERS: Millis = Millis::mins(10);

struct Poller {
    client: Arc<FundingClient>,
    cold: Arc<ColdScope>,
    hot: Arc<HotTier>,
    sources: ScopeSources,
    clock: Arc<dyn Clock>,
    poll_every: Duration,
}

/// The number of fruitless requests for a source's history, and when to send the next.
type Retries = BTreeMap<(FundingSeries, String), (u32, Instant)>;

/// Returns a job for each funding venue. It is idle unless the scope has the setting `funding`.
pub(super) fn jobs(
    context: &TierContext<'_>,
    cold: &Arc<ColdScope>,
    clock: &Arc<dyn Clock>,
) -> Vec<(&'static str, Job)> {
    let job_of = |client: &Arc<FundingClient>| {
        let poller = Poller {
            client: Arc::clone(client),
            cold: Arc::clone(cold),
            hot: Arc::clone(context.hot),
            sources: context.sources.clone(),
            clock: Arc::clone(clock),
            poll_every: context.settings.commit_every,
        };
        job("funding", |stop| async move { _ = stop.run_until_cancelled(poller.run()).await })
    };
    context.funding.iter().map(job_of).collect()
}

impl Poller {
    async fn run(self) {
        loop {
            self.record().await;
            lock(&self.buffer().polls).remove(&self.client.venue);
            sleep(IDLE_INTERVAL).await;
        }
    }

    /// Works until the scope has another writer, or no longer records funding.
    async fn record(&self) {
        let (mut matches, mut retries) = (Vec::new(), Retries::new());
        let (mut polls, mut next_poll) = (0, Instant::now());
        while self.buffer().is_open()
            && self.sources.snapshot().listing.as_ref().is_some_and(|it| it.funding)
        {
            if Instant::now() >= next_poll {
                matches = self.poll().await;
                next_poll = Instant::now()
                    + exponential_delay(POLL_FIRST, polls, self.poll_every).max(IDLE_INTERVAL);
                polls = polls.saturating_add(1);
            }
            let Some((series, matched, span)) = self.next_gap(&matches, &retries) else {
                sleep(IDLE_INTERVAL).await;
                continue;
            };
            let (key, filled) =
                ((series, matched.source.clone()), self.fill(series, matched, span).await);
            if matches!(filled, Ok(true)) {
                retries.remove(&key);
                continue;
            }
            let (failures, due) = retries.entry(key).or_insert((0, Instant::now()));
            *due = Instant::now() + exponential_delay(self.poll_every, *failures, RETRY_MAX);
            *failures = failures.saturating_add(1);
            if let Err(error) = filled {
                let problem =
                    format!("cannot fetch the history of {}: {error}", matched.contract.name);
                lock(&self.buffer().polls).entry(self.client.venue).or_default().problem =
                    Some(problem);
                sleep(IDLE_INTERVAL).await;
            }
        }
    }

    /// Samples the open interest, and returns the contracts that match the scope's pairs.
    async fn poll(&self) -> Vec<Match> {
        let (venue, listed) = (self.client.venue, self.client.contracts().await);
        let (now, problem) = (self.clock.wall(), listed.as_ref().err().map(ToString::to_string));
        let prices = self.sources.current();
        let prices = prices.iter().filter_map(|it| {
            Some((it, matching::mid_price(self.hot.quote_with_status(it)?.quote)))
        });
        let matches = matching::match_contracts(venue, listed.unwrap_or_default(), prices);
        for Match { contract, stored, source, amount } in &matches {
            let row = FundingRow {
                contract: Arc::clone(stored),
                at_us: now.micros(),
                known_us: now.micros(),
                interval_seconds: contract.interval.0 / 1_000,
                rate: contract.predicted_rate,
                open_interest: Some(contract.open_interest * amount),
                price: Some(contract.price / amount),
            };
            self.buffer().add(
                OpenInterest,
                source,
                Span { first: (now - SAMPLE_COVERS).0, last: now.0 },
                vec![row],
            );
        }
        let status = PollStatus {
            has_answered: problem.is_none(),
            contracts: matches.len() as u64,
            problem,
        };
        let before = lock(&self.buffer().polls).insert(venue, status.clone());
        if let Some(error) = status.problem.filter(|_| before.is_none_or(|it| it.has_answered)) {
            tracing::warn!(venue = venue.spec().name, error, "cannot poll a funding venue");
        }
        matches
    }

    /// Returns the most urgent span that a table lacks: first what the latest scan needs, then what past scans need.
    fn next_gap<'a>(
        &self,
        matches: &'a [Match],
        retries: &Retries,
    ) -> Option<(FundingSeries, &'a Match, Span<u64>)> {
        let lookback = self.sources.snapshot().listing.as_ref()?.lookback.unwrap_or_default();
        let (now, needed) = (
            self.clock.wall(),
            [(Rates, RATES_NEEDED), (OpenInterest, CHANGE_SPAN + SAMPLE_AGE_MAX)],
        );
        let has_history =
            |series| series == Rates || self.client.venue.spec().open_interest.is_some();
        let stages =
            [Millis::ZERO, lookback].into_iter().flat_map(|earlier| needed.map(|it| (it, earlier)));
        stages.filter(|((series, _), _)| has_history(*series) && !self.buffer().is_full()).find_map(
            |((series, span), earlier)| {
                let first = (now - earlier).micros().saturating_sub(span).wall().0;
                matches.iter().find_map(|it| {
                    if retries
                        .get(&(series, it.source.clone()))
                        .is_some_and(|(_, due)| Instant::now() < *due)
                    {
                        return None;
                    }
                    let covered = self.buffer().covered(series, &it.source);
                    // A gap that ended before `first` is filled too, because the history must stay whole.
                    let first = covered.first().map_or(first, |it| it.min(first));
                    let last =
                        if series == Rates { it.contract.fixed_to.0 } else { covered.last()? };
                    Some((
                        series,
                        it,
                        *covered.missing_in(Span { first, last: last.max(first) }).last()?,
                    ))
                })
            },
        )
    }

    /// Fetches a gap. Returns false if the venue does not have its newest rate yet.
    async fn fill(
        &self,
        series: FundingSeries,
        matched: &Match,
        gap: Span<u64>,
    ) -> Result<bool, FundingError> {
        let (Match { contract, stored, source, amount }, spec) =
            (matched, self.client.venue.spec());
        let is_newest =
            self.buffer().covered(series, source).last().is_none_or(|it| it < gap.first);
        let (from, to) =
            (WallTime(gap.first), if is_newest { self.clock.wall() } else { WallTime(gap.last) });
        let listed = contract
            .fixed_rate
            .filter(|_| series == Rates && is_newest && contract.fixed_to.since(from) < HOUR);
        let rows = match (listed, spec.open_interest.as_ref().filter(|_| series == OpenInterest)) {
            (Some(value), _) => {
                vec![HistoryRow { at: contract.fixed_to, value, interval: Some(contract.interval) }]
            }
            (None, api) => {
                self.client.history(api.unwrap_or(&spec.rates), contract, from..=to).await?
            }
        };
        // A later rate may still be published, so the newest one ends the span that is known.
        let Some(last) = (if is_newest { rows.last().map(|it| it.at.0) } else { Some(gap.last) })
        else {
            return Ok(false);
        };
        let now = self.clock.wall();
        let row = |HistoryRow { at, value, interval }| FundingRow {
            contract: Arc::clone(stored),
            at_us: at.micros(),
            known_us: now.clamp(at, at + KNOWN_AFTER_MAX).micros(),
            interval_seconds: interval.unwrap_or(contract.interval).0 / 1_000,
            rate: (series == Rates).then_some(value),
            open_interest: (series == OpenInterest).then_some(value * amount),
            price: None,
        };
        self.buffer().add(
            series,
            source,
            Span { first: gap.first, last },
            rows.into_iter().map(row).collect(),
        );
        Ok(last >= gap.last)
    }

    fn buffer(&self) -> &FundingBuffer {
        &self.cold.funding
    }
}
