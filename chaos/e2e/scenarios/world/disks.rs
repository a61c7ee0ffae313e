//! Small tmpfs disks for the data folders of one node and one worker, used to inject disk-full faults.
//!
//! The mounts belong to the test's own mount namespace, and disappear with it.

use cryptorun_lab::demo::{Lab, Site};
use cryptorun_lab::probe::{Result, ensure};
use rustix::fs::statvfs;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The size of each small disk, which is enough for a few minutes of data, including preallocated segment files.
const SIZE: &str = "size=512m";
const CHUNK_BYTES: usize = 1 << 20;
const FILLER_FILE: &str = "filler";

pub struct Disks {
    pub node: Disk,
    pub worker: Disk,
}

#[derive(Clone)]
pub struct Disk {
    pub site: Site,
    pub process: String,
    mount_point: PathBuf,
}

impl Disks {
    /// Mounts the disks of the node in site `first` and of the worker in the next site. Call this before the lab starts.
    pub fn mount(lab: &Lab, first: usize) -> Result<Self> {
        let (node, worker) = (&lab.sites[first], &lab.sites[(first + 1) % lab.sites.len()]);
        let mount = |site: &Site, process: String| -> Result<Disk> {
            let mount_point = lab.folder.join(&process);
            fs::create_dir_all(&mount_point)?;
            run_command("mount", &["-t", "tmpfs", "-o", SIZE, "none"], &mount_point)?;
            Ok(Disk { site: site.clone(), process, mount_point })
        };
        Ok(Self {
            node: mount(node, node.node_process_name())?,
            worker: mount(worker, worker.worker_process_name())?,
        })
    }

    /// Unmounts lazily, so that the lab's folder can be deleted while processes still have files open.
    pub fn unmount(&self) -> Result {
        run_command("umount", &["-l"], &self.node.mount_point)?;
        run_command("umount", &["-l"], &self.worker.mount_point)
    }
}

impl Disk {
    /// Writes a filler file until the disk is full.
    pub fn fill(&self) -> Result {
        let mut filler = fs::File::create(self.mount_point.join(FILLER_FILE))?;
        let chunk = vec![0; CHUNK_BYTES];
        let mut chunk = &chunk[..];
        while !chunk.is_empty() {
            match filler.write(chunk) {
                Ok(_) => {}
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
                    chunk = &chunk[..chunk.len() / 2];
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    pub fn clear(&self) -> Result {
        Ok(fs::remove_file(self.mount_point.join(FILLER_FILE))?)
    }

    pub fn free_bytes(&self) -> Result<u64> {
        let disk = statvfs(&self.mount_point)?;
        Ok(disk.f_bavail * disk.f_frsize)
    }
}

fn run_command(program: &str, args: &[&str], at: &Path) -> Result {
    let output = Command::new(program).args(args).arg(at).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure(output.status.success(), format!("{program} {}: {}", at.display(), stderr.trim()))
}
