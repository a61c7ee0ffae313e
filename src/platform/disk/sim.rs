//! In-memory simulated disk that provides only the durability that [`Disk`] guarantees.
//!
//! Writes and name changes are visible to readers immediately, but stay *pending* until a sync covers them. A crash
//! discards pending changes as specified by [`CrashSurvival`]. After that, old handles return only errors, so surviving
//! tasks of the crashed process cannot touch the disk. [`SimDisk::restarted`] returns a handle for the next process.

use cryptorun_core::model::disk_space::DiskSpace;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use cryptorun_core::types::time::WallTime;
use rustix::io::Errno;

use super::{Disk, DiskFile, DiskLock, FileInfo, OpenMode};
use crate::clock::Clock;
use crate::lock;
use crate::random::{Random, SeededRandom};

/// Selects which unsynced changes survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashSurvival {
    /// No unsynced change survives, as in a power failure.
    Nothing,
    /// Every unsynced change survives, as when only the process dies.
    Everything,
    /// Every change survives except the last write, which is truncated to `bytes`.
    Torn { bytes: usize },
    /// Each 512-byte sector of each write, and each name change, survives independently at random.
    Sectors { seed: u64 },
}

/// An I/O error that a test can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// `ENOSPC`.
    Full,
    /// `EIO`.
    Io,
    /// `EIO`, where a failed sync also discards its pending writes, as on Linux. Readers still see the data and a later
    /// sync succeeds, but the data is not durable unless it is written again.
    LossySync,
    /// `EACCES`.
    Denied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    List,
    /// A file is moved to this path.
    Replace,
    Remove,
}

pub type DeniedAccess = fn(Access, &str) -> bool;

/// One process's handle to a simulated disk. Clones belong to the same process.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    generation: u64,
}

#[derive(Default)]
struct State {
    generation: u64,
    files: BTreeMap<u64, Inode>,
    next_inode: u64,
    dirs: BTreeSet<PathBuf>,
    inodes_by_path: BTreeMap<PathBuf, u64>,
    durable_inodes_by_path: BTreeMap<PathBuf, u64>,
    pending: Vec<Pending>,
    locks: BTreeSet<PathBuf>,
    fault: Option<(u64, DiskFault)>,
    denied: Option<DeniedAccess>,
    capacity: Option<u64>,
    reported_space: Option<DiskSpace>,
    changes: u64,
    clock: Option<Arc<dyn Clock>>,
}

#[derive(Clone, Default)]
struct Inode {
    visible: Vec<u8>,
    durable: Vec<u8>,
    modified_ms: u64,
}

#[derive(Clone)]
enum Pending {
    Write { inode: u64, offset: usize, bytes: Vec<u8> },
    Names { dirs: Vec<PathBuf>, unlink: Option<PathBuf>, link: Option<(PathBuf, u64)> },
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl SimDisk {
    pub fn new() -> Self {
        let state = State { dirs: BTreeSet::from([PathBuf::new()]), ..State::default() };
        Self { state: Arc::new(Mutex::new(state)), generation: 0 }
    }

    /// Sets the clock for modification times. Without a clock, they are the Unix epoch.
    pub fn set_clock(&self, clock: Arc<dyn Clock>) {
        lock(&self.state).clock = Some(clock);
    }

    /// Crashes every process that uses this disk. `keep` selects the pending changes that survive.
    pub fn crash(&self, keep: CrashSurvival) {
        lock(&self.state).crash(keep);
    }

    /// Returns a handle for a newly started process.
    pub fn restarted(&self) -> Self {
        let generation = lock(&self.state).generation;
        Self { state: self.state.clone(), generation }
    }

    /// Returns an independent disk with the same files and pending changes, but no faults. Lets a test try several
    /// crash outcomes from one state.
    pub fn copy(&self) -> Self {
        let state = lock(&self.state).copy();
        Self { generation: state.generation, state: Arc::new(Mutex::new(state)) }
    }

    /// Lets `after` more operations (writes, syncs, creations, renames and removals) succeed, then fails every later
    /// one with `fault`.
    pub fn fail_after(&self, after: u64, fault: DiskFault) {
        lock(&self.state).fault = Some((after, fault));
    }

    /// Denies the accesses that `is_denied` selects, as if another user owned their files. `None` allows all again.
    pub fn deny(&self, is_denied: Option<DeniedAccess>) {
        lock(&self.state).denied = is_denied;
    }

    fn check_access(&self, access: Access, path: &Path) -> io::Result<()> {
        let is_denied =
            lock(&self.state).denied.is_some_and(|it| it(access, &path.to_string_lossy()));
        if is_denied { Err(io::ErrorKind::PermissionDenied.into()) } else { Ok(()) }
    }

    pub fn clear_fault(&self) {
        lock(&self.state).fault = None;
    }

    /// Simulates killing the process while the host stays up. Unsynced writes remain visible and pending.
    pub fn kill(&self) {
        let mut state = lock(&self.state);
        state.locks.clear();
        state.generation += 1;
    }

    /// Makes the disk report this space, as if other programs had filled it.
    pub fn set_reported_space(&self, space: Option<DiskSpace>) {
        lock(&self.state).reported_space = space;
    }

    /// Limits the total size of all files. Writes beyond the limit fail with `ENOSPC`.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        lock(&self.state).capacity = bytes;
    }

