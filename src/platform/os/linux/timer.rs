//! A timer that is accurate to tens of microseconds without spinning.
//!
//! Tokio's timer has millisecond resolution, which is too coarse for link delays of a few milliseconds. A kernel
//! `timerfd` is precise enough, and costs one wake-up like any socket.

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::io::unix::AsyncFd;

/// Shorter sleeps are skipped, because they would be over by the time the timer is set.
const SLEEP_MIN: Duration = Duration::from_micros(10);

pub struct PreciseTimer(AsyncFd<OwnedFd>);

impl PreciseTimer {
    /// Creates a timer. Must be called within a Tokio runtime. Fails if the process is out of file descriptors.
    // `AsyncFd::new` is deprecated because a file type could close its descriptor while it is registered. A private
    // `OwnedFd` cannot, and the replacement is `unsafe`.
    #[allow(deprecated)]
    pub fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        Ok(Self(AsyncFd::new(timerfd_create(TimerfdClockId::Monotonic, flags)?)?))
    }

    pub async fn sleep(&mut self, time: Duration) -> io::Result<()> {
        if time < SLEEP_MIN {
            return Ok(());
        }
        let once = Itimerspec {
            it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: Timespec {
                tv_sec: i64::try_from(time.as_secs()).unwrap_or(i64::MAX),
                tv_nsec: i64::from(time.subsec_nanos()),
            },
        };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        loop {
            let mut ready = self.0.readable().await?;
            let fired = ready.try_io(|fd| {
                let mut count = [0u8; 8];
                Ok(rustix::io::read(fd.get_ref(), &mut count)?)
            });
            match fired {
                Ok(result) => return result.map(|_| ()),
                Err(_would_block) => {}
            }
        }
    }
}
