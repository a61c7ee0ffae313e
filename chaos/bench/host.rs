//! Host metrics: load average, disk sync latency, and the CPU time and memory of processes.

use cryptorun_platform::clock::{BootTime, Clock, SystemClock};
use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;
use std::time::Duration;

/// Length of a `USER_HZ` tick. Linux reports CPU time to user space at 100 Hz.
const TICK_US: u64 = 10_000;

pub fn own_pid() -> i32 {
    std::process::id().cast_signed()
}

pub fn elapsed_ms(begun: BootTime) -> f64 {
    (SystemClock.boot() - begun).as_secs_f64() * 1e3
}

/// Returns the one-minute load average.
pub fn load_average() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(f64::NAN)
}

/// Returns the total CPU time that the processes have used, in microseconds.
pub fn cpu_us(pids: &[i32]) -> u64 {
    pids.iter().filter_map(|pid| cpu_of(*pid)).sum()
}

fn cpu_of(pid: i32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The command name in parentheses may contain spaces. User and system time are the 12th and 13th fields after it.
    let mut fields = text.rsplit_once(')')?.1.split_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    Some((ticks()? + ticks()?) * TICK_US)
}

/// Returns the median time of one small write and sync in `folder`, which is a lower bound on commit latency.
pub fn median_sync_time(folder: &Path) -> std::io::Result<Duration> {
    const SAMPLES: usize = 200;
    const BLOCK: [u8; 4096] = [7; 4096];
    let path = folder.join("sync-cost");
    let mut file = File::create(&path)?;
    file.write_all(&vec![0; BLOCK.len() * SAMPLES])?;
    file.sync_all()?;
    file.seek(SeekFrom::Start(0))?;
    let mut took = Vec::with_capacity(SAMPLES);
    for _ in 0..SAMPLES {
        let begun = SystemClock.boot();
        file.write_all(&BLOCK)?;
        file.sync_data()?;
        took.push(SystemClock.boot() - begun);
    }
    std::fs::remove_file(&path)?;
    took.sort_unstable();
    Ok(took[SAMPLES / 2])
}

/// Returns a process's resident memory in MiB, or `None` if the process has exited.
pub fn resident_mib(pid: i32) -> Option<f64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.split_whitespace().next()?.parse::<f64>().ok()? / 1024.0)
}

/// Returns the bytes that a process has caused to be written to disks.
pub fn written_bytes(pid: i32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    text.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.parse().ok()
}