    /// Returns the number of writes, syncs and name changes attempted so far.
    pub fn change_count(&self) -> u64 {
        lock(&self.state).changes
    }

    /// Returns the number of unsynced changes that a crash could lose. Tests use it to time crashes.
    pub fn unsynced_change_count(&self) -> usize {
        lock(&self.state).pending.len()
    }

    /// Returns the path and bytes of the last unsynced write.
    pub fn last_unsynced_write(&self) -> Option<(PathBuf, Vec<u8>)> {
        let state = lock(&self.state);
        let (inode, bytes) = state.pending.iter().rev().find_map(|change| match change {
            Pending::Write { inode, bytes, .. } => Some((*inode, bytes.clone())),
            Pending::Names { .. } => None,
        })?;
        let named = state.inodes_by_path.iter().find(|(_, named)| **named == inode);
        Some((named.map(|(path, _)| path.clone()).unwrap_or_default(), bytes))
    }

    pub fn files(&self) -> Vec<PathBuf> {
        lock(&self.state).inodes_by_path.keys().cloned().collect()
    }

    /// Modifies both the visible and the durable contents of a file, to simulate media corruption.
    pub fn corrupt(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let mut state = lock(&self.state);
        let inode = state.find(path)?;
        let file = state.files.entry(inode).or_default();
        change(&mut file.visible);
        file.durable = file.visible.clone();
        Ok(())
    }

    /// Locks the state, or fails if this handle's process has crashed.
    fn live_state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = lock(&self.state);
        let crashed = || io::Error::other("the process that held this disk has crashed");
        (state.generation == self.generation).then_some(state).ok_or_else(crashed)
    }

    /// Locks the state for a modifying operation. Counts the operation, and fails if the process has crashed or an
    /// injected fault is due.
    fn begin_change(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.live_state()?;
        state.changes += 1;
        match &mut state.fault {
            Some((0, fault)) => Err(fault.error()),
            Some((left, _)) => {
                *left -= 1;
                Ok(state)
            }
            None => Ok(state),
        }
    }
}

impl DiskFault {
    pub fn kind(self) -> io::ErrorKind {
        self.error().kind()
    }

    fn error(self) -> io::Error {
        match self {
            Self::Full => Errno::NOSPC.into(),
            Self::Io | Self::LossySync => Errno::IO.into(),
            Self::Denied => Errno::ACCESS.into(),
        }
    }
}

impl State {
    fn find(&self, path: &Path) -> io::Result<u64> {
        self.inodes_by_path.get(path).copied().ok_or(io::ErrorKind::NotFound.into())
    }

    fn change_names(&mut self, unlink: Option<PathBuf>, link: Option<(PathBuf, u64)>) {
        let touched = unlink.iter().chain(link.iter().map(|(path, _)| path));
        let dirs = touched.map(|path| parent(path).to_path_buf()).collect();
        apply_name_change(&mut self.inodes_by_path, unlink.as_ref(), link.as_ref());
        self.pending.push(Pending::Names { dirs, unlink, link });
    }

    fn now_ms(&self) -> u64 {
        self.clock.as_ref().map_or(0, |clock| clock.wall().0)
    }

    fn used_bytes(&self) -> usize {
        self.inodes_by_path.values().map(|inode| self.files[inode].visible.len()).sum()
    }

    fn write(&mut self, inode: u64, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let room = self.capacity.map(|capacity| capacity.saturating_sub(self.used_bytes() as u64));
        let now_ms = self.now_ms();
        let file = self.files.entry(inode).or_default();
        let grown = (offset + bytes.len()).saturating_sub(file.visible.len());
        if room.is_some_and(|room| grown as u64 > room) {
            return Err(DiskFault::Full.error());
        }
        write_extending(&mut file.visible, offset, bytes);
        file.modified_ms = now_ms;
        self.pending.push(Pending::Write { inode, offset, bytes: bytes.to_vec() });
        Ok(())
    }

    /// Removes a file's pending writes, applying them to its durable contents if `persist` is set.
    fn resolve_pending_writes(&mut self, inode: u64, persist: bool) {
        for change in std::mem::take(&mut self.pending) {
            match change {
                Pending::Write { inode: of, offset, bytes } if of == inode => {
                    if persist && let Some(file) = self.files.get_mut(&inode) {
                        write_extending(&mut file.durable, offset, &bytes);
                    }
                }
                other => self.pending.push(other),
            }
        }
    }

