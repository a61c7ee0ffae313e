//! Buffers values that are sampled from the order books at a fixed period.
//!
//! Venues do not resend their books, and the event log does not store them. Every worker therefore keeps the last 30
//! minutes, so that a new holder can continue a table where the last one stopped.

use crate::ingest::model::Source;
use crate::ingest::range_set::Span;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::lock;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long samples are kept. This is long enough to alert the users who approve a failover, and to move a scope to
/// another region.
const KEPT_MS: u64 = 30 * 60_000;
/// A period has no sample if the sampler wakes later than this after its start.
const LATE_MS_MAX: u64 = 2_000;
/// The longest sleep, so that the sampler follows a clock that is corrected.
const SLEEP_MS_MAX: u64 = 1_000;

/// A value that is sampled at the start of each period. It must not contain its own time, so that equal values of
/// consecutive periods are stored once.
pub trait Sample: Copy + PartialEq {
    const PERIOD_MS: u64;
}

/// The recent samples of each source. Periods are numbered from 1970.
pub struct RecentSamples<T> {
    runs: Mutex<BTreeMap<Source, VecDeque<Run<T>>>>,
}

/// Consecutive periods with the same value.
struct Run<T> {
    periods: Span<u64>,
    value: T,
}

impl<T> Default for RecentSamples<T> {
    fn default() -> Self {
        Self { runs: Mutex::default() }
    }
}

impl<T: Sample> RecentSamples<T> {
    /// Records the result of `sample` at the start of each period, until stopped.
    pub async fn run_sampler(
        &self,
        now: impl Fn() -> WallTime,
        sample: impl Fn() -> Vec<(Source, T)>,
        stop: CancellationToken,
    ) {
        let mut last = None;
        loop {
            let wait = (T::PERIOD_MS - now().0 % T::PERIOD_MS).min(SLEEP_MS_MAX);
            let wait = tokio::time::sleep(Duration::from_millis(wait));
            if stop.run_until_cancelled(wait).await.is_none() {
                return;
            }
            let WallTime(ms) = now();
            let period = ms / T::PERIOD_MS;
            if last != Some(period) && ms % T::PERIOD_MS <= LATE_MS_MAX {
                last = Some(period);
                self.record(period, sample());
            }
        }
    }

    /// Records the samples of a period. Samples of that period or later ones are dropped, because the clock has been
    /// set back since they were taken.
    pub fn record(&self, period: u64, samples: impl IntoIterator<Item = (Source, T)>) {
        let (mut all, kept) = (lock(&self.runs), KEPT_MS / T::PERIOD_MS);
        all.retain(|_, runs| {
            while runs.pop_front_if(|run| run.periods.last + kept <= period).is_some() {}
            while runs.pop_back_if(|run| run.periods.first >= period).is_some() {}
            let Some(newest) = runs.back_mut() else { return false };
            newest.periods.last = newest.periods.last.min(period - 1);
            true
        });
        for (source, value) in samples {
            let runs = all.entry(source).or_default();
            match runs.back_mut() {
                Some(run) if run.value == value && run.periods.last + 1 == period => {
                    run.periods.last = period;
                }
                _ => runs.push_back(Run { periods: Span { first: period, last: period }, value }),
            }
        }
    }

    /// Returns the first `limit` samples of a source within `periods`, each with its period.
    pub fn within(&self, source: &Source, periods: Span<u64>, limit: usize) -> Vec<(u64, T)> {
        let all = lock(&self.runs);
        let samples = all.get(source).into_iter().flatten().flat_map(|run| {
            let common = run.periods.first.max(periods.first)..=run.periods.last.min(periods.last);
            common.map(|period| (period, run.value))
        });
        samples.take(limit).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::test_util::source;
    use tokio::time::Instant;

    const ALL: Span<u64> = Span { first: 0, last: u64::MAX };

    impl Sample for u64 {
        const PERIOD_MS: u64 = 60_000;
    }

    #[test]
    fn only_the_last_30_minutes_are_kept() {
        let recent = RecentSamples::default();
        (0..100).for_each(|minute| recent.record(minute, [(source(), minute)]));
        let kept = recent.within(&source(), ALL, usize::MAX);
        assert_eq!(kept, (70..100).map(|minute| (minute, minute)).collect::<Vec<_>>());
        recent.record(130, []);
        assert!(lock(&recent.runs).is_empty(), "a pair that is no longer sampled is forgotten");
    }

    #[test]
    fn a_clock_that_is_set_back_replaces_the_later_samples() {
        let recent = RecentSamples::default();
        [(1, 7), (2, 7), (3, 7), (9, 8), (2, 5)]
            .into_iter()
            .for_each(|(minute, value)| recent.record(minute, [(source(), value)]));
        assert_eq!(recent.within(&source(), ALL, usize::MAX), [(1, 7), (2, 5)]);
    }

    #[tokio::test(start_paused = true)]
    async fn samples_are_taken_at_the_start_of_each_period() {
        let (recent, begun) = (RecentSamples::default(), Instant::now());
        let now = || WallTime(90_500 + begun.elapsed().as_millis() as u64);
        let sampler =
            recent.run_sampler(now, || vec![(source(), now().0)], CancellationToken::new());
        tokio::time::timeout(Duration::from_secs(100), sampler).await.unwrap_err();
        assert_eq!(recent.within(&source(), ALL, usize::MAX), [(2, 120_000), (3, 180_000)]);
    }
}
