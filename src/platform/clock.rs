//! Clock abstraction: the program's only source of time.
//!
//! `boot` measures durations; leases use it, so it must count time spent suspended. `wall` is for timestamps and
//! display. `raw` is the uncorrected oscillator, used to measure how much `boot` is being slewed. No clock is compared
//! with another host's without an error bound.

use std::ops::{Add, Sub};
use std::sync::Mutex;
use std::time::Duration;

use cryptorun_core::types::time::{Millis, WallTime};
use rustix::time::{ClockId, clock_gettime};

use crate::lock;

/// Nanoseconds since this host booted, including time suspended. Meaningless on another host or after a reboot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootTime(pub u64);

impl BootTime {
    /// Converts to whole milliseconds, the unit that `core` uses.
    pub fn millis(self) -> Millis {
        Millis(self.0 / 1_000_000)
    }
}

impl Add<Duration> for BootTime {
    type Output = Self;
    fn add(self, after: Duration) -> Self {
        Self(self.0.saturating_add(nanos(after)))
    }
}

/// Returns the time elapsed since `earlier`, saturating at zero.
impl Sub for BootTime {
    type Output = Duration;
    fn sub(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

pub trait Clock: Send + Sync + 'static {
    /// Returns monotonic time that includes suspension (`CLOCK_BOOTTIME`). Use it to measure durations.
    fn boot(&self) -> BootTime;
    /// Returns uncorrected oscillator time (`CLOCK_MONOTONIC_RAW`), which stops while the host is suspended.
    fn raw(&self) -> Duration;
    /// Returns wall-clock time for timestamps and display. It may jump in either direction.
    fn wall(&self) -> WallTime;
}

#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn boot(&self) -> BootTime {
        BootTime(nanos(read(ClockId::Boottime)))
    }

    fn raw(&self) -> Duration {
        read(ClockId::MonotonicRaw)
    }

    fn wall(&self) -> WallTime {
        WallTime(u64::try_from(read(ClockId::Realtime).as_millis()).unwrap_or(u64::MAX))
    }
}

/// A test clock that advances only when the test moves it.
#[derive(Debug)]
pub struct ManualClock(Mutex<ManualTime>);

#[derive(Clone, Copy, Debug)]
struct ManualTime {
    boot: BootTime,
    raw: Duration,
    /// Time since the Unix epoch.
    wall: Duration,
}

impl ManualClock {
    /// Creates a clock whose boot and raw times start at one second. Starting at zero would hide errors in deadlines
    /// computed by subtraction.
    pub fn new(wall: WallTime) -> Self {
        let second = Duration::from_secs(1);
        let wall = Duration::from_millis(wall.0);
        Self(Mutex::new(ManualTime { boot: BootTime(nanos(second)), raw: second, wall }))
    }

    /// Advances boot, raw and wall time by the same amount.
    pub fn advance(&self, by: Duration) {
        let mut time = lock(&self.0);
        *time = ManualTime { boot: time.boot + by, raw: time.raw + by, wall: time.wall + by };
    }

    /// Simulates a host suspend: boot and wall time advance, and raw time does not.
    pub fn sleep(&self, by: Duration) {
        let mut time = lock(&self.0);
        (time.boot, time.wall) = (time.boot + by, time.wall + by);
    }

    /// Steps the wall clock, as an operator or a time server might.
    pub fn set_wall(&self, wall: WallTime) {
        lock(&self.0).wall = Duration::from_millis(wall.0);
    }

    /// Sets the boot clock forward or backward, as restoring a VM image does.
    pub fn set_boot(&self, boot: BootTime) {
        lock(&self.0).boot = boot;
    }
}

impl Clock for ManualClock {
    fn boot(&self) -> BootTime {
        lock(&self.0).boot
    }

    fn raw(&self) -> Duration {
        lock(&self.0).raw
    }

    fn wall(&self) -> WallTime {
        WallTime(Millis::from(lock(&self.0).wall).0)
    }
}

/// A clock that derives boot, raw and wall time from Tokio's time, so that it follows the timers of a paused test.
#[derive(Debug)]
pub struct TokioClock {
    since: tokio::time::Instant,
    wall: WallTime,
}

impl TokioClock {
    /// Creates a clock whose boot and raw times start at one second, as in `ManualClock`.
    pub fn new(wall: WallTime) -> Self {
        Self { since: tokio::time::Instant::now(), wall }
    }
}

impl Clock for TokioClock {
    fn boot(&self) -> BootTime {
        BootTime::default() + self.raw()
    }

    fn raw(&self) -> Duration {
        Duration::from_secs(1) + self.since.elapsed()
    }

    fn wall(&self) -> WallTime {
        self.wall + Millis::from(self.since.elapsed())
    }
}

