//! The time by which a venue's REST responses are assumed to trail its market.

use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

/// How long a lag is allowed for after a response last showed it.
const REMEMBERED_FOR: Duration = Duration::from_secs(120);

/// A built-in allowance, which rises to twice the lag that recent responses have shown.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LagAllowance {
    built_in_us: Micros,
    raised_us: Micros,
    raised_until: BootTime,
}

impl LagAllowance {
    pub fn new(built_in_us: Micros) -> Self {
        Self { built_in_us, raised_us: Micros::ZERO, raised_until: BootTime::default() }
    }

    pub fn micros(&self, now: BootTime) -> Micros {
        self.built_in_us.max(if now < self.raised_until { self.raised_us } else { Micros::ZERO })
    }

    /// Records that a response lacked a trade that was `lag_us` older than the response.
    pub fn observe(&mut self, now: BootTime, lag_us: Micros) {
        let (needed_us, current_us) = (lag_us.saturating_mul(2), self.micros(now));
        if needed_us > self.built_in_us && needed_us >= current_us / 2 {
            (self.raised_us, self.raised_until) = (needed_us.max(current_us), now + REMEMBERED_FOR);
        }
    }
}
