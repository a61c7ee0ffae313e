//! How far a region may let go of events that another region's holder writes.

use cryptorun_core::time::WallTime;
use cryptorun_platform::segments::Position;
use std::collections::VecDeque;
use std::time::Duration;

/// What is made of a trade is in the followed chain once its watermark is this far past the trade: the
/// minute, its lateness, and a batch.
const SAFE_AFTER: Duration = Duration::from_secs(120);
/// Remembered on the way to being safe; reading pauses beyond.
const MARKS_MAX: usize = 10_000;

/// Positions in the event log with the newest trade before them, oldest first.
#[derive(Default)]
pub struct TimeIndex(VecDeque<(Position, u64)>);

impl TimeIndex {
    pub fn add(&mut self, position: Position, newest_us: u64) {
        self.0.push_back((position, newest_us));
    }

    /// Up to where all is safe elsewhere, the followed chain standing at `watermark`.
    pub fn safe(&mut self, watermark: WallTime) -> Option<Position> {
        let after = u64::try_from(SAFE_AFTER.as_micros()).unwrap_or(u64::MAX);
        let safe = watermark.0.saturating_mul(1000).saturating_sub(after);
        let mut done = None;
        while self.0.front().is_some_and(|(_, newest)| *newest <= safe) {
            done = self.0.pop_front();
        }
        done.map(|(position, _)| position)
    }

    pub fn has_room(&self) -> bool {
        self.0.len() < MARKS_MAX
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}
