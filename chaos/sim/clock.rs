//! Simulated clocks, each with its own offset and rate, which faults can change.
//!
//! Rates normally stay within the protocol's tolerance. Runs with `Theme::Wild` exceed it, and check only the
//! guarantees that do not depend on clocks.

use crate::world::World;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::lock;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// The simulated clocks of one host: the boot clock (monotonic), the raw hardware clock and the wall clock.
pub(crate) struct SimClock {
    start: tokio::time::Instant,
    /// Whether the raw hardware clock drifts together with the boot clock, in which case the host cannot detect the
    /// drift.
    hides_drift: bool,
    params: Mutex<ClockParams>,
}

/// The boot clock's reading at true time `at_ns`, its rate since then, and the wall clock's offset.
#[derive(Clone, Copy)]
struct ClockParams {
    at_ns: i128,
    boot_ns: i128,
    rate_ppm: i64,
    wall_offset_ms: i64,
}

/// The wall clock at the start of a run: ten seconds before midnight, so that tables span two days and one whole candle
/// falls within the fault phase.
pub(crate) const START_WALL_MS: i64 = 1_735_689_590_000;
/// The largest clock rate error of a healthy simulated host. It is below half of the protocol's tolerance, which is
/// the error from which a process reports its clock as faulty.
pub(crate) const MAX_DRIFT_PPM: u64 = 4000;

impl SimClock {
    pub fn random(world: &World) -> Self {
        let offset_s = 1 + world.random_below(100_000);
        let rate = i64::try_from(world.random_below(2 * MAX_DRIFT_PPM)).unwrap_or(0) - 4000;
        // Scripted runs test the diagnosis of bad clocks, so their healthy clocks are as accurate as clocks
        // synchronized with a time server.
        let max_offset_ms = if world.theme.is_directed() { 40 } else { 800 };
        let wall = i64::try_from(world.random_below(2 * max_offset_ms)).unwrap_or(0)
            - i64::try_from(max_offset_ms).unwrap_or(0);
        Self {
            start: tokio::time::Instant::now() - world.now(),
            hides_drift: world.random_below(2) == 0,
            params: Mutex::new(ClockParams {
                at_ns: 0,
                boot_ns: i128::from(offset_s) * 1_000_000_000,
                rate_ppm: rate,
                wall_offset_ms: wall,
            }),
        }
    }

    fn now_ns(&self) -> i128 {
        i128::try_from(self.start.elapsed().as_nanos()).unwrap_or(i128::MAX)
    }

    fn params(&self) -> MutexGuard<'_, ClockParams> {
        lock(&self.params)
    }

    /// Sets the boot clock's rate error from this moment on.
    pub fn set_rate(&self, rate_ppm: i64) {
        let now = self.now_ns();
        let mut params = self.params();
        params.boot_ns = params.boot_at(now);
        (params.at_ns, params.rate_ppm) = (now, rate_ppm);
    }

    pub fn step_wall(&self, by_ms: i64) {
        self.params().wall_offset_ms += by_ms;
    }

    /// Sets the wall clock's offset from true time, as a time server would.
    pub fn set_wall(&self, offset_ms: i64) {
        self.params().wall_offset_ms = offset_ms;
    }

    /// Returns the true time at which the boot clock reads `boot_ns`, assuming its current rate.
    pub fn true_time(&self, boot_ns: u64) -> Duration {
        let params = *self.params();
        let ahead = i128::from(boot_ns) - params.boot_ns;
        let real = params.at_ns + ahead * 1_000_000 / (1_000_000 + i128::from(params.rate_ppm));
        Duration::from_nanos(u64::try_from(real).unwrap_or(0))
    }
}

impl ClockParams {
    fn boot_at(&self, now_ns: i128) -> i128 {
        let real = now_ns - self.at_ns;
        self.boot_ns + real + real * i128::from(self.rate_ppm) / 1_000_000
    }
}

impl Clock for SimClock {
    fn boot(&self) -> BootTime {
        let own = self.params().boot_at(self.now_ns());
        BootTime(u64::try_from(own).unwrap_or(0))
    }

    fn raw(&self) -> Duration {
        if self.hides_drift {
            return Duration::from_nanos(self.boot().0);
        }
        self.start.elapsed()
    }

    fn wall(&self) -> WallTime {
        let ms = i64::try_from(self.start.elapsed().as_millis()).unwrap_or(i64::MAX / 4);
        let at = START_WALL_MS + ms + self.params().wall_offset_ms;
        WallTime(u64::try_from(at).unwrap_or(0))
    }
}
