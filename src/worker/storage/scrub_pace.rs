//! Paces scrubs, the background scans of stored data for damage, and keeps their positions across restarts.
//!
//! A pass begins at half a percent of a core, and doubles its pace every twelve hours, up to a fifth of a core. So it
//! ends within seven days if its steps take less than 20 hours in all.

use crate::run_blocking;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::{Platform, disk};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The longest interval between two scrubs of files on this host. It caps the `scrub_every` setting, which is longer
/// when the tables are in an S3 bucket.
pub const LOCAL_SCRUB_EVERY: Duration = Duration::from_secs(60 * 60);

/// After a step, a scrub rests this many times as long as it worked.
const REST_FACTOR_FIRST: u32 = 200;
const REST_FACTOR_MIN: u32 = 4;
const PACE_DOUBLES_EVERY: Duration = Duration::from_secs(12 * 60 * 60);
const REST_MIN: Duration = Duration::from_millis(10);
const REST_MAX: Duration = PACE_DOUBLES_EVERY;
/// A restart repeats at most this much of a pass. A shorter pass writes no file.
const SAVE_EVERY: Duration = Duration::from_secs(120);
/// A restart ends a shorter rest, so that a small store is checked at every start.
const RESUMED_REST_MIN: Duration = Duration::from_secs(600);
/// Backups skip names with a leading dot, so restored data is scrubbed from its beginning.
const FOLDER: &str = ".scrub";

/// The progress of one scrub. `P` is its position.
pub struct ScrubPass<P = ScrubKey> {
    platform: Platform,
    path: PathBuf,
    progress: ScrubProgress<P>,
    unsaved: Duration,
    is_position_saved: bool,
    due: Instant,
}

/// The position of a scrub that visits its parts by name, and the items of each from the highest number down.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScrubKey(String, Reverse<[u64; 2]>);

#[derive(Serialize, Deserialize)]
struct ScrubProgress<P> {
    /// The last finished step, or `None` between two passes.
    position: Option<P>,
    /// The time that this pass has worked and rested.
    age: Duration,
    rest: Duration,
    rest_began: WallTime,
}

impl<P: Serialize + DeserializeOwned> ScrubPass<P> {
    /// Continues the scrub with this name. Without a readable position, it begins a new pass.
    pub async fn resume(platform: &Platform, name: &str) -> Self {
        let path = Path::new(FOLDER).join(format!("{}.json", name.replace('/', "-")));
        let (disk, file) = (platform.disk.clone(), path.clone());
        let bytes = run_blocking(&*platform.spawn, move || disk.read(&file).ok()).await.flatten();
        let (age, rest, rest_began) = Default::default();
        let progress = bytes.and_then(|it| serde_json::from_slice(&it).ok());
        let progress = progress.unwrap_or(ScrubProgress { position: None, age, rest, rest_began });
        let now = platform.clock.wall();
        let left = match progress.rest >= RESUMED_REST_MIN && now >= progress.rest_began {
            true => progress
                .rest
                .min(REST_MAX)
                .saturating_sub(now.since(progress.rest_began).to_duration()),
            false => Duration::ZERO,
        };
        let (is_position_saved, due) = (progress.position.is_some(), Instant::now() + left);
        Self {
            platform: platform.clone(),
            path,
            progress,
            unsaved: Duration::ZERO,
            is_position_saved,
            due,
        }
    }

    pub fn position(&self) -> Option<&P> {
        self.progress.position.as_ref()
    }

    /// Returns the earliest time of the next step.
    pub fn due(&self) -> Instant {
        self.due
    }

    /// Records a step that took `work`. Without a position, the pass has ended.
    pub async fn advance(&mut self, position: Option<P>, work: Duration) {
        let doublings = (self.progress.age.as_secs() / PACE_DOUBLES_EVERY.as_secs()).min(16);
        let rest = (work * (REST_FACTOR_FIRST >> doublings).max(REST_FACTOR_MIN))
            .clamp(REST_MIN, REST_MAX);
        let has_ended = position.is_none();
        let age =
            if has_ended { Duration::ZERO } else { self.progress.age.saturating_add(work + rest) };
        self.progress =
            ScrubProgress { position, age, rest, rest_began: self.platform.clock.wall() };
        self.due = self.due.max(Instant::now() + rest);
        self.unsaved += work + rest;
        if self.unsaved >= SAVE_EVERY || has_ended && self.is_position_saved {
            self.save().await;
        } else if has_ended {
            self.unsaved = Duration::ZERO;
        }
    }

    async fn save(&mut self) {
        (self.unsaved, self.is_position_saved) = (Duration::ZERO, self.position().is_some());
        let (disk, path) = (self.platform.disk.clone(), self.path.clone());
        let bytes = serde_json::to_vec(&self.progress).unwrap_or_default();
        let write = move || {
            disk.create_dir_all(Path::new(FOLDER))
                .and_then(|()| disk::replace(&*disk, &path, &bytes))
        };
        if let Some(Err(error)) = run_blocking(&*self.platform.spawn, write).await {
            tracing::warn!(%error, path = %self.path.display(), "cannot save the scrub's position");
        }
    }
}

impl ScrubKey {
    pub fn new(part: impl Into<String>, number: u64, tie_breaker: u64) -> Self {
        Self(part.into(), Reverse([number, tie_breaker]))
    }
}

impl ScrubPass {
    /// Waits until the step at `key` is due. Returns `false` at once if this pass has done it.
    pub async fn reach(&self, key: &ScrubKey) -> bool {
        let is_left = self.position() < Some(key);
        if is_left {
            sleep_until(self.due).await;
        }
        is_left
    }

    /// Runs the step at `key` when it is due, unless this pass has done it.
    pub async fn step<T>(&mut self, key: ScrubKey, work: impl Future<Output = T>) -> Option<T> {
        if !self.reach(&key).await {
            return None;
        }
        let begun = self.platform.clock.boot();
        let result = work.await;
        self.advance(Some(key), self.platform.clock.boot() - begun).await;
        Some(result)
    }

    pub async fn finish(&mut self) {
        self.advance(None, Duration::ZERO).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::{EAST, TestWorkers};
    use std::collections::BTreeSet;
    use tokio::time::{sleep, timeout};

    const HOUR: Duration = Duration::from_secs(3_600);

    #[tokio::test(start_paused = true)]
    async fn pass_ends_within_its_period_although_the_worker_restarts_every_hour() {
        let platform = TestWorkers::new().open(EAST, "BTC/USD").shared.platform;
        // The number of steps, the milliseconds of each, and the hours that the manual allows.
        for (steps, work_ms, hours) in
            [(800, 100, 5), (7_200, 10_000, 7 * 24), (3, 600_000, 2 * 24)]
        {
            let (mut visited, begun) = (BTreeSet::new(), Instant::now());
            let mut run = async || {
                let mut pass = ScrubPass::resume(&platform, "test").await;
                for number in (0..steps).rev() {
                    let work = async {
                        sleep(Duration::from_millis(work_ms)).await;
                        visited.insert(number);
                    };
                    pass.step(ScrubKey::new("", number, 0), work).await;
                }
                pass.finish().await;
            };
            while timeout(HOUR, run()).await.is_err() {
                assert!(begun.elapsed() < HOUR * hours, "{steps} steps");
            }
            assert_eq!(visited.len() as u64, steps);
            assert!(begun.elapsed() > HOUR * 4, "the pass was not paced");
        }
    }
}
