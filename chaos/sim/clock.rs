//! Simulated clocks, each with its own offset and rate, which faults can change.
//!
//! Rates normally stay within the protocol's tolerance. Runs with `Theme::Wild` exceed it, and check only the
//! guarantees that do not depend on clocks.

use crate::world::{Theme, World};
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::lock;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// The simulated clocks of one host: the boot clock (monotonic), the raw hardware clock and the wall clock.
pub(crate) struct SimClock {
    start: tokio::time::Instant,
    params: Mutex<ClockParams>,
}

/// The clocks' readings at true time `at_ns`, their rates since then, and the wall clock's offset.
#[derive(Clone, Copy)]
struct ClockParams {
    at_ns: i128,
    boot_ns: i128,
    raw_ns: i128,
    /// The oscillator's error, which no process can measure.
    rate_ppm: i64,
    /// The correction that a time daemon applies to the boot clock.
    slew_ppm: i64,
    /// The kernel adds the time of a sleep to the boot clock without that correction.
    is_asleep: bool,
    wall_offset_ms: i64,
}

/// The wall clock at the start of a run: ten seconds before midnight, so that tables span two days and one whole candle
/// falls within the fault phase.
pub(crate) const START_WALL_MS: i64 = 1_735_689_590_000;
/// The largest clock rate error of a healthy simulated host. It is below half of the protocol's tolerance.
pub(crate) const MAX_DRIFT_PPM: u64 = 4000;

impl SimClock {
    pub fn random(world: &World) -> Self {
        let offset_s = 1 + world.random_below(100_000);
        let rate = i64::try_from(world.random_below(2 * MAX_DRIFT_PPM)).unwrap_or(0) - 4000;
        // Scripted runs test the diagnosis of bad clocks, so their healthy clocks are as accurate as clocks
        // synchronized with a time server. With slow disks, a leader's wrong clock would be a second fault.
        let is_accurate = world.theme.is_directed() || world.theme == Theme::SlowNodes;
        let max_offset_ms = if is_accurate { 40 } else { 800 };
        let wall = i64::try_from(world.random_below(2 * max_offset_ms)).unwrap_or(0)
            - i64::try_from(max_offset_ms).unwrap_or(0);
        Self {
            start: tokio::time::Instant::now() - world.now(),
            params: Mutex::new(ClockParams {
                at_ns: 0,
                boot_ns: i128::from(offset_s) * 1_000_000_000,
                raw_ns: 0,
                rate_ppm: rate,
                slew_ppm: 0,
                is_asleep: false,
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

    /// Sets the oscillator's error from this moment on.
    pub fn set_rate(&self, rate_ppm: i64) {
        let params = self.current();
        *self.params() = ClockParams { rate_ppm, ..params };
    }

    /// Slews the boot clock from this moment on.
    pub fn set_slew(&self, slew_ppm: i64) {
        let params = self.current();
        *self.params() = ClockParams { slew_ppm, ..params };
    }

    /// Returns the parameters with the clocks' readings at this moment.
    fn current(&self) -> ClockParams {
        let (at_ns, params) = (self.now_ns(), *self.params());
        let scale = |ns: i128, ppm: i64| ns + ns * i128::from(ppm) / 1_000_000;
        let raw = scale(at_ns - params.at_ns, params.rate_ppm);
        let slew_ppm = if params.is_asleep { 0 } else { params.slew_ppm };
        let (boot_ns, raw_ns) = (params.boot_ns + scale(raw, slew_ppm), params.raw_ns + raw);
        ClockParams { at_ns, boot_ns, raw_ns, ..params }
    }

    pub fn fall_asleep(&self) {
        let params = self.current();
        *self.params() = ClockParams { is_asleep: true, ..params };
    }

    /// Ends a sleep of this length, which the oscillator has missed.
    pub fn wake(&self, span: Duration) {
        let params = self.current();
        let raw_ns = params.raw_ns - i128::try_from(span.as_nanos()).unwrap_or(0);
        *self.params() = ClockParams { is_asleep: false, raw_ns, ..params };
    }

    pub fn step_wall(&self, by_ms: i64) {
        self.params().wall_offset_ms += by_ms;
    }

    /// Sets the wall clock's offset from true time, as a time server would.
    pub fn set_wall(&self, offset_ms: i64) {
        self.params().wall_offset_ms = offset_ms;
    }

    /// Returns the true time at which the oscillator has run for as long as `boot_ns` lies ahead. No slew may let a
    /// deadline pass later than that.
    pub fn true_time(&self, boot_ns: u64) -> Duration {
        let params = self.current();
        let ahead = i128::from(boot_ns) - params.boot_ns;
        let real = params.at_ns + ahead * 1_000_000 / (1_000_000 + i128::from(params.rate_ppm));
        Duration::from_nanos(u64::try_from(real).unwrap_or(0))
    }
}

impl Clock for SimClock {
    fn boot(&self) -> BootTime {
        BootTime(u64::try_from(self.current().boot_ns).unwrap_or(0))
    }

    fn raw(&self) -> Duration {
        Duration::from_nanos(u64::try_from(self.current().raw_ns).unwrap_or(0))
    }

    fn wall(&self) -> WallTime {
        let ms = i64::try_from(self.start.elapsed().as_millis()).unwrap_or(i64::MAX / 4);
        let at = START_WALL_MS + ms + self.params().wall_offset_ms;
        WallTime(u64::try_from(at).unwrap_or(0))
    }
}
