//! The system calls of macOS.

use super::{ProcessIds, read_clock};
use rustix::process::{self, Signal};
use rustix::time::ClockId;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Unlike on Linux, this clock continues while the host sleeps.
pub fn time_since_boot() -> Duration {
    read_clock(ClockId::Monotonic)
}

/// `Instant` reads `CLOCK_UPTIME_RAW` here.
pub fn oscillator_time() -> Duration {
    static FIRST_READ: LazyLock<Instant> = LazyLock::new(Instant::now);
    FIRST_READ.elapsed()
}

pub fn tune_process() {
    super::allow_open_files();
}

pub fn boot_id() -> Option<String> {
    sysctl("kern.bootsessionuuid")
}

pub fn host_name() -> Option<String> {
    sysctl("kern.hostname")
}

pub fn running_program() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| "cryptorun".into())
}

pub fn start_writeback(_: &File) -> io::Result<()> {
    Ok(())
}

/// The kernel has no such signal, so a thread watches the parent. The thread does not survive an `exec`.
pub fn kill_when_parent_dies() -> io::Result<()> {
    let parent = process::getppid();
    let watch = move || {
        while process::getppid() == parent {
            std::thread::sleep(PARENT_POLL_INTERVAL);
        }
        let _ = process::kill_process(process::getpid(), Signal::KILL);
    };
    std::thread::Builder::new().name("parent".into()).spawn(watch).map(drop)
}

pub fn adopt_orphans() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn is_ignored(_: Signal) -> bool {
    false
}

pub fn all_processes() -> Vec<ProcessIds> {
    Vec::new()
}

pub fn describe_port_owner(_: u16) -> Option<String> {
    None
}

/// Has the resolution of Tokio's timer, a millisecond.
pub struct PreciseTimer(());

impl PreciseTimer {
    pub fn new() -> io::Result<Self> {
        Ok(Self(()))
    }

    pub async fn sleep(&mut self, time: Duration) -> io::Result<()> {
        tokio::time::sleep(time).await;
        Ok(())
    }
}

/// Runs the program, because the system call has no safe binding.
fn sysctl(name: &str) -> Option<String> {
    let output = Command::new("/usr/sbin/sysctl").args(["-n", name]).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
