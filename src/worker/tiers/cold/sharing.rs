//! Grants a Unix group read access to a scope's tables, but not to the worker's other data.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

/// The folder of a scope's tables on this host, and the group that may read them.
pub struct GroupReadAccess {
    root: PathBuf,
    gid: u32,
}

impl GroupReadAccess {
    /// Shares the existing tables with `group`, which is a name in `/etc/group` or a numeric id.
    pub fn start(root: PathBuf, group: &str) -> io::Result<Self> {
        let sharing = Self { root, gid: group_id(group)? };
        let explain = |error: io::Error| {
            io::Error::other(format!(
                "cold.read_group: cannot share the tables ({error}); is the worker's user in group {group}?"
            ))
        };
        // The group may traverse these folders, but not list them.
        sharing.grant(&sharing.root, 0o710).map_err(explain)?;
        if let Some(data) = sharing.root.parent() {
            fs::set_permissions(data, Permissions::from_mode(data.metadata()?.mode() | 0o001))?;
        }
        for entry in fs::read_dir(&sharing.root)? {
            let path = entry?.path();
            if super::TABLES.iter().any(|table| path.ends_with(table)) {
                sharing.share_all(&path).map_err(explain)?;
            }
        }
        Ok(sharing)
    }

    /// Lets the group read a staged file. Called before the file is moved into its table.
    pub fn share_file(&self, path: &Path) -> io::Result<()> {
        self.grant(path, 0o640)
    }

    /// Lets the group read a folder and its ancestors within the table.
    pub fn share_folder(&self, folder: &Path) -> io::Result<()> {
        let in_table = |path: &&Path| path.starts_with(&self.root) && *path != self.root;
        folder.ancestors().take_while(in_table).try_for_each(|folder| self.grant(folder, 0o750))
    }

    fn share_all(&self, path: &Path) -> io::Result<()> {
        if !path.is_dir() {
            return self.share_file(path);
        }
        self.grant(path, 0o750)?;
        fs::read_dir(path)?.try_for_each(|entry| self.share_all(&entry?.path()))
    }

    fn grant(&self, path: &Path, mode: u32) -> io::Result<()> {
        let about = path.metadata()?;
        if about.gid() != self.gid || about.mode() & 0o777 != mode {
            chown(path, None, Some(self.gid))?;
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        Ok(())
    }
}

/// Resolves the group in `cold.read_group` to its id. Fails if this host has no such group.
pub fn group_id(group: &str) -> io::Result<u32> {
    let gid =
        group.parse().ok().or_else(|| find_gid(&fs::read_to_string("/etc/group").ok()?, group));
    gid.ok_or_else(|| {
        io::Error::other(format!(
            "cold.read_group: /etc/group has no group {group}; give its number"
        ))
    })
}

fn find_gid(groups: &str, name: &str) -> Option<u32> {
    groups.lines().find_map(|line| {
        line.strip_prefix(name)?.strip_prefix(':')?.split(':').nth(1)?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tiers::cold::folder::Folder;
    use crate::tiers::cold::storage::host_disk;
    use crate::tiers::cold::tests::data_file;
    use cryptorun_archive::delta::version::DataFile;

    #[test]
    fn group_can_read_only_table_files() {
        let data = tempfile::tempdir().unwrap();
        let root = data.path().join("cold-global");
        let put = |folder: Folder, date: &str| {
            let file = DataFile { date: date.to_owned(), ..data_file(date.as_bytes()) };
            folder.put("trades", &file, date.as_bytes()).unwrap();
            root.join("trades").join(file.path())
        };
        let old = put(Folder::open(root.clone()).unwrap(), "2026-01-10");
        let group = data.path().metadata().unwrap().gid().to_string();
        let new =
            put(Folder::open_for_group(host_disk(), root.clone(), &group).unwrap(), "2026-01-11");
        let mode = |path: &Path| path.metadata().unwrap().mode() & 0o777;
        for file in [old, new] {
            let modes: Vec<_> = file.ancestors().take(4).map(mode).collect();
            assert_eq!(modes, [0o640, 0o750, 0o750, 0o710]);
        }
        assert_eq!(mode(&root.join(".stage")), 0o700);
        assert_eq!(find_gid("ab:x:7:\na:x:9:ana\n", "a"), Some(9));
    }
}
