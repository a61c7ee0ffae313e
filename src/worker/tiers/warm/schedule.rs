//! Decides when the holder writes between its periodic batches: when a minute closes, and when its proofs arrive.
//!
//! Each record costs every region work for all sources. So the records that follow a minute's end come at growing
//! intervals, and stop once every source has closed and proven that minute.

use crate::storage::fenced_log::proofs::{Closing, Proofs, SourceProof};
use cryptorun_core::types::market_time::Minute;
use std::time::Duration;
use tokio::time::Instant;

/// How long the first source that closes a minute waits for the others, so that one record usually has all.
const OTHERS_WAIT: Duration = Duration::from_millis(300);
/// The time from a minute's closing to the first record with proofs. A busy pair has traded again by then.
const FIRST_PROOFS_AFTER: Duration = Duration::from_millis(900);
/// Each further record is this many times as long after the closing.
const SPACING_FACTOR: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct WriteSchedule {
    /// How far the events that were read have closed the minutes, as in [`Closing`].
    newest: Minute,
    finished: Minute,
    /// When the first source closed the newest minute.
    closed_at: Option<Instant>,
    due: Option<Instant>,
}

impl WriteSchedule {
    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    pub fn on_progress(&mut self, closing: Closing, now: Instant) {
        let is_new = closing.newest > self.newest;
        let is_finished = closing.finished > self.finished;
        if is_new {
            self.closed_at = Some(now);
        }
        let wanted = [is_new.then(|| now + OTHERS_WAIT), is_finished.then_some(now)];
        self.due = wanted.into_iter().chain([self.due]).flatten().min();
        // A source that catches up may hold back `finished` again, which is no reason for another record.
        (self.newest, self.finished) = (closing.newest, closing.finished.max(self.finished));
    }

    pub fn on_written(&mut self, proofs: &Proofs, now: Instant) {
        let is_waiting = proofs.sources().any(|(_, it)| !self.is_settled(it));
        let next = |at: Instant| at + FIRST_PROOFS_AFTER.max((now - at) * SPACING_FACTOR);
        self.due = self.closed_at.filter(|_| is_waiting).map(next);
    }

    /// Returns whether a source has closed and proven the newest minute that any source has closed.
    pub fn is_settled(&self, proof: &SourceProof) -> bool {
        proof.final_before() >= self.newest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tiers::warm::batch::tests::row;
    use cryptorun_core::types::time::WallTime;

    /// Returns the milliseconds after a minute's end at which records are written. Each source is given by the times
    /// at which it closes the minute and is proven.
    fn writes(sources: &[(u64, u64)]) -> Vec<u64> {
        const END_MS: u64 = 600_000;
        let (start, mut schedule, mut written) = (Instant::now(), WriteSchedule::default(), vec![]);
        for ms in (END_MS - 10_000..END_MS + 20_000).step_by(10) {
            let proof = |(n, &(delay_ms, proven_ms)): (usize, &(u64, u64))| {
                let proven_to = WallTime(END_MS - u64::from(ms < END_MS + proven_ms));
                let watermark = WallTime(ms - delay_ms);
                let proof = SourceProof { proven_to, watermark, ..SourceProof::default() };
                (row(&format!("P{n}/USD"), 0, 1).source, proof)
            };
            let proofs = Proofs::new(sources.iter().enumerate().map(proof).collect());
            let now = start + Duration::from_millis(ms);
            schedule.on_progress(proofs.closing(), now);
            if schedule.due().is_some_and(|at| at <= now) {
                schedule.on_written(&proofs, now);
                written.extend(ms.checked_sub(END_MS));
            }
        }
        written
    }

    #[test]
    fn minute_is_written_when_it_closes_and_again_for_its_proofs() {
        assert_eq!(writes(&[(50, 50), (200, 100)]), [200]);
        assert_eq!(writes(&[(50, 600), (200, 100)]), [200, 950]);
        assert_eq!(writes(&[(50, 600), (50, 5_000)]), [50, 950, 2_750, 8_150]);
    }

    #[test]
    fn slow_source_delays_no_other_candle_and_a_dead_one_delays_nothing() {
        assert_eq!(writes(&[(50, 50), (2_000, 50)]), [350, 950, 2_000]);
        assert_eq!(writes(&[(50, 50), (70_000, 90_000)])[0], 50);
    }
}
