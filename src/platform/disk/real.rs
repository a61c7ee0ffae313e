//! [`Disk`] implementation backed by the host's file system.

use cryptorun_core::model::disk_space::DiskSpace;
use std::fs::{File, FileType, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use cryptorun_core::types::time::WallTime;

use super::{BLOCK_BYTES, Disk, DiskFile, DiskLock, FileInfo, OpenMode, private};

/// Accesses files under a root directory, which need not exist yet.
#[derive(Clone, Debug)]
pub struct RealDisk {
    root: PathBuf,
}

impl RealDisk {
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        self.root.join(path)
    }

    fn entry_names(&self, dir: &Path, is_wanted: fn(&FileType) -> bool) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(self.resolve(dir))? {
            let entry = entry?;
            if is_wanted(&entry.file_type()?)
                && let Ok(name) = entry.file_name().into_string()
            {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }
}

impl Disk for RealDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        // Keep an existing root's permissions: it may contain files that other users need to read.
        let is_below_root = !dir.as_os_str().is_empty();
        let dir = self.resolve(dir);
        let missing: Vec<&Path> =
            dir.ancestors().take_while(|d| !d.as_os_str().is_empty() && !d.exists()).collect();
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        for made in missing {
            let parent = made.parent().filter(|parent| !parent.as_os_str().is_empty());
            File::open(parent.unwrap_or(Path::new(".")))?.sync_all()?;
        }
        if is_below_root {
            private::restrict_to_owner(&dir);
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.entry_names(dir, FileType::is_file)
    }

    fn list_dirs(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.entry_names(dir, FileType::is_dir)
    }

    fn file_info(&self, path: &Path) -> io::Result<FileInfo> {
        let found = self.resolve(path).metadata()?;
        let since_epoch = found.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        let modified = WallTime(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX));
        Ok(FileInfo { bytes: found.len(), modified })
    }

    fn set_modified(&self, path: &Path, at: WallTime) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(self.resolve(path))?;
        file.set_modified(UNIX_EPOCH + Duration::from_millis(at.0))
    }

    fn sync_files(&self, paths: &[&Path]) -> io::Result<()> {
        let paths: Vec<PathBuf> = paths.iter().map(|path| self.resolve(path)).collect();
        private::sync(paths.iter().map(PathBuf::as_path))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        std::fs::read(self.resolve(path))
    }

    fn open(&self, path: &Path, open: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let path = self.resolve(path);
        let mut options = OpenOptions::new();
        options.read(true).write(open != OpenMode::Read).create_new(open == OpenMode::Create);
        Ok(Box::new(RealFile(options.mode(0o600).open(&path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(self.resolve(from), self.resolve(to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(self.resolve(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(self.resolve(dir))?.sync_all()
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.resolve(path).try_exists()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(self.resolve(path))?;
        file.try_lock()?;
        Ok(Box::new(file))
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let found = rustix::fs::statvfs(self.resolve(path))?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Ok(DiskSpace { free: bytes(found.f_bavail), size: bytes(found.f_blocks) })
    }

    fn display_path(&self, path: &Path) -> PathBuf {
        self.resolve(path)
    }
}

impl DiskLock for File {}

struct RealFile(File);

impl DiskFile for RealFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buf.len() {
            match self.0.read_at(&mut buf[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    /// Linux caches a large write in large pages, and counts each later change of one as a write of all of it.
    fn fill_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut blocks = bytes.chunks(BLOCK_BYTES as usize).zip(0..);
        blocks.try_for_each(|(block, number)| self.write_at(block, offset + number * BLOCK_BYTES))
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}
