//! Readiness and watchdog messages for units of `Type=notify`. Without such a unit, these functions do nothing.

use sd_notify::NotifyState;
use std::time::Duration;

/// The systemd watchdog interval while a process reopens its data stores. It matches `TimeoutStartSec` in the unit
/// files.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(600);
const PINGS_PER_INTERVAL: u32 = 4;

/// Reports readiness to systemd, and pings the watchdog for as long as the calling runtime runs its tasks.
pub fn ready() {
    notify(NotifyState::Ready);
    let Some(interval) = sd_notify::watchdog_enabled() else { return };
    set_watchdog(interval);
    tokio::spawn(async move {
        loop {
            notify(NotifyState::Watchdog);
            tokio::time::sleep(interval / PINGS_PER_INTERVAL).await;
        }
    });
}

/// Extends the watchdog's interval until the next call of [`ready`].
pub fn reloading() {
    if sd_notify::watchdog_enabled().is_some() {
        set_watchdog(RELOAD_TIMEOUT);
    }
}

fn set_watchdog(interval: Duration) {
    notify(NotifyState::WatchdogUsec(interval.as_micros().try_into().unwrap_or(u32::MAX)));
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
