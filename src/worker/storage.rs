//! The worker's durable logs, and the tracking of damage to stored data.

pub(crate) mod codec;
pub mod event_log;
pub mod fenced_log;
pub mod findings;
pub mod removed_scopes;
pub mod scrub_pace;
pub(crate) mod watchdog;

use cryptorun_platform::{Platform, disk};
use std::io;

/// Atomically replaces a file in the data folder with `value` as JSON.
pub(crate) async fn save_json(
    platform: &Platform,
    file: &'static str,
    value: &impl serde::Serialize,
) -> io::Result<()> {
    let (disk, bytes) = (platform.disk.clone(), serde_json::to_vec(value)?);
    let write = move || disk::replace(&*disk, file.as_ref(), &bytes);
    crate::run_blocking(&*platform.spawn, write)
        .await
        .unwrap_or(Err(io::ErrorKind::Interrupted.into()))
}
