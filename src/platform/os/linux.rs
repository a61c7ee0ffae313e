//! The system calls of Linux.

mod port_owner;
mod timer;

pub use port_owner::describe_port_owner;
pub use timer::PreciseTimer;

use super::{ProcessIds, read_clock};
use rustix::process::{self, Pid, Signal};
use rustix::time::ClockId;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// Returns a monotonic time that all processes share. Leases rely on it to count the time that the host was suspended.
pub fn time_since_boot() -> Duration {
    read_clock(ClockId::Boottime)
}

/// Returns a time that no time daemon corrects, and that stops while the host is suspended.
pub fn oscillator_time() -> Duration {
    read_clock(ClockId::MonotonicRaw)
}

/// Replaces the system's defaults that do not suit a long-running process. A failure is harmless.
pub fn tune_process() {
    super::allow_open_files();
    // Transparent huge pages increase memory use by half without any speedup.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Returns a text that differs between hosts, and between two starts of one host.
pub fn boot_id() -> Option<String> {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
}

pub fn host_name() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim().to_owned())
}

/// Returns a path that starts this program, on Linux even if an upgrade has replaced its file.
pub fn running_program() -> PathBuf {
    "/proc/self/exe".into()
}

/// Lets the disk begin to write a file that will be synced soon.
pub fn start_writeback(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// Arranges for this process to be killed when its parent dies. The caller must check afterwards that the parent has not
/// died already.
pub fn kill_when_parent_dies() -> io::Result<()> {
    Ok(process::set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Makes this process the parent of every descendant whose own parent exits. Fails with [`io::ErrorKind::Unsupported`]
/// on other systems.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(process::set_child_subreaper(Some(process::getpid()))?)
}

/// Lists the host's processes, for a process that has called [`adopt_orphans`].
pub fn all_processes() -> Vec<ProcessIds> {
    let parse = |text: &str| text.parse().ok().filter(|id| *id > 0).and_then(Pid::from_raw);
    let read = |entry: fs::DirEntry| {
        let pid = parse(entry.file_name().to_str()?)?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The command name in `stat` may contain any character, so split at the last `) `.
        let mut ids = stat.rsplit_once(") ")?.1.split(' ').skip(1).map(parse);
        Some(ProcessIds { pid, parent: ids.next()?, group: ids.next()? })
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read).collect()
}

/// Returns whether this process ignores a signal, as it does SIGHUP under `nohup`.
pub fn is_ignored(signal: Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|it| u64::from_str_radix(it.trim(), 16).ok());
    mask.is_some_and(|it| it >> (signal.as_raw() - 1) & 1 == 1)
}
