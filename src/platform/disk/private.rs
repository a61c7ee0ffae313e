//! Files and directories that only their owner can read, from creation onwards and regardless of the umask.
//!
//! Used for files that bypass [`super::Disk`], such as third-party databases and files exported for users.

use std::fs::{DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Permission bits for the group and other users.
const GROUP_OTHER_BITS: u32 = 0o077;

/// Creates or truncates a file for writing. Group and other permissions are removed before any data is written.
pub fn create(path: &Path) -> io::Result<File> {
    let file = options().truncate(true).open(path)?;
    restrict_file_to_owner(&file)?;
    Ok(file)
}

/// Refuses a data folder of another user, because that user's process could not use the files that this one creates.
/// `lock` names a file that each process creates there. A volume that belongs to root, and that a group may write, is
/// accepted.
pub fn ensure_own_folder(folder: &Path, lock: &str) -> io::Result<()> {
    let user = rustix::process::geteuid().as_raw();
    for path in [folder.to_owned(), folder.join(lock)] {
        let is_shared = |it: &Metadata| it.is_dir() && it.mode() & 0o022 != 0 && user != 0;
        if let Some(found) = path.metadata().ok().filter(|it| it.uid() != user && !is_shared(it)) {
            let (owner, path, folder) = (found.uid(), path.display(), folder.display());
            let text = format!(
                "{path} belongs to user {owner}, and this process runs as user {user}; run it as that user, or, if \
                 {user} is the service's user: chown -R {user} {folder}"
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
    }
    Ok(())
}

/// Writes a whole file with owner-only permissions.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    create(path)?.write_all(bytes)
}

/// Syncs several files in little more time than one takes, by starting writeback of the others before waiting for the
/// first.
pub fn sync<'a>(files: impl Iterator<Item = &'a Path> + Clone) -> io::Result<()> {
    let open = |path| OpenOptions::new().write(true).open(path);
    for path in files.clone().skip(1) {
        crate::os::start_writeback(&open(path)?)?;
    }
    for path in files {
        open(path)?.sync_all()?;
    }
    Ok(())
}

/// Ensures that a file exists with owner-only permissions, keeping its contents. For libraries that open the file by
/// path.
pub fn ensure_file(path: &Path) -> io::Result<()> {
    restrict_file_to_owner(&options().truncate(false).open(path)?)
}

/// Creates a directory and its parents with owner-only permissions.
pub fn create_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    restrict_to_owner(path);
    Ok(())
}

/// Removes group and other permissions that an earlier version or a restored backup may have left on `path`.
pub fn restrict_to_owner(path: &Path) {
    let Ok(metadata) = path.symlink_metadata() else { return };
    let mode = metadata.permissions().mode();
    if metadata.is_symlink() || mode & GROUP_OTHER_BITS == 0 {
        return;
    }
    let restricted = Permissions::from_mode(mode & !GROUP_OTHER_BITS);
    if let Err(error) = std::fs::set_permissions(path, restricted) {
        tracing::warn!(path = %path.display(), %error, "cannot remove other users' access");
    }
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).create(true).mode(0o600);
    options
}

fn restrict_file_to_owner(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    let mode = metadata.permissions().mode();
    // Do not change the permissions of a terminal or a pipe.
    match metadata.is_file() && mode & GROUP_OTHER_BITS != 0 {
        true => file.set_permissions(Permissions::from_mode(mode & !GROUP_OTHER_BITS)),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Disk, RealDisk};
    use super::*;

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o777
    }

    fn open_to_all(path: &Path) {
        std::fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }

    #[test]
    fn written_files_are_readable_only_by_the_owner() {
        let dir = tempfile::tempdir().unwrap();
        let (new, old) = (dir.path().join("new"), dir.path().join("old"));
        std::fs::write(&old, "longer than what follows").unwrap();
        open_to_all(&old);
        for path in [&new, &old] {
            write(path, b"text").unwrap();
            assert_eq!(mode(path) & GROUP_OTHER_BITS, 0);
            assert_eq!(std::fs::read(path).unwrap(), b"text");
        }
        open_to_all(&old);
        sync([new.as_path(), &old].into_iter()).unwrap();
        assert!(sync([dir.path().join("none").as_path()].into_iter()).is_err());
        ensure_file(&old).unwrap();
        assert_eq!(mode(&old) & GROUP_OTHER_BITS, 0);
        assert_eq!(std::fs::read(&old).unwrap(), b"text");
        write(Path::new("/dev/null"), b"text").unwrap();
        assert_eq!(mode(Path::new("/dev/null")), 0o666, "no file");
    }

    #[test]
    fn existing_folders_are_restricted_to_the_owner_on_reuse() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(dir.path());
        open_to_all(dir.path());
        for name in ["a", "b"] {
            let path = dir.path().join(name);
            std::fs::create_dir(&path).unwrap();
            open_to_all(&path);
        }
        create_folder(&dir.path().join("a")).unwrap();
        disk.create_dir_all(Path::new("b")).unwrap();
        disk.create_dir_all(Path::new("")).unwrap();
        assert_eq!([mode(&dir.path().join("a")), mode(&dir.path().join("b"))], [0o700; 2]);
        assert_eq!(mode(dir.path()), 0o755, "the root folder keeps its permissions");
    }
}