    /// Makes the file creations, renames and removals in `dir` durable, together with earlier pending changes to the
    /// same paths. So a file that was renamed into `dir` cannot reappear under its old name.
    fn sync_dir(&mut self, dir: &Path) {
        let (mut touched, mut durable) = (BTreeSet::new(), Vec::new());
        for change in std::mem::take(&mut self.pending).into_iter().rev() {
            if let Pending::Names { dirs, unlink, link } = &change {
                let mut names = unlink.iter().chain(link.iter().map(|(path, _)| path));
                if dirs.iter().any(|d| d == dir) || names.any(|name| touched.contains(name)) {
                    touched.extend(unlink.clone());
                    durable.push((unlink.clone(), link.clone()));
                    continue;
                }
            }
            self.pending.push(change);
        }
        self.pending.reverse();
        for (unlink, link) in durable.iter().rev() {
            apply_name_change(&mut self.durable_inodes_by_path, unlink.as_ref(), link.as_ref());
        }
    }

    fn crash(&mut self, keep: CrashSurvival) {
        let random =
            SeededRandom::new(if let CrashSurvival::Sectors { seed } = keep { seed } else { 0 });
        let pending = std::mem::take(&mut self.pending);
        let last = pending.iter().rposition(|p| matches!(p, Pending::Write { .. }));
        for (i, change) in pending.into_iter().enumerate() {
            match change {
                Pending::Names { unlink, link, .. } => {
                    let kept = match keep {
                        CrashSurvival::Nothing => false,
                        CrashSurvival::Everything | CrashSurvival::Torn { .. } => true,
                        CrashSurvival::Sectors { .. } => random.below(2) == 1,
                    };
                    if kept {
                        apply_name_change(
                            &mut self.durable_inodes_by_path,
                            unlink.as_ref(),
                            link.as_ref(),
                        );
                    }
                }
                Pending::Write { inode, offset, bytes } => {
                    let file = self.files.entry(inode).or_default();
                    match keep {
                        CrashSurvival::Nothing => {}
                        CrashSurvival::Torn { bytes: n } if last == Some(i) => {
                            write_extending(
                                &mut file.durable,
                                offset,
                                &bytes[..n.min(bytes.len())],
                            );
                        }
                        CrashSurvival::Everything | CrashSurvival::Torn { .. } => {
                            write_extending(&mut file.durable, offset, &bytes);
                        }
                        CrashSurvival::Sectors { .. } => {
                            for (offset, sector) in split_into_sectors(offset, &bytes) {
                                if random.below(2) == 1 {
                                    write_extending(&mut file.durable, offset, sector);
                                }
                            }
                        }
                    }
                }
            }
        }
        let named: BTreeSet<u64> = self.durable_inodes_by_path.values().copied().collect();
        self.files.retain(|inode, _| named.contains(inode));
        for file in self.files.values_mut() {
            file.visible.clone_from(&file.durable);
        }
        self.inodes_by_path.clone_from(&self.durable_inodes_by_path);
        self.locks.clear();
        self.fault = None;
        self.generation += 1;
    }

    fn copy(&self) -> Self {
        Self {
            generation: self.generation,
            files: self.files.clone(),
            next_inode: self.next_inode,
            dirs: self.dirs.clone(),
            inodes_by_path: self.inodes_by_path.clone(),
            durable_inodes_by_path: self.durable_inodes_by_path.clone(),
            pending: self.pending.clone(),
            clock: self.clock.clone(),
            ..Self::default()
        }
    }
}

/// Splits a write at sector boundaries.
fn split_into_sectors(offset: usize, bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    const SECTOR: usize = 512;
    let mut at = 0;
    std::iter::from_fn(move || {
        let start = at;
        at = (start + SECTOR - (offset + start) % SECTOR).min(bytes.len());
        (start < at).then(|| (offset + start, &bytes[start..at]))
    })
}

fn write_extending(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    if file.len() < offset {
        file.resize(offset, 0);
    }
    let (over, behind) = bytes.split_at(bytes.len().min(file.len() - offset));
    file[offset..offset + over.len()].copy_from_slice(over);
    file.extend_from_slice(behind);
}

