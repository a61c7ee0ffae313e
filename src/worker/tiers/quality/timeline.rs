//! The unproven time ranges of one source in one replica, each with the reason (an [`UnprovenReason`]).

use super::IdEvidence;
use crate::ingest::ids::IdSet;
use crate::ingest::model::IdRange;
use crate::storage::fenced_log::proofs::SourceProof;
use cryptorun_core::types::quality::UnprovenReason;
use cryptorun_core::types::time::{Millis, WallTime};
use std::ops::Range;

const MINUTE_US: u64 = 60_000_000;
/// Base age at which a proof is overdue. A healthy venue with few pairs never reaches it.
const OVERDUE_AFTER: Millis = Millis::secs(30);
/// Extra proof age allowed per pair, because quiet pairs share the venue's limit of about four requests a second.
const OVERDUE_PER_PAIR_MS: u64 = 400;
/// Maximum gap between imported files without ids, or before the first live trade, that still counts as continuous.
const IMPORT_GAP_MAX_US: u64 = 15 * MINUTE_US;

/// A range of trade ids that a replica lacks between two ids that it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hole {
    pub ids: IdRange,
    /// The time range in which the missing trades may have happened.
    pub times: Range<u64>,
}

#[derive(Clone, Debug)]
pub struct Timeline {
    /// `None` if the scope's writer does not follow the source.
    pub proof: Option<SourceProof>,
    /// The time from which live trades were recorded.
    live_from_us: u64,
    /// The unproven ranges of the live period. The first entry starts where the proof ends.
    unproven: Vec<(Range<u64>, UnprovenReason)>,
    /// The time ranges of imported files without trade ids, before the live period.
    imported: Vec<Range<u64>>,
    /// The minutes, since 1970, whose candles do not reflect an import or a revert yet.
    stale: IdSet,
    /// Data before this time has expired.
    expired_before_us: u64,
}

/// Returns the age at which a pair's proof in the event log is overdue, for a venue with `pairs` followed pairs.
pub fn overdue_after(pairs: usize) -> Millis {
    Millis(OVERDUE_AFTER.0 + OVERDUE_PER_PAIR_MS * pairs as u64)
}

impl Timeline {
    /// Returns the timeline of a source that was never recorded live.
    pub fn without_live_record() -> Self {
        Self { unproven: Vec::new(), ..Self::new(None, u64::MAX, 0, false) }
    }

    /// Returns a timeline in which only the time after the proof is unproven. Before `linked_to_us`, trade ids alone
    /// decide, so that one old hole does not make all later data unproven.
    pub fn new(
        proof: Option<SourceProof>,
        live_from_us: u64,
        linked_to_us: u64,
        is_overdue: bool,
    ) -> Self {
        let (proven_to, reason) = match proof {
            Some(proof) if is_overdue => (proof.proven_to, UnprovenReason::Overdue),
            Some(proof) => (proof.proven_to, UnprovenReason::Unconfirmed),
            None => (WallTime(0), UnprovenReason::NotRecorded),
        };
        let unproven = vec![(linked_to_us.max(proven_to.0.saturating_mul(1000))..u64::MAX, reason)];
        let (imported, stale, expired_before_us) = Default::default();
        Self { proof, live_from_us, unproven, imported, stale, expired_before_us }
    }

    /// Adds the retention cutoff. Ranges that cross it are unproven, unless another tier `continues` the data.
    #[must_use]
    pub fn with_expired(mut self, before: WallTime, continues: bool) -> Self {
        self.expired_before_us = before.0.saturating_mul(1000);
        if !continues && before.0 > 0 {
            let boundary = self.expired_before_us - 1..self.expired_before_us;
            self.unproven.push((boundary, UnprovenReason::Expired));
        }
        self
    }

    /// Adds the minutes whose candles must still be rebuilt from imported trades. Those trades are stored, so an
    /// adjacent candle may be complete although its neighbour is missing. Call this before [`Self::with_holes`].
    #[must_use]
    pub fn with_stale(self, minutes: Option<&IdSet>) -> Self {
        Self { stale: minutes.cloned().unwrap_or_default(), ..self }
    }

    /// Adds the holes, except ids that the venue skipped. `replaced` holds imported ids, which may cover lost trades.
    #[must_use]
    pub fn with_holes(
        mut self,
        holes: &[Hole],
        evidence: &IdEvidence,
        replaced: Option<&IdSet>,
    ) -> Self {
        for Hole { ids, times } in holes {
            let missing = IdSet::span(ids.first, ids.last).without(&evidence.not_issued);
            let lost = missing.within(&evidence.lost);
            if !replaced.map_or(lost.is_empty(), |replaced| lost.without(replaced).is_empty()) {
                self.unproven.push((times.clone(), UnprovenReason::Lost));
            }
            if missing != lost || !lost.is_empty() && self.is_stale(times) {
                self.unproven.push((times.clone(), UnprovenReason::Repairing));
            }
        }
        self
    }

