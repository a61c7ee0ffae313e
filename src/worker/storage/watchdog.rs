//! Detects a deleted data folder, which writes to open files do not reveal.

use cryptorun_platform::Platform;
use cryptorun_platform::disk::Disk;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FOLDER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether a folder of log segments is missing or empty. Writes to its open files would still succeed.
pub fn is_gone(disk: &dyn Disk, folder: &Path) -> bool {
    match disk.list(folder) {
        Ok(files) => files.is_empty(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Waits until one of `folders` is missing or empty, and returns its path.
pub async fn wait_for_missing_folder(platform: &Platform, folders: &[PathBuf]) -> PathBuf {
    loop {
        tokio::time::sleep(FOLDER_POLL_INTERVAL).await;
        if let Some(folder) = folders.iter().find(|folder| is_gone(platform.disk.as_ref(), folder))
        {
            return platform.disk.display_path(folder);
        }
    }
}
