//! Preallocation of segment files. Spares are zeroed and synced under a temporary name that recovery deletes.
//!
//! Writing into zeroed space changes no file metadata, so a sync needs only one device round trip. Zeroing 64 MiB takes
//! 90 to 320 ms, which is too long for the writer to spend between two batches.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::JoinHandle;

use super::error::{FileFailure, IoContext};
use super::space::{DISK_FULL_RETRY_INTERVAL, SpaceMonitor};
use crate::disk::{Disk, DiskFile, OpenMode};

/// A preallocated, zeroed file that has no segment number yet.
pub struct Spare {
    pub path: PathBuf,
    pub file: Box<dyn DiskFile>,
    pub size: u64,
}

/// Supplies preallocated segment files to the writer.
pub struct Spares {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    size: u64,
    space: Arc<SpaceMonitor>,
    source: Source,
}

enum Source {
    Thread(PreallocationThread),
    /// The writer preallocates the spare itself while idle.
    Inline(Option<Spare>),
}

struct PreallocationThread {
    ready: Receiver<Result<Spare, FileFailure>>,
    stop: Arc<AtomicBool>,
    /// `None` once the thread has been joined.
    thread: Option<JoinHandle<()>>,
}

impl Spares {
    /// Creates a supply that allocates spares on the caller's thread.
    pub fn inline(disk: Arc<dyn Disk>, dir: PathBuf, size: u64, space: Arc<SpaceMonitor>) -> Self {
        Self { disk, dir, size, space, source: Source::Inline(None) }
    }

    /// Creates a supply whose background thread keeps one spare ready.
    pub fn with_thread(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        size: u64,
        space: Arc<SpaceMonitor>,
    ) -> io::Result<Self> {
        let (sender, ready) = sync_channel(0);
        let stop = Arc::new(AtomicBool::new(false));
        let maker = (disk.clone(), dir.clone(), space.clone(), stop.clone());
        let thread =
            std::thread::Builder::new().name("segments-ahead".into()).spawn(move || {
                let (disk, dir, space, stop) = maker;
                let mut n = 0_u64;
                while !stop.load(Ordering::Relaxed) {
                    let path = dir.join(format!("ahead-{n}.new"));
                    let made = create_spare(disk.as_ref(), path, size, &stop, &space);
                    match made {
                        Err(failed) if failed.is_retryable() => {
                            // Pass the error to the writer if it is waiting; it will retry.
                            drop(sender.try_send(Err(failed)));
                            std::thread::park_timeout(DISK_FULL_RETRY_INTERVAL);
                        }
                        _ if stop.load(Ordering::Relaxed) => break,
                        made => match sender.send(made) {
                            Ok(()) => n += 1,
                            Err(_) => break,
                        },
                    }
                }
            })?;
        let source = Source::Thread(PreallocationThread { ready, stop, thread: Some(thread) });
        Ok(Self { disk, dir, size, space, source })
    }

    /// Preallocates a spare, unless a background thread does so. Returns `false` if the disk is full.
    pub fn preallocate(&mut self) -> bool {
        if let Source::Inline(ready @ None) = &mut self.source {
            let path = self.dir.join("ahead.new");
            let made = create_spare(
                self.disk.as_ref(),
                path,
                self.size,
                &AtomicBool::new(false),
                &self.space,
            );
            match made {
                Ok(spare) => *ready = Some(spare),
                Err(failed) => return !failed.is_retryable(), // Other errors surface in `take`.
            }
        }
        true
    }

    /// Records that a batch that was waiting for disk space has been written.
    pub fn mark_space_available(&self) {
        self.space.mark_available();
    }

    /// Returns a spare of at least `size` bytes.
    pub fn take(&mut self, size: u64) -> Result<Spare, FileFailure> {
        let ready = match &mut self.source {
            Source::Inline(ready) => ready.take(),
            Source::Thread(ahead) => match ahead.ready.recv() {
                Ok(Ok(spare)) => Some(spare),
                Ok(Err(failed)) if failed.is_retryable() => return Err(failed),
                // If preallocation failed, retry once synchronously.
                Ok(Err(_)) | Err(_) => None,
            },
        };
        let Some(mut spare) = ready else {
            let path = self.dir.join("now.new");
            let size = self.size.max(size);
            return create_spare(
                self.disk.as_ref(),
                path,
                size,
                &AtomicBool::new(false),
                &self.space,
            );
        };
        if spare.size < size {
            let path = &spare.path;
            let extended = zero(spare.file.as_mut(), spare.size, size, &AtomicBool::new(false))
                .file_context(self.disk.as_ref(), "extend", path);
            if let Err(failed) = extended {
                let _ = self.disk.remove(path);
                return Err(failed);
            }
            spare.size = size;
        }
        Ok(spare)
    }
}

impl Drop for Spares {
    /// Joins the background thread, so that it cannot interfere with the next opening of the directory.
    fn drop(&mut self) {
        let Source::Thread(PreallocationThread { ready, stop, thread }) = &mut self.source else {
            return;
        };
        stop.store(true, Ordering::Relaxed);
        drop(std::mem::replace(ready, sync_channel(0).1));
        if let Some(thread) = thread.take() {
            thread.thread().unpark();
            if thread.join().is_err() {
                tracing::error!("the thread that makes segments ahead has panicked");
            }
        }
    }
}

fn create_spare(
    disk: &dyn Disk,
    path: PathBuf,
    size: u64,
    stop: &AtomicBool,
    space: &SpaceMonitor,
) -> Result<Spare, FileFailure> {
    let made = create_zeroed_file(disk, &path, size, stop);
    match made {
        Ok(file) => {
            space.mark_available();
            Ok(Spare { path, file, size })
        }
        Err(failed) => {
            // Free the space now rather than at the next recovery.
            let _ = disk.remove(&path);
            if failed.is_retryable() {
                space.mark_full(&failed);
            }
            Err(failed)
        }
    }
}

fn create_zeroed_file(
    disk: &dyn Disk,
    path: &Path,
    size: u64,
    stop: &AtomicBool,
) -> Result<Box<dyn DiskFile>, FileFailure> {
    let mut file = disk.open(path, OpenMode::Create).file_context(disk, "make", path)?;
    zero(file.as_mut(), 0, size, stop).file_context(disk, "allocate", path)?;
    Ok(file)
}

/// Zeroes a range in chunks with periodic syncs, so that a 64 MiB flush does not delay the writer's small syncs.
fn zero(file: &mut dyn DiskFile, from: u64, to: u64, stop: &AtomicBool) -> io::Result<()> {
    const CHUNK_BYTES: u64 = 1 << 20;
    let zeros = vec![0; CHUNK_BYTES.min(to - from) as usize];
    let mut at = from;
    while at < to && !stop.load(Ordering::Relaxed) {
        let n = CHUNK_BYTES.min(to - at);
        file.write_at(&zeros[..n as usize], at)?;
        at += n;
        if at == to || (at / CHUNK_BYTES).is_multiple_of(8) {
            file.sync_data()?;
        }
    }
    Ok(())
}