    /// Marks minutes as unproven because their candles are damaged or quarantined, and therefore not served.
    #[must_use]
    pub fn with_withheld(mut self, opens_us: impl IntoIterator<Item = u64>) -> Self {
        let minutes = opens_us.into_iter().map(|at_us| at_us..at_us + MINUTE_US);
        self.unproven.extend(minutes.map(|minute| (minute, UnprovenReason::Withheld)));
        self
    }

    /// Adds the times of imported files without trade ids, in ascending order.
    #[must_use]
    pub fn with_imported(mut self, files: impl IntoIterator<Item = Range<u64>>) -> Self {
        let live = self.live_from_us.saturating_sub(MINUTE_US)..u64::MAX;
        for times in files.into_iter().chain([live]) {
            match self.imported.last_mut() {
                Some(last) if times.start <= last.end.saturating_add(IMPORT_GAP_MAX_US) => {
                    last.end = last.end.max(times.end)
                }
                _ if times.end == u64::MAX => {}
                _ => self.imported.push(times),
            }
        }
        self
    }

    pub fn live_from_us(&self) -> u64 {
        self.live_from_us
    }

    /// Returns the time up to which the live period is proven, if there is one.
    pub fn proven_to(&self) -> Option<WallTime> {
        let first_unproven = self.unproven.first().map(|(times, _)| WallTime(times.start / 1000));
        self.proof.map(|it| it.proven_to).or(first_unproven)
    }

    /// Returns the worst [`UnprovenReason`] in a range of the live period. An empty range checks the boundary at its start.
    pub fn live_unproven_reason(&self, times: &Range<u64>) -> Option<UnprovenReason> {
        self.overlapping(times).map(|(_, reason)| *reason).max()
    }

    /// Returns the worst [`UnprovenReason`] in a time range. Before the live period only complete candles prove anything; set
    /// `is_linked` if such a candle covers or adjoins the range.
    pub fn unproven_reason(&self, times: Range<u64>, is_linked: bool) -> Option<UnprovenReason> {
        let is_imported =
            self.imported.iter().any(|it| it.start <= times.start && times.end <= it.end);
        let history = match () {
            () if is_imported => UnprovenReason::Imported,
            () if times.start < self.expired_before_us => UnprovenReason::Expired,
            () => UnprovenReason::NotRecorded,
        };
        let history = match self.is_stale(&(times.start..times.end.min(self.live_from_us))) {
            true => Some(UnprovenReason::Repairing),
            false => Some(history).filter(|_| !is_linked),
        };
        self.live_unproven_reason(&times).max(history.filter(|_| times.start < self.live_from_us))
    }

    /// Returns why a candle is unproven. `is_linked` is the candle's stored `complete` flag, or true if
    /// [`Self::explains`] covers the candle.
    pub fn candle_unproven_reason(
        &self,
        times: Range<u64>,
        is_closed: bool,
        is_linked: bool,
    ) -> Option<UnprovenReason> {
        let own = match (is_closed, is_linked) {
            (true, false) if times.start >= self.live_from_us => Some(UnprovenReason::Repairing),
            (true, _) => None,
            (false, _) => Some(UnprovenReason::Unconfirmed),
        };
        self.unproven_reason(times, is_linked).max(own)
    }

    /// Returns whether the minute at `open_us` is in the live period and overlaps a range that is known to be unproven.
    pub fn explains(&self, open_us: u64) -> bool {
        open_us >= self.live_from_us
            && self.live_unproven_reason(&(open_us..open_us + MINUTE_US)).is_some()
    }

    /// Returns the latest minute boundary up to `at_us` that is not inside or at the end of a temporarily unknown
    /// range.
    pub fn known_to(&self, mut at_us: u64) -> u64 {
        let is_temporary =
            |reason: UnprovenReason| reason.voids_values() && reason != UnprovenReason::Lost;
        loop {
            let moment = at_us.saturating_sub(1)..at_us;
            let unknown = self.overlapping(&moment).filter(|it| is_temporary(it.1));
            match unknown.map(|it| it.0.start).min() {
                Some(start) if start >= self.live_from_us => at_us = start - start % MINUTE_US,
                _ => return at_us,
            }
        }
    }

    /// Returns the open times of the withheld minutes within a span.
    pub fn withheld(&self, times: &Range<u64>) -> impl Iterator<Item = u64> {
        self.overlapping(times).filter(|it| it.1 == UnprovenReason::Withheld).map(|it| it.0.start)
    }

    fn is_stale(&self, times: &Range<u64>) -> bool {
        let first = times.start / MINUTE_US;
        let minutes = IdRange { first, last: first.max(times.end.saturating_sub(1) / MINUTE_US) };
        self.stale.contains_any(minutes)
    }

    fn overlapping(
        &self,
        times: &Range<u64>,
    ) -> impl Iterator<Item = &(Range<u64>, UnprovenReason)> {
        self.unproven.iter().filter(|(span, _)| span.start < times.end && span.end > times.start)
    }
}
