//! Flips bytes in a component's files or truncates them, and checks that it recovers or names the damaged file.

use super::component::{Component, RecoveryError};
use super::{CrashOptions, Report, catch_panics, run_cases};
use cryptorun_platform::disk::{CrashSurvival, Disk as _, SimDisk};
use std::path::{Path, PathBuf};

/// Each of this many bytes at the start of a file is flipped. They cover the header and the first records.
const HEAD_BYTES: usize = 160;
/// Each of this many bytes at the end of a file's content is flipped. They cover the newest records.
const TAIL_BYTES: usize = 400;
/// The distance between flipped bytes in the middle of a file.
const MIDDLE_STRIDE: usize = 61;

pub fn test_damage<P: Component>(component: &P, options: CrashOptions) -> Report {
    let disk = SimDisk::new();
    // A workload that panics is skipped here, because `test_crashes` already reports the panic.
    let Ok(expected) = catch_panics(|| component.run(&disk)) else { return Report::default() };
    disk.crash(CrashSurvival::Nothing);
    let disk = disk.restarted();
    let damage_cases = damage_cases(&disk);
    run_cases(damage_cases.len() as u64, options, |n, report| {
        let (path, damage) = &damage_cases[n as usize];
        let disk = disk.copy();
        let changed = disk.corrupt(path, |bytes| damage.apply(bytes));
        if changed.is_err() {
            return;
        }
        let folder = path.parent().and_then(Path::file_name).and_then(|name| name.to_str());
        report.count(&format!("{}/{}", component.name(), folder.unwrap_or("")), "damage");
        let shown = format!("{}: {path:?}, {damage:?}", component.name());
        match catch_panics(|| component.check(&disk, &expected)) {
            Ok(Ok(())) => {}
            // The error must name the damaged file or its directory.
            Ok(Err(RecoveryError::Refused(reason))) if mentions_path(&reason, path) => {
                report.refused_cases += 1
            }
            Ok(Err(RecoveryError::Refused(reason))) => {
                report.failed(format!("{shown}: refused, but: {reason}"))
            }
            Ok(Err(RecoveryError::DataLost(reason))) | Err(reason) => {
                report.failed(format!("{shown}: {reason}"))
            }
        }
    })
}

fn mentions_path(reason: &str, path: &Path) -> bool {
    let named =
        |path: Option<&Path>| path.is_some_and(|path| reason.contains(&*path.to_string_lossy()));
    named(Some(path)) || named(path.parent())
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    /// XORs the byte at this offset with `mask`.
    Flip { at: usize, mask: u8 },
    /// Truncates the file to this length.
    Truncate { at: usize },
}

impl Damage {
    fn apply(self, bytes: &mut Vec<u8>) {
        match self {
            Self::Flip { at, mask } => {
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= mask;
                }
            }
            Self::Truncate { at } => bytes.truncate(at),
        }
    }
}

fn damage_cases(disk: &SimDisk) -> Vec<(PathBuf, Damage)> {
    let mut all = Vec::new();
    for path in disk.files() {
        let Ok(bytes) = disk.read(&path) else { continue };
        if bytes.is_empty() {
            continue; // An empty file is a lock file, which has nothing to damage.
        }
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
        let head = 0..HEAD_BYTES.min(used);
        let tail = used.saturating_sub(TAIL_BYTES).max(head.end)..used;
        let between = (head.end..tail.start).step_by(MIDDLE_STRIDE);
        for at in head.chain(between).chain(tail) {
            all.push((path.clone(), Damage::Flip { at, mask: 0x10 }));
        }
        for at in [0, 1, 63, used / 2, used.saturating_sub(1), bytes.len() - 1] {
            all.push((path.clone(), Damage::Truncate { at }));
        }
    }
    all
}