fn apply_name_change(
    names: &mut BTreeMap<PathBuf, u64>,
    unlink: Option<&PathBuf>,
    link: Option<&(PathBuf, u64)>,
) {
    if let Some(path) = unlink {
        names.remove(path);
    }
    if let Some((path, inode)) = link {
        names.insert(path.clone(), *inode);
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

/// Returns the names of the direct children of `dir`. `paths` must be sorted and start at `dir`.
fn children<'a>(dir: &Path, paths: impl Iterator<Item = &'a PathBuf>) -> Vec<String> {
    let below = paths.take_while(|path| path.starts_with(dir));
    let direct = below.filter(|path| parent(path) == dir);
    direct.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect()
}

impl Disk for SimDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.begin_change()?;
        state.dirs.extend(dir.ancestors().map(Path::to_path_buf));
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.check_access(Access::List, dir)?;
        let state = self.live_state()?;
        if !state.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(children(dir, state.inodes_by_path.range(dir.to_path_buf()..).map(|(path, _)| path)))
    }

    fn list_dirs(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.live_state()?;
        if !state.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(children(dir, state.dirs.range(dir.to_path_buf()..)))
    }

    fn file_info(&self, path: &Path) -> io::Result<FileInfo> {
        let state = self.live_state()?;
        let file = &state.files[&state.find(path)?];
        Ok(FileInfo { bytes: file.visible.len() as u64, modified: WallTime(file.modified_ms) })
    }

    fn set_modified(&self, path: &Path, at: WallTime) -> io::Result<()> {
        let mut state = self.begin_change()?;
        let inode = state.find(path)?;
        state.files.entry(inode).or_default().modified_ms = at.0;
        Ok(())
    }

    fn sync_files(&self, paths: &[&Path]) -> io::Result<()> {
        paths.iter().try_for_each(|path| self.open(path, OpenMode::Write)?.sync_data())
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.check_access(Access::Read, path)?;
        let state = self.live_state()?;
        Ok(state.files[&state.find(path)?].visible.clone())
    }

    fn open(&self, path: &Path, open: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let inode = if open == OpenMode::Create {
            let mut state = self.begin_change()?;
            if state.inodes_by_path.contains_key(path) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            if !state.dirs.contains(parent(path)) {
                return Err(io::ErrorKind::NotFound.into());
            }
            state.next_inode += 1;
            let inode = state.next_inode;
            let modified_ms = state.now_ms();
            state.files.insert(inode, Inode { modified_ms, ..Inode::default() });
            state.change_names(None, Some((path.to_path_buf(), inode)));
            inode
        } else {
            self.check_access(Access::Read, path)?;
            self.live_state()?.find(path)?
        };
        Ok(Box::new(SimFile { disk: self.clone(), inode, open }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check_access(Access::Replace, to)?;
        let mut state = self.begin_change()?;
        let inode = state.find(from)?;
        state.change_names(Some(from.to_path_buf()), Some((to.to_path_buf(), inode)));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.check_access(Access::Remove, path)?;
        let mut state = self.begin_change()?;
        state.find(path)?;
        state.change_names(Some(path.to_path_buf()), None);
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.begin_change()?.sync_dir(dir);
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.live_state()?;
        Ok(state.inodes_by_path.contains_key(path) || state.dirs.contains(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        if !self.live_state()?.locks.insert(path.to_path_buf()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock { disk: self.clone(), path: path.to_path_buf() }))
    }

    fn space(&self, _path: &Path) -> io::Result<DiskSpace> {
        let state = self.live_state()?;
        let free = state.capacity.map(|size| size.saturating_sub(state.used_bytes() as u64));
        let own =
            DiskSpace { free: free.unwrap_or(u64::MAX), size: state.capacity.unwrap_or(u64::MAX) };
        Ok(state.reported_space.unwrap_or(own))
    }

    fn display_path(&self, path: &Path) -> PathBuf {
        path.to_path_buf()
    }
}

struct SimLock {
    disk: SimDisk,
    path: PathBuf,
}
impl DiskLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        if let Ok(mut state) = self.disk.live_state() {
            state.locks.remove(&self.path);
        }
    }
}

struct SimFile {
    disk: SimDisk,
    inode: u64,
    open: OpenMode,
}

impl DiskFile for SimFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.disk.live_state()?;
        let Some(file) = state.files.get(&self.inode) else { return Ok(0) };
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(file.visible.len());
        let n = buf.len().min(file.visible.len() - from);
        buf[..n].copy_from_slice(&file.visible[from..from + n]);
        Ok(n)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if self.open == OpenMode::Read {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let offset = usize::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput)?;
        self.disk.begin_change()?.write(self.inode, offset, bytes)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        let changing = self.disk.begin_change();
        let result = changing.map(|mut state| state.resolve_pending_writes(self.inode, true));
        if result.is_err()
            && let Ok(mut state) = self.disk.live_state()
            && matches!(state.fault, Some((0, DiskFault::LossySync)))
        {
            state.resolve_pending_writes(self.inode, false);
        }
        result
    }

    fn len(&self) -> io::Result<u64> {
        let state = self.disk.live_state()?;
        Ok(state.files.get(&self.inode).map_or(0, |file| file.visible.len() as u64))
    }
}
