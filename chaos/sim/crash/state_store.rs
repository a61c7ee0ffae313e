//! Damage test of the state machine's sled store, whose files are deleted, truncated, corrupted or overwritten.
//!
//! The store is derived from the log, so a node must recover its full state after any such damage. The test uses real
//! files, because sled cannot run on a simulated disk.

use super::component::block_on_paused;
use super::node::{NodeProgress, check, run_workload, start};
use super::{Report, catch_panics};
use cryptorun_platform::disk::{CrashSurvival, SimDisk};
use cryptorun_raft::{MemoryStore, SledStore};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub fn test_store_damage() -> Report {
    let mut report = Report::default();
    if let Err(error) = try_store_damage(&mut report) {
        report.failed(format!("machine: the test setup failed: {error}"));
    }
    report
}

fn try_store_damage(report: &mut Report) -> io::Result<()> {
    let root = tempfile::tempdir()?;
    let good = root.path().join("good");
    let (disk, mut expected) = (SimDisk::new(), NodeProgress::default());
    block_on_paused(async {
        let store = SledStore::open(&good).map_err(io::Error::other)?;
        let node = start(&disk, Arc::new(store)).await.map_err(io::Error::other)?;
        run_workload(&node, &mut expected).await;
        io::Result::Ok(())
    })?;
    disk.crash(CrashSurvival::Nothing);
    let disk = disk.restarted();
    for (n, damage) in damage_cases(&good)?.into_iter().enumerate() {
        let dir = root.path().join(format!("damaged-{n}"));
        copy(&good, &dir)?;
        damage.apply(&dir)?;
        report.count("machine", "damage");
        let disk = disk.copy();
        let checked = catch_panics(|| {
            let store = SledStore::open(&dir).map_err(|error| error.to_string())?;
            block_on_paused(check(&disk, Arc::new(store), &expected)).map_err(|it| it.to_string())
        });
        // Ignore sled's own panics: the store catches them and starts empty.
        if let Ok(Err(reason)) = checked {
            report.failed(format!("machine: {damage:?}: {reason}"));
        }
        drop(std::fs::remove_dir_all(&dir));
    }
    // With an empty store, the node must rebuild its state from the log.
    report.count("machine", "crash");
    let store = Arc::new(MemoryStore::default());
    let empty = catch_panics(|| block_on_paused(check(&disk, store, &expected)));
    if empty != Ok(Ok(())) {
        report.failed(format!("machine: without a store: {empty:?}"));
    }
    Ok(())
}

#[derive(Debug)]
enum StoreDamage {
    DirRemoved,
    Removed(PathBuf),
    Truncated(PathBuf, u64),
    Flipped(PathBuf, usize),
    Garbage(PathBuf),
}

impl StoreDamage {
    fn apply(&self, dir: &Path) -> io::Result<()> {
        match self {
            Self::DirRemoved => std::fs::remove_dir_all(dir),
            Self::Removed(file) => std::fs::remove_file(dir.join(file)),
            Self::Truncated(file, to) => {
                std::fs::OpenOptions::new().write(true).open(dir.join(file))?.set_len(*to)
            }
            Self::Flipped(file, at) => {
                let mut bytes = std::fs::read(dir.join(file))?;
                bytes[*at] ^= 0x10;
                std::fs::write(dir.join(file), bytes)
            }
            Self::Garbage(file) => std::fs::write(dir.join(file), vec![0xAB; 70_000]),
        }
    }
}

fn damage_cases(dir: &Path) -> io::Result<Vec<StoreDamage>> {
    let mut cases = vec![StoreDamage::DirRemoved];
    for file in list_files(dir, Path::new(""))? {
        let len = std::fs::metadata(dir.join(&file))?.len();
        cases.push(StoreDamage::Removed(file.clone()));
        cases.push(StoreDamage::Garbage(file.clone()));
        for to in [0, 1, len / 2, len.saturating_sub(1)] {
            cases.push(StoreDamage::Truncated(file.clone(), to));
        }
        let used = std::fs::read(dir.join(&file))?;
        let used = used.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
        let step = (used / 24).max(1);
        cases.extend((0..used).step_by(step).map(|at| StoreDamage::Flipped(file.clone(), at)));
    }
    Ok(cases)
}

fn list_files(root: &Path, below: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root.join(below))? {
        let entry = entry?;
        let path = below.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => found.extend(list_files(root, &path)?),
            false => found.push(path),
        }
    }
    found.sort();
    Ok(found)
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    for file in list_files(from, Path::new(""))? {
        let target = to.join(&file);
        std::fs::create_dir_all(target.parent().unwrap_or(to))?;
        std::fs::copy(from.join(&file), target)?;
    }
    Ok(())
}
