//! Samples a book instead of streaming it: subscribes until the book is measured, and then lets it rest.
//!
//! Most updates of a real book change its ten best levels, so only resting saves much traffic.

use super::Stream;
use crate::liquidity::BookLiquidity;
use cryptorun_platform::clock::BootTime;
use std::collections::VecDeque;
use std::time::Duration;

/// A book rests this long for each level of its snapshot, so that deep books cost no more than others.
const REST_PER_LEVEL: Duration = Duration::from_millis(200);
const REST_MIN: Duration = Duration::from_secs(60);
const REST_MAX: Duration = Duration::from_secs(900);
/// How long a sample stays in use after its book's rest, until the next one replaces it.
const VISIT_MAX: Duration = Duration::from_secs(60);
/// The mean spread is that of this many visits.
const MEAN_VISITS: usize = 5;

#[derive(Debug, Default)]
pub(super) struct BookVisits {
    is_enabled: bool,
    last: Option<BookLiquidity>,
    spreads: VecDeque<u64>,
}

impl BookVisits {
    /// Returns the measurement of the last visit, unless the next one is overdue.
    pub fn sample(&self, now: BootTime) -> Option<BookLiquidity> {
        self.last.filter(|it| now - it.measured_at <= it.sampled_for)
    }
}

impl Stream {
    pub fn set_book_sampled(&mut self, is_sampled: bool) {
        if self.visits.is_enabled != is_sampled {
            self.visits = BookVisits { is_enabled: is_sampled, ..BookVisits::default() };
        }
    }

    /// Keeps the measurement of a sampled book with this many levels, and unsubscribes from the book.
    pub(super) fn end_visit(&mut self, now: BootTime, sample: BookLiquidity, levels: usize) {
        let visits = &mut self.visits;
        let Some(subscription) = self.book_subscription.as_mut().filter(|_| visits.is_enabled)
        else {
            return;
        };
        let rest = REST_PER_LEVEL.saturating_mul(levels as u32).clamp(REST_MIN, REST_MAX);
        visits.spreads.push_front(sample.spread);
        visits.spreads.truncate(MEAN_VISITS);
        let spread_mean = Some(visits.spreads.iter().sum::<u64>() / visits.spreads.len() as u64);
        visits.last = Some(BookLiquidity { spread_mean, sampled_for: rest + VISIT_MAX, ..sample });
        subscription.reset_failures();
        subscription.rest_until(now + rest);
        self.book.discard(now);
    }
}
