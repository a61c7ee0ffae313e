//! Time in the lease model: ticks of true time, and clocks that drift at the maximum allowed rate ρ.
//!
//! With ρ = 1/4 and a lease of four ticks, the worst cases fall exactly on a tick: a slow holder stops three ticks
//! after sending its renewal, and a fast leader expires the lease four ticks after stamping it. The formulas are those
//! of production ([`Timing::holder_span`], [`Timing::expiry`]); only the numbers are specific to the model.

use crate::mutants::Mutant;
use cryptorun_core::model::held_leases::{BootNs, HeldLease};
use cryptorun_core::types::time::{Millis, Profile, Timing};

/// Length of a tick in milliseconds of true time.
pub const TICK_MS: u64 = 4000;

/// The speed of a clock relative to true time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Rate {
    /// Runs slower than true time by the maximum allowed drift rate.
    Slow,
    /// Runs faster than true time by the maximum allowed drift rate.
    Fast,
    /// Runs slow by twice the drift that assumption A1 in `docs/safety.md` allows. Used only to inject a deliberate
    /// bug.
    TooSlow,
}

impl Rate {
    pub fn ms_per_tick(self) -> u64 {
        match self {
            Self::TooSlow => TICK_MS / 2,
            Self::Slow => TICK_MS * 3 / 4,
            Self::Fast => TICK_MS * 5 / 4,
        }
    }
}

/// Returns the model's lease timing.
pub fn timing(mutant: Option<Mutant>) -> Timing {
    let rate_error_permille = if mutant == Some(Mutant::NoRateAllowance) { 0 } else { 250 };
    Timing {
        ttl: Millis(15_999),
        guard: Millis(2_999),
        rate_error_permille,
        ..Timing::of(Profile::Wan)
    }
}

/// Returns the reading at `tick` of a process clock that runs at `rate`.
pub fn boot_ns(rate: Rate, tick: u8) -> BootNs {
    u64::from(tick) * rate.ms_per_tick() * 1_000_000
}

/// Returns whether the holder's deadline passes at least `guard` of true time before `tick`.
pub fn stops_before(held: &HeldLease, rate: Rate, tick: u8, guard: Millis) -> bool {
    // The deadline in true time is `deadline / rate * TICK_MS`. Cross-multiply to avoid dividing by the rate.
    let stop = held.deadline / 1_000_000 * TICK_MS;
    let start = (u64::from(tick) * TICK_MS).saturating_sub(guard.0) * rate.ms_per_tick();
    stop <= start
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_deadline_and_lease_expiry_fall_on_whole_ticks() {
        let timing = timing(None);
        assert_eq!(timing.holder_span().0, 3 * Rate::Slow.ms_per_tick());
        assert_eq!(timing.expiry().0, 4 * Rate::Fast.ms_per_tick());
        assert!(timing.guard.0 < TICK_MS, "a tick less than the proof's gap breaks the margin");
    }
}
