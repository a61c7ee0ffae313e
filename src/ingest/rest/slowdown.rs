//! Finds the pace of REST requests that a venue accepts. The built-in pace is only the upper limit.
//!
//! A venue's allowance is used up at each refusal. If requests kept coming between two refusals, the accepted ones
//! therefore show how fast the allowance grows, and the pace drops just below that rate in one step.

use cryptorun_platform::clock::BootTime;
use std::time::Duration;

/// The share of its pace that is kept after a refusal that allows no measurement.
const KEPT_SHARE: f64 = 0.7;
/// The share of a measured limit that is used.
const MEASURED_SHARE: f64 = 0.9;
/// Fewer accepted requests are no measurement.
const MEASURED_REQUESTS_MIN: u32 = 5;
/// The most that one refusal divides the pace by, and that all refusals together do.
const STEP_MAX: f64 = 8.0;
const FACTOR_MAX: f64 = 64.0;
/// The time without a refusal after which the pace rises.
const RAISE_EVERY: Duration = Duration::from_secs(120);
/// The first rise after a refusal. Each further one is twice as large.
const RAISE_FIRST: f64 = 0.05;

#[derive(Debug)]
pub(super) struct Slowdown {
    /// How many times slower than the built-in pace requests are sent.
    factor: f64,
    changed_at: BootTime,
    next_raise: f64,
    /// The requests that were accepted since the last refusal; `None` before the first refusal.
    accepted: Option<AcceptedRequests>,
}

#[derive(Debug)]
struct AcceptedRequests {
    refused_at: BootTime,
    resumed_at: BootTime,
    count: u32,
    /// The time that they would take at the built-in pace.
    cost: Duration,
}

impl Slowdown {
    pub fn new(factor: f64, now: BootTime) -> Self {
        let factor = if factor.is_finite() { factor.clamp(1.0, FACTOR_MAX) } else { 1.0 };
        Self { factor, changed_at: now, next_raise: RAISE_FIRST, accepted: None }
    }

    pub fn factor(&self) -> f64 {
        self.factor
    }

    /// Records an accepted request, which takes `cost` at the built-in pace.
    pub fn on_accepted(&mut self, now: BootTime, cost: Duration) {
        if let Some(accepted) = &mut self.accepted {
            accepted.count = accepted.count.saturating_add(1);
            accepted.cost += cost;
        }
        if self.factor > 1.0 && now - self.changed_at >= RAISE_EVERY {
            self.factor = (self.factor / (1.0 + self.next_raise)).max(1.0);
            (self.changed_at, self.next_raise) = (now, self.next_raise * 2.0);
        }
    }

    /// Records a refusal, after which requests resume at `resumed_at`.
    pub fn on_refused(&mut self, now: BootTime, resumed_at: BootTime) {
        let step = match &self.accepted {
            // The earlier refusal still lasts, so this one says nothing about the pace.
            Some(accepted) if accepted.count == 0 => 1.0,
            Some(accepted) if accepted.has_used_the_pace(now, self.factor) => {
                let limit = (now - accepted.refused_at).div_duration_f64(accepted.cost);
                (limit / self.factor).max(1.0) / MEASURED_SHARE
            }
            _ => 1.0 / KEPT_SHARE,
        };
        self.factor = (self.factor * step.min(STEP_MAX)).min(FACTOR_MAX);
        (self.changed_at, self.next_raise) = (resumed_at, RAISE_FIRST);
        let (count, cost) = Default::default();
        self.accepted = Some(AcceptedRequests { refused_at: now, resumed_at, count, cost });
    }
}

impl AcceptedRequests {
    fn has_used_the_pace(&self, now: BootTime, factor: f64) -> bool {
        self.count >= MEASURED_REQUESTS_MIN
            && self.cost.mul_f64(factor) >= (now - self.resumed_at) / 2
    }
}
