//! The data folder of `start`, and the lock that admits one `start` to it.

use super::deployment::cluster_name;
use cryptorun_platform::disk::private;
use cryptorun_view::contexts::START_LOCK_FILE;
use cryptorun_view::failure::Failure;
use std::ffi::OsString;
use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

pub struct DataFolder {
    path: PathBuf,
    _lock: File,
}

impl DataFolder {
    /// Creates the folder if necessary, and locks it. Refuses a folder that has other content.
    pub fn open(given: Option<&Path>, is_simulated: bool) -> Result<Self, Failure> {
        let path = match given {
            Some(path) => cryptorun_view::signing::expand_home(path),
            None => default_parent(std::env::var_os("XDG_DATA_HOME"), std::env::var_os("HOME"))
                .ok_or_else(|| {
                    Failure::usage_hint("neither HOME nor XDG_DATA_HOME is set", OTHER_FOLDER)
                })?
                .join(cluster_name(is_simulated)),
        };
        let unusable = |error: io::Error| {
            Failure::check_hint(format!("cannot use {}: {error}", path.display()), OTHER_FOLDER)
        };
        private::ensure_own_folder(&path, START_LOCK_FILE).map_err(unusable)?;
        let mut entries = path.read_dir().into_iter().flatten().flatten();
        if !path.join(START_LOCK_FILE).exists() && entries.any(|it| it.file_name() != "lost+found")
        {
            let reason = "is not empty, and is not a data folder of `cryptorun start`";
            return Err(Failure::usage_hint(format!("{} {reason}", path.display()), OTHER_FOLDER));
        }
        private::create_folder(&path).map_err(unusable)?;
        let real = path.canonicalize().map_err(unusable)?;
        if real.to_str().is_none() {
            return Err(unusable(io::Error::other("its name is not valid UTF-8")));
        }
        let file = real.join(START_LOCK_FILE);
        let mut lock = File::options().create(true).append(true).open(&file).map_err(unusable)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::Error(error)) => return Err(unusable(error)),
            Err(TryLockError::WouldBlock) => {
                let pid = std::fs::read_to_string(&file).unwrap_or_default();
                let pid = pid.trim().parse::<u32>().map(|pid| format!(", as pid {pid}"));
                return Err(Failure::check_hint(
                    format!("already running on {}{}", real.display(), pid.unwrap_or_default()),
                    "use it with `cryptorun warm scan`; to change its options, stop it first",
                ));
            }
        }
        lock.set_len(0)
            .and_then(|()| writeln!(lock, "{}", std::process::id()))
            .map_err(unusable)?;
        Ok(Self { path: real, _lock: lock })
    }

    /// Returns the absolute path, which is valid UTF-8.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether a node or a worker has run here.
    pub fn has_data(&self) -> bool {
        ["node", "worker"].iter().any(|role| self.path.join(role).exists())
    }
}

const OTHER_FOLDER: &str = "name a new or empty folder with --data";

/// Follows the XDG Base Directory Specification, which ignores an empty or relative `XDG_DATA_HOME`.
fn default_parent(xdg_data_home: Option<OsString>, home: Option<OsString>) -> Option<PathBuf> {
    let absolute = |path: Option<OsString>| path.map(PathBuf::from).filter(|it| it.is_absolute());
    let base = absolute(xdg_data_home).or_else(|| Some(absolute(home)?.join(".local/share")))?;
    Some(base.join("cryptorun"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_or_empty_xdg_data_home_is_ignored() {
        let parent = |xdg: &str, home: &str| default_parent(Some(xdg.into()), Some(home.into()));
        assert_eq!(parent("/data", "/home/ana"), Some("/data/cryptorun".into()));
        for ignored in ["", "data"] {
            assert_eq!(
                parent(ignored, "/home/ana"),
                Some("/home/ana/.local/share/cryptorun".into())
            );
        }
        assert_eq!(parent("", ""), None);
    }
}
