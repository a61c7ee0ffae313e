//! The system calls that differ between Linux and macOS. No other module tests for the operating system.
//!
//! Both implementations have the same items, which `linux.rs` documents. Production runs on Linux; macOS is for `start`,
//! the command line and the console.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

#[cfg(target_os = "linux")]
use linux as system;
#[cfg(target_os = "macos")]
use macos as system;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("cryptorun needs Linux or macOS; on Windows, use WSL 2");

pub use system::{
    PreciseTimer, adopt_orphans, all_processes, boot_id, describe_port_owner, host_name,
    is_ignored, kill_when_parent_dies, oscillator_time, running_program, start_writeback,
    time_since_boot, tune_process,
};

use rustix::process::{Pid, Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// `OPEN_MAX`, the highest limit that every version of macOS accepts.
const OPEN_FILES: u64 = 10_240;

pub struct ProcessIds {
    pub pid: Pid,
    pub parent: Option<Pid>,
    pub group: Option<Pid>,
}

/// Raises the default limit of 256 or 1,024 open files, which a worker's readers alone could reach.
fn allow_open_files() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(OPEN_FILES, |it| it.min(OPEN_FILES));
    if current.is_some_and(|it| it < wanted) {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum });
    }
}

pub(crate) fn read_clock(id: ClockId) -> Duration {
    let t = clock_gettime(id);
    // Only the wall clock can be negative (before 1970); clamp it to zero.
    Duration::new(u64::try_from(t.tv_sec).unwrap_or(0), u32::try_from(t.tv_nsec).unwrap_or(0))
}
