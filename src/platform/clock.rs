//! Clock abstraction: the program's only source of time.
//!
//! `boot` measures durations; leases use it, so it must count time spent suspended. `wall` is for timestamps and
//! display. `raw` is the uncorrected oscillator, used to measure how much `boot` is being slewed. No clock is compared
//! with another host's without an error bound.

use std::ops::{Add, Sub};
use std::sync::Mutex;
use std::time::Duration;

use cryptorun_core::types::time::{Millis, WallTime};
use rustix::time::ClockId;

use crate::{lock, os};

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
        BootTime(nanos(os::time_since_boot()))
    }

    fn raw(&self) -> Duration {
        os::oscillator_time()
    }

    fn wall(&self) -> WallTime {
        WallTime(u64::try_from(os::read_clock(ClockId::Realtime).as_millis()).unwrap_or(u64::MAX))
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

    /// Advances raw time, while a time daemon makes boot and wall time run fast by `ppm`, or slow if it is negative.
    pub fn advance_slewed(&self, by: Duration, ppm: i32) {
        let slewed = by * 1_000_000u32.saturating_add_signed(ppm) / 1_000_000;
        let mut time = lock(&self.0);
        *time =
            ManualTime { boot: time.boot + slewed, raw: time.raw + by, wall: time.wall + slewed };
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

/// Measures how the boot clock departs from the raw oscillator.
///
/// A time daemon corrects the wall clock by slewing it, chrony by up to 8.3 %, and that slews the boot clock too. Leases
/// tolerate 1 %. So a holder counts on whichever clock advances more, and the leader on whichever advances less.
#[derive(Clone, Copy, Debug, Default)]
pub struct SlewMeter {
    /// Boot time minus raw time, in nanoseconds, as far as it has been reported.
    offset: Option<i128>,
}

/// A reading of the boot clock, and how it departed from the oscillator since the reading before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slew {
    pub now: BootTime,
    /// How much further the boot clock advanced. This includes the time that the host was suspended.
    pub gained: Duration,
    /// How much further the oscillator advanced.
    pub lost: Duration,
}

impl SlewMeter {
    /// Smaller differences are reported once they add up to this.
    const RESOLUTION_NS: i128 = 1_000_000;

    pub fn observe(&mut self, clock: &dyn Clock) -> Slew {
        // The two raw readings bound the offset, so a thread that is preempted between them reports no slew.
        let (before, now, after) = (clock.raw(), clock.boot(), clock.raw());
        let offset_from = |raw| i128::from(now.0) - i128::from(nanos(raw));
        let (least, most) = (offset_from(after), offset_from(before));
        let known = self.offset.get_or_insert(least);
        let change = (*known).max(least).min(most) - *known;
        let change = if change.abs() < Self::RESOLUTION_NS { 0 } else { change };
        *known += change;
        let span = |ns: i128| Duration::from_nanos(u64::try_from(ns).unwrap_or(0));
        Slew { now, gained: span(change), lost: span(-change) }
    }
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

    #[test]
    fn slew_meter_reports_each_gain_and_loss_once() {
        let (clock, mut meter) = (ManualClock::new(WallTime(0)), SlewMeter::default());
        let mut observe = || {
            let Slew { gained, lost, .. } = meter.observe(&clock);
            (gained.as_micros(), lost.as_micros())
        };
        assert_eq!(observe(), (0, 0));
        clock.advance_slewed(Duration::from_secs(12), -83_333);
        assert_eq!([observe(), observe()], [(0, 999_996), (0, 0)]);
        clock.advance_slewed(Duration::from_secs(1), 600);
        assert_eq!(observe(), (0, 0));
        clock.advance_slewed(Duration::from_secs(1), 600);
        assert_eq!(observe(), (1_200, 0), "small differences add up");
    }

    #[test]
    fn preemption_between_the_readings_is_no_slew() {
        /// A clock in which ten milliseconds pass before every other reading.
        struct Preempted(ManualClock, Mutex<bool>);
        impl Preempted {
            fn read(&self) -> &ManualClock {
                let mut is_late = lock(&self.1);
                *is_late = !*is_late;
                self.0.advance(Duration::from_millis(10 * u64::from(*is_late)));
                &self.0
            }
        }
        impl Clock for Preempted {
            fn boot(&self) -> BootTime {
                self.read().boot()
            }
            fn raw(&self) -> Duration {
                self.read().raw()
            }
            fn wall(&self) -> WallTime {
                self.read().wall()
            }
        }
        let clock = Preempted(ManualClock::new(WallTime(0)), Mutex::new(true));
        let mut meter = SlewMeter::default();
        for _ in 0..10 {
            let Slew { gained, lost, .. } = meter.observe(&clock);
            assert_eq!(gained + lost, Duration::ZERO);
        }
    }
}
