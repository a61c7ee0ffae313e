//! Detects that frames arrive faster than this process reads them.
//!
//! Order books are most of the frames, and a new snapshot restores one. So every connection gives up its books for a
//! while, and trades get the capacity.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Why the books are set aside.
pub const OVERLOAD_REASON: &str =
    "this worker cannot keep up with the market, so order books give way to trades";
/// A connection is overloaded if it has unread frames at this many ticks in a row, which take three seconds. Ticks are
/// counted instead of time, so that a suspended process does not look overloaded.
pub const BEHIND_TICKS_MAX: u32 = 12;

/// Counts the overloads of all connections that share the same threads. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct Overload(Arc<AtomicU64>);

/// One connection's part in the detection.
pub struct OverloadWatch {
    all: Overload,
    handled: u64,
    behind_ticks: u32,
}

impl OverloadWatch {
    pub fn new(all: Overload) -> Self {
        Self { handled: all.0.load(Ordering::Relaxed), all, behind_ticks: 0 }
    }

    /// Records that the socket has no unread frame.
    pub fn on_drained(&mut self) {
        self.behind_ticks = 0;
    }

    /// Returns whether this or another connection was overloaded since the last tick.
    pub fn on_tick(&mut self) -> bool {
        self.behind_ticks = (self.behind_ticks + 1) % BEHIND_TICKS_MAX;
        let new = u64::from(self.behind_ticks == 0);
        let count = self.all.0.fetch_add(new, Ordering::Relaxed) + new;
        std::mem::replace(&mut self.handled, count) != count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_that_stays_behind_tells_all_others_once() {
        let all = Overload::default();
        let [mut busy, mut calm] = [(); 2].map(|()| OverloadWatch::new(all.clone()));
        for _ in 0..3 {
            busy.on_drained();
            assert!(!(1..BEHIND_TICKS_MAX).any(|_| busy.on_tick()));
        }
        assert!(!calm.on_tick());
        assert!(busy.on_tick() && calm.on_tick());
        assert!(!busy.on_tick() && !calm.on_tick() && !OverloadWatch::new(all).on_tick());
    }
}
