//! The worker's durable logs, and the tracking of damage to stored data.

pub(crate) mod codec;
pub mod event_log;
pub mod fenced_log;
pub mod findings;
pub mod removed_scopes;
pub mod scrub_pace;
pub(crate) mod watchdog;

use crate::supervisor::{BackgroundTask, TaskHealth};
use cryptorun_platform::Platform;
use cryptorun_platform::disk::{self, Disk};
use std::io;

/// Atomically replaces a file in the data folder with `value` as JSON. Returns `false` if the caller must try again.
pub(crate) async fn save_json(
    platform: &Platform,
    tasks: &TaskHealth,
    file: &'static str,
    value: &impl serde::Serialize,
) -> bool {
    let bytes = serde_json::to_vec(value).map_err(io::Error::from);
    save_file(platform, tasks, file, move |disk| disk::replace(disk, file.as_ref(), &bytes?)).await
}

/// Saves a file in the data folder with `write`, and records the result in `tasks`. Returns whether it succeeded.
pub(crate) async fn save_file(
    platform: &Platform,
    tasks: &TaskHealth,
    file: &str,
    write: impl FnOnce(&dyn Disk) -> io::Result<()> + Send + 'static,
) -> bool {
    let (disk, path) = (platform.disk.clone(), platform.disk.display_path(file.as_ref()));
    let saved = crate::run_blocking(&*platform.spawn, move || write(&*disk)).await;
    saved.and_then(|it| tasks.at(path.display()).record(BackgroundTask::Saving, it)).is_some()
}
