//! Preallocation of segment files. Spares are zeroed and synced under a temporary name that recovery deletes.
//!
//! Writing into zeroed space changes no file metadata, so a sync needs only one device round trip. Zeroing 64 MiB takes
//! 90 to 320 ms, which is too long for the writer to spend between two batches.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::JoinHandle;

use super::error::{FileFailure, IoContext};
use super::space::{DISK_FULL_RETRY_INTERVAL, SpaceMonitor};
use crate::disk::{DiskFile, OpenMode};

/// A preallocated, zeroed file that has no segment number yet.
pub struct Spare {
    pub path: PathBuf,
    pub file: Box<dyn DiskFile>,
    pub size: u64,
}

/// Supplies preallocated segment files to the writer.
pub struct Spares {
    pub space: Arc<SpaceMonitor>,
    source: Source,
}

enum Source {
    Thread(PreallocationThread),
    /// There is no background thread. The writer preallocates the next segment file itself while it is idle.
    Inline(Option<Spare>),
}

struct PreallocationThread {
    ready: Receiver<Result<Spare, FileFailure>>,
    stop: Arc<AtomicBool>,
    /// `None` once the thread has been joined.
    thread: Option<JoinHandle<()>>,
}

impl Spares {
    /// Allocates spare files on the caller's thread.
    pub fn inline(space: Arc<SpaceMonitor>) -> Self {
        Self { space, source: Source::Inline(None) }
    }

    /// Starts a background thread that keeps one spare file ready.
    pub fn with_thread(space: Arc<SpaceMonitor>) -> io::Result<Self> {
        let (sender, ready) = sync_channel(0);
        let stop = Arc::new(AtomicBool::new(false));
        let shared = (space.clone(), stop.clone());
        let run = move || {
            let (space, stop) = shared;
            let mut n = 0_u64;
            while !stop.load(Ordering::Relaxed) {
                match create_spare(&space, &format!("ahead-{n}.new"), space.needed, &stop) {
                    Err(failed) if failed.is_retryable() => {
                        // Pass the error to the writer if it is waiting for a file. The writer then retries.
                        drop(sender.try_send(Err(failed)));
                        std::thread::park_timeout(DISK_FULL_RETRY_INTERVAL);
                    }
                    _ if stop.load(Ordering::Relaxed) => break,
                    created => match sender.send(created) {
                        Ok(()) => n += 1,
                        Err(_) => break,
                    },
                }
            }
        };
        let thread = std::thread::Builder::new().name("segments-ahead".into()).spawn(run)?;
        let source = Source::Thread(PreallocationThread { ready, stop, thread: Some(thread) });
        Ok(Self { space, source })
    }

    /// Preallocates the next segment file, unless a background thread does so. Returns `false` if the disk is full.
    pub fn preallocate(&mut self) -> bool {
        if let Source::Inline(ready @ None) = &mut self.source {
            match create_spare(&self.space, "ahead.new", self.space.needed, &AtomicBool::new(false))
            {
                Ok(spare) => *ready = Some(spare),
                Err(failed) => return !failed.is_retryable(), // Report only a full disk here. Other errors are reported when `take` retries the allocation.
            }
        }
        true
    }

    /// Returns a preallocated file of at least `size` bytes.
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
            let size = self.space.needed.max(size);
            return create_spare(&self.space, "now.new", size, &AtomicBool::new(false));
        };
        if spare.size < size {
            let (disk, path) = (&*self.space.disk, &spare.path);
            write_zeros(spare.file.as_mut(), spare.size, size, &AtomicBool::new(false))
                .file_context(disk, "extend", path)
                .inspect_err(|_| drop(disk.remove(path)))?;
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
    space: &SpaceMonitor,
    name: &str,
    size: u64,
    stop: &AtomicBool,
) -> Result<Spare, FileFailure> {
    let (disk, path) = (&*space.disk, space.dir.join(name));
    let created = disk.open(&path, OpenMode::Create).file_context(disk, "make", &path);
    let zeroed = created.and_then(|mut file| {
        write_zeros(file.as_mut(), 0, size, stop)
            .file_context(disk, "allocate", &path)
            .map(|()| file)
    });
    match zeroed {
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

/// Zeroes a range in chunks with periodic syncs, so that a 64 MiB flush does not delay the writer's small syncs.
fn write_zeros(file: &mut dyn DiskFile, from: u64, to: u64, stop: &AtomicBool) -> io::Result<()> {
    const CHUNK_BYTES: u64 = 1 << 20;
    let zeros = vec![0; CHUNK_BYTES.min(to - from) as usize];
    let mut at = from;
    while at < to && !stop.load(Ordering::Relaxed) {
        let n = CHUNK_BYTES.min(to - at);
        file.fill_at(&zeros[..n as usize], at)?;
        at += n;
        if at == to || (at / CHUNK_BYTES).is_multiple_of(8) {
            file.sync_data()?;
        }
    }
    Ok(())
}
