//! Watches the host for faults that writes do not report: a clock that runs off, a data folder that is gone.

use crate::session::state::SessionState;
use cryptorun_platform::Platform;
use cryptorun_platform::boxed;
use cryptorun_platform::clock::RateMeter;
use cryptorun_platform::disk::Disk;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const CLOCKS_EVERY: Duration = Duration::from_secs(1);
const FOLDERS_EVERY: Duration = Duration::from_secs(1);

/// Compares the clock that leases count by with the oscillator; too far apart, nothing is held.
#[boxed]
pub async fn watch_clocks(platform: Platform, state: Arc<SessionState>, stop: CancellationToken) {
    let mut meter = RateMeter::default();
    while !stop.is_cancelled() {
        let allowed = state
            .timing()
            .map_or(i64::MAX, |timing| i64::from(timing.rate_error_permille) * 1000 / 2);
        let off = meter.observe(platform.clock.as_ref()).filter(|ppm| ppm.abs() > allowed);
        state.suspend(off.map(|_| format!("the boot clock runs off by more than {allowed} ppm")));
        tokio::select! {
            () = tokio::time::sleep(CLOCKS_EVERY) => {}
            () = stop.cancelled() => {}
        }
    }
}

/// Returns whether a folder of log segments is gone or empty. Writes to open files go on succeeding after that.
pub fn is_gone(disk: &dyn Disk, folder: &Path) -> bool {
    match disk.list(folder) {
        Ok(files) => files.is_empty(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Waits until one of these folders is gone, and returns it.
pub async fn vanished(platform: &Platform, folders: &[PathBuf]) -> PathBuf {
    loop {
        tokio::time::sleep(FOLDERS_EVERY).await;
        if let Some(folder) = folders.iter().find(|folder| is_gone(platform.disk.as_ref(), folder))
        {
            return platform.disk.show(folder);
        }
    }
}