/// Measures the rate of `CLOCK_BOOTTIME` relative to the host's raw oscillator.
///
/// A time daemon slews the boot clock but not the oscillator, normally by at most the kernel's limit of 500 ppm, and by
/// more if configured to correct quickly. Lease safety assumes a fixed maximum rate error, so a node reports a rate
/// outside that bound. The oscillator's own error cannot be measured here.
#[derive(Clone, Copy, Debug, Default)]
pub struct RateMeter {
    window_start: Option<(BootTime, Duration)>,
    /// The reading that becomes the start of the measurement when the window ends, so that a measurement always covers
    /// between half a window and a full window.
    next_window_start: Option<(BootTime, Duration)>,
    last_reading: Option<(BootTime, Duration)>,
}

impl RateMeter {
    /// Minimum measurement period. Reading two clocks in a row takes a few microseconds at most, which causes an error
    /// below 1 ppm over 10 s.
    pub const MEASUREMENT_MIN: Duration = Duration::from_secs(10);
    pub const WINDOW: Duration = Duration::from_secs(300);
    /// If boot time advances this much more than raw time between two readings, the host was suspended, and the
    /// difference is not a rate error.
    const SUSPEND_THRESHOLD: Duration = Duration::from_millis(500);

    /// Takes a reading and returns how fast boot time runs, in ppm (negative if slow). Returns `None` until the
    /// readings span [`Self::MEASUREMENT_MIN`].
    pub fn observe(&mut self, clock: &dyn Clock) -> Option<i64> {
        let now = (clock.boot(), clock.raw());
        if let Some((boot, raw)) = self.last_reading.replace(now)
            && now.0 - boot > now.1.saturating_sub(raw) + Self::SUSPEND_THRESHOLD
        {
            (self.window_start, self.next_window_start) = (None, None);
        }
        let from = *self.window_start.get_or_insert(now);
        let raw = now.1.saturating_sub(from.1);
        if raw >= Self::WINDOW / 2 && self.next_window_start.is_none() {
            self.next_window_start = Some(now);
        } else if raw >= Self::WINDOW {
            self.window_start = self.next_window_start.replace(now);
        }
        if raw < Self::MEASUREMENT_MIN {
            return None;
        }
        let (boot, raw) = (i128::from(nanos(now.0 - from.0)), i128::from(nanos(raw)));
        i64::try_from((boot - raw) * 1_000_000 / raw).ok()
    }
}

fn read(id: ClockId) -> Duration {
    let t = clock_gettime(id);
    // Only the wall clock can be negative (before 1970); clamp it to zero.
    Duration::new(u64::try_from(t.tv_sec).unwrap_or(0), u32::try_from(t.tv_nsec).unwrap_or(0))
}

/// Converts to nanoseconds, saturating at about 584 years.
fn nanos(d: Duration) -> u64 {
    u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_time_subtraction_saturates_at_zero() {
        let (early, late) = (BootTime(5), BootTime(5) + Duration::from_secs(2));
        assert_eq!(late - early, Duration::from_secs(2));
        assert_eq!(early - late, Duration::ZERO);
    }

    #[test]
    fn sleep_moves_boot_and_wall_but_not_raw() {
        let clock = ManualClock::new(WallTime(1000));
        let (boot, raw) = (clock.boot(), clock.raw());
        clock.sleep(Duration::from_micros(1500));
        clock.advance(Duration::from_micros(500));
        assert_eq!(clock.boot() - boot, Duration::from_millis(2));
        assert_eq!(clock.raw() - raw, Duration::from_micros(500));
        assert_eq!(clock.wall(), WallTime(1002));
    }

    #[test]
    fn system_clocks_move_forward() {
        let clock = SystemClock;
        let (boot, raw) = (clock.boot(), clock.raw());
        assert!(clock.boot() >= boot && clock.raw() >= raw);
        assert!(clock.wall() > WallTime(1_600_000_000_000));
    }

    /// Advances the clock with its boot time fast by `ppm`, and returns the meter's last result.
    fn slew(clock: &ManualClock, meter: &mut RateMeter, seconds: u64, ppm: u64) -> Option<i64> {
        (0..seconds).fold(None, |_, _| {
            clock.advance(Duration::from_secs(1));
            clock.sleep(Duration::from_micros(ppm));
            meter.observe(clock)
        })
    }

    #[test]
    fn rate_meter_tracks_the_current_slew_rate() {
        let (clock, mut meter) = (ManualClock::new(WallTime(0)), RateMeter::default());
        assert_eq!(slew(&clock, &mut meter, 5, 400), None);
        assert_eq!(slew(&clock, &mut meter, 100, 400), Some(400));
        assert_eq!(slew(&clock, &mut meter, 700, 0), Some(0));
    }

    #[test]
    fn suspend_is_not_mistaken_for_a_fast_clock() {
        let (clock, mut meter) = (ManualClock::new(WallTime(0)), RateMeter::default());
        slew(&clock, &mut meter, 60, 0);
        clock.sleep(Duration::from_secs(3600));
        assert_eq!(slew(&clock, &mut meter, 5, 0), None);
        assert_eq!(slew(&clock, &mut meter, 60, 0), Some(0));
    }
}
