//! Injectable randomness for identifiers, jitter and tie-breaking. Must not be used for secret keys.

use std::sync::atomic::{AtomicU64, Ordering};

pub trait Random: Send + Sync + 'static {
    fn next_u64(&self) -> u64;

    /// Returns a uniformly distributed number in `0..bound`, or 0 if `bound` is 0.
    fn below(&self, bound: u64) -> u64 {
        // Use the high half of a 128-bit product. The bias is less than bound / 2^64.
        let wide = u128::from(self.next_u64()) * u128::from(bound);
        u64::try_from(wide >> 64).unwrap_or(0)
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct OsRandom;

impl Random for OsRandom {
    fn next_u64(&self) -> u64 {
        // There is no way to recover if Linux cannot supply random bytes after boot.
        getrandom::u64().unwrap_or_else(|error| panic!("no random bytes from the system: {error}"))
    }
}

/// Deterministic generator (SplitMix64) that yields the same sequence for the same seed.
#[derive(Debug)]
pub struct SeededRandom(AtomicU64);

impl SeededRandom {
    pub fn new(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }
}

impl Random for SeededRandom {
    fn next_u64(&self) -> u64 {
        const STEP: u64 = 0x9E37_79B9_7F4A_7C15;
        let mut z = self.0.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_published_sequence() {
        let random = SeededRandom::new(1_234_567);
        let got: Vec<u64> = (0..3).map(|_| random.next_u64()).collect();
        assert_eq!(got, [6457827717110365317, 3203168211198807973, 9817491932198370423]);
    }

    #[test]
    fn below_returns_values_under_the_bound() {
        let random = SeededRandom::new(7);
        assert!((0..1000).all(|_| random.below(3) < 3));
        assert_eq!(random.below(0), 0);
        assert_ne!(OsRandom.next_u64(), OsRandom.next_u64());
    }
}
