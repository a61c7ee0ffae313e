//! Files and folders that their owner alone reads: from the moment they exist, whatever the umask.
//!
//! For what is written past [`super::Disk`]: databases of others, and what people carry away.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Bits by which a group or everybody gets at something.
const OTHERS: u32 = 0o077;

/// An empty file to write to. One that is there is emptied, and closed to others before it is written.
pub fn create(path: &Path) -> io::Result<File> {
    let file = options().truncate(true).open(path)?;
    narrow_file(&file)?;
    Ok(file)
}

/// Writes a whole file.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    create(path)?.write_all(bytes)
}

/// Syncs files that were written together, in little more time than one takes: the disk begins with the others
/// before the first is waited for.
pub fn sync<'a>(files: impl Iterator<Item = &'a Path> + Clone) -> io::Result<()> {
    let open = |path| OpenOptions::new().write(true).open(path);
    #[cfg(target_os = "linux")]
    for path in files.clone().skip(1) {
        rustix::fs::fadvise(open(path)?, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    for path in files {
        open(path)?.sync_all()?;
    }
    Ok(())
}

/// Makes the file if it is missing, for a library that opens it by its name; what is in it stays.
pub fn prepare(path: &Path) -> io::Result<()> {
    narrow_file(&options().truncate(false).open(path)?)
}

/// Makes a folder and those above it.
pub fn create_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    narrow(path);
    Ok(())
}

/// Closes to others what a program before this one, or a restored copy, left open to them.
pub fn narrow(path: &Path) {
    let Ok(found) = path.symlink_metadata() else { return };
    let mode = found.permissions().mode();
    if found.is_symlink() || mode & OTHERS == 0 {
        return;
    }
    if let Err(error) = std::fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)) {
        tracing::warn!(path = %path.display(), %error, "cannot remove other users' access");
    }
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).create(true).mode(0o600);
    options
}

fn narrow_file(file: &File) -> io::Result<()> {
    let found = file.metadata()?;
    let mode = found.permissions().mode();
    // A terminal or a pipe is not ours to change.
    match found.is_file() && mode & OTHERS != 0 {
        true => file.set_permissions(Permissions::from_mode(mode & !OTHERS)),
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
    fn what_is_written_is_readable_by_its_owner_alone() {
        let dir = tempfile::tempdir().unwrap();
        let (new, old) = (dir.path().join("new"), dir.path().join("old"));
        std::fs::write(&old, "longer than what follows").unwrap();
        open_to_all(&old);
        for path in [&new, &old] {
            write(path, b"text").unwrap();
            assert_eq!((mode(path) & OTHERS, std::fs::read(path).unwrap()), (0, b"text".to_vec()));
        }
        open_to_all(&old);
        sync([new.as_path(), &old].into_iter()).unwrap();
        assert!(sync([dir.path().join("none").as_path()].into_iter()).is_err());
        prepare(&old).unwrap();
        assert_eq!((mode(&old) & OTHERS, std::fs::read(&old).unwrap()), (0, b"text".to_vec()));
        write(Path::new("/dev/null"), b"text").unwrap();
        assert_eq!(mode(Path::new("/dev/null")), 0o666, "no file");
    }

    #[test]
    fn folders_that_were_open_to_others_are_closed_when_they_are_used_again() {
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
        assert_eq!(mode(dir.path()), 0o755, "the data folder is whoever's made it");
    }
}
