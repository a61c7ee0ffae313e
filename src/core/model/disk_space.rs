//! The free space of a volume, and the forecast of when it will be full.
//!
//! Growth is the median of the latest steps, so that neither one import nor the daily compaction moves the forecast.

use crate::types::time::{LogTime, Millis};
use serde::{Deserialize, Serialize};

/// A volume is nearly full below a twentieth of its size, unless it still has this much.
const NEARLY_FULL_BYTES: u64 = 3 << 30;
/// How long a volume may be nearly full before it pages. A compaction needs space for less time.
const NEARLY_FULL_LIMIT: Millis = Millis::mins(1);
/// Hourly samples find a sudden growth, and daily ones a steady one.
const STEPS: [Millis; 2] = [Millis::mins(60), Millis::days(1)];
const SAMPLES_MAX: usize = 8;
/// Two steps have no median that ignores one of them, so the lower one is taken.
const SAMPLES_MIN: usize = 3;
/// A forecast pages within this many of its steps, and is a ticket within twice as many.
const PAGE_WITHIN_STEPS: u64 = 14;

/// The bytes of the volume that holds a process's data folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DiskSpace {
    pub free: u64,
    pub size: u64,
}

/// The recent free space of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceTrend {
    pub latest: DiskSpace,
    pub seen: LogTime,
    nearly_full_since: Option<LogTime>,
    /// For each of [`STEPS`], the times and free bytes of the samples, oldest first.
    samples: [Vec<(LogTime, u64)>; 2],
}

/// A volume that needs attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceWarning {
    /// Absent if the volume is nearly full without growing.
    pub full_in: Option<Millis>,
    pub is_urgent: bool,
}

impl DiskSpace {
    pub fn is_nearly_full(self) -> bool {
        self.free < NEARLY_FULL_BYTES.min(self.size / 20)
    }
}

impl SpaceTrend {
    pub fn record(&mut self, space: DiskSpace, now: LogTime) {
        (self.latest, self.seen) = (space, now);
        self.nearly_full_since =
            space.is_nearly_full().then(|| self.nearly_full_since.unwrap_or(now));
        for (samples, step) in self.samples.iter_mut().zip(STEPS) {
            if samples.last().is_none_or(|(at, _)| now.since(*at) >= step) {
                samples.push((now, space.free));
                samples.drain(..samples.len().saturating_sub(SAMPLES_MAX));
            }
        }
    }

    /// Returns the warning that is due. `has_paged` widens the margin, so that a forecast near the limit pages once.
    pub fn warning(&self, has_paged: bool) -> Option<SpaceWarning> {
        let forecasts = self.samples.iter().zip(STEPS).filter_map(|(samples, step)| {
            let steps = self.latest.free.checked_div(growth_per_step(samples, step)?)?;
            (steps < 2 * PAGE_WITHIN_STEPS).then_some((Millis(steps * step.0), steps))
        });
        let (full_in, steps) = forecasts.min_by_key(|it| it.1).unzip();
        let limit = PAGE_WITHIN_STEPS + if has_paged { PAGE_WITHIN_STEPS / 2 } else { 0 };
        let is_urgent = steps.is_some_and(|it| it < limit)
            || self.nearly_full_since.is_some_and(|it| self.seen.since(it) >= NEARLY_FULL_LIMIT);
        (full_in.is_some() || self.nearly_full_since.is_some())
            .then_some(SpaceWarning { full_in, is_urgent })
    }
}

fn growth_per_step(samples: &[(LogTime, u64)], step: Millis) -> Option<u64> {
    let growth = |two: &[(LogTime, u64)]| {
        let (used, took) = (two[0].1.saturating_sub(two[1].1), two[1].0.since(two[0].0));
        (u128::from(used) * u128::from(step.0) / u128::from(took.max(step).0)) as u64
    };
    let mut all: Vec<u64> = samples.windows(2).map(growth).collect();
    all.sort_unstable();
    (samples.len() >= SAMPLES_MIN).then(|| all[(all.len() - 1) / 2])
}
